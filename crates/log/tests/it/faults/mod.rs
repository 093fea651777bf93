//! Full disks, failed writes and failed syncs, and the recovery from torn or damaged writes.

mod recovery;
mod space;

use std::io;

use quorate_log::{
    Choices, CloseError, Disk, DiskSpace, Fault, Log, MemDisk, OpenError, OperationKind, Options,
    ReadError, SyncFailure, SyncJob,
};
use quorate_raft::{EntryId, Index};

use crate::model::{Contents, IDENTITY, SMALL, block, open, state, sync};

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
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    assert_eq!(log.disk_space(), DiskSpace::Enough);
    // This limit is chosen so that the loop ends with slightly less free space than the reserve.
    disk.limit_space(Some(2800));
    let mut index = 1;
    while log.disk_space() == DiskSpace::Enough {
        log.append(None, &[block(index, 1, 1, 100, index)]);
        assert!(sync(&mut log), "accepted proposals are written");
        index += 1;
        assert!(index < 100, "it never became full");
    }
    assert!(index > 10);
    // The reserve still has space for a vote.
    log.append(Some(state(2, 3)), &[]);
    assert!(sync(&mut log), "there is a reserve");
    assert_eq!(log.disk_space(), DiskSpace::Full);
    // Reading and reopening still work.
    let held = Contents::of(&log, u64::MAX);
    drop(log);
    let (mut log, recovered) = open(&disk).unwrap();
    assert_eq!(recovered.hard_state, state(2, 3));
    assert_eq!(Contents::of(&log, u64::MAX), held);
    assert_eq!(log.disk_space(), DiskSpace::Full);
    // Retrying the preallocation has no effect until space is freed.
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

#[test]
fn entries_leave_space_for_a_vote_on_a_full_disk() {
    for space in (0..6000).step_by(97) {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.limit_space(Some(space));
        for index in 1.. {
            let next = block(index, 1, 1, 20, index);
            if !log.has_space_for([&next]) {
                break;
            }
            log.append(None, [&next]);
            assert!(sync(&mut log), "{space} B of space: entry {index}");
        }
        assert_eq!(log.disk_space(), DiskSpace::Full, "{space} B of space");
        // A quarter of the reserve is kept for votes. Here that is 64 bytes, exactly the size of
        // this record.
        log.append(Some(state(2, 2)), &[]);
        assert!(sync(&mut log), "{space} B of space: a vote");
    }
}

/// The space for the marker after a segment's last record is always preallocated.
#[test]
fn accepted_entries_fit_regardless_of_segment_boundaries() {
    for first in (4..200).step_by(4) {
        for space in (1000..4000).step_by(333) {
            let disk = MemDisk::new();
            let (mut log, _) = open(&disk).unwrap();
            log.append(None, &[block(1, 1, 1, first, 1)]);
            assert!(sync(&mut log), "there is space");
            disk.limit_space(Some(space));
            let mut index = 2;
            while log.disk_space() == DiskSpace::Enough {
                log.append(None, &[block(index, 1, 1, 20, index)]);
                assert!(sync(&mut log), "{first} B first, {space} B of space: entry {index}");
                index += 1;
            }
        }
    }
}

/// Pending appends reduce the available space.
#[test]
fn pending_appends_consume_disk_space() {
    let mut counted = 0;
    for synced in 0.. {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.limit_space(Some(0));
        for index in 1..=synced {
            log.append(None, &[block(index, 1, 1, 20, index)]);
            assert!(sync(&mut log), "accepted proposals are written");
        }
        if log.disk_space() == DiskSpace::Full {
            break;
        }
        let first = synced + 1;
        let mut index = first;
        while log.disk_space() == DiskSpace::Enough && index < first + 30 {
            log.append(None, &[block(index, 1, 1, 20, index)]);
            index += 1;
        }
        if log.disk_space() == DiskSpace::Full {
            counted += 1;
            assert!(sync(&mut log), "nothing was accepted after the reserve was reached");
            assert_eq!(log.disk_space(), DiskSpace::Full);
        }
    }
    assert!(counted > 1, "it was full {counted} times before anything was written");
}

#[test]
fn a_job_that_finds_the_disk_full_runs_again() {
    for space in (0..6000).step_by(97) {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        disk.limit_space(Some(space));
        // The job spans three segments.
        log.append(Some(state(1, 1)), &[block(1, 1, 2, 900, 1), block(3, 1, 1, 1500, 2)]);
        log.append(None, &[block(4, 1, 2, 700, 3)]);
        let job = log.begin_sync().unwrap();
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
        log.append(Some(state(2, 0)), &[block(4, 2, 1, 30, 4)]);
        assert!(log.begin_sync().is_none());
        let job = expect_full(job);
        // A crash may now lose any of these entries, since none was acknowledged.
        let crashed = disk.crash(&mut Choices::seeded(space));
        let (early, _) = open(&crashed).unwrap();
        assert!(early.last().index <= Index::new(5));
        assert_eq!(log.durable(), durable);
        disk.limit_space(None);
        log.finish_sync(job.run().unwrap());
        assert!(log.durable() > durable);
        assert_eq!(log.disk_space(), DiskSpace::Enough);
        assert!(sync(&mut log));
        let held = Contents::of(&log, u64::MAX);
        let (log, _) = open(&disk.crash(&mut Choices::first())).unwrap();
        assert_eq!(Contents::of(&log, u64::MAX), held);
    }
}

#[test]
fn a_quota_is_a_full_disk_too() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, &[block(1, 1, 1, 8, 1)]);
    disk.fail(OperationKind::Write, 0, Fault::Quota);
    let job = log.begin_sync().unwrap();
    let job = expect_full(job);
    log.finish_sync(job.run().unwrap());
    assert_eq!(log.durable(), log.appended());
}

#[test]
fn every_io_error_of_a_job_stops_the_log() {
    use OperationKind::{Allocate, Create, SyncData, SyncDir, Write};
    for kind in [Write, SyncData, Allocate, Create, SyncDir] {
        for skip in 0.. {
            let disk = MemDisk::new();
            let (mut log, _) = open(&disk).unwrap();
            disk.fail(kind, skip, Fault::Io);
            log.append(Some(state(1, 1)), &[block(1, 1, 2, 900, 1), block(3, 1, 1, 900, 2)]);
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
            log.append(None, &[block(1, 2, 1, 8, 3)]);
            assert!(log.begin_sync().is_none());
            assert!(log.begin_allocate().is_none());
            let read = log.read(Index::new(1), Index::new(2), 0);
            assert!(matches!(read, Err(ReadError::Stopped)));
            assert!(matches!(log.close(), Err(CloseError::Stopped)));
        }
    }
}

#[test]
fn a_sync_that_reports_a_full_disk_is_not_retried() {
    // Some file systems report a full disk only at the sync. Durability is then unknown.
    for kind in [OperationKind::SyncData, OperationKind::SyncDir] {
        let disk = MemDisk::new();
        let (mut log, _) = open(&disk).unwrap();
        log.append(None, &[block(1, 1, 3, 900, 1), block(4, 1, 1, 900, 1)]);
        disk.fail(kind, 0, Fault::Full);
        let failure = log.begin_sync().unwrap().run().unwrap_err();
        assert!(matches!(failure, SyncFailure::Failed { .. }), "{failure}");
    }
}

#[test]
fn a_failed_read_is_reported_and_can_be_retried() {
    let (mut log, disk) = {
        let disk = MemDisk::new();
        let options = Options { cache_bytes: 0, ..SMALL };
        (Log::open(disk.clone(), IDENTITY, options).unwrap().0, disk)
    };
    log.append(None, &[block(1, 1, 1, 8, 1)]);
    assert!(sync(&mut log));
    disk.fail(OperationKind::Read, 0, Fault::Io);
    let read = |log: &Log<MemDisk>| log.read(Index::new(1), Index::new(2), 0);
    let error = read(&log).unwrap_err();
    assert!(matches!(error, ReadError::Io { .. }), "{error}");
    assert_eq!(read(&log).unwrap()[0], block(1, 1, 1, 8, 1));
}

#[test]
fn creation_on_a_failing_disk_can_be_tried_again() {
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
fn closing_waits_for_its_job() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, &[block(1, 1, 1, 8, 1)]);
    let job = log.begin_sync();
    assert!(matches!(log.close(), Err(CloseError::JobInProgress)));
    // The directory stays locked while the job can still write.
    let error = open(&disk).unwrap_err();
    assert!(matches!(error, OpenError::Locked { .. }), "{error}");
    drop(job);
    let (mut log, _) = open(&disk).unwrap();
    disk.fail(OperationKind::SyncData, 0, Fault::Io);
    log.append(None, &[block(1, 1, 1, 8, 1)]);
    assert!(matches!(log.close(), Err(CloseError::Io { .. })));
    assert_eq!(disk.lock().map(drop).map_err(|error: io::Error| error.kind()), Ok(()));
}

/// One failed preallocation limits the space, although the next segment is available.
#[test]
fn an_append_in_a_new_segment_consumes_the_space_that_was_predicted() {
    let disk = MemDisk::new();
    let (mut log, _) = open(&disk).unwrap();
    disk.fail(OperationKind::Allocate, 0, Fault::Full);
    log.append(None, &[block(1, 1, 1, 1400, 1)]);
    assert!(sync(&mut log));
    let blocks: Vec<_> = (2..30).map(|index| block(index, 1, 1, 20, index)).collect();
    let predicted =
        (1..blocks.len()).take_while(|count| log.has_space_for(&blocks[..*count])).count();
    assert!((5..20).contains(&predicted), "{predicted} entries must cross the end of the segment");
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
        let mut write = |indexes: std::ops::Range<u64>| {
            for index in indexes {
                log.append(None, &[block(index, 1, 1, length, index)]);
                assert!(sync(&mut log));
            }
            disk.operations().iter().filter(|done| done.kind == OperationKind::Write).count()
        };
        let before = write(1..50);
        let after = write(50..350);
        // Each sync writes a record and a marker. The zeros are written once, page by page.
        let pages = after - before - 2 * 300;
        assert_eq!(0 < pages, has_zeros, "records of {length} B");
        assert!(pages < 300, "{pages} pages of zeros");
    }
}
