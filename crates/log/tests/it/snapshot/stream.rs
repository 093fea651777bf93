//! Snapshot streams: `SnapshotSink` produces the same bytes as `SnapshotWriter`, and
//! `SnapshotSource` rejects any damage to them.

use std::io::{self, Read, Write};

use quorate_log::{
    MemDisk, SNAPSHOT_META_BYTES_MAX, SnapshotError, SnapshotSink, SnapshotSource, SnapshotWriter,
};

use crate::snapshot::{IDENTITY, PAYLOAD, Sample};

fn sink(sample: &Sample, piece: usize) -> Vec<u8> {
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
fn source(bytes: &[u8], length: usize) -> Result<(Sample, Vec<u8>), SnapshotError> {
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
    for body in [0, 1, PAYLOAD - 1, PAYLOAD, PAYLOAD + 1, 3 * PAYLOAD, 3 * PAYLOAD + 7] {
        let sample = Sample::new(9, body);
        let bytes = sample.bytes();
        for piece in [PAYLOAD / 3, 2 * PAYLOAD + 1] {
            assert!(sink(&sample, piece) == bytes, "{body} bytes in pieces of {piece}");
        }
        let followed = [&bytes[..], b"more"].concat();
        assert_eq!(source(&followed, bytes.len()).unwrap(), (sample, b"more".to_vec()));
    }
}

#[test]
fn damage_is_noticed_wherever_it_is() {
    let sample = Sample::new(7, 40);
    let intact = sample.bytes();
    for at in 0..intact.len() {
        let mut bytes = intact.clone();
        bytes[at] ^= 1;
        let error = source(&bytes, bytes.len()).unwrap_err();
        assert!(matches!(error, SnapshotError::Damaged { .. }), "byte {at}: {error}");
        let error = source(&intact[..at], intact.len()).unwrap_err().to_string();
        assert!(error.contains(&format!("offset {at} (the file ends early)")), "{error}");
    }
    for length in [intact.len() - 1, intact.len() + 1, 191, 0] {
        let error = source(&intact, length).unwrap_err();
        assert!(matches!(error, SnapshotError::Damaged { .. }), "length {length}: {error}");
    }
}

#[test]
fn a_later_version_is_distinguished_from_damage() {
    let mut bytes = Sample::new(7, 40).bytes();
    bytes[12] = 2;
    let crc = crc32c::crc32c(&bytes[12..128]);
    bytes[8..12].copy_from_slice(&crc.to_le_bytes());
    let error = source(&bytes, bytes.len()).unwrap_err();
    assert!(matches!(error, SnapshotError::Newer { version: 2, .. }), "{error}");
}

#[test]
fn only_a_meta_part_that_is_too_long_is_rejected() {
    let longest = Sample { meta: vec![1; SNAPSHOT_META_BYTES_MAX], ..Sample::new(1, 9) };
    let bytes = sink(&longest, 9);
    assert_eq!(source(&bytes, bytes.len()).unwrap().0, longest);
    let meta = vec![0; SNAPSHOT_META_BYTES_MAX + 1];
    let error =
        SnapshotSink::create(io::sink(), 1, Sample::new(1, 0).last_included, &meta).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::InvalidInput);
}

#[test]
fn one_write_fills_the_rest_of_a_chunk() {
    let sample = Sample::new(9, 2 * PAYLOAD);
    let mut sink =
        SnapshotSink::create(io::sink(), IDENTITY.cluster, sample.last_included, &[]).unwrap();
    sink.write_all(&[1; 10]).unwrap();
    assert_eq!(sink.write(&sample.body).unwrap(), PAYLOAD - 10);
    let mut writer =
        SnapshotWriter::create(&MemDisk::new(), IDENTITY, sample.last_included, &[]).unwrap();
    writer.write_all(&[1; 10]).unwrap();
    assert_eq!(writer.write(&sample.body).unwrap(), PAYLOAD - 10);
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
    let bytes = Sample::new(7, 40).bytes();
    let open = |kind| {
        let stream = bytes[..50].chain(Failure(Some(kind))).chain(&bytes[50..]);
        SnapshotSource::open(stream, "a file", bytes.len().try_into().unwrap()).map(drop)
    };
    open(io::ErrorKind::Interrupted).unwrap();
    let error = open(io::ErrorKind::ConnectionReset).unwrap_err();
    assert!(matches!(error, SnapshotError::Io { offset: 50, .. }), "{error}");
}
