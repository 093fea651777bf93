//! Tests of stores that are built from etcd's records, and of the records that they return.

use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Import, ImportError, Record, Store};

use crate::fixture::NEVER_COMPACTED;

/// The highest revision, and the highest version of a key, that an import accepts.
const NUMBER_MAX: i64 = 1 << 60;

/// The position of a change: its revision, and its number within that revision.
#[derive(Clone, Copy)]
struct At(i64, i64);

/// Returns the first put of a key.
fn created(key: &'static str, at: At) -> Record {
    changed(key, at, Life { created: at.0, version: 1 })
}

fn deleted(key: &'static str, at: At) -> Record {
    Record { is_tombstone: true, ..changed(key, at, Life { created: 0, version: 0 }) }
}

/// The creation revision and the version that a record claims for its key.
#[derive(Clone, Copy)]
struct Life {
    created: i64,
    version: i64,
}

fn changed(key: &'static str, At(revision, sub): At, life: Life) -> Record {
    let pair = KeyValue {
        key: key.into(),
        create_revision: life.created,
        mod_revision: revision,
        version: life.version,
        ..KeyValue::default()
    };
    Record { revision, sub, is_tombstone: false, pair }
}

fn import(compacted: i64, records: &[Record]) -> Result<Store, ImportError> {
    let mut import = Import::new(compacted);
    records.iter().try_for_each(|record| import.add(record))?;
    Ok(import.finish()?.0)
}

/// Returns the revisions of the records that etcd's hash covers.
fn hashed(store: &Store) -> Vec<i64> {
    let view = store.reader().view();
    view.hashed_records(0).unwrap().map(|record| record.unwrap().revision).collect()
}

#[test]
fn a_version_that_does_not_continue_its_key_is_rejected() {
    let after_creation = |second| import(NEVER_COMPACTED, &[created("a", At(2, 0)), second]);
    assert!(after_creation(changed("a", At(3, 0), Life { created: 2, version: 2 })).is_ok());

    for (case, second) in [
        ("a skipped version", changed("a", At(3, 0), Life { created: 2, version: 3 })),
        ("a second creation", created("a", At(3, 0))),
        ("no creation", changed("b", At(3, 0), Life { created: 2, version: 2 })),
    ] {
        let result = after_creation(second);
        assert!(matches!(result, Err(ImportError::Gap(3))), "{case}");
    }
}

#[test]
fn the_hash_covers_a_compacted_version_only_while_it_is_live() {
    const COMPACTED: i64 = 3;
    let update = changed("a", At(4, 0), Life { created: 2, version: 2 });
    let records = [created("a", At(2, 0)), created("b", At(3, 0)), update];

    let store = import(COMPACTED, &records).unwrap();

    assert_eq!(hashed(&store), [3, 4]);
}

#[test]
fn the_hash_ignores_a_key_that_the_last_compacted_revision_deleted_and_created() {
    const COMPACTED: i64 = 3;
    let records = [created("b", At(2, 0)), deleted("a", At(3, 0)), created("a", At(3, 1))];

    let store = import(COMPACTED, &records).unwrap();

    assert_eq!(hashed(&store), [2]);
}

#[test]
fn a_record_with_invalid_fields_is_rejected() {
    const COMPACTED: i64 = 9;
    let mut import = Import::new(COMPACTED);
    import.add(&created("b", At(3, 0))).unwrap();
    let with_life = |created, version| changed("a", At(5, 0), Life { created, version });
    let mut other_revision = created("a", At(5, 0));
    other_revision.pair.mod_revision = 4;

    for (case, record) in [
        ("an empty key", created("", At(5, 0))),
        ("a tombstone of an empty key", deleted("", At(5, 0))),
        ("a repeated position", created("a", At(3, 0))),
        ("an earlier position", created("a", At(2, 0))),
        ("a negative sub-revision", created("a", At(5, -1))),
        ("a first version that was created earlier", with_life(4, 1)),
        ("no creation revision", with_life(0, 2)),
        ("a creation in the future", with_life(6, 2)),
        ("a negative version", with_life(4, -1)),
        ("a huge version", with_life(4, NUMBER_MAX + 1)),
        ("a huge revision", changed("a", At(NUMBER_MAX + 1, 0), Life { created: 4, version: 2 })),
        ("a pair of another revision", other_revision),
    ] {
        let result = import.add(&record);
        assert!(matches!(result, Err(ImportError::Invalid(_))), "{case}");
    }

    // The highest version is still valid.
    import.add(&with_life(4, NUMBER_MAX)).unwrap();
}

#[test]
fn only_compacted_changes_may_be_missing() {
    // The next change after `At(2, 0)` would be `At(2, 1)` or `At(3, 0)`.
    for at @ At(revision, _) in [At(4, 0), At(3, 1), At(2, 2)] {
        let records = [created("a", At(2, 0)), created("b", at)];

        let uncompacted = import(NEVER_COMPACTED, &records);
        let compacted = import(revision, &records);

        assert!(matches!(uncompacted, Err(ImportError::Missing(found)) if found == revision));
        assert_eq!(compacted.unwrap().status().keys, 2);
    }
}

#[test]
fn the_revision_is_at_least_the_compacted_one() {
    const COMPACTED: i64 = 7;

    let older = import(COMPACTED, &[created("a", At(2, 0))]).unwrap();
    let newer = import(COMPACTED, &[created("a", At(COMPACTED + 1, 0))]).unwrap();

    assert_eq!(older.status().revision, COMPACTED);
    assert_eq!(newer.status().revision, COMPACTED + 1);
}

#[test]
fn only_the_oldest_compacted_version_may_lack_its_predecessor() {
    const COMPACTED: i64 = 3;
    let second_version = |at| changed("a", at, Life { created: 2, version: 2 });
    assert!(import(COMPACTED, &[second_version(At(COMPACTED, 0))]).is_ok());

    for records in [
        vec![second_version(At(COMPACTED + 1, 0))],
        vec![deleted("a", At(COMPACTED + 1, 0))],
        vec![deleted("a", At(COMPACTED, 0)), second_version(At(COMPACTED, 1))],
        vec![deleted("a", At(COMPACTED, 0)), deleted("a", At(COMPACTED + 1, 0))],
    ] {
        let result = import(COMPACTED, &records);
        assert!(matches!(result, Err(ImportError::Gap(_))), "{records:?}");
    }
}

const LEASE: i64 = 7;
const TTL: i64 = 10;

/// Imports [`LEASE`] with its key `a`, the key `b` of a missing lease, and `c` without a lease.
fn with_lease(ttl: i64) -> Import {
    let mut import = Import::new(NEVER_COMPACTED);
    import.add_lease(LEASE, ttl);

    for (revision, (key, lease)) in (2..).zip([("a", LEASE), ("b", LEASE + 1), ("c", 0)]) {
        let mut record = created(key, At(revision, 0));
        record.pair.lease = lease;
        import.add(&record).unwrap();
    }
    import
}

#[test]
fn a_key_keeps_its_lease_unless_the_lease_is_missing() {
    let (store, detached) = with_lease(TTL).finish().unwrap();

    assert_eq!(detached, ["b"]);
    assert!(store.snapshot().leases().eq([(LEASE, TTL)]));
    assert_eq!(store.reader().lease_keys(LEASE).unwrap(), ["a"]);

    let view = store.reader().view();
    let leases: Vec<_> = view.records().map(|record| record.unwrap().pair.lease).collect();
    assert_eq!(leases, [LEASE, 0, 0]);
}

#[test]
fn the_state_hash_covers_the_time_to_live_of_an_imported_lease() {
    let (shorter, _) = with_lease(TTL).finish().unwrap();
    let (longer, _) = with_lease(TTL + 1).finish().unwrap();

    assert_ne!(shorter.state_hash(), longer.state_hash());
}

#[test]
fn a_lease_without_a_time_to_live_is_rejected() {
    let result = with_lease(0).finish();

    assert!(matches!(result, Err(ImportError::Rejected(_))));
}

#[test]
fn a_compaction_at_the_highest_integer_is_rejected() {
    // The encoder adds 1 to the compacted revision when it ends a page, so the key fills one.
    let mut record = created("a", At(2, 0));
    record.pair.key = vec![b'a'; quorate_codec::PAGE_BYTES].into();
    let mut import = Import::new(i64::MAX);
    import.add(&record).unwrap();

    let error = import.finish().unwrap_err();

    assert!(matches!(error, ImportError::Invalid(i64::MAX)), "{error}");
}
