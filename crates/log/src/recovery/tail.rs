//! Looking at what lies beyond the end of a log.

use crate::disk::Disk;
use crate::error::OpenError;
use crate::format::{RecordKind, SEGMENT_HEADER_BYTES, SegmentHeader, segment_name};
use crate::options::Identity;
use crate::recovery::open::io_error;
use crate::recovery::scan::{Window, for_each_header};
use crate::recovery::{Recovery, open};

/// The result of scanning past the tail of the log.
#[derive(Default)]
pub(crate) struct TailEvidence {
    /// True if a header proves that data past the tail was once durable.
    pub(crate) was_durable: bool,
    /// True if records of the latest incarnation were found.
    pub(crate) has_records: bool,
}

impl Recovery {
    /// Scans everything past the tail for valid headers, and for proof that the durable log was
    /// longer.
    pub(crate) fn scan_past_tail<D: Disk>(
        &self,
        disk: &D,
        identity: Identity,
        segments: &[u32],
    ) -> Result<TailEvidence, OpenError> {
        let mut evidence = TailEvidence::default();
        for &number in segments.iter().filter(|&&number| number >= self.tail.segment()) {
            let name = segment_name(number);
            let file = open(disk, number)?;
            let mut window = Window::new(&file);
            let is_tail = number == self.tail.segment();
            if !is_tail {
                let bytes = window.bytes(0, SEGMENT_HEADER_BYTES).map_err(io_error(disk, &name))?;
                if let Ok(header) = SegmentHeader::decode(bytes, number)
                    && header.identity == identity
                {
                    evidence.was_durable |= header.synced > self.tail;
                    evidence.has_records |= header.incarnation >= self.incarnation;
                }
            }
            let start = if is_tail { self.tail.offset() } else { 0 };
            for_each_header(&mut window, number, start, |header| {
                evidence.was_durable |= header.synced > self.tail;
                let is_marker = header.kind == RecordKind::Marker;
                evidence.has_records |= !is_marker && header.incarnation >= self.incarnation;
                !evidence.was_durable
            })
            .map_err(io_error(disk, &name))?;
            if evidence.was_durable {
                break;
            }
        }
        Ok(evidence)
    }
}
