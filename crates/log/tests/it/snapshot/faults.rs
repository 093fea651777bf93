//! On a full or failing disk, complete snapshots stay intact and failed operations can be retried.

use std::io::{self, Write};

use quorate_log::{
    Choices, Fault, MemDisk, OperationKind, SnapshotError, SnapshotWriter, prune, snapshots,
    sweep_snapshots,
};

use crate::snapshot::{IDENTITY, PAYLOAD, Sample, listed, read, send};

const KINDS: [OperationKind; 7] = [
    OperationKind::Read,
    OperationKind::Create,
    OperationKind::Write,
    OperationKind::SyncData,
    OperationKind::Rename,
    OperationKind::Remove,
    OperationKind::SyncDir,
];

/// Fails each operation of `work` in turn, on a disk that holds `old`. Checks that `old` survives
/// and that a retry succeeds. Returns the number of failures.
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
            for disk in [&disk, &disk.crash(&mut Choices::first())] {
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
    let last_included = Sample::new(5, 0).last_included;
    let mut writer = SnapshotWriter::create(&disk, IDENTITY, last_included, b"meta").unwrap();
    disk.fail(OperationKind::SyncData, 0, Fault::Io);
    let body = vec![7; 16 << 20];
    writer.write_all(&body).expect_err("a large body is synced periodically");
    let again = writer.write_all(&body).and_then(|()| writer.finish().map(drop));
    again.expect_err("durability is unknown");
    assert_eq!(listed(&disk), []);
}

#[test]
fn a_failing_disk_under_a_writer_harms_no_other_snapshot() {
    let old = Sample::new(5, 100);
    let new = Sample::new(6, PAYLOAD + 100);
    let prepare = |disk: &MemDisk| {
        disk.set_content(&crate::snapshot::name(new.last_included, "tmp"), vec![1; 600]);
    };
    for fault in [Fault::Io, Fault::Full, Fault::Quota] {
        let failures = fail_everywhere(&KINDS, fault, &old, prepare, |disk| {
            let written = new.write(disk).map_err(|error| error.to_string())?;
            disk.recover();
            new.check(&written);
            let found = listed(&disk.crash(&mut Choices::first()));
            assert_eq!(found, [new.clone(), old.clone()]);
            Ok(())
        });
        // There are four writes, a creation, a sync, a rename, a removal and two directory syncs.
        assert!(failures >= 4 + 1 + 1 + 1 + 1 + 2, "{failures}");
    }
}

#[test]
fn a_writer_that_failed_leaves_no_file_that_fills_the_disk() {
    let new = Sample::new(6, PAYLOAD + 100);
    for kind in [OperationKind::Write, OperationKind::SyncData, OperationKind::Rename] {
        let disk = MemDisk::new();
        disk.fail(kind, 0, Fault::Full);
        let error = new.write(&disk).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
        assert_eq!(disk.files(), [], "{kind:?}");
    }
}

#[test]
fn a_failing_disk_under_a_receiver_harms_no_other_snapshot() {
    let old = Sample::new(5, 100);
    let new = Sample::new(6, 2 * PAYLOAD);
    let other = Sample::new(7, 100);
    for fault in [Fault::Io, Fault::Full, Fault::Quota] {
        // The disk holds a partial download: of another snapshot in the first round, and of `new`
        // in the second.
        for before in [&other, &new] {
            let prepare = |disk: &MemDisk| {
                let mut part = before.begin(disk).unwrap();
                send(&mut part, &before.bytes(), 100_000, 100).unwrap();
            };
            let failures = fail_everywhere(&KINDS, fault, &old, prepare, |disk| {
                let received = match new.receive(disk, 50_000) {
                    Err(error @ SnapshotError::Io { .. }) => return Err(error.to_string()),
                    received => received.unwrap(),
                };
                disk.recover();
                new.check(&received);
                let found = listed(&disk.crash(&mut Choices::first()));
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
    let sample = Sample::new(6, 1000);
    let bytes = sample.bytes();
    let mut part = sample.begin(&disk).unwrap();
    disk.limit_space(Some(500));
    let error = send(&mut part, &bytes, 100, u64::MAX).unwrap_err();
    let SnapshotError::Io { offset: 500, error, .. } = error else { panic!("{error}") };
    assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    assert_eq!(part.received(), 500);
    disk.limit_space(None);
    send(&mut part, &bytes, 100, u64::MAX).unwrap();
    sample.check(&part.finish(IDENTITY).unwrap());
}

#[test]
fn a_part_whose_sync_failed_is_received_again() {
    let disk = MemDisk::new();
    let sample = Sample::new(6, PAYLOAD + 9);
    disk.fail(OperationKind::SyncData, 0, Fault::Io);
    let error = sample.receive(&disk, 10_000).unwrap_err();
    assert!(matches!(error, SnapshotError::Io { .. }), "{error}");
    assert_eq!(disk.files(), []);
    sample.receive(&disk, 10_000).unwrap();
    assert_eq!(listed(&disk.crash(&mut Choices::first())), [sample]);
}

#[test]
fn a_download_with_an_unreadable_sector_starts_over() {
    let sample = Sample::new(6, PAYLOAD + 9);
    for sector in [0, 3, 128] {
        let disk = MemDisk::new();
        send(&mut sample.begin(&disk).unwrap(), &sample.bytes(), 10_000, u64::MAX).unwrap();
        disk.break_sector(&sample.part(), sector);
        assert_eq!(sample.begin(&disk).unwrap().received(), 0);
        sample.check(&sample.receive(&disk, 10_000).unwrap());
    }
}

#[test]
fn a_failing_disk_under_pruning_and_sweeping_harms_nothing() {
    let old = Sample::new(5, 100);
    let prepare = |disk: &MemDisk| {
        for index in [3, 4] {
            Sample::new(index, 9).write(disk).unwrap();
        }
        Sample::new(4, 10).begin(disk).unwrap();
        disk.set_content(&crate::snapshot::name(old.last_included, "tmp"), vec![1; 600]);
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
    let sample = Sample::new(6, PAYLOAD + 9);
    let file = sample.write(&disk).unwrap();
    for skip in 0..2 {
        disk.fail(OperationKind::Read, skip, Fault::Io);
        let error = read(&file).unwrap_err();
        assert_ne!(error.kind(), io::ErrorKind::InvalidData, "{error}");
        assert!(error.to_string().contains(&sample.file()), "{error}");
    }
    disk.fail(OperationKind::Read, 0, Fault::Io);
    let error = io::Error::from(file.read_raw(7, &mut [0; 100]).unwrap_err());
    assert!(error.to_string().contains("offset 7 "), "{error}");
    sample.check(&file);
    // If one file is unreadable, the listing reports its error and continues with the other files.
    let old = Sample::new(5, 9);
    old.write(&disk).unwrap();
    disk.fail(OperationKind::Read, 0, Fault::Io);
    let found = snapshots(&disk, IDENTITY).unwrap();
    assert!(matches!(found[0].file, Err(SnapshotError::Io { .. })));
    old.check(found[1].file.as_ref().unwrap());
}
