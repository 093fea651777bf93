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
use crate::error::Problem;

/// The accepted page sizes. bbolt uses the page size of the system that created the file.
const PAGE_BYTES: RangeInclusive<usize> = 512..=1 << 24;

/// An open database, in which each bucket can be read once.
pub(crate) struct Reader<R> {
    file: R,
    /// The offset of the last page that was read. Errors report it as the position of the damage.
    offset: u64,
    page_bytes: usize,
    /// One flag for each page of the database.
    is_read: Vec<bool>,
    /// The buckets that were not read yet.
    buckets: BTreeMap<Bytes, Bytes>,
}

impl<R: Read + Seek> Reader<R> {
    /// Opens the database in the first `bytes` bytes of `file`, and reads its list of buckets.
    pub(crate) fn open(file: R, bytes: u64) -> Result<Self, Problem> {
        let mut reader =
            Self { file, offset: 0, page_bytes: 0, is_read: Vec::new(), buckets: BTreeMap::new() };

        // If one meta page is damaged, the other may lack the latest writes. So both must be valid.
        let first = reader.read_meta(0, bytes)?;
        let second = reader.read_meta(first.page_bytes as u64, bytes)?;
        let meta = if first.transaction < second.transaction { second } else { first };

        // The number of pages may be forged, so it is checked before it sizes an allocation.
        if bytes / (meta.page_bytes as u64) < meta.pages {
            return Err(Problem::Truncated { bytes });
        }
        let pages = usize::try_from(meta.pages).map_err(|_| Problem::Truncated { bytes })?;
        reader.is_read = vec![false; pages];
        reader.page_bytes = meta.page_bytes;

        // The root tree maps the name of each bucket to that bucket.
        let root = reader.read_page(meta.root)?;
        let mut buckets = BTreeMap::new();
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
        let Some(root) = self.read_root(name)? else { return Ok(()) };
        self.walk(&root, PLAIN, visit)
    }

    /// Returns the highest key of a bucket, and reads only the pages that lead to it.
    pub(crate) fn last_key(&mut self, name: &str) -> Result<Option<Bytes>, Problem> {
        let Some(root) = self.read_root(name)? else { return Ok(None) };

        // The stack has the highest key on top. An empty leaf leads on to the page before it.
        let mut stack = self.elements(&root, PLAIN)?;
        while let Some(element) = stack.pop() {
            match element {
                Element::Child(id) => {
                    let page = self.read_page(id)?;
                    stack.extend(self.elements(&page, PLAIN)?);
                }
                Element::Pair { key, .. } => return Ok(Some(key)),
            }
        }
        Ok(None)
    }

    /// Returns the root page of a bucket, unless that bucket is missing or was read before.
    fn read_root(&mut self, name: &str) -> Result<Option<Bytes>, Problem> {
        let Some(mut bucket) = self.buckets.remove(name.as_bytes()) else { return Ok(None) };
        if bucket.len() < BUCKET_BYTES {
            return Err(self.damaged("a bucket is too short"));
        }

        // A small bucket has no page of its own. Its only leaf follows the header inline.
        let mut header = bucket.split_to(BUCKET_BYTES);
        match header.get_u64_le() {
            0 => Ok(Some(bucket)),
            id => self.read_page(id).map(Some),
        }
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
        // The stack holds the unvisited elements, with the smallest key on top.
        let mut stack = Vec::new();
        self.push_elements(&mut stack, root, flags)?;

        let mut previous_key = Bytes::new();
        while let Some(element) = stack.pop() {
            match element {
                Element::Child(id) => {
                    let page = self.read_page(id)?;
                    self.push_elements(&mut stack, &page, flags)?;
                }
                Element::Pair { key, value } => {
                    // Callers rely on the order, for example to import the revisions in sequence.
                    if key <= previous_key {
                        return Err(self.damaged("keys are out of order"));
                    }
                    previous_key = key.clone();
                    visit(key, value)?;
                }
            }
        }
        Ok(())
    }

    /// Pushes the elements of a page, so that its first one ends on top of the stack.
    fn push_elements(
        &self,
        stack: &mut Vec<Element>,
        page: &Bytes,
        flags: u32,
    ) -> Result<(), Problem> {
        stack.extend(self.elements(page, flags)?.into_iter().rev());
        Ok(())
    }

    fn elements(&self, page: &Bytes, flags: u32) -> Result<Vec<Element>, Problem> {
        decode_elements(page, flags).ok_or_else(|| self.damaged("a page has invalid elements"))
    }

    /// Reads and verifies the meta page at `offset`.
    fn read_meta(&mut self, offset: u64, file_bytes: u64) -> Result<Meta, Problem> {
        let length = HEADER_BYTES + META_BYTES + size_of::<u64>();
        if file_bytes < offset + length as u64 {
            return Err(Problem::Truncated { bytes: file_bytes });
        }

        let page = self.read_at(offset, length)?;
        Meta::decode(&page[HEADER_BYTES..]).ok_or_else(|| self.damaged("a meta page is invalid"))
    }

    /// Reads a page with its overflow pages.
    fn read_page(&mut self, id: u64) -> Result<Bytes, Problem> {
        // This also checks that the id is within the database, so the offset cannot overflow.
        self.mark_read(id)?;
        let offset = id * self.page_bytes as u64;
        let page = self.read_at(offset, self.page_bytes)?;

        let header = Header::decode(&page);
        if header.id != id {
            return Err(self.damaged("a page has the wrong id"));
        }
        if header.overflow_pages == 0 {
            return Ok(page);
        }

        // The count may be forged, so all of its pages must exist before it sizes an allocation.
        for overflow_id in id + 1..=id + u64::from(header.overflow_pages) {
            self.mark_read(overflow_id)?;
        }
        let pages = header.overflow_pages as usize + 1;
        let Some(length) = pages.checked_mul(self.page_bytes) else {
            return Err(self.damaged("a page is too large"));
        };
        self.read_at(offset, length)
    }

    /// Records that a page is read. Fails if it does not exist, or was read before.
    fn mark_read(&mut self, id: u64) -> Result<(), Problem> {
        let flag = usize::try_from(id).ok().and_then(|id| self.is_read.get_mut(id));
        let Some(is_read) = flag else {
            return Err(self.damaged(&format!("page {id} is outside the database")));
        };
        if *is_read {
            return Err(self.damaged(&format!("page {id} is used twice")));
        }

        *is_read = true;
        Ok(())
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

/// The beginning of each page.
struct Header {
    id: u64,
    kind: u16,
    elements: u16,
    /// The number of following pages that belong to this one.
    overflow_pages: u32,
}

impl Header {
    /// Decodes the header of a page, which must have at least [`HEADER_BYTES`] bytes.
    fn decode(mut page: &[u8]) -> Self {
        Self {
            id: page.get_u64_le(),
            kind: page.get_u16_le(),
            elements: page.get_u16_le(),
            overflow_pages: page.get_u32_le(),
        }
    }
}

/// The needed fields of a meta page.
struct Meta {
    page_bytes: usize,
    /// The root page of the tree of the buckets.
    root: u64,
    /// The number of pages in the database.
    pages: u64,
    /// The number of the transaction that wrote this page.
    transaction: u64,
}

impl Meta {
    /// Decodes the fields and their checksum. Returns `None` if they are invalid.
    fn decode(mut fields: &[u8]) -> Option<Self> {
        let expected_sum = fnv1a(fields[..META_BYTES].iter().copied());

        let magic = fields.get_u32_le();
        let version = fields.get_u32_le();
        let page_bytes = fields.get_u32_le() as usize;
        let _flags = fields.get_u32_le();
        let root = fields.get_u64_le();
        let _sequence = fields.get_u64_le();
        let _free_list = fields.get_u64_le();
        let pages = fields.get_u64_le();
        let transaction = fields.get_u64_le();
        let sum = fields.get_u64_le();

        let is_supported = magic == MAGIC && version == VERSION && PAGE_BYTES.contains(&page_bytes);
        if !is_supported || sum != expected_sum {
            return None;
        }
        Some(Self { page_bytes, root, pages, transaction })
    }
}

enum Element {
    /// An element of a branch, with the id of its page.
    Child(u64),
    /// An element of a leaf.
    Pair { key: Bytes, value: Bytes },
}

impl Element {
    /// Decodes an element of a branch, which must have this `offset`. Removes its key from `data`.
    fn decode_child(mut fields: &[u8], offset: usize, data: &mut Bytes) -> Option<Self> {
        let stored_offset = fields.get_u32_le() as usize;
        let key_bytes = fields.get_u32_le() as usize;
        let id = fields.get_u64_le();
        if stored_offset != offset || data.len() < key_bytes {
            return None;
        }

        // The walk visits every child, so it needs no key to choose one.
        data.advance(key_bytes);
        Some(Self::Child(id))
    }

    /// Decodes an element of a leaf, which must have these `flags` and this `offset`. Removes its
    /// key and its value from `data`.
    fn decode_pair(mut fields: &[u8], flags: u32, offset: usize, data: &mut Bytes) -> Option<Self> {
        let stored_flags = fields.get_u32_le();
        let stored_offset = fields.get_u32_le() as usize;
        let key_bytes = fields.get_u32_le() as usize;
        let value_bytes = fields.get_u32_le() as usize;
        if stored_flags != flags || stored_offset != offset {
            return None;
        }
        if data.len() < key_bytes.checked_add(value_bytes)? {
            return None;
        }

        let key = data.split_to(key_bytes);
        let value = data.split_to(value_bytes);
        Some(Self::Pair { key, value })
    }
}

/// Returns the elements of a branch or leaf, or `None` if the page is invalid.
fn decode_elements(page: &Bytes, flags: u32) -> Option<Vec<Element>> {
    let header = Header::decode(page.get(..HEADER_BYTES)?);
    let count = usize::from(header.elements);
    let is_leaf = header.kind == LEAF;
    let is_branch = header.kind == BRANCH && count != 0;
    if !is_leaf && !is_branch {
        return None;
    }

    let table_end = HEADER_BYTES + count * ELEMENT_BYTES;
    let table = page.get(HEADER_BYTES..table_end)?;
    let mut data = page.slice(table_end..);

    let mut elements = Vec::with_capacity(count);
    for (position, fields) in table.chunks(ELEMENT_BYTES).enumerate() {
        // Each element must point at the first unused byte, so that no two of them overlap.
        let element_start = HEADER_BYTES + position * ELEMENT_BYTES;
        let data_start = page.len() - data.len();
        let offset = data_start - element_start;

        let element = if is_leaf {
            Element::decode_pair(fields, flags, offset, &mut data)?
        } else {
            Element::decode_child(fields, offset, &mut data)?
        };
        elements.push(element);
    }
    Some(elements)
}
