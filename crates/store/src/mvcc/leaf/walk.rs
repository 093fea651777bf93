//! Showing the history of keys, not only what lives at one revision.

use std::ops::{ControlFlow, Range, RangeInclusive};

use super::{Entry, Leaf};
use crate::mvcc::span::{End, Span};
use crate::mvcc::version::Version;

/// A visitor of all versions of each key, in key order.
pub(crate) trait HistoryVisitor {
    /// Starts the next key, with the number of versions that will follow.
    fn key(&mut self, key: &[u8], versions: usize);
    /// Visits the next version of the current key. `Break` pauses the walk until its next step.
    fn version(&mut self, version: &Version) -> ControlFlow<()>;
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

impl Leaf {
    /// Visits the versions that are needed to read at `revisions`, starting at `from`. Each version
    /// and each skipped key costs one unit of `budget`, which must not be 0. If the budget runs
    /// out, returns the cursor to resume at.
    pub(crate) fn walk(
        &self,
        from: &WalkCursor,
        revisions: &RangeInclusive<i64>,
        budget: &mut usize,
        visitor: &mut impl HistoryVisitor,
    ) -> Option<WalkCursor> {
        let start = self.find(&from.key).unwrap_or_else(|slot| slot);
        for at in start..self.entries.len() {
            let (key, entry) = (self.key(at), &self.entries[at]);
            if *budget == 0 {
                return Some(WalkCursor { key: key.into(), visited: 0 });
            }
            let needed = entry.needed(revisions);
            if needed.is_empty() {
                *budget -= 1;
                continue;
            }
            // The budget is not 0 here, so a key and its first version are visited in the same
            // step.
            let visited = if key == &*from.key { from.visited } else { 0 };
            if visited == 0 {
                visitor.key(key, needed.len());
            }
            for at in needed.start + visited..needed.end {
                if *budget == 0 {
                    return Some(WalkCursor { key: key.into(), visited: at - needed.start });
                }
                let flow = visitor.version(entry.version(at));
                *budget = if flow.is_break() { 0 } else { *budget - 1 };
            }
        }
        None
    }

    /// Returns the number of keys in `span`, starting at `from`, that survive a compaction at
    /// `floor`.
    pub(crate) fn count_kept(&self, from: &[u8], span: &Span<'_>, floor: i64) -> usize {
        if self.live == 0 && self.newest < floor {
            return 0;
        }
        let slot = |key: &[u8]| self.find(key).unwrap_or_else(|slot| slot);
        let end = match span.end {
            End::One => self.find(span.start).map_or_else(|slot| slot, |slot| slot + 1),
            End::Before(end) => slot(end),
            End::Open => self.entries.len(),
        };
        // If the end is before the start, the range is empty.
        let entries = self.entries.get(slot(from)..end).unwrap_or_default();
        if self.stale == 0 {
            return entries.len();
        }
        let is_kept =
            |entry: &&Entry| floor <= entry.newest.revision() || !entry.newest.is_tombstone();
        entries.iter().filter(is_kept).count()
    }
}

impl Entry {
    /// Returns the offsets of the versions that are needed to read at `revisions`. Versions that a
    /// compaction at the first revision would remove are excluded.
    fn needed(&self, revisions: &RangeInclusive<i64>) -> Range<usize> {
        let happened = |version: &Version| version.revision() <= *revisions.end();
        let older = self.older.as_ref();
        let end = if happened(&self.newest) {
            older.map_or(0, |older| older.len()) + 1
        } else {
            older.map_or(0, |older| older.partition_point(happened))
        };
        self.unneeded(*revisions.start())..end
    }

    pub(super) fn version(&self, at: usize) -> &Version {
        self.older.as_ref().and_then(|older| older.get(at)).unwrap_or(&self.newest)
    }
}
