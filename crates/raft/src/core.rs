//! The state that all roles share: term and vote, log terms, pending writes and the outbox.

use alloc::vec::Vec;
use core::time::Duration;

use crate::durable::PendingWrites;
use crate::event::Event;
use crate::term_query::TermQuery;
use crate::lease::Promise;
use crate::membership::{Membership, MembershipHistory};
use crate::message::{Append, Envelope, Message};
use crate::read::LocalReads;
use crate::ready::{Config, HardState, ReadReady, Source, WantedSnapshot};
use crate::rng::Rng;
use crate::log_terms::LogTerms;
use crate::types::{EntryId, Index, Instant, NodeId, Term};

/// The maximum number of messages that wait for their term to become durable. On overflow the
/// oldest message is dropped, which Raft tolerates like any message loss.
const HELD_MESSAGES_MAX: usize = 64;

/// The number of candidacies after which a member falls back to normal election timeouts. The
/// fallback ensures that a slow network still elects a leader.
const FAST_CANDIDACIES_MAX: u32 = 8;

/// The part of a member that does not depend on its role. Role handlers receive it as `&mut Core`.
///
/// More methods are in `election/` (timers, founding, term jumps) and `reads/lease.rs` (promises).
#[derive(Clone, Debug)]
pub(crate) struct Core {
    pub(crate) config: Config,
    /// The latest time passed by the caller. Only [`Core::advance`] changes it, never backwards.
    pub(crate) now: Instant,
    /// The value of `now` when the caller's clock was last seen to be behind it.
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

/// The retry policy of a member that has no leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ElectionBackoff {
    /// Retry after about a heartbeat interval, with exponential backoff. This applies after startup
    /// and after the connection to the leader breaks.
    Fast {
        /// The number of candidacies left before the policy becomes `Normal`.
        candidacies_left: u32,
    },
    /// Retry after an election timeout, as in the paper. This applies once a leader is known.
    Normal,
}

impl ElectionBackoff {
    /// The fast policy with all its candidacies left.
    pub(crate) const FAST: Self = Self::Fast { candidacies_left: FAST_CANDIDACIES_MAX };
}

/// The contents of the next `Ready`, except for the write.
#[derive(Clone, Debug, Default)]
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
    /// Voters may campaign. So may a former voter whose removal is not known to be committed
    /// (thesis 4.2.2). It may have the longest log and be the only electable member. Its own vote
    /// is not part of the quorum.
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
        if self.is_blank() { EntryId::ZERO } else { self.log_terms.entry(self.writes.durable_index()) }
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

    /// Deletes the log's entries from `first` on, and appends those of `append` from that index on.
    pub(crate) fn splice(&mut self, append: &Append, first: Index) {
        assert!(self.commit_index < first, "committed entries are never replaced");
        assert!(append.previous.index < first, "new entries follow the matching prefix");
        self.writes.stage_entries(&self.log_terms, first, Source::Received);
        self.log_terms.truncate(first.previous());
        let mut is_membership_changed = first <= self.memberships.current_index();
        self.memberships.truncate(first.previous());
        let mut at = append.previous.index.next();
        for run in &append.runs {
            let end = at.plus(run.count);
            if first < end {
                self.log_terms.append(run.term, end.since(at.max(first)));
            }
            at = end;
        }
        for (index, membership) in &append.memberships {
            if first <= *index {
                self.memberships.append(*index, membership.clone());
                is_membership_changed = true;
            }
        }
        if is_membership_changed {
            self.emit(Event::MembershipChanged { index: self.memberships.current_index() });
        }
        assert_eq!(self.log_terms.last_index(), append.last(), "the log ends with the new entries");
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

    /// Emits events for the newly committed memberships after `before`.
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
    /// this, because they make no promise.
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

    /// Returns a randomized election deadline (§5.2).
    pub(crate) fn random_election_deadline(&mut self) -> Instant {
        let (min, max) = (self.config.election_timeout_min, self.config.election_timeout_max);
        self.random_deadline(min, max)
    }

    /// Returns the time at which to retry a pre-vote round. With fast elections, the delay doubles
    /// for each `unanswered` round, so that an isolated member does not flood its peers.
    pub(crate) fn random_pre_vote_deadline(&mut self, unanswered: u32) -> Instant {
        match self.backoff {
            ElectionBackoff::Fast { .. } => {
                let longest = self.config.election_timeout_min;
                let wait = doubled(self.config.heartbeat_interval, unanswered).min(longest);
                self.random_deadline(wait / 2, wait)
            }
            ElectionBackoff::Normal => self.random_election_deadline(),
        }
    }

    /// Returns the time at which to retry if the current election has no winner. With fast
    /// elections, the delay doubles with each candidacy, because short timeouts may be the reason
    /// that elections fail.
    pub(crate) fn random_candidacy_deadline(&mut self) -> Instant {
        match self.backoff {
            ElectionBackoff::Fast { candidacies_left } => {
                let config = &self.config;
                let (min, max) = (config.election_timeout_min, config.election_timeout_max);
                let candidacies = FAST_CANDIDACIES_MAX - candidacies_left;
                let wait = doubled(config.heartbeat_interval, candidacies);
                self.random_deadline((wait / 2).min(min), wait.saturating_mul(2).min(max))
            }
            ElectionBackoff::Normal => self.random_election_deadline(),
        }
    }

    /// Uses up one fast candidacy.
    pub(crate) const fn count_candidacy(&mut self) {
        self.backoff = match self.backoff {
            ElectionBackoff::Fast { candidacies_left: 0 | 1 } | ElectionBackoff::Normal => ElectionBackoff::Normal,
            ElectionBackoff::Fast { candidacies_left } => {
                ElectionBackoff::Fast { candidacies_left: candidacies_left - 1 }
            }
        };
    }

    /// Returns a random deadline between `least` and `most` from now.
    pub(crate) fn random_deadline(&mut self, least: Duration, most: Duration) -> Instant {
        let delay = self.rng.between(least, most);
        self.timer_set_at = self.now;
        self.now.after(delay)
    }
}

/// Returns `duration` multiplied by two to the power of `times`.
const fn doubled(duration: Duration, times: u32) -> Duration {
    duration.saturating_mul(2_u32.saturating_pow(times))
}
