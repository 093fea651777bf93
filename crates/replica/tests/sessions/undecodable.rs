//! Tests of cached replies that cannot be decoded. Such a state machine bug must not stop the
//! cluster.

use std::io::{self, Read};

use quorate_replica::sessions::{RequestHeader, SavedReply, SessionError, Sessions};
use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};

use crate::rig::{Client, SMALL, command, keyed};

/// A state machine that increments a counter for each command.
#[derive(Debug, Default)]
struct Counter(u8);

/// A reply that loads only if it is even.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Fragile(u8);

impl SavedReply for Fragile {
    fn saved_len(&self) -> usize {
        1
    }

    fn save(&self, out: &mut Vec<u8>) {
        out.push(self.0);
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        bytes.first().filter(|count| count.is_multiple_of(2)).map(|count| Self(*count))
    }
}

impl RawStateMachine for Counter {
    type Reply = Fragile;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Fragile>) {
        for command in commands {
            self.0 += 1;
            replies.extend((command.reply_mode == ReplyMode::Reply).then_some(Fragile(self.0)));
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let count = self.0;
        Box::new(move |out| out.write_all(&[count]))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut count = [0];
        from.read_exact(&mut count)?;
        self.0 = count[0];
        Ok(())
    }

    fn digest(&self) -> u64 {
        u64::from(self.0)
    }
}

fn send(
    machine: &mut Sessions<Counter>,
    at: u64,
    header: RequestHeader,
) -> Result<Fragile, SessionError> {
    let body = header.encode(b"count");
    let mut replies = Vec::new();
    machine.apply(&[command(at, body, ReplyMode::Reply)], &mut replies);
    replies.pop().expect("a reply is wanted")
}

fn bytes(machine: &Sessions<Counter>) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("writing to a vector succeeds");
    bytes
}

/// A retry must not crash the process, and a snapshot with such a reply must remain valid.
#[test]
fn all_members_report_an_undecodable_reply_as_lost() {
    let lost = Err(SessionError::ReplyTooLarge { sequence: 1 });
    let mut running = Sessions::with_limits(Counter::default(), SMALL);

    // The first and the third reply are odd, so they cannot be loaded for a retry.
    let answer = send(&mut running, 1, Client(1).request(1));
    assert_eq!(answer, Ok(Fragile(1)));

    let answer = send(&mut running, 2, Client(2).request(1));
    assert_eq!(answer, Ok(Fragile(2)));

    let answer = send(&mut running, 3, keyed(3));
    assert_eq!(answer, Ok(Fragile(3)));

    let answer = send(&mut running, 4, Client(1).request(1));
    assert_eq!(answer, lost);

    // A member that restores the snapshot behaves exactly like the running one.
    let mut restarted = Sessions::with_limits(Counter::default(), SMALL);
    restarted.restore(&mut &bytes(&running)[..]).expect("the snapshot is valid");
    let headers = [Client(1).request(1), Client(2).request(1), keyed(3), Client(4).request(1)];
    for (at, header) in (5..).zip(headers) {
        assert_eq!(restarted.full_digest(), running.full_digest());
        let restarted_answer = send(&mut restarted, at, header);
        let running_answer = send(&mut running, at, header);
        assert_eq!(restarted_answer, running_answer);
    }

    let answer = send(&mut restarted, 9, keyed(3));
    assert_eq!(answer, lost);

    let answer = send(&mut running, 9, keyed(3));
    assert_eq!(answer, lost);
    assert_eq!(restarted.full_digest(), running.full_digest());
    assert_eq!(bytes(&restarted), bytes(&running));
    assert_eq!(running.machine().0, 4, "nothing was applied twice");
}
