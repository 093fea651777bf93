//! Tests of key ranges, filters and sorting.

use quorate_proto::etcdserverpb::RangeRequest;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_store::{Error, has_filter};

use crate::fixture::{Fixture, keys, range};

/// Returns a store in which each sort target gives another order:
///
/// | key | created | modified | version | value |
/// |-----|---------|----------|---------|-------|
/// | a   | 6       | 6        | 1       | 4     |
/// | b   | 5       | 5        | 1       | 2     |
/// | c   | 4       | 4        | 1       | 3     |
/// | d   | 3       | 3        | 1       | 5     |
/// | e   | 2       | 7        | 2       | 9     |
fn letters() -> Fixture {
    Fixture::with(&[("e", "1"), ("d", "5"), ("c", "3"), ("b", "2"), ("a", "4"), ("e", "9")])
}

fn sorted(target: SortTarget, order: SortOrder) -> RangeRequest {
    RangeRequest { sort_target: target.into(), sort_order: order.into(), ..range("a", "\0") }
}

#[test]
fn the_end_of_a_range_has_three_forms() {
    let fixture = letters();
    let keys = |key, range_end| keys(&fixture.range(range(key, range_end)));

    // An empty end selects one key.
    assert_eq!(keys("c", ""), ["c"]);

    // A zero byte selects all keys from the start on.
    assert_eq!(keys("c", "\0"), ["c", "d", "e"]);
    assert_eq!(keys("\0", "\0"), ["a", "b", "c", "d", "e"]);

    // Any other end is exclusive.
    assert_eq!(keys("b", "d"), ["b", "c"]);
    assert_eq!(keys("bb", "cc"), ["c"], "the bounds need not exist");
    assert_eq!(keys("d", "b"), [""; 0], "an end before the start is not an error");
    assert_eq!(keys("d", "d"), [""; 0], "an end at the start is not an error");
}

#[test]
fn the_count_ignores_the_limit() {
    let fixture = letters();

    let limited = fixture.range(RangeRequest { limit: 2, ..range("a", "\0") });
    assert_eq!(keys(&limited), ["a", "b"]);
    assert_eq!(limited.count, 5);
    assert!(limited.more);

    let exact = fixture.range(RangeRequest { limit: 5, ..range("a", "\0") });
    assert_eq!(exact.count, 5);
    assert!(!exact.more);
}

#[test]
fn the_count_ignores_a_filter() {
    let filtered = letters().range(RangeRequest { min_mod_revision: 6, ..range("a", "\0") });

    assert_eq!(keys(&filtered), ["a", "e"]);
    assert_eq!(filtered.count, 5);
    assert!(!filtered.more);
}

#[test]
fn a_request_for_only_the_count_returns_no_pairs() {
    let counted = letters().range(RangeRequest { count_only: true, limit: 1, ..range("a", "\0") });

    assert_eq!(counted.count, 5);
    assert!(counted.kvs.is_empty());
    assert!(!counted.more);
}

#[test]
fn a_negative_limit_is_no_limit() {
    let response = letters().range(RangeRequest { limit: -3, ..range("a", "\0") });

    assert_eq!(response.count, 5);
    assert_eq!(response.kvs.len(), 5);
    assert!(!response.more);
}

#[test]
fn each_filter_has_both_bounds_inclusive() {
    let fixture = letters();
    let filtered = |request: RangeRequest| keys(&fixture.range(request));

    let all = || range("a", "\0");
    assert_eq!(filtered(RangeRequest { min_mod_revision: 5, ..all() }), ["a", "b", "e"]);
    assert_eq!(filtered(RangeRequest { max_mod_revision: 5, ..all() }), ["b", "c", "d"]);
    assert_eq!(filtered(RangeRequest { min_create_revision: 5, ..all() }), ["a", "b"]);
    assert_eq!(filtered(RangeRequest { max_create_revision: 3, ..all() }), ["d", "e"]);

    let limited = fixture.range(RangeRequest { min_mod_revision: 4, limit: 2, ..all() });
    assert_eq!(keys(&limited), ["a", "b"], "the limit applies after the filter");
    assert!(limited.more);
}

#[test]
fn each_target_can_be_sorted_and_the_limit_applies_afterwards() {
    let fixture = letters();

    let by = |target, order| keys(&fixture.range(sorted(target, order)));
    assert_eq!(by(SortTarget::Key, SortOrder::Descend), ["e", "d", "c", "b", "a"]);
    assert_eq!(by(SortTarget::Mod, SortOrder::Ascend), ["d", "c", "b", "a", "e"]);
    assert_eq!(by(SortTarget::Create, SortOrder::Ascend), ["e", "d", "c", "b", "a"]);
    assert_eq!(by(SortTarget::Value, SortOrder::Descend), ["e", "d", "a", "c", "b"]);
    assert_eq!(by(SortTarget::Version, SortOrder::Descend), ["e", "a", "b", "c", "d"], "ties");

    let request = RangeRequest { limit: 2, ..sorted(SortTarget::Mod, SortOrder::Ascend) };
    assert_eq!(keys(&fixture.range(request)), ["d", "c"]);
}

/// Without a sort order, etcd 3.4 to 3.6 apply the limit before sorting.
#[test]
fn a_target_without_an_order_sorts_ascending_after_the_limit() {
    let fixture = letters();

    let request = sorted(SortTarget::Mod, SortOrder::None);
    assert_eq!(keys(&fixture.range(request.clone())), ["d", "c", "b", "a", "e"]);

    let limited = fixture.range(RangeRequest { limit: 2, ..request.clone() });
    assert_eq!(keys(&limited), ["c", "b"], "only the first `limit + 1` keys are sorted");
    assert!(limited.more);

    // With a filter, all keys are collected before sorting.
    let filtered = RangeRequest { limit: 2, min_mod_revision: 3, ..request };
    assert_eq!(keys(&fixture.range(filtered)), ["d", "c"]);
}

#[test]
fn a_read_without_values_can_still_sort_by_them() {
    let fixture = letters();
    let request = sorted(SortTarget::Value, SortOrder::Ascend);

    let response = fixture.range(RangeRequest { keys_only: true, ..request });

    assert_eq!(keys(&response), ["b", "c", "a", "d", "e"]);
    assert!(response.kvs.iter().all(|pair| pair.value.is_empty()));
    assert_eq!(response.kvs[4].version, 2, "the metadata remains");
}

#[test]
fn a_sorting_that_does_not_exist_is_rejected() {
    let fixture = letters();

    // The valid orders are 0 to 2, and the valid targets 0 to 4.
    for request in [
        RangeRequest { sort_order: 3, ..range("a", "") },
        RangeRequest { sort_target: 5, ..range("a", "\0") },
        RangeRequest { sort_target: -1, ..range("a", "\0") },
    ] {
        assert_eq!(fixture.reader.range(&request), Err(Error::InvalidSortOption));
    }
}

#[test]
fn history_can_be_read_from_the_compacted_revision_to_the_current() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("a", "3")]);

    fixture.delete("a", "");
    assert_eq!(fixture.get_at("a", 1), Ok(None));

    for (revision, value) in [(2, "1"), (3, "2"), (4, "3")] {
        assert_eq!(fixture.get_at("a", revision).unwrap().unwrap().value, value);
    }

    assert_eq!(fixture.get_at("a", 5), Ok(None));
    assert_eq!(fixture.get_at("a", 6), Err(Error::FutureRevision));
    assert_eq!(fixture.get_at("a", -7), Ok(None), "a negative revision means the current one");

    fixture.compact(3).unwrap();
    assert_eq!(fixture.get_at("a", 2), Err(Error::Compacted));
    assert_eq!(fixture.get_at("a", 3).unwrap().unwrap().value, "2");
}

/// To bound its memory, a long scan repeatedly sorts its pairs and drops those beyond the limit.
/// The result must equal that of one sort at the end.
#[test]
fn a_limit_returns_the_beginning_of_a_long_sorted_range() {
    let mut fixture = Fixture::new();
    // The squares scatter the keys, and the values repeat, so that the sort meets many ties.
    for number in 0..4_000 {
        let key = number * number % 4_001;
        fixture.put(&format!("k{key:04}"), &(number % 700).to_string());
    }
    fixture.put("k4000", "");

    for target in [
        SortTarget::Key,
        SortTarget::Version,
        SortTarget::Create,
        SortTarget::Mod,
        SortTarget::Value,
    ] {
        for order in [SortOrder::Ascend, SortOrder::Descend] {
            let all = fixture.range(sorted(target, order));
            assert_eq!(all.kvs.len(), 2_001);

            for limit in [1, 300] {
                let first = fixture.range(RangeRequest { limit, ..sorted(target, order) });
                let expected = &all.kvs[..usize::try_from(limit).unwrap()];
                assert!(first.kvs == expected, "{target:?} {order:?} {limit}");
                assert!(first.more, "{target:?} {order:?} {limit}");
            }
        }
    }
}

#[test]
fn any_filter_makes_the_sort_precede_the_limit() {
    let fixture = letters();
    let plain = sorted(SortTarget::Create, SortOrder::None);

    assert!(!has_filter(&plain));

    for request in [
        RangeRequest { min_mod_revision: 1, ..plain.clone() },
        RangeRequest { max_mod_revision: 99, ..plain.clone() },
        RangeRequest { min_create_revision: 1, ..plain.clone() },
        RangeRequest { max_create_revision: 99, ..plain },
    ] {
        assert!(has_filter(&request));
        assert_eq!(keys(&fixture.range(RangeRequest { limit: 1, ..request })), ["e"]);
    }
}

/// Memory is reserved only for the pairs that a response returns. Spare capacity would add up,
/// because a transaction can have thousands of responses.
#[test]
fn a_limited_response_keeps_no_memory_for_the_pairs_that_it_omits() {
    let mut fixture = Fixture::new();
    for key in 0..48 {
        fixture.put(&format!("k{key}"), "");
    }

    let request = RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        limit: 1,
        ..sorted(SortTarget::Mod, SortOrder::Ascend)
    };
    let response = fixture.range(request);

    assert_eq!(response.kvs.capacity(), 1);
}
