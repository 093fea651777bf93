//! Snapshot streams: `SnapshotSink` produces the same bytes as `SnapshotWriter`, and
//! `SnapshotSource` rejects any damage to them.

use std::io::{self, Read, Write};

use quorate_log::{
    MemDisk, SNAPSHOT_META_BYTES_MAX, SnapshotError, SnapshotSink, SnapshotSource, SnapshotWriter,
};

use crate::snapshot::{FOOTER_BYTES, HEADER_BYTES, IDENTITY, PAYLOAD_BYTES, Sample, set_version};

fn encode(sample: &Sample, piece: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut sink =
        SnapshotSink::create(&mut bytes, IDENTITY.cluster, sample.last_included, &sample.meta)
            .unwrap();

    for piece in sample.body.chunks(piece) {
        sink.write_all(piece).unwrap();
    }

    let (_, length) = sink.finish().unwrap();
    assert_eq!(length, u64::try_from(bytes.len()).unwrap());
    bytes
}

/// Reads a snapshot, and also returns the bytes that follow it.
fn decode(bytes: &[u8], length: usize) -> Result<(Sample, Vec<u8>), SnapshotError> {
    let length = u64::try_from(length).unwrap();
    let mut source = SnapshotSource::open(bytes, "a file", length)?;
    assert_eq!(source.cluster(), IDENTITY.cluster);

    let mut body = Vec::new();
    let mut piece = [0; 10_007];
    loop {
        match source.read(&mut piece) {
            Ok(0) => break,
            Ok(count) => body.extend_from_slice(&piece[..count]),
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::InvalidData);
                return Err(*error.into_inner().unwrap().downcast().unwrap());
            }
        }
    }

    assert_eq!(source.read(&mut piece).unwrap(), 0, "the end stays the end");

    let sample =
        Sample { last_included: source.last_included(), meta: source.meta().to_vec(), body };
    Ok((sample, source.into_inner().to_vec()))
}

#[test]
fn a_sink_writes_what_a_writer_does_and_a_source_reads_it() {
    for body in [
        0,
        1,
        PAYLOAD_BYTES - 1,
        PAYLOAD_BYTES,
        PAYLOAD_BYTES + 1,
        3 * PAYLOAD_BYTES,
        3 * PAYLOAD_BYTES + 7,
    ] {
        let sample = Sample::at(9).with_body_bytes(body);
        let bytes = sample.bytes();

        for piece in [PAYLOAD_BYTES / 3, 2 * PAYLOAD_BYTES + 1] {
            assert!(encode(&sample, piece) == bytes, "{body} bytes in pieces of {piece}");
        }

        let followed = [&bytes[..], b"more"].concat();
        let (decoded, rest) = decode(&followed, bytes.len()).unwrap();
        assert_eq!(decoded, sample);
        assert_eq!(rest, b"more", "the source must not read past the footer");
    }
}

#[test]
fn a_flipped_bit_in_any_byte_is_noticed() {
    let intact = Sample::at(7).with_body_bytes(40).bytes();

    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;

        let error = decode(&bytes, bytes.len()).unwrap_err();

        assert!(matches!(error, SnapshotError::Damaged { .. }), "byte {at}: {error}");
    }
}

#[test]
fn a_stream_that_ends_early_is_reported_at_its_end() {
    let intact = Sample::at(7).with_body_bytes(40).bytes();

    for at in 0..intact.len() {
        let error = decode(&intact[..at], intact.len()).unwrap_err().to_string();

        assert!(error.contains(&format!("offset {at} (the file ends early)")), "{error}");
    }
}

#[test]
fn a_wrong_announced_length_is_damage() {
    let intact = Sample::at(7).with_body_bytes(40).bytes();

    for length in [intact.len() - 1, intact.len() + 1, HEADER_BYTES + FOOTER_BYTES - 1, 0] {
        let error = decode(&intact, length).unwrap_err();

        assert!(matches!(error, SnapshotError::Damaged { .. }), "length {length}: {error}");
    }
}

#[test]
fn a_later_version_is_distinguished_from_damage() {
    let mut bytes = Sample::at(7).with_body_bytes(40).bytes();
    set_version(&mut bytes[..HEADER_BYTES], 2);

    let error = decode(&bytes, bytes.len()).unwrap_err();

    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");
}

#[test]
fn a_sink_accepts_metadata_up_to_the_size_limit() {
    let longest =
        Sample { meta: vec![1; SNAPSHOT_META_BYTES_MAX], ..Sample::at(1).with_body_bytes(9) };
    let bytes = encode(&longest, 9);
    assert_eq!(decode(&bytes, bytes.len()).unwrap().0, longest);

    let meta = vec![0; SNAPSHOT_META_BYTES_MAX + 1];
    let error =
        SnapshotSink::create(io::sink(), IDENTITY.cluster, Sample::at(1).last_included, &meta)
            .unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
}

#[test]
fn one_write_to_a_sink_fills_the_rest_of_a_chunk() {
    let sample = Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES);
    let mut sink =
        SnapshotSink::create(io::sink(), IDENTITY.cluster, sample.last_included, &[]).unwrap();
    sink.write_all(&[1; 10]).unwrap();

    let accepted = sink.write(&sample.body).unwrap();

    assert_eq!(accepted, PAYLOAD_BYTES - 10);
}

#[test]
fn one_write_to_a_writer_fills_the_rest_of_a_chunk() {
    let sample = Sample::at(9).with_body_bytes(2 * PAYLOAD_BYTES);
    let mut writer =
        SnapshotWriter::create(&MemDisk::new(), IDENTITY, sample.last_included, &[]).unwrap();
    writer.write_all(&[1; 10]).unwrap();

    let accepted = writer.write(&sample.body).unwrap();

    assert_eq!(accepted, PAYLOAD_BYTES - 10);
}

/// A stream that fails once and then ends.
struct Failure(Option<io::ErrorKind>);

impl Read for Failure {
    fn read(&mut self, _: &mut [u8]) -> io::Result<usize> {
        self.0.take().map_or(Ok(0), |kind| Err(kind.into()))
    }
}

#[test]
fn a_source_retries_only_an_interrupted_read() {
    let bytes = Sample::at(7).with_body_bytes(40).bytes();

    // Open a stream that fails once after 50 bytes, in the middle of the header.
    let open = |kind| {
        let stream = bytes[..50].chain(Failure(Some(kind))).chain(&bytes[50..]);
        SnapshotSource::open(stream, "a file", bytes.len().try_into().unwrap()).map(drop)
    };

    open(io::ErrorKind::Interrupted).expect("the read is retried");

    let error = open(io::ErrorKind::ConnectionReset).unwrap_err();
    assert!(matches!(error, SnapshotError::Io { offset: 50, .. }), "{error}");
}
