//! Value files that a restore writes under a temporary name.

use quorate_log::{Disk, FileId, MemDisk, SnapshotFile, StagedFile, sweep_snapshots};

use crate::disk::MemDiskExt;
use crate::snapshot::{
    IDENTITY, PAYLOAD_BYTES, Seed, crash_in_many_ways, end_at, random_bytes, read,
};

#[test]
fn an_installed_file_survives_a_crash_once_its_directory_is_synced() {
    let disk = MemDisk::new();
    let values = random_bytes(PAYLOAD_BYTES + 5, Seed(1));
    let staged = stage(&disk, &values);
    let id = staged.id();

    staged.install().unwrap();
    drop(staged);
    disk.sync_dir().unwrap();

    crash_in_many_ways(&disk, |crashed| {
        let file = SnapshotFile::open_id(crashed, IDENTITY, id).unwrap();
        assert!(read(&file).unwrap() == values);
    });
}

#[test]
fn a_staged_file_is_removed_when_it_is_dropped() {
    let disk = MemDisk::new();
    let staged = stage(&disk, b"values");
    assert_eq!(disk.files().len(), 1);

    drop(staged);

    assert_eq!(disk.files(), []);
}

#[test]
fn sweeping_removes_a_staged_file_that_a_crash_has_left() {
    let disk = MemDisk::new();
    let _staged = stage(&disk, b"values");
    let crashed = disk.crash_keeping_unsynced();
    assert_eq!(crashed.files().len(), 1);

    sweep_snapshots(&crashed).unwrap();

    assert_eq!(crashed.files(), []);
}

fn stage(disk: &MemDisk, mut values: &[u8]) -> StagedFile<MemDisk> {
    const NUMBER: u64 = 0xab;
    let id = FileId { last_included: end_at(5), after: Some(7), chain: FileId::VALUES, through: 9 };
    StagedFile::write(disk, IDENTITY.cluster, id, NUMBER, &mut values).unwrap()
}
