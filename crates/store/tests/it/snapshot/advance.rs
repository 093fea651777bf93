//! Tests of advancing the revision after a backup is restored.

use quorate_store::Error;

use super::{bytes, restored, state};
use crate::fixture::Fixture;

/// The revision of the store that [`populate`] returns.
const REVISION: i64 = 6;

/// The highest revision that an advance may reach.
const REVISION_MAX: i64 = 1 << 59;

/// Returns a store with the live keys `a` and `c`, and the deleted key `b`.
fn populate() -> Fixture {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")]);
    fixture.delete("b", "");
    fixture
}

#[test]
fn advancing_keeps_live_keys_and_compacts_history() {
    const ADVANCED: i64 = REVISION + 1_000;
    let mut fixture = populate();
    let pair = fixture.get("a").unwrap();

    fixture.store.advance(1_000).unwrap();

    let status = fixture.store.status();
    assert_eq!(status.revision, ADVANCED);
    assert_eq!(status.compacted, ADVANCED);
    assert_eq!(status.keys, 2);

    assert_eq!(fixture.get("a"), Some(pair.clone()));
    assert_eq!(fixture.get("b"), None);

    for revision in [2, REVISION, ADVANCED - 1] {
        assert_eq!(fixture.get_at("a", revision), Err(Error::Compacted));
    }
    assert_eq!(fixture.get_at("a", ADVANCED), Ok(Some(pair)));
    assert_eq!(fixture.get_at("a", ADVANCED + 1), Err(Error::FutureRevision));
}

#[test]
fn writes_and_compactions_continue_after_an_advance() {
    const ADVANCED: i64 = REVISION + 1_000;
    let mut fixture = populate();
    fixture.store.advance(1_000).unwrap();

    let repeated = fixture.compact(ADVANCED);
    assert_eq!(repeated, Err(Error::Compacted));

    let revision = fixture.put("a", "3");
    assert_eq!(revision, ADVANCED + 1);
    assert_eq!(fixture.get("a").unwrap().version, 3);

    let later = fixture.compact(revision);
    assert_eq!(later, Ok(revision));
    assert_eq!(fixture.store.status().versions, 2, "only the live keys remain");
}

#[test]
fn members_that_advance_by_the_same_amount_are_equal() {
    let mut one = populate();
    let mut other = populate();
    let before = one.store.state_hash();

    one.store.advance(7).unwrap();
    assert_ne!(one.store.state_hash(), before);
    assert_ne!(state(&one.store), state(&other.store));

    other.store.advance(7).unwrap();
    assert_eq!(state(&one.store), state(&other.store));

    other.store.advance(1).unwrap();
    assert_ne!(one.store.state_hash(), other.store.state_hash());
}

#[test]
fn an_advanced_store_can_be_written_and_restored() {
    let mut fixture = populate();
    fixture.store.advance(1_000_000_000).unwrap();

    let copy = restored(&bytes(&fixture.store)).unwrap();

    assert_eq!(state(&copy), state(&fixture.store));
    assert_eq!(copy.status().versions, 2, "only live keys remain");
    assert_eq!(copy.status().revision, REVISION + 1_000_000_000);
}

#[test]
fn an_advance_must_be_positive_and_in_range() {
    let mut fixture = populate();
    let before = state(&fixture.store);

    for by in [0, -1, i64::MIN, i64::MAX, REVISION_MAX] {
        let error = fixture.store.advance(by).unwrap_err().to_string();

        let max = REVISION_MAX - REVISION;
        let expected = format!("cannot advance revision 6 by {by}; use a number from 1 to {max}");
        assert_eq!(error, expected);
        assert_eq!(state(&fixture.store), before);
    }

    fixture.store.advance(REVISION_MAX - REVISION).unwrap();
    assert_eq!(restored(&bytes(&fixture.store)).unwrap().status().revision, REVISION_MAX);
}
