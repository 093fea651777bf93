//! The members with their metadata, and the encoding of a membership entry (see
//! docs/internals/log-format.md).
//!
//! All numbers are little-endian. Each list starts with its 32-bit length. An id consists of a
//! member number and a data directory id, 64 bits each. The fields are:
//! 1. The version byte, 5.
//! 2. Four sorted lists of ids: incoming voters, outgoing voters, learners and next learners.
//! 3. The list of contexts, sorted by id. Each has an id, a 32-bit length and the bytes.
//! 4. The list of removed ids, oldest first.
//! 5. The index and cluster id of the [`Fork`], or two zeros without a fork.
//! 6. The id of the history and the fingerprint of its backup, with 0 for a missing one.
//! 7. The cluster version (64 bits).
//!
//! A later release may only append fields, so that every release can read the cluster version.

pub(crate) mod changes;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;

use bytes::Bytes;
use quorate_raft::{Index, Membership, NodeId};

use crate::history::{HistoryId, derive_id};
use crate::version::{Release, Version};

const VERSION: u8 = 5;

/// The fingerprint of [`Members::continued`]. A constant is enough, because a sole founder has no
/// other founder to compare its state with.
const CONTINUED: NonZeroU64 = NonZeroU64::MAX;

/// The maximum size of a member's context.
pub const CONTEXT_BYTES_MAX: usize = 4096;

/// The maximum number of removed ids that are kept. The oldest are dropped first.
const REMOVED_MAX: usize = 256;

/// A membership, together with the driver's metadata for each member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    /// The voters and learners.
    pub membership: Membership,
    /// Opaque metadata for each member, such as its addresses. Each context has at most
    /// [`CONTEXT_BYTES_MAX`] bytes.
    pub contexts: BTreeMap<NodeId, Bytes>,
    /// The removed members, oldest first. Their ids cannot be reused.
    pub removed: Vec<NodeId>,
    /// The latest change of the cluster id, if any.
    pub fork: Option<Fork>,
    /// The random id that the founding created. After a fork, [`Self::history_id`] differs.
    pub history: Option<NonZeroU64>,
    /// The fingerprint of the restore that the cluster began with, if any.
    pub backup: Option<NonZeroU64>,
    /// The cluster version.
    pub version: Version,
}

/// The point at which a cluster received a new id. Later forks compare as greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Fork {
    /// The index of the membership entry that began the cluster.
    pub index: Index,
    /// The cluster's id.
    pub cluster: u64,
}

impl From<Membership> for Members {
    fn from(membership: Membership) -> Self {
        Self { membership, ..Self::default() }
    }
}

impl Members {
    /// Returns the members after a change to `membership`. Members keep their contexts unless
    /// `new_contexts` overrides them. A member also keeps its context if its data directory is
    /// replaced.
    pub(crate) fn followed_by(
        &self,
        membership: Membership,
        new_contexts: &BTreeMap<NodeId, Bytes>,
    ) -> Self {
        let of_other_directory = |id: NodeId| {
            let mut known = self.contexts.iter();
            known.find(|(known, _)| known.value() == id.value()).map(|(_, context)| context)
        };
        let context = |id: NodeId| {
            let known = new_contexts
                .get(&id)
                .or_else(|| self.contexts.get(&id))
                .or_else(|| of_other_directory(id));
            known.map(|context| (id, context.clone()))
        };
        let contexts = membership.members().filter_map(context).collect();

        let mut removed = self.removed.clone();
        removed.extend(self.membership.members().filter(|id| !membership.is_member(*id)));
        let forgotten = removed.len().saturating_sub(REMOVED_MAX);
        removed.drain(..forgotten);

        Self { membership, contexts, removed, ..*self }
    }

    /// Marks these members as the founders of a cluster that begins with a restored state.
    /// `state` must identify that state. Founders with different states, lists or versions refuse
    /// each other.
    #[must_use]
    pub fn restored(self, state: impl IntoIterator<Item = u64>) -> Self {
        let numbers = self.membership.members().map(NodeId::value).chain(state);
        let numbers = numbers.chain([self.version.to_number()]);
        Self { backup: Some(derive_id(numbers)), ..self }
    }

    /// Marks the only member as the founder of a cluster that continues an existing single member.
    /// The original cluster may have grown since, so the founder stops if another member of that
    /// cluster connects to it. Connections from the members in `removed` are ignored.
    #[must_use]
    pub fn continued(self, removed: &[NodeId]) -> Self {
        let removed = removed.iter().copied().take(REMOVED_MAX).collect();
        Self { backup: Some(CONTINUED), removed, ..self }
    }

    /// Returns whether these are the founders from a restore, which have no history yet.
    #[must_use]
    pub const fn is_restored(&self) -> bool {
        self.backup.is_some() && self.history.is_none() && self.fork.is_none()
    }

    /// Returns whether the cluster began with a restore, and was not forced from a survivor since.
    #[must_use]
    pub fn continues_restore(&self) -> bool {
        // A restore is entry 1. A fork directly after it is the founding, which can lose nothing.
        let founding = Index::new(2);
        self.backup.is_some() && self.fork.is_none_or(|fork| fork.index <= founding)
    }

    /// Returns the other voter, if `member` is one of exactly two and no change is in progress.
    pub(crate) fn other_voter(&self, member: NodeId) -> Option<NodeId> {
        let voters = &self.membership.incoming;
        if self.membership.is_joint() || voters.len() != 2 || !voters.contains(&member) {
            return None;
        }

        voters.iter().copied().find(|voter| *voter != member)
    }

    /// Returns whether `member` founded a cluster alone and never added a member, or continues a
    /// single member. The result is false after a restore or a fork, because such a cluster is
    /// meant to replace the old one, and must not stop for it.
    pub(crate) fn is_only_founder(&self, member: NodeId) -> bool {
        let may_exist_elsewhere = match self.backup {
            Some(backup) => backup == CONTINUED,
            None => self.removed.is_empty(),
        };

        may_exist_elsewhere
            && self.history.is_some()
            && self.fork.is_none()
            && self.membership.members().eq([member])
    }

    /// Returns the history of a committed membership. A fork's cluster id is also its history's id.
    #[must_use]
    pub fn history_id(&self) -> HistoryId {
        let fork = self.fork.and_then(|fork| NonZeroU64::new(fork.cluster));
        fork.or(self.history).map_or(HistoryId::EMPTY, HistoryId::Founded)
    }

    /// Returns the current id of the cluster whose original id is `founded`.
    #[must_use]
    pub fn cluster(&self, founded: u64) -> u64 {
        self.fork.map_or(founded, |fork| fork.cluster)
    }

    /// Encodes the members as the body of a membership entry.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut out = vec![VERSION];

        let Membership { incoming, outgoing, learners, learners_next } = &self.membership;
        for set in [incoming, outgoing, learners, learners_next] {
            put_count(&mut out, set.len());
            set.iter().for_each(|id| put_id(&mut out, *id));
        }

        put_count(&mut out, self.contexts.len());
        for (id, context) in &self.contexts {
            put_id(&mut out, *id);
            put_count(&mut out, context.len());
            out.extend_from_slice(context);
        }

        put_count(&mut out, self.removed.len());
        self.removed.iter().for_each(|id| put_id(&mut out, *id));

        let numbers = [
            self.fork.map_or(0, |fork| fork.index.value()),
            self.fork.map_or(0, |fork| fork.cluster),
            self.history.map_or(0, NonZeroU64::get),
            self.backup.map_or(0, NonZeroU64::get),
            self.version.to_number(),
        ];
        out.extend(numbers.map(u64::to_le_bytes).as_flattened());

        out
    }

    /// Decodes the body of a membership entry. Returns `None` if it is invalid.
    #[must_use]
    pub fn decode(body: &[u8]) -> Option<Self> {
        let mut rest = body.strip_prefix(&[VERSION])?;

        let mut sets = [const { BTreeSet::new() }; 4];
        for set in &mut sets {
            *set = take_ids(&mut rest)?.into_iter().collect();
        }
        let [incoming, outgoing, learners, learners_next] = sets;
        let membership = Membership { incoming, outgoing, learners, learners_next };
        let mut members = Self::from(membership);

        for _ in 0..take_count(&mut rest)? {
            let id = take_id(&mut rest)?;
            let length = take_count(&mut rest)?;
            let (context, after) = rest.split_at_checked(length)?;
            rest = after;
            members.contexts.insert(id, Bytes::copy_from_slice(context));
        }

        members.removed = take_ids(&mut rest)?;

        // No entry has index 0, so that index encodes the absence of a fork.
        let index = take_number(&mut rest)?;
        let cluster = take_number(&mut rest)?;
        members.fork = (index != 0).then_some(Fork { index: Index::new(index), cluster });
        members.history = NonZeroU64::new(take_number(&mut rest)?);
        members.backup = NonZeroU64::new(take_number(&mut rest)?);

        members.version = Version::from_number(take_number(&mut rest)?);

        // A later release may append fields. Its entry must still decode, so that this member can
        // name the version that it lacks.
        let is_valid = members.version.covers(Version::FIRST);
        let is_later = Release::CURRENT < members.version.release;
        (is_valid && (rest.is_empty() || is_later)).then_some(members)
    }
}

fn put_count(out: &mut Vec<u8>, count: usize) {
    let count = u32::try_from(count).expect("members are few, and contexts are short");
    out.extend_from_slice(&count.to_le_bytes());
}

fn take_count(rest: &mut &[u8]) -> Option<usize> {
    let (count, after) = rest.split_first_chunk::<4>()?;
    *rest = after;
    usize::try_from(u32::from_le_bytes(*count)).ok()
}

fn take_number(rest: &mut &[u8]) -> Option<u64> {
    let (number, after) = rest.split_first_chunk::<8>()?;
    *rest = after;
    Some(u64::from_le_bytes(*number))
}

fn put_id(out: &mut Vec<u8>, id: NodeId) {
    out.extend_from_slice(&id.value().to_le_bytes());
    out.extend_from_slice(&id.directory().to_le_bytes());
}

fn take_ids(rest: &mut &[u8]) -> Option<Vec<NodeId>> {
    (0..take_count(rest)?).map(|_| take_id(rest)).collect()
}

fn take_id(rest: &mut &[u8]) -> Option<NodeId> {
    Some(NodeId::new(take_number(rest)?).in_directory(take_number(rest)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(ids: &[u64]) -> BTreeSet<NodeId> {
        ids.iter().map(|id| NodeId::new(*id).in_directory(id % 3)).collect()
    }

    fn members() -> Members {
        let membership = Membership {
            incoming: ids(&[1, 2, 3]),
            outgoing: ids(&[2, 3, u64::MAX]), // 2^64 - 1 is divisible by 3.
            learners: ids(&[]),
            learners_next: ids(&[7]),
        };
        let contexts = [(NodeId::new(1).in_directory(1), "a"), (NodeId::new(u64::MAX), "")];
        let contexts = contexts.map(|(id, context)| (id, Bytes::from(context))).into();
        Members {
            membership,
            contexts,
            removed: vec![NodeId::new(9), NodeId::new(4)],
            ..Members::default()
        }
    }

    const FORK: Fork = Fork { index: Index::new(8), cluster: 0xabc };

    #[test]
    fn a_continued_member_counts_as_restored() {
        assert!(!members().is_restored());
        assert!(members().continued(&[]).is_restored());
    }

    #[test]
    fn a_restored_cluster_continues_its_restore_until_it_is_forced_from_a_survivor() {
        let restored = Members::default().restored([1]);
        let forced_at = |index| {
            let fork = Some(Fork { index: Index::new(index), ..FORK });
            Members { fork, ..restored.clone() }
        };

        assert!(!Members::default().continues_restore());
        assert!(restored.continues_restore());
        assert!(forced_at(2).continues_restore());
        assert!(!forced_at(3).continues_restore());
    }

    #[test]
    fn members_decode_only_from_their_exact_encoding() {
        let forked = Members { fork: Some(FORK), ..members() };
        let founded = Members { history: NonZeroU64::new(5), ..members().restored([6]) };

        for members in [members(), forked, founded] {
            let bytes = members.encode();
            let longer = [&bytes[..], &[0]].concat();

            assert_eq!(Members::decode(&bytes), Some(members));
            assert_eq!(Members::decode(&longer), None);
            for end in 0..bytes.len() {
                assert_eq!(Members::decode(&bytes[..end]), None, "cut at {end}");
            }
        }
    }

    #[test]
    fn only_a_later_release_may_append_fields() {
        let of_release =
            |release| Members { version: Version { release, machine: 7 }, ..members() };
        let with_more_fields = |members: &Members| [members.encode(), vec![1, 2, 3]].concat();
        let current = of_release(Release::CURRENT);
        let later = of_release(Release::CURRENT.next());

        assert_eq!(Members::decode(&current.encode()).as_ref(), Some(&current));
        assert_eq!(Members::decode(&with_more_fields(&current)), None);

        assert_eq!(Members::decode(&later.encode()).as_ref(), Some(&later));
        assert_eq!(Members::decode(&with_more_fields(&later)), Some(later));
    }

    #[test]
    fn another_version_is_rejected() {
        for version in [VERSION - 1, VERSION + 1] {
            let mut bytes = members().encode();
            bytes[0] = version;

            assert_eq!(Members::decode(&bytes), None);
        }
    }

    #[test]
    fn contexts_follow_their_members() {
        let old_directory = NodeId::new(1).in_directory(1);
        let new_directory = NodeId::new(1).in_directory(7);
        let added = NodeId::new(5).in_directory(2);
        let non_member = NodeId::new(6);
        let before = Members { fork: Some(FORK), ..members() };
        let membership = Membership::of_voters([new_directory, added]);
        let new_contexts = [(added, Bytes::from("b")), (non_member, Bytes::new())].into();

        let after = before.followed_by(membership.clone(), &new_contexts);

        // The new directory inherits the context of the old one, and a non-member gets none.
        let contexts = [(new_directory, Bytes::from("a")), (added, Bytes::from("b"))];
        assert_eq!(after.contexts, contexts.into());
        assert_eq!(after.membership, membership);
        assert_eq!(after.fork, Some(FORK));
        assert!(after.removed.starts_with(&before.removed));
        assert!(after.removed.contains(&old_directory));
    }
}
