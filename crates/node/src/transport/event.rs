//! The events that the transport reports, and the sink that receives them.

use std::sync::Arc;

use quorate_raft::NodeId;
use quorate_replica::{Greeting, HistoryId, Members, PeerMessage, Survivor};
use tokio::sync::{mpsc, oneshot};

use crate::error::{Error, Halted};
use crate::membership::change::{Change, ChangeWaiter};

/// A report or a request from the transport. Dropping a request fails the peer's call.
pub(crate) enum PeerEvent {
    /// A message from a peer has arrived.
    Message(PeerMessage),
    /// A connection to a peer was opened.
    Connected(NodeId, Greeting),
    /// The connection to a peer has ended.
    Disconnected(NodeId),

    /// A request for the members and their leader.
    Members(oneshot::Sender<MembersView>),
    /// A request for a linearizable read, which proves that the applied members are current.
    Read(oneshot::Sender<Result<(), Error>>),
    /// A peer requests the state of this member's log.
    Survey(oneshot::Sender<Survivor>),
    /// A peer has forwarded a membership change.
    Change(Change, ChangeWaiter),

    /// One peer has rejected a connection, and claims that this member was removed.
    Rejected,
    /// A peer has rejected a connection, because it has the data of another cluster.
    OtherCluster(NodeId),
    /// A quorum has confirmed that this member was removed or replaced.
    Removed(Halted),
    /// A peer has called, and its history differs from this member's.
    Contacted(NodeId, HistoryId),
    /// A peer with these URLs expects this member under another id or cluster id.
    Expected(NodeId, HistoryId, Vec<String>),
    /// A peer with these URLs has the same history as this member, but is not a known member.
    Unlisted(NodeId, Vec<String>),
    /// A member of etcd with these URLs has called, and has this member's cluster id.
    EtcdCalled(NodeId, String),
}

/// Two views of the members, and their leader.
#[derive(Clone, Debug)]
pub(crate) struct MembersView {
    /// The membership in effect, which may be uncommitted.
    pub(crate) current: Members,
    /// The membership at the applied index.
    pub(crate) applied: Members,
    /// The leader that this member currently hears from. An only voter always names itself.
    pub(crate) leader: Option<NodeId>,
}

/// The receiver of the transport's events. For a running member, it is the driver's inbox.
pub(crate) trait PeerSink: Send + Sync {
    /// Queues an event, without blocking. If the receiver has ended, drops the event.
    fn push(&self, event: PeerEvent);

    /// Reports that a full stream has capacity for entries again.
    fn on_capacity(&self);
}

pub(crate) type SharedSink = Arc<dyn PeerSink>;

impl dyn PeerSink {
    /// Queues a request, and returns the channel for its reply.
    pub(super) fn ask<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<T>) -> PeerEvent,
    ) -> oneshot::Receiver<T> {
        let (waiter, reply) = oneshot::channel();
        self.push(request(waiter));
        reply
    }
}

/// Returns a sink and its events, for a member that has no driver and sends no entries.
///
/// Like the driver's inbox, the queue needs no limit, because the number of calls that the peers
/// may have in flight is limited.
pub(crate) fn event_queue() -> (SharedSink, mpsc::UnboundedReceiver<PeerEvent>) {
    let (sender, events) = mpsc::unbounded_channel();
    (Arc::new(sender), events)
}

impl PeerSink for mpsc::UnboundedSender<PeerEvent> {
    fn push(&self, event: PeerEvent) {
        self.send(event).ok();
    }

    fn on_capacity(&self) {}
}
