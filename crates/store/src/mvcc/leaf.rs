//! A leaf of the tree: a few dozen adjacent keys with all their versions.
//!
//! The keys share one contiguous buffer, so a search touches few cache lines. The overhead is four
//! bytes per key.
//!
//! # Invariants
//!
//! - Keys ascend strictly. The revisions of a key never decrease. Two revisions are equal if one
//!   transaction changed the key twice.
//! - The oldest version of a key is not a tombstone, unless a compaction removed the versions
//!   before it.

use std::collections::VecDeque;
use std::ops::{ControlFlow, Range};

use crate::mvcc::changes::{EarliestChanges, SearchCursor};
use crate::mvcc::floor::Floor;
use crate::mvcc::history::Position;
use crate::mvcc::node::Summary;
use crate::mvcc::slot_set::SlotSet;
use crate::mvcc::span::{Direction, End, Span};
use crate::mvcc::tree::Scan;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::{Metadata, Version};

/// A sorted run of keys with their histories.
#[derive(Clone, Debug, Default)]
pub(crate) struct Leaf {
    /// All keys, concatenated.
    keys: Vec<u8>,
    /// The end offset of each key in `keys`. A `u32` suffices, because a leaf splits above 64 KiB
    /// of keys and protobuf limits one key to 2 GiB.
    ends: Vec<u32>,
    /// The history of each key.
    entries: Vec<Entry>,
    /// The slots whose newest version is no tombstone.
    live: SlotSet,
    summary: Summary,
    /// The number of versions that a compaction might remove: all except the newest version of each
    /// live key.
    stale: usize,
}

/// The history of one key.
#[derive(Clone, Debug)]
struct Entry {
    newest: Version,
    /// The earlier versions, oldest first.
    #[expect(
        clippy::box_collection,
        reason = "most keys have no older versions, and then use one word instead of four"
    )]
    older: Option<Box<VecDeque<Version>>>,
}

/// A visitor of the keys that are live at one revision, in the order of a scan.
pub(crate) trait Visitor {
    /// Visits the version of the next key. `Break` ends the scan.
    fn visit(&mut self, version: &Version) -> ControlFlow<()>;
    /// Returns whether the visitor needs only the number of remaining keys. Once true, it must
    /// stay true.
    fn counts_only(&self) -> bool {
        false
    }
    /// Adds a number of keys to the total. The scan calls this instead of `visit` once
    /// [`counts_only`](Self::counts_only) is true, and for keys that it [can
    /// ignore](Self::can_ignore).
    fn count(&mut self, _keys: usize) {}
    /// Returns whether the visitor needs only the number of the next keys, given their summary.
    fn can_ignore(&self, _keys: &Summary) -> bool {
        self.counts_only()
    }
    /// Reports a key that has changed after the revision of the scan, before any visit of it. A
    /// [slow](Self::is_slow) visitor may miss such keys.
    fn on_changed(&mut self, _key: &[u8]) -> ControlFlow<()> {
        ControlFlow::Continue(())
    }
    /// Returns whether a visit may be slow. The scan then never visits a key under the lock.
    fn is_slow(&self) -> bool {
        false
    }
}

/// The number and total size of the versions that a compaction removed.
#[derive(Debug, Default)]
pub(crate) struct Removed {
    pub(crate) versions: i64,
    pub(crate) bytes: i64,
    pub(crate) usage: Usage,
    /// The versions themselves, which responses may still hold.
    pub(crate) list: Vec<Version>,
}

/// A visitor of all versions of each key, in key order.
pub(crate) trait HistoryVisitor {
    /// Starts the next key, with the number of versions that will follow.
    fn key(&mut self, key: &[u8], versions: usize);
    /// Visits the next version of the current key. `Break` pauses the walk until its next step.
    fn version(&mut self, version: &Version) -> ControlFlow<()>;
}

/// A part of the history.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Revisions {
    /// The revision before the first included change, or 0 for the whole history.
    pub(crate) after: i64,
    /// The last included revision.
    pub(crate) through: i64,
    /// The oldest readable revision.
    pub(crate) compacted: i64,
}

/// The point at which a walk resumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct WalkCursor {
    /// The key to resume at. If it no longer exists, the walk resumes at the next key.
    pub(crate) key: Box<[u8]>,
    /// The number of versions of that key that were already visited. It stays valid between steps,
    /// because neither writes nor compactions change the versions that the walk needs.
    pub(crate) visited: usize,
}

/// The result of searching a leaf for changes.
#[derive(Debug)]
pub(crate) enum Searched {
    /// The span ended.
    Ended,
    /// The budget ran out. The search resumes at this cursor.
    Paused(SearchCursor),
    /// The search reached the end of the leaf.
    EndOfLeaf,
}

impl Leaf {
    /// Appends a version to a key's history. `make` builds it from the previous version, if any.
    pub(crate) fn push(&mut self, key: &[u8], make: impl FnOnce(Option<&Version>) -> Version) {
        match self.find(key) {
            Ok(at) => {
                let entry = &mut self.entries[at];
                let version = make(Some(&entry.newest));
                let was_live = !entry.newest.is_tombstone();
                let is_live = !version.is_tombstone();
                let deleted = (was_live && !is_live).then(|| entry.newest.metadata());
                assert!(entry.newest.revision() <= version.revision(), "a revision decreased");
                self.summary.replace(Summary::of(key, &entry.newest), Summary::of(key, &version));

                // A replaced put becomes stale, and a tombstone is stale from the start.
                self.stale = self.stale + usize::from(was_live) + usize::from(!is_live);
                self.live.set(at, is_live);
                entry.push(version);

                if let Some(deleted) = deleted {
                    self.on_deleted(&deleted);
                }
            }
            Err(at) => {
                let version = make(None);
                self.summary.add(Summary::of(key, &version));
                self.stale += usize::from(version.is_tombstone());
                self.insert(at, key, version);
            }
        }
    }

    /// Raises the bound on the creation revisions if the oldest key was deleted, and had a lease.
    /// The next waiter for a lock can then skip this leaf. For other keys, the pass over the leaf
    /// would only slow the deletion of a range.
    fn on_deleted(&mut self, deleted: &Metadata) {
        if deleted.lease != 0 && deleted.create_revision == self.summary.created_min {
            let live = self.live.iter(Direction::Ascending);
            let created = live.map(|at| self.entries[at].newest.metadata().create_revision);
            self.summary.created_min = created.fold(i64::MAX, i64::min);
        }
    }

    /// Appends a key that is greater than all others. Drains its `history`, which must not be
    /// empty.
    pub(crate) fn append(&mut self, key: &[u8], history: &mut Vec<Version>) {
        let newest = history.pop().expect("a key has a version");
        let older = (!history.is_empty()).then(|| Box::new(history.drain(..).collect()));
        let entry = Entry { newest, older };

        self.summary.add(Summary::of(key, &entry.newest));
        self.stale += entry.stale();
        self.live.set(self.entries.len(), !entry.newest.is_tombstone());

        if self.is_empty() {
            self.keys.reserve_exact(BYTES_MAX.min(KEYS_MAX * key.len()));
            self.ends.reserve_exact(KEYS_MAX);
            self.entries.reserve_exact(KEYS_MAX);
        }

        self.keys.extend_from_slice(key);
        self.ends.push(offset(self.keys.len()));
        self.entries.push(entry);
    }

    /// Returns whether a restore may append `key` to this leaf. A restore leaves some slots free,
    /// because otherwise the first inserts after a restart would split all leaves.
    pub(crate) fn fits(&self, key: &[u8]) -> bool {
        self.is_empty()
            || (self.entries.len() < KEYS_MAX - GROWTH && self.keys.len() + key.len() <= BYTES_MAX)
    }

    /// Returns the version of `key` that is live at `revision`.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        self.entries[self.find(key).ok()?].at(revision)
    }

    /// Returns the version of `key` at `position`, even if it is compacted but not freed yet.
    pub(crate) fn version_at(&self, key: &[u8], position: Position) -> Option<&Version> {
        let entry = &self.entries[self.find(key).ok()?];
        entry.offset_of(position).map(|at| entry.version(at))
    }

    /// Replaces a version of `key` with its `stub`. Returns whether it is the key's newest one.
    pub(crate) fn replace(&mut self, key: &[u8], stub: Version) -> bool {
        let slot = self.find(key).expect("the key exists");
        let entry = &mut self.entries[slot];
        let at = entry.offset_of(stub.position()).expect("the version exists");

        // A stub reports the size of its version, so the summary does not change.
        let older = entry.older.as_mut().and_then(|older| older.get_mut(at));
        let is_newest = older.is_none();
        *older.unwrap_or(&mut entry.newest) = stub;
        is_newest
    }

    /// Runs the part of a scan that lies in this leaf. Adds 1 to `steps` for each examined key.
    pub(crate) fn scan(
        &self,
        Scan { span, direction, revision }: Scan<'_>,
        steps: &mut usize,
        visitor: &mut impl Visitor,
    ) -> ControlFlow<()> {
        // Use the summary if the scan only counts the whole leaf, and no key has changed since its
        // revision. The summary describes the newest state of all keys.
        if self.summary.newest <= revision && span.is_all() && visitor.can_ignore(&self.summary) {
            visitor.count(self.summary.live);
            return ControlFlow::Continue(());
        }

        let slots = self.slots_at(span, revision);
        if !visitor.counts_only() {
            self.prefetch(slots, direction);
        }

        for at in slots.iter(direction) {
            *steps += 1;
            let entry = &self.entries[at];
            if revision < entry.newest.revision() {
                visitor.on_changed(self.key(at))?;
            }

            // Call `counts_only` again for each key, because the visitor may reach its limit within
            // this leaf.
            let Some(version) = entry.at(revision) else { continue };
            if visitor.counts_only() {
                visitor.count(1);
            } else {
                visitor.visit(version)?;
            }
        }

        ControlFlow::Continue(())
    }

    /// Loads the live records among `slots` into the processor's cache. In this short loop, the
    /// processor overlaps the cache misses. The visits would otherwise wait for each miss in turn.
    #[inline]
    fn prefetch(&self, slots: SlotSet, direction: Direction) {
        let live = slots.intersection(self.live).iter(direction);
        let records = live.map(|at| self.entries[at].newest.checksum());
        std::hint::black_box(records.fold(0, u32::wrapping_add));
    }

    /// Returns a copy with only the versions that a scan visits.
    pub(crate) fn copy_for(&self, Scan { span, revision, .. }: Scan<'_>) -> Self {
        let mut copy = Self::default();
        let mut history = Vec::new();
        let slots = self.slots_at(span, revision).iter(Direction::Ascending);
        for version in slots.filter_map(|at| self.entries[at].at(revision)) {
            history.push(version.clone());
            copy.append(version.key_bytes(), &mut history);
        }
        copy
    }

    /// Returns the bound at which a scan enters this leaf, or `None` if it needs no key here.
    ///
    /// The bound is never a key that was deleted before the scan's revision. Copying a long key is
    /// slow, and the [work limit](crate::ops::work) does not count deleted keys, so it would not
    /// bound that time.
    pub(crate) fn edge(&self, Scan { span, direction, revision }: Scan<'_>) -> Option<Box<[u8]>> {
        let is_needed = |newest: &Version| !newest.is_tombstone() || revision < newest.revision();
        let mut slots = self.slots_at(span, revision).iter(direction);
        let key = self.key(slots.find(|at| is_needed(&self.entries[*at].newest))?);

        Some(match direction {
            Direction::Ascending => key.into(),
            Direction::Descending => [key, &[0]].concat().into(),
        })
    }

    pub(crate) fn summary(&self) -> Summary {
        self.summary
    }

    /// Returns the summary of each key in `span`.
    pub(crate) fn summaries(
        &self,
        span: Span<'_>,
        direction: Direction,
    ) -> impl Iterator<Item = Summary> {
        let slots = direction.order(self.slots(span));
        slots.map(|at| Summary::of(self.key(at), &self.entries[at].newest))
    }

    /// Removes the versions of `key` that are not needed at `floor` or later.
    pub(crate) fn compact(&mut self, key: &[u8], floor: Floor, removed: &mut Removed) {
        let Ok(at) = self.find(key) else { return };
        let entry = &mut self.entries[at];
        let unneeded = entry.unneeded(floor);

        for version in (0..unneeded).map(|at| entry.version(at)) {
            removed.versions += 1;
            removed.list.push(version.clone());
            removed.bytes += version.bytes();
            removed.usage.add(key, version);
        }

        self.stale -= unneeded;
        if !entry.remove_oldest(unneeded) {
            self.remove(at);
        }
    }

    /// Visits the versions that are needed to read at `revisions`, starting at `from`. Each version
    /// and each skipped key costs one unit of `budget`, which must not be 0. If the budget runs
    /// out, returns the cursor to resume at.
    pub(crate) fn walk(
        &self,
        from: &WalkCursor,
        revisions: &Revisions,
        budget: &mut usize,
        visitor: &mut impl HistoryVisitor,
    ) -> Option<WalkCursor> {
        // Skip a leaf without newer changes, but charge one unit for it. Otherwise one step could
        // cross the whole tree.
        if self.summary.newest <= revisions.after {
            *budget -= 1;
            return None;
        }

        let start = self.lower_bound(&from.key);
        for at in start..self.entries.len() {
            let key = self.key(at);
            let entry = &self.entries[at];
            if *budget == 0 {
                return Some(WalkCursor { key: key.into(), visited: 0 });
            }

            let needed = entry.needed(revisions);
            if needed.is_empty() {
                *budget -= 1;
                continue;
            }

            // The budget is not 0 here, so the walk never pauses between a key and its first
            // version. `visited == 0` therefore means that the visitor has not seen this key yet.
            let visited = if key == &*from.key { from.visited } else { 0 };
            if visited == 0 {
                visitor.key(key, needed.len());
            }

            // One key may have any number of versions, so the walk can also pause between them.
            for offset in visited..needed.len() {
                if *budget == 0 {
                    return Some(WalkCursor { key: key.into(), visited: offset });
                }
                match visitor.version(entry.version(needed.start + offset)) {
                    ControlFlow::Continue(()) => *budget -= 1,
                    ControlFlow::Break(()) => *budget = 0,
                }
            }
        }

        None
    }

    /// Adds the changes to the keys of `span` to the collector `earliest`, starting at `from`. Each
    /// key and each change costs one unit of `budget`.
    pub(crate) fn changes(
        &self,
        from: &SearchCursor,
        span: &Span<'_>,
        budget: &mut usize,
        earliest: &mut EarliestChanges,
    ) -> Searched {
        let start = self.lower_bound(&from.key);
        for at in start..self.entries.len() {
            let key = self.key(at);
            if !span.reaches(key) {
                return Searched::Ended;
            }

            // Resume at the cursor's position only for the cursor's own key. Any other key must be
            // searched from the start, or its earlier changes would be missed.
            let position = if key == &*from.key { from.position } else { earliest.from() };
            if *budget == 0 {
                return Searched::Paused(SearchCursor { key: key.into(), position });
            }

            *budget -= 1;
            let paused_at = self.entries[at].changes(position, budget, earliest);
            if let Some(position) = paused_at {
                return Searched::Paused(SearchCursor { key: key.into(), position });
            }
        }

        Searched::EndOfLeaf
    }

    /// Moves the upper half of the keys into a new leaf. If `added` is the last key, only that key
    /// moves, so sequential inserts produce full leaves.
    pub(crate) fn split(&mut self, added: &[u8]) -> Self {
        let middle = match self.last_key() {
            Some(last) if last == added => self.entries.len() - 1,
            _ => self.entries.len() / 2,
        };

        let keys_end = self.key_start(middle);
        let mut upper = Self {
            keys: self.keys.split_off(keys_end),
            ends: self.ends.split_off(middle),
            entries: self.entries.split_off(middle),
            ..Self::default()
        };
        for end in &mut upper.ends {
            *end -= offset(keys_end);
        }

        upper.recount();
        self.recount();
        upper.shrink();
        self.shrink();

        upper
    }

    /// Moves the oldest version of each key to a new allocation, starting at the key `from`. Only
    /// the oldest version can predate a compaction, and so lie among freed neighbours. If the
    /// `budget` of bytes runs out, returns the key to resume at.
    pub(crate) fn defragment(&mut self, from: &[u8], budget: &mut usize) -> Option<Box<[u8]>> {
        for at in self.lower_bound(from)..self.entries.len() {
            if *budget == 0 {
                return Some(self.key(at).into());
            }
            let Entry { newest, older } = &mut self.entries[at];
            let oldest = older.as_mut().and_then(|older| older.front_mut()).unwrap_or(newest);
            *budget = budget.saturating_sub(oldest.relocate() + RELOCATION_BYTES);
        }

        // Move the leaf's own buffers to new allocations too.
        *budget = budget.saturating_sub(self.keys.len() + RELOCATION_BYTES);
        self.keys = self.keys.clone();
        self.ends = self.ends.clone();
        let mut entries = Vec::with_capacity(self.entries.len());
        entries.append(&mut self.entries);
        self.entries = entries;
        None
    }

    /// Returns the slot of `key`, or its insertion point as the error.
    pub(crate) fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.entries.len();
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).cmp(key) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return Ok(middle),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    /// Returns the first slot whose key is not below `key`.
    fn lower_bound(&self, key: &[u8]) -> usize {
        self.find(key).unwrap_or_else(|slot| slot)
    }

    /// Returns the key in slot `at`.
    pub(crate) fn key(&self, at: usize) -> &[u8] {
        &self.keys[self.key_start(at)..self.key_end(at)]
    }

    /// Returns whether the leaf has neither live nor deleted keys.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether the writer can copy the leaf quickly if a reader shares it.
    pub(crate) fn is_cheap_to_copy(&self) -> bool {
        self.stale <= 16 * KEYS_MAX
    }

    /// Returns whether the leaf should be split.
    pub(crate) fn is_too_large(&self) -> bool {
        KEYS_MAX < self.entries.len() || (1 < self.entries.len() && BYTES_MAX < self.keys.len())
    }

    /// Returns the slots of the keys in `span`.
    fn slots(&self, span: Span<'_>) -> Range<usize> {
        let first = self.find(span.start);
        let start = first.unwrap_or_else(|slot| slot);
        let end = match span.end {
            End::One => start + usize::from(first.is_ok()),
            End::Before(end) => self.lower_bound(end),
            End::Open => self.entries.len(),
        };
        start..end
    }

    /// Returns the slots in `span` that a scan at `revision` must examine. If the leaf has not
    /// changed since, this omits the deleted keys, because the [count of steps](crate::ops::work)
    /// does not cover their visits.
    fn slots_at(&self, span: Span<'_>, revision: i64) -> SlotSet {
        let slots = SlotSet::of(self.slots(span));
        if self.summary.newest <= revision { slots.intersection(self.live) } else { slots }
    }

    fn key_start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.key_end(before))
    }

    fn key_end(&self, at: usize) -> usize {
        usize::try_from(self.ends[at]).expect("usize has at least 32 bits")
    }

    fn last_key(&self) -> Option<&[u8]> {
        self.entries.len().checked_sub(1).map(|last| self.key(last))
    }

    fn insert(&mut self, at: usize, key: &[u8], version: Version) {
        if self.entries.len() == self.entries.capacity() {
            // Grow in small steps instead of doubling. In a large store, half-empty leaves could
            // waste a hundred megabytes.
            self.entries.reserve_exact(GROWTH);
            self.ends.reserve_exact(GROWTH);
            self.keys.reserve_exact(GROWTH * key.len());
        }

        let start = self.key_start(at);
        self.keys.splice(start..start, key.iter().copied());
        self.ends.insert(at, offset(start));
        for end in &mut self.ends[at..] {
            *end += offset(key.len());
        }

        self.live.insert(at, !version.is_tombstone());
        self.entries.insert(at, Entry { newest: version, older: None });
    }

    /// Removes a key that has no versions left.
    fn remove(&mut self, at: usize) {
        let removed = Summary::of(self.key(at), &self.entries[at].newest);
        self.summary.replace(removed, Summary::default());

        let start = self.key_start(at);
        let length = self.key_end(at) - start;
        self.keys.drain(start..start + length);
        self.ends.remove(at);
        for end in &mut self.ends[at..] {
            *end -= offset(length);
        }

        self.live.remove(at);
        self.entries.remove(at);
        if self.entries.len() * 2 < self.entries.capacity() {
            self.shrink();
        }
    }

    /// Recomputes the summary, the number of stale versions and the live slots from the entries.
    fn recount(&mut self) {
        self.summary = self.summaries(Span::new(b"", b"\0"), Direction::Ascending).collect();
        self.stale = self.entries.iter().map(Entry::stale).sum();

        self.live = SlotSet::default();
        for (at, entry) in self.entries.iter().enumerate() {
            self.live.set(at, !entry.newest.is_tombstone());
        }
    }

    fn shrink(&mut self) {
        self.keys.shrink_to_fit();
        self.ends.shrink_to_fit();
        self.entries.shrink_to_fit();
    }
}

fn offset(bytes: usize) -> u32 {
    u32::try_from(bytes).expect("the keys of a leaf take less than four gigabytes")
}

impl Entry {
    fn push(&mut self, version: Version) {
        let old = std::mem::replace(&mut self.newest, version);
        self.older.get_or_insert_with(|| Box::new(VecDeque::with_capacity(1))).push_back(old);
    }

    /// Returns the version that is live at `revision`.
    fn at(&self, revision: i64) -> Option<&Version> {
        let version = if self.newest.revision() <= revision {
            &self.newest
        } else {
            let older = self.older.as_ref()?;
            let after = older.partition_point(|version| version.revision() <= revision);
            &older[after.checked_sub(1)?]
        };
        (!version.is_tombstone()).then_some(version)
    }

    /// Returns the offsets of the versions that are needed to read at `revisions`. Excludes the
    /// versions that a complete compaction would remove.
    fn needed(&self, revisions: &Revisions) -> Range<usize> {
        if self.newest.revision() <= revisions.after {
            return 0..0;
        }

        // The range ends after the last version up to `through`.
        let is_included = |version: &Version| version.revision() <= revisions.through;
        let older = self.older.as_ref();
        let end = if is_included(&self.newest) {
            older.map_or(0, |older| older.len()) + 1
        } else {
            older.map_or(0, |older| older.partition_point(is_included))
        };

        // The range begins after the versions that earlier deltas have, or that are compacted.
        let is_stored = |version: &Version| version.revision() <= revisions.after;
        let stored = older.map_or(0, |older| older.partition_point(is_stored));
        self.unneeded(Floor::new(revisions.compacted, revisions.after)).max(stored)..end
    }

    /// Returns the version at an offset in the key's history, where 0 is the oldest.
    fn version(&self, at: usize) -> &Version {
        self.older.as_ref().and_then(|older| older.get(at)).unwrap_or(&self.newest)
    }

    /// Returns the offset of the version at `position`.
    fn offset_of(&self, position: Position) -> Option<usize> {
        // Compare the revisions first. That usually decides, and avoids decoding the version for
        // its sub-revision.
        let is_before = |version: &Version| {
            let by_position = || version.position().cmp(&position);
            version.revision().cmp(&position.revision).then_with(by_position).is_lt()
        };

        let at = self.older.as_ref().map_or(0, |older| older.partition_point(is_before));
        (self.version(at).position() == position).then_some(at)
    }

    /// Collects the changes at or after `from`. If the budget runs out, returns the position to
    /// resume at.
    fn changes(
        &self,
        from: Position,
        budget: &mut usize,
        earliest: &mut EarliestChanges,
    ) -> Option<Position> {
        for at in self.offsets_from(from) {
            let version = self.version(at);
            let position = version.position();

            // Ask for the end again for each version, because it moves earlier as the collector
            // fills.
            if earliest.end() <= position {
                return None;
            }

            if *budget == 0 {
                return Some(position);
            }
            *budget -= 1;
            earliest.add(version);
        }

        None
    }

    /// Returns the offsets of the versions at or after `from`.
    fn offsets_from(&self, from: Position) -> Range<usize> {
        let is_before = |version: &Version| version.position() < from;
        if is_before(&self.newest) {
            return 0..0;
        }

        match &self.older {
            Some(older) => older.partition_point(is_before)..older.len() + 1,
            None => 0..1,
        }
    }

    /// Returns the number of versions that a compaction might remove.
    fn stale(&self) -> usize {
        self.older.as_ref().map_or(0, |older| older.len()) + usize::from(self.newest.is_tombstone())
    }

    /// Returns the number of oldest versions that no read or watch needs at `floor` or later.
    /// Changes *at* `floor` are kept, including tombstones, because a watch may start there.
    fn unneeded(&self, Floor { revision: floor, tombstones_after }: Floor) -> usize {
        let older = |at: usize| self.older.as_ref().and_then(|older| older.get(at));
        let version = |at: usize| older(at).unwrap_or(&self.newest);
        let count = 1 + self.older.as_ref().map_or(0, |older| older.len());

        // Count the versions before the floor.
        let before_newest = self
            .older
            .as_ref()
            .map_or(0, |older| older.partition_point(|version| version.revision() < floor));
        let before = if self.newest.revision() < floor { count } else { before_newest };

        // If the key has changed at the floor itself, no read needs any of the earlier versions.
        if before < count && version(before).revision() == floor {
            return before;
        }

        // Otherwise keep the last version before the floor if it is a put, because a read at the
        // floor returns it. Also keep it if it is a tombstone that the next delta needs.
        match before.checked_sub(1) {
            Some(last) if !version(last).is_tombstone() => last,
            Some(last) if tombstones_after < version(last).revision() => last,
            _ => before,
        }
    }

    /// Removes the `count` oldest versions. If those are all versions of the key, changes nothing
    /// and returns false: the caller must then remove the whole entry.
    fn remove_oldest(&mut self, count: usize) -> bool {
        if self.older.as_ref().map_or(0, |older| older.len()) < count {
            assert!(self.newest.is_tombstone(), "a live key keeps its newest version");
            return false;
        }

        if let Some(older) = &mut self.older {
            older.drain(..count);
            if older.len() * 4 < older.capacity() {
                older.shrink_to_fit();
            }
        }
        self.older.take_if(|older| older.is_empty());
        true
    }
}

/// The maximum number of keys in a leaf.
const KEYS_MAX: usize = 64;

// A leaf has one more key just before it splits.
const _: () = assert!(KEYS_MAX < SlotSet::CAPACITY);

/// The total key size above which a leaf splits, so that moving keys stays cheap.
const BYTES_MAX: usize = 1 << 16;

/// The cost of one allocation in a defragmentation's budget, as a number of copied bytes.
const RELOCATION_BYTES: usize = 512;

/// The number of slots by which a full leaf grows.
const GROWTH: usize = 8;

#[cfg(test)]
mod tests;
