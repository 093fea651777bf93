//! Reads of a part of the body, which value files use.

use std::io::Write;

use quorate_log::{
    Disk, DiskFile, MemDisk, RealDisk, SnapshotDamage, SnapshotError, SnapshotWriter,
};

use crate::snapshot::{IDENTITY, PAYLOAD_BYTES, Sample};

pub const BODY_BYTES: usize = 2 * PAYLOAD_BYTES + 300;

/// Parts of the body, as offset and length. Some end at a chunk's border, and some cross it.
pub const PARTS: [(usize, usize); 7] = [
    (0, 0),
    (7, 100),
    (PAYLOAD_BYTES - 10, 10),
    (PAYLOAD_BYTES - 10, 20),
    (PAYLOAD_BYTES + 5, PAYLOAD_BYTES),
    (0, BODY_BYTES),
    (BODY_BYTES - 1, 1),
];

/// Offsets at which two bytes exceed the body.
pub const OUTSIDE: [u64; 2] = [BODY_BYTES as u64 - 1, u64::MAX];

#[test]
fn a_part_has_the_bytes_of_the_body_without_the_headers_of_chunks() {
    let sample = Sample::at(5).with_body_bytes(BODY_BYTES);
    let file = sample.write(&MemDisk::new()).unwrap();

    for (offset, length) in PARTS {
        let mut buffer = vec![0; length];
        file.read_body_at(&mut buffer, offset as u64).unwrap();
        assert!(buffer == sample.body[offset..][..length], "{length} bytes at {offset}");
    }
}

#[test]
fn a_part_past_the_body_is_an_error() {
    let file = Sample::at(5).with_body_bytes(BODY_BYTES).write(&MemDisk::new()).unwrap();

    for offset in OUTSIDE {
        let error = file.read_body_at(&mut [0; 2], offset).unwrap_err();
        let is_truncated =
            matches!(error, SnapshotError::Damaged { what: SnapshotDamage::Truncated, .. });
        assert!(is_truncated, "{error}");
    }
}

#[test]
fn a_non_blocking_read_fails_on_a_disk_that_does_not_support_it() {
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(BODY_BYTES);
    let file = sample.write(&disk).unwrap();

    assert!(!file.try_read_body_at(&mut [0], 0));

    let boxed: Box<dyn DiskFile> = Box::new(disk.open(&sample.file()).unwrap());
    assert!(!boxed.try_read_at(&mut [0], 0));
}

#[test]
fn a_non_blocking_read_returns_the_right_bytes_or_fails() {
    let directory = tempfile::tempdir().unwrap();
    let disk = RealDisk::at(directory.path()).unwrap();
    let sample = Sample::at(5).with_body_bytes(BODY_BYTES);
    let mut writer = SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &[]).unwrap();
    writer.write_all(&sample.body).unwrap();
    let file = writer.finish().unwrap();

    // The kernel may evict any page, so a single read may fail.
    let mut successes = 0;
    for (offset, length) in PARTS.into_iter().filter(|(_, length)| *length > 0) {
        let mut buffer = vec![0; length];
        if file.try_read_body_at(&mut buffer, offset as u64) {
            assert!(buffer == sample.body[offset..][..length], "{length} bytes at {offset}");
            successes += 1;
        }
    }

    for offset in OUTSIDE {
        assert!(!file.try_read_body_at(&mut [0; 2], offset));
    }

    // Some file systems reject all such reads.
    let plain = disk.open(file.name()).unwrap();
    if plain.try_read_at(&mut [0], 0) {
        assert!(successes > 0);

        let boxed: Box<dyn DiskFile> = Box::new(plain);
        assert!(boxed.try_read_at(&mut [0], 0));
    }
}
