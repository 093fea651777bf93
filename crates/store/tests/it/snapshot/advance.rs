//! Tests of advancing the revision after a backup is restored.

use quorate_store::Error;

use super::{bytes, restored, state};
use crate::fixture::Fixture;

fn populate() -> Fixture {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1"), ("a", "2"), ("c", "1")]);
    fixture.delete("b", "");
    fixture
}

#[test]
fn advancing_keeps_live_keys_and_compacts_history() {
    let mut fixture = populate();
    fixture.store.advance(1_000).unwrap();
    let status = fixture.store.status();
    assert_eq!((status.revision, status.compacted, status.keys), (1_006, 1_006, 2));
    let pair = fixture.get("a").unwrap();
    assert_eq!((pair.create_revision, pair.mod_revision, pair.version), (2, 4, 2));
    assert_eq!(fixture.get("b"), None);
    for revision in [2, 6, 1_005] {
        assert_eq!(fixture.get_at("a", revision), Err(Error::Compacted));
    }
    assert_eq!(fixture.get_at("a", 1_006).unwrap(), Some(pair));
    assert_eq!(fixture.get_at("a", 1_007), Err(Error::FutureRevision));
    assert_eq!(fixture.compact(1_006), Err(Error::Compacted));
    assert_eq!(fixture.put("a", "3"), 1_007);
    assert_eq!(fixture.get("a").unwrap().version, 3);
    assert_eq!(fixture.compact(1_007), Ok(1_007));
    assert_eq!(fixture.store.status().versions, 2, "nothing is left behind");
}

#[test]
fn members_that_are_moved_alike_are_equal() {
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
fn a_store_that_was_moved_can_be_written_and_restored() {
    let mut fixture = populate();
    fixture.store.advance(1_000_000_000).unwrap();
    let copy = restored(&bytes(&fixture.store)).unwrap();
    assert_eq!(state(&copy), state(&fixture.store));
    assert_eq!(copy.status().versions, 2, "only live keys remain");
    assert_eq!(copy.status().revision, 1_000_000_006);
}

#[test]
fn an_advance_must_be_positive_and_in_range() {
    let mut fixture = populate();
    let before = state(&fixture.store);
    for by in [0, -1, i64::MIN, i64::MAX, 1 << 59] {
        let error = fixture.store.advance(by).unwrap_err().to_string();
        let max = (1_i64 << 59) - 6;
        let expected = format!("cannot advance revision 6 by {by}; use a number from 1 to {max}");
        assert_eq!(error, expected);
        assert_eq!(state(&fixture.store), before);
    }
    fixture.store.advance((1 << 59) - 6).unwrap();
    assert_eq!(restored(&bytes(&fixture.store)).unwrap().status().revision, 1 << 59);
}
