//! The receiver of RequestVote and pre-vote requests (§5.2, §5.4.1, thesis 4.2.3 and 9.6).
//!
//! A member replies even to candidates outside its membership. Its own log may be out of date, and
//! that must not block an election.

use crate::roles::{Role, Transition};
use crate::{EntryId, Event, HardState, Message, NodeId, Raft, Refusal, Term, VoteResult};

impl Raft {
    /// Replies whether this member would vote for `from` in the term after `term`. The term, vote
    /// and timer stay unchanged, except after a very large term jump (`term_jump.rs`).
    pub(crate) fn on_pre_vote(&mut self, from: NodeId, term: Term, last: EntryId) {
        let refusal = if term < self.core.term() {
            Some(Refusal::TermBehind { ours: self.core.term() })
        } else {
            self.refuse_for_leader(from).or_else(|| self.refuse_for_log(from, last))
        };
        let refusal = refusal.or_else(|| self.refuse_for_pending_vote());
        let granted = if refusal.is_none() { VoteResult::Granted } else { VoteResult::Refused };

        self.core.emit(match refusal {
            None => Event::PreVoteGranted { candidate: from },
            Some(reason) => Event::PreVoteRefused { candidate: from, reason },
        });

        if let (None, Role::PreCandidate(pre_candidate)) = (refusal, &mut self.role) {
            pre_candidate.on_rival(self.core.voter_id(from));
        }

        let reply = Message::PreVoteReply { next_term: term.next(), granted };
        if refusal.is_none() && self.core.is_large_jump(term) {
            self.adopt_higher_term(from, term);
            self.core.send(from, reply);
            return;
        }

        // The reply carries this member's term, so that a stale candidate learns it.
        self.core.send_at_once(from, reply);
    }

    /// Figure 2, RequestVote 2: grant the vote if `voted_for` allows it and the candidate's log is
    /// at least as up-to-date. `term` must be at least the current term.
    ///
    /// While a leader is active, the request is refused without adopting its term (thesis 4.2.3). A
    /// leadership transfer overrides this rule (thesis 3.10).
    pub(crate) fn on_vote(&mut self, from: NodeId, term: Term, last: EntryId, by_transfer: bool) {
        if !by_transfer && let Some(reason) = self.refuse_for_leader(from) {
            self.core.emit(Event::VoteRefused { candidate: from, reason });
            self.core.send(from, Message::VoteReply { granted: VoteResult::Refused });
            return;
        }

        self.adopt_higher_term(from, term);
        assert_eq!(self.core.term(), term, "votes are given in the current term");

        let refusal = self.refuse_for_vote(from).or_else(|| self.refuse_for_log(from, last));
        if let Some(reason) = refusal {
            self.core.emit(Event::VoteRefused { candidate: from, reason });
            self.core.send(from, Message::VoteReply { granted: VoteResult::Refused });
            return;
        }

        self.grant_vote(from, term);
    }

    /// Grants the vote of this term. The reply is sent once the vote is durable.
    fn grant_vote(&mut self, candidate: NodeId, term: Term) {
        // A pre-candidate abandons its pre-vote. A follower keeps its state, including any known
        // leader.
        self.apply_transition(match &self.role {
            Role::Follower(_) => Transition::Stay,
            Role::PreCandidate(_) => Transition::Follow { term, leader: None },
            Role::Candidate(_) | Role::Leader(_) => {
                unreachable!("a candidate or leader has voted for itself")
            }
        });

        let core = &mut self.core;
        if core.hard_state.voted_for.is_none() {
            core.set_hard_state(HardState { term, voted_for: Some(candidate) });
        }
        core.emit(Event::VoteGranted { candidate, term });

        let Role::Follower(follower) = &mut self.role else {
            unreachable!("only a follower grants a vote")
        };
        if core.can_campaign() {
            // Granting a vote resets the election timer (§5.2).
            follower.election_due = core.random_candidacy_deadline();
        }

        follower.pending_vote = Some(candidate);
        if core.is_hard_state_durable() {
            // Reply now. The vote is already durable, so this request is a duplicate, and no
            // further write will trigger the reply.
            follower.on_persisted(core);
        }
    }

    /// Refuses the candidate while a leader is active or may hold a lease. If the candidate is that
    /// leader, it is not refused, because its request shows that it has stepped down.
    fn refuse_for_leader(&self, from: NodeId) -> Option<Refusal> {
        self.refuse_for_active_leader(from).or_else(|| self.core.refuse_for_promise(from))
    }

    fn refuse_for_active_leader(&self, from: NodeId) -> Option<Refusal> {
        let leader = self.active_leader(self.core.now)?;
        (leader != from).then_some(Refusal::LeaderAlive { leader })
    }

    /// Refuses a pre-vote while this member's vote is being written. Otherwise a new term could end
    /// each election before the votes of slow disks are sent.
    fn refuse_for_pending_vote(&self) -> Option<Refusal> {
        let candidate = self.core.hard_state.voted_for?;
        (!self.core.is_hard_state_durable()).then_some(Refusal::VotedFor { candidate })
    }

    /// Refuses unless `voted_for` is empty or is this candidate: one vote per term (§5.2).
    fn refuse_for_vote(&self, from: NodeId) -> Option<Refusal> {
        let candidate = self.core.hard_state.voted_for?;
        (candidate != from).then_some(Refusal::VotedFor { candidate })
    }

    /// Refuses a candidate whose log is less up-to-date, comparing the last term and then the last
    /// index (§5.4.1). A candidate that is founding a cluster reports an empty log, so only members
    /// with blank logs vote for it.
    fn refuse_for_log(&self, from: NodeId, theirs: EntryId) -> Option<Refusal> {
        let core = &self.core;
        let ours = self.core.log_terms.last();
        if theirs == EntryId::ZERO && core.is_blank() {
            let is_founder = core.founders.is_voter(core.voter_id(from));
            return (!is_founder).then_some(Refusal::NotAFounder);
        }

        (theirs < ours).then_some(Refusal::LogBehind { theirs, ours })
    }
}
