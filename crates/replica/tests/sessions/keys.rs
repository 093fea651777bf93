//! Tests of idempotency keys.

use quorate_replica::RawStateMachine;
use quorate_replica::sessions::{Limits, SessionError, Sessions};

use crate::rig::{Client, HeaderExt, Ledger, Rig, SMALL, keyed, reply};

#[test]
fn a_request_with_a_key_is_applied_once() {
    let mut rig = Rig::new(SMALL);

    let first = rig.send(keyed(7), "a");
    let retry = rig.send(keyed(7), "a");
    let other_body = rig.send(keyed(7), "b");
    let other_key = rig.send(keyed(8), "a");

    assert_eq!(first, Ok(reply(1, b"a")));
    assert_eq!(retry, first);
    assert_eq!(other_body, Err(SessionError::Reused { sequence: 1 }));
    assert_eq!(other_key, Ok(reply(2, b"a")));
    assert_eq!(rig.entries(), ["a", "a"]);

    // Keys have their own table, and create no sessions.
    assert_eq!(rig.machine.table().keys(), 2);
    assert_eq!(rig.machine.table().sessions(), 0);
}

#[test]
fn a_stored_fingerprint_rejects_no_retry_if_only_keys_are_compared() {
    let mut rig = Rig { machine: Sessions::new(Ledger::default()), at: 0 };
    let mut comparing = Rig::new(rig.machine.table().limits());
    let first = comparing.send(keyed(7), "a");

    let mut snapshot = Vec::new();
    comparing.machine.snapshot()(&mut snapshot).unwrap();
    rig.machine.restore(&mut &snapshot[..]).unwrap();

    assert_eq!(rig.send(keyed(7), "a"), first);
    assert_eq!(rig.entries(), ["a"]);
}

/// If each key were a session, many keys would evict both the sessions and the other keys.
#[test]
fn many_keys_evict_neither_a_session_nor_an_earlier_key() {
    let mut rig = Rig::new(Limits::STANDARD);
    rig.send(Client(1).request(1).since(0), "numbered").unwrap();
    rig.send(keyed(1 << 64), "keyed").unwrap();

    for key in 2..12_000 {
        rig.send(keyed(key << 64), "other").unwrap();
    }

    // Both retries still receive their first replies.
    let answer = rig.send(Client(1).request(1).since(0), "numbered");
    assert_eq!(answer, Ok(reply(1, b"numbered")));
    let answer = rig.send(keyed(1 << 64), "keyed");
    assert_eq!(answer, Ok(reply(2, b"keyed")));
}

#[test]
fn the_oldest_key_is_evicted_first() {
    let mut rig = Rig::new(SMALL);

    // The table holds four keys, so the fifth evicts key 1.
    for key in 1..=5 {
        rig.send(keyed(key), "a").unwrap();
    }

    let answer = rig.send(keyed(2), "a");
    assert_eq!(answer, Ok(reply(2, b"a")));
    let answer = rig.send(keyed(1), "a");
    assert_eq!(answer, Ok(reply(6, b"a")), "the key was evicted");
}

#[test]
fn a_restored_machine_remembers_the_same_keys() {
    let mut old = Rig::new(SMALL);
    let mut new = Rig::new(SMALL);
    for (key, body) in (1..).zip(["a", "b", &"x".repeat(50), "d", &"e".repeat(35), "f"]) {
        old.send(keyed(key), body).unwrap();
    }

    new.restore_from(&old);
    assert_eq!(new.bytes(), old.bytes());

    // Both machines answer retries alike, and evict the same keys for new ones.
    for key in 3..=8 {
        let old_answer = old.send(keyed(key), "f");
        let new_answer = new.send(keyed(key), "f");

        assert_eq!(old_answer, new_answer);
        assert_eq!(old.machine.full_digest(), new.machine.full_digest());
        assert_eq!(old.bytes(), new.bytes());
    }
}

#[test]
fn keys_are_part_of_the_digest() {
    let mut one = Rig::new(SMALL);
    let mut other = Rig::new(SMALL);

    // The inner state machines receive the same command, but the key tables differ.
    one.send(keyed(1), "same").unwrap();
    other.send(keyed(2), "same").unwrap();

    assert_ne!(one.machine.full_digest(), other.machine.full_digest());
}
