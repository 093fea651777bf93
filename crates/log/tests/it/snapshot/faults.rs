//! On a full or failing disk, complete snapshots stay intact and failed operations can be retried.

use std::io::{self, Write};

use quorate_log::{
    Fault, MemDisk, OperationKind, SnapshotError, SnapshotWriter, prune, snapshots, sweep_snapshots,
};

use crate::disk::MemDiskExt;
use crate::snapshot::{
    IDENTITY, PAYLOAD_BYTES, PiecesOf, Sample, junk, listed, name, read, send_rest, send_until,
};

const KINDS: [OperationKind; 7] = [
    OperationKind::Read,
    OperationKind::Create,
    OperationKind::Write,
    OperationKind::SyncData,
    OperationKind::Rename,
    OperationKind::Remove,
    OperationKind::SyncDir,
];

/// Fails each operation of `work` in turn, on a disk that holds `old` and the files that `prepare`
/// adds. Checks that `old` survives and that a retry succeeds. Returns the number of failures.
fn fail_everywhere(
    kinds: &[OperationKind],
    fault: Fault,
    old: &Sample,
    prepare: impl Fn(&MemDisk),
    work: impl Fn(&MemDisk) -> Result<(), String>,
) -> u32 {
    let mut failures = 0;
    for &kind in kinds {
        let mut skip = 0;
        let mut successes = 0;

        // `work` tolerates some faults, so one success does not prove that all its operations were
        // tested.
        while successes < 4 {
            let disk = MemDisk::new();
            old.write(&disk).unwrap();
            prepare(&disk);

            disk.fail(kind, skip, fault);
            let failed = work(&disk);
            disk.recover();

            for disk in [&disk, &disk.crash_losing_unsynced()] {
                assert!(listed(disk).contains(old), "{kind:?} {skip}: {failed:?}");
            }

            if let Err(error) = failed {
                assert!(error.contains("memory/"), "{error}");
                failures += 1;
                work(&disk).unwrap();
            } else {
                successes += 1;
            }
            skip += 1;
        }
    }

    failures
}

/// The kernel drops the writes of a failed sync, so a later successful sync proves nothing.
#[test]
fn a_snapshot_cannot_finish_after_a_failed_sync() {
    let disk = MemDisk::new();
    let last_included = Sample::at(5).last_included;
    let mut writer = SnapshotWriter::create(&disk, IDENTITY, last_included, b"meta").unwrap();

    disk.fail_next(OperationKind::SyncData, Fault::Io);
    let body = vec![7; 16 << 20];
    writer.write_all(&body).expect_err("a large body is synced periodically");

    let again = writer.write_all(&body).and_then(|()| writer.finish().map(drop));
    again.expect_err("durability is unknown");
    assert_eq!(listed(&disk), []);
}

#[test]
fn a_disk_fault_during_a_write_harms_no_other_snapshot() {
    let old = Sample::at(5).with_body_bytes(100);
    let new = Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 100);

    // A leftover temporary file makes the writer remove a file too.
    let prepare = |disk: &MemDisk| {
        disk.set_content(&name(new.last_included, "tmp"), junk());
    };

    for fault in [Fault::Io, Fault::Full, Fault::Quota] {
        let failures = fail_everywhere(&KINDS, fault, &old, prepare, |disk| {
            let written = new.write(disk).map_err(|error| error.to_string())?;
            disk.recover();
            new.assert_stored_in(&written);

            let found = listed(&disk.crash_losing_unsynced());
            assert_eq!(found, [new.clone(), old.clone()]);
            Ok(())
        });

        // There are four writes, a creation, a sync, a rename, a removal and two directory syncs.
        assert!(failures >= 4 + 1 + 1 + 1 + 1 + 2, "{failures}");
    }
}

#[test]
fn a_writer_that_failed_leaves_no_file_that_fills_the_disk() {
    let new = Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 100);

    for kind in [OperationKind::Write, OperationKind::SyncData, OperationKind::Rename] {
        let disk = MemDisk::new();
        disk.fail_next(kind, Fault::Full);

        let error = new.write(&disk).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        assert_eq!(disk.files(), [], "{kind:?}");
    }
}

#[test]
fn a_disk_fault_during_a_download_harms_no_other_snapshot() {
    let old = Sample::at(5).with_body_bytes(100);
    let new = Sample::at(6).with_body_bytes(2 * PAYLOAD_BYTES);
    let other = Sample::at(7).with_body_bytes(100);

    for fault in [Fault::Io, Fault::Full, Fault::Quota] {
        // The disk holds a partial download: of another snapshot in the first round, and of `new`
        // in the second.
        for before in [&other, &new] {
            let prepare = |disk: &MemDisk| {
                let mut download = before.begin(disk).unwrap();
                send_until(&mut download, &before.bytes(), 100, PiecesOf(100_000)).unwrap();
            };
            let failures = fail_everywhere(&KINDS, fault, &old, prepare, |disk| {
                let received = match new.receive(disk, PiecesOf(50_000)) {
                    Err(error @ SnapshotError::Io { .. }) => return Err(error.to_string()),
                    received => received.unwrap(),
                };
                disk.recover();
                new.assert_stored_in(&received);

                let found = listed(&disk.crash_losing_unsynced());
                assert_eq!(found, [new.clone(), old.clone()]);
                Ok(())
            });
            assert!(failures >= 5, "{failures}");
        }
    }
}

#[test]
fn a_failed_download_write_can_be_retried() {
    let disk = MemDisk::new();
    let sample = Sample::at(6).with_body_bytes(1000);
    let bytes = sample.bytes();
    let mut download = sample.begin(&disk).unwrap();

    disk.limit_space(Some(500));
    let error = send_rest(&mut download, &bytes, PiecesOf(100)).unwrap_err();
    let SnapshotError::Io { offset: 500, error, .. } = error else { panic!("{error}") };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(download.received(), 500);

    disk.limit_space(None);
    send_rest(&mut download, &bytes, PiecesOf(100)).unwrap();
    sample.assert_stored_in(&download.finish(IDENTITY).unwrap());
}

#[test]
fn a_download_whose_sync_failed_starts_over() {
    let disk = MemDisk::new();
    let sample = Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 9);

    disk.fail_next(OperationKind::SyncData, Fault::Io);
    let error = sample.receive(&disk, PiecesOf(10_000)).unwrap_err();
    assert!(matches!(error, SnapshotError::Io { .. }), "{error}");
    assert_eq!(disk.files(), []);

    sample.receive(&disk, PiecesOf(10_000)).unwrap();
    assert_eq!(listed(&disk.crash_losing_unsynced()), [sample]);
}

#[test]
fn a_download_with_an_unreadable_sector_starts_over() {
    let sample = Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 9);

    // These sectors hold the header, the start of the first chunk, and the end of the file.
    for sector in [0, 3, 128] {
        let disk = MemDisk::new();
        send_rest(&mut sample.begin(&disk).unwrap(), &sample.bytes(), PiecesOf(10_000)).unwrap();

        disk.break_sector(&sample.part(), sector);
        assert_eq!(sample.begin(&disk).unwrap().received(), 0);
        sample.assert_stored_in(&sample.receive(&disk, PiecesOf(10_000)).unwrap());
    }
}

#[test]
fn a_disk_fault_during_pruning_or_sweeping_keeps_the_needed_snapshot() {
    let old = Sample::at(5).with_body_bytes(100);
    let prepare = |disk: &MemDisk| {
        for index in [3, 4] {
            Sample::at(index).with_body_bytes(9).write(disk).unwrap();
        }

        Sample::at(4).with_body_bytes(10).begin(disk).unwrap();
        disk.set_content(&name(old.last_included, "tmp"), junk());
    };

    let failures = fail_everywhere(&KINDS, Fault::Io, &old, prepare, |disk| {
        sweep_snapshots(disk).map_err(|error| error.to_string())?;
        prune(disk, old.last_included).map_err(|error| error.to_string())
    });

    assert_eq!(failures, 4 + 2, "four files, and the directory twice");
}

#[test]
fn a_failed_read_is_reported_and_can_be_retried() {
    let disk = MemDisk::new();
    let sample = Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 9);
    let file = sample.write(&disk).unwrap();

    // Fail the read of each chunk. An I/O error must not look like damage.
    for skip in 0..2 {
        disk.fail(OperationKind::Read, skip, Fault::Io);
        let error = read(&file).unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        assert!(error.to_string().contains(&sample.file()), "{error}");
    }

    disk.fail_next(OperationKind::Read, Fault::Io);
    let error = io::Error::from(file.read_raw(7, &mut [0; 100]).unwrap_err());
    assert!(error.to_string().contains("offset 7 "), "{error}");
    sample.assert_stored_in(&file);
}

#[test]
fn a_listing_continues_after_an_unreadable_file() {
    let disk = MemDisk::new();
    Sample::at(6).with_body_bytes(PAYLOAD_BYTES + 9).write(&disk).unwrap();
    let old = Sample::at(5).with_body_bytes(9);
    old.write(&disk).unwrap();

    // The newest file is read first.
    disk.fail_next(OperationKind::Read, Fault::Io);
    let found = snapshots(&disk, IDENTITY).unwrap();

    assert!(matches!(found[0].file, Err(SnapshotError::Io { .. })));
    old.assert_stored_in(found[1].file.as_ref().unwrap());
}
