//! Snapshots of any length round-trip and have the documented format.

use std::io::{self, Read, Write};

use quorate_log::{
    Disk, MemDisk, RealDisk, SNAPSHOT_META_BYTES_MAX, SnapshotFile, SnapshotWriter, prune,
};

use crate::disk::MemDiskExt;
use crate::model::entry;
use crate::snapshot::{
    CHUNK_HEADER_BYTES, FOOTER_BYTES, HEADER_BYTES, IDENTITY, PAYLOAD_BYTES, Sample, Seed, end_at,
    name, random_bytes,
};

#[test]
fn snapshots_of_any_length_round_trip() {
    for length in [
        0,
        1,
        PAYLOAD_BYTES - 1,
        PAYLOAD_BYTES,
        PAYLOAD_BYTES + 1,
        3 * PAYLOAD_BYTES,
        3 * PAYLOAD_BYTES + 17,
    ] {
        for piece in [1 << 20, 30_011] {
            let disk = MemDisk::new();
            let sample = Sample::at(7).with_body_bytes(length);

            let mut writer =
                SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &sample.meta)
                    .unwrap();

            for piece in sample.body.chunks(piece) {
                writer.write_all(piece).unwrap();
                writer.flush().unwrap();
            }

            let written = writer.finish().unwrap();

            sample.assert_stored_in(&written);
            assert!(!disk.unsynced(), "a finished snapshot is durable");

            let chunks = length.div_ceil(PAYLOAD_BYTES);
            let bytes = HEADER_BYTES
                + sample.meta.len()
                + chunks * CHUNK_HEADER_BYTES
                + length
                + FOOTER_BYTES;
            let bytes = u64::try_from(bytes).unwrap();
            assert_eq!(disk.files(), [(sample.file(), bytes)]);
            assert_eq!(written.file_bytes(), bytes);
            assert_eq!(written.name(), &*sample.file());

            let opened = SnapshotFile::open(&disk, IDENTITY, &sample.file()).unwrap();
            sample.assert_stored_in(&opened);
            assert_eq!(opened.file_bytes(), bytes);

            opened.verify().unwrap();
        }
    }
}

#[test]
fn the_encoding_is_the_documented_one() {
    let sample = Sample {
        last_included: entry(0x1234).term(0x56).id(),
        meta: b"meta".into(),
        body: b"body!".into(),
    };

    // The header has the version, the cluster, the index, the term, and the length and the checksum
    // of the metadata.
    let mut header = Vec::from(*b"\x01\0\0\0");
    header.extend(0xc1_u64.to_le_bytes());
    header.extend(0x1234_u64.to_le_bytes());
    header.extend(0x56_u64.to_le_bytes());
    header.extend(4_u32.to_le_bytes());
    header.extend(crc32c::crc32c(b"meta").to_le_bytes());
    header.extend([0; 80]);
    let header_crc = crc32c::crc32c(&header);

    // The checksum of the only chunk covers its number, its length and its payload.
    let chunk_crc = crc32c::crc32c_append(header_crc, b"\0\0\0\0\0\0\0\0\x05\0\0\0body!");

    // The footer has that checksum, the number of chunks, and the lengths of the body and the file.
    let mut footer = Vec::from(chunk_crc.to_le_bytes());
    footer.extend(1_u64.to_le_bytes());
    footer.extend(5_u64.to_le_bytes());
    let file_bytes =
        HEADER_BYTES + sample.meta.len() + CHUNK_HEADER_BYTES + sample.body.len() + FOOTER_BYTES;
    footer.extend(u64::try_from(file_bytes).unwrap().to_le_bytes());
    footer.extend([0; 24]);
    let footer_crc = crc32c::crc32c_append(header_crc, &footer);

    let mut expected = Vec::from(*b"quorsn\r\n");
    expected.extend(header_crc.to_le_bytes());
    expected.extend(header);
    expected.extend(b"meta\0\0\0\0\0\0\0\0\x05\0\0\0");
    expected.extend(chunk_crc.to_le_bytes());
    expected.extend(b"body!quorse\r\n");
    expected.extend(footer_crc.to_le_bytes());
    expected.extend(footer);

    assert_eq!(sample.bytes(), expected);
    assert_eq!(sample.file(), "snapshot-0000000000001234-0000000000000056.snap");
}

#[test]
fn a_file_records_the_size_of_its_body_before_compression() {
    const PLAIN_BYTES: u64 = 5000;
    let disk = MemDisk::new();
    let mut writer = SnapshotWriter::create(&disk, IDENTITY, end_at(5), &[]).unwrap();
    writer.write_all(b"compressed").unwrap();

    let written = writer.finish_compressed(PLAIN_BYTES).unwrap();

    let opened = SnapshotFile::open(&disk, IDENTITY, written.name()).unwrap();
    assert_eq!(opened.plain_bytes(), PLAIN_BYTES);
}

#[test]
fn a_writer_accepts_metadata_up_to_the_size_limit() {
    let disk = MemDisk::new();

    for length in [0, 1, SNAPSHOT_META_BYTES_MAX] {
        let sample = Sample {
            last_included: entry(3).id(),
            meta: random_bytes(length, Seed(3)),
            body: random_bytes(9, Seed(4)),
        };
        sample.assert_stored_in(&sample.write(&disk).unwrap());
    }

    let before = disk.files();
    let meta = vec![0; SNAPSHOT_META_BYTES_MAX + 1];
    let error = SnapshotWriter::create(&disk, IDENTITY, entry(4).id(), &meta).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{error}");
    assert_eq!(disk.files(), before);
}

#[test]
fn raw_bytes_are_those_of_the_file() {
    let disk = MemDisk::new();
    let sample = Sample::at(9).with_body_bytes(PAYLOAD_BYTES + 5);
    let file = sample.write(&disk).unwrap();

    let mut raw = Vec::new();
    let mut piece = [0; 5000];
    loop {
        let offset = u64::try_from(raw.len()).unwrap();
        match file.read_raw(offset, &mut piece).unwrap() {
            0 => break,
            count => raw.extend_from_slice(&piece[..count]),
        }
    }

    assert_eq!(raw, sample.bytes());
    assert_eq!(file.read_raw(u64::MAX, &mut piece).unwrap(), 0);
    assert_eq!(file.read_raw(0, &mut []).unwrap(), 0);
}

#[test]
fn a_damaged_byte_fails_the_verification_of_exactly_one_part() {
    let disk = MemDisk::new();
    let sample = Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES + 5);
    let file = sample.write(&disk).unwrap();
    let length = file.file_bytes();

    // With parts of `body_start` bytes, one part ends exactly where the first chunk begins.
    let body_start = HEADER_BYTES + sample.meta.len();

    for part in [61, body_start, 50_000, 1 << 20] {
        let failed = || -> Vec<u64> {
            let offsets = (0..length).step_by(part);
            offsets.filter(|offset| file.verify_part(*offset, part as u64).is_err()).collect()
        };
        assert_eq!(failed(), []);

        for at in
            [0, HEADER_BYTES as u64, 1000, 100_000, length - FOOTER_BYTES as u64 - 1, length - 1]
        {
            disk.flip_bits(file.name(), at, 1);
            assert!(matches!(failed()[..], [offset] if offset <= at), "byte {at}, parts of {part}");

            // Flip the bit back.
            disk.flip_bits(file.name(), at, 1);
        }
    }
}

#[test]
fn a_snapshot_of_the_same_entry_is_replaced() {
    let disk = MemDisk::new();
    let old = Sample::at(5).with_body_bytes(100);
    let new = Sample { body: random_bytes(70_000, Seed(8)), ..old.clone() };
    let old_file = old.write(&disk).unwrap();

    let new_file = new.write(&disk).unwrap();

    new.assert_stored_in(&new_file);
    assert_eq!(disk.files().len(), 1);
    new.assert_stored_in(&SnapshotFile::open(&disk, IDENTITY, &new.file()).unwrap());

    // A handle that was already open still reads the old content.
    old.assert_stored_in(&old_file);
}

#[test]
fn an_open_snapshot_stays_readable_after_pruning() {
    let disk = MemDisk::new();
    let old = Sample::at(5).with_body_bytes(70_000);
    let new = Sample::at(6).with_body_bytes(10);
    let file = old.write(&disk).unwrap();
    let mut reader = file.reader();
    let mut body = vec![0; 1000];
    reader.read_exact(&mut body).unwrap();

    new.write(&disk).unwrap();
    prune(&disk, new.last_included).unwrap();
    assert_eq!(disk.files().len(), 1);

    reader.read_to_end(&mut body).unwrap();
    assert_eq!(body, old.body);
}

#[test]
fn a_dropped_writer_leaves_no_file() {
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(10);
    let mut writer = SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &[]).unwrap();
    writer.write_all(&random_bytes(200_000, Seed(1))).unwrap();
    assert_eq!(disk.files().len(), 1);

    drop(writer);
    assert_eq!(disk.files(), []);
}

#[test]
fn a_new_writer_replaces_only_its_own_temporary_file() {
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(10);

    for left in [sample.last_included, entry(4).id(), entry(6).term(3).id()] {
        disk.set_content(&name(left, "tmp"), vec![1; 100_000]);
    }

    let file = sample.write(&disk).unwrap();

    sample.assert_stored_in(&file);
    assert_eq!(disk.files().len(), 3, "other writers may be active");
    sample.assert_stored_in(&SnapshotFile::open(&disk, IDENTITY, &sample.file()).unwrap());
}

#[test]
fn concurrent_writers_never_finish_an_incomplete_file() {
    // Two writers are forbidden, but must still not produce an incomplete snapshot.
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(10);
    let first =
        SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &sample.meta).unwrap();
    let mut second =
        SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &sample.meta).unwrap();

    // The second writer has replaced the temporary file, so the first one finds no footer.

    let error = first.finish().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData, "{error}");

    // The failed writer has removed that file.
    second.write_all(&sample.body).unwrap();
    let error = second.finish().unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::NotFound, "{error}");
    assert_eq!(disk.files(), []);
}

#[test]
fn a_writer_continues_after_space_is_freed_on_a_full_disk() {
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(300_000);
    let mut writer =
        SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &sample.meta).unwrap();

    disk.limit_space(Some(100_000));

    let mut written = 0;
    let error = loop {
        match writer.write(&sample.body[written..]) {
            Ok(count) => written += count,
            Err(error) => break error,
        }
    };

    assert_eq!(error.kind(), io::ErrorKind::StorageFull, "{error}");
    assert!(error.to_string().starts_with("memory/snapshot-"), "{error}");

    disk.limit_space(None);
    writer.write_all(&sample.body[written..]).unwrap();
    sample.assert_stored_in(&writer.finish().unwrap());
}

#[test]
fn writing_works_on_a_real_disk() {
    let directory = tempfile::tempdir().unwrap();
    let disk = RealDisk::at(directory.path().join("member")).unwrap();
    let sample = Sample::at(5).with_body_bytes(2 * PAYLOAD_BYTES + 9);

    let mut writer =
        SnapshotWriter::create(&disk, IDENTITY, sample.last_included, &sample.meta).unwrap();
    writer.write_all(&sample.body).unwrap();
    let written = writer.finish().unwrap();
    assert_eq!(disk.list().unwrap(), [sample.file()]);

    let opened = SnapshotFile::open(&disk, IDENTITY, &sample.file()).unwrap();

    for file in [&written, &opened] {
        let mut body = Vec::new();
        file.reader().read_to_end(&mut body).unwrap();
        assert_eq!(file.last_included(), sample.last_included);
        assert_eq!(file.meta(), &*sample.meta);
        assert_eq!(body, sample.body);
    }
}
