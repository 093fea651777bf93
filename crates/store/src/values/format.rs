//! The body of a value file: compressed blocks, a table of these blocks, and a trailer.
//!
//! `docs/internals/values.md` describes the format. Each block and the table have a checksum of
//! their own, so a read needs only one block, and damage costs only the values of that block.
//! The table is only an index: if it is unusable, the headers of the blocks replace it.
//!
//! **Invariant.** No input causes a panic, or an allocation that is unrelated to its own size.

use std::io::{self, Read};
use std::iter::Peekable;
use std::ops::Range;

use bytes::{Buf, BufMut};
use quorate_codec::{Magic, NewValueFile, ValueFileBody, encode_varint, take_varint};

use crate::limits::NUMBER_MAX;
use crate::mvcc::history::Position;
use crate::mvcc::version::Version;

/// The last bytes of a body. They name the format and its version.
const MAGIC: Magic = Magic(*b"qvf1");

/// The size of the trailer: the offset of the table, its checksum, and [`MAGIC`].
const TRAILER_BYTES: usize = 16;

/// The first bytes of each block.
const BLOCK_MAGIC: Magic = Magic(*b"qvb1");

/// The size of an encoded [`BlockHeader`].
const HEADER_BYTES: usize = 20;

/// The size of each read in the search for a header. It is one sector, the smallest unit in which a
/// disk fails.
const SEARCH_BYTES: usize = 512;

/// The highest ratio that LZ4 can reach.
const COMPRESSION_RATIO_MAX: u64 = 255;

/// One value in a block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record<'a> {
    pub(crate) position: Position,
    /// The key, with which a rewrite finds the version in the tree.
    pub(crate) key: &'a [u8],
    pub(crate) value: &'a [u8],
}

/// The locations of a file's blocks.
#[derive(Debug, Default)]
pub(crate) struct Table {
    blocks: Vec<BlockInfo>,
    /// The total length of the values.
    pub(super) value_bytes: u64,
    /// True if the disk has failed a read, so another attempt may find more blocks.
    pub(crate) has_read_error: bool,
    origin: Origin,
}

/// The source of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// The file's own table was intact, so each location is that of a real block.
    Stored,
    /// A search has found the blocks. In an unescaped file, one of them may lie inside a value.
    #[default]
    Search,
}

/// The location of one block.
#[derive(Clone, Copy, Debug)]
struct BlockInfo {
    /// The position of the first value.
    first: Position,
    /// The offset of the header.
    start: u64,
    /// The size without the header.
    compressed_bytes: u32,
    /// The size before the compression.
    plain_bytes: u32,
}

/// The fields before the compressed and escaped bytes of a block.
#[derive(Clone, Copy, Debug)]
struct BlockHeader {
    compressed_bytes: u32,
    plain_bytes: u32,
    /// The CRC-32C of the compressed bytes.
    checksum: u32,
}

/// A verified and decompressed block.
#[derive(Debug)]
pub(crate) struct Block {
    plain: Vec<u8>,
    records: Vec<RecordRanges>,
}

/// A [`Record`] as offsets into its block.
#[derive(Debug)]
struct RecordRanges {
    position: Position,
    key: Range<usize>,
    value: Range<usize>,
}

impl Table {
    /// Reads the table of a file. If the table is unusable, marks the file as damaged, and scans
    /// the whole file for intact blocks. Fails if the scan finds no block, unless a read error may
    /// have hidden one.
    pub(crate) fn read(body: &dyn ValueFileBody) -> io::Result<Self> {
        let error = match Self::read_stored(body) {
            Ok(table) => return Ok(table),
            Err(error) => error,
        };
        body.mark_damaged(&error.to_string());

        let mut table = Self::default();
        let mut offset = 0;
        while offset < body.bytes() {
            offset = table.add_next_block(body, offset);
        }

        if table.blocks.is_empty() && !table.has_read_error { Err(error) } else { Ok(table) }
    }

    fn read_stored(body: &dyn ValueFileBody) -> io::Result<Self> {
        let table_end = body.bytes().saturating_sub(TRAILER_BYTES as u64);
        let mut trailer = [0; TRAILER_BYTES];
        body.read_at(&mut trailer, table_end)?;

        let mut fields = &trailer[..];
        let table_start = fields.get_u64_le();
        let checksum = fields.get_u32_le();
        if fields != MAGIC.0 || table_end < table_start {
            return Err(invalid("the trailer is invalid"));
        }

        let bytes = read_verified(body, table_start..table_end, checksum)?;
        let table = Self::decode(&bytes).filter(|table| table.end() == table_start);
        table.ok_or_else(|| invalid("the table is invalid"))
    }

    /// Searches a few bytes from `offset` on for a header, and adds its block if that is intact.
    /// Returns the offset at which the search continues.
    fn add_next_block(&mut self, body: &dyn ValueFileBody, offset: u64) -> u64 {
        // Directly after an intact block, read only one header, because the next block usually
        // begins there. A longer read could fail at damage that lies behind a small intact block.
        let wanted = if offset == self.end() { HEADER_BYTES } else { SEARCH_BYTES };
        let remaining = usize::try_from(body.bytes() - offset).unwrap_or(usize::MAX);
        let mut window = vec![0; wanted.min(remaining)];
        if let Err(error) = body.read_at(&mut window, offset) {
            self.has_read_error |= is_read_error(&error);
            read_suffix(body, &mut window, offset);
        }

        for (start, bytes) in (offset..).zip(window.windows(HEADER_BYTES)) {
            let Some(header) = BlockHeader::decode(bytes, start) else { continue };
            match Block::read(body, start, header.compressed_bytes, self.origin) {
                Ok(block) => self.add_found(&block, start, header),
                Err(error) => self.has_read_error |= is_read_error(&error),
            }
            return end_of_block(start, header.compressed_bytes);
        }

        // Let the next window overlap this one. Otherwise a header that crosses their border would
        // be missed.
        offset + (wanted - HEADER_BYTES + 1) as u64
    }

    /// Appends a block that a search has found, unless it is out of order.
    fn add_found(&mut self, block: &Block, start: u64, header: BlockHeader) {
        let first = block.records().next().map(|record| record.position);
        let Some(first) = first.filter(|first| self.can_append(*first)) else { return };

        let BlockHeader { compressed_bytes, plain_bytes, .. } = header;
        self.blocks.push(BlockInfo { first, start, compressed_bytes, plain_bytes });
        self.value_bytes += block.records().map(|record| record.value.len() as u64).sum::<u64>();
    }

    fn can_append(&self, first: Position) -> bool {
        self.blocks.last().is_none_or(|last| last.first < first)
    }

    /// Returns the number of blocks.
    pub(crate) fn len(&self) -> usize {
        self.blocks.len()
    }

    /// Returns the number of the only block that may have the value at `position`.
    pub(crate) fn find(&self, position: Position) -> Option<usize> {
        self.blocks.partition_point(|block| block.first <= position).checked_sub(1)
    }

    /// Reads, verifies and decompresses the block with this number.
    pub(crate) fn read_block(&self, body: &dyn ValueFileBody, number: usize) -> io::Result<Block> {
        let info = self.blocks[number];
        Block::read(body, info.start, info.compressed_bytes, self.origin)
    }

    /// Works like [`Self::read_block`], but returns `None` instead of blocking or failing.
    pub(crate) fn try_read_block(&self, body: &dyn ValueFileBody, number: usize) -> Option<Block> {
        let info = self.blocks[number];
        let mut bytes = vec![0; HEADER_BYTES + info.compressed_bytes as usize];

        let is_read = body.try_read_at(&mut bytes, info.start);
        if is_read { Block::decode(&bytes, info.start, self.origin) } else { None }
    }

    /// Returns the size of the block with this number, before its compression.
    pub(crate) fn plain_bytes(&self, number: usize) -> usize {
        self.blocks[number].plain_bytes as usize
    }

    /// Returns the offset after the last block.
    fn end(&self) -> u64 {
        self.blocks.last().map_or(0, |block| end_of_block(block.start, block.compressed_bytes))
    }

    fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.value_bytes);

        for block in &self.blocks {
            put_position(out, block.first);
            put_number(out, block.compressed_bytes.into());
            put_number(out, block.plain_bytes.into());
        }
    }

    fn decode(mut bytes: &[u8]) -> Option<Self> {
        let value_bytes = take_varint(&mut bytes)?;
        let mut table = Self { value_bytes, origin: Origin::Stored, ..Self::default() };
        let mut plain_total = 0_u64;

        while !bytes.is_empty() {
            let first = take_position(&mut bytes)?;
            let compressed_bytes = u32::try_from(take_varint(&mut bytes)?).ok()?;
            let plain_bytes = u32::try_from(take_varint(&mut bytes)?).ok()?;
            if !table.can_append(first) || !can_compress(plain_bytes, compressed_bytes) {
                return None;
            }
            plain_total = plain_total.checked_add(plain_bytes.into())?;

            let start = table.end();
            table.blocks.push(BlockInfo { first, start, compressed_bytes, plain_bytes });
        }

        // The values lie within the blocks. Without this bound, a sum over files could overflow.
        if plain_total < table.value_bytes {
            return None;
        }

        table.blocks.shrink_to_fit();
        Some(table)
    }
}

impl BlockHeader {
    /// Encodes the header of the block at offset `start`. The header's checksum covers that offset,
    /// so a search ignores a block that the disk has written at another offset.
    fn encode(self, start: u64) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.extend(BLOCK_MAGIC.0);
        bytes.put_u32_le(self.compressed_bytes);
        bytes.put_u32_le(self.plain_bytes);
        bytes.put_u32_le(self.checksum);

        let own_checksum = crc32c::crc32c_append(crc32c::crc32c(&bytes), &start.to_le_bytes());
        bytes.put_u32_le(own_checksum);
        bytes
    }

    fn decode(bytes: &[u8], start: u64) -> Option<Self> {
        let mut fields = bytes.strip_prefix(&BLOCK_MAGIC.0)?;
        let header = Self {
            compressed_bytes: fields.try_get_u32_le().ok()?,
            plain_bytes: fields.try_get_u32_le().ok()?,
            checksum: fields.try_get_u32_le().ok()?,
        };

        let is_possible = can_compress(header.plain_bytes, header.compressed_bytes);
        (is_possible && header.encode(start) == bytes).then_some(header)
    }
}

impl Block {
    /// Returns the values in the order of their positions.
    pub(crate) fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.records.iter().map(|ranges| Record {
            position: ranges.position,
            key: &self.plain[ranges.key.clone()],
            value: &self.plain[ranges.value.clone()],
        })
    }

    /// Returns the whole version for a stub, unless the block lacks it or has another value there.
    pub(crate) fn load(&self, stub: &Version) -> Option<Version> {
        let position = stub.position();
        let record = self.records().find(|record| record.position == position)?;
        stub.with_value(record.value)
    }

    fn read(
        body: &dyn ValueFileBody,
        start: u64,
        compressed_bytes: u32,
        origin: Origin,
    ) -> io::Result<Self> {
        if body.bytes() < end_of_block(start, compressed_bytes) {
            return Err(invalid(format!("the block at offset {start} is cut off")));
        }

        let mut bytes = vec![0; HEADER_BYTES + compressed_bytes as usize];
        body.read_at(&mut bytes, start)?;

        let block = Self::decode(&bytes, start, origin);
        block.ok_or_else(|| invalid(format!("the block at offset {start} is invalid")))
    }

    /// Verifies and decompresses the block at offset `start`.
    fn decode(bytes: &[u8], start: u64, origin: Origin) -> Option<Self> {
        let (header, compressed) = bytes.split_at_checked(HEADER_BYTES)?;
        let header = BlockHeader::decode(header, start)?;

        let has_size = compressed.len() == header.compressed_bytes as usize;
        if !has_size || crc32c::crc32c(compressed) != header.checksum {
            return None;
        }

        let once_escaped = MAGIC.unescape(compressed);
        let restored = once_escaped.as_ref().and_then(|bytes| BLOCK_MAGIC.unescape(bytes));
        let as_escaped =
            restored.as_ref().and_then(|bytes| Self::decompress(bytes, header.plain_bytes));

        // Nearly all blocks have no magic prefix, and so are equal in both forms.
        if restored.is_some_and(|bytes| bytes.len() == compressed.len()) {
            return as_escaped;
        }

        // Commit 63f0e3ba did not escape its blocks. If both forms can be decoded, the bytes are
        // unescaped only if the compressor itself produces them.
        let as_unescaped = Self::decompress(compressed, header.plain_bytes).filter(|block| {
            as_escaped.is_none() || lz4_flex_pinned::block::compress(&block.plain) == compressed
        });
        match (as_unescaped, origin) {
            (None, _) => as_escaped,
            (Some(block), Origin::Stored) => Some(block),
            (Some(_), Origin::Search) => None,
        }
    }

    /// Returns the block, if it has exactly `plain_bytes` and consists of whole records.
    fn decompress(compressed: &[u8], plain_bytes: u32) -> Option<Self> {
        let plain = lz4_flex_pinned::block::decompress(compressed, plain_bytes as usize).ok()?;
        if plain.len() != plain_bytes as usize {
            return None;
        }

        let mut records: Vec<RecordRanges> = Vec::new();
        let mut unread = &plain[..];

        while !unread.is_empty() {
            // One record that is repeated compresses so well that its list would fill the memory.
            let position = take_position(&mut unread)?;
            if records.last().is_some_and(|last| position <= last.position) {
                return None;
            }

            let key = take_range(&mut unread, plain.len())?;
            let value = take_range(&mut unread, plain.len())?;
            records.push(RecordRanges { position, key, value });
        }

        Some(Self { plain, records })
    }
}

/// A reader that encodes the body of a file. Its versions must ascend, and have their values.
struct Encoder<I: Iterator> {
    /// The remaining versions, or `None` once the trailer is encoded.
    versions: Option<Peekable<I>>,
    block_bytes: usize,
    table: Table,
    /// The current block before its compression.
    plain: Vec<u8>,
    /// The encoded bytes that were not read yet.
    output: io::Cursor<Vec<u8>>,
}

impl<I: Iterator<Item = io::Result<Version>>> Encoder<I> {
    fn new(versions: I, block_bytes: usize) -> Self {
        Self {
            versions: Some(versions.peekable()),
            block_bytes,
            table: Table::default(),
            plain: Vec::new(),
            output: io::Cursor::default(),
        }
    }

    /// Returns the next block. The last one is followed by the table and the trailer.
    fn encode_next(&mut self, mut versions: Peekable<I>) -> io::Result<Vec<u8>> {
        let mut first = None;
        let mut has_ended = false;
        self.plain.clear();

        while self.plain.len() < self.block_bytes.max(1) {
            let Some(version) = versions.next().transpose()? else {
                has_ended = true;
                break;
            };
            first.get_or_insert(version.position());
            self.add_record(&version);

            // End the block before a value that is larger than a block. Otherwise each read of the
            // values before it would have to decompress the large one too.
            if let Some(Ok(next)) = versions.peek()
                && self.block_bytes < next.key_bytes().len() + next.value_len()
            {
                break;
            }
        }

        let mut out = first.map(|first| self.finish_block(first)).unwrap_or_default();
        if has_ended {
            self.encode_end(&mut out);
        } else {
            self.versions = Some(versions);
        }
        Ok(out)
    }

    fn add_record(&mut self, version: &Version) {
        let metadata = version.metadata();
        let value = version.value(&metadata);

        put_position(&mut self.plain, version.position());
        for bytes in [version.key_in(&metadata), value] {
            put_number(&mut self.plain, bytes.len() as u64);
            self.plain.extend_from_slice(bytes);
        }
        self.table.value_bytes += value.len() as u64;
    }

    /// Compresses the current block, and adds it to the table.
    fn finish_block(&mut self, first: Position) -> Vec<u8> {
        let compressed = lz4_flex_pinned::block::compress(&self.plain);

        // Escape both magic numbers. A value could otherwise imitate a block header, or the trailer
        // of a file that is cut off after it.
        let compressed = MAGIC.escape(BLOCK_MAGIC.escape(compressed));

        let size_of = |bytes: &[u8]| bytes.len().try_into().expect("a request has less than 2 GiB");
        let compressed_bytes = size_of(&compressed);
        let plain_bytes = size_of(&self.plain);

        let start = self.table.end();
        self.table.blocks.push(BlockInfo { first, start, compressed_bytes, plain_bytes });

        let checksum = crc32c::crc32c(&compressed);
        let mut out = BlockHeader { compressed_bytes, plain_bytes, checksum }.encode(start);
        out.extend(compressed);
        out
    }

    fn encode_end(&self, out: &mut Vec<u8>) {
        let table_at = out.len();
        self.table.encode(out);
        let checksum = crc32c::crc32c(&out[table_at..]);

        out.extend(self.table.end().to_le_bytes());
        out.extend(checksum.to_le_bytes());
        out.extend(MAGIC.0);
    }
}

impl<I: Iterator<Item = io::Result<Version>>> Read for Encoder<I> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if !self.output.has_remaining()
            && let Some(versions) = self.versions.take()
        {
            self.output = io::Cursor::new(self.encode_next(versions)?);
        }
        self.output.read(buffer)
    }
}

/// Returns a file with these versions, which must ascend and have their values.
pub(crate) fn new_file(
    after: i64,
    through: i64,
    versions: impl Iterator<Item = io::Result<Version>> + Send + 'static,
    block_bytes: usize,
) -> NewValueFile {
    NewValueFile {
        after: after.cast_unsigned(),
        through: through.cast_unsigned(),
        body: Box::new(Encoder::new(versions, block_bytes)),
    }
}

/// Returns whether the disk has failed a read. Unlike wrong or missing bytes, such an error may be
/// temporary.
pub(crate) fn is_read_error(error: &io::Error) -> bool {
    !quorate_codec::is_decode_error(error)
}

/// Returns whether LZ4 can produce a block with these sizes.
fn can_compress(plain_bytes: u32, compressed_bytes: u32) -> bool {
    u64::from(plain_bytes) <= u64::from(compressed_bytes) * COMPRESSION_RATIO_MAX
}

fn end_of_block(start: u64, compressed_bytes: u32) -> u64 {
    start.saturating_add(HEADER_BYTES as u64 + u64::from(compressed_bytes))
}

/// Repeats a failed read byte by byte, backwards from the end of `window`. Fills the first
/// unreadable byte and all before it with zeros.
fn read_suffix(body: &dyn ValueFileBody, window: &mut [u8], offset: u64) {
    for position in (0..window.len()).rev() {
        let read = body.read_at(&mut window[position..=position], offset + position as u64);
        if read.is_err() {
            window[..=position].fill(0);
            return;
        }
    }
}

/// Reads a part of a body, and compares it with its checksum.
fn read_verified(body: &dyn ValueFileBody, part: Range<u64>, checksum: u32) -> io::Result<Vec<u8>> {
    let length = usize::try_from(part.end - part.start).map_err(invalid)?;
    let mut bytes = vec![0; length];
    body.read_at(&mut bytes, part.start)?;

    if crc32c::crc32c(&bytes) != checksum {
        let Range { start, end } = part;
        return Err(invalid(format!("the checksum of the bytes {start} to {end} is wrong")));
    }
    Ok(bytes)
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    encode_varint(number, |byte| out.push(byte));
}

fn put_position(out: &mut Vec<u8>, position: Position) {
    put_number(out, position.revision.cast_unsigned());
    put_number(out, position.sub.cast_unsigned());
}

fn take_position(bytes: &mut &[u8]) -> Option<Position> {
    let revision = take_varint(bytes)?.try_into().ok()?;
    let sub = take_varint(bytes)?.try_into().ok()?;
    (revision <= NUMBER_MAX && sub <= NUMBER_MAX).then_some(Position { revision, sub })
}

/// Consumes a length and that many bytes, and returns their offsets in the block. `unread` is the
/// remaining part of the block, whose whole size is `block_bytes`.
fn take_range(unread: &mut &[u8], block_bytes: usize) -> Option<Range<usize>> {
    let length = usize::try_from(take_varint(unread)?).ok()?;
    let start = block_bytes - unread.len();

    unread.split_off(..length)?;
    Some(start..start + length)
}

fn invalid(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::version::Fields;

    /// Returns the body of a file that contains only this value.
    fn encode(value: &[u8]) -> Vec<u8> {
        let fields = Fields { create_revision: 2, version: 1, lease: 0, value };
        let versions = [Ok(Version::set(2, 0, b"key", fields))].into_iter();

        let mut body = Vec::new();
        Encoder::new(versions, 1).read_to_end(&mut body).unwrap();
        body
    }

    fn varints(numbers: &[u64]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for number in numbers {
            put_number(&mut bytes, *number);
        }
        bytes
    }

    #[test]
    fn a_table_with_impossible_numbers_is_rejected() {
        // The length of all values. For each block, its revision, sub-revision and both sizes.
        let is_valid = |numbers: &[u64]| Table::decode(&varints(numbers)).is_some();

        assert!(is_valid(&[0]));
        assert!(is_valid(&[2550, 2, 0, 10, 2550]));

        assert!(!is_valid(&[1 << 63]), "values without a block");
        assert!(!is_valid(&[2551, 2, 0, 10, 2550]), "more values than the block holds");
        assert!(!is_valid(&[2551, 2, 0, 10, 2551]), "a ratio that LZ4 cannot reach");
        assert!(!is_valid(&[1, 1 << 62, 0, 10, 10]), "a revision out of range");
        assert!(!is_valid(&[1, 2, 1 << 62, 10, 10]), "a sub-revision out of range");
    }

    #[test]
    fn a_block_with_impossible_positions_is_rejected() {
        // For each record, its revision, its sub-revision, and the lengths of its key and value.
        let is_valid = |numbers: &[u64]| {
            let plain = varints(numbers);
            let compressed = lz4_flex_pinned::block::compress(&plain);
            Block::decompress(&compressed, plain.len().try_into().unwrap()).is_some()
        };

        assert!(is_valid(&[2, 0, 0, 0, 2, 1, 0, 0]));

        assert!(!is_valid(&[2, 0, 0, 0, 2, 0, 0, 0]), "a repeated position");
        assert!(!is_valid(&[1 << 62, 0, 0, 0]), "a revision out of range");
    }

    /// Returns the content of a block that has only this value.
    fn plain_block(value: &[u8]) -> Vec<u8> {
        [&varints(&[2, 0, 0, value.len() as u64]), value].concat()
    }

    /// Checks that the escaped and the unescaped form of a block both yield `plain`.
    fn assert_exact_in_both_forms(plain: &[u8]) {
        let read = |compressed: &[u8], origin| {
            let header = BlockHeader {
                compressed_bytes: compressed.len().try_into().unwrap(),
                plain_bytes: plain.len().try_into().unwrap(),
                checksum: crc32c::crc32c(compressed),
            };
            let bytes = [&header.encode(0), compressed].concat();
            Block::decode(&bytes, 0, origin).map(|block| block.plain)
        };
        let unescaped = lz4_flex_pinned::block::compress(plain);
        let escaped = MAGIC.escape(BLOCK_MAGIC.escape(unescaped.clone()));

        assert_eq!(read(&escaped, Origin::Stored).as_deref(), Some(plain));
        assert_eq!(read(&escaped, Origin::Search).as_deref(), Some(plain));
        assert_eq!(read(&unescaped, Origin::Stored).as_deref(), Some(plain));

        // After damage, only the escaped form is accepted.
        let expected = (unescaped == escaped).then_some(plain);
        assert_eq!(read(&unescaped, Origin::Search).as_deref(), expected);
    }

    #[test]
    fn a_block_is_read_exactly_in_both_forms() {
        let pieces: [&[u8]; 7] = [b"qvb", b"qvf", b"qvb\0", b"qvf\0", b"1", b"\0", b"aaaaaaaaaaaa"];

        for number in 0..pieces.len().pow(5) {
            let digits = (0..5).map(|power| number / pieces.len().pow(power) % pieces.len());
            let value = Vec::from_iter(digits.map(|digit| pieces[digit])).concat();

            assert_exact_in_both_forms(&plain_block(&value));
        }
    }

    #[test]
    fn an_unescaped_block_that_also_decodes_as_escaped_is_read_exactly() {
        // Without the zero after the prefix, LZ4 takes the last nine bytes for its own commands.
        let value = [&vec![b'a'; 40_000][..], b"qvb\0ABCDEFABCDEF\0\x01\0\x50VWXYZ"].concat();
        let plain = plain_block(&value);

        let unescaped = lz4_flex_pinned::block::compress(&plain);
        let misread = BLOCK_MAGIC.unescape(&unescaped).unwrap();
        let wrong = Block::decompress(&misread, plain.len().try_into().unwrap()).unwrap();
        assert_ne!(wrong.plain, plain);

        assert_exact_in_both_forms(&plain);
    }

    #[test]
    fn a_value_cannot_forge_a_trailer() {
        let body = encode(&MAGIC.0);

        let trailers = body.windows(MAGIC.0.len()).filter(|bytes| *bytes == MAGIC.0);
        assert_eq!(trailers.count(), 1, "only the real trailer has the magic number");
    }

    /// Returns the number of offsets in `body` at which a search would accept a block header.
    fn count_headers(body: &[u8]) -> usize {
        let windows = (0..).zip(body.windows(HEADER_BYTES));
        windows.filter_map(|(offset, bytes)| BlockHeader::decode(bytes, offset)).count()
    }

    /// Returns the first value in `body`.
    fn first_value(body: &[u8]) -> Vec<u8> {
        let header = BlockHeader::decode(&body[..HEADER_BYTES], 0).unwrap();
        let block_end = HEADER_BYTES + header.compressed_bytes as usize;
        let block = Block::decode(&body[..block_end], 0, Origin::Stored).unwrap();
        block.records().next().unwrap().value.to_vec()
    }

    #[test]
    fn a_value_cannot_forge_a_header() {
        let header = BlockHeader { compressed_bytes: 0x0102, plain_bytes: 0x0304, checksum: 5 };

        // A header is valid only at its own offset, so try each offset at which the value may lie.
        for guessed_offset in 0..3 * HEADER_BYTES as u64 {
            let forged = header.encode(guessed_offset);

            let body = encode(&forged);

            assert_eq!(count_headers(&body), 1, "a header for the offset {guessed_offset}");
            assert_eq!(first_value(&body), forged);
        }
    }
}
