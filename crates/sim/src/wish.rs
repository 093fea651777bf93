//! What an operator wishes of the membership, and what that comes to with the members as they are.
//!
//! An operator knows which disks are lost or damaged, and never asks for voters of whom half or
//! more have such disks. Everything else it asks for, wise or not.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{Membership, NodeId};
use quorate_replica::Members;
use serde::{Deserialize, Serialize};

use crate::schedule::random::Random;
use crate::world::member::id;

/// The maximum number of voters that the operator requests.
const VOTERS_MAX: usize = 7;

/// A kind of membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ChangeKind {
    /// Adds a learner.
    Learner,
    /// Promotes a learner.
    Promote,
    /// Demotes a voter.
    Demote,
    /// Removes a member.
    Remove,
    /// Removes or demotes the leader.
    RemoveLeader,
    /// Promotes a learner and removes or demotes a voter. Adds a learner first if needed.
    Replace,
    /// Adds, removes, promotes and demotes several members at once.
    Several,
    /// Changes only the context of one member.
    Same,
    /// Adds a removed member again, which must be rejected.
    Former,
    /// Adds a non-member directly as a voter, which must be rejected.
    #[serde(rename = "stranger")]
    NonMember,
}

/// A requested membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) voters: BTreeSet<NodeId>,
    pub(crate) learners: BTreeSet<NodeId>,
    /// The new and the changed contexts.
    pub(crate) contexts: BTreeMap<NodeId, Bytes>,
    /// True if another request must follow this one.
    pub(crate) is_first_step: bool,
}

/// The operator's knowledge about the cluster, apart from the membership.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterView<'a> {
    pub(crate) leader: Option<NodeId>,
    /// The nodes that can be added.
    pub(crate) spares: &'a [NodeId],
    /// The members whose data directories are lost.
    pub(crate) lost: &'a [NodeId],
    /// The members whose data directories are lost or may be damaged.
    pub(crate) unreliable: &'a BTreeSet<NodeId>,
}

/// Returns a member's context, which contains a fictitious address.
pub(crate) fn context(member: NodeId, address: u64) -> Bytes {
    Bytes::from(format!("member {member} at {address}"))
}

/// Returns the initial members.
pub(crate) fn founders(members: usize) -> Members {
    let all = (0..members).map(id);
    let contexts = all.clone().map(|member| (member, context(member, 0))).collect();
    Members { contexts, ..Members::from(Membership::of_voters(all)) }
}

impl ChangeKind {
    /// All kinds, repeated according to their weight.
    const WEIGHTED: &[Self] = &[
        Self::Learner,
        Self::Learner,
        Self::Learner,
        Self::Promote,
        Self::Promote,
        Self::Promote,
        Self::Replace,
        Self::Replace,
        Self::Replace,
        Self::Remove,
        Self::RemoveLeader,
        Self::RemoveLeader,
        Self::Demote,
        Self::Several,
        Self::Several,
        Self::Same,
        Self::Former,
        Self::NonMember,
    ];

    /// Returns whether the change must be rejected.
    pub(crate) fn is_forbidden(self) -> bool {
        matches!(self, Self::Former | Self::NonMember)
    }

    pub(crate) fn draw(random: &mut Random) -> Self {
        Self::WEIGHTED[random.index(Self::WEIGHTED.len())]
    }

    /// Plans the change. Returns `None` if no member is suitable or the result is not allowed.
    pub(crate) fn plan(
        self,
        members: &Members,
        known: ClusterView<'_>,
        random: &mut Random,
    ) -> Option<Plan> {
        let mut draft = Draft::new(members, known, random);
        match self {
            Self::Learner => {
                draft.add()?;
            }
            Self::Promote => {
                let learner = draft.pick_learner()?;
                draft.promote(learner);
            }
            Self::Demote => {
                let voter = draft.pick_voter()?;
                draft.demote(voter);
            }
            Self::Remove => {
                let member = draft.pick_member()?;
                draft.remove(member);
            }
            Self::RemoveLeader => {
                let leader = known.leader.filter(|leader| draft.voters.contains(leader))?;
                draft.remove_or_demote(leader);
            }
            Self::Replace => match draft.pick_learner() {
                Some(learner) => {
                    let voter = draft.pick_voter()?;
                    draft.promote(learner);
                    draft.remove_or_demote(voter);
                }
                None => {
                    draft.add()?;
                    draft.is_first_step = true;
                }
            },
            Self::Several => draft.shuffle(),
            Self::Same => {
                let member = draft.pick_member()?;
                let address = draft.random.between(1, 9);
                draft.contexts.insert(member, context(member, address));
            }
            Self::Former => {
                let former = draft.pick(&members.removed.iter().copied().collect())?;
                draft.learners.insert(former);
            }
            Self::NonMember => {
                let non_member = draft.add()?;
                draft.promote(non_member);
            }
        }
        draft.preserve_replacements();
        draft.end(self == Self::Same)
    }
}

/// A plan under construction.
struct Draft<'a> {
    before: (BTreeSet<NodeId>, BTreeSet<NodeId>),
    voters: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    contexts: BTreeMap<NodeId, Bytes>,
    is_first_step: bool,
    /// The minimum number of remaining voters.
    fewest: usize,
    known: ClusterView<'a>,
    random: &'a mut Random,
}

impl<'a> Draft<'a> {
    fn new(members: &Members, known: ClusterView<'a>, random: &'a mut Random) -> Self {
        let Membership { incoming, outgoing: _, learners, learners_next } = &members.membership;
        let voters = incoming.clone();
        let learners: BTreeSet<NodeId> = learners.union(learners_next).copied().collect();
        // Occasionally allow clusters in which every voter is needed for a quorum.
        let fewest = if random.below(8) == 0 { 1 } else { 3 };
        Self {
            before: (voters.clone(), learners.clone()),
            voters,
            learners,
            contexts: BTreeMap::new(),
            is_first_step: false,
            fewest,
            known,
            random,
        }
    }

    fn pick(&mut self, from: &BTreeSet<NodeId>) -> Option<NodeId> {
        from.iter().nth(self.random.index(from.len())).copied()
    }

    fn pick_learner(&mut self) -> Option<NodeId> {
        let learners = self.learners.clone();
        self.pick(&learners)
    }

    /// Picks a voter, preferring one whose disk is lost.
    fn pick_voter(&mut self) -> Option<NodeId> {
        let voters = self.voters.clone();
        self.lost_of(&voters).or_else(|| self.pick(&voters))
    }

    fn pick_member(&mut self) -> Option<NodeId> {
        let members = self.voters.union(&self.learners).copied().collect();
        self.lost_of(&members).or_else(|| self.pick(&members))
    }

    fn lost_of(&mut self, members: &BTreeSet<NodeId>) -> Option<NodeId> {
        let lost = self.known.lost.iter().filter(|lost| members.contains(lost)).copied().collect();
        if self.random.below(2) == 0 { self.pick(&lost) } else { None }
    }

    /// Adds a spare as a learner.
    fn add(&mut self) -> Option<NodeId> {
        let spare = self.known.spares.get(self.random.index(self.known.spares.len()))?;
        self.learners.insert(*spare);
        self.contexts.insert(*spare, context(*spare, 0));
        Some(*spare)
    }

    fn promote(&mut self, learner: NodeId) {
        self.learners.remove(&learner);
        self.voters.insert(learner);
    }

    fn demote(&mut self, voter: NodeId) {
        self.voters.remove(&voter);
        self.learners.insert(voter);
    }

    fn remove(&mut self, member: NodeId) {
        let is_other = |id: &NodeId| id.value() != member.value();
        self.voters.retain(is_other);
        self.learners.retain(is_other);
        self.contexts.retain(|id, _| is_other(id));
    }

    /// Keeps or removes both data directories of a member whose directory is being replaced. An
    /// operator knows members only by number.
    fn preserve_replacements(&mut self) {
        let (voters, learners) = &self.before;
        let replaced = |id: &NodeId| learners.iter().find(|next| next.value() == id.value());
        let replaced = voters.iter().filter_map(|voter| Some((*voter, *replaced(voter)?)));
        for (voter, next) in replaced {
            let is_other = |id: &NodeId| id.value() != voter.value();
            let count = self.voters.len() + self.learners.len();
            self.voters.retain(is_other);
            self.learners.retain(is_other);
            if self.voters.len() + self.learners.len() < count {
                self.voters.insert(voter);
                self.learners.insert(next);
            }
        }
    }

    fn remove_or_demote(&mut self, voter: NodeId) {
        if self.random.below(3) == 0 {
            self.demote(voter);
        } else {
            self.remove(voter);
        }
    }

    /// Changes about a third of the members and may add one. Sometimes demotes all voters but one
    /// instead.
    fn shuffle(&mut self) {
        if self.random.below(4) == 0 {
            let last = self.pick_voter();
            for voter in self.voters.clone().into_iter().filter(|voter| Some(*voter) != last) {
                self.demote(voter);
            }
            self.fewest = 1;
            return;
        }
        for member in self.voters.union(&self.learners).copied().collect::<Vec<_>>() {
            match self.random.below(12) {
                0 | 1 => self.promote(member),
                2 | 3 => self.demote(member),
                4 => self.remove(member),
                _ => {}
            }
        }
        if self.random.below(2) == 0 {
            // This has no effect if no spare is left.
            self.add();
        }
    }

    /// Returns the plan, if the operator may request it.
    fn end(self, is_same: bool) -> Option<Plan> {
        let Self { before, voters, learners, contexts, is_first_step, fewest, known, .. } = self;
        let is_changed = before != (voters.clone(), learners.clone());
        let is_few = voters.len() < fewest.min(before.0.len());
        let unreliable = voters.intersection(known.unreliable).count();
        let is_allowed = !voters.is_empty() && voters.len() <= VOTERS_MAX && !is_few;
        (is_allowed && is_changed != is_same && 2 * unreliable < voters.len()).then_some(Plan {
            voters,
            learners,
            contexts,
            is_first_step,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_keep_a_majority_of_reliable_voters() {
        let unreliable: BTreeSet<NodeId> = [0, 1].map(id).into();
        let spares = [5, 6, 7].map(id);
        let mut plans = 0;
        for seed in 0..200 {
            let mut random = Random::new(seed, 1);
            let mut members = founders(5);
            for _ in 0..20 {
                let change = ChangeKind::draw(&mut random);
                let spares: Vec<NodeId> = spares
                    .into_iter()
                    .filter(|id| !members.membership.is_member(*id))
                    .filter(|id| !members.removed.contains(id))
                    .collect();
                let known = ClusterView {
                    leader: members.membership.incoming.first().copied(),
                    spares: &spares,
                    lost: &[id(0)],
                    unreliable: &unreliable,
                };
                let Some(plan) = change.plan(&members, known, &mut random) else { continue };
                plans += 1;
                let of_them = plan.voters.intersection(&unreliable).count();
                assert!(2 * of_them < plan.voters.len(), "{change:?} {plan:?}");
                assert!(plan.voters.is_disjoint(&plan.learners), "{change:?} {plan:?}");
                let is_requested =
                    |id: &NodeId| plan.voters.contains(id) || plan.learners.contains(id);
                assert!(plan.contexts.keys().all(is_requested), "{change:?} {plan:?}");
                if !change.is_forbidden() {
                    members.membership.incoming = plan.voters;
                    members.membership.learners = plan.learners;
                }
            }
        }
        assert!(1000 < plans, "{plans} plans");
    }
}
