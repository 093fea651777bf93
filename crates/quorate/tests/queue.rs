//! End-to-end tests of topics: ordering, exactly-once delivery during failovers, blocking reads,
//! the command line, snapshots and backups.
//!
//! `QUORATE_QUEUE_MESSAGES` (2,000) sets the number of messages in the failover tests.

#![expect(clippy::unwrap_used, reason = "the helpers of a test are a test too")]

#[cfg(test)]
mod support;

mod queue {
    mod commands;
    mod faults;
    mod over_http;
    mod retries;
    mod snapshots;
    mod waits;
}

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_client::message::Message;
use quorate_client::{Client, Options};
use support::cluster::Cluster;
use support::process::WAIT_MAX;
use tokio::runtime::{Builder, Runtime};

/// Members of several clusters side by side would starve each other.
fn exclusive() -> MutexGuard<'static, ()> {
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner)
}

fn runtime() -> Runtime {
    Builder::new_multi_thread().worker_threads(2).enable_all().build().unwrap()
}

/// Returns a client of all members that tries member `first` first.
fn client(cluster: &Cluster, first: usize) -> Client {
    let count = cluster.members.len();
    let endpoints = (0..count).map(|n| cluster.members[(first + n) % count].client_url());
    let options = Options::new().connect_timeout(Duration::from_secs(1)).request_timeout(WAIT_MAX);
    Client::connect(endpoints, options).unwrap()
}

fn bodies(messages: &[Message]) -> Vec<String> {
    messages.iter().map(|message| String::from_utf8(message.body.to_vec()).unwrap()).collect()
}
