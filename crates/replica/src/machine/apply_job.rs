//! Work on the state machine, which the driver runs on another thread.
//!
//! A job owns the state machine while it runs, so no lock is needed and jobs cannot overlap.

use std::{fmt, io};

use bytes::Bytes;
use quorate_log::{Block, Disk, Entry, EntryKind, ReadError, ReadJob};
use quorate_raft::{EntryId, Index};

use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::{Adoption, Capture};
use crate::consistency::CheckEntry;
use crate::membership::Members;
use crate::proposals::own::Awaited;
use crate::state_machine::{
    Checkpoint, Command, Failure, LocalCopies, NO_DIGEST, RawStateMachine, ReplyMode, ValueFile,
    WriteSnapshot,
};
use crate::version::Version;

/// The maximum number and total size of the entries in a short job.
const SHORT_ENTRIES_MAX: u32 = 256;
const SHORT_BYTES_MAX: u64 = 128 * 1024;

/// Work that needs the state machine. Pass its result to [`crate::Replica::apply_done`].
#[derive(Debug)]
#[must_use = "the replica applies nothing until the job returns the state machine"]
pub struct ApplyJob<D: Disk, M> {
    pub(super) machine: Box<M>,
    pub(super) task: Task<D>,
    pub(super) options: ApplyOptions,
    /// True if the state machine is known to provide digests.
    pub(super) has_digest: bool,
    /// True if the state machine has no state, because an earlier restore failed.
    pub(super) is_discarded: bool,
    pub(super) is_short: bool,
}

/// The options with which entries are applied.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ApplyOptions {
    pub(crate) awaited: Awaited,
    /// True if each command's values are loaded before it is applied. If they cannot be loaded, the
    /// job ends before that command.
    pub(crate) loads_values: bool,
    /// The argument of [`RawStateMachine::commit`].
    pub(crate) first_checkpoint: Index,
}

#[derive(Debug)]
pub(crate) enum Task<D: Disk> {
    /// Applies entries from the log's cache. Without entries, only does deferred work.
    Apply(Vec<Block>),
    /// Reads entries from disk and applies them.
    Replay(ReadJob<D>),
    /// Captures the state for a checkpoint.
    Capture(Capture),
    /// Does nothing. The driver uses the job to run slow queries on another thread.
    Lend,
    /// Passes the value files of the newest checkpoint to the state machine.
    Adopt(Adoption),
    /// Searches the files of earlier checkpoints, and the log, for the values of damaged files.
    SearchCopies { files: Vec<ValueFile>, log: Vec<ReadJob<D>> },
    /// Frees the state, so that its files can be removed.
    Discard,
    /// Replaces the state with a peer's checkpoint.
    Restore(StoredCheckpoint<D>, Version),
    /// Captures the whole state, which ends with this entry, for a backup.
    Backup(EntryId, Version, BackupRequest),
}

/// The receiver of a state for a backup.
pub(crate) struct BackupRequest(pub(crate) Box<dyn FnOnce(EntryId, Version, WriteSnapshot) + Send>);

impl fmt::Debug for BackupRequest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackupRequest")
    }
}

/// The result of an [`ApplyJob`].
#[derive(Debug)]
#[must_use = "pass the result to `Replica::apply_done`"]
pub struct ApplyDone<M: RawStateMachine> {
    pub(super) machine: Box<M>,
    pub(super) outcome: Outcome<M::Reply>,
    pub(super) has_digest: bool,
    pub(super) needs_maintenance: bool,
    pub(super) is_discarded: bool,
}

#[derive(Debug)]
pub(crate) enum Outcome<R> {
    Applied(Applied<R>),
    /// The entries could not be read from the log.
    Unreadable(ReadError),
    Captured(Checkpoint),
    Restored(io::Result<()>),
    Discarded,
    /// An entry could not be applied, so the state was discarded.
    Failed(Failure),
}

/// Entries that the state machine has applied.
#[derive(Debug)]
pub(crate) struct Applied<R> {
    pub(crate) blocks: Vec<Block>,
    /// The reply to each awaited command.
    pub(crate) replies: Vec<R>,
    /// The digest before each check request.
    pub(crate) digests: Vec<u64>,
    /// The failure of the command that follows `blocks`, if that command must wait for the repair
    /// of a value file.
    pub(crate) blocked: Option<Failure>,
}

impl<D: Disk, M: RawStateMachine> ApplyJob<D, M> {
    /// Returns the state machine, which still reflects [`crate::Replica::applied`]. Returns
    /// `None` if its state was [discarded](RawStateMachine::discard).
    #[must_use]
    pub fn machine(&self) -> Option<&M> {
        (!self.is_discarded).then_some(&self.machine)
    }

    /// Returns whether the job replaces the whole state.
    #[must_use]
    pub fn is_restore(&self) -> bool {
        matches!(self.task, Task::Restore(..))
    }

    /// Returns whether this is the job that [`crate::Replica::request_loan`] has requested.
    #[must_use]
    pub fn is_loan(&self) -> bool {
        matches!(self.task, Task::Lend)
    }

    /// Returns whether the job only applies cached entries, or runs queries. Any other job may read
    /// the disk, or visit the whole state.
    #[must_use]
    pub fn is_routine(&self) -> bool {
        matches!(self.task, Task::Apply(_) | Task::Lend)
    }

    /// Returns whether the job is cheaper than passing it to another thread.
    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Runs the job. It may block on the disk, and has no time limit.
    pub fn run(self) -> ApplyDone<M> {
        let Self { machine, task, options, has_digest, is_discarded, .. } = self;
        let mut worker = Worker { machine, options, is_discarded };

        // If an entry has failed, report only that failure. The replies and digests of this job are
        // dropped together with the state.
        let outcome = worker.run(task);
        let outcome = worker.discard_if_failed().map_or(outcome, Outcome::Failed);

        let Worker { mut machine, is_discarded, .. } = worker;
        let has_digest = has_digest || (!is_discarded && machine.digest() != NO_DIGEST);
        let needs_maintenance = !is_discarded && machine.maintain();
        ApplyDone { machine, outcome, has_digest, needs_maintenance, is_discarded }
    }
}

impl<D: Disk> Task<D> {
    /// Returns whether the task is a small batch of short commands.
    pub(super) fn is_short(&self, machine: &impl RawStateMachine) -> bool {
        let Self::Apply(blocks) = self else { return false };
        let count: u32 = blocks.iter().map(Block::count).sum();
        let bytes: u64 = blocks.iter().map(Block::bytes_len).sum();
        if SHORT_ENTRIES_MAX < count || SHORT_BYTES_MAX < bytes {
            return false;
        }

        let mut entries = blocks.iter().flat_map(Block::entries);
        entries.all(|entry| entry.kind == EntryKind::Command && machine.is_short(&entry.body))
    }
}

/// The parts of an [`ApplyJob`] that its task uses while it runs.
struct Worker<M> {
    machine: Box<M>,
    options: ApplyOptions,
    is_discarded: bool,
}

impl<M: RawStateMachine> Worker<M> {
    fn run<D: Disk>(&mut self, task: Task<D>) -> Outcome<M::Reply> {
        match task {
            Task::Apply(blocks) => self.apply(blocks),
            Task::Replay(read) => match read.run() {
                Ok(blocks) => self.apply(blocks),
                Err(error) => Outcome::Unreadable(error),
            },
            Task::Capture(capture) => Outcome::Captured(self.capture(&capture)),
            Task::Lend => self.apply_no_entries(),
            Task::Adopt(Adoption { files, spares }) => {
                if let Some(values) = self.machine.values() {
                    values.adopt(files, spares);
                }
                self.apply_no_entries()
            }
            Task::SearchCopies { files, log } => {
                if let Some(values) = self.machine.values() {
                    let commands = &mut log.into_iter().flat_map(read_commands);
                    values.search_copies(LocalCopies { files, commands });
                }
                self.apply_no_entries()
            }
            Task::Discard => {
                if !self.is_discarded {
                    self.is_discarded = self.machine.discard();
                }
                Outcome::Discarded
            }
            Task::Backup(applied, version, BackupRequest(receive)) => {
                receive(applied, version, self.machine.snapshot());
                self.apply_no_entries()
            }
            Task::Restore(checkpoint, version) => {
                let restored = self.restore(&checkpoint, version);
                Outcome::Restored(restored)
            }
        }
    }

    /// Returns the outcome of a task that has nothing to report, which is that of an empty apply.
    fn apply_no_entries(&mut self) -> Outcome<M::Reply> {
        self.apply(Vec::new())
    }

    fn apply(&mut self, blocks: Vec<Block>) -> Outcome<M::Reply> {
        Outcome::Applied(apply_blocks(&mut *self.machine, blocks, self.options))
    }

    fn capture(&mut self, capture: &Capture) -> Checkpoint {
        let checkpoint = self.machine.checkpoint(&capture.stored);
        if !capture.is_for_peers {
            return checkpoint;
        }

        // For a peer, write the whole state. The normal checkpoint of a state on disk only refers
        // to this member's own files.
        Checkpoint { head: self.machine.snapshot(), ..checkpoint }
    }

    fn restore<D: Disk>(
        &mut self,
        checkpoint: &StoredCheckpoint<D>,
        version: Version,
    ) -> io::Result<()> {
        // Free the old state first, because the memory may not suffice for both states.
        self.is_discarded |= self.machine.discard();

        checkpoint.restore(&mut *self.machine)?;
        self.machine.set_version(version);
        self.is_discarded = false;
        Ok(())
    }

    /// Discards the state if an entry has failed, because that entry may be half applied.
    fn discard_if_failed(&mut self) -> Option<Failure> {
        if self.is_discarded {
            return None;
        }

        let failure = self.machine.failure()?;
        self.is_discarded = self.machine.discard();
        assert!(self.is_discarded, "a state machine that can fail can discard its state");
        Some(failure)
    }
}

/// Applies consecutive blocks, in as few batches as possible.
pub(crate) fn apply_blocks<M: RawStateMachine>(
    machine: &mut M,
    blocks: Vec<Block>,
    ApplyOptions { awaited, loads_values, first_checkpoint }: ApplyOptions,
) -> Applied<M::Reply> {
    let count = blocks.iter().map(|block| block.count() as usize).sum();
    let commands = Vec::with_capacity(count);
    let mut batch = Batch { commands, replies: Vec::new(), first_checkpoint };
    let mut digests = Vec::new();

    for entry in blocks.iter().flat_map(Block::entries) {
        match entry.kind {
            EntryKind::Command if loads_values && !machine.is_short(&entry.body) => {
                // Apply the earlier commands first, because they may change which values this one
                // needs.
                batch.flush(machine);
                if let Some(values) = machine.values()
                    && let Err(error) = values.load_values(&entry.body)
                {
                    let blocks = entries_before(&blocks, entry.id.index);
                    let blocked = Some(Failure { index: entry.id.index, cause: error.to_string() });
                    return Applied { blocks, replies: batch.replies, digests, blocked };
                }
                batch.push(entry, awaited);
            }
            EntryKind::Command => batch.push(entry, awaited),
            EntryKind::Check if CheckEntry::decode(&entry.body) == Some(CheckEntry::Request) => {
                // Apply the earlier commands first, because the digest must cover exactly the
                // entries before this one.
                batch.flush(machine);
                digests.push(machine.digest());
            }
            EntryKind::Membership => {
                // Apply the earlier commands first, because they must still run at the old cluster
                // version.
                batch.flush(machine);
                let members = Members::decode(&entry.body).expect("it was decoded when appended");
                machine.set_version(members.version);
            }
            EntryKind::Check | EntryKind::NoOp => {}
        }
    }

    batch.flush(machine);
    Applied { blocks, replies: batch.replies, digests, blocked: None }
}

/// The commands for the next call of [`RawStateMachine::apply`], and the replies of all calls.
struct Batch<R> {
    commands: Vec<Command>,
    replies: Vec<R>,
    first_checkpoint: Index,
}

impl<R> Batch<R> {
    fn push(&mut self, entry: Entry, awaited: Awaited) {
        let is_awaited = awaited.contains(entry.incarnation, entry.sequence);
        self.commands.push(Command {
            index: entry.id.index,
            term: entry.id.term,
            incarnation: entry.incarnation,
            body: entry.body,
            reply_mode: if is_awaited { ReplyMode::Reply } else { ReplyMode::NoReply },
        });
    }

    fn flush(&mut self, machine: &mut impl RawStateMachine<Reply = R>) {
        machine.apply(&self.commands, &mut self.replies);
        machine.commit(self.first_checkpoint);
        self.commands.clear();
    }
}

/// Returns the commands in a part of the log, or none if that part is unreadable.
fn read_commands<D: Disk>(read: ReadJob<D>) -> Vec<Bytes> {
    let blocks = read.run().unwrap_or_default();
    let entries = blocks.iter().flat_map(Block::entries);
    entries.filter(|entry| entry.kind == EntryKind::Command).map(|entry| entry.body).collect()
}

/// Returns the entries of some consecutive blocks that precede `end`.
fn entries_before(blocks: &[Block], end: Index) -> Vec<Block> {
    let earlier = blocks.iter().take_while(|block| block.first() < end);
    earlier.map(|block| block.slice(block.first(), block.next().min(end))).collect()
}
