//! The four roles and the transitions between them. Only this file changes the role.

pub(crate) mod candidate;
pub(crate) mod follower;
pub(crate) mod leader;

use crate::core::Core;
use crate::election::ElectionBackoff;
use crate::roles::candidate::{CampaignType, Candidate, PreCandidate};
use crate::roles::follower::Follower;
use crate::roles::leader::Leader;
use crate::{CampaignCause, Event, HardState, Instant, NodeId, Raft, Term};

/// A role and its state.
#[derive(Clone, Debug, Hash)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(PreCandidate),
    Candidate(Candidate),
    Leader(Leader),
}

impl Role {
    /// Returns the state of this member's election in the current term, if votes can still elect
    /// it.
    pub(crate) const fn candidacy(&mut self) -> Option<&mut Candidate> {
        match self {
            Self::Candidate(candidate) => Some(candidate),
            Self::PreCandidate(pre_candidate) => pre_candidate.candidacy.as_mut(),
            Self::Follower(_) | Self::Leader(_) => None,
        }
    }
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
    /// Applies a transition, and any further transitions that the new role requests.
    pub(crate) fn apply_transition(&mut self, mut transition: Transition) {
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
                let mut pre_candidate = PreCandidate::new(core, following);
                if let Role::Candidate(candidate) = &self.role {
                    pre_candidate.candidacy = Some(candidate.clone());
                }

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
                let candidate = self.role.candidacy().expect("only a candidate is elected");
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
    pub(crate) fn become_follower(
        role: &mut Role,
        core: &mut Core,
        term: Term,
        leader: Option<NodeId>,
    ) {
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

    /// Starts or stops a follower's election timer, depending on whether it may campaign.
    pub(crate) fn update_election_timer(&mut self) {
        let core = &mut self.core;
        let Role::Follower(follower) = &mut self.role else { return };

        if !core.can_campaign() {
            follower.election_due = Instant::NEVER;
        } else if follower.election_due == Instant::NEVER {
            follower.election_due = core.random_election_deadline();
        }
    }
}
