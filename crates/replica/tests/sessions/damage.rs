//! Tests of session snapshots, both valid and damaged.

use proptest::prelude::*;
use quorate_replica::RawStateMachine;
use quorate_replica::sessions::{Limits, SessionError, Sessions};

use crate::rig::{Ledger, Rig, SMALL, header, keyed, reply, since};

/// Returns a table with an eviction, acknowledged replies and an oversized reply.
fn rich() -> Rig {
    let mut rig = Rig::new(SMALL);
    for client in 1..=4 {
        rig.send(since(client, 1, 0, rig.at), "first").expect("the request is accepted");
        rig.send(since(client, 3, 1, rig.at), "third").expect("the request is accepted");
    }
    rig.send(header(4, 4, 1), &"x".repeat(50)).expect("the request is accepted");
    rig
}

/// Returns the same table after more idempotency keys than it can store.
fn rich_in_keys() -> Rig {
    let mut rig = rich();
    for (key, body) in (11..).zip(["first", "second", &"x".repeat(50), "fourth", "fifth"]) {
        rig.send(keyed(key), body).expect("the key is new");
    }
    rig
}

#[test]
fn a_restored_machine_behaves_like_the_original() {
    let mut old = rich();
    let mut new = Rig::new(SMALL);
    let bytes = old.bytes();
    new.machine.restore(&mut &bytes[..]).unwrap();
    new.at = old.at;
    assert_eq!(new.bytes(), bytes);
    assert_eq!(new.machine.full_digest(), old.machine.full_digest());
    assert_eq!(new.machine.table().reply_bytes(), old.machine.table().reply_bytes());
    let mut both = |header, body: &str| {
        let answer = old.send(header, body);
        assert_eq!(new.send(header, body), answer);
        answer
    };
    assert_eq!(both(header(4, 3, 1), "third"), Ok(reply(8, b"third")));
    let large = both(header(4, 4, 1), &"x".repeat(50));
    assert_eq!(large, Err(SessionError::ReplyTooLarge { sequence: 4 }));
    assert!(matches!(both(since(1, 3, 1, 1), "third"), Err(SessionError::Expired { .. })));
    both(header(9, 1, 0), "new").unwrap();
    assert!(matches!(both(since(2, 3, 1, 3), "third"), Err(SessionError::Expired { .. })));
    assert_eq!(new.bytes(), old.bytes());
}

/// Regression test: the reply that pushes a client over its byte limit need not have the highest
/// sequence number. A snapshot of such a session used to be rejected.
#[test]
fn a_client_whose_last_reply_was_out_of_order_is_restored() {
    let limits = Limits { client_bytes_max: 700, reply_bytes_max: 200, ..SMALL };
    let mut old = Rig::new(limits);
    let mut new = Rig::new(limits);
    for (sequence, body) in [(5, "a".into()), (6, "b".into()), (3, "c".repeat(195))] {
        old.send(header(1, sequence, 0), &body).unwrap();
    }
    assert_eq!(old.send(header(1, 7, 0), "d"), Err(SessionError::Full));
    let bytes = old.bytes();
    new.machine.restore(&mut &bytes[..]).unwrap();
    assert_eq!(new.bytes(), bytes);
}

/// Commands applied after a snapshot was created do not change its bytes.
#[test]
fn a_snapshot_ignores_later_commands() {
    let mut rig = rich();
    let before = rig.bytes();
    let write = rig.machine.snapshot();
    rig.send(header(4, 5, 4), "later").unwrap();
    rig.send(header(7, 1, 0), "later").unwrap();
    let mut written = Vec::new();
    write(&mut written).unwrap();
    assert_eq!(written, before);
}

#[test]
fn the_digest_covers_table_and_machine() {
    let digest = |rig: &Rig| rig.machine.full_digest();
    let mut one = rich();
    let mut other = rich();
    assert_eq!(digest(&one), digest(&other));
    // The ledgers receive the same command, but the session tables differ.
    one.send(header(4, 5, 4), "same").unwrap();
    other.send(header(5, 5, 4), "same").unwrap();
    assert_ne!(digest(&one), digest(&other));
    let mut one = rich();
    let mut other = rich();
    one.apply("one".into()).unwrap();
    other.apply("other".into()).unwrap();
    assert_ne!(digest(&one), digest(&other));
}

#[test]
fn a_truncated_snapshot_changes_nothing() {
    let whole = rich_in_keys().bytes();
    let mut rig = Rig::new(SMALL);
    rig.send(header(8, 1, 0), "mine").unwrap();
    let before = rig.bytes();
    // Truncate only within the session data. The ledger follows it, and would accept a truncation
    // between two of its entries.
    let table = whole.len()
        - rich_in_keys().machine.machine().entries.iter().fold(0, |n, e| n + 4 + e.len());
    for length in 0..table {
        rig.machine.restore(&mut &whole[..length]).unwrap_err();
        assert_eq!(rig.bytes(), before, "after {length} bytes");
    }
    rig.machine.restore(&mut &whole[..whole.len() - 1]).unwrap_err();
    assert_eq!(rig.bytes(), before);
}

#[test]
fn other_limits_and_versions_are_rejected() {
    let bytes = rich().bytes();
    let rejection = |limits: Limits, bytes: &[u8]| {
        let mut machine = Sessions::with_limits(Ledger::default(), limits);
        machine.restore(&mut &bytes[..]).unwrap_err().to_string()
    };
    assert!(rejection(Limits::STANDARD, &bytes).contains("different limits"));
    for version in [1, 2, 4] {
        let mut other = bytes.clone();
        other[8] = version;
        assert!(rejection(SMALL, &other).contains(&format!("format {version} is not format 3")));
    }
    let bytes = rich_in_keys().bytes();
    let other = Limits { keys_max: 5, ..SMALL };
    assert!(rejection(other, &bytes).contains("different limits"));
    assert!(rejection(SMALL, b"something else").contains("not a session snapshot"));
}

/// Members of different releases compare digests, so this value must never change.
#[test]
fn the_digest_is_stable_across_releases() {
    let mut rig = rich_in_keys();
    let client = u128::MAX / 7;
    for sequence in [u64::MAX / 3, u64::MAX / 3, u64::MAX / 3 + 1] {
        rig.at += u64::MAX / 5;
        rig.send(header(client, sequence, sequence - 1), &"x".repeat(30)).unwrap();
    }
    rig.send(header(client, 1, 0), "old").unwrap_err();
    assert_eq!(rig.machine.full_digest(), 0xdbde_cf73_f731_5ff9);
}

/// A session as its client, last use, floor and replies. A reply is a sequence number and a length.
type Session<'a> = (u128, u64, u64, &'a [(u64, usize)]);

/// Returns a snapshot in the format of docs/internals/snapshots.md. Sessions were evicted up to
/// index 5, and each client has acknowledged sequence number 1.
fn encode(limits: Limits, sessions: &[Session<'_>]) -> Vec<u8> {
    let put = |out: &mut Vec<u8>, numbers: &[u64]| {
        out.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
    };
    let mut out = Rig::new(limits).bytes()[..8 + 4 + 5 * 8].to_vec();
    put(&mut out, &[5, 0, sessions.len() as u64]);
    for (client, last_used, floor, replies) in sessions {
        out.extend(client.to_le_bytes());
        put(&mut out, &[*last_used, 1, *floor, replies.len() as u64]);
        for (sequence, length) in *replies {
            put(&mut out, &[*sequence, 0]);
            out.push(1);
            put(&mut out, &[*length as u64]);
            out.extend(vec![7; *length]);
        }
    }
    put(&mut out, &[limits.keys_max, limits.key_bytes_max, 0, 0]);
    [&out[..], b"\nsesend\n"].concat()
}

#[test]
fn a_snapshot_that_violates_an_invariant_or_a_limit_is_rejected() {
    let limits = Limits { client_bytes_max: 550, bytes_max: 600, ..SMALL };
    let idle = |client: u64| (client.into(), 5 + client, 5, &[][..]);
    let cases: [(&[Session<'_>], &str); 15] = [
        (&[idle(1), idle(2), idle(3)], ""),
        (&[idle(1), idle(2), idle(3), idle(4)], "too many sessions"),
        (&[idle(2), idle(1)], "sessions are not in order"),
        (&[idle(1), (1, 9, 0, &[])], "sessions are not in order"),
        (&[idle(1), (2, 6, 0, &[])], "at the same index"),
        (&[(1, 5, 0, &[])], "inconsistent with the eviction index"),
        (&[(1, 6, 6, &[])], "inconsistent with the eviction index"),
        (&[(1, 6, 0, &[(1, 0)])], "replies of a session are not in order"),
        (&[(1, 6, 0, &[(3, 0), (3, 0)])], "replies of a session are not in order"),
        (&[(1, 6, 0, &[(2, 0), (3, 0), (4, 0), (5, 0)])], "too many replies"),
        (&[(1, 6, 0, &[(2, 41)])], "a reply is too large"),
        // A single session may exceed the total limit.
        (&[(1, 6, 0, &[(2, 18), (3, 40), (4, 19)])], ""),
        (&[(1, 6, 0, &[(2, 19), (3, 40), (4, 19)])], "exceed the size limit"),
        (&[(1, 6, 0, &[(2, 40)]), (2, 7, 0, &[(2, 40)])], ""),
        (&[(1, 6, 0, &[(2, 0), (3, 0)]), (2, 7, 0, &[(2, 0)])], "exceed the total size limit"),
    ];
    for (sessions, expected) in cases {
        let result = Rig::new(limits).machine.restore(&mut &encode(limits, sessions)[..]);
        let error = result.err().map(|error| error.to_string()).unwrap_or_default();
        let is_expected = error.contains(expected) && error.is_empty() == expected.is_empty();
        assert!(is_expected, "{sessions:?}: {error:?}");
    }
}

proptest! {
    /// A damaged snapshot is either rejected or yields a working table. It never causes a panic.
    #[test]
    fn damage_does_no_harm(position: prop::sample::Index, bit in 0..8_u8) {
        let mut bytes = rich_in_keys().bytes();
        let position = position.index(bytes.len());
        bytes[position] ^= 1 << bit;
        let mut rig = Rig::new(SMALL);
        if rig.machine.restore(&mut &bytes[..]).is_ok() {
            rig.at = 1 << 40;
            assert_eq!(rig.bytes(), bytes);
            for client in 1..10 {
                rig.send(header(client, 3, 1), "third").ok();
                rig.send(header(client, 1 << 60, 1 << 59), "late").ok();
                rig.send(keyed(10 + client), "fifth").ok();
            }
        }
    }
}
