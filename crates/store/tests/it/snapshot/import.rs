//! Tests of stores that are built from etcd's records, and of the records that they return.

use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Import, ImportError, Record, Store};

/// Imports changes: the key, revision, sub-revision, creation revision and version of each. A
/// tombstone has version 0.
fn import(
    compacted: i64,
    changes: &[(&'static str, i64, i64, i64, i64)],
) -> Result<Store, ImportError> {
    let mut import = Import::new(compacted);
    for &(key, revision, sub, create_revision, version) in changes {
        let (key, mod_revision) = (key.into(), revision);
        let pair = KeyValue { key, create_revision, mod_revision, version, ..KeyValue::default() };
        import.add(&Record { revision, sub, is_tombstone: version == 0, pair })?;
    }
    Ok(import.finish()?.0)
}

fn hashed(store: &Store) -> Vec<i64> {
    let view = store.reader().view();
    view.hashed_records(0).unwrap().map(|record| record.revision).collect()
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
