//! The state machine around a state machine.

use std::io::{self, Read};

use super::digest;
use super::envelope::{self, Head, Opened};
use super::error::SessionError;
use super::format;
use super::keys::Keys;
use super::saved::SavedReply;
use super::table::{Limits, Table};
use crate::state_machine::{Command, ReplyMode, StateMachine, WriteSnapshot};

/// A state machine that applies each request of a client once. See [the module](super).
///
/// Commands for it are made by [`Head::encode`](super::Head::encode), or by
/// [`plain`](super::plain) for those without a session.
#[derive(Debug)]
pub struct Sessions<M: StateMachine> {
    machine: M,
    table: Table,
    keys: Keys,
    /// Reused from call to call.
    replies: Vec<M::Reply>,
}

impl<M: StateMachine<Reply: SavedReply>> Sessions<M> {
    /// Around a machine in its initial state.
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self::with_limits(machine, Limits::STANDARD)
    }

    /// The same with other bounds; see [`Limits`] for what that takes.
    ///
    /// # Panics
    /// If the limits leave no room for a session, or for a key.
    #[must_use]
    pub fn with_limits(machine: M, limits: Limits) -> Self {
        let (table, keys) = (Table::new(limits), Keys::new(limits));
        Self { machine, table, keys, replies: Vec::new() }
    }

    /// The inner machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// How many sessions are remembered.
    #[must_use]
    pub fn sessions(&self) -> usize {
        self.table.sessions.len()
    }

    /// What the kept replies count, as [`Limits::bytes_max`] bounds it.
    #[must_use]
    pub fn reply_bytes(&self) -> u64 {
        self.table.bytes
    }

    /// Returns how many requests [with a key](Head::of_key) are remembered.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.keys.len()
    }

    /// Returns the head under which the request may be remembered already.
    ///
    /// Members of version 0.1.0 gave each key a session of its own, with the sequence 1. An attempt
    /// in the one form is the repetition of an attempt in the other.
    fn remembered_as(&mut self, head: Head) -> Head {
        let key = Head::of_key(head.client);
        let session = Head { sequence: 1, ..key };
        if head == key && self.table.sessions.find(head.client).is_some() {
            session
        } else if head == session && self.keys.contains(head.client) {
            key
        } else {
            head
        }
    }

    /// Has commands without a session applied.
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

    /// Has a session's command applied, unless it was before.
    fn apply_once(
        &mut self,
        command: &Command,
        head: &Head,
        begin: usize,
    ) -> Option<Result<M::Reply, SessionError>> {
        let head = &self.remembered_as(*head);
        let body = command.body.slice(begin..);
        let (at, bytes) = (command.index, &command.body[begin..]);
        let is_wanted = command.reply_mode == ReplyMode::Reply;
        let (machine, replies) = (&mut self.machine, &mut self.replies);
        let apply = || {
            // Also where nobody waits: this member may be asked for the reply later.
            let inner = Command { index: command.index, body, reply_mode: ReplyMode::Reply };
            machine.apply(std::slice::from_ref(&inner), replies);
            let reply = replies.pop().expect("the machine replies where it is asked to");
            assert!(replies.is_empty(), "one reply to one command");
            reply
        };
        if head.is_key() {
            self.keys.command(at, head, bytes, is_wanted, apply)
        } else {
            self.table.command(at, head, bytes, is_wanted, apply)
        }
    }
}

impl<M: StateMachine<Reply: SavedReply>> StateMachine for Sessions<M> {
    type Reply = Result<M::Reply, SessionError>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        // Those without a session go on in runs, as they came.
        let mut run = 0;
        for (place, command) in commands.iter().enumerate() {
            let opened = envelope::open(&command.body);
            if opened == Opened::Whole {
                continue;
            }
            self.apply_plain(&commands[run..place], replies);
            run = place + 1;
            match opened {
                Opened::Whole => {}
                Opened::Plain { begin } => {
                    let inner = Command { body: command.body.slice(begin..), ..command.clone() };
                    self.apply_plain(std::slice::from_ref(&inner), replies);
                }
                Opened::Session { head, begin } => {
                    replies.extend(self.apply_once(command, &head, begin));
                }
                Opened::Malformed => {
                    let is_wanted = command.reply_mode == ReplyMode::Reply;
                    replies.extend(is_wanted.then_some(Err(SessionError::Malformed)));
                }
            }
        }
        self.apply_plain(&commands[run..], replies);
    }

    /// The sessions, then the inner machine to the end.
    fn snapshot(&self) -> WriteSnapshot {
        let (table, keys) = (format::Frozen::of(&self.table), self.keys.freeze());
        let machine = self.machine.snapshot();
        Box::new(move |out| {
            table.write_to(&keys, out)?;
            machine(out)
        })
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let (table, keys) = format::read(from, self.table.limits)?;
        self.machine.restore(from)?;
        (self.table, self.keys) = (table, keys);
        Ok(())
    }

    fn digest(&self) -> u64 {
        digest::both(self.table.hash ^ self.keys.hash, self.machine.digest())
    }
}
