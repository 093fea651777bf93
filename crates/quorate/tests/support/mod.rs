//! Shared code of the end-to-end tests: processes, clusters, clients and histories.
#![allow(
    clippy::allow_attributes,
    reason = "`expect(dead_code)` would fail in a binary that uses everything"
)]
#![allow(dead_code, reason = "each test binary uses a different subset")]

pub(crate) mod browser;
pub(crate) mod cluster;
pub(crate) mod directory;
pub(crate) mod history;
pub(crate) mod http;
pub(crate) mod load;
pub(crate) mod metrics;
pub(crate) mod pki;
pub(crate) mod process;
pub(crate) mod scenario;
pub(crate) mod screen;

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::time::sleep;

use self::process::WAIT_MAX;

/// Polls until the closure returns a value.
pub(crate) async fn wait_for<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + WAIT_MAX;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert!(Instant::now() < deadline, "condition not met in {WAIT_MAX:?}: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

/// Blocks until no other test of this binary holds the guard. Several clusters under load would
/// starve each other.
pub(crate) fn exclusive() -> MutexGuard<'static, ()> {
    static LOCK: Mutex<()> = Mutex::new(());
    LOCK.lock().unwrap_or_else(PoisonError::into_inner)
}
