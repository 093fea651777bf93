//! Reads of this member's own state.
//!
//! One thread serves many clients and their health probes, so no read may keep it busy. A read of
//! few keys takes less time than a change of threads, and runs at once. Any other read runs on a
//! blocking thread. It reads an immutable view of the store, so it holds up no writes.

use std::sync::Arc;
use std::time::Duration;

use quorate_node::Error as NodeError;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_replica::Refused;
use quorate_store::{Error, Reader};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::member::{Member, RequestError};

/// The maximum number of concurrent long reads. Each one needs a CPU, and memory for its response.
const LONG_READS_MAX: usize = 4;

/// The limiter for a member's long reads.
#[derive(Debug)]
pub(crate) struct LongReads {
    permits: Arc<Semaphore>,
}

impl LongReads {
    pub(crate) fn new() -> Self {
        Self { permits: Arc::new(Semaphore::new(LONG_READS_MAX)) }
    }

    /// Runs a read on a blocking thread, after waiting at most `request_timeout` for a permit.
    async fn run<T: Send + 'static>(
        &self,
        request_timeout: Duration,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = timeout(request_timeout, self.permits.clone().acquire_owned()).await;
        let permit =
            permit.map_err(|_| RequestError::Node(NodeError::Refused(Refused::Overloaded)));
        let permit = permit?.expect("the semaphore is never closed");
        let reading = spawn_blocking(move || {
            let answer = read();
            drop(permit);
            answer
        });
        // A panic aborts the process, so joining fails only if the runtime shuts down.
        reading.await.map_err(|_| RequestError::Node(NodeError::Stopped))
    }
}

impl Member {
    /// Reads a range of keys.
    pub(crate) async fn range(
        &self,
        reader: &Reader,
        request: RangeRequest,
    ) -> Result<Result<RangeResponse, Error>, RequestError> {
        if reader.is_short(&request) {
            return Ok(reader.range(&request));
        }
        let reader = reader.clone();
        self.run_long(move || reader.range(&request)).await
    }

    /// Executes a read-only transaction.
    pub(crate) async fn read_txn(
        &self,
        request: TxnRequest,
    ) -> Result<Result<TxnResponse, Error>, RequestError> {
        if self.reader.is_short_txn(&request) {
            return Ok(self.reader.txn(&request));
        }
        let reader = self.reader.clone();
        self.run_long(move || reader.txn(&request)).await
    }

    /// Runs a long read on a blocking thread.
    pub(crate) async fn run_long<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.long_reads.run(self.request_timeout, read).await
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_long_read_leaves_its_thread_to_other_clients() {
        let reads = LongReads::new();
        let thread = reads.run(Duration::MAX, || thread::current().id()).await;
        assert_ne!(thread, Ok(thread::current().id()));
    }

    #[tokio::test]
    async fn a_long_read_waits_for_the_others() {
        let reads = LongReads::new();
        let others =
            reads.permits.clone().acquire_many_owned(u32::try_from(LONG_READS_MAX).unwrap());
        let others = others.await.unwrap();
        let rejected = RequestError::Node(NodeError::Refused(Refused::Overloaded));
        assert_eq!(reads.run(Duration::ZERO, || 1).await, Err(rejected));
        let (answer, ()) = tokio::join!(reads.run(Duration::MAX, || 1), async { drop(others) });
        assert_eq!(answer, Ok(1));
    }
}
