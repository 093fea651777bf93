//! After any crash, files with final names are complete and no finished snapshot is lost.
//! Interrupted work is restarted or resumed.

use std::slice;

use quorate_log::{
    Choices, Disk, DiskFile, Fault, MemDisk, OperationKind, SnapshotDownload, prune, snapshots,
    sweep_snapshots,
};

use crate::disk::MemDiskExt;
use crate::snapshot::{
    FILE_BYTES_MAX, FOOTER_BYTES, IDENTITY, PAYLOAD_BYTES, PiecesOf, Sample, Seed,
    crash_in_many_ways, end_at, junk, listed, name, random_bytes, send_rest, send_until,
};

/// Checks that an operation is atomic: the disk has the snapshots from `before` or from `after` it.
/// If the operation has finished, only `after` is allowed.
#[track_caller]
fn assert_before_or_after(found: &[Sample], before: &[Sample], after: &[Sample], is_done: bool) {
    if is_done || found != before {
        assert_eq!(found, after, "finished: {is_done}");
    }
}

/// Cuts the power at each operation of `work`, on a disk that holds `earlier`. `work` returns
/// whether it has finished. Calls `check` with each crashed disk and that result, and returns the
/// number of crashes.
fn cut_the_power_everywhere(
    earlier: &[&Sample],
    work: impl Fn(&MemDisk) -> bool,
    check: impl Fn(&MemDisk, bool),
) -> u64 {
    let mut crashes = 0;
    for cut in 0.. {
        let disk = MemDisk::new();

        for sample in earlier {
            sample.write(&disk).unwrap();
        }

        disk.cut_power_after(cut);
        let is_done = work(&disk);
        crashes += crash_in_many_ways(&disk, |crashed| check(crashed, is_done));
        if is_done {
            return crashes;
        }
    }

    unreachable!("the work finishes before the cut at some point")
}

#[test]
fn a_crash_while_writing_leaves_the_earlier_snapshots_and_all_of_the_new_one_or_nothing() {
    for new in [
        Sample::at(9).with_body_bytes(300),
        Sample::at(9),
        Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES + 300),
    ] {
        let old = Sample::at(5).with_body_bytes(200);
        let older = Sample::at(4).with_body_bytes(100);
        let crashes = cut_the_power_everywhere(
            &[&older, &old],
            |disk| new.write(disk).is_ok(),
            |crashed, is_done| {
                let found = listed(crashed);
                let without = [old.clone(), older.clone()];
                let with = [new.clone(), old.clone(), older.clone()];
                assert_before_or_after(&found, &without, &with, is_done);

                // Leftover files do not prevent the next snapshot.
                sweep_snapshots(crashed).unwrap();
                assert_eq!(crashed.files().len(), found.len());
                new.assert_stored_in(&new.write(crashed).unwrap());
                assert_eq!(listed(&crashed.crash_losing_unsynced()), with);
            },
        );
        assert!(crashes > 25, "only {crashes} crashes were tested");
    }
}

#[test]
fn replacing_a_snapshot_is_atomic() {
    let old = Sample::at(5).with_body_bytes(200);
    let new = Sample { body: random_bytes(PAYLOAD_BYTES + 1, Seed(77)), ..old.clone() };
    cut_the_power_everywhere(
        &[&old],
        |disk| new.write(disk).is_ok(),
        |crashed, is_done| {
            let found = listed(crashed);
            assert_before_or_after(&found, slice::from_ref(&old), slice::from_ref(&new), is_done);
        },
    );
}

#[test]
fn listed_snapshots_survive_a_crash() {
    // The directory sync after the rename fails, so the file is visible but not durable. Listing
    // the file must make it durable.
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(200);
    disk.fail_next(OperationKind::SyncDir, Fault::Io);
    sample.write(&disk).unwrap_err();

    let found = listed(&disk);

    assert_eq!(found, slice::from_ref(&sample));
    assert_eq!(listed(&disk.crash_losing_unsynced()), [sample]);
}

#[test]
fn a_download_resumes_after_a_crash() {
    for (new, piece) in [
        (Sample::at(9).with_body_bytes(300), 150),
        (Sample::at(9), 1000),
        (Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES + 300), 50_000),
    ] {
        let old = Sample::at(5).with_body_bytes(200);

        // The disk also holds a partial download of `other`, which the download of `new` must
        // remove first.
        let other = Sample::at(8).with_body_bytes(50);
        let crashes = cut_the_power_everywhere(
            &[&old],
            |disk| {
                let Ok(mut download) = other.begin(disk) else { return false };
                if send_until(&mut download, &other.bytes(), 160, PiecesOf(80)).is_err() {
                    return false;
                }
                new.receive(disk, PiecesOf(piece)).is_ok()
            },
            |crashed, is_done| {
                let found = listed(crashed);
                let with = [new.clone(), old.clone()];
                assert_before_or_after(&found, slice::from_ref(&old), &with, is_done);

                // The download resumes, and replaces all partial files.
                let received = new.begin(crashed).unwrap().received();
                assert!(received <= u64::try_from(new.bytes().len()).unwrap());
                new.assert_stored_in(&new.receive(crashed, PiecesOf(70_000)).unwrap());
                assert_eq!(crashed.files().len(), 2);
                assert_eq!(listed(&crashed.crash_losing_unsynced()), with);
            },
        );
        assert!(crashes > 60, "only {crashes} crashes were tested");
    }
}

#[test]
fn a_download_resumes_after_a_second_crash() {
    let sample = Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES + 300);
    let begun = MemDisk::new();
    send_until(&mut sample.begin(&begun).unwrap(), &sample.bytes(), 140_000, PiecesOf(30_000))
        .unwrap();

    // Crash the partial download, resume it, and cut the power again at each operation.
    for seed in 0..12 {
        for cut in 0.. {
            let disk = begun.crash(&mut Choices::seeded(seed));
            disk.cut_power_after(cut);
            let is_done = sample.receive(&disk, PiecesOf(30_000)).is_ok();
            let again = disk.crash(&mut Choices::seeded(seed ^ cut));

            // Each listed snapshot must be valid, and a finished one must be listed.
            let found = listed(&again);
            assert_before_or_after(&found, &[], slice::from_ref(&sample), is_done);

            sample.assert_stored_in(&sample.receive(&again, PiecesOf(30_000)).unwrap());

            if is_done {
                break;
            }
        }
    }
}

#[test]
fn a_crash_while_pruning_keeps_the_needed_snapshots() {
    let samples = [3, 4, 5, 9].map(|index| Sample::at(index).with_body_bytes(100));
    let [_, _, kept, newer] = &samples;
    let leave = |disk: &MemDisk, at_index, ending| {
        disk.set_content(&name(end_at(at_index), ending), junk());
    };
    let crashes = cut_the_power_everywhere(
        &samples.each_ref(),
        |disk| {
            leave(disk, 3, "part");
            leave(disk, 5, "tmp");
            leave(disk, 10, "part");
            prune(disk, kept.last_included).is_ok()
        },
        |crashed, is_done| {
            let found = listed(crashed);
            assert_eq!(found[..2], [newer.clone(), kept.clone()]);

            if is_done {
                assert_eq!(found.len(), 2);
            }

            // A second attempt completes the work.
            prune(crashed, kept.last_included).unwrap();
            let names = crashed.crash_losing_unsynced().list().unwrap();
            assert_eq!(names, [kept.file(), newer.file(), name(end_at(10), "part")]);
        },
    );
    assert!(crashes > 10, "only {crashes} crashes were tested");
}

#[test]
fn resuming_rewrites_data_dropped_by_a_failed_sync() {
    // After a failed sync, the page cache holds data that the disk lacks. The next sync skips that
    // data unless the download rewrites it.
    let disk = MemDisk::new();

    // With this metadata size, the header and the footer share no sector with the chunks.
    let sample =
        Sample { meta: vec![7; 1588], ..Sample::at(9).with_body_bytes(PAYLOAD_BYTES + 300) };
    assert_eq!((sample.bytes().len() - FOOTER_BYTES) % MemDisk::SECTOR_BYTES, 0);

    // The removal fails too, so the partial file stays.
    disk.fail_next(OperationKind::SyncData, Fault::Io);
    disk.fail_next(OperationKind::Remove, Fault::Io);
    sample.receive(&disk, PiecesOf(20_000)).unwrap_err();
    assert_eq!(disk.list().unwrap(), [sample.part()]);

    let download = sample.begin(&disk).unwrap();
    assert!(download.is_complete(), "the visible data is valid");

    download.finish(IDENTITY).unwrap();

    assert_eq!(listed(&disk.crash_losing_unsynced()), [sample]);
}

#[test]
fn a_partial_download_is_verified_after_a_crash() {
    // The disk holds a mix of sectors from two snapshots that end at the same entry but have
    // different bodies.
    let old = Sample { body: random_bytes(2 * PAYLOAD_BYTES, Seed(1)), ..Sample::at(9) };
    let new = Sample { body: random_bytes(2 * PAYLOAD_BYTES, Seed(2)), ..Sample::at(9) };
    let disk = MemDisk::new();
    disk.set_content(&new.part(), old.bytes());
    let file = disk.open(&new.part()).unwrap();
    let bytes = new.bytes();

    for (number, sector) in bytes.chunks(MemDisk::SECTOR_BYTES).enumerate() {
        let offset = u64::try_from(number * MemDisk::SECTOR_BYTES).unwrap();
        file.write_at(sector, offset).unwrap();
    }

    for seed in 0..40 {
        let crashed = disk.crash(&mut Choices::seeded(seed));
        let length = u64::try_from(bytes.len()).unwrap();
        let begin = || SnapshotDownload::begin(&crashed, new.last_included, length, FILE_BYTES_MAX);

        let mut download = begin().unwrap();
        send_rest(&mut download, &bytes, PiecesOf(10_000)).unwrap();

        match download.finish(IDENTITY) {
            Ok(file) => new.assert_stored_in(&file),
            // The valid prefix belonged to the old file, so the download starts over.
            Err(_) => assert_eq!(begin().unwrap().received(), 0),
        }

        for found in snapshots(&crashed, IDENTITY).unwrap() {
            new.assert_stored_in(&found.file.unwrap());
        }
    }
}
