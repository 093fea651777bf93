//! A client with all endpoints, which chooses members as etcd's Go client does.
//!
//! It keeps one connection to each member, and uses those that are up in turn. It leaves a member
//! only if the connection fails or receives a GOAWAY frame. No error, delay or probe moves it.

use std::cell::{Cell, RefCell};
use std::error::Error;
use std::future::ready;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use hyper_util::rt::TokioIo;
use quorate_net::Connector;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tonic::transport::{Channel, Uri};
use tonic::{Code, ConnectError, Status};

/// The first delay after a failed connection attempt, and its growth. These are gRPC's defaults.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
const RECONNECT_GROWTH: f32 = 1.6;

/// The delay before a call is repeated or a stream is resumed.
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(25);

/// The maximum number of attempts for one call.
const ATTEMPTS_MAX: usize = 100;

/// The types of two HTTP/2 frames (RFC 9113, section 6).
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;

/// The errors after which a call is repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retry {
    /// Those that prove that the member has not received the call. Writes use this policy.
    Unsent,
    /// Also `Unavailable`. Reads use this policy.
    Unavailable,
}

#[derive(Debug)]
pub(crate) struct Client {
    /// The connection to each member, while it is up.
    channels: RefCell<Vec<Option<Channel>>>,
    connected: Notify,
    next: Cell<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Connecting,
    Up,
    /// The connection accepts no new calls. After a GOAWAY frame, its running calls continue.
    Down,
}

impl Client {
    /// Returns a client that connects to `urls` until `tasks` is dropped.
    pub(crate) fn start(
        urls: &[String],
        connector: &Connector,
        tasks: &mut JoinSet<()>,
    ) -> Rc<Self> {
        let channels = RefCell::new(vec![None; urls.len()]);
        let client = Rc::new(Self { channels, connected: Notify::new(), next: Cell::new(0) });
        for (member, url) in urls.iter().enumerate() {
            tasks.spawn_local(client.clone().stay_connected(
                member,
                url.clone(),
                connector.clone(),
            ));
        }
        client
    }

    /// Waits until the connection to `member` is up. Without a member, returns the next connection
    /// that is up.
    pub(crate) async fn pick(&self, member: Option<usize>) -> Channel {
        loop {
            let channel = match member {
                Some(member) => self.channels.borrow()[member].clone(),
                None => self.next_channel(),
            };
            match channel {
                Some(channel) => return channel,
                None => self.connected.notified().await,
            }
        }
    }

    /// Makes a call, without a deadline. Only the first attempt goes to the member `first`.
    pub(crate) async fn call<T>(
        &self,
        retry: Retry,
        mut first: Option<usize>,
        send: impl AsyncFn(Channel) -> Result<T, Status>,
    ) -> Result<T, Status> {
        for _ in 1..ATTEMPTS_MAX {
            match send(self.pick(first.take()).await).await {
                Err(status) if is_unsent(&status) => {}
                Err(status) if retry == Retry::Unavailable && is_unavailable(&status) => {}
                result => return result,
            }
            sleep(RETRY_DELAY).await;
        }
        send(self.pick(None).await).await
    }

    fn next_channel(&self) -> Option<Channel> {
        let channels = self.channels.borrow();
        let mut members = (0..channels.len()).map(|it| (self.next.get() + it) % channels.len());
        let member = members.find(|member| channels[*member].is_some())?;
        self.next.set(member + 1);
        channels[member].clone()
    }

    async fn stay_connected(self: Rc<Self>, member: usize, url: String, connector: Connector) {
        let mut delay = RECONNECT_DELAY;
        loop {
            let Ok((channel, mut state)) = connect(&url, &connector).await else {
                sleep(delay).await;
                delay = delay.mul_f32(RECONNECT_GROWTH);
                continue;
            };
            delay = RECONNECT_DELAY;
            self.channels.borrow_mut()[member] = Some(channel);
            self.connected.notify_waiters();
            // An error means that the connection has ended.
            drop(state.wait_for(|state| *state == State::Down).await);
            self.channels.borrow_mut()[member] = None;
        }
    }
}

/// Returns true if gRPC for Go reports this error as `Unavailable`. That includes transport errors.
pub(super) fn is_unavailable(status: &Status) -> bool {
    status.code() == Code::Unavailable || status.source().is_some()
}

fn is_unsent(status: &Status) -> bool {
    let is_refused = |error: &h2::Error| {
        error.is_remote()
            && (error.is_go_away() || error.reason() == Some(h2::Reason::REFUSED_STREAM))
    };
    std::iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.is::<ConnectError>()
            || error.downcast_ref().is_some_and(is_refused)
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

/// Opens one connection, and waits for the member's settings. The channel never reconnects.
async fn connect(url: &str, connector: &Connector) -> Result<(Channel, watch::Receiver<State>)> {
    let uri: Uri = url.parse()?;
    let socket = connector.connect(uri.clone()).await?;
    let (near, far) = tokio::io::duplex(1 << 16);
    let (sender, mut state) = watch::channel(State::Connecting);
    tokio::spawn(relay(socket, far, sender));
    let mut near = Some(TokioIo::new(near));
    let closed = || io::Error::from(io::ErrorKind::NotConnected);
    let connector = tower::service_fn(move |_| ready(near.take().ok_or_else(closed)));
    let channel = Channel::builder(uri).connect_with_connector(connector).await?;
    let first = *state.wait_for(|state| *state != State::Connecting).await?;
    ensure!(first == State::Up, "the member refused the connection");
    Ok((channel, state))
}

/// Passes the bytes of a connection on, and reports its state. A channel would reveal a GOAWAY
/// frame only by failing the next call.
async fn relay(
    socket: impl AsyncRead + AsyncWrite,
    channel: DuplexStream,
    state: watch::Sender<State>,
) -> io::Result<()> {
    let (mut from_member, mut to_member) = tokio::io::split(socket);
    let (mut from_channel, mut to_channel) = tokio::io::split(channel);
    let receive = async {
        loop {
            let mut header = [0; 9];
            from_member.read_exact(&mut header).await?;
            let [high, middle, low, kind, ..] = header;
            if kind == GOAWAY {
                state.send_replace(State::Down);
            } else if kind == SETTINGS && *state.borrow() == State::Connecting {
                state.send_replace(State::Up);
            }
            to_channel.write_all(&header).await?;
            let length = u32::from_be_bytes([0, high, middle, low]);
            tokio::io::copy(&mut (&mut from_member).take(length.into()), &mut to_channel).await?;
        }
    };
    tokio::select! {
        result = receive => result,
        result = tokio::io::copy(&mut from_channel, &mut to_member) => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::{TcpListener, TcpStream};
    use tokio::task::{LocalSet, yield_now};

    use super::*;

    const SETTINGS_FRAME: [u8; 9] = [0, 0, 0, SETTINGS, 0, 0, 0, 0, 0];
    const GOAWAY_FRAME: [u8; 17] = [0, 0, 8, GOAWAY, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];

    /// Three members that send their settings, and then only what a test writes.
    struct Members {
        client: Rc<Client>,
        listeners: Vec<TcpListener>,
        sockets: Vec<TcpStream>,
        _tasks: JoinSet<()>,
    }

    impl Members {
        async fn start() -> Self {
            let mut listeners = Vec::new();
            let mut sockets = Vec::new();
            let mut tasks = JoinSet::new();
            for _ in 0..3 {
                listeners.push(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap());
            }
            let url = |it: &TcpListener| format!("http://{}", it.local_addr().unwrap());
            let urls: Vec<_> = listeners.iter().map(url).collect();
            let client = Client::start(&urls, &Connector::new(None), &mut tasks);
            for (member, listener) in listeners.iter().enumerate() {
                sockets.push(listener.accept().await.unwrap().0);
                sockets[member].write_all(&SETTINGS_FRAME).await.unwrap();
                client.pick(Some(member)).await;
            }
            Self { client, listeners, sockets, _tasks: tasks }
        }

        /// Returns the members that the next four calls use.
        fn picks(&self) -> [usize; 4] {
            self.client.next.set(0);
            [(); 4]
                .map(|()| self.client.next_channel().map(|_| self.client.next.get() - 1).unwrap())
        }
    }

    #[tokio::test]
    async fn a_member_is_left_after_goaway_or_a_close_until_it_sends_settings_again() {
        let test = async {
            let mut members = Members::start().await;
            assert_eq!(members.picks(), [0, 1, 2, 0]);
            members.sockets[1].write_all(&GOAWAY_FRAME).await.unwrap();
            let (mut again, _) = members.listeners[1].accept().await.unwrap();
            assert_eq!(members.picks(), [0, 2, 0, 2]);
            members.sockets[0].shutdown().await.unwrap();
            let _silent = members.listeners[0].accept().await.unwrap();
            assert_eq!(members.picks(), [2, 2, 2, 2]);
            again.write_all(&SETTINGS_FRAME).await.unwrap();
            members.client.pick(Some(1)).await;
            assert_eq!(members.picks(), [1, 2, 1, 2]);
        };
        LocalSet::new().run_until(test).await;
    }

    #[tokio::test]
    async fn an_error_repeats_only_a_safe_call_and_leaves_no_member() {
        let test = async {
            let members = Members::start().await;
            let unsent = Status::from_error(Box::new(ConnectError("closed".into())));
            for (retry, status, expected) in [
                (Retry::Unsent, unsent, 2),
                (Retry::Unsent, Status::unavailable("stalled"), 1),
                (Retry::Unavailable, Status::unavailable("stalled"), 2),
                (Retry::Unavailable, Status::resource_exhausted("no space"), 1),
            ] {
                let attempts = Cell::new(0);
                let send = async |_| {
                    attempts.set(attempts.get() + 1);
                    if attempts.get() == 1 { Err(status.clone()) } else { Ok(()) }
                };
                let result = members.client.call(retry, None, send).await;
                assert_eq!((attempts.get(), result.is_ok()), (expected, expected == 2), "{status}");
                yield_now().await;
                assert_eq!(members.picks(), [0, 1, 2, 0]);
            }
        };
        LocalSet::new().run_until(test).await;
    }
}
