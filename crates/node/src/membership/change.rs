//! Membership changes as users request them.
//!
//! The leader computes each change from its current membership, so concurrent changes never undo
//! each other: the second one waits or is rejected. The log records whether a learner should become
//! a voter, so any leader can promote it once it has caught up.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_raft::{ChangeError as CoreError, Index, Membership, MembershipChange, NodeId};
use quorate_replica::{ChangeRejected, Members};
use quorate_wire::peer::change_request::Change as Wire;
use quorate_wire::peer::{ChangeRequest, MemberAdd, MemberSet, MemberUpdate};
use tokio::sync::oneshot;

use crate::membership::MemberMetadata;

/// A change of membership; see [`crate::RawNode::change`].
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
    /// Raises the cluster version; see [`crate::RawNode::finalize_upgrade`].
    FinalizeUpgrade,
}

/// The category of a [`ChangeError`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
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
    /// Another change is in progress.
    InProgress,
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
    ChangeErrorKind::InProgress,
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

    pub(crate) fn of_number(number: u32) -> Self {
        let position = usize::try_from(number).ok().and_then(|number| number.checked_sub(1));
        position.and_then(|position| KINDS.get(position)).copied().unwrap_or(Self::Unknown)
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
        let text = format!("there is no member {:x}; check the member list", id.value());
        Self::new(ChangeErrorKind::NotFound, text)
    }
}

impl From<ChangeRejected> for ChangeError {
    fn from(rejected: ChangeRejected) -> Self {
        let kind = match &rejected {
            ChangeRejected::Core(error) => match error {
                CoreError::NotLeader { .. }
                | CoreError::Transferring { .. }
                | CoreError::TermNotCommitted => ChangeErrorKind::NotLeader,
                CoreError::InProgress { .. } | CoreError::Unexpected { .. } => {
                    ChangeErrorKind::InProgress
                }
                CoreError::NoVoters | CoreError::Overlap { .. } => ChangeErrorKind::Invalid,
                CoreError::TooManyVoters { .. } | CoreError::TooManyMembers { .. } => {
                    ChangeErrorKind::TooMany
                }
                CoreError::NotALearner { .. } => ChangeErrorKind::NotALearner,
                CoreError::Lagging { .. } | CoreError::Silent { .. } => ChangeErrorKind::NotReady,
                CoreError::QuorumUnreachable => ChangeErrorKind::Unreachable,
            },
            ChangeRejected::WasRemoved { .. } => ChangeErrorKind::WasRemoved,
            ChangeRejected::ContextTooLarge { .. } | ChangeRejected::NotAMember { .. } => {
                ChangeErrorKind::Invalid
            }
            // `RawNode::change` retries errors of this kind.
            ChangeRejected::Comparing { .. } => ChangeErrorKind::NotLeader,
            ChangeRejected::Unconfirmed { .. } => ChangeErrorKind::NotReady,
            ChangeRejected::NotUpgraded { .. } => ChangeErrorKind::NotUpgraded,
            ChangeRejected::DiskFull => ChangeErrorKind::DiskFull,
        };
        Self::new(kind, rejected.to_string())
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

impl Change {
    /// Computes the result of this change from the current members.
    pub(crate) fn plan(&self, members: &Members) -> Result<Plan, ChangeError> {
        let now = &members.membership;
        let mut target = MembershipChange {
            voters: now.incoming.clone(),
            learners: now.learners.union(&now.learners_next).copied().collect(),
            expected: None,
        };
        let mut contexts = BTreeMap::new();
        match self {
            Self::Add { id, urls, promote } => {
                if ids_of(now, *id).next().is_some() {
                    let text = format!("member {:x} already exists", id.value());
                    return Err(ChangeError::new(ChangeErrorKind::Exists, text));
                }
                if members.removed.iter().any(|removed| removed.value() == id.value()) {
                    return Err(ChangeRejected::WasRemoved { member: *id }.into());
                }
                check_urls(members, *id, urls)?;
                target.learners.insert(*id);
                let context = MemberMetadata { urls: urls.clone(), auto_promote: *promote };
                contexts.insert(*id, context.encode());
            }
            Self::Promote { id } => {
                let ids: Vec<_> = ids_of(now, *id).collect();
                let id = match ids[..] {
                    [] => return Err(ChangeError::not_found(*id)),
                    [id] => id,
                    [..] => {
                        let text = format!(
                            "member {:x} is replacing a lost data directory; retry later",
                            id.value()
                        );
                        return Err(ChangeError::new(ChangeErrorKind::NotReady, text));
                    }
                };
                if !target.learners.remove(&id) {
                    let text = format!("member {:x} is already a voter", id.value());
                    return Err(ChangeError::new(ChangeErrorKind::NotALearner, text));
                }
                target.voters.insert(id);
                if let Some(known) = MemberMetadata::of(members, id) {
                    contexts.insert(id, MemberMetadata { auto_promote: false, ..known }.encode());
                }
            }
            Self::Remove { id } | Self::Update { id, .. } if ids_of(now, *id).next().is_none() => {
                return Err(ChangeError::not_found(*id));
            }
            Self::Remove { id } => {
                target.voters.retain(|voter| voter.value() != id.value());
                target.learners.retain(|learner| learner.value() != id.value());
            }
            Self::Update { id, urls } => {
                check_urls(members, *id, urls)?;
                for id in ids_of(now, *id) {
                    let known = MemberMetadata::of(members, id).unwrap_or_default();
                    contexts.insert(id, MemberMetadata { urls: urls.clone(), ..known }.encode());
                }
            }
            Self::Set { voters, learners, expected } => {
                target = set(now, voters, learners);
                target.expected = *expected;
            }
            Self::FinalizeUpgrade => {}
        }
        Ok(Plan { target, contexts })
    }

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

/// Returns the target membership with these voters and learners, which are specified by member
/// number. An existing member keeps its data directory id.
fn set(
    now: &Membership,
    voters: &BTreeSet<NodeId>,
    learners: &BTreeSet<NodeId>,
) -> MembershipChange {
    let mut target = MembershipChange::default();
    for voter in voters {
        let (voting, others): (BTreeSet<_>, BTreeSet<_>) =
            ids_of(now, *voter).partition(|id| now.incoming.contains(id));
        match (voting.is_empty(), others.is_empty()) {
            (false, _) => {
                target.voters.extend(voting);
                target.learners.extend(others);
            }
            (true, false) => target.voters.extend(others),
            (true, true) => {
                target.voters.insert(*voter);
            }
        }
    }
    for learner in learners {
        let known: Vec<_> = ids_of(now, *learner).collect();
        target.learners.extend(if known.is_empty() { vec![*learner] } else { known });
    }
    target
}

/// Checks that the id and URLs are valid, and that no other member uses the URLs.
fn check_urls(members: &Members, id: NodeId, urls: &[String]) -> Result<(), ChangeError> {
    if id == NodeId::ZERO {
        let text = "0 is not a valid member id; ids start at 1";
        return Err(ChangeError::new(ChangeErrorKind::Invalid, text));
    }
    crate::config::check_urls(id, urls)
        .map_err(|error| ChangeError::new(ChangeErrorKind::Invalid, error.to_string()))?;
    for (other, context) in members.contexts.iter().filter(|(other, _)| other.value() != id.value())
    {
        let known = MemberMetadata::decode(context).unwrap_or_default();
        if let Some(url) = urls.iter().find(|url| known.urls.contains(url)) {
            let text = format!("{url} is already the address of member {:x}", other.value());
            return Err(ChangeError::new(ChangeErrorKind::AddressTaken, text));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: NodeId = NodeId::new(1);
    const TWO: NodeId = NodeId::new(2);

    fn members() -> Members {
        let membership = Membership { learners: [TWO].into(), ..Membership::of_voters([ONE]) };
        let context =
            |url: &str| MemberMetadata { urls: vec![url.to_owned()], auto_promote: true }.encode();
        let contexts = [(ONE, context("http://h:1")), (TWO, context("http://h:2"))].into();
        Members { contexts, ..membership.into() }
    }

    fn rejection(change: &Change) -> ChangeErrorKind {
        change.plan(&members()).expect_err("it is wrong").kind
    }

    #[test]
    fn a_plan_is_based_on_the_current_members() {
        let plan = Change::Promote { id: TWO }.plan(&members()).unwrap();
        assert_eq!(plan.target.voters, [ONE, TWO].into());
        assert_eq!(plan.target.learners, [].into());
        let context = MemberMetadata::decode(&plan.contexts[&TWO]).unwrap();
        assert_eq!((context.urls.len(), context.auto_promote), (1, false));
        let plan = Change::Remove { id: TWO }.plan(&members()).unwrap();
        assert_eq!(plan.target.learners, [].into());
    }

    #[test]
    fn a_conflicting_change_is_rejected() {
        let urls = |url: &str| vec![url.to_owned()];
        let add = |id, url| Change::Add { id, urls: urls(url), promote: false };
        let three = NodeId::new(3);
        assert_eq!(rejection(&add(ONE, "http://h:3")), ChangeErrorKind::Exists);
        assert_eq!(rejection(&add(three, "http://h:2")), ChangeErrorKind::AddressTaken);
        assert_eq!(rejection(&add(three, "h:3")), ChangeErrorKind::Invalid);
        assert_eq!(rejection(&add(NodeId::ZERO, "http://h:3")), ChangeErrorKind::Invalid);
        assert_eq!(rejection(&Change::Promote { id: ONE }), ChangeErrorKind::NotALearner);
        assert_eq!(rejection(&Change::Promote { id: three }), ChangeErrorKind::NotFound);
        assert_eq!(rejection(&Change::Remove { id: three }), ChangeErrorKind::NotFound);
        let update = Change::Update { id: ONE, urls: urls("http://h:2") };
        assert_eq!(rejection(&update), ChangeErrorKind::AddressTaken);
    }

    #[test]
    fn a_learner_is_not_promoted_while_its_data_directory_is_replaced() {
        let mut members = members();
        members.membership.learners.insert(TWO.in_directory(5));
        let error = Change::Promote { id: TWO }.plan(&members).expect_err("it has two ids");
        assert_eq!(error.kind, ChangeErrorKind::NotReady);
    }

    #[test]
    fn changes_and_error_kinds_round_trip() {
        let urls = vec!["http://h:1".to_owned()];
        let (voters, learners) = ([ONE].into(), [TWO].into());
        for change in [
            Change::Add { id: ONE, urls: urls.clone(), promote: true },
            Change::Promote { id: ONE },
            Change::Remove { id: ONE },
            Change::Update { id: ONE, urls },
            Change::Set { voters, learners, expected: Some(Index::new(7)) },
            Change::FinalizeUpgrade,
        ] {
            assert_eq!(Change::of_request(change.to_request()), Some(change));
        }
        for kind in KINDS {
            assert_eq!(ChangeErrorKind::of_number(kind.number()), kind);
        }
    }
}
