//! The accepting of peer connections, and the limits on callers that are not identified yet.
//!
//! A connection passes two stages, each with its own limit:
//! 1. The accept thread completes the TLS handshake, or waits for the first byte of clear text.
//! 2. The driver thread serves HTTP/2, within limits on bytes, calls and time. These limits end
//!    when the [gate](super::gate) admits a call.
//!
//! If a stage is full, it closes an old connection. Otherwise stalled callers could lock a member
//! out. All sockets are registered with the driver's runtime, so an established stream needs no
//! thread switch.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use futures_core::Stream;
use parking_lot::Mutex;
use quorate_net::{Incoming, Limiter, Listener, Permit, RemoteAddress};
use quorate_raft::NodeId;
use quorate_tls::{Certificate, HANDSHAKE_RECORD, Tls};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::BoxFuture;
use tonic::transport::server::Connected;

use super::Dialer;
use crate::ids::member_number;

/// The maximum number of connections in each stage, for each listener.
const HANDSHAKES_MAX: usize = 256;
const UNIDENTIFIED_MAX: usize = 128;

/// The maximum number of connections that wait for the driver thread.
const READY_MAX: usize = 8;

/// The bytes and calls that a caller may send before it is identified.
const UNIDENTIFIED_BYTES_MAX: usize = 32 * 1024;
const UNIDENTIFIED_CALLS_MAX: usize = 8;

/// The timeout of the first stage. The second stage has this timeout plus the time to fetch a
/// member list.
const STAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The maximum number of rejections that one [`Rejections`] logs in each interval.
const LOG_LINES_MAX: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The accept thread. Dropping it closes the listeners.
pub(super) struct Acceptor {
    pub(super) handshakes: Handshakes,
    /// `None` only while the acceptor is dropped.
    thread: Option<AcceptThread>,
}

struct AcceptThread {
    /// Dropping this sender ends the thread.
    stop: oneshot::Sender<()>,
    handle: thread::JoinHandle<()>,
}

impl Acceptor {
    /// Starts the thread. The current runtime serves the connections, and must outlive the thread.
    pub(super) fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (report_start, started) = std::sync::mpsc::channel();
        let handle = thread::Builder::new()
            .name("quorate-accept".into())
            .spawn(move || run_thread(&report_start, stopped))?;

        let runtime = started.recv().map_err(io::Error::other)??;
        let handshakes = Handshakes { thread: runtime, driver: Handle::current() };
        Ok(Self { handshakes, thread: Some(AcceptThread { stop, handle }) })
    }

    /// Starts accepting at `listener`, and returns the connections that have passed the first
    /// stage, which detects the protocol and completes any handshake.
    pub(super) fn listen(
        &self,
        listener: Listener,
        requires_tls: bool,
        dialer: &Dialer,
    ) -> io::Result<Sockets> {
        let (ready, sockets) = Sockets::channel();
        let stage = Arc::new(FirstStage {
            tls: dialer.tls.clone(),
            requires_tls,
            driver: self.handshakes.driver.clone(),
            unidentified: Limiter::new(UNIDENTIFIED_MAX),
            identify_timeout: STAGE_TIMEOUT + dialer.timeouts.list(),
            ready,
            rejections: Rejections::default(),
        });

        // Both the listener and its task belong to the runtime of the accept thread.
        let _thread = self.handshakes.thread.enter();
        tokio::spawn(stage.run(listener.incoming()?));
        Ok(sockets)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        if let Some(AcceptThread { stop, handle }) = self.thread.take() {
            drop(stop);
            handle.join().ok();
        }
    }
}

/// Creates the runtime of the accept thread, reports the result, and runs it until `stopped`.
fn run_thread(
    report_start: &std::sync::mpsc::Sender<io::Result<Handle>>,
    stopped: oneshot::Receiver<()>,
) {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => {
            report_start.send(Ok(runtime.handle().clone())).ok();
            runtime.block_on(stopped).ok();
        }
        Err(error) => {
            report_start.send(Err(error)).ok();
        }
    }
}

/// A handle to the accept thread, for outbound handshakes.
#[derive(Clone, Debug)]
pub(super) struct Handshakes {
    thread: Handle,
    driver: Handle,
}

impl Handshakes {
    /// Polls `work` on the accept thread, but registers its sockets with the driver's runtime.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        // Enter the driver's runtime for each poll, so that new sockets are registered there.
        // Entering it once is not possible, because the guard must not live across an await.
        let driver = self.driver.clone();
        let work = async move {
            let mut work = pin!(work);
            poll_fn(|context| {
                let _driver = driver.enter();
                work.as_mut().poll(context)
            })
            .await
        };

        // Spawn the task in a `JoinSet`, which aborts it if the caller stops waiting.
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.thread);

        match task.join_next().await {
            Some(Ok(output)) => Ok(output),
            Some(Err(_)) | None => Err(io::Error::other("the member has stopped")),
        }
    }
}

/// The first stage of one listener's connections.
struct FirstStage {
    tls: Option<Tls>,
    /// False if callers may also use clear text. A cluster can then move to TLS without changing
    /// its ports.
    requires_tls: bool,
    driver: Handle,
    /// The limit on the connections in the second stage.
    unidentified: Limiter,
    /// The time for the second stage.
    identify_timeout: Duration,
    /// The queue to the driver thread.
    ready: mpsc::Sender<Socket>,
    rejections: Rejections,
}

impl FirstStage {
    /// Accepts connections, and spawns a task for each.
    async fn run(self: Arc<Self>, listener: Incoming) {
        let handshakes = Limiter::new(HANDSHAKES_MAX);
        loop {
            let (stream, address) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    self.rejections.log(None, &error.to_string());
                    // Pause before the next attempt. If the process has run out of file
                    // descriptors, an immediate retry would only spin.
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            // At the limit, the limiter evicts an older handshake, whose `permit.run` then fails.
            let stage = self.clone();
            let permit = handshakes.admit_from(address.ip());
            tokio::spawn(async move {
                // Log each failure, unless the caller has hung up. That is normal: a starting
                // member hangs up on all its peers once one of them has answered.
                if let Err(error) = permit.run(stage.pass(stream, address)).await
                    && error.kind() != io::ErrorKind::UnexpectedEof
                {
                    stage.rejections.log(Some(address), &error.to_string());
                }
            });

            // Yield to the running handshakes. Otherwise a flood of new connections could evict
            // them before they have made progress.
            yield_now().await;
        }
    }

    /// Detects the protocol from the first byte, and completes any handshake. The connection then
    /// enters the second stage.
    async fn pass(&self, stream: TcpStream, address: RemoteAddress) -> io::Result<()> {
        // Wait for the first byte. If none arrives, close the connection without a log message,
        // because a health check of the port sends nothing.
        let mut first_byte = [0];
        let Ok(Ok(1)) = timeout(STAGE_TIMEOUT, stream.peek(&mut first_byte)).await else {
            return Ok(());
        };

        let stream = self.register_with_driver(stream)?;

        // Use TLS if the port requires it or the caller begins a handshake. At a TLS port, a caller
        // in clear text then fails the handshake.
        let mut caller = Caller::at(address);
        let io: Box<dyn Io> = match &self.tls {
            Some(tls) if self.requires_tls || first_byte == [HANDSHAKE_RECORD] => {
                let stream = tls.accept(stream).await?;
                caller.certificate = stream.certificate();
                caller.is_tls = true;
                Box::new(stream)
            }
            Some(_) | None => Box::new(stream),
        };

        self.deliver(io, Arc::new(caller)).await;
        Ok(())
    }

    /// Moves a socket to the driver's runtime, so that its streams need no thread switch later.
    fn register_with_driver(&self, stream: TcpStream) -> io::Result<TcpStream> {
        let _driver = self.driver.enter();
        TcpStream::from_std(stream.into_std()?)
    }

    /// Queues a connection for the driver thread, with the limits of the second stage.
    async fn deliver(&self, io: Box<dyn Io>, caller: Arc<Caller>) {
        // Wait for room in the queue. If the queue is closed, the listener is no longer served, so
        // drop the connection.
        let Ok(slot) = self.ready.reserve().await else { return };

        let permit = self.unidentified.admit_from(caller.address.ip());
        let identified = Box::pin(caller.clone().identified(permit, self.identify_timeout));
        let limits = Limits { identified, bytes_left: UNIDENTIFIED_BYTES_MAX };
        slot.send(Socket { io, caller, limits: Some(limits) });
    }
}

/// The other end of an inbound connection.
pub(super) struct Caller {
    pub(super) address: RemoteAddress,
    /// The caller's certificate, if it was verified.
    pub(super) certificate: Option<Arc<Certificate>>,
    pub(super) is_tls: bool,
    /// The member to which this member has offered the connection, if it runs through a tunnel.
    tunnel: Option<NodeId>,
    /// The member that the caller has proven to be.
    pub(super) member: SetOnce<NodeId>,
    verdict: SetOnce<Verdict>,
    /// The number of calls on this connection.
    calls: AtomicUsize,
}

/// The outcome of a connection's second stage. The first verdict is final.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// The gate has admitted a call, which lifts the limits.
    Identified,
    /// The caller has exceeded a limit, which closes the connection.
    Refused,
}

impl Caller {
    /// Returns a caller at `address` that is not identified yet.
    pub(super) fn at(address: RemoteAddress) -> Self {
        Self {
            address,
            certificate: None,
            is_tls: false,
            tunnel: None,
            member: SetOnce::new(),
            verdict: SetOnce::new(),
            calls: AtomicUsize::new(0),
        }
    }

    /// Counts a call. A caller that exceeds the limit is refused, unless it is already identified.
    pub(super) fn count_call(&self) {
        let earlier_calls = self.calls.fetch_add(1, Ordering::Relaxed);
        if UNIDENTIFIED_CALLS_MAX <= earlier_calls {
            self.verdict.set(Verdict::Refused).ok();
        }
    }

    /// Returns whether the caller made too many calls before it was identified.
    pub(super) fn is_refused(&self) -> bool {
        self.verdict.get() == Some(&Verdict::Refused)
    }

    /// Fails if the caller uses the tunnel of a member other than `from`.
    pub(super) fn check_tunnel(&self, from: NodeId) -> Result<(), String> {
        if self.tunnel.is_some_and(|owner| owner != member_number(from)) {
            return Err("the caller uses the tunnel of another member".to_owned());
        }
        Ok(())
    }

    pub(super) fn lift_limits(&self) {
        self.verdict.set(Verdict::Identified).ok();
    }

    /// Waits for the end of the second stage. Fails if the caller is refused, if a newer connection
    /// evicts it, or after `time_max`.
    async fn identified(self: Arc<Self>, permit: Permit, time_max: Duration) -> io::Result<()> {
        let verdict = tokio::select! {
            biased;
            verdict = self.verdict.wait() => *verdict,
            () = permit.evicted() => Verdict::Refused,
            () = sleep(time_max) => Verdict::Refused,
        };

        match verdict {
            Verdict::Identified => Ok(()),
            Verdict::Refused => Err(unidentified()),
        }
    }
}

fn unidentified() -> io::Error {
    io::Error::other("the caller did not identify itself as a member")
}

/// A stream of bytes: clear text, TLS or a tunnel.
trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An inbound connection after the first stage.
pub(super) struct Socket {
    io: Box<dyn Io>,
    caller: Arc<Caller>,
    /// `None` once the caller is identified.
    limits: Option<Limits>,
}

/// The limits on a connection in the second stage.
struct Limits {
    /// The result of [`Caller::identified`].
    identified: BoxFuture<(), io::Error>,
    /// The bytes that may still be read. At 0, the connection has failed.
    bytes_left: usize,
}

impl Socket {
    /// Returns the connection that `peer` has opened through a tunnel. This member has dialled the
    /// peer, so the limits on unknown callers do not apply.
    pub(super) fn of_tunnel(pipe: DuplexStream, peer: NodeId) -> Self {
        let address = RemoteAddress::Tcp((Ipv4Addr::UNSPECIFIED, 0).into());
        let caller = Arc::new(Caller { tunnel: Some(peer), ..Caller::at(address) });
        Self { io: Box::new(pipe), caller, limits: None }
    }

    /// Returns the stream, unless the caller has exceeded a limit.
    fn io(&mut self, context: &mut Context<'_>) -> io::Result<Pin<&mut dyn Io>> {
        self.check_limits(context)?;
        Ok(Pin::new(&mut *self.io))
    }

    /// Fails if the second stage has failed, and lifts the limits if it has succeeded. While the
    /// stage lasts, registers the task of `context`, so that the end of the stage wakes it.
    fn check_limits(&mut self, context: &mut Context<'_>) -> io::Result<()> {
        let Some(limits) = &mut self.limits else { return Ok(()) };
        if limits.bytes_left == 0 {
            return Err(unidentified());
        }

        match limits.identified.as_mut().poll(context) {
            Poll::Pending => Ok(()),
            Poll::Ready(Ok(())) => {
                self.limits = None;
                Ok(())
            }
            Poll::Ready(Err(error)) => {
                // Make later calls fail at the check of `bytes_left` above, because the completed
                // future must not be polled again.
                limits.bytes_left = 0;
                Err(error)
            }
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let filled_before = buffer.filled().len();
        ready!(self.io(context)?.poll_read(context, buffer))?;

        if let Some(limits) = &mut self.limits {
            let bytes_read = buffer.filled().len() - filled_before;
            limits.bytes_left = limits.bytes_left.saturating_sub(bytes_read);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.io(context)?.poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.io(context)?.poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(context)?.poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.io(context)?.poll_shutdown(context)
    }
}

impl Connected for Socket {
    type ConnectInfo = Arc<Caller>;

    fn connect_info(&self) -> Arc<Caller> {
        self.caller.clone()
    }
}

/// Adapts a queue of connections to a tonic stream.
pub(super) struct Sockets(mpsc::Receiver<Socket>);

impl Sockets {
    pub(super) fn channel() -> (mpsc::Sender<Socket>, Self) {
        let (sender, receiver) = mpsc::channel(READY_MAX);
        (sender, Self(receiver))
    }
}

impl Stream for Sockets {
    type Item = io::Result<Socket>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(context).map(|socket| socket.map(Ok))
    }
}

/// A log of rejected callers, with a limit on its rate.
#[derive(Default)]
pub(super) struct Rejections {
    interval: Mutex<LogInterval>,
}

#[derive(Default)]
struct LogInterval {
    began: Option<Instant>,
    /// The reasons that were logged in this interval. Each is logged only once, because a peer
    /// repeats its calls several times a second.
    reasons: Vec<String>,
    /// The number of rejections since the last line.
    omitted: u64,
}

impl Rejections {
    /// Logs a rejection, unless this interval already has the same reason or too many lines.
    pub(super) fn log(&self, caller: Option<RemoteAddress>, reason: &str) {
        let mut interval = self.interval.lock();
        if interval.began.is_none_or(|began| LOG_INTERVAL <= began.elapsed()) {
            interval.began = Some(Instant::now());
            interval.reasons.clear();
        }

        let is_repeated = interval.reasons.iter().any(|logged| logged == reason);
        if is_repeated || interval.reasons.len() == LOG_LINES_MAX {
            interval.omitted += 1;
            return;
        }

        interval.reasons.push(reason.to_owned());
        let omitted = std::mem::take(&mut interval.omitted);

        // Turn a count of 0 into `None`, so that the field does not appear in the line.
        let omitted = (omitted != 0).then_some(omitted);

        // The JSON log uses the key `caller` for the line of the source, as etcd's does.
        let remote = caller.map(|address| address.to_string());
        tracing::error!(remote, reason, omitted, "rejected a connection to the peer URL");
    }
}
