//! Test helpers, and a state machine that reveals duplicate commands.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{ClientId, Limits, RequestHeader, SessionError, Sessions};
use quorate_replica::{Command, RawStateMachine, ReplyMode, WriteSnapshot};

/// A reply, which contains the position and the body of its command.
pub(crate) type Reply = Bytes;

/// A state machine that records all commands in order.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) entries: Vec<Bytes>,
    /// The number of calls of `apply`.
    pub(crate) calls: usize,
}

impl RawStateMachine for Ledger {
    type Reply = Reply;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Reply>) {
        self.calls += 1;
        for command in commands {
            self.entries.push(Bytes::copy_from_slice(&command.body));
            if command.reply_mode == ReplyMode::Reply {
                replies.push(reply(self.entries.len(), &command.body));
            }
        }
    }

    fn snapshot(&self) -> WriteSnapshot {
        let entries = self.entries.clone();
        Box::new(move |out| {
            entries.iter().try_for_each(|entry| {
                let length = u32::try_from(entry.len()).expect("entries are small");
                out.write_all(&length.to_le_bytes())?;
                out.write_all(entry)
            })
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        let mut rest = &bytes[..];
        let mut entries = Vec::new();
        while !rest.is_empty() {
            let cut = || io::Error::from(io::ErrorKind::UnexpectedEof);
            let (length, after) = rest.split_first_chunk::<4>().ok_or_else(cut)?;
            let length = usize::try_from(u32::from_le_bytes(*length)).expect("the number fits");
            let (entry, after) = after.split_at_checked(length).ok_or_else(cut)?;
            entries.push(Bytes::copy_from_slice(entry));
            rest = after;
        }
        self.entries = entries;
        Ok(())
    }

    fn digest(&self) -> u64 {
        let bytes = self.entries.iter().flat_map(|entry| entry.iter());
        bytes.fold(0, |sum: u64, byte| sum.wrapping_mul(31).wrapping_add(u64::from(*byte)))
    }
}

/// Returns the ledger's reply to the command at `position`. It is slightly longer than the body.
pub(crate) fn reply(position: usize, body: &[u8]) -> Reply {
    let mut reply = position.to_string().into_bytes();
    reply.push(b':');
    reply.extend_from_slice(body);
    reply.into()
}

/// A state machine and the index of its last command.
pub(crate) struct Rig {
    pub(crate) machine: Sessions<Ledger>,
    pub(crate) at: u64,
}

pub(crate) type Answer = Result<Reply, SessionError>;

impl Rig {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { machine: Sessions::with_limits(Ledger::default(), limits), at: 0 }
    }

    /// Applies one command.
    pub(crate) fn apply(&mut self, body: Bytes) -> Answer {
        self.at += 1;
        let command = command(self.at, body, ReplyMode::Reply);
        let mut replies = Vec::new();
        self.machine.apply(&[command], &mut replies);
        assert_eq!(replies.len(), 1, "one reply to one command");
        replies.remove(0)
    }

    /// Applies a request of a client.
    pub(crate) fn send(&mut self, header: RequestHeader, body: &str) -> Answer {
        self.apply(header.encode(body.as_bytes()))
    }

    /// Returns the commands that the inner state machine has applied.
    pub(crate) fn entries(&self) -> Vec<&str> {
        let entries = &self.machine.machine().entries;
        entries.iter().map(|entry| std::str::from_utf8(entry).expect("text")).collect()
    }

    /// Restores a snapshot of `original`, and continues at its index.
    pub(crate) fn restore_from(&mut self, original: &Self) {
        self.machine.restore(&mut &original.bytes()[..]).expect("the snapshot is valid");
        self.at = original.at;
    }

    /// Returns the bytes of a snapshot.
    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.machine.snapshot()(&mut bytes).expect("writing to a vector succeeds");
        bytes
    }
}

/// A client with a session. The number is its id.
pub(crate) struct Client(pub(crate) u128);

impl Client {
    /// Returns the header of the request `sequence`. It acknowledges nothing, and has no `since`.
    pub(crate) fn request(self, sequence: u64) -> RequestHeader {
        RequestHeader { client: ClientId::new(self.0), sequence, acknowledged: 0, since: None }
    }
}

/// Setters for the optional fields of a header.
pub(crate) trait HeaderExt {
    /// States that the client has received the replies to all requests up to `sequence`.
    fn acknowledging(self, sequence: u64) -> Self;

    /// States that the request was first sent after the entry `index`.
    fn since(self, index: u64) -> Self;
}

impl HeaderExt for RequestHeader {
    fn acknowledging(self, sequence: u64) -> Self {
        Self { acknowledged: sequence, ..self }
    }

    fn since(self, index: u64) -> Self {
        Self { since: Some(Index::new(index)), ..self }
    }
}

/// Returns the command at `index` in the log.
pub(crate) fn command(index: u64, body: Bytes, reply_mode: ReplyMode) -> Command {
    Command { index: Index::new(index), term: Term::new(1), incarnation: 1, body, reply_mode }
}

/// Returns a header with an idempotency key.
pub(crate) fn keyed(key: u128) -> RequestHeader {
    RequestHeader::of_key(ClientId::new(key))
}

/// Limits that tests reach quickly.
pub(crate) const SMALL: Limits = Limits {
    sessions_max: 3,
    client_replies_max: 3,
    client_bytes_max: 4 * Limits::REPLY_OVERHEAD,
    bytes_max: 6 * Limits::REPLY_OVERHEAD,
    reply_bytes_max: 40,
    keys_max: 4,
    key_bytes_max: 60,
};
