//! The facts that every part of a replica may read, and the outbox to which it may write.
//!
//! A part changes only its own fields. If it needs a change of the core or the log, it returns that
//! request to the replica.

use std::time::Duration;

use quorate_log::DiskSpace;
use quorate_raft::{EntryId, Index, Instant, NodeId, Raft, Term};

use crate::history::HistoryId;
use crate::membership::Members;
use crate::message::{Body, PeerMessage};
use crate::notice::Notice;

/// A read-only view of the member at one moment.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) now: Instant,
    pub(crate) election_timeout: Duration,
    pub(crate) raft: &'a Raft,
    /// The members currently in effect, which may be uncommitted.
    pub(crate) members: &'a Members,
    pub(crate) history: HistoryId,
    /// The disk space that the log has for new entries.
    pub(crate) disk_space: DiskSpace,
    pub(crate) machine: MachineStatus<'a>,
}

impl Context<'_> {
    pub(crate) fn is_peer(&self, id: NodeId) -> bool {
        self.raft.peers().any(|peer| peer == id)
    }

    /// Returns whether a message that `from` has sent in `term` comes from the leader of the
    /// current term.
    pub(crate) fn is_from_leader(&self, from: NodeId, term: Term) -> bool {
        self.raft.term() == term && self.raft.leader() == Some(from)
    }
}

/// The status of the state machine after its last job.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MachineStatus<'a> {
    /// The last applied entry.
    pub(crate) applied: EntryId,
    /// The members as of that entry.
    pub(crate) members: &'a Members,
    /// True if only a peer's snapshot can give the member a usable state.
    pub(crate) lacks_state: bool,
    /// True while a state on disk includes commands after `applied`. It cannot be captured then.
    pub(crate) is_ahead: bool,
    /// True while the state machine is lent to the application for slow queries.
    pub(crate) is_lent: bool,
    /// The index of an entry that could not be applied, for example because it needs a lost value.
    pub(crate) failed_index: Option<Index>,
    /// The lowest index of a snapshot that may replace the state.
    pub(crate) replacement_index_min: Index,
    /// True once the state machine has returned a digest other than 0.
    pub(crate) has_digest: bool,
    /// The last value of [`crate::ResourceStatus::is_full`].
    pub(crate) is_full: bool,
    /// The last value of [`crate::ResourceStatus::wants_checkpoint`].
    pub(crate) wants_checkpoint: bool,
}

impl MachineStatus<'_> {
    /// Returns whether the log alone cannot bring the state up to date.
    pub(crate) fn needs_peer(&self) -> bool {
        self.lacks_state || self.failed_index.is_some()
    }
}

/// The messages and notices since the last poll.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    pub(crate) messages: Vec<PeerMessage>,
    pub(crate) notices: Vec<Notice>,
}

impl Outbox {
    /// Queues a message with the current term.
    pub(crate) fn send(&mut self, context: &Context<'_>, to: NodeId, body: Body) {
        let from = context.raft.id();
        let term = context.raft.term();
        self.messages.push(PeerMessage { from, to, term, history: context.history, body });
    }

    /// Queues a message for each peer.
    pub(crate) fn broadcast(&mut self, context: &Context<'_>, body: &Body) {
        for peer in context.raft.peers() {
            self.send(context, peer, body.clone());
        }
    }

    pub(crate) fn notify(&mut self, notice: Notice) {
        self.notices.push(notice);
    }
}
