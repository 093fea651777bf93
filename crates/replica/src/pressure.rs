//! Overload: a leader takes no more than may be uncommitted, and says so at once.
//!
//! What a leader has taken and cannot commit, because a majority is slow or cut off, stays in its
//! memory, and its clients wait. Entries that its own disk has not stored stay there too, though
//! the others may have committed them. So there is a bound, on entries and on bytes, for its own
//! clients' proposals and those that others forward together: [`UNSETTLED_FACTOR`] times what one member's
//! clients may have waiting. What one member has waiting can not fill it, so that the others have a
//! share too. At the bound the leader refuses its clients, and answers what is forwarded with
//! [`Body::ProposalsOverloaded`]; the forwarding member then refuses its clients for a while,
//! instead of letting them wait for what is not taken. What it has forwarded it keeps, within its
//! own bounds, and sends again after that while. So all of it ends by itself once entries are
//! committed and durable. If only the leader's own disk is slow, another member takes over
//! (`slow_disk.rs`).
//!
//! The bound is looked at before something is taken: a proposal of any size passes if nothing else
//! is under way.
//!
//! Left out: the bytes of what a leader found in its log when its term began. It is counted by
//! number, and an earlier leader had taken it within the same bounds.

use std::collections::VecDeque;

use quorate_log::{Block, Disk};
use quorate_raft::{Index, Instant, NodeId, Term};

use crate::state_machine::StateMachine;
use crate::message::Body;
use crate::replica::Replica;

/// The leader's limit on unsettled entries, as a multiple of one member's limit on pending
/// proposals.
const UNSETTLED_FACTOR: u64 = 2;

/// After an overload rejection, a follower rejects proposals for the election timeout divided by
/// this number.
const OVERLOAD_RETRY_DIVISOR: u32 = 2;

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Pressure {
    /// The term in which `unsettled` were.
    term: Term,
    /// The last index and the bytes of each block that this leader has taken and that is not
    /// settled: committed, and durable here.
    unsettled: VecDeque<(Index, u64)>,
    /// Their sum.
    bytes: u64,
    /// Until when the leader counts as overloaded, since it said so.
    overloaded_until: Option<Instant>,
}

impl Pressure {
    /// Nobody leads who could be overloaded.
    pub(crate) fn on_no_leader(&mut self) {
        self.overloaded_until = None;
    }

    /// Records a block that this leader appended in `term`.
    pub(crate) fn on_appended(&mut self, term: Term, block: &Block) {
        if self.term != term {
            *self = Self { term, ..Self::default() };
        }
        self.unsettled.push_back((block.last().index, block.bytes_len()));
        self.bytes += block.bytes_len();
    }

    /// Returns the bytes appended in `term` after index `settled`.
    fn bytes_after(&mut self, term: Term, settled: Index) -> u64 {
        if self.term != term {
            return 0;
        }
        while let Some((_, bytes)) = self.unsettled.pop_front_if(|(last, _)| *last <= settled) {
            self.bytes -= bytes;
        }
        self.bytes
    }
}

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Returns whether the leader is known to be overloaded.
    pub(crate) fn is_overloaded(&mut self, now: Instant) -> bool {
        if !self.raft.is_leader() {
            return self.pressure.overloaded_until.is_some_and(|until| now < until);
        }
        self.unsettled_reaches(UNSETTLED_FACTOR)
    }

    /// Returns whether this leader's unsettled entries have reached `factor` times one member's
    /// limit.
    pub(crate) fn unsettled_reaches(&mut self, factor: u64) -> bool {
        let settled = self.raft.commit().min(self.raft.durable());
        let bytes = self.pressure.bytes_after(self.raft.term(), settled);
        self.raft.last().index.since(settled) >= factor.saturating_mul(self.proposals_max)
            || bytes >= factor.saturating_mul(self.proposal_bytes_max)
    }

    /// Pauses new proposals, and resends the forwarded ones no later than the end of the pause.
    pub(crate) fn on_overloaded(&mut self, now: Instant, from: NodeId, term: Term) {
        if self.raft.term() != term || self.raft.leader() != Some(from) || self.raft.is_leader() {
            return;
        }
        let until = now.after(self.election_timeout / OVERLOAD_RETRY_DIVISOR);
        self.pressure.overloaded_until = Some(until);
        if let Some(resend) = &mut self.resend {
            resend.at = resend.at.min(until);
        }
    }

    /// Says so to the member whose proposals are not taken.
    pub(crate) fn refuse_overloaded(&mut self, from: NodeId) {
        self.send(from, Body::ProposalsOverloaded);
    }
}
