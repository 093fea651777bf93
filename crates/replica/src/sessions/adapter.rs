//! The wrapper that adds sessions to a state machine.

use std::io::{self, Read};

use bytes::Bytes;

use super::digest;
use super::envelope::{self, Envelope, RequestHeader};
use super::error::SessionError;
use super::format;
use super::keys::Keys;
use super::saved::SavedReply;
use super::table::{Limits, Table};
use crate::state_machine::{
    Checkpoint, Command, ReplyMode, SegmentReader, StateMachine, WriteSnapshot,
};

/// A state machine that applies each client request once. See [the module](super).
///
/// Encode its commands with [`RequestHeader::encode`], or with [`plain`](super::plain) if they have
/// no session.
#[derive(Debug)]
pub struct Sessions<M: StateMachine> {
    machine: M,
    table: Table,
    keys: Keys,
    /// A reusable buffer for the replies of the inner state machine.
    replies: Vec<M::Reply>,
}

impl<M: StateMachine<Reply: SavedReply>> Sessions<M> {
    /// Wraps a state machine, which must be in its initial state.
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self::with_limits(machine, Limits::STANDARD)
    }

    /// Wraps a state machine with custom [`Limits`], which must be equal on all members.
    ///
    /// # Panics
    /// Panics if `sessions_max` or `keys_max` is 0.
    #[must_use]
    pub fn with_limits(machine: M, limits: Limits) -> Self {
        let (table, keys) = (Table::new(limits), Keys::new(limits));
        Self { machine, table, keys, replies: Vec::new() }
    }

    /// Returns the inner state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the number of sessions.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.table.sessions.len()
    }

    /// Returns the size of the cached replies, as charged against [`Limits::bytes_max`].
    #[must_use]
    pub fn reply_bytes(&self) -> u64 {
        self.table.bytes
    }

    /// Returns the number of stored [idempotency keys](RequestHeader::of_key).
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns the estimated memory of the sessions, the idempotency keys and their replies. It is
    /// equal on all members.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.table.usage() + self.keys.usage()
    }

    /// Evicts the oldest sessions and keys until [`Self::usage`] is at most `bytes_max`. Each of
    /// the two tables may keep at least half of that.
    ///
    /// This changes the replicated state, so all members must call it at the same log position.
    pub fn trim(&mut self, bytes_max: u64) {
        self.table.trim(bytes_max - self.keys.usage().min(bytes_max / 2));
        self.keys.trim(bytes_max - self.table.usage());
    }

    /// Returns whether an earlier attempt of the request is known. Such a request is not applied
    /// again. This call does not change the replicated state.
    pub fn has_request(&mut self, header: RequestHeader) -> bool {
        if header.is_key() {
            self.keys.contains(header.client)
        } else {
            self.table.contains(&header)
        }
    }

    /// Applies an inner command as the request `header`, for a wrapper that has opened the
    /// envelope. Returns the reply if the command asks for one.
    ///
    /// With a `rejection`, a new request is not applied, and the rejection is its saved reply.
    pub fn apply_request(
        &mut self,
        command: &Command,
        header: &RequestHeader,
        rejection: Option<M::Reply>,
    ) -> Option<Result<M::Reply, SessionError>> {
        let Some(reply) = rejection else { return self.apply_once(command, header, 0) };
        let is_wanted = command.reply_mode == ReplyMode::Reply;
        if header.is_key() {
            self.keys.command(command.index, header, &command.body, is_wanted, || reply)
        } else {
            self.table.command(command.index, header, &command.body, is_wanted, || reply)
        }
    }

    /// Returns a function that writes the sessions, followed by the inner state machine.
    fn followed_by(&self, machine: WriteSnapshot) -> WriteSnapshot {
        let (table, keys) = (format::Frozen::of(&self.table), self.keys.freeze());
        Box::new(move |out| {
            table.write_to(&keys, out)?;
            machine(out)
        })
    }

    /// Applies commands that have no session.
    fn apply_plain(
        &mut self,
        commands: &[Command],
        replies: &mut Vec<Result<M::Reply, SessionError>>,
    ) {
        if !commands.is_empty() {
            self.machine.apply(commands, &mut self.replies);
            replies.extend(self.replies.drain(..).map(Ok));
        }
    }

    /// Applies a session command unless it is a duplicate.
    fn apply_once(
        &mut self,
        command: &Command,
        header: &RequestHeader,
        begin: usize,
    ) -> Option<Result<M::Reply, SessionError>> {
        let body = command.body.slice(begin..);
        let (at, bytes) = (command.index, &command.body[begin..]);
        let is_wanted = command.reply_mode == ReplyMode::Reply;
        let (machine, replies) = (&mut self.machine, &mut self.replies);
        let apply = || {
            // Build the reply even if no client waits here: a retry may reach this member later.
            let inner = Command { body, reply_mode: ReplyMode::Reply, ..*command };
            machine.apply(std::slice::from_ref(&inner), replies);
            let reply = replies.pop().expect("the state machine returns every requested reply");
            assert!(replies.is_empty(), "one reply to one command");
            reply
        };
        if header.is_key() {
            self.keys.command(at, header, bytes, is_wanted, apply)
        } else {
            self.table.command(at, header, bytes, is_wanted, apply)
        }
    }
}

impl<M: StateMachine<Reply: SavedReply>> StateMachine for Sessions<M> {
    type Reply = Result<M::Reply, SessionError>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        // Pass consecutive commands without a session to the state machine as one batch.
        let mut run = 0;
        for (position, command) in commands.iter().enumerate() {
            let opened = envelope::open(&command.body);
            if opened == Envelope::Unwrapped {
                continue;
            }
            self.apply_plain(&commands[run..position], replies);
            run = position + 1;
            match opened {
                Envelope::Unwrapped => {}
                Envelope::Plain { begin } => {
                    let inner = Command { body: command.body.slice(begin..), ..command.clone() };
                    self.apply_plain(std::slice::from_ref(&inner), replies);
                }
                Envelope::Session { header, begin } => {
                    replies.extend(self.apply_once(command, &header, begin));
                }
                Envelope::Malformed => {
                    let is_wanted = command.reply_mode == ReplyMode::Reply;
                    replies.extend(is_wanted.then_some(Err(SessionError::Malformed)));
                }
            }
        }
        self.apply_plain(&commands[run..], replies);
    }

    fn is_short(&self, command: &Bytes) -> bool {
        match envelope::open(command) {
            Envelope::Unwrapped => self.machine.is_short(command),
            Envelope::Plain { begin } | Envelope::Session { begin, .. } => {
                self.machine.is_short(&command.slice(begin..))
            }
            Envelope::Malformed => true,
        }
    }

    fn maintain(&mut self) -> bool {
        self.machine.maintain()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.followed_by(self.machine.snapshot())
    }

    fn checkpoint(&mut self, stored: u64) -> Checkpoint {
        let Checkpoint { head, history } = self.machine.checkpoint(stored);
        Checkpoint { head: self.followed_by(head), history }
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        segments: Vec<SegmentReader>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        let (table, keys) = format::read(from, self.table.limits)?;
        self.machine.restore_checkpoint(segments, from)?;
        (self.table, self.keys) = (table, keys);
        Ok(())
    }

    fn digest(&self) -> u64 {
        digest::combine(self.table.hash ^ self.keys.hash, self.machine.digest())
    }
}
