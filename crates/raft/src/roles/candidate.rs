//! The two phases of an election: the pre-vote and the vote.

use alloc::collections::BTreeMap;
use core::hash::{Hash, Hasher};

use crate::core::Core;
use crate::election::deadline_after_connect;
use crate::roles::Transition;
use crate::roles::follower::Following;
use crate::{
    CampaignCause, Event, IgnoreReason, Instant, Message, Misbehaviour, NodeId, Term, VoteResult,
};

/// A member that requests pre-votes (thesis 9.6). A pre-vote persists nothing and raises no term,
/// so frequent attempts are harmless.
#[derive(Clone, Debug)]
pub(crate) struct PreCandidate {
    /// The time of each granted pre-vote, by [`Core::voter_id`]. A grant only shows that the voter
    /// had no leader at that time, so it expires after `election_timeout_min`. Otherwise old grants
    /// could add up to a quorum, although those voters never lacked a leader at the same time.
    granted: BTreeMap<NodeId, Instant>,
    /// The time of the next retry.
    due: Instant,
    /// The number of consecutive rounds without a reply, including the current one. A reply or a
    /// new connection resets it.
    unanswered: u32,
    /// The state that this member had as a follower in this term. It is restored if the leader
    /// makes contact again.
    pub(crate) following: Option<Following>,
    /// This member's timed-out election in the current term, if there is one. With slow disks,
    /// votes can arrive after the timeout, and they still elect this member.
    pub(crate) candidacy: Option<Candidate>,
}

/// A member that requests votes (§5.2).
#[derive(Clone, Debug, Hash)]
pub(crate) struct Candidate {
    /// The members that granted their vote, by [`Core::voter_id`]. The candidate is added once its
    /// own vote is durable.
    pub(crate) granted: BTreeMap<NodeId, NodeId>,
    /// The time at which the election times out.
    due: Instant,
    kind: CampaignType,
}

/// The trigger of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CampaignType {
    /// The candidate's election timer expired.
    Timeout,
    /// The leader is transferring leadership to the candidate.
    Transfer,
}

impl PreCandidate {
    /// Starts the first round of pre-vote requests.
    pub(crate) fn new(core: &mut Core, following: Option<Following>) -> Self {
        let due = core.random_pre_vote_deadline(0);
        let granted = BTreeMap::new();
        let pre_candidate = Self { granted, due, unanswered: 1, following, candidacy: None };

        pre_candidate.send_request(core);
        pre_candidate
    }

    /// Returns [`Transition::Campaign`] if a quorum granted pre-votes and no lease promise is in
    /// effect. The member's own pre-vote needs no disk write, so it is included immediately.
    pub(crate) fn tally_votes(&self, core: &Core) -> Transition {
        if core.is_promised() {
            return Transition::Stay;
        }

        if core.elects(|id| id == core.voter_id(core.id()) || self.is_granted(core, id)) {
            Transition::Campaign
        } else {
            Transition::Stay
        }
    }

    /// Returns the time of the next retry.
    pub(crate) const fn deadline(&self) -> Instant {
        self.due
    }

    /// Resends the request to the voters that have not granted it, if a retry is due.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) -> Transition {
        if core.now < self.due {
            return Transition::Stay;
        }
        if !core.can_campaign() {
            return Transition::Follow { term: core.term(), leader: None };
        }

        self.due = core.random_pre_vote_deadline(self.unanswered);
        self.unanswered = self.unanswered.saturating_add(1);
        self.send_request(core);
        self.tally_votes(core)
    }

    /// Brings the next retry forward if fast elections are in effect.
    pub(crate) fn on_connected(&mut self, core: &mut Core) {
        self.unanswered = 0;
        self.due = self.due.min(deadline_after_connect(core));
    }

    /// Records a reply and tallies the pre-votes.
    pub(crate) fn on_pre_vote_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        next_term: Term,
        granted: VoteResult,
    ) -> Transition {
        if next_term != core.term().next() {
            core.emit(Event::MessageIgnored { from, reason: IgnoreReason::Stale });
            return Transition::Stay;
        }

        self.unanswered = 0;
        match granted {
            VoteResult::Refused => Transition::Stay,
            VoteResult::Granted => {
                self.granted.insert(core.voter_id(from), core.now);
                self.tally_votes(core)
            }
        }
    }

    /// Forgets the pre-vote that `voter` has granted, because `voter` is now a rival: this member
    /// has just granted it a pre-vote too. Otherwise both members could keep each other's grants
    /// while they wait for a slow third voter. Its reply would make both campaign at the same time,
    /// and they would split the votes in each term.
    pub(crate) fn on_rival(&mut self, voter: NodeId) {
        self.granted.remove(&voter);
    }

    /// Returns whether `id` granted a pre-vote that has not expired.
    pub(crate) fn is_granted(&self, core: &Core, id: NodeId) -> bool {
        let lifetime = core.config.election_timeout_min;
        self.granted.get(&id).is_some_and(|&at| core.now.since(at) < lifetime)
    }

    fn send_request(&self, core: &mut Core) {
        let last = core.durable_last();
        for peer in other_voters(core) {
            if !self.is_granted(core, peer) {
                core.send(peer, Message::PreVote { last });
            }
        }
    }
}

impl Candidate {
    /// Creates a candidate. It requests no votes until its own vote is durable.
    pub(crate) fn new(core: &mut Core, kind: CampaignType) -> Self {
        Self { granted: BTreeMap::new(), due: core.random_candidacy_deadline(), kind }
    }

    fn has_own_vote(&self, core: &Core) -> bool {
        self.granted.contains_key(&core.voter_id(core.id()))
    }

    /// Figure 2, Candidates: become leader with votes from a majority. The candidate's own vote
    /// must be durable too.
    fn tally_votes(&self, core: &Core) -> Transition {
        if self.has_own_vote(core) && core.elects(|id| self.granted.contains_key(&id)) {
            Transition::Lead
        } else {
            Transition::Stay
        }
    }

    /// Returns the time at which the election times out.
    pub(crate) const fn deadline(&self) -> Instant {
        self.due
    }

    /// Figure 2, Candidates: if the election timeout elapses, start a new election.
    ///
    /// The new election starts with pre-votes. A candidate whose own vote is not durable yet keeps
    /// waiting. Otherwise each retry would queue another write, and on a slow disk the term would
    /// increase without bound.
    pub(crate) fn on_timeout(&mut self, core: &mut Core) -> Transition {
        if core.now < self.due {
            return Transition::Stay;
        }
        if !core.can_campaign() {
            return Transition::Follow { term: core.term(), leader: None };
        }
        if !self.has_own_vote(core) {
            self.due = core.random_candidacy_deadline();
            return Transition::Stay;
        }

        Transition::PreCampaign(CampaignCause::NoLeader)
    }

    /// Figure 2, Candidates: send RequestVote to all other voters. The requests wait until the
    /// candidate's own vote is durable.
    pub(crate) fn on_persisted(&mut self, core: &mut Core) -> Transition {
        if !core.is_hard_state_durable() || self.has_own_vote(core) {
            return Transition::Stay;
        }

        self.granted.insert(core.voter_id(core.id()), core.id());
        assert_eq!(core.hard_state.voted_for, Some(core.id()), "a candidate votes for itself");

        // Restart the timer, so that the voters have a full timeout to reply, however long the
        // local write lasted.
        self.due = core.random_candidacy_deadline();
        for peer in other_voters(core) {
            self.send_request(core, peer);
        }

        self.tally_votes(core)
    }

    /// Resends the vote request on a new connection, because the earlier request may be lost.
    pub(crate) fn on_connected(&self, core: &mut Core, peer: NodeId) {
        let voter_id = core.voter_id(peer);
        let is_requested = self.has_own_vote(core) && core.electorate().is_voter(voter_id);
        if is_requested && self.granted.get(&voter_id) != Some(&peer) {
            self.send_request(core, peer);
        }
    }

    /// Records a reply from the current term and tallies the votes.
    pub(crate) fn on_vote_reply(
        &mut self,
        core: &mut Core,
        from: NodeId,
        granted: VoteResult,
    ) -> Transition {
        match granted {
            VoteResult::Refused => Transition::Stay,
            // Report a vote that arrives before this candidate's own vote is durable. No request
            // has been sent yet, so a correct peer cannot have granted one.
            VoteResult::Granted if !self.has_own_vote(core) => {
                let what = Misbehaviour::GrantImpossible;
                core.emit(Event::PeerMisbehaved { peer: from, what });
                Transition::Stay
            }
            VoteResult::Granted => {
                self.granted.insert(core.voter_id(from), from);
                self.tally_votes(core)
            }
        }
    }

    fn send_request(&self, core: &mut Core, peer: NodeId) {
        let last = core.durable_last();
        let by_transfer = self.kind == CampaignType::Transfer;
        core.send(peer, Message::Vote { last, by_transfer });
    }
}

/// Returns the electorate without this member.
pub(crate) fn other_voters(core: &Core) -> alloc::vec::Vec<NodeId> {
    let electorate = core.electorate();
    let voters = electorate.incoming.union(&electorate.outgoing);
    voters.copied().filter(|id| id.value() != core.id().value()).collect()
}

/// Hashes all fields except `unanswered`. That counter only affects the lengths of future timeouts,
/// and it would give the exhaustive check an unlimited number of states.
impl Hash for PreCandidate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self { granted, due, unanswered: _, following, candidacy } = self;
        (granted, due, following, candidacy).hash(state);
    }
}
