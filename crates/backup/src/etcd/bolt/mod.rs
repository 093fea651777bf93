//! The file format of bbolt, etcd's database. All numbers are little-endian.
//!
//! A file consists of numbered pages of equal size. A page may overflow into the following ones.
//! Pages 0 and 1 are meta pages, and the newer one names the root of a B+ tree of *buckets*. Each
//! bucket is another B+ tree, of keys and values.
//!
//! | part | fields, with their sizes |
//! |---|---|
//! | page header | id 8, kind 2, elements 2, overflow pages 4 |
//! | meta | magic 4, version 4, page size 4, flags 4, root 16, free list 8, pages 8, txn 8, sum 8 |
//! | branch element | offset 4, key length 4, child page 8 |
//! | leaf element | flags 4, offset 4, key length 4, value length 4 |
//! | bucket | root page 8, sequence 8; if the root is 0, a leaf page follows inline |
//!
//! The keys and values of a page follow its elements without gaps. Each offset is relative to its
//! element.

mod read;
mod write;

pub(super) use read::Reader;
pub(super) use write::{Layout, Writer};

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;

const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
const BUCKET_BYTES: usize = 16;
/// The size of the fields that the checksum of a meta page covers.
const META_BYTES: usize = 56;

// The kinds of pages.
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE_LIST: u16 = 0x10;

// The flags of a leaf element, which depend on the type of its value.
const PLAIN: u32 = 0;
const BUCKET: u32 = 1;

/// Returns whether a file that begins with `head` is a bbolt database.
pub(crate) fn is_database(head: &[u8]) -> bool {
    head.get(HEADER_BYTES..).is_some_and(|meta| meta.starts_with(&MAGIC.to_le_bytes()))
}
