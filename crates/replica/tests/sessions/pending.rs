//! Tests of pending requests, which are retried with the same sequence number until they have an
//! effect.

use std::io::{self, Read};

use quorate_replica::sessions::{Limits, RequestHeader, SavedReply, SessionError, Sessions};
use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};

use crate::rig::{Client, HeaderExt, command};

/// A mailbox for one item. `put` stores the item, and any other command tries to remove it.
#[derive(Debug, Default)]
struct Mailbox {
    has: bool,
    taken: u8,
}

/// The total number of removed items, or `None` if the mailbox was empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Taken(Option<u8>);

impl SavedReply for Taken {
    fn saved_len(&self) -> usize {
        1
    }

    fn save(&self, out: &mut Vec<u8>) {
        out.push(self.0.expect("only final replies are cached"));
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        bytes.first().map(|taken| Self(Some(*taken)))
    }

    fn is_final(&self) -> bool {
        self.0.is_some()
    }
}

impl RawStateMachine for Mailbox {
    type Reply = Taken;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Taken>) {
        for command in commands {
            let reply = if command.body == "put" {
                self.has = true;
                Taken(Some(0))
            } else if self.has {
                self.has = false;
                self.taken += 1;
                Taken(Some(self.taken))
            } else {
                Taken(None)
            };
            replies.extend((command.reply_mode == ReplyMode::Reply).then_some(reply));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let bytes = [u8::from(self.has), self.taken];
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 2];
        from.read_exact(&mut bytes)?;
        *self = Self { has: bytes[0] == 1, taken: bytes[1] };
        Ok(())
    }
}

struct Rig {
    machine: Sessions<Mailbox>,
    at: u64,
}

impl Rig {
    fn new() -> Self {
        Self { machine: Sessions::new(Mailbox::default()), at: 0 }
    }

    fn send(&mut self, header: RequestHeader, body: &str) -> Result<Taken, SessionError> {
        self.at += 1;
        let body = header.encode(body.as_bytes());
        let mut replies = Vec::new();
        self.machine.apply(&[command(self.at, body, ReplyMode::Reply)], &mut replies);
        replies.pop().expect("a reply is wanted")
    }

    /// Restores the state into a new state machine.
    fn restart(&mut self) {
        let mut bytes = Vec::new();
        self.machine.snapshot()(&mut bytes).expect("writing to a vector succeeds");
        let mut other = Sessions::new(Mailbox::default());
        other.restore(&mut &bytes[..]).expect("the snapshot is valid");
        assert_eq!(other.full_digest(), self.machine.full_digest());
        self.machine = other;
    }
}

#[test]
fn a_pending_request_is_reapplied_until_its_reply_is_final() {
    let mut rig = Rig::new();
    let pending = Client(1).request(1);

    // The mailbox is empty, so each attempt is applied without an effect.
    for _ in 0..3 {
        let answer = rig.send(pending, "take");
        assert_eq!(answer, Ok(Taken(None)));
        assert_eq!(rig.machine.table().reply_bytes(), 0, "a pending request has no cached reply");
        rig.restart();
    }

    let before = rig.machine.full_digest();
    let answer = rig.send(pending, "take");
    assert_eq!(answer, Ok(Taken(None)));
    assert_ne!(rig.machine.full_digest(), before, "the digest covers every attempt");

    // Another client puts an item, and the next attempt takes it.
    rig.send(Client(2).request(1), "put").expect("it is applied");
    let answer = rig.send(pending, "take");
    assert_eq!(answer, Ok(Taken(Some(1))));

    // The reply is now final, so a retry leaves the second item for client 3.
    rig.send(Client(2).request(2).acknowledging(1), "put").expect("it is applied");
    rig.restart();
    let answer = rig.send(pending, "take");
    assert_eq!(answer, Ok(Taken(Some(1))), "a retry receives the cached reply");
    assert_eq!(rig.machine.table().reply_bytes(), 2 * (1 + Limits::REPLY_OVERHEAD));
    let answer = rig.send(Client(3).request(1), "take");
    assert_eq!(answer, Ok(Taken(Some(2))));
}

#[test]
fn a_late_attempt_of_an_abandoned_request_is_rejected() {
    let mut rig = Rig::new();
    let answer = rig.send(Client(1).request(1), "take");
    assert_eq!(answer, Ok(Taken(None)));

    // The client gives up its pending request by acknowledging it. A late attempt must not take the
    // new item.
    rig.send(Client(1).request(2).acknowledging(1), "put").expect("it is applied");
    let error = SessionError::WentBack { sequence: 1, acknowledged: 1 };
    let answer = rig.send(Client(1).request(1), "take");
    assert_eq!(answer, Err(error));

    // A completed request's sequence number cannot be reused for a different request.
    let answer = rig.send(Client(2).request(1), "take");
    assert_eq!(answer, Ok(Taken(Some(1))));
    let answer = rig.send(Client(2).request(1), "other");
    assert_eq!(answer, Err(SessionError::Reused { sequence: 1 }));
}
