//! Tests of compaction.

use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_store::{Error, ReplyMode};

use crate::command::Command;
use crate::fixture::{Fixture, range};

#[test]
fn compacted_and_future_revisions_cannot_be_compacted() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2")]);
    assert_eq!(fixture.compact(-1), Err(Error::Compacted));
    assert_eq!(fixture.compact(0), Ok(3), "0 is valid before the first compaction");
    assert_eq!(fixture.compact(0), Err(Error::Compacted));
    assert_eq!(fixture.compact(4), Err(Error::FutureRevision));
    assert_eq!(fixture.compact(3), Ok(3));
    assert_eq!(fixture.compact(3), Err(Error::Compacted));
    assert_eq!(fixture.reader.compacted(), 3);
}

#[test]
fn a_living_key_keeps_its_newest_version_up_to_the_compacted_revision() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("b", "1"), ("a", "3")]);
    fixture.compact(4).unwrap();
    assert_eq!(fixture.get_at("a", 4).unwrap().unwrap().value, "2");
    assert_eq!(fixture.get_at("a", 5).unwrap().unwrap().value, "3");
    assert_eq!(fixture.reader.status().versions, 3, "a at 3 and 5, b at 4");
}

/// A watch may start at exactly the compacted revision, so it needs the deletions at that revision.
/// etcd has had two bugs that lost such events.
#[test]
fn a_removal_at_the_compacted_revision_stays_and_one_before_it_goes() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.delete("a", "");
    fixture.compact(3).unwrap();
    assert_eq!(fixture.reader.status().versions, 1, "the tombstone");
    fixture.put("b", "1");
    fixture.compact(4).unwrap();
    assert_eq!(fixture.reader.status().versions, 1, "b");
    assert_eq!(fixture.get_at("a", 4), Ok(None));
}

#[test]
fn all_that_happened_at_the_compacted_revision_stays_whatever_came_later() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.delete("a", "");
    fixture.put("a", "2");
    fixture.compact(3).unwrap();
    assert_eq!(fixture.reader.status().versions, 2, "the removal at 3 and the put at 4");
    assert_eq!(fixture.get_at("a", 3), Ok(None));
}

#[test]
fn without_physical_the_space_comes_free_with_later_commands() {
    let mut fixture = Fixture::new();
    for number in 0..500 {
        fixture.put(&format!("{number:04}"), "1");
        fixture.put(&format!("{number:04}"), "2");
    }
    let compact = CompactionRequest { revision: 1_001, physical: false };
    fixture.apply(&Command::Compact(compact));
    let after_command = fixture.reader.status().versions;
    assert!((900..1_000).contains(&after_command), "one step, not all: {after_command}");
    for _ in 0..50 {
        fixture.put("0000", "3");
    }
    let status = fixture.reader.status();
    assert_eq!(status.versions, 550, "only later versions remain as history");
    assert_eq!(fixture.range(range("\0", "\0")).count, 500);
}

/// Each command runs only one compaction step, even within the history of a single key.
#[test]
fn a_key_with_a_long_history_is_removed_in_steps_too() {
    let mut fixture = Fixture::new();
    for _ in 0..2_000 {
        fixture.put("a", "1");
    }
    fixture.apply(&Command::Compact(CompactionRequest { revision: 2_001, physical: false }));
    let mut before = 2_000;
    for _ in 0..40 {
        assert_eq!(fixture.get_at("a", 2_001).unwrap().unwrap().version, 2_000);
        let versions = fixture.reader.status().versions;
        assert!(before - versions <= 100, "{before} to {versions}");
        before = versions;
        fixture.delete("nothing", "");
    }
    assert_eq!(before, 1);
}

#[test]
fn the_hash_depends_on_the_compacted_revision_and_not_on_what_was_removed() {
    let mut one = Fixture::with(&[("a", "1"), ("a", "2")]);
    let mut other = Fixture::with(&[("a", "1"), ("a", "2")]);
    let view = other.reader.view();
    let compact = Command::Compact(CompactionRequest { revision: 3, physical: true });
    compact.apply(&mut one.store, ReplyMode::NoReply);
    assert_ne!(one.store.state_hash(), other.store.state_hash());
    compact.apply(&mut other.store, ReplyMode::NoReply);
    assert_ne!(one.store.status().versions, other.store.status().versions, "the view holds it");
    assert_eq!(one.store.state_hash(), other.store.state_hash());
    drop(view);
}

#[test]
fn the_status_tracks_stored_versions() {
    let mut fixture = Fixture::new();
    let empty = fixture.reader.status();
    assert_eq!((empty.keys, empty.versions, empty.bytes, empty.bytes_live), (0, 0, 0, 0));
    fixture.put("a", "1");
    let one = fixture.reader.status();
    assert_eq!(one.bytes, one.bytes_live);
    fixture.put("a", "2");
    let two = fixture.reader.status();
    assert_eq!((two.keys, two.versions, two.bytes), (1, 2, 2 * one.bytes));
    assert_eq!(two.bytes_live, one.bytes_live);
    fixture.delete("a", "");
    let gone = fixture.reader.status();
    assert_eq!((gone.keys, gone.versions, gone.bytes_live), (0, 3, 0));
    fixture.put("b", "1");
    fixture.compact(5).unwrap();
    let last = fixture.reader.status();
    assert_eq!((last.keys, last.versions, last.bytes), (1, 1, one.bytes));
}
