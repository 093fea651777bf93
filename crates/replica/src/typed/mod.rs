//! State machines with typed commands, replies and snapshots.
//!
//! [`Typed`] runs a [`StateMachine`] as a [`RawStateMachine`]. `encoding.rs` has the format of its
//! values, and `journal.rs` the rules for a state on disk.

mod audit;
mod encoding;
mod fingerprint;
mod journal;
mod on_disk;
mod validate;

use std::fmt::{self, Display};
use std::io::{self, Read};

use bytes::Bytes;
use quorate_raft::Index;
use rmp_serde::encode::write_named;
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::audit::Audit;
pub use self::audit::Witness;
use self::encoding::{
    decode, decode_leniently, decode_state, encode_checked, encode_state, encoded_len,
};
pub use self::fingerprint::are_equivalent;
use self::journal::{Head, Journal};
pub use self::on_disk::{Database, OnDisk, OnDiskStateMachine, Record};
use crate::sessions::{Limits, SavedReply};
use crate::state_machine::{
    Checkpoint, Command, NO_DIGEST, OnDiskStatus, RawStateMachine, ReplyMode, WriteSnapshot,
};

/// A deterministic state machine, of which each member has a copy (§2).
///
/// Derive `Clone`, `Serialize` and `Deserialize` for the state. For a state in a database,
/// implement [`OnDiskStateMachine`] instead.
///
/// Only a command may change the state. To convert your data in a new version, add a command.
///
/// # Encoding
///
/// A command or a snapshot is refused if it cannot be decoded again, or has over 256 levels of
/// nesting. A member whose snapshot is refused logs the reason, and its log keeps growing. Commands
/// and replies must not contain `Some(None)` or `Some(())`, which would be decoded as `None`.
///
/// A state that serde encodes needs about four times its size in memory during a snapshot, and
/// twice its size at a start.
pub trait StateMachine: Snapshot + Send + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The result of a command. It is encoded only to answer a retry.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// True if every command needs only microseconds, and never blocks. Commands then run without
    /// a thread switch.
    const IS_SHORT: bool = false;

    /// The highest version that this program supports. Raise it with each change to the commands or
    /// the state. A new version takes effect once all members support it.
    ///
    /// An old member stops at a field that it does not know. So give each new field of a command or
    /// the state the attribute `#[serde(default, skip_serializing_if = "…")]`.
    ///
    /// A member cannot see an unknown field behind serde's `flatten`, `tag` or `untagged`, or in or
    /// after a map with compound keys. With such types, avoid `flatten`, and put
    /// `#[serde(deny_unknown_fields)]` on all structs and enums from the first version on.
    const VERSION: u32 = 0;

    /// Applies a committed command.
    ///
    /// The same commands must produce the same state and replies on every member. Do not use
    /// clocks, randomness, hash map order or local settings. Return a refusal as a reply, because a
    /// panic stops every member that applies the command.
    fn apply(&mut self, command: Self::Command) -> Self::Reply;

    /// Returns a cheap hash of the state, such as a running hash that `apply` updates. A member
    /// whose hash differs from the majority's stops. The default is 0, which disables this check.
    fn digest(&self) -> u64 {
        0
    }

    /// Returns the version that introduced a command. Proposing the command fails until the cluster
    /// has reached that version.
    fn version_of(_command: &Self::Command) -> u32 {
        0
    }
}

/// A state that can be saved and restored (§7).
///
/// Every type with `Clone`, `Serialize` and `Deserialize` has this trait. Implement it yourself for
/// another state in memory, or for a format of your own.
pub trait Snapshot {
    /// Captures the state, and returns a function that writes it on another thread. No command is
    /// applied during this call.
    fn snapshot(&self) -> WriteSnapshot;

    /// Replaces the whole state with a snapshot. Read `from` to its end before any change.
    ///
    /// # Errors
    /// Fails if `from` fails or has an unknown format. The state must then be unchanged.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()>;

    /// Returns the database of a state on disk.
    #[doc(hidden)]
    fn database(&mut self) -> Option<&mut dyn Database> {
        None
    }

    /// Returns the function that decodes a snapshot, if serde encodes this state. Tests use it to
    /// compare a state with its restored copy.
    #[doc(hidden)]
    fn decoder() -> Option<Decoder<Self>>
    where
        Self: Sized,
    {
        None
    }
}

/// A function that creates a state from its snapshot.
#[doc(hidden)]
pub type Decoder<T> = fn(&[u8]) -> Result<T, String>;

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Snapshot for T {
    fn snapshot(&self) -> WriteSnapshot {
        let state = self.clone();
        Box::new(move |out| out.write_all(&encode_state(state).map_err(invalid_data)?))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = Vec::new();
        from.read_to_end(&mut bytes)?;
        *self = decode_state(&bytes).map_err(invalid_data)?;
        Ok(())
    }

    fn decoder() -> Option<Decoder<Self>> {
        Some(decode_state)
    }
}

fn invalid_data(reason: impl Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot encode or decode the state: {reason}"),
    )
}

/// The adapter that runs a [`StateMachine`] as a [`RawStateMachine`].
pub struct Typed<M> {
    machine: M,
    audit: Option<Audit<M>>,
    /// The position of a state on disk. Other states have none.
    journal: Option<Journal>,
}

impl<M: fmt::Debug> fmt::Debug for Typed<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Typed").field(&self.machine).finish()
    }
}

/// The reply of a [`Typed`] state machine, which sessions can cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply<R> {
    /// The result of [`StateMachine::apply`].
    Value(R),
    /// A state on disk has applied the command before a restart, and has not recorded its reply.
    /// No caller waits for such a command, and a session would not have cached that reply either.
    Lost,
}

impl<M: StateMachine> Typed<M> {
    /// Wraps a state machine in its initial state, or a state on disk.
    pub fn new(mut machine: M) -> Self {
        let journal = machine.database().map(|_| Journal::default());
        Self { machine, audit: None, journal }
    }

    /// Like [`Self::new`], for tests. Each command also runs on a copy that was restored from a
    /// snapshot, and `witness` compares the replies with those of other members.
    ///
    /// Applying a command panics if a reply or the state differs. The order of elements is ignored,
    /// so equal hash maps never differ. A state with its own [`Snapshot`] gets no copy.
    pub fn audited(machine: M, witness: impl Witness) -> Self {
        Self { audit: Some(Audit::new(witness)), ..Self::new(machine) }
    }

    /// Returns the state machine.
    pub const fn machine(&self) -> &M {
        &self.machine
    }

    /// Encodes a command, and checks that it can be decoded.
    ///
    /// # Errors
    /// Returns serde's description of the problem.
    pub fn encode(command: &M::Command) -> Result<Bytes, String> {
        encode_checked::<M::Command>(command).map(Bytes::from)
    }

    /// Decodes a command.
    ///
    /// # Errors
    /// Returns serde's description of the problem.
    pub fn decode(bytes: &[u8]) -> Result<M::Command, String> {
        decode(bytes)
    }

    fn apply_one(&mut self, Command { index, body, .. }: &Command) -> M::Reply {
        let command = || {
            decode(body).unwrap_or_else(|reason| {
                panic!(
                    "cannot decode the command at index {index} ({reason}); run a version of the \
                     program that knows this command"
                )
            })
        };

        match &mut self.audit {
            None => self.machine.apply(command()),
            Some(audit) => audit.apply(&mut self.machine, *index, command),
        }
    }

    /// Applies a command to a state on disk, unless the database already has the command.
    fn apply_on_disk(&mut self, command: &Command) -> Reply<M::Reply> {
        if let Some(journal) = self.journal.as_mut().filter(|journal| journal.is_replaying()) {
            let recorded = journal.replay(command);
            return recorded.and_then(|bytes| Reply::load(&bytes)).unwrap_or(Reply::Lost);
        }

        let reply = Reply::Value(self.apply_one(command));
        let is_cached = command.reply_mode == ReplyMode::Reply
            && reply.saved_len() as u64 <= Limits::STANDARD.reply_bytes_max;

        let mut saved = Vec::new();
        if is_cached {
            reply.save(&mut saved);
        }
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
                Reply::Value(self.apply_one(command))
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
        let write = self.machine.snapshot();
        let Some(journal) = &self.journal else { return write };

        let is_complete = true;
        let head = journal.head(is_complete).encode();
        Box::new(move |out| out.write_all(&head).and_then(|()| write(out)))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.audit.iter_mut().for_each(Audit::discard_copy);
        if self.journal.is_some() { self.restore_on_disk(from) } else { self.machine.restore(from) }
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

    fn is_short(&self, _: &Bytes) -> bool {
        M::IS_SHORT
    }
}

impl<R: Serialize + DeserializeOwned + Send + 'static> SavedReply for Reply<R> {
    /// Returns `usize::MAX` for a reply that cannot be encoded, so that it is not cached.
    fn saved_len(&self) -> usize {
        let Self::Value(reply) = self else { return usize::MAX };
        encoded_len(reply).unwrap_or(usize::MAX)
    }

    fn save(&self, out: &mut Vec<u8>) {
        if let Self::Value(reply) = self {
            write_named(out, reply).expect("the reply was encoded before");
        }
    }

    /// Skips the fields that a later version has added, because a reply never changes the state.
    fn load(bytes: &[u8]) -> Option<Self> {
        decode_leniently(bytes).ok().map(Self::Value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_reply_is_loaded_for_a_retry() {
        let reply = Reply::Value(7_u8);
        let mut saved = Vec::new();

        reply.save(&mut saved);

        assert_eq!(Reply::load(&saved), Some(reply));
    }
}
