//! The log on a real file system.
#![expect(clippy::disallowed_methods, reason = "the tests inspect the files directly")]

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use quorate_log::{Disk, DiskFile, Identity, Log, OpenError, Options, RealDisk, Recovered};
use quorate_raft::Index;

use crate::headers::HEADER_BYTES;
use crate::model::{
    Contents, IDENTITY, SMALL, Step, append, entries, entry, sync, vote_for, workload,
};
use crate::snapshot::set_version;

type Opened = Result<(Log<RealDisk>, Recovered), OpenError>;

fn open(path: &Path, identity: Identity) -> Opened {
    Log::open(RealDisk::at(path).unwrap(), identity, SMALL)
}

#[test]
fn a_log_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");
    let (mut log, recovered) = open(&path, IDENTITY).unwrap();
    assert!(recovered.created);

    for step in workload() {
        if let Step::Append(changes) = step {
            append(&mut log, &changes);
            sync(&mut log);
        }
    }

    let contents = Contents::of(&log);
    drop(log);

    // Reopen the log three times. Only every other run ends with a clean shutdown.
    for incarnation in 2..5 {
        let (log, recovered) = open(&path, IDENTITY).unwrap();
        assert_eq!(recovered.incarnation, incarnation);
        assert!(recovered.notes.is_empty());
        assert_eq!(Contents::read_in_pieces(&log, 300), contents);

        if incarnation % 2 == 0 {
            log.close().unwrap();
        }
    }

    let names = RealDisk::at(&path).unwrap().list().unwrap();
    let segment_count = names.iter().filter(|name| name.ends_with(".seg")).count();
    assert!(segment_count > 3, "the workload must span several segments: {names:?}");
}

#[test]
fn a_log_with_default_sizes_survives_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let disk = RealDisk::at(directory.path().join("data")).unwrap();
    let (mut log, _) = Log::open(disk.clone(), IDENTITY, Options::default()).unwrap();
    let large = entries(2..=41).of_bytes(100_000);
    log.append(Some(vote_for(1).in_term(1)), &[entry(1).of_bytes(9), large.clone()]);
    sync(&mut log);
    log.close().unwrap();

    let (log, _) = Log::open(disk, IDENTITY, Options::default()).unwrap();

    assert_eq!(log.read(Index::new(2), Index::new(42), u64::MAX).unwrap(), [large]);
}

#[cfg(target_os = "linux")]
#[test]
fn compaction_frees_disk_space() {
    let directory = tempfile::tempdir().unwrap();
    let options = Options { cache_bytes: 0, ..SMALL };
    let disk = RealDisk::at(directory.path()).unwrap();
    let (mut log, _) = Log::open(disk, IDENTITY, options).unwrap();

    for index in 1..=9 {
        log.append(None, [&entry(index).of_bytes(800)]);
        sync(&mut log);
    }

    let contents = Contents::read_in_pieces(&log, 1000);

    // List the files that this process has open. A deleted file uses space until it is closed.
    let open_files = || {
        let links = fs::read_dir("/proc/self/fd").unwrap();
        let targets = links.filter_map(|link| fs::read_link(link.unwrap().path()).ok());
        let ours = targets.filter(|target| target.starts_with(directory.path()));
        ours.map(|target| target.to_str().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert!(open_files().iter().any(|name| name.ends_with(".seg")), "the last segment is open");

    log.compact(Index::new(7));
    sync(&mut log);

    let base = log.base();
    assert_eq!(Some(Contents::read_in_pieces(&log, 1000)), contents.compacted_to(base));

    let files = open_files();
    assert!(files.iter().all(|name| !name.contains("deleted")), "{files:?}");

    let names = RealDisk::at(directory.path()).unwrap().list().unwrap();
    let segment_count = names.iter().filter(|name| name.ends_with(".seg")).count();
    assert!(segment_count <= 3, "two segments and a spare remain");

    log.close().unwrap();
    let (log, recovered) = open(directory.path(), IDENTITY).unwrap();
    assert_eq!(recovered.base, base);
    assert_eq!(Some(Contents::read_in_pieces(&log, 1000)), contents.compacted_to(base));
}

#[test]
fn the_files_are_private() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("data");

    drop(open(&path, IDENTITY).unwrap());

    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&path), 0o700);

    let mut files = 0;
    for entry in fs::read_dir(&path).unwrap() {
        assert_eq!(mode(&entry.unwrap().path()), 0o600);
        files += 1;
    }

    assert!(files >= 3, "identity, lock and a segment");
}

#[test]
fn a_directory_in_use_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    let (log, _) = open(directory.path(), IDENTITY).unwrap();

    let error = open(directory.path(), IDENTITY).unwrap_err();

    assert!(matches!(error, OpenError::Locked { .. }), "{error}");

    let text = error.to_string();
    assert!(text.contains(directory.path().to_str().unwrap()), "{text}");

    drop(log);
    open(directory.path(), IDENTITY).unwrap();
}

#[test]
fn another_members_directory_is_rejected() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path(), IDENTITY).unwrap());

    for other in [Identity { member: 99, ..IDENTITY }, Identity { cluster: 0x99, ..IDENTITY }] {
        let error = open(directory.path(), other).unwrap_err();
        assert!(matches!(error, OpenError::Foreign { .. }), "{error}");

        let text = error.to_string();
        assert!(text.contains("member 17 of cluster c1"), "{text}");
        assert!(text.contains("99"), "{text}");
    }

    // The rejected attempts have not harmed the log.
    open(directory.path(), IDENTITY).unwrap();
}

#[test]
fn an_earlier_or_later_format_is_rejected_and_left_unchanged() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path(), IDENTITY).unwrap());
    let segment = "log-0000000000000001.seg";

    // Each case has a file, the size of its header, a version, and a part of the expected error.
    for (name, header_bytes, version, reason) in [
        ("identity", 64, 5, "0.3 or earlier"),
        ("identity", 64, 7, "format version 7"),
        (segment, 128, 1, "0.3 or earlier"),
        (segment, 128, 3, "format version 3"),
    ] {
        let path = directory.path().join(name);
        let intact = fs::read(&path).unwrap();
        let mut bytes = intact.clone();
        set_version(&mut bytes[..header_bytes], version);
        fs::write(&path, &bytes).unwrap();

        let error = open(directory.path(), IDENTITY).unwrap_err();

        assert!(error.to_string().contains(reason), "{error}");
        assert_eq!(fs::read(&path).unwrap(), bytes);

        fs::write(&path, intact).unwrap();
    }

    open(directory.path(), IDENTITY).unwrap();
}

#[test]
fn a_missing_parent_is_an_error() {
    let directory = tempfile::tempdir().unwrap();

    let result = RealDisk::at(directory.path().join("no/data"));

    assert!(result.is_err());
}

#[test]
fn the_batch_after_a_large_one_begins_on_a_new_page() {
    const PAGE_BYTES: usize = 4096;
    let directory = tempfile::tempdir().unwrap();
    let open = || Log::open(RealDisk::at(directory.path()).unwrap(), IDENTITY, Options::default());
    let (mut log, _) = open().unwrap();
    let blocks = [entry(1).of_bytes(5_000), entry(2).of_bytes(10)];

    for block in &blocks {
        log.append(None, [block]);
        sync(&mut log);
    }

    drop(log);

    // The first batch ends in the second page, so the second batch starts on the third.
    let bytes = fs::read(directory.path().join("log-0000000000000001.seg")).unwrap();
    assert!(bytes[2 * PAGE_BYTES + HEADER_BYTES..].starts_with(blocks[1].bytes()));

    let (log, _) = open().unwrap();
    assert_eq!(log.read(Index::new(1), Index::new(3), u64::MAX).unwrap(), blocks);
}

#[test]
fn preallocation_grows_a_file_and_never_shrinks_it() {
    let directory = tempfile::tempdir().unwrap();
    let file = RealDisk::at(directory.path()).unwrap().create("file").unwrap();

    for (length, expected) in [(5000, 5000), (100, 5000), (9000, 9000)] {
        file.allocate(length).unwrap();
        assert_eq!(file.length().unwrap(), expected);
    }
}

/// A successful sync has no visible effect, so this test uses a file system that rejects it.
#[cfg(target_os = "linux")]
#[test]
fn the_sync_of_a_directory_reaches_the_kernel() {
    let expected = fs::File::open("/proc").unwrap().sync_all().map_err(|error| error.kind());

    let result = RealDisk::at("/proc").unwrap().sync_dir();

    assert_eq!(result.map_err(|error| error.kind()), expected);
}

#[cfg(target_os = "linux")]
#[test]
fn the_sync_of_a_file_reaches_the_kernel() {
    let expected = fs::File::open("/dev/null").unwrap().sync_data().map_err(|error| error.kind());
    let file = RealDisk::at("/dev").unwrap().open("null").unwrap();

    let result = file.sync_data();

    // The kernel rejects a sync of this device, so a skipped sync would give another result.
    assert_eq!(result.map_err(|error| error.kind()), expected);
}

/// Even the superuser cannot create a directory in `/sys`.
#[cfg(target_os = "linux")]
#[test]
fn a_directory_that_cannot_be_created_reports_the_cause() {
    let expected = fs::create_dir("/sys/quorate").unwrap_err();

    let error = RealDisk::at("/sys/quorate").unwrap_err();

    assert_eq!(error.kind(), expected.kind());
}

#[test]
fn a_read_is_short_at_the_end_of_a_file_and_reports_errors() {
    let directory = tempfile::tempdir().unwrap();
    let file = RealDisk::at(directory.path()).unwrap().create("file").unwrap();
    file.write_at(b"0123456789", 0).unwrap();

    let mut buffer = *b"-----";
    let count = file.read_at(&mut buffer, 7).unwrap();
    assert_eq!(count, 3);
    assert_eq!(&buffer, b"789--");

    file.read_at(&mut buffer, u64::MAX).expect_err("the kernel rejects the offset");
}

#[test]
fn a_seal_that_cannot_be_opened_is_not_ignored() {
    let directory = tempfile::tempdir().unwrap();
    drop(open(directory.path(), IDENTITY).unwrap());

    // A directory with the name of the seal file cannot be opened for writing.
    fs::create_dir(directory.path().join("sealed")).unwrap();

    let error = open(directory.path(), IDENTITY).unwrap_err();

    assert!(matches!(&error, OpenError::Io { file, .. } if file.ends_with("sealed")), "{error}");
}
