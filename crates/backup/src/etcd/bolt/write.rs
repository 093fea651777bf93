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

/// The id of the empty free list, which follows the two meta pages.
const FREE_LIST_PAGE: u64 = 2;

/// The content of the meta pages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Layout {
    /// The root page of the tree of the buckets.
    root: u64,
    /// The number of pages in the database.
    pages: u64,
}

impl Layout {
    /// Returns the size of the database.
    pub(crate) fn bytes(self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Returns the fields of a meta page, followed by their checksum.
    fn encode_meta(self, transaction: u64) -> io::Result<Vec<u8>> {
        let mut meta = Vec::new();
        meta.put_u32_le(MAGIC);
        meta.put_u32_le(VERSION);
        meta.put_u32_le(narrow(PAGE_BYTES)?);
        meta.put_u32_le(0); // The flags are unused.
        meta.put_slice(&encode_bucket(self.root));
        meta.put_u64_le(FREE_LIST_PAGE);
        meta.put_u64_le(self.pages);
        meta.put_u64_le(transaction);

        let sum = fnv1a(meta.iter().copied());
        meta.put_u64_le(sum);
        Ok(meta)
    }
}

/// A writer that fills one bucket at a time.
pub(crate) struct Writer<W> {
    out: W,
    /// The number of written pages.
    pages: u64,
    /// The root page of each finished bucket.
    buckets: BTreeMap<&'static str, u64>,
    /// The finished leaves of the current tree.
    leaves: Vec<Child>,
    /// The current leaf, which is not written yet.
    leaf: Leaf,
}

impl<W: Write> Writer<W> {
    /// Starts a database. It is valid only if [`finish`](Self::finish) returns the same `layout`.
    pub(crate) fn new(out: W, layout: Layout) -> io::Result<Self> {
        let mut writer = Self {
            out,
            pages: 0,
            buckets: BTreeMap::new(),
            leaves: Vec::new(),
            leaf: Leaf::default(),
        };

        for transaction in [0, 1] {
            writer.write_page(META, &[], &layout.encode_meta(transaction)?)?;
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
        let previous = self.buckets.insert(name, root);
        assert!(previous.is_none(), "each bucket is written once");
        Ok(())
    }

    /// Writes the tree of the buckets, and returns the layout of the whole database.
    pub(crate) fn finish(mut self) -> io::Result<Layout> {
        for (name, root) in take(&mut self.buckets) {
            self.push(BUCKET, name.as_bytes(), &encode_bucket(root))?;
        }

        let root = self.end_tree()?;
        Ok(Layout { root, pages: self.pages })
    }

    fn push(&mut self, flags: u32, key: &[u8], value: &[u8]) -> io::Result<()> {
        let used = self.leaf.bytes();
        let free = used.next_multiple_of(PAGE_BYTES) - used;
        let fits = ELEMENT_BYTES + key.len() + value.len() <= free;

        // A leaf overflows rather than waste much space, because padding uses etcd's quota.
        let wastes_little = free <= used / 4;
        if !fits && wastes_little {
            self.end_leaf()?;
        }

        self.leaf.push(flags, key, value);
        Ok(())
    }

    /// Writes the current leaf, and starts the next one.
    fn end_leaf(&mut self) -> io::Result<()> {
        let leaf = take(&mut self.leaf);
        let page = self.write_page(LEAF, &leaf.encode_table()?, &leaf.data)?;
        self.leaves.push(Child { first_key: leaf.first_key().to_vec(), page });
        Ok(())
    }

    /// Writes the last leaf and all branches. Returns the root.
    fn end_tree(&mut self) -> io::Result<u64> {
        self.end_leaf()?;

        let mut level = take(&mut self.leaves);
        while 1 < level.len() {
            level = self.write_parents(&level)?;
        }
        Ok(level[0].page)
    }

    /// Writes the branches above one level of a tree, and returns them as the next level.
    fn write_parents(&mut self, level: &[Child]) -> io::Result<Vec<Child>> {
        let branches = level.len().div_ceil(CHILDREN_MAX);
        let mut parents = Vec::new();
        let mut remaining = level;

        // Distribute the children evenly. bbolt panics if it rebalances an only child.
        for branches_left in (1..=branches).rev() {
            let (children, later) = remaining.split_at(remaining.len() / branches_left);
            let page = self.write_branch(children)?;
            parents.push(Child { first_key: children[0].first_key.clone(), page });
            remaining = later;
        }
        Ok(parents)
    }

    /// Writes a branch, and returns its id.
    fn write_branch(&mut self, children: &[Child]) -> io::Result<u64> {
        let table_bytes = children.len() * ELEMENT_BYTES;
        let mut table = Vec::new();
        let mut keys = Vec::new();

        for child in children {
            // The offset is the distance from this element to its key, which follows the table.
            let offset = table_bytes + keys.len() - table.len();
            table.put_u32_le(narrow(offset)?);
            table.put_u32_le(narrow(child.first_key.len())?);
            table.put_u64_le(child.page);
            keys.extend_from_slice(&child.first_key);
        }

        self.write_page(BRANCH, &table, &keys)
    }

    /// Writes a page with the elements in `table`, and returns its id.
    fn write_page(&mut self, kind: u16, table: &[u8], data: &[u8]) -> io::Result<u64> {
        let id = self.pages;
        let bytes = HEADER_BYTES + table.len() + data.len();
        let pages = bytes.div_ceil(PAGE_BYTES);
        let overflow_pages = pages - 1;
        let padding_bytes = pages * PAGE_BYTES - bytes;

        let mut header = Vec::with_capacity(HEADER_BYTES);
        header.put_u64_le(id);
        header.put_u16_le(kind);
        header.put_u16_le(narrow(table.len() / ELEMENT_BYTES)?);
        header.put_u32_le(narrow(overflow_pages)?);

        self.out.write_all(&header)?;
        self.out.write_all(table)?;
        self.out.write_all(data)?;
        self.out.write_all(&[0; PAGE_BYTES][..padding_bytes])?;

        self.pages += pages as u64;
        Ok(id)
    }
}

/// A written leaf or branch, as its parent lists it.
struct Child {
    first_key: Vec<u8>,
    page: u64,
}

/// The content of a leaf.
#[derive(Default)]
struct Leaf {
    elements: Vec<Element>,
    /// The key and the value of each element, without gaps.
    data: Vec<u8>,
}

/// An element of a leaf. Its offset is known only once the leaf is complete.
struct Element {
    flags: u32,
    key_bytes: usize,
    value_bytes: usize,
}

impl Leaf {
    fn push(&mut self, flags: u32, key: &[u8], value: &[u8]) {
        self.elements.push(Element { flags, key_bytes: key.len(), value_bytes: value.len() });
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    /// Returns the size of the page without its padding.
    fn bytes(&self) -> usize {
        HEADER_BYTES + self.elements.len() * ELEMENT_BYTES + self.data.len()
    }

    /// Returns the first key, which is empty if the leaf is.
    fn first_key(&self) -> &[u8] {
        let key_bytes = self.elements.first().map_or(0, |element| element.key_bytes);
        &self.data[..key_bytes]
    }

    /// Encodes the elements, which precede the data in the page.
    fn encode_table(&self) -> io::Result<Vec<u8>> {
        let mut table = Vec::new();
        let mut key_start = self.elements.len() * ELEMENT_BYTES;

        for element in &self.elements {
            // The offset is the distance from this element to its key.
            let offset = key_start - table.len();
            table.put_u32_le(element.flags);
            table.put_u32_le(narrow(offset)?);
            table.put_u32_le(narrow(element.key_bytes)?);
            table.put_u32_le(narrow(element.value_bytes)?);
            key_start += element.key_bytes + element.value_bytes;
        }
        Ok(table)
    }
}

/// Encodes the header of a bucket: its root page, and a sequence of 0.
fn encode_bucket(root: u64) -> Vec<u8> {
    [root, 0].map(u64::to_le_bytes).concat()
}

/// Converts a size to the type of its field. Fails if it does not fit.
fn narrow<T: TryFrom<usize>>(number: usize) -> io::Result<T> {
    let text = "a value is too large for etcd's format; use the native format";
    T::try_from(number).map_err(|_| io::Error::other(text))
}
