//! The metadata that the replica stores in a snapshot (see docs/internals/snapshots.md).
//!
//! All numbers are little-endian. The fields are:
//! 1. The version byte.
//! 2. The index of the membership entry (64 bits).
//! 3. The length of the membership (32 bits), then its bytes, encoded as in the log.
//! 4. The index up to which incarnations were evicted (64 bits).
//! 5. The number of incarnations (32 bits).
//! 6. For each incarnation: its id, its last sequence number and the log index (64 bits each).
//! 7. The number of deltas (32 bits).
//! 8. For each delta: its chain (8 bits), then the index, the term, both revisions and the file's
//!    size (64 bits each). The chains ascend, and the value files are chain 255.
//! 9. The byte 1, only if the checkpoint is local.
//!
//! No release moves the first three fields, so that every release can read the cluster version.

use quorate_log::{Disk, FileId, SnapshotFile};
use quorate_raft::{EntryId, Index, NUMBER_MAX, Term};

use crate::membership::Members;
use crate::proposals::dedup::AppliedProposals;
use crate::version::Version;

const VERSION: u8 = 4;

/// The last byte of a local checkpoint's metadata.
const LOCAL: u8 = 1;

/// The size of an encoded [`DeltaInfo`] without its chain.
const DELTA_BYTES: usize = 40;

/// A reference to a delta of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeltaInfo {
    pub(crate) chain: u8,
    /// The last entry of the checkpoint that wrote the delta. A base has term 0 instead.
    pub(crate) last_included: EntryId,
    /// The revision after which the delta begins.
    pub(crate) after: u64,
    /// The last revision of the delta.
    pub(crate) through: u64,
    pub(crate) file_bytes: u64,
}

impl DeltaInfo {
    pub(crate) fn id(&self) -> FileId {
        let Self { chain, last_included, after, .. } = *self;
        let through = if chain == FileId::VALUES { self.through } else { 0 };
        FileId { last_included, after: Some(after), chain, through }
    }

    /// Returns whether the delta contains the revision of `chain` that follows `revision`.
    pub(crate) fn continues(&self, chain: u8, revision: u64) -> bool {
        self.chain == chain && (self.after..self.through).contains(&revision)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        let Self { chain, last_included, after, through, file_bytes } = *self;
        out.push(chain);

        let numbers =
            [last_included.index.value(), last_included.term.value(), after, through, file_bytes];
        out.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn decode(chain: u8, bytes: &[u8; DELTA_BYTES]) -> Self {
        let (numbers, _) = bytes.as_chunks::<8>();
        let [index, term, after, through, file_bytes] =
            std::array::from_fn(|at| u64::from_le_bytes(numbers[at]));
        Self {
            chain,
            last_included: EntryId::new(Term::new(term), Index::new(index)),
            after,
            through,
            file_bytes,
        }
    }
}

/// The membership and the applied proposals as of a snapshot's last entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The membership and the index of its entry. The initial membership has index 0.
    pub(crate) membership: (Index, Members),
    pub(crate) applied_proposals: AppliedProposals,
    /// The deltas of the checkpoint by chain, and oldest first within each chain.
    pub(crate) deltas: Vec<DeltaInfo>,
    /// True if the checkpoint only refers to this member's state on disk, so no peer can use it.
    pub(crate) is_local: bool,
}

impl Meta {
    /// Returns the metadata of a snapshot file, or `None` if no member can have written it.
    pub(crate) fn of<D: Disk>(file: &SnapshotFile<D>) -> Option<Self> {
        Self::decode(file.meta()).filter(|meta| meta.is_valid_at(file.last_included()))
    }

    pub(crate) fn members(&self) -> &Members {
        let (_, members) = &self.membership;
        members
    }

    /// Returns whether a member can have written this metadata for a snapshot that ends at
    /// `last_included`.
    fn is_valid_at(&self, last_included: EntryId) -> bool {
        let is_in_range = |number| (1..=NUMBER_MAX).contains(&number);
        is_in_range(last_included.index.value())
            && is_in_range(last_included.term.value())
            && self.membership.0 <= last_included.index
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let encode_length = |length: usize| {
            u32::try_from(length).expect("the length fits in 32 bits").to_le_bytes()
        };

        let (index, members) = &self.membership;
        let body = members.encode();
        let mut out = vec![VERSION];
        out.extend_from_slice(&index.value().to_le_bytes());
        out.extend_from_slice(&encode_length(body.len()));
        out.extend_from_slice(&body);

        out.extend_from_slice(&self.applied_proposals.evicted_through.value().to_le_bytes());
        out.extend_from_slice(&encode_length(self.applied_proposals.incarnations.len()));
        for (&incarnation, &(sequence, index)) in &self.applied_proposals.incarnations {
            for number in [incarnation, sequence, index.value()] {
                out.extend_from_slice(&number.to_le_bytes());
            }
        }

        out.extend_from_slice(&encode_length(self.deltas.len()));
        for delta in &self.deltas {
            delta.encode(&mut out);
        }

        out.extend(self.is_local.then_some(LOCAL));
        out
    }

    /// Returns the cluster version in the metadata of any release.
    pub(crate) fn version(bytes: &[u8]) -> Option<Version> {
        let ((_, members), _) = membership(bytes.get(1..)?)?;
        Some(members.version)
    }

    /// Returns `None` if the bytes are invalid or have an unknown version.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (membership, rest) = membership(bytes.strip_prefix(&[VERSION])?)?;
        let (evicted_through, rest) = number(rest)?;
        let (count, rest) = rest.split_first_chunk::<4>()?;
        let mut applied_proposals = AppliedProposals {
            evicted_through: Index::new(evicted_through),
            ..AppliedProposals::default()
        };

        let length = usize::try_from(u32::from_le_bytes(*count)).ok()?.checked_mul(24)?;
        let (incarnations, rest) = rest.split_at_checked(length)?;
        let (deltas, rest) = deltas(rest)?;
        let is_local = match rest {
            [] => false,
            [LOCAL] => true,
            _ => return None,
        };

        for incarnation in incarnations.chunks(24) {
            let (incarnation, rest) = number(incarnation)?;
            let (sequence, rest) = number(rest)?;
            let (index, _) = number(rest)?;
            applied_proposals.incarnations.insert(incarnation, (sequence, Index::new(index)));
        }

        Some(Self { membership, applied_proposals, deltas, is_local })
    }
}

fn membership(bytes: &[u8]) -> Option<((Index, Members), &[u8])> {
    let (index, rest) = number(bytes)?;
    let (length, rest) = rest.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
    let (body, rest) = rest.split_at_checked(length)?;
    let members = Members::decode(body).filter(|members| members.membership.is_valid())?;
    Some(((Index::new(index), members), rest))
}

/// Decodes the deltas of all chains.
fn deltas(bytes: &[u8]) -> Option<(Vec<DeltaInfo>, &[u8])> {
    let (count, mut unread) = bytes.split_first_chunk::<4>()?;
    let mut deltas = Vec::new();
    for _ in 0..u32::from_le_bytes(*count) {
        let (&chain, rest) = unread.split_first()?;
        let (fields, rest) = rest.split_first_chunk::<DELTA_BYTES>()?;
        deltas.push(DeltaInfo::decode(chain, fields));
        unread = rest;
    }

    let is_valid = deltas.is_sorted_by_key(|delta| delta.chain);
    is_valid.then_some((deltas, unread))
}

fn number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use quorate_raft::{Membership, NodeId};

    use super::*;

    fn delta(chain: u8, file_bytes: u64) -> DeltaInfo {
        let last_included = EntryId::new(Term::new(2), Index::new(6));
        DeltaInfo { chain, last_included, after: 0, through: 4, file_bytes }
    }

    /// Returns metadata in which no list is empty.
    fn sample() -> Meta {
        let mut applied_proposals =
            AppliedProposals { evicted_through: Index::new(3), ..AppliedProposals::default() };
        applied_proposals.record(9, 4, Index::new(7));
        applied_proposals.record(u64::MAX, 1, Index::new(8));

        let voters = Membership::of_voters([NodeId::new(1), NodeId::new(2)]);
        let membership = (Index::new(5), voters.into());
        Meta { membership, applied_proposals, deltas: vec![delta(0, 300)], is_local: false }
    }

    /// Returns metadata that lists one delta for each of `chains`, in that order.
    fn with_chains(chains: &[u8]) -> Meta {
        Meta {
            membership: (Index::new(5), Membership::of_voters([NodeId::new(1)]).into()),
            applied_proposals: AppliedProposals::default(),
            deltas: chains.iter().map(|&chain| delta(chain, 9)).collect(),
            is_local: false,
        }
    }

    /// Returns metadata whose membership entry has this index.
    fn with_membership_at(index: u64) -> Meta {
        Meta { membership: (Index::new(index), Members::default()), ..with_chains(&[]) }
    }

    fn entry(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    #[test]
    fn metadata_round_trips() {
        for is_local in [false, true] {
            let meta = Meta { is_local, ..sample() };

            let decoded = Meta::decode(&meta.encode());

            assert_eq!(decoded, Some(meta));
        }
    }

    #[test]
    fn truncated_metadata_is_rejected() {
        let bytes = sample().encode();

        for end in 0..bytes.len() {
            assert_eq!(Meta::decode(&bytes[..end]), None, "cut at {end}");
        }
    }

    #[test]
    fn ascending_chains_may_repeat_and_have_gaps() {
        for chains in [&[0, 1][..], &[0, 0, 2, 2, 3], &[1]] {
            let meta = with_chains(chains);

            let decoded = Meta::decode(&meta.encode());

            assert_eq!(decoded, Some(meta));
        }
    }

    #[test]
    fn chains_that_do_not_ascend_are_rejected() {
        let bytes = with_chains(&[0, 2, 1]).encode();

        assert_eq!(Meta::decode(&bytes), None);
    }

    #[test]
    fn a_snapshot_does_not_end_before_its_membership() {
        let last_included = entry(1, 1);

        assert!(with_membership_at(1).is_valid_at(last_included));
        assert!(!with_membership_at(2).is_valid_at(last_included));
    }

    #[test]
    fn a_snapshot_ends_at_a_possible_term_and_index() {
        let meta = with_membership_at(0);

        assert!(meta.is_valid_at(entry(NUMBER_MAX, NUMBER_MAX)));
        for impossible in [0, NUMBER_MAX + 1] {
            assert!(!meta.is_valid_at(entry(impossible, 1)), "term {impossible}");
            assert!(!meta.is_valid_at(entry(1, impossible)), "index {impossible}");
        }
    }
}
