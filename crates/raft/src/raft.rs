//! The [`Raft`] type: construction, proposals, reads and outputs.

use crate::candidate::{CampaignType, Candidate, PreCandidate};
use crate::common::{Core, Outbox, ElectionBackoff};
use crate::config::{RestoreError, check_restored};
use crate::durable::PendingWrites;
use crate::event::{CampaignCause, Event};
use crate::term_query::TermQuery;
use crate::follower::Follower;
use crate::invariants;
use crate::leader::Leader;
use crate::lease::Promise;
use crate::membership::{Membership, MembershipHistory};
use crate::message::{Envelope, ReadTicket};
use crate::read::LocalReads;
use crate::ready::{
    Config, HardState, Input, ProposeError, Proposed, Ready, Restored, RoleName, Sizes, Source,
    Status, TransferError,
};
use crate::rng::Rng;
use crate::types::{EntryId, Index, Instant, NodeId, Term};

use core::time::Duration;

/// A member of a cluster: the Raft algorithm as a state machine over inputs.
///
/// After each call to [`Raft::step`], [`Raft::propose`] or [`Raft::read`], process [`Raft::ready`]
/// until [`Raft::has_ready`] is false. Then call [`Raft::pull`] for each peer whose connection can
/// accept an append.
///
/// More methods are in:
/// - `step.rs`: input handling, term rules and message validation
/// - `roles/mod.rs`: role transitions
/// - `election/vote.rs` and `election/term_jump.rs`: voting and implausible terms
/// - `replication/snapshot.rs`: snapshots and compaction
/// - `api/status.rs`: read-only accessors
#[derive(Clone, Debug)]
pub struct Raft {
    pub(crate) core: Core,
    pub(crate) role: Role,
}

/// A role and its state.
#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

/// The role change that a handler requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transition {
    /// Keep the current role.
    Stay,
    /// Become a follower in the current term or a higher one.
    Follow { term: Term, leader: Option<NodeId> },
    /// Become a pre-candidate in the current term.
    PreCampaign(CampaignCause),
    /// Become a candidate in the next term, after winning the pre-vote.
    Campaign,
    /// Become a candidate in the next term, for a leadership transfer.
    TakeOver,
    /// Become the leader, after winning the election.
    Lead,
}

impl Raft {
    /// Creates a follower from its restored state. A voter starts its first pre-vote within a
    /// heartbeat interval, or immediately if it is the only voter.
    ///
    /// # Errors
    ///
    /// Returns an error if the configuration or the restored state is invalid.
    pub fn new(config: Config, restored: Restored, now: Instant) -> Result<Self, RestoreError> {
        config.check()?;
        let log_terms = check_restored(&restored)?;
        let mut rng = Rng::new(config.seed);
        let mut core = Core {
            now,
            clock_rewound_at: None,
            promise: Promise::at_start(config.lease.as_ref(), restored.hard_state, now),
            hard_state: restored.hard_state,
            writes: PendingWrites::new(restored.hard_state, log_terms.last_index()),
            log_terms,
            memberships: MembershipHistory::new(restored.memberships),
            founders: restored.founders,
            commit_index: restored.commit_index,
            backoff: ElectionBackoff::FAST,
            timer_set_at: now,
            term_query: TermQuery::default(),
            reads: LocalReads::new(rng.next()),
            outbox: Outbox::default(),
            rng,
            config,
        };
        let is_only_voter = core.elects(|id| id == core.voter_id(core.id()));
        let election_due = if !core.can_campaign() {
            Instant::NEVER
        } else if is_only_voter {
            now
        } else {
            core.random_deadline(Duration::ZERO, core.config.heartbeat_interval)
        };
        let role = Role::Follower(Follower::new(None, now, election_due));
        let raft = Self { core, role };
        invariants::check_state(&raft);
        Ok(raft)
    }

    /// Processes one input.
    ///
    /// Read `now` from the clock *after* the input has arrived, because promises and leases are
    /// measured from it. If `now` is earlier than in a previous call, the later time is used.
    pub fn step(&mut self, now: Instant, input: Input) {
        self.advance(now);
        let transition = match input {
            Input::Timeout => self.on_timeout(),
            Input::Receive(envelope) => self.receive(envelope),
            Input::Persisted(receipt) if self.core.writes.persisted(receipt) => {
                self.on_persisted()
            }
            Input::Persisted(_) => Transition::Stay,
            Input::Disconnected(peer) => self.on_disconnected(peer),
            Input::Connected(peer) => self.on_connected(peer),
        };
        self.apply_transition(transition);
        invariants::check_cheap(self);
    }

    /// Returns the pending work for the caller. The call is cheap if no work is pending.
    pub fn ready(&mut self) -> Ready {
        let write = self.core.writes.take_write(&self.core.log_terms);
        let outbox = &mut self.core.outbox;
        Ready {
            write,
            messages: core::mem::take(&mut outbox.messages),
            reads: core::mem::take(&mut outbox.reads),
            wanted: outbox.wanted.take(),
            events: core::mem::take(&mut outbox.events),
        }
    }

    /// Returns whether [`Raft::ready`] has pending work.
    #[must_use]
    pub fn has_ready(&self) -> bool {
        let outbox = &self.core.outbox;
        self.core.writes.has_write()
            || !outbox.messages.is_empty()
            || !outbox.reads.is_empty()
            || outbox.wanted.is_some()
            || !outbox.events.is_empty()
    }

    /// Appends `count` entries to the leader's log (Figure 2, Leaders: command received from a
    /// client). The caller keeps the payloads, and [`Raft::ready`] returns the write.
    ///
    /// # Errors
    ///
    /// Returns [`ProposeError::NotLeader`] if this member is not the leader, and
    /// [`ProposeError::Transferring`] during a leadership transfer.
    ///
    /// # Panics
    ///
    /// Panics if `count` is 0.
    pub fn propose(&mut self, now: Instant, count: u64) -> Result<Proposed, ProposeError> {
        assert!(0 < count, "a proposal has entries");
        self.advance(now);
        self.can_propose()?;
        Ok(Proposed { first: self.core.append_own(count, Source::Proposal) })
    }

    /// Checks that [`Raft::propose`] would succeed now.
    ///
    /// # Errors
    /// Returns the error that [`Raft::propose`] would return.
    pub fn can_propose(&self) -> Result<(), ProposeError> {
        match &self.role {
            Role::Leader(leader) => match leader.transferring() {
                Some(to) => Err(ProposeError::Transferring { to }),
                // The leader was removed and is about to step down, or a founder has not stored the
                // founding entry yet.
                None if leader.is_removed(&self.core) || self.core.is_blank() => {
                    Err(ProposeError::NotLeader { leader: None })
                }
                None => Ok(()),
            },
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(ProposeError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Returns one ticket for all reads that are waiting now. [`Ready::reads`] returns the ticket
    /// once the reads are confirmed. Any member accepts reads; without a leader, they wait.
    ///
    /// Read `now` from the clock *after* the reads have arrived. Otherwise a paused leader could
    /// use an expired lease.
    pub fn read(&mut self, now: Instant) -> ReadTicket {
        self.advance(now);
        let ticket = self.core.reads.issue();
        match &mut self.role {
            Role::Follower(follower) => follower.maybe_request_read_index(&mut self.core),
            Role::PreCandidate(_) | Role::Candidate(_) => {}
            Role::Leader(leader) => leader.on_local_read(&mut self.core, ticket),
        }
        ticket
    }

    /// Starts a leadership transfer to `to`, or to the most up-to-date voter (thesis 3.10), and
    /// returns the successor. A transfer to this member itself has no effect.
    ///
    /// The successor campaigns once it has the whole log. Proposals are rejected during the
    /// transfer, for at most an election timeout.
    ///
    /// # Errors
    ///
    /// Returns an error if this member is not the leader, the successor is not eligible, or another
    /// transfer is in progress.
    pub fn transfer(&mut self, now: Instant, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        self.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.begin_transfer(&mut self.core, to),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => {
                Err(TransferError::NotLeader { leader: self.leader() })
            }
        }
    }

    /// Returns the successor if a leadership transfer is in progress.
    #[must_use]
    pub fn transferring(&self) -> Option<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.transferring(),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the next append for a peer. Returns `None` if this member is not the leader, there
    /// is nothing to send, or the peer's window is full.
    pub fn pull(&mut self, now: Instant, to: NodeId, log: &impl Sizes) -> Option<Envelope> {
        self.advance(now);
        match &mut self.role {
            Role::Leader(leader) => leader.pull(&self.core, to, log),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the time at which the next [`Input::Timeout`] is due. Any mutating call may change
    /// it. An early or slightly late timeout is harmless.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.role {
            Role::Follower(follower) => follower.deadline(&self.core),
            Role::PreCandidate(pre_candidate) => pre_candidate.deadline(),
            Role::Candidate(candidate) => candidate.deadline(),
            Role::Leader(leader) => leader.deadline(&self.core),
        }
    }

    /// Returns a summary of this member's state.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            id: self.id(),
            role: self.role(),
            term: self.term(),
            voted_for: self.core.hard_state.voted_for,
            leader: self.leader(),
            base: self.base(),
            last: self.last(),
            durable_index: self.durable_index(),
            commit_index: self.commit_index(),
            member_kind: self.member_kind(),
            membership: self.membership_index(),
            is_change_pending: self.is_change_pending(),
        }
    }

    /// Returns this member's id.
    #[must_use]
    pub const fn id(&self) -> NodeId {
        self.core.id()
    }

    /// Returns the current role.
    #[must_use]
    pub const fn role(&self) -> RoleName {
        match &self.role {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Returns the current term.
    #[must_use]
    pub const fn term(&self) -> Term {
        self.core.term()
    }

    /// Returns whether the log is blank, which means that this member knows of no founded cluster.
    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.core.is_blank()
    }

    /// Returns the leader of the current term, if known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(follower) => follower.leader(),
            Role::PreCandidate(_) | Role::Candidate(_) => None,
            Role::Leader(_) => Some(self.id()),
        }
    }

    /// Returns whether this member considers itself the leader.
    #[must_use]
    pub const fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the last index known to be committed.
    #[must_use]
    pub const fn commit_index(&self) -> Index {
        self.core.commit_index
    }

    /// Returns the last index that is durable on this member.
    #[must_use]
    pub const fn durable_index(&self) -> Index {
        self.core.writes.durable_index()
    }

    /// Returns the last compacted entry, or [`EntryId::ZERO`] if the log is complete.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.core.log_terms.base()
    }

    /// Returns the last entry of the log, durable or not.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.core.log_terms.last()
    }

    /// Returns the term of the entry at `index`, or `None` before [`Raft::base`] or after the last
    /// entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.core.log_terms.term_at(index)
    }

    /// Returns the first entry of each term in the log, in order. Checkers use it to compare logs.
    #[must_use]
    pub fn term_starts(&self) -> &[EntryId] {
        self.core.log_terms.starts()
    }

    /// Returns the highest index known to be replicated and durable on `peer`. Returns `None` if
    /// this member is not the leader or the peer is unknown.
    #[must_use]
    pub fn match_index(&self, peer: NodeId) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => leader.slot(peer).map(|slot| leader.peers[slot].match_index),
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) => None,
        }
    }

    /// Returns the membership in effect.
    #[must_use]
    pub fn membership(&self) -> &Membership {
        self.core.membership()
    }

    pub(crate) fn advance(&mut self, now: Instant) {
        self.core.advance(now);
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

    /// Applies a transition, and any further transitions that the new role requests.
    pub(crate) fn apply_transition(&mut self, transition: Transition) {
        let mut transition = transition;
        while transition != Transition::Stay {
            transition = self.transition(transition);
        }
    }

    /// Applies one transition and returns the next.
    fn transition(&mut self, transition: Transition) -> Transition {
        let core = &mut self.core;
        match transition {
            Transition::Stay => Transition::Stay,
            Transition::Follow { term, leader } => {
                Self::become_follower(&mut self.role, core, term, leader);
                Transition::Stay
            }
            Transition::PreCampaign(cause) => {
                assert!(core.can_campaign(), "only voters campaign");
                assert!(!matches!(self.role, Role::Leader(_)), "a leader need not campaign");
                core.emit(Event::BecamePreCandidate { term: core.term(), cause });
                let following = match &mut self.role {
                    Role::Follower(follower) => follower.following.take(),
                    Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => None,
                };
                let pre_candidate = PreCandidate::new(core, following);
                let next = pre_candidate.tally_votes(core);
                self.role = Role::PreCandidate(pre_candidate);
                next
            }
            Transition::Campaign => {
                assert!(core.can_campaign(), "only voters campaign");
                assert!(
                    matches!(self.role, Role::PreCandidate(_)),
                    "a candidacy follows a quorum of pre-votes"
                );
                assert!(!core.is_promised(), "a member never campaigns during a promise");
                core.count_candidacy();
                self.become_candidate(CampaignType::Timeout)
            }
            Transition::TakeOver => {
                assert!(core.can_campaign(), "only voters campaign");
                assert!(matches!(self.role, Role::Follower(_)), "the successor is a follower");
                self.become_candidate(CampaignType::Transfer)
            }
            Transition::Lead => {
                let Role::Candidate(candidate) = &self.role else {
                    unreachable!("only a candidate is elected")
                };
                assert!(core.is_hard_state_durable(), "an election is won by durable votes");
                core.backoff = ElectionBackoff::Normal;
                core.emit(Event::BecameLeader { term: core.term() });
                if core.is_blank() {
                    core.found(candidate.granted.values().copied());
                }
                self.role = Role::Leader(Leader::new(core));
                Transition::Stay
            }
        }
    }

    /// Figure 2, Candidates: increment the term, vote for self, and reset the election timer.
    fn become_candidate(&mut self, kind: CampaignType) -> Transition {
        let core = &mut self.core;
        let term = core.term().next();
        core.set_hard_state(HardState { term, voted_for: Some(core.id()) });
        core.emit(Event::BecameCandidate { term });
        self.role = Role::Candidate(Candidate::new(core, kind));
        Transition::Stay
    }

    /// Becomes a follower. `voted_for` is cleared only if the term increases.
    ///
    /// An existing follower keeps its election timer, so that peers cannot delay its election by
    /// raising the term. A pre-candidate that returns to the leader of its term resumes its
    /// follower state.
    pub(crate) fn become_follower(role: &mut Role, core: &mut Core, term: Term, leader: Option<NodeId>) {
        assert!(core.term() <= term, "the term never decreases");
        let earlier = match role {
            Role::PreCandidate(pre_candidate) if core.term() == term && leader.is_some() => {
                pre_candidate.following.take()
            }
            Role::Follower(_) | Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => {
                None
            }
        };
        if core.term() < term {
            core.set_hard_state(HardState { term, voted_for: None });
        }
        let election_due = match role {
            Role::Follower(follower) => follower.election_due,
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) if core.can_campaign() => {
                core.random_candidacy_deadline()
            }
            Role::PreCandidate(_) | Role::Candidate(_) | Role::Leader(_) => Instant::NEVER,
        };
        core.emit(Event::BecameFollower { term, leader });
        let mut follower = Follower::new(leader, core.now, election_due);
        if let Some(earlier) = earlier {
            follower.resume(core, &earlier);
        }
        *role = Role::Follower(follower);
    }
}
