//! Tests of the transport over real sockets, and the helpers that its unit tests share.

mod callers;
mod certificates;

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener as StdListener};

use quorate_log::{BlockBuilder, EntryKind};
use quorate_raft::{EntryId, Index, Instant, Message as RaftMessage, Term};
use quorate_replica::{Append, Body};
use quorate_tls::Tls;
use tokio::io::{AsyncReadExt, copy};
use tokio::net::{TcpListener, TcpStream};

use super::*;

pub(super) type Events = mpsc::UnboundedReceiver<PeerEvent>;

const ME: NodeId = NodeId::new(1);
const PEER: NodeId = NodeId::new(2);
const TIMEOUTS: Timeouts = Timeouts { silence_max: Duration::from_secs(30) };

/// The number of bytes that the proxy forwards on each connection before it stalls.
const LINK_BYTES_MAX: u64 = 256 * 1024;

/// A running transport, with the events that it reports and the address at which it listens.
pub(super) struct Started {
    pub(super) transport: Transport,
    pub(super) events: Events,
    pub(super) address: SocketAddr,
}

pub(super) fn start(member: NodeId) -> Started {
    start_with(member, TIMEOUTS)
}

pub(super) fn start_with(member: NodeId, timeouts: Timeouts) -> Started {
    start_dialling(member, dialer(timeouts, None))
}

fn dialer(timeouts: Timeouts, tls: Option<&Tls>) -> Dialer {
    let mut dialer = Dialer::default();
    dialer.timeouts = timeouts;
    dialer.tls = tls.cloned();
    dialer
}

/// Starts a transport with the history `0xa`, which admits `ME` and `PEER`.
fn start_dialling(member: NodeId, dialer: Dialer) -> Started {
    let listener = StdListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();

    let local = LocalIdentity { dialer, ..LocalIdentity::for_test(1, member) };
    local.publish_history(HistoryId::from_numbers([0xa, 0, 0]));

    let (sink, events) = event_queue();
    let listeners = Listeners {
        clear: vec![listener.into()],
        tls: Vec::new(),
        shared: None,
        checks_address: true,
    };

    let transport = Transport::start(local, listeners, SharedPeers::default(), sink).unwrap();
    transport.admit([(ME, Vec::new()), (PEER, Vec::new())].into());
    Started { transport, events, address }
}

/// Starts a proxy to `target`. Each connection forwards [`LINK_BYTES_MAX`] bytes and then stalls
/// without closing.
async fn stalling_proxy(target: SocketAddr) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    tokio::spawn(async move {
        loop {
            let (caller, _) = listener.accept().await.unwrap();
            let callee = TcpStream::connect(target).await.unwrap();
            let (from_caller, mut to_caller) = caller.into_split();
            let (mut from_callee, mut to_callee) = callee.into_split();

            tokio::spawn(async move { copy(&mut from_callee, &mut to_caller).await });
            tokio::spawn(async move {
                let mut limited = from_caller.take(LINK_BYTES_MAX);
                copy(&mut limited, &mut to_callee).await.unwrap();
                std::future::pending::<()>().await;
            });
        }
    });
    address
}

/// Removes and returns the events that are already queued.
pub(super) fn take_queued(events: &mut Events) -> Vec<PeerEvent> {
    std::iter::from_fn(|| events.try_recv().ok()).collect()
}

/// Waits for a matching event.
async fn wait_for(events: &mut Events, fits: impl Fn(&PeerEvent) -> bool) {
    let wait = async {
        loop {
            let event = events.recv().await.expect("the transport runs");
            if fits(&event) {
                return;
            }
        }
    };

    tokio::time::timeout(TIMEOUTS.silence_max, wait).await.expect("the event arrives");
}

/// Returns a message from `ME` to `PEER`.
fn message(body: Body) -> PeerMessage {
    PeerMessage { from: ME, to: PEER, term: Term::new(1), history: HistoryId::EMPTY, body }
}

/// Returns an append of one command with 1 MiB, which exceeds [`LINK_BYTES_MAX`].
fn large_append() -> PeerMessage {
    let mut builder = BlockBuilder::new();
    builder.push(EntryKind::Command, 1, 1, &vec![7; 1 << 20]);
    let blocks = vec![builder.finish(Index::new(1), Term::new(1))];
    message(Body::Append(Append { previous: EntryId::ZERO, blocks, commit_index: Index::ZERO }))
}

fn heartbeat() -> PeerMessage {
    message(Body::Raft(RaftMessage::Heartbeat {
        commit_index: Index::ZERO,
        acknowledged: EntryId::ZERO,
        round: 1,
        sent_at: Instant::default(),
    }))
}

fn is_heartbeat(event: &PeerEvent) -> bool {
    let PeerEvent::Message(message) = event else { return false };
    matches!(message.body, Body::Raft(RaftMessage::Heartbeat { .. }))
}

#[tokio::test]
async fn a_heartbeat_does_not_wait_for_entries_on_a_slow_link() {
    let mut own = start(ME);
    let mut peer = start(PEER);
    let url = format!("http://{}", stalling_proxy(peer.address).await);
    own.transport.connect_to(&BTreeMap::from([(PEER, Some(vec![url]))]));
    wait_for(&mut own.events, |event| matches!(event, PeerEvent::Connected(PEER, _))).await;

    // The append stalls its connection forever.
    own.transport.send(large_append());
    own.transport.send(heartbeat());

    wait_for(&mut peer.events, is_heartbeat).await;
}
