//! Compactions and resets survive a crash at every operation on the disk.

use std::ops::RangeInclusive;

use quorate_log::{Choices, EntryKind, Fault, Log, MemDisk, OperationKind};
use quorate_raft::{EntryId, Index, Term};

use crate::crash::{crash_everywhere, crash_recovery_everywhere};
use crate::disk::{MemDiskExt, segments};
use crate::model::Change::{Entries, Reset, State};
use crate::model::{
    Contents, Step, entries, entry, open, run, sync, term_without_vote, try_sync, vote_for,
};
use Step::{Append, Close, Compact, Reopen, Sync};

/// The number of outcomes of a crash up to which all are tried.
const OUTCOMES_MAX: u64 = 128;

/// Returns steps that append records of about 900 bytes, so that a segment holds two.
fn fill(term: Term, indexes: RangeInclusive<u64>) -> Vec<Step> {
    let append_and_sync =
        |index| [Append(vec![Entries(entry(index).term(term.value()).of_bytes(800))]), Sync];
    indexes.flat_map(append_and_sync).collect()
}

/// Returns steps that compact zero, one or many segments, across restarts and with pending writes.
fn compactions() -> Vec<Step> {
    let mut steps = vec![Append(vec![State(vote_for(1).in_term(1))]), Sync];
    steps.extend(fill(Term::new(1), 1..=7));

    // No write is pending, so the sync job only removes segments.
    steps.extend([Compact(5), Sync, Compact(5), Sync]);
    steps.extend([
        Append(vec![State(term_without_vote(2)), Entries(entries(8..=9).term(2).of_bytes(300))]),
        Sync,
    ]);

    // One job both writes and removes a further segment.
    steps.extend([
        Append(vec![Entries(entry(10).term(2).seed(9).of_bytes(10))]),
        Compact(7),
        Sync,
        Reopen,
    ]);
    steps.extend(fill(Term::new(2), 11..=13));
    steps.extend([Compact(13), Close, Compact(13), Sync]);
    steps.extend([
        Append(vec![
            State(vote_for(2).in_term(3)),
            Entries(entries(14..=16).term(3).seed(10).of_bytes(500)),
        ]),
        Sync,
    ]);
    steps.extend([
        Append(vec![Entries(entry(17).term(3).seed(11).of_bytes(5))]),
        Compact(16),
        Reopen,
        Compact(16),
        Sync,
    ]);
    steps
}

/// Returns steps that replace entries across segment boundaries. Some segment headers then record a
/// last entry that has since been replaced.
fn conflicts() -> Vec<Step> {
    let mut steps = fill(Term::new(1), 1..=7);
    steps.extend([
        Append(vec![
            State(vote_for(1).in_term(2)),
            Entries(entries(4..=5).term(2).seed(20).of_bytes(300)),
        ]),
        Sync,
    ]);
    steps.extend(fill(Term::new(2), 6..=8));

    // The second conflict also replaces entries in a segment that was started after the first
    // conflict.
    steps.extend([
        Append(vec![
            State(vote_for(1).in_term(3)),
            Entries(entries(5..=8).term(3).seed(21).of_bytes(100)),
        ]),
        Sync,
    ]);
    steps.extend([Compact(4), Sync]);
    steps.extend([
        Append(vec![
            Entries(entry(9).term(3).seed(22).of_bytes(900)),
            Entries(entry(10).term(3).seed(23).of_bytes(900)),
        ]),
        Sync,
    ]);
    steps.extend([Compact(6), Sync, Reopen, Compact(8), Sync]);
    steps.extend([
        Append(vec![Entries(entry(11).term(3).seed(24).of_bytes(700))]),
        Sync,
        Compact(11),
        Sync,
    ]);
    steps
}

/// Returns steps that reset to later entries, earlier entries and lower terms, and then compact.
fn resets() -> Vec<Step> {
    let mut steps = fill(Term::new(4), 1..=5);
    steps.push(Append(vec![
        State(term_without_vote(5)),
        Reset(entry(20).term(3).id()),
        Entries(entries(21..=22).term(5).seed(30).of_bytes(100)),
    ]));
    steps.extend([Sync, Compact(20), Sync]);

    // Reset to an entry before the end of the log, at a position where the reset starts a new
    // segment.
    steps.extend(fill(Term::new(5), 23..=26));
    steps.extend([Append(vec![Reset(entry(24).term(5).id())]), Reopen]);
    steps.extend([
        Append(vec![Entries(entry(27).term(5).seed(31).of_bytes(700))]),
        Append(vec![Reset(entry(25).term(6).id())]),
    ]);
    steps.push(Sync);
    steps.extend([
        Append(vec![
            Entries(entry(26).term(6).seed(32).of_bytes(700)),
            Entries(entry(27).term(6).seed(33).of_bytes(700)),
        ]),
        Sync,
    ]);
    steps.extend([Compact(25), Sync, Compact(26), Close]);

    // Two resets follow each other directly.
    steps.push(Append(vec![State(vote_for(1).in_term(7)), Reset(entry(40).term(6).id())]));
    steps.extend([Append(vec![Reset(entry(41).term(7).id())]), Sync, Compact(41), Sync]);
    steps.extend([Append(vec![Entries(entries(42..=43).term(7).seed(34).of_bytes(40))]), Sync]);
    steps
}

#[test]
fn every_crash_point_of_compactions_recovers() {
    let crashes = crash_everywhere(&compactions(), OUTCOMES_MAX);

    assert!(crashes > 1800, "only {crashes} crashes were tested");
}

#[test]
fn every_crash_point_of_compactions_after_conflicts_recovers() {
    let crashes = crash_everywhere(&conflicts(), OUTCOMES_MAX);

    assert!(crashes > 1800, "only {crashes} crashes were tested");
}

#[test]
fn every_crash_point_of_resets_recovers() {
    let crashes = crash_everywhere(&resets(), OUTCOMES_MAX);

    assert!(crashes > 1800, "only {crashes} crashes were tested");
}

#[test]
fn every_crash_point_of_a_recovery_of_a_compacted_log_recovers() {
    const SEEDS_PER_CRASH: u64 = 2;

    for steps in [compactions(), conflicts(), resets()] {
        crash_recovery_everywhere(&steps, SEEDS_PER_CRASH);
    }
}

/// The crash tests above would pass trivially if their workloads removed no segment.
#[test]
fn the_workloads_remove_segments() {
    for (steps, needed_segments) in [(compactions(), 2), (conflicts(), 3), (resets(), 2)] {
        let disk = MemDisk::new();

        run(&disk, &steps);

        // One further segment may be preallocated.
        let left = segments(&disk);
        assert!(left.len() <= needed_segments + 1, "too many segments are left: {left:?}");

        let operations = disk.operations();
        let removed = operations.iter().filter(|done| done.kind == OperationKind::Remove).count();
        assert!(removed >= 4, "only {removed} segments were removed");
    }
}

#[test]
fn a_removal_by_a_process_that_was_killed_leaves_no_gap() {
    // One process removes a segment and exits before it syncs the directory. The next process
    // removes another. A power failure must not keep the second removal and lose the first.
    // The compaction removes four segments. `skip` selects the one whose directory sync fails.
    for skip in 0..4 {
        let disk = MemDisk::new();
        run(&disk, &fill(Term::new(1), 1..=9));
        let (mut log, _) = open(&disk).unwrap();
        log.compact(Index::new(9));
        disk.fail(OperationKind::SyncDir, skip, Fault::Io);
        drop(try_sync(&mut log));
        drop(log);

        for cut in 0..10 {
            let disk = disk.fork();
            let (mut log, _) = open(&disk).unwrap();
            log.compact(Index::new(9));
            disk.cut_power_after(cut);
            drop(try_sync(&mut log));
            drop(log);

            for crashed in disk.all_crashes() {
                let (log, recovered) = open(&crashed).unwrap();
                assert_eq!(log.last(), entry(9).id());
                assert!(recovered.base.index <= Index::new(9));
            }
        }
    }
}

#[test]
fn a_failed_sync_of_a_compacted_log_is_not_forgotten_by_the_next_process() {
    let disk = MemDisk::new();
    run(&disk, &fill(Term::new(1), 1..=9));
    let (mut log, _) = open(&disk).unwrap();
    log.compact(Index::new(9));
    sync(&mut log);

    log.append(
        Some(vote_for(1).in_term(2)),
        [&entries(10..=11).term(2).seed(1).of_bytes(700), &entry(12).term(2).seed(1).of_bytes(700)],
    );
    disk.fail_next(OperationKind::SyncData, Fault::Io);
    try_sync(&mut log).unwrap_err();
    drop(log);

    let (log, _) = open(&disk).unwrap();
    assert_eq!(log.last(), entry(12).term(2).id(), "the page cache holds the write");

    let contents = Contents::of(&log);
    let (log, _) = open(&disk.crash_losing_unsynced()).unwrap();
    assert_eq!(Contents::of(&log), contents, "the recovered log was not durable");
}

#[test]
fn a_torn_reset_keeps_the_old_entries() {
    let disk = MemDisk::new();
    run(&disk, &fill(Term::new(2), 1..=3));
    let (mut log, _) = open(&disk).unwrap();
    let before = Contents::of(&log);

    // One job writes a vote, a reset and an entry. The power fails during its sync.
    log.append(Some(vote_for(1).in_term(2)), []);
    log.reset(entry(50).id());
    log.append(None, [&entry(51).term(2).seed(40).of_bytes(600)]);
    disk.fail_next(OperationKind::SyncData, Fault::Power);
    try_sync(&mut log).unwrap_err();
    drop(log);

    // A crash keeps either the old entries or the reset, but never a mix.
    let mut bases = Vec::new();
    for seed in 0..100 {
        let (log, recovered) = open(&disk.crash(&mut Choices::seeded(seed))).unwrap();
        if recovered.base == EntryId::ZERO {
            assert_eq!(Contents::of(&log).entries, before.entries);
        } else {
            assert_eq!(recovered.base, entry(50).id());
            assert_eq!(recovered.hard_state, vote_for(1).in_term(2), "earlier records survive");
        }
        bases.push(recovered.base.index.value());
        assert_memberships_match(&log, &recovered.memberships);
    }

    bases.sort_unstable();
    bases.dedup();
    assert_eq!(bases, [0, 50], "both outcomes must occur");
}

fn assert_memberships_match(log: &Log<MemDisk>, found: &[(Index, bytes::Bytes)]) {
    let mut memberships = Contents::of(log).entries;
    memberships.retain(|entry| entry.kind == EntryKind::Membership);

    let expected: Vec<_> = memberships.iter().map(|entry| entry.id.index).collect();
    let found: Vec<_> = found.iter().map(|(index, _)| *index).collect();
    assert_eq!(found, expected);
}
