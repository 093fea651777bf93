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
    /// Records blocks that replace the end of the log. Each block has a single proposer.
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

    fn pair(first: u64, incarnation: u64, sequence: u64) -> Block {
        let mut builder = BlockBuilder::new();
        builder.push(EntryKind::Command, incarnation, sequence, &[]);
        builder.push(EntryKind::Command, incarnation, sequence + 1, &[]);
        builder.finish(Index::new(first), Term::new(1))
    }

    #[test]
    fn foreign_replaced_and_applied_blocks_have_no_position() {
        let mut positions = Positions::default();
        positions.on_write(&[pair(1, 7, 1), pair(3, 8, 50), pair(5, 7, 3)], 7, Index::new(0));
        assert_eq!([1, 2, 4, 6].map(|at| positions.sequence_at(Index::new(at))), [0, 2, 2, 4]);

        positions.on_write(&[pair(5, 8, 52)], 7, Index::new(2));
        assert!(positions.0.is_empty());
    }
}
