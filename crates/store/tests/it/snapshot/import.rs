//! Tests of stores that are built from etcd's records, and of the records that they return.

use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Import, ImportError, Record, Store};

/// A key, revision, sub-revision, creation revision and version. A tombstone has version 0.
type Change = (&'static str, i64, i64, i64, i64);

fn record((key, revision, sub, create_revision, version): Change) -> Record {
    let key = key.into();
    let mod_revision = revision;
    let pair = KeyValue { key, create_revision, mod_revision, version, ..KeyValue::default() };
    Record { revision, sub, is_tombstone: version == 0, pair }
}

fn import(compacted: i64, changes: &[Change]) -> Result<Store, ImportError> {
    let mut import = Import::new(compacted);
    changes.iter().try_for_each(|change| import.add(&record(*change)))?;
    Ok(import.finish()?.0)
}

fn hashed(store: &Store) -> Vec<i64> {
    let view = store.reader().view();
    view.hashed_records(0).unwrap().map(|record| record.unwrap().revision).collect()
}

#[test]
fn a_version_that_does_not_continue_its_key_is_rejected() {
    assert!(import(-1, &[("a", 2, 0, 2, 1), ("a", 3, 0, 2, 2)]).is_ok());
    for second in [("a", 3, 0, 2, 3), ("a", 3, 0, 3, 1), ("b", 3, 0, 2, 2)] {
        let result = import(-1, &[("a", 2, 0, 2, 1), second]);
        assert!(matches!(result, Err(ImportError::Gap(3))), "{second:?}");
    }
}

#[test]
fn the_hash_covers_a_compacted_version_only_while_it_is_live() {
    let store = import(3, &[("a", 2, 0, 2, 1), ("b", 3, 0, 3, 1), ("a", 4, 0, 2, 2)]).unwrap();
    assert_eq!(hashed(&store), [3, 4]);
}

#[test]
fn the_hash_ignores_a_key_that_the_last_compacted_revision_deleted_and_created() {
    let store = import(3, &[("b", 2, 0, 2, 1), ("a", 3, 0, 0, 0), ("a", 3, 1, 3, 1)]).unwrap();
    assert_eq!(hashed(&store), [2]);
}

#[test]
fn a_record_with_invalid_fields_is_rejected() {
    let mut other_revision = record(("a", 5, 0, 5, 1));
    other_revision.pair.mod_revision = 4;
    let invalid = [
        ("", 5, 0, 5, 1),
        ("", 5, 0, 0, 0),
        ("a", 3, 0, 3, 1),
        ("a", 2, 0, 2, 1),
        ("a", 5, -1, 5, 1),
        ("a", 5, 0, 4, 1),
        ("a", 5, 0, 0, 2),
        ("a", 5, 0, 6, 2),
        ("a", 5, 0, 4, -1),
        ("a", 5, 0, 4, (1 << 60) + 1),
        ("a", (1 << 60) + 1, 0, 4, 2),
    ];
    let mut import = Import::new(9);
    import.add(&record(("b", 3, 0, 3, 1))).unwrap();
    for record in invalid.map(record).iter().chain([&other_revision]) {
        assert!(matches!(import.add(record), Err(ImportError::Invalid(_))), "{record:?}");
    }
    import.add(&record(("a", 5, 0, 4, 1 << 60))).unwrap();
}

#[test]
fn only_compacted_changes_may_be_missing() {
    for (revision, sub) in [(4, 0), (3, 1), (2, 2)] {
        let changes = [("a", 2, 0, 2, 1), ("b", revision, sub, revision, 1)];
        assert!(matches!(import(-1, &changes), Err(ImportError::Missing(at)) if at == revision));
        assert_eq!(import(revision, &changes).unwrap().status().keys, 2);
    }
    assert_eq!(import(7, &[("a", 2, 0, 2, 1)]).unwrap().status().revision, 7);
    assert_eq!(import(7, &[("a", 8, 0, 8, 1)]).unwrap().status().revision, 8);
}

#[test]
fn only_the_oldest_compacted_version_may_lack_its_predecessor() {
    assert!(import(3, &[("a", 3, 0, 2, 2)]).is_ok());
    for changes in [
        &[("a", 4, 0, 2, 2)][..],
        &[("a", 4, 0, 0, 0)],
        &[("a", 3, 0, 0, 0), ("a", 3, 1, 2, 2)],
        &[("a", 3, 0, 0, 0), ("a", 4, 0, 0, 0)],
    ] {
        assert!(matches!(import(3, changes), Err(ImportError::Gap(_))), "{changes:?}");
    }
}

#[test]
fn a_key_keeps_its_lease_unless_the_lease_is_missing() {
    let finish = |ttl| {
        let mut import = Import::new(-1);
        import.add_lease(7, ttl);
        for (revision, (key, lease)) in (2..).zip([("a", 7), ("b", 8), ("c", 0)]) {
            let mut record = record((key, revision, 0, revision, 1));
            record.pair.lease = lease;
            import.add(&record).unwrap();
        }
        import.finish()
    };
    let (store, detached) = finish(10).unwrap();
    assert_eq!(detached, ["b"]);
    assert!(store.snapshot().leases().eq([(7, 10)]));
    assert!(store.reader().view().records().map(|record| record.unwrap().pair.lease).eq([7, 0, 0]));
    assert_eq!(store.reader().lease_keys(7).unwrap(), ["a"]);
    assert_ne!(finish(11).unwrap().0.state_hash(), store.state_hash());
    assert!(matches!(finish(0), Err(ImportError::Rejected(_))));
}
