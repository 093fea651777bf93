//! The traits that a program implements for a state in memory.

use std::fmt::Display;
use std::io::{self, Read};
use std::mem;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::encoding::{Format, decode_state, encode_state};
use super::fingerprint::Fingerprint;
use super::on_disk::Database;
use crate::state_machine::WriteSnapshot;

/// A deterministic state machine, of which each member has a copy (§2).
///
/// Derive `Clone`, `Serialize` and `Deserialize` for the state. For a state in a database,
/// implement [`OnDiskStateMachine`](super::OnDiskStateMachine) instead.
///
/// Only a command may change the state. To convert your data in a new version, add a command.
///
/// # Encoding
///
/// Each command, reply and snapshot is decoded once before it is stored. It is refused if serde
/// would bring it back as another value, or if it has over 256 levels of nesting. A member whose
/// snapshot is refused shows that in its status, and its log keeps growing.
///
/// That check sees only what `Serialize` shows. So never put `skip` or `skip_serializing` on a
/// field that affects a reply, and give no `untagged` enum two variants of the same shape. For a
/// field that is local to one member, see [`Self::on_restore`].
///
/// A state that serde encodes needs about four times its size in memory during a snapshot, and
/// twice its size at a start.
pub trait StateMachine: Snapshot + Send + 'static {
    /// A change of the state.
    type Command: Serialize + DeserializeOwned + Send;

    /// The result of a command. It is encoded only to answer a retry.
    type Reply: Serialize + DeserializeOwned + Send + 'static;

    /// True if every command needs only microseconds, and never blocks. This hint gains little,
    /// because a member notices by itself when commands are quick, and then saves the same switch
    /// of threads.
    const IS_SHORT: bool = false;

    /// The highest version that this program supports. Raise it with each change to the commands or
    /// the state. A new version takes effect once all members support it.
    ///
    /// An old member stops at a field that it does not know. So give each new field of a command or
    /// the state the attribute `#[serde(default, skip_serializing_if = "…")]`.
    ///
    /// A member cannot see an unknown field behind serde's `flatten`, `tag` or `untagged`. With
    /// such types, avoid `flatten`, and put `#[serde(deny_unknown_fields)]` on all structs and
    /// enums from the first version on.
    const VERSION: u32 = 0;

    /// Applies a committed command. Implement either this method or [`Self::apply_at`].
    ///
    /// The same commands must produce the same state and replies on every member. Do not use
    /// clocks, randomness, hash map order or local settings. Return a refusal as a reply, because a
    /// panic stops every member that applies the command.
    fn apply(&mut self, _command: Self::Command) -> Self::Reply {
        const { panic!("a state machine must implement `apply` or `apply_at`") }
    }

    /// Like [`Self::apply`], for a state machine that needs the command's place in the log.
    fn apply_at(&mut self, _position: Position, command: Self::Command) -> Self::Reply {
        self.apply(command)
    }

    /// Runs after a snapshot has replaced the state, at a start or when this member has fallen far
    /// behind. `apply` never sees the commands between `previous` and the new state.
    ///
    /// Each field with `#[serde(skip)]` has its default again, so move those fields over. Otherwise
    /// a channel would fall silent at the first snapshot. Change no other field.
    ///
    /// ```
    /// # use quorate_replica::typed::StateMachine;
    /// # use std::sync::mpsc::Sender;
    /// #[derive(Clone, serde::Serialize, serde::Deserialize)]
    /// struct Counter {
    ///     total: u64,
    ///     #[serde(skip)]
    ///     totals: Option<Sender<u64>>,
    /// }
    ///
    /// impl StateMachine for Counter {
    ///     type Command = u32;
    ///     type Reply = ();
    ///
    ///     fn apply(&mut self, amount: u32) {
    ///         self.total += u64::from(amount);
    ///         if let Some(totals) = &self.totals {
    ///             totals.send(self.total).ok();
    ///         }
    ///     }
    ///
    ///     fn on_restore(&mut self, previous: Self) {
    ///         self.totals = previous.totals;
    ///     }
    /// }
    /// ```
    fn on_restore(&mut self, _previous: Self)
    where
        Self: Sized,
    {
    }

    /// Captures the state like [`Snapshot::snapshot`], which it calls by default. To give a serde
    /// type a format of your own, implement this method and [`Self::read_snapshot`].
    fn write_snapshot(&self) -> WriteSnapshot {
        self.snapshot()
    }

    /// Replaces the state with the output of [`Self::write_snapshot`]. Your own implementation
    /// changes the state in place, so it also does the work of [`Self::on_restore`]. It can pass
    /// a snapshot from before your format to [`Snapshot::restore`].
    ///
    /// # Errors
    /// As [`Snapshot::restore`].
    fn read_snapshot(&mut self, from: &mut dyn Read) -> io::Result<()>
    where
        Self: Sized,
    {
        let Some(decode) = Self::decoder() else { return self.restore(from) };

        let previous = mem::replace(self, decode(from)?);
        self.on_restore(previous);
        Ok(())
    }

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

/// The place of a command in the log, which is the same on all members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Position {
    /// The index, which no other command has. Indexes ascend with gaps, so they can serve as ids,
    /// as fencing tokens and as the cursors of a feed. A restored or forced cluster has lost
    /// commands, and assigns their indexes again.
    pub index: u64,
    /// The term of the leader that has appended the command. If a leader's task puts its own term
    /// into a command, the two differ once that leader was deposed.
    pub term: u64,
}

impl Position {
    /// Returns a position, for a test that calls [`StateMachine::apply_at`] itself.
    #[must_use]
    pub const fn new(index: u64, term: u64) -> Self {
        Self { index, term }
    }
}

/// A state that can be saved and restored (§7).
///
/// Every type with `Clone`, `Serialize` and `Deserialize` has this trait. Implement it yourself for
/// another state in memory. For a serde type, see [`StateMachine::write_snapshot`].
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

    /// Returns the function that decodes a snapshot, if serde encodes this state.
    #[doc(hidden)]
    fn decoder() -> Option<Decoder<Self>>
    where
        Self: Sized,
    {
        None
    }

    /// Returns a hash by which tests compare a state with its restored copy.
    #[doc(hidden)]
    fn audit_hash(&self) -> Option<u64> {
        None
    }
}

/// A function that creates a state from its snapshot.
#[doc(hidden)]
pub type Decoder<T> = fn(&mut dyn Read) -> io::Result<T>;

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> Snapshot for T {
    fn snapshot(&self) -> WriteSnapshot {
        let state = self.clone();
        let format = Format::of_snapshots();
        Box::new(move |out| out.write_all(&encode_state(state, format).map_err(invalid_data)?))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        *self = read_state(from)?;
        Ok(())
    }

    fn decoder() -> Option<Decoder<Self>> {
        Some(read_state)
    }

    fn audit_hash(&self) -> Option<u64> {
        Fingerprint::of(self).ok().map(|fingerprint| fingerprint.hash)
    }
}

fn read_state<T: DeserializeOwned>(from: &mut dyn Read) -> io::Result<T> {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes)?;
    decode_state(&bytes).map_err(invalid_data)
}

fn invalid_data(reason: impl Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("cannot encode or decode the state: {reason}"),
    )
}
