//! The state machine trait, which the application implements.

use std::io::{self, Read, Write};

use bytes::Bytes;
use quorate_raft::Index;

/// A function that writes the state as of the call to [`StateMachine::snapshot`]. It runs on
/// another thread while further commands are applied. It may be dropped without being called.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A deterministic state machine, of which each member has a copy (§2).
///
/// The same commands in the same order must produce the same state and replies on every member.
/// [`StateMachine::apply`] must not depend on clocks, randomness, hash map order or local settings.
pub trait StateMachine {
    /// The result of a command, which is returned to the client that proposed it.
    type Reply;

    /// Applies committed commands in order, and pushes one reply for each command with
    /// [`ReplyMode::Reply`].
    ///
    /// `commands` holds at most about one megabyte, or a single larger command. It may be empty.
    /// Indexes ascend, with gaps for internal entries.
    ///
    /// This method must not fail on an invalid command, because the command is already committed.
    /// Every member must handle it in the same way.
    fn apply(&mut self, commands: &[Command], replies: &mut Vec<Self::Reply>);

    /// Captures the current state and returns a function that writes it in the background.
    ///
    /// This call blocks `apply`, so it should be cheap even for a large state. Share immutable
    /// data, and copy only small parts.
    fn snapshot(&self) -> WriteSnapshot;

    /// Replaces the whole state with the output of a [`WriteSnapshot`].
    ///
    /// `from` yields exactly the written bytes and verifies checksums while reading. Read it to the
    /// end before changing the state.
    ///
    /// # Errors
    /// Fails if `from` fails or has an unknown format. The state must then be unchanged.
    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()>;

    /// Returns a number that is equal for equal states and very likely differs otherwise. A running
    /// hash of all changes works, provided that snapshots include it.
    ///
    /// Members compare digests periodically ([`CheckPolicy`](crate::CheckPolicy)), and a member
    /// that differs from the majority stops permanently. Versions that share a cluster or replay
    /// each other's logs must compute the same digest. The default implementation returns 0, which
    /// disables the checks.
    fn digest(&self) -> u64 {
        0
    }
}

/// A committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The index of its log entry.
    pub index: Index,
    /// The proposed bytes. They share memory with the log cache, so copy any bytes that you keep
    /// instead of cloning the handle.
    pub body: Bytes,
    /// Indicates whether a client of this member is waiting for the reply.
    pub reply_mode: ReplyMode,
}

/// Indicates whether a command needs a reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplyMode {
    /// A client is waiting for the reply.
    Reply,
    /// No client is waiting, so the state machine does not build a reply.
    NoReply,
}
