//! How far each member's proposals are applied, so that who takes in a snapshot learns what became
//! of its own.
//!
//! A member that applies entry by entry sees its own proposals go by. One that takes in a snapshot
//! does not: this table, kept beside every snapshot, says which of them are in it. It is for the
//! members only, and no part of what is compared between them.
//!
//! **Invariant.** Proposals of one origin are applied in order and without gaps, so a number is
//! enough. An origin is a life of a member; those that were quiet for longest are forgotten, and
//! then it is known that something was.

use std::collections::BTreeMap;

use quorate_raft::Index;

/// The maximum number of incarnations in [`AppliedProposals`].
const INCARNATIONS_MAX: usize = 1024;

/// The last applied proposal of each incarnation.
///
/// A member that installs a snapshot does not see its own proposals being applied. Every snapshot
/// therefore stores this table, which shows the proposals that it contains. Consistency checks do
/// not cover the table.
///
/// The proposals of one incarnation are applied in order and without gaps, so one sequence number
/// is enough. If the table is full, the least recently active incarnation is evicted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AppliedProposals {
    /// The last applied sequence number of each incarnation, with its log index.
    pub(crate) incarnations: BTreeMap<u64, (u64, Index)>,
    /// The highest log index of an evicted incarnation, or zero if there was no eviction.
    pub(crate) evicted_through: Index,
}

/// The outcome of an incarnation's proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProposalOutcome {
    /// Exactly the proposals up to this sequence number were applied. Zero means no proposal.
    AppliedThrough(u64),
    /// The incarnation may have been evicted from the table.
    Unknown,
}

impl AppliedProposals {
    /// Records that the proposals of `incarnation` up to `sequence` were applied at or before
    /// `index`.
    pub(crate) fn record(&mut self, incarnation: u64, sequence: u64, index: Index) {
        self.incarnations.insert(incarnation, (sequence, index));
        if self.incarnations.len() > INCARNATIONS_MAX {
            let oldest = self.incarnations.iter().min_by_key(|(_, (_, index))| *index);
            let (&incarnation, &(_, index)) = oldest.expect("the table is not empty");
            self.incarnations.remove(&incarnation);
            self.evicted_through = self.evicted_through.max(index);
        }
    }

    /// Returns the outcome of the proposals of `incarnation`.
    pub(crate) fn of(&self, incarnation: u64) -> ProposalOutcome {
        match self.incarnations.get(&incarnation) {
            Some(&(sequence, _)) => ProposalOutcome::AppliedThrough(sequence),
            None if self.evicted_through == Index::ZERO => ProposalOutcome::AppliedThrough(0),
            None => ProposalOutcome::Unknown,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_active_incarnation_is_evicted() {
        let mut applied_proposals = AppliedProposals::default();
        assert_eq!(applied_proposals.of(7), ProposalOutcome::AppliedThrough(0));
        for incarnation in 0..1024 {
            applied_proposals.record(incarnation, 1, Index::new(incarnation + 1));
        }
        applied_proposals.record(0, 2, Index::new(2000));
        assert_eq!(applied_proposals.of(5000), ProposalOutcome::AppliedThrough(0), "nothing was evicted yet");
        applied_proposals.record(5000, 1, Index::new(2001));
        assert_eq!(applied_proposals.of(0), ProposalOutcome::AppliedThrough(2));
        assert_eq!(applied_proposals.of(1), ProposalOutcome::Unknown);
        assert_eq!(applied_proposals.evicted_through, Index::new(2));
    }
}
