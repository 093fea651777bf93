//! Tests of the response size limit for reads.

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_store::{Error, RangeCursor, Reader};

use crate::fixture::{Fixture, op, put, range, txn};

/// The charged size of a pair with a one-byte key and a ten-byte value.
const PAIR: usize = 1 + 10 + Reader::PAIR_BYTES;

/// Returns a store with a hundred pairs, and a reader that is limited to three.
fn three_of_many() -> Fixture {
    let mut fixture = Fixture::new();
    for key in 0..100_u8 {
        fixture.put(&char::from(key).to_string(), "0123456789");
    }
    let reader = fixture.reader.with_read_bytes_max(3 * PAIR);
    Fixture { reader, ..fixture }
}

#[track_caller]
fn assert_too_large<T: PartialEq + std::fmt::Debug>(answer: Result<T, Error>) {
    let error = answer.expect_err("the response exceeds the limit");
    assert_eq!(error, Error::ReadTooLarge { bytes_max: 3 * PAIR });
    assert_eq!(error.code().number(), 8, "gRPC's RESOURCE_EXHAUSTED");
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

#[test]
fn a_response_above_the_limit_is_rejected() {
    let fixture = three_of_many();

    assert_too_large(fixture.reader.range(&all()));
    assert_too_large(fixture.reader.view().range(&all()));
    assert_too_large(fixture.reader.range(&RangeRequest { limit: 4, ..all() }));
    assert_too_large(fixture.reader.range(&RangeRequest { keys_only: true, ..all() }));
}

#[test]
fn a_response_within_the_limit_is_returned() {
    let fixture = three_of_many();

    let limited = fixture.range(RangeRequest { limit: 3, ..all() });
    assert_eq!(limited.kvs.len(), 3);
    assert!(limited.more);
    assert_eq!(limited.count, 100);

    for keys_only in [false, true] {
        let narrow = fixture.range(RangeRequest { keys_only, ..range("a", "d") });
        assert_eq!(narrow.kvs.len(), 3);
    }

    let counted = fixture.range(RangeRequest { count_only: true, ..all() });
    assert_eq!(counted.count, 100);
}

#[test]
fn only_returned_pairs_are_charged() {
    let fixture = three_of_many();
    let orders = [SortOrder::None, SortOrder::Ascend, SortOrder::Descend];
    let targets = [SortTarget::Key, SortTarget::Mod, SortTarget::Value];

    for (order, target) in orders.into_iter().flat_map(|order| targets.map(|to| (order, to))) {
        let sorted = |limit| RangeRequest {
            sort_order: order.into(),
            sort_target: target.into(),
            limit,
            ..all()
        };
        assert_eq!(fixture.reader.range(&sorted(3)).unwrap().kvs.len(), 3, "{order:?} {target:?}");
        assert_too_large(fixture.reader.range(&sorted(4)));
        assert_too_large(fixture.reader.range(&sorted(0)));
    }

    // The last three keys have the revisions 99 to 101.
    let late = RangeRequest { min_mod_revision: 99, ..all() };
    assert_eq!(fixture.reader.range(&late).unwrap().kvs.len(), 3);
    assert_too_large(fixture.reader.range(&RangeRequest { min_mod_revision: 98, ..all() }));
}

#[test]
fn the_reads_of_a_transaction_share_the_bound() {
    let fixture = three_of_many();
    let two = || op(range("a", "c"));

    let one = || op(range("a", ""));

    assert!(fixture.reader.txn(&txn(vec![two(), one()])).is_ok());
    assert_too_large(fixture.reader.txn(&txn(vec![two(), two()])));
    assert_too_large(fixture.reader.txn(&txn(vec![two(), op(txn(vec![two()]))])));
}

#[test]
fn the_read_limit_does_not_apply_to_writes() {
    let mut fixture = three_of_many();
    let response = fixture.txn(txn(vec![op(put("a", "1")), op(all())])).unwrap();

    assert_eq!(response.responses.len(), 2);
}

#[test]
fn the_chunks_of_a_cursor_equal_one_range_despite_later_writes() {
    let limits = [-1, 0, 1, 3, 4, 99, 100, 101].map(|limit| RangeRequest { limit, ..all() });
    let others = [
        RangeRequest { count_only: true, ..all() },
        RangeRequest { count_only: true, ..range("a", "") },
        RangeRequest { keys_only: true, revision: 50, ..all() },
        range("a", ""),
        range("x", "z"),
    ];

    for request in limits.into_iter().chain(others) {
        let mut fixture = three_of_many();
        let expected = fixture.store.reader().range(&request).unwrap();

        let mut cursor = RangeCursor::new(&fixture.reader, request);
        let mut pairs = Vec::new();
        let mut last = loop {
            let (chunk, rest) = cursor.read(&fixture.reader, 3 * PAIR).unwrap();
            let mut chunk = chunk.load().unwrap();
            assert!(chunk.kvs.len() <= 4);
            pairs.append(&mut chunk.kvs);

            // Only the last chunk has the header, the count and the `more` flag.
            let Some(rest) = rest else { break chunk };
            assert_eq!(chunk, Default::default());
            cursor = rest;

            fixture.delete("a", "c");
            fixture.put("c", "later");
        };

        last.kvs = pairs;
        assert_eq!(last, expected);
    }
}

#[test]
fn a_compaction_ends_a_cursor() {
    let mut fixture = three_of_many();
    let (_, rest) = RangeCursor::new(&fixture.reader, all()).read(&fixture.reader, 1).unwrap();

    let revision = fixture.put("c", "later");
    fixture.compact(revision).unwrap();

    let error = rest.unwrap().read(&fixture.reader, 1).unwrap_err();
    assert_eq!(error, Error::Compacted);
}

#[test]
fn a_chunk_ends_with_the_pair_that_reaches_its_size() {
    let fixture = Fixture::with(&[("aaa", "12345"), ("bbb", "12345"), ("ccc", ""), ("ddd", "")]);
    let pair = "aaa".len() + "12345".len() + Reader::PAIR_BYTES;

    for (bytes, pairs) in [(0, 1), (pair, 1), (pair + 1, 2), (2 * pair, 2), (2 * pair + 1, 3)] {
        let cursor = RangeCursor::new(&fixture.reader, all());
        let (chunk, _) = cursor.read(&fixture.reader, bytes).unwrap();
        assert_eq!(chunk.peek().kvs.len(), pairs, "{bytes}");
    }
}
