//! Membership changes, and the history of memberships in the log.
//!
//! The core knows only member ids. The driver's metadata for each member (its *context*) is stored
//! with the ids in the membership entries. Like a membership, a context takes effect when its entry
//! is appended, and is reverted if the entry is truncated. The final entry of a change copies the
//! contexts from the joint entry.
//!
//! **Invariants.** The history contains every membership to which the core may revert. An id cannot
//! rejoin while it is in the list of removed members.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_raft::{ChangeError, EntryId, Index, Membership, MembershipChange, NodeId, Raft};

use crate::membership::{CONTEXT_BYTES_MAX, Members};
use crate::version::Version;

/// The members after each membership entry of the log.
#[derive(Clone, Debug)]
pub(crate) struct MembershipHistory {
    /// The members by entry index. The map is never empty.
    by_index: BTreeMap<Index, Members>,
    /// The contexts supplied with the change that is being proposed.
    new_contexts: BTreeMap<NodeId, Bytes>,
    /// The cluster version of the change that is being proposed, if it rises.
    new_version: Option<Version>,
}

impl MembershipHistory {
    pub(crate) fn new(by_index: impl IntoIterator<Item = (Index, Members)>) -> Self {
        let by_index = by_index.into_iter().collect();
        Self { by_index, new_contexts: BTreeMap::new(), new_version: None }
    }

    /// Returns the members currently in effect.
    pub(crate) fn current(&self) -> &Members {
        let (_, members) = self.by_index.last_key_value().expect("there is always a membership");
        members
    }

    /// Returns the cluster version at `index`.
    pub(crate) fn version_at(&self, index: Index) -> Version {
        let in_effect = self.by_index.range(..=index).next_back();
        in_effect.map_or(Version::FIRST, |(_, members)| members.version)
    }

    /// Removes the memberships at index `first` and above.
    pub(crate) fn truncate(&mut self, first: Index) {
        if self.by_index.last_key_value().is_some_and(|(last, _)| first <= *last) {
            self.by_index.retain(|index, _| *index < first);
        }
    }

    pub(crate) fn append(&mut self, index: Index, members: Members) {
        self.by_index.insert(index, members);
    }

    /// Checks the parts of a change that the core does not know: removed ids and contexts.
    pub(crate) fn check(
        &self,
        target: &MembershipChange,
        contexts: &BTreeMap<NodeId, Bytes>,
    ) -> Result<(), ChangeRejected> {
        let current = self.current();
        let requested = || target.voters.iter().chain(&target.learners).copied();
        let is_new = |id: &NodeId| !current.membership.is_member(*id);
        if let Some(member) = requested().find(|id| is_new(id) && current.removed.contains(id)) {
            return Err(ChangeRejected::WasRemoved { member });
        }

        for (&member, context) in contexts {
            if CONTEXT_BYTES_MAX < context.len() {
                return Err(ChangeRejected::ContextTooLarge { member, bytes: context.len() });
            }
            if !requested().any(|id| id == member) {
                return Err(ChangeRejected::NotAMember { member });
            }
        }

        Ok(())
    }

    /// Sets the contexts and the cluster version of the entry that the core is about to append.
    pub(crate) fn prepare(&mut self, contexts: BTreeMap<NodeId, Bytes>, version: Option<Version>) {
        self.new_contexts = contexts;
        self.new_version = version;
    }

    /// Returns the members for a membership entry that the core is appending.
    pub(crate) fn next(&mut self, membership: &Membership) -> Members {
        let new_contexts = std::mem::take(&mut self.new_contexts);
        let next = self.current().followed_by(membership.clone(), &new_contexts);
        let version = self.new_version.take().unwrap_or(next.version);
        Members { version, ..next }
    }

    /// Drops the memberships that were superseded at or before `applied`.
    pub(crate) fn compact(&mut self, applied: Index) {
        if let Some((&in_effect, _)) = self.by_index.range(..=applied).next_back() {
            self.by_index = self.by_index.split_off(&in_effect);
        }
    }
}

/// The reason why a membership change was rejected. The membership is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeRejected {
    /// The Raft core rejected the change.
    #[error(transparent)]
    Core(#[from] ChangeError),
    /// The change would reuse the id of a removed member.
    #[error(
        "member {} was removed before, and ids cannot be reused; add it with a new id and an \
         empty data directory",
        member.label()
    )]
    WasRemoved {
        /// The removed member.
        member: NodeId,
    },
    /// A context exceeds [`CONTEXT_BYTES_MAX`].
    #[error(
        "the metadata of member {} has {bytes} bytes, but the limit is {CONTEXT_BYTES_MAX}; use \
         fewer or shorter addresses",
        member.label()
    )]
    ContextTooLarge {
        /// The member that the context describes.
        member: NodeId,
        /// The size of the context.
        bytes: usize,
    },
    /// A context was supplied for a node that is not in the requested membership.
    #[error("{} is not a member of the requested membership", member.label())]
    NotAMember {
        /// The node that the context describes.
        member: NodeId,
    },
    /// A consistency check must first confirm the state of a new voter, and has been started.
    #[error("the state of learner {} is being compared with the voters'; retry", member.label())]
    Comparing {
        /// The new voter.
        member: NodeId,
    },
    /// No consistency check has confirmed the state of a new voter in time.
    #[error(
        "learner {} has not shown the same state as a majority of the voters; retry later, and \
         check the members' logs if this repeats",
        member.label()
    )]
    Unconfirmed {
        /// The new voter.
        member: NodeId,
    },
    /// A member does not support the version to which the cluster should be upgraded.
    #[error(
        "member {} does not support version {target}, or does not respond; start it with \
         the new release, or remove it",
        NodeId::new(*member).label()
    )]
    NotUpgraded {
        /// The number of the first such member.
        member: u64,
        /// The version that other members support.
        target: Version,
    },
    /// The disk is full on this member or on a majority of the voters.
    #[error("the disk is full; free space on the members' disks")]
    DiskFull,
}

/// The outcome of a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeOutcome {
    /// The change is still in progress.
    Pending,
    /// The change is committed, including its final entry.
    Done,
    /// Another leader overwrote the entry, so the change had no effect.
    Lost,
    /// The entry has been compacted, so the outcome is unknown.
    Unknown,
}

impl ChangeOutcome {
    /// Returns the outcome of the change that this member started with `entry`.
    pub(crate) fn of(entry: EntryId, raft: &Raft) -> Self {
        match raft.term_at(entry.index) {
            // Even if the entry was overwritten, a later leader can still restore it (Figure 8).
            Some(_) if raft.commit_index() < entry.index => Self::Pending,
            Some(term) if term != entry.term => Self::Lost,
            Some(_) if raft.is_change_pending() => Self::Pending,
            Some(_) => Self::Done,
            // The entry was truncated here, but no other entry has replaced it yet, so the outcome
            // is still open.
            None if raft.last().index < entry.index => Self::Pending,
            None => Self::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn named(id: u64, context: &'static str) -> Members {
        let contexts = [(NodeId::new(id), Bytes::from(context))].into();
        Members { contexts, ..Members::from(Membership::of_voters([NodeId::new(id)])) }
    }

    #[test]
    fn the_contexts_of_a_request_apply_to_one_entry() {
        let old = named(1, "a");
        let new = named(1, "b");
        let mut history = MembershipHistory::new([(Index::ZERO, old.clone())]);
        history.prepare(new.contexts.clone(), None);

        // The first entry never enters the history, as if it had been truncated.
        let first_entry = history.next(&old.membership);
        let second_entry = history.next(&old.membership);

        assert_eq!(first_entry, new);
        assert_eq!(second_entry, old);
    }

    /// Returns a history with context "a" from the start, and context "b" from index 4.
    fn two_memberships() -> MembershipHistory {
        MembershipHistory::new([(Index::ZERO, named(1, "a")), (Index::new(4), named(1, "b"))])
    }

    #[test]
    fn only_the_truncation_of_its_entry_reverts_a_membership() {
        let mut history = two_memberships();
        history.append(Index::new(6), named(1, "c"));
        assert_eq!(history.current(), &named(1, "c"));

        history.truncate(Index::new(7));
        assert_eq!(history.current(), &named(1, "c"));

        history.truncate(Index::new(6));
        assert_eq!(history.current(), &named(1, "b"));
    }

    #[test]
    fn compaction_keeps_only_the_current_members() {
        let mut history = two_memberships();

        history.compact(Index::new(5));

        assert_eq!(history.by_index.len(), 1);
        assert_eq!(history.current(), &named(1, "b"));
    }
}
