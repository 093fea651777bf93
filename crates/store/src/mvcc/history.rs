//! The uncompacted changes in revision order. Watchers and the compactor read them.
//!
//! The changes have consecutive numbers, and are stored in chunks. The writer appends to a chunk
//! while readers share it, so a reader needs the store's lock only to find a chunk.
//!
//! While a watch stream is open, a compaction keeps the changes that the watchers have not been
//! told about yet (*undispatched*), and the newest ones up to a size limit (*recent*). A compaction
//! therefore does not end a watcher that is idle or keeps up.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::mvcc::version::Version;

/// The number of changes in a chunk.
const CHUNK_UPDATES: usize = 256;

/// The position of a change in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) revision: i64,
    /// The sub-revision, which orders the changes within a revision.
    pub(crate) sub: i64,
}

impl Position {
    pub(crate) fn start_of(revision: i64) -> Self {
        Self { revision, sub: 0 }
    }

    pub(crate) fn successor(self) -> Self {
        Self { sub: self.sub + 1, ..self }
    }
}

/// A change to one key. It shares the memory of the tree's versions.
#[derive(Clone, Debug)]
pub(crate) struct Update {
    pub(crate) version: Version,
    /// The key's version before the change, which may be a tombstone. This is `None` for a new key,
    /// and after a compaction at the change's revision.
    pub(crate) previous: Option<Version>,
}

impl Update {
    /// The memory of a change in the history.
    pub(crate) const BYTES: u64 = size_of::<OnceLock<Self>>() as u64;

    fn is_before(&self, position: Position) -> bool {
        // Compare the revisions first. That usually decides, and avoids decoding the version for
        // its sub-revision.
        let revision = self.version.revision();
        revision < position.revision
            || (revision == position.revision
                && 0 < position.sub
                && self.version.position() < position)
    }

    /// Returns the size of the change's versions, with their values.
    pub(crate) fn bytes(&self) -> usize {
        let bytes = self.version.bytes() + self.previous.as_ref().map_or(0, Version::bytes);
        usize::try_from(bytes).expect("a size fits")
    }
}

/// Consecutive changes. The compactor copies a shared chunk before it removes a change.
#[derive(Clone, Debug)]
pub(crate) struct Chunk([OnceLock<Update>; CHUNK_UPDATES]);

impl Chunk {
    pub(crate) fn get(&self, slot: usize) -> Option<&Update> {
        self.0.get(slot)?.get()
    }

    /// Returns whether the changes of a single revision fill the chunk.
    pub(crate) fn is_one_revision(&self) -> bool {
        let revision = |slot| self.get(slot).map(|update| update.version.revision());
        revision(0).is_some() && revision(0) == revision(CHUNK_UPDATES - 1)
    }
}

/// The changes from the compacted revision onward, including unpublished ones.
#[derive(Debug, Default)]
pub(crate) struct History {
    chunks: VecDeque<Arc<Chunk>>,
    /// The number of the first change.
    first: u64,
    /// The number of the next change.
    end: u64,
    /// The revision from which all changes are present.
    oldest: i64,
    /// The number of the first change whose old versions the tree has not freed yet. The earlier
    /// changes are *released*: [`Self::trim`] may compact them at the revision `floor`.
    released: u64,
    /// The compacted revision of the last [`Self::release`].
    floor: i64,
    /// The number of the first change that [`Self::trim`] has not compacted yet.
    trimmed: u64,
    /// The changes that are kept for watchers, or `None` if no stream is open.
    recent: Option<Recent>,
    is_discarded: bool,
}

/// The newest changes, up to `bytes_max` in total. They outlive a compaction, so that a watcher
/// that is slightly behind can still read them.
#[derive(Clone, Copy, Debug)]
struct Recent {
    /// The number of the first recent change.
    first: u64,
    /// The revision after which all changes are recent.
    after: i64,
    bytes: usize,
    bytes_max: usize,
    /// The last revision that the dispatch has passed to the watchers.
    dispatched: i64,
}

/// The reason why a change cannot be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Missing {
    /// A compaction has removed the changes before this revision.
    Compacted(i64),
    /// The store waits for a snapshot.
    Discarded,
}

impl History {
    /// Creates the history from all changes at or after `compacted`, in any order.
    pub(crate) fn new(compacted: i64, mut updates: Vec<Update>) -> Self {
        updates.sort_unstable_by(|Update { version: one, .. }, Update { version: other, .. }| {
            let by_position = || one.position().cmp(&other.position());
            one.revision().cmp(&other.revision()).then_with(by_position)
        });

        let mut history = Self { oldest: compacted, ..Self::default() };
        updates.into_iter().for_each(|update| history.push(update));
        history
    }

    /// Creates the history of a store that waits for a snapshot.
    pub(crate) fn discarded() -> Self {
        Self { is_discarded: true, ..Self::default() }
    }

    /// Replaces all changes, and returns the old ones.
    pub(crate) fn replace(&mut self, mut new: Self) -> Self {
        let last = new.end.checked_sub(1).and_then(|last| new.get(last));
        let after = last.map_or(new.oldest, |update| update.version.revision());
        new.recent = self.recent.map(|recent| Recent { first: new.end, after, bytes: 0, ..recent });
        std::mem::replace(self, new)
    }

    /// Makes all changes before `revision` unreadable.
    pub(crate) fn skip_to(&mut self, revision: i64) {
        self.oldest = revision;
    }

    /// Appends a change. `previous` is the version that it replaces.
    pub(crate) fn record(&mut self, version: &Version, previous: Option<&Version>) {
        let update = Update { version: version.clone(), previous: previous.cloned() };
        let bytes = update.bytes();
        self.push(update);

        // While a stream is open, add the new change to the recent ones. Then drop the oldest
        // recent changes until the rest fit into the size limit.
        let Some(mut recent) = self.recent else { return };
        recent.bytes += bytes;
        while recent.bytes_max < recent.bytes {
            let evicted = self.get(recent.first).expect("a recent change is kept");
            recent.bytes -= evicted.bytes();
            recent.first += 1;
            recent.after = evicted.version.revision();
        }
        self.recent = Some(recent);
    }

    /// Starts to keep changes for watchers. `revision` is the current one.
    pub(crate) fn watch(&mut self, revision: i64, bytes_max: usize) {
        let first = self.end;
        let after = revision;
        let dispatched = revision;
        self.recent = Some(Recent { first, after, bytes: 0, bytes_max, dispatched });
    }

    pub(crate) fn unwatch(&mut self) {
        self.recent = None;
    }

    pub(crate) fn is_watched(&self) -> bool {
        self.recent.is_some()
    }

    pub(crate) fn is_discarded(&self) -> bool {
        self.is_discarded
    }

    /// Records the last dispatched revision. Returns the revision after which changes are recent.
    pub(crate) fn on_dispatched(&mut self, revision: i64) -> i64 {
        let recent = self.recent.as_mut().expect("a stream is open");
        recent.dispatched = revision;
        recent.after.min(revision)
    }

    /// Returns the change with this number.
    pub(crate) fn get(&self, number: u64) -> Option<&Update> {
        self.chunks.get(self.chunk_of(number))?.get(slot_of(number))
    }

    /// Returns the number of the first change at or after `position`.
    pub(crate) fn find(&self, position: Position) -> u64 {
        let mut low = self.first;
        let mut high = self.end;
        while low < high {
            let middle = low.midpoint(high);
            if self.get(middle).expect("the change exists").is_before(position) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Returns a cursor at the first change at or after `position`.
    pub(crate) fn cursor_at(&self, position: Position) -> Result<Cursor, Missing> {
        if self.is_discarded {
            return Err(Missing::Discarded);
        }
        if position.revision < self.oldest {
            return Err(Missing::Compacted(self.oldest));
        }

        let number = self.find(position);
        let chunk = self.chunks.get(self.chunk_of(number)).cloned();
        Ok(Cursor { chunk, slot: slot_of(number), number })
    }

    /// Returns the number of changes at or after `position`.
    pub(crate) fn count_from(&self, position: Position) -> u64 {
        self.end - self.find(position)
    }

    /// Returns the numbers of the changes at or after `position`.
    pub(crate) fn numbers_from(&self, position: Position) -> Range<u64> {
        self.find(position)..self.end
    }

    /// Consumes up to `count` of the `numbers`. Replaces each version of those changes for which
    /// `replacement` returns one.
    pub(crate) fn replace_versions(
        &mut self,
        numbers: &mut Range<u64>,
        count: usize,
        replacement: impl Fn(&Version) -> Option<Version>,
    ) {
        // Skip the changes that a compaction has removed since the last call.
        numbers.start = numbers.start.max(self.first);

        for number in numbers.take(count) {
            let update = self.get(number).expect("the change exists");
            let version = replacement(&update.version);
            let previous = update.previous.as_ref().and_then(&replacement);

            // Skip a change that has no replacement. Writing to its slot would needlessly copy the
            // whole chunk if a reader shares it.
            if version.is_none() && previous.is_none() {
                continue;
            }

            let update = self.slot_mut(number).get_mut().expect("the change exists");
            if let Some(version) = version {
                update.version = version;
            }
            if let Some(previous) = previous {
                update.previous = Some(previous);
            }
        }
    }

    /// Allows [`Self::trim`] to compact the changes below `number` at the revision `floor`.
    pub(crate) fn release(&mut self, number: u64, floor: i64) {
        if self.floor < floor {
            self.trimmed = self.first;
        }
        self.released = number;
        self.floor = floor;
    }

    /// Compacts up to `count` released changes that watchers do not need. Returns their number.
    pub(crate) fn trim(&mut self, count: usize) -> usize {
        (0..count).take_while(|_| self.trim_one().is_some()).count()
    }

    /// Returns whether all released changes are compacted.
    pub(crate) fn is_trimmed(&self) -> bool {
        self.released <= self.trimmed
    }

    /// Compacts the next released change. Returns `None` if there is none, or if watchers need it.
    fn trim_one(&mut self) -> Option<()> {
        let number = self.trimmed;
        let revision = self.get(number).filter(|_| !self.is_trimmed())?.version.revision();
        if self.is_kept_for_watchers(number, revision) {
            return None;
        }

        self.trimmed += 1;
        if revision < self.floor {
            self.slot_mut(number).take();
            self.first = number + 1;
            self.oldest = self.oldest.max(revision + 1);
            self.chunks.pop_front_if(|_| slot_of(number + 1) == 0);
        } else {
            // Keep a change at the compacted revision, because a watcher may start there. Drop only
            // its previous version.
            self.slot_mut(number).get_mut()?.previous = None;
        }

        Some(())
    }

    /// Returns whether a change is recent or undispatched while a stream is open.
    fn is_kept_for_watchers(&self, number: u64, revision: i64) -> bool {
        self.recent.is_some_and(|recent| recent.first <= number || recent.dispatched < revision)
    }

    /// Returns the slot of a change. Copies its chunk first if a reader shares it.
    fn slot_mut(&mut self, number: u64) -> &mut OnceLock<Update> {
        let chunk = self.chunk_of(number);
        &mut Arc::make_mut(&mut self.chunks[chunk]).0[slot_of(number)]
    }

    fn push(&mut self, update: Update) {
        if slot_of(self.end) == 0 {
            self.chunks.push_back(Arc::new(Chunk([const { OnceLock::new() }; CHUNK_UPDATES])));
        }
        let last = self.chunks.back().expect("a chunk has a free slot");
        last.0[slot_of(self.end)].set(update).expect("the slot is free");
        self.end += 1;
    }

    fn chunk_of(&self, number: u64) -> usize {
        let size = CHUNK_UPDATES as u64;
        usize::try_from(number / size - self.first / size).expect("the chunks are in memory")
    }
}

fn slot_of(number: u64) -> usize {
    usize::try_from(number % CHUNK_UPDATES as u64).expect("a slot fits")
}

/// A reader that moves forward through the history.
#[derive(Debug, Default)]
pub(crate) struct Cursor {
    chunk: Option<Arc<Chunk>>,
    slot: usize,
    number: u64,
}

/// A change, with its chunk and its number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Found<'a> {
    pub(crate) update: &'a Update,
    pub(crate) chunk: &'a Arc<Chunk>,
    pub(crate) slot: usize,
    pub(crate) number: u64,
}

impl Cursor {
    /// Returns whether the cursor needs a search to reach the first change at or after `position`.
    pub(crate) fn is_before(&self, position: Position) -> bool {
        self.current().is_none_or(|found| found.update.is_before(position))
    }

    /// Moves past the last returned change, so that the next one needs no search.
    pub(crate) fn advance(&mut self) {
        self.slot += 1;
        self.number += 1;
    }

    /// Returns the change at the cursor, if its chunk has one there.
    pub(crate) fn current(&self) -> Option<Found<'_>> {
        let chunk = self.chunk.as_ref()?;
        let slot = self.slot;
        let number = self.number;
        Some(Found { update: chunk.get(slot)?, chunk, slot, number })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A count that is larger than the history, so that a trim does all that it may.
    const ALL: usize = 1_000;

    /// Returns a watched history with one change at each revision from 1 to 600. The last
    /// `recent_changes` are recent, and none is dispatched.
    fn watched_history(recent_changes: usize) -> History {
        let version = |revision| Version::tombstone(revision, 0, b"k");

        // A change has two versions: the new one and the previous one.
        let change_bytes = 2 * usize::try_from(version(1).bytes()).unwrap();
        let mut history = History::default();
        history.watch(0, recent_changes * change_bytes);

        for revision in 1..=600 {
            history.record(&version(revision), Some(&version(1)));
        }
        history
    }

    #[test]
    fn a_trim_keeps_the_undispatched_and_the_recent_changes() {
        // The store is compacted at its last revision. The changes after 550 are recent.
        let mut history = watched_history(50);
        history.release(600, 600);

        // Before the dispatch, no change may be removed.
        let trimmed = history.trim(ALL);
        assert_eq!(trimmed, 0);

        // The dispatched changes may be removed, and all later ones count as recent.
        let recent_after = history.on_dispatched(300);
        let trimmed = history.trim(ALL);
        assert_eq!(recent_after, 300);
        assert_eq!(trimmed, 300);

        // After a complete dispatch, only the recent changes stay. A trim stops at its count.
        let recent_after = history.on_dispatched(600);
        let trimmed_first = history.trim(7);
        let trimmed_rest = history.trim(ALL);
        assert_eq!(recent_after, 550);
        assert_eq!(trimmed_first, 7);
        assert_eq!(trimmed_rest, 250 - 7);
        assert_eq!(history.oldest, 551);
        assert_eq!(history.chunks.len(), 1);

        // Without a stream, only the change at the compacted revision stays.
        history.unwatch();
        let trimmed = history.trim(ALL);
        assert_eq!(trimmed, 50);
        assert_eq!(history.oldest, 600);
        assert!(history.is_trimmed());

        let last = history.get(599).unwrap();
        assert!(last.previous.is_none());
    }

    #[test]
    fn a_trim_does_not_change_a_shared_chunk() {
        let mut history = watched_history(0);
        let shared = history.chunks[0].clone();
        history.unwatch();
        history.release(10, 10);

        let trimmed = history.trim(ALL);

        // The history has removed nine changes, and the previous version of the tenth.
        assert_eq!(trimmed, 10);
        assert_eq!(history.count_from(Position::default()), 600 - 9);

        // The reader's chunk still has both.
        assert!(shared.get(0).is_some());
        assert!(shared.get(9).unwrap().previous.is_some());
    }
}
