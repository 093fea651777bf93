//! Tests of the state after a restore.

use std::io::{self, Read};

use quorate_proto::etcdserverpb::{CompactionRequest, PutRequest};
use quorate_store::{Error, RestoreError, Store};

use super::{bytes, restore, restored, state};
use crate::command::Command;
use crate::fixture::{Fixture, delete, op, put, txn};

/// Returns a copy of the fixture, restored from a snapshot.
fn copy(fixture: &Fixture) -> Fixture {
    Fixture::of(restored(&bytes(&fixture.store)).unwrap())
}

#[test]
fn the_snapshot_of_an_empty_store_removes_all_keys() {
    let empty = Store::new();
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1")]);

    restore(&mut fixture.store, &bytes(&empty)).unwrap();

    assert_eq!(state(&fixture.store), state(&empty));
    assert_eq!(fixture.store.status(), empty.status());

    let first_revision = fixture.put("a", "1");
    assert_eq!(first_revision, 2);
}

#[test]
fn generations_and_versions_are_restored() {
    let mut fixture = Fixture::with(&[("a", "1"), ("b", "1"), ("a", "2"), ("a", "3")]);
    fixture.delete("a", "");
    fixture.put("a", "4");
    fixture.put("a", "5");
    fixture.compact(4).unwrap();

    let mut copy = copy(&fixture);
    assert_eq!(state(&copy.store), state(&fixture.store));
    assert_eq!(copy.get_at("a", 3), Err(Error::Compacted));

    // The key was created at revision 2, deleted at 6, and created again at 7.
    let kept = copy.get_at("a", 4).unwrap().unwrap();
    assert_eq!(kept.create_revision, 2);
    assert_eq!(kept.version, 2, "metadata survives compaction");
    assert_eq!(copy.get_at("a", 6), Ok(None));

    let now = copy.get("a").unwrap();
    assert_eq!(now.create_revision, 7);
    assert_eq!(now.version, 2);

    let revision = copy.put("a", "6");
    assert_eq!(revision, 9);
    assert_eq!(copy.get("a").unwrap().version, 3);
}

/// The status of the original store includes compacted versions that are not freed yet. The
/// restored copy has no such versions.
#[test]
fn the_restored_status_covers_only_readable_versions() {
    let mut fixture = Fixture::new();
    for number in 0..500 {
        fixture.put(&format!("{number:04}"), "1");
        fixture.put(&format!("{number:04}"), "2");
    }
    fixture.delete("0400", "0500");
    let compact = CompactionRequest { revision: 1_002, physical: false };
    fixture.apply(&Command::Compact(compact));

    let original = fixture.store.status();
    let copy = copy(&fixture).store.status();

    assert_eq!(copy.keys, original.keys);
    assert_eq!(copy.bytes_live, original.bytes_live);
    assert_eq!(copy.keys, 400);
    assert_eq!(copy.versions, 500, "the 100 tombstones at the compacted revision remain");
    assert!(copy.versions < original.versions);
    assert!(copy.bytes < original.bytes);

    // Each further command frees some versions, until the original has the status of the copy.
    while fixture.store.status() != copy {
        let before = fixture.store.status().versions;
        fixture.delete("nothing", "");
        assert!(fixture.store.status().versions < before, "compaction makes progress");
    }
}

#[test]
fn members_write_equal_bytes_regardless_of_the_versions_that_they_have_freed() {
    let populate = |fixture: &mut Fixture| {
        for number in 0..400 {
            fixture.put(&format!("{number:04}"), "1");
            fixture.put(&format!("{:04}", number / 3), "2");
        }
        fixture.delete("0100", "0200");
        fixture.put("0150", "3");
    };

    // Three stores free their compacted versions differently. `held` frees none, because a view
    // retains them. `swept` frees all at once, and `half` only a part.
    let mut held = Fixture::new();
    let mut swept = Fixture::new();
    let mut half = Fixture::new();
    for fixture in [&mut held, &mut swept, &mut half] {
        populate(fixture);
    }
    let view = held.reader.view();

    for revision in [300, 700, 802] {
        for (fixture, physical) in [(&mut held, true), (&mut swept, true), (&mut half, false)] {
            fixture.apply(&Command::Compact(CompactionRequest { revision, physical }));
        }

        let versions = [&held, &half, &swept].map(|fixture| fixture.store.status().versions);
        assert!(versions.is_sorted_by(|more, fewer| more > fewer), "{versions:?}");
        assert!(bytes(&held.store) == bytes(&swept.store));
        assert!(bytes(&half.store) == bytes(&swept.store));
    }

    drop(view);
}

#[test]
fn compaction_continues_after_a_restore() {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("a", "3"), ("b", "1"), ("b", "2")]);
    fixture.compact(3).unwrap();

    let mut copy = copy(&fixture);
    let repeated = copy.compact(3);
    assert_eq!(repeated, Err(Error::Compacted));

    let of_copy = copy.compact(6);
    let of_original = fixture.compact(6);
    assert_eq!(of_copy, of_original);
    assert_eq!(copy.store.status().versions, 2);
    assert_eq!(copy.store.status(), fixture.store.status());
    assert_eq!(state(&copy.store), state(&fixture.store));
}

/// Validation rejects an empty key, but the log could still contain one.
#[test]
fn the_empty_key_is_restored() {
    let mut fixture = Fixture::with(&[("", "1"), ("a", "1"), ("", "2")]);

    fixture.delete("a", "");

    assert_eq!(state(&copy(&fixture).store), state(&fixture.store));
}

#[test]
fn several_changes_of_a_key_in_one_transaction_are_restored() {
    let mut fixture = Fixture::with(&[("b", "1")]);
    let ops = || vec![op(put("a", "1")), op(delete("a", "c")), op(put("b", "2"))];
    fixture.txn(txn(ops())).unwrap();
    fixture.txn(txn(ops())).unwrap();

    for compacted in [None, Some(2), Some(3), Some(4)] {
        if let Some(revision) = compacted {
            fixture.compact(revision).unwrap();
        }
        let copy = copy(&fixture);
        assert_eq!(state(&copy.store), state(&fixture.store));
        assert_eq!(copy.store.status(), fixture.store.status());
    }
}

/// The test patches a lease id into the snapshot's bytes, which pins the position of that field.
#[test]
fn the_lease_of_a_key_is_restored() {
    const LEASE: u8 = 9;
    let mut snapshot = bytes(&Fixture::with(&[("a", "1")]).store);
    // The snapshot ends with the lease, the value and the end marker.
    let lease_offset = snapshot.len() - 7;
    assert_eq!(snapshot[lease_offset..], [0, 1 << 1, b'1', 0, 1, 1, 1]);
    snapshot[lease_offset] = LEASE;

    let mut copy = Fixture::of(restored(&snapshot).unwrap());
    assert!(bytes(&copy.store) == snapshot);

    copy.try_put(PutRequest { ignore_lease: true, ..put("a", "2") }).unwrap();
    assert_eq!(copy.get("a").unwrap().lease, i64::from(LEASE));
}

/// A restore handles short reads, interrupted reads and I/O errors.
#[test]
fn the_source_may_be_slow_and_may_fail() {
    /// A source that returns few bytes at a time, and interrupts each third read.
    struct Slow<'a> {
        rest: &'a [u8],
        turn: usize,
        /// True if the source ends with an error.
        fails: bool,
    }

    impl Read for Slow<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.turn += 1;
            match self.rest {
                _ if self.turn.is_multiple_of(3) => Err(io::ErrorKind::Interrupted.into()),
                [] if self.fails => Err(io::Error::other("the cable is out")),
                rest => {
                    let length = rest.len().min(buffer.len()).min(self.turn % 500 + 1);
                    buffer[..length].copy_from_slice(&rest[..length]);
                    self.rest = &rest[length..];
                    Ok(length)
                }
            }
        }
    }

    let large = "v".repeat(200_000);
    let fixture = Fixture::with(&[("a", "1"), (&large, "b"), ("c", "1"), ("a", "2")]);
    let snapshot = bytes(&fixture.store);
    let mut store = Store::new();

    store.restore(&mut Slow { rest: &snapshot, turn: 0, fails: false }).unwrap();
    assert_eq!(state(&store), state(&fixture.store));

    let cut = &snapshot[..100_000];
    let error = store.restore(&mut Slow { rest: cut, turn: 0, fails: true }).unwrap_err();
    assert!(matches!(error, RestoreError::Read(_)));
    assert_eq!(error.to_string(), "cannot read the snapshot: the cable is out");
    assert_eq!(state(&store), state(&fixture.store), "a failed restore changes nothing");
}
