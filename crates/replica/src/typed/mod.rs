//! State machines with typed commands, replies and snapshots.
//!
//! [`Typed`] runs a [`StateMachine`] as a [`RawStateMachine`]. `encoding` has the format of its
//! values, and `journal.rs` the rules for a state on disk.

mod audit;
mod encoding;
mod fingerprint;
mod journal;
mod on_disk;
mod reply;
mod traits;

use std::fmt;
use std::io::{self, Read};

use bytes::Bytes;
use quorate_raft::Index;

use self::audit::Audit;
pub use self::audit::Witness;
use self::encoding::{Format, UnknownFields, decode, encode};
pub use self::fingerprint::{Order, are_equivalent};
use self::journal::{Head, Journal};
pub use self::on_disk::{Database, OnDisk, OnDiskStateMachine, Record};
pub use self::reply::Reply;
pub use self::traits::{Decoder, Position, Snapshot, StateMachine};
use crate::sessions::{Limits, SavedReply};
use crate::state_machine::{
    Checkpoint, Command, NO_DIGEST, OnDiskStatus, RawStateMachine, ReplyMode, WriteSnapshot,
};
use crate::version::{Release, Version};

/// The initial size of a command's buffer, which most commands do not outgrow.
const COMMAND_CAPACITY: usize = 128;

/// The adapter that runs a [`StateMachine`] as a [`RawStateMachine`].
pub struct Typed<M> {
    machine: M,
    audit: Option<Audit<M>>,
    /// The position of a state on disk. Other states have none.
    journal: Option<Journal>,
    /// The format of replies and snapshots, which follows the cluster version.
    format: Format,
}

impl<M: fmt::Debug> fmt::Debug for Typed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Typed").field(&self.machine).finish()
    }
}

impl<M: StateMachine> Typed<M> {
    /// Wraps a state machine in its initial state, or a state on disk.
    pub fn new(mut machine: M) -> Self {
        let journal = machine.database().map(|_| Journal::default());
        Self { machine, audit: None, journal, format: Format::of(Release::FIRST) }
    }

    /// Like [`Self::new`], for tests. Each command also runs on a copy that was restored from a
    /// snapshot, and `witness` compares the replies with those of other members.
    ///
    /// Applying a command panics if a reply or the state differs. Equal hash maps never differ. A
    /// state with its own [`Snapshot`] gets no copy.
    pub fn audited(machine: M, witness: impl Witness) -> Self {
        Self { audit: Some(Audit::new(witness)), ..Self::new(machine) }
    }

    /// Returns the state machine.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Encodes a command for a cluster at `release`, and checks that it is decoded as it was.
    ///
    /// # Errors
    /// Returns the description of the problem.
    pub fn encode(command: &M::Command, release: Release) -> Result<Vec<u8>, String> {
        let mut bytes = Vec::with_capacity(COMMAND_CAPACITY);
        encode(command, Format::of(release), &mut bytes).map_err(|error| error.to_string())?;
        Ok(bytes)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// Returns serde's description of the problem.
    pub fn decode(bytes: &[u8]) -> Result<M::Command, String> {
        decode(bytes, UnknownFields::Rejected).map_err(|error| error.to_string())
    }

    fn apply_one(&mut self, Command { index, term, body, .. }: &Command) -> Reply<M::Reply> {
        let position = Position::new(index.value(), term.value());
        let command = || {
            Self::decode(body).unwrap_or_else(|reason| {
                panic!(
                    "cannot decode the command at index {index} ({reason}); run a version of the \
                     program that knows this command"
                )
            })
        };

        let value = match &mut self.audit {
            None => self.machine.apply_at(position, command()),
            Some(audit) => audit.apply(&mut self.machine, position, command),
        };
        Reply::new(value, *index, self.format)
    }

    /// Applies a command to a state on disk, unless the database already has the command.
    fn apply_on_disk(&mut self, command: &Command) -> Reply<M::Reply> {
        if let Some(journal) = self.journal.as_mut().filter(|journal| journal.is_replaying()) {
            let recorded = journal.replay(command);
            return recorded.and_then(|bytes| Reply::load(&bytes)).unwrap_or(Reply::Lost);
        }

        let reply = self.apply_one(command);
        let mut saved = Vec::new();
        let is_cached = command.reply_mode == ReplyMode::Reply
            && reply.save_within(Limits::STANDARD.reply_bytes_max, &mut saved);

        self.journal_and_database().0.on_applied(command, is_cached.then_some(&saved));
        reply
    }

    /// Continues from a checkpoint. Replaces the data only if the database does not include it.
    fn restore_on_disk(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let head = Head::read(from)?;
        let (journal, database) = self.journal_and_database();
        if journal.resume_after(head) {
            return Ok(());
        }
        if !head.is_complete {
            return Err(journal.mismatch(head));
        }

        journal.begin_restore(database);
        self.machine.restore(from)?;

        let (journal, database) = self.journal_and_database();
        journal.finish_restore(database, head)
    }

    fn journal_and_database(&mut self) -> (&mut Journal, &mut dyn Database) {
        let parts = self.journal.as_mut().zip(self.machine.database());
        parts.expect("the state is on disk")
    }
}

impl<M: StateMachine> RawStateMachine for Typed<M> {
    type Reply = Reply<M::Reply>;

    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>) {
        for command in commands {
            let reply = if self.journal.is_some() {
                self.apply_on_disk(command)
            } else {
                self.apply_one(command)
            };

            if command.reply_mode == ReplyMode::Reply {
                replies.push(reply);
            }
        }
    }

    fn open(&mut self) -> io::Result<()> {
        if let Some(database) = self.machine.database() {
            self.journal = Some(Journal::open(database)?);
        }
        Ok(())
    }

    fn on_disk(&self) -> Option<OnDiskStatus> {
        self.journal.as_ref()?.status()
    }

    fn commit(&mut self, first_checkpoint: Index) {
        if let Some((journal, database)) = self.journal.as_mut().zip(self.machine.database()) {
            journal.commit(database, first_checkpoint);
        }
    }

    fn checkpoint(&mut self, _: &[u64]) -> Checkpoint {
        let head: WriteSnapshot = if self.on_disk().is_some() {
            let (journal, database) = self.journal_and_database();
            database.sync();

            let is_complete = false;
            let head = journal.head(is_complete).encode();
            Box::new(move |out| out.write_all(&head))
        } else {
            RawStateMachine::snapshot(self)
        };
        Checkpoint { head, chains: Vec::new(), values: None }
    }

    fn snapshot(&self) -> WriteSnapshot {
        // A program may capture a serde type in its own function too, so both steps get the format.
        let format = self.format;
        let write = format.for_snapshots_in(|| self.machine.write_snapshot());
        let write: WriteSnapshot = Box::new(move |out| format.for_snapshots_in(|| write(out)));
        let Some(journal) = &self.journal else { return write };

        let is_complete = true;
        let head = journal.head(is_complete).encode();
        Box::new(move |out| out.write_all(&head).and_then(|()| write(out)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.audit.iter_mut().for_each(Audit::discard_copy);
        if self.journal.is_some() {
            return self.restore_on_disk(from);
        }
        self.machine.read_snapshot(from)
    }

    /// Frees nothing, but makes a state on disk unusable until its next restore.
    fn discard(&mut self) -> bool {
        let is_on_disk = self.on_disk().is_some();
        if is_on_disk {
            self.journal_and_database().0.discard();
        }
        is_on_disk
    }

    fn digest(&self) -> u64 {
        // Return no digest during a replay. The database is then ahead of the applied index, so its
        // digest would differ from those of the peers.
        let is_replaying = self.journal.as_ref().is_some_and(Journal::is_replaying);
        if is_replaying { NO_DIGEST } else { self.machine.digest() }
    }

    fn version(&self) -> u32 {
        M::VERSION
    }

    fn set_version(&mut self, version: Version) {
        self.format = Format::of(version.release);
    }

    fn is_short(&self, _: &Bytes) -> bool {
        M::IS_SHORT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A state with a `Snapshot` of its own, which passes its parts to serde's.
    struct Wrapper(u8);

    impl StateMachine for Wrapper {
        type Command = ();
        type Reply = ();

        fn apply(&mut self, (): ()) {}
    }

    impl Snapshot for Wrapper {
        fn snapshot(&self) -> WriteSnapshot {
            let inner = self.0;
            let early = inner.snapshot();
            Box::new(move |out| early(out).and_then(|()| inner.snapshot()(out)))
        }

        fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
            unreachable!("the test only writes")
        }
    }

    #[test]
    fn a_snapshot_has_the_format_of_the_cluster_version_also_inside_a_wrapper() {
        for (release, part) in [(Release::V0_5, &b"\x07"[..]), (Release::V0_6, b"\xc1\x01\x07")] {
            let mut typed = Typed::new(Wrapper(7));
            typed.set_version(Version { release, machine: 0 });

            let mut bytes = Vec::new();
            RawStateMachine::snapshot(&typed)(&mut bytes).unwrap();

            assert_eq!(bytes, part.repeat(2), "{release:?}");
        }
    }
}
