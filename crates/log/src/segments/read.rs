//! Reading entries: from the cache without copying, or from the disk with every checksum verified.

use std::io;

use bytes::Bytes;
use quorate_raft::Index;

use crate::block::Block;
use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, ReadError};
use crate::format::{
    RECORD_HEADER_BYTES, RecordHeader, RecordKind, Salt, narrow, segment_name, wide,
};
use crate::log::Log;
use crate::segments::index::Record;

/// A read of entries, which any thread may run. It returns the entries that the log had when the
/// job was created. It may fail if the log has been compacted since then.
#[derive(Debug)]
pub struct ReadJob<D: Disk> {
    disk: D,
    salt: Salt,
    /// The first entries, which are only on disk.
    stored: Vec<Record>,
    /// The entries after them.
    cached: Vec<Block>,
    from: Index,
    to: Index,
    bytes_max: u64,
}

/// The entries that [`Log::fit`] has selected, and their limits.
struct Selection {
    count: u64,
    bytes: u64,
    count_max: u64,
    bytes_max: u64,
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
        self.begin_read(from, to, bytes_max)?.run()
    }

    /// Prepares a [read](Self::read) without accessing the disk.
    ///
    /// # Errors
    /// Fails if the log has stopped or does not contain the range.
    pub fn begin_read(
        &self,
        from: Index,
        to: Index,
        bytes_max: u64,
    ) -> Result<ReadJob<D>, ReadError> {
        self.check_readable(from, to)?;

        let mut stored = Vec::new();
        let mut cached = Vec::new();
        let mut next = from;

        // Collect blocks until their size exceeds the limit, which the job later applies exactly.
        // Do not count a block of which only a part is read, because an overestimate would leave
        // out entries that fit.
        let mut bytes = 0;
        while next < to && bytes <= bytes_max {
            // Prefer the cache, because its newest entries may not be on the disk yet.
            if let Some(block) = self.cache.from(next).next() {
                if block.first() == next {
                    bytes += block.bytes_len();
                }
                next = block.next();
                cached.push(block.clone());
            } else {
                let record = self.records.from(next)[0];
                if record.first == next && record.count == record.count_stored {
                    bytes += u64::from(record.body_bytes);
                }
                next = record.next();
                stored.push(record);
            }
        }

        Ok(ReadJob {
            disk: self.disk.clone(),
            salt: self.salt,
            stored,
            cached,
            from,
            to,
            bytes_max,
        })
    }

    /// Checks that the log is running, and has all entries in `from..to`.
    fn check_readable(&self, from: Index, to: Index) -> Result<(), ReadError> {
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
        Ok(())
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

        // First select the entries that are only on disk, and then the cached ones. The cache
        // always holds the end of the log.
        let mut selection = Selection { count: 0, bytes: 0, count_max, bytes_max };
        let first_cached = self.cache.first();
        for record in self.records.from(first) {
            let next = first.plus(selection.count);
            if first_cached.is_some_and(|cached| cached <= next) {
                break;
            }

            let wants_more = selection.add_stored(record, next);
            if !wants_more {
                return (selection.count, selection.bytes);
            }
        }

        for block in self.cache.from(first.plus(selection.count)) {
            let wants_more = selection.add_cached(block, first.plus(selection.count));
            if !wants_more {
                break;
            }
        }

        (selection.count, selection.bytes)
    }
}

impl Selection {
    /// Adds the entries of a record that fit, starting at `from`. Returns whether more may fit.
    fn add_stored(&mut self, record: &Record, from: Index) -> bool {
        // Estimate each entry with the record's average size. Exact sizes would need a disk read.
        let entry_bytes =
            u64::from(record.body_bytes).div_ceil(u64::from(record.count_stored)).max(1);
        let available = record.next().since(from);
        let mut count = available.min(self.count_left()).min(self.bytes_left() / entry_bytes);

        // Always select the first entry. An entry that exceeds the limit could otherwise never be
        // sent.
        if self.count == 0 {
            count = count.max(1);
        }

        self.count += count;
        self.bytes += count * entry_bytes;
        count >= available && !self.is_full()
    }

    /// Works like [`Self::add_stored`], for a block in the cache.
    fn add_cached(&mut self, block: &Block, from: Index) -> bool {
        let part = if block.first() < from { &block.slice(from, block.next()) } else { block };
        let (count, bytes) = part.prefix_within(self.count_left(), self.bytes_left());

        // Stop if even this block's first entry is too large. `prefix_within` always includes it,
        // but only the first entry of the whole selection may exceed the limits.
        let is_too_large = bytes > self.bytes_left() || u64::from(count) > self.count_left();
        if is_too_large && self.count > 0 {
            return false;
        }

        self.count += u64::from(count);
        self.bytes += bytes;
        count == part.count() && !self.is_full()
    }

    const fn count_left(&self) -> u64 {
        self.count_max - self.count
    }

    const fn bytes_left(&self) -> u64 {
        self.bytes_max - self.bytes
    }

    const fn is_full(&self) -> bool {
        self.count >= self.count_max || self.bytes >= self.bytes_max
    }
}

impl<D: Disk> ReadJob<D> {
    /// Prepares a read of one record, without the entries before `first`.
    pub(crate) fn of_record(disk: D, salt: Salt, record: Record, first: Index) -> Self {
        let from = record.first.max(first);
        let to = record.next();
        Self { disk, salt, stored: vec![record], cached: Vec::new(), from, to, bytes_max: u64::MAX }
    }

    /// Returns whether the job runs without accessing the disk.
    #[must_use]
    pub fn is_cached(&self) -> bool {
        self.stored.is_empty()
    }

    /// Returns the entries. Blocks on disk I/O unless they are [cached](Self::is_cached).
    ///
    /// # Errors
    /// Fails if the disk fails or the log is damaged.
    pub fn run(self) -> Result<Vec<Block>, ReadError> {
        let mut reader = RecordReader { disk: self.disk, salt: self.salt, open: None };
        let stored = self.stored.iter().map(|record| reader.read(record));

        let mut blocks: Vec<Block> = Vec::new();
        let mut next = self.from;
        let mut bytes_left = self.bytes_max;
        for block in stored.chain(self.cached.into_iter().map(Ok)) {
            // Trim the block to the range. The first and the last block may extend beyond it.
            let mut block = block?;
            if block.first() < next || self.to < block.next() {
                block = block.slice(next, block.next().min(self.to));
            }

            // Stop if the next entry exceeds the limit, unless it is the first entry of the result.
            // Without that exception, an entry above the limit could never be read.
            let (count, bytes) = block.prefix(bytes_left);
            if bytes > bytes_left && !blocks.is_empty() {
                break;
            }

            // Stop if only a part of this block fits. A later, smaller block might still fit, but
            // adding it would leave a gap in the result.
            let end = next.plus(u64::from(count));
            if end < block.next() {
                blocks.push(block.slice(next, end));
                break;
            }

            blocks.push(block);
            bytes_left = bytes_left.saturating_sub(bytes);
            next = end;
        }

        Ok(blocks)
    }
}

/// A reader that keeps the last segment open.
struct RecordReader<D: Disk> {
    disk: D,
    salt: Salt,
    open: Option<(u32, D::File)>,
}

impl<D: Disk> RecordReader<D> {
    /// Reads a record from disk, omitting entries that have been replaced.
    fn read(&mut self, record: &Record) -> Result<Block, ReadError> {
        let offset = record.position.offset();
        let bytes = self.read_bytes(record);
        let file = || self.disk.path_of(&segment_name(record.position.segment()));
        let bytes = bytes.map_err(|error| ReadError::Io { file: file(), offset, error })?;
        let checked = check(&bytes, record, self.salt);
        checked.map_err(|what| ReadError::Damaged { file: file(), offset, what })?;

        let body = bytes.slice(RECORD_HEADER_BYTES..);
        let block = Block::new_unchecked(record.first, record.term, record.count_stored, body);
        let is_cut = record.count < record.count_stored;
        Ok(if is_cut { block.slice(record.first, record.next()) } else { block })
    }

    fn read_bytes(&mut self, record: &Record) -> io::Result<Bytes> {
        let segment = record.position.segment();
        let (_, file) = match &mut self.open {
            Some(open) if open.0 == segment => open,
            other => other.insert((segment, self.disk.open(&segment_name(segment))?)),
        };

        let mut bytes = vec![0; RECORD_HEADER_BYTES + narrow(u64::from(record.body_bytes))];
        let read = file.read_at(&mut bytes, record.position.offset())?;
        bytes.truncate(read);
        Ok(bytes.into())
    }
}

/// Checks that `bytes` are an intact copy of `record`.
fn check(bytes: &[u8], record: &Record, salt: Salt) -> Result<(), FormatError> {
    let length = RECORD_HEADER_BYTES + narrow(u64::from(record.body_bytes));
    if bytes.len() < length {
        return Err(FormatError::Blank);
    }

    let header = RecordHeader::decode(bytes, record.position, salt)?;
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
