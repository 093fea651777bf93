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
const ASKED: u8 = 0;
const ANSWERED_BY_NUMBER: u8 = 1;
const ANSWERED: u8 = 2;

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
    Asked,
    /// The digest that `member` recorded for the request at `index`.
    Answered {
        member: NodeId,
        index: Index,
        digest: u64,
    },
}

impl CheckEntry {
    pub(crate) fn encode(self) -> Vec<u8> {
        match self {
            Self::Asked => vec![VERSION, ASKED],
            Self::Answered { member, index, digest } => {
                let mut out = vec![VERSION, ANSWERED];
                for number in [member.value(), member.directory(), index.value(), digest] {
                    out.extend_from_slice(&number.to_le_bytes());
                }
                out
            }
        }
    }

    /// Returns `None` if the format is unknown.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let answered = |member: NodeId, index: &[u8; 8], digest: &[u8; 8]| Self::Answered {
            member,
            index: Index::new(u64::from_le_bytes(*index)),
            digest: u64::from_le_bytes(*digest),
        };
        let number = |bytes: &[u8; 8]| NodeId::new(u64::from_le_bytes(*bytes));
        match body {
            [VERSION, ASKED] => Some(Self::Asked),
            [VERSION, kind @ (ANSWERED_BY_NUMBER | ANSWERED), rest @ ..] => {
                match (*kind, rest.as_chunks::<8>()) {
                    (ANSWERED_BY_NUMBER, ([member, index, digest], [])) => {
                        Some(answered(number(member), index, digest))
                    }
                    (ANSWERED, ([member, directory, index, digest], [])) => {
                        let member = number(member).in_directory(u64::from_le_bytes(*directory));
                        Some(answered(member, index, digest))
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
    fn a_check_entry_is_as_documented_and_nothing_shorter_or_longer_is_taken_for_one() {
        let answered = CheckEntry::Answered {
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
        assert_eq!(answered.encode(), documented.concat());
        assert_eq!(CheckEntry::Asked.encode(), [1, 0]);
        for entry in [CheckEntry::Asked, answered] {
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
        let expected = Some(CheckEntry::Answered { member, index, digest });
        assert_eq!(CheckEntry::decode(&earlier), expected);
    }
}
