//! The body of a check entry (see docs/log-format.md).
//!
//! A version byte and a byte that says what it is: 0 asks the members to compare their states
//! here, 2 is the answer of one of them, followed by its number, the id of its data directory, the
//! index of the entry that asked, and its digest, 64 bits each, little-endian. In version 0.1.0 the
//! answer was 1, without the data directory.
//!
//! An entry in a form that this version does not know is passed over: it changes no state.

use quorate_raft::{Index, NodeId};

const VERSION: u8 = 1;
const REQUEST: u8 = 0;
const REPORT_WITHOUT_DIRECTORY: u8 = 1;
const REPORT: u8 = 2;

/// The body of a check entry (see docs/log-format.md).
///
/// The encoding starts with a version byte and a kind byte. Kind 0 is a request. Kind 2 is a
/// report, followed by four little-endian 64-bit fields: member number, data directory id, request
/// index and digest. Version 0.1.0 wrote reports as kind 1, without the data directory id.
///
/// An entry in an unknown format is skipped and changes no state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckEntry {
    /// A request that every member record the digest of its state just before this entry.
    Request,
    /// The digest that `member` recorded for the request at `index`.
    Report {
        member: NodeId,
        index: Index,
        digest: u64,
    },
}

impl CheckEntry {
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::Request => vec![VERSION, REQUEST],
            Self::Report { member, index, digest } => {
                let mut out = vec![VERSION, REPORT];
                for number in [member.value(), member.directory(), index.value(), digest] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
                out
            }
        }
    }

    /// Returns `None` if the format is unknown.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let report = |member: NodeId, index: &[u8; 8], digest: &[u8; 8]| Self::Report {
            member,
            index: Index::new(u64::from_le_bytes(*index)),
            digest: u64::from_le_bytes(*digest),
        };
        let number = |bytes: &[u8; 8]| NodeId::new(u64::from_le_bytes(*bytes));
        match body {
            [VERSION, REQUEST] => Some(Self::Request),
            [VERSION, kind @ (REPORT_WITHOUT_DIRECTORY | REPORT), rest @ ..] => {
                match (*kind, rest.as_chunks::<8>()) {
                    (REPORT_WITHOUT_DIRECTORY, ([member, index, digest], [])) => {
                        Some(report(number(member), index, digest))
                    }
                    (REPORT, ([member, directory, index, digest], [])) => {
                        let member = number(member).in_directory(u64::from_le_bytes(*directory));
                        Some(report(member, index, digest))
                    }
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_entries_have_the_documented_encoding() {
        let report = CheckEntry::Report {
            member: NodeId::new(0x0102).in_directory(3),
            index: Index::new(7),
            digest: u64::MAX - 1,
        };
        let documented = [
            &[1, 2][..],
            &[2, 1, 0, 0, 0, 0, 0, 0],
            &[3, 0, 0, 0, 0, 0, 0, 0],
            &[7, 0, 0, 0, 0, 0, 0, 0],
            &[0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        ];
        assert_eq!(report.encode(), documented.concat());
        assert_eq!(CheckEntry::Request.encode(), [1, 0]);
        for entry in [CheckEntry::Request, report] {
            let bytes = entry.encode();
            assert_eq!(CheckEntry::decode(&bytes), Some(entry));
            for end in 0..bytes.len() {
                assert_eq!(CheckEntry::decode(&bytes[..end]), None, "cut at {end}");
            }
            assert_eq!(CheckEntry::decode(&[&bytes[..], &[0]].concat()), None);
        }
        assert_eq!(CheckEntry::decode(&[2, 0]), None, "a later version");
        assert_eq!(CheckEntry::decode(&[1, 3]), None, "another kind");
        let earlier = [&[1, 1], documented[1], documented[3], documented[4]].concat();
        let member = NodeId::new(0x0102);
        let (index, digest) = (Index::new(7), u64::MAX - 1);
        let expected = Some(CheckEntry::Report { member, index, digest });
        assert_eq!(CheckEntry::decode(&earlier), expected);
    }
}
