//! Compaction and reset: the remaining entries, the removal of segments, and failures.

mod crash;
mod rot;

use std::panic::{AssertUnwindSafe, catch_unwind};

use proptest::prelude::*;
use quorate_log::{
    Choices, Disk, DiskSpace, Fault, Log, MemDisk, Operation, OperationKind, Options, ReadError,
    SyncFailure, segment_number,
};
use quorate_raft::{EntryId, Index, Run, Term};

use crate::disk::{MemDiskExt, written_segments};
use crate::headers::{ENTRY_FRAME_BYTES, FIRST_RECORD, HEADER_BYTES};
use crate::model::{
    Change, Contents, IDENTITY, SMALL, append, entries, entry, new_log, open, sync,
    term_without_vote, try_sync, uncached_log, vote_for,
};
use crate::reading::next_entries;

/// Limits that no read of these tests reaches.
const ANY_COUNT: u64 = 9;
const ANY_BYTES: u64 = 9999;

/// The result of `fit` for an index outside of the log.
const NOTHING_FITS: (u64, u64) = (0, 0);

/// The size of each entry of [`log_with_entries`], including its frame.
const ENTRY_BYTES: u64 = 821;

/// Returns a log with entries 1 to `count` in term 1. Segment `n` holds entries `2n - 1` and `2n`.
fn log_with_entries(count: u64) -> (Log<MemDisk>, MemDisk) {
    let (mut log, disk) = uncached_log();

    for index in 1..=count {
        log.append(None, [&entry(index).of_bytes(800)]);
        sync(&mut log);
    }

    assert_eq!(log.base(), EntryId::ZERO);
    (log, disk)
}

/// Returns the numbers of the non-empty segments.
fn segment_numbers(disk: &MemDisk) -> Vec<u32> {
    let number = |name: &String| segment_number(name).unwrap();
    written_segments(disk).iter().map(number).collect()
}

/// Runs the next job, and returns its removals and directory syncs in order.
fn sync_and_list_removals(log: &mut Log<MemDisk>, disk: &MemDisk) -> Vec<String> {
    let before = disk.operations().len();
    sync(log);
    let is_about_names = |operation: &&Operation| {
        matches!(operation.kind, OperationKind::Remove | OperationKind::SyncDir)
    };
    let short = |operation: &Operation| match operation.name.strip_prefix("log-000000000000000") {
        Some(name) => name.to_owned(),
        None => "sync".to_owned(),
    };
    disk.operations()[before..].iter().filter(is_about_names).map(short).collect()
}

#[test]
fn a_compaction_removes_only_whole_segments() {
    let (mut log, disk) = log_with_entries(9);
    assert_eq!(segment_numbers(&disk), [1, 2, 3, 4, 5]);

    log.compact(Index::new(1));
    assert_eq!(log.base(), EntryId::ZERO, "entry 2 still needs segment 1");
    assert!(log.begin_sync().is_none());

    log.compact(Index::new(5));
    assert_eq!(log.base(), entry(4).id());
    assert_eq!(log.last(), entry(9).id());
    assert_eq!(segment_numbers(&disk), [1, 2, 3, 4, 5], "only a job removes files");

    let removals = sync_and_list_removals(&mut log, &disk);
    assert_eq!(removals, ["1.seg", "sync", "2.seg", "sync"]);
    assert_eq!(segment_numbers(&disk), [3, 4, 5]);
    assert!(log.begin_sync().is_none(), "nothing is left to remove");
}

/// Returns a log that had entries 1 to 9, and now starts with entry 5.
fn compacted_log() -> (Log<MemDisk>, MemDisk) {
    let (mut log, disk) = log_with_entries(9);
    log.compact(Index::new(5));
    sync(&mut log);
    (log, disk)
}

#[test]
fn a_compacted_log_serves_the_entries_after_its_base() {
    let (log, _) = compacted_log();

    // The term of the base, entry 4, is still known.
    let term_at = |index| log.term_at(Index::new(index)).map(Term::value);
    assert_eq!([3, 4, 5, 9, 10].map(term_at), [None, Some(1), Some(1), Some(1), None]);

    let read = |from, to| log.read(Index::new(from), Index::new(to), u64::MAX);
    assert_eq!(read(5, 6).unwrap(), [entry(5).of_bytes(800)]);
    assert_eq!(read(5, 10).unwrap().len(), 5);

    // `fit` returns the number of entries and their size.
    assert_eq!(log.fit(Index::new(5), 2, ANY_BYTES), (2, 2 * ENTRY_BYTES));
}

#[test]
fn a_compacted_log_rejects_reads_up_to_its_base() {
    let (log, _) = compacted_log();
    let read_from = |from| log.read(Index::new(from), Index::new(6), u64::MAX);

    for index in 1..=4 {
        let error = read_from(index).unwrap_err();
        let ReadError::Compacted { from, base } = error else { panic!("{error}") };
        assert_eq!(from, Index::new(index));
        assert_eq!(base, Index::new(4));
    }

    assert!(matches!(read_from(0), Err(ReadError::OutOfRange { .. })));
    assert_eq!(log.fit(Index::new(4), ANY_COUNT, ANY_BYTES), NOTHING_FITS);
}

#[test]
fn a_compacted_log_has_the_same_base_after_reopening() {
    let (log, disk) = compacted_log();
    log.close().unwrap();

    let (log, recovered) = open(&disk).unwrap();

    assert_eq!(recovered.base, entry(4).id());
    assert_eq!(recovered.runs, [Run { term: Term::new(1), count: 5 }]);
    assert_eq!(recovered.memberships[0].0, Index::new(6));
    assert_eq!(log.base(), entry(4).id());
    assert_eq!(log.last(), entry(9).id());
}

#[test]
fn a_repeated_compaction_removes_only_further_segments() {
    let (mut log, disk) = log_with_entries(9);
    log.compact(Index::new(2));
    let removals = sync_and_list_removals(&mut log, &disk);
    assert_eq!(removals, ["1.seg", "sync"]);

    // Entry 4 still needs segment 2, so these calls change nothing.
    for through in 1..=3 {
        log.compact(Index::new(through));
    }

    assert!(log.begin_sync().is_none(), "there is nothing more to remove");

    log.compact(Index::new(9));
    assert_eq!(log.base(), entry(8).id(), "the segment that is being written stays");
}

#[test]
fn a_segment_becomes_the_first_only_after_its_job_has_finished() {
    let (mut log, disk) = log_with_entries(9);
    log.compact(Index::new(9));

    // Entry 11 starts segment 6. Compact again while the job that writes it is in progress.
    log.append(None, [&entry(10).of_bytes(800), &entry(11).term(2).of_bytes(800)]);
    let job = log.begin_sync().unwrap();
    log.compact(Index::new(9));
    assert_eq!(log.base(), entry(8).id(), "the job's segment may not be durable yet");

    log.finish_sync(job.run().unwrap());
    assert_eq!(segment_numbers(&disk), [5, 6]);
    assert!(log.begin_sync().is_none());
    assert!(log.begin_allocate().is_none());

    log.compact(Index::new(11));
    let removals = sync_and_list_removals(&mut log, &disk);
    assert_eq!(log.base(), entry(10).id());
    assert_eq!(removals, ["5.seg", "sync"], "earlier removals are durable");
}

#[test]
fn a_reopened_log_can_be_compacted_further() {
    let (mut log, disk) = log_with_entries(10);
    log.append(None, [&entry(11).term(2).of_bytes(800)]);
    sync(&mut log);
    log.compact(Index::new(11));
    sync(&mut log);
    drop(log);

    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.base, entry(10).id());
    assert_eq!(recovered.runs, [Run { term: Term::new(2), count: 1 }]);

    // These entries start segment 7, so segment 6 is no longer needed after the compaction.
    log.append(None, [&entries(12..=13).term(2).of_bytes(700)]);
    sync(&mut log);
    log.compact(Index::new(13));
    let removals = sync_and_list_removals(&mut log, &disk);
    assert_eq!(removals, ["6.seg", "sync"]);
    assert_eq!(Contents::read_in_pieces(&log, 1).entries.len(), 2);
}

#[test]
fn segments_whose_entries_were_replaced_can_be_compacted() {
    let (mut log, disk) = log_with_entries(9);

    // The header of segment 6 records entry 10 as the last entry. A later block replaces that
    // entry.
    log.append(Some(vote_for(1).in_term(2)), [&entry(10).of_bytes(800)]);
    log.append(None, [&entry(11).of_bytes(100), &entries(7..=9).term(2).seed(12).of_bytes(40)]);
    sync(&mut log);
    log.compact(Index::new(6));
    assert_eq!(log.base(), entry(6).id());

    log.compact(Index::new(7));
    assert_eq!(log.base(), entry(7).term(2).id(), "earlier entries are unknown");
    assert_eq!(log.term_at(Index::new(6)), None);

    let contents = Contents::of(&log);
    assert_eq!(contents.entries.len(), 2);
    assert_eq!(contents.entries[0].id, entry(8).term(2).id());

    sync(&mut log);
    assert_eq!(segment_numbers(&disk), [6]);

    drop(log);
    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.base, entry(7).term(2).id());
    assert_eq!(recovered.runs, [Run { term: Term::new(2), count: 2 }]);
    assert_eq!(Contents::of(&log), contents);
}

#[test]
fn a_reset_log_continues_after_the_snapshot() {
    let (mut log, _) = log_with_entries(5);
    let vote_sequence = log.append(Some(vote_for(2).in_term(3)), []);

    let reset_sequence = log.reset(entry(20).id());
    assert!(vote_sequence < reset_sequence);
    assert_eq!(log.base(), entry(20).id());
    assert_eq!(log.last(), entry(20).id());
    assert_eq!(log.term_at(Index::new(20)), Some(Term::new(1)));
    assert_eq!(log.term_at(Index::new(5)), None);

    // Only the entries after the snapshot can be read.
    log.append(None, [&entries(21..=22).term(3).seed(40).of_bytes(30)]);
    let read_from = |from| log.read(Index::new(from), Index::new(22), 0);
    assert!(matches!(read_from(20), Err(ReadError::Compacted { .. })));
    assert_eq!(read_from(21).unwrap()[0].term(), Term::new(3));
    assert_eq!(Contents::of(&log).entries.len(), 2);

    sync(&mut log);
    assert!(log.durable() > reset_sequence);
}

#[test]
fn a_compaction_removes_the_segments_before_a_reset() {
    let (mut log, disk) = log_with_entries(5);
    log.append(Some(vote_for(2).in_term(3)), []);
    log.reset(entry(20).id());
    log.append(None, [&entries(21..=22).term(3).seed(40).of_bytes(30)]);
    sync(&mut log);

    log.compact(Index::new(20));
    sync(&mut log);
    assert_eq!(segment_numbers(&disk), [3]);

    // The large block starts a new segment right after this reset. That segment's header records
    // the reset's base, so even the segment with the reset can be removed.
    log.reset(entry(30).term(3).id());
    log.append(Some(term_without_vote(4)), []);
    log.append(None, [&entry(31).term(4).seed(41).of_bytes(1900)]);
    sync(&mut log);
    log.compact(Index::new(30));
    assert_eq!(log.base(), entry(30).term(3).id());

    sync(&mut log);
    assert_eq!(segment_numbers(&disk), [4]);

    log.close().unwrap();
    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.hard_state, term_without_vote(4));
    assert_eq!(recovered.base, entry(30).term(3).id());
    assert_eq!(recovered.runs, [Run { term: Term::new(4), count: 1 }]);
    assert!(recovered.memberships.iter().all(|(index, _)| *index == Index::new(31)));
    assert_eq!(log.last(), entry(31).term(4).id());
}

#[test]
fn a_reset_discards_entries_immediately() {
    let (mut log, _) = open(&MemDisk::new()).unwrap();
    log.append(None, [&entries(1..=5).of_bytes(20)]);

    log.reset(entry(3).id());
    assert_eq!(log.last(), entry(3).id());
    assert_eq!(log.fit(Index::new(4), ANY_COUNT, ANY_BYTES), NOTHING_FITS);

    let error = log.read(Index::new(4), Index::new(5), ANY_BYTES).unwrap_err();
    assert!(matches!(error, ReadError::OutOfRange { .. }), "{error}");

    log.append(None, [&entry(4).seed(2).of_bytes(20)]);
    let blocks = log.read(Index::new(4), Index::new(5), ANY_BYTES).unwrap();
    assert_eq!(blocks, [entry(4).seed(2).of_bytes(20)]);

    sync(&mut log);
    log.compact(Index::new(3));
    assert_eq!(log.base(), entry(3).id());
}

#[test]
fn a_log_with_only_votes_can_be_compacted() {
    let (mut log, disk) = new_log(SMALL);

    for term in 1..100 {
        log.append(Some(vote_for(1).in_term(term)), []);
        sync(&mut log);
    }

    log.compact(Index::ZERO);
    sync(&mut log);
    assert_eq!(segment_numbers(&disk).len(), 1);

    drop(log);
    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.hard_state, vote_for(1).in_term(99));
    assert_eq!(log.base(), EntryId::ZERO);
}

#[test]
fn a_log_reopens_after_compaction_has_removed_its_opened_record() {
    // With 40 bytes left, the `Opened` record of the second start begins segment 2. With 400, it
    // stays in segment 1, which the compaction removes.
    for (left, segment_count) in [(40, 2), (400, 1)] {
        let (mut log, disk) = new_log(SMALL);
        let headers = FIRST_RECORD + HEADER_BYTES + ENTRY_FRAME_BYTES;
        let body_bytes = usize::try_from(SMALL.segment_bytes).unwrap() - headers - left;
        log.append(None, [&entry(1).of_bytes(body_bytes)]);
        log.close().unwrap();

        let (mut log, _) = open(&disk).unwrap();
        assert_eq!(segment_numbers(&disk).len(), segment_count);

        log.append(None, [&entry(2).of_bytes(600), &entry(3).of_bytes(600)]);
        sync(&mut log);
        log.compact(Index::new(1));
        sync(&mut log);
        assert_eq!(segment_numbers(&disk), [2]);

        drop(log);

        for incarnation in 3..6 {
            let (log, recovered) = open(&disk).unwrap();
            assert_eq!(recovered.incarnation, incarnation);
            assert!(recovered.notes.is_empty());
            assert_eq!(log.base(), entry(1).id());
            assert_eq!(log.last(), entry(3).id());
        }
    }
}

/// Applies `misuse` to a log with 5 entries and returns the panic message.
fn panic_message(misuse: impl FnOnce(&mut Log<MemDisk>)) -> String {
    let (mut log, _) = log_with_entries(5);
    let panic = catch_unwind(AssertUnwindSafe(|| misuse(&mut log))).unwrap_err();
    (*panic.downcast::<&str>().unwrap()).to_owned()
}

#[test]
fn compacting_entries_that_are_not_durable_panics() {
    let pending_entry = panic_message(|log| {
        log.append(None, [&entry(6).of_bytes(800)]);
        log.compact(Index::new(6));
    });
    let missing_entry = panic_message(|log| log.compact(Index::new(6)));
    let pending_reset = panic_message(|log| {
        log.reset(entry(6).id());
        log.compact(Index::new(6));
    });

    assert_eq!(pending_entry, "compacted entries must be durable");
    assert_eq!(missing_entry, "compacted entries must be durable");
    assert_eq!(pending_reset, "compacted entries must be durable");
}

#[test]
fn replacing_the_base_entry_panics() {
    let message = panic_message(|log| {
        log.compact(Index::new(4));
        log.append(None, [&entry(4).term(2).seed(6).of_bytes(8)]);
    });

    assert_eq!(message, "a block leaves a gap");
}

#[test]
fn a_reset_before_the_base_panics() {
    let message = panic_message(|log| {
        log.compact(Index::new(4));
        log.reset(entry(3).id());
    });

    assert_eq!(message, "the snapshot is older than the base");
}

#[test]
fn a_reset_to_index_zero_panics() {
    let message = panic_message(|log| {
        log.reset(EntryId::ZERO);
    });

    assert_eq!(message, "a snapshot ends with an entry");
}

#[test]
fn a_write_to_a_full_disk_is_retried_after_a_removal() {
    for kind in [OperationKind::Write, OperationKind::Allocate, OperationKind::Create] {
        let (mut log, disk) = log_with_entries(5);
        log.compact(Index::new(4));
        log.append(None, [&entry(6).of_bytes(900), &entry(7).of_bytes(3000)]);

        // The job finds the disk full, removes the compacted segments, and writes again.
        disk.fail_next(kind, Fault::Full);
        sync(&mut log);

        assert_eq!(log.durable(), log.appended());
        assert_eq!(segment_numbers(&disk)[0], 3);

        let contents = Contents::of(&log);
        let (log, _) = open(&disk.crash_losing_unsynced()).unwrap();
        assert_eq!(Contents::of(&log), contents);
    }
}

#[test]
fn compacted_segments_are_removed_even_if_the_disk_stays_full() {
    let (mut log, disk) = log_with_entries(5);
    log.compact(Index::new(4));
    log.append(None, [&entry(6).of_bytes(900)]);

    disk.fail_always(OperationKind::Write, Fault::Full);
    let job = log.begin_sync().unwrap();
    let Err(SyncFailure::Full { job, .. }) = job.run() else { panic!("the disk must be full") };
    assert_eq!(segment_numbers(&disk)[0], 3, "removal does not depend on the write");

    let (early, _) = open(&disk.crash_losing_unsynced()).unwrap();
    assert_eq!(early.base(), entry(4).id());
    assert_eq!(early.last(), entry(5).id());

    disk.recover();
    log.finish_sync(job.run().unwrap());
    assert_eq!(log.durable(), log.appended());
    assert!(log.begin_sync().is_none());
}

#[test]
fn an_unsynced_segment_cannot_become_the_first() {
    let (mut log, disk) = log_with_entries(10);

    // Entry 11 starts a new segment, which is not durable yet. Compaction must therefore keep the
    // previous segment.
    log.append(None, [&entry(11).of_bytes(800)]);
    log.compact(Index::new(10));
    assert_eq!(log.base(), entry(8).id());

    // The write of entry 11 fails, so the log must still open from the segment that was kept.
    disk.fail_always(OperationKind::Write, Fault::Full);
    let job = log.begin_sync().unwrap();
    let Err(SyncFailure::Full { job, .. }) = job.run() else { panic!("the disk must be full") };
    assert_eq!(segment_numbers(&disk)[0], 5);

    let (early, _) = open(&disk.crash_keeping_unsynced()).unwrap();
    assert_eq!(early.base(), entry(8).id());
    assert_eq!(early.last(), entry(10).id());

    // Once the new segment is durable, it may become the first one.
    disk.recover();
    log.finish_sync(job.run().unwrap());
    log.compact(Index::new(10));
    assert_eq!(log.base(), entry(10).id());
}

#[test]
fn removing_segments_restores_disk_space() {
    let (mut log, disk) = log_with_entries(4);
    disk.limit_space(Some(0));
    let mut index = 5;
    while log.disk_space() == DiskSpace::Enough {
        log.append(None, [&entry(index).of_bytes(100)]);
        sync(&mut log);
        index += 1;
    }

    // Lift the limit, but fail the job's first allocation. The job must retry the allocation after
    // it has removed the compacted segments.
    disk.limit_space(None);
    log.compact(Index::new(4));
    disk.fail_next(OperationKind::Allocate, Fault::Full);
    sync(&mut log);

    assert_eq!(log.disk_space(), DiskSpace::Enough);
}

#[test]
fn a_compaction_during_a_job_is_completed_by_the_next_job() {
    let (mut log, disk) = log_with_entries(5);
    log.append(None, [&entry(6).of_bytes(100)]);

    let job = log.begin_sync().unwrap();
    log.compact(Index::new(4));
    log.finish_sync(job.run().unwrap());
    assert!(log.has_leftovers());

    log.append(None, [&entry(7).of_bytes(100)]);
    sync(&mut log);
    assert!(!log.has_leftovers());

    let last = disk.operations().pop().unwrap();
    assert_eq!(last.kind, OperationKind::SyncDir, "the job does not write again after the removal");
}

#[test]
fn a_failed_removal_is_retried() {
    for fault in [Fault::Io, Fault::Full] {
        let (mut log, disk) = log_with_entries(9);
        log.compact(Index::new(8));

        // The removals of segments 1 and 2 succeed, and that of segment 3 fails.
        disk.fail(OperationKind::Remove, 2, fault);
        log.append(None, [&entry(10).of_bytes(100)]);
        try_sync(&mut log).expect("the log keeps working");
        assert_eq!(segment_numbers(&disk), [3, 4, 5]);
        assert!(log.has_leftovers());

        // The removal is not retried until the next compaction.
        assert!(log.begin_sync().is_none());

        log.append(None, [&entry(11).of_bytes(100)]);
        let removals = sync_and_list_removals(&mut log, &disk);
        assert!(removals.is_empty(), "{removals:?}");

        let (early, recovered) = open(&disk.crash_losing_unsynced()).unwrap();
        assert_eq!(recovered.base, entry(4).id());
        assert_eq!(early.last(), entry(11).id());

        log.compact(Index::new(8));
        let removals = sync_and_list_removals(&mut log, &disk);
        assert_eq!(removals, ["3.seg", "sync", "4.seg", "sync"]);
        assert_eq!(log.base(), entry(8).id());
        assert!(!log.has_leftovers());
    }
}

#[test]
fn removal_skips_a_missing_segment() {
    // The segment is already missing. An operator may have deleted it, or an earlier removal
    // succeeded despite reporting an error.
    let (mut log, disk) = log_with_entries(5);
    log.compact(Index::new(4));
    disk.remove("log-0000000000000001.seg").unwrap();

    let removals = sync_and_list_removals(&mut log, &disk);

    assert_eq!(removals, ["1.seg", "sync", "2.seg", "sync"]);
    assert_eq!(segment_numbers(&disk), [3]);
}

#[test]
fn a_failed_sync_of_a_removal_stops_the_log() {
    // The job removes two segments, and syncs the directory after each.
    for skip in 0..2 {
        let (mut log, disk) = log_with_entries(5);
        log.compact(Index::new(4));

        disk.fail(OperationKind::SyncDir, skip, Fault::Io);
        try_sync(&mut log).unwrap_err();
        assert!(log.is_stopped(), "no later sync of the directory can be trusted");
        drop(log);

        for crashed in disk.all_crashes() {
            let (log, recovered) = open(&crashed).unwrap();
            assert_eq!(log.last(), entry(5).id());
            assert!(recovered.base <= entry(4).id());
        }
    }
}

#[derive(Clone, Debug)]
enum Action {
    /// Appends `count` entries of `length` bytes, replacing the last `back` entries.
    Append {
        back: u64,
        count: u64,
        length: usize,
        is_new_term: bool,
    },
    /// Compacts up to `back` entries before the last durable one.
    Compact {
        back: u64,
    },
    /// Resets to the last index plus `ahead` minus `back`.
    Reset {
        back: u64,
        ahead: u64,
    },
    Sync,
    Reopen,
    Crash,
}

fn actions() -> impl Strategy<Value = Vec<Action>> {
    let back = prop_oneof![3 => Just(0_u64), 1 => 0..9_u64];
    let append = (back, 1..5_u64, 0..190_usize, prop::bool::weighted(0.2)).prop_map(
        |(back, count, length, is_new_term)| Action::Append { back, count, length, is_new_term },
    );
    let action = prop_oneof![
        12 => append,
        4 => (0..6_u64).prop_map(|back| Action::Compact { back }),
        1 => (0..5_u64, 0..5_u64).prop_map(|(back, ahead)| Action::Reset { back, ahead }),
        6 => Just(Action::Sync),
        1 => Just(Action::Reopen),
        1 => Just(Action::Crash),
    ];
    prop::collection::vec(action, 1..60)
}

proptest! {
    #![proptest_config(ProptestConfig {
        failure_persistence: None,
        cases: 256,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_compacted_log_is_a_suffix_of_the_model(
        actions in actions(),
        cache_bytes in prop_oneof![Just(0_u64), Just(300), Just(1 << 20)],
        seed in any::<u64>(),
    ) {
        let options = Options { cache_bytes, ..SMALL };
        let mut disk = MemDisk::new();
        let (mut log, _) = Log::open(disk.clone(), IDENTITY, options).unwrap();

        // The model holds all changes, and `durable` holds those that a crash must keep. No entry
        // after `covered` may be discarded.
        let mut model = Contents::default();
        let mut durable = Contents::default();
        let mut covered = Index::ZERO;

        for (number, action) in (1..).zip(actions) {
            match action {
                Action::Append { back, count, length, is_new_term } => {
                    let next = next_entries(&log, back, count, is_new_term);
                    let change = Change::Entries(next.seed(number).of_bytes(length));
                    append(&mut log, std::slice::from_ref(&change));
                    model.apply(&change);
                }
                Action::Compact { back } => {
                    let through = log.last().index.value().saturating_sub(back);

                    // Only durable entries may be compacted.
                    sync(&mut log);
                    durable = model.clone();
                    covered = covered.max(Index::new(through));
                    log.compact(Index::new(through));
                }
                Action::Reset { back, ahead } => {
                    let index = (log.last().index.value() + ahead).saturating_sub(back).max(1);
                    let index = log.base().index.max(Index::new(index));
                    let change = Change::Reset(EntryId::new(Term::new(1), index));
                    append(&mut log, std::slice::from_ref(&change));
                    model.apply(&change);
                    covered = covered.max(index);
                }
                Action::Sync => {
                    sync(&mut log);
                    durable = model.clone();
                }
                Action::Reopen | Action::Crash => {
                    if matches!(action, Action::Reopen) {
                        log.close().unwrap();
                    } else {
                        drop(log);
                        disk = disk.crash(&mut Choices::seeded(seed ^ number));
                        model = durable;
                    }
                    durable = model.clone();
                    let (opened, recovered) = Log::open(disk.clone(), IDENTITY, options).unwrap();
                    log = opened;
                    prop_assert_eq!(recovered.base, log.base());

                    let count: u64 = recovered.runs.iter().map(|run| run.count).sum();
                    prop_assert_eq!(log.base().index.plus(count), log.last().index);
                }
            }
            let contents = Contents::read_in_pieces(&log, 300);
            prop_assert!(log.base().index <= covered);
            prop_assert_eq!(model.compacted_to(log.base()), Some(contents));
            prop_assert_eq!(log.term_at(log.base().index), Some(log.base().term));
        }
    }
}
