//! Tests of a leaf's size, memory, counters and budgets, which no reply reveals.

use super::*;
use crate::mvcc::version::Fields;

fn key(number: usize) -> Vec<u8> {
    format!("{number:04}").into_bytes()
}

fn set(key: &[u8], revision: i64) -> Version {
    Version::set(revision, 0, key, Fields { create_revision: 2, version: 1, lease: 0, value: b"" })
}

/// Returns a leaf in which each key has a version at each revision. A negative one is a tombstone.
fn leaf(keys: usize, revisions: &[i64]) -> Leaf {
    let mut leaf = Leaf::default();
    for key in (0..keys).map(key) {
        for &revision in revisions {
            leaf.push(&key, |_| match revision {
                ..0 => Version::tombstone(-revision, 0, &key),
                0.. => set(&key, revision),
            });
        }
    }
    leaf
}

/// Returns a leaf with one key of each length.
fn with_lengths(lengths: &[usize]) -> Leaf {
    let mut leaf = Leaf::default();
    for (byte, length) in (0..).zip(lengths) {
        leaf.append(&vec![byte; *length], &mut vec![set(b"", 2)]);
    }
    leaf
}

fn counters(leaf: &Leaf) -> (usize, usize, i64) {
    (leaf.summary.live, leaf.stale, leaf.summary.newest)
}

fn capacities(leaf: &Leaf) -> [usize; 3] {
    [leaf.entries.capacity(), leaf.ends.capacity(), leaf.keys.capacity()]
}

/// Compacts the first `keys` keys. Returns the number of removed versions.
fn compact(leaf: &mut Leaf, keys: usize, floor: Floor) -> i64 {
    let mut removed = Removed::default();
    (0..keys).for_each(|at| leaf.compact(&key(at), floor, &mut removed));
    removed.versions
}

#[derive(Default)]
struct Recorder {
    counts_only: bool,
    /// The argument of each call of `count`.
    counts: Vec<usize>,
    /// The number of versions that each call of `key` announced.
    keys: Vec<usize>,
    revisions: Vec<i64>,
}

impl Visitor for Recorder {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        self.version(version)
    }

    fn counts_only(&self) -> bool {
        self.counts_only
    }

    fn count(&mut self, keys: usize) {
        self.counts.push(keys);
    }
}

impl HistoryVisitor for Recorder {
    fn key(&mut self, _key: &[u8], versions: usize) {
        self.keys.push(versions);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        self.revisions.push(version.revision());
        ControlFlow::Continue(())
    }
}

#[test]
fn a_leaf_is_too_large_with_many_keys_or_with_several_long_ones() {
    assert!(!leaf(KEYS_MAX, &[2]).is_too_large());
    assert!(leaf(KEYS_MAX + 1, &[2]).is_too_large());
    assert!(!with_lengths(&[65_535, 1]).is_too_large());
    assert!(with_lengths(&[65_535, 2]).is_too_large());
    assert!(!with_lengths(&[100_000]).is_too_large(), "one key cannot be split");
}

#[test]
fn a_restore_leaves_free_slots_and_respects_the_size_of_a_leaf() {
    assert!(with_lengths(&[1; 55]).fits(b"k"));
    assert!(!with_lengths(&[1; 56]).fits(b"k"));
    assert!(with_lengths(&[65_534]).fits(b"kk"));
    assert!(!with_lengths(&[65_534]).fits(b"kkk"));
    assert!(Leaf::default().fits(&[0; 100_000]));
}

#[test]
fn a_split_moves_half_of_the_keys_or_only_an_appended_one() {
    for (added, moved) in [(3, 5), (9, 1)] {
        let mut lower = leaf(10, &[2, 3, 4]);
        let upper = lower.split(&key(added));
        assert_eq!(upper.key(0), key(10 - moved));
        for (part, keys) in [(lower, 10 - moved), (upper, moved)] {
            assert_eq!(counters(&part), (keys, 2 * keys, 4));
            assert_eq!(capacities(&part), [keys, keys, 4 * keys]);
        }
    }
}

#[test]
fn the_capacity_follows_the_number_of_keys() {
    assert_eq!(capacities(&leaf(1, &[2])), [8, 8, 32]);
    assert_eq!(capacities(&leaf(17, &[2])), [24, 24, 96]);
    assert_eq!(capacities(&with_lengths(&[10, 10])), [64, 64, 640], "a restore allocates once");
    assert_eq!(capacities(&with_lengths(&[2_000]))[2], BYTES_MAX);

    let mut leaf = leaf(16, &[2]);
    (0..8).for_each(|_| leaf.remove(0));
    assert_eq!(capacities(&leaf), [16, 16, 64]);
    leaf.remove(0);
    assert_eq!(capacities(&leaf), [7, 7, 28]);
}

#[test]
fn a_compaction_frees_the_list_of_older_versions_once_it_is_mostly_empty() {
    let mut leaf = leaf(1, &Vec::from_iter(2..=34));
    for (revision, capacity) in [(3, Some(32)), (26, Some(32)), (27, Some(7)), (34, None)] {
        compact(&mut leaf, 1, Floor::new(revision, 0));
        assert_eq!(leaf.entries[0].older.as_ref().map(|older| older.capacity()), capacity);
    }
}

#[test]
fn the_counters_follow_every_change() {
    for (revisions, expected) in [
        (&[2][..], (3, 0, 2)),
        (&[2, 3], (3, 3, 3)),
        (&[2, -3], (0, 6, 3)),
        (&[2, -3, 4], (3, 6, 4)),
        (&[-3], (0, 3, 3)),
    ] {
        let pushed = leaf(3, revisions);
        let mut appended = Leaf::default();
        for (at, entry) in pushed.entries.iter().enumerate() {
            let history = (0..revisions.len()).map(|at| entry.version(at).clone());
            appended.append(&key(at), &mut history.collect());
        }
        assert_eq!([&pushed, &appended].map(counters), [expected; 2]);
    }

    let mut leaf = leaf(3, &[2, 3, 4]);
    compact(&mut leaf, 3, Floor::new(3, 0));
    assert_eq!(counters(&leaf), (3, 3, 4));
}

#[test]
fn a_long_history_makes_a_leaf_expensive_to_copy() {
    assert!(leaf(1, &[2; 1_025]).is_cheap_to_copy());
    assert!(!leaf(1, &[2; 1_026]).is_cheap_to_copy());
}

#[test]
fn a_scan_examines_each_key_unless_it_counts_the_whole_leaf() {
    let scan = |start: &[u8], end: &[u8], revision, counts_only| {
        let mut steps = 0;
        let mut recorder = Recorder { counts_only, ..Recorder::default() };
        let scan = Scan { span: Span::new(start, end), direction: Direction::Ascending, revision };
        assert!(leaf(8, &[2, 3]).scan(scan, &mut steps, &mut recorder).is_continue());
        (steps, recorder.revisions.len(), recorder.counts)
    };

    assert_eq!(scan(b"", b"\0", 3, false), (8, 8, vec![]));
    assert_eq!(scan(b"", b"\0", 3, true), (0, 0, vec![8]));
    assert_eq!(scan(b"0006", b"\0", 3, true), (2, 0, vec![1; 2]));
    assert_eq!(scan(b"", b"0003", 3, true), (3, 0, vec![1; 3]));
    assert_eq!(scan(b"0005", b"0002", 3, true), (0, 0, vec![]));
    assert_eq!(scan(b"", b"\0", 1, true), (8, 0, vec![]));
}

#[test]
fn a_compaction_removes_only_the_old_versions_of_its_key() {
    for (revisions, removed) in [(&[2][..], 0), (&[2, 3, 4], 2), (&[2, -3], 2)] {
        assert_eq!(compact(&mut leaf(4, revisions), 1, Floor::new(9, 0)), removed);
    }
}

#[test]
fn a_walk_charges_each_version_and_each_skipped_key() {
    let leaf = leaf(4, &[2, 3, 4]);
    let cursor = |number, visited| WalkCursor { key: key(number).into(), visited };
    let walk = |from: WalkCursor, after, through, mut budget| {
        let revisions = Revisions { after, through, compacted: -1 };
        let mut seen = Recorder::default();
        (leaf.walk(&from, &revisions, &mut budget, &mut seen), budget, seen.keys, seen.revisions)
    };

    assert_eq!(walk(cursor(0, 0), 4, 9, 9), (None, 8, vec![], vec![]), "no key has changed");
    assert_eq!(walk(cursor(0, 0), 0, 1, 9), (None, 5, vec![], vec![]));
    assert_eq!(walk(cursor(0, 0), 0, 1, 2), (Some(cursor(2, 0)), 0, vec![], vec![]));
    assert_eq!(walk(cursor(0, 0), 2, 4, 3), (Some(cursor(1, 1)), 0, vec![2, 2], vec![3, 4, 3]));
    assert_eq!(walk(cursor(2, 1), 2, 4, 9), (None, 6, vec![2], vec![4, 3, 4]));
}

#[test]
fn a_compacted_tombstone_is_removed_once_a_delta_contains_it() {
    for (stored, is_removed) in [(2, false), (3, true)] {
        let mut leaf = leaf(1, &[2, -3]);
        compact(&mut leaf, 1, Floor::new(9, stored));
        assert_eq!(leaf.is_empty(), is_removed);
    }
}
