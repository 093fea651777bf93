//! Tests of the content hash, which the simulator compares between members.

use std::collections::BTreeSet;

use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_store::Error;

use crate::command::Command;
use crate::fixture::Fixture;
use crate::snapshot::written;

/// Returns the hash at a revision. Revision 0 means the current one.
fn hash(fixture: &Fixture, revision: i64) -> Result<u32, Error> {
    fixture.reader.view().content_hash(revision)
}

/// Returns a store with overwritten, deleted and recreated keys.
fn populate() -> Fixture {
    let mut fixture = Fixture::new();
    for number in 0..300 {
        fixture.put(&format!("{:03}", number % 100), &format!("{number}"));
    }
    fixture.delete("010", "020");
    fixture.put("015", "again");
    fixture
}

#[test]
fn equal_histories_have_equal_hashes_at_every_revision() {
    let one = populate();
    let mut other = populate();
    let now = one.reader.revision();

    // Later changes do not affect the hash of an earlier revision.
    other.put("later", "1");

    let mut seen = BTreeSet::new();
    for revision in 1..=now {
        let expected = hash(&one, revision).unwrap();
        assert_eq!(hash(&other, revision), Ok(expected));
        let is_new = seen.insert(expected);
        assert!(is_new, "revision {revision} looks like an earlier one");
    }

    assert_eq!(hash(&one, 0), hash(&one, now));
    assert_ne!(hash(&other, 0), hash(&one, 0));
}

#[test]
fn every_difference_affects_the_hash() {
    let expected = hash(&Fixture::with(&[("a", "1"), ("b", "1")]), 0).unwrap();

    for pairs in [
        &[("a", "1"), ("b", "2")][..],
        &[("a", "1"), ("c", "1")],
        &[("b", "1"), ("a", "1")],
        &[("a", "1")],
        &[("a", "1"), ("b", "1"), ("a", "1")],
    ] {
        assert_ne!(hash(&Fixture::with(pairs), 0), Ok(expected), "{pairs:?}");
    }

    let mut removed = Fixture::with(&[("a", "1"), ("b", "1")]);
    removed.delete("a", "");
    assert_ne!(hash(&removed, 0), Ok(expected));
    assert_eq!(hash(&removed, 3), Ok(expected));
}

#[test]
fn physical_compaction_does_not_affect_the_hash() {
    let mut lazy = populate();
    let mut eager = populate();
    let view = lazy.reader.view();

    for (fixture, physical) in [(&mut lazy, false), (&mut eager, true)] {
        fixture.apply(&Command::Compact(CompactionRequest { revision: 250, physical }));
    }

    assert_ne!(lazy.store.status().versions, eager.store.status().versions);

    for revision in 250..=eager.reader.revision() {
        assert_eq!(hash(&lazy, revision), hash(&eager, revision));
    }

    assert!(view.content_hash(100).is_ok(), "an older view keeps its history");
}

#[test]
fn a_revision_that_cannot_be_read_has_no_hash() {
    let mut fixture = populate();

    let now = fixture.reader.revision();
    assert_eq!(hash(&fixture, now + 1), Err(Error::FutureRevision));

    fixture.compact(100).unwrap();
    assert_eq!(hash(&fixture, 99), Err(Error::Compacted));
    assert!(hash(&fixture, 100).is_ok());
}

#[test]
fn a_snapshot_by_a_reader_is_that_of_the_writer() {
    let mut fixture = populate();
    fixture.compact(50).unwrap();

    let of_reader = fixture.reader.snapshot();
    let of_writer = fixture.store.snapshot();

    assert_eq!(of_reader.state_hash(), fixture.store.state_hash());
    assert_eq!(written(&of_reader), written(&of_writer));
}

#[test]
fn the_estimated_size_of_a_snapshot_is_within_a_factor_of_two() {
    let mut fixture = populate();
    fixture.compact(50).unwrap();
    let snapshot = fixture.reader.snapshot();

    let estimate = snapshot.bytes_estimate();

    let bytes = written(&snapshot).len() as u64;
    assert!(bytes / 2 < estimate, "{estimate} of {bytes}");
    assert!(estimate < bytes * 2, "{estimate} of {bytes}");
}
