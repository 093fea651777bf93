//! Work on the state machine, which the driver runs on another thread.
//!
//! A job owns the state machine while it runs, so no lock is needed and jobs cannot overlap.

use std::{fmt, io};

use quorate_log::{Block, Disk, EntryKind, ReadError, ReadJob};
use quorate_raft::{EntryId, Index};

use crate::consistency::CheckEntry;
use crate::membership::Members;
use crate::proposals::Awaited;
use crate::snapshot::stored::StoredCheckpoint;
use crate::state_machine::{
    Checkpoint, Command, Failure, RawStateMachine, ReplyMode, ValueFile, WriteSnapshot,
};
use crate::upgrade::Version;

/// The maximum number and total size of the entries in a short job.
const SHORT_ENTRIES_MAX: u32 = 256;
const SHORT_BYTES_MAX: u64 = 128 * 1024;

/// Work that needs the state machine. Pass its result to [`crate::Replica::apply_done`].
#[derive(Debug)]
#[must_use = "the replica applies nothing until the job returns the state machine"]
pub struct ApplyJob<D: Disk, M> {
    pub(crate) machine: Box<M>,
    pub(crate) task: Task<D>,
    pub(crate) awaited: Awaited,
    /// True if the state machine is known to provide digests.
    pub(crate) has_digest: bool,
    /// True if the state machine has no state, because an earlier restore failed.
    pub(crate) is_discarded: bool,
    /// True if the job ends before a command whose values cannot be loaded.
    pub(crate) loads_values: bool,
}

#[derive(Debug)]
pub(crate) enum Task<D: Disk> {
    /// Applies entries from the log's cache. Without entries, only does deferred work.
    Apply(Vec<Block>),
    /// Reads entries from disk and applies them.
    Replay(ReadJob<D>),
    /// Captures the state for a checkpoint whose chains end at these revisions.
    Capture(Vec<u64>),
    /// Passes the value files of the newest checkpoint to the state machine.
    Adopt { files: Vec<ValueFile>, spares: Vec<ValueFile> },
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
    pub(crate) machine: Box<M>,
    pub(crate) outcome: Outcome<M::Reply>,
    pub(crate) has_digest: bool,
    pub(crate) needs_maintenance: bool,
    pub(crate) is_discarded: bool,
}

#[derive(Debug)]
pub(crate) enum Outcome<R> {
    Applied(Result<Applied<R>, ReadError>),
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
    /// The command after the `blocks`, if it must wait for a repair.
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

    /// Returns whether the job is cheaper than passing it to another thread.
    pub(crate) fn is_short(&self) -> bool {
        let Task::Apply(blocks) = &self.task else { return false };
        blocks.iter().map(Block::count).sum::<u32>() <= SHORT_ENTRIES_MAX
            && blocks.iter().map(Block::bytes_len).sum::<u64>() <= SHORT_BYTES_MAX
            && (blocks.iter().flat_map(Block::entries))
                .all(|entry| entry.kind == EntryKind::Command && self.machine.is_short(&entry.body))
    }

    /// Runs the job. It may block on the disk, and has no time limit.
    pub fn run(self) -> ApplyDone<M> {
        let Self { mut machine, task, awaited, has_digest, mut is_discarded, loads_values } = self;
        let apply = |machine: &mut M, blocks| apply(machine, blocks, awaited, loads_values);

        let mut outcome = match task {
            Task::Apply(blocks) => Outcome::Applied(Ok(apply(&mut machine, blocks))),
            Task::Replay(read) => {
                Outcome::Applied(read.run().map(|blocks| apply(&mut machine, blocks)))
            }
            Task::Capture(stored) => Outcome::Captured(machine.checkpoint(&stored)),
            Task::Adopt { files, spares } => {
                machine.adopt(files, spares);
                Outcome::Applied(Ok(apply(&mut machine, Vec::new())))
            }
            Task::Discard => {
                is_discarded = is_discarded || machine.discard();
                Outcome::Discarded
            }
            Task::Backup(applied, version, BackupRequest(receive)) => {
                receive(applied, version, machine.snapshot());
                Outcome::Applied(Ok(apply(&mut machine, Vec::new())))
            }
            Task::Restore(checkpoint, version) => {
                is_discarded |= machine.discard();
                let result =
                    checkpoint.restore(&mut *machine).map(|()| machine.set_version(version));
                is_discarded &= result.is_err();
                Outcome::Restored(result)
            }
        };

        // The replies and digests of this job are lost with the state.
        if !is_discarded && let Some(failure) = machine.failure() {
            is_discarded = machine.discard();
            assert!(is_discarded, "a state machine that can fail can discard its state");
            outcome = Outcome::Failed(failure);
        }

        let has_digest = has_digest || (!is_discarded && machine.digest() != 0);
        let needs_maintenance = !is_discarded && machine.maintain();
        ApplyDone { machine, outcome, has_digest, needs_maintenance, is_discarded }
    }
}

pub(crate) fn apply<M: RawStateMachine>(
    machine: &mut M,
    blocks: Vec<Block>,
    awaited: Awaited,
    loads_values: bool,
) -> Applied<M::Reply> {
    let mut commands = Vec::with_capacity(blocks.iter().map(|it| it.count() as usize).sum());
    let mut replies = Vec::new();
    let mut digests = Vec::new();

    for entry in blocks.iter().flat_map(Block::entries) {
        match entry.kind {
            EntryKind::Command => {
                if loads_values && !machine.is_short(&entry.body) {
                    // The earlier commands may change which values this one needs.
                    machine.apply(&commands, &mut replies);
                    commands.clear();

                    if let Err(error) = machine.load_values(&entry.body) {
                        let index = entry.id.index;
                        let blocked = Some(Failure { index, cause: error.to_string() });
                        return Applied {
                            blocks: before(&blocks, index),
                            replies,
                            digests,
                            blocked,
                        };
                    }
                }

                let is_awaited = awaited.contains(entry.incarnation, entry.sequence);
                let reply_mode = if is_awaited { ReplyMode::Reply } else { ReplyMode::NoReply };
                let index = entry.id.index;
                let term = entry.id.term;
                let incarnation = entry.incarnation;
                commands.push(Command { index, term, incarnation, body: entry.body, reply_mode });
            }
            EntryKind::Check if CheckEntry::decode(&entry.body) == Some(CheckEntry::Request) => {
                // The digest must cover exactly the entries before this one.
                machine.apply(&std::mem::take(&mut commands), &mut replies);
                digests.push(machine.digest());
            }
            EntryKind::Membership => {
                let members = Members::decode(&entry.body);
                let version = members.expect("memberships were decoded when appended").version;
                machine.apply(&std::mem::take(&mut commands), &mut replies);
                machine.set_version(version);
            }
            EntryKind::Check | EntryKind::NoOp => {}
        }
    }

    machine.apply(&commands, &mut replies);
    Applied { blocks, replies, digests, blocked: None }
}

/// Returns the entries of some consecutive blocks that precede `end`.
fn before(blocks: &[Block], end: Index) -> Vec<Block> {
    let earlier = blocks.iter().take_while(|block| block.first() < end);
    earlier.map(|block| block.slice(block.first(), block.next().min(end))).collect()
}
