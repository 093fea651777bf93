//! Protection against implausibly large term jumps.
//!
//! A term near the maximum would prevent all future elections, and a restart cannot lower it. A
//! member therefore ignores messages whose term is more than [`TERM_JUMP_MAX`] above its own.
//! Normal elections cannot create such a gap.
//!
//! A new member must still be able to join a cluster that has reached such a term. It queries the
//! voters' terms with a pre-vote, which does not change their state. It adopts the term that a
//! quorum of other voters confirms.
//!
//! One message can still raise a member's term by up to the limit. If that member then campaigns,
//! the others must be able to accept its next term. A voter therefore adopts the candidate's term
//! when it grants a pre-vote across more than half the limit.

use alloc::collections::BTreeMap;

use crate::candidate::other_voters;
use crate::common::Core;
use crate::message::{Message, Verdict};
use crate::quorum;
use crate::raft::Raft;
use crate::types::{Instant, NodeId, Term};

/// The largest term increase that one message may cause: one election per second for 136 years.
const TERM_LEAP_MAX: u64 = 1 << 32;

/// The state of a query for the voters' terms.
#[derive(Clone, Debug, Default)]
pub(crate) struct FarTerms {
    /// The high terms reported by each voter. Terms never decrease, so the replies do not expire.
    answers: BTreeMap<NodeId, Term>,
    /// The time of the last query.
    asked_at: Option<Instant>,
}

impl Raft {
    /// Returns whether a message's term is plausible. Adopts a very high term once a quorum has
    /// confirmed it.
    pub(crate) fn is_credible(&mut self, from: NodeId, term: Term, message: &Message) -> bool {
        if !self.core.is_far(term) {
            return true;
        }
        let seat = self.core.seat(from);
        if let Message::PreVoteReply { asked, granted: Verdict::Refused } = message
            && *asked == self.core.term().next()
            && self.core.electorate().is_voter(seat)
        {
            self.core.far.answers.insert(seat, term);
            let answers = &self.core.far.answers;
            let answer = |id| answers.get(&id).copied().unwrap_or_default();
            let confirmed = quorum::reached(self.core.electorate(), answer);
            if let Some(confirmed) = confirmed.filter(|&confirmed| self.core.is_far(confirmed)) {
                self.core.far = FarTerms::default();
                self.adopt_higher_term(from, confirmed);
            }
        } else {
            self.core.ask_for_terms();
        }
        !self.core.is_far(term)
    }
}

impl Core {
    fn is_far(&self, term: Term) -> bool {
        self.term().value().saturating_add(TERM_LEAP_MAX) < term.value()
    }

    /// Returns whether `term` is more than half of [`TERM_JUMP_MAX`] above the current term.
    pub(crate) fn is_leap(&self, term: Term) -> bool {
        self.term().value().saturating_add(TERM_LEAP_MAX / 2) < term.value()
    }

    /// Queries the terms of the other voters, at most once per heartbeat interval.
    fn ask_for_terms(&mut self) {
        let interval = self.config.heartbeat_interval;
        if self.far.asked_at.is_some_and(|asked_at| self.now.since(asked_at) < interval) {
            return;
        }
        self.far.asked_at = Some(self.now);
        let last = self.durable_last();
        for voter in other_voters(self) {
            self.send(voter, Message::PreVote { last });
        }
    }
}
