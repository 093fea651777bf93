//! The ordered tree of all keys.
//!
//! The tree is a map from *fence* keys to leaves. A leaf holds the keys from its own fence up to
//! the next fence. The first fence is the empty key, so every key belongs to a leaf.
//!
//! Leaves are copied on write, so a long read can work on an *excerpt* without the lock.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};
use std::sync::Arc;

use crate::mvcc::compact::Floor;
use crate::mvcc::leaf::{
    HistoryVisitor, Leaf, Removed, Revisions, Scanned, Searched, Visitor, WalkCursor,
};
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::watch::{EarliestChanges, SearchCursor};

/// All keys with all their versions.
#[derive(Debug)]
pub(crate) struct Tree {
    /// The leaves, by fence. The first leaf always exists, and is the only one that may be empty.
    leaves: BTreeMap<Arc<[u8]>, Arc<Leaf>>,
    /// The fence at which an excerpt ends, if more leaves follow.
    end: Option<Arc<[u8]>>,
}

impl Tree {
    pub(crate) fn new() -> Self {
        Self { leaves: BTreeMap::from([Default::default()]), end: None }
    }

    /// Appends a version to a key's history. `make` builds it from the previous version, which may
    /// be a tombstone.
    pub(crate) fn push(&mut self, key: &[u8], make: impl FnOnce(Option<&Version>) -> Version) {
        let leaf = self.leaf_mut(key);
        leaf.push(key, make);
        if leaf.is_too_large() {
            let upper = leaf.split(key);
            self.leaves.insert(upper.key(0).into(), Arc::new(upper));
        }
    }

    /// Appends a key that is greater than all others, without a search. Drains its `history`.
    pub(crate) fn append(&mut self, key: &[u8], history: &mut Vec<Version>) {
        let mut last = self.leaves.last_entry().expect("the first leaf always exists");
        let leaf = Arc::make_mut(last.get_mut());
        if leaf.fits(key) {
            leaf.append(key, history);
        } else {
            Arc::make_mut(self.leaves.entry(key.into()).or_default()).append(key, history);
        }
    }

    /// Returns a tree that shares some leaves, for reads from the key `from` on. Returns `None` if
    /// copying the first leaf would delay the writer more than the lock does.
    pub(crate) fn excerpt(&self, from: &[u8]) -> Option<Self> {
        let (mut leaves, mut end) = (Vec::with_capacity(EXCERPT_LEAVES), None);
        for (fence, leaf) in self.leaves.range::<[u8], _>((Included(self.leaf(from).0), Unbounded))
        {
            if leaves.len() == EXCERPT_LEAVES || !leaf.is_cheap_to_copy() {
                end = Some(fence.clone());
                break;
            }
            leaves.push((fence.clone(), leaf.clone()));
        }
        (!leaves.is_empty()).then(|| Self { leaves: leaves.into_iter().collect(), end })
    }

    /// Returns whether `key` is before the end of an excerpt.
    pub(crate) fn reaches(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns the version of `key` that is live at `revision`.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        self.leaf(key).1.at(key, revision)
    }

    /// Visits the keys of `span` that are live at `revision`, starting at `from`. Stops after a
    /// bounded number of keys, and returns the key to resume at.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        span: &Span<'_>,
        revision: i64,
        visitor: &mut impl Visitor,
    ) -> Option<Box<[u8]>> {
        let mut budget = SCAN_STEP;
        let (fence, first) = self.leaf(from);
        let start = first.find(from).unwrap_or_else(|slot| slot);
        match first.scan(start, span, revision, &mut budget, visitor) {
            Scanned::Ended => return None,
            Scanned::Paused(at) => return Some(first.key(at).into()),
            Scanned::EndOfLeaf => {}
        }
        for (fence, leaf) in self.leaves.range::<[u8], _>((Excluded(fence), Unbounded)) {
            if !span.reaches(fence) {
                return None;
            }
            if budget == 0 {
                return Some(fence[..].into());
            }
            match leaf.scan(0, span, revision, &mut budget, visitor) {
                Scanned::Ended => return None,
                Scanned::Paused(at) => return Some(leaf.key(at).into()),
                Scanned::EndOfLeaf => {}
            }
        }
        self.end.as_deref().filter(|end| span.reaches(end)).map(Box::from)
    }

    /// Visits the versions that are needed to read at `revisions`, starting at `from`. Stops after
    /// a bounded amount of work, and returns the cursor to resume at.
    pub(crate) fn walk(
        &self,
        from: &WalkCursor,
        revisions: &Revisions,
        visitor: &mut impl HistoryVisitor,
    ) -> Option<WalkCursor> {
        let mut budget = SCAN_STEP;
        let (fence, _) = self.leaf(&from.key);
        for (fence, leaf) in self.leaves.range::<[u8], _>((Included(fence), Unbounded)) {
            if budget == 0 {
                return Some(WalkCursor { key: fence[..].into(), visited: 0 });
            }
            let next = leaf.walk(from, revisions, &mut budget, visitor);
            if next.is_some() {
                return next;
            }
        }
        self.end.as_deref().map(|end| WalkCursor { key: end.into(), visited: 0 })
    }

    /// Adds the changes to the keys of `span` to the collector `earliest`, starting at `from`.
    /// Stops after a bounded amount of work, and returns the cursor to resume at.
    pub(crate) fn changes(
        &self,
        from: &SearchCursor,
        span: &Span<'_>,
        earliest: &mut EarliestChanges,
    ) -> Option<SearchCursor> {
        let mut budget = SCAN_STEP;
        let (fence, _) = self.leaf(&from.key);
        for (fence, leaf) in self.leaves.range::<[u8], _>((Included(fence), Unbounded)) {
            // Skip this check for the first leaf, whose fence may lie before the span.
            if *from.key < **fence && !span.reaches(fence) {
                return None;
            }
            if budget == 0 {
                return Some(SearchCursor { key: fence[..].into(), position: earliest.from() });
            }
            match leaf.changes(from, span, &mut budget, earliest) {
                Searched::Ended => return None,
                Searched::Paused(next) => return Some(next),
                Searched::EndOfLeaf => {}
            }
        }
        let end = self.end.as_deref().filter(|end| span.reaches(end))?;
        Some(SearchCursor { key: end.into(), position: earliest.from() })
    }

    /// Removes the versions that are not needed at `floor` or later, starting at `from`. Stops
    /// after a bounded amount of work, and returns the key to resume at.
    pub(crate) fn compact(
        &mut self,
        from: &[u8],
        floor: Floor,
        removed: &mut Removed,
    ) -> Option<Box<[u8]>> {
        let mut budget = COMPACT_STEP;
        let mut emptied = Vec::new();
        let mut next = None;
        let (fence, _) = self.leaf(from);
        let fence: Box<[u8]> = fence.into();
        for (fence, leaf) in self.leaves.range_mut::<[u8], _>((Included(&*fence), Unbounded)) {
            if budget == 0 {
                next = Some(fence[..].into());
                break;
            }
            let start = leaf.find(from).unwrap_or_else(|slot| slot);
            if let Some(at) = Arc::make_mut(leaf).compact(start, floor, &mut budget, removed) {
                next = Some(leaf.key(at).into());
                break;
            }
            if leaf.is_empty() && !fence.is_empty() {
                emptied.push(fence.clone());
            }
        }
        for fence in emptied {
            self.leaves.remove(&fence);
        }
        next
    }

    /// Returns the number of keys in `span`, starting at `from`, that survive a compaction at
    /// `floor`. The total does not depend on the progress of physical compaction, so all members
    /// agree on it. Stops after a bounded number of leaves, and also returns the key to resume at.
    pub(crate) fn count_kept(
        &self,
        from: &[u8],
        span: &Span<'_>,
        floor: i64,
    ) -> (usize, Option<Box<[u8]>>) {
        let mut keys = 0;
        let (fence, _) = self.leaf(from);
        let leaves = self.leaves.range::<[u8], _>((Included(fence), Unbounded));
        for (step, (fence, leaf)) in leaves.enumerate() {
            // Skip this check for the first leaf, whose fence may lie before the span.
            if *from < **fence && !span.reaches(fence) {
                break;
            }
            if step == SCAN_STEP {
                return (keys, Some(fence[..].into()));
            }
            keys += leaf.count_kept(from, span, floor);
        }
        (keys, None)
    }

    /// Removes the versions after `revision`, starting at `from`. Stops after a bounded number of
    /// leaves, and returns the key to resume at.
    pub(crate) fn rollback(&mut self, from: &[u8], revision: i64) -> Option<Box<[u8]>> {
        let (fence, _) = self.leaf(from);
        let fence: Box<[u8]> = fence.into();
        let mut emptied = Vec::new();
        let mut next = None;
        let leaves = self.leaves.range_mut::<[u8], _>((Included(&*fence), Unbounded));
        for (step, (fence, leaf)) in leaves.enumerate() {
            if step == SCAN_STEP {
                next = Some(fence[..].into());
                break;
            }
            Arc::make_mut(leaf).rollback(revision);
            if leaf.is_empty() && !fence.is_empty() {
                emptied.push(fence.clone());
            }
        }
        for fence in emptied {
            self.leaves.remove(&fence);
        }
        next
    }

    fn leaf(&self, key: &[u8]) -> (&[u8], &Leaf) {
        let below = self.leaves.range::<[u8], _>((Unbounded, Included(key))).next_back();
        let (fence, leaf) = below.expect("the first fence is below every key");
        (fence, leaf)
    }

    fn leaf_mut(&mut self, key: &[u8]) -> &mut Leaf {
        let below = self.leaves.range_mut::<[u8], _>((Unbounded, Included(key))).next_back();
        Arc::make_mut(below.expect("the first fence is below every key").1)
    }
}

/// The number of keys that a scan visits before it releases the lock, roughly ten microseconds of
/// work.
const SCAN_STEP: usize = 128;

/// The maximum number of leaves in an excerpt.
const EXCERPT_LEAVES: usize = 32;

/// The number of keys and versions per compaction step. It is lower than [`SCAN_STEP`] because
/// freeing memory is slower.
const COMPACT_STEP: usize = 64;

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use super::*;
    use crate::mvcc::version::Fields;

    fn push(tree: &mut Tree, key: &[u8], revision: i64) {
        let fields = Fields { create_revision: revision, version: 1, lease: 0, value: b"" };
        tree.push(key, |_| Version::set(revision, 0, key, fields));
    }

    fn remove(tree: &mut Tree, key: &[u8], revision: i64) {
        tree.push(key, |_| Version::tombstone(revision, 0, key));
    }

    struct Count(usize);

    impl Visitor for Count {
        fn visit(&mut self, _version: &Version) -> ControlFlow<()> {
            self.0 += 1;
            ControlFlow::Continue(())
        }
    }

    #[test]
    fn keys_in_order_fill_their_leaves() {
        let mut tree = Tree::new();
        for number in 0..6_400 {
            push(&mut tree, format!("{number:05}").as_bytes(), 2 + number);
        }
        assert_eq!(tree.leaves.len(), 100);
    }

    #[test]
    fn large_keys_get_leaves_of_their_own() {
        let mut tree = Tree::new();
        for number in 0..10_u8 {
            push(&mut tree, &[number; 100_000], 2 + i64::from(number));
        }
        assert!(9 <= tree.leaves.len());
        assert!((0..10_u8).all(|number| tree.at(&[number; 100_000], 20).is_some()));
    }

    #[test]
    fn empty_leaves_are_removed() {
        let mut tree = Tree::new();
        let keys: Vec<_> = (0..1_000).map(|number| format!("{number:05}")).collect();
        for (revision, key) in (2..).zip(&keys) {
            push(&mut tree, key.as_bytes(), revision);
        }
        for (revision, key) in (2_000..).zip(&keys) {
            remove(&mut tree, key.as_bytes(), revision);
        }
        let mut removed = Removed::default();
        let mut next = tree.compact(b"", Floor::new(3_000, 0), &mut removed);
        while let Some(from) = next {
            next = tree.compact(&from, Floor::new(3_000, 0), &mut removed);
        }
        assert_eq!((tree.leaves.len(), removed.versions), (1, 2_000));
    }

    #[test]
    fn a_scan_resumes_after_each_bounded_step() {
        let mut tree = Tree::new();
        for number in 0..1_000 {
            push(&mut tree, format!("{number:05}").as_bytes(), 2 + number);
        }
        let span = Span::new(b"\0", b"\0");
        let (mut count, mut steps) = (Count(0), 1);
        let mut next = tree.scan(b"\0", &span, 1_001, &mut count);
        while let Some(from) = next {
            assert!(count.0 <= steps * SCAN_STEP);
            next = tree.scan(&from, &span, 1_001, &mut count);
            steps += 1;
        }
        assert_eq!((count.0, steps), (1_000, 8));
    }

    fn key(number: usize) -> Vec<u8> {
        format!("{number:05}").into_bytes()
    }

    /// Returns a tree of full leaves, whose keys were set at revision 2.
    fn full(leaves: usize) -> Tree {
        let mut tree = Tree::new();
        (0..64 * leaves).for_each(|number| push(&mut tree, &key(number), 2));
        tree
    }

    #[test]
    fn appended_keys_leave_free_slots_in_each_leaf() {
        let mut tree = Tree::new();
        for key in (0..560).map(key) {
            tree.append(&key, &mut vec![Version::tombstone(2, 0, &key)]);
        }
        assert_eq!((tree.leaves.len(), tree.leaf(&key(60)).0), (10, &key(56)[..]));
    }

    #[test]
    fn an_excerpt_has_few_leaves_and_none_that_is_expensive_to_copy() {
        let mut tree = full(40);
        let excerpt = tree.excerpt(&key(70)).unwrap();
        assert_eq!(excerpt.leaves.len(), EXCERPT_LEAVES);
        let end = 64 * (1 + EXCERPT_LEAVES);
        assert!(excerpt.reaches(&key(end - 1)) && !excerpt.reaches(&key(end)));
        assert!(tree.excerpt(&key(end)).unwrap().reaches(b"last"));
        (0..2_000).for_each(|_| push(&mut tree, &key(200), 3));
        assert!(tree.excerpt(&key(192)).is_none());
        let excerpt = tree.excerpt(&key(70)).unwrap();
        let scan = |end| excerpt.scan(&key(190), &Span::new(b"0", &key(end)), 2, &mut Count(0));
        assert_eq!((scan(192), scan(193)), (None, Some(key(192).into())));
    }

    #[test]
    fn a_count_covers_the_span_in_bounded_steps() {
        let tree = full(SCAN_STEP + 2);
        let count = |from, end| tree.count_kept(&key(from), &Span::new(&key(from), &key(end)), 2);
        let step = 64 * SCAN_STEP;
        assert_eq!(count(10, 99_999), (step - 10, Some(key(step).into())));
        assert_eq!(count(10, step), (step - 10, None));
        assert_eq!(count(step, 99_999), (128, None));
        assert_eq!(tree.count_kept(&key(70), &Span::new(&key(70), b""), 2), (1, None));
    }

    #[test]
    fn a_rollback_removes_empty_leaves_in_bounded_steps() {
        let mut tree = full(SCAN_STEP + 2);
        let next = tree.rollback(b"", 1).unwrap();
        assert_eq!((&next[..], tree.leaves.len()), (&key(64 * SCAN_STEP)[..], 3));
        assert_eq!((tree.rollback(&next, 1), tree.leaves.len()), (None, 1));
        assert!(tree.leaf(b"").1.is_empty());
    }
}
