//! Values that contain valid headers for their own offsets, as a malicious client would send them.

use quorate_log::{BlockBuilder, EntryKind};
use quorate_proto::etcdserverpb::PutRequest;
use quorate_raft::{Index, Term};
use quorate_state::{Entry, Principal};

use super::fixture::Fixture;

/// The key that the forged log record would create.
pub(super) const FORGED_KEY: &str = "forged";

pub(super) const RECORD_MAGIC: &[u8] = b"qRe\xc1";
pub(super) const FRAME_MAGIC: &[u8] = b"qFr\xc1";

pub(super) const SEGMENT: &str = "log-0000000000000001.seg";

/// The start of a trial value, by which the client learns where its values lie.
const MARKER: &[u8] = b"MARKER";

/// The length of each value. A longer one would move to a value file.
const VALUE_BYTES: usize = 200;

/// Returns a member in whose log a value contains a record that replaces the value's own entry.
pub(super) fn with_record(guessed_salt: u32) -> Fixture {
    let trial = Fixture::with_value(&padded(MARKER.to_vec()));
    let value_start = offset_of(MARKER, &trial.directory.content(SEGMENT).unwrap());
    let mut steps = trial.history.steps.iter();
    let (index, _) = steps.find(|(_, step)| offsets_of(MARKER, &step.body).count() == 1).unwrap();

    // Only aligned offsets are searched for records.
    let offset = value_start.next_multiple_of(8);
    let alignment = vec![0; offset - value_start];
    Fixture::with_value(&padded([alignment, record(offset, *index, guessed_salt)].concat()))
}

/// Returns a member in whose backup a value contains a frame that deletes all users.
pub(super) fn with_frame() -> Fixture {
    let trial = Fixture::with_value(&padded(MARKER.to_vec()));
    let offset = offset_of(MARKER, &trial.backup) - offset_of(FRAME_MAGIC, &trial.backup);
    Fixture::with_value(&padded(frame_without_users(offset)))
}

/// Returns the start of each occurrence of `needle`.
pub(super) fn offsets_of(needle: &[u8], bytes: &[u8]) -> impl Iterator<Item = usize> {
    (0..bytes.len()).filter(move |offset| bytes[*offset..].starts_with(needle))
}

fn offset_of(needle: &[u8], bytes: &[u8]) -> usize {
    offsets_of(needle, bytes).next().unwrap()
}

fn padded(mut value: Vec<u8>) -> Vec<u8> {
    assert!(value.len() <= VALUE_BYTES);
    value.resize(VALUE_BYTES, 0);
    value
}

/// Encodes a block record as in `docs/internals/log-format.md`.
fn record(offset: usize, index: Index, salt: u32) -> Vec<u8> {
    const KIND_BLOCK: u64 = 3;
    const INCARNATION: u32 = 1;
    const COUNT: u32 = 1;
    const TERM: u64 = 1;

    let put = Entry::new(PutRequest { key: FORGED_KEY.into(), ..Default::default() });
    let mut block = BlockBuilder::new();
    block.push(EntryKind::Command, 1, 1, &Entry { principal: Principal::System, ..put }.encode());
    let body = block.finish(index, Term::new(TERM)).bytes().clone();

    let position = 1 << 32 | offset as u64;
    let body_bytes = u32::try_from(body.len()).unwrap();
    let fields = [
        [KIND_BLOCK, position, position].map(u64::to_le_bytes).concat(),
        [INCARNATION, body_bytes, crc32c::crc32c(&body), COUNT].map(u32::to_le_bytes).concat(),
        [index.value(), TERM].map(u64::to_le_bytes).concat(),
    ]
    .concat();

    let checksum = crc32c::crc32c(&fields) ^ salt;
    [RECORD_MAGIC, &checksum.to_le_bytes(), &fields, &body].concat()
}

/// Encodes an empty section of users as in `docs/internals/snapshots.md`.
fn frame_without_users(offset: usize) -> Vec<u8> {
    const LABEL: [u8; 8] = *b"auth\x01\0\0\0";
    const IS_LAST: u8 = 1;

    let mut header = FRAME_MAGIC.to_vec();
    header.extend([offset as u64, 0].map(u64::to_le_bytes).concat());
    header.extend([IS_LAST, LABEL.len().try_into().unwrap()]);
    header.extend([0, 0, crc32c::crc32c(&LABEL)].map(u32::to_le_bytes).concat());

    let checksum = crc32c::crc32c(&header);
    [&header[..], &checksum.to_le_bytes(), &LABEL].concat()
}
