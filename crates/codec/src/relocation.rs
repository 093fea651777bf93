//! The tools with which a state machine moves its data to new allocations, in short steps.
//!
//! One surviving allocation keeps a whole page of the allocator resident, and other sizes cannot
//! use that page. A copy fills a hole in another page, so one pass empties most sparse pages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

/// The number of bytes that one step copies.
const STEP_BYTES: usize = 1 << 20;

/// The cost of one allocation, as a number of copied bytes.
const ALLOCATION_BYTES: usize = 512;

/// The cost of removing an entry from a tree and inserting it again, as a number of copied bytes.
const ENTRY_BYTES: usize = 256;

/// The size above which an allocation shares no page with others.
const OWN_PAGES_BYTES: usize = 512 << 10;

/// The work that one step may still do. It bounds the time for which the step holds a lock.
#[derive(Debug)]
pub struct StepBudget {
    bytes: usize,
}

/// The progress of a pass that moves the nodes of one tree. The tree may change between two steps.
#[derive(Debug, Default)]
pub enum TreeCursor<K> {
    /// The pass has not begun.
    #[default]
    Start,
    /// The pass continues after a key.
    After {
        /// The last key that has moved.
        key: K,
        /// The number of entries after which the pass ends, although the tree keeps growing.
        entries_max: usize,
    },
    /// The pass has ended.
    End,
}

/// An ordered set or map.
pub trait Tree: Extend<Self::Entry> + FromIterator<Self::Entry> {
    /// The type that orders the entries.
    type Key: Clone;
    /// A key with its value, if it has one.
    type Entry;

    /// Returns the key of an entry.
    fn key(entry: &Self::Entry) -> &Self::Key;

    /// Returns the number of entries.
    fn entry_count(&self) -> usize;

    /// Returns the entries from `start` on. Each is removed only when the iterator yields it.
    fn remove_from(&mut self, start: Bound<Self::Key>) -> impl Iterator<Item = Self::Entry>;
}

impl StepBudget {
    /// Returns whether the step must end.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.bytes == 0
    }

    /// Records a new allocation, into which `bytes` were copied.
    pub fn spend(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(ALLOCATION_BYTES + bytes);
    }

    /// Moves `bytes` to a new allocation. It leaves them if a copy would free nothing, because they
    /// are shared or have pages of their own.
    pub fn relocate(&mut self, bytes: &mut Arc<[u8]>) {
        if 1 < Arc::strong_count(bytes) || OWN_PAGES_BYTES < bytes.len() {
            return self.spend(0);
        }

        *bytes = Arc::from(&bytes[..]);
        self.spend(bytes.len());
    }
}

impl Default for StepBudget {
    fn default() -> Self {
        Self { bytes: STEP_BYTES }
    }
}

impl<K: Clone> TreeCursor<K> {
    /// Moves the next run of entries to new nodes, unless the pass or the step has ended. If
    /// further entries remain, the budget is spent afterwards.
    pub fn advance<T: Tree<Key = K>>(&mut self, tree: &mut T, budget: &mut StepBudget) {
        self.advance_with(tree, budget, |_, _| {});
    }

    /// Works like [`Self::advance`], and lets `relocate` move the memory that each entry owns.
    pub fn advance_with<T: Tree<Key = K>>(
        &mut self,
        tree: &mut T,
        budget: &mut StepBudget,
        mut relocate: impl FnMut(&mut T::Entry, &mut StepBudget),
    ) {
        if budget.is_spent() {
            return;
        }
        let (start, entries_max) = match std::mem::replace(self, Self::End) {
            Self::Start => (Bound::Unbounded, 2 * tree.entry_count()),
            Self::After { key, entries_max } => (Bound::Excluded(key), entries_max),
            Self::End => return,
        };

        // The nodes at both ends of a run do not move. Each run therefore has a whole budget of
        // its own, so that few nodes stay, and none of a small tree.
        let mut run_budget = StepBudget::default();
        let mut run = Vec::new();
        for mut entry in tree.remove_from(start) {
            relocate(&mut entry, &mut run_budget);
            run_budget.bytes = run_budget.bytes.saturating_sub(ENTRY_BYTES + size_of::<T::Entry>());
            run.push(entry);

            if run_budget.is_spent() {
                break;
            }
        }
        budget.spend(STEP_BYTES - run_budget.bytes);

        if run_budget.is_spent()
            && run.len() < entries_max
            && let Some(last) = run.last()
        {
            *self = Self::After { key: T::key(last).clone(), entries_max: entries_max - run.len() };
        }

        // An emptied tree keeps its root, so only a new tree frees every node.
        if tree.entry_count() == 0 {
            *tree = run.into_iter().collect();
        } else {
            tree.extend(run);
        }
    }
}

impl<K: Ord + Clone> Tree for BTreeSet<K> {
    type Key = K;
    type Entry = K;

    fn key(entry: &K) -> &K {
        entry
    }

    fn entry_count(&self) -> usize {
        self.len()
    }

    fn remove_from(&mut self, start: Bound<K>) -> impl Iterator<Item = K> {
        self.extract_if((start, Bound::Unbounded), |_| true)
    }
}

impl<K: Ord + Clone, V> Tree for BTreeMap<K, V> {
    type Key = K;
    type Entry = (K, V);

    fn key((key, _): &(K, V)) -> &K {
        key
    }

    fn entry_count(&self) -> usize {
        self.len()
    }

    fn remove_from(&mut self, start: Bound<K>) -> impl Iterator<Item = (K, V)> {
        self.extract_if((start, Bound::Unbounded), |_, _| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of entries in one run of a set of numbers.
    const RUN: usize = STEP_BYTES.div_ceil(ENTRY_BYTES + size_of::<usize>());

    #[test]
    fn a_pass_visits_each_entry_once_in_bounded_steps() {
        for count in [0, 1, RUN - 1, RUN, RUN + 1, 3 * RUN + 7] {
            let mut tree: BTreeSet<usize> = (0..count).collect();
            let mut cursor = TreeCursor::Start;
            let mut visited = Vec::new();

            for step in 0..=count / RUN {
                let mut budget = StepBudget::default();
                cursor.advance_with(&mut tree, &mut budget, |entry, _| visited.push(*entry));

                assert_eq!(visited.len(), count.min((step + 1) * RUN));
                assert!(budget.is_spent() || matches!(cursor, TreeCursor::End));
                assert!(tree.iter().copied().eq(0..count));
            }

            assert!(matches!(cursor, TreeCursor::End));
            assert!(visited.into_iter().eq(0..count));
        }
    }

    #[test]
    fn a_pass_ends_although_the_tree_grows_faster() {
        let mut tree: BTreeSet<usize> = (0..2 * RUN).collect();
        let mut cursor = TreeCursor::Start;

        for _ in 0..4 {
            cursor.advance(&mut tree, &mut StepBudget::default());
            tree.extend(tree.len()..tree.len() + 2 * RUN);
        }
        assert!(matches!(cursor, TreeCursor::End));
    }

    #[test]
    fn only_unshared_bytes_without_pages_of_their_own_move() {
        let shared: Arc<[u8]> = Arc::from([7; 9]);
        let cases = [
            (Arc::from(vec![7; OWN_PAGES_BYTES]), true),
            (Arc::from(vec![7; OWN_PAGES_BYTES + 1]), false),
            (Arc::clone(&shared), false),
        ];

        for (mut bytes, must_move) in cases {
            let before = bytes.as_ptr();
            StepBudget::default().relocate(&mut bytes);
            assert_eq!(bytes.as_ptr() != before, must_move);
        }
    }
}
