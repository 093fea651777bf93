//! Reading a database that may be damaged or forged.
//!
//! No page is read twice, and the elements of a page never overlap. Time and memory are therefore
//! proportional to the size of the file, and a cycle is an error. The free list is not needed.

use std::collections::BTreeMap;
use std::io::{Read, Seek, SeekFrom};
use std::ops::RangeInclusive;

use bytes::{Buf, Bytes};
use quorate_codec::fnv1a;

use super::{
    BRANCH, BUCKET, BUCKET_BYTES, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META_BYTES, PLAIN,
    VERSION,
};
use crate::backup::error::Problem;

/// The accepted page sizes. bbolt uses the page size of the system that created the file.
const PAGE_BYTES: RangeInclusive<usize> = 512..=1 << 24;

/// An open database, in which each bucket can be read once.
pub(crate) struct Reader<R> {
    file: R,
    /// The offset of the last page that was read.
    offset: u64,
    page_bytes: usize,
    /// One flag for each page of the database.
    is_read: Vec<bool>,
    /// The buckets that were not read yet.
    buckets: BTreeMap<Bytes, Bytes>,
}

struct Meta {
    page_bytes: usize,
    root: u64,
    pages: u64,
    transaction: u64,
}

enum Element {
    Child(u64),
    Pair(Bytes, Bytes),
}

impl<R: Read + Seek> Reader<R> {
    /// Opens the database in the first `bytes` bytes of `file`.
    pub(crate) fn open(file: R, bytes: u64) -> Result<Self, Problem> {
        let (is_read, buckets) = Default::default();
        let mut reader = Self { file, offset: 0, page_bytes: 0, is_read, buckets };
        // Both meta pages must be valid. The other one might silently lack the latest writes.
        let first = reader.read_meta(0, bytes)?;
        let second = reader.read_meta(first.page_bytes as u64, bytes)?;
        let meta = if first.transaction < second.transaction { second } else { first };
        let pages = usize::try_from(meta.pages).ok();
        let pages = pages.filter(|_| meta.pages <= bytes / meta.page_bytes as u64);
        reader.is_read = vec![false; pages.ok_or(Problem::Truncated { bytes })?];
        reader.page_bytes = meta.page_bytes;
        let (root, mut buckets) = (reader.read_page(meta.root)?, BTreeMap::new());
        reader.walk(&root, BUCKET, |name, bucket| {
            buckets.insert(name, bucket);
            Ok(())
        })?;
        Ok(Self { buckets, ..reader })
    }

    /// Returns the names of the buckets that were not read yet.
    pub(crate) fn unread(&self) -> impl Iterator<Item = &Bytes> {
        self.buckets.keys()
    }

    /// Visits the pairs of a bucket in key order. A missing bucket has no pairs.
    pub(crate) fn for_each(
        &mut self,
        name: &str,
        visit: impl FnMut(Bytes, Bytes) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let Some(mut bucket) = self.buckets.remove(name.as_bytes()) else { return Ok(()) };
        if bucket.len() < BUCKET_BYTES {
            return Err(self.damaged("a bucket is too short"));
        }
        let root = match bucket.split_to(BUCKET_BYTES).get_u64_le() {
            0 => bucket,
            page => self.read_page(page)?,
        };
        self.walk(&root, PLAIN, visit)
    }

    /// Returns all pairs of a bucket.
    pub(crate) fn pairs(&mut self, name: &str) -> Result<BTreeMap<Bytes, Bytes>, Problem> {
        let mut pairs = BTreeMap::new();
        self.for_each(name, |key, value| {
            pairs.insert(key, value);
            Ok(())
        })?;
        Ok(pairs)
    }

    /// Visits the pairs of a tree without recursion. All pairs must have these `flags`.
    fn walk(
        &mut self,
        root: &Bytes,
        flags: u32,
        mut visit: impl FnMut(Bytes, Bytes) -> Result<(), Problem>,
    ) -> Result<(), Problem> {
        let invalid = "a page has invalid elements";
        let mut stack = decode(root, flags).ok_or_else(|| self.damaged(invalid))?;
        let mut last = Bytes::new();
        while let Some(element) = stack.pop() {
            match element {
                Element::Child(page) => {
                    let elements = decode(&self.read_page(page)?, flags);
                    stack.extend(elements.ok_or_else(|| self.damaged(invalid))?);
                }
                Element::Pair(key, _) if key <= last => {
                    return Err(self.damaged("keys are out of order"));
                }
                Element::Pair(key, value) => {
                    last = key.clone();
                    visit(key, value)?;
                }
            }
        }
        Ok(())
    }

    fn read_meta(&mut self, offset: u64, file_bytes: u64) -> Result<Meta, Problem> {
        let length = HEADER_BYTES + META_BYTES + size_of::<u64>();
        if file_bytes < offset + length as u64 {
            return Err(Problem::Truncated { bytes: file_bytes });
        }
        let mut meta = self.read_at(offset, length)?.split_off(HEADER_BYTES);
        let expected = (MAGIC, VERSION, fnv1a(meta[..META_BYTES].iter().copied()));
        let [magic, version, page_bytes, _] = [(); 4].map(|()| meta.get_u32_le());
        let [root, _, _, pages, transaction, sum] = [(); 6].map(|()| meta.get_u64_le());
        let page_bytes = page_bytes as usize;
        if (magic, version, sum) != expected || !PAGE_BYTES.contains(&page_bytes) {
            return Err(self.damaged("a meta page is invalid"));
        }
        Ok(Meta { page_bytes, root, pages, transaction })
    }

    /// Reads a page with its overflow pages.
    fn read_page(&mut self, id: u64) -> Result<Bytes, Problem> {
        self.mark_read(id)?;
        let offset = id * self.page_bytes as u64;
        let page = self.read_at(offset, self.page_bytes)?;
        let mut header = &page[..];
        let (own_id, _, overflow) = (header.get_u64_le(), header.get_u32_le(), header.get_u32_le());
        if own_id != id {
            return Err(self.damaged("a page has the wrong id"));
        }
        if overflow == 0 {
            return Ok(page);
        }
        (id + 1..=id + u64::from(overflow)).try_for_each(|next| self.mark_read(next))?;
        let length = (overflow as usize + 1).checked_mul(self.page_bytes);
        self.read_at(offset, length.ok_or_else(|| self.damaged("a page is too large"))?)
    }

    fn mark_read(&mut self, id: u64) -> Result<(), Problem> {
        let flag = usize::try_from(id).ok().and_then(|id| self.is_read.get_mut(id));
        match flag.map(|flag| std::mem::replace(flag, true)) {
            Some(false) => Ok(()),
            Some(true) => Err(self.damaged(&format!("page {id} is used twice"))),
            None => Err(self.damaged(&format!("page {id} is outside the database"))),
        }
    }

    fn read_at(&mut self, offset: u64, length: usize) -> Result<Bytes, Problem> {
        self.offset = offset;
        let mut bytes = vec![0; length];
        self.file.seek(SeekFrom::Start(offset))?;
        self.file.read_exact(&mut bytes)?;
        Ok(bytes.into())
    }

    fn damaged(&self, what: &str) -> Problem {
        Problem::Damaged { offset: self.offset, what: what.to_owned() }
    }
}

/// Returns the elements of a branch or leaf in reverse order, or `None` if the page is invalid.
fn decode(page: &Bytes, flags: u32) -> Option<Vec<Element>> {
    let mut header = page.get(size_of::<u64>()..HEADER_BYTES)?;
    let (kind, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
    if kind != LEAF && (kind != BRANCH || count == 0) {
        return None;
    }
    let table_end = HEADER_BYTES + count * ELEMENT_BYTES;
    let mut table = page.get(HEADER_BYTES..table_end)?;
    let mut data = page.slice(table_end..);
    let mut elements = Vec::with_capacity(count);
    for _ in 0..count {
        let offset = table.len() + (page.len() - table_end - data.len());
        if (kind == LEAF && table.get_u32_le() != flags) || table.get_u32_le() as usize != offset {
            return None;
        }
        let mut next = |length: usize| (length <= data.len()).then(|| data.split_to(length));
        let key = next(table.get_u32_le() as usize)?;
        elements.push(match kind == LEAF {
            true => Element::Pair(key, next(table.get_u32_le() as usize)?),
            false => Element::Child(table.get_u64_le()),
        });
    }
    elements.reverse();
    Some(elements)
}
