//! The index that finds the watchers of a key.
//!
//! It is an interval tree: an AVL tree of ranges, ordered by their first keys. Each node knows the
//! farthest end in its subtree. The tree is implemented here because a lookup must be able to pause
//! and resume, which the available crates do not support.

use std::cmp::Ordering;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::stream::Filter;
use crate::mvcc::span::End;

/// The number of a stream, and the id of a watcher in it.
pub(super) type WatcherId = (u64, i64);

/// A watcher in the index.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub(super) filter: Arc<Filter>,
    pub(super) watcher: WatcherId,
}

/// The watchers that are synced or only a few events behind.
#[derive(Debug, Default)]
pub(super) struct Index(Option<Box<Node>>);

#[derive(Debug)]
struct Node {
    entry: Entry,
    /// The range in this subtree that ends last.
    farthest: Arc<Filter>,
    height: u8,
    children: [Index; 2],
}

impl Index {
    pub(super) fn insert(&mut self, entry: Entry) {
        if let Some(node) = &mut self.0 {
            node.children[usize::from(node.entry.order() < entry.order())].insert(entry);
            return self.balance();
        }

        let farthest = entry.filter.clone();
        let children = [Self::default(), Self::default()];
        self.0 = Some(Box::new(Node { entry, farthest, height: 1, children }));
    }

    /// Removes a watcher, if it is present.
    pub(super) fn remove(&mut self, entry: &Entry) {
        let Some(node) = &mut self.0 else { return };
        match entry.order().cmp(&node.entry.order()) {
            Ordering::Less => node.children[0].remove(entry),
            Ordering::Greater => node.children[1].remove(entry),
            Ordering::Equal => match node.children[1].pop_first() {
                Some(successor) => node.entry = successor,
                None => *self = std::mem::take(&mut node.children[0]),
            },
        }
        self.balance();
    }

    pub(super) fn pop_first(&mut self) -> Option<Entry> {
        if let Some(first) = self.0.as_mut()?.children[0].pop_first() {
            self.balance();
            return Some(first);
        }

        let Node { entry, children: [_, upper], .. } = *self.0.take()?;
        *self = upper;
        Some(entry)
    }

    /// Visits the watchers of `key` that follow `after`. Each node whose subtree reaches the key
    /// costs one unit of `budget`. Once the budget is used up, returns `Break` with the last
    /// visited watcher.
    pub(super) fn visit<'a>(
        &'a self,
        key: &[u8],
        after: Option<&Entry>,
        budget: &mut usize,
        on_watcher: &mut impl FnMut(&Entry),
    ) -> ControlFlow<&'a Entry> {
        let Some(node) = &self.0 else { return ControlFlow::Continue(()) };
        let [lower, upper] = &node.children;

        // If even the farthest range ends before the key, no range in this subtree contains it.
        if !reaches(&node.farthest, key) {
            return ControlFlow::Continue(());
        }
        *budget = budget.saturating_sub(1);

        // Skip the watchers up to `after`, because an earlier call has already visited them.
        let is_unvisited = after.is_none_or(|after| after.order() < node.entry.order());
        if is_unvisited {
            lower.visit(key, after, budget, on_watcher)?;
        }

        // If this range begins after the key, so do all in the upper subtree.
        if key < node.entry.filter.span().start {
            return ControlFlow::Continue(());
        }

        // Check the budget only after visiting a watcher. Otherwise a call with a small budget
        // might make no progress.
        if is_unvisited && reaches(&node.entry.filter, key) {
            on_watcher(&node.entry);
            if *budget == 0 {
                return ControlFlow::Break(&node.entry);
            }
        }

        // All watchers after an unvisited one are unvisited too, and need no comparison.
        let after = if is_unvisited { None } else { after };
        upper.visit(key, after, budget, on_watcher)
    }

    fn height(&self) -> u8 {
        self.0.as_ref().map_or(0, |node| node.height)
    }

    /// Restores the root's invariants after a change in one of its subtrees.
    fn balance(&mut self) {
        let Some(node) = &mut self.0 else { return };
        let heights = node.children.each_ref().map(Self::height);
        if heights[0].abs_diff(heights[1]) < 2 {
            return node.summarize();
        }

        // Rotate the higher child up. If its inner subtree is the higher one, rotate that outwards
        // first, or the imbalance would only change sides.
        let side = usize::from(heights[0] < heights[1]);
        let child = node.children[side].0.as_ref().expect("the higher side has a node");
        if child.children[side].height() < child.children[1 - side].height() {
            node.children[side].rotate(1 - side);
        }
        self.rotate(side);
    }

    /// Makes the child on `side` the root.
    fn rotate(&mut self, side: usize) {
        let mut old = self.0.take().expect("the root exists");
        let mut new = old.children[side].0.take().expect("the child exists");
        old.children[side] = std::mem::take(&mut new.children[1 - side]);
        old.summarize();
        new.children[1 - side].0 = Some(old);
        new.summarize();
        self.0 = Some(new);
    }
}

impl Node {
    /// Recomputes the height and the farthest range from the node's children.
    fn summarize(&mut self) {
        self.height = 1 + self.children[0].height().max(self.children[1].height());
        let below = self.children.iter().filter_map(|child| Some(&child.0.as_ref()?.farthest));
        let ranges = below.chain([&self.entry.filter]);
        let farthest = ranges.max_by_key(|filter| end(filter)).expect("the node has a range");
        self.farthest = farthest.clone();
    }
}

impl Entry {
    fn order(&self) -> (&[u8], WatcherId) {
        (self.filter.span().start, self.watcher)
    }
}

/// The end of a range. The order of the fields makes a later end compare as greater.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RangeEnd<'a> {
    is_open: bool,
    key: &'a [u8],
    includes_key: bool,
}

fn end(filter: &Filter) -> RangeEnd<'_> {
    let span = filter.span();
    match span.end {
        End::One => RangeEnd { is_open: false, key: span.start, includes_key: true },
        End::Before(key) => RangeEnd { is_open: false, key, includes_key: false },
        End::Open => RangeEnd { is_open: true, key: &[], includes_key: false },
    }
}

/// Returns whether `key` lies before the end of a range.
fn reaches(filter: &Filter, key: &[u8]) -> bool {
    end(filter) > RangeEnd { is_open: false, key, includes_key: false }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quorate_proto::etcdserverpb::WatchCreateRequest;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, 1, 2, 255][..]), 0..4)
    }

    fn is_balanced(index: &Index) -> bool {
        index.0.as_ref().is_none_or(|node| {
            let [lower, upper] = node.children.each_ref().map(Index::height);
            let is_valid = lower.abs_diff(upper) < 2 && node.height == 1 + lower.max(upper);
            is_valid && node.children.iter().all(is_balanced)
        })
    }

    fn entry(id: i64, key: Vec<u8>, range_end: Vec<u8>) -> Entry {
        let request = WatchCreateRequest {
            key: key.into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        Entry { filter: Arc::new(Filter::new(&request, 0)), watcher: (0, id) }
    }

    /// Returns the sorted watchers of `key`, from a lookup that pauses after each `budget`.
    fn look_up(index: &Index, key: &[u8], budget: usize) -> Vec<WatcherId> {
        let mut visited = Vec::new();
        let mut after = None;
        loop {
            let mut budget_left = budget;
            let flow =
                index.visit(key, after, &mut budget_left, &mut |entry| visited.push(entry.watcher));
            let ControlFlow::Break(last) = flow else { break };
            after = Some(last);
        }

        visited.sort_unstable();
        visited
    }

    proptest! {
        #[test]
        fn a_lookup_in_steps_visits_exactly_the_matching_watchers(
            ranges in prop::collection::vec((key(), key(), any::<bool>()), 0..100),
            key in key(),
            budget in 1_usize..20,
        ) {
            let mut index = Index::default();
            let mut kept = Vec::new();
            let mut removed = Vec::new();
            for (id, (start, range_end, is_kept)) in (0..).zip(ranges) {
                let entry = entry(id, start, range_end);
                index.insert(entry.clone());
                if is_kept { kept.push(entry) } else { removed.push(entry) }
            }

            // Each watcher is removed twice, because removing an absent one must change nothing.
            for entry in removed.iter().chain(&removed) {
                index.remove(entry);
            }
            prop_assert!(is_balanced(&index));

            let visited = look_up(&index, &key, budget);

            let matching = kept.iter().filter(|entry| entry.filter.span().has(&key));
            let expected: Vec<_> = matching.map(|entry| entry.watcher).collect();
            prop_assert_eq!(visited, expected);

            let remaining = std::iter::from_fn(|| index.pop_first()).count();
            prop_assert_eq!(remaining, kept.len());
        }
    }
}
