//! Blocks round-trip through their encoding, and no input makes the parser panic.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_log::{Block, BlockBuilder, Entry, EntryKind, Malformed};
use quorate_raft::{EntryId, Index, Term};

use crate::model::entry;

/// The size of an encoded entry without its body.
const FRAME_BYTES: u64 = 21;

/// The offset of the kind in an encoded entry. It follows the length field.
const KIND_AT: usize = 4;

/// The kind, the incarnation, the sequence and the body of an entry.
type Plain = (EntryKind, u64, u64, Vec<u8>);

fn entries() -> impl Strategy<Value = Vec<Plain>> {
    let kind = prop_oneof![
        Just(EntryKind::NoOp),
        Just(EntryKind::Command),
        Just(EntryKind::Membership),
        Just(EntryKind::Check)
    ];
    let body = prop::collection::vec(any::<u8>(), 0..40);
    prop::collection::vec((kind, any::<u64>(), any::<u64>(), body), 1..20)
}

/// Builds a block that starts with the entry `first`, and checks the builder after each step.
fn build(entries: &[Plain], first: EntryId) -> Block {
    let mut builder = BlockBuilder::new();
    assert!(builder.is_empty());

    for (kind, incarnation, sequence, body) in entries {
        let before = builder.bytes_len();
        builder.push(*kind, *incarnation, *sequence, body);
        assert!(!builder.is_empty());
        assert_eq!(builder.bytes_len(), before + FRAME_BYTES + count(body));
    }

    assert_eq!(u64::from(builder.count()), count(entries));

    builder.finish(first.index, first.term)
}

fn count<T>(entries: &[T]) -> u64 {
    u64::try_from(entries.len()).unwrap()
}

fn encoded_bytes(entry: Entry) -> u64 {
    FRAME_BYTES + count(&entry.body)
}

fn plain(block: &Block) -> Vec<Plain> {
    block
        .entries()
        .map(|entry| (entry.kind, entry.incarnation, entry.sequence, entry.body.to_vec()))
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_block_holds_what_was_pushed(entries in entries(), first in 1..1000_u64, term in 1..9_u64) {
        let block = build(&entries, entry(first).term(term).id());

        prop_assert_eq!(plain(&block), entries.clone());

        let bytes = block.bytes().clone();
        let parsed = Block::parse(block.first(), block.term(), block.count(), bytes);
        prop_assert_eq!(parsed, Ok(block.clone()));

        let last = Index::new(first + count(&entries) - 1);
        prop_assert_eq!(block.last(), EntryId::new(Term::new(term), last));

        for (at, entry) in (first..).zip(block.entries()) {
            prop_assert_eq!(entry.id, EntryId::new(Term::new(term), Index::new(at)));
        }
    }

    #[test]
    fn a_slice_holds_the_selected_entries(
        entries in entries(),
        cut in any::<(prop::sample::Index, prop::sample::Index)>(),
    ) {
        let block = build(&entries, entry(5).term(2).id());
        let from = cut.0.index(entries.len());
        let to = from + 1 + cut.1.index(entries.len() - from);
        let first = block.first().plus(count(&entries[..from]));
        let next = block.first().plus(count(&entries[..to]));

        let slice = block.slice(first, next);

        prop_assert_eq!(slice, build(&entries[from..to], EntryId::new(block.term(), first)));
    }

    #[test]
    fn a_prefix_is_the_longest_that_fits(entries in entries(), bytes_max in 0..900_u64) {
        let block = build(&entries, entry(1).id());

        let (fitting, bytes) = block.prefix(bytes_max);

        prop_assert!(fitting >= 1);
        prop_assert!(bytes <= bytes_max || fitting == 1, "only one entry may exceed the limit");

        let next = Index::new(u64::from(fitting) + 1);
        prop_assert_eq!(block.slice(Index::new(1), next).bytes_len(), bytes);

        if fitting < block.count() {
            let more = block.slice(Index::new(1), next.next());
            prop_assert!(more.bytes_len() > bytes_max);
        }
    }

    #[test]
    fn parsing_never_panics(
        bytes in prop::collection::vec(any::<u8>(), 0..200),
        first in any::<u64>(),
        count in any::<u32>(),
    ) {
        let parsed = Block::parse(Index::new(first), Term::new(1), count, bytes.into());

        if let Ok(block) = parsed {
            prop_assert_eq!(block.entries().count(), usize::try_from(count).unwrap());
        }
    }

    #[test]
    fn a_changed_byte_or_count_never_panics(
        entries in entries(),
        at in any::<prop::sample::Index>(),
        new_byte in any::<u8>(),
        count_change in -1..=1_i32,
    ) {
        let block = build(&entries, entry(1).id());
        let mut bytes = block.bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] = new_byte;
        let length = count(&bytes);
        let claimed_count = block.count().checked_add_signed(count_change).unwrap();

        let parsed = Block::parse(Index::new(1), Term::new(1), claimed_count, bytes.into());

        // If the parser accepts the bytes, the entries must account for all of them.
        if let Ok(block) = parsed {
            let sizes: Vec<_> = block.entries().map(encoded_bytes).collect();
            prop_assert_eq!(count(&sizes), u64::from(claimed_count));
            prop_assert_eq!(sizes.iter().sum::<u64>(), length);
        }
    }
}

#[test]
fn malformed_blocks_return_specific_errors() {
    let block = build(&[(EntryKind::Command, 1, 2, vec![3])], entry(1).id());
    let bytes = block.bytes().to_vec();
    let parse_at = |first, count, bytes: &[u8]| {
        let bytes = Bytes::copy_from_slice(bytes);
        Block::parse(Index::new(first), Term::new(1), count, bytes).unwrap_err()
    };
    let parse_entries = |count, bytes: &[u8]| parse_at(1, count, bytes);

    assert_eq!(parse_entries(0, &[]), Malformed::Empty);
    assert_eq!(parse_at(u64::MAX, block.count(), &bytes), Malformed::IndexOverflow);

    // The bytes hold fewer entries than claimed, one byte too many, or one byte too few.
    let longer = [&bytes[..], &[0]].concat();
    let shorter = &bytes[..bytes.len() - 1];
    assert_eq!(parse_entries(2, &bytes), Malformed::Framing { entry: 1 });
    assert_eq!(parse_entries(1, &longer), Malformed::Framing { entry: 0 });
    assert_eq!(parse_entries(1, shorter), Malformed::Framing { entry: 0 });

    let mut unknown = bytes.clone();
    unknown[KIND_AT] = 4;
    assert_eq!(parse_entries(1, &unknown), Malformed::UnknownKind { entry: 0, kind: 4 });
}

#[test]
fn the_leader_assigns_index_and_term_to_a_forwarded_block() {
    let entries =
        [(EntryKind::Command, 7, 1, b"a".to_vec()), (EntryKind::Command, 7, 2, Vec::new())];
    let forwarded = build(&entries, entry(1).id());
    let assigned = entry(40).term(8).id();

    let appended = forwarded.at(assigned.index, assigned.term);

    assert_eq!(appended, build(&entries, assigned));
}

#[test]
fn the_encoding_is_the_documented_one() {
    let block = build(&[(EntryKind::Membership, 0x0102, 3, b"xy".to_vec())], entry(1).id());

    let length = [19, 0, 0, 0];
    let kind = [2];
    let incarnation = [2, 1, 0, 0, 0, 0, 0, 0];
    let sequence = [3, 0, 0, 0, 0, 0, 0, 0];
    assert_eq!(block.bytes()[..], [&length[..], &kind, &incarnation, &sequence, b"xy"].concat());
}

#[test]
fn each_kind_has_its_documented_code() {
    let kinds = [EntryKind::NoOp, EntryKind::Command, EntryKind::Membership, EntryKind::Check];

    for (code, kind) in kinds.into_iter().enumerate() {
        let block = build(&[(kind, 0, 0, Vec::new())], entry(1).id());
        assert_eq!(usize::from(block.bytes()[KIND_AT]), code, "{kind:?}");
    }
}

#[test]
fn a_block_has_at_most_256_mib() {
    const BYTES_MAX: u32 = 256 << 20;

    // Parse a block of one entry, and return the size of its body. The parser reads only the
    // entry's frame, so the other pages never use memory.
    let parse = |length: u32| {
        let mut bytes = vec![0; usize::try_from(length).unwrap()];
        bytes[..4].copy_from_slice(&(length - 4).to_le_bytes());
        let block = Block::parse(Index::new(1), Term::new(1), 1, bytes.into());
        block.map(|block| count(&block.entries().next().unwrap().body))
    };

    assert_eq!(parse(BYTES_MAX), Ok(Block::BODY_BYTES_MAX));
    assert_eq!(parse(BYTES_MAX + 1), Err(Malformed::TooLong(u64::from(BYTES_MAX) + 1)));
}
