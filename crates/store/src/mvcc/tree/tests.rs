//! Tests of the tree's shape, and of the work that a scan does under the lock.

use std::ops::ControlFlow;

use super::*;
use crate::mvcc::floor::Floor;
use crate::mvcc::leaf::Removed;
use crate::mvcc::version::Fields;

/// The number of keys in a full leaf.
const LEAF_KEYS: usize = 64;

fn key(number: usize) -> Vec<u8> {
    format!("{number:05}").into_bytes()
}

fn put(tree: &mut Tree, key: &[u8], revision: i64) {
    let fields = Fields { create_revision: revision, version: 1, lease: 0, value: b"" };
    tree.push(key, |_| Version::set(revision, 0, key, fields));
}

fn delete(tree: &mut Tree, key: &[u8], revision: i64) {
    tree.push(key, |_| Version::tombstone(revision, 0, key));
}

fn leaf_count(tree: &Tree) -> usize {
    tree.leaves(b"").count()
}

/// Returns a tree of full leaves, whose keys were set at revision 2.
fn with_full_leaves(leaves: usize) -> Tree {
    let mut tree = Tree::new();
    for number in 0..LEAF_KEYS * leaves {
        put(&mut tree, &key(number), 2);
    }
    tree
}

/// Adds so many versions of a key at revision 3 that its leaf becomes expensive to copy.
fn add_long_history(tree: &mut Tree, key: &[u8]) {
    for _ in 0..2_000 {
        put(tree, key, 3);
    }
}

/// A visitor that counts its visits.
#[derive(Default)]
struct Count {
    visits: usize,
}

impl Visitor for Count {
    fn visit(&mut self, _version: &Version) -> ControlFlow<()> {
        self.visits += 1;
        ControlFlow::Continue(())
    }
}

/// A slow visitor, which must not receive any key under the lock.
struct Slow;

impl Visitor for Slow {
    fn visit(&mut self, _version: &Version) -> ControlFlow<()> {
        panic!("the lock is held")
    }

    fn is_slow(&self) -> bool {
        true
    }
}

/// The choice whether a scan should leave its leaves to the caller.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sharing {
    Off,
    On,
}

/// The work of one part of a scan.
struct Part {
    /// The number of keys that were visited under the lock.
    visited_keys: usize,
    shared_leaves: usize,
    /// The bound at which the next part resumes.
    rest: Vec<u8>,
}

/// Runs the first part of a scan of all keys at revision 2.
fn first_part(tree: &Tree, direction: Direction, sharing: Sharing) -> Part {
    let scan = Scan { span: Span::new(b"\0", b"\0"), direction, revision: 2 };
    let mut count = Count::default();
    let scanned = tree.scan(scan, sharing == Sharing::On, &mut count);

    let rest = scanned.rest.unwrap().into_vec();
    Part { visited_keys: count.visits, shared_leaves: scanned.shared.len(), rest }
}

#[test]
fn keys_in_order_fill_their_leaves() {
    let mut tree = Tree::new();

    for (number, revision) in (0..100 * LEAF_KEYS).zip(2..) {
        put(&mut tree, &key(number), revision);
    }

    assert_eq!(leaf_count(&tree), 100);
}

#[test]
fn large_keys_get_leaves_of_their_own() {
    let mut tree = Tree::new();
    let keys: Vec<_> = (0..10_u8).map(|byte| vec![byte; 100_000]).collect();

    for (key, revision) in keys.iter().zip(2..) {
        put(&mut tree, key, revision);
    }

    assert!(9 <= leaf_count(&tree));
    for key in &keys {
        assert!(tree.at(key, 20).is_some(), "key {} is missing", key[0]);
    }
}

#[test]
fn empty_leaves_are_removed() {
    let mut tree = Tree::new();
    let keys: Vec<_> = (0..1_000).map(key).collect();
    for (key, revision) in keys.iter().zip(2..) {
        put(&mut tree, key, revision);
    }
    for (key, revision) in keys.iter().zip(2_000..) {
        delete(&mut tree, key, revision);
    }

    let after_all_changes = Floor::new(3_000, 0);
    let mut removed = Removed::default();
    for key in &keys {
        tree.edit(key, |leaf| leaf.compact(key, after_all_changes, &mut removed));
    }

    assert_eq!(removed.versions, 2_000, "each key had a put and a tombstone");
    assert_eq!(leaf_count(&tree), 1, "only the root remains");
}

#[test]
fn a_scan_visits_three_leaves_under_the_lock() {
    let tree = with_full_leaves(40);

    let part = first_part(&tree, Direction::Ascending, Sharing::Off);

    assert_eq!(part.visited_keys, 3 * LEAF_KEYS);
    assert_eq!(part.shared_leaves, 0);
    assert_eq!(part.rest, key(3 * LEAF_KEYS));
}

#[test]
fn a_descending_scan_resumes_with_the_last_unvisited_key() {
    let tree = with_full_leaves(40);

    let part = first_part(&tree, Direction::Descending, Sharing::Off);

    assert_eq!(part.visited_keys, 3 * LEAF_KEYS);
    assert_eq!(part.shared_leaves, 0);

    // The end of a range is exclusive, and appending a zero byte yields the next possible key.
    let last_unvisited = key(37 * LEAF_KEYS - 1);
    assert_eq!(part.rest, [last_unvisited, vec![0]].concat());
}

#[test]
fn a_scan_that_shares_leaves_visits_no_key_under_the_lock() {
    let tree = with_full_leaves(40);

    let part = first_part(&tree, Direction::Ascending, Sharing::On);

    assert_eq!(part.visited_keys, 0);
    assert_eq!(part.shared_leaves, 32);
    assert_eq!(part.rest, key(32 * LEAF_KEYS));
}

#[test]
fn a_scan_stops_sharing_before_a_leaf_that_is_expensive_to_copy() {
    let mut tree = with_full_leaves(40);
    let in_fourth_leaf = key(200);
    add_long_history(&mut tree, &in_fourth_leaf);

    let part = first_part(&tree, Direction::Ascending, Sharing::On);

    assert_eq!(part.visited_keys, 0);
    assert_eq!(part.shared_leaves, 3);
    assert_eq!(part.rest, key(3 * LEAF_KEYS));
}

#[test]
fn a_scan_visits_an_expensive_leaf_under_the_lock_only_if_it_comes_first() {
    let mut tree = with_full_leaves(40);
    let in_fourth_leaf = key(200);
    add_long_history(&mut tree, &in_fourth_leaf);
    add_long_history(&mut tree, &key(0));

    let part = first_part(&tree, Direction::Ascending, Sharing::On);

    // The first leaf is visited, the next two are shared, and the fourth waits for the next part.
    assert_eq!(part.visited_keys, LEAF_KEYS);
    assert_eq!(part.shared_leaves, 2);
    assert_eq!(part.rest, key(3 * LEAF_KEYS));
}

#[test]
fn a_slow_visitor_receives_every_key_outside_the_lock() {
    // The second leaf is expensive to copy. It also gets a deleted key, and one that is too new.
    let mut tree = with_full_leaves(3);
    add_long_history(&mut tree, &key(100));
    delete(&mut tree, &key(101), 3);
    put(&mut tree, b"00102x", 4);

    let start = key(70);
    let scan =
        Scan { span: Span::new(&start, b"\0"), direction: Direction::Ascending, revision: 3 };
    let scanned = tree.scan(scan, false, &mut Slow);

    let mut count = Count::default();
    for (leaf, span) in scanned.shared {
        let flow = leaf.scan(Scan { span, ..scan }, &mut 0, &mut count);
        assert!(flow.is_continue());
        assert!(leaf.is_cheap_to_copy());
    }
    assert_eq!(count.visits, 3 * LEAF_KEYS - 70 - 1, "all keys from 70 on, except the deleted one");
}

#[test]
fn appended_keys_leave_free_slots_in_each_leaf() {
    let keys_per_leaf = LEAF_KEYS - 8;
    let mut tree = Tree::new();

    for key in (0..10 * keys_per_leaf).map(key) {
        tree.append(&key, &mut vec![Version::tombstone(2, 0, &key)]);
    }

    let second_leaf = tree.leaf(&key(60));
    assert_eq!(leaf_count(&tree), 10);
    assert_eq!(second_leaf.key(0), key(keys_per_leaf));
}

#[test]
fn an_excerpt_has_a_bounded_number_of_leaves() {
    let tree = with_full_leaves(40);
    let in_second_leaf = key(70);

    let excerpt = tree.excerpt(&in_second_leaf).unwrap();

    let end = (1 + EXCERPT_LEAVES) * LEAF_KEYS;
    assert_eq!(leaf_count(&excerpt), EXCERPT_LEAVES);
    assert!(excerpt.reaches(&key(end - 1)));
    assert!(!excerpt.reaches(&key(end)));
}

#[test]
fn an_excerpt_with_the_last_leaf_has_no_end() {
    let tree = with_full_leaves(40);
    let near_the_end = key((1 + EXCERPT_LEAVES) * LEAF_KEYS);

    let excerpt = tree.excerpt(&near_the_end).unwrap();

    assert!(excerpt.reaches(b"last"));
}

#[test]
fn an_excerpt_has_no_leaf_that_is_expensive_to_copy() {
    let mut tree = with_full_leaves(40);
    let expensive_start = 3 * LEAF_KEYS;
    add_long_history(&mut tree, &key(expensive_start + 8));

    let from_earlier_leaf = tree.excerpt(&key(70)).unwrap();
    let from_expensive_leaf = tree.excerpt(&key(expensive_start));

    assert!(from_earlier_leaf.reaches(&key(expensive_start - 1)));
    assert!(!from_earlier_leaf.reaches(&key(expensive_start)));
    assert!(from_expensive_leaf.is_none());
}
