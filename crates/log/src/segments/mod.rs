//! The segment files of an open log. This file tracks which segments can be compacted, and removes
//! them.
//!
//! The *base* of a segment is the entry after which the log would start if all earlier segments
//! were removed. A later record changes this base if it replaces that entry or resets the log.
//!
//! **Invariant.** Segments are in ascending order, and so are their bases.

pub(crate) mod cache;
mod compact;
pub(crate) mod index;
pub(crate) mod read;
pub(crate) mod sync;
pub(crate) mod writer;

use std::io;

use quorate_raft::{EntryId, Index, Term};

use crate::disk::Disk;
use crate::format::segment_name;

#[derive(Debug)]
pub(crate) struct Segments {
    /// The first segment that is still needed.
    first: u32,
    /// The segments after `first`.
    starts: Vec<Start>,
}

/// A segment that could become the first one.
#[derive(Clone, Copy, Debug)]
struct Start {
    number: u32,
    /// The base that the log would have if this segment were the first.
    base: EntryId,
}

impl Segments {
    pub(crate) const fn new(first: u32) -> Self {
        Self { first, starts: Vec::new() }
    }

    pub(crate) const fn first(&self) -> u32 {
        self.first
    }

    /// Records a new segment that starts after the entry `last`.
    pub(crate) fn begin(&mut self, number: u32, last: EntryId) {
        if number > self.first {
            self.starts.push(Start { number, base: last });
        }
    }

    /// Records a block. If the block replaces a segment's base entry, the block's first entry
    /// becomes the segment's new base. An earlier entry cannot be the base, because recovery from
    /// that segment would not know its term.
    pub(crate) fn on_block(&mut self, first: Index, term: Term) {
        for start in self.starts.iter_mut().rev() {
            if start.base.index < first {
                break;
            }
            start.base = EntryId::new(term, first);
        }
    }

    /// Records a reset, which sets the base of every existing segment.
    pub(crate) fn on_reset(&mut self, base: EntryId) {
        for start in &mut self.starts {
            start.base = base;
        }
    }

    /// Drops as many leading segments as possible, but keeps segment number `written` and all
    /// entries after `through`. Returns the new base, or `None` if no segment can be dropped.
    pub(crate) fn compact(&mut self, through: Index, written: u32) -> Option<EntryId> {
        let may_begin = |start: &Start| start.number <= written && start.base.index <= through;
        let count = self.starts.partition_point(may_begin);
        let start = self.starts.drain(..count).next_back()?;
        self.first = start.number;
        Some(start.base)
    }
}

/// The removal of compacted segments, oldest first.
///
/// Each removal is durable before the next one starts, so a crash never leaves a gap. Removals by
/// an earlier process are durable too, because opening the log syncs the directory.
#[derive(Debug)]
pub(crate) struct Removal {
    /// The oldest segment on disk.
    oldest: u32,
}

impl Removal {
    pub(crate) const fn new(oldest: u32) -> Self {
        Self { oldest }
    }

    pub(crate) const fn oldest(&self) -> u32 {
        self.oldest
    }

    /// Removes the segments before `first`, and returns true if any was removed. Stops at a segment
    /// that cannot be removed, which the next call retries. Fails only if a sync fails.
    pub(crate) fn run<D: Disk>(&mut self, disk: &D, first: u32) -> io::Result<bool> {
        let before = self.oldest;
        while self.oldest < first {
            match disk.remove(&segment_name(self.oldest)) {
                Ok(()) => {}
                // Treat a missing file as removed. An earlier attempt may have removed it despite
                // reporting an error.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(_) => break,
            }

            disk.sync_dir()?;
            self.oldest += 1;
        }

        Ok(self.oldest > before)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A segment number after all segments of these tests, so that all of them are durable.
    const ALL_WRITTEN: u32 = 9;

    fn id(term: u64, index: u64) -> EntryId {
        EntryId::new(Term::new(term), Index::new(index))
    }

    #[test]
    fn compaction_drops_as_many_segments_as_possible() {
        // Segment 2 has no entries, so segments 2 and 3 both start after entry 10.
        let mut segments = Segments::new(1);
        segments.begin(1, EntryId::ZERO);
        segments.begin(2, id(1, 10));
        segments.begin(3, id(1, 10));
        segments.begin(4, id(2, 20));

        let base = segments.compact(Index::new(9), ALL_WRITTEN);
        assert_eq!(base, None, "entry 10 needs segment 1");

        let base = segments.compact(Index::new(10), 2);
        assert_eq!(base, Some(id(1, 10)));
        assert_eq!(segments.first(), 2, "segment 3 is not written yet");

        let base = segments.compact(Index::new(19), ALL_WRITTEN);
        assert_eq!(base, Some(id(1, 10)));
        assert_eq!(segments.first(), 3);

        let base = segments.compact(Index::new(19), ALL_WRITTEN);
        assert_eq!(base, None, "entry 20 needs segment 3");

        let base = segments.compact(Index::new(99), ALL_WRITTEN);
        assert_eq!(base, Some(id(2, 20)));
        assert_eq!(segments.first(), 4);
    }

    #[test]
    fn a_block_that_replaces_a_base_provides_the_new_base() {
        let mut segments = Segments::new(1);
        segments.begin(2, id(1, 5));
        segments.begin(3, id(1, 10));
        segments.begin(4, id(1, 20));

        // The second block replaces entries 8 and later, so they are now all in segment 4.
        segments.on_block(Index::new(21), Term::new(2));
        segments.on_block(Index::new(8), Term::new(2));

        let base = segments.compact(Index::new(7), ALL_WRITTEN);
        assert_eq!(base, Some(id(1, 5)));
        assert_eq!(segments.first(), 2);

        let base = segments.compact(Index::new(8), ALL_WRITTEN);
        assert_eq!(base, Some(id(2, 8)));
        assert_eq!(segments.first(), 4);
    }

    #[test]
    fn a_reset_sets_the_base_of_all_earlier_segments() {
        let mut segments = Segments::new(1);
        segments.begin(2, id(1, 10));
        segments.begin(3, id(1, 20));

        segments.on_reset(id(2, 15));
        segments.on_block(Index::new(16), Term::new(2));
        segments.begin(4, id(2, 18));

        let base = segments.compact(Index::new(14), ALL_WRITTEN);
        assert_eq!(base, None);

        let base = segments.compact(Index::new(17), ALL_WRITTEN);
        assert_eq!(base, Some(id(2, 15)));
        assert_eq!(segments.first(), 3);
    }
}
