//! The accepting of peer connections, and the limits on callers that are not identified yet.
//!
//! A connection passes two stages, each with its own limit:
//! 1. The accept thread completes the TLS handshake, or waits for the first byte of clear text.
//! 2. The driver thread serves HTTP/2, within limits on bytes, calls and time. These limits end
//!    when the [gate](super::gate) admits a call.
//!
//! A full stage closes an old connection, so stalled callers cannot lock a member out. All sockets
//! are registered with the driver's runtime, so an established stream needs no thread switch.

use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::net::Ipv4Addr;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::thread;
use std::time::Duration;

use futures_core::Stream;
use quorate_raft::NodeId;
use quorate_tls::{
    Certificate, HANDSHAKE_RECORD, Incoming, Limiter, Listener, Permit, RemoteAddress, Tls,
};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio::sync::{SetOnce, mpsc, oneshot};
use tokio::task::{JoinSet, yield_now};
use tokio::time::{Instant, sleep, timeout};
use tonic::codegen::BoxFuture;
use tonic::transport::server::Connected;

use super::invitations::{Guest, INVITED, Invitations};
use super::{Dialer, lock, member_number};

/// The maximum number of connections in each stage, for each listener.
const HANDSHAKES_MAX: usize = 256;
const UNIDENTIFIED_MAX: usize = 128;

/// The maximum number of connections that wait for the driver thread.
const READY_MAX: usize = 8;

/// The bytes and calls that a caller may send before it is identified.
const UNIDENTIFIED_BYTES_MAX: usize = 32 * 1024;
const UNIDENTIFIED_CALLS_MAX: usize = 8;

/// The time for the first stage. The second one also gets the time to fetch a member list.
const STAGE_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// The maximum number of rejections that one [`Rejections`] logs in each interval.
const LOG_LINES_MAX: usize = 10;
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// The accept thread. Dropping it closes the listeners.
pub(super) struct Acceptor {
    pub(super) handshakes: Handshakes,
    thread: Option<(oneshot::Sender<()>, thread::JoinHandle<()>)>,
}

impl Acceptor {
    /// Starts the thread. The current runtime serves the connections, and must outlive the thread.
    pub(super) fn start() -> io::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (started, runtime) = std::sync::mpsc::channel();
        let thread = thread::Builder::new().name("quorate-accept".into()).spawn(move || {
            match tokio::runtime::Builder::new_current_thread().enable_all().build() {
                Ok(runtime) => {
                    started.send(Ok(runtime.handle().clone())).ok();
                    runtime.block_on(stopped).ok();
                }
                Err(error) => drop(started.send(Err(error))),
            }
        })?;
        let thread_runtime = runtime.recv().map_err(io::Error::other)??;
        let handshakes = Handshakes { thread: thread_runtime, driver: Handle::current() };
        Ok(Self { handshakes, thread: Some((stop, thread)) })
    }

    /// Returns the connections of `listener` that have passed the first stage.
    pub(super) fn listen(
        &self,
        listener: Listener,
        requires_tls: bool,
        dialer: &Dialer,
    ) -> io::Result<Sockets> {
        let _thread = self.handshakes.thread.enter();
        let (ready, sockets) = Sockets::channel();
        let stage = FirstStage {
            tls: dialer.tls.clone(),
            requires_tls,
            invitations: dialer.invitations.clone(),
            driver: self.handshakes.driver.clone(),
            unidentified: Limiter::new(UNIDENTIFIED_MAX),
            identify_timeout: STAGE_TIMEOUT + dialer.timeouts.list(),
            ready,
            rejections: Rejections::default(),
        };
        tokio::spawn(Arc::new(stage).run(listener.incoming()?));
        Ok(sockets)
    }
}

impl Drop for Acceptor {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.thread.take() {
            drop(stop);
            thread.join().ok();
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
        let driver = self.driver.clone();
        let work = async move {
            let mut work = pin!(work);
            poll_fn(|context| {
                let _driver = driver.enter();
                work.as_mut().poll(context)
            })
            .await
        };
        // The set aborts the task if the caller stops waiting.
        let mut task = JoinSet::new();
        task.spawn_on(work, &self.thread);
        let done = task.join_next().await.and_then(Result::ok);
        done.ok_or_else(|| io::Error::other("the member has stopped"))
    }
}

struct FirstStage {
    tls: Option<Tls>,
    /// False if callers may also use clear text. They can then move to TLS on the same port.
    requires_tls: bool,
    invitations: Arc<Invitations>,
    driver: Handle,
    unidentified: Limiter,
    identify_timeout: Duration,
    ready: mpsc::Sender<Socket>,
    rejections: Rejections,
}

impl FirstStage {
    async fn run(self: Arc<Self>, listener: Incoming) {
        let handshakes = Limiter::new(HANDSHAKES_MAX);
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    let (stage, permit) = (self.clone(), handshakes.admit_from(address.ip()));
                    tokio::spawn(async move {
                        if let Err(error) = permit.run(stage.pass(stream, address)).await {
                            stage.rejections.log(Some(address), &error.to_string());
                        }
                    });
                    // Let the running handshakes proceed before a flood displaces them.
                    yield_now().await;
                }
                Err(error) => {
                    self.rejections.log(None, &error.to_string());
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn pass(&self, stream: TcpStream, address: RemoteAddress) -> io::Result<()> {
        let mut first = [0];
        // Probes of the port send nothing, and need no log message.
        let Ok(Ok(1)) = timeout(STAGE_TIMEOUT, stream.peek(&mut first)).await else {
            return Ok(());
        };
        let mut stream = {
            let _driver = self.driver.enter();
            TcpStream::from_std(stream.into_std()?)?
        };
        let mut guest = None;
        if first == [INVITED] {
            let found = timeout(STAGE_TIMEOUT, self.invitations.read(&mut stream)).await??;
            if self.requires_tls {
                let reason = "the caller uses clear text, and has no valid invitation";
                guest = Some(found.ok_or_else(|| io::Error::other(reason))?);
            }
        }
        let is_tls = first == [HANDSHAKE_RECORD] || self.requires_tls && guest.is_none();
        let (certificate, io): (_, Box<dyn Io>) = match &self.tls {
            Some(tls) if is_tls => {
                let stream = tls.accept(stream).await?;
                (stream.certificate(), Box::new(stream))
            }
            Some(_) | None => (None, Box::new(stream)),
        };
        let Ok(slot) = self.ready.reserve().await else { return Ok(()) };
        let caller = Arc::new(Caller {
            certificate,
            is_tls: is_tls && self.tls.is_some(),
            guest,
            ..Caller::at(address)
        });
        let permit = self.unidentified.admit_from(address.ip());
        let identified = Box::pin(caller.clone().identified(permit, self.identify_timeout));
        let limits = Some(Limits { identified, bytes_left: UNIDENTIFIED_BYTES_MAX });
        slot.send(Socket { io, caller, limits });
        Ok(())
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
    /// The invitation, if the caller uses clear text at a TLS port.
    guest: Option<Guest>,
    /// The member that the caller has proven to be.
    pub(super) member: SetOnce<NodeId>,
    /// The end of the second stage: true lifts the limits, and false closes the connection.
    verdict: SetOnce<bool>,
    calls: AtomicUsize,
}

impl Caller {
    /// Returns a caller that has proven nothing yet.
    pub(super) fn at(address: RemoteAddress) -> Self {
        let (member, verdict) = (SetOnce::new(), SetOnce::new());
        Self {
            address,
            certificate: None,
            is_tls: false,
            tunnel: None,
            guest: None,
            member,
            verdict,
            calls: 0.into(),
        }
    }

    /// Counts a call, and returns whether it is within the limit.
    pub(super) fn on_call(&self) -> bool {
        if UNIDENTIFIED_CALLS_MAX <= self.calls.fetch_add(1, Ordering::Relaxed) {
            self.verdict.set(false).ok();
        }
        self.verdict.get() != Some(&false)
    }

    /// Fails if the caller has the invitation or the tunnel of a member other than `from`.
    pub(super) fn check_invitation(&self, from: NodeId) -> Result<(), String> {
        let invited = self.guest.as_ref().map(|guest| guest.member).or(self.tunnel);
        match invited.is_some_and(|invited| invited != member_number(from)) {
            true => Err("the caller has the invitation of another member".to_owned()),
            false => Ok(()),
        }
    }

    pub(super) fn lift_limits(&self) {
        self.verdict.set(true).ok();
    }

    async fn identified(self: Arc<Self>, permit: Permit, time_max: Duration) -> io::Result<()> {
        let is_identified = tokio::select! {
            biased;
            verdict = self.verdict.wait() => *verdict,
            () = permit.evicted() => false,
            () = sleep(time_max) => false,
        };
        if is_identified { Ok(()) } else { Err(unidentified()) }
    }
}

fn unidentified() -> io::Error {
    io::Error::other("the caller did not identify itself as a member")
}

trait Io: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Io for T {}

/// An inbound connection after the first stage.
pub(super) struct Socket {
    io: Box<dyn Io>,
    caller: Arc<Caller>,
    limits: Option<Limits>,
}

struct Limits {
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
        if self.caller.guest.as_ref().is_some_and(|guest| !guest.is_invited()) {
            return Err(io::Error::other("the caller's invitation has ended"));
        }
        while let Some(limits) = &mut self.limits {
            if limits.bytes_left == 0 {
                return Err(unidentified());
            }
            match limits.identified.as_mut().poll(context) {
                Poll::Ready(Ok(())) => self.limits = None,
                Poll::Ready(Err(_)) => limits.bytes_left = 0,
                Poll::Pending => break,
            }
        }
        Ok(Pin::new(&mut *self.io))
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(self.io(context)?.poll_read(context, buffer))?;
        if let Some(limits) = &mut self.limits {
            limits.bytes_left = limits.bytes_left.saturating_sub(buffer.filled().len() - before);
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
pub(super) struct Rejections(Mutex<LogInterval>);

#[derive(Default)]
struct LogInterval {
    began: Option<Instant>,
    /// The reasons that were logged. A peer repeats its calls several times a second.
    reasons: Vec<String>,
    /// The number of rejections since the last line.
    omitted: u64,
}

impl Rejections {
    pub(super) fn log(&self, caller: Option<RemoteAddress>, reason: &str) {
        let mut interval = lock(&self.0);
        if interval.began.is_none_or(|began| LOG_INTERVAL <= began.elapsed()) {
            (interval.began, interval.reasons) = (Some(Instant::now()), Vec::new());
        }
        let is_repeated = interval.reasons.iter().any(|logged| logged == reason);
        if is_repeated || interval.reasons.len() == LOG_LINES_MAX {
            interval.omitted += 1;
            return;
        }
        interval.reasons.push(reason.to_owned());
        let omitted = Some(std::mem::take(&mut interval.omitted)).filter(|count| *count != 0);
        let caller = caller.map(|address| address.to_string());
        tracing::error!(caller, reason, omitted, "rejected a connection to the peer URL");
    }
}
