//! Full disks, failed writes and failed syncs, and the recovery from torn or damaged writes.

mod recovery;
mod space;

use std::ops::Range;

use quorate_log::{
    Choices, CloseError, Disk, DiskSpace, Fault, Log, MemDisk, OpenError, OperationKind, Options,
    ReadError, SyncFailure, SyncJob,
};
use quorate_raft::{EntryId, Index};

use crate::disk::MemDiskExt;
use crate::model::{
    Contents, IDENTITY, SMALL, entries, entry, new_log, open, sync, term_without_vote, try_sync,
    uncached_log, vote_for,
};

/// Runs a job that must find the disk full.
fn expect_full(job: SyncJob<MemDisk>) -> SyncJob<MemDisk> {
    match job.run() {
        Err(SyncFailure::Full { job, file, error: _ }) => {
            assert!(file.starts_with("memory/log-"), "{file}");
            *job
        }
        Err(failure @ SyncFailure::Failed { .. }) => panic!("{failure}"),
        Ok(_) => panic!("the disk is not full"),
    }
}

#[test]
fn a_full_disk_is_noticed_before_it_is_used_up() {
    let (log, _) = log_on_full_disk();

    assert_eq!(log.disk_space(), DiskSpace::Full);
    assert_eq!(log.hard_state(), vote_for(3).in_term(2));
    assert!(log.last().index >= Index::new(10), "the log gave up too early");
}

#[test]
fn a_log_on_a_full_disk_can_be_read_and_reopened() {
    let (log, disk) = log_on_full_disk();
    let contents = Contents::of(&log);
    drop(log);

    let (log, recovered) = open(&disk).unwrap();

    assert_eq!(recovered.hard_state, vote_for(3).in_term(2));
    assert_eq!(Contents::of(&log), contents);
    assert_eq!(log.disk_space(), DiskSpace::Full);
}

#[test]
fn a_retry_of_the_preallocation_succeeds_once_space_is_freed() {
    let (log, disk) = log_on_full_disk();
    drop(log);
    let (mut log, _) = open(&disk).unwrap();

    let job = log.begin_allocate().unwrap();
    assert!(log.begin_allocate().is_none(), "a job is in progress");

    log.finish_sync(job.run().unwrap());
    assert_eq!(log.disk_space(), DiskSpace::Full);

    disk.limit_space(None);
    let job = log.begin_allocate().unwrap();
    log.finish_sync(job.run().unwrap());
    assert_eq!(log.disk_space(), DiskSpace::Enough);
    assert!(log.begin_allocate().is_none());
}

/// Appends entries until the log reports a full disk, and then a vote. Every write must succeed.
fn log_on_full_disk() -> (Log<MemDisk>, MemDisk) {
    // With this limit, the loop ends with slightly less free space than the reserve.
    const FREE_BYTES: u64 = 2800;
    let (mut log, disk) = new_log(SMALL);
    assert_eq!(log.disk_space(), DiskSpace::Enough);

    disk.limit_space(Some(FREE_BYTES));
    let mut index = 1;
    while log.disk_space() == DiskSpace::Enough {
        log.append(None, &[entry(index).of_bytes(100)]);
        try_sync(&mut log).expect("accepted proposals are written");
        index += 1;
        assert!(index < 100, "the disk never became full");
    }

    log.append(Some(vote_for(3).in_term(2)), &[]);
    try_sync(&mut log).expect("the reserve has space for a vote");
    (log, disk)
}

#[test]
fn entries_leave_space_for_a_vote_on_a_full_disk() {
    for space in (0..6000).step_by(97) {
        let (mut log, disk) = new_log(SMALL);
        disk.limit_space(Some(space));

        for index in 1.. {
            let next = entry(index).of_bytes(20);
            if !log.has_space_for([&next]) {
                break;
            }
            log.append(None, [&next]);
            let synced = try_sync(&mut log);
            assert!(synced.is_ok(), "{space} B of space: entry {index}");
        }

        assert_eq!(log.disk_space(), DiskSpace::Full, "{space} B of space");

        // A quarter of the reserve is kept for votes. Here that is 64 bytes, exactly the size of
        // this record.
        log.append(Some(vote_for(2).in_term(2)), &[]);
        let synced = try_sync(&mut log);
        assert!(synced.is_ok(), "{space} B of space: a vote");
    }
}

/// The space for the marker after a segment's last record is always preallocated.
#[test]
fn accepted_entries_fit_regardless_of_segment_boundaries() {
    // The size of the first entry shifts all later records relative to the segment's end.
    for first in (4..200).step_by(4) {
        for space in (1000..4000).step_by(333) {
            let (mut log, disk) = new_log(SMALL);
            log.append(None, &[entry(1).of_bytes(first)]);
            try_sync(&mut log).expect("there is space");
            disk.limit_space(Some(space));

            // Each entry that the log accepts must then be written.
            let mut index = 2;
            while log.disk_space() == DiskSpace::Enough {
                log.append(None, &[entry(index).of_bytes(20)]);
                let synced = try_sync(&mut log);
                assert!(synced.is_ok(), "{first} B first, {space} B of space: entry {index}");
                index += 1;
            }
        }
    }
}

#[test]
fn pending_appends_consume_disk_space() {
    let mut full_before_sync = 0;
    for synced in 0.. {
        let (mut log, disk) = new_log(SMALL);
        disk.limit_space(Some(0));

        for index in 1..=synced {
            log.append(None, &[entry(index).of_bytes(20)]);
            try_sync(&mut log).expect("accepted proposals are written");
        }

        if log.disk_space() == DiskSpace::Full {
            break;
        }

        // Append up to 30 entries without a sync. They alone must make the log report a full disk,
        // early enough that all of them can still be written.
        let first = synced + 1;
        let mut index = first;
        while log.disk_space() == DiskSpace::Enough && index < first + 30 {
            log.append(None, &[entry(index).of_bytes(20)]);
            index += 1;
        }

        if log.disk_space() == DiskSpace::Full {
            full_before_sync += 1;
            try_sync(&mut log).expect("nothing was accepted after the reserve was reached");
            assert_eq!(log.disk_space(), DiskSpace::Full);
        }
    }

    assert!(
        full_before_sync > 1,
        "it was full {full_before_sync} times before anything was written"
    );
}

#[test]
fn a_job_that_finds_the_disk_full_runs_again() {
    for space in (0..6000).step_by(97) {
        let (mut log, disk) = new_log(SMALL);
        disk.limit_space(Some(space));

        // The job spans three segments.
        log.append(
            Some(vote_for(1).in_term(1)),
            &[entries(1..=2).of_bytes(900), entry(3).seed(2).of_bytes(1500)],
        );
        log.append(None, &[entries(4..=5).seed(3).of_bytes(700)]);
        let job = log.begin_sync().unwrap();

        // Skip the limits under which the job succeeds at once.
        let job = match job.run() {
            Ok(synced) => {
                log.finish_sync(synced);
                continue;
            }
            Err(SyncFailure::Full { job, .. }) => *job,
            Err(failure @ SyncFailure::Failed { .. }) => panic!("{failure}"),
        };
        assert_eq!(log.disk_space(), DiskSpace::Full);

        let durable = log.durable();

        // Later appends wait for the next job, and may replace entries of the current one.
        log.append(Some(term_without_vote(2)), &[entry(4).term(2).of_bytes(30)]);
        assert!(log.begin_sync().is_none());

        let job = expect_full(job);

        // A crash may now lose any of these entries, since none was acknowledged.
        let crashed = disk.crash(&mut Choices::seeded(space));
        let (early, _) = open(&crashed).unwrap();
        assert!(early.last().index <= Index::new(5));
        assert_eq!(log.durable(), durable);

        // Once there is space, the same job succeeds, and the later appends follow it.
        disk.limit_space(None);
        log.finish_sync(job.run().unwrap());
        assert!(log.durable() > durable);
        assert_eq!(log.disk_space(), DiskSpace::Enough);

        sync(&mut log);
        let contents = Contents::of(&log);
        let (log, _) = open(&disk.crash_losing_unsynced()).unwrap();
        assert_eq!(Contents::of(&log), contents);
    }
}

#[test]
fn a_quota_is_a_full_disk_too() {
    let (mut log, disk) = new_log(SMALL);
    log.append(None, &[entry(1).of_bytes(8)]);

    disk.fail_next(OperationKind::Write, Fault::Quota);
    let job = expect_full(log.begin_sync().unwrap());

    // Only a job that has found the disk full can be retried.
    log.finish_sync(job.run().unwrap());
    assert_eq!(log.durable(), log.appended());
}

#[test]
fn every_io_error_of_a_job_stops_the_log() {
    use OperationKind::{Allocate, Create, SyncData, SyncDir, Write};
    for kind in [Write, SyncData, Allocate, Create, SyncDir] {
        // Fail each operation of this kind in turn, until the job has no further one.
        for skip in 0.. {
            let (mut log, disk) = new_log(SMALL);
            disk.fail(kind, skip, Fault::Io);
            log.append(
                Some(vote_for(1).in_term(1)),
                &[entries(1..=2).of_bytes(900), entry(3).seed(2).of_bytes(900)],
            );

            let job = log.begin_sync().unwrap();
            let failure = match job.run() {
                Ok(synced) => {
                    log.finish_sync(synced);
                    assert!(skip > 0, "a job needs {kind:?}");
                    break;
                }
                Err(failure) => failure,
            };

            assert!(matches!(failure, SyncFailure::Failed { .. }), "{kind:?} {skip}");
            assert!(log.is_stopped());

            // The disk works again, but the log stays stopped.
            log.append(None, &[entry(1).term(2).seed(3).of_bytes(8)]);
            assert!(log.begin_sync().is_none());
            assert!(log.begin_allocate().is_none());

            let read = log.read(Index::new(1), Index::new(2), 0);
            assert!(matches!(read, Err(ReadError::Stopped)));

            let closed = log.close();
            assert!(matches!(closed, Err(CloseError::Stopped)));
        }
    }
}

#[test]
fn a_sync_that_reports_a_full_disk_is_not_retried() {
    // Some file systems report a full disk only at the sync. Durability is then unknown.
    for kind in [OperationKind::SyncData, OperationKind::SyncDir] {
        let (mut log, disk) = new_log(SMALL);
        log.append(None, &[entries(1..=3).of_bytes(900), entry(4).seed(1).of_bytes(900)]);

        disk.fail_next(kind, Fault::Full);
        let failure = log.begin_sync().unwrap().run().unwrap_err();

        assert!(matches!(failure, SyncFailure::Failed { .. }), "{failure}");
    }
}

#[test]
fn a_failed_read_is_reported_and_can_be_retried() {
    let (mut log, disk) = uncached_log();
    let block = entry(1).of_bytes(8);
    log.append(None, [&block]);
    sync(&mut log);
    let read = || log.read(Index::new(1), Index::new(2), 0);

    disk.fail_next(OperationKind::Read, Fault::Io);
    let error = read().unwrap_err();
    assert!(matches!(error, ReadError::Io { .. }), "{error}");

    let retried = read().unwrap();
    assert_eq!(retried, [block]);
}

#[test]
fn creation_on_a_failing_disk_can_be_tried_again() {
    // Record the operations of a successful creation, and then fail each one in turn.
    let whole = MemDisk::new();
    drop(open(&whole).unwrap());

    for (at, operation) in whole.operations().iter().enumerate() {
        for fault in [Fault::Io, Fault::Full] {
            let earlier = &whole.operations()[..at];
            let skip = earlier.iter().filter(|before| before.kind == operation.kind).count();
            let disk = MemDisk::new();
            disk.fail(operation.kind, u64::try_from(skip).unwrap(), fault);

            match open(&disk) {
                // Creation may succeed if only an optional step ran out of space.
                Ok(_) => assert_eq!(fault, Fault::Full, "{operation:?}"),
                Err(OpenError::Io { .. } | OpenError::Full { .. }) => {}
                Err(error) => panic!("{operation:?}: {error}"),
            }

            let (log, _) = open(&disk).unwrap();
            assert_eq!(log.last(), EntryId::ZERO);
        }
    }
}

#[test]
fn a_log_cannot_be_closed_while_a_job_is_in_progress() {
    let (mut log, disk) = new_log(SMALL);
    log.append(None, &[entry(1).of_bytes(8)]);
    let job = log.begin_sync();

    let closed = log.close();
    assert!(matches!(closed, Err(CloseError::JobInProgress)));

    // The directory stays locked while the job can still write.
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");

    drop(job);
    open(&disk).expect("the job has released the lock");
}

#[test]
fn a_failed_close_releases_the_lock() {
    let (mut log, disk) = new_log(SMALL);
    log.append(None, &[entry(1).of_bytes(8)]);

    disk.fail_next(OperationKind::SyncData, Fault::Io);
    let closed = log.close();

    assert!(matches!(closed, Err(CloseError::Io { .. })));

    disk.lock().expect("the lock is free");
}

/// After a failed preallocation, the log limits its appends to the space that it already owns. Here
/// that space includes the next segment.
#[test]
fn an_append_in_a_new_segment_consumes_the_space_that_was_predicted() {
    let (mut log, disk) = new_log(SMALL);
    disk.fail_next(OperationKind::Allocate, Fault::Full);
    log.append(None, &[entry(1).of_bytes(1400)]);
    sync(&mut log);

    // Ask how many of these blocks fit, without appending any.
    let blocks: Vec<_> = (2..30).map(|index| entry(index).of_bytes(20)).collect();
    let predicted =
        (1..blocks.len()).take_while(|count| log.has_space_for(&blocks[..*count])).count();
    assert!((5..20).contains(&predicted), "{predicted} entries must cross the end of the segment");

    // Appending them one by one must reach the limit at the same block.
    for (position, block) in blocks[..=predicted].iter().enumerate() {
        assert_eq!(log.has_space_for([block]), position < predicted, "entry {}", block.first());

        log.append(None, [block]);
    }
}

/// Zeros make the syncs of small records cheaper, but would double the cost of large records.
#[test]
fn only_small_records_are_followed_by_zeros() {
    for (length, has_zeros) in [(1 << 10, true), (8 << 10, false)] {
        let disk = MemDisk::new();
        let (mut log, _) = Log::open(disk.clone(), IDENTITY, Options::default()).unwrap();
        let mut write = |indexes: Range<u64>| {
            for index in indexes {
                log.append(None, &[entry(index).of_bytes(length)]);
                sync(&mut log);
            }

            disk.operations().iter().filter(|done| done.kind == OperationKind::Write).count()
        };

        // Count only the last 300 syncs. The first 49 let the writer learn the size of a record.
        let measured_syncs = 300;
        let before = write(1..50);
        let after = write(50..350);

        // Each sync writes a record and a marker. The zeros are written once, page by page.
        let pages = after - before - 2 * measured_syncs;

        assert_eq!(0 < pages, has_zeros, "records of {length} B");
        assert!(pages < measured_syncs, "{pages} pages of zeros");
    }
}
