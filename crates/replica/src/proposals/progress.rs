//! The progress of this member's requests, for the driver's measurements and flushes.

use std::collections::VecDeque;

use quorate_log::{Block, EntryKind};
use quorate_raft::{Index, ReadTicket, Term};

/// The last pending request that has reached each stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestProgress {
    /// The sequence number of the last proposal that was sent to a leader, with that leader's term.
    pub sent: (Term, u64),
    /// The sequence number of the last committed proposal, or 0.
    pub committed: u64,
    /// The sequence number up to which all proposals were applied, dropped or left unanswered.
    pub finished: u64,
    /// The last confirmed read that waits until its read index is applied.
    pub confirmed: Option<ReadTicket>,
}

/// The last index and sequence number of each unapplied block that this member proposed.
#[derive(Debug, Default)]
pub(crate) struct Positions(VecDeque<(Index, u64)>);

impl Positions {
    /// Records the positions of this `incarnation`'s proposals in newly written `blocks`. Forgets
    /// the positions that are `applied`, or that the blocks overwrite. Each block has a single
    /// proposer, so only its first entry is examined.
    pub(crate) fn on_write(&mut self, blocks: &[Block], incarnation: u64, applied: Index) {
        while self.0.pop_front_if(|(index, _)| *index <= applied).is_some() {}

        for block in blocks {
            while self.0.pop_back_if(|(index, _)| block.first() <= *index).is_some() {}
            if let Some(first) = block.borrowed_entries().next()
                && (first.kind, first.incarnation) == (EntryKind::Command, incarnation)
            {
                let last = first.sequence.saturating_add(u64::from(block.count()) - 1);
                self.0.push_back((block.last().index, last));
            }
        }
    }

    /// Returns the sequence number of this member's last proposal in the log, or 0 if unknown.
    pub(crate) fn newest(&self) -> u64 {
        self.0.back().map_or(0, |(_, sequence)| *sequence)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns the sequence number of this member's last proposal up to `index`, or 0 if unknown.
    pub(super) fn sequence_at(&self, index: Index) -> u64 {
        let count = self.0.partition_point(|(last, _)| *last <= index);
        count.checked_sub(1).map_or(0, |last| self.0[last].1)
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::BlockBuilder;

    use super::*;

    const OWN: u64 = 7;
    const FOREIGN: u64 = 8;

    /// Returns a block of two proposals, which begins at the index `first` with `sequence`.
    fn pair(first: u64, incarnation: u64, sequence: u64) -> Block {
        let mut builder = BlockBuilder::new();
        builder.push(EntryKind::Command, incarnation, sequence, &[]);
        builder.push(EntryKind::Command, incarnation, sequence + 1, &[]);
        builder.finish(Index::new(first), Term::new(1))
    }

    /// Returns the positions in a log whose indexes 1, 2, 5 and 6 hold the own proposals 1 to 4.
    fn interleaved() -> Positions {
        let mut positions = Positions::default();
        let blocks = [pair(1, OWN, 1), pair(3, FOREIGN, 50), pair(5, OWN, 3)];
        positions.on_write(&blocks, OWN, Index::ZERO);
        positions
    }

    #[test]
    fn the_sequence_advances_only_at_the_end_of_a_block_of_own_proposals() {
        let positions = interleaved();

        assert_eq!(positions.sequence_at(Index::new(1)), 0);
        assert_eq!(positions.sequence_at(Index::new(2)), 2);
        assert_eq!(positions.sequence_at(Index::new(4)), 2, "the block is foreign");
        assert_eq!(positions.sequence_at(Index::new(6)), 4);
    }

    #[test]
    fn replaced_and_applied_blocks_have_no_position() {
        let mut positions = interleaved();

        // The first own block is applied, and a foreign block overwrites the second one.
        let applied = Index::new(2);
        positions.on_write(&[pair(5, FOREIGN, 52)], OWN, applied);

        assert_eq!(positions.count(), 0);
    }
}
