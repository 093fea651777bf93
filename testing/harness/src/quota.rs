//! Filling and freeing the quota of a member.

use quorate_client::{Client, CompactOptions, DeleteOptions, Endpoint, Error, Options, PutOptions};
use tonic::Code;

use crate::wait_for;

/// The flag that keeps the history from giving way, so that overwrites fill the quota.
pub const RETAIN: &str = "--auto-compaction-retention=1h";

/// The error for a write that exceeds the quota.
pub const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

/// Returns true if the quota has rejected a request.
pub fn is_no_space<T>(result: &Result<T, Error>) -> bool {
    matches!(
        result,
        Err(Error::Rejected { code: Code::ResourceExhausted, message, .. }) if message == NO_SPACE
    )
}

/// Waits until the member at `url` reports some alarm, or none.
pub async fn wait_for_alarm(url: &str, is_active: bool) {
    let endpoint: Endpoint = url.parse().unwrap();
    let client = Client::connect([url], Options::new()).unwrap();
    wait_for(&format!("{url} has an alarm: {is_active}"), async || {
        let errors = client.status(&endpoint).await.ok()?.errors;
        let is_alarm =
            |error: &String| error.contains("alarm:NOSPACE") || error.contains("is short");
        let are_alarms = errors.iter().all(is_alarm);
        (are_alarms && errors.is_empty() != is_active).then_some(())
    })
    .await;
}

/// Frees the space of all keys that begin with `k`.
pub async fn delete_and_compact(client: &Client) {
    let deleted = client.delete("k", DeleteOptions::new().prefix()).await.unwrap();
    client.compact(deleted.header.unwrap().revision, CompactOptions::new()).await.unwrap();
}

/// Writes until the quota rejects a write. Returns the replies to the others.
pub async fn fill<T>(write: impl AsyncFn(u32) -> Result<T, Error>) -> Vec<T> {
    let mut replies = Vec::new();
    for number in 0..1000 {
        let result = write(number).await;
        if is_no_space(&result) {
            assert!(0 < number, "the cluster was already full");
            return replies;
        }
        replies.push(result.unwrap());
    }
    panic!("the quota rejected no write");
}

/// Writes 4,000 bytes to the key `k`.
pub async fn put(client: &Client) -> Result<(), Error> {
    client.put("k", vec![0; 4000], PutOptions::new()).await.map(drop)
}
