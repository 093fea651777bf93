//! Tests of the history in revision order, which is exported to etcd and hashed like etcd's.

use quorate_store::{Error, Import, Record, Store};

use super::{state, through_backup};
use crate::fixture::{Fixture, NEVER_COMPACTED, delete, op, put, txn};

/// Formats records as `+a3.0 -b3.1`, with each key, revision and sub-revision.
fn line(records: impl Iterator<Item = Record>) -> String {
    let word = |Record { revision, sub, is_tombstone, pair }| {
        format!(
            "{}{}{revision}.{sub}",
            if is_tombstone { '-' } else { '+' },
            pair.key.escape_ascii()
        )
    };
    records.map(word).collect::<Vec<_>>().join(" ")
}

fn hashed(fixture: &Fixture, revision: i64) -> Result<String, Error> {
    fixture.reader.view().hashed_records(revision).map(|records| line(records.flatten()))
}

fn populate() -> Fixture {
    let mut fixture = Fixture::with(&[("c", "1"), ("b", "1"), ("c", "2")]);
    fixture.txn(txn(vec![op(put("d", "1")), op(delete("b", "")), op(put("a", "1"))])).unwrap();
    fixture.put("c", "3");
    fixture
}

#[test]
fn the_records_are_the_readable_versions_in_revision_order() {
    assert_eq!(Store::new().reader().view().records().count(), 0);

    let mut fixture = populate();
    let view = fixture.reader.view();

    // The older view still has the whole history.
    fixture.compact(5).unwrap();
    assert_eq!(line(view.records().flatten()), "+c2.0 +b3.0 +c4.0 +d5.0 -b5.1 +a5.2 +c6.0");
    assert_eq!(line(fixture.reader.view().records().flatten()), "+c4.0 +d5.0 -b5.1 +a5.2 +c6.0");
    assert_eq!(view.records().flatten().last().map(|record| record.pair), fixture.get("c"));
}

#[test]
fn a_long_history_is_sorted_in_several_passes() {
    const REVISIONS: std::ops::Range<i64> = 2..202;
    const PUTS: i64 = 100;
    let mut fixture = Fixture::new();
    for revision in REVISIONS {
        // The primes scatter the keys, so that their order is unrelated to that of the changes.
        let key = |sub: i64| ((revision * PUTS + sub) * 7_919 % 3_001).to_string();
        fixture.txn(txn((0..PUTS).map(|sub| op(put(&key(sub), ""))).collect())).unwrap();
    }

    let view = fixture.reader.view();
    let positions = view.records().flatten().map(|record| record.revision * PUTS + record.sub);

    assert!(positions.eq(REVISIONS.start * PUTS..REVISIONS.end * PUTS));
}

#[test]
fn the_hash_covers_later_changes_and_the_compacted_versions_that_are_live() {
    let mut fixture = populate();
    assert_eq!(hashed(&fixture, 4).unwrap(), "+c2.0 +b3.0 +c4.0");

    fixture.compact(5).unwrap();
    assert_eq!(hashed(&fixture, 5).unwrap(), "+c4.0 +d5.0 +a5.2");
    assert_eq!(hashed(&fixture, 0).unwrap(), "+d5.0 +a5.2 +c6.0");
    assert_eq!(hashed(&fixture, 4), Err(Error::Compacted));
    assert_eq!(hashed(&fixture, 7), Err(Error::FutureRevision));

    fixture.delete("a", "z");
    let without_live_keys = "+c4.0 +d5.0 +a5.2 +c6.0 -a7.0 -c7.1 -d7.2";
    assert_eq!(hashed(&fixture, 0).unwrap(), without_live_keys);
}

#[test]
fn the_hash_covers_a_compacted_put_that_follows_a_deletion_in_an_earlier_revision() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1")]);
    fixture.txn(txn(vec![op(delete("a", "")), op(put("a", "2"))])).unwrap();
    fixture.put("b", "2");

    fixture.compact(4).unwrap();

    assert_eq!(hashed(&fixture, 0).unwrap(), "+a4.1 +b5.0");
}

#[test]
fn an_import_of_the_records_has_the_same_history_at_any_compacted_revision() {
    let mut fixture = populate();
    fixture.put("b", &"large".repeat(4_000));
    fixture.delete("c", "e");
    fixture.put("a", "2");
    let all: Vec<_> = fixture.reader.view().records().flatten().collect();

    for compacted in NEVER_COMPACTED..=9 {
        let result = fixture.compact(compacted);
        assert_eq!(result.is_ok(), compacted != NEVER_COMPACTED);

        // etcd may or may not have freed the compacted versions.
        for records in [all.clone(), fixture.reader.view().records().flatten().collect()] {
            let mut import = Import::new(compacted);
            records.iter().for_each(|record| import.add(record).unwrap());
            let (store, _) = import.finish().unwrap();

            assert!(state(&store).history == state(&fixture.store).history, "{compacted}");
            assert_eq!(store.status(), through_backup(&fixture.store).status());
            assert_eq!(store.status().large.memory, 0);

            // A dry run predicts the usage of the imported store.
            let mut dry_run = Import::dry_run(compacted);
            records.iter().for_each(|record| dry_run.add(record).unwrap());
            let estimate = dry_run.estimate().unwrap();
            assert_eq!(estimate.usage, store.usage(), "{compacted}");
            assert_eq!(estimate.usage_live, store.status().usage_live, "{compacted}");
        }
    }
}
