//! The wrapper that adds sessions to a state machine.

use std::io::{self, Read};

use bytes::Bytes;
use quorate_raft::Index;

use super::envelope::{self, Envelope, RequestHeader};
use super::{Limits, SavedReply, SessionError, SessionTable};
use crate::state_machine::{
    Checkpoint, Command, DeltaReader, Failure, LocalCopies, OnDiskStatus, RawStateMachine,
    ReplyMode, ResourceStatus, ValueFile, ValueStore, WriteSnapshot,
};
use crate::version::{Release, Version};

/// The maximum number of cached replies from 0.6 on. Nobody acknowledges the last replies of a
/// process that has ended, and each of its shared sessions may have a thousand.
const REPLIES_MAX: u64 = 256 * 1024;

/// A state machine that applies each client request once. See [the module](super).
///
/// Encode its commands with [`RequestHeader::encode`], or with [`plain`](super::plain) if they have
/// no session.
#[derive(Debug)]
pub struct Sessions<M: RawStateMachine> {
    machine: M,
    table: SessionTable,
    /// True if a request with a known idempotency key must have the same bytes as the first request
    /// with that key.
    compares_keyed_commands: bool,
    /// The number of cached replies above which sessions are evicted, at this cluster version.
    replies_max: u64,
    /// A reusable buffer for the replies of the inner state machine.
    replies: Vec<M::Reply>,
}

impl<M: RawStateMachine<Reply: SavedReply>> Sessions<M> {
    /// Wraps a state machine, which must be in its initial state.
    ///
    /// The sizes of its replies never decide whether a command is applied, because they may differ
    /// between two versions of a program. Above 64 MiB, the oldest replies are dropped, but their
    /// sessions remain.
    ///
    /// An idempotency key alone identifies its request. A retry may have other bytes, because its
    /// proposer adds the current time, or runs another version.
    #[must_use]
    pub fn new(machine: M) -> Self {
        let limits = Limits { client_bytes_max: u64::MAX, bytes_max: u64::MAX, ..Limits::STANDARD };
        Self { compares_keyed_commands: false, ..Self::with_limits(machine, limits) }
    }

    /// Wraps a state machine with custom [`Limits`], which must be equal on all members.
    ///
    /// As in the server, each retry must repeat the bytes of its request.
    ///
    /// # Panics
    /// Panics if `sessions_max` or `keys_max` is 0.
    #[must_use]
    pub fn with_limits(machine: M, limits: Limits) -> Self {
        let table = SessionTable::new(limits);
        Self {
            machine,
            table,
            compares_keyed_commands: true,
            replies_max: u64::MAX,
            replies: Vec::new(),
        }
    }

    /// Returns the inner state machine.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns the sessions and idempotency keys.
    #[must_use]
    pub fn table(&self) -> &SessionTable {
        &self.table
    }

    /// Returns a digest that also covers the sessions, unlike [`RawStateMachine::digest`].
    #[must_use]
    pub fn full_digest(&self) -> u64 {
        self.table.digest(self.machine.digest())
    }

    /// Returns the table for [trimming](SessionTable::trim).
    pub fn table_mut(&mut self) -> &mut SessionTable {
        &mut self.table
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
        let is_compared = self.compares_keyed_commands || !header.is_key();
        let request = if is_compared { &command.body[begin..] } else { &[] };

        let body = command.body.slice(begin..);
        let machine = &mut self.machine;
        let replies = &mut self.replies;
        let apply = || {
            // Build the reply even if no client waits here: a retry may reach this member later.
            let inner = Command { body, reply_mode: ReplyMode::Reply, ..*command };
            machine.apply(std::slice::from_ref(&inner), replies);
            let reply = replies.pop();
            assert!(replies.is_empty(), "one reply to one command");

            let has_reply_or_failure = reply.is_some() || machine.failure().is_some();
            assert!(has_reply_or_failure, "the state machine returns every requested reply");
            Attempt(reply)
        };

        let result = self.table.apply_once(command, header, request, apply);
        self.table.evict_above(self.replies_max);
        self.table.drop_replies_above(Limits::STANDARD.bytes_max);
        result?.map(|attempt| attempt.0).transpose()
    }
}

/// Returns a command without its envelope, unless that is malformed.
fn inner_command(command: &Bytes) -> Option<Bytes> {
    match envelope::open(command) {
        Envelope::Unwrapped => Some(command.clone()),
        Envelope::Plain { begin } | Envelope::Session { begin, .. } => Some(command.slice(begin..)),
        Envelope::Malformed => None,
    }
}

/// The reply to a session command, unless the state machine has [failed](RawStateMachine::failure).
/// The table is then discarded together with that state.
struct Attempt<R>(Option<R>);

impl<R: SavedReply> SavedReply for Attempt<R> {
    fn saved_len(&self) -> usize {
        self.0.as_ref().map_or(0, R::saved_len)
    }

    fn save(&self, out: &mut Vec<u8>) {
        if let Some(reply) = &self.0 {
            reply.save(out);
        }
    }

    fn save_within(&self, bytes_max: u64, out: &mut Vec<u8>) -> bool {
        self.0.as_ref().is_none_or(|reply| reply.save_within(bytes_max, out))
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        R::load(bytes).map(|reply| Self(Some(reply)))
    }

    fn is_final(&self) -> bool {
        self.0.as_ref().is_some_and(R::is_final)
    }
}

#[deny(clippy::missing_trait_methods, reason = "a default would hide the inner method")]
impl<M: RawStateMachine<Reply: SavedReply>> RawStateMachine for Sessions<M> {
    type Reply = Result<M::Reply, SessionError>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        // Pass consecutive commands without an envelope to the state machine as one batch.
        let mut batch_start = 0;
        for (position, command) in commands.iter().enumerate() {
            let opened = envelope::open(&command.body);
            if opened == Envelope::Unwrapped {
                continue;
            }

            self.apply_plain(&commands[batch_start..position], replies);
            batch_start = position + 1;

            // Stop after a failed command. It has no reply, so the cached reply of a later
            // duplicate would take its position, and reach the wrong client.
            if self.machine.failure().is_some() {
                return;
            }

            match opened {
                Envelope::Unwrapped => {}
                Envelope::Plain { begin } => {
                    let inner = Command { body: command.body.slice(begin..), ..command.clone() };
                    self.apply_plain(std::slice::from_ref(&inner), replies);
                }
                Envelope::Session { header, begin } => {
                    let reply = self.apply_once(command, &header, begin);
                    replies.extend(reply);
                }
                Envelope::Malformed => {
                    let is_wanted = command.reply_mode == ReplyMode::Reply;
                    replies.extend(is_wanted.then_some(Err(SessionError::Malformed)));
                }
            }
        }

        self.apply_plain(&commands[batch_start..], replies);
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

    fn version(&self) -> u32 {
        self.machine.version()
    }

    fn set_version(&mut self, version: Version) {
        self.replies_max = if version.release < Release::V0_6 { u64::MAX } else { REPLIES_MAX };
        self.machine.set_version(version);
    }

    fn open(&mut self) -> io::Result<()> {
        self.machine.open()
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.machine.on_disk()
    }

    fn commit(&mut self, first_checkpoint: Index) {
        self.machine.commit(first_checkpoint);
    }

    fn maintain(&mut self) -> bool {
        self.machine.maintain()
    }

    fn snapshot(&self) -> WriteSnapshot {
        self.table.followed_by(self.machine.snapshot())
    }

    fn checkpoint(&mut self, stored: &[u64]) -> Checkpoint {
        let checkpoint = self.machine.checkpoint(stored);
        Checkpoint { head: self.table.followed_by(checkpoint.head), ..checkpoint }
    }

    fn fork_command(&self) -> Option<Bytes> {
        self.machine.fork_command().map(super::plain)
    }

    fn resource_status(&self) -> ResourceStatus {
        self.machine.resource_status()
    }

    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        let has_values = self.machine.values().is_some();
        if has_values { Some(self) } else { None }
    }

    fn failure(&self) -> Option<Failure> {
        self.machine.failure()
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.restore_checkpoint(Vec::new(), Vec::new(), from)
    }

    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        from: &mut dyn Read,
    ) -> io::Result<()> {
        let mut table = SessionTable::read(from, self.table.limits())?;

        // Commit 63f0e3ba stored the fingerprints of keyed commands, which would reject each retry.
        if !self.compares_keyed_commands {
            table.forget_keyed_requests();
        }

        self.machine.restore_checkpoint(chains, values, from)?;
        self.table = table;
        Ok(())
    }

    fn discard(&mut self) -> bool {
        let is_discarded = self.machine.discard();
        if is_discarded {
            self.table = SessionTable::new(self.table.limits());
        }
        is_discarded
    }

    /// Omits the table, whose hash covers the length of each reply. A program that only rewords a
    /// reply would otherwise stop as diverged.
    fn digest(&self) -> u64 {
        self.machine.digest()
    }
}

/// The inner state machine receives each command without its envelope, as it does in `apply`.
impl<M: RawStateMachine> ValueStore for Sessions<M> {
    fn adopt(&mut self, files: Vec<ValueFile>, spares: Vec<ValueFile>) {
        let Some(values) = self.machine.values() else { return };
        values.adopt(files, spares);
    }

    fn set_sole_member(&mut self, is_sole_member: bool) {
        let Some(values) = self.machine.values() else { return };
        values.set_sole_member(is_sole_member);
    }

    fn search_copies(&mut self, copies: LocalCopies<'_>) {
        let Some(values) = self.machine.values() else { return };
        let commands = &mut copies.commands.filter_map(|command| inner_command(&command));
        values.search_copies(LocalCopies { files: copies.files, commands });
    }

    fn load_values(&mut self, command: &Bytes) -> io::Result<()> {
        let Some(values) = self.machine.values() else { return Ok(()) };
        let Some(inner) = inner_command(command) else { return Ok(()) };
        values.load_values(&inner)
    }
}
