//! Tests of reads that end early.

use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{Compare, RangeRequest, TxnRequest};
use quorate_store::{Interrupt, Reader};

use crate::fixture::{Fixture, op, range, txn};

const KEYS: u64 = 20_000;

fn filled() -> Fixture {
    let mut fixture = Fixture::new();
    for key in 0..KEYS {
        fixture.put(&format!("{key:05}"), "v");
    }
    fixture
}

fn all() -> RangeRequest {
    range("\0", "\0")
}

fn sorted_by_value(request: RangeRequest) -> RangeRequest {
    let sort_target = SortTarget::Value.into();
    RangeRequest { sort_target, sort_order: SortOrder::Descend.into(), limit: 1, ..request }
}

#[test]
fn every_kind_of_read_ends_soon_after_its_interrupt() {
    let reader = filled().reader;

    // Each key has the version 1, so the comparison holds for all of them.
    let mut compare = Compare { key: "\0".into(), range_end: "\0".into(), ..Compare::default() };
    compare.set_result(quorate_proto::etcdserverpb::compare::CompareResult::Greater);
    let comparisons = TxnRequest { compare: vec![compare; 10], ..txn(vec![]) };
    let gets = txn(vec![op(range("00001", "")); 10_000]);

    let reads: [&dyn Fn(&Reader) -> bool; 4] = [
        &|reader| reader.range(&all()).is_ok(),
        &|reader| reader.range(&sorted_by_value(all())).is_ok(),
        &|reader| reader.txn(&comparisons).is_ok(),
        &|reader| reader.txn(&gets).is_ok(),
    ];
    for read in reads {
        let unlimited = Interrupt::default();
        assert_eq!(reader.until(&unlimited, read), Some(true));
        assert!(unlimited.steps() >= KEYS);

        let limited = Interrupt::after(1_000);
        assert_eq!(reader.until(&limited, read), None);
        assert!(limited.steps() < 3_000, "{limited:?}");
    }
    assert_eq!(reader.open_views(), 0);
}

#[test]
fn a_summary_ends_soon_after_its_interrupt() {
    let reader = filled().reader;
    let interrupt = Interrupt::default();

    let mut visited = 0;
    let summarized = reader.until(&interrupt, |reader| {
        reader.view().summarize(b"\0", b"\0", |_| {
            visited += 1;
            interrupt.raise();
        });
    });

    assert_eq!(summarized, None);
    assert!(visited < KEYS / 4, "{visited}");
}

#[test]
fn a_sort_of_old_values_is_never_short() {
    let mut fixture = filled();
    let revision = fixture.put("large", &"v".repeat(1 << 20));
    fixture.put("large", "");

    let read = RangeRequest { revision, ..sorted_by_value(range("l", "m")) };
    assert!(!fixture.reader.is_short(&read));
    assert!(!fixture.reader.is_short_txn(&txn(vec![op(txn(vec![op(read)]))])));
}
