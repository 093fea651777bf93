//! The trait of a state machine that applies batches of bytes. [`crate::typed`] wraps it.

use std::fmt;
use std::io::{self, Read, Write};

use bytes::Bytes;
pub use quorate_codec::{NewValueFile, NewValueFiles, ReplyMode, ValueFile, ValueFileBody};
use quorate_raft::{Index, Term};

use crate::version::Version;

/// A function that writes the state as of the call to [`RawStateMachine::snapshot`]. It runs on
/// another thread while further commands are applied. It may be dropped without being called.
pub type WriteSnapshot = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// A deterministic state machine, of which each member has a copy (§2). It applies batches of
/// bytes. [`crate::typed::StateMachine`] is easier to implement.
///
/// The same commands in the same order must produce the same state and replies on every member.
/// [`Self::apply`] must not depend on clocks, randomness, hash map order or local settings.
///
/// A wrapper around another state machine must forward the methods that have defaults too. Put
/// `#[deny(clippy::missing_trait_methods)]` on its `impl`, so that it cannot forget one.
pub trait RawStateMachine {
    /// The result of a command, which is returned to the client that proposed it.
    type Reply;

    /// Applies committed commands in order, and pushes one reply for each command with
    /// [`ReplyMode::Reply`].
    ///
    /// `commands` holds at most about one megabyte, or a single larger command. It may be empty.
    /// Indexes ascend, with gaps for internal entries.
    ///
    /// This method must not fail on an invalid command, because the command is already committed.
    /// Every member must handle it in the same way. If the command may come from a later version
    /// of the program, panic instead. That stops this member before its state can diverge.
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

    /// Returns the highest version that this state machine supports. It must not change while the
    /// member runs. Raise it with each change to commands, replies, snapshots or the digest.
    fn version(&self) -> u32 {
        0
    }

    /// Receives the cluster version for all following commands and snapshots. At each version, the
    /// state machine must behave exactly like every other program that supports it.
    ///
    /// This is called between commands, and after each restore. Calls may repeat a version. Before
    /// the first call, the version is [`Version::FIRST`].
    fn set_version(&mut self, _version: Version) {}

    /// Finds the position of a state that has its own files. This is the first call of a start.
    ///
    /// # Errors
    /// Fails if those files are unreadable.
    fn open(&mut self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the status of an [opened](Self::open) state that has its own files.
    ///
    /// The head of its [checkpoints](Self::checkpoint) only refers to those files, and a restore
    /// fails unless they include that checkpoint. A peer receives a whole [`Self::snapshot`].
    fn on_disk(&self) -> Option<OnDiskStatus> {
        None
    }

    /// Ends the transaction of the commands since the last call. No later start replays the entries
    /// up to `first_checkpoint`, which is the index of the oldest retained checkpoint.
    fn commit(&mut self, _first_checkpoint: Index) {}

    /// Returns the command with which a forced cluster begins, if it needs one. Such a cluster may
    /// lack commands whose replies clients have seen.
    ///
    /// The command is written atomically with the new membership, and all members apply it like any
    /// other. It may therefore depend on a clock. This is called before the log is replayed.
    fn fork_command(&self) -> Option<Bytes> {
        None
    }

    /// Frees the state before a peer's snapshot replaces it, so that the member never holds two
    /// states. Returns whether it did. The default implementation keeps the state.
    ///
    /// The snapshot is verified and durable at this point. After a result of true, the replica
    /// only discards and restores until a restore succeeds. If other threads read the state, their
    /// reads must wait or fail until then.
    fn discard(&mut self) -> bool {
        false
    }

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

    /// Returns the limits of memory and disk that the state has reached. Each poll calls this
    /// method, so it must be fast.
    fn resource_status(&self) -> ResourceStatus {
        ResourceStatus::default()
    }

    /// Returns whether `command` is certain to be applied in microseconds, without blocking.
    ///
    /// Commands normally run in a job, during which the driver can continue. A small batch of short
    /// commands runs within the poll instead, because the job would cost more than the batch.
    fn is_short(&self, _command: &Bytes) -> bool {
        false
    }

    /// Does at most about a millisecond of deferred work, such as freeing memory. Returns whether
    /// more remains. It is called after each batch of commands, and then until it returns false.
    ///
    /// Members call it at different times, so it must not affect replies, snapshots or the digest.
    fn maintain(&mut self) -> bool {
        false
    }

    /// Captures the state for an incremental checkpoint. `stored` has the revision at which each
    /// durable chain of deltas ends. For a chain without deltas, it has 0 or no element.
    ///
    /// The default implementation writes the whole state with [`Self::snapshot`]. To write only the
    /// changes, implement this method and [`Self::restore_checkpoint`]
    /// (docs/internals/snapshots.md).
    fn checkpoint(&mut self, _stored: &[u64]) -> Checkpoint {
        Checkpoint { head: self.snapshot(), chains: Vec::new(), values: None }
    }

    /// Returns the part of the state machine that manages value files, or `None` if it uses none.
    fn values(&mut self) -> Option<&mut dyn ValueStore> {
        None
    }

    /// Returns the failure if a command could not be applied, because a value file is damaged. The
    /// state machine must then ignore all later commands, and must be able to
    /// [discard](Self::discard) its state. The replica then fetches a peer's state, or stops if it
    /// has no peer.
    fn failure(&self) -> Option<Failure> {
        None
    }

    /// Replaces the whole state with a checkpoint. `chains` ends with the last chain that has
    /// deltas. Without any, `head` is the output of [`Self::snapshot`].
    ///
    /// A chain's deltas cover all its revisions, oldest first. They may come from different
    /// members, and may overlap. None was written after the checkpoint's last entry. The same rules
    /// hold for the files in `values`. A value file may be damaged, which must not fail the
    /// restore.
    ///
    /// # Errors
    /// Fails like [`Self::restore`].
    fn restore_checkpoint(
        &mut self,
        chains: Vec<Vec<DeltaReader>>,
        values: Vec<ValueFile>,
        head: &mut dyn Read,
    ) -> io::Result<()> {
        if !chains.is_empty() || !values.is_empty() {
            let reason = "the snapshot has deltas, but the state machine cannot restore them";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        self.restore(head)
    }
}

/// A state that keeps large values in value files instead of in memory (docs/internals/values.md).
pub trait ValueStore {
    /// Receives the value files of the newest checkpoint, before the next one is captured. Their
    /// values may now leave the memory. This method may block on the disk.
    ///
    /// `spares` are a peer's files for the revisions of a damaged one. The next checkpoint should
    /// replace that file with their help, but must verify each value.
    fn adopt(&mut self, files: Vec<ValueFile>, spares: Vec<ValueFile>);

    /// Receives, before each job, whether the member has no peer. Such a member stops after a
    /// [failure](RawStateMachine::failure), so a command should do without a lost value if it can.
    /// The effect of that command and the digest must be the same as with the value.
    fn set_sole_member(&mut self, is_sole_member: bool);

    /// Searches the member's other data for the values of damaged files, so that reads and the next
    /// checkpoint can use them. This follows new damage, and may block on the disk.
    fn search_copies(&mut self, copies: LocalCopies<'_>);

    /// Reads the values that the next command will need from value files, and changes no state. The
    /// replica calls this for a command that is not [short](RawStateMachine::is_short).
    ///
    /// # Errors
    /// Fails if a value file is damaged, and marks it. The command then waits for the repair.
    fn load_values(&mut self, command: &Bytes) -> io::Result<()>;
}

/// The limits of memory and disk that a state has reached. By default, it has reached none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResourceStatus {
    /// True if the state is too large for this member. A full member is impaired, and a full
    /// learner is not promoted.
    pub is_full: bool,
    /// True if the memory that a checkpoint or [deferred work](RawStateMachine::maintain) will free
    /// has reached its limit. While such work runs, the member then applies nothing.
    ///
    /// This also delays its reads, so it is the last resort. Delay the proposals that cause the
    /// backlog well before that.
    pub retains_too_much: bool,
    /// True if the next checkpoint must begin at once, because nothing else frees memory.
    pub wants_checkpoint: bool,
}

/// The digest of a state machine that has none. In a message, it asks the leader for a check.
pub(crate) const NO_DIGEST: u64 = 0;

/// The status of a state that has its own files, and so survives a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OnDiskStatus {
    /// The last command in those files. After a start, it may follow the last applied entry.
    pub last_index: Index,
    /// The term of that command.
    pub last_term: Term,
    /// The incarnation that has proposed that command. It is random, so it identifies the log.
    pub last_incarnation: u64,
    /// False unless the state continues the restored checkpoint. Without a checkpoint, it must
    /// continue the start of the log.
    pub is_usable: bool,
    /// True if the files have data, but no trace of a command or a restore.
    pub has_other_data: bool,
}

/// The bytes of a delta: the changes in a range of revisions.
pub type DeltaReader = Box<dyn Read + Send>;

/// A function that returns one delta with the given deltas and all changes after the given
/// revision. The deltas end at that revision. Revision 0 requests the whole history.
pub type EncodeDelta = Box<dyn FnOnce(Vec<DeltaReader>, u64) -> io::Result<DeltaReader> + Send>;

/// A captured state, which is written in the background.
pub struct Checkpoint {
    /// The part of the state that every checkpoint writes in full.
    pub head: WriteSnapshot,
    /// The parts of the state that are stored in deltas, by the number of their chain. A part that
    /// does not exist at this entry is `None`, or lies beyond the end. At most 255 are allowed.
    pub chains: Vec<Option<History>>,
    /// The changes to the value files that the state machine has [adopted](ValueStore::adopt), or
    /// `None` if it uses none. If the write of a file fails that only replaces existing files, the
    /// existing files remain.
    pub values: Option<NewValueFiles>,
}

/// The data in which a member may have a second copy of a value. Each copy must be verified.
pub struct LocalCopies<'a> {
    /// The value files that only earlier checkpoints list.
    pub files: Vec<ValueFile>,
    /// The readable commands of the whole log, in order. They are read on demand.
    pub commands: &'a mut dyn Iterator<Item = Bytes>,
}

impl fmt::Debug for LocalCopies<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LocalCopies").field("files", &self.files).finish_non_exhaustive()
    }
}

/// A command that a state machine could not apply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The index of its entry.
    pub index: Index,
    /// A description of the damage, for the operator.
    pub cause: String,
}

/// A part of a captured state that is stored in one chain of deltas.
pub struct History {
    /// A positive number that grows with each change to this part. It must be equal on all members
    /// at the same log index.
    pub revision: u64,
    /// The approximate size of the whole history as one delta.
    pub bytes: u64,
    /// True if the changes after the stored revision are known. Otherwise all is written again.
    pub can_continue: bool,
    /// True if the changes after every earlier revision are known too. A merge then passes no
    /// deltas to `encode`, but the revision after which the merged deltas begin.
    pub merges_from_memory: bool,
    /// The encoder of the next delta.
    pub encode: EncodeDelta,
    /// The replacement for old deltas, if the history is compacted.
    pub base: Option<Base>,
}

/// The history up to its compacted revision, as one delta.
pub struct Base {
    /// The compacted revision.
    pub revision: u64,
    /// The approximate size of `content`.
    pub bytes: u64,
    /// The delta from revision 0. Most checkpoints do not read it, so it should be encoded lazily.
    pub content: DeltaReader,
}

impl fmt::Debug for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Checkpoint").field("chains", &self.chains).finish_non_exhaustive()
    }
}

impl fmt::Debug for Base {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Base").field("revision", &self.revision).finish_non_exhaustive()
    }
}

impl fmt::Debug for History {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("History").field("revision", &self.revision).finish_non_exhaustive()
    }
}

/// A committed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    /// The index of its log entry.
    pub index: Index,
    /// The term of its log entry. If a leader's decision is valid only during its leadership, put
    /// the leader's term into the command and compare both.
    pub term: Term,
    /// The incarnation of the proposing member: a random number that is new after each restart.
    pub incarnation: u64,
    /// The proposed bytes. They share memory with the log cache, so copy any bytes that you keep
    /// instead of cloning the handle.
    pub body: Bytes,
    /// Indicates whether a client of this member is waiting for the reply.
    pub reply_mode: ReplyMode,
}
