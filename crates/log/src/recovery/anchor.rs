//! Recovery past damage, if a snapshot covers the damaged entries.
//!
//! The *anchor* is the last block that begins at or before the first entry after the snapshot. It
//! replaces all earlier copies of its entries, so no earlier record matters, except for the term
//! and the vote. Recovery can therefore begin at the anchor. Damage after it is still an error.
//!
//! **Invariant.** Nothing is repaired or moved. The damaged segment stays until it is compacted,
//! and each start until then finds an anchor again. A crash therefore cannot make things worse.

use quorate_raft::{EntryId, Index, Term};

use super::scan::{Header, scan};
use super::{Recovery, Window, open_segment};
use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::{IdentityFile, RecordHeader, RecordKind, Salt};
use crate::options::Identity;
use crate::segments::index::Records;
use crate::segments::writer::PAGE_BYTES;

/// The result of a scan for all valid record headers. The scan skips damaged bytes.
#[derive(Debug)]
pub(super) struct Survey {
    /// The last entry of the snapshot.
    covered: EntryId,
    /// The latest block that qualifies as the anchor.
    anchor: Option<Anchor>,
    /// The highest term so far.
    term: Term,
    /// The highest incarnation found so far. Later records with a lower incarnation are left over
    /// from a torn write.
    incarnation: u32,
    /// The last segment whose final marker was found. Any record after that marker is left over
    /// from a torn write.
    finished_segment: Option<u32>,
}

/// The block at which recovery begins.
#[derive(Clone, Copy, Debug)]
struct Anchor {
    header: RecordHeader,
    /// The highest term that was seen up to this block.
    term: Term,
}

impl Survey {
    /// Finds the anchor for a snapshot that ends at `covered`. If the true anchor is unreadable,
    /// the scan chooses an earlier block. No entry is lost silently: recovery reads on from that
    /// block, and fails if the unreadable part fails again.
    pub(super) fn run<D: Disk>(
        disk: &D,
        identity: Identity,
        salt: Salt,
        segments: &[u32],
        covered: EntryId,
    ) -> Result<Self, OpenError> {
        let mut survey = Self {
            covered,
            anchor: None,
            term: Term::ZERO,
            incarnation: 0,
            finished_segment: None,
        };
        scan(disk, IdentityFile { identity, salt }, segments, PAGE_BYTES, |header| match header {
            // Take the term from segment headers too. The record that set it may be damaged.
            Header::Segment(header) => survey.term = survey.term.max(header.hard_state.term),
            Header::Record(header) => survey.on_record(header),
        })?;
        Ok(survey)
    }

    fn on_record(&mut self, header: RecordHeader) {
        let segment = Some(header.position.segment());
        if header.incarnation < self.incarnation || segment == self.finished_segment {
            return;
        }

        // Ignore the incarnation of a final marker. Each start rewrites that marker with a newer
        // incarnation, which would make the records of the next segment look stale.
        if header.is_final_marker() {
            self.finished_segment = segment;
            return;
        }

        self.incarnation = header.incarnation;
        self.term = self.term.max(Term::new(header.term));

        let has_entries = header.kind == RecordKind::Block && 0 < header.first && 0 < header.count;
        if has_entries && Index::new(header.first) <= self.covered.index.next() {
            self.anchor = Some(Anchor { header, term: self.term });
        }
    }
}

/// The result of [`Recovery::read_from_anchor`].
#[derive(Clone, Copy, Debug)]
pub(super) enum AnchorRead {
    /// The log was read from the anchor to its end.
    Complete,
    /// The survey found no anchor, so nothing has changed.
    NoAnchor,
}

impl Recovery {
    /// Continues at the anchor, and reads the rest of the log.
    pub(super) fn read_from_anchor<D: Disk>(
        &mut self,
        disk: &D,
        identity: Identity,
        segments: &[u32],
        survey: &Survey,
    ) -> Result<AnchorRead, OpenError> {
        let Some(anchor) = survey.anchor else { return Ok(AnchorRead::NoAnchor) };
        self.skip_to(anchor, survey.covered);

        // The header of the anchor's segment may be damaged, so only its records are read.
        let file = open_segment(disk, self.tail.segment())?;
        let reason = self.read_records(disk, &mut Window::new(&file))?;
        self.ends.push(self.tail.offset());

        self.read_segments(disk, identity, segments, reason)?;
        Ok(AnchorRead::Complete)
    }

    /// Moves the tail to the anchor, without reading the records before it.
    fn skip_to(&mut self, anchor: Anchor, covered: EntryId) {
        let Anchor { header, term } = anchor;
        let first_segment = self.records.first_segment();

        // Continue after the anchor if the snapshot covers all its entries, because the anchor's
        // own body may be damaged. Otherwise continue at the anchor, whose later entries are
        // needed.
        let last = last_of(&header);
        if last.index <= covered.index {
            self.records = Records::new(first_segment, last);
            self.tail = header.position.plus(header.bytes());
        } else {
            self.records = Records::new(first_segment, covered);
            self.tail = header.position;
        }

        // Register the skipped segments as part of the log, with an unknown end of 0, so that a
        // compaction removes them.
        for skipped in first_segment..header.position.segment() {
            self.records.begin_segment(skipped + 1);
            self.ends.push(0);
        }

        // Set the fields that the skipped records would have set. Later records are checked against
        // them.
        self.incarnation = header.incarnation;
        self.synced = self.synced.max(header.synced);
        self.hard_state.term = term;
        self.has_skipped = true;
    }
}

/// Returns the last entry of a block, whose first index and count are not zero.
fn last_of(block: &RecordHeader) -> EntryId {
    let index = block.first.saturating_add(u64::from(block.count) - 1);
    EntryId::new(Term::new(block.term), Index::new(index))
}
