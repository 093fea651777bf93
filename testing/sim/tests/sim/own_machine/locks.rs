//! A lock service that grants each lock in request order.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read};

use bytes::Bytes;
use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};
use quorate_sim::workload::{Outcome, Reply, Response};
use quorate_sim::{History, Request, Turn, Workload};

const LOCKS: u64 = 3;

/// The planted bug.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Bug {
    #[default]
    Nothing,
    HashOrder,
    TwoHolders,
}

/// A client's command.
#[derive(Clone, Copy, Debug)]
pub(crate) enum LockCommand {
    Acquire { lock: u8, client: u8 },
    Release { lock: u8, client: u8 },
}

impl From<LockCommand> for Bytes {
    fn from(command: LockCommand) -> Self {
        Self::copy_from_slice(&match command {
            LockCommand::Acquire { lock, client } => [0, lock, client],
            LockCommand::Release { lock, client } => [1, lock, client],
        })
    }
}

/// The queue of a lock. The first client holds the lock.
type Queue = VecDeque<u8>;

#[derive(Debug, Default)]
pub(crate) struct Locks {
    bug: Bug,
    queues: BTreeMap<u8, Queue>,
}

impl Locks {
    fn apply_one(&mut self, body: &[u8]) -> Option<u8> {
        let &[what, lock, client] = body else { return None };
        let queue = self.queues.entry(lock).or_default();
        if what == 0 && !queue.contains(&client) {
            queue.push_back(client);
        } else if what == 1 && queue.front() == Some(&client) {
            queue.pop_front();
            if self.bug == Bug::HashOrder {
                // Simulate waiters that are kept in a hash set.
                let hashes = RandomState::new();
                queue.make_contiguous().sort_by_key(|client| hashes.hash_one(client));
            }
        }
        if self.bug == Bug::TwoHolders && queue.len() > 2 {
            return Some(client);
        }
        queue.front().copied()
    }

    fn bytes(&self) -> Vec<u8> {
        let of = |(lock, queue): (&u8, &Queue)| {
            let length = u8::try_from(queue.len()).expect("a line is short");
            [*lock, length].into_iter().chain(queue.iter().copied()).collect::<Vec<_>>()
        };
        self.queues.iter().flat_map(of).collect()
    }
}

impl RawStateMachine for Locks {
    /// The current holder of the lock.
    type Reply = Option<u8>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Option<u8>>) {
        for command in commands {
            let holder = self.apply_one(&command.body);
            if command.reply_mode == ReplyMode::Reply {
                replies.push(holder);
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let bytes = self.bytes();
        Box::new(move |out| out.write_all(&bytes))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let mut queues = BTreeMap::new();
        let mut rest = &bytes[..];
        while let [lock, length, behind @ ..] = rest {
            let length = usize::from(*length);
            let queue = behind.get(..length).ok_or(io::ErrorKind::InvalidData)?;
            queues.insert(*lock, queue.iter().copied().collect());
            rest = &behind[length..];
        }
        self.queues = queues;
        Ok(())
    }

    fn digest(&self) -> u64 {
        let step = |hash: u64, byte: u8| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        self.bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, step)
    }
}

/// Clients that acquire locks, release them and query their holders.
#[derive(Clone, Debug, Default)]
pub(crate) struct Locking {
    pub(crate) bug: Bug,
}

impl Workload for Locking {
    type Machine = Locks;
    type Command = LockCommand;
    type Query = u8;
    type Answer = Option<u8>;

    fn machine(&self) -> Locks {
        Locks { bug: self.bug, ..Locks::default() }
    }

    fn next(&mut self, turn: Turn<'_>) -> Request<LockCommand, u8> {
        let lock = u8::try_from(turn.random.below(LOCKS)).expect("small");
        let client = u8::try_from(turn.client).expect("clients are few");
        match turn.random.below(5) {
            0 | 1 => Request::Command(LockCommand::Acquire { lock, client }),
            2 | 3 => Request::Command(LockCommand::Release { lock, client }),
            _ => Request::Query(lock),
        }
    }

    fn query(&self, machine: &Locks, lock: &u8) -> Option<u8> {
        machine.queues.get(lock)?.front().copied()
    }

    /// Checks that a lock changes its holder only after a release.
    fn check(&self, history: History<Self>) -> Result<(), String> {
        let mut holders: BTreeMap<u8, u8> = BTreeMap::new();
        for number in history.applied {
            let operation = &history.operations[number];
            let Request::Command(command) = operation.request else { continue };
            let holder: Reply<Self> = match operation.outcome {
                Outcome::Returned { response: Response::Reply(holder), .. }
                | Outcome::Unknown { reply: Some(holder) } => holder,
                Outcome::Returned { .. } | Outcome::Unknown { .. } | Outcome::Rejected => continue,
            };
            let (LockCommand::Acquire { lock, .. } | LockCommand::Release { lock, .. }) = command;
            let before = holders.get(&lock).copied();
            let releases =
                matches!(command, LockCommand::Release { client, .. } if before == Some(client));
            if let (Some(before), Some(now)) = (before, holder)
                && before != now
                && !releases
            {
                return Err(format!(
                    "operation {number}, {command:?}: client {now} holds lock {lock}, and client \
                     {before} did not release it"
                ));
            }
            match holder {
                Some(holder) => holders.insert(lock, holder),
                None => holders.remove(&lock),
            };
        }
        Ok(())
    }
}
