//! The index that finds the watchers of a key.
//!
//! A range is filed under the prefix that all its keys share. Most ranges are exactly a prefix or
//! a key, so a lookup rarely visits a watcher that does not match.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};

use crate::mvcc::span::{End, Span};

/// The number of a stream, and the id of a watcher in it.
pub(super) type WatcherId = (u64, i64);

type Groups = BTreeMap<Box<[u8]>, BTreeSet<WatcherId>>;

/// The watchers that are synced or only a few events behind. No group is empty.
#[derive(Debug, Default)]
pub(super) struct Index {
    keys: Groups,
    prefixes: Groups,
}

impl Index {
    pub(super) fn insert(&mut self, span: &Span<'_>, watcher: WatcherId) {
        let (groups, name) = self.locate(span);
        match groups.get_mut(name) {
            Some(group) => group.insert(watcher),
            None => groups.entry(name.into()).or_default().insert(watcher),
        };
    }

    pub(super) fn remove(&mut self, span: &Span<'_>, watcher: WatcherId) {
        let (groups, name) = self.locate(span);
        shrink(groups, name, |group| {
            group.remove(&watcher);
        });
    }

    /// Visits the watchers whose range may contain `key`, and removes those that leave.
    pub(super) fn extract(&mut self, key: &[u8], mut leaves: impl FnMut(WatcherId) -> bool) {
        let mut visit = |group: &mut BTreeSet<_>| group.retain(|watcher| !leaves(*watcher));
        shrink(&mut self.keys, key, &mut visit);
        // No prefix of `rest` can be longer than the part that it shares with its predecessor.
        let mut rest = key;
        while let Some((before, _)) =
            self.prefixes.range::<[u8], _>((Unbounded, Included(rest))).next_back()
        {
            rest = common_prefix(rest, before);
            if rest.len() == before.len() {
                shrink(&mut self.prefixes, rest, &mut visit);
                let Some((_, shorter)) = rest.split_last() else { break };
                rest = shorter;
            }
        }
    }

    /// Visits all watchers, and removes those that leave.
    pub(super) fn extract_all(&mut self, mut leaves: impl FnMut(WatcherId) -> bool) {
        for groups in [&mut self.keys, &mut self.prefixes] {
            groups.retain(|_, group| {
                group.retain(|watcher| !leaves(*watcher));
                !group.is_empty()
            });
        }
    }

    fn locate<'a>(&mut self, span: &Span<'a>) -> (&mut Groups, &'a [u8]) {
        let length = match span.end {
            End::One => return (&mut self.keys, span.start),
            End::Open => 0,
            End::Before(end) => {
                // The range from `a/` to `a0` also fixes the first byte in which they differ.
                let common = common_prefix(span.start, end).len();
                let successor = span.start.get(common).and_then(|byte| byte.checked_add(1));
                common + usize::from(successor.is_some_and(|byte| end[common..] == [byte]))
            }
        };
        (&mut self.prefixes, &span.start[..length])
    }
}

fn shrink(groups: &mut Groups, name: &[u8], change: impl FnOnce(&mut BTreeSet<WatcherId>)) {
    let Some(group) = groups.get_mut(name) else { return };
    change(group);
    if group.is_empty() {
        groups.remove(name);
    }
}

fn common_prefix<'a>(one: &'a [u8], other: &[u8]) -> &'a [u8] {
    &one[..one.iter().zip(other).take_while(|(one, other)| one == other).count()]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        prop::collection::vec(prop::sample::select(&[0, 1, 2, 255][..]), 0..4)
    }

    proptest! {
        #[test]
        fn a_lookup_visits_each_matching_watcher_once(
            ranges in prop::collection::vec((key(), key()), 0..100),
            key in key(),
        ) {
            let spans = || (0..).zip(ranges.iter().map(|(key, end)| Span::new(key, end)));
            let (mut index, mut visited) = (Index::default(), BTreeSet::new());
            spans().for_each(|(id, span)| index.insert(&span, (0, id)));
            index.extract(&key, |(_, id)| {
                assert!(visited.insert(id));
                false
            });
            prop_assert!(spans().all(|(id, span)| !span.has(&key) || visited.contains(&id)));
            spans().for_each(|(id, span)| index.remove(&span, (0, id)));
            prop_assert!(index.keys.is_empty() && index.prefixes.is_empty());
        }
    }

    #[test]
    fn a_lookup_skips_other_keys_and_prefixes() {
        let mut index = Index::default();
        for (key, end) in [("a/", ""), ("a/1", "a/2"), ("a/3", "a/4"), ("a/22", "a/23")] {
            index.insert(&Span::new(key.as_bytes(), end.as_bytes()), (0, 0));
        }
        index.extract(b"a/2", |_| panic!("no watcher matches"));
    }

    #[test]
    fn a_gap_visits_all_watchers_and_keeps_those_that_stay() {
        let mut index = Index::default();
        for (id, (key, end)) in (0..).zip([("a", ""), ("b", ""), ("a", "b"), ("b", "c")]) {
            index.insert(&Span::new(key.as_bytes(), end.as_bytes()), (0, id));
        }
        index.extract_all(|(_, id)| id < 3);
        assert!(index.keys.is_empty());
        assert_eq!(index.prefixes, Groups::from([(b"b"[..].into(), [(0, 3)].into())]));
    }
}
