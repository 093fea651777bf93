//! Compares `read`, `fit` and `term_at` with the naive model, for several cache sizes.

use std::ops::Range;

use proptest::prelude::*;
use quorate_log::{Block, Fault, Log, MemDisk, OperationKind, Options, ReadError};
use quorate_raft::{Index, Run, Term};

use crate::headers::ENTRY_FRAME_BYTES;
use crate::model::{
    Change, Contents, IDENTITY, SMALL, TestEntries, append, entries, entries_from, entry, new_log,
    open, sync, vote_for,
};

/// A cache size that holds every log of these tests.
const LARGE_CACHE: u64 = 1 << 20;
const NO_CACHE: u64 = 0;

/// Limits that no read of these tests reaches.
const ANY_COUNT: u64 = 100;
const ANY_BYTES: u64 = 10_000;

#[derive(Clone, Debug)]
enum Action {
    /// Appends `count` entries of `length` bytes, replacing the last `back` entries.
    Append {
        back: u64,
        count: u64,
        length: usize,
        is_new_term: bool,
    },
    Sync,
    Reopen,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let back = prop_oneof![3 => Just(0_u64), 1 => 0..6_u64];
    let append = (back, 1..5_u64, 0..90_usize, prop::bool::weighted(0.2)).prop_map(
        |(back, count, length, is_new_term)| Action::Append { back, count, length, is_new_term },
    );
    let action = prop_oneof![6 => append, 2 => Just(Action::Sync), 1 => Just(Action::Reopen)];
    prop::collection::vec(action, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        cases: 128,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_log_reads_like_the_model(
        actions in actions(),
        cache_bytes in prop_oneof![Just(0_u64), Just(300), Just(LARGE_CACHE)],
        bytes_max in 0..600_u64,
    ) {
        let options = Options { cache_bytes, ..SMALL };
        let disk = MemDisk::new();
        let (mut log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();

        let mut model = Contents::default();
        let mut is_cached = cache_bytes == LARGE_CACHE;

        for (number, action) in (1..).zip(actions) {
            match action {
                Action::Append { back, count, length, is_new_term } => {
                    let next = next_entries(&log, back, count, is_new_term);
                    let change = Change::Entries(next.seed(number).of_bytes(length));
                    append(&mut log, std::slice::from_ref(&change));
                    model.apply(&change);
                }
                Action::Sync => sync(&mut log),
                Action::Reopen => {
                    // A reopened log has nothing in its cache.
                    is_cached = false;
                    log.close().unwrap();
                    let (opened, recovered) = Log::open(disk.clone(), IDENTITY, options).unwrap();
                    log = opened;
                    prop_assert!(recovered.notes.is_empty(), "{:?}", recovered.notes);
                }
            }
            assert_reads_like(&log, &model, is_cached, bytes_max);
        }
    }
}

/// Describes `count` entries that replace the last `back` entries of a log, or follow its end.
pub fn next_entries(log: &Log<MemDisk>, back: u64, count: u64, is_new_term: bool) -> TestEntries {
    let last = log.last().index.value();
    let first = last - back.min(last - log.base().index.value()) + 1;
    let previous_term = log.term_at(Index::new(first - 1)).unwrap().value();

    // Only entries of a later term may replace others, and no entry has term 0.
    let needs_new_term = is_new_term || first <= last || previous_term == 0;
    let term = if needs_new_term { log.last().term.value() + 1 } else { previous_term };
    entries_from(first, count).term(term)
}

/// Compares `read`, `term_at` and `fit` with the model. `fit` is exact only for cached entries.
fn assert_reads_like(log: &Log<MemDisk>, model: &Contents, is_cached: bool, bytes_max: u64) {
    assert_eq!(Contents::read_in_pieces(log, bytes_max), *model);

    assert_eq!(log.term_at(Index::ZERO), Some(Term::ZERO));
    assert_eq!(log.term_at(log.last().index.next()), None);

    for entry in &model.entries {
        assert_eq!(log.term_at(entry.id.index), Some(entry.id.term));
    }

    let sizes = model.entries.iter().map(|entry| ENTRY_FRAME_BYTES + entry.body.len());
    let sizes: Vec<u64> = sizes.map(|size| size.try_into().unwrap()).collect();

    for (first, start) in (1..).zip(0..sizes.len()) {
        for count_max in [1, 2, 5, 1000] {
            let (count, bytes) = log.fit(Index::new(first), count_max, bytes_max);

            let end = start + usize::try_from(count).unwrap();
            assert!((1..=count_max).contains(&count));
            assert!(bytes <= bytes_max || count == 1, "only a single entry may exceed the limit");
            assert!(end <= sizes.len(), "the result extends past the last entry");

            if is_cached {
                let next_fits = sizes.get(end).is_some_and(|next| bytes + next <= bytes_max);
                assert_eq!(bytes, sizes[start..end].iter().sum::<u64>());
                assert!(!next_fits || count == count_max, "one more would have fitted");
            }
        }
    }
}

#[test]
fn fitting_is_exact_in_the_cache() {
    // With their frames, the entries have 30, 30, 30, 121 and 121 bytes.
    let (mut log, _) = new_log(Options::default());
    log.append(None, &[entries(1..=3).of_bytes(9), entries(4..=5).term(2).seed(2).of_bytes(100)]);

    // `fit` returns the number of entries and their size. The byte limit is inclusive.
    let fit = |first, count_max, bytes_max| log.fit(Index::new(first), count_max, bytes_max);
    assert_eq!(fit(1, ANY_COUNT, ANY_BYTES), (5, 332));
    assert_eq!(fit(1, ANY_COUNT, 331), (4, 211));
    assert_eq!(fit(1, ANY_COUNT, 90), (3, 90));
    assert_eq!(fit(1, ANY_COUNT, 89), (2, 60));

    // The limit on the number of entries applies across blocks.
    assert_eq!(fit(2, 3, ANY_BYTES), (3, 181));
    assert_eq!(fit(3, 1, ANY_BYTES), (1, 30));

    assert_eq!(fit(4, ANY_COUNT, 0), (1, 121), "one entry always fits");
    assert_eq!(fit(5, ANY_COUNT, 500), (1, 121));
    assert_eq!(fit(6, ANY_COUNT, 500), (0, 0), "the log ends at entry 5");
}

#[test]
fn a_read_keeps_to_its_range_and_its_byte_limit() {
    // With their frames, the entries have 30, 30, 30, 121 and 121 bytes.
    let (mut log, _) = new_log(SMALL);
    log.append(None, &[entries(1..=3).of_bytes(9), entries(4..=5).term(2).seed(2).of_bytes(100)]);
    let entries_per_block = |range: Range<u64>, bytes_max| -> Vec<u32> {
        let blocks = log.read(Index::new(range.start), Index::new(range.end), bytes_max).unwrap();
        blocks.iter().map(Block::count).collect()
    };

    assert_eq!(entries_per_block(1..6, ANY_BYTES), [3, 2]);
    assert_eq!(entries_per_block(2..5, ANY_BYTES), [2, 1]);
    assert!(entries_per_block(6..6, 0).is_empty());

    assert_eq!(entries_per_block(1..6, 90 + 120), [3]);
    assert_eq!(entries_per_block(1..6, 90 + 121), [3, 1]);
    assert_eq!(entries_per_block(1..6, 60), [2]);
    assert_eq!(entries_per_block(4..6, 0), [1], "one entry is always read");
}

#[test]
fn a_read_outside_of_the_log_is_rejected() {
    const BYTES_MAX: u64 = 9;
    let (mut log, _) = new_log(SMALL);
    log.append(None, &[entries(1..=3).of_bytes(9), entries(4..=5).term(2).seed(2).of_bytes(100)]);

    for (from, to) in [(0, 2), (3, 2), (1, 7), (7, 7)] {
        let result = log.read(Index::new(from), Index::new(to), BYTES_MAX);

        assert!(matches!(result, Err(ReadError::OutOfRange { .. })), "{from}..{to}");
    }
}

#[test]
fn opening_an_empty_directory_creates_a_log() {
    let (_, recovered) = open(&MemDisk::new()).unwrap();

    assert!(recovered.created);
    assert_eq!(recovered.incarnation, 1);
}

#[test]
fn recovery_returns_runs_and_memberships() {
    // These seeds make entries 1, 2 and 7 memberships. The last block replaces entries 5 to 7.
    let (mut log, disk) = new_log(SMALL);
    log.append(
        Some(vote_for(2).in_term(4)),
        &[entry(1).of_bytes(8), entries(2..=7).term(3).seed(6).of_bytes(8)],
    );
    log.append(None, &[entry(5).term(4).seed(3).of_bytes(8)]);
    log.close().unwrap();

    let (log, recovered) = open(&disk).unwrap();

    assert!(!recovered.created);
    assert_eq!(recovered.incarnation, 2);
    assert_eq!(recovered.hard_state, vote_for(2).in_term(4));
    assert_eq!(log.last(), entry(5).term(4).id());

    let run = |term, count| Run { term: Term::new(term), count };
    assert_eq!(recovered.runs, [run(1, 1), run(3, 3), run(4, 1)]);

    let memberships: Vec<u64> = recovered.memberships.iter().map(|(at, _)| at.value()).collect();
    assert_eq!(memberships, [1, 2], "entry 7 was replaced");
    assert!(recovered.notes.is_empty());
}

#[test]
fn only_one_job_runs_at_a_time() {
    let (mut log, _) = new_log(SMALL);
    assert!(log.begin_sync().is_none(), "nothing is pending");

    // Append again while the first job is in progress.
    let first = log.append(Some(vote_for(1).in_term(1)), &[]);
    let job = log.begin_sync().unwrap();
    let second = log.append(None, &[entry(1).of_bytes(8)]);
    assert_eq!(second.value(), first.value() + 1);
    assert!(log.begin_sync().is_none(), "a job is in progress");

    let durable = log.finish_sync(job.run().unwrap());
    assert_eq!(durable, first, "the second append is not part of the first job");

    let job = log.begin_sync().unwrap();
    let durable = log.finish_sync(job.run().unwrap());
    assert_eq!(durable, second);
    assert_eq!(log.durable(), log.appended());
}

#[test]
fn a_job_can_run_on_another_thread() {
    fn assert_send<T: Send + 'static>(_: &T) {}

    let (mut log, _) = open(&MemDisk::new()).unwrap();
    log.append(Some(vote_for(1).in_term(1)), &[]);

    let job = log.begin_sync().unwrap();
    assert_send(&log);
    assert_send(&job);

    let synced = job.run();
    assert_send(&synced);

    log.finish_sync(synced.unwrap());
}

/// Returns a log with a cache of `cache_bytes`, in which `blocks` are durable.
fn log_with_cache(cache_bytes: u64, blocks: &[Block]) -> (Log<MemDisk>, MemDisk) {
    let (mut log, disk) = new_log(Options { cache_bytes, ..SMALL });
    log.append(None, blocks);
    sync(&mut log);
    (log, disk)
}

#[test]
fn skipped_and_replaced_entries_do_not_count_towards_the_limit_of_a_read() {
    // The limit holds two entries, but not the large block of ten.
    const BYTES_MAX: u64 = 500;

    for cache_bytes in [NO_CACHE, LARGE_CACHE] {
        // The read needs only the last or only the first entry of the large block.
        for from in [10, 1] {
            let blocks =
                [entries(1..=10).of_bytes(100), entry(from + 1).term(2).seed(2).of_bytes(100)];
            let (log, _) = log_with_cache(cache_bytes, &blocks);

            let read = log.read(Index::new(from), Index::new(from + 2), BYTES_MAX).unwrap();

            let firsts = Vec::from_iter(read.iter().map(|block| block.first().value()));
            assert_eq!(firsts, [from, from + 1], "a cache of {cache_bytes} B");
        }
    }
}

#[test]
fn a_read_accesses_no_record_past_its_limit() {
    const BODY_BYTES: u8 = 100;
    let blocks = [1, 2].map(|index| entry(index).of_bytes(BODY_BYTES.into()));
    let (log, disk) = log_with_cache(NO_CACHE, &blocks);

    // The first entry exhausts the limit. A second read of the disk would fail.
    disk.fail(OperationKind::Read, 1, Fault::Io);
    let read = log.read(Index::new(1), Index::new(3), BODY_BYTES.into()).unwrap();

    assert_eq!(read, blocks[..1]);
}

#[test]
fn fitting_on_disk_ends_at_the_first_entry_that_is_too_large() {
    // Three entries have 121 bytes, and five have 21 bytes.
    let (log, _) = log_with_cache(
        NO_CACHE,
        &[entries(1..=3).of_bytes(100), entries(4..=8).seed(2).of_bytes(0)],
    );

    // Entry 4 would fit into 200 bytes too, but the result must not skip entries 2 and 3.
    assert_eq!(log.fit(Index::new(1), ANY_COUNT, 200), (1, 121));
    assert_eq!(log.fit(Index::new(1), ANY_COUNT, 410), (5, 405));
}

#[test]
fn the_cache_holds_all_pending_blocks_and_the_newest_durable_ones_that_fit() {
    let first_cached = |log: &Log<MemDisk>| {
        let job = |from| log.begin_read(Index::new(from), Index::new(from + 1), 0).unwrap();
        (1..=5).find(|from| job(*from).is_cached())
    };

    // With its frame, each entry has 100 bytes, so the cache has space for three.
    let (mut log, _) = log_with_cache(300, &[]);

    log.append(None, &[1, 2, 3, 4, 5].map(|index| entry(index).of_bytes(79)));
    assert_eq!(first_cached(&log), Some(1), "pending blocks are never evicted");

    sync(&mut log);
    assert_eq!(first_cached(&log), Some(3));

    log.append(None, &[entry(5).term(2).seed(6).of_bytes(79)]);
    assert_eq!(first_cached(&log), Some(3), "a replaced block frees its space");
}
