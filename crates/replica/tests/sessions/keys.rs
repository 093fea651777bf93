//! Tests of idempotency keys.

use quorate_replica::RawStateMachine;
use quorate_replica::sessions::{Limits, SessionError};

use crate::rig::{Rig, SMALL, keyed, reply, since};

#[test]
fn a_request_with_a_key_is_applied_once() {
    let mut rig = Rig::new(SMALL);
    assert_eq!(rig.send(keyed(7), "a"), Ok(reply(1, b"a")));
    assert_eq!(rig.send(keyed(7), "a"), Ok(reply(1, b"a")));
    assert_eq!(rig.send(keyed(7), "b"), Err(SessionError::Reused { sequence: 1 }));
    assert_eq!(rig.send(keyed(8), "a"), Ok(reply(2, b"a")));
    assert_eq!(rig.entries(), ["a", "a"]);
    assert_eq!((rig.machine.table().sessions(), rig.machine.table().keys()), (0, 2));
}

/// Regression test: each key used to be a session, so keys evicted both sessions and other keys.
#[test]
fn keys_never_push_out_a_session_and_outlive_ten_thousand_others() {
    let mut rig = Rig::new(Limits::STANDARD);
    rig.send(since(1, 1, 0, 0), "numbered").unwrap();
    rig.send(keyed(1 << 64), "keyed").unwrap();
    for key in 2..12_000 {
        rig.send(keyed(key << 64), "other").unwrap();
    }
    assert_eq!(rig.send(since(1, 1, 0, 0), "numbered"), Ok(reply(1, b"numbered")));
    assert_eq!(rig.send(keyed(1 << 64), "keyed"), Ok(reply(2, b"keyed")));
}

#[test]
fn the_oldest_key_is_evicted_first() {
    let mut rig = Rig::new(SMALL);
    for key in 1..=5 {
        rig.send(keyed(key), "a").unwrap();
    }
    assert_eq!(rig.send(keyed(2), "a"), Ok(reply(2, b"a")));
    assert_eq!(rig.send(keyed(1), "a"), Ok(reply(6, b"a")), "the key was evicted");
}

#[test]
fn a_restored_machine_remembers_the_same_keys() {
    let mut old = Rig::new(SMALL);
    let mut new = Rig::new(SMALL);
    for (key, body) in (1..).zip(["a", "b", &"x".repeat(50), "d", &"e".repeat(35), "f"]) {
        old.send(keyed(key), body).unwrap();
    }
    let bytes = old.bytes();
    new.machine.restore(&mut &bytes[..]).unwrap();
    new.at = old.at;
    assert_eq!(new.bytes(), bytes);
    for key in 3..=8 {
        assert_eq!(old.send(keyed(key), "f"), new.send(keyed(key), "f"));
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
