//! The decision table of recovery in `docs/internals/log-format.md`, checked with forged segments.

use quorate_log::FormatError::{Blank, Checksum, OutOfOrder, OutOfRange, Stale};
use quorate_log::{Disk, FormatError, MemDisk, Note, OpenError};

use crate::model::{IDENTITY, block, open};
use Outcome::{Clean, Damaged, Torn};
use Part::{Block, Garbage, Marker, Opened, Segment, Vote, Zeros};

/// A piece of a log. Each piece follows the previous one, and a record header has 64 bytes.
#[derive(Clone, Copy, Debug)]
enum Part {
    /// The start of a file.
    Segment(Header),
    /// The first record of this incarnation.
    Opened(u32),
    /// A hard state with this incarnation and this `synced` position.
    Vote(u32, u64),
    /// A marker with this `synced` position.
    Marker(u64),
    /// A block of one entry with this index.
    Block(u64),
    Zeros(usize),
    Garbage,
}

/// The fields of a segment header.
#[derive(Clone, Copy, Debug)]
struct Header {
    number: u32,
    member: u64,
    previous_end: u64,
    synced: u64,
    last_index: u64,
    term: u64,
}

const FIRST: Header = Header {
    number: 1,
    member: IDENTITY.member,
    previous_end: at(1, 0),
    synced: 0,
    last_index: 0,
    term: 0,
};

/// The header that continues a new log.
const SECOND: Header = Header { number: 2, previous_end: at(1, 192), ..FIRST };

/// The result of opening a log, with the reported position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Clean,
    Torn(u64, FormatError),
    Damaged(u64, FormatError),
}

const fn at(segment: u32, offset: u64) -> u64 {
    (segment as u64) << 32 | offset
}

fn name(number: u32) -> String {
    format!("log-{number:016x}.seg")
}

fn segment_header(header: Header) -> Vec<u8> {
    let Header { number, member, previous_end, synced, last_index, term } = header;
    let mut fields = 2_u32.to_le_bytes().to_vec();
    // The number shares its eight bytes with the incarnation, which is 1.
    let numbers = at(1, number.into());
    for field in [IDENTITY.cluster, member, numbers, previous_end, synced, last_index, 0, term] {
        fields.extend(field.to_le_bytes());
    }
    fields.extend(
        [0, 0, 0, IDENTITY.directory, MemDisk::SALT.into(), 0].map(u64::to_le_bytes).concat(),
    );
    [b"quorlg\r\n", &crc32c::crc32c(&fields).to_le_bytes()[..], &fields].concat()
}

/// Encodes a part that begins at `position`.
fn encode(part: Part, position: u64) -> Vec<u8> {
    let (kind, incarnation, synced, first, body) = match part {
        Segment(header) => return segment_header(header),
        Zeros(length) => return vec![0; length],
        Garbage => return vec![0xab; 64],
        Opened(incarnation) => (1, incarnation, 0, 0, Vec::new()),
        Vote(incarnation, synced) => (2, incarnation, synced, 0, Vec::new()),
        Block(first) => (3, 1, 0, first, block(1, 1, 1, 3, 2).bytes().to_vec()),
        Marker(synced) => (4, 1, synced, 0, Vec::new()),
    };
    let length = u32::try_from(body.len()).unwrap();
    let fields = [
        [kind, position, synced].map(u64::to_le_bytes).concat(),
        [incarnation, length, crc32c::crc32c(&body), length.min(1)].map(u32::to_le_bytes).concat(),
        [first, length.min(1).into()].map(u64::to_le_bytes).concat(),
    ]
    .concat();
    let checksum = crc32c::crc32c(&fields) ^ MemDisk::SALT;
    [b"qRe\xc1", &checksum.to_le_bytes()[..], &fields, &body].concat()
}

/// Opens a directory that has a valid identity and these segments.
fn recover(parts: &[Part]) -> Outcome {
    let disk = MemDisk::new();
    drop(open(&disk).unwrap());
    disk.remove(&name(1)).unwrap();
    let mut number = 1;
    for part in parts {
        if let Segment(header) = part {
            number = header.number;
        }
        let mut bytes = disk.content(&name(number)).unwrap_or_default();
        bytes.extend(encode(*part, at(number, bytes.len().try_into().unwrap())));
        disk.set_content(&name(number), bytes);
    }
    let position = |file: &str, offset| {
        let digits = file.strip_prefix("memory/log-").unwrap().strip_suffix(".seg").unwrap();
        at(u32::from_str_radix(digits, 16).unwrap(), offset)
    };
    match open(&disk) {
        Ok((_, recovered)) => match recovered.notes.first() {
            None => Clean,
            Some(Note::TornTail { file, offset, what }) => Torn(position(file, *offset), *what),
        },
        Err(OpenError::Damaged { file, offset, what }) => Damaged(position(&file, offset), what),
        Err(error) => panic!("{parts:?}: {error}"),
    }
}

/// Checks the outcome of parts that follow a new log, which ends at offset 192.
fn check(cases: &[(&[Part], Outcome)]) {
    for (parts, outcome) in cases {
        assert_eq!(
            recover(&[&[Segment(FIRST), Opened(1)], *parts].concat()),
            *outcome,
            "{parts:?}"
        );
    }
}

#[test]
fn a_log_ends_cleanly_before_zeros_markers_and_earlier_incarnations() {
    check(&[
        (&[], Clean),
        (&[Block(1), Zeros(64)], Clean),
        (&[Marker(at(1, 192))], Clean),
        (&[Opened(2), Vote(1, 0)], Clean),
        (&[Opened(2), Zeros(64), Vote(1, 0)], Clean),
        (&[Opened(2), Segment(Header { previous_end: at(1, 256), ..SECOND })], Clean),
        (&[Segment(SECOND)], Clean),
        // Segment numbers start at 1, so this file is not part of the log.
        (&[Segment(Header { number: 0, ..FIRST })], Clean),
    ]);
}

#[test]
fn an_incomplete_write_is_torn_unless_later_data_proves_that_it_was_durable() {
    let end = at(1, 192);
    let later = at(1, 256);
    let second = Header { previous_end: later, ..SECOND };
    let third = Header { number: 3, synced: later, ..second };
    check(&[
        (&[Garbage], Torn(end, Checksum)),
        (&[Garbage, Marker(later)], Damaged(end, Checksum)),
        (&[Opened(1)], Torn(end, Stale)),
        (&[Zeros(64), Segment(Header { synced: end, ..second })], Torn(end, Blank)),
        (&[Zeros(64), Segment(Header { synced: later, ..second })], Damaged(end, Blank)),
        (&[Zeros(64), Segment(third)], Damaged(end, Blank)),
        (&[Zeros(64), Segment(Header { member: 9, ..third })], Clean),
    ]);
    // Recovery reads 256 KiB at a time, and the proof may lie across or beyond that boundary.
    for gap in [8, 64, (256 << 10) - 64, (256 << 10) - 8, 256 << 10, 600 << 10] {
        check(&[
            (&[Zeros(gap), Vote(1, end)], Torn(end, if gap < 64 { Checksum } else { Blank })),
            (&[Garbage, Zeros(gap), Vote(1, later)], Damaged(end, Checksum)),
        ]);
    }
}

#[test]
fn valid_data_that_contradicts_the_log_is_damage() {
    let record = Damaged(at(1, 192), OutOfOrder);
    let header = Damaged(at(2, 0), OutOfOrder);
    check(&[
        (&[Vote(2, 0)], record),
        (&[Vote(1, at(1, 200))], record),
        (&[Block(0)], record),
        (&[Block(2)], record),
        (&[Segment(Header { last_index: 1, ..SECOND })], header),
        (&[Segment(Header { term: 1, ..SECOND })], header),
        (&[Segment(Header { synced: at(2, 128), ..SECOND })], header),
    ]);
}

#[test]
fn the_first_segment_needs_a_valid_header() {
    assert_eq!(recover(&[Garbage, Garbage, Opened(1)]), Damaged(at(1, 0), Checksum));
    let continued = Segment(Header { previous_end: at(0, 192), ..FIRST });
    assert_eq!(recover(&[continued, Opened(1)]), Damaged(at(1, 0), OutOfOrder));
}

#[test]
fn counters_that_could_overflow_are_damage() {
    check(&[
        (&[Segment(SECOND), Opened(u32::MAX - 1)], Clean),
        (&[Opened(u32::MAX)], Damaged(at(1, 256), OutOfRange)),
    ]);
    let highest = 1 << 31;
    let rejected = Damaged(at(highest + 1, 0), OutOfRange);
    for (number, outcome) in [(highest, Clean), (highest + 1, rejected)] {
        let header = Header { number, previous_end: at(number - 1, 192), ..FIRST };
        assert_eq!(recover(&[Segment(header), Opened(1)]), outcome);
    }
}
