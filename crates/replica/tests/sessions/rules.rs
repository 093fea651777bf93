//! One test for each session rule.

use bytes::Bytes;
use quorate_raft::Index;
use quorate_replica::sessions::{Limits, SessionError, Sessions, plain};
use quorate_replica::{RawStateMachine, ReplyMode};

use crate::rig::{Client, HeaderExt, Ledger, Rig, SMALL, command, reply};

#[test]
fn a_repeated_request_gets_the_first_reply() {
    let mut rig = Rig::new(Limits::STANDARD);
    let first = rig.send(Client(1).request(1), "a");
    rig.send(Client(2).request(1), "b").unwrap();

    let retry = rig.send(Client(1).request(1), "a");

    assert_eq!(retry, first);
    assert_eq!(first, Ok(reply(1, b"a")));
    assert_eq!(rig.entries(), ["a", "b"]);
}

#[test]
fn requests_may_come_in_any_order() {
    let mut rig = Rig::new(Limits::STANDARD);
    let mut send = |sequence: u64| rig.send(Client(1).request(sequence), &sequence.to_string());

    let answers = [3, 1, 2].map(&mut send);
    let retries = [3, 1, 2].map(&mut send);

    assert_eq!(answers, [Ok(reply(1, b"3")), Ok(reply(2, b"1")), Ok(reply(3, b"2"))]);
    assert_eq!(retries, answers);
    assert_eq!(rig.entries(), ["3", "1", "2"]);
}

#[test]
fn acknowledged_requests_are_discarded_and_rejected() {
    // A reply such as `1:a` has three bytes.
    const TWO_REPLIES: u64 = 2 * (3 + Limits::REPLY_OVERHEAD);
    let mut rig = Rig::new(Limits::STANDARD);
    rig.send(Client(1).request(1), "a").unwrap();
    rig.send(Client(1).request(2), "b").unwrap();
    assert_eq!(rig.machine.table().reply_bytes(), TWO_REPLIES);

    // Request 3 acknowledges request 1, so the reply to request 1 is discarded.
    rig.send(Client(1).request(3).acknowledging(1), "c").unwrap();
    assert_eq!(rig.machine.table().reply_bytes(), TWO_REPLIES);

    // A late attempt of request 1 is rejected. The reply to request 2 is still there.
    let error = SessionError::WentBack { sequence: 1, acknowledged: 1 };
    let answer = rig.send(Client(1).request(1), "a");
    assert_eq!(answer, Err(error));
    let answer = rig.send(Client(1).request(2), "b");
    assert_eq!(answer, Ok(reply(2, b"b")));

    // An acknowledged request is rejected even if it was never applied. Its own, lower
    // acknowledgement does not replace the higher one.
    rig.send(Client(1).request(9).acknowledging(8), "d").unwrap();
    let error = SessionError::WentBack { sequence: 5, acknowledged: 8 };
    let answer = rig.send(Client(1).request(5).acknowledging(4), "e");
    assert_eq!(answer, Err(error));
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
    rig.send(Client(1).request(1), "a").unwrap();

    let other = rig.send(Client(1).request(1), "b");
    let retry = rig.send(Client(1).request(1), "a");

    assert_eq!(other, Err(SessionError::Reused { sequence: 1 }));
    assert_eq!(retry, Ok(reply(1, b"a")));
    assert_eq!(rig.entries(), ["a"]);
}

#[test]
fn a_reply_is_cached_without_a_waiting_client() {
    let mut machine = Sessions::new(Ledger::default());
    let body = Client(1).request(1).encode(b"a");
    let mut replies = Vec::new();

    machine.apply(&[command(1, body.clone(), ReplyMode::NoReply)], &mut replies);
    assert!(replies.is_empty());

    // The client retries at this member, and receives the reply of the first attempt.
    machine.apply(&[command(2, body, ReplyMode::Reply)], &mut replies);
    assert_eq!(replies, [Ok(reply(1, b"a"))]);
}

#[test]
fn commands_without_a_session_pass_through() {
    let mut machine = Sessions::new(Ledger::default());
    let bodies: [Bytes; 6] = [
        "a".into(),
        "".into(),
        // A first byte of 0xff announces a header, so `plain` must escape it.
        plain(b"\xffb"[..].into()),
        Client(1).request(1).encode(b"c"),
        "d".into(),
        b"\xff"[..].into(),
    ];
    let commands = (1..).zip(bodies).map(|(index, body)| command(index, body, ReplyMode::Reply));
    let commands = Vec::from_iter(commands);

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
        rig.send(Client(1).request(sequence), "a").unwrap();
    }

    // The session has its maximum of three replies. A retry needs no further one.
    let answer = rig.send(Client(1).request(4), "b");
    assert_eq!(answer, Err(SessionError::Full));
    let answer = rig.send(Client(1).request(3), "a");
    assert_eq!(answer, Ok(reply(3, b"a")));

    // The acknowledgement of request 1 makes room.
    let answer = rig.send(Client(1).request(4).acknowledging(1), "b");
    assert_eq!(answer, Ok(reply(4, b"b")));
    assert_eq!(rig.entries(), ["a", "a", "a", "b"]);
}

#[test]
fn too_many_bytes_are_rejected_until_some_are_acknowledged() {
    let limits = Limits { client_bytes_max: 2 * Limits::REPLY_OVERHEAD, ..SMALL };
    let mut rig = Rig::new(limits);
    rig.send(Client(1).request(1), "a").unwrap();
    rig.send(Client(1).request(2), "a").unwrap();

    let answer = rig.send(Client(1).request(3), "a");
    assert_eq!(answer, Err(SessionError::Full));

    rig.send(Client(1).request(3).acknowledging(1), "a")
        .expect("the acknowledgement has made room");
}

#[test]
fn a_reply_that_is_too_large_is_returned_but_not_cached() {
    // The reply is a little longer than the body, so it exceeds the limit of 40 bytes.
    let mut rig = Rig::new(SMALL);
    let body = "x".repeat(40);

    let first = rig.send(Client(1).request(1), &body);
    let retry = rig.send(Client(1).request(1), &body);

    assert_eq!(first, Ok(reply(1, body.as_bytes())));
    assert_eq!(retry, Err(SessionError::ReplyTooLarge { sequence: 1 }));
    assert_eq!(rig.entries().len(), 1);
    assert_eq!(rig.machine.table().reply_bytes(), Limits::REPLY_OVERHEAD);
}

#[test]
fn the_least_recently_used_session_is_evicted() {
    let mut rig = Rig::new(SMALL);
    for client in [1, 2, 3] {
        rig.send(Client(client).request(1), "a").unwrap();
    }

    // Duplicates and rejected requests also mark a session as used.
    rig.send(Client(1).request(1), "a").unwrap();
    rig.send(Client(2).request(1), "b").unwrap_err();

    // A fourth session exceeds the limit, and evicts that of client 3.
    rig.send(Client(4).request(1), "d").unwrap();
    assert_eq!(rig.machine.table().sessions(), 3);

    for (client, position) in [(1, 1), (2, 2)] {
        let answer = rig.send(Client(client).request(1).since(0), "a");
        assert_eq!(answer, Ok(reply(position, b"a")));
    }

    let at = Index::new(rig.at + 1);
    let answer = rig.send(Client(3).request(1).since(0), "a");
    assert_eq!(answer, Err(SessionError::Expired { at }));
    assert_eq!(rig.entries(), ["a", "a", "a", "d"]);
}

#[test]
fn the_total_reply_size_triggers_eviction() {
    let mut rig = Rig::new(Limits { sessions_max: 100, ..SMALL });
    for client in 1..=2 {
        rig.send(Client(client).request(1), "a").unwrap();
        rig.send(Client(client).request(2), "a").unwrap();
    }
    assert_eq!(rig.machine.table().sessions(), 2);

    // Five replies fit into the total limit, but a sixth evicts the session of client 1.
    rig.send(Client(3).request(1), "a").unwrap();
    assert_eq!(rig.machine.table().sessions(), 3);

    rig.send(Client(3).request(2), "a").unwrap();
    assert_eq!(rig.machine.table().sessions(), 2);
    assert!(rig.machine.table().reply_bytes() <= SMALL.bytes_max);

    let expired = rig.send(Client(1).request(2).since(1), "a").unwrap_err();
    assert_eq!(expired, SessionError::Expired { at: Index::new(rig.at) });
}

#[test]
fn an_expired_client_retries_with_a_later_index() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(Client(1).request(1).since(0), "a").unwrap();
    rig.send(Client(2).request(1).since(1), "b").unwrap();

    // Client 2 has evicted the session of client 1. The error has the index to continue with.
    let error = rig.send(Client(1).request(2).acknowledging(1).since(0), "c").unwrap_err();
    let SessionError::Expired { at } = error else { panic!("{error}") };

    let answer = rig.send(Client(1).request(2).acknowledging(1).since(at.value()), "c");
    assert_eq!(answer, Ok(reply(3, b"c")));

    // A retry uses the same `since`.
    let answer = rig.send(Client(1).request(2).acknowledging(1).since(at.value()), "c");
    assert_eq!(answer, Ok(reply(3, b"c")));
}

/// A client's session is evicted, and a new request recreates it. A retry of a request from the
/// evicted session must still fail with `Expired`.
#[test]
fn a_recreated_session_rejects_retries_from_before_the_eviction() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(Client(1).request(1).since(0), "a").unwrap();
    // Client 2 evicts the session of client 1, whose next request creates a new one.
    rig.send(Client(2).request(1).since(0), "b").unwrap();
    rig.send(Client(1).request(2).since(2), "c").unwrap();

    let at = Index::new(rig.at + 1);
    let answer = rig.send(Client(1).request(1).since(0), "a");
    assert_eq!(answer, Err(SessionError::Expired { at }));

    // A request that was first sent after the eviction is safe.
    rig.send(Client(1).request(3).since(2), "d").unwrap();
    assert_eq!(rig.entries(), ["a", "b", "c", "d"]);
}

/// Without `since`, duplicates are detected only until the session is evicted.
#[test]
fn without_since_an_evicted_request_is_applied_again() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(Client(1).request(1), "a").unwrap();
    // This request evicts the session of client 1.
    rig.send(Client(2).request(1), "b").unwrap();

    rig.send(Client(1).request(1), "a").unwrap();

    assert_eq!(rig.entries(), ["a", "b", "a"]);
}

/// Creating the session of client 2 evicts that of client 1. This eviction must not expire later
/// requests of client 2 that use the same `since`.
#[test]
fn evicting_another_session_does_not_raise_the_floor() {
    let mut rig = Rig::new(Limits { sessions_max: 1, ..SMALL });
    rig.send(Client(1).request(1).since(0), "a").unwrap();
    rig.send(Client(2).request(1).since(0), "b").unwrap();

    rig.send(Client(2).request(2).acknowledging(1).since(0), "c").unwrap();
    let retry = rig.send(Client(2).request(2).acknowledging(1).since(0), "c");

    assert_eq!(retry, Ok(reply(3, b"c")));
}

#[test]
fn the_size_of_replies_never_decides_whether_a_command_is_applied() {
    // The large replies of all clients together exceed the standard limit, so the oldest are
    // dropped.
    const CLIENTS: u128 = 70;
    let dropped = Some(SessionError::ReplyTooLarge { sequence: 1 });

    for (reply_bytes, oldest_error) in [(10, None), (1_000_000, dropped)] {
        // Unlike `with_limits`, `Sessions::new` drops old replies instead of evicting sessions.
        let mut rig = Rig { machine: Sessions::new(Ledger::default()), at: 0 };
        let body = "x".repeat(reply_bytes);
        let mut send = |client| rig.send(Client(client).request(1).since(0), &body);
        for client in 1..=CLIENTS {
            send(client).expect("the request is new");
        }

        let oldest_retry = send(1);
        let newest_retry = send(CLIENTS);

        assert_eq!(oldest_retry.err(), oldest_error);
        assert!(newest_retry.is_ok());
        assert_eq!(rig.entries().len() as u128, CLIENTS, "no retry was applied");
        assert!(rig.machine.table().reply_bytes() <= Limits::STANDARD.bytes_max);
    }
}
