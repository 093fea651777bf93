//! Encoding snapshots and deltas.

use std::io::{self, Read, Write};
use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_codec::NewValueFile;
use quorate_codec::NewValueFiles;

use super::merge::Merge;
use super::{Decoder, Delta, HAS_CHECKPOINT, MAGIC, Preamble, VERSION};
use crate::hash::StateHash;
use crate::lease::Lease;
use crate::mvcc::Walk;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::{Metadata, Omitted, Version};
use crate::{View, values};

/// A [`View`] with its state hash and leases, ready to be serialized.
/// [`Store::snapshot`](crate::Store::snapshot) creates it.
#[derive(Debug)]
pub struct Snapshot {
    view: Arc<View>,
    hash: StateHash,
    leases: Vec<(i64, Lease)>,
}

impl Snapshot {
    pub(crate) fn new(view: View, hash: StateHash, leases: Vec<(i64, Lease)>) -> Self {
        Self { view: Arc::new(view), hash, leases }
    }

    /// Returns files with all readable large values after the revision `after`. Stores with the
    /// same commands and limits return identical bytes. A file fails if a value is unreadable.
    pub fn value_files(&self, after: i64) -> NewValueFiles {
        self.value_files_through(after, self.view.revision())
    }

    /// Works like [`Self::value_files`], but omits the values after the revision `through`.
    pub fn value_files_through(&self, after: i64, through: i64) -> NewValueFiles {
        let limits = self.view.context().shared.value_limits();
        values::write::flush(&self.view, after, through.min(self.view.revision()), limits)
    }

    /// Returns a file without values, for a range of revisions that has none.
    pub fn empty_value_file(&self, after: i64, through: i64) -> NewValueFile {
        let block_bytes = self.view.context().shared.value_limits().block_bytes;
        values::write::new_file(after, through, std::iter::empty(), block_bytes)
    }

    pub(crate) fn shared_view(&self) -> &Arc<View> {
        &self.view
    }

    /// Returns the underlying view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the id and the time to live of each lease, sorted by id.
    pub fn leases(&self) -> impl Iterator<Item = (i64, i64)> {
        self.leases.iter().map(|(id, lease)| (*id, lease.ttl))
    }

    /// Estimates the number of bytes that [`write_to`](Self::write_to) writes. The estimate is too
    /// high while physical compaction is incomplete.
    pub fn bytes_estimate(&self) -> u64 {
        let status = self.view.status();
        // Subtract the per-version overhead that exists only in memory; see
        // `docs/internals/snapshots.md`.
        let overhead = i64::try_from(Version::OVERHEAD_BYTES).expect("a size is small");
        let bytes = status.bytes.saturating_sub(status.versions.saturating_mul(overhead));
        bytes.cast_unsigned() - status.large.bytes
    }

    /// Estimates the size of the [`base`](Self::base).
    pub fn base_bytes_estimate(&self) -> u64 {
        let status = self.view.status();
        status.bytes_live.cast_unsigned() - status.large_live.bytes
    }

    /// Returns the state hash of the snapshot.
    pub fn state_hash(&self) -> u64 {
        self.hash.value()
    }

    /// Writes the readable history of the view. Members that applied the same commands write
    /// identical bytes, on every call.
    ///
    /// Each write to `out` contains a few tens of kilobytes. The store's lock is held only while
    /// the data for the next write is collected. Memory use does not depend on the size of the
    /// store. `out` is not flushed.
    ///
    /// # Errors
    /// Fails if `out` fails. The partial output is not a valid snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        self.write_after(0, out)
    }

    /// Returns whether the snapshot can continue deltas that end at revision `stored`.
    pub fn can_continue(&self, stored: i64) -> bool {
        (self.view.pin.floor.tombstones_after.max(1)..=self.view.revision()).contains(&stored)
    }

    /// Writes the delta after revision `stored`, like [`write_to`](Self::write_to).
    ///
    /// # Errors
    /// Fails if `out` fails.
    ///
    /// # Panics
    /// Panics unless `stored` is 0 or the snapshot [can continue](Self::can_continue) there.
    pub fn write_after(&self, stored: i64, out: &mut dyn Write) -> io::Result<()> {
        let preamble = self.preamble(stored);
        let context = self.view.context();
        let mut page = self.first_page(&preamble, &self.leases);
        let mut walk = Walk::new(preamble.revisions);
        while context.walk(&mut walk, &mut page) {
            page.write_to(out)?;
        }

        page.end();
        page.write_to(out)
    }

    /// Returns the empty delta that completes the deltas up to the snapshot's revision. It has
    /// the current compacted revision, hash and leases, which can change without a new revision.
    pub fn head(&self) -> Vec<u8> {
        let mut page = self.first_page(&self.preamble(self.view.revision()), &self.leases);
        page.end();
        page.bytes
    }

    /// Returns one delta that contains the `earlier` deltas and the changes after `stored`.
    /// The earlier deltas must end at `stored`. The reader encodes the delta as it is read.
    ///
    /// # Errors
    /// Fails if an earlier delta is unreadable or invalid.
    ///
    /// # Panics
    /// Panics like [`write_after`](Self::write_after).
    pub fn into_delta(
        self,
        earlier: Vec<Box<dyn Read + Send>>,
        stored: i64,
    ) -> io::Result<Box<dyn Read + Send>> {
        let changes = self.encode(&self.preamble(stored));
        if earlier.is_empty() {
            return Ok(changes);
        }

        let earlier = earlier.into_iter().map(Delta::open).collect::<Result<_, _>>()?;
        let merge = Merge::new(earlier, Delta::open(changes)?)?;
        Ok(self.encode_merged(merge))
    }

    /// Returns the delta from revision 0 to the compacted revision. Together with the deltas that
    /// cover the later revisions, it loads as the same state as all deltas.
    ///
    /// Returns `None` before the first compaction.
    pub fn base(&self) -> Option<Box<dyn Read + Send>> {
        let mut preamble = self.preamble(0);
        preamble.revisions.through = preamble.revisions.compacted;
        (0 < preamble.revisions.through).then(|| self.encode(&preamble))
    }

    fn encode(&self, preamble: &Preamble) -> Box<dyn Read + Send> {
        let mut walk = Walk::new(preamble.revisions);
        let view = Arc::clone(&self.view);
        Pages::boxed(self.first_page(preamble, &[]), move |page: &mut Page| {
            let has_more = view.context().walk(&mut walk, page);
            Ok(if has_more { Filled::More } else { Filled::End })
        })
    }

    /// Returns a reader that encodes the keys of `merge` as one delta.
    fn encode_merged(
        self,
        mut merge: Merge<Decoder<Box<dyn Read + Send>>>,
    ) -> Box<dyn Read + Send> {
        let page = self.first_page(&merge.preamble, &[]);
        let view = self.view;

        // A long history spans several pages, so the position in it must outlive each call.
        let mut written = 0;
        Pages::boxed(page, move |page: &mut Page| {
            if written == merge.history.len() {
                // Without sharing, a long history would be in memory twice.
                let has_key = merge.advance(|version| view.context().share(version))?;
                if !has_key {
                    return Ok(Filled::End);
                }
                written = 0;
                page.key(&merge.key, merge.history.len());
            }

            for version in &merge.history[written..] {
                written += 1;
                let flow = page.version(version);
                if flow.is_break() {
                    break;
                }
            }

            Ok(Filled::More)
        })
    }

    fn first_page(&self, preamble: &Preamble, leases: &[(i64, Lease)]) -> Page {
        Page::new(preamble, leases, self.view.context().shared.inline_bytes_max)
    }

    fn preamble(&self, after: i64) -> Preamble {
        assert!(after == 0 || self.can_continue(after), "the tombstones were retained");
        let status = self.view.status();
        let revisions = Revisions { after, through: status.revision, compacted: status.compacted };
        Preamble { revisions, hash: self.hash, checksum: Some(status.checksum) }
    }
}

/// The result of filling a page.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Filled {
    /// Another page may follow.
    More,
    /// Only the end marker follows.
    End,
}

/// A reader that encodes a delta page by page.
pub(super) struct Pages<F> {
    page: Page,
    /// The number of bytes of the page that were read.
    read: usize,
    /// The function that fills the page and returns whether more follows. `None` at the end.
    fill: Option<F>,
}

impl<F: FnMut(&mut Page) -> io::Result<Filled> + Send + 'static> Pages<F> {
    pub(super) fn boxed(page: Page, fill: F) -> Box<dyn Read + Send> {
        Box::new(Self { page, read: 0, fill: Some(fill) })
    }
}

impl<F: FnMut(&mut Page) -> io::Result<Filled>> Read for Pages<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.read == self.page.bytes.len()
            && let Some(fill) = &mut self.fill
        {
            self.page.bytes.clear();
            self.read = 0;
            let filled = fill(&mut self.page)?;
            if filled == Filled::End {
                self.page.end();
                self.fill = None;
            }
        }

        let count = (&self.page.bytes[self.read..]).read(buffer)?;
        self.read += count;
        Ok(count)
    }
}

/// The output buffer and the state of the encoder.
#[derive(Debug, Default)]
pub(super) struct Page {
    bytes: Vec<u8>,
    /// The length above which values are omitted.
    inline_bytes_max: usize,
    /// The previous version of the current key.
    last: Option<Last>,
    /// The totals for the end marker.
    keys: u64,
    versions: u64,
    live: u64,
}

/// The base for delta-encoding the next version.
#[derive(Clone, Copy, Debug)]
struct Last {
    revision: i64,
    /// The creation revision and version, or `None` for a tombstone.
    generation: Option<(i64, i64)>,
}

impl Page {
    /// Returns the first page of a delta, which has its preamble and the leases.
    pub(super) fn new(
        preamble: &Preamble,
        leases: &[(i64, Lease)],
        inline_bytes_max: usize,
    ) -> Self {
        let Revisions { after, through, compacted } = preamble.revisions;

        let mut bytes = MAGIC.to_vec();
        bytes.extend(VERSION.to_le_bytes());
        bytes.extend(through.to_le_bytes());
        bytes.extend(compacted.to_le_bytes());
        bytes.extend(preamble.hash.value().to_le_bytes());
        bytes.extend(after.to_le_bytes());

        // The checksum reveals mismatched deltas. A whole snapshot continues no other delta.
        if after != 0 {
            bytes.extend(preamble.checksum.expect("a later delta has a checksum").to_le_bytes());
        }

        put_number(&mut bytes, count(leases.len()));
        for (id, lease) in leases {
            put_lease(&mut bytes, *id, lease);
        }

        Self { bytes, inline_bytes_max, ..Self::default() }
    }

    /// Encodes a key with all its versions.
    pub(super) fn history(&mut self, key: &[u8], history: &[Version]) {
        self.key(key, history.len());
        for version in history {
            self.push(version);
        }
    }

    fn end_key(&mut self) {
        self.live += u64::from(self.last.take().is_some_and(|last| last.generation.is_some()));
    }

    /// Appends the end marker.
    fn end(&mut self) {
        self.end_key();
        for number in [0, self.keys, self.versions, self.live] {
            put_number(&mut self.bytes, number);
        }
    }

    /// Encodes a version of the current key.
    fn push(&mut self, version: &Version) {
        self.versions += 1;
        let metadata = version.metadata();
        self.header(version, &metadata);

        if !version.is_tombstone() {
            self.value(version, &metadata);
        }
    }

    /// Encodes the length of a put's value, and the value or its checksum.
    fn value(&mut self, version: &Version, metadata: &Metadata) {
        if version.is_large(self.inline_bytes_max) {
            let Omitted { value_len, checksum } = version.omitted();
            put_number(&mut self.bytes, u64::from(value_len) << 1 | 1);
            self.bytes.extend(checksum.to_le_bytes());
            return;
        }

        let value = version.value(metadata);
        put_number(&mut self.bytes, count(value.len()) << 1);
        self.bytes.extend_from_slice(value);
    }

    /// Writes and clears the buffer.
    fn write_to(&mut self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.bytes)?;
        self.bytes.clear();
        Ok(())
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
        self.end_key();
        put_number(&mut self.bytes, count(versions));
        put_number(&mut self.bytes, count(key.len()));
        self.bytes.extend_from_slice(key);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        self.push(version);

        if self.bytes.len() < PAGE_BYTES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }
}

fn put_lease(bytes: &mut Vec<u8>, id: i64, lease: &Lease) {
    bytes.extend(id.to_le_bytes());
    bytes.extend(lease.ttl.to_le_bytes());
    bytes.extend(lease.generation.to_le_bytes());

    // The user and both flags share one varint, which is a single byte for most leases.
    let user = lease.user.map_or(0, |user| u64::from(user.get()));
    let kind = user << 1 | u64::from(lease.needs_keys);
    if lease.remaining < lease.ttl {
        put_number(bytes, kind | HAS_CHECKPOINT);
        bytes.extend(lease.remaining.to_le_bytes());
    } else {
        put_number(bytes, kind);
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
