//! The TLS handshakes of clients.
//!
//! A handshake needs as much CPU time as dozens of requests. Handshakes therefore have their own
//! threads, so that a flood of them does not delay connected clients.

use std::io;
use std::sync::LazyLock;

use quorate_tls::{HANDSHAKE_RECORD, Tls, TlsStream};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::socket::Socket;

/// The length of a record's header (RFC 8446, 5.1).
const RECORD_HEAD_LEN: usize = 5;

/// The size limit of a record's payload.
const RECORD_PAYLOAD_MAX: usize = 16 * 1024;

/// The maximum number of handshakes that begin together.
const BATCH_MAX: usize = 32;

/// The number of the runtime's workers for each handshake thread.
const WORKERS_PER_THREAD: usize = 2;

/// The handshake threads of this process. The runtime of the first listener decides their number.
static THREADS: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let workers = Handle::current().metrics().num_workers();
    Builder::new_multi_thread()
        .worker_threads(workers.div_ceil(WORKERS_PER_THREAD))
        .thread_name("quorate-accept")
        .enable_time()
        .build()
});

/// The TLS side of a listener.
#[derive(Debug)]
pub(super) struct Acceptor {
    pub(super) tls: Tls,
    threads: Handle,
    /// The permits of the handshakes that begin next.
    batch: Semaphore,
}

impl Acceptor {
    /// Creates an acceptor. Fails if `tls` is missing, or if the threads cannot start.
    pub(super) fn new(tls: Option<&Tls>) -> io::Result<Self> {
        let tls = tls.ok_or_else(|| io::Error::other("an https URL needs a certificate"))?;
        let runtime = THREADS.as_ref().map_err(io::Error::other)?;

        Ok(Self {
            tls: tls.clone(),
            threads: runtime.handle().clone(),
            batch: Semaphore::new(BATCH_MAX),
        })
    }

    /// Waits until the threads have done their earlier work. In a burst, handshakes would otherwise
    /// wait for each other halfway through, and miss their deadlines.
    pub(super) async fn wait_for_threads(&self) {
        let _permit = self.batch.acquire().await;

        // An empty task queues behind the earlier work.
        self.threads.spawn(async {}).await.expect("the threads never stop");
    }

    /// Performs a handshake. Dropping the future cancels it.
    pub(super) async fn accept(&self, socket: Socket) -> io::Result<TlsStream<Socket>> {
        let tls = self.tls.clone();

        // Unlike a `JoinHandle`, a set aborts its task if it is dropped.
        let mut task = JoinSet::new();
        task.spawn_on(async move { tls.accept(socket).await }, &self.threads);
        task.join_next().await.expect("the set has one task")?
    }
}

/// Waits until the first record is complete or known to be invalid, without buffering it.
pub(super) async fn wait_for_hello(socket: &Socket) -> io::Result<()> {
    let [kind, _, _, length_high, length_low] = socket.peek::<RECORD_HEAD_LEN>().await?;
    let length = usize::from(u16::from_be_bytes([length_high, length_low]));

    // The handshake rejects an invalid record, and reports the reason.
    if kind != HANDSHAKE_RECORD || length > RECORD_PAYLOAD_MAX {
        return Ok(());
    }
    socket.wait_for_bytes(RECORD_HEAD_LEN + length).await
}
