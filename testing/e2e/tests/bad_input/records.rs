//! An independent parser for the record boundaries of a log segment.

/// The first bytes of each record.
pub(crate) const MAGIC: [u8; 4] = *b"qRe\xc1";

/// The length of a segment header.
const SEGMENT_HEADER: usize = 128;
/// The length of a record header.
pub(crate) const HEADER: usize = 64;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Opened,
    HardState,
    Block,
    Marker,
}

/// The type and position of a record.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Record {
    pub(crate) kind: Kind,
    pub(crate) offset: usize,
    bytes: usize,
}

/// Returns the records of a segment.
pub(crate) fn read(segment: &[u8]) -> Vec<Record> {
    let mut records = Vec::new();
    let mut offset = SEGMENT_HEADER;
    while let Some(header) = segment.get(offset..offset + HEADER)
        && header.starts_with(&MAGIC)
    {
        let kind = match header[8] {
            1 => Kind::Opened,
            2 => Kind::HardState,
            3 => Kind::Block,
            4 => Kind::Marker,
            other => panic!("a record of kind {other} at {offset}"),
        };
        let body = u32::from_le_bytes(header[36..40].try_into().unwrap());
        let bytes = (HEADER + usize::try_from(body).unwrap()).next_multiple_of(8);
        records.push(Record { kind, offset, bytes });
        if kind == Kind::Marker {
            break;
        }
        offset += bytes;
    }
    records
}

/// Returns the offset at which the log would write its next record. If the segment ends with a
/// marker record, the next record overwrites that marker.
pub(crate) fn tail(segment: &[u8]) -> usize {
    let records = read(segment);
    let last = records.last().expect("a segment has records");
    if last.kind == Kind::Marker { last.offset } else { last.offset + last.bytes }
}
