//! Tests of the methods with which a wrapper enforces a quota on the session table.

use quorate_replica::sessions::{Limits, RequestHeader, SessionError, SessionTable, Sessions};
use quorate_replica::{RawStateMachine, Release, ReplyMode, Version};

use crate::rig::{Client, HeaderExt, Ledger, Rig, SMALL, command, keyed, reply};

/// The length of each reply in [`filled`].
const REPLY_BYTES: u64 = 10;

/// The usage of a session with one reply.
const SESSION_BYTES: u64 = 384 + Limits::REPLY_OVERHEAD + REPLY_BYTES;

/// The usage of a key without its reply.
const KEY_BYTES: u64 = 96;

/// Returns a table with the sessions `1..=sessions` and the keys `101..=100 + keys`.
fn filled(sessions: u128, keys: u128) -> Rig {
    let mut rig = Rig::new(Limits::STANDARD);
    let sessions = (1..=sessions).map(|client| Client(client).request(1));
    for header in sessions.chain((101..=100 + keys).map(keyed)) {
        // A reply begins with its position, which has two digits from the tenth command on.
        let body = if rig.at < 9 { "8 bytes." } else { "7 bytes" };
        rig.send(header, body).expect("the request is new");
    }
    rig
}

#[test]
fn the_usage_covers_sessions_keys_and_replies() {
    let rig = filled(3, 5);

    assert_eq!(rig.machine.table().usage(), 3 * SESSION_BYTES + 5 * (KEY_BYTES + REPLY_BYTES));
    assert_eq!(rig.machine.table().reply_bytes(), 3 * (Limits::REPLY_OVERHEAD + REPLY_BYTES));
}

#[test]
fn a_table_knows_the_size_of_each_saved_reply() {
    let mut rig = filled(1, 1);
    let table = rig.machine.table_mut();

    for saved in [Client(1).request(1), keyed(101)] {
        assert_eq!(table.saved_bytes(saved), REPLY_BYTES, "{saved:?}");
    }
    for unknown in [Client(1).request(2), Client(2).request(1), keyed(102)] {
        assert_eq!(table.saved_bytes(unknown), 0, "{unknown:?}");
    }
}

#[test]
fn trimming_shares_the_limit_between_sessions_and_keys() {
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    struct Size {
        sessions: u16,
        keys: u16,
    }

    let size = |sessions, keys| Size { sessions, keys };
    let usage =
        |sessions: u64, keys: u64| sessions * SESSION_BYTES + keys * (KEY_BYTES + REPLY_BYTES);
    // Each table may keep half of the limit, and whatever the other table does not use. Each case
    // is the size before the trim, the limit, and the size afterwards.
    let cases = [
        // Everything fits exactly.
        (size(4, 2), usage(4, 2), size(4, 2)),
        // The keys use less than half of the limit, so a session is evicted.
        (size(4, 2), usage(4, 2) - 1, size(3, 2)),
        // The session uses less than half of the limit, so the keys get the rest.
        (size(1, 40), usage(1, 20), size(1, 20)),
        // Both tables exceed half of the limit.
        (size(8, 40), usage(4, 0), size(2, 12)),
        (size(8, 40), 0, size(0, 0)),
    ];

    for (before, bytes_max, after) in cases {
        let mut rig = filled(before.sessions.into(), before.keys.into());

        rig.machine.table_mut().trim(bytes_max);

        let table = rig.machine.table();
        assert!(table.usage() <= bytes_max);
        assert_eq!(table.sessions(), after.sessions.into(), "{before:?}, {bytes_max}");
        assert_eq!(table.keys(), after.keys.into(), "{before:?}, {bytes_max}");
    }
}

/// A member of 0.5 keeps these sessions, so a newer one must keep them too until the upgrade.
#[test]
fn the_replies_of_ended_processes_are_bounded_from_0_6_on() {
    let mut rig = Rig { machine: Sessions::new(Ledger::default()), at: 0 };
    for client in 1..=260 {
        for sequence in 1..=1024 {
            rig.send(Client(client).request(sequence), "").unwrap();
        }
    }
    assert_eq!(rig.machine.table().sessions(), 260);

    rig.machine.set_version(Version { release: Release::V0_6, machine: 0 });
    rig.send(Client(261).request(1), "").unwrap();

    assert_eq!(rig.machine.table().sessions(), 256);
}

#[test]
fn a_retry_of_a_trimmed_session_is_rejected() {
    let mut rig = filled(2, 0);
    rig.machine.table_mut().trim(SESSION_BYTES);

    let trimmed = rig.send(Client(1).request(1).since(0), "8 bytes.");
    let kept = rig.send(Client(2).request(1).since(0), "8 bytes.");

    assert!(matches!(trimmed, Err(SessionError::Expired { .. })), "{trimmed:?}");
    assert_eq!(kept, Ok(reply(2, b"8 bytes.")));
}

#[test]
fn trimming_drops_large_replies_before_their_keys() {
    let mut rig = Rig::new(Limits::STANDARD);
    let body = "x".repeat(998);
    for key in 1..=4 {
        rig.send(keyed(key), &body).unwrap();
    }

    // Each reply has 1,000 bytes, so the limit has room for all keys and the two newest replies.
    rig.machine.table_mut().trim(4 * KEY_BYTES + 2000);
    assert_eq!(rig.machine.table().keys(), 4);
    assert_eq!(rig.machine.table().usage(), 4 * KEY_BYTES + 2000);

    let answer = rig.send(keyed(2), &body);
    assert_eq!(answer, Err(SessionError::ReplyTooLarge { sequence: 1 }));
    let answer = rig.send(keyed(3), &body);
    assert_eq!(answer, Ok(reply(3, body.as_bytes())));
}

#[test]
fn a_request_is_known_once_it_is_applied_or_acknowledged() {
    let mut rig = Rig::new(SMALL);
    rig.send(Client(1).request(4).acknowledging(2), "a").unwrap();
    rig.send(keyed(7), "b").unwrap();
    let before = rig.bytes();
    let table = rig.machine.table_mut();

    for sequence in [1, 2, 4] {
        assert!(table.has_request(Client(1).request(sequence)), "{sequence}");
    }
    for sequence in [3, 5] {
        assert!(!table.has_request(Client(1).request(sequence)), "{sequence}");
    }

    // A key does not stand for the client with the same number.
    assert!(table.has_request(keyed(7)));

    for other in [Client(7).request(1), Client(7).request(2), keyed(8), Client(8).request(1)] {
        assert!(!table.has_request(other), "{other:?}");
    }

    assert_eq!(rig.bytes(), before, "the queries change nothing");
}

#[test]
fn a_table_saves_the_first_reply_of_each_request() {
    for [first, second] in [[Client(1).request(1), Client(1).request(2)], [keyed(1), keyed(2)]] {
        let mut table = SessionTable::new(SMALL);
        let mut at = 0;
        let mut apply = |header: RequestHeader, reply: u64, reply_mode| {
            at += 1;
            // The command's body differs in each attempt. Only the bytes of the request must match.
            let command = command(at, at.to_string().into(), reply_mode);
            table.apply_once(&command, &header, b"request", || reply)
        };

        // Each attempt would return another number, but a retry receives the first one.
        assert_eq!(apply(first, 1, ReplyMode::Reply), Some(Ok(1)));
        assert_eq!(apply(first, 2, ReplyMode::Reply), Some(Ok(1)));

        assert_eq!(apply(second, 3, ReplyMode::NoReply), None);
        assert_eq!(apply(second, 4, ReplyMode::Reply), Some(Ok(3)));
    }
}

#[test]
fn the_standard_limits_keep_several_replies_of_a_megabyte() {
    let mut rig = Rig::new(Limits::STANDARD);
    let body = "x".repeat((1 << 20) - 2);
    let headers = [Client(1).request(1), Client(1).request(2), Client(2).request(1), keyed(3)];
    let replies = headers.map(|header| rig.send(header, &body).unwrap());

    let retries = headers.map(|header| rig.send(header, &body).unwrap());

    // `assert_eq!` would print megabytes.
    assert!(retries == replies, "a retry has received another reply");
}
