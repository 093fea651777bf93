//! Helpers that find, damage and forge the record of a block.

use quorate_log::{Block, MemDisk};

use crate::disk::segments;

/// The size of a record header. A marker, a reset and an `Opened` record consist only of a header.
pub const HEADER_BYTES: usize = 64;

pub const SEGMENT_HEADER_BYTES: usize = 128;

/// The offset of the first appended record in a new log. It follows the `Opened` record.
pub const FIRST_RECORD: usize = SEGMENT_HEADER_BYTES + HEADER_BYTES;

/// The size of an encoded entry without its body.
pub const ENTRY_FRAME_BYTES: usize = 21;

/// A field of a record header, with a new value.
#[derive(Clone, Copy, Debug)]
pub enum Field {
    LengthSynced(u32),
    BodyBytes(u32),
    Count(u32),
    First(u64),
}

/// The location of a record on a disk.
pub struct Stored {
    disk: MemDisk,
    pub name: String,
    /// The offset of the header.
    pub start: usize,
    /// The offset of the next record.
    pub end: usize,
}

impl Stored {
    /// Finds the record of a block, whose bytes must be unique.
    pub fn find(disk: &MemDisk, block: &Block) -> Self {
        let body = &block.bytes()[..];

        for name in segments(disk) {
            let content = disk.content(&name).unwrap();
            if let Some(at) = content.windows(body.len()).position(|bytes| bytes == body) {
                let end = (at + body.len()).next_multiple_of(8);
                return Self { disk: disk.clone(), name, start: at - HEADER_BYTES, end };
            }
        }

        panic!("no segment holds the block");
    }

    pub fn damage_header(&self) {
        self.edit(|bytes| bytes[self.start] ^= 1);
    }

    pub fn damage_body(&self) {
        self.edit(|bytes| bytes[self.start + HEADER_BYTES] ^= 1);
    }

    /// Erases the header that follows the record, such as a marker.
    pub fn erase_next_header(&self) {
        self.edit(|bytes| bytes[self.end..][..HEADER_BYTES].fill(0));
    }

    /// Changes a field of the header, and corrects the header's checksum.
    pub fn forge(&self, field: Field) {
        let (offset, value) = match field {
            Field::LengthSynced(length) => (9, length.to_le_bytes()[1..].to_vec()),
            Field::BodyBytes(length) => (36, length.to_le_bytes().to_vec()),
            Field::Count(count) => (44, count.to_le_bytes().to_vec()),
            Field::First(index) => (48, index.to_le_bytes().to_vec()),
        };

        self.edit(|bytes| {
            let header = &mut bytes[self.start..][..HEADER_BYTES];
            header[offset..][..value.len()].copy_from_slice(&value);
            let checksum = crc32c::crc32c(&header[8..]) ^ MemDisk::SALT;
            header[4..8].copy_from_slice(&checksum.to_le_bytes());
        });
    }

    /// Changes the content of the record's segment.
    pub fn edit(&self, change: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = self.disk.content(&self.name).unwrap();
        change(&mut bytes);
        self.disk.set_content(&self.name, bytes);
    }
}
