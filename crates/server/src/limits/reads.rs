//! The limits on concurrent reads that need much time or memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::common::Error;

/// The maximum number of concurrent long reads. Each one needs a CPU, and memory for its response.
const LONG_READS_MAX: usize = 4;

/// The limiter for a member's long reads.
#[derive(Debug)]
pub(crate) struct LongReads {
    permits: Arc<Semaphore>,
}

impl LongReads {
    pub(crate) fn new(count: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(count.clamp(1, LONG_READS_MAX))) }
    }

    /// Runs a read on a blocking thread, after waiting at most `request_timeout` for a permit.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        request_timeout: Duration,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = timeout(request_timeout, self.permits.clone().acquire_owned()).await;
        let permit =
            permit.or(Err(Error::TooManyRequests))?.expect("the semaphore is never closed");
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

/// The limiter for a member's full scans.
#[derive(Debug)]
pub(crate) struct Scans(Arc<Semaphore>);

impl Default for Scans {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(SCANS_MAX)))
    }
}

impl Scans {
    pub(crate) fn permit(&self) -> Result<OwnedSemaphorePermit, Error> {
        self.0.clone().try_acquire_owned().map_err(|_| Error::TooManyRequests)
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_long_read_leaves_its_thread_to_other_clients() {
        let reads = LongReads::new(0);
        let thread = reads.run(Duration::MAX, || thread::current().id()).await;
        assert_ne!(thread, Ok(thread::current().id()));
    }

    #[tokio::test]
    async fn a_long_read_waits_for_the_others() {
        let reads = LongReads::new(usize::MAX);
        let others =
            reads.permits.clone().acquire_many_owned(u32::try_from(LONG_READS_MAX).unwrap());
        let others = others.await.unwrap();
        let rejected = Error::TooManyRequests;
        assert_eq!(reads.run(Duration::ZERO, || 1).await, Err(rejected));
        let (answer, ()) = tokio::join!(reads.run(Duration::MAX, || 1), async { drop(others) });
        assert_eq!(answer, Ok(1));
    }
}
