//! Writing a database as a stream.
//!
//! Children precede their parents, so the writer buffers only one leaf and the first key of each
//! earlier leaf. The meta pages come first and describe the end, so they need an earlier dry run.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::mem::take;

use bytes::BufMut;
use quorate_codec::fnv1a;

use super::{
    BRANCH, BUCKET, ELEMENT_BYTES, FREE_LIST, HEADER_BYTES, LEAF, MAGIC, META, PLAIN, VERSION,
};

const PAGE_BYTES: usize = 4096;

/// The maximum number of children of a branch. With revisions as keys, they fit into one page.
const CHILDREN_MAX: usize = 112;

const FREE_LIST_PAGE: u64 = 2;

/// The content of the meta pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    root: u64,
    pages: u64,
}

impl Layout {
    /// Returns the size of the database.
    pub(crate) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// A writer that fills one bucket at a time.
pub(crate) struct Writer<W> {
    out: W,
    /// The number of written pages.
    pages: u64,
    /// The root page of each finished bucket.
    buckets: BTreeMap<&'static str, u64>,
    /// The first key and the page of each finished leaf of the current tree.
    leaves: Vec<(Vec<u8>, u64)>,
    /// The flags, key length and value length of each element of the current leaf.
    elements: Vec<(u32, usize, usize)>,
    /// The keys and values of the current leaf.
    data: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Starts a database. It is valid only if [`finish`](Self::finish) returns the same `layout`.
    pub(crate) fn new(out: W, layout: Layout) -> io::Result<Self> {
        let (buckets, leaves, elements, data) = Default::default();
        let mut writer = Self { out, pages: 0, buckets, leaves, elements, data };
        for transaction in [0, 1] {
            let mut meta = [MAGIC, VERSION, narrow(PAGE_BYTES)?, 0].map(u32::to_le_bytes).concat();
            for number in [layout.root, 0, FREE_LIST_PAGE, layout.pages, transaction] {
                meta.put_u64_le(number);
            }
            meta.put_u64_le(fnv1a(meta.iter().copied()));
            writer.write_page(META, &[], &meta)?;
        }
        writer.write_page(FREE_LIST, &[], &[])?;
        Ok(writer)
    }

    /// Adds a pair to the current bucket. The keys must ascend.
    pub(crate) fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.push(PLAIN, key, value)
    }

    /// Names the current bucket, which may be empty, and starts the next one.
    pub(crate) fn end_bucket(&mut self, name: &'static str) -> io::Result<()> {
        let root = self.end_tree()?;
        assert!(self.buckets.insert(name, root).is_none(), "each bucket is written once");
        Ok(())
    }

    /// Writes the tree of the buckets.
    pub(crate) fn finish(mut self) -> io::Result<Layout> {
        for (name, root) in take(&mut self.buckets) {
            self.push(BUCKET, name.as_bytes(), &[root, 0].map(u64::to_le_bytes).concat())?;
        }
        Ok(Layout { root: self.end_tree()?, pages: self.pages })
    }

    fn push(&mut self, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        let used = HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len();
        let free = used.next_multiple_of(PAGE_BYTES) - used;
        // A leaf overflows rather than waste much space, because padding uses etcd's quota.
        if free < ELEMENT_BYTES + key.len() + value.len() && free <= used / 4 {
            self.end_leaf()?;
        }
        self.elements.push((flags, key.len(), value.len()));
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
        Ok(())
    }

    fn end_leaf(&mut self) -> io::Result<()> {
        let (elements, data) = (take(&mut self.elements), take(&mut self.data));
        let (mut table, mut offset) = (Vec::new(), elements.len() * ELEMENT_BYTES);
        for &(flags, key, value) in &elements {
            for number in [flags, narrow(offset - table.len())?, narrow(key)?, narrow(value)?] {
                table.put_u32_le(number);
            }
            offset += key + value;
        }
        let page = self.write_page(LEAF, &table, &data)?;
        let first = elements.first().map_or(0, |(_, key, _)| *key);
        self.leaves.push((data[..first].to_vec(), page));
        Ok(())
    }

    /// Writes the last leaf and all branches. Returns the root.
    fn end_tree(&mut self) -> io::Result<u64> {
        self.end_leaf()?;
        let mut level = take(&mut self.leaves);
        while 1 < level.len() {
            let (mut rest, mut parents) = (&level[..], Vec::new());
            // Distribute the children evenly. bbolt panics if it rebalances an only child.
            for branches in (1..=level.len().div_ceil(CHILDREN_MAX)).rev() {
                let (children, later) = rest.split_at(rest.len() / branches);
                parents.push((children[0].0.clone(), self.write_branch(children)?));
                rest = later;
            }
            level = parents;
        }
        Ok(level[0].1)
    }

    fn write_branch(&mut self, children: &[(Vec<u8>, u64)]) -> io::Result<u64> {
        let (mut table, mut keys) = (Vec::new(), Vec::new());
        for (key, page) in children {
            table.put_u32_le(narrow(children.len() * ELEMENT_BYTES + keys.len() - table.len())?);
            table.put_u32_le(narrow(key.len())?);
            table.put_u64_le(*page);
            keys.extend_from_slice(key);
        }
        self.write_page(BRANCH, &table, &keys)
    }

    /// Writes a page with the elements in `table`, and returns its id.
    fn write_page(&mut self, kind: u16, table: &[u8], data: &[u8]) -> io::Result<u64> {
        let (id, bytes) = (self.pages, HEADER_BYTES + table.len() + data.len());
        let pages = bytes.div_ceil(PAGE_BYTES);
        let mut header = id.to_le_bytes().to_vec();
        header.put_u16_le(kind);
        header.put_u16_le(narrow(table.len() / ELEMENT_BYTES)?);
        header.put_u32_le(narrow(pages - 1)?);
        for part in [&header, table, data, &[0; PAGE_BYTES][..pages * PAGE_BYTES - bytes]] {
            self.out.write_all(part)?;
        }
        self.pages += pages as u64;
        Ok(id)
    }
}

fn narrow<T: TryFrom<usize>>(number: usize) -> io::Result<T> {
    let text = "a value is too large for etcd's format; use the native format";
    T::try_from(number).map_err(|_| io::Error::other(text))
}
