//! The log's use of disk space: preallocation, the exact limits on a full disk, padding and zeros.

use quorate_log::{
    Block, Choices, Disk, DiskSpace, Fault, Log, MemDisk, Operation, OperationKind, Options,
    SyncFailure,
};

use crate::model::{Contents, IDENTITY, SMALL, block, open, sync};

/// The end of a new log, after the segment header and the `Opened` record.
const START: u64 = 192;
const MARKER: u64 = 64;

/// Returns a block of one entry whose record has `bytes` bytes.
fn record(index: u64, bytes: u64) -> Block {
    block(index, 1, 1, usize::try_from(bytes).unwrap() - 64 - 21, index)
}

fn create(options: Options) -> (Log<MemDisk>, MemDisk) {
    let disk = MemDisk::new();
    (Log::open(disk.clone(), IDENTITY, options).unwrap().0, disk)
}

fn of_kind(operations: &[Operation], kind: OperationKind) -> impl Iterator<Item = &Operation> {
    operations.iter().filter(move |operation| operation.kind == kind)
}

/// A segment grows by a whole step once half of the step is used. The next segment is created once
/// half of a step no longer fits. No other job preallocates, or syncs the directory.
#[test]
fn space_is_preallocated_in_steps() {
    let whole = SMALL.segment_bytes + MARKER;
    for (ahead_bytes, bytes) in [0, 1024, 8192]
        .into_iter()
        .flat_map(|ahead_bytes| (88..400).step_by(8).map(move |bytes| (ahead_bytes, bytes)))
    {
        let (mut log, disk) = create(Options { ahead_bytes, reserve_bytes: 0, ..SMALL });
        for index in 1..=4000 / bytes {
            let files = disk.files();
            let before = disk.operations().len();
            let length = |name: &str| files.iter().find(|file| file.0 == name).map(|file| file.1);
            log.append(None, [&record(index, bytes)]);
            assert!(sync(&mut log));
            let done = disk.operations().split_off(before);
            let marker = of_kind(&done, OperationKind::Write).last().unwrap();
            let reach = |ahead: u64| (marker.offset + ahead.max(MARKER)).min(whole);
            let mut expected = Vec::new();
            if length(&marker.name) < Some(reach(ahead_bytes / 2)) {
                expected.push(reach(ahead_bytes));
            }
            let has_spare = files.iter().any(|file| marker.name < file.0);
            if SMALL.segment_bytes < marker.offset + ahead_bytes / 2 && !has_spare {
                expected.push(ahead_bytes.min(whole));
            }
            let what = format!("steps of {ahead_bytes} B, records of {bytes} B: {done:?}");
            let lengths = of_kind(&done, OperationKind::Allocate).map(|done| done.length);
            assert_eq!(Vec::from_iter(lengths), expected, "{what}");
            let has = |kind| of_kind(&done, kind).next().is_some();
            assert_eq!(has(OperationKind::SyncDir), has(OperationKind::Create), "{what}");
        }
    }
}

#[test]
fn a_job_needs_space_only_for_its_records_and_its_marker() {
    let space = SMALL.ahead_bytes - MARKER;
    for bytes in [space, space + 8] {
        let (mut log, disk) = create(SMALL);
        disk.fail_always(OperationKind::Allocate, Fault::Full);
        log.append(None, [&record(1, bytes)]);
        assert_eq!(sync(&mut log), bytes == space);
    }
}

#[test]
fn entries_may_use_all_space_except_the_share_of_votes() {
    let (mut log, disk) = create(SMALL);
    disk.limit_space(Some(0));
    log.append(None, [&record(1, 768)]);
    assert!(sync(&mut log));
    let left = SMALL.ahead_bytes - MARKER - 768 - SMALL.reserve_bytes / 4;
    assert!(log.has_space_for([&record(2, left)]));
    assert!(!log.has_space_for([&record(2, left + 8)]));
    log.append(None, [&record(2, left)]);
    assert_eq!(log.disk_space(), DiskSpace::Full);
    assert!(log.begin_allocate().is_none(), "a write is pending");
}

/// The disk is full while the current segment grows, or while the next one is created or grows.
#[test]
fn a_record_that_starts_a_segment_also_consumes_the_rest_of_the_previous_one() {
    use OperationKind::{Allocate, Create};
    for (kind, skip) in [(Allocate, 0), (Create, 0), (Allocate, 1)] {
        let (mut log, disk) = create(Options { reserve_bytes: 0, ..SMALL });
        disk.fail(kind, skip, Fault::Full);
        let left = 448;
        log.append(None, [&record(1, SMALL.segment_bytes - START - left)]);
        assert!(sync(&mut log), "{kind:?} {skip}");
        assert!(log.has_space_for([&record(2, left)]), "{kind:?} {skip}");
        assert!(!log.has_space_for([&record(2, left + 8)]), "{kind:?} {skip}");
    }
}

#[test]
fn an_io_error_of_the_next_segment_stops_the_log() {
    let (mut log, disk) = create(SMALL);
    disk.fail(OperationKind::Create, 0, Fault::Io);
    log.append(None, [&record(1, 1600)]);
    assert!(!sync(&mut log) && log.is_stopped());
}

/// Each of the job's three segments is almost full, so a retry starts while a later one is a spare.
/// A copy-on-write file system may reject any write, even to preallocated space.
#[test]
fn a_full_disk_at_any_write_but_the_last_marker_repeats_the_job() {
    let start = || {
        let (mut log, disk) = create(SMALL);
        let before = disk.operations().len();
        log.append(None, &[record(1, 1600), record(2, 1600), record(3, 1600)]);
        (log, disk, before)
    };
    let (mut log, disk, before) = start();
    assert!(sync(&mut log));
    let held = Contents::of(&log, u64::MAX);
    let done = disk.operations().split_off(before);
    let writes = of_kind(&done, OperationKind::Write).count();
    for skip in 0..writes {
        let (mut log, disk, _) = start();
        disk.fail(OperationKind::Write, skip.try_into().unwrap(), Fault::Full);
        let result = log.begin_sync().unwrap().run();
        let is_repeated = result.is_err();
        if let Err(failure) = result {
            let SyncFailure::Full { job, .. } = failure else { panic!("{failure}") };
            log.finish_sync(job.run().unwrap());
        }
        let (log, _) = open(&disk.crash(&mut Choices::first())).unwrap();
        assert_eq!(Contents::of(&log, u64::MAX), held, "write {skip}");
        let lost = disk.crash(&mut Choices::first());
        lost.remove("log-0000000000000003.seg").unwrap();
        assert!(open(&lost).is_err(), "write {skip}: the loss of the last segment is not noticed");
        assert_eq!(is_repeated, skip + 1 < writes, "write {skip}");
    }
}

#[test]
fn only_a_job_of_more_than_a_page_is_padded_and_only_if_space_is_plentiful() {
    let roomy = Options { reserve_bytes: 8 * 4096, ..Options::default() };
    for (bytes, options, is_full, is_padded) in [
        (4104, roomy, false, true),
        (4096, roomy, false, false),
        (4104, roomy, true, false),
        (4104, Options { reserve_bytes: 8 * 4096 - 1, ..roomy }, false, false),
        (4104, Options { segment_bytes: 8184, ..roomy }, false, false),
    ] {
        let disk = MemDisk::new();
        if is_full {
            disk.fail(OperationKind::Allocate, 0, Fault::Full);
        }
        let (mut log, _) = Log::open(disk, IDENTITY, options).unwrap();
        log.append(None, [&record(1, bytes)]);
        let expected = if is_padded { 8192 - START } else { bytes };
        assert_eq!(log.begin_sync().unwrap().bytes(), expected, "{options:?}, full: {is_full}");
    }
}

#[test]
fn zeros_are_written_again_only_after_the_previous_ones_are_used() {
    const ZEROS: u64 = 256 << 10;
    let (mut log, disk) = create(Options::default());
    let mut write = |indexes: std::ops::RangeInclusive<u64>| {
        for index in indexes {
            log.append(None, [&record(index, 1024)]);
            assert!(sync(&mut log));
        }
        let done = disk.operations();
        of_kind(&done, OperationKind::Write).map(|write| write.offset + write.length).max()
    };
    assert_eq!(write(1..=256), Some(START + MARKER + ZEROS));
    assert_eq!(write(257..=257), Some(START + MARKER + ZEROS + 1024 + ZEROS));
}

#[test]
fn inconsistent_sizes_are_rejected() {
    for (segment_bytes, reserve_bytes, is_valid) in [
        (1024, 512, true),
        (1023, 512, false),
        (1024, 513, false),
        (1 << 30, 0, true),
        ((1 << 30) + 1, 0, false),
    ] {
        let options = Options { segment_bytes, reserve_bytes, ..SMALL };
        let opened = std::panic::catch_unwind(|| drop(create(options)));
        assert_eq!(opened.is_ok(), is_valid, "{options:?}");
    }
}
