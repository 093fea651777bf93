//! Protection against implausibly large term jumps.
//!
//! A term near the maximum would prevent all future elections, and a restart cannot lower it. A
//! member therefore ignores messages whose term is more than [`TERM_JUMP_MAX`] above its own.
//! Normal elections cannot create such a gap.
//!
//! A new member must still be able to join a cluster whose term is really that far ahead. The
//! member learns the voters' terms by sending a pre-vote, which does not change their state. It
//! adopts the highest term that a quorum of the other voters has reached.
//!
//! One message can still raise a member's term by the full limit. If that member then campaigned,
//! its next term would exceed the limit, and the voters would ignore it. A voter therefore adopts
//! the candidate's term already when granting the pre-vote, if the gap exceeds half the limit.

use alloc::collections::BTreeMap;

use crate::core::Core;
use crate::membership::quorum;
use crate::roles::candidate::other_voters;
use crate::{Instant, Message, NodeId, Raft, Term, VoteResult};

/// The largest term increase that one message may cause: one election per second for 136 years.
const TERM_JUMP_MAX: u64 = 1 << 32;

/// The state of a query for the voters' terms.
#[derive(Clone, Debug, Default, Hash)]
pub(crate) struct TermQuery {
    /// The very high term that each voter has reported. Terms never decrease, so a report stays
    /// valid.
    answers: BTreeMap<NodeId, Term>,
    /// The time of the last query.
    queried_at: Option<Instant>,
}

impl Raft {
    /// Returns whether a message's term is at most [`TERM_JUMP_MAX`] above this member's term. For
    /// a higher term, this call also changes state: it queries the voters for their terms, or
    /// records a voter's answer to that query. Once a quorum has reported a very high term, it
    /// adopts that term.
    pub(crate) fn admit_term(&mut self, from: NodeId, term: Term, message: &Message) -> bool {
        if !self.core.is_term_too_high(term) {
            return true;
        }

        let voter_id = self.core.voter_id(from);
        if let Message::PreVoteReply { next_term, granted: VoteResult::Refused } = message
            && *next_term == self.core.term().next()
            && self.core.electorate().is_voter(voter_id)
        {
            self.core.term_query.answers.insert(voter_id, term);

            let answers = &self.core.term_query.answers;
            let answer = |id| answers.get(&id).copied().unwrap_or_default();
            let confirmed = quorum::reached(self.core.electorate(), answer);
            if let Some(confirmed) =
                confirmed.filter(|&confirmed| self.core.is_term_too_high(confirmed))
            {
                self.core.term_query = TermQuery::default();
                self.adopt_higher_term(from, confirmed);
            }
        } else {
            self.core.query_terms();
        }

        !self.core.is_term_too_high(term)
    }
}

impl Core {
    fn is_term_too_high(&self, term: Term) -> bool {
        self.term().value().saturating_add(TERM_JUMP_MAX) < term.value()
    }

    /// Returns whether `term` is more than half of [`TERM_JUMP_MAX`] above the current term.
    pub(crate) fn is_large_jump(&self, term: Term) -> bool {
        self.term().value().saturating_add(TERM_JUMP_MAX / 2) < term.value()
    }

    /// Queries the terms of the other voters, at most once per heartbeat interval.
    fn query_terms(&mut self) {
        let interval = self.config.heartbeat_interval;
        if self
            .term_query
            .queried_at
            .is_some_and(|queried_at| self.now.since(queried_at) < interval)
        {
            return;
        }

        self.term_query.queried_at = Some(self.now);
        let last = self.durable_last();
        for voter in other_voters(self) {
            self.send(voter, Message::PreVote { last });
        }
    }
}
