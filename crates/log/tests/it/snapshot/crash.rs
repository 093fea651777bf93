//! After any crash, files with final names are complete and no finished snapshot is lost.
//! Interrupted work is restarted or resumed.

use std::slice;

use quorate_log::{
    Choices, Disk, Fault, MemDisk, OperationKind, prune, snapshots, sweep_snapshots,
};

use crate::snapshot::{
    FOOTER, IDENTITY, LIMIT, PAYLOAD, Sample, at, crash_in_many_ways, listed, name, send,
};

/// Cuts the power at each operation of `work`, on a disk that holds `earlier`. Calls `check` with
/// each crashed disk and the result of `work`.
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
    unreachable!("it ends")
}

#[test]
fn a_crash_while_writing_leaves_the_earlier_snapshots_and_all_of_the_new_one_or_nothing() {
    for new in [Sample::new(9, 300), Sample::new(9, 0), Sample::new(9, 2 * PAYLOAD + 300)] {
        let old = Sample::new(5, 200);
        let older = Sample::new(4, 100);
        let crashes = cut_the_power_everywhere(
            &[&older, &old],
            |disk| new.write(disk).is_ok(),
            |crashed, is_done| {
                let found = listed(crashed);
                let without = [old.clone(), older.clone()];
                let with = [new.clone(), old.clone(), older.clone()];
                assert!(found == with || (found == without && !is_done), "{is_done} {found:?}");
                // Leftover files do not prevent the next snapshot.
                sweep_snapshots(crashed).unwrap();
                assert_eq!(crashed.files().len(), found.len());
                new.check(&new.write(crashed).unwrap());
                assert_eq!(listed(&crashed.crash(&mut Choices::first())), with);
            },
        );
        assert!(crashes > 25, "only {crashes} crashes were tested");
    }
}

#[test]
fn replacing_a_snapshot_is_atomic() {
    let old = Sample::new(5, 200);
    let new = Sample { body: crate::snapshot::body(PAYLOAD + 1, 77), ..old.clone() };
    cut_the_power_everywhere(
        &[&old],
        |disk| new.write(disk).is_ok(),
        |crashed, is_done| {
            let found = listed(crashed);
            let is_old = found == [old.clone()];
            assert!(found == [new.clone()] || (is_old && !is_done), "{is_done}");
        },
    );
}

#[test]
fn listed_snapshots_survive_a_crash() {
    // The directory sync after the rename fails, so the file is visible but not durable. Listing
    // the file must make it durable.
    let disk = MemDisk::new();
    let sample = Sample::new(5, 200);
    disk.fail(OperationKind::SyncDir, 0, Fault::Io);
    sample.write(&disk).unwrap_err();
    assert_eq!(listed(&disk), slice::from_ref(&sample));
    assert_eq!(listed(&disk.crash(&mut Choices::first())), [sample]);
}

#[test]
fn a_download_resumes_after_a_crash() {
    for (new, piece) in [
        (Sample::new(9, 300), 150),
        (Sample::new(9, 0), 1000),
        (Sample::new(9, 2 * PAYLOAD + 300), 50_000),
    ] {
        let old = Sample::new(5, 200);
        // The disk also holds a partial download of `other`, which the download of `new` must
        // remove first.
        let other = Sample::new(8, 50);
        let crashes = cut_the_power_everywhere(
            &[&old],
            |disk| {
                let Ok(mut part) = other.begin(disk) else { return false };
                if send(&mut part, &other.bytes(), 80, 160).is_err() {
                    return false;
                }
                new.receive(disk, piece).is_ok()
            },
            |crashed, is_done| {
                let found = listed(crashed);
                let with = [new.clone(), old.clone()];
                let is_without = found == [old.clone()];
                assert!(found == with || (is_without && !is_done), "{is_done} {found:?}");
                let received = new.begin(crashed).unwrap().received();
                assert!(received <= u64::try_from(new.bytes().len()).unwrap());
                new.check(&new.receive(crashed, 70_000).unwrap());
                assert_eq!(crashed.files().len(), 2);
                assert_eq!(listed(&crashed.crash(&mut Choices::first())), with);
            },
        );
        assert!(crashes > 60, "only {crashes} crashes were tested");
    }
}

#[test]
fn a_download_resumes_after_a_second_crash() {
    let sample = Sample::new(9, 2 * PAYLOAD + 300);
    let begun = MemDisk::new();
    send(&mut sample.begin(&begun).unwrap(), &sample.bytes(), 30_000, 140_000).unwrap();
    for seed in 0..12 {
        for cut in 0.. {
            let disk = begun.crash(&mut Choices::seeded(seed));
            disk.cut_power_after(cut);
            let is_done = sample.receive(&disk, 30_000).is_ok();
            let again = disk.crash(&mut Choices::seeded(seed ^ cut));
            let is_there = listed(&again) == [sample.clone()];
            assert!(is_there || !is_done);
            sample.check(&sample.receive(&again, 30_000).unwrap());
            if is_done {
                break;
            }
        }
    }
}

#[test]
fn a_crash_while_pruning_keeps_the_needed_snapshots() {
    let samples = [3, 4, 5, 9].map(|index| Sample::new(index, 100));
    let [_, _, kept, newer] = &samples;
    let leave = |disk: &MemDisk, at_index, ending| {
        disk.set_content(&name(at(at_index, 2), ending), vec![1; 600]);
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
            assert!(!is_done || found.len() == 2);
            prune(crashed, kept.last_included).unwrap();
            let names = crashed.crash(&mut Choices::first()).list().unwrap();
            assert_eq!(names, [kept.file(), newer.file(), name(at(10, 2), "part")]);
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
    let sample = Sample { meta: vec![7; 1588], ..Sample::new(9, PAYLOAD + 300) };
    assert_eq!((sample.bytes().len() - FOOTER) % MemDisk::SECTOR_BYTES, 0);
    disk.fail(OperationKind::SyncData, 0, Fault::Io);
    disk.fail(OperationKind::Remove, 0, Fault::Io);
    sample.receive(&disk, 20_000).unwrap_err();
    assert_eq!(disk.list().unwrap(), [sample.part()]);
    let part = sample.begin(&disk).unwrap();
    assert!(part.is_complete(), "the visible data is valid");
    part.finish(IDENTITY).unwrap();
    assert_eq!(listed(&disk.crash(&mut Choices::first())), [sample]);
}

#[test]
fn a_partial_download_is_verified_after_a_crash() {
    // The disk holds a mix of sectors from two snapshots that end at the same entry but have
    // different bodies.
    let old = Sample { body: crate::snapshot::body(2 * PAYLOAD, 1), ..Sample::new(9, 0) };
    let new = Sample { body: crate::snapshot::body(2 * PAYLOAD, 2), ..Sample::new(9, 0) };
    let disk = MemDisk::new();
    disk.set_content(&new.part(), old.bytes());
    let file = disk.open(&new.part()).unwrap();
    let bytes = new.bytes();
    for (number, sector) in bytes.chunks(MemDisk::SECTOR_BYTES).enumerate() {
        let offset = u64::try_from(number * MemDisk::SECTOR_BYTES).unwrap();
        quorate_log::DiskFile::write_at(&file, sector, offset).unwrap();
    }
    for seed in 0..40 {
        let crashed = disk.crash(&mut Choices::seeded(seed));
        let length = u64::try_from(bytes.len()).unwrap();
        let begin =
            || quorate_log::SnapshotDownload::begin(&crashed, new.last_included, length, LIMIT);
        let mut part = begin().unwrap();
        send(&mut part, &bytes, 10_000, u64::MAX).unwrap();
        match part.finish(IDENTITY) {
            Ok(file) => new.check(&file),
            // The valid prefix belonged to the old file, so the download starts over.
            Err(_) => assert_eq!(begin().unwrap().received(), 0),
        }
        for found in snapshots(&crashed, IDENTITY).unwrap() {
            new.check(&found.file.unwrap());
        }
    }
}
