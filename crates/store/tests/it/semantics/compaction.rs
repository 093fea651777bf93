//! Tests of compaction.

use quorate_proto::etcdserverpb::CompactionRequest;
use quorate_store::{Error, ReplyMode};

use crate::command::Command;
use crate::fixture::{Fixture, range};

#[test]
fn compacted_and_future_revisions_cannot_be_compacted() {
    const CURRENT: i64 = 3;
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2")]);

    // The compactions run in this order. Revision 0 is valid until the first one has succeeded.
    for (revision, expected) in [
        (-1, Err(Error::Compacted)),
        (0, Ok(CURRENT)),
        (0, Err(Error::Compacted)),
        (CURRENT + 1, Err(Error::FutureRevision)),
        (CURRENT, Ok(CURRENT)),
        (CURRENT, Err(Error::Compacted)),
    ] {
        let result = fixture.compact(revision);
        assert_eq!(result, expected, "revision {revision}");
    }

    assert_eq!(fixture.reader.compacted(), CURRENT);
}

#[test]
fn a_live_key_keeps_its_newest_version_up_to_the_compacted_revision() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("b", "1"), ("a", "3")]);

    fixture.compact(4).unwrap();

    assert_eq!(fixture.get_at("a", 4).unwrap().unwrap().value, "2");
    assert_eq!(fixture.get_at("a", 5).unwrap().unwrap().value, "3");
    assert_eq!(fixture.reader.status().versions, 3, "a at 3 and 5, b at 4");
}

/// A watch may start at exactly the compacted revision, so it needs the deletions at that revision.
/// etcd has had two bugs that lost such events.
#[test]
fn a_tombstone_is_freed_only_by_a_compaction_after_its_revision() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.delete("a", "");

    fixture.compact(3).unwrap();
    assert_eq!(fixture.reader.status().versions, 1, "the tombstone");

    fixture.put("b", "1");
    fixture.compact(4).unwrap();
    assert_eq!(fixture.reader.status().versions, 1, "only the put of b");
    assert_eq!(fixture.get_at("a", 4), Ok(None));
}

#[test]
fn a_tombstone_at_the_compacted_revision_remains_if_its_key_is_recreated() {
    let mut fixture = Fixture::with(&[("a", "1")]);
    fixture.delete("a", "");
    fixture.put("a", "2");

    fixture.compact(3).unwrap();

    assert_eq!(fixture.reader.status().versions, 2, "the removal at 3 and the put at 4");
    assert_eq!(fixture.get_at("a", 3), Ok(None));
}

#[test]
fn later_commands_free_the_versions_of_a_compaction_that_is_not_physical() {
    let mut fixture = Fixture::new();
    for number in 0..500 {
        fixture.put(&format!("{number:04}"), "1");
        fixture.put(&format!("{number:04}"), "2");
    }

    // The compaction makes 500 of the 1,000 versions obsolete, but frees only a few itself.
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

    // Each command, even one without an effect, frees at most 100 versions.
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
    assert_ne!(one.store.status().versions, other.store.status().versions, "the view retains one");
    assert_eq!(one.store.state_hash(), other.store.state_hash());

    drop(view);
}

#[test]
fn the_status_tracks_stored_versions() {
    let mut fixture = Fixture::new();
    let empty = fixture.reader.status();
    assert_eq!(empty.keys, 0);
    assert_eq!(empty.versions, 0);
    assert_eq!(empty.bytes, 0);
    assert_eq!(empty.bytes_live, 0);

    fixture.put("a", "1");
    let created = fixture.reader.status();
    assert_eq!(created.bytes, created.bytes_live);

    fixture.put("a", "2");
    let updated = fixture.reader.status();
    assert_eq!(updated.keys, 1);
    assert_eq!(updated.versions, 2);
    assert_eq!(updated.bytes, 2 * created.bytes);
    assert_eq!(updated.bytes_live, created.bytes_live);

    fixture.delete("a", "");
    let deleted = fixture.reader.status();
    assert_eq!(deleted.keys, 0);
    assert_eq!(deleted.versions, 3, "the tombstone is a version too");
    assert_eq!(deleted.bytes_live, 0);

    fixture.put("b", "1");
    fixture.compact(5).unwrap();
    let compacted = fixture.reader.status();
    assert_eq!(compacted.keys, 1);
    assert_eq!(compacted.versions, 1);
    assert_eq!(compacted.bytes, created.bytes);
}
