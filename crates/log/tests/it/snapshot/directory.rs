//! Listing and pruning snapshots.

use std::io;

use quorate_log::{
    Disk, FileId, Identity, Log, MemDisk, Options, SnapshotError, SnapshotWriter, deltas,
    partial_snapshot, prune, prune_deltas, snapshots, sweep_snapshots,
};

use crate::model::entry;
use crate::snapshot::{IDENTITY, Sample, end_at, junk, listed, name};

#[test]
fn snapshots_are_listed_with_the_newest_first() {
    let disk = MemDisk::new();
    assert_eq!(listed(&disk), []);

    // Write snapshots in a mixed order. They sort by index first, and by term second.
    let points = [(10, 2), (9, 2), (0x100, 7), (2, 1), (10, 3), (11, 1)];

    for (index, term) in points {
        let sample = Sample {
            last_included: entry(index).term(term).id(),
            ..Sample::at(index).with_body_bytes(30)
        };
        sample.write(&disk).unwrap();
    }

    let found: Vec<_> = listed(&disk).iter().map(|sample| sample.last_included).collect();
    assert_eq!(
        found,
        [
            entry(0x100).term(7).id(),
            entry(11).id(),
            entry(10).term(3).id(),
            end_at(10),
            end_at(9),
            entry(2).id()
        ]
    );
}

#[test]
fn unusable_files_are_kept_and_listed_with_their_error() {
    let disk = MemDisk::new();
    let [foreign, damaged, intact, moved] =
        [9, 8, 7, 6].map(|index| Sample::at(index).with_body_bytes(30));

    let other_cluster = Identity { cluster: 0xbad, ..IDENTITY };
    SnapshotWriter::create(&disk, other_cluster, foreign.last_included, &[])
        .unwrap()
        .finish()
        .unwrap();

    damaged.write(&disk).unwrap();
    disk.rot(&damaged.file(), 3, 1);

    intact.write(&disk).unwrap();

    disk.set_content(&moved.file(), intact.bytes());

    for other in ["log-0000000000000001.seg", "snapshot-1-1.snap", "snapshot.snap", "lock"] {
        disk.set_content(other, vec![0; 10]);
    }

    let files = disk.files();

    let found = snapshots(&disk, IDENTITY).unwrap();

    let names: Vec<_> =
        found.iter().map(|found| (found.name.clone(), found.last_included)).collect();
    let all = [&foreign, &damaged, &intact, &moved];
    assert_eq!(names, all.map(|sample| (sample.file(), sample.last_included)));

    let error = |at: usize| found[at].file.as_ref().unwrap_err();
    assert!(matches!(error(0), SnapshotError::Foreign { found: 0xbad, .. }), "{}", error(0));
    assert!(matches!(error(1), SnapshotError::Damaged { offset: 0, .. }), "{}", error(1));
    intact.assert_stored_in(found[2].file.as_ref().unwrap());
    assert!(matches!(error(3), SnapshotError::Mismatch { .. }), "{}", error(3));

    // Each error names its file, in one line.
    for (at, sample) in all.into_iter().enumerate().filter(|(at, _)| *at != 2) {
        assert!(error(at).to_string().contains(&sample.file()), "{}", error(at));
        assert!(!error(at).to_string().contains('\n'));
    }

    assert_eq!(disk.files(), files);
}

#[test]
fn pruning_removes_older_snapshots_and_obsolete_partial_files() {
    let disk = MemDisk::new();
    let samples = [3, 4, 5, 9].map(|index| Sample::at(index).with_body_bytes(100));

    for sample in &samples {
        sample.write(&disk).unwrap();
    }

    let left = [(4, "tmp"), (5, "part"), (6, "tmp"), (6, "part")];

    for (index, ending) in left {
        disk.set_content(&name(end_at(index), ending), junk());
    }

    disk.set_content("log-0000000000000001.seg", junk());

    let before = disk.operations().len();
    prune(&disk, end_at(5)).unwrap();

    let [_, _, kept, newer] = samples;
    let newer_left = [name(end_at(6), "part"), name(end_at(6), "tmp")];
    let mut expected = vec!["log-0000000000000001.seg".to_owned(), kept.file()];
    expected.extend(newer_left);
    expected.push(newer.file());
    assert_eq!(disk.list().unwrap(), expected);
    assert!(!disk.unsynced());

    // Files are removed oldest first, followed by one sync.
    let operations = disk.operations();
    let removed: Vec<_> = operations[before..].iter().map(|operation| &*operation.name).collect();
    let oldest_first = [(3, "snap"), (4, "snap"), (4, "tmp"), (5, "part")];
    let mut expected = oldest_first.map(|(index, ending)| name(end_at(index), ending)).to_vec();
    expected.push(String::new());
    assert_eq!(removed, expected);

    // Pruning again causes no disk operation.
    prune(&disk, end_at(5)).unwrap();
    assert_eq!(disk.operations().len(), operations.len());
}

#[test]
fn pruning_never_leaves_a_directory_without_a_snapshot_to_start_from() {
    let disk = MemDisk::new();
    prune(&disk, end_at(5)).expect("an empty directory has nothing to lose");

    let sample = Sample::at(4).with_body_bytes(100);
    sample.write(&disk).unwrap();

    // Neither a partial download nor a delta can replace the snapshot.
    let delta = format!("delta-{:016x}-{:016x}-{:016x}.snap", 9, 2, 7);

    for other in [name(end_at(9), "part"), delta] {
        disk.set_content(&other, junk());
    }

    // The only snapshot is older than each of these entries.
    for keep in [end_at(5), entry(4).term(3).id()] {
        let error = prune(&disk, keep).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
    }

    assert_eq!(listed(&disk), [sample]);

    // The snapshot is newer than this entry, so pruning succeeds and has nothing to remove.
    prune(&disk, entry(4).id()).unwrap();
    assert_eq!(disk.files().len(), 3);
}

#[test]
fn sweeping_keeps_partial_downloads() {
    let disk = MemDisk::new();
    let sample = Sample::at(4).with_body_bytes(100);
    sample.write(&disk).unwrap();
    disk.set_content(&name(end_at(9), "tmp"), junk());
    disk.set_content(&name(end_at(8), "part"), junk());

    sweep_snapshots(&disk).unwrap();

    assert_eq!(disk.list().unwrap(), [sample.file(), name(end_at(8), "part")]);
    assert!(!disk.unsynced());
}

#[test]
fn snapshots_share_a_directory_with_the_log() {
    let disk = MemDisk::new();
    let open = || Log::open(disk.clone(), IDENTITY, Options::default()).unwrap();
    drop(open());

    let sample = Sample::at(4).with_body_bytes(100);
    sample.write(&disk).unwrap();
    disk.set_content(&name(end_at(9), "tmp"), junk());
    disk.set_content(&name(end_at(8), "part"), junk());

    let (_, recovered) = open();

    assert!(!recovered.created);
    assert_eq!(listed(&disk), [sample]);
}

#[test]
fn deltas_and_partial_downloads_are_listed_separately() {
    let disk = MemDisk::new();
    Sample::at(4).with_body_bytes(100).write(&disk).unwrap();
    let delta = FileId { last_included: end_at(5), after: Some(7), chain: 0, through: 0 };
    SnapshotWriter::create(&disk, IDENTITY, delta, &[]).unwrap().finish().unwrap();
    disk.set_content(&format!("delta-{:016x}-{:016x}-{:016x}.part", 9, 2, 7), junk());

    assert_eq!(deltas(&disk).unwrap(), [delta]);
    assert_eq!(partial_snapshot(&disk).unwrap(), None);

    for index in [8, 6] {
        disk.set_content(&name(end_at(index), "part"), junk());
    }

    assert_eq!(partial_snapshot(&disk).unwrap(), Some(end_at(8)));
}

#[test]
fn pruning_deltas_removes_only_complete_deltas_that_are_unneeded() {
    let disk = MemDisk::new();
    Sample::at(4).with_body_bytes(100).write(&disk).unwrap();
    let delta = FileId { last_included: end_at(5), after: Some(7), chain: 0, through: 0 };
    SnapshotWriter::create(&disk, IDENTITY, delta, &[]).unwrap().finish().unwrap();
    disk.set_content(&format!("delta-{:016x}-{:016x}-{:016x}.part", 9, 2, 7), junk());

    for index in [8, 6] {
        disk.set_content(&name(end_at(index), "part"), junk());
    }

    let files = disk.list().unwrap().len();

    prune_deltas(&disk, |id| id != delta).unwrap();
    assert_eq!(disk.list().unwrap().len(), files);

    prune_deltas(&disk, |_| true).unwrap();
    assert_eq!(deltas(&disk).unwrap(), []);
    assert_eq!(disk.list().unwrap().len(), files - 1);
}

#[test]
fn pruning_skips_a_file_that_was_removed_after_the_listing() {
    let disk = MemDisk::new();
    let delta = FileId { last_included: end_at(5), after: Some(7), chain: 0, through: 0 };
    let file = SnapshotWriter::create(&disk, IDENTITY, delta, &[]).unwrap().finish().unwrap();

    // The callback runs between the listing and the removal, and removes the file first.
    prune_deltas(&disk, |_| disk.remove(file.name()).is_ok()).unwrap();

    assert_eq!(disk.files(), []);
}
