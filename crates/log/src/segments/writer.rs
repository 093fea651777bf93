//! The writer, which encodes pending records, preallocates space, writes and syncs. After each sync
//! it writes a *marker*: a record that proves that the data before it is durable.
//!
//! A sync job owns the writer while it runs, so the log and the writer need no lock.
//!
//! **Invariants.** The log assigns positions in advance. A job that is retried after a full disk
//! therefore writes the same bytes to the same positions. A failed sync is never retried.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{io, mem};

use bytes::Bytes;

use crate::disk::{Disk, DiskFile};
use crate::error::{CloseError, is_full};
use crate::format::{
    Position, RECORD_HEADER_BYTES, RecordHeader, SEAL_FILE, SegmentHeader, field, narrow,
    segment_name, wide,
};
use crate::options::Options;
use crate::segments::Removal;

/// An item waiting to be written. [`encode`] fills in its remaining fields.
#[derive(Clone, Debug)]
pub(crate) enum Pending {
    /// The header of a new segment.
    Segment(SegmentHeader),
    /// A record.
    Record {
        /// The header, still without `synced`, `length_synced` and `body_crc`.
        header: RecordHeader,
        body: Bytes,
    },
}

impl Pending {
    /// Returns the size of a record, or 0 for a header.
    pub(crate) fn bytes(&self) -> u64 {
        match self {
            Self::Segment(_) => 0,
            Self::Record { header, .. } => header.bytes(),
        }
    }
}

/// The state shared by the log and the writer.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The total number of bytes that the log is sure to have space for, including all bytes
    /// consumed since it was opened. It is `u64::MAX` while preallocation succeeds.
    consumed_max: AtomicU64,
    stopped: AtomicBool,
}

impl Default for Shared {
    fn default() -> Self {
        Self { consumed_max: AtomicU64::new(u64::MAX), stopped: AtomicBool::new(false) }
    }
}

impl Shared {
    /// Returns true if the disk lacks space for a total of `consumed` bytes since the log was
    /// opened.
    pub(crate) fn is_full(&self, consumed: u64) -> bool {
        self.consumed_max.load(Ordering::Acquire) < consumed
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.stopped.load(Ordering::Acquire)
    }

    fn set_consumed_max(&self, consumed_max: u64) {
        self.consumed_max.store(consumed_max, Ordering::Release);
    }

    fn stop(&self) {
        self.stopped.store(true, Ordering::Release);
    }
}

/// An I/O error of a job. The job may be retried unless the error is fatal.
#[derive(Debug)]
pub(crate) struct WriteError {
    pub(crate) file: String,
    pub(crate) error: io::Error,
    pub(crate) is_fatal: bool,
}

/// The writing side of a log.
#[derive(Debug)]
pub(crate) struct Writer<D: Disk> {
    disk: D,
    /// The directory lock, held for as long as writes are possible.
    _lock: D::Lock,
    options: Options,
    current: Option<Segment<D::File>>,
    /// The next segment, preallocated so that a full disk is detected early.
    spare: Option<Segment<D::File>>,
    /// True if the directory needs a sync, because a segment was created or inherited from an
    /// earlier process.
    has_new_names: bool,
    /// The disk space consumed since the log was opened, including the current job.
    pub(crate) consumed: u64,
    /// The segment that the last successful job has synced, with its length at that time. No crash
    /// can make the file shorter than that.
    file_end_synced: Position,
    /// The moving average of the size of a chunk.
    chunk_bytes: u64,
    pub(crate) removal: Removal,
    shared: Arc<Shared>,
}

/// A segment open for writing.
#[derive(Debug)]
struct Segment<F> {
    number: u32,
    file: F,
    /// The end of the preallocated range.
    allocated: u64,
    /// The end of the range prefilled with zeros.
    zeroed: u64,
    /// The end of the range that was considered for an eviction from the page cache.
    evicted: u64,
}

/// The consecutive bytes that a job writes into one segment.
struct Chunk {
    number: u32,
    start: u64,
    bytes: Vec<u8>,
    /// The end of the previous segment, if this chunk starts a new one.
    previous_end: Option<Position>,
}

impl Chunk {
    fn end(&self) -> u64 {
        self.start + wide(self.bytes.len())
    }

    /// Appends a record with its checksum and its alignment.
    fn push_record(&mut self, header: RecordHeader, body: &[u8]) {
        assert_eq!(self.end(), header.position.offset(), "records follow one another");
        let aligned_length = self.bytes.len() + narrow(header.bytes());

        let header = RecordHeader { body_crc: crc32c::crc32c(body), ..header };
        self.bytes.extend_from_slice(&header.encode());
        self.bytes.extend_from_slice(body);
        self.bytes.resize(aligned_length, 0);
    }
}

impl<D: Disk> Writer<D> {
    pub(crate) fn new(disk: D, lock: D::Lock, options: Options) -> Self {
        Self {
            disk,
            _lock: lock,
            options,
            current: None,
            spare: None,
            has_new_names: false,
            consumed: 0,
            file_end_synced: Position::ZERO,
            chunk_bytes: 0,
            removal: Removal::new(1),
            shared: Arc::default(),
        }
    }

    pub(crate) const fn disk(&self) -> &D {
        &self.disk
    }

    pub(crate) fn shared(&self) -> Arc<Shared> {
        Arc::clone(&self.shared)
    }

    /// Persists `pending`, writes the marker, and then removes the segments before `keep_from`.
    pub(crate) fn write(
        &mut self,
        pending: &[Pending],
        synced: Position,
        marker: RecordHeader,
        keep_from: u32,
    ) -> Result<(), WriteError> {
        let chunks = encode(pending, synced, self.file_end_synced);
        let mut result = self.try_write(&chunks, marker);
        if self.removal.oldest() < keep_from {
            result = self.remove(keep_from, &chunks, marker, result);
        }

        if let Err(failure) = &result {
            if failure.is_fatal {
                self.shared.stop();
            } else {
                self.shared.set_consumed_max(0);
            }
        }

        result
    }

    /// Persists the last marker when the log is closed, and copies it to the seal file. Recovery
    /// then knows the durable end of the log even if the last segment is lost.
    pub(crate) fn seal(&mut self, marker: RecordHeader) -> Result<(), CloseError> {
        let result = self.mark(marker).and_then(|()| self.sync_current()).and_then(|()| {
            let seal = RecordHeader { position: Position::ZERO, ..marker };
            let written = self.disk.create(SEAL_FILE).and_then(|file| {
                file.write_at(&seal.encode(), 0)?;
                file.sync_data()?;
                self.disk.sync_dir()
            });
            written.map_err(|error| self.fatal_error(SEAL_FILE, error))
        });

        result.map_err(|WriteError { file, error, is_fatal: _ }| CloseError::Io { file, error })
    }

    /// Writes and syncs the chunks, and then writes the markers that prove it.
    fn try_write(&mut self, chunks: &[Chunk], marker: RecordHeader) -> Result<(), WriteError> {
        // A job without records only retries the preallocation, and has nothing to sync.
        if chunks.is_empty() {
            return self.reserve(marker.position.offset());
        }

        let mut finished = Vec::new();
        for chunk in chunks {
            let previous = self.switch_to(chunk.number)?;
            finished.extend(previous);
            self.reserve(chunk.end())?;
            self.put(chunk)?;
        }

        for segment in finished {
            let name = segment_name(segment.number);
            segment.file.sync_data().map_err(|error| self.fatal_error(&name, error))?;
        }
        self.sync_current()?;

        // Sync the directory if it has a new segment. Otherwise a crash may lose that segment with
        // all its records.
        if self.has_new_names {
            self.disk.sync_dir().map_err(|error| self.fatal_error("", error))?;
            self.has_new_names = false;
        }

        // Write the markers only now, after all syncs. A marker claims that the records before it
        // are durable. If it reached the disk before them, recovery would mistake a torn write for
        // damage.
        self.mark_finished_segments(chunks, marker)?;
        match self.mark(marker) {
            // Ignore a marker that cannot be written on a full disk. The missing marker is
            // harmless, because the next job's records also prove that this batch is durable.
            Err(failure) if !failure.is_fatal => {}
            result => result?,
        }

        self.maybe_evict(marker.position.offset());

        // Update the durable file length only after everything has succeeded. Each record header
        // contains this length, so after an earlier update, a retry of this job would write
        // different bytes.
        let current = self.current.as_ref().expect("a segment is open");
        let length = u32::try_from(current.allocated).unwrap_or(u32::MAX);
        self.file_end_synced = Position::new(current.number, length);
        Ok(())
    }

    /// Removes the segments before `first`. `result` is the outcome of the job's write; after a
    /// fatal error, nothing is removed. If the disk was full, retries the write or the
    /// preallocation with the freed space.
    fn remove(
        &mut self,
        first: u32,
        chunks: &[Chunk],
        marker: RecordHeader,
        result: Result<(), WriteError>,
    ) -> Result<(), WriteError> {
        if result.as_ref().is_err_and(|failure| failure.is_fatal) {
            return result;
        }

        let removed = self.removal.run(&self.disk, first);
        let has_freed_space = removed.map_err(|error| self.fatal_error("", error))?;
        if !has_freed_space {
            return result;
        }

        if result.is_err() {
            self.try_write(chunks, marker)
        } else if self.shared.is_full(self.consumed + self.options.reserve_bytes) {
            self.reserve(marker.position.offset())
        } else {
            Ok(())
        }
    }

    /// Writes a marker at the end of each finished segment, so that recovery notices if the
    /// following segment is lost. No later job writes to a finished segment, so this marker is
    /// synced at once, and a failure to write it fails the job.
    fn mark_finished_segments(
        &self,
        chunks: &[Chunk],
        marker: RecordHeader,
    ) -> Result<(), WriteError> {
        for position in chunks.iter().filter_map(|chunk| chunk.previous_end) {
            if position.offset() > 0 {
                let name = segment_name(position.segment());
                let bytes = RecordHeader { position, ..marker }.encode();
                let file = self.disk.open(&name).map_err(|error| self.fatal_error(&name, error))?;

                let result = file.write_at(&bytes, position.offset());
                result.map_err(|error| self.write_error(&name, error))?;
                file.sync_data().map_err(|error| self.fatal_error(&name, error))?;
            }
        }

        Ok(())
    }

    /// Switches to segment `number`. Returns the previous segment if it is a different one.
    fn switch_to(&mut self, number: u32) -> Result<Option<Segment<D::File>>, WriteError> {
        if self.current.as_ref().is_some_and(|segment| segment.number == number) {
            return Ok(None);
        }

        let segment = match self.spare.take() {
            Some(spare) if spare.number == number => spare,
            Some(_) | None => self.open_segment(number)?,
        };
        Ok(self.current.replace(segment))
    }

    fn open_segment(&mut self, number: u32) -> Result<Segment<D::File>, WriteError> {
        let name = segment_name(number);
        self.has_new_names = true;
        let file = self.disk.create(&name).map_err(|error| self.write_error(&name, error))?;
        let allocated = file.length().map_err(|error| self.fatal_error(&name, error))?;
        Ok(Segment { number, file, allocated, zeroed: 0, evicted: 0 })
    }

    /// Preallocates the current segment up to `end`, and further ahead if possible.
    fn reserve(&mut self, end: u64) -> Result<(), WriteError> {
        // Let the segment exceed `segment_bytes` if a single oversized record ends beyond that
        // size.
        let capacity = self.options.segment_bytes.max(end);

        // Grow the current segment, and return it to `self.current` before checking for an error. A
        // retry of the job needs the segment.
        let mut current = self.current.take().expect("a segment is open");
        let grown = self.grow_ahead(&mut current, end, capacity);
        let usable_end = current.allocated.saturating_sub(MARKER_BYTES).min(capacity);
        let number = current.number;
        self.current = Some(current);

        // Near the end of a segment, preallocate the next one. The reserve for a full disk no
        // longer fits into the current one.
        let is_near_end = capacity - end < self.options.ahead_bytes / 2;
        let is_spare_ready = if is_near_end { self.prepare_spare(number)? } else { true };
        let is_current_ready = grown?;

        // If a preallocation has failed, limit further appends to the space that is already
        // allocated.
        let consumed_max = if is_current_ready && is_spare_ready {
            u64::MAX
        } else {
            let spare_bytes = self.spare.as_ref().map_or(0, |spare| spare.allocated);
            self.consumed + usable_end.saturating_sub(end) + spare_bytes
        };
        self.shared.set_consumed_max(consumed_max);
        Ok(())
    }

    /// Keeps space allocated after `end`, for records up to `capacity`. Returns false if the disk
    /// is too full for that.
    fn grow_ahead(
        &self,
        segment: &mut Segment<D::File>,
        end: u64,
        capacity: u64,
    ) -> Result<bool, WriteError> {
        let needed = end + MARKER_BYTES;
        let length_with = |ahead: u64| (end + ahead).clamp(needed, capacity + MARKER_BYTES);

        // Allocate again only once less than half of `ahead_bytes` is left after `end`. Otherwise
        // every job would allocate.
        if segment.allocated >= length_with(self.options.ahead_bytes / 2) {
            return Ok(true);
        }
        self.grow(segment, needed, length_with(self.options.ahead_bytes))
    }

    /// Extends a segment to `wanted`, or at least to `needed`. Returns true if it reached `wanted`.
    fn grow(
        &self,
        segment: &mut Segment<D::File>,
        needed: u64,
        wanted: u64,
    ) -> Result<bool, WriteError> {
        let name = segment_name(segment.number);
        match segment.file.allocate(wanted) {
            Ok(()) => {
                segment.allocated = segment.allocated.max(wanted);
                return Ok(true);
            }
            Err(error) if is_full(&error) => {}
            Err(error) => return Err(self.fatal_error(&name, error)),
        }

        if segment.allocated < needed {
            segment.file.allocate(needed).map_err(|error| self.write_error(&name, error))?;
            segment.allocated = needed;
        }
        Ok(false)
    }

    /// Creates and preallocates the segment after `number`. Returns false if the disk is full.
    fn prepare_spare(&mut self, number: u32) -> Result<bool, WriteError> {
        let Some(next) = number.checked_add(1) else { return Ok(true) };
        if self.spare.is_none() {
            match self.open_segment(next) {
                Ok(spare) => self.spare = Some(spare),
                Err(failure) if !failure.is_fatal => return Ok(false),
                Err(failure) => return Err(failure),
            }
        }

        let mut spare = self.spare.take().expect("the spare was just created");
        let whole = self.options.segment_bytes + MARKER_BYTES;
        let wanted = self.options.ahead_bytes.min(whole);
        let grown =
            if spare.allocated < wanted { self.grow(&mut spare, 0, wanted) } else { Ok(true) };

        self.spare = Some(spare);
        grown
    }

    /// Writes a chunk. While chunks are small, prefills the space for the next ones with zeros.
    ///
    /// The zeros are written page by page. After one large write, Linux would cache the range as a
    /// single unit (a folio). Every small record would then dirty that whole unit.
    fn put(&mut self, chunk: &Chunk) -> Result<(), WriteError> {
        let name = segment_name(chunk.number);
        let segment = self.current.as_mut().expect("a segment is open");
        let mut result = segment.file.write_at(&chunk.bytes, chunk.start);

        let end = chunk.end() + MARKER_BYTES;
        self.chunk_bytes = (self.chunk_bytes * 15 + wide(chunk.bytes.len())) / 16;
        if segment.zeroed < end && self.chunk_bytes <= ZEROED_CHUNK_BYTES_MAX {
            let mut at = chunk.end();
            segment.zeroed = segment.allocated.min(end + ZERO_BYTES);
            while at < segment.zeroed && result.is_ok() {
                let next = segment.zeroed.min((at / PAGE_BYTES + 1) * PAGE_BYTES);
                result = segment.file.write_at(&ZEROS[..narrow(next - at)], at);
                at = next;
            }
        }

        result.map_err(|error| self.write_error(&name, error))
    }

    /// Evicts the durable records before `end` from the page cache, while the log grows fast.
    ///
    /// The kernel then reuses the same few pages. Fresh ones can cost a third of a member's
    /// processor time. A slow log stays cached, for a restart and for a peer that catches up.
    fn maybe_evict(&mut self, end: u64) {
        let segment = self.current.as_mut().expect("a segment is open");
        let end = end / EVICTION_BYTES * EVICTION_BYTES;
        let range = mem::replace(&mut segment.evicted, end)..end;

        if EVICTED_CHUNK_BYTES_MIN <= self.chunk_bytes && !range.is_empty() {
            segment.file.evict(range);
        }
    }

    fn mark(&self, marker: RecordHeader) -> Result<(), WriteError> {
        let current = self.current.as_ref().expect("a segment is open");
        assert_eq!(current.number, marker.position.segment(), "the marker must be at the tail");
        let result = current.file.write_at(&marker.encode(), marker.position.offset());
        result.map_err(|error| self.write_error(&segment_name(current.number), error))
    }

    fn sync_current(&self) -> Result<(), WriteError> {
        let current = self.current.as_ref().expect("a segment is open");
        let result = current.file.sync_data();
        result.map_err(|error| self.fatal_error(&segment_name(current.number), error))
    }

    /// Returns an error that is fatal unless the disk is merely full.
    fn write_error(&self, name: &str, error: io::Error) -> WriteError {
        WriteError { file: self.disk.path_of(name), is_fatal: !is_full(&error), error }
    }

    /// Returns an error that is always fatal.
    fn fatal_error(&self, name: &str, error: io::Error) -> WriteError {
        WriteError { file: self.disk.path_of(name), is_fatal: true, error }
    }
}

/// Encodes the pending items into one chunk per segment.
fn encode(pending: &[Pending], synced: Position, file_end_synced: Position) -> Vec<Chunk> {
    let mut chunks: Vec<Chunk> = Vec::new();
    let mut bytes_left = narrow(pending.iter().map(Pending::bytes).sum());
    for item in pending {
        match item {
            Pending::Segment(header) => {
                let bytes = SegmentHeader { synced, ..*header }.encode().to_vec();
                let previous_end = Some(header.previous_end);
                chunks.push(Chunk { number: header.number, start: 0, bytes, previous_end });
            }
            Pending::Record { header, body } => {
                // Start a chunk if no segment header has started one. This is the usual case, in
                // which a job continues the current segment.
                let number = header.position.segment();
                if chunks.last().is_none_or(|chunk| chunk.number != number) {
                    let start = header.position.offset();
                    chunks.push(Chunk { number, start, bytes: Vec::new(), previous_end: None });
                }

                let mut header = RecordHeader { synced, ..*header };
                if file_end_synced.segment() == number {
                    header.length_synced = field(narrow(file_end_synced.offset()));
                }

                // Reserve memory for all remaining records at once. A growing buffer would copy
                // them repeatedly.
                let chunk = chunks.last_mut().expect("the segment has a chunk");
                chunk.bytes.reserve_exact(bytes_left);
                chunk.push_record(header, body);
                bytes_left -= narrow(header.bytes());
            }
        }
    }

    chunks
}

/// The size of the marker that always follows the last record of a segment.
const MARKER_BYTES: u64 = wide(RECORD_HEADER_BYTES);

/// The number of zeros written after a small chunk. Later chunks overwrite these zeros, so their
/// sync need not update the file's extent metadata and is cheaper.
const ZERO_BYTES: u64 = 256 << 10;

/// The unit in which the operating system writes files.
pub(crate) const PAGE_BYTES: u64 = 4 << 10;
pub(crate) static ZEROS: [u8; 4 << 10] = [0; 4 << 10];

/// The largest average chunk that is followed by zeros. Zeros double the bytes written, which is
/// worthwhile only while the log grows slowly.
const ZEROED_CHUNK_BYTES_MAX: u64 = 2 << 10;

/// The smallest average chunk with which records are evicted from the page cache.
const EVICTED_CHUNK_BYTES_MIN: u64 = 32 << 10;

/// The unit of an eviction. Linux drops only whole folios, and the largest ones have this size.
const EVICTION_BYTES: u64 = 2 << 20;
