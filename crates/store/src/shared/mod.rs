//! The state that the writer and the readers share.
//!
//! One lock protects all versions, and is held for a bounded number of keys at a time. A
//! transaction writes its changes at the next revision, which readers ignore. Advancing the current
//! revision then publishes all changes atomically.
//!
//! A long read holds the lock only to share the next leaves, and then reads them without it. The
//! writer copies a shared leaf before changing it, so neither waits for the other's work.
//!
//! A view *pins* the oldest revision that was readable when the view was created. Physical
//! compaction keeps all versions needed to read at the lowest pinned revision or later. A restore
//! replaces the tree and starts a new *epoch*. The old tree remains, read-only, until the last pin
//! of its epoch is released.
//!
//! Lock order: the watches, then the versions, then the pins.

pub(crate) mod activity;
pub(crate) mod compact;
pub(crate) mod load;
pub(crate) mod unloaded;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, RwLock, RwLockReadGuard, RwLockWriteGuard};

use crate::hash::StateHash;
use crate::lease::{LeaseTable, Leases};
use crate::mvcc::floor::Floor;
use crate::mvcc::history::{Cursor, Found, History, Missing, Position};
use crate::mvcc::leaf::{HistoryVisitor, Removed, Revisions, Visitor, WalkCursor};
use crate::mvcc::span::{Direction, Span};
use crate::mvcc::tree::{Scan, Tree};
use crate::mvcc::usage::Usage;
use crate::mvcc::version::Version;
use crate::shared::activity::Activity;
use crate::shared::compact::Retained;
use crate::shared::load::Cache;
use crate::values::files::{LostValue, ValueFiles};
use crate::values::{ValueLimits, ValueSize};
use crate::{Error, Interrupt};

/// The versions, the pins of the views, and the cache of large values.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) activity: Activity,
    versions: RwLock<Versions>,
    pins: Mutex<Pins>,
    pub(crate) retained: Retained,
    pub(crate) cache: Cache,
    /// A copy of [`ValueLimits::inline_bytes_max`], which never changes. Each put reads it without
    /// a lock.
    pub(crate) inline_bytes_max: usize,
    value_limits: Mutex<ValueLimits>,
    /// True if the reply to a command lacks a value, because its file was unreadable.
    pub(crate) has_incomplete_reply: AtomicBool,
    /// True if the reply to a command lacks pairs, because a sort needed an unreadable value.
    pub(crate) has_unsorted_reply: AtomicBool,
    /// True if no peer can supply a lost value.
    pub(crate) is_sole_member: AtomicBool,
    /// The memory of the large values that were put or loaded since the last flush began.
    pub(crate) unflushed_bytes: AtomicU64,
}

/// The tree and its published state.
#[derive(Debug)]
pub(crate) struct Versions {
    pub(crate) tree: Tree,
    /// The status that readers see.
    pub(crate) status: Status,
    /// The state hash that corresponds to `status`.
    pub(crate) hash: StateHash,
    /// The revision after which the next delta may begin, or 0 if no deltas exist.
    pub(crate) stored: i64,
    /// The uncompacted changes to `tree`.
    pub(crate) history: History,
    /// The leases that correspond to `status`. Their sets of keys include unpublished changes.
    pub(crate) leases: Leases,
    /// The files with the values of the stubs in `tree`.
    pub(crate) files: Arc<ValueFiles>,
    /// The revision through which the values in those files have left the memory.
    pub(crate) evicted: i64,
    /// The trees that a restore has replaced but views still read, by their epochs.
    replaced: BTreeMap<u64, Replaced>,
}

/// The tree of an earlier epoch, with its files.
#[derive(Debug)]
struct Replaced {
    tree: Tree,
    files: Arc<ValueFiles>,
}

/// The keys with their history, as a restore installs them.
#[derive(Debug)]
pub(crate) struct Keys {
    pub(crate) tree: Tree,
    pub(crate) history: History,
    pub(crate) files: ValueFiles,
    pub(crate) status: Status,
    pub(crate) hash: StateHash,
}

/// The pins of all open views.
#[derive(Debug, Default)]
struct Pins {
    /// The number of times that the tree was replaced.
    epoch: u64,
    /// The number of views that hold each pin.
    views: BTreeMap<Pin, usize>,
}

/// The data that a view needs: the tree of `epoch`, from `floor` onward.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Pin {
    epoch: u64,
    pub(crate) floor: Floor,
    holder: Holder,
}

/// The kind of work that holds a view.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    /// A checkpoint or an eviction. The member pauses applying entries if these fall behind, which
    /// bounds the memory that their views retain.
    Store,
    /// Any other work, such as a backup or a long read.
    Reader,
}

/// The revisions and size of a store at one point in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Status {
    /// The current revision, which is 1 for a new store.
    pub revision: i64,
    /// The oldest revision that can be read; -1 before the first compaction.
    pub compacted: i64,
    /// The number of live keys.
    pub keys: i64,
    /// The number of stored versions, including tombstones.
    pub versions: i64,
    /// The size of all versions in bytes, including per-version overhead and the values in files.
    pub bytes: i64,
    /// The size of the newest versions of all live keys, in bytes.
    pub bytes_live: i64,
    /// The estimated memory of all versions and of the tree.
    pub usage: Usage,
    /// The part of `usage.values` that the newest versions of the live keys need.
    pub usage_live: u64,
    /// The large values of all versions. `usage` includes their memory.
    pub large: ValueSize,
    /// The large values of the newest versions of all live keys.
    pub large_live: ValueSize,
    /// True if the versions were freed for a restore. The other fields then describe the old state.
    pub is_discarded: bool,
    /// The XOR of the checksums of all live keys. A restore recomputes this checksum, and so
    /// detects a delta from a member whose state had diverged. The state hash cannot do that,
    /// because a restore only copies it.
    pub(crate) checksum: u32,
}

impl Shared {
    pub(crate) fn new(value_limits: ValueLimits) -> Self {
        let versions = Versions {
            tree: Tree::new(),
            // As in etcd, a new store is at revision 1, and -1 means that it was never compacted.
            status: Status::empty(1, -1),
            hash: StateHash::new(),
            stored: 0,
            history: History::default(),
            leases: Leases::default(),
            files: Arc::default(),
            evicted: 0,
            replaced: BTreeMap::new(),
        };

        Self {
            activity: Activity::default(),
            versions: RwLock::new(versions),
            pins: Mutex::default(),
            retained: Retained::default(),
            cache: Cache::new(value_limits.cache_bytes),
            inline_bytes_max: value_limits.inline_bytes_max,
            value_limits: Mutex::new(value_limits),
            has_incomplete_reply: AtomicBool::new(false),
            has_unsorted_reply: AtomicBool::new(false),
            is_sole_member: AtomicBool::new(false),
            unflushed_bytes: AtomicU64::new(0),
        }
    }

    pub(crate) fn value_limits(&self) -> ValueLimits {
        *self.value_limits.lock().expect(NO_PANIC)
    }

    pub(crate) fn set_value_limits(&self, limits: ValueLimits) {
        assert_eq!(limits.inline_bytes_max, self.inline_bytes_max, "this limit is a format");
        *self.value_limits.lock().expect(NO_PANIC) = limits;
        self.cache.set_capacity(limits.cache_bytes);
    }

    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Versions> {
        self.versions.read().expect(NO_PANIC)
    }

    pub(crate) fn write(&self) -> RwLockWriteGuard<'_, Versions> {
        self.versions.write().expect(NO_PANIC)
    }

    /// Moves `cursor` to the first change at or after `position`, and returns that change, which
    /// may be unpublished. Takes the lock only if the cursor is not there yet.
    pub(crate) fn seek<'c>(
        &self,
        cursor: &'c mut Cursor,
        position: Position,
    ) -> Result<Option<Found<'c>>, Missing> {
        if cursor.is_before(position) {
            *cursor = self.read().history.cursor_at(position)?;
        }
        Ok(cursor.current())
    }

    /// Returns the readable versions whose values the last repair could not find.
    pub(crate) fn lost_values(&self) -> Vec<LostValue> {
        let files = Arc::clone(&self.read().files);
        let mut lost = files.lost_values();

        // Omit the versions that a compaction has removed since that repair.
        lost.retain(|LostValue { key, revision }| self.read().is_readable(key, *revision));
        lost
    }

    /// Retains all currently readable versions until [`unpin`](Self::unpin) is called.
    pub(crate) fn pin(&self, versions: &Versions, holder: Holder) -> Pin {
        let mut pins = self.pins();
        let pin = Pin { epoch: pins.epoch, floor: versions.floor(), holder };
        *pins.views.entry(pin).or_default() += 1;
        pin
    }

    /// Releases one [`pin`](Self::pin).
    pub(crate) fn unpin(&self, pin: Pin) {
        let mut pins = self.pins();
        let count = pins.views.get_mut(&pin).expect("it was pinned");
        *count -= 1;
        if *count == 0 {
            pins.views.remove(&pin);
        }

        if pin.epoch < pins.epoch && pins.lowest(pin.epoch).is_none() {
            drop(pins);
            // Freeing a large tree is slow, so do it outside the lock.
            let unused = self.write().replaced.remove(&pin.epoch);
            drop(unused);
        }
    }

    /// Lowers `floor` to the history that the open views need.
    pub(crate) fn floor(&self, floor: Floor) -> Floor {
        let pins = self.pins();
        pins.lowest(pins.epoch).map_or(floor, |lowest| lowest.min(floor))
    }

    /// Returns whether a [`Holder::Reader`] holds the oldest view, and so retains versions from
    /// before the revision `compacted`.
    pub(crate) fn has_reader_before(&self, compacted: i64) -> bool {
        let pins = self.pins();
        let Some(oldest) = pins.lowest(pins.epoch) else { return false };

        // Consider only the oldest views. If a checkpoint holds an even older one, ending a
        // reader's view would free nothing.
        let is_oldest =
            |pin: &&Pin| pin.epoch == pins.epoch && pin.floor.revision == oldest.revision;
        let mut oldest_pins = pins.views.keys().filter(is_oldest);
        oldest.revision < compacted && oldest_pins.any(|pin| pin.holder == Holder::Reader)
    }

    /// Returns whether a view retains a tree that was replaced.
    pub(crate) fn has_replaced_tree(&self) -> bool {
        !self.read().replaced.is_empty()
    }

    /// Replaces the tree, and the leases if given. Views of the old tree retain it.
    pub(crate) fn replace(&self, keys: Keys, leases: Option<LeaseTable>) {
        let Keys { tree, history, files, status, hash } = keys;
        let mut versions = self.write();
        let old_leases = leases.map(|leases| versions.leases.replace(leases));

        // If the restored tree has no large values in memory, mark all files as evicted. Otherwise
        // evict from the first revision on, because older deltas may contain values that the files
        // have too.
        versions.evicted = if status.large.memory == 0 { files.through() } else { 0 };

        let old = Replaced {
            tree: std::mem::replace(&mut versions.tree, tree),
            files: std::mem::replace(&mut versions.files, Arc::new(files)),
        };
        let old_history = versions.history.replace(history);
        versions.status = status;
        versions.hash = hash;

        // Forget the stored deltas. They describe the old state, so the next delta must not
        // continue them.
        versions.stored = 0;

        let unused_tree = self.end_epoch(&mut versions, old);
        drop(versions);

        // Freeing a large state is slow, so do it outside the lock.
        drop(unused_tree);
        drop(old_history);
        drop(old_leases);
    }

    /// Starts the next epoch. Keeps the `old` tree if views still read it, or else returns it.
    fn end_epoch(&self, versions: &mut Versions, old: Replaced) -> Option<Replaced> {
        let mut pins = self.pins();
        let epoch = pins.epoch;
        pins.epoch += 1;

        if pins.lowest(epoch).is_none() {
            return Some(old);
        }
        versions.replaced.insert(epoch, old);
        None
    }

    pub(crate) fn open_views(&self) -> usize {
        self.pins().views.values().sum()
    }

    fn pins(&self) -> MutexGuard<'_, Pins> {
        self.pins.lock().expect(NO_PANIC)
    }
}

impl Versions {
    /// Returns the history that new views and the next delta need.
    pub(crate) fn floor(&self) -> Floor {
        Floor::new(self.status.compacted, self.stored)
    }

    /// Returns the tree for a pin, or the current tree if `pin` is `None`.
    fn tree_of(&self, pin: Option<Pin>) -> &Tree {
        self.replaced_for(pin).map_or(&self.tree, |replaced| &replaced.tree)
    }

    fn replaced_for(&self, pin: Option<Pin>) -> Option<&Replaced> {
        self.replaced.get(&pin?.epoch)
    }

    /// Returns whether the put of `key` at `revision` has survived all compactions.
    pub(crate) fn is_readable(&self, key: &[u8], revision: i64) -> bool {
        let compacted = self.status.compacted;
        let oldest = self.tree.at(key, compacted);
        compacted <= revision || oldest.is_some_and(|oldest| oldest.revision() == revision)
    }
}

impl Pins {
    /// Returns the lowest floor that a view of this epoch needs.
    fn lowest(&self, epoch: u64) -> Option<Floor> {
        self.views.keys().find(|pin| pin.epoch == epoch).map(|pin| pin.floor)
    }
}

impl Status {
    /// Returns the status of a store without versions.
    pub(crate) fn empty(revision: i64, compacted: i64) -> Self {
        Self {
            revision,
            compacted,
            keys: 0,
            versions: 0,
            bytes: 0,
            bytes_live: 0,
            usage: Usage::default(),
            usage_live: 0,
            large: ValueSize::default(),
            large_live: ValueSize::default(),
            is_discarded: false,
            checksum: 0,
        }
    }

    /// Fails if the versions were discarded. Every read checks this before it uses the tree.
    pub(crate) fn check_readable(&self) -> Result<(), Error> {
        if self.is_discarded { Err(Error::Discarded) } else { Ok(()) }
    }

    /// Validates a requested revision. Resolves 0 or less to the current revision.
    pub(crate) fn revision_to_read(&self, revision: i64) -> Result<i64, Error> {
        self.check_readable()?;
        if self.revision < revision {
            return Err(Error::FutureRevision);
        }
        let revision = if revision <= 0 { self.revision } else { revision };
        if revision < self.compacted { Err(Error::Compacted) } else { Ok(revision) }
    }

    /// Subtracts the versions that a compaction removed.
    pub(crate) fn remove(&mut self, removed: &Removed) {
        self.versions -= removed.versions;
        self.bytes -= removed.bytes;
        self.usage.remove(removed.usage);
    }
}

/// The state that a read uses. The caller must hold a pin or be the thread that applies commands.
/// Otherwise compaction could free versions during the read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadContext<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) status: Status,
    /// The view's pin, or `None` for the writer.
    pub(crate) pin: Option<Pin>,
    /// The signal that ends the read early. Once it is raised, scans visit nothing, and the result
    /// is discarded.
    pub(crate) interrupt: Option<&'a Interrupt>,
}

impl ReadContext<'_> {
    /// Visits the keys of `span` that are live at `revision`, in ascending order.
    pub(crate) fn scan(&self, span: &Span<'_>, revision: i64, visitor: &mut impl Visitor) {
        self.run(Scan { span: *span, direction: Direction::Ascending, revision }, visitor);
    }

    /// Runs a scan, and holds the lock only for bounded parts of it.
    pub(crate) fn run(&self, whole: Scan<'_>, visitor: &mut impl Visitor) {
        let mut bound: Option<Box<[u8]>> = None;
        while !self.is_interrupted() {
            let rest = bound.as_deref().map(|bound| whole.span.rest(whole.direction, bound));
            let scan = Scan { span: rest.unwrap_or(whole.span), ..whole };
            // Read the first part under the lock, and share leaves only in later parts. Most scans
            // end in their first part, for which sharing costs more than it saves.
            let mut part = self.shared.read().tree_of(self.pin).scan(scan, rest.is_some(), visitor);
            let flow = part.shared.into_iter().try_for_each(|(leaf, span)| {
                if self.is_interrupted() {
                    return ControlFlow::Break(());
                }
                leaf.scan(Scan { span, ..whole }, &mut part.steps, visitor)
            });

            self.on_steps(part.steps);
            bound = part.rest;
            if flow.is_break() || bound.is_none() {
                return;
            }
        }
    }

    /// Adds `steps` to the metrics of reads or of commands, and reports them to the interrupt.
    pub(crate) fn on_steps(&self, steps: usize) {
        let Activity { apply_steps, read_steps, .. } = &self.shared.activity;
        if self.pin.is_some() { read_steps } else { apply_steps }.add(steps as u64);

        if let Some(interrupt) = self.interrupt {
            interrupt.on_steps(steps as u64);
        }
    }

    /// Returns whether the read must end.
    pub(crate) fn is_interrupted(&self) -> bool {
        self.interrupt.is_some_and(Interrupt::is_raised)
    }

    /// Runs one step of a read at the key `from`. If possible, it uses an `excerpt` of the tree,
    /// which needs no lock.
    fn step<T>(&self, excerpt: &mut Option<Tree>, from: &[u8], read: impl FnOnce(&Tree) -> T) -> T {
        let tree = match excerpt.take().filter(|tree| tree.reaches(from)) {
            Some(tree) => tree,
            None => {
                let versions = self.shared.read();
                let whole = versions.tree_of(self.pin);
                let Some(tree) = whole.excerpt(from) else { return read(whole) };
                tree
            }
        };
        read(excerpt.insert(tree))
    }

    /// Returns the current value files, which contain the values of all stubs that the read has
    /// found so far.
    pub(crate) fn files(&self) -> Arc<ValueFiles> {
        let versions = self.shared.read();
        let replaced = versions.replaced_for(self.pin);
        Arc::clone(replaced.map_or(&versions.files, |replaced| &replaced.files))
    }

    /// Returns the version of `key` that is live at `revision`.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<Version> {
        self.shared.read().tree_of(self.pin).at(key, revision).cloned()
    }

    /// Returns the version of `key` at `position`, even if it is compacted but not freed yet.
    pub(crate) fn find(&self, key: &[u8], position: Position) -> Option<Version> {
        self.shared.read().tree_of(self.pin).leaf(key).version_at(key, position).cloned()
    }

    /// Returns the tree's copy of a decoded version, so that the decoded one can be freed. If the
    /// tree has no equal version, returns `version` itself.
    pub(crate) fn share(&self, version: Version) -> Version {
        let versions = self.shared.read();
        let stored = versions.tree_of(self.pin).at(version.key_bytes(), version.revision());
        stored.filter(|stored| stored.is_equal(&version)).cloned().unwrap_or(version)
    }

    /// Visits the next bounded part of a walk. Returns false once the walk has ended.
    pub(crate) fn walk(&self, walk: &mut Walk, visitor: &mut impl HistoryVisitor) -> bool {
        if self.is_interrupted() {
            return false;
        }

        let Walk { revisions, next, excerpt } = walk;
        let Some(from) = next.take() else { return false };
        *next = self.step(excerpt, &from.key, |tree| tree.walk(&from, revisions, visitor));
        true
    }
}

/// A walk through a part of the history, in key order.
pub(crate) struct Walk {
    revisions: Revisions,
    next: Option<WalkCursor>,
    excerpt: Option<Tree>,
}

impl Walk {
    pub(crate) fn new(revisions: Revisions) -> Self {
        let next = (revisions.after < revisions.through).then(WalkCursor::default);
        Self { revisions, next, excerpt: None }
    }

    /// Skips the keys before `key`.
    pub(crate) fn starting_at(self, key: &[u8]) -> Self {
        Self { next: self.next.map(|_| WalkCursor { key: key.into(), visited: 0 }), ..self }
    }
}

/// The message for a poisoned lock. In production a panic ends the process, so only a test that has
/// already failed can see one.
pub(crate) const NO_PANIC: &str = "no thread panicked while it held the lock";

#[cfg(test)]
mod tests {
    use super::*;

    fn no_keys(status: Status) -> Keys {
        let history = History::default();
        let files = ValueFiles::default();
        Keys { tree: Tree::new(), history, files, status, hash: StateHash::new() }
    }

    fn open_view(shared: &Shared) -> Pin {
        shared.pin(&shared.read(), Holder::Reader)
    }

    /// Returns the epochs whose trees were replaced, but are not freed yet.
    fn retained_epochs(shared: &Shared) -> Vec<u64> {
        shared.read().replaced.keys().copied().collect()
    }

    #[test]
    fn a_replaced_tree_is_freed_with_its_last_view() {
        let shared = Shared::new(ValueLimits::STANDARD);
        let status = shared.read().status;
        let first = open_view(&shared);
        let second = open_view(&shared);

        shared.replace(no_keys(status), None);
        let of_next_epoch = open_view(&shared);
        assert_eq!(retained_epochs(&shared), [0]);

        shared.unpin(first);
        shared.replace(no_keys(status), None);
        assert_eq!(retained_epochs(&shared), [0, 1]);

        shared.replace(no_keys(status), None);
        assert_eq!(retained_epochs(&shared), [0, 1], "a tree without views is freed at once");

        shared.unpin(second);
        assert_eq!(retained_epochs(&shared), [1]);

        shared.unpin(of_next_epoch);
        assert!(retained_epochs(&shared).is_empty());
    }

    #[test]
    fn only_views_of_the_current_tree_delay_its_compaction() {
        let shared = Shared::new(ValueLimits::STANDARD);
        let status = shared.read().status;
        let target = Floor::new(7, 0);

        // The first view has the lower floor, but it belongs to the old tree.
        open_view(&shared);
        shared.replace(no_keys(Status { compacted: 5, ..status }), None);
        open_view(&shared);
        assert_eq!(shared.floor(target).revision, 5);

        // After another restore, both views belong to old trees.
        shared.replace(no_keys(status), None);
        assert_eq!(shared.floor(target).revision, 7);
    }

    /// A reader that drops its view must not delay the writer.
    #[test]
    fn a_pin_of_the_current_tree_is_released_without_the_lock() {
        let shared = Shared::new(ValueLimits::STANDARD);
        let pin = open_view(&shared);

        // Poison the lock, so that any further use of it panics.
        let unwound = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            let _versions = shared.write();
            std::panic::resume_unwind(Box::new(()))
        }));
        assert!(unwound.is_err());
        assert!(shared.versions.is_poisoned());

        shared.unpin(pin);

        assert_eq!(shared.open_views(), 0);
    }
}
