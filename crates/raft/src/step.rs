//! Input handling: validates a message, applies the term rules (§5.1), and dispatches by role.
//!
//! Role handlers see only messages of the current term, and return the [`Transition`] that they
//! request. Votes and pre-votes have their own term rules, in `election/vote.rs`.
//!
//! **Invariant:** no single message stops the core. It ignores one that contradicts committed
//! entries, and adopts a very large term only if a quorum confirms it (`election/term_jump.rs`).

use crate::core::Core;
use crate::roles::follower::Follower;
use crate::roles::{Role, Transition};
use crate::{
    Append, EntryId, Envelope, Event, IgnoreReason, Index, Input, Instant, Message, Misbehaviour,
    NUMBER_MAX, NodeId, Raft, StepDownCause, Term, VoteResult, invariants,
};

impl Raft {
    /// Processes one input.
    ///
    /// Read `now` from the clock *after* the input has arrived. Leases are measured from `now`, and
    /// so is a follower's promise not to vote during a lease. If `now` is earlier than in a
    /// previous call, the core keeps the time of that call.
    pub fn step(&mut self, now: Instant, input: Input) {
        self.core.advance(now);
        let was_blank = self.core.is_blank();

        let transition = match input {
            Input::Timeout => self.on_timeout(),
            Input::Receive(envelope) => self.receive(envelope),
            Input::Persisted(receipt) if self.core.writes.persisted(receipt) => self.on_persisted(),
            Input::Persisted(_) => Transition::Stay,
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::Connected(peer) => self.on_connected(peer),
        };
        self.apply_transition(transition);

        if was_blank && !self.core.is_blank() {
            // This input has completed the founding of the cluster, so this member may be a voter
            // that needs an election timer.
            self.update_election_timer();
        }

        invariants::check_cheap(self);
    }

    /// Validates a message, applies the term rules (§5.1), and calls the role's handler.
    fn receive(&mut self, envelope: Envelope) -> Transition {
        let Envelope { from, to, term, message } = envelope;

        if let Err(what) = self.check_message(from, to, term, &message) {
            self.core.emit(Event::PeerMisbehaved { peer: from, what });
            return Transition::Stay;
        }
        if !self.admit_term(from, term, &message) {
            self.ignore(from, IgnoreReason::TermTooHigh { term });
            return Transition::Stay;
        }
        if let Err(what) = self.check_leader(from, term, &message) {
            self.core.emit(Event::PeerMisbehaved { peer: from, what });
            return Transition::Stay;
        }

        self.core.maybe_abort_founding(from);

        // The vote and pre-vote handlers decide for themselves whether to adopt the term.
        if let Message::PreVote { last } = message {
            self.on_pre_vote(from, term, last);
            return Transition::Stay;
        }
        if let Message::PreVoteReply { next_term, granted } = message {
            return self.on_pre_vote_reply(from, term, next_term, granted);
        }
        if let Message::Vote { last, by_transfer } = message
            && self.core.term() <= term
        {
            self.on_vote(from, term, last, by_transfer);
            return Transition::Stay;
        }

        if term < self.core.term() {
            self.on_lower_term(from, term, &message);
            return Transition::Stay;
        }

        self.adopt_higher_term(from, term);
        assert_eq!(self.core.term(), term, "handlers see only the current term");
        self.on_message(from, message)
    }

    /// Dispatches a message of the current term.
    fn on_message(&mut self, from: NodeId, message: Message) -> Transition {
        match message {
            Message::Append(append) => self.on_append(from, &append),
            Message::InstallSnapshot { last } => {
                let follower = Self::follower_of(&mut self.role, &mut self.core, from);
                follower.on_leader_heard(&mut self.core);
                if let Some(held) = follower.on_install_snapshot(&mut self.core, last) {
                    follower.acknowledge(&mut self.core, held);
                }
            }
            Message::Heartbeat { commit_index, acknowledged, round, sent_at } => {
                let follower = Self::follower_of(&mut self.role, &mut self.core, from);
                follower.on_leader_heard(&mut self.core);
                if follower.check_acknowledged(&mut self.core, acknowledged) {
                    follower.on_heartbeat(&mut self.core, commit_index, round, sent_at);
                }
            }
            Message::Commit { last } => {
                // Commit up to `last` only if the log has that entry. By the Log Matching Property,
                // all earlier entries then match the leader's too (§5.3).
                if self.leader() == Some(from)
                    && self.core.log_terms.term_at(last.index) == Some(last.term)
                {
                    self.core.commit_to(last.index);
                }
            }
            Message::TimeoutNow => {
                Self::follower_of(&mut self.role, &mut self.core, from);
                if self.core.is_voter() && !self.core.is_blank() {
                    return Transition::TakeOver;
                }
                self.ignore(from, IgnoreReason::Role);
            }
            Message::VoteReply { granted } => {
                if let Some(candidate) = self.role.candidacy() {
                    return candidate.on_vote_reply(&mut self.core, from, granted);
                }
            }
            Message::ReadIndexReply { ticket, index } => match &mut self.role {
                Role::Follower(follower) if follower.leader() == Some(from) => {
                    follower.on_read_index_reply(&mut self.core, ticket, index);
                }
                Role::Follower(_)
                | Role::PreCandidate(_)
                | Role::Candidate(_)
                | Role::Leader(_) => self.ignore(from, IgnoreReason::Role),
            },
            Message::AppendAccepted { .. }
            | Message::AppendRejected { .. }
            | Message::HeartbeatReply { .. }
            | Message::ReadIndex { .. } => match &mut self.role {
                Role::Leader(leader) => leader.on_message(&mut self.core, from, &message),
                Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                    self.ignore(from, IgnoreReason::Role);
                }
            },
            // The message only carries a term, which `receive` has already adopted.
            Message::HigherTerm => {}
            Message::PreVote { .. } | Message::PreVoteReply { .. } | Message::Vote { .. } => {
                unreachable!("vote requests and pre-votes are handled earlier")
            }
        }

        Transition::Stay
    }

    /// Handles an AppendEntries from the leader of the current term, as a follower of that leader.
    fn on_append(&mut self, from: NodeId, append: &Append) {
        let follower = Self::follower_of(&mut self.role, &mut self.core, from);
        // Append the entries before resetting the election timer. They may contain a membership
        // that changes whether this member may campaign, and so whether it has a timer.
        follower.on_append(&mut self.core, append);
        follower.on_leader_heard(&mut self.core);
    }

    /// Makes this member a follower of `leader`, the leader of the current term, unless it is one
    /// already. Returns the follower's state.
    ///
    /// Figure 2, Candidates: on AppendEntries from a new leader, convert to follower.
    fn follower_of<'a>(role: &'a mut Role, core: &mut Core, leader: NodeId) -> &'a mut Follower {
        let known = match &*role {
            Role::Follower(follower) => follower.leader(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(core.id()),
        };
        assert!(known.is_none_or(|known| known == leader), "a second leader is not followed");

        if known.is_none() {
            Self::become_follower(role, core, core.term(), Some(leader));
        }

        let Role::Follower(follower) = role else { unreachable!("this member follows now") };
        follower
    }

    /// Handles a pre-vote reply. The reply's term may be lower than this member's, because voters
    /// do not adopt the term of a pre-vote. A refusal may carry a higher term.
    fn on_pre_vote_reply(
        &mut self,
        from: NodeId,
        term: Term,
        next_term: Term,
        granted: VoteResult,
    ) -> Transition {
        let was_pre_candidate = matches!(self.role, Role::PreCandidate(_));
        if self.core.term() < term {
            self.adopt_higher_term(from, term);
            if let Role::Follower(follower) = &mut self.role
                && was_pre_candidate
                && self.core.can_campaign()
            {
                // Start the next pre-vote soon. The refusal showed only that this member's term was
                // stale, not that a leader exists.
                let interval = self.core.config.heartbeat_interval;
                follower.election_due = self.core.random_deadline(interval / 2, interval);
            }
            return Transition::Stay;
        }

        match &mut self.role {
            Role::PreCandidate(pre_candidate) => {
                pre_candidate.on_pre_vote_reply(&mut self.core, from, next_term, granted)
            }
            // Ignore a late reply: this member no longer collects pre-votes.
            Role::Follower(_) | Role::Candidate(_) | Role::Leader(_) => Transition::Stay,
        }
    }

    /// Figure 2, AppendEntries 1 and RequestVote 1: reject a request with a stale term (§5.1).
    fn on_lower_term(&mut self, from: NodeId, term: Term, message: &Message) {
        // Reply to a stale leader or candidate, so that it learns the current term and steps down.
        if message.is_from_leader() || matches!(message, Message::Vote { .. }) {
            self.core.send_at_once(from, Message::HigherTerm);
        }
        self.ignore(from, IgnoreReason::LowerTerm { term });
    }

    /// Figure 2, All Servers: on a higher term, adopt it and convert to follower (§5.1).
    pub(crate) fn adopt_higher_term(&mut self, from: NodeId, term: Term) {
        let own = self.core.term();
        if term <= own {
            return;
        }

        self.core.emit(Event::TermRaised { from, term });
        if self.is_leader() {
            let cause = StepDownCause::HigherTerm { from };
            self.core.emit(Event::SteppedDown { term: own, cause });
        }

        self.apply_transition(Transition::Follow { term, leader: None });
    }

    fn on_timeout(&mut self) -> Transition {
        let core = &mut self.core;
        match &mut self.role {
            Role::Follower(follower) => follower.on_timeout(core),
            Role::PreCandidate(pre_candidate) => pre_candidate.on_timeout(core),
            Role::Candidate(candidate) => candidate.on_timeout(core),
            Role::Leader(leader) => leader.on_timeout(core),
        }
    }

    fn on_persisted(&mut self) -> Transition {
        let core = &mut self.core;
        core.release_held();

        match &mut self.role {
            Role::Follower(follower) => follower.on_persisted(core),
            Role::PreCandidate(_) => {}
            Role::Candidate(candidate) => return candidate.on_persisted(core),
            Role::Leader(leader) => leader.maybe_commit(core),
        }

        Transition::Stay
    }

    fn on_disconnected(&mut self, peer: NodeId) -> Transition {
        match &mut self.role {
            Role::Follower(follower) => follower.on_disconnected(&mut self.core, peer),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => leader.on_disconnected(&mut self.core, peer),
        }
        Transition::Stay
    }

    fn on_connected(&mut self, peer: NodeId) -> Transition {
        let core = &mut self.core;
        match &mut self.role {
            Role::Follower(follower) => follower.on_connected(core),
            Role::PreCandidate(pre_candidate) => pre_candidate.on_connected(core),
            Role::Candidate(candidate) => candidate.on_connected(core, peer),
            Role::Leader(leader) => leader.on_connected(core, peer),
        }
        Transition::Stay
    }

    fn ignore(&mut self, from: NodeId, reason: IgnoreReason) {
        self.core.emit(Event::MessageIgnored { from, reason });
    }

    /// Checks that a legitimate leader of `term` can have sent this message. The check runs before
    /// the term is adopted, so an invalid message cannot depose a leader or change the log.
    fn check_leader(
        &mut self,
        from: NodeId,
        term: Term,
        message: &Message,
    ) -> Result<(), Misbehaviour> {
        if !message.is_from_leader() || term < self.core.term() {
            return Ok(());
        }

        let is_current = term == self.core.term();
        let leader = self.core.id();
        let following = match &mut self.role {
            Role::Leader(_) if is_current => return Err(Misbehaviour::SecondLeader { leader }),
            Role::Follower(follower) if is_current => follower.following.as_mut(),
            Role::PreCandidate(candidate) if is_current => candidate.following.as_mut(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                None
            }
        };

        if let Some(leader) = following.as_ref().map(|following| following.leader)
            && leader != from
        {
            return Err(Misbehaviour::SecondLeader { leader });
        }

        // Compare the message with the entries that are committed or known to match the leader's
        // log. A real leader never contradicts these entries: it has every committed entry (§5.4),
        // and never overwrites its own entries.
        let verified = following.as_ref().map_or(Index::ZERO, |following| following.verified);
        let log_terms = &self.core.log_terms;
        let settled = self.core.commit_index.max(verified);
        let contradicted = if let Message::Append(append) = message {
            log_terms.contradicted_by(append, settled)
        } else if let Message::InstallSnapshot { last } = message {
            log_terms.is_contradicted_by(*last, settled).then_some(settled.min(last.index))
        } else {
            None
        };

        let Some(index) = contradicted else { return Ok(()) };
        if let Some(following) = following {
            following.is_disputed = true;
        }
        Err(Misbehaviour::CommittedContradicted { index })
    }

    /// Checks that a message is well-formed and addressed to this member. It may still be stale.
    fn check_message(
        &self,
        from: NodeId,
        to: NodeId,
        term: Term,
        message: &Message,
    ) -> Result<(), Misbehaviour> {
        // Accept a vote request that names only this member's number. During the founding, a
        // candidate does not know the data directory ids of the other founders.
        let is_request = matches!(message, Message::PreVote { .. } | Message::Vote { .. });
        let is_receiver = to == self.id() || is_request && to == NodeId::new(self.id().value());
        if !is_receiver || from == self.id() {
            return Err(Misbehaviour::Misrouted);
        }

        if NUMBER_MAX < term.value() {
            return Err(Misbehaviour::NumberTooLarge);
        }

        let needs_no_term =
            matches!(message, Message::PreVote { .. } | Message::PreVoteReply { .. });
        if term == Term::ZERO && !needs_no_term {
            return Err(Misbehaviour::TermZero);
        }

        match message {
            Message::Append(append) => check_append(term, append),
            Message::PreVote { last }
            | Message::Vote { last, by_transfer: _ }
            | Message::Commit { last }
            | Message::InstallSnapshot { last } => check_entry(term, *last),
            Message::AppendRejected { rejected, hint } => {
                check_number(rejected.value())?;
                check_entry(term, *hint)
            }
            Message::AppendAccepted { match_index: index }
            | Message::Heartbeat { commit_index: index, .. }
            | Message::ReadIndexReply { index, .. } => check_number(index.value()),
            Message::PreVoteReply { next_term, granted: VoteResult::Granted }
                if *next_term <= term =>
            {
                Err(Misbehaviour::GrantImpossible)
            }
            Message::PreVoteReply { next_term, .. } => check_number(next_term.value()),
            Message::HeartbeatReply { .. }
            | Message::VoteReply { .. }
            | Message::ReadIndex { .. }
            | Message::TimeoutNow
            | Message::HigherTerm => Ok(()),
        }
    }
}

/// Checks that an append from the leader of `term` is well-formed.
fn check_append(term: Term, append: &Append) -> Result<(), Misbehaviour> {
    check_entry(term, append.previous)?;
    check_number(append.commit_index.value())?;

    let mut last = append.previous;
    for run in &append.runs {
        if run.count == 0 {
            return Err(Misbehaviour::RunEmpty);
        }
        if run.term < last.term || run.term == Term::ZERO {
            return Err(Misbehaviour::TermsDecrease);
        }

        let Some(index) = last.index.value().checked_add(run.count) else {
            return Err(Misbehaviour::NumberTooLarge);
        };
        last = EntryId::new(run.term, Index::new(index));
        check_entry(term, last)?;
    }

    let mut earlier = append.previous.index;
    for (index, membership) in &append.memberships {
        if *index <= earlier || last.index < *index || !membership.is_valid() {
            return Err(Misbehaviour::MembershipInvalid);
        }
        earlier = *index;
    }

    Ok(())
}

/// Checks that the log of a member in `term` can contain `entry`.
fn check_entry(term: Term, entry: EntryId) -> Result<(), Misbehaviour> {
    check_number(entry.index.value())?;
    if term < entry.term {
        return Err(Misbehaviour::TermAboveSender);
    }
    if (entry.index == Index::ZERO) != (entry.term == Term::ZERO) {
        return Err(Misbehaviour::PositionImpossible);
    }

    Ok(())
}

/// Checks that a term or an index does not exceed [`NUMBER_MAX`].
const fn check_number(number: u64) -> Result<(), Misbehaviour> {
    if NUMBER_MAX < number { Err(Misbehaviour::NumberTooLarge) } else { Ok(()) }
}
