//! Replaces a member's lost data directory with its new one.
//!
//! Raft treats each data directory as a separate member ([`NodeId`]). If a member connects with a
//! new data directory, the leader adds it as a learner. Once the learner has caught up, it replaces
//! the former directory as a voter. Both steps are ordinary membership changes.
//!
//! **Invariants**
//! - A voter is replaced only after it has been silent for an election timeout.
//! - A directory is removed only after its successor has responded in the leader's term. The leader
//!   may have missed the loss of that successor, and a removal is permanent.
//! - The change is rejected unless the other voters form a quorum.
//! - One member is replaced at a time, but a stalled replacement does not block the others.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_raft::{Membership, MembershipChange, NodeId, Term};

use crate::context::Context;
use crate::membership::Members;
use crate::notice::Notice;
use crate::retry::Retry;

/// The data directory with which each peer last connected.
#[derive(Clone, Debug)]
pub(crate) struct PeerDirectories {
    /// The directories by member number.
    directories: BTreeMap<u64, NodeId>,
    /// The last term in which each directory has responded.
    terms: BTreeMap<NodeId, Term>,
    /// The interval between two replacement attempts.
    retry: Retry,
}

/// One step of a replacement.
#[derive(Debug)]
pub(crate) struct Replacement {
    pub(crate) change: MembershipChange,
    /// The notice for the operator, if the core accepts the change.
    pub(crate) notice: Option<Notice>,
}

impl PeerDirectories {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        let retry = Retry::new(election_timeout / 8);
        Self { directories: BTreeMap::new(), terms: BTreeMap::new(), retry }
    }

    /// Records the data directory of a newly connected peer.
    pub(crate) fn on_connected(&mut self, member: NodeId) {
        self.directories.insert(member.value(), member);
        self.terms.retain(|id, _| id.value() != member.value() || *id == member);
    }

    /// Records a message of the current term, which proves that its sender existed in that term.
    pub(crate) fn on_message(&mut self, from: NodeId, term: Term) {
        self.terms.insert(from, term);
    }

    /// Returns the peers that last connected with a directory that `members` has replaced.
    pub(crate) fn replaced(&self, members: &Members) -> Vec<NodeId> {
        let is_replaced = |id: &NodeId| {
            members.removed.contains(id)
                && former_directories(&members.membership, *id).next().is_some()
        };
        self.directories.values().copied().filter(is_replaced).collect()
    }

    /// Returns the steps that this leader should try, in order, until the core accepts one.
    pub(crate) fn poll(&mut self, context: &Context<'_>) -> Vec<Replacement> {
        let raft = context.raft;
        if !self.retry.is_due(context.now) || !raft.is_leader() || raft.is_change_pending() {
            return Vec::new();
        }
        self.retry.start(context.now);

        // Include this member's own directory, because an earlier leader may have begun to replace
        // it.
        self.on_connected(raft.id());

        let successors = self.replacements(&context.members.membership);
        successors.into_iter().filter_map(|next| self.next_step(context, next)).collect()
    }

    /// Returns the next step that replaces a member's former directories with the directory `next`,
    /// if a step is possible now.
    fn next_step(&self, context: &Context<'_>, next: NodeId) -> Option<Replacement> {
        let Context { now, election_timeout, raft, .. } = *context;
        let membership = &context.members.membership;

        let peers = raft.peer_views();
        let is_silent = |id: NodeId| {
            peers.iter().any(|peer| peer.id == id && election_timeout <= now.since(peer.heard_at))
        };
        let has_responded = next == raft.id() || self.has_responded(next, raft.term());
        let change = step(membership, next, has_responded, is_silent)?;

        // A newly added learner is listed with directory id 0 until it first connects. It has lost
        // no data, so it causes no notice.
        let had_data = |id| membership.is_voter(id) || id.directory() != 0;
        let is_first_step = !membership.is_member(next);
        let is_loss = is_first_step && former_directories(membership, next).any(had_data);
        Some(Replacement { change, notice: is_loss.then_some(Notice::Replaced { member: next }) })
    }

    /// Returns whether a directory has sent a message in `term`.
    fn has_responded(&self, id: NodeId, term: Term) -> bool {
        self.terms.get(&id) == Some(&term)
    }

    /// Returns the connected peers that the membership lists with a different data directory. Peers
    /// whose replacement is already in progress come first.
    fn replacements(&self, membership: &Membership) -> Vec<NodeId> {
        let directories = self.directories.values().copied();
        let replaces_another =
            |next: &NodeId| former_directories(membership, *next).next().is_some();
        let (begun, new): (Vec<_>, Vec<_>) =
            directories.filter(replaces_another).partition(|next| membership.is_member(*next));
        [begun, new].concat()
    }
}

/// Returns whether `members` lists or has removed another data directory of the member `own`.
pub(crate) fn has_other_directory(members: &Members, own: NodeId) -> bool {
    // The directory id 0 is only a placeholder for a member that has never connected.
    let mut known = members.membership.members().chain(members.removed.iter().copied());
    known.any(|id| id.value() == own.value() && id != own && id.directory() != 0)
}

/// Returns the other data directories in `membership` that have the member number of `next`.
fn former_directories(membership: &Membership, next: NodeId) -> impl Iterator<Item = NodeId> {
    membership.members().filter(move |id| id.value() == next.value() && *id != next)
}

/// Returns the next membership change towards replacing the former directories with `next`.
fn step(
    membership: &Membership,
    next: NodeId,
    has_responded: bool,
    is_silent: impl Fn(NodeId) -> bool,
) -> Option<MembershipChange> {
    // Take the second step only after `next` has responded. That step removes the former directory
    // permanently, so its successor must be known to exist.
    if membership.is_member(next) && !has_responded {
        return None;
    }

    // Remove the learners that are other directories of the same member, once `next` has responded.
    // A learner with directory id 0 is only a placeholder for a member that has never connected, so
    // it is removed at once.
    let Membership { incoming: mut voters, mut learners, .. } = membership.clone();
    let may_be_current = |id: &NodeId| !has_responded && id.directory() != 0;
    learners.retain(|id| id.value() != next.value() || *id == next || may_be_current(id));

    if !voters.contains(&next) {
        let former = voters.iter().find(|id| id.value() == next.value()).copied();
        match former {
            // A voter that still responds has not lost its directory.
            Some(former) if !is_silent(former) => return None,
            Some(former) if learners.contains(&next) => {
                learners.remove(&next);
                voters.remove(&former);
                voters.insert(next);
            }
            Some(_) | None => {
                learners.insert(next);
            }
        }
    }

    Some(MembershipChange { voters, learners, expected: None })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: NodeId = id(1, 1);
    /// The first and the second data directory of member 2.
    const FORMER: NodeId = id(2, 1);
    const NEXT: NodeId = id(2, 2);

    const fn id(number: u64, directory: u64) -> NodeId {
        NodeId::new(number).in_directory(directory)
    }

    fn members(voters: &[NodeId], learners: &[NodeId]) -> Membership {
        let learners = learners.iter().copied().collect();
        Membership { learners, ..Membership::of_voters(voters.iter().copied()) }
    }

    /// Returns the membership after one step for `next`, assuming that only `next` responds.
    fn after_step(before: &Membership, next: NodeId) -> Membership {
        let MembershipChange { voters, learners, .. } =
            step(before, next, before.is_member(next), |_| true).expect("a step");
        Membership { incoming: voters, learners, ..Membership::default() }
    }

    #[test]
    fn a_new_data_directory_is_a_learner_before_it_gets_the_vote() {
        let before = members(&[LEADER, FORMER], &[]);

        let begun = after_step(&before, NEXT);
        let finished = after_step(&begun, NEXT);

        assert_eq!(begun, members(&[LEADER, FORMER], &[NEXT]));
        assert_eq!(finished, members(&[LEADER, NEXT], &[]));
    }

    #[test]
    fn a_voter_that_still_responds_is_not_replaced() {
        let before = members(&[LEADER, FORMER], &[]);
        let has_responded = false;
        let is_silent = |_| false;

        let change = step(&before, NEXT, has_responded, is_silent);

        assert_eq!(change, None);
    }

    #[test]
    fn the_return_of_the_former_directory_cancels_its_replacement() {
        let begun = members(&[LEADER, FORMER], &[NEXT]);

        let after = after_step(&begun, FORMER);

        assert_eq!(after, members(&[LEADER, FORMER], &[]));
    }

    /// A new leader may not know that `FORMER` is lost. Cancelling the replacement would then
    /// remove `NEXT`, the member's only directory, permanently.
    #[test]
    fn a_replacement_is_not_cancelled_until_the_former_directory_responds() {
        let begun = members(&[LEADER, FORMER], &[NEXT]);
        let has_responded = false;
        let is_silent = |_| true;

        let change = step(&begun, FORMER, has_responded, is_silent);

        assert_eq!(change, None);
    }

    #[test]
    fn a_new_learner_gets_its_directory_at_once() {
        let without_directory = id(6, 0);
        let with_directory = id(6, 3);
        let before = members(&[LEADER], &[without_directory]);
        let has_responded = false;
        let is_silent = |_| false;

        let change = step(&before, with_directory, has_responded, is_silent).expect("a step");

        assert_eq!(change.learners, [with_directory].into());
    }

    /// A member loses its second data directory while that directory is still a learner. The third
    /// directory must replace both earlier ones.
    #[test]
    fn a_data_directory_that_is_lost_before_it_has_the_vote_is_replaced() {
        let leader = id(1, 1);
        let former = id(2, 1);
        let lost = id(2, 2);
        let next = id(2, 3);
        let before = members(&[leader, former], &[lost]);
        let mut peer_directories = PeerDirectories::new(Duration::ZERO);
        for member in [leader, lost, next] {
            peer_directories.on_connected(member);
        }

        assert_eq!(peer_directories.replacements(&before), [next]);

        let begun = after_step(&before, next);
        assert_eq!(begun, members(&[leader, former], &[lost, next]));
        assert_eq!(after_step(&begun, next), members(&[leader, next], &[]));
    }

    #[test]
    fn only_the_last_term_of_a_current_directory_is_kept() {
        let other_member = id(3, 1);
        let last_term = Term::new(5);
        let mut directories = PeerDirectories::new(Duration::ZERO);
        for member in [FORMER, NEXT, other_member] {
            directories.on_message(member, Term::new(4));
            directories.on_message(member, last_term);
        }

        directories.on_connected(NEXT);

        assert!(!directories.has_responded(FORMER, last_term));
        assert!(directories.has_responded(NEXT, last_term));
        assert!(directories.has_responded(other_member, last_term));
        for member in [FORMER, NEXT, other_member] {
            assert!(!directories.has_responded(member, last_term.next()));
        }
    }

    #[test]
    fn only_a_removed_directory_of_a_present_member_is_replaced() {
        let removed_member = id(3, 1);
        let lost_disk = id(4, 2);
        let membership = members(&[LEADER, NEXT, id(4, 1)], &[]);
        let members = Members { removed: vec![FORMER, removed_member], ..membership.into() };
        let mut directories = PeerDirectories::new(Duration::ZERO);
        for peer in [FORMER, removed_member, lost_disk] {
            directories.on_connected(peer);
        }

        assert_eq!(directories.replaced(&members), [FORMER]);

        directories.on_connected(NEXT);
        assert_eq!(directories.replaced(&members), []);
    }

    #[test]
    fn the_placeholder_of_a_new_member_is_no_other_directory() {
        for (voter, removed, expected) in [
            (FORMER, vec![], true),
            (NEXT, vec![FORMER], true),
            (NEXT, vec![id(2, 0), id(3, 1)], false),
        ] {
            let members = Members { removed, ..members(&[LEADER, voter], &[]).into() };
            assert_eq!(has_other_directory(&members, NEXT), expected, "{members:?}");
        }
    }

    /// A stalled replacement must not block the others.
    #[test]
    fn every_pending_replacement_is_attempted() {
        let before = members(&[id(1, 1), id(2, 1), id(3, 1)], &[id(3, 2)]);
        let mut peer_directories = PeerDirectories::new(Duration::ZERO);
        for member in [id(1, 1), id(2, 2), id(3, 2)] {
            peer_directories.on_connected(member);
        }

        // The replacement of member 3 has already begun, so it comes first.
        assert_eq!(peer_directories.replacements(&before), [id(3, 2), id(2, 2)]);

        // Member 2 is replaced, and member 3 is removed, so nothing remains.
        assert_eq!(peer_directories.replacements(&members(&[id(1, 1), id(2, 2)], &[])), []);
    }
}
