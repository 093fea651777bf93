//! Waits with a deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::process::WAIT_MAX;

/// Polls until the closure returns a value.
pub async fn wait_for<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "condition not met in {WAIT_MAX:?}: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Waits for a future, for at most [`WAIT_MAX`].
pub async fn in_time<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(WAIT_MAX, future).await.expect("the wait ends in time")
}
