//! Encoding snapshots and deltas.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::num::NonZeroU64;
use std::ops::ControlFlow;
use std::sync::Arc;

use quorate_codec::{NewValueFile, NewValueFiles, PAGE_BYTES, Page, Pages};

use super::merge::Merge;
use super::value_files::{self, OnLoss};
use super::{Decoder, Delta, HAS_CHECKPOINT, HAS_DEADLINE, MAGIC, Preamble, VERSION};
use crate::View;
use crate::hash::StateHash;
use crate::lease::Lease;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::{Metadata, Omitted, Version};
use crate::shared::Walk;
use crate::values::format::new_file;

/// A [`View`] with its state hash and leases, ready to be serialized.
/// [`Store::snapshot`](crate::Store::snapshot) creates it.
#[derive(Clone, Debug)]
pub struct Snapshot {
    view: Arc<View>,
    hash: StateHash,
    leases: Vec<(i64, Lease)>,
    on_loss: OnLoss,
}

impl Snapshot {
    pub(crate) fn new(view: View, hash: StateHash, leases: Vec<(i64, Lease)>) -> Self {
        Self { view: Arc::new(view), hash, leases, on_loss: OnLoss::Fail }
    }

    /// Makes the value files omit each unreadable value, instead of failing. The snapshot keeps the
    /// value's stub, so [`View::find_lost_values`] reports it after a restore.
    #[must_use]
    pub fn omitting_lost_values(self) -> Self {
        Self { on_loss: OnLoss::Omit, ..self }
    }

    /// Returns files with all readable large values after the revision `after`. Stores with the
    /// same commands and limits return identical bytes. A file fails if a value is unreadable.
    pub fn value_files(&self, after: i64) -> NewValueFiles {
        self.value_files_through(after, self.view.revision())
    }

    /// Works like [`Self::value_files`], but omits the values after the revision `through`.
    pub fn value_files_through(&self, after: i64, through: i64) -> NewValueFiles {
        let limits = self.view.context().shared.value_limits();
        let through = through.min(self.view.revision());
        value_files::flush(&self.view, after, through, limits, self.on_loss)
    }

    /// Returns a file without values, for a range of revisions that has none.
    pub fn empty_value_file(&self, after: i64, through: i64) -> NewValueFile {
        let block_bytes = self.view.context().shared.value_limits().block_bytes;
        new_file(after, through, std::iter::empty(), block_bytes)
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

    /// Returns the id of each lease that has a deadline, and that deadline in milliseconds since
    /// 1970. They are sorted by id.
    pub fn deadlines(&self) -> impl Iterator<Item = (i64, NonZeroU64)> {
        self.leases.iter().filter_map(|(id, lease)| Some((*id, lease.deadline_ms?)))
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
    /// Each write to `out` contains one page. The store's lock is held only while the data for the
    /// next write is collected. Memory use does not depend on the size of the store. `out` is not
    /// flushed.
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
        let mut pages = self.pages_after(stored);
        while let Some(page) = pages.next_page()? {
            out.write_all(&page.data)?;
        }
        Ok(())
    }

    /// Returns the output of [`Self::write_after`] as pages, which [`crate::Remains`] can read.
    ///
    /// # Panics
    /// Panics like that method.
    pub fn pages_after(&self, stored: i64) -> Pages {
        self.encode(&self.preamble(stored), &self.leases)
    }

    /// Returns the empty delta that completes the deltas up to the snapshot's revision. It has
    /// the current compacted revision, hash and leases, which can change without a new revision.
    pub fn head(&self) -> Vec<u8> {
        let mut encoder = self.encoder(&self.preamble(self.view.revision()), &self.leases);
        encoder.end();
        encoder.bytes
    }

    /// Returns one delta that contains the `earlier` deltas and the changes after `stored`. The
    /// earlier deltas must end at `stored`. Each page is encoded only when it is requested.
    ///
    /// # Errors
    /// Fails if an earlier delta is unreadable or invalid.
    ///
    /// # Panics
    /// Panics like [`write_after`](Self::write_after).
    pub fn into_delta(self, earlier: Vec<Box<dyn Read + Send>>, stored: i64) -> io::Result<Pages> {
        let changes = self.encode(&self.preamble(stored), &[]);
        if earlier.is_empty() {
            return Ok(changes);
        }

        let earlier = earlier.into_iter().map(Delta::open).collect::<Result<_, _>>()?;
        let changes: Box<dyn Read + Send> = Box::new(changes);
        let merge = Merge::new(earlier, Delta::open(changes)?)?;
        Ok(self.encode_merged(merge))
    }

    /// Returns the delta from revision 0 to the compacted revision. Together with the deltas that
    /// cover the later revisions, it loads as the same state as all deltas.
    ///
    /// Returns `None` before the first compaction.
    pub fn base(&self) -> Option<Pages> {
        let mut preamble = self.preamble(0);
        preamble.revisions.through = preamble.revisions.compacted;
        (0 < preamble.revisions.through).then(|| self.encode(&preamble, &[]))
    }

    fn encode(&self, preamble: &Preamble, leases: &[(i64, Lease)]) -> Pages {
        let mut walk = Walk::new(preamble.revisions);
        let view = Arc::clone(&self.view);
        self.encoder(preamble, leases).into_pages(move |encoder| {
            let has_more = view.context().walk(&mut walk, encoder);
            Ok(if has_more { Filled::More } else { Filled::End })
        })
    }

    /// Returns a reader that encodes the keys of `merge` as one delta.
    fn encode_merged(self, mut merge: Merge<Decoder<Box<dyn Read + Send>>>) -> Pages {
        let encoder = self.encoder(&merge.preamble, &[]);
        let view = self.view;

        // Count the versions of the current key that are already encoded. The count must persist
        // between the calls of the closure, because a long history spans several pages.
        let mut written = 0;
        encoder.into_pages(move |encoder| {
            if written == merge.history.len() {
                // Move to the next key, and reuse the tree's copies of its versions. A long history
                // would otherwise be in memory twice.
                let has_key = merge.advance(|version| view.context().share(version))?;
                if !has_key {
                    return Ok(Filled::End);
                }
                written = 0;
                encoder.key(&merge.key, merge.history.len());
            }

            for version in &merge.history[written..] {
                written += 1;
                let flow = encoder.version(version);
                if flow.is_break() {
                    break;
                }
            }

            Ok(Filled::More)
        })
    }

    fn encoder(&self, preamble: &Preamble, leases: &[(i64, Lease)]) -> Encoder {
        Encoder::new(preamble, leases, self.view.context().shared.inline_bytes_max)
    }

    fn preamble(&self, after: i64) -> Preamble {
        assert!(after == 0 || self.can_continue(after), "the tombstones were retained");
        let status = self.view.status();
        let revisions = Revisions { after, through: status.revision, compacted: status.compacted };
        Preamble { revisions, hash: self.hash, checksum: Some(status.checksum) }
    }
}

/// The result of one step of an encoding.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Filled {
    /// More versions may follow.
    More,
    /// Only the end marker follows.
    End,
}

/// The output and the state of the encoder.
#[derive(Debug)]
pub(crate) struct Encoder {
    revisions: Revisions,
    /// The complete pages that were not read yet.
    pages: VecDeque<Page>,
    /// The context and the data of the current page.
    context: Vec<u8>,
    bytes: Vec<u8>,
    /// The current key, and the number of its versions that are still to come.
    key: Vec<u8>,
    unwritten: usize,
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
    sub: i64,
    /// The creation revision and version, or `None` for a tombstone.
    generation: Option<(i64, i64)>,
}

impl Encoder {
    /// Begins a delta with its preamble and the leases.
    pub(crate) fn new(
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

        // Write the checksum of the live keys, with which a restore detects deltas that do not
        // belong together. A whole snapshot needs none, because it continues no other delta.
        if after != 0 {
            bytes.extend(preamble.checksum.expect("a later delta has a checksum").to_le_bytes());
        }

        put_number(&mut bytes, count(leases.len()));
        for (id, lease) in leases {
            put_lease(&mut bytes, *id, lease);
        }

        Self {
            revisions: preamble.revisions,
            pages: VecDeque::new(),
            context: Vec::new(),
            bytes,
            key: Vec::new(),
            unwritten: 0,
            inline_bytes_max,
            last: None,
            keys: 0,
            versions: 0,
            live: 0,
        }
    }

    /// Returns the pages of the delta. `fill` adds its next versions whenever a page is needed.
    pub(crate) fn into_pages(
        mut self,
        fill: impl FnMut(&mut Self) -> io::Result<Filled> + Send + 'static,
    ) -> Pages {
        // Drop `fill` after its last call. It holds a view of the store, which delays compactions.
        let mut fill = Some(fill);

        Pages::new(move || {
            while self.pages.is_empty()
                && let Some(step) = &mut fill
            {
                if step(&mut self)? == Filled::End {
                    self.end();
                    self.end_page();
                    fill = None;
                }
            }
            Ok(self.pages.pop_front())
        })
    }

    /// Encodes a key with all its versions.
    pub(crate) fn history(&mut self, key: &[u8], history: &[Version]) {
        self.key(key, history.len());
        for version in history {
            self.push(version);
        }
    }

    /// Completes the current key, and counts it as live if its last version is a put.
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

        // End the page by its size alone, so that all members write the same pages.
        self.unwritten -= 1;
        if PAGE_BYTES <= self.bytes.len() {
            self.end_page();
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

    /// Completes the current page, and records the encoder's state as the context of the next one.
    /// [`Decoder::resume`] needs that context to read a page on its own.
    fn end_page(&mut self) {
        let context = std::mem::take(&mut self.context);
        let data = std::mem::replace(&mut self.bytes, Vec::with_capacity(2 * PAGE_BYTES));
        self.pages.push_back(Page { context, data });

        // After the end marker, there is no current key.
        let Some(Last { revision, sub, generation }) = self.last else { return };
        let Revisions { after, through, compacted } = self.revisions;
        let (create_revision, version) = generation.unwrap_or_default();

        for number in [after, through, compacted + 1, revision, sub, create_revision, version] {
            put_number(&mut self.context, number.cast_unsigned());
        }
        for number in [count(self.unwritten), self.keys, self.versions, self.live] {
            put_number(&mut self.context, number);
        }
        self.context.extend_from_slice(&self.key);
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
        self.last = Some(Last { revision: version.revision(), sub: metadata.sub, generation });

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

impl HistoryVisitor for Encoder {
    fn key(&mut self, key: &[u8], versions: usize) {
        self.keys += 1;
        self.end_key();
        key.clone_into(&mut self.key);
        self.unwritten = versions;

        put_number(&mut self.bytes, count(versions));
        put_number(&mut self.bytes, count(key.len()));
        self.bytes.extend_from_slice(key);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        self.push(version);

        if self.pages.len() < PAGES_MAX {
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

    // The user and all flags share one varint, which is a single byte for most leases.
    let user = lease.user.map_or(0, |user| u64::from(user.get()));
    let has_checkpoint = lease.remaining < lease.ttl;
    let mut kind = user << 1 | u64::from(lease.needs_keys);
    if has_checkpoint {
        kind |= HAS_CHECKPOINT;
    }
    if lease.deadline_ms.is_some() {
        kind |= HAS_DEADLINE;
    }
    put_number(bytes, kind);

    if has_checkpoint {
        bytes.extend(lease.remaining.to_le_bytes());
    }
    if let Some(deadline_ms) = lease.deadline_ms {
        bytes.extend(deadline_ms.get().to_le_bytes());
    }
}

/// Appends a varint.
fn put_number(bytes: &mut Vec<u8>, number: u64) {
    quorate_codec::encode_varint(number, |byte| bytes.push(byte));
}

fn count(items: usize) -> u64 {
    u64::try_from(items).expect("a length fits")
}

/// The number of unread pages at which the encoder pauses, and releases the store's lock.
const PAGES_MAX: usize = 4;
