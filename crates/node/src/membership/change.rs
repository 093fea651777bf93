//! Membership changes as users request them.
//!
//! The leader computes each change from its current membership, and a second change waits until the
//! first is complete. Concurrent changes therefore never undo each other. The log records whether a
//! learner should become a voter, so any leader can promote the learner once it has caught up.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{ChangeError as CoreError, Index, Membership, MembershipChange, NodeId};
use quorate_replica::{ChangeRejected, Members};
use quorate_wire::peer::change_request::Change as Wire;
use quorate_wire::peer::{ChangeRequest, MemberAdd, MemberSet, MemberUpdate};
use tokio::sync::oneshot;

use crate::membership::MemberMetadata;

/// A change of membership; see [`crate::handle::RawNode::change`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Adds a member as a learner.
    Add {
        /// The member id, which must never have been used before.
        id: NodeId,
        /// The peer URLs, each as `http://host:port` or `https://host:port`.
        urls: Vec<String>,
        /// If true, the learner is promoted as soon as it has caught up.
        promote: bool,
    },
    /// Promotes a learner that has caught up.
    Promote {
        /// The member id.
        id: NodeId,
    },
    /// Removes a member.
    Remove {
        /// The member id.
        id: NodeId,
    },
    /// Changes a member's peer URLs.
    Update {
        /// The member id.
        id: NodeId,
        /// The new peer URLs, each as `http://host:port` or `https://host:port`.
        urls: Vec<String>,
    },
    /// Replaces the whole membership in one step. Each new voter must be a learner that has caught
    /// up.
    Set {
        /// All voters after the change.
        voters: BTreeSet<NodeId>,
        /// All learners after the change.
        learners: BTreeSet<NodeId>,
        /// The index of the membership that the change is based on. If another membership is in
        /// effect, the change is rejected.
        expected: Option<Index>,
    },
    /// Raises the cluster version; see [`crate::handle::RawNode::finalize_upgrade`].
    FinalizeUpgrade,
}

/// The category of a [`ChangeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ChangeErrorKind {
    /// There is no such member.
    NotFound,
    /// The member already exists.
    Exists,
    /// Another member has this address.
    AddressTaken,
    /// The id belongs to a removed member.
    WasRemoved,
    /// Only a learner can be promoted.
    NotALearner,
    /// The learner has not caught up, or does not respond.
    NotReady,
    /// The leader cannot reach a quorum of the new membership.
    Unreachable,
    /// The membership is no longer the one that [`Change::Set`] expects.
    Outdated,
    /// There are too many members.
    TooMany,
    /// The change is invalid.
    Invalid,
    /// No leader is ready to start the change; retry later.
    NotLeader,
    /// A disk is full.
    DiskFull,
    /// The outcome is unknown; check the member list.
    Unknown,
    /// This member has stopped.
    Stopped,
    /// A member does not support the new cluster version, or does not respond.
    NotUpgraded,
}

/// The kinds in the order of their codes. A new kind goes to the end.
const KINDS: [ChangeErrorKind; 15] = [
    ChangeErrorKind::NotFound,
    ChangeErrorKind::Exists,
    ChangeErrorKind::AddressTaken,
    ChangeErrorKind::WasRemoved,
    ChangeErrorKind::NotALearner,
    ChangeErrorKind::NotReady,
    ChangeErrorKind::Unreachable,
    ChangeErrorKind::Outdated,
    ChangeErrorKind::TooMany,
    ChangeErrorKind::Invalid,
    ChangeErrorKind::NotLeader,
    ChangeErrorKind::DiskFull,
    ChangeErrorKind::Unknown,
    ChangeErrorKind::Stopped,
    ChangeErrorKind::NotUpgraded,
];

impl ChangeErrorKind {
    /// Returns the code used in the peer protocol, which is never 0.
    pub(crate) fn number(self) -> u32 {
        let position = KINDS.iter().position(|kind| *kind == self).expect("all kinds are listed");
        1 + u32::try_from(position).expect("the code fits into u32")
    }

    /// Reverses [`Self::number`]. A code that this release lacks becomes [`Self::Unknown`].
    pub(crate) fn of_number(number: u32) -> Self {
        KINDS.into_iter().find(|kind| kind.number() == number).unwrap_or(Self::Unknown)
    }
}

/// The reason why a membership change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ChangeError {
    /// The category of the error.
    pub kind: ChangeErrorKind,
    text: String,
}

impl ChangeError {
    pub(crate) fn new(kind: ChangeErrorKind, text: impl Into<String>) -> Self {
        Self { kind, text: text.into() }
    }

    pub(crate) fn not_leader() -> Self {
        let text = "no leader is reachable; try again";
        Self::new(ChangeErrorKind::NotLeader, text)
    }

    pub(crate) fn stopped() -> Self {
        Self::new(ChangeErrorKind::Stopped, "the member has stopped")
    }

    fn not_found(id: NodeId) -> Self {
        let text = format!("there is no member {}; check the member list", id.label());
        Self::new(ChangeErrorKind::NotFound, text)
    }
}

impl From<ChangeRejected> for ChangeError {
    fn from(rejected: ChangeRejected) -> Self {
        let kind = match &rejected {
            ChangeRejected::Core(error) => kind_of_core_error(error),
            ChangeRejected::WasRemoved { .. } => ChangeErrorKind::WasRemoved,
            ChangeRejected::ContextTooLarge { .. } | ChangeRejected::NotAMember { .. } => {
                ChangeErrorKind::Invalid
            }
            // Report this temporary state as `NotLeader`, so that `RawNode::change` retries.
            ChangeRejected::Comparing { .. } => ChangeErrorKind::NotLeader,
            ChangeRejected::Unconfirmed { .. } => ChangeErrorKind::NotReady,
            ChangeRejected::NotUpgraded { .. } => ChangeErrorKind::NotUpgraded,
            ChangeRejected::DiskFull => ChangeErrorKind::DiskFull,
        };

        Self::new(kind, rejected.to_string())
    }
}

fn kind_of_core_error(error: &CoreError) -> ChangeErrorKind {
    match error {
        // Report these temporary states as `NotLeader`, so that `RawNode::change` retries.
        // `InProgress` is retried too, because the leader may have begun the other change by
        // itself, such as a promotion. The caller has no way to wait for such a change.
        CoreError::NotLeader { .. }
        | CoreError::InProgress { .. }
        | CoreError::Transferring { .. }
        | CoreError::TermNotCommitted => ChangeErrorKind::NotLeader,
        CoreError::Unexpected { .. } => ChangeErrorKind::Outdated,
        CoreError::NoVoters | CoreError::Overlap { .. } => ChangeErrorKind::Invalid,
        CoreError::TooManyVoters { .. } | CoreError::TooManyMembers { .. } => {
            ChangeErrorKind::TooMany
        }
        CoreError::NotALearner { .. } => ChangeErrorKind::NotALearner,
        CoreError::Lagging { .. } | CoreError::Silent { .. } => ChangeErrorKind::NotReady,
        CoreError::QuorumUnreachable => ChangeErrorKind::Unreachable,
    }
}

/// The driver's reply to a request for a change.
#[derive(Debug)]
pub(crate) enum ChangeReply {
    /// The change is complete.
    Done,
    /// This member is not the leader. Contains the leader's id and URLs, if known.
    Redirect(Option<(NodeId, Vec<String>)>),
    /// The change failed.
    Failed(ChangeError),
}

/// A caller that waits for a change.
pub(crate) type ChangeWaiter = oneshot::Sender<ChangeReply>;

/// The target membership for the core, and the member metadata that changes with it.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) target: MembershipChange,
    pub(crate) contexts: BTreeMap<NodeId, Bytes>,
}

impl Plan {
    /// Returns the plan that changes nothing. During a joint configuration, its target is the
    /// membership that follows.
    fn unchanged(current: &Membership) -> Self {
        let target = MembershipChange {
            voters: current.incoming.clone(),
            learners: current.learners.union(&current.learners_next).copied().collect(),
            expected: None,
        };
        Self { target, contexts: BTreeMap::new() }
    }

    /// Adds a learner. Fails if its number was ever used, or if its URLs are invalid or taken.
    fn add_learner(
        &mut self,
        members: &Members,
        id: NodeId,
        urls: &[String],
        auto_promote: bool,
    ) -> Result<(), ChangeError> {
        if has_member(&members.membership, id) {
            let text = format!("member {} already exists", id.label());
            return Err(ChangeError::new(ChangeErrorKind::Exists, text));
        }
        if members.removed.iter().any(|removed| removed.value() == id.value()) {
            return Err(ChangeRejected::WasRemoved { member: id }.into());
        }
        check_urls(members, id, urls)?;

        let metadata = MemberMetadata { urls: urls.to_vec(), auto_promote };
        self.target.learners.insert(id);
        self.contexts.insert(id, metadata.encode());
        Ok(())
    }

    /// Turns a learner into a voter. Fails while the member has two data directories.
    fn promote(&mut self, members: &Members, member: NodeId) -> Result<(), ChangeError> {
        // Find the member's id. It has two ids while a new data directory is replacing its old one,
        // and cannot be promoted then.
        let ids: Vec<_> = ids_of(&members.membership, member).collect();
        let id = match ids[..] {
            [] => return Err(ChangeError::not_found(member)),
            [id] => id,
            [..] => {
                let text = format!(
                    "member {} is replacing a lost data directory; retry later",
                    member.label()
                );
                return Err(ChangeError::new(ChangeErrorKind::NotReady, text));
            }
        };

        let was_learner = self.target.learners.remove(&id);
        if !was_learner {
            let text = format!("member {} is already a voter", id.label());
            return Err(ChangeError::new(ChangeErrorKind::NotALearner, text));
        }
        self.target.voters.insert(id);

        // Clear `auto_promote`. Otherwise the leader would promote the member again after a later
        // demotion.
        if let Some(known) = MemberMetadata::of(members, id) {
            let metadata = MemberMetadata { auto_promote: false, ..known };
            self.contexts.insert(id, metadata.encode());
        }
        Ok(())
    }

    /// Removes all data directories of a member.
    fn remove(&mut self, members: &Members, member: NodeId) -> Result<(), ChangeError> {
        if !has_member(&members.membership, member) {
            return Err(ChangeError::not_found(member));
        }

        self.target.voters.retain(|voter| voter.value() != member.value());
        self.target.learners.retain(|learner| learner.value() != member.value());
        Ok(())
    }

    /// Sets the peer URLs for all data directories of a member.
    fn update_urls(
        &mut self,
        members: &Members,
        member: NodeId,
        urls: &[String],
    ) -> Result<(), ChangeError> {
        if !has_member(&members.membership, member) {
            return Err(ChangeError::not_found(member));
        }
        check_urls(members, member, urls)?;

        for id in ids_of(&members.membership, member) {
            let known = MemberMetadata::of(members, id).unwrap_or_default();
            let metadata = MemberMetadata { urls: urls.to_vec(), ..known };
            self.contexts.insert(id, metadata.encode());
        }
        Ok(())
    }
}

impl Change {
    /// Computes the result of this change from the current members.
    pub(crate) fn plan(&self, members: &Members) -> Result<Plan, ChangeError> {
        let mut plan = Plan::unchanged(&members.membership);

        match self {
            Self::Add { id, urls, promote } => plan.add_learner(members, *id, urls, *promote)?,
            Self::Promote { id } => plan.promote(members, *id)?,
            Self::Remove { id } => plan.remove(members, *id)?,
            Self::Update { id, urls } => plan.update_urls(members, *id, urls)?,
            Self::Set { voters, learners, expected } => {
                plan.target = target_of(&members.membership, voters, learners);
                plan.target.expected = *expected;
            }
            Self::FinalizeUpgrade => {}
        }
        Ok(plan)
    }

    /// Encodes this change for the leader. The request names members only by their numbers.
    pub(crate) fn to_request(&self) -> ChangeRequest {
        let values = |ids: &BTreeSet<NodeId>| ids.iter().map(|id| id.value()).collect();
        let change = match self {
            Self::Add { id, urls, promote } => {
                Wire::Add(MemberAdd { id: id.value(), urls: urls.clone(), promote: *promote })
            }
            Self::Promote { id } => Wire::Promote(id.value()),
            Self::Remove { id } => Wire::Remove(id.value()),
            Self::Update { id, urls } => {
                Wire::Update(MemberUpdate { id: id.value(), urls: urls.clone() })
            }
            Self::Set { voters, learners, expected } => Wire::Set(MemberSet {
                voters: values(voters),
                learners: values(learners),
                expected: expected.map(Index::value),
            }),
            Self::FinalizeUpgrade => Wire::FinalizeUpgrade(true),
        };

        ChangeRequest { change: Some(change) }
    }

    /// Reverses [`Self::to_request`]. Returns `None` if the kind of change is unknown.
    pub(crate) fn of_request(request: ChangeRequest) -> Option<Self> {
        let ids = |ids: Vec<u64>| ids.into_iter().map(NodeId::new).collect();
        Some(match request.change? {
            Wire::Add(MemberAdd { id, urls, promote }) => {
                Self::Add { id: NodeId::new(id), urls, promote }
            }
            Wire::FinalizeUpgrade(_) => Self::FinalizeUpgrade,
            Wire::Promote(id) => Self::Promote { id: NodeId::new(id) },
            Wire::Remove(id) => Self::Remove { id: NodeId::new(id) },
            Wire::Update(MemberUpdate { id, urls }) => Self::Update { id: NodeId::new(id), urls },
            Wire::Set(MemberSet { voters, learners, expected }) => Self::Set {
                voters: ids(voters),
                learners: ids(learners),
                expected: expected.map(Index::new),
            },
        })
    }
}

/// Returns all ids with this member's number. A member has two ids while a new data directory is
/// replacing its old one.
fn ids_of(membership: &Membership, member: NodeId) -> impl Iterator<Item = NodeId> {
    membership.members().filter(move |id| id.value() == member.value())
}

/// Returns whether any id has this member's number.
fn has_member(membership: &Membership, member: NodeId) -> bool {
    ids_of(membership, member).next().is_some()
}

/// Returns the target membership with these voters and learners, which are specified by member
/// number. An existing member keeps its data directory id.
fn target_of(
    current: &Membership,
    voters: &BTreeSet<NodeId>,
    learners: &BTreeSet<NodeId>,
) -> MembershipChange {
    let mut target = MembershipChange::default();

    for voter in voters {
        let (voting, non_voting): (BTreeSet<_>, BTreeSet<_>) =
            ids_of(current, *voter).partition(|id| current.incoming.contains(id));

        if !voting.is_empty() {
            // The member is a voter and keeps its vote. A new data directory that is replacing the
            // old one remains a learner.
            target.voters.extend(voting);
            target.learners.extend(non_voting);
        } else if !non_voting.is_empty() {
            // The member is a learner, so this is its promotion.
            target.voters.extend(non_voting);
        } else {
            // The member is unknown. The core rejects it, because it is not a learner.
            target.voters.insert(*voter);
        }
    }

    for learner in learners {
        if has_member(current, *learner) {
            target.learners.extend(ids_of(current, *learner));
        } else {
            target.learners.insert(*learner);
        }
    }

    target
}

/// Checks that the id and URLs are valid, and that no other member uses the URLs.
fn check_urls(members: &Members, id: NodeId, urls: &[String]) -> Result<(), ChangeError> {
    if id == NodeId::ZERO {
        let text = "0 is not a valid member id; ids start at 1";
        return Err(ChangeError::new(ChangeErrorKind::Invalid, text));
    }
    crate::settings::check_urls(id, urls)
        .map_err(|error| ChangeError::new(ChangeErrorKind::Invalid, error.to_string()))?;

    let others = members.contexts.iter().filter(|(other, _)| other.value() != id.value());
    for (other, context) in others {
        let taken = super::urls(context);
        if let Some(url) = urls.iter().find(|url| taken.contains(url)) {
            let text = format!("{url} is already the address of member {}", other.label());
            return Err(ChangeError::new(ChangeErrorKind::AddressTaken, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VOTER: NodeId = NodeId::new(1);
    const LEARNER: NodeId = NodeId::new(2);
    const NON_MEMBER: NodeId = NodeId::new(3);

    const LEARNER_URL: &str = "http://h:2";
    const FREE_URL: &str = "http://h:3";

    /// Returns a cluster of one voter, and one learner that waits for its promotion.
    fn members() -> Members {
        let membership =
            Membership { learners: [LEARNER].into(), ..Membership::of_voters([VOTER]) };
        let context =
            |url: &str| MemberMetadata { urls: vec![url.to_owned()], auto_promote: true }.encode();
        let contexts = [(VOTER, context("http://h:1")), (LEARNER, context(LEARNER_URL))].into();
        Members { contexts, ..membership.into() }
    }

    fn add(id: NodeId, url: &str) -> Change {
        Change::Add { id, urls: vec![url.to_owned()], promote: false }
    }

    fn rejection(change: &Change) -> ChangeErrorKind {
        change.plan(&members()).expect_err("the change is invalid").kind
    }

    #[test]
    fn a_promotion_moves_the_learner_to_the_voters() {
        let plan = Change::Promote { id: LEARNER }.plan(&members()).unwrap();

        assert_eq!(plan.target.voters, [VOTER, LEARNER].into());
        assert_eq!(plan.target.learners, [].into());
    }

    #[test]
    fn a_promotion_keeps_the_urls_and_ends_the_automatic_promotion() {
        let plan = Change::Promote { id: LEARNER }.plan(&members()).unwrap();

        let metadata = MemberMetadata::decode(&plan.contexts[&LEARNER]).unwrap();
        assert_eq!(metadata.urls, [LEARNER_URL]);
        assert!(!metadata.auto_promote);
    }

    #[test]
    fn a_removed_learner_is_missing_from_the_target() {
        let plan = Change::Remove { id: LEARNER }.plan(&members()).unwrap();

        assert_eq!(plan.target.learners, [].into());
    }

    #[test]
    fn a_new_member_needs_a_new_valid_id_and_a_valid_url() {
        assert_eq!(rejection(&add(VOTER, FREE_URL)), ChangeErrorKind::Exists);
        assert_eq!(rejection(&add(NodeId::ZERO, FREE_URL)), ChangeErrorKind::Invalid);
        assert_eq!(rejection(&add(NON_MEMBER, "h:3")), ChangeErrorKind::Invalid);
    }

    #[test]
    fn no_member_gets_the_url_of_another() {
        let update = Change::Update { id: VOTER, urls: vec![LEARNER_URL.to_owned()] };

        assert_eq!(rejection(&add(NON_MEMBER, LEARNER_URL)), ChangeErrorKind::AddressTaken);
        assert_eq!(rejection(&update), ChangeErrorKind::AddressTaken);
    }

    #[test]
    fn a_voter_is_not_promoted() {
        assert_eq!(rejection(&Change::Promote { id: VOTER }), ChangeErrorKind::NotALearner);
    }

    #[test]
    fn a_non_member_is_neither_promoted_nor_removed() {
        assert_eq!(rejection(&Change::Promote { id: NON_MEMBER }), ChangeErrorKind::NotFound);
        assert_eq!(rejection(&Change::Remove { id: NON_MEMBER }), ChangeErrorKind::NotFound);
    }

    #[test]
    fn a_learner_is_not_promoted_while_its_data_directory_is_replaced() {
        let new_directory = 5;
        let mut members = members();
        members.membership.learners.insert(LEARNER.in_directory(new_directory));

        let error = Change::Promote { id: LEARNER }.plan(&members).unwrap_err();

        assert_eq!(error.kind, ChangeErrorKind::NotReady);
    }

    #[test]
    fn each_change_survives_its_encoding() {
        let urls = vec!["http://h:1".to_owned()];
        let voters = [VOTER].into();
        let learners = [LEARNER].into();

        for change in [
            Change::Add { id: VOTER, urls: urls.clone(), promote: true },
            Change::Promote { id: VOTER },
            Change::Remove { id: VOTER },
            Change::Update { id: VOTER, urls },
            Change::Set { voters, learners, expected: Some(Index::new(7)) },
            Change::FinalizeUpgrade,
        ] {
            assert_eq!(Change::of_request(change.to_request()), Some(change));
        }
    }

    #[test]
    fn each_error_kind_survives_its_encoding() {
        for kind in KINDS {
            assert_eq!(ChangeErrorKind::of_number(kind.number()), kind);
        }
    }
}
