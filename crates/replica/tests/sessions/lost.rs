//! Replies that are saved and cannot be read again: the fault of a machine, which must not become
//! the fault of the cluster.

use std::io::{self, Read};

use quorate_raft::Index;
use quorate_replica::sessions::{Head, SavedReply, SessionError, Sessions};
use quorate_replica::{Command, ReplyMode, StateMachine, WriteSnapshot};

use crate::rig::{SMALL, head, keyed};

/// Counts its commands.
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

impl StateMachine for Counter {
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

fn ask(machine: &mut Sessions<Counter>, at: u64, head: Head) -> Result<Fragile, SessionError> {
    let (index, body) = (Index::new(at), head.encode(b"count"));
    let mut replies = Vec::new();
    machine.apply(&[Command { index, body, reply_mode: ReplyMode::Reply }], &mut replies);
    replies.pop().expect("a reply is wanted")
}

fn bytes(machine: &Sessions<Counter>) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot()(&mut bytes).expect("memory has room");
    bytes
}

/// A repeated request used to end the process, and a snapshot with such a reply was refused by
/// every member.
#[test]
fn a_reply_that_cannot_be_read_is_lost_alike_on_all_members() {
    let lost = Err(SessionError::ReplyTooLarge { sequence: 1 });
    let mut running = Sessions::with_limits(Counter::default(), SMALL);
    assert_eq!(ask(&mut running, 1, head(1, 1, 0)), Ok(Fragile(1)));
    assert_eq!(ask(&mut running, 2, head(2, 1, 0)), Ok(Fragile(2)));
    assert_eq!(ask(&mut running, 3, keyed(3)), Ok(Fragile(3)));
    assert_eq!(ask(&mut running, 4, head(1, 1, 0)), lost);

    let mut restarted = Sessions::with_limits(Counter::default(), SMALL);
    restarted.restore(&mut &bytes(&running)[..]).expect("the snapshot is sound");
    for (at, head) in (5..).zip([head(1, 1, 0), head(2, 1, 0), keyed(3), head(4, 1, 0)]) {
        assert_eq!(restarted.digest(), running.digest());
        assert_eq!(ask(&mut restarted, at, head), ask(&mut running, at, head));
    }
    assert_eq!(ask(&mut restarted, 9, keyed(3)), lost);
    assert_eq!(ask(&mut running, 9, keyed(3)), lost);
    assert_eq!(restarted.digest(), running.digest());
    assert_eq!(bytes(&restarted), bytes(&running));
    assert_eq!(running.machine().0, 4, "nothing was applied twice");
}
