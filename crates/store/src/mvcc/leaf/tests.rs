//! Tests of a leaf's size, memory, counters and budgets, which no reply reveals.

use std::ops::RangeInclusive;

use self::Change::{Delete, Put};
use super::*;
use crate::mvcc::version::Fields;

/// The length of each [`key`].
const KEY_BYTES: usize = 4;

/// A change to a key, with its revision.
#[derive(Clone, Copy, Debug)]
enum Change {
    Put(i64),
    Delete(i64),
}

fn key(number: usize) -> Vec<u8> {
    format!("{number:04}").into_bytes()
}

fn set(key: &[u8], revision: i64) -> Version {
    Version::set(revision, 0, key, Fields { create_revision: 2, version: 1, lease: 0, value: b"" })
}

fn version_of(key: &[u8], change: Change) -> Version {
    match change {
        Put(revision) => set(key, revision),
        Delete(revision) => Version::tombstone(revision, 0, key),
    }
}

/// Returns a leaf that was built by commands, which have applied all `changes` to each key.
fn written(keys: usize, changes: &[Change]) -> Leaf {
    let mut leaf = Leaf::default();
    for key in (0..keys).map(key) {
        for &change in changes {
            leaf.push(&key, |_| version_of(&key, change));
        }
    }
    leaf
}

/// Returns the same content as [`written`], but built as a restore does.
fn restored(keys: usize, changes: &[Change]) -> Leaf {
    let mut leaf = Leaf::default();
    for key in (0..keys).map(key) {
        let mut history = changes.iter().map(|change| version_of(&key, *change)).collect();
        leaf.append(&key, &mut history);
    }
    leaf
}

/// Returns a restored leaf with one key of each length.
fn with_key_lengths(lengths: &[usize]) -> Leaf {
    let mut leaf = Leaf::default();
    for (byte, length) in (0..).zip(lengths) {
        leaf.append(&vec![byte; *length], &mut vec![set(b"", 2)]);
    }
    leaf
}

/// The totals that a leaf maintains.
#[derive(Debug, PartialEq, Eq)]
struct Counters {
    live: usize,
    stale: usize,
    newest: i64,
}

fn counters(leaf: &Leaf) -> Counters {
    Counters { live: leaf.summary.live, stale: leaf.stale, newest: leaf.summary.newest }
}

/// Asserts that a leaf has allocated room for exactly this number of keys, and of their bytes.
#[track_caller]
fn assert_capacity(leaf: &Leaf, keys: usize, key_bytes: usize) {
    assert_eq!(leaf.entries.capacity(), keys);
    assert_eq!(leaf.ends.capacity(), keys);
    assert_eq!(leaf.keys.capacity(), key_bytes);
}

/// Compacts the first `keys` keys. Returns the number of removed versions.
fn compact(leaf: &mut Leaf, keys: usize, floor: Floor) -> i64 {
    let mut removed = Removed::default();
    (0..keys).for_each(|at| leaf.compact(&key(at), floor, &mut removed));
    removed.versions
}

/// A visitor that records its calls.
#[derive(Default)]
struct Recorder {
    counts_only: bool,
    /// The argument of each call of `count`.
    counts: Vec<usize>,
    /// The number of versions that each call of `key` announced.
    keys: Vec<usize>,
    /// The revision of each visited version.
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
fn a_leaf_with_too_many_keys_is_too_large() {
    assert!(!written(KEYS_MAX, &[Put(2)]).is_too_large());
    assert!(written(KEYS_MAX + 1, &[Put(2)]).is_too_large());
}

#[test]
fn a_leaf_with_several_keys_is_too_large_above_64_kib() {
    let bytes_max = 64 << 10;

    assert!(!with_key_lengths(&[bytes_max - 1, 1]).is_too_large());
    assert!(with_key_lengths(&[bytes_max - 1, 2]).is_too_large());
    assert!(!with_key_lengths(&[100_000]).is_too_large(), "one key cannot be split");
}

#[test]
fn a_restore_leaves_eight_slots_free() {
    let almost_full = with_key_lengths(&[1; 55]);
    let full = with_key_lengths(&[1; 56]);

    // A leaf has 64 slots.
    assert!(almost_full.fits(b"k"));
    assert!(!full.fits(b"k"));
}

#[test]
fn a_restore_fills_a_leaf_with_at_most_64_kib_of_keys() {
    let two_bytes_left = with_key_lengths(&[(64 << 10) - 2]);

    assert!(two_bytes_left.fits(b"kk"));
    assert!(!two_bytes_left.fits(b"kkk"));
    assert!(Leaf::default().fits(&[0; 100_000]), "an empty leaf accepts any key");
}

#[test]
fn a_split_moves_half_of_the_keys_or_only_an_appended_one() {
    // The key whose insertion has caused the split, and the number of keys that move.
    for (added, moved) in [(3, 5), (9, 1)] {
        let mut lower = written(10, &[Put(2), Put(3), Put(4)]);

        let upper = lower.split(&key(added));

        let kept = 10 - moved;
        assert_eq!(upper.key(0), key(kept));
        for (part, keys) in [(lower, kept), (upper, moved)] {
            assert_eq!(counters(&part), Counters { live: keys, stale: 2 * keys, newest: 4 });
            assert_capacity(&part, keys, keys * KEY_BYTES);
        }
    }
}

#[test]
fn the_capacity_grows_by_eight_keys_at_a_time() {
    let one_key = written(1, &[Put(2)]);
    let seventeen_keys = written(17, &[Put(2)]);

    assert_capacity(&one_key, 8, 8 * KEY_BYTES);
    assert_capacity(&seventeen_keys, 24, 24 * KEY_BYTES);
}

#[test]
fn a_restore_allocates_a_whole_leaf_at_once() {
    let short_keys = with_key_lengths(&[10, 10]);
    let long_key = with_key_lengths(&[2_000]);

    assert_capacity(&short_keys, 64, 64 * 10);
    assert_eq!(long_key.keys.capacity(), BYTES_MAX, "64 such keys would not fit into a leaf");
}

#[test]
fn the_capacity_shrinks_once_less_than_half_is_used() {
    let mut leaf = written(16, &[Put(2)]);

    for _ in 0..8 {
        leaf.remove(0);
    }
    assert_capacity(&leaf, 16, 16 * KEY_BYTES);

    leaf.remove(0);
    assert_capacity(&leaf, 7, 7 * KEY_BYTES);
}

#[test]
fn a_compaction_frees_the_list_of_older_versions_once_it_is_mostly_empty() {
    // The key has 32 versions before its newest one.
    let changes: Vec<_> = (2..=34).map(Put).collect();
    let mut leaf = written(1, &changes);

    // The list shrinks once less than a quarter is used. At revision 27, seven versions remain.
    for (revision, expected) in [(3, Some(32)), (26, Some(32)), (27, Some(7)), (34, None)] {
        compact(&mut leaf, 1, Floor::new(revision, 0));

        let capacity = leaf.entries[0].older.as_ref().map(|older| older.capacity());
        assert_eq!(capacity, expected, "after a compaction at {revision}");
    }
}

#[test]
fn commands_and_a_restore_yield_the_same_counters() {
    // Each of three keys has these changes. Every version is stale, except for a final put.
    let cases: [(&[Change], Counters); 5] = [
        (&[Put(2)], Counters { live: 3, stale: 0, newest: 2 }),
        (&[Put(2), Put(3)], Counters { live: 3, stale: 3, newest: 3 }),
        (&[Put(2), Delete(3)], Counters { live: 0, stale: 6, newest: 3 }),
        (&[Put(2), Delete(3), Put(4)], Counters { live: 3, stale: 6, newest: 4 }),
        (&[Delete(3)], Counters { live: 0, stale: 3, newest: 3 }),
    ];

    for (changes, expected) in cases {
        assert_eq!(counters(&written(3, changes)), expected, "{changes:?}");
        assert_eq!(counters(&restored(3, changes)), expected, "{changes:?}");
    }
}

#[test]
fn a_compaction_updates_the_counters() {
    let mut leaf = written(3, &[Put(2), Put(3), Put(4)]);

    compact(&mut leaf, 3, Floor::new(3, 0));

    // Each key keeps one older version, that of revision 3.
    assert_eq!(counters(&leaf), Counters { live: 3, stale: 3, newest: 4 });
}

#[test]
fn a_long_history_makes_a_leaf_expensive_to_copy() {
    const STALE_MAX: usize = 1_024;

    // The newest version is not stale.
    let at_limit = written(1, &vec![Put(2); STALE_MAX + 1]);
    let above_limit = written(1, &vec![Put(2); STALE_MAX + 2]);

    assert!(at_limit.is_cheap_to_copy());
    assert!(!above_limit.is_cheap_to_copy());
}

/// The work of a scan.
#[derive(Debug, PartialEq, Eq)]
struct Scanned {
    steps: usize,
    visits: usize,
    /// The argument of each call of [`Visitor::count`].
    counts: Vec<usize>,
}

/// Scans a leaf with the keys 0 to 7, which were set at the revisions 2 and 3.
fn scan_eight_keys(span: Span<'_>, revision: i64, mut recorder: Recorder) -> Scanned {
    let leaf = written(8, &[Put(2), Put(3)]);
    let scan = Scan { span, direction: Direction::Ascending, revision };

    let mut steps = 0;
    let flow = leaf.scan(scan, &mut steps, &mut recorder);
    assert!(flow.is_continue());

    Scanned { steps, visits: recorder.revisions.len(), counts: recorder.counts }
}

fn all_keys() -> Span<'static> {
    Span::new(b"", b"\0")
}

/// Returns a visitor that needs only the number of keys.
fn counter() -> Recorder {
    Recorder { counts_only: true, ..Recorder::default() }
}

#[test]
fn a_scan_takes_one_step_for_each_key() {
    let scanned = scan_eight_keys(all_keys(), 3, Recorder::default());

    assert_eq!(scanned, Scanned { steps: 8, visits: 8, counts: vec![] });
}

#[test]
fn a_count_of_the_whole_leaf_examines_no_key() {
    let scanned = scan_eight_keys(all_keys(), 3, counter());

    assert_eq!(scanned, Scanned { steps: 0, visits: 0, counts: vec![8] });
}

#[test]
fn a_count_of_a_part_of_the_leaf_examines_each_key_of_that_part() {
    let last_two = Span::new(b"0006", b"\0");
    let first_three = Span::new(b"", b"0003");
    let reversed = Span::new(b"0005", b"0002");

    for (span, keys) in [(last_two, 2), (first_three, 3), (reversed, 0)] {
        let scanned = scan_eight_keys(span, 3, counter());

        assert_eq!(scanned, Scanned { steps: keys, visits: 0, counts: vec![1; keys] }, "{span:?}");
    }
}

#[test]
fn a_count_at_an_earlier_revision_examines_each_key() {
    let scanned = scan_eight_keys(all_keys(), 1, counter());

    // No key existed at revision 1, which the leaf's summary cannot show.
    assert_eq!(scanned, Scanned { steps: 8, visits: 0, counts: vec![] });
}

#[test]
fn a_compaction_removes_only_the_old_versions_of_its_key() {
    // The changes to each key, and the number of versions that one key loses.
    let cases: [(&[Change], i64); 3] =
        [(&[Put(2)], 0), (&[Put(2), Put(3), Put(4)], 2), (&[Put(2), Delete(3)], 2)];

    for (changes, expected) in cases {
        let mut leaf = written(4, changes);

        let removed = compact(&mut leaf, 1, Floor::new(9, 0));

        assert_eq!(removed, expected, "{changes:?}");
    }
}

/// The result of one step of a walk.
#[derive(Debug, Default, PartialEq, Eq)]
struct Walked {
    next: Option<WalkCursor>,
    budget_left: usize,
    /// The number of versions that was announced for each key.
    keys: Vec<usize>,
    revisions: Vec<i64>,
}

/// Walks through a leaf with the keys 0 to 3, which were set at the revisions 2, 3 and 4.
fn walk_four_keys(from: &WalkCursor, revisions: RangeInclusive<i64>, mut budget: usize) -> Walked {
    let leaf = written(4, &[Put(2), Put(3), Put(4)]);
    let after = revisions.start() - 1;
    let revisions = Revisions { after, through: *revisions.end(), compacted: -1 };

    let mut recorder = Recorder::default();
    let next = leaf.walk(from, &revisions, &mut budget, &mut recorder);

    Walked { next, budget_left: budget, keys: recorder.keys, revisions: recorder.revisions }
}

/// Returns the cursor before the first version of a key.
fn start_of(number: usize) -> WalkCursor {
    WalkCursor { key: key(number).into(), visited: 0 }
}

#[test]
fn a_walk_charges_one_unit_for_a_leaf_without_newer_changes() {
    let budget = 9;

    let walked = walk_four_keys(&start_of(0), 5..=9, budget);

    assert_eq!(walked, Walked { budget_left: budget - 1, ..Walked::default() });
}

#[test]
fn a_walk_charges_one_unit_for_each_skipped_key() {
    let budget = 9;

    // No key has a version at revision 1.
    let walked = walk_four_keys(&start_of(0), 1..=1, budget);

    assert_eq!(walked, Walked { budget_left: budget - 4, ..Walked::default() });
}

#[test]
fn a_walk_pauses_between_skipped_keys() {
    let budget = 2;

    let walked = walk_four_keys(&start_of(0), 1..=1, budget);

    assert_eq!(walked, Walked { next: Some(start_of(2)), budget_left: 0, ..Walked::default() });
}

#[test]
fn a_walk_pauses_between_the_versions_of_a_key() {
    let budget = 3;

    let walked = walk_four_keys(&start_of(0), 3..=4, budget);

    // The budget covers both versions of the first key, and one of the second.
    assert_eq!(walked.revisions, [3, 4, 3]);
    assert_eq!(walked.keys, [2, 2]);
    assert_eq!(walked.budget_left, 0);
    assert_eq!(walked.next, Some(WalkCursor { visited: 1, ..start_of(1) }));
}

#[test]
fn a_walk_resumes_within_a_key_without_announcing_it_again() {
    let budget = 9;
    let within_third_key = WalkCursor { visited: 1, ..start_of(2) };

    let walked = walk_four_keys(&within_third_key, 3..=4, budget);

    assert_eq!(walked.revisions, [4, 3, 4]);
    assert_eq!(walked.keys, [2], "only the last key is announced");
    assert_eq!(walked.budget_left, budget - 3);
    assert_eq!(walked.next, None);
}

#[test]
fn a_compacted_tombstone_is_removed_once_a_delta_contains_it() {
    // `stored` is the last revision that the deltas contain.
    for (stored, is_removed) in [(2, false), (3, true)] {
        let mut leaf = written(1, &[Put(2), Delete(3)]);

        compact(&mut leaf, 1, Floor::new(9, stored));

        assert_eq!(leaf.is_empty(), is_removed, "the deltas end at {stored}");
    }
}
