//! The decision table of recovery in `docs/internals/log-format.md`, checked with forged segments.

use quorate_log::FormatError::{Blank, Checksum, OutOfOrder, OutOfRange, Stale};
use quorate_log::{Disk, FormatError, MemDisk, Note, OpenError};

use crate::model::{IDENTITY, entry, open};
use Outcome::{Clean, Damaged, Torn};
use Part::{Block, Garbage, Marker, Opened, Segment, Vote, Zeros};

/// A piece of a log. Each piece follows the previous one, and a record header has 64 bytes.
#[derive(Clone, Copy, Debug)]
enum Part {
    /// The start of a file.
    Segment(Header),
    /// The first record of an incarnation, which begins each time the log is opened.
    Opened {
        incarnation: u32,
    },
    /// A hard state. `synced` is the durable end of the log at the time of its write.
    Vote {
        incarnation: u32,
        synced: u64,
    },
    /// A marker, which proves that the log was durable up to `synced`.
    Marker {
        synced: u64,
    },
    /// A block of one entry.
    Block {
        index: u64,
    },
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
const SECOND: Header = Header { number: 2, previous_end: NEW_LOG_END, ..FIRST };

/// The result of opening a log, with the reported position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Clean,
    Torn(u64, FormatError),
    Damaged(u64, FormatError),
}

/// The first record of a new log.
const OPENED: Part = Opened { incarnation: 1 };

/// The end of a new log, which has a segment header and an `Opened` record.
const NEW_LOG_END: u64 = at(1, 192);

/// The position after one further record without a body.
const AFTER_NEXT_RECORD: u64 = at(1, 256);

/// Encodes a position in the log.
const fn at(segment: u32, offset: u64) -> u64 {
    (segment as u64) << 32 | offset
}

fn name(number: u32) -> String {
    format!("log-{number:016x}.seg")
}

fn segment_header(header: Header) -> Vec<u8> {
    let Header { number, member, previous_end, synced, last_index, term } = header;
    let mut fields = 2_u32.to_le_bytes().to_vec();

    // The segment number and the incarnation, which is 1, are packed like a position.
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
        Opened { incarnation } => (1, incarnation, 0, 0, Vec::new()),
        Vote { incarnation, synced } => (2, incarnation, synced, 0, Vec::new()),
        Block { index } => (3, 1, 0, index, entry(1).seed(2).of_bytes(3).bytes().to_vec()),
        Marker { synced } => (4, 1, synced, 0, Vec::new()),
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

/// Appends the parts of each case to a new log, and checks the outcome of opening it.
fn assert_outcomes(cases: &[(&[Part], Outcome)]) {
    for (parts, outcome) in cases {
        assert_eq!(recover(&[&[Segment(FIRST), OPENED], *parts].concat()), *outcome, "{parts:?}");
    }
}

#[test]
fn a_log_ends_cleanly_before_zeros_markers_and_earlier_incarnations() {
    assert_outcomes(&[
        (&[], Clean),
        (&[Block { index: 1 }, Zeros(64)], Clean),
        (&[Marker { synced: NEW_LOG_END }], Clean),
        (&[Opened { incarnation: 2 }, Vote { incarnation: 1, synced: 0 }], Clean),
        (&[Opened { incarnation: 2 }, Zeros(64), Vote { incarnation: 1, synced: 0 }], Clean),
        (
            &[
                Opened { incarnation: 2 },
                Segment(Header { previous_end: AFTER_NEXT_RECORD, ..SECOND }),
            ],
            Clean,
        ),
        (&[Segment(SECOND)], Clean),
        // Segment numbers start at 1, so this file is not part of the log.
        (&[Segment(Header { number: 0, ..FIRST })], Clean),
    ]);
}

#[test]
fn an_incomplete_write_is_torn_unless_later_data_proves_that_it_was_durable() {
    // Each log breaks off at `end`. A later header proves that the lost record was durable if its
    // `synced` lies past `end`.
    let end = NEW_LOG_END;
    let later = AFTER_NEXT_RECORD;
    let second = Header { previous_end: later, ..SECOND };
    let third = Header { number: 3, synced: later, ..second };

    assert_outcomes(&[
        (&[Garbage], Torn(end, Checksum)),
        (&[Garbage, Marker { synced: later }], Damaged(end, Checksum)),
        (&[Opened { incarnation: 1 }], Torn(end, Stale)),
        (&[Zeros(64), Segment(Header { synced: end, ..second })], Torn(end, Blank)),
        (&[Zeros(64), Segment(Header { synced: later, ..second })], Damaged(end, Blank)),
        (&[Zeros(64), Segment(third)], Damaged(end, Blank)),
        // A segment of another member (9) does not prove that this log's lost record was durable.
        (&[Zeros(64), Segment(Header { member: 9, ..third })], Clean),
    ]);
}

#[test]
fn the_proof_of_durability_is_found_at_any_distance() {
    // Recovery reads 256 KiB at a time, and the proof may lie across or beyond that boundary.
    const WINDOW: usize = 256 << 10;
    let end = NEW_LOG_END;
    let later = AFTER_NEXT_RECORD;

    for gap in [8, 64, WINDOW - 64, WINDOW - 8, WINDOW, 600 << 10] {
        // A gap that is shorter than a header makes the next header look corrupt, not blank.
        let what = if gap < 64 { Checksum } else { Blank };
        assert_outcomes(&[
            (&[Zeros(gap), Vote { incarnation: 1, synced: end }], Torn(end, what)),
            (
                &[Garbage, Zeros(gap), Vote { incarnation: 1, synced: later }],
                Damaged(end, Checksum),
            ),
        ]);
    }
}

#[test]
fn valid_data_that_contradicts_the_log_is_damage() {
    let record = Damaged(NEW_LOG_END, OutOfOrder);
    let header = Damaged(at(2, 0), OutOfOrder);

    assert_outcomes(&[
        // The incarnation was never opened, or the record was durable before its write.
        (&[Vote { incarnation: 2, synced: 0 }], record),
        (&[Vote { incarnation: 1, synced: at(1, 200) }], record),
        // The log must start with entry 1.
        (&[Block { index: 0 }], record),
        (&[Block { index: 2 }], record),
        // The header disagrees with the empty log before it, or was durable before its write.
        (&[Segment(Header { last_index: 1, ..SECOND })], header),
        (&[Segment(Header { term: 1, ..SECOND })], header),
        (&[Segment(Header { synced: at(2, 128), ..SECOND })], header),
    ]);
}

#[test]
fn the_first_segment_needs_a_valid_header() {
    assert_eq!(recover(&[Garbage, Garbage, OPENED]), Damaged(at(1, 0), Checksum));

    // Segment 1 cannot continue an earlier one.
    let continued = Segment(Header { previous_end: at(0, 192), ..FIRST });
    assert_eq!(recover(&[continued, OPENED]), Damaged(at(1, 0), OutOfOrder));
}

#[test]
fn an_incarnation_that_could_overflow_is_damage() {
    assert_outcomes(&[
        (&[Segment(SECOND), Opened { incarnation: u32::MAX - 1 }], Clean),
        (&[Opened { incarnation: u32::MAX }], Damaged(AFTER_NEXT_RECORD, OutOfRange)),
    ]);
}

#[test]
fn a_segment_number_that_could_overflow_is_damage() {
    let highest = 1 << 31;
    let rejected = Damaged(at(highest + 1, 0), OutOfRange);

    for (number, outcome) in [(highest, Clean), (highest + 1, rejected)] {
        let header = Header { number, previous_end: at(number - 1, 192), ..FIRST };
        assert_eq!(recover(&[Segment(header), OPENED]), outcome);
    }
}
