//! Log compaction, and resetting the log after a snapshot is installed.
//!
//! **Invariants.** Only whole segments are removed. [`Log::compact`] selects only segments that the
//! durable log no longer needs, regardless of any pending write. A sync job may therefore remove
//! them even if the job's own write fails.

use quorate_raft::{EntryId, Index};

use crate::disk::Disk;
use crate::format::{RecordHeader, RecordKind};
use crate::log::{Log, Sequence};

impl<D: Disk> Log<D> {
    /// Returns the entry just before the first one, or [`EntryId::ZERO`] if the log starts at index
    /// 1.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.records.base()
    }

    /// Discards entries up to `through`, which a durable snapshot must cover. Only whole segments
    /// are removed, so some of these entries may remain; see [`Self::base`]. Discards nothing if
    /// the log already starts after `through`.
    ///
    /// This call does no I/O: the next sync job removes the files after its own sync. A failed
    /// removal is harmless and is reported by [`Self::has_leftovers`]. To retry it, call this
    /// function again, with the same index or a later one. Also call it after opening the log,
    /// because compacted segments may still exist.
    ///
    /// # Panics
    /// If the entries up to `through` are not all durable in this log.
    pub fn compact(&mut self, through: Index) {
        if through >= self.base().index {
            let position = self.records.position_of(through);
            let is_durable = position.is_some_and(|position| position < self.durable_end);
            assert!(is_durable, "compacted entries must be durable");
            self.records.compact(through, self.durable_end.segment());
        }

        self.is_removal_pending = self.has_leftovers();
    }

    /// Returns true if compacted segments were still on disk after the last successful job.
    #[must_use]
    pub const fn has_leftovers(&self) -> bool {
        self.oldest < self.records.first_segment()
    }

    /// Discards all entries and continues the log after `base`, the last entry of a durable
    /// snapshot. This call does no I/O.
    ///
    /// Resets and appends are persisted in the order of their calls. A reset is visible
    /// immediately, and durable once [`Self::finish_sync`] reports it. Only then may you call
    /// [`Self::compact`] with `base` to free the disk space.
    ///
    /// # Panics
    /// If the index of `base` is zero or is below the current base.
    pub fn reset(&mut self, base: EntryId) -> Sequence {
        assert!(base.index > Index::ZERO, "a snapshot ends with an entry");
        assert!(base.index >= self.base().index, "the snapshot is older than the base");

        self.appended = self.appended.next();
        let header = RecordHeader {
            first: base.index.value(),
            term: base.term.value(),
            ..self.blank_header(RecordKind::Base)
        };
        let position = self.append_header(header);

        self.records.reset(base, position);
        self.cache.clear();
        self.appended
    }
}
