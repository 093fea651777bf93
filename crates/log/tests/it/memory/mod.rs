//! The in-memory disk, with one test for each kind of fault.

mod model;
mod naive;

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use quorate_log::{Choices, Disk, DiskFile, Fault, MemDisk, MemFile, OperationKind};

use crate::disk::MemDiskExt;
use crate::model::{Contents, entry, open, sync, try_sync};

const SECTOR: usize = MemDisk::SECTOR_BYTES;

/// The size of a sector, as an offset.
const SECTOR_U64: u64 = 512;

/// Creates a durable file in which each sector is filled with its number.
fn disk_with_sectors(sectors: u8) -> (MemDisk, MemFile) {
    let disk = MemDisk::unrecorded();
    let file = disk.create("file").unwrap();

    for number in 0..sectors {
        file.write_at(&[number; SECTOR], u64::from(number) * SECTOR_U64).unwrap();
    }

    file.sync_data().unwrap();
    disk.sync_dir().unwrap();
    assert!(!disk.unsynced());
    (disk, file)
}

/// Fills a range of sectors with `byte`.
fn fill(file: &MemFile, sectors: Range<u64>, byte: u8) {
    let count = usize::try_from(sectors.end - sectors.start).unwrap();
    file.write_at(&vec![byte; count * SECTOR], sectors.start * SECTOR_U64).unwrap();
}

fn read(file: &MemFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut buffer = vec![0xaa; length];
    let count = file.read_at(&mut buffer, offset)?;
    buffer.truncate(count);
    Ok(buffer)
}

/// Returns the first visible byte of each sector.
fn visible(disk: &MemDisk) -> Vec<u8> {
    disk.content("file").unwrap().chunks(SECTOR).map(|sector| sector[0]).collect()
}

/// Returns the first byte of each sector after a crash that loses all unsynced data.
fn durable(disk: &MemDisk) -> Vec<u8> {
    visible(&disk.crash_losing_unsynced())
}

/// Returns the first byte of each sector for every possible crash.
fn crash_outcomes(disk: &MemDisk) -> BTreeSet<Vec<u8>> {
    disk.all_crashes().iter().map(visible).collect()
}

#[test]
fn synced_data_survives_every_crash() {
    let (disk, file) = disk_with_sectors(3);

    fill(&file, 1..3, 7);
    fill(&file, 2..4, 8);
    file.sync_data().unwrap();
    assert!(!disk.unsynced());
    assert_eq!(disk.crash_ways(), 1);

    for seed in 0..30 {
        let crashed = disk.crash(&mut Choices::seeded(seed));
        assert_eq!(visible(&crashed), [0, 7, 8, 8]);
    }
}

#[test]
fn a_crash_leaves_any_version_of_an_unsynced_sector() {
    let (disk, file) = disk_with_sectors(2);

    fill(&file, 0..2, 7);
    fill(&file, 0..1, 8);

    // Sector 0 has had three versions, and sector 1 has had two.
    assert!(disk.unsynced());
    assert_eq!(disk.crash_ways(), 6);

    let expected = [[0, 1], [0, 7], [7, 1], [7, 7], [8, 1], [8, 7]];
    assert_eq!(crash_outcomes(&disk), expected.map(Vec::from).into());
    assert_eq!(visible(&disk), [8, 7], "a crash does not change the original disk");
}

#[test]
fn a_partial_write_creates_a_version_of_the_whole_sector() {
    let (disk, file) = disk_with_sectors(2);
    fill(&file, 0..1, 8);
    file.sync_data().unwrap();

    file.write_at(&[9; 2], 510).unwrap();

    for crashed in [disk.crash_losing_unsynced(), disk.crash_keeping_unsynced()] {
        let content = crashed.content("file").unwrap();
        assert!(content[..510].iter().all(|&byte| byte == 8));
        assert!(matches!(content[510..SECTOR], [8, 8] | [9, 9]));
    }
}

#[test]
fn a_crash_keeps_or_loses_an_unsynced_length() {
    let (disk, file) = disk_with_sectors(2);

    file.allocate(3 * SECTOR_U64).unwrap();

    // The third sector was never written, so it reads as zeros.
    assert!(disk.unsynced());
    assert_eq!(crash_outcomes(&disk), [vec![0, 1], vec![0, 1, 0]].into());
}

#[test]
fn a_failed_sync_forgets_what_was_written() {
    let (disk, file) = disk_with_sectors(2);

    fill(&file, 0..2, 7);
    disk.fail_next(OperationKind::SyncData, Fault::Io);
    file.sync_data().unwrap_err();
    file.sync_data().unwrap();
    assert_eq!(visible(&disk), [7, 7]);
    assert_eq!(durable(&disk), [0, 1]);
    assert!(disk.unsynced(), "a crash would lose the dropped write");

    // A rewritten sector can become durable.
    fill(&file, 1..2, 8);
    assert_eq!(crash_outcomes(&disk), [vec![0, 1], vec![0, 8]].into());

    file.sync_data().unwrap();
    assert_eq!(visible(&disk), [7, 8]);
    assert_eq!(durable(&disk), [0, 8]);
}

#[test]
fn rot_is_seen_at_once_and_survives_every_crash() {
    let (disk, file) = disk_with_sectors(2);

    fill(&file, 1..2, 7);
    disk.flip_bits("file", 3, 0x10);
    disk.flip_bits("file", SECTOR_U64, 0x80);
    assert_eq!(read(&file, 2, 3).unwrap(), [0, 0x10, 0]);
    assert_eq!(visible(&disk), [0, 0x87]);
    assert_eq!(crash_outcomes(&disk), [vec![0, 0x81], vec![0, 0x87]].into());

    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [0, 0x87]);

    // A write repairs the byte.
    fill(&file, 1..2, 9);
    assert_eq!(visible(&disk), [0, 9]);

    // Space that was never written rots too.
    file.allocate(3 * SECTOR_U64).unwrap();
    disk.flip_bits("file", 2 * SECTOR_U64, 1);
    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [0, 9, 1]);
}

#[test]
fn a_byte_that_does_not_exist_cannot_rot() {
    let (disk, _) = disk_with_sectors(3);

    for (name, offset) in [("file", 3 * SECTOR_U64), ("file", u64::MAX), ("none", 0)] {
        let is_flipped = disk.rot(name, offset, 1);

        assert!(!is_flipped, "{name} at {offset}");
    }
}

#[test]
fn a_broken_sector_cannot_be_read() {
    let (disk, file) = disk_with_sectors(4);

    disk.break_sector("file", 1);
    disk.break_sector("file", 2);
    disk.break_sector("none", 0);

    // A read fails if it touches even one byte of a broken sector.
    assert_eq!(read(&file, 0, SECTOR).unwrap(), [0; SECTOR]);
    assert_eq!(read(&file, 3 * SECTOR_U64, 2 * SECTOR).unwrap(), [3; SECTOR]);

    read(&file, SECTOR_U64 - 1, 2).unwrap_err();
    read(&file, 2 * SECTOR_U64 + 511, 1).unwrap_err();
    assert_eq!(visible(&disk), [0, 1, 2, 3], "`content` ignores broken sectors");
}

#[test]
fn a_broken_sector_survives_a_crash_and_is_repaired_by_a_write() {
    let disk = disk_with_broken_sectors();
    let crashed = disk.crash_keeping_unsynced();
    let file = crashed.open("file").unwrap();
    read(&file, SECTOR_U64, SECTOR).unwrap_err();

    // The write preserves the rest of its sector.
    file.write_at(&[9; 2], SECTOR_U64).unwrap();
    assert_eq!(read(&file, SECTOR_U64, 4).unwrap(), [9, 9, 1, 1]);

    // The second broken sector stays unreadable until the disk recovers.
    read(&file, SECTOR_U64, SECTOR + 1).unwrap_err();
    crashed.recover();
    assert_eq!(read(&file, 2 * SECTOR_U64, 2).unwrap(), [2, 2]);
}

/// Returns a disk with a file of four sectors, of which sectors 1 and 2 are unreadable.
fn disk_with_broken_sectors() -> MemDisk {
    let (disk, _) = disk_with_sectors(4);
    disk.break_sector("file", 1);
    disk.break_sector("file", 2);
    disk
}

#[test]
fn replacing_the_content_of_a_file_repairs_its_broken_sectors() {
    let disk = disk_with_broken_sectors();

    disk.set_content("file", vec![5; 4 * SECTOR]);

    let file = disk.open("file").unwrap();
    assert_eq!(read(&file, 0, 4 * SECTOR).unwrap(), [5; 4 * SECTOR]);
}

#[test]
fn a_lost_write_leaves_stale_sectors() {
    let (disk, file) = disk_with_sectors(4);

    // `lose_write(1)` skips one successful write and ignores failed ones. So the first write fails
    // halfway, the second succeeds, and the third is lost.
    disk.lose_write(1);
    disk.fail_next(OperationKind::Write, Fault::Io);
    file.write_at(&[6; 2 * SECTOR], 2 * SECTOR_U64).unwrap_err();
    fill(&file, 3..4, 7);
    fill(&file, 0..5, 8);
    fill(&file, 1..2, 9);
    file.sync_data().unwrap();
    assert_eq!(visible(&disk), [8, 9, 8, 8, 8]);

    // The length is correct, and the earlier and later writes are durable.
    assert_eq!(crash_outcomes(&disk), [vec![0, 9, 6, 7, 0]].into());
    assert!(disk.unsynced());

    // Only another write makes the lost sector durable.
    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [0, 9, 6, 7, 0]);

    file.write_at(&[1], 100).unwrap();
    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [8, 9, 6, 7, 0]);

    fill(&file, 2..5, 2);
    file.sync_data().unwrap();
    assert!(!disk.unsynced());
}

#[test]
fn a_misdirected_write_lands_elsewhere() {
    let (disk, file) = disk_with_sectors(4);

    // Skip one write, and move the next one by 700 bytes.
    disk.misdirect_write(1, 700);
    fill(&file, 0..1, 7);
    file.write_at(&[9; SECTOR], 256).unwrap();
    file.sync_data().unwrap();
    assert!(!disk.unsynced());

    let content = disk.content("file").unwrap();
    assert_eq!(disk.crash_losing_unsynced().content("file").unwrap(), content);

    // The distance is rounded up to two sectors.
    let mut expected = [[7; SECTOR], [1; SECTOR], [2; SECTOR], [3; SECTOR]].concat();
    expected[256 + 2 * SECTOR..][..SECTOR].fill(9);
    assert_eq!(content, expected);
}

#[test]
fn a_misdirected_write_stays_in_the_file() {
    let (disk, file) = disk_with_sectors(4);

    // A write to the last sector wraps around to the first one.
    disk.misdirect_write(0, SECTOR_U64);
    fill(&file, 3..4, 7);
    assert_eq!(visible(&disk), [7, 1, 2, 3]);

    // A write that would wrap around to its intended offset moves one sector further.
    disk.misdirect_write(0, 4 * SECTOR_U64);
    fill(&file, 3..4, 8);
    assert_eq!(visible(&disk), [8, 1, 2, 3]);

    // An extending write lands within the old length, and still extends the file.
    disk.misdirect_write(0, 3 * SECTOR_U64);
    fill(&file, 4..6, 9);
    assert_eq!(visible(&disk), [8, 9, 9, 3, 0, 0]);

    // If a write fits nowhere else, the next one is misdirected.
    disk.misdirect_write(0, SECTOR_U64);
    fill(&file, 0..6, 5);
    fill(&file, 0..1, 6);
    assert_eq!(visible(&disk), [5, 6, 5, 5, 5, 5]);
}

#[test]
fn a_permanent_fault_lasts_until_recovery() {
    let (disk, file) = disk_with_sectors(2);

    disk.fail_always(OperationKind::SyncData, Fault::Io);

    for _ in 0..5 {
        fill(&file, 0..1, 7);
        file.sync_data().unwrap_err();
    }

    disk.fail_always(OperationKind::Write, Fault::Full);
    let error = file.write_at(&[8; 2 * SECTOR], SECTOR_U64).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(visible(&disk), [7, 8], "half of it was written");
    assert_eq!(read(&file, 0, 1).unwrap(), [7]);

    disk.recover();
    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [0, 8], "the syncs that failed forgot the first sector");

    fill(&file, 0..1, 9);
    file.sync_data().unwrap();
    assert_eq!(durable(&disk), [9, 8]);
}

#[test]
fn a_power_failure_during_a_read_affects_all_kinds_of_operations() {
    let (disk, file) = disk_with_sectors(2);

    disk.fail_always(OperationKind::Read, Fault::Power);

    read(&file, 0, 1).unwrap_err();
    file.sync_data().unwrap_err();
}

#[test]
fn a_recovery_ends_all_faults_and_keeps_the_content() {
    let (disk, file) = disk_with_sectors(2);

    disk.fail(OperationKind::Write, 1, Fault::Io);
    disk.fail_always(OperationKind::Read, Fault::Io);
    disk.lose_write(0);
    disk.misdirect_write(0, 0);
    disk.break_sector("file", 0);
    disk.limit_space(Some(0));
    disk.cut_power_after(100);

    fill(&file, 0..1, 7);

    disk.recover();

    for sector in 1..4 {
        fill(&file, sector..sector + 1, 8);
    }

    assert_eq!(read(&file, 0, 1).unwrap(), [7]);

    file.sync_data().unwrap();
    assert_eq!(visible(&disk), [7, 8, 8, 8]);
    assert_eq!(durable(&disk), [0, 8, 8, 8], "the lost write stays lost");
}

#[test]
fn only_a_crash_ends_a_power_failure() {
    let (disk, file) = disk_with_sectors(2);
    disk.cut_power_after(0);

    disk.recover();
    file.sync_data().unwrap_err();

    disk.crash_keeping_unsynced().sync_dir().unwrap();
}

#[test]
fn a_crash_ends_the_faults_of_a_running_machine() {
    let (disk, _) = disk_with_sectors(1);

    for kind in [OperationKind::Write, OperationKind::Read] {
        disk.fail_next(kind, Fault::Io);
        disk.fail_always(kind, Fault::Io);
    }

    disk.lose_write(0);
    disk.misdirect_write(0, 0);
    disk.limit_space(Some(0));
    disk.cut_power_after(0);

    let crashed = disk.crash_keeping_unsynced();

    let file = crashed.open("file").unwrap();
    fill(&file, 0..3, 7);
    file.sync_data().unwrap();
    assert_eq!(durable(&crashed), [7, 7, 7]);
    assert_eq!(read(&file, 0, 1).unwrap(), [7]);
}

#[test]
fn a_deleted_file_frees_its_space_once_it_is_closed() {
    let (disk, file) = disk_with_sectors(1);

    disk.create("replaced").unwrap().allocate(10).unwrap();
    disk.create_dir("folder").unwrap().create("inner").unwrap().allocate(3).unwrap();
    disk.limit_space(Some(0));

    // The filler takes all space that becomes free, so its length measures that space.
    let filler = disk.create("filler").unwrap();
    let freed_bytes = || {
        filler.allocate(10_000).unwrap_err();
        filler.length().unwrap()
    };

    disk.rename("file", "replaced").unwrap();
    assert_eq!(freed_bytes(), 10);

    disk.remove("folder").unwrap();
    assert_eq!(freed_bytes(), 13);

    // `file` still has this file open.
    disk.remove("replaced").unwrap();
    assert_eq!(freed_bytes(), 13);

    drop(file);
    assert_eq!(freed_bytes(), 13 + SECTOR_U64);
}

#[test]
fn a_write_past_the_free_space_consumes_no_space() {
    const FREE_BYTES: u64 = 600;
    const LENGTH_MAX: u64 = SECTOR_U64 + FREE_BYTES;
    let (disk, file) = disk_with_sectors(1);
    disk.limit_space(Some(FREE_BYTES));

    let error = file.write_at(&[7; 10], 2000).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(disk.files(), [("file".to_owned(), SECTOR_U64)]);

    // All free space is still available.
    file.write_at(&[0; 100], 500).unwrap();
    file.allocate(LENGTH_MAX).unwrap();
    file.allocate(LENGTH_MAX + 1).unwrap_err();

    // A write across the limit stores the bytes that fit.
    file.write_at(&[7; 20], LENGTH_MAX - 10).unwrap_err();
    assert_eq!(read(&file, LENGTH_MAX - 11, 20).unwrap(), [[0].as_slice(), &[7; 10]].concat());
}

#[test]
fn whatever_a_crash_could_lose_is_unsynced() {
    let (disk, file) = disk_with_sectors(1);

    disk.create("other").unwrap();
    assert!(disk.unsynced());

    disk.sync_dir().unwrap();
    assert!(!disk.unsynced());

    disk.rename("other", "another").unwrap();
    assert!(disk.unsynced());

    disk.fail_next(OperationKind::SyncDir, Fault::Io);
    disk.sync_dir().unwrap_err();
    assert!(disk.unsynced());

    disk.sync_dir().unwrap();
    file.allocate(100).unwrap();
    assert!(!disk.unsynced(), "the file is already longer");

    file.allocate(1000).unwrap();
    assert!(disk.unsynced());

    file.sync_data().unwrap();
    fill(&file, 0..1, 7);
    assert!(disk.unsynced());

    // Unsynced writes to a removed file do not matter.
    disk.remove("file").unwrap();
    disk.sync_dir().unwrap();
    assert!(!disk.unsynced());
    assert_eq!(disk.files(), [("another".to_owned(), 0)]);
}

#[test]
fn a_fork_is_independent() {
    let (disk, file) = disk_with_sectors(2);

    let _lock = disk.lock().unwrap();
    fill(&file, 1..2, 7);
    disk.break_sector("file", 0);
    disk.fail_always(OperationKind::Write, Fault::Io);

    let fork = disk.fork();
    assert!(fork.unsynced());
    assert_eq!(crash_outcomes(&fork), crash_outcomes(&disk));

    // The fork has neither the lock nor the faults of the original.
    let _other_lock = fork.lock().unwrap();
    let forked = fork.open("file").unwrap();
    assert_eq!(read(&forked, 0, 1).unwrap(), [0]);

    fill(&forked, 0..1, 9);
    forked.sync_data().unwrap();
    assert_eq!(durable(&fork), [9, 7]);

    // The original keeps its content and its faults.
    assert_eq!(visible(&disk), [0, 7]);
    assert_eq!(durable(&disk), [0, 1]);

    file.write_at(&[1], 0).unwrap_err();
}

#[test]
fn a_disk_records_its_operations_and_each_copy_starts_a_new_record() {
    for disk in [MemDisk::new(), MemDisk::default()] {
        disk.create("file").unwrap();
        assert_eq!(disk.operations().len(), 1);

        for other in [disk.crash_losing_unsynced(), disk.fork()] {
            assert_eq!(other.operations(), []);

            other.sync_dir().unwrap();
            assert_eq!(other.operations()[0].kind, OperationKind::SyncDir);
        }
    }
}

#[test]
fn an_unrecorded_disk_and_its_copies_record_nothing() {
    let disk = MemDisk::unrecorded();

    for disk in [disk.crash_losing_unsynced(), disk.fork(), disk] {
        disk.create("file").unwrap();
        assert_eq!(disk.operations(), []);
    }
}

#[test]
fn a_log_notices_that_its_disk_lost_a_write() {
    let disk = MemDisk::unrecorded();
    let (mut log, _) = open(&disk).unwrap();
    log.append(None, &[entry(1).of_bytes(600)]);
    sync(&mut log);

    disk.lose_write(0);
    log.append(None, &[entry(2).of_bytes(600)]);
    try_sync(&mut log).expect("the disk reports success");
    log.append(None, &[entry(3).of_bytes(600)]);
    sync(&mut log);
    assert_eq!(Contents::of(&log).entries.len(), 3);

    drop(log);

    // The crash reveals the loss, and entry 3 proves that the lost record was synced.
    let crashed = disk.crash_losing_unsynced();
    let error = open(&crashed).unwrap_err();
    assert!(error.to_string().contains("memory/log-"), "{error}");
}

#[test]
fn a_boxed_file_forwards_its_operations() {
    const ALLOCATED_BYTES: u64 = 6;
    let disk = MemDisk::new();
    let boxed: Box<dyn DiskFile> = Box::new(disk.create("file").unwrap());
    disk.sync_dir().unwrap();

    boxed.allocate(ALLOCATED_BYTES).unwrap();
    boxed.write_at(b"data", 1).unwrap();
    boxed.sync_data().unwrap();

    let crashed = disk.crash_losing_unsynced();
    assert_eq!(crashed.content("file").unwrap(), b"\0data\0");
    assert_eq!(boxed.length().unwrap(), ALLOCATED_BYTES);

    let mut buffer = [0; 3];
    assert_eq!(boxed.read_at(&mut buffer, 2).unwrap(), buffer.len());
    assert_eq!(&buffer, b"ata");
}
