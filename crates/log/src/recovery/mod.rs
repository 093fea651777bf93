//! Recovery: reading the whole log, and distinguishing a torn write from damage.
//!
//! The log ends at the first position that does not hold the expected record. If later data proves
//! that this position was durable, the log is damaged and does not open. Otherwise a crash
//! interrupted a write there, and the rest of that write is dropped. `docs/internals/log-format.md`
//! has the full decision table.

mod anchor;
pub(crate) mod contents;
pub(crate) mod open;
pub(crate) mod quarantine;
pub(crate) mod salvage;
mod scan;

use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use quorate_raft::{EntryId, HardState, Index, NUMBER_MAX, Term};

use crate::block::{Block, EntryKind, Malformed};
use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, OpenError};
use crate::format::{
    ALIGNMENT, Position, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEAL_FILE,
    SEGMENT_HEADER_BYTES, Salt, SegmentHeader, VERSION, field, narrow, segment_name, wide,
};
use crate::options::Identity;
use crate::recovery::open::{Note, io_error};
use crate::segments::index::{Record, Records};

/// The state rebuilt from the records that have been read.
#[derive(Debug)]
struct Recovery {
    salt: Salt,
    records: Records,
    hard_state: HardState,
    memberships: Vec<(Index, Bytes)>,
    notes: Vec<Note>,
    /// The end of the log.
    tail: Position,
    /// The position up to which the log is proven to have been durable.
    synced: Position,
    /// The incarnation of the latest `Opened` record.
    incarnation: u32,
    /// The incarnation of the latest segment header. Records of earlier incarnations are stale.
    incarnation_min: u32,
    /// The end offset of each segment that has been read, or 0 for one that was skipped.
    ends: Vec<u64>,
    /// True if records were skipped, so that `hard_state` may lack a vote or a later term.
    has_skipped: bool,
}

/// The reason why reading a segment stopped.
enum EndReason {
    /// The next record is missing or invalid.
    End(FormatError),
    /// A marker was found. It ends the segment's records, because the next record would have
    /// overwritten it.
    Marker,
    /// The file ends within the next record, although a greater length was durable. A crash cannot
    /// shorten a file like that, so this is damage.
    Cut,
}

impl EndReason {
    /// Returns true if nothing indicates that a further record was begun.
    fn is_clean(&self) -> bool {
        matches!(self, Self::Marker | Self::End(FormatError::Blank | FormatError::Stale))
    }
}

/// The relation of a segment to the log before it.
enum NextSegment {
    /// The log continues in the segment, which has this header.
    Continues(SegmentHeader),
    /// The log ends before the segment, for this reason.
    Detached(FormatError),
}

/// The location that recovery reports if the log does not end cleanly.
struct Suspect {
    position: Position,
    what: FormatError,
}

/// The result of scanning past the tail of the log.
#[derive(Default)]
struct TailEvidence {
    /// True if a header proves that data past the tail was once durable.
    was_durable: bool,
    /// True if records of the latest incarnation were found.
    has_records: bool,
}

impl Recovery {
    /// Reads a log whose segments have these numbers.
    fn run<D: Disk>(
        disk: &D,
        identity: Identity,
        salt: Salt,
        segments: &[u32],
    ) -> Result<Self, OpenError> {
        let mut recovery = Self::begin(disk, salt, segments)?;
        recovery.read_segments(disk, identity, segments, EndReason::End(FormatError::Missing))?;
        Ok(recovery)
    }

    /// Returns the state before the first segment.
    fn begin<D: Disk>(disk: &D, salt: Salt, segments: &[u32]) -> Result<Self, OpenError> {
        let first = segments.iter().copied().filter(|&number| number > 0).min().unwrap_or(1);
        if let Some(&number) = segments.iter().find(|&&number| SEGMENT_NUMBER_MAX < number) {
            return Err(damaged(disk, Position::new(number, 0), FormatError::OutOfRange));
        }

        let mut recovery = Self::new(first, salt);
        recovery.synced = recovery.synced.max(read_seal(disk, salt)?);
        Ok(recovery)
    }

    /// Reads the remaining segments. `reason` is the end of the last segment that was read.
    fn read_segments<D: Disk>(
        &mut self,
        disk: &D,
        identity: Identity,
        segments: &[u32],
        mut reason: EndReason,
    ) -> Result<(), OpenError> {
        let mut next_error = FormatError::Missing;

        // Start at the first segment that has no entry in `ends`. If recovery began at an anchor
        // (see `anchor.rs`), the segments up to the anchor's are already done.
        let unread = (self.records.first_segment()..=u32::MAX).skip(self.ends.len());
        for number in unread.take_while(|number| segments.contains(number)) {
            let file = open_segment(disk, number)?;
            let mut window = Window::new(&file);
            match self.read_header(disk, identity, number, &mut window)? {
                NextSegment::Continues(header) => self.enter_segment(disk, &header)?,
                NextSegment::Detached(what) => {
                    next_error = what;
                    break;
                }
            }

            reason = self.read_records(disk, &mut window)?;
            self.ends.push(self.tail.offset());
        }

        // If no segment was read, report the error of the first segment's header as the reason.
        if self.ends.is_empty() {
            reason = EndReason::End(next_error);
        }

        self.check_numbers(disk)?;
        self.classify_end(disk, identity, segments, &reason, next_error)
    }

    /// Rejects numbers that no member writes, and that would overflow later.
    fn check_numbers<D: Disk>(&self, disk: &D) -> Result<(), OpenError> {
        let base = self.records.base();
        let is_valid = self.records.last().index.value() <= NUMBER_MAX
            && (base.index == Index::ZERO) == (base.term == Term::ZERO)
            && self.latest_incarnation() < u32::MAX;
        if is_valid { Ok(()) } else { Err(damaged(disk, self.tail, FormatError::OutOfRange)) }
    }

    fn new(first: u32, salt: Salt) -> Self {
        Self {
            salt,
            records: Records::new(first, EntryId::ZERO),
            hard_state: HardState::default(),
            memberships: Vec::new(),
            notes: Vec::new(),
            tail: Position::new(first, 0),
            synced: Position::new(first, 0),
            incarnation: 0,
            incarnation_min: 0,
            ends: Vec::new(),
            has_skipped: false,
        }
    }

    /// Returns the highest incarnation of the records and segment headers that were read.
    fn latest_incarnation(&self) -> u32 {
        self.incarnation.max(self.incarnation_min)
    }

    fn next_incarnation(&self) -> u32 {
        self.latest_incarnation().checked_add(1).expect("fewer than 2^32 incarnations")
    }

    /// Rewrites and syncs the records that are not proven durable. If a sync failed in an earlier
    /// process, the page cache may hold data that the disk lacks. The kernel flushes that data only
    /// if it is written again.
    fn rewrite_tail<D: Disk>(&self, disk: &D) -> Result<(), OpenError> {
        if self.synced == self.tail {
            return Ok(());
        }

        for (number, &end) in (self.records.first_segment()..).zip(&self.ends) {
            let start = match number.cmp(&self.synced.segment()) {
                std::cmp::Ordering::Less => continue,
                std::cmp::Ordering::Equal => self.synced.offset(),
                std::cmp::Ordering::Greater => 0,
            };
            if start >= end {
                continue;
            }

            let name = segment_name(number);
            let file = open_segment(disk, number)?;
            let mut bytes = vec![0; narrow(end - start)];
            file.read_at(&mut bytes, start).map_err(io_error(disk, &name))?;
            file.write_at(&bytes, start).map_err(io_error(disk, &name))?;
            file.sync_data().map_err(io_error(disk, &name))?;
        }

        disk.sync_dir().map_err(io_error(disk, ""))
    }

    /// Persists the marker that ends the segment before the last one. An earlier process may have
    /// stopped before that step, and nothing else would reveal a later loss of the last segment.
    fn mark_finished_segment<D: Disk>(&self, disk: &D) -> Result<(), OpenError> {
        // Do nothing if there is no previous segment, or if recovery skipped it. The end of a
        // skipped segment is recorded as 0, and a marker at that offset would destroy the segment's
        // header.
        let [.., end @ 1..=u64::MAX, _] = self.ends[..] else { return Ok(()) };
        let position = Position::new(self.tail.segment() - 1, 0).plus(end);
        let blank = RecordHeader::blank(RecordKind::Marker, self.next_incarnation() - 1, self.salt);
        let marker = RecordHeader { position, synced: self.tail, ..blank };

        let name = segment_name(position.segment());
        let file = open_segment(disk, position.segment())?;
        let written = file.write_at(&marker.encode(), end).and_then(|()| file.sync_data());
        written.map_err(io_error(disk, &name))
    }

    /// Reads a segment's header, and decides whether the log continues in that segment.
    fn read_header<D: Disk>(
        &mut self,
        disk: &D,
        identity: Identity,
        number: u32,
        window: &mut Window<'_, D::File>,
    ) -> Result<NextSegment, OpenError> {
        let name = segment_name(number);
        let bytes = window.bytes(0, SEGMENT_HEADER_BYTES).map_err(unreadable(disk, &name))?;
        let header = match SegmentHeader::decode(bytes, number) {
            Ok(header) => header,
            // Fail for a segment of another version. If it counted as a torn write, it would be
            // overwritten.
            Err(FormatError::Version(found)) => {
                return Err(OpenError::of_version(disk.path_of(&name), found, VERSION));
            }
            // End the log before a segment without a valid header. An invalid header does not prove
            // damage: the segment may be merely preallocated, or a crash may have torn its first
            // write.
            Err(what) => return Ok(NextSegment::Detached(what)),
        };
        check_owner(disk, &header, identity)?;

        // If this is the first segment of a compacted log, take the base and the hard state from
        // its header. The records that set these values were in the removed segments.
        if self.ends.is_empty() && number > 1 {
            self.adopt_base(&header);
        }

        // End the log before a segment of an earlier incarnation. A previous recovery has dropped
        // that segment, and its records must not return.
        if header.incarnation < self.latest_incarnation() {
            return Ok(NextSegment::Detached(FormatError::Stale));
        }

        // End the log unless the segment continues exactly at the tail. A crash may keep this
        // header but lose records before it, which would leave a gap.
        if header.previous_end != self.tail {
            return Ok(NextSegment::Detached(FormatError::OutOfOrder));
        }

        Ok(NextSegment::Continues(header))
    }

    /// Moves the tail into the next segment. Fails if its header contradicts the earlier records.
    fn enter_segment<D: Disk>(
        &mut self,
        disk: &D,
        header: &SegmentHeader,
    ) -> Result<(), OpenError> {
        // If recovery has skipped damaged records, take the hard state from this header, because
        // the skipped records may have held a vote or a later term. Do not take a lower term: terms
        // never decrease, so the check below must report that header as damaged.
        if self.has_skipped && self.hard_state.term <= header.hard_state.term {
            self.hard_state = header.hard_state;
        }
        self.has_skipped = false;

        // Check that the header agrees with the records before it. Once the earlier segments are
        // compacted, only this header remains of them. If it disagreed, a later recovery would find
        // a different base or vote.
        let start = Position::new(header.number, 0);
        let is_consistent = header.last == self.records.last()
            && header.hard_state == self.hard_state
            && header.synced <= start;
        if !is_consistent {
            return Err(damaged(disk, start, FormatError::OutOfOrder));
        }

        self.incarnation_min = header.incarnation;
        self.synced = self.synced.max(header.synced);
        self.tail = Position::new(header.number, field(SEGMENT_HEADER_BYTES));
        self.records.begin_segment(header.number);
        Ok(())
    }

    /// Adopts the base and hard state from the first segment of a compacted log. Does nothing
    /// unless the header's `previous_end` points into the preceding segment, past that segment's
    /// header.
    fn adopt_base(&mut self, header: &SegmentHeader) {
        let end = header.previous_end;
        let has_header = end.offset() >= wide(SEGMENT_HEADER_BYTES);
        if has_header && u64::from(end.segment()) + 1 == u64::from(header.number) {
            self.tail = end;
            self.records = Records::new(header.number, header.last);
            self.hard_state = header.hard_state;
        }
    }

    /// Reads the records of the segment that contains the tail.
    fn read_records<D: Disk>(
        &mut self,
        disk: &D,
        window: &mut Window<'_, D::File>,
    ) -> Result<EndReason, OpenError> {
        let name = segment_name(self.tail.segment());
        let file_bytes = window.file.length().map_err(io_error(disk, &name))?;
        let mut has_shrunk = false;

        loop {
            let offset = self.tail.offset();
            let bytes =
                window.bytes(offset, RECORD_HEADER_BYTES).map_err(unreadable(disk, &name))?;
            let header = match RecordHeader::decode(bytes, self.tail, self.salt) {
                Ok(header) => header,
                // Fail for an intact record of an unknown kind. A later version wrote it, and
                // ending the log here would drop it.
                Err(what @ FormatError::Kind) => return Err(self.record_error(disk, what)),
                Err(_) if has_shrunk && bytes.len() < RECORD_HEADER_BYTES => {
                    return Ok(EndReason::Cut);
                }
                Err(what) => return Ok(EndReason::End(what)),
            };

            // End the log at a record of an earlier incarnation. It is left over from a dropped
            // write, and the newer records happen to end exactly where it begins.
            if self.is_stale(&header) {
                return Ok(EndReason::End(FormatError::Stale));
            }

            has_shrunk = file_bytes < u64::from(header.length_synced);
            if has_shrunk && file_bytes < offset + header.bytes() {
                return Ok(EndReason::Cut);
            }

            // Verify the body too. Sectors reach the disk in any order, so a valid header may have
            // a torn body.
            let length = RECORD_HEADER_BYTES + narrow(u64::from(header.body_bytes));
            let record = window.bytes(offset, length).map_err(unreadable(disk, &name))?;
            let body = record.get(RECORD_HEADER_BYTES..).unwrap_or_default();
            if record.len() < length || crc32c::crc32c(body) != header.body_crc {
                return Ok(EndReason::End(FormatError::Checksum));
            }

            self.apply_record(&header, body).map_err(|what| self.record_error(disk, what))?;
            self.synced = self.synced.max(header.synced);

            // Stop at a marker without moving the tail past it, because the next record must
            // overwrite it.
            if header.kind == RecordKind::Marker {
                return Ok(EndReason::Marker);
            }
            self.tail = self.tail.plus(header.bytes());
        }
    }

    /// Returns the error for a record at the tail that has valid checksums but is unacceptable.
    fn record_error<D: Disk>(&self, disk: &D, what: FormatError) -> OpenError {
        // Report an unknown kind as another version, and not as damage. Otherwise a downgrade could
        // quarantine an intact log.
        if what == FormatError::Kind {
            let file = disk.path_of(&segment_name(self.tail.segment()));
            return OpenError::Incompatible { file, offset: self.tail.offset(), what };
        }

        damaged(disk, self.tail, what)
    }

    /// Returns true if a record is left over from an earlier incarnation.
    fn is_stale(&self, header: &RecordHeader) -> bool {
        let is_repeated =
            header.kind == RecordKind::Opened && header.incarnation <= self.incarnation;
        header.incarnation < self.latest_incarnation() || is_repeated
    }

    /// Applies a record with valid checksums. Fails if the record contradicts the earlier ones.
    fn apply_record(&mut self, header: &RecordHeader, body: &[u8]) -> Result<(), FormatError> {
        // Accept a marker without any check. The marker of a finished segment is written after the
        // next segment, perhaps by a later incarnation, so it would fail the checks below.
        if header.kind == RecordKind::Marker {
            return Ok(());
        }

        // Reject a record that claims that the log was already durable past its own position.
        if header.synced > header.position {
            return Err(FormatError::OutOfOrder);
        }

        if header.kind == RecordKind::Opened {
            self.incarnation = header.incarnation;
            return Ok(());
        }

        if self.incarnation == 0 && self.records.first_segment() > 1 {
            // Take the incarnation from the segment's header, because a compaction has removed the
            // `Opened` record.
            self.incarnation = self.incarnation_min;
        }

        // Reject a record whose incarnation was never opened. Each incarnation begins with a
        // durable `Opened` record, so that record must have been lost.
        if header.incarnation != self.incarnation {
            return Err(FormatError::OutOfOrder);
        }

        match header.kind {
            RecordKind::HardState => self.apply_hard_state(header.hard_state(body)?),
            RecordKind::Block => self.apply_block(header, body),
            RecordKind::Base => self.apply_base(header),
            RecordKind::Opened | RecordKind::Marker | RecordKind::Padding => Ok(()),
        }
    }

    fn apply_hard_state(&mut self, state: HardState) -> Result<(), FormatError> {
        // Reject a decreasing term. A member that returned to an earlier term could vote twice in
        // it.
        if state.term < self.hard_state.term {
            return Err(FormatError::OutOfOrder);
        }

        self.hard_state = state;
        Ok(())
    }

    /// Adds a block, which replaces all entries at or after its first index.
    fn apply_block(&mut self, header: &RecordHeader, body: &[u8]) -> Result<(), FormatError> {
        let first = Index::new(header.first);
        let term = Term::new(header.term);

        // Parse all entries, and collect the memberships. Later reads verify only the checksum, so
        // a malformed entry must be rejected here.
        let mut memberships = Vec::new();
        let walked = Block::walk(first, header.count, body, |index, kind, body| {
            if kind == EntryKind::Membership {
                memberships.push((index, body));
            }
        });
        match walked {
            Ok(()) => {}
            Err(Malformed::UnknownKind { .. }) => return Err(FormatError::Kind),
            Err(_) => return Err(FormatError::Entries),
        }

        let record = Record::of(header);
        if self.records.accepts(first, term) {
            self.records.push(record);
        } else if self.records.may_replace_base(first) {
            // The block replaces the base entry. A new leader overwrote that entry after the header
            // of the first segment had recorded it.
            self.records.push_over_base(record);
        } else {
            return Err(FormatError::OutOfOrder);
        }

        // Drop the memberships that this block replaces, and add its own. Omit those up to the
        // base, because the snapshot holds them.
        self.memberships.retain(|&(index, _)| index < first);
        for (index, body) in memberships {
            if index > self.records.base().index {
                self.memberships.push((index, Bytes::copy_from_slice(body)));
            }
        }

        Ok(())
    }

    fn apply_base(&mut self, header: &RecordHeader) -> Result<(), FormatError> {
        // Reject a reset to index 0. A reset follows a snapshot, which covers at least one entry.
        if header.first == 0 {
            return Err(FormatError::OutOfOrder);
        }

        let base = EntryId::new(Term::new(header.term), Index::new(header.first));
        self.records.reset(base, header.position);
        self.memberships.clear();
        Ok(())
    }

    /// Decides whether the log ends cleanly, with a torn write, or with damage. `next_error` is the
    /// reason why the log does not continue in the next segment.
    fn classify_end<D: Disk>(
        &mut self,
        disk: &D,
        identity: Identity,
        segments: &[u32],
        reason: &EndReason,
        next_error: FormatError,
    ) -> Result<(), OpenError> {
        let Suspect { position, what } = self.suspect(segments, reason, next_error);
        let evidence = self.scan_past_tail(disk, identity, segments)?;

        // Fail if anything proves that the log was once longer. The lost records were durable and
        // may have been acknowledged, so they must never be dropped silently.
        if evidence.was_durable || self.synced > self.tail || matches!(reason, EndReason::Cut) {
            return Err(damaged(disk, position, what));
        }

        // A new log persists its `Opened` record before its identity file. A log without any
        // incarnation is therefore damaged.
        if self.incarnation == 0 {
            return Err(damaged(disk, position, what));
        }

        // Report a torn write if the log ends with invalid bytes, or if records follow its end. A
        // write that lost only its first sectors leaves an end that looks clean.
        if !reason.is_clean() || evidence.has_records {
            let file = disk.path_of(&segment_name(position.segment()));
            self.notes.push(Note::TornTail { file, offset: position.offset(), what });
        }

        Ok(())
    }

    /// Returns the more likely location of damage: the tail, or the next segment's header.
    fn suspect(&self, segments: &[u32], reason: &EndReason, next_error: FormatError) -> Suspect {
        // Blame the next segment's header only if the tail looks clean and that header is corrupt.
        // A blank or stale header is normal. An out-of-order header is intact, and indicates that
        // records are missing at the tail.
        let next = self.tail.segment() + 1;
        let is_header_plausible =
            matches!(next_error, FormatError::Blank | FormatError::Stale | FormatError::OutOfOrder);
        if reason.is_clean() && segments.contains(&next) && !is_header_plausible {
            return Suspect { position: Position::new(next, 0), what: next_error };
        }

        let what = match *reason {
            EndReason::End(what) => what,
            EndReason::Marker => next_error,
            EndReason::Cut => FormatError::Blank,
        };
        Suspect { position: self.tail, what }
    }

    /// Scans everything past the tail for valid headers. Such a header may prove that the durable
    /// log once extended past the tail.
    fn scan_past_tail<D: Disk>(
        &self,
        disk: &D,
        identity: Identity,
        segments: &[u32],
    ) -> Result<TailEvidence, OpenError> {
        let mut evidence = TailEvidence::default();
        for &number in segments.iter().filter(|&&number| number >= self.tail.segment()) {
            let name = segment_name(number);
            let file = open_segment(disk, number)?;
            let mut window = Window::new(&file);

            // Examine the header of each later segment. If the segment has lost its records, the
            // header may be the only evidence.
            let is_tail = number == self.tail.segment();
            if !is_tail {
                let bytes =
                    window.bytes(0, SEGMENT_HEADER_BYTES).map_err(unreadable(disk, &name))?;
                if let Ok(header) = SegmentHeader::decode(bytes, number)
                    && header.identity == identity
                {
                    evidence.was_durable |= header.synced > self.tail;
                    evidence.has_records |= header.incarnation >= self.incarnation;
                }
            }

            let start = if is_tail { self.tail.offset() } else { 0 };
            let visit = |header| self.examine_past_tail(&header, &mut evidence);
            let scanned = for_each_header(&mut window, number, start, self.salt, visit);
            scanned.map_err(unreadable(disk, &name))?;

            if evidence.was_durable {
                break;
            }
        }

        Ok(evidence)
    }

    /// Adds a record past the tail to the evidence. Breaks once damage is proven.
    fn examine_past_tail(
        &self,
        header: &RecordHeader,
        evidence: &mut TailEvidence,
    ) -> ControlFlow<()> {
        // Note records that a torn write has left. Markers and records of earlier incarnations are
        // ignored, because they also follow the end of a healthy log.
        if header.kind != RecordKind::Marker && header.incarnation >= self.incarnation {
            evidence.has_records = true;
        }

        // A record proves damage if the log was durable past the tail when it was written. The
        // records of a torn write cannot give that proof, because their `synced` is the position at
        // which that write started.
        evidence.was_durable |= header.synced > self.tail;
        if evidence.was_durable { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }
}

/// Returns the durable end of the log at the last clean shutdown, or zero if it is unknown.
fn read_seal<D: Disk>(disk: &D, salt: Salt) -> Result<Position, OpenError> {
    let file = match disk.open(SEAL_FILE) {
        Ok(file) => file,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Position::ZERO),
        Err(error) => return Err(io_error(disk, SEAL_FILE)(error)),
    };

    // A torn or unreadable seal is ignored, because recovery also works without it. The seal only
    // helps to detect a lost tail.
    let mut bytes = [0; RECORD_HEADER_BYTES];
    let read = file.read_at(&mut bytes, 0).unwrap_or(0);
    let seal = RecordHeader::decode(&bytes[..read], Position::ZERO, salt);
    Ok(seal.map_or(Position::ZERO, |seal| seal.synced))
}

/// Rejects a segment of another member, cluster or data directory. Its votes and entries must not
/// be taken for this member's.
fn check_owner<D: Disk>(
    disk: &D,
    header: &SegmentHeader,
    expected: Identity,
) -> Result<(), OpenError> {
    if header.identity != expected {
        let file = disk.path_of(&segment_name(header.number));
        return Err(OpenError::Foreign { file, found: header.identity, expected });
    }
    Ok(())
}

fn damaged<D: Disk>(disk: &D, position: Position, what: FormatError) -> OpenError {
    let file = disk.path_of(&segment_name(position.segment()));
    OpenError::Damaged { file, offset: position.offset(), what }
}

/// Returns a function that converts the error from a read of the segment `name`.
fn unreadable<D: Disk>(disk: &D, name: &str) -> impl FnOnce(io::Error) -> OpenError {
    move |error| OpenError::Unreadable { file: disk.path_of(name), error }
}

fn open_segment<D: Disk>(disk: &D, number: u32) -> Result<D::File, OpenError> {
    let name = segment_name(number);
    disk.open(&name).map_err(io_error(disk, &name))
}

/// Calls `visit` for each valid record header at or after `start`, skipping any bytes in between.
/// Stops when `visit` breaks.
fn for_each_header<F: DiskFile>(
    window: &mut Window<'_, F>,
    number: u32,
    start: u64,
    salt: Salt,
    mut visit: impl FnMut(RecordHeader) -> ControlFlow<()>,
) -> io::Result<()> {
    for_each_candidate(window, number, start, |header| {
        if header.salt == salt { visit(header) } else { ControlFlow::Continue(()) }
    })
}

/// Works like [`for_each_header`], but accepts any salt. A candidate may therefore be damaged, or
/// forged by a client.
fn for_each_candidate<F: DiskFile>(
    window: &mut Window<'_, F>,
    number: u32,
    start: u64,
    mut visit: impl FnMut(RecordHeader) -> ControlFlow<()>,
) -> io::Result<()> {
    // Scan at most 4 GiB. A position has only 32 bits for its offset, which a longer file would
    // overflow.
    let end = window.file.length()?.min(u64::from(u32::MAX));

    let mut offset = start;
    while offset + wide(RECORD_HEADER_BYTES) <= end {
        let bytes = window.bytes(offset, WINDOW_BYTES)?;
        if bytes.len() < RECORD_HEADER_BYTES {
            // Stop if the file is shorter than it claimed. Repeating the read would never make
            // progress.
            break;
        }

        // Skip zeros in one step. Each start scans the preallocated space, and testing its millions
        // of offsets one by one would be slow.
        if is_all_zeros(bytes) {
            offset += wide(bytes.len() - RECORD_HEADER_BYTES + 1).next_multiple_of(ALIGNMENT);
            continue;
        }

        // Damage hides the boundaries of the records, so each aligned offset is a candidate. The
        // next read begins at the first candidate that does not fit into this one.
        for candidate in bytes.windows(RECORD_HEADER_BYTES).step_by(narrow(ALIGNMENT)) {
            if let Some(header) = candidate_at(candidate, number, offset) {
                let flow = visit(header);
                if flow.is_break() {
                    return Ok(());
                }
            }
            offset += ALIGNMENT;
        }
    }

    Ok(())
}

/// Returns true if all bytes are zero. It compares whole slices, which is fast even in a build
/// without optimisation.
fn is_all_zeros(bytes: &[u8]) -> bool {
    static ZEROS: [u8; 4096] = [0; 4096];
    bytes.chunks(ZEROS.len()).all(|chunk| *chunk == ZEROS[..chunk.len()])
}

/// Decodes `bytes` if they are a record header for this offset of segment `number`, with any salt.
#[inline]
fn candidate_at(bytes: &[u8], number: u32, offset: u64) -> Option<RecordHeader> {
    if !RecordHeader::may_begin(bytes) {
        return None;
    }

    let position = Position::new(number, 0).plus(offset);
    RecordHeader::decode(bytes, position, RecordHeader::implied_salt(bytes)).ok()
}

/// A buffer for reading a file sequentially in large pieces, each byte only once.
struct Window<'a, F> {
    file: &'a F,
    /// The file offset of the start of the buffer.
    start: u64,
    buffer: Vec<u8>,
    /// The number of valid bytes in the buffer.
    held: usize,
    /// The size of the pieces in which a failed read is retried. With `None`, a failed read returns
    /// its error.
    piece_bytes: Option<u64>,
}

impl<'a, F: DiskFile> Window<'a, F> {
    const fn new(file: &'a F) -> Self {
        Self { file, start: 0, buffer: Vec::new(), held: 0, piece_bytes: None }
    }

    /// Returns `length` bytes at `offset`, or fewer at the end of the file.
    fn bytes(&mut self, offset: u64, length: usize) -> io::Result<&[u8]> {
        let end = self.start + wide(self.held);
        if offset < self.start || offset + wide(length) > end {
            self.read(offset, length)?;
        }

        let from = narrow(offset - self.start);
        let to = self.held.min(from + length);
        Ok(&self.buffer[from..to])
    }

    /// Refills the buffer from `offset`, reusing the bytes that it already holds.
    fn read(&mut self, offset: u64, length: usize) -> io::Result<()> {
        let end = self.start + wide(self.held);
        let kept = if self.start <= offset && offset < end {
            self.buffer.copy_within(narrow(offset - self.start)..self.held, 0);
            narrow(end - offset)
        } else {
            0
        };

        // Update `start` and `held` first, so that they match the buffer even if the read fails.
        self.start = offset;
        self.held = kept;

        let left = self.file.length()?.saturating_sub(offset);
        let wanted = narrow(wide(length.max(WINDOW_BYTES)).min(left));
        if self.buffer.len() < wanted {
            self.buffer.resize(wanted, 0);
        }
        if kept < wanted {
            let start = offset + wide(kept);
            let rest = &mut self.buffer[kept..wanted];
            self.held += match (self.file.read_at(rest, start), self.piece_bytes) {
                (Err(_), Some(piece_bytes)) => read_pieces(self.file, rest, start, piece_bytes),
                (read, _) => read?,
            };
        }

        Ok(())
    }
}

/// Fills `buffer` in aligned pieces, and returns its length. An unreadable piece is filled with
/// `0xff`. Zeros could match the lost end of a header, and so hide the failure.
fn read_pieces(file: &impl DiskFile, buffer: &mut [u8], start: u64, piece_bytes: u64) -> usize {
    let mut done = 0;
    while done < buffer.len() {
        let offset = start + wide(done);
        let end = buffer.len().min(done + narrow(piece_bytes - offset % piece_bytes));

        let read = file.read_at(&mut buffer[done..end], offset).unwrap_or(0);
        buffer[done + read..end].fill(0xff);
        done = end;
    }
    done
}

/// The size of one read.
const WINDOW_BYTES: usize = 256 << 10;

/// The highest segment number with which a log opens. A log reaches it after 64 PiB of writes.
const SEGMENT_NUMBER_MAX: u32 = 1 << 31;

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;
    use crate::MemDisk;

    /// A file that tracks the number of bytes read.
    #[derive(Debug)]
    struct Counted {
        bytes: Vec<u8>,
        read: AtomicU64,
    }

    impl DiskFile for Counted {
        fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
            let rest = &self.bytes[narrow(offset).min(self.bytes.len())..];
            let count = rest.len().min(buffer.len());
            buffer[..count].copy_from_slice(&rest[..count]);
            self.read.fetch_add(wide(count), Ordering::Relaxed);
            Ok(count)
        }

        fn write_at(&self, _: &[u8], _: u64) -> io::Result<()> {
            unreachable!("a window only reads")
        }

        fn allocate(&self, _: u64) -> io::Result<()> {
            unreachable!("a window only reads")
        }

        fn length(&self) -> io::Result<u64> {
            Ok(wide(self.bytes.len()))
        }

        fn sync_data(&self) -> io::Result<()> {
            unreachable!("a window only reads")
        }
    }

    #[test]
    fn a_window_reads_each_byte_once() {
        const FILE_BYTES: usize = 5 * WINDOW_BYTES + 24;
        let record_sizes =
            [64, 1000, 8 << 10, WINDOW_BYTES - 8, WINDOW_BYTES, 2 * WINDOW_BYTES + 72];

        for record_bytes in record_sizes {
            let bytes: Vec<u8> = (0..=250).cycle().take(FILE_BYTES).collect();
            let file = Counted { bytes, read: AtomicU64::new(0) };
            let mut window = Window::new(&file);

            // Read each header and then the whole record, as recovery does.
            for start in (0..FILE_BYTES).step_by(record_bytes) {
                for length in [RECORD_HEADER_BYTES, record_bytes] {
                    let read = window.bytes(wide(start), length).unwrap();
                    assert_eq!(read, &file.bytes[start..FILE_BYTES.min(start + length)]);
                }
            }
            let bytes_read = file.read.load(Ordering::Relaxed);
            assert_eq!(bytes_read, wide(FILE_BYTES), "records of {record_bytes}");

            let past_end = window.bytes(wide(FILE_BYTES), 1).unwrap();
            assert!(past_end.is_empty());

            let earlier = window.bytes(8, 64).unwrap();
            assert_eq!(earlier, &file.bytes[8..72], "a window can move back");
        }
    }

    #[test]
    fn an_unreadable_sector_costs_no_byte_of_its_neighbours() {
        const SECTOR: usize = MemDisk::SECTOR_BYTES;
        let disk = MemDisk::new();
        disk.set_content("file", vec![1; 3 * SECTOR]);
        disk.break_sector("file", 1);
        let file = disk.open("file").unwrap();
        let expected = [[1; SECTOR], [0xff; SECTOR], [1; SECTOR]].concat();

        for start in [0, 8, SECTOR - 8, SECTOR + 8] {
            let mut buffer = vec![0; expected.len() - start];
            read_pieces(&file, &mut buffer, wide(start), wide(SECTOR));

            assert_eq!(buffer, expected[start..], "from {start}");
        }
    }

    #[test]
    fn only_a_compacted_log_may_lack_its_opened_record() {
        // A log that starts with segment 2 was compacted. The first record is not `Opened`.
        for (first, expected) in [(1, Err(FormatError::OutOfOrder)), (2, Ok(()))] {
            let header = RecordHeader {
                position: Position::new(first, field(SEGMENT_HEADER_BYTES)),
                ..RecordHeader::blank(RecordKind::Padding, 1, Salt(0))
            };

            let mut recovery = Recovery { incarnation_min: 1, ..Recovery::new(first, Salt(0)) };

            let result = recovery.apply_record(&header, &[]);

            assert_eq!(result, expected);
        }
    }
}
