//! Scans a log for all valid headers, and skips any damage between them.

use std::io;
use std::ops::ControlFlow;

use super::open::io_error;
use super::{SEGMENT_NUMBER_MAX, Window, check_owner, for_each_candidate, for_each_header};
use crate::disk::Disk;
use crate::error::{FormatError, OpenError, is_of_device};
use crate::format::{
    IdentityFile, RecordHeader, SEGMENT_HEADER_BYTES, Salt, SegmentHeader, VERSION, segment_name,
};

/// A header with a valid checksum, at the position for which it was written.
#[derive(Clone, Copy, Debug)]
pub(super) enum Header {
    Segment(SegmentHeader),
    Record(RecordHeader),
}

/// Visits the headers of `segments` in the order of their positions. A failed read is repeated in
/// pieces of `piece_bytes`, and those that fail again are skipped.
///
/// # Errors
/// Fails if a segment has another owner or version, or if this process may not open it.
pub(super) fn scan<D: Disk>(
    disk: &D,
    IdentityFile { identity, salt }: IdentityFile,
    segments: &[u32],
    piece_bytes: u64,
    mut visit: impl FnMut(Header),
) -> Result<(), OpenError> {
    for number in ascending(segments) {
        let name = segment_name(number);
        let Some(file) = readable(disk, &name, disk.open(&name))? else { continue };
        let mut window = Window { piece_bytes: Some(piece_bytes), ..Window::new(&file) };

        // Visit the segment's header if it is intact. Scan the records in either case, because they
        // can be valid even if that header is damaged.
        let bytes = readable(disk, &name, window.bytes(0, SEGMENT_HEADER_BYTES))?;
        if let Some(header) = segment_header(disk, number, bytes.unwrap_or_default())? {
            check_owner(disk, &header, identity)?;
            visit(Header::Segment(header));
        }

        let scanned = for_each_header(&mut window, number, 0, salt, |header| {
            visit(Header::Record(header));
            ControlFlow::Continue(())
        });
        readable(disk, &name, scanned)?;
    }

    Ok(())
}

/// Returns the salt of the last record header, or `None` if no segment has one.
///
/// An earlier header could be a forgery inside a client's value. The last header is always genuine,
/// because the log writes a marker after its last record.
pub(super) fn last_salt<D: Disk>(
    disk: &D,
    segments: &[u32],
    piece_bytes: u64,
) -> Result<Option<Salt>, OpenError> {
    let mut last = None;
    for number in ascending(segments) {
        let name = segment_name(number);
        let Some(file) = readable(disk, &name, disk.open(&name))? else { continue };
        let mut window = Window { piece_bytes: Some(piece_bytes), ..Window::new(&file) };

        let scanned = for_each_candidate(&mut window, number, 0, |header| {
            last = Some(header.salt);
            ControlFlow::Continue(())
        });
        readable(disk, &name, scanned)?;
    }

    Ok(last)
}

/// Sorts the numbers of segments, and omits those that no log has.
fn ascending(segments: &[u32]) -> Vec<u32> {
    let mut numbers = segments.to_vec();
    numbers.retain(|number| (1..=SEGMENT_NUMBER_MAX).contains(number));
    numbers.sort_unstable();
    numbers
}

/// Decodes the header of segment `number`, unless it is damaged.
pub(super) fn segment_header<D: Disk>(
    disk: &D,
    number: u32,
    bytes: &[u8],
) -> Result<Option<SegmentHeader>, OpenError> {
    match SegmentHeader::decode(bytes, number) {
        // Fail for a segment of another version. Its intact files would otherwise be skipped as
        // damaged.
        Err(FormatError::Version(found)) => {
            Err(OpenError::of_version(disk.path_of(&segment_name(number)), found, VERSION))
        }
        decoded => Ok(decoded.ok()),
    }
}

/// Converts the result of an access to the file `name`. Returns `None` if the device has failed,
/// and an error if this process lacks descriptors or permissions.
pub(super) fn readable<D: Disk, T>(
    disk: &D,
    name: &str,
    result: io::Result<T>,
) -> Result<Option<T>, OpenError> {
    match result {
        Err(error) if !is_of_device(&error) => Err(io_error(disk, name)(error)),
        result => Ok(result.ok()),
    }
}
