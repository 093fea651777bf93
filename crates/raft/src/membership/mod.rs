//! Cluster membership, including the joint configurations of a change (§6).

pub(crate) mod change;
pub(crate) mod quorum;

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use crate::{Index, NodeId};

/// A configuration of the cluster. Outside a change `outgoing` is empty; during one, every decision
/// needs a majority of `incoming` *and* one of `outgoing`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Membership {
    /// The voters, or those of the new configuration during a change.
    pub incoming: BTreeSet<NodeId>,
    /// The voters of the old configuration during a change; empty otherwise.
    pub outgoing: BTreeSet<NodeId>,
    /// Members that receive the log but do not vote. Disjoint from both sets of voters.
    pub learners: BTreeSet<NodeId>,
    /// Voters of `outgoing` that become learners when the change ends.
    pub learners_next: BTreeSet<NodeId>,
}

impl Membership {
    /// Creates a membership with these voters and no learners.
    #[must_use]
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { incoming: voters.into_iter().collect(), ..Self::default() }
    }

    /// Returns whether `node` votes, in either half.
    #[must_use]
    pub fn is_voter(&self, node: NodeId) -> bool {
        self.incoming.contains(&node) || self.outgoing.contains(&node)
    }

    /// Returns whether `node` is a voter or a learner.
    #[must_use]
    pub fn is_member(&self, node: NodeId) -> bool {
        self.is_voter(node) || self.learners.contains(&node)
    }

    /// Returns whether the members for which `agrees` holds are a quorum: a majority of the voters,
    /// and during a change a majority of each half.
    pub fn is_quorum(&self, agrees: impl Fn(NodeId) -> bool) -> bool {
        quorum::agrees(self, agrees)
    }

    /// Returns the voters and then the learners, each in id order and without duplicates.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + '_ {
        let voters = self.incoming.union(&self.outgoing);
        let learners = self.learners.iter();
        // Learners are disjoint from voters, so the chain has no duplicates.
        voters.chain(learners).copied()
    }

    /// Returns whether there is at least one voter, and the learner sets are consistent with the
    /// voter sets.
    #[must_use]
    pub fn is_valid(&self) -> bool {
        !self.incoming.is_empty()
            && self.learners.iter().all(|&learner| !self.is_voter(learner))
            && self.learners_next.is_subset(&self.outgoing)
            && self.learners_next.is_disjoint(&self.incoming)
    }

    /// Returns whether this is the joint membership of a change in progress.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Returns the first membership of a change to these voters and learners. The result is joint
    /// unless the voters stay the same.
    pub(crate) fn begin_change(
        &self,
        voters: &BTreeSet<NodeId>,
        learners: &BTreeSet<NodeId>,
    ) -> Self {
        assert!(!self.is_joint(), "one change ends before the next begins");

        if *voters == self.incoming {
            let incoming = voters.clone();
            return Self { incoming, learners: learners.clone(), ..Self::default() };
        }

        Self {
            incoming: voters.clone(),
            outgoing: self.incoming.clone(),
            learners: learners.difference(&self.incoming).copied().collect(),
            // A demoted voter becomes a learner only when the change ends.
            learners_next: learners.intersection(&self.incoming).copied().collect(),
        }
    }

    /// Returns the final membership that follows this joint one.
    pub(crate) fn end_change(&self) -> Self {
        assert!(self.is_joint(), "only a change that has begun can end");
        Self {
            incoming: self.incoming.clone(),
            learners: self.learners.union(&self.learners_next).copied().collect(),
            ..Self::default()
        }
    }
}

/// The memberships in a log. A membership is in effect as soon as its entry is *appended* (§6).
/// Truncating the entry reverts it.
///
/// The list is ordered by index and starts with the initial or restored membership.
#[derive(Clone, Debug, Hash)]
pub(crate) struct MembershipHistory(Vec<(Index, Membership)>);

impl MembershipHistory {
    /// Creates a history from a non-empty list that is ordered by index.
    pub(crate) fn new(memberships: Vec<(Index, Membership)>) -> Self {
        assert!(!memberships.is_empty(), "a member knows at least the initial membership");
        assert!(memberships.is_sorted_by(|a, b| a.0 < b.0), "memberships are ordered by index");
        Self(memberships)
    }

    /// Returns the index of the founding entry if the log begins with one. That entry follows an
    /// empty initial membership.
    pub(crate) fn founding_index(&self) -> Option<Index> {
        let (index, membership) = self.0.first()?;
        membership.incoming.is_empty().then(|| index.next())
    }

    /// Returns the membership in effect.
    pub(crate) fn current(&self) -> &Membership {
        let (_, membership) = self.0.last().expect("the first membership is never removed");
        membership
    }

    pub(crate) fn current_index(&self) -> Index {
        self.0.last().expect("the first membership is never removed").0
    }

    /// Returns the membership stored at exactly `index`.
    pub(crate) fn at(&self, index: Index) -> Option<&Membership> {
        self.0.iter().find(|&&(at, _)| at == index).map(|(_, membership)| membership)
    }

    /// Returns the membership before the current one, if it is still known.
    pub(crate) fn previous(&self) -> Option<&Membership> {
        self.0.iter().nth_back(1).map(|(_, membership)| membership)
    }

    /// Returns the index of each membership in `(before, last]`, and whether it removed `node`.
    pub(crate) fn removals(&self, before: Index, last: Index, node: NodeId) -> Vec<(Index, bool)> {
        let steps = self.0.windows(2).filter(|step| before < step[1].0 && step[1].0 <= last);
        steps
            .map(|step| (step[1].0, step[0].1.is_member(node) && !step[1].1.is_member(node)))
            .collect()
    }

    /// Returns the number of memberships after `index`.
    pub(crate) fn count_after(&self, index: Index) -> usize {
        self.0.iter().filter(|&&(at, _)| index < at).count()
    }

    /// Records the membership of an appended entry.
    pub(crate) fn append(&mut self, index: Index, membership: Membership) {
        assert!(self.current_index() < index, "memberships are appended in order");
        self.0.push((index, membership));
    }

    /// Removes the memberships after `last`.
    pub(crate) fn truncate(&mut self, last: Index) {
        self.0.retain(|&(index, _)| index <= last);
        assert!(!self.0.is_empty(), "the first membership is never truncated");
    }

    /// Removes the memberships that precede the one in effect at `base`.
    pub(crate) fn compact(&mut self, base: Index) {
        let gone = self.0.partition_point(|&(index, _)| index <= base).saturating_sub(1);
        self.0.drain(..gone);
    }

    /// Returns the memberships of the entries after `previous`, up to `last`.
    pub(crate) fn between(&self, previous: Index, last: Index) -> Vec<(Index, Membership)> {
        if self.current_index() <= previous {
            return Vec::new();
        }

        self.0.iter().filter(|(index, _)| previous < *index && *index <= last).cloned().collect()
    }
}
