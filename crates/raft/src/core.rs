//! The state that all roles share: term and vote, log terms, pending writes and the outbox.

use alloc::vec::Vec;

use crate::election::ElectionBackoff;
use crate::election::rng::Rng;
use crate::election::term_jump::TermQuery;
use crate::membership::MembershipHistory;
use crate::reads::LocalReads;
use crate::reads::lease::Promise;
use crate::replication::log_terms::LogTerms;
use crate::replication::pending_writes::PendingWrites;
use crate::{
    Config, EntryId, Envelope, Event, HardState, Index, Instant, Membership, Message, NodeId,
    ReadReady, Source, Term, WantedSnapshot,
};

/// The maximum number of messages that wait for their term to become durable. On overflow the
/// oldest message is dropped, which Raft tolerates like any message loss.
const HELD_MESSAGES_MAX: usize = 64;

/// The part of a member that does not depend on its role. Role handlers receive it as `&mut Core`.
///
/// More methods are in `election/` (timers, founding, term jumps) and `reads/lease.rs` (promises).
#[derive(Clone, Debug, Hash)]
pub(crate) struct Core {
    pub(crate) config: Config,
    /// The latest time passed by the caller. Only [`Core::advance`] changes it, never backwards.
    pub(crate) now: Instant,
    /// The value that `now` had when the caller's clock last jumped backwards. Leases that began
    /// before the jump are no longer valid.
    pub(crate) clock_rewound_at: Option<Instant>,
    /// The lease promise made to a leader. It survives role changes.
    pub(crate) promise: Promise,
    /// The term and vote, which may not be durable yet. Only [`Core::set_hard_state`] changes them.
    pub(crate) hard_state: HardState,
    /// The terms of all log entries, durable or not (`log[]` in Figure 2).
    pub(crate) log_terms: LogTerms,
    /// The memberships in the log. The last one is in effect.
    pub(crate) memberships: MembershipHistory,
    /// The founders, without data directory ids. Empty if this member is not founding a cluster.
    pub(crate) founders: Membership,
    /// The writes in flight and the durable position.
    pub(crate) writes: PendingWrites,
    /// The highest index known to be committed (commitIndex in Figure 2). It never decreases while
    /// the member runs, and it is not persisted.
    pub(crate) commit_index: Index,
    pub(crate) backoff: ElectionBackoff,
    /// The time at which the election timer was last set. Only status reports use it.
    pub(crate) timer_set_at: Instant,
    pub(crate) term_query: TermQuery,
    pub(crate) reads: LocalReads,
    pub(crate) outbox: Outbox,
    pub(crate) rng: Rng,
}

/// The contents of the next `Ready`, except for the write.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct Outbox {
    /// Messages that are ready to send.
    pub(crate) messages: Vec<Envelope>,
    /// Messages that wait for the current term to become durable. A term change drops them.
    pub(crate) held: Vec<Envelope>,
    /// Confirmed reads.
    pub(crate) reads: Vec<ReadReady>,
    pub(crate) wanted: Option<WantedSnapshot>,
    pub(crate) events: Vec<Event>,
}

impl Core {
    pub(crate) const fn id(&self) -> NodeId {
        self.config.id
    }

    pub(crate) const fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Advances the time. If the caller's clock jumps backwards, the time stands still until the
    /// clock catches up. The jump is recorded, because leases measured across it would last too
    /// long.
    pub(crate) fn advance(&mut self, now: Instant) {
        if now < self.now {
            self.clock_rewound_at = Some(self.now);
        }
        self.now = self.now.max(now);
    }

    /// Returns the current membership: the last one in the log, committed or not (§6).
    pub(crate) fn membership(&self) -> &Membership {
        self.memberships.current()
    }

    /// Returns whether this member is a voter according to its own log.
    pub(crate) fn is_voter(&self) -> bool {
        self.membership().is_voter(self.id())
    }

    /// Returns whether this member may start an election. A member with a blank log may only
    /// campaign to found a cluster.
    ///
    /// Voters may campaign. A former voter may also campaign until its removal is known to be
    /// committed (thesis 4.2.2). The former voter may have the longest log and refuse its vote to
    /// all others, so that only it can win. It does not count its own vote towards the quorum.
    pub(crate) fn can_campaign(&self) -> bool {
        if self.is_blank() {
            return !self.founders.incoming.is_empty();
        }

        let was_voter = || self.memberships.previous().is_some_and(|m| m.is_voter(self.id()));
        self.is_voter() || (self.commit_index < self.memberships.current_index() && was_voter())
    }

    /// Returns the last entry to advertise in a vote request. This is the last durable entry,
    /// because later ones may not survive a crash. A blank log advertises no entry.
    pub(crate) fn durable_last(&self) -> EntryId {
        if self.is_blank() {
            EntryId::ZERO
        } else {
            self.log_terms.entry(self.writes.durable_index())
        }
    }

    /// Returns whether the current term and vote are durable.
    pub(crate) fn is_hard_state_durable(&self) -> bool {
        self.writes.durable_hard_state() == self.hard_state
    }

    /// Returns whether the current term is durable, so that its messages may be sent.
    pub(crate) fn is_term_durable(&self) -> bool {
        self.writes.durable_term() == self.term()
    }

    /// Changes the term or the vote. The next write persists both in one record.
    pub(crate) fn set_hard_state(&mut self, hard_state: HardState) {
        assert!(self.term() <= hard_state.term, "the term never decreases");
        if hard_state.term == self.term() {
            assert!(self.hard_state.voted_for.is_none(), "a member votes once per term");
        } else {
            self.outbox.held.clear();
        }

        self.hard_state = hard_state;
        self.writes.stage_hard_state(hard_state);
    }

    /// Appends entries of the current term to the leader's log.
    pub(crate) fn append_own(&mut self, count: u64, source: Source) -> EntryId {
        let first = EntryId::new(self.term(), self.log_terms.last_index().next());
        self.writes.stage_entries(&self.log_terms, first.index, source);
        self.log_terms.append(first.term, count);
        first
    }

    /// Appends a membership entry to the leader's log. The membership is in effect immediately.
    pub(crate) fn append_membership(&mut self, membership: Membership) -> EntryId {
        let entry = self.append_own(1, Source::Membership(membership.clone()));
        self.memberships.append(entry.index, membership);
        self.emit(Event::MembershipChanged { index: entry.index });
        entry
    }

    /// Advances `commit_index` to `index`, unless it is already higher.
    pub(crate) fn commit_to(&mut self, index: Index) {
        assert!(index <= self.log_terms.last_index(), "only entries of the log can be committed");
        let before = self.commit_index;
        self.commit_index = self.commit_index.max(index);

        if before < self.memberships.current_index() {
            self.announce_memberships(before);
        }
    }

    /// Emits events for the memberships committed since `before`, the previous commit index.
    fn announce_memberships(&mut self, before: Index) {
        for (index, is_removed) in self.memberships.removals(before, self.commit_index, self.id()) {
            self.emit(Event::MembershipCommitted { index });
            if is_removed {
                self.emit(Event::Removed { index });
            }
        }
    }

    /// Sends a message, or holds it until the current term is durable.
    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, message);
        if self.is_term_durable() {
            self.outbox.messages.push(envelope);
            return;
        }

        if self.outbox.held.len() == HELD_MESSAGES_MAX {
            self.outbox.held.remove(0);
        }
        self.outbox.held.push(envelope);
    }

    /// Sends a message without waiting for the disk. Only `HigherTerm` and pre-vote replies may use
    /// this method, because they stay harmless if a crash loses the current term.
    pub(crate) fn send_at_once(&mut self, to: NodeId, message: Message) {
        let envelope = self.envelope(to, message);
        self.outbox.messages.push(envelope);
    }

    /// Sends the held messages if the current term is durable.
    pub(crate) fn release_held(&mut self) {
        if self.is_term_durable() {
            self.outbox.messages.append(&mut self.outbox.held);
        }
    }

    /// Wraps a message with this member's id and current term.
    pub(crate) const fn envelope(&self, to: NodeId, message: Message) -> Envelope {
        Envelope { from: self.id(), to, term: self.term(), message }
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.outbox.events.push(event);
    }
}
