//! The [`Log`] type: appending, syncing and closing.
//!
//! **Invariants.** Records are assigned positions in append order. At most one sync job is in
//! progress, and only that job writes. Entries that are not yet durable are always in the cache.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use quorate_raft::{EntryId, HardState, Index, Term};

use crate::block::Block;
use crate::disk::Disk;
use crate::error::CloseError;
use crate::format::{
    Position, RECORD_HEADER_BYTES, RecordHeader, RecordKind, SEGMENT_HEADER_BYTES, Salt,
    SegmentHeader, field, hard_state_flags, narrow, record_bytes, wide,
};
use crate::options::{Identity, Options};
use crate::segments::Removal;
use crate::segments::cache::Cache;
use crate::segments::index::{Record, Records};
use crate::segments::sync::{SyncJob, Synced};
use crate::segments::writer::{PAGE_BYTES, Pending, Shared, Writer, ZEROS};

/// The number of an append, starting at 1 each time the log is opened. A sync makes all appends up
/// to some sequence durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sequence(u64);

impl Sequence {
    /// The sequence before the first append.
    pub const ZERO: Self = Self(0);

    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }

    /// Returns the sequence as an integer.
    #[must_use]
    pub const fn value(self) -> u64 {
        self.0
    }
}

/// The availability of disk space for proposals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskSpace {
    /// Proposals can be accepted.
    Enough,
    /// The disk or the quota is full. Only a preallocated reserve remains. It is used for terms and
    /// votes, and for entries that [`Log::has_space_for`] accepts.
    Full,
}

/// The share of the disk reserve that only terms and votes may use, as a divisor: 4 means a
/// quarter.
const VOTES_SHARE: u64 = 4;

/// A durable Raft log; see the crate documentation.
///
/// Further methods are in `recovery/open.rs`, `recovery/quarantine.rs`, `segments/read.rs` and
/// `segments/compact.rs`.
pub struct Log<D: Disk> {
    pub(crate) disk: D,
    pub(crate) records: Records,
    pub(crate) cache: Cache,
    hard_state: HardState,
    identity: Identity,
    pub(crate) salt: Salt,
    options: Options,
    /// The current incarnation, which increases each time the log is opened.
    incarnation: u32,
    /// The position of the next record.
    tail: Position,
    /// The disk space consumed since the log was opened.
    consumed: u64,
    pending: Vec<Pending>,
    pub(crate) appended: Sequence,
    durable: Sequence,
    /// The end of the durable records.
    pub(crate) durable_end: Position,
    /// The oldest segment on disk after the last successful job.
    pub(crate) oldest: u32,
    /// True if the next job must remove compacted segments.
    pub(crate) is_removal_pending: bool,
    /// The writer, or `None` while a sync job owns it.
    writer: Option<Box<Writer<D>>>,
    shared: Arc<Shared>,
}

/// The state of a log that was just created or recovered.
#[derive(Debug)]
pub(crate) struct InitialState {
    pub(crate) salt: Salt,
    pub(crate) records: Records,
    pub(crate) hard_state: HardState,
    pub(crate) incarnation: u32,
    pub(crate) tail: Position,
}

impl<D: Disk> Log<D> {
    pub(crate) fn new(
        identity: Identity,
        options: Options,
        initial: InitialState,
        mut writer: Writer<D>,
    ) -> Self {
        // Start removals at the log's first segment. A compacted log no longer has segment 1.
        let oldest = initial.records.first_segment();
        writer.removal = Removal::new(oldest);

        Self {
            disk: writer.disk().clone(),
            records: initial.records,
            cache: Cache::new(options.cache_bytes),
            hard_state: initial.hard_state,
            identity,
            salt: initial.salt,
            options,
            incarnation: initial.incarnation,
            tail: initial.tail,
            consumed: 0,
            pending: Vec::new(),
            appended: Sequence::ZERO,
            durable: Sequence::ZERO,
            durable_end: initial.tail,
            oldest,
            is_removal_pending: false,
            shared: writer.shared(),
            writer: Some(Box::new(writer)),
        }
    }

    /// Returns the last entry, durable or not, or [`Self::base`] if the log is empty.
    #[must_use]
    pub fn last(&self) -> EntryId {
        self.records.last()
    }

    /// Returns the term of the entry at `index`, or `None` before [`Self::base`] or after the last
    /// entry.
    #[must_use]
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.records.term_at(index)
    }

    /// Returns the latest term and vote, durable or not.
    #[must_use]
    pub const fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Returns the sequence of the latest append.
    #[must_use]
    pub const fn appended(&self) -> Sequence {
        self.appended
    }

    /// Returns the sequence up to which all appends are durable.
    #[must_use]
    pub const fn durable(&self) -> Sequence {
        self.durable
    }

    /// Returns whether there is disk space for proposals. The result is based on the space that the
    /// latest sync job found, minus all later appends.
    #[must_use]
    pub fn disk_space(&self) -> DiskSpace {
        let reserve = self.options.reserve_bytes;
        if self.shared.is_full(self.consumed + reserve) {
            DiskSpace::Full
        } else {
            DiskSpace::Enough
        }
    }

    /// Returns true if appending these blocks leaves enough space for terms and votes. Always
    /// returns true while preallocation succeeds.
    #[must_use]
    pub fn has_space_for<'a>(&self, blocks: impl IntoIterator<Item = &'a Block>) -> bool {
        let mut consumed = self.consumed;
        let mut used = self.tail.offset();
        for block in blocks {
            let bytes = record_bytes(wide(block.bytes().len()));
            if self.options.segment_bytes < used + bytes {
                // The record would start a new segment. Count the unused rest of the current
                // segment and the new segment's header as consumed.
                let header = wide(SEGMENT_HEADER_BYTES);
                consumed += self.options.segment_bytes.saturating_sub(used) + header;
                used = header;
            }
            consumed += bytes;
            used += bytes;
        }

        !self.shared.is_full(consumed + self.options.reserve_bytes / VOTES_SHARE)
    }

    /// Returns true if a write or a sync has failed permanently. The member must then stop.
    #[must_use]
    pub fn is_stopped(&self) -> bool {
        self.shared.is_stopped()
    }

    /// Appends the hard state, then the blocks. Each block replaces all entries at or after its
    /// first index.
    ///
    /// This call does no I/O. The change is visible immediately, and durable once
    /// [`Self::finish_sync`] reports it.
    ///
    /// # Panics
    /// If the term of the hard state or of the entries decreases, or if a block leaves a gap or
    /// replaces [`Self::base`].
    pub fn append<'a>(
        &mut self,
        hard_state: Option<HardState>,
        blocks: impl IntoIterator<Item = &'a Block>,
    ) -> Sequence {
        self.appended = Sequence(self.appended.0 + 1);

        if let Some(state) = hard_state {
            self.append_hard_state(state);
        }
        for block in blocks {
            self.append_block(block.clone());
        }

        self.appended
    }

    /// Returns a job with all pending writes and segment removals. Returns `None` if nothing is
    /// pending or a job is in progress.
    pub fn begin_sync(&mut self) -> Option<SyncJob<D>> {
        if self.pending.is_empty() && !self.is_removal_pending { None } else { self.job() }
    }

    /// Returns a job that only retries preallocation. Returns `None` unless the disk is
    /// [`DiskSpace::Full`], no write is pending and no job is in progress.
    pub fn begin_allocate(&mut self) -> Option<SyncJob<D>> {
        match self.disk_space() {
            DiskSpace::Full if self.pending.is_empty() => self.job(),
            DiskSpace::Full | DiskSpace::Enough => None,
        }
    }

    /// Records that a job succeeded. Returns the sequence up to which all appends are durable.
    pub fn finish_sync(&mut self, synced: Synced<D>) -> Sequence {
        let Synced { writer, sequence, end } = synced;
        self.oldest = writer.removal.oldest();
        self.is_removal_pending &= self.oldest < self.records.first_segment();

        assert!(self.writer.is_none(), "no sync job is in progress");
        assert!(self.durable <= sequence, "the durable sequence must not decrease");
        assert!(sequence <= self.appended, "more is durable than was appended");

        self.writer = Some(writer);
        self.durable = sequence;
        self.durable_end = end;

        self.cache.shrink(self.durable);
        self.durable
    }

    /// Syncs the log and records its durable end in the seal file. Recovery then cannot mistake
    /// later damage to the last record for a torn write. A log that is dropped without this call
    /// can also be opened again.
    pub fn close(mut self) -> Result<(), CloseError> {
        if self.is_stopped() {
            return Err(CloseError::Stopped);
        }
        if self.writer.is_none() {
            return Err(CloseError::JobInProgress);
        }

        if let Some(job) = self.begin_sync() {
            let synced = job.run().map_err(|failure| failure.into_close())?;
            self.finish_sync(synced);
        }

        let marker = self.marker();
        let writer = self.writer.as_mut().ok_or(CloseError::JobInProgress)?;
        writer.seal(marker)
    }

    fn append_hard_state(&mut self, state: HardState) {
        assert!(self.hard_state.term <= state.term, "the term must not decrease");

        let vote = state.voted_for.unwrap_or_default();
        let body = match vote.directory() {
            0 => Bytes::new(),
            directory => Bytes::copy_from_slice(&directory.to_le_bytes()),
        };
        let header = RecordHeader {
            body_bytes: field(body.len()),
            count: hard_state_flags(state),
            first: vote.value(),
            term: state.term.value(),
            ..self.blank_header(RecordKind::HardState)
        };

        let position = self.next_position(header.bytes());
        self.push_record(header, position, body);
        self.hard_state = state;
    }

    fn append_block(&mut self, block: Block) {
        assert!(self.records.accepts(block.first(), block.term()), "a block leaves a gap");

        // Assign the position before adding the block to `records`. `next_position` may start a
        // segment, whose header must record the last entry before this block.
        let body_bytes = field(block.bytes().len());
        let position = self.next_position(record_bytes(u64::from(body_bytes)));
        let header = RecordHeader {
            body_bytes,
            count: block.count(),
            first: block.first().value(),
            term: block.term().value(),
            ..self.blank_header(RecordKind::Block)
        };
        self.push_record(header, position, block.bytes().clone());

        self.records.push(Record {
            first: block.first(),
            term: block.term(),
            count: block.count(),
            count_stored: block.count(),
            body_bytes,
            position,
        });

        // Cache the block. Until it is durable, reads can find it nowhere else.
        self.cache.push(self.appended, block);
        self.cache.shrink(self.durable);
    }

    /// Appends the first record of this incarnation.
    pub(crate) fn append_opened(&mut self) {
        let header = self.blank_header(RecordKind::Opened);
        self.append_header(header);
    }

    /// Appends a record without a body and returns its position.
    pub(crate) fn append_header(&mut self, header: RecordHeader) -> Position {
        let position = self.next_position(wide(RECORD_HEADER_BYTES));
        self.push_record(header, position, Bytes::new());
        position
    }

    fn push_record(&mut self, header: RecordHeader, position: Position, body: Bytes) {
        self.pending.push(Pending::Record { header: RecordHeader { position, ..header }, body });
        self.tail = position.plus(header.bytes());
        self.consumed += header.bytes();
    }

    /// Returns the position for a record of size `bytes`. Starts a new segment if the record does
    /// not fit.
    fn next_position(&mut self, bytes: u64) -> Position {
        let used = self.tail.offset();

        // Start a new segment if the record does not fit, unless the current one is still empty.
        // Otherwise a record that is larger than a segment would fit nowhere.
        let begun = used > wide(SEGMENT_HEADER_BYTES);
        if used == 0 || (begun && used + bytes > self.options.segment_bytes) {
            self.begin_segment();
        }
        self.tail
    }

    fn begin_segment(&mut self) {
        let previous_end = self.tail;
        let number = if previous_end.offset() == 0 {
            previous_end.segment()
        } else {
            previous_end.segment().checked_add(1).expect("fewer than 2^32 segments")
        };

        self.pending.push(Pending::Segment(SegmentHeader {
            identity: self.identity,
            salt: self.salt,
            number,
            incarnation: self.incarnation,
            previous_end,
            synced: Position::ZERO,
            last: self.records.last(),
            hard_state: self.hard_state,
        }));
        self.records.begin_segment(number);

        // Count the unused rest of the previous segment as consumed, because no record can use it.
        let left = self.options.segment_bytes.saturating_sub(previous_end.offset());
        self.consumed += left + wide(SEGMENT_HEADER_BYTES);
        self.tail = Position::new(number, field(SEGMENT_HEADER_BYTES));
    }

    fn job(&mut self) -> Option<SyncJob<D>> {
        if self.is_stopped() {
            return None;
        }

        let mut writer = self.writer.take()?;
        self.maybe_pad();
        writer.consumed = self.consumed;
        let removes = std::mem::take(&mut self.is_removal_pending);

        Some(SyncJob {
            writer,
            pending: std::mem::take(&mut self.pending),
            sequence: self.appended,
            synced: self.durable_end,
            marker: self.marker(),
            keep_from: if removes { self.records.first_segment() } else { 0 },
        })
    }

    /// Pads a batch that is larger than a page to the end of its last page. The next batch then
    /// need not write that page again. Small batches are not padded, because the padding would take
    /// up too much of the log.
    fn maybe_pad(&mut self) {
        let start = self.durable_end.offset();
        let end = self.tail.offset();
        let page_end = end.next_multiple_of(PAGE_BYTES);
        let is_large =
            self.durable_end.segment() == self.tail.segment() && start + PAGE_BYTES < end;

        // Pad only if space is plentiful. The padding must never use a significant part of the
        // reserve that is kept for a full disk.
        let has_space = page_end <= self.options.segment_bytes
            && 8 * PAGE_BYTES <= self.options.reserve_bytes
            && self.disk_space() == DiskSpace::Enough;

        if is_large
            && has_space
            && let Some(zeros) = narrow(page_end - end).checked_sub(RECORD_HEADER_BYTES)
        {
            let header =
                RecordHeader { body_bytes: field(zeros), ..self.blank_header(RecordKind::Padding) };
            self.push_record(header, self.tail, Bytes::from_static(&ZEROS[..zeros]));
        }
    }

    /// Returns the marker to write once all current records are durable.
    fn marker(&self) -> RecordHeader {
        RecordHeader {
            position: self.tail,
            synced: self.tail,
            ..self.blank_header(RecordKind::Marker)
        }
    }

    /// Returns a header with only the kind and the incarnation set.
    pub(crate) fn blank_header(&self, kind: RecordKind) -> RecordHeader {
        RecordHeader::blank(kind, self.incarnation, self.salt)
    }
}

impl<D: Disk> fmt::Debug for Log<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log")
            .field("identity", &self.identity)
            .field("last", &self.last())
            .field("hard_state", &self.hard_state)
            .field("appended", &self.appended)
            .field("durable", &self.durable)
            .finish_non_exhaustive()
    }
}
