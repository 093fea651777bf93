//! The log survives every outcome of a crash at every disk operation.
//!
//! The history of a log is a list of changes, one per record. After a crash, the log must reflect a
//! prefix that includes all changes reported as durable. It must also remain usable.

use quorate_log::{Choices, EntryKind, Fault, Log, MemDisk, OperationKind, Options, Recovered};
use quorate_raft::Index;

use crate::disk::MemDiskExt;
use crate::headers::HEADER_BYTES;
use crate::model::{
    Change, Contents, History, IDENTITY, SMALL, Step, append, entries, entry, new_log, open, run,
    sync, try_sync, vote_for, workload,
};

/// The number of random outcomes that are tried if a crash has too many to try all.
const SEEDS: u64 = 48;

#[test]
fn every_crash_point_recovers_to_a_prefix() {
    const OUTCOMES_MAX: u64 = 1024;

    let crashes = crash_everywhere(&workload(), OUTCOMES_MAX);

    assert!(crashes > 1500, "only {crashes} crashes were tested");
}

/// Crashes the workload at each disk operation and checks recovery. Tries all outcomes of a crash,
/// or a sample if there are more than `ways_max`. Returns the number of crashes.
pub fn crash_everywhere(steps: &[Step], ways_max: u64) -> u64 {
    let disk = MemDisk::new();
    let history = run(&disk, steps);
    assert!(history.acknowledged > 10, "the workload runs to its end");

    let operations = disk.operations().len();

    let mut crashes = 0;
    for cut in 0..=operations {
        let disk = MemDisk::new();
        disk.cut_power_after(u64::try_from(cut).unwrap());
        let history = run(&disk, steps);
        crashes += crash_in_many_ways(&disk, cut, ways_max, |crashed, seed| {
            check_recovery(crashed, &history, seed);
        });
    }

    crashes
}

#[test]
fn every_crash_point_of_a_recovery_recovers() {
    const SEEDS_PER_CRASH: u64 = 5;

    crash_recovery_everywhere(&workload(), SEEDS_PER_CRASH);
}

/// Works like [`crash_everywhere`] with sampled outcomes, and also crashes each recovery at each
/// operation.
pub fn crash_recovery_everywhere(steps: &[Step], seeds: u64) {
    let disk = MemDisk::new();
    run(&disk, steps);
    let operations = disk.operations().len();

    for cut in 0..=operations {
        let disk = MemDisk::new();
        disk.cut_power_after(u64::try_from(cut).unwrap());
        let history = run(&disk, steps);

        for seed in 0..seeds {
            let seed = seed + seeds * u64::try_from(cut).unwrap();

            for second_cut in 0.. {
                let crashed = disk.crash(&mut Choices::seeded(seed));
                crashed.cut_power_after(second_cut);
                let is_open = open(&crashed).is_ok();

                let again = crashed.crash(&mut Choices::seeded(seed ^ second_cut));
                check_recovery(&again, &history, seed);
                if is_open {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_dropped_tail_never_comes_back() {
    // One write holds two records, and only the second survives a crash. After recovery, new
    // records exactly fill the space of the lost first record. The old second record now directly
    // follows them, but must not become part of the log.
    let (mut log, disk) = new_log(SMALL);
    log.append(Some(vote_for(1).in_term(1)), &[]);
    sync(&mut log);
    log.append(None, &[entry(1).of_bytes(500), entry(2).of_bytes(500)]);
    disk.fail_next(OperationKind::SyncData, Fault::Power);
    try_sync(&mut log).expect_err("the power fails after the write");
    drop(log);

    let mut dropped = 0;
    for crashed in disk.all_crashes() {
        let (mut log, recovered) = open(&crashed).unwrap();
        if log.last().index != Index::ZERO {
            continue;
        }
        dropped += usize::from(!recovered.notes.is_empty());

        // The block is one header shorter than the lost one, because reopening wrote an `Opened`
        // record of that size.
        let replacement = entry(1).seed(3).of_bytes(500 - HEADER_BYTES);
        log.append(None, [&replacement]);
        sync(&mut log);
        drop(log);

        let (log, _) = open(&crashed.crash_losing_unsynced()).unwrap();
        let read = log.read(Index::new(1), Index::new(2), 0).unwrap();
        assert_eq!(log.last(), replacement.last(), "an entry of the dropped write came back");
        assert_eq!(read, [replacement], "an entry of the dropped write came back");
    }

    assert!(dropped > 1, "the write was torn in {dropped} ways");
}

#[test]
fn a_dropped_tail_never_comes_back_after_a_large_write() {
    // This repeats the previous test with a large first record. The second record then lies beyond
    // the range that the writer prefills with zeros.
    let options = Options { segment_bytes: 1 << 20, ..Options::default() };
    let open = |disk: &MemDisk| Log::open(disk.clone(), IDENTITY, options).unwrap();
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk);
    log.append(None, &[entry(1).of_bytes(300_000), entry(2).of_bytes(100)]);
    disk.fail_next(OperationKind::SyncData, Fault::Power);
    try_sync(&mut log).unwrap_err();
    drop(log);

    let mut dropped = 0;
    for seed in 0..15 {
        let crashed = disk.crash(&mut Choices::seeded(seed));
        let (mut log, recovered) = open(&crashed);
        assert_eq!(log.last().index, Index::ZERO, "some of 600 sectors are always lost");
        dropped += recovered.notes.len();

        // With the new `Opened` record, this block ends where the dropped second record begins.
        log.append(None, &[entry(1).seed(3).of_bytes(300_000 - HEADER_BYTES)]);
        sync(&mut log);
        drop(log);

        let (log, _) = open(&crashed.crash_losing_unsynced());
        assert_eq!(log.last().index, Index::new(1), "seed {seed}: an entry came back");
    }

    assert!(dropped > 5, "the write was torn in {dropped} ways");
}

#[test]
fn a_dropped_segment_never_comes_back() {
    // A write spans two segments, and a crash loses its first record but keeps the second segment.
    // New records then end exactly at the `previous_end` in that segment's header. The old segment
    // must not become part of the log.
    let (mut log, disk) = new_log(SMALL);
    log.append(None, &[entry(1).of_bytes(500), entry(2).of_bytes(1500)]);
    disk.fail_next(OperationKind::SyncData, Fault::Power);
    try_sync(&mut log).unwrap_err();
    drop(log);

    let mut dropped = 0;
    for seed in 0..200 {
        let crashed = disk.crash(&mut Choices::seeded(seed));
        let (mut log, _) = open(&crashed).unwrap();

        // Skip the outcomes in which the first record survived or the second segment did not.
        let second = crashed.content("log-0000000000000002.seg").unwrap_or_default();
        if log.last().index > Index::ZERO || second.iter().all(|&byte| byte == 0) {
            continue;
        }
        dropped += 1;

        log.append(None, &[entry(1).term(2).seed(3).of_bytes(500 - HEADER_BYTES)]);
        sync(&mut log);
        let last = log.last();
        drop(log);

        let (log, _) = open(&crashed.crash_losing_unsynced()).unwrap();
        assert_eq!(log.last(), last, "seed {seed}: an entry came back");
    }

    assert!(dropped > 10, "the segment was dropped in {dropped} ways");
}

#[test]
fn a_failed_sync_is_not_forgotten_by_the_next_process() {
    // After a failed sync, the kernel marks the pages as clean but keeps them cached. The next
    // process reads them and must not assume that they are durable.
    let (mut log, disk) = new_log(SMALL);
    log.append(Some(vote_for(1).in_term(1)), &[entries(1..=2).of_bytes(300)]);
    disk.fail_next(OperationKind::SyncData, Fault::Io);
    try_sync(&mut log).unwrap_err();
    assert!(log.is_stopped());
    drop(log);

    let (log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.hard_state, vote_for(1).in_term(1), "the page cache holds the write");

    let contents = Contents::of(&log);
    let (log, _) = open(&disk.crash_losing_unsynced()).unwrap();
    assert_eq!(Contents::of(&log), contents, "the recovered log was not durable");
}

/// Calls `check` with many possible outcomes of a crash.
fn crash_in_many_ways(
    disk: &MemDisk,
    cut: usize,
    ways_max: u64,
    mut check: impl FnMut(&MemDisk, u64),
) -> u64 {
    let base = u64::try_from(cut).unwrap() * 1000;
    if disk.crash_ways() <= ways_max {
        let crashes = disk.all_crashes();

        for (seed, crashed) in (base..).zip(&crashes) {
            check(crashed, seed);
        }

        return crashes.len().try_into().unwrap();
    }

    check(&disk.crash_losing_unsynced(), base);
    check(&disk.crash_keeping_unsynced(), base);

    for seed in 0..SEEDS {
        check(&disk.crash(&mut Choices::seeded(base + seed)), base + seed);
    }

    SEEDS + 2
}

/// Checks the recovered log, appends to it, crashes it again and checks the result.
fn check_recovery(crashed: &MemDisk, history: &History, seed: u64) {
    let (mut log, recovered) = open(crashed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    let contents = Contents::read_in_pieces(&log, 700);

    // The log must equal the acknowledged changes, followed by some prefix of the others.
    let mut model = Contents::after(&history.changes[..history.acknowledged]);
    let mut rest = history.changes[history.acknowledged..].iter();
    assert!(contents.base.index <= history.covered, "seed {seed}: entries are in no snapshot");

    while model.compacted_to(contents.base).as_ref() != Some(&contents) {
        let Some(change) = rest.next() else {
            panic!("seed {seed}: no prefix with all acknowledged changes, but {contents:?}");
        };
        model.apply(change);
    }

    model = contents.clone();
    assert_eq!(recovered.hard_state, contents.hard_state);

    check_recovered(&recovered, &contents);

    // Everything in a newly opened log is durable.
    let (again, _) = open(&crashed.crash_losing_unsynced()).unwrap();
    assert_eq!(Contents::of(&again), contents, "seed {seed}: not durable after opening");

    // The log accepts appends and survives another torn write.
    let next = log.last().index.value() + 1;
    let term = contents.hard_state.term.value().max(log.last().term.value()) + 1;
    let mut changes = vec![
        Change::State(vote_for(2).in_term(term)),
        Change::Entries(entries(next..=next + 1).term(term).seed(77).of_bytes(90)),
    ];
    append(&mut log, &changes);
    sync(&mut log);

    for change in &changes {
        model.apply(change);
    }

    assert_eq!(
        Contents::read_in_pieces(&log, 64),
        model,
        "seed {seed}: wrong after further appends"
    );

    changes = vec![Change::Entries(entry(next + 1).term(term).seed(78).of_bytes(700))];
    append(&mut log, &changes);
    crashed.fail_next(OperationKind::SyncData, Fault::Power);
    try_sync(&mut log).unwrap_err();
    let (log, _) = open(&crashed.crash(&mut Choices::seeded(seed))).unwrap();
    let contents = Contents::of(&log);
    if contents != model {
        model.apply(&changes[0]);
        assert_eq!(contents, model, "seed {seed}: wrong after a second crash");
    }
}

/// Checks the runs and the memberships that recovery hands to the core.
fn check_recovered(recovered: &Recovered, contents: &Contents) {
    assert_eq!(recovered.base, contents.base);

    let mut terms = Vec::new();
    for run in &recovered.runs {
        assert!(run.count > 0, "a run is never empty");

        terms.extend((0..run.count).map(|_| run.term));
    }

    let expected: Vec<_> = contents.entries.iter().map(|entry| entry.id.term).collect();
    assert_eq!(terms, expected);

    let memberships = contents.entries.iter().filter(|entry| entry.kind == EntryKind::Membership);
    let expected: Vec<_> = memberships.map(|entry| (entry.id.index, entry.body.clone())).collect();
    let found: Vec<_> =
        recovered.memberships.iter().map(|(index, body)| (*index, body.to_vec())).collect();
    assert_eq!(found, expected);
}
