//! Reading entries: from the cache without copying, or from the disk with every checksum verified.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quorate_raft::Index;

use crate::block::Block;
use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, ReadError};
use crate::format::{RECORD_HEADER_BYTES, RecordHeader, RecordKind, narrow, segment_name, wide};
use crate::log::Log;
use crate::segments::index::Record;

/// The segment files that are open for reading.
#[derive(Debug)]
pub(crate) struct OpenSegments<D: Disk> {
    disk: D,
    files: Mutex<BTreeMap<u32, Arc<D::File>>>,
}

impl<D: Disk> Log<D> {
    /// Returns the entries in `from..to` as blocks. The result is limited to `bytes_max`, but holds
    /// at least one entry unless the range is empty.
    ///
    /// # Errors
    /// [`ReadError::Compacted`] if `from` is not after [`Self::base`], and
    /// [`ReadError::OutOfRange`] if the range is invalid. Other errors indicate a failed disk or a
    /// damaged log.
    pub fn read(&self, from: Index, to: Index, bytes_max: u64) -> Result<Vec<Block>, ReadError> {
        if self.is_stopped() {
            return Err(ReadError::Stopped);
        }
        let last = self.last().index;
        if from == Index::ZERO || from > to || to > last.next() {
            return Err(ReadError::OutOfRange { from, to, last });
        }
        let base = self.base().index;
        if from <= base {
            return Err(ReadError::Compacted { from, base });
        }
        let mut blocks: Vec<Block> = Vec::new();
        let mut next = from;
        let mut left = bytes_max;
        while next < to {
            let block = self.block_from(next)?;
            let block = if block.next() > to { block.slice(next, to) } else { block };
            let (count, bytes) = block.prefix(left);
            if bytes > left && !blocks.is_empty() {
                break;
            }
            let end = next.plus(u64::from(count));
            let is_cut = end < block.next();
            blocks.push(if is_cut { block.slice(next, end) } else { block });
            if is_cut {
                break;
            }
            left = left.saturating_sub(bytes);
            next = end;
        }
        Ok(blocks)
    }

    /// Returns the number and total size of the entries, starting at `first`, that fit both limits.
    /// The first entry is always included. Returns zeros if `first` is not in the log.
    ///
    /// Sizes are exact for cached entries. For other entries, they are estimated from the record
    /// size.
    #[must_use]
    pub fn fit(&self, first: Index, count_max: u64, bytes_max: u64) -> (u64, u64) {
        if first <= self.base().index {
            return (0, 0);
        }
        let mut count = 0;
        let mut bytes = 0;
        let cached = self.cache.first();
        for record in self.records.from(first) {
            let next = first.plus(count);
            if cached.is_some_and(|cached| cached <= next) {
                break;
            }
            let there = record.next().since(next);
            let each = u64::from(record.body_bytes).div_ceil(u64::from(record.count_stored)).max(1);
            let mut fitting = there.min(count_max - count).min((bytes_max - bytes) / each);
            if count == 0 {
                fitting = fitting.max(1);
            }
            count += fitting;
            bytes += fitting * each;
            if fitting < there || count >= count_max || bytes >= bytes_max {
                return (count, bytes);
            }
        }
        for block in self.cache.from(first.plus(count)) {
            let next = first.plus(count);
            let part = if block.first() < next { &block.slice(next, block.next()) } else { block };
            let (more, length) = part.prefix_within(count_max - count, bytes_max - bytes);
            if count > 0 && (bytes + length > bytes_max || count + u64::from(more) > count_max) {
                break;
            }
            count += u64::from(more);
            bytes += length;
            if more < part.count() || count >= count_max || bytes >= bytes_max {
                break;
            }
        }
        (count, bytes)
    }

    /// Returns the entries from `index` to the end of its block.
    fn block_from(&self, index: Index) -> Result<Block, ReadError> {
        let block = match self.cache.from(index).next() {
            Some(block) => block.clone(),
            None => {
                let record = &self.records.from(index)[0];
                self.open_segments.read(record)?
            }
        };
        Ok(if block.first() < index { block.slice(index, block.next()) } else { block })
    }
}

impl<D: Disk> OpenSegments<D> {
    pub(crate) fn new(disk: D) -> Self {
        Self { disk, files: Mutex::default() }
    }

    /// Reads a record from disk, omitting entries that have been replaced.
    fn read(&self, record: &Record) -> Result<Block, ReadError> {
        let offset = record.position.offset();
        let file = || self.disk.path_of(&segment_name(record.position.segment()));
        let length = RECORD_HEADER_BYTES + narrow(u64::from(record.body_bytes));
        let bytes = self.read_bytes(record, length).map_err(|error| ReadError::Io {
            file: file(),
            offset,
            error,
        })?;
        check(&bytes, record).map_err(|what| ReadError::Damaged { file: file(), offset, what })?;
        let body = bytes.slice(RECORD_HEADER_BYTES..);
        let block = Block::new_unchecked(record.first, record.term, record.count_stored, body);
        let is_cut = record.count < record.count_stored;
        Ok(if is_cut { block.slice(record.first, record.next()) } else { block })
    }

    fn read_bytes(&self, record: &Record, length: usize) -> io::Result<Bytes> {
        let file = self.file(record.position.segment())?;
        let mut bytes = vec![0; length];
        let read = file.read_at(&mut bytes, record.position.offset())?;
        bytes.truncate(read);
        Ok(bytes.into())
    }

    fn file(&self, segment: u32) -> io::Result<Arc<D::File>> {
        let mut files = self.files();
        if let Some(file) = files.get(&segment) {
            return Ok(Arc::clone(file));
        }
        let file = Arc::new(self.disk.open(&segment_name(segment))?);
        files.insert(segment, Arc::clone(&file));
        Ok(file)
    }

    /// Closes the segments before `first`, so that removing them frees their disk space.
    pub(crate) fn close_before(&self, first: u32) {
        let mut files = self.files();
        let kept = files.split_off(&first);
        *files = kept;
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<D::File>>> {
        // The map stays valid after a panic, because missing files are simply reopened.
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Checks that `bytes` are an intact copy of `record`.
fn check(bytes: &[u8], record: &Record) -> Result<(), FormatError> {
    let length = RECORD_HEADER_BYTES + narrow(u64::from(record.body_bytes));
    if bytes.len() < length {
        return Err(FormatError::Blank);
    }
    let header = RecordHeader::decode(bytes, record.position)?;
    let body = &bytes[RECORD_HEADER_BYTES..];
    let is_same = header.kind == RecordKind::Block
        && header.first == record.first.value()
        && header.term == record.term.value()
        && header.count == record.count_stored
        && u64::from(header.body_bytes) == wide(body.len());
    if !is_same {
        return Err(FormatError::Stale);
    }
    if header.body_crc != crc32c::crc32c(body) {
        return Err(FormatError::Checksum);
    }
    Ok(())
}
