//! Reads what is left of a stopped member's log, without changing it.
//!
//! A first pass finds all valid headers, which prove how much of the log was durable. A second pass
//! follows the records. Within the durable part, it skips damage and continues. Past the durable
//! part, it stops at the first invalid record, as recovery stops at a torn write.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};

use quorate_raft::{EntryId, Index, NUMBER_MAX, Term};

use super::open::{identity, identity_file, io_error, lock};
use super::read_seal;
use super::scan::{Header, last_salt, readable, scan, segment_header};
use crate::block::{Block, Malformed};
use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, OpenError, ReadError, is_of_device};
use crate::format::{
    IdentityFile, Position, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES,
    Salt, SegmentHeader, narrow, segment_name, segment_number, wide,
};
use crate::options::Identity;
use crate::segments::index::{Record, truncate};
use crate::segments::read::ReadJob;
use crate::snapshot::reader::SnapshotFile;

/// The smallest unit in which a device fails.
const SECTOR_BYTES: u64 = 512;

/// The entries of a log that can still be read.
#[derive(Debug)]
pub struct Salvage<D: Disk> {
    disk: D,
    salt: Salt,
    /// The readable records, in ascending order and without overlaps.
    records: Vec<Record>,
    /// The last index that the log is known to have had. It may exceed the readable entries.
    pub last_index: Index,
    /// The file, the offset and the cause of each damaged spot. Some damage loses no entry.
    pub damage: Vec<String>,
    /// True if durable records may follow the last readable entry.
    pub may_lack_end: bool,
    /// The last readable entry before each run of lost records across which the term changes.
    ///
    /// One of the lost records may have come from a new leader, and may have replaced the listed
    /// entry and some entries before it. The log cannot rule this out. With a sole voter there is
    /// no such risk, because its entries are never replaced.
    pub unconfirmed: Vec<Index>,
}

impl<D: Disk> Salvage<D> {
    /// Locks a directory, so that no member starts while the result exists.
    ///
    /// # Errors
    /// Fails if a member is running, or if the disk fails.
    pub fn lock(disk: &D) -> Result<D::Lock, OpenError> {
        lock(disk)
    }

    /// Returns the identity of a directory. If the identity file is unusable, takes the copy in a
    /// segment header. If no such header is intact either, takes the cluster id from a snapshot,
    /// and sets the other ids to 0.
    ///
    /// # Errors
    /// Fails if another version wrote the files, or if all copies are damaged or unreadable.
    pub fn identity(disk: &D) -> Result<Option<Identity>, OpenError> {
        let from_file = identity(disk);
        if !matches!(from_file, Ok(None) | Err(OpenError::Damaged { .. } | OpenError::Io { .. })) {
            return from_file;
        }

        let names = disk.list().map_err(io_error(disk, ""))?;
        if let Some(header) = any_segment_header(disk, &names)? {
            return Ok(Some(header.identity));
        }

        let snapshot = names.iter().rev().find_map(|name| SnapshotFile::open_any(disk, name).ok());
        match snapshot {
            Some(file) => Ok(Some(Identity { cluster: file.cluster(), member: 0, directory: 0 })),
            None => from_file,
        }
    }

    /// Finds all readable entries. Missing first segments look like a compaction.
    ///
    /// # Errors
    /// Fails if a file belongs to another member or version, or if this process may not open it.
    /// Damage and failed reads do not cause an error.
    pub fn open(disk: D, identity: Identity) -> Result<Self, OpenError> {
        let names = disk.list().map_err(io_error(&disk, ""))?;
        let segments: Vec<u32> = names.iter().filter_map(|name| segment_number(name)).collect();
        let salt = find_salt(&disk, &names, &segments)?;

        let mut headers = Vec::new();
        let owner = IdentityFile { identity, salt };
        scan(&disk, owner, &segments, SECTOR_BYTES, |header| headers.push(header))?;
        let seal = match read_seal(&disk, salt) {
            Err(OpenError::Io { error, .. }) if is_of_device(&error) => Position::ZERO,
            seal => seal?,
        };

        let first = segments.iter().copied().filter(|number| 0 < *number).min().unwrap_or(1);
        let mut walk = Walk::new(disk, salt, first, Extent::of(&headers, seal));
        for header in &headers {
            let flow = match header {
                Header::Segment(header) => walk.on_segment(header)?,
                Header::Record(header) => walk.on_record(header)?,
            };
            if flow.is_break() {
                break;
            }
        }
        walk.finish()
    }

    /// Returns the longest runs of readable entries, in ascending order.
    #[must_use]
    pub fn ranges(&self) -> Vec<RangeInclusive<Index>> {
        let runs = self.records.chunk_by(|earlier, later| earlier.next() == later.first);
        runs.map(|run| run[0].first..=run[run.len() - 1].next().previous()).collect()
    }

    /// Returns the term of a readable entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        let record = self.records_from(index).first()?;
        (record.first <= index).then_some(record.term)
    }

    /// Reads all readable entries from `first` on, one record at a time. The iterator skips gaps,
    /// and continues after an error.
    pub fn read(&self, first: Index) -> impl Iterator<Item = Result<Vec<Block>, ReadError>> {
        let records = self.records_from(first).iter();
        records.map(move |record| {
            ReadJob::of_record(self.disk.clone(), self.salt, *record, first).run()
        })
    }

    fn records_from(&self, index: Index) -> &[Record] {
        let at = self.records.partition_point(|record| record.next() <= index);
        &self.records[at..]
    }
}

/// Returns the log's salt from a segment header or the identity file. If all of these are lost,
/// derives the salt from the checksum of the last record header.
fn find_salt<D: Disk>(disk: &D, names: &[String], segments: &[u32]) -> Result<Salt, OpenError> {
    if let Some(header) = any_segment_header(disk, names)? {
        return Ok(header.salt);
    }
    if let Ok(Some(file)) = identity_file(disk) {
        return Ok(file.salt);
    }

    // Fall back to 0 if the log has no record. The salt is then never used.
    Ok(last_salt(disk, segments, SECTOR_BYTES)?.unwrap_or(Salt(0)))
}

/// Returns an intact header of a segment among the files `names`.
fn any_segment_header<D: Disk>(
    disk: &D,
    names: &[String],
) -> Result<Option<SegmentHeader>, OpenError> {
    for name in names {
        let Some(number) = segment_number(name) else { continue };
        let read = read_bytes(disk, Position::new(number, 0), SEGMENT_HEADER_BYTES);
        let Some(bytes) = readable(disk, name, read)? else { continue };
        if let Some(header) = segment_header(disk, number, &bytes)? {
            return Ok(Some(header));
        }
    }
    Ok(None)
}

/// The part of the segments that is proven to belong to the log.
struct Extent {
    /// The position before which the log was durable.
    durable: Position,
    /// The known ends of finished segments. Only the remains of dropped writes follow them.
    ends: BTreeMap<u32, Position>,
}

impl Extent {
    fn of(headers: &[Header], seal: Position) -> Self {
        let synced = headers.iter().map(|header| match header {
            Header::Segment(header) => header.synced,
            Header::Record(header) => header.synced,
        });
        let durable = synced.fold(seal, Position::max);

        let ends = headers.iter().filter_map(|header| match header {
            // Trust a segment's `previous_end` only if its header was durable. Otherwise the header
            // may itself belong to a dropped write.
            Header::Segment(header) => {
                let is_durable = Position::new(header.number, 0) < durable;
                (is_durable && 1 < header.number).then_some(header.previous_end)
            }
            Header::Record(header) => header.is_final_marker().then_some(header.position),
        });
        Self { durable, ends: ends.map(|end| (end.segment(), end)).collect() }
    }

    fn is_past_segment(&self, position: Position) -> bool {
        self.ends.get(&position.segment()).is_some_and(|end| *end <= position)
    }
}

/// The second pass of a salvage, which follows the records in order and collects their entries.
struct Walk<D: Disk> {
    found: Salvage<D>,
    extent: Extent,
    /// The position at which the log continues, unless it is damaged there.
    next: Position,
    /// The latest incarnation. Records of earlier ones are left over from a dropped write.
    incarnation: u32,
    /// The length that the segment of `next` is proven to have had.
    length_synced: u64,
    /// True if records were lost since the last block, reset or segment header.
    has_gap: bool,
    /// The last entry that a compaction or a reset has discarded.
    base: Index,
}

impl<D: Disk> Walk<D> {
    fn new(disk: D, salt: Salt, first_segment: u32, extent: Extent) -> Self {
        let found = Salvage {
            disk,
            salt,
            records: Vec::new(),
            last_index: Index::ZERO,
            damage: Vec::new(),
            may_lack_end: false,
            unconfirmed: Vec::new(),
        };
        Self {
            found,
            extent,
            next: Position::new(first_segment, 0),
            incarnation: 0,
            length_synced: 0,
            has_gap: false,
            base: Index::ZERO,
        }
    }

    fn on_segment(&mut self, header: &SegmentHeader) -> Result<ControlFlow<()>, OpenError> {
        if header.incarnation < self.incarnation || NUMBER_MAX < header.last.index.value() {
            return Ok(ControlFlow::Continue(()));
        }

        let start = Position::new(header.number, 0);
        if self.next != start && self.next != header.previous_end {
            if self.extent.durable < header.previous_end {
                return Ok(ControlFlow::Break(()));
            }
            self.skip_to(start)?;
        } else if self.incarnation == 0 {
            self.base = header.last.index;
        }

        // The header records the last entry before this segment. Drop all salvaged entries after
        // that index, and also the entry at that index if its term differs. A lost record must have
        // replaced the dropped entries.
        let last = header.last;
        let is_replaced = self.found.term_at(last.index).is_some_and(|term| term != last.term);
        self.replace(if is_replaced { last.index } else { last.index.next() }, last);

        self.incarnation = header.incarnation;
        self.length_synced = 0;
        self.next = start.plus(wide(SEGMENT_HEADER_BYTES));
        Ok(ControlFlow::Continue(()))
    }

    fn on_record(&mut self, header: &RecordHeader) -> Result<ControlFlow<()>, OpenError> {
        if !self.is_in_log(header) {
            return Ok(ControlFlow::Continue(()));
        }

        let position = header.position;
        let is_durable = position < self.extent.durable;
        if position != self.next {
            // Stop at a gap that may be a torn write. The gap is damage if it was durable, or if
            // this record starts a job: a job begins only after all earlier records are durable.
            if !is_durable && header.synced != position {
                return Ok(ControlFlow::Break(()));
            }
            self.skip_to(position)?;
        }

        self.length_synced = u64::from(header.length_synced);
        let body = self.check_body(header)?;
        match &body {
            Body::Intact => {}
            Body::Invalid(_) if !is_durable => return Ok(ControlFlow::Break(())),
            Body::Invalid(what) => self.report(position, what),
            Body::Lost(error) => self.report(position, error),
        }
        self.apply(header, &body);

        self.incarnation = header.incarnation;
        self.next = position.plus(header.bytes());
        if self.extent.is_past_segment(self.next) {
            self.next = Position::new(position.segment() + 1, 0);
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns whether a record belongs to the log. It does not if it is a marker, is left over
    /// from a dropped write, or has an index or a size that no member writes.
    fn is_in_log(&self, header: &RecordHeader) -> bool {
        let has_valid_indexes = match header.kind {
            RecordKind::Marker => return false,
            RecordKind::Opened | RecordKind::HardState | RecordKind::Padding => true,
            RecordKind::Base => header.first <= NUMBER_MAX,
            RecordKind::Block => {
                let first_max = NUMBER_MAX + 1 - u64::from(header.count);
                0 < header.count && (1..=first_max).contains(&header.first)
            }
        };

        has_valid_indexes
            && header.position.offset() + header.bytes() <= u64::from(u32::MAX)
            && self.next <= header.position
            && self.incarnation <= header.incarnation
            && !self.extent.is_past_segment(header.position)
    }

    fn check_body(&self, header: &RecordHeader) -> Result<Body, OpenError> {
        let start = header.position.plus(wide(RECORD_HEADER_BYTES));
        let body = match self.read(start, narrow(u64::from(header.body_bytes)))? {
            Ok(body) => body,
            Err(error) => return Ok(Body::Lost(error)),
        };
        if crc32c::crc32c(&body) != header.body_crc {
            return Ok(Body::Invalid(FormatError::Checksum));
        }
        if header.kind != RecordKind::Block {
            return Ok(Body::Intact);
        }

        match Block::walk(Index::new(header.first), header.count, &body, |_, _, _| {}) {
            Ok(()) => Ok(Body::Intact),
            Err(Malformed::UnknownKind { .. }) => Err(self.incompatible(header.position)),
            Err(_) => Ok(Body::Invalid(FormatError::Entries)),
        }
    }

    /// Applies a record. Even a record with a damaged body replaces earlier entries, because its
    /// header gives their indexes. Its own entries are added only if the body is intact.
    fn apply(&mut self, header: &RecordHeader, body: &Body) {
        match header.kind {
            RecordKind::Block => {
                let record = Record::of(header);
                self.replace(record.first, EntryId::new(record.term, record.next().previous()));
                self.base = self.base.min(record.first.previous());
                if matches!(body, Body::Intact) {
                    self.found.records.push(record);
                }
            }
            RecordKind::Base => {
                self.base = Index::new(header.first);
                self.replace(Index::ZERO, EntryId::new(Term::new(header.term), self.base));
            }
            RecordKind::Opened
            | RecordKind::HardState
            | RecordKind::Marker
            | RecordKind::Padding => {}
        }
    }

    /// Drops the entries at or after `first`. The log then ends with `last`.
    fn replace(&mut self, first: Index, last: EntryId) {
        let Salvage { records, unconfirmed, last_index, .. } = &mut self.found;
        *last_index = last.index;
        truncate(records, first);

        // Drop entries with a higher term than `last`. Terms never decrease along a log, so a lost
        // record must have replaced them.
        while records.last().is_some_and(|record| last.term < record.term) {
            records.pop();
        }

        // Decide whether a lost record may have replaced the last entry that is kept. That is
        // possible if records were lost just before this one. It is also possible if an unconfirmed
        // entry was dropped above, because the record that may have replaced the dropped entry may
        // have replaced earlier entries too.
        let kept = records.last().map_or(Index::ZERO, |record| record.next().previous());
        let is_in_doubt = self.has_gap || unconfirmed.last().is_some_and(|index| kept <= *index);
        unconfirmed.retain(|index| *index < kept);
        self.has_gap = false;

        // Mark the kept entry as unconfirmed only if the term changes. A leader never replaces its
        // own entries, so a later entry of the same term confirms it (§5.3).
        if is_in_doubt && records.last().is_some_and(|record| record.term != last.term) {
            unconfirmed.push(kept);
        }
    }

    /// Reports the damage that lies before `position`.
    fn skip_to(&mut self, position: Position) -> Result<(), OpenError> {
        let is_segment_start = self.next.offset() == 0;
        let length = if is_segment_start { SEGMENT_HEADER_BYTES } else { RECORD_HEADER_BYTES };

        let decode = |bytes: Vec<u8>| RecordHeader::decode(&bytes, self.next, self.found.salt);
        match self.read(self.next, length)?.map(decode) {
            Ok(Ok(_)) => self.report(self.next, FormatError::OutOfOrder),
            Ok(Err(FormatError::Kind)) => return Err(self.incompatible(self.next)),
            Ok(Err(what)) => self.report(self.next, what),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.report(self.next, FormatError::Missing);
            }
            Err(error) => self.report(self.next, error),
        }

        let lacks_only_header = is_segment_start && self.next.plus(wide(length)) == position;
        self.has_gap |= !lacks_only_header;
        Ok(())
    }

    fn finish(mut self) -> Result<Salvage<D>, OpenError> {
        // Report damage at the end if no record was found, if the end is unreadable, or if the log
        // was durable beyond it. An intact log has at least its `Opened` record.
        let has_no_record = self.incarnation == 0;
        let is_end_unreadable = self.read(self.next, RECORD_HEADER_BYTES)?.is_err();
        if has_no_record || is_end_unreadable || self.next < self.extent.durable {
            self.skip_to(self.next)?;
        }

        let last_record = self.found.records.last();
        let last_held = last_record.map_or(self.base, |record| record.next().previous());
        self.found.may_lack_end = self.has_gap || last_held < self.found.last_index;
        Ok(self.found)
    }

    /// Reads up to `length` bytes. The inner error is damage: the device has failed, or the segment
    /// is shorter than it durably was. The outer error concerns only this process, such as a lack
    /// of file descriptors.
    fn read(&self, position: Position, length: usize) -> Result<io::Result<Vec<u8>>, OpenError> {
        let disk = &self.found.disk;
        let bytes = match read_bytes(disk, position, length) {
            Ok(bytes) => bytes,
            Err(error) if is_of_device(&error) => return Ok(Err(error)),
            Err(error) => return Err(io_error(disk, &segment_name(position.segment()))(error)),
        };

        if bytes.len() < length && position.offset() + wide(bytes.len()) < self.length_synced {
            return Ok(Err(io::Error::other(FormatError::Blank)));
        }
        Ok(Ok(bytes))
    }

    fn report(&mut self, position: Position, cause: impl Display) {
        let file = self.found.disk.path_of(&segment_name(position.segment()));
        let offset = position.offset();
        self.found.damage.push(format!("{file} is damaged at offset {offset} ({cause})"));
    }

    fn incompatible(&self, position: Position) -> OpenError {
        let file = self.found.disk.path_of(&segment_name(position.segment()));
        OpenError::Incompatible { file, offset: position.offset(), what: FormatError::Kind }
    }
}

/// The condition of a record's body.
enum Body {
    Intact,
    /// The bytes are wrong, as after damage or a torn write.
    Invalid(FormatError),
    /// The bytes are unreadable or cut off, which no torn write explains.
    Lost(io::Error),
}

/// Returns `length` bytes, or fewer at the end of the segment.
fn read_bytes<D: Disk>(disk: &D, position: Position, length: usize) -> io::Result<Vec<u8>> {
    let file = disk.open(&segment_name(position.segment()))?;
    let left = file.length()?.saturating_sub(position.offset());

    let mut bytes = vec![0; narrow(wide(length).min(left))];
    let read = file.read_at(&mut bytes, position.offset())?;
    bytes.truncate(read);
    Ok(bytes)
}
