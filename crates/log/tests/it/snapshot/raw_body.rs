//! Reads of the body of a damaged file, in which each byte must keep its offset.

use std::io::{self, Read};

use quorate_log::{Disk, DiskFile, Fault, MemDisk, MemFile, OperationKind, RawBody};

use crate::snapshot::parts::{BODY_BYTES, OUTSIDE, PARTS};
use crate::snapshot::{CHUNK_HEADER_BYTES, FOOTER_BYTES, HEADER_BYTES, PAYLOAD_BYTES, Sample};

const SECTOR: usize = 512;

/// The size of the metadata of a delta or a value file.
const DELTA_META: usize = 8;

#[test]
fn either_the_header_or_the_footer_locates_the_body() {
    const LOST_BYTES: usize = 100;
    let sample = Sample::at(5).with_body_bytes(BODY_BYTES);
    let intact = sample.bytes();
    let footer_start = intact.len() - FOOTER_BYTES;

    let without_header = [&[0; HEADER_BYTES], &intact[HEADER_BYTES..]].concat();
    let without_footer = intact[..footer_start].to_vec();
    let truncated = intact[..footer_start - LOST_BYTES].to_vec();
    let cases = [
        ("intact", intact, BODY_BYTES),
        ("without a header", without_header, BODY_BYTES),
        ("without a footer", without_footer, BODY_BYTES),
        ("truncated", truncated, BODY_BYTES - LOST_BYTES),
    ];

    for (case, bytes, body_bytes) in cases {
        let disk = MemDisk::new();
        disk.set_content(&sample.file(), bytes);

        let body = open(&disk, &sample);

        assert_eq!(body.body_bytes(), body_bytes as u64, "{case}");
        assert!(read_to_end(body) == sample.body[..body_bytes], "{case}");
    }
}

#[test]
fn a_file_without_a_header_and_a_footer_is_read_as_a_delta() {
    let disk = MemDisk::new();
    let sample = Sample { meta: vec![1; DELTA_META], ..Sample::at(5).with_body_bytes(BODY_BYTES) };
    let mut bytes = sample.bytes();
    bytes[..HEADER_BYTES].fill(0);
    bytes.truncate(bytes.len() - FOOTER_BYTES);
    disk.set_content(&sample.file(), bytes);

    assert!(read_to_end(open(&disk, &sample)) == sample.body);
}

#[test]
fn a_part_has_the_bytes_of_the_body_without_the_headers_of_chunks() {
    let (disk, sample) = disk_with_sample();
    let body = open(&disk, &sample);

    for (offset, length) in PARTS {
        let mut buffer = vec![0; length];
        body.read_body_at(&mut buffer, offset as u64).unwrap();
        assert!(buffer == sample.body[offset..][..length], "{length} bytes at {offset}");
    }
}

#[test]
fn a_part_past_the_body_is_an_error() {
    let (disk, sample) = disk_with_sample();
    let body = open(&disk, &sample);

    for offset in OUTSIDE {
        let error = body.read_body_at(&mut [0; 2], offset).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "at {offset}");
    }
}

#[test]
fn a_read_fails_if_the_file_was_truncated_after_it_was_opened() {
    let (disk, sample) = disk_with_sample();
    let body = open(&disk, &sample);

    // The file loses its footer and the last byte of the body.
    let mut bytes = sample.bytes();
    bytes.truncate(bytes.len() - FOOTER_BYTES - 1);
    disk.set_content(&sample.file(), bytes);

    let error = body.read_body_at(&mut vec![0; BODY_BYTES], 0).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
}

#[test]
fn an_intact_body_needs_one_read_for_each_chunk() {
    let (disk, sample) = disk_with_sample();
    let body = open(&disk, &sample);

    // Any further read fails.
    let chunks = BODY_BYTES.div_ceil(PAYLOAD_BYTES);
    disk.fail(OperationKind::Read, chunks as u64, Fault::Io);

    body.read_body_at(&mut vec![0; BODY_BYTES], 0).unwrap();
}

#[test]
fn exactly_the_bytes_of_an_unreadable_sector_become_zeros() {
    // The sectors hold the file's header, only payload, and the header of the second chunk.
    for sector in [0, 3, PAYLOAD_BYTES / SECTOR] {
        let (disk, sample) = disk_with_sample();
        disk.break_sector(&sample.file(), sector as u64);

        let mut expected = sample.body.clone();

        for (offset, byte) in expected.iter_mut().enumerate() {
            let chunk_headers = offset / PAYLOAD_BYTES + 1;
            let file_offset =
                HEADER_BYTES + sample.meta.len() + chunk_headers * CHUNK_HEADER_BYTES + offset;
            if file_offset / SECTOR == sector {
                *byte = 0;
            }
        }

        assert!(read_to_end(open(&disk, &sample)) == expected, "sector {sector}");
    }
}

fn disk_with_sample() -> (MemDisk, Sample) {
    let disk = MemDisk::new();
    let sample = Sample::at(5).with_body_bytes(BODY_BYTES);
    sample.write(&disk).unwrap();
    (disk, sample)
}

fn open(disk: &MemDisk, sample: &Sample) -> RawBody<MemFile> {
    let file = disk.open(&sample.file()).unwrap();
    let file_bytes = file.length().unwrap();
    RawBody::new(file, file_bytes)
}

/// Reads the body in pieces that are aligned with neither the chunks nor the sectors.
fn read_to_end(mut body: RawBody<MemFile>) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        // The piece begins without zeros, so each zero comes from the reader.
        let mut piece = [0xff; 10_007];
        match body.read(&mut piece).unwrap() {
            0 => return bytes,
            count => bytes.extend_from_slice(&piece[..count]),
        }
        assert!(bytes.len() <= BODY_BYTES, "the reader passes the end of the body");
    }
}
