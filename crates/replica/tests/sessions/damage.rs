//! Tests of session snapshots, both valid and damaged.

use proptest::prelude::*;
use quorate_replica::StateMachine;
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
    let (mut old, mut new) = (rich(), Rig::new(SMALL));
    let bytes = old.bytes();
    new.machine.restore(&mut &bytes[..]).unwrap();
    new.at = old.at;
    assert_eq!(new.bytes(), bytes);
    assert_eq!(new.machine.digest(), old.machine.digest());
    assert_eq!(new.machine.reply_bytes(), old.machine.reply_bytes());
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
    let (mut old, mut new) = (Rig::new(limits), Rig::new(limits));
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
    let (before, write) = (rig.bytes(), rig.machine.snapshot());
    rig.send(header(4, 5, 4), "later").unwrap();
    rig.send(header(7, 1, 0), "later").unwrap();
    let mut written = Vec::new();
    write(&mut written).unwrap();
    assert_eq!(written, before);
}

#[test]
fn the_digest_covers_table_and_machine() {
    let digest = |rig: &Rig| rig.machine.digest();
    let (mut one, mut other) = (rich(), rich());
    assert_eq!(digest(&one), digest(&other));
    // The ledgers receive the same command, but the session tables differ.
    one.send(header(4, 5, 4), "same").unwrap();
    other.send(header(5, 5, 4), "same").unwrap();
    assert_ne!(digest(&one), digest(&other));
    let (mut one, mut other) = (rich(), rich());
    one.apply("one".into()).unwrap();
    other.apply("other".into()).unwrap();
    assert_ne!(digest(&one), digest(&other));
}

#[test]
fn a_truncated_snapshot_changes_nothing() {
    let (whole, mut rig) = (rich_in_keys().bytes(), Rig::new(SMALL));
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
    let mut newer = bytes.clone();
    newer[8] = 3;
    assert!(rejection(SMALL, &newer).contains("format 3 is not supported (maximum 2)"));
    let bytes = rich_in_keys().bytes();
    let other = Limits { keys_max: 5, ..SMALL };
    assert!(rejection(other, &bytes).contains("different limits"));
    assert!(rejection(SMALL, b"something else").contains("not a session snapshot"));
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
