//! The events that a replica reports to the operator, and their texts.

use std::time::Duration;
use std::{fmt, io};

use quorate_log::SnapshotError;
use quorate_raft::{EntryId, Index, NodeId};

use crate::history::{HistoryConflict, HistoryId};
use crate::state_machine::Failure;
use crate::version::Version;

/// An event that should be logged for the operator.
#[derive(Debug)]
pub enum Notice {
    /// A finding of log recovery.
    Log(quorate_log::Note),
    /// A damaged log was quarantined and replaced by an empty one.
    Quarantined {
        /// A description of the damage.
        reason: String,
        /// The directory that contains the quarantined files.
        directory: String,
    },
    /// The log of the only voter is damaged, but a snapshot covers the damaged entries.
    DamageCovered {
        /// A description of the damage.
        reason: String,
    },
    /// A snapshot is unusable. If no other snapshot exists, the state is fetched from a peer.
    SnapshotUnusable {
        /// The cause.
        error: String,
    },
    /// No usable local snapshot covers the entries that were compacted from the log.
    StateMissing {
        /// The entry before the first entry of the log.
        base: EntryId,
    },
    /// This member became the only member of a new cluster, at the operator's request.
    NewClusterForced {
        /// The other members of the old cluster.
        removed: Vec<NodeId>,
        /// The last entry of the log. All entries are kept.
        last: EntryId,
        /// The id of the new cluster.
        cluster: u64,
    },
    /// This member has no data, and follows the leader of an existing cluster.
    Rejoining {
        /// The cluster's history.
        history: HistoryId,
    },
    /// A peer belongs to another history, so its messages are ignored.
    OtherHistory {
        /// The peer.
        peer: NodeId,
        /// Both histories.
        conflict: HistoryConflict,
    },
    /// [`crate::Setup::force_new_cluster`] was ignored because it took effect at an earlier start.
    NewClusterAlreadyForced,
    /// A member lost its data directory. This leader started the membership changes that replace
    /// the lost directory with the member's new one.
    Replaced {
        /// The member, with its new data directory.
        member: NodeId,
    },
    /// This member applied the entry that raises the cluster version.
    Upgraded {
        /// The new cluster version.
        version: Version,
    },
    /// A snapshot was taken.
    Taken {
        /// The last entry included in the snapshot.
        last_included: EntryId,
        /// The size of the snapshot with all its deltas.
        bytes: u64,
        /// The size of the new files.
        written: u64,
    },
    /// A delta was damaged or missing, so the whole state was written again from memory.
    DeltaReplaced {
        /// The damage.
        error: SnapshotError,
    },
    /// A snapshot could not be written.
    NotTaken {
        /// The cause.
        error: io::Error,
    },
    /// A peer's snapshot was installed.
    Installed {
        /// The last entry included in the snapshot.
        last_included: EntryId,
    },
    /// A snapshot transfer from a peer failed.
    NotReceived {
        /// The cause.
        error: SnapshotError,
    },
    /// A partly received snapshot was discarded, and the transfer restarted with a newer one.
    StartedOver {
        /// The last entry included in the discarded snapshot.
        last_included: EntryId,
        /// The number of bytes that had been received.
        received: u64,
        /// The size of the complete file.
        file_bytes: u64,
    },
    /// A peer's snapshot has an unsupported format.
    NotUnderstood {
        /// The last entry included in the snapshot.
        last_included: EntryId,
    },
    /// The state machine failed to restore a peer's snapshot.
    NotRestored {
        /// The last entry included in the snapshot.
        last_included: EntryId,
        /// The state machine's error.
        error: io::Error,
    },
    /// A file of this member's checkpoints is damaged, missing or unreadable. If the newest
    /// checkpoint uses the file, the state is written again from memory.
    SnapshotDamaged {
        /// The damage.
        error: SnapshotError,
    },
    /// A value file is damaged, missing or unreadable. It will be repaired.
    ValuesDamaged {
        /// The path of the file.
        path: String,
        /// The damage.
        cause: String,
    },
    /// The outdated state was removed, because a peer's snapshot did not fit beside it.
    StateRemoved,
    /// A damaged value file was replaced.
    ValuesRepaired {
        /// The number of files that are still damaged.
        remaining: usize,
    },
    /// A value file could not be rewritten. The old files remain in use.
    NotRewritten {
        /// The cause.
        error: io::Error,
    },
    /// The state machine could not apply an entry, so its state is replaced with a peer's.
    StateFailed(Failure),
    /// A peer cannot send its snapshot, because its files are damaged.
    SenderDamaged {
        /// The peer.
        sender: NodeId,
    },
    /// Snapshots that are no longer needed could not be removed.
    NotPruned {
        /// The cause.
        error: io::Error,
    },
    /// This leader is transferring leadership because its disk is much slower than its peers'
    /// disks.
    SlowDisk {
        /// The time that an entry has been waiting for the local disk.
        own: Duration,
        /// The time that a majority needed to persist the entry.
        others: Duration,
    },
    /// This leader is transferring leadership to a voter with a higher priority.
    Preferred {
        /// The voter.
        member: NodeId,
        /// Its priority.
        priority: u32,
    },
    /// The members' states differ.
    StatesDiffer {
        /// The index of the check request.
        index: Index,
        /// The reported digests, by member.
        digests: Vec<(NodeId, u64)>,
        /// The result of the check.
        outcome: CheckOutcome,
    },
}

impl Notice {
    /// Returns whether the notice needs the operator's attention.
    #[must_use]
    pub const fn is_warning(&self) -> bool {
        match self {
            Self::Taken { .. }
            | Self::Installed { .. }
            | Self::Upgraded { .. }
            | Self::Preferred { .. }
            | Self::ValuesRepaired { .. } => false,
            Self::Log(_)
            | Self::Quarantined { .. }
            | Self::DamageCovered { .. }
            | Self::SnapshotUnusable { .. }
            | Self::StateMissing { .. }
            | Self::NewClusterForced { .. }
            | Self::NewClusterAlreadyForced
            | Self::Rejoining { .. }
            | Self::OtherHistory { .. }
            | Self::Replaced { .. }
            | Self::DeltaReplaced { .. }
            | Self::NotTaken { .. }
            | Self::NotReceived { .. }
            | Self::StartedOver { .. }
            | Self::NotUnderstood { .. }
            | Self::NotRestored { .. }
            | Self::SnapshotDamaged { .. }
            | Self::ValuesDamaged { .. }
            | Self::NotRewritten { .. }
            | Self::StateFailed(_)
            | Self::StateRemoved
            | Self::SenderDamaged { .. }
            | Self::NotPruned { .. }
            | Self::SlowDisk { .. }
            | Self::StatesDiffer { .. } => true,
        }
    }
}

impl fmt::Display for Notice {
    #[expect(clippy::too_many_lines, reason = "one arm for each notice")]
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Log(notice) => notice.fmt(f),
            Self::Quarantined { reason, directory } => write!(
                f,
                "{reason}: the log was quarantined in {directory} as *.damaged-*, and this member \
                 will catch up from its peers. Check the disk, and remove those files once the \
                 member has caught up"
            ),
            Self::DamageCovered { reason } => write!(
                f,
                "{reason}, but a checkpoint covers those entries, so no data is lost. Check the \
                 disk, and save a backup"
            ),
            Self::Rejoining { history } => write!(
                f,
                "the data directory is empty, but the cluster already has {history}; this member \
                 rejoins it, and votes again once it has caught up"
            ),
            Self::OtherHistory { peer, conflict } => write!(
                f,
                "member {} has {}, but this member has {}, so they ignore each other. {}",
                peer.label(),
                conflict.peer,
                conflict.own,
                conflict.advice()
            ),
            Self::SnapshotUnusable { error } => write!(f, "a checkpoint is unusable: {error}"),
            Self::StateMissing { base: EntryId::ZERO } => f.write_str(
                "the state on disk does not continue the log: this member cannot serve requests \
                 until it has fetched the state from a peer",
            ),
            Self::StateMissing { base } => write!(
                f,
                "the log begins after entry {base} and no valid checkpoint reaches it: this member \
                 cannot serve requests until it has fetched the state from a peer"
            ),
            Self::NewClusterForced { removed, last, cluster } => {
                write!(
                    f,
                    "forced a new cluster with id {cluster:x}: this member is its only member and \
                     keeps all entries up to {last}; permanently removed:"
                )?;
                for member in removed {
                    write!(f, " {}", member.label())?;
                }
                if removed.is_empty() {
                    f.write_str(" none")?;
                }
                Ok(())
            }
            Self::NewClusterAlreadyForced => f.write_str(
                "a new cluster was already forced at an earlier start: the setting is ignored, and \
                 members added since then are kept. To force another cluster, start this member \
                 once without the setting, stop it, and start it with the setting again",
            ),
            Self::Replaced { member } => write!(
                f,
                "member {} lost its data directory and is running with a new one; replicating \
                 the log to it again",
                member.label()
            ),
            Self::Upgraded { version } => {
                write!(f, "the cluster version is now {version}; older releases can no longer run")
            }
            Self::Taken { last_included, bytes, written } => {
                write!(
                    f,
                    "wrote a checkpoint of all entries up to {last_included} ({bytes} bytes, \
                     {written} new)"
                )
            }
            Self::DeltaReplaced { error } => {
                write!(
                    f,
                    "a new checkpoint has replaced an unusable delta; check the disk ({error})"
                )
            }
            Self::NotTaken { error } => {
                write!(
                    f,
                    "cannot write a checkpoint, so the log grows until the next attempt: {error}"
                )
            }
            Self::Installed { last_included } => {
                write!(f, "installed a peer's checkpoint of all entries up to {last_included}")
            }
            Self::NotReceived { error: error @ SnapshotError::Damaged { .. } } => write!(
                f,
                "failed to receive a peer's checkpoint: {error}. The peer has verified its copy, \
                 so check this member's disk if this repeats"
            ),
            Self::NotReceived { error } => {
                write!(f, "failed to receive a peer's checkpoint and will retry: {error}")
            }
            Self::StartedOver { last_included, received, file_bytes } => write!(
                f,
                "checkpoint transfer restarted after {received} of {file_bytes} bytes: the \
                 checkpoint up to {last_included} or the entries after it are no longer available. \
                 If this repeats, writes arrive faster than this member can receive them; use a \
                 faster connection or disk"
            ),
            Self::NotUnderstood { last_included } => write!(
                f,
                "a peer's checkpoint of the entries up to {last_included} has an unsupported \
                 format; run the same version as the other members"
            ),
            Self::NotRestored { last_included, error } => {
                write!(
                    f,
                    "cannot restore a peer's checkpoint of the entries up to {last_included}: \
                     {error}"
                )
            }
            Self::SnapshotDamaged { error } => {
                if let SnapshotError::Damaged { file, offset, what, .. } = error {
                    write!(f, "{file} is damaged at offset {offset} ({what}); check the disk")?;
                } else {
                    write!(f, "{error}")?;
                }
                f.write_str(". If this member still needs the file, it rewrites it from memory")
            }
            Self::ValuesDamaged { path, cause } => write!(
                f,
                "{path} is damaged ({cause}); check the disk. This member will replace the file, \
                 with the help of its peers if it has any"
            ),
            Self::StateRemoved => f.write_str(
                "removed this member's outdated data, because the volume has no space for a peer's \
                 checkpoint beside it; the transfer starts over",
            ),
            Self::ValuesRepaired { remaining } => {
                write!(f, "repaired a damaged value file; {remaining} remain")
            }
            Self::NotRewritten { error } => {
                write!(f, "cannot rewrite a value file, so its space is freed later: {error}")
            }
            Self::StateFailed(Failure { index, cause }) => write!(
                f,
                "cannot apply entry {index}, because {cause}; this member serves again once it has \
                 found a copy of that value, or a peer has sent a later checkpoint"
            ),
            Self::SenderDamaged { sender } => write!(
                f,
                "member {} cannot send its checkpoint, because a file is damaged; check the disk \
                 of that member. The transfer will be retried",
                sender.label()
            ),
            Self::NotPruned { error } => {
                write!(f, "cannot remove old checkpoints, which still use disk space: {error}")
            }
            Self::SlowDisk { own, others } => write!(
                f,
                "the disk has not stored an entry after {own:?}, but the other members stored it \
                 within {others:?}; transferring leadership. Check the disk"
            ),
            Self::Preferred { priority, .. } => {
                write!(f, "a healthy voter has the higher leader priority {priority}")
            }
            Self::StatesDiffer { index, digests, outcome } => {
                write!(f, "the members' states differ before entry {index}: ")?;
                for (member, digest) in digests {
                    write!(f, "member {} has {digest:016x}, ", member.label())?;
                }
                f.write_str(match outcome {
                    CheckOutcome::Open => "and a majority has not reported yet",
                    CheckOutcome::Agreed(_) => {
                        "and any member that differs from the majority stops; replace that member"
                    }
                    CheckOutcome::NoMajority => {
                        "and no digest has a majority. The correct state is unknown, so no member \
                         stops. Copy each member's data, compare the copies, and continue from the \
                         correct one or from a backup"
                    }
                })
            }
        }
    }
}

/// The result of a consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckOutcome {
    /// Too few voters have reported.
    Open,
    /// A majority has this digest.
    Agreed(u64),
    /// All voters have reported, and no digest has a majority.
    NoMajority,
}
