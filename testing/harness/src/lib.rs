//! Starts real members of quorate or etcd, for the end-to-end tests, the fault tests and the
//! benchmarks.
//!
//! Members use free ports on the loopback interface. Dropping a handle kills only the processes
//! that it started. Most functions panic if they fail, as the test that calls them would.
#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

pub mod clients;
pub mod clock;
pub mod costly;
pub mod directory;
pub mod pki;
pub mod ports;
pub mod process;
pub mod programs;
pub mod quota;
pub mod tenants;

mod cluster;
mod member;

use std::io::{self, Write};
use std::time::Duration;

use tokio::time::{Instant, sleep};

pub use self::cluster::Cluster;
pub use self::member::{Member, READY, Server, Timing};
use self::process::WAIT_MAX;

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

/// Prints a line that the test harness does not capture.
pub fn print_line(text: &str) {
    writeln!(io::stderr().lock(), "{text}").unwrap();
}
