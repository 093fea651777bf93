//! One test for each session rule.

use bytes::Bytes;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{Limits, SessionError, Sessions, plain};
use quorate_replica::{Command, RawStateMachine, ReplyMode};

use crate::rig::{Ledger, Rig, SMALL, header, reply, since};

#[test]
fn a_repeated_request_gets_the_first_reply() {
    let mut rig = Rig::new(Limits::STANDARD);
    let first = rig.send(header(1, 1, 0), "a");
    rig.send(header(2, 1, 0), "b").unwrap();
    assert_eq!(rig.send(header(1, 1, 0), "a"), first);
    assert_eq!(first, Ok(reply(1, b"a")));
    assert_eq!(rig.entries(), ["a", "b"]);
}

#[test]
fn requests_may_come_in_any_order() {
    let mut rig = Rig::new(Limits::STANDARD);
    let answers = [3, 1, 2].map(|sequence| rig.send(header(1, sequence, 0), &sequence.to_string()));
    for (position, sequence) in [(1, 3), (2, 1), (3, 2)] {
        let body = sequence.to_string();
        assert_eq!(rig.send(header(1, sequence, 0), &body), Ok(reply(position, body.as_bytes())));
        assert_eq!(answers[position - 1], Ok(reply(position, body.as_bytes())));
    }
    assert_eq!(rig.entries(), ["3", "1", "2"]);
}

#[test]
fn acknowledged_requests_are_discarded_and_rejected() {
    let mut rig = Rig::new(Limits::STANDARD);
    rig.send(header(1, 1, 0), "a").unwrap();
    rig.send(header(1, 2, 0), "b").unwrap();
    assert_eq!(rig.machine.table().reply_bytes(), 2 * (3 + Limits::REPLY_OVERHEAD));
    rig.send(header(1, 3, 1), "c").unwrap();
    assert_eq!(rig.machine.table().reply_bytes(), 2 * (3 + Limits::REPLY_OVERHEAD));
    // Acknowledged requests are rejected even if they were never applied. A late attempt cannot
    // lower `acknowledged`.
    let error = SessionError::WentBack { sequence: 1, acknowledged: 1 };
    assert_eq!(rig.send(header(1, 1, 0), "a"), Err(error));
    assert_eq!(rig.send(header(1, 2, 0), "b"), Ok(reply(2, b"b")));
    rig.send(header(1, 9, 8), "d").unwrap();
    let error = SessionError::WentBack { sequence: 5, acknowledged: 8 };
    assert_eq!(rig.send(header(1, 5, 4), "e"), Err(error));
    assert_eq!(
        error.to_string(),
        "quorate: session: sequence 5 is too old: all up to 8 are acknowledged; use a higher \
         sequence for each new request"
    );
    assert_eq!(rig.entries(), ["a", "b", "c", "d"]);
}

#[test]
fn another_request_of_the_same_sequence_is_rejected() {
    let mut rig = Rig::new(Limits::STANDARD);
    rig.send(header(1, 1, 0), "a").unwrap();
    assert_eq!(rig.send(header(1, 1, 0), "b"), Err(SessionError::Reused { sequence: 1 }));
    assert_eq!(rig.send(header(1, 1, 0), "a"), Ok(reply(1, b"a")));
    assert_eq!(rig.entries(), ["a"]);
}

#[test]
fn a_reply_is_cached_without_a_waiting_client() {
    let mut machine = Sessions::new(Ledger::default());
    let command = |index, reply_mode| {
        let body = header(1, 1, 0).encode(b"a");
        Command { index: Index::new(index), term: Term::new(1), incarnation: 1, body, reply_mode }
    };
    let mut replies = Vec::new();
    machine.apply(&[command(1, ReplyMode::NoReply)], &mut replies);
    assert!(replies.is_empty());
    machine.apply(&[command(2, ReplyMode::Reply)], &mut replies);
    assert_eq!(replies, [Ok(reply(1, b"a"))]);
}

#[test]
fn commands_without_a_session_pass_through() {
    let mut machine = Sessions::new(Ledger::default());
    let bodies: [Bytes; 6] = [
        "a".into(),
        "".into(),
        plain(b"\xffb"[..].into()),
        header(1, 1, 0).encode(b"c"),
        "d".into(),
        b"\xff"[..].into(),
    ];
    let commands: Vec<_> = (1..)
        .zip(bodies)
        .map(|(index, body)| Command {
            index: Index::new(index),
            term: Term::new(1),
            incarnation: 1,
            body,
            reply_mode: ReplyMode::Reply,
        })
        .collect();
    let mut replies = Vec::new();
    machine.apply(&commands, &mut replies);
    let expected = [
        Ok(reply(1, b"a")),
        Ok(reply(2, b"")),
        Ok(reply(3, b"\xffb")),
        Ok(reply(4, b"c")),
        Ok(reply(5, b"d")),
        Err(SessionError::Malformed),
    ];
    assert_eq!(replies, expected);
    // Consecutive unwrapped commands were applied in one call.
    assert_eq!(machine.machine().calls, 4);
    assert_eq!(machine.table().sessions(), 1);
}

#[test]
fn too_many_replies_are_rejected_until_some_are_acknowledged() {
    let mut rig = Rig::new(SMALL);
    for sequence in 1..=3 {
        rig.send(header(1, sequence, 0), "a").unwrap();
    }
    assert_eq!(rig.send(header(1, 4, 0), "b"), Err(SessionError::Full));
    assert_eq!(rig.send(header(1, 3, 0), "a"), Ok(reply(3, b"a")));
    assert_eq!(rig.send(header(1, 4, 1), "b"), Ok(reply(4, b"b")));
    assert_eq!(rig.entries(), ["a", "a", "a", "b"]);
}

#[test]
fn too_many_bytes_are_rejected_until_some_are_acknowledged() {
    let limits = Limits { client_bytes_max: 2 * Limits::REPLY_OVERHEAD, ..SMALL };
    let mut rig = Rig::new(limits);
    rig.send(header(1, 1, 0), "a").unwrap();
    rig.send(header(1, 2, 0), "a").unwrap();
    assert_eq!(rig.send(header(1, 3, 0), "a"), Err(SessionError::Full));
    rig.send(header(1, 3, 1), "a").unwrap();
}

#[test]
fn a_reply_that_is_too_large_is_given_once() {
    let mut rig = Rig::new(SMALL);
    let body = "x".repeat(40);
    assert_eq!(rig.send(header(1, 1, 0), &body), Ok(reply(1, body.as_bytes())));
    let error = SessionError::ReplyTooLarge { sequence: 1 };
    assert_eq!(rig.send(header(1, 1, 0), &body), Err(error));
    assert_eq!(rig.entries().len(), 1);
    assert_eq!(rig.machine.table().reply_bytes(), Limits::REPLY_OVERHEAD);
}

#[test]
fn the_least_recently_used_session_is_evicted() {
    let mut rig = Rig::new(SMALL);
    for client in [1, 2, 3] {
        rig.send(header(client, 1, 0), "a").unwrap();
    }
    // Duplicates and rejected requests also mark a session as used.
    rig.send(header(1, 1, 0), "a").unwrap();
    rig.send(header(2, 1, 0), "b").unwrap_err();
    rig.send(header(4, 1, 0), "d").unwrap();
    assert_eq!(rig.machine.table().sessions(), 3);
    for (client, position) in [(1, 1), (2, 2)] {
        assert_eq!(rig.send(since(client, 1, 0, 0), "a"), Ok(reply(position, b"a")));
    }
    let at = Index::new(rig.at + 1);
    assert_eq!(rig.send(since(3, 1, 0, 0), "a"), Err(SessionError::Expired { at }));
    assert_eq!(rig.entries(), ["a", "a", "a", "d"]);
}

#[test]
fn the_total_reply_size_triggers_eviction() {
    let mut rig = Rig::new(Limits { sessions_max: 100, ..SMALL });
    for client in 1..=2 {
        rig.send(header(client, 1, 0), "a").unwrap();
        rig.send(header(client, 2, 0), "a").unwrap();
    }
    assert_eq!(rig.machine.table().sessions(), 2);
    rig.send(header(3, 1, 0), "a").unwrap();
    assert_eq!(rig.machine.table().sessions(), 3);
    rig.send(header(3, 2, 0), "a").unwrap();
    assert_eq!(rig.machine.table().sessions(), 2);
    assert!(rig.machine.table().reply_bytes() <= SMALL.bytes_max);
    let expired = rig.send(since(1, 2, 0, 1), "a").unwrap_err();
    assert_eq!(expired, SessionError::Expired { at: Index::new(rig.at) });
}

#[test]
fn an_expired_client_retries_with_a_later_index() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(since(1, 1, 0, 0), "a").unwrap();
    rig.send(since(2, 1, 0, 1), "b").unwrap();
    let error = rig.send(since(1, 2, 1, 0), "c").unwrap_err();
    let SessionError::Expired { at } = error else { panic!("{error}") };
    assert_eq!(rig.send(since(1, 2, 1, at.value()), "c"), Ok(reply(3, b"c")));
    // A retry uses the same `since`.
    assert_eq!(rig.send(since(1, 2, 1, at.value()), "c"), Ok(reply(3, b"c")));
}

/// A client's session is evicted, and a new request recreates it. A retry of a request from the
/// evicted session must still fail with `Expired`.
#[test]
fn a_recreated_session_rejects_retries_from_before_the_eviction() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(since(1, 1, 0, 0), "a").unwrap();
    rig.send(since(2, 1, 0, 0), "b").unwrap();
    rig.send(since(1, 2, 0, 2), "c").unwrap();
    let at = Index::new(rig.at + 1);
    assert_eq!(rig.send(since(1, 1, 0, 0), "a"), Err(SessionError::Expired { at }));
    // A request that was first sent after the eviction is safe.
    rig.send(since(1, 3, 0, 2), "d").unwrap();
    assert_eq!(rig.entries(), ["a", "b", "c", "d"]);
}

/// Without `since`, duplicates are detected only until the session is evicted.
#[test]
fn without_since_an_evicted_request_is_applied_again() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(header(1, 1, 0), "a").unwrap();
    rig.send(header(2, 1, 0), "b").unwrap();
    rig.send(header(1, 1, 0), "a").unwrap();
    assert_eq!(rig.entries(), ["a", "b", "a"]);
}

/// Creating the session of client 2 evicts that of client 1. This eviction must not expire later
/// requests of client 2 that use the same `since`.
#[test]
fn evicting_another_session_does_not_raise_the_floor() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(since(1, 1, 0, 0), "a").unwrap();
    rig.send(since(2, 1, 0, 0), "b").unwrap();
    rig.send(since(2, 2, 1, 0), "c").unwrap();
    assert_eq!(rig.send(since(2, 2, 1, 0), "c"), Ok(reply(3, b"c")));
}

#[test]
fn the_size_of_replies_never_decides_whether_a_command_is_applied() {
    for reply_bytes in [10, 1_000_000] {
        let mut machine = Sessions::new(Ledger::default());
        let body = vec![b'x'; reply_bytes];
        let mut send = |index, client: u64| {
            let body = since(u128::from(client), 1, 0, 0).encode(&body);
            let command = Command {
                index: Index::new(index),
                term: Term::new(1),
                incarnation: 1,
                body,
                reply_mode: ReplyMode::Reply,
            };

            let mut replies = Vec::new();
            machine.apply(&[command], &mut replies);
            replies.remove(0)
        };

        for client in 1..=70 {
            assert!(send(client, client).is_ok(), "client {client}");
        }
        let dropped = (reply_bytes > 10).then_some(SessionError::ReplyTooLarge { sequence: 1 });
        assert_eq!(send(71, 1).err(), dropped);
        assert!(send(72, 70).is_ok());

        assert_eq!(machine.machine().entries.len(), 70);
        assert!(machine.table().reply_bytes() <= Limits::STANDARD.bytes_max);
    }
}
