//! The log's use of disk space: preallocation, the exact limits on a full disk, padding and zeros.

use std::ops::RangeInclusive;

use quorate_log::{
    Block, Disk, DiskSpace, Fault, Log, MemDisk, Operation, OperationKind, Options, SyncFailure,
};

use crate::disk::MemDiskExt;
use crate::headers::{ENTRY_FRAME_BYTES, HEADER_BYTES};
use crate::model::{Contents, IDENTITY, SMALL, entry, new_log, open, sync, try_sync};

/// The end of a new log, after the segment header and the `Opened` record.
const START: u64 = 192;

/// The size of the marker that follows the last record.
const MARKER: u64 = 64;

const PAGE: u64 = 4096;

/// Records are padded to a multiple of this size, so it is the smallest step beyond a limit.
const ALIGNMENT: u64 = 8;

/// Returns a block of one entry whose record has `bytes` bytes.
fn sized_record(index: u64, bytes: u64) -> Block {
    entry(index).of_bytes(usize::try_from(bytes).unwrap() - HEADER_BYTES - ENTRY_FRAME_BYTES)
}

fn of_kind(operations: &[Operation], kind: OperationKind) -> impl Iterator<Item = &Operation> {
    operations.iter().filter(move |operation| operation.kind == kind)
}

/// A segment grows by a whole step once half of the step is used. The next segment is created once
/// half of a step no longer fits. No other job preallocates, or syncs the directory.
#[test]
fn space_is_preallocated_in_steps() {
    for ahead_bytes in [0, 1024, 8192] {
        for record_bytes in (88..400).step_by(8) {
            let (mut log, disk) = new_log(Options { ahead_bytes, reserve_bytes: 0, ..SMALL });

            for index in 1..=4000 / record_bytes {
                let files = disk.files();
                let before = disk.operations().len();

                log.append(None, [&sized_record(index, record_bytes)]);
                sync(&mut log);

                let done = disk.operations().split_off(before);
                let case =
                    format!("steps of {ahead_bytes} B, records of {record_bytes} B: {done:?}");
                let marker = of_kind(&done, OperationKind::Write).last().unwrap();
                let allocations =
                    of_kind(&done, OperationKind::Allocate).map(|allocation| allocation.length);
                assert_eq!(
                    Vec::from_iter(allocations),
                    expected_allocations(&files, marker, ahead_bytes),
                    "{case}"
                );

                let has = |kind| of_kind(&done, kind).next().is_some();
                assert_eq!(has(OperationKind::SyncDir), has(OperationKind::Create), "{case}");
            }
        }
    }
}

/// Returns the lengths to which a job must extend files. `files` has the names and lengths before
/// the job, and `marker` is the job's last write.
fn expected_allocations(files: &[(String, u64)], marker: &Operation, ahead_bytes: u64) -> Vec<u64> {
    let length_max = SMALL.segment_bytes + MARKER;
    let length_with = |ahead: u64| (marker.offset + ahead.max(MARKER)).min(length_max);
    let mut expected = Vec::new();

    let current = files.iter().find(|(name, _)| *name == marker.name);
    if current.is_none_or(|(_, length)| *length < length_with(ahead_bytes / 2)) {
        expected.push(length_with(ahead_bytes));
    }

    let has_next_segment = files.iter().any(|(name, _)| marker.name < *name);
    if SMALL.segment_bytes < marker.offset + ahead_bytes / 2 && !has_next_segment {
        expected.push(ahead_bytes.min(length_max));
    }
    expected
}

#[test]
fn a_job_needs_space_only_for_its_records_and_its_marker() {
    // A new log has preallocated one step, and cannot get more.
    let space = SMALL.ahead_bytes - MARKER;

    for bytes in [space, space + ALIGNMENT] {
        let (mut log, disk) = new_log(SMALL);
        disk.fail_always(OperationKind::Allocate, Fault::Full);

        log.append(None, [&sized_record(1, bytes)]);
        let result = try_sync(&mut log);

        assert_eq!(result.is_ok(), bytes == space);
    }
}

#[test]
fn entries_may_use_all_space_except_the_share_of_votes() {
    let (mut log, disk) = new_log(SMALL);
    disk.limit_space(Some(0));
    let used = 768;
    log.append(None, [&sized_record(1, used)]);
    sync(&mut log);

    // A quarter of the reserve is kept for votes.
    let left = SMALL.ahead_bytes - MARKER - used - SMALL.reserve_bytes / 4;
    assert!(log.has_space_for([&sized_record(2, left)]));
    assert!(!log.has_space_for([&sized_record(2, left + ALIGNMENT)]));

    log.append(None, [&sized_record(2, left)]);
    assert_eq!(log.disk_space(), DiskSpace::Full);
    assert!(log.begin_allocate().is_none(), "a write is pending");
}

/// A record that does not fit into the current segment needs the next one, which a full disk
/// denies. The cases fail the growth of the current segment, and the creation and the growth of the
/// next one.
#[test]
fn a_record_that_starts_a_segment_also_consumes_the_rest_of_the_previous_one() {
    use OperationKind::{Allocate, Create};
    for (kind, skip) in [(Allocate, 0), (Create, 0), (Allocate, 1)] {
        let (mut log, disk) = new_log(Options { reserve_bytes: 0, ..SMALL });
        disk.fail(kind, skip, Fault::Full);

        let left = 448;
        log.append(None, [&sized_record(1, SMALL.segment_bytes - START - left)]);
        let synced = try_sync(&mut log);
        assert!(synced.is_ok(), "{kind:?} {skip}");

        assert!(log.has_space_for([&sized_record(2, left)]), "{kind:?} {skip}");
        assert!(!log.has_space_for([&sized_record(2, left + ALIGNMENT)]), "{kind:?} {skip}");
    }
}

#[test]
fn an_io_error_of_the_next_segment_stops_the_log() {
    let (mut log, disk) = new_log(SMALL);
    disk.fail_next(OperationKind::Create, Fault::Io);

    // The record ends so near the end of the segment that the job creates the next one.
    log.append(None, [&sized_record(1, 1600)]);
    try_sync(&mut log).unwrap_err();

    assert!(log.is_stopped());
}

/// A copy-on-write file system may reject any write, even to preallocated space. The job fills
/// three segments almost completely, so a retry starts while a later segment is already
/// preallocated.
#[test]
fn a_job_is_retried_if_any_write_but_its_last_marker_finds_the_disk_full() {
    let start = || {
        let (mut log, disk) = new_log(SMALL);
        let before = disk.operations().len();
        log.append(None, &[sized_record(1, 1600), sized_record(2, 1600), sized_record(3, 1600)]);
        (log, disk, before)
    };

    // Count the writes of a job that succeeds.
    let (mut log, disk, before) = start();
    sync(&mut log);
    let contents = Contents::of(&log);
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

        let (log, _) = open(&disk.crash_losing_unsynced()).unwrap();
        assert_eq!(Contents::of(&log), contents, "write {skip}");

        // The retry must also have written the marker that reveals the loss of the last segment.
        let lost = disk.crash_losing_unsynced();
        lost.remove("log-0000000000000003.seg").unwrap();
        assert!(open(&lost).is_err(), "write {skip}: the loss of the last segment is not noticed");
        assert_eq!(is_repeated, skip + 1 < writes, "write {skip}");
    }
}

#[test]
fn only_a_job_of_more_than_a_page_is_padded() {
    assert_eq!(job_bytes(MemDisk::new(), roomy(), PAGE), PAGE);

    // The padding extends the job to the end of the second page.
    assert_eq!(job_bytes(MemDisk::new(), roomy(), PAGE + ALIGNMENT), 2 * PAGE - START);
}

#[test]
fn a_job_is_not_padded_if_space_is_scarce() {
    const BYTES: u64 = PAGE + ALIGNMENT;
    let full_disk = MemDisk::new();
    full_disk.fail_next(OperationKind::Allocate, Fault::Full);
    let small_reserve = Options { reserve_bytes: roomy().reserve_bytes - 1, ..roomy() };
    let small_segment = Options { segment_bytes: 2 * PAGE - ALIGNMENT, ..roomy() };

    assert_eq!(job_bytes(full_disk, roomy(), BYTES), BYTES);
    assert_eq!(job_bytes(MemDisk::new(), small_reserve, BYTES), BYTES);
    assert_eq!(job_bytes(MemDisk::new(), small_segment, BYTES), BYTES);
}

/// Returns options with the smallest reserve that allows padding.
fn roomy() -> Options {
    Options { reserve_bytes: 8 * PAGE, ..Options::default() }
}

/// Returns the size of the job that writes one record into a new log.
fn job_bytes(disk: MemDisk, options: Options, record_bytes: u64) -> u64 {
    let (mut log, _) = Log::open(disk, IDENTITY, options).unwrap();
    log.append(None, [&sized_record(1, record_bytes)]);
    log.begin_sync().unwrap().bytes()
}

#[test]
fn zeros_are_written_again_only_after_the_previous_ones_are_used() {
    const ZEROS: u64 = 256 << 10;
    const RECORD: u64 = 1024;
    let (mut log, disk) = new_log(Options::default());

    // Append the records, and return the end of all bytes that were ever written.
    let mut write = |indexes: RangeInclusive<u64>| {
        for index in indexes {
            log.append(None, [&sized_record(index, RECORD)]);
            sync(&mut log);
        }

        let done = disk.operations();
        of_kind(&done, OperationKind::Write).map(|write| write.offset + write.length).max()
    };

    // 256 records exactly use up the zeros that were written when the log was opened.
    let written_end = write(1..=256);
    assert_eq!(written_end, Some(START + MARKER + ZEROS));

    let written_end = write(257..=257);
    assert_eq!(written_end, Some(START + MARKER + ZEROS + RECORD + ZEROS));
}

#[test]
fn inconsistent_sizes_are_rejected() {
    // A segment has 1 KiB to 1 GiB, and the reserve is at most half of `ahead_bytes`.
    for (segment_bytes, reserve_bytes, is_valid) in [
        (1024, 512, true),
        (1023, 512, false),
        (1024, 513, false),
        (1 << 30, 0, true),
        ((1 << 30) + 1, 0, false),
    ] {
        let options = Options { segment_bytes, reserve_bytes, ..SMALL };

        let opened = std::panic::catch_unwind(|| drop(new_log(options)));

        assert_eq!(opened.is_ok(), is_valid, "{options:?}");
    }
}
