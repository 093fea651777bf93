//! Writing a snapshot.

use std::io::{self, Write};
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{MAGIC, VERSION};
use crate::View;
use crate::hash::StateHash;
use crate::mvcc::leaf::{HistoryVisitor, WalkCursor};
use crate::mvcc::version::{Metadata, Version};

/// A [`View`] and its state hash, ready to be serialized.
/// [`Store::snapshot`](crate::Store::snapshot) creates it.
#[derive(Debug)]
pub struct Snapshot {
    view: View,
    hash: StateHash,
}

impl Snapshot {
    pub(crate) fn new(view: View, hash: StateHash) -> Self {
        Self { view, hash }
    }

    /// Returns the underlying view.
    pub fn view(&self) -> &View {
        &self.view
    }

    pub(crate) fn into_view(self) -> View {
        self.view
    }

    /// Estimates the number of bytes that [`write_to`](Self::write_to) writes. The estimate is too
    /// high while physical compaction is incomplete.
    pub fn bytes_estimate(&self) -> u64 {
        let status = self.view.status();
        // Subtract the per-version overhead that exists only in memory; see
        // `docs/snapshot-format.md`.
        let overhead = i64::try_from(size_of::<Version>()).expect("a size is small");
        status.bytes.saturating_sub(status.versions.saturating_mul(overhead)).cast_unsigned()
    }

    /// Returns the state hash of the snapshot.
    pub fn state_hash(&self) -> u64 {
        self.hash.value()
    }

    /// Writes the readable history of the view. Members that applied the same commands write
    /// identical bytes, on every call.
    ///
    /// Each write to `out` contains a few tens of kilobytes, or one large value. The store's lock
    /// is held only while the data for the next write is collected. Memory use does not depend on
    /// the size of the store. `out` is not flushed.
    ///
    /// # Errors
    /// Fails if `out` fails. The partial output is not a valid snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        let status = self.view.status();
        let mut page = Page::default();
        page.bytes.extend(MAGIC);
        page.bytes.extend(VERSION.to_le_bytes());
        page.bytes.extend(status.revision.to_le_bytes());
        page.bytes.extend(status.compacted.to_le_bytes());
        page.bytes.extend(self.hash.value().to_le_bytes());
        let mut next = Some(WalkCursor::default());
        while let Some(cursor) = next {
            next = self.view.context().walk(&cursor, &mut page);
            page.write_to(out)?;
        }
        let live = status.keys.cast_unsigned();
        for number in [0, page.keys, page.versions, live] {
            put_number(&mut page.bytes, number);
        }
        page.write_to(out)
    }
}

/// The output buffer and the state of the encoder.
#[derive(Debug, Default)]
struct Page {
    bytes: Vec<u8>,
    /// A large value that follows `bytes`. It is shared with the store until it has been written.
    value: Bytes,
    /// The previous version of the current key.
    last: Option<Last>,
    /// The totals for the end marker.
    keys: u64,
    versions: u64,
}

/// The base for delta-encoding the next version.
#[derive(Clone, Copy, Debug)]
struct Last {
    revision: i64,
    /// The creation revision and version, or `None` for a tombstone.
    generation: Option<(i64, i64)>,
}

impl Page {
    /// Writes and clears the buffer.
    fn write_to(&mut self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.bytes)?;
        self.bytes.clear();
        out.write_all(&std::mem::take(&mut self.value))
    }

    /// Encodes a version without its value.
    fn header(&mut self, version: &Version, metadata: &Metadata) {
        let last = self.last.take();
        let since = version.revision() - last.map_or(0, |last| last.revision);
        let kind = u64::from(version.is_tombstone());
        put_number(&mut self.bytes, since.cast_unsigned() << 1 | kind);
        put_number(&mut self.bytes, metadata.sub.cast_unsigned());
        let generation =
            (!version.is_tombstone()).then_some((metadata.create_revision, metadata.version));
        self.last = Some(Last { revision: version.revision(), generation });
        let Some(generation) = generation else { return };
        match last.map(|last| last.generation) {
            None => self.generation(version.revision(), generation),
            // The creation revision and version number follow from the previous version, so they
            // are not written.
            Some(None) => assert_eq!(generation, (version.revision(), 1), "a new generation"),
            Some(Some((create, count))) => assert_eq!(generation, (create, count + 1), "no gap"),
        }
        put_number(&mut self.bytes, metadata.lease.cast_unsigned());
    }

    /// Encodes the version number and the creation revision of a key.
    fn generation(&mut self, revision: i64, (create_revision, version): (i64, i64)) {
        put_number(&mut self.bytes, (version - 1).cast_unsigned());
        if version != 1 {
            put_number(&mut self.bytes, (revision - create_revision).cast_unsigned());
        }
    }
}

impl HistoryVisitor for Page {
    fn key(&mut self, key: &[u8], versions: usize) {
        self.keys += 1;
        self.last = None;
        put_number(&mut self.bytes, count(versions));
        put_number(&mut self.bytes, count(key.len()));
        self.bytes.extend_from_slice(key);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        self.versions += 1;
        let metadata = version.metadata();
        self.header(version, &metadata);
        if !version.is_tombstone() {
            let value = version.value(&metadata);
            put_number(&mut self.bytes, count(value.len()));
            if SHARED_BYTES_MIN <= value.len() {
                self.value = version.value_shared(&metadata);
                return ControlFlow::Break(());
            }
            self.bytes.extend_from_slice(value);
        }
        if self.bytes.len() < PAGE_BYTES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

/// Appends a varint.
fn put_number(bytes: &mut Vec<u8>, number: u64) {
    quorate_codec::encode_varint(number, |byte| bytes.push(byte));
}

fn count(items: usize) -> u64 {
    u64::try_from(items).expect("a length fits")
}

/// The buffer size at which the encoder pauses, releases the store's lock and writes the buffer.
const PAGE_BYTES: usize = 1 << 16;

/// The minimum size of a value that is referenced rather than copied while the store's lock is
/// held. Smaller values are copied, because the first reference to a value allocates a counter.
const SHARED_BYTES_MIN: usize = 1 << 14;
