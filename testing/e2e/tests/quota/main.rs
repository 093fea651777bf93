//! End-to-end tests of the quota and its alarms (`docs/operating/quota.md`).

#![cfg(test)]

mod admission;
mod alarms;
mod backups;
mod bodies;
mod history;
mod large_ranges;
mod memory;
mod requests;
mod resident;
mod responses;
mod watchers;

use quorate_client::{Client, CompactOptions, DeleteOptions, Error};
use quorate_cluster::{Member, wait_for};
use tonic::Code;

/// The flag that keeps the history from giving way, so that overwrites fill the quota.
const RETAIN: &str = "--auto-compaction-retention=1h";

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn is_no_space<T>(result: &Result<T, Error>) -> bool {
    matches!(
        result,
        Err(Error::Rejected { code: Code::ResourceExhausted, message, .. }) if message == NO_SPACE
    )
}

/// Waits until the member reports some alarm, or none.
async fn wait_for_alarm(member: &Member, is_active: bool) {
    wait_for(&format!("{} has an alarm: {is_active}", member.name), async || {
        let errors = member.status().await.ok()?.errors;
        let are_alarms = errors.iter().all(|error| error.contains("alarm:NOSPACE"));
        (are_alarms && errors.is_empty() != is_active).then_some(())
    })
    .await;
}

async fn delete_and_compact(client: &Client) {
    let deleted = client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
}
