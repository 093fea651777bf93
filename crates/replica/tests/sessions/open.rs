//! Requests that are not over yet: asked again under their sequence until they have done something.

use std::io::{self, Read};

use quorate_raft::Index;
use quorate_replica::sessions::{Head, Limits, SavedReply, SessionError, Sessions};
use quorate_replica::{Command, ReplyMode, StateMachine, WriteSnapshot};

use crate::rig::head;

/// A box for one thing: `put` puts it there, anything else takes it or waits for it.
#[derive(Debug, Default)]
struct Shelf {
    has: bool,
    taken: u8,
}

/// How many things were taken; none yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Taken(Option<u8>);

impl SavedReply for Taken {
    fn saved_len(&self) -> usize {
        1
    }

    fn save(&self, out: &mut Vec<u8>) {
        out.push(self.0.expect("what is not over is not kept"));
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        bytes.first().map(|taken| Self(Some(*taken)))
    }

    fn is_final(&self) -> bool {
        self.0.is_some()
    }
}

impl StateMachine for Shelf {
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
    machine: Sessions<Shelf>,
    at: u64,
}

impl Rig {
    fn new() -> Self {
        Self { machine: Sessions::new(Shelf::default()), at: 0 }
    }

    fn ask(&mut self, head: Head, body: &str) -> Result<Taken, SessionError> {
        self.at += 1;
        let (index, body) = (Index::new(self.at), head.encode(body.as_bytes()));
        let mut replies = Vec::new();
        self.machine.apply(&[Command { index, body, reply_mode: ReplyMode::Reply }], &mut replies);
        replies.pop().expect("a reply is wanted")
    }

    /// The same state, in another machine.
    fn restart(&mut self) {
        let mut bytes = Vec::new();
        self.machine.snapshot()(&mut bytes).expect("memory takes it");
        let mut other = Sessions::new(Shelf::default());
        other.restore(&mut &bytes[..]).expect("it is sound");
        assert_eq!(other.digest(), self.machine.digest());
        self.machine = other;
    }
}

#[test]
fn a_request_that_found_nothing_may_be_asked_again_until_it_finds_something_and_then_has_that() {
    let mut rig = Rig::new();
    let waits = head(1, 1, 0);
    for _ in 0..3 {
        assert_eq!(rig.ask(waits, "take"), Ok(Taken(None)));
        assert_eq!(rig.machine.reply_bytes(), 0, "nothing is kept of it");
        rig.restart();
    }
    let before = rig.machine.digest();
    assert_eq!(rig.ask(waits, "take"), Ok(Taken(None)));
    assert_ne!(rig.machine.digest(), before, "that it was asked is part of the state");
    rig.ask(head(2, 1, 0), "put").expect("it is applied");
    assert_eq!(rig.ask(waits, "take"), Ok(Taken(Some(1))));
    rig.ask(head(2, 2, 1), "put").expect("it is applied");
    rig.restart();
    assert_eq!(rig.ask(waits, "take"), Ok(Taken(Some(1))), "it is over, and answered again");
    assert_eq!(rig.machine.reply_bytes(), 2 * (1 + Limits::REPLY_OVERHEAD));
    assert_eq!(rig.ask(head(3, 1, 0), "take"), Ok(Taken(Some(2))));
}

#[test]
fn a_late_attempt_of_a_request_that_was_given_up_takes_nothing() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask(head(1, 1, 0), "take"), Ok(Taken(None)));
    rig.ask(head(1, 2, 1), "put").expect("it is applied");
    let error = SessionError::WentBack { sequence: 1, acknowledged: 1 };
    assert_eq!(rig.ask(head(1, 1, 0), "take"), Err(error));
    // Nor may it be gone on with as something else once that is over.
    assert_eq!(rig.ask(head(2, 1, 0), "take"), Ok(Taken(Some(1))));
    assert_eq!(rig.ask(head(2, 1, 0), "other"), Err(SessionError::Reused { sequence: 1 }));
}
