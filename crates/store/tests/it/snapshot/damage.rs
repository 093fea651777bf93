//! Tests that a damaged snapshot yields an error or a valid store, but never a panic.

use std::io;

use quorate_proto::etcdserverpb::{CompactionRequest, TxnRequest};
use quorate_store::{ReplyMode, RestoreError, Store};

use super::{bytes, everything, restore, restored, state};
use crate::command::Command;
use crate::fixture::{Fixture, delete, op, put, range, txn};

/// Returns a small store that contains every kind of version.
fn small() -> Fixture {
    let mut fixture = Fixture::with(&[("a", "1"), ("a", "2"), ("bb", "xyz"), ("c", "1")]);
    let ops = || vec![op(put("d", "1")), op(delete("a", "c")), op(put("bb", "2"))];
    fixture.txn(txn(ops())).unwrap();
    fixture.put("a", &"long".repeat(40));
    fixture.delete("c", "");
    fixture.put("c", "3");
    fixture.compact(6).unwrap();
    fixture
}

/// Checks that a restored store is usable.
fn assert_usable(mut store: Store) {
    let mut apply = |command: Command| command.apply(&mut store, ReplyMode::Reply).unwrap();
    for key in ["", "a", "bb", "e"] {
        apply(Command::Put(put(key, "new")));
    }
    let ops = vec![op(put("c", "1")), op(delete("a", "b")), op(range("a", "z"))];
    apply(Command::Txn(TxnRequest { success: ops, ..Default::default() }));
    apply(Command::DeleteRange(delete("\0", "\0")));

    let status = store.status();
    // Read only a few revisions, because the damaged revision may be huge.
    let reader = store.reader();
    for revision in [1, status.compacted, 5, 7, status.revision - 3, status.revision] {
        let range = reader.range(&everything(revision));
        assert!(range.is_ok() || revision < status.compacted.max(1));
    }

    let snapshot = bytes(&store);
    assert!(bytes(&restored(&snapshot).unwrap()) == snapshot);

    let compact = CompactionRequest { revision: status.revision, physical: true };
    Command::Compact(compact).apply(&mut store, ReplyMode::NoReply);
    let last = store.status();
    assert_eq!(restored(&bytes(&store)).unwrap().status(), last);
}

#[test]
fn every_damaged_byte_is_an_error_or_another_store() {
    let snapshot = bytes(&small().store);
    let mut fixture = Fixture::with(&[("here", "before")]);
    let before = state(&fixture.store);
    let mut rejected = 0;
    let mut accepted = 0;

    for at in 0..snapshot.len() {
        let was = snapshot[at];
        let flipped = (0..8).map(|bit| was ^ 1 << bit);
        for byte in flipped.chain([0, 0xff, was.wrapping_add(1), was.wrapping_sub(1)]) {
            let mut damaged = snapshot.clone();
            damaged[at] = byte;
            if byte == was {
                continue;
            }

            // A snapshot has no checksum of its own, so some damage yields another valid store.
            if let Err(error) = restore(&mut fixture.store, &damaged) {
                assert!(!error.to_string().contains('\n'));
                rejected += 1;
            } else {
                assert_usable(restored(&damaged).unwrap());
                fixture = Fixture::with(&[("here", "before")]);
                accepted += 1;
            }
        }
        assert_eq!(state(&fixture.store), before, "a failed restore changes nothing");
    }

    // The test is only meaningful if both outcomes are common.
    assert!(500 < rejected, "{rejected} rejected");
    assert!(500 < accepted, "{accepted} accepted");
}

#[test]
fn truncation_and_extra_data_are_errors() {
    let snapshot = bytes(&small().store);
    let mut fixture = Fixture::with(&[("here", "before")]);
    let before = state(&fixture.store);

    for length in 0..snapshot.len() {
        let error = restore(&mut fixture.store, &snapshot[..length]).unwrap_err();
        let RestoreError::Truncated { at } = error else { panic!("{length}: {error:?}") };
        assert_eq!(usize::try_from(at).unwrap(), length);
    }

    let more = [&snapshot[..], b"\0"].concat();
    let error = restore(&mut fixture.store, &more).unwrap_err();
    assert!(error.to_string().ends_with("there is data after the end marker"), "{error}");
    assert_eq!(state(&fixture.store), before);
}

#[test]
fn wrong_magic_is_rejected() {
    let error = restored(b"quorlg\r\n and so on").unwrap_err();
    assert!(matches!(error, RestoreError::NoSnapshot), "{error:?}");
}

/// Builds a snapshot from the revisions in its header and a raw body.
fn snapshot(revision: i64, compacted: i64, body: &[&[u8]]) -> Vec<u8> {
    let numbers = [revision.to_le_bytes(), compacted.to_le_bytes(), [0; 8], [0; 8]].concat();
    [b"quorst\r\n\x05\0\0\0", &numbers[..], &[0], &body.concat()].concat()
}

#[test]
fn inconsistent_snapshots_are_rejected() {
    /// The oldest version of a key: at revision 2, without a value.
    const FIRST: &[u8] = &[4, 0, 0, 0, 0];

    /// The varint for `u64::MAX`.
    const MAX: &[u8] = &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1];

    /// The varint for 2^60.
    const HUGE: &[u8] = &[0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x80, 0x10];

    // Each row has the expected error, the revision, the compacted revision and the body. A key
    // has its number of versions, its length and its bytes. A version begins with twice the
    // distance from the previous revision, plus 1 for a tombstone. `format.rs` has an example.
    let cases: [(&str, i64, i64, &[&[u8]]); 29] = [
        ("the revision is out of range", 0, -1, &[]),
        ("the revision is out of range", -1, -1, &[]),
        ("the revision is out of range", i64::MAX, -1, &[]),
        ("the compacted revision is out of range", 9, 10, &[]),
        ("the compacted revision is out of range", 9, -2, &[]),
        ("keys are out of order", 9, -1, &[&[1, 1, b'b'], FIRST, &[1, 1, b'a'], FIRST]),
        ("keys are out of order", 9, -1, &[&[1, 1, b'b'], FIRST, &[1, 1, b'b'], FIRST]),
        ("keys are out of order", 9, -1, &[&[1, 1, b'b'], FIRST, &[1, 0], FIRST]),
        ("has an invalid revision", 9, -1, &[&[1, 1, b'a', 20]]),
        ("has an invalid revision", 9, -1, &[&[1, 1, b'a', 2]]),
        ("has an invalid revision", 9, -1, &[&[1, 1, b'a'], MAX]),
        ("has an invalid revision", 9, -1, &[&[2, 1, b'a'], FIRST, MAX]),
        ("a revision has too many changes", 9, -1, &[&[1, 1, b'a', 4], MAX]),
        ("versions are out of order", 9, -1, &[&[2, 1, b'a'], FIRST, &[0, 0]]),
        ("a key begins with a tombstone", 9, -1, &[&[1, 1, b'a', 5, 0]]),
        ("a key begins with a tombstone", 9, 3, &[&[1, 1, b'a', 5, 0]]),
        ("a key is removed twice", 9, 2, &[&[2, 1, b'a', 5, 0, 3, 0]]),
        ("cannot be read at any revision", 9, 5, &[&[2, 1, b'a'], FIRST, &[2, 0]]),
        ("cannot be read at any revision", 9, 3, &[&[2, 1, b'a'], FIRST, &[2, 0]]),
        ("a key begins in the middle", 9, 3, &[&[1, 1, b'a', 8, 0, 1]]),
        ("a key was created too early", 9, 4, &[&[1, 1, b'a', 8, 0, 1, 3]]),
        ("a key was created too early", 9, 4, &[&[1, 1, b'a', 8, 0, 1], MAX]),
        ("a key was set too often", 9, 4, &[&[1, 1, b'a', 8, 0], HUGE]),
        ("a key was set too often", 9, 4, &[&[1, 1, b'a', 8, 0], MAX]),
        ("a key is longer than any request", 9, 4, &[&[1], HUGE]),
        ("before its end mark", 9, 4, &[&[1, 1, b'a'], &[4, 0, 0, 0], HUGE]),
        ("the end marker has wrong totals", 9, 4, &[&[0, 1, 0, 0]]),
        ("the end marker has wrong totals", 9, 4, &[&[1, 1, b'a'], FIRST, &[0, 1, 2, 1]]),
        ("the end marker has wrong totals", 9, 4, &[&[1, 1, b'a'], FIRST, &[0, 1, 1, 0]]),
    ];
    for (expected, revision, compacted, body) in cases {
        let text = restored(&snapshot(revision, compacted, body)).unwrap_err().to_string();
        assert!(text.contains(expected), "{text}, not {expected}");
    }
}

/// Counters near the accepted maximum do not overflow in later commands.
#[test]
fn large_counters_do_not_overflow() {
    /// The varint for 2^60 - 101.
    const ALMOST: &[u8] = &[0x9b, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f];

    // The only key has a version that is close to the maximum, and so is the revision.
    let revision = (1 << 60) - 100;
    let body: &[&[u8]] = &[&[1, 1, b'a', 4, 0], ALMOST, &[0, 0, 0], &[0, 1, 1, 1]];
    assert_usable(restored(&snapshot(revision, 3, body)).unwrap());
}

#[test]
fn the_largest_version_number_has_no_successor() {
    /// The varint for 2^60 - 1.
    const LARGEST: &[u8] = &[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x0f];

    // The key `a` has that version at the compacted revision.
    let first = [&[1, b'a', 6, 0], LARGEST, &[1, 0, 0]].concat();
    let without_successor = snapshot(9, 3, &[&[1], &first, &[0, 1, 1, 1]]);
    let with_successor = snapshot(9, 3, &[&[2], &first, &[2, 0, 0, 0]]);

    assert!(restored(&without_successor).is_ok());
    let error = restored(&with_successor).unwrap_err();
    assert!(error.to_string().ends_with("a key was set too often"), "{error}");
}

#[test]
fn a_key_has_less_than_two_gibibytes() {
    /// The varint for 2^31 - 1.
    const LONGEST: &[u8] = &[0xff, 0xff, 0xff, 0xff, 7];
    /// The varint for 2^31.
    const TOO_LONG: &[u8] = &[0x80, 0x80, 0x80, 0x80, 8];

    // The input ends after the length, at byte 51, so a valid length leads to the missing key.
    let error = |length: &[u8]| restored(&snapshot(9, 3, &[&[1], length])).unwrap_err();

    assert!(matches!(error(LONGEST), RestoreError::Truncated { .. }));
    assert!(matches!(error(TOO_LONG), RestoreError::Damaged { at: 51, .. }));
}

#[test]
fn an_omitted_value_has_less_than_two_gibibytes() {
    /// The key `a` with one put at revision 2, up to the length of its value.
    const PUT: &[u8] = &[1, 1, b'a', 4, 0, 0, 0];
    /// The varint for an omitted value of 2^31 - 1 bytes.
    const LONGEST: &[u8] = &[0xff, 0xff, 0xff, 0xff, 0x0f];
    /// The varint for an omitted value of 2^31 bytes.
    const TOO_LONG: &[u8] = &[0x81, 0x80, 0x80, 0x80, 0x10];

    // The input ends after the length, so a valid one leads to the missing checksum.
    let error = |length: &[u8]| restored(&snapshot(9, 3, &[PUT, length])).unwrap_err();

    assert!(matches!(error(LONGEST), RestoreError::Truncated { .. }));
    assert!(matches!(error(TOO_LONG), RestoreError::Damaged { .. }));
}

#[test]
fn invalid_leases_are_rejected() {
    // The offsets of the first lease's fields, and of the second lease's id.
    const ID: usize = 45;
    const TTL: usize = ID + 8;
    const USER: usize = ID + 24;
    const SECOND_ID: usize = USER + 1;
    /// The varint for 2^35.
    const INVALID_USER: &[u8] = &[0x80, 0x80, 0x80, 0x80, 0x80, 0x01];
    /// The varint for 2^34, which announces a deadline, and the deadline 0.
    const INVALID_DEADLINE: &[u8] = &[0x80, 0x80, 0x80, 0x80, 0x40, 0, 0, 0, 0, 0, 0, 0, 0];

    let mut fixture = Fixture::new();
    fixture.grant(1, 5).unwrap();
    fixture.grant(2, 5).unwrap();
    fixture.attach("a", 2);
    let intact = bytes(&fixture.store);

    for (offset, replacement, expected) in [
        (ID, &[0][..], "a lease id is invalid or out of order"),
        (ID, &[2], "a lease id is invalid or out of order"),
        (ID, &[3], "a lease id is invalid or out of order"),
        (TTL, &[0], "a time to live is out of range"),
        (TTL + 6, &[1], "a time to live is out of range"),
        (USER, INVALID_USER, "a lease has no valid user"),
        (USER, INVALID_DEADLINE, "a deadline is out of range"),
        (SECOND_ID, &[3], "the lease of a key is missing"),
    ] {
        let damaged = [&intact[..offset], replacement, &intact[offset + 1..]].concat();

        let text = restored(&damaged).unwrap_err().to_string();

        assert!(text.ends_with(expected), "{text}, not {expected}");
    }
}

#[test]
fn damage_is_invalid_data_and_a_read_error_keeps_its_kind() {
    assert_eq!(io::Error::from(RestoreError::NoSnapshot).kind(), io::ErrorKind::InvalidData);

    let error = RestoreError::Read(io::ErrorKind::TimedOut.into());
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::TimedOut);
}
