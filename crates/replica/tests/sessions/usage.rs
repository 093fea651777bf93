//! Tests of the methods with which a wrapper enforces a quota on the session table.

use quorate_raft::{Index, Term};
use quorate_replica::sessions::{Limits, RequestHeader, SessionError, SessionTable};
use quorate_replica::{Command, ReplyMode};

use crate::rig::{Rig, SMALL, header, keyed, reply, since};

/// The length of each reply in [`filled`].
const REPLY: u64 = 10;

/// The usage of a session with one reply, and that of a key without its reply.
const SESSION: u64 = 384 + Limits::REPLY_OVERHEAD + REPLY;
const KEY: u64 = 96;

/// Returns a table with the sessions `1..=sessions` and the keys `101..=100 + keys`.
fn filled(sessions: u128, keys: u128) -> Rig {
    let mut rig = Rig::new(Limits::STANDARD);
    let sessions = (1..=sessions).map(|client| header(client, 1, 0));
    for header in sessions.chain((101..=100 + keys).map(keyed)) {
        let body = if rig.at < 9 { "8 bytes." } else { "7 bytes" };
        rig.send(header, body).expect("the request is new");
    }
    rig
}

#[test]
fn the_usage_covers_sessions_keys_and_replies() {
    let rig = filled(3, 5);
    assert_eq!(rig.machine.table().usage(), 3 * SESSION + 5 * (KEY + REPLY));
    assert_eq!(rig.machine.table().reply_bytes(), 3 * (Limits::REPLY_OVERHEAD + REPLY));
}

#[test]
fn trimming_leaves_each_table_half_of_the_limit_and_all_that_the_other_does_not_use() {
    for (before, bytes_max, after) in [
        ((4, 2), 4 * SESSION + 2 * (KEY + REPLY), (4, 2)),
        ((4, 2), 4 * SESSION + 2 * (KEY + REPLY) - 1, (3, 2)),
        ((1, 40), SESSION + 20 * (KEY + REPLY), (1, 20)),
        ((8, 40), 4 * SESSION, (2, 12)),
        ((8, 40), 0, (0, 0)),
    ] {
        let mut rig = filled(before.0, before.1);
        rig.machine.table_mut().trim(bytes_max);
        assert!(rig.machine.table().usage() <= bytes_max);
        assert_eq!(
            (rig.machine.table().sessions(), rig.machine.table().keys()),
            after,
            "{before:?}, {bytes_max}"
        );
    }
}

#[test]
fn a_retry_of_a_trimmed_session_is_rejected() {
    let mut rig = filled(2, 0);
    rig.machine.table_mut().trim(SESSION);
    assert!(matches!(rig.send(since(1, 1, 0, 0), "8 bytes."), Err(SessionError::Expired { .. })));
    assert_eq!(rig.send(since(2, 1, 0, 0), "8 bytes."), Ok(reply(2, b"8 bytes.")));
}

#[test]
fn trimming_drops_large_replies_before_their_keys() {
    let mut rig = Rig::new(Limits::STANDARD);
    let body = "x".repeat(998);
    for key in 1..=4 {
        rig.send(keyed(key), &body).unwrap();
    }
    rig.machine.table_mut().trim(4 * KEY + 2000);
    assert_eq!((rig.machine.table().keys(), rig.machine.table().usage()), (4, 4 * KEY + 2000));
    assert_eq!(rig.send(keyed(2), &body), Err(SessionError::ReplyTooLarge { sequence: 1 }));
    assert_eq!(rig.send(keyed(3), &body), Ok(reply(3, body.as_bytes())));
}

#[test]
fn a_request_is_known_once_it_is_applied_or_acknowledged() {
    let mut rig = Rig::new(SMALL);
    rig.send(header(1, 4, 2), "a").unwrap();
    rig.send(keyed(7), "b").unwrap();
    let before = rig.bytes();
    let known =
        [1, 2, 3, 4, 5].map(|sequence| rig.machine.table_mut().has_request(header(1, sequence, 0)));
    assert_eq!(known, [true, true, false, true, false]);
    let others = [keyed(7), header(7, 1, 0), header(7, 2, 0), keyed(8), header(8, 1, 0)];
    assert_eq!(
        others.map(|one| rig.machine.table_mut().has_request(one)),
        [true, false, false, false, false]
    );
    assert_eq!(rig.bytes(), before);
}

#[test]
fn a_table_saves_the_first_reply_of_each_request() {
    for [first, second] in [[header(1, 1, 0), header(1, 2, 0)], [keyed(1), keyed(2)]] {
        let mut table = SessionTable::new(SMALL);
        let mut at = 0;
        let mut apply = |header: RequestHeader, reply: u64, reply_mode| {
            at += 1;
            let index = Index::new(at);
            let term = Term::new(1);
            // Only the request must be repeated, not the rest of the command.
            let command =
                Command { index, term, incarnation: 1, body: at.to_string().into(), reply_mode };
            table.apply_once(&command, &header, b"request", || reply)
        };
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
    let headers = [header(1, 1, 0), header(1, 2, 0), header(2, 1, 0), keyed(3)];
    let replies = headers.map(|header| rig.send(header, &body).unwrap());
    assert!(headers.map(|header| rig.send(header, &body).unwrap()) == replies);
}
