//! The limits on concurrent reads that need much time or memory.

use std::sync::Arc;

use quorate_http::budget::{Budget, Charge, Owner};
use tokio::task::spawn_blocking;

use crate::common::Error;

/// The maximum number of concurrent long reads of the store.
pub(crate) const LONG_READS_MAX: usize = 5;

/// The threads for a member's long reads, which the clients share fairly.
#[derive(Debug)]
pub(crate) struct LongReads {
    threads: Budget,
}

impl LongReads {
    pub(crate) fn new(threads: usize) -> Self {
        // The budget's exemption is the last thread.
        Self { threads: Budget::new(threads - 1) }
    }

    /// Runs a read on a blocking thread, in the owner's turn. Fails only during a shutdown.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        owner: Owner,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.threads.reserve(owner, 1).await;

        // The thread holds the permit, because the read continues even if its caller leaves.
        let reading = spawn_blocking(move || {
            let answer = read();
            drop(permit);
            answer
        });

        // A panic aborts the process, so joining fails only if the runtime shuts down.
        reading.await.map_err(|_| Error::Stopped)
    }
}

/// The maximum number of concurrent full scans of the store, for snapshots and hashes.
const SCANS_MAX: usize = 4;

/// The limiter for a member's full scans. Only administrators can scan, so they share one queue.
#[derive(Clone, Debug)]
pub(crate) struct Scans {
    permits: Budget,
}

impl Default for Scans {
    fn default() -> Self {
        // An owner receives half of the capacity, and the exemption.
        Self { permits: Budget::new(2 * (SCANS_MAX - 1)) }
    }
}

impl Scans {
    /// Waits for a permit.
    pub(crate) async fn permit(&self) -> Charge {
        self.permits.reserve(Owner::Member, 1).await
    }

    /// Completes once another scan waits for `permit`.
    pub(crate) async fn contended(self, permit: Arc<Charge>) {
        self.permits.contended(&permit).await;
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;
    use std::pin::pin;
    use std::thread;

    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn a_long_read_leaves_its_thread_to_other_clients() {
        let thread = LongReads::new(1).run(Owner::Member, || thread::current().id()).await;
        assert_ne!(thread, Ok(thread::current().id()));
    }

    #[tokio::test]
    async fn a_long_read_waits_only_for_those_of_its_owner() {
        let reads = LongReads::new(LONG_READS_MAX);
        let busy = Owner::User(1);
        let running: Vec<_> = from_fn(|| reads.threads.reserve(busy, 1).now_or_never()).collect();

        let mut waiting = pin!(reads.run(busy, || 1));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert_eq!(reads.run(Owner::User(2), || 2).await, Ok(2));

        drop(running);
        assert_eq!(waiting.await, Ok(1));
    }
}
