//! The settings of a replica, and its outputs: effects, notices and errors.

use std::fmt;
use std::io;
use std::time::Duration;

use quorate_log::{
    CloseError, Disk, Identity, Options, SnapshotError, SyncFailure, SyncJob, remedy,
};
use quorate_raft::{Config, EntryId, Event, Index, NodeId, ReadTicket, RestoreError};

use crate::consistency::{CheckOutcome, CheckPolicy};
use crate::history::{HistoryConflict, HistoryId};
use crate::limits::Limits;
use crate::machine::apply_job::ApplyJob;
use crate::membership::Members;
use crate::message::PeerMessage;
use crate::snapshot::SnapshotPolicy;
use crate::snapshot::job::SnapshotJob;
use crate::state_machine::Failure;
use crate::state_machine::RawStateMachine;
use crate::upgrade::{UnsupportedVersion, UpgradePolicy, Version};

/// The settings for opening a replica.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The cluster and member that own the log.
    pub identity: Identity,
    /// The settings of the Raft core. Each incarnation needs a new seed.
    pub raft: Config,
    /// The settings of the log.
    pub log: Options,
    /// The policy for snapshots and log compaction.
    pub snapshots: SnapshotPolicy,
    /// The frequency of consistency checks.
    pub checks: CheckPolicy,
    /// The settings for upgrades.
    pub upgrades: UpgradePolicy,
    /// The leader priority. A leader transfers its leadership to a healthy voter with a higher one.
    pub leader_priority: u32,
    /// The founding members, identified by member number. Ignored once the log has entries. Empty
    /// if this member is not a founder.
    pub founders: Members,
    /// The membership before the first log entry, used if `founders` is empty. Ignored once a
    /// snapshot exists.
    pub bootstrap: Members,
    /// Makes this member the only member of a new cluster, keeping its data. Use this flag only if
    /// the other members are lost permanently. Once it has taken effect, the flag is ignored until
    /// the member has been started without it.
    pub force_new_cluster: bool,
    /// A random number that identifies this run of the process. It must be unique across all runs
    /// of all members.
    pub incarnation: u64,
    /// The maximum number of pending proposals from this member's clients. A leader accepts twice
    /// this number of uncommitted proposals from all members together.
    pub proposals_max: u64,
    /// The maximum payload bytes of this member's pending proposals. A leader accepts twice this
    /// amount from all members together.
    pub proposal_bytes_max: u64,
    /// True if only the cluster's members can call this member, for example because callers need a
    /// certificate. Otherwise a caller can stop an only voter, but never prevents its next start.
    pub authenticates_peers: bool,
    /// The sizes of batches and tables.
    pub limits: Limits,
}

/// The work that a replica requests from its driver.
#[derive(Debug)]
pub struct Effects<D: Disk, M, R = <M as RawStateMachine>::Reply> {
    /// The messages to send. They may be lost, duplicated or reordered.
    pub messages: Vec<PeerMessage>,
    /// A log write to run in the background. Pass its result to `Replica::synced`.
    pub job: Option<SyncJob<D>>,
    /// Work on the state machine to run in the background. Pass its result to
    /// `Replica::apply_done`.
    pub apply: Option<ApplyJob<D, M>>,
    /// Jobs to run concurrently in the background. Pass each result to `Replica::snapshot_done`.
    pub snapshot_jobs: Vec<SnapshotJob<D>>,
    /// The highest sequence number of the proposals whose outcome is unknown, because an installed
    /// snapshot may contain them. Proposals up to this number receive no reply, unless it is in
    /// `replies`.
    pub unanswered: Option<u64>,
    /// The replies to proposals, in ascending order of sequence number. They may include
    /// abandoned ones.
    pub replies: Vec<(u64, R)>,
    /// The ticket up to which reads may be served from the current state.
    pub reads: Option<ReadTicket>,
    /// The events of the Raft core, for logs and metrics.
    pub events: Vec<Event>,
    /// The notices for the operator.
    pub notices: Vec<Notice>,
    /// True if the state machine has more work. Handle other pending inputs, then poll again.
    pub more: bool,
}

// A derived implementation would require `D: Default` and `M: Default`.
impl<D: Disk, M: RawStateMachine> Default for Effects<D, M> {
    fn default() -> Self {
        Self {
            messages: Vec::new(),
            job: None,
            apply: None,
            snapshot_jobs: Vec::new(),
            unanswered: None,
            replies: Vec::new(),
            reads: None,
            events: Vec::new(),
            notices: Vec::new(),
            more: false,
        }
    }
}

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
    /// [`Setup::force_new_cluster`] was ignored because it took effect at an earlier start.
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
                "{reason}, but a snapshot covers those entries, so no data is lost. Check the \
                 disk, and save a backup"
            ),
            Self::Rejoining { history } => write!(
                f,
                "the data directory is empty, but the cluster already has {history}; this member \
                 rejoins it, and votes again once it has caught up"
            ),
            Self::OtherHistory { peer, conflict } => write!(
                f,
                "member {:x} has {}, but this member has {}, so they ignore each other. {}",
                peer.value(),
                conflict.peer,
                conflict.own,
                conflict.advice()
            ),
            Self::SnapshotUnusable { error } => write!(f, "a snapshot is unusable: {error}"),
            Self::StateMissing { base } => write!(
                f,
                "the log begins after entry {base} and no valid snapshot reaches it: this member \
                 cannot serve requests until it has fetched the state from a peer"
            ),
            Self::NewClusterForced { removed, last, cluster } => {
                write!(
                    f,
                    "forced a new cluster with id {cluster:x}: this member is its only member and \
                     keeps all entries up to {last}; permanently removed:"
                )?;
                for member in removed {
                    write!(f, " {:x}", member.value())?;
                }
                f.write_str(if removed.is_empty() { " none" } else { "" })
            }
            Self::NewClusterAlreadyForced => f.write_str(
                "a new cluster was already forced at an earlier start: the setting is ignored, and \
                 members added since then are kept",
            ),
            Self::Replaced { member } => write!(
                f,
                "member {:x} lost its data directory and is running with a new one; replicating \
                 the log to it again",
                member.value()
            ),
            Self::Upgraded { version } => {
                write!(f, "the cluster version is now {version}; older releases can no longer run")
            }
            Self::Taken { last_included, bytes, written } => {
                write!(
                    f,
                    "took a snapshot of all entries up to {last_included} ({bytes} bytes, \
                     {written} new)"
                )
            }
            Self::DeltaReplaced { error } => {
                write!(f, "a new snapshot has replaced an unusable delta; check the disk ({error})")
            }
            Self::NotTaken { error } => {
                write!(
                    f,
                    "cannot write a snapshot, so the log grows until the next attempt: {error}"
                )
            }
            Self::Installed { last_included } => {
                write!(f, "installed a peer's snapshot of all entries up to {last_included}")
            }
            Self::NotReceived { error: error @ SnapshotError::Damaged { .. } } => write!(
                f,
                "failed to receive a peer's snapshot: {error}. The peer has verified its copy, so \
                 check this member's disk if this repeats"
            ),
            Self::NotReceived { error } => {
                write!(f, "failed to receive a peer's snapshot and will retry: {error}")
            }
            Self::StartedOver { last_included, received, file_bytes } => write!(
                f,
                "snapshot transfer restarted after {received} of {file_bytes} bytes: the snapshot \
                 up to {last_included} or the entries after it are no longer available. If \
                 this repeats, writes arrive faster than this member can receive them; use a \
                 faster connection or disk"
            ),
            Self::NotUnderstood { last_included } => write!(
                f,
                "a peer's snapshot of the entries up to {last_included} has an unsupported \
                 format; run the same version as the other members"
            ),
            Self::NotRestored { last_included, error } => {
                write!(
                    f,
                    "cannot restore a peer's snapshot of the entries up to {last_included}: {error}"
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
                 snapshot beside it; the transfer starts over",
            ),
            Self::ValuesRepaired { remaining } => {
                write!(f, "repaired a damaged value file; {remaining} remain")
            }
            Self::NotRewritten { error } => {
                write!(f, "cannot rewrite a value file, so its space is freed later: {error}")
            }
            Self::StateFailed(Failure { index, cause }) => write!(
                f,
                "cannot apply entry {index}, because {cause}; this member serves again once a peer \
                 has sent that value, or a later snapshot"
            ),
            Self::SenderDamaged { sender } => write!(
                f,
                "member {:x} cannot send its snapshot, because a file is damaged; check the disk \
                 of that member. The transfer will be retried",
                sender.value()
            ),
            Self::NotPruned { error } => {
                write!(f, "cannot remove old snapshots, which still use disk space: {error}")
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
                    write!(f, "member {:x} has {digest:016x}, ", member.value())?;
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

/// The reason why proposals were rejected. Rejected proposals are never applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    /// Too many proposals are pending at this member or at the leader.
    #[error("too many requests are pending; try again later")]
    Overloaded,
    /// The disk is full on this member, on the leader, or on a majority of the voters.
    #[error("the disk is full; free space on the members' disks")]
    DiskFull,
}

/// The two ways out for a member whose real cluster exists elsewhere.
const SUPERSEDED_ADVICE: &str = "Check which of the two has the data that you need. To keep this \
    data as a separate cluster, start this member with --force-new-cluster. To rejoin the other \
    cluster, start its members, move the data directory away, and start this member again";

/// The ways out for a member whose log has lost acknowledged entries.
const OLD_COPY_ADVICE: &str = "The data is kept. If the other members serve, move the directory \
    away, and start this member with an empty data directory. If they are lost permanently, see \
    docs/recovering/old-copy.md";

/// An error that prevents a replica from starting.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] quorate_log::OpenError),
    /// The log does not hold a valid Raft state, or the settings are inconsistent.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The data needs a later release.
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
    /// A membership entry cannot be decoded.
    #[error(
        "the membership entry at index {index} has an unsupported format; run the version that \
         wrote it, or a newer one"
    )]
    Membership {
        /// The index of the entry.
        index: Index,
    },
    /// The first entries of the log are gone, and no usable snapshot covers them.
    #[error(
        "the log begins after entry {base}, and no valid snapshot covers the earlier entries: \
         {reason}. Keep the data directory, and put the files back from a copy if you have one. If \
         other members serve, move the directory away and start this member again; otherwise \
         restore a backup"
    )]
    MissingSnapshot {
        /// The entry before the first entry of the log.
        base: EntryId,
        /// The problem with the snapshots.
        reason: String,
    },
    /// An earlier consistency check found that this member's state had diverged.
    #[error(
        "{path} records that the state of this member differed from that of a majority. If the \
         other members are running, start this member with an empty data directory, and keep the \
         old one for analysis. If too few members without this file remain for a majority, follow \
         docs/recovering/diverged-states.md"
    )]
    Diverged {
        /// The marker file, which contains the details.
        path: String,
    },
    /// An earlier run found that this member's real cluster exists elsewhere.
    #[error(
        "{path} records that this member's data is superseded, because its real cluster exists \
         elsewhere. {SUPERSEDED_ADVICE}"
    )]
    Superseded {
        /// The marker file, which contains the details.
        path: String,
    },
    /// An earlier run found that the log has lost acknowledged entries.
    #[error(
        "{path} records that the log has lost acknowledged entries, so this member must not vote \
         with it. {OLD_COPY_ADVICE}"
    )]
    EntriesLost {
        /// The marker file.
        path: String,
    },
    /// A marker file cannot be read, written or removed.
    #[error("{path} cannot be used: {error}; {}", remedy(error))]
    Mark {
        /// The file.
        path: String,
        /// The cause.
        error: io::Error,
    },
    /// The snapshots cannot be listed or written.
    #[error("the snapshots cannot be used: {0}; {remedy}", remedy = remedy(.0))]
    Snapshots(#[from] io::Error),
    /// The process cannot open all files of its checkpoint.
    #[error("the checkpoint has too many files; raise the limit of open files ('ulimit -n')")]
    Descriptors,
    /// The directory to bootstrap already contains data.
    #[error("{path} already contains a member's data; choose an empty directory")]
    NotEmpty {
        /// The directory.
        path: String,
    },
    /// The directory to salvage has no identity file.
    #[error("{path} has no member's data; name the directory that the member used")]
    NoData {
        /// The directory.
        path: String,
    },
    /// A new cluster cannot be forced because the log is empty.
    #[error(
        "cannot force a new cluster: the log is empty; use the data directory of a member that has \
         data, or start a new cluster normally"
    )]
    EmptyLog,
    /// A new cluster cannot be forced because this member was removed.
    #[error(
        "cannot force a new cluster: this member was removed and may lack later writes; use \
         another member, or restore a backup"
    )]
    WasRemoved,
    /// The log of a bootstrapped directory could not be closed cleanly.
    #[error(transparent)]
    Close(CloseError),
    /// A log write failed while resetting the log to a snapshot or forcing a new cluster.
    #[error("cannot write to the log during startup: {error}")]
    Reset {
        /// The cause.
        error: String,
    },
}

impl OpenError {
    pub(crate) fn of_sync<D: Disk>(failure: &SyncFailure<D>) -> Self {
        Self::Reset { error: failure.to_string() }
    }
}

/// An error after which the replica must stop. The driver reports it.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The log cannot be read any more.
    #[error("the log cannot be read: {0}")]
    Read(#[from] quorate_log::ReadError),
    /// The state machine could not apply an entry, and no peer can replace its state.
    #[error(
        "cannot apply the committed entry {}, because {}. No other member has a copy. Run 'quorate \
         snapshot salvage' on the data directory to save all other data, or restore a backup",
        .0.index, .0.cause
    )]
    StateFailed(Failure),
    /// The cluster needs a later release. Nothing of that version was applied.
    #[error(transparent)]
    Version(#[from] UnsupportedVersion),
    /// A committed proposal of this member is repeated, out of order, or was never sent.
    #[error(
        "the log up to entry {index} contains a request of this member that is repeated, out of \
         order or forged; check who can reach the peer port, and keep the data for analysis"
    )]
    UnexpectedProposal {
        /// The index of the entry, or the end of the snapshot that contains it.
        index: Index,
    },
    /// This member's state differs from the majority's. A marker file now prevents a restart.
    #[error(
        "the state of this member differs from that of a majority before entry {index}: its digest \
         is {own:016x}, the majority's is {majority:016x}. It has stopped serving. Start this \
         member with an empty data directory, and keep the old one for analysis. If this began \
         after a version change, return to the previous version first. See also \
         docs/recovering/diverged-states.md"
    )]
    Diverged {
        /// The index of the check request.
        index: Index,
        /// This member's digest.
        own: u64,
        /// The majority's digest.
        majority: u64,
    },
    /// This member founded a cluster alone, but its cluster exists elsewhere. A marker file
    /// now prevents a restart.
    #[error(
        "this member founded {own} alone, from an empty or outdated data directory, but member \
         {:x} has {theirs} of the same cluster. It has stopped serving, so that clients do not see \
         two stores. {SUPERSEDED_ADVICE}",
        peer.value()
    )]
    Superseded {
        /// This member's history.
        own: HistoryId,
        /// The peer that called.
        peer: NodeId,
        /// The peer's history.
        theirs: HistoryId,
    },
    /// This member founded a cluster alone, but a cluster of etcd with its id exists. A marker file
    /// now prevents a restart.
    #[error(
        "this member founded its cluster alone, but the etcd member at {urls:?} still runs a \
         cluster with the same id. It has stopped serving, so that clients do not see two stores. \
         etcd's members cannot be replaced one at a time; move the data directory away, and follow \
         docs/deploying/migration.md"
    )]
    SupersededByEtcd {
        /// The peer URLs of the caller.
        urls: String,
    },
    /// An unauthenticated caller reports that this only voter's cluster exists elsewhere. Nothing
    /// is stored, so the member can start again.
    #[error(
        "an unauthenticated caller reports that {statement}. This member has stopped, so that \
         clients do not see two stores. It keeps its data. If the caller is no member of yours, \
         block it or require peer certificates, and start this member again. Otherwise keep this \
         member stopped, and see docs/recovering/separate-clusters.md"
    )]
    Contradicted {
        /// The caller's statement, as a clause.
        statement: String,
    },
    /// The log lacks an entry that this member has acknowledged. A marker file now prevents a
    /// restart.
    #[error(
        "this member has acknowledged entry {index}, but its log lacks it: the data directory is \
         an old copy, or the disk has lost synced writes. {OLD_COPY_ADVICE}"
    )]
    EntriesLost {
        /// The index of the entry.
        index: Index,
    },
    /// The member must not restart, but the marker file could not be written.
    #[error(
        "{cause}. Do not restart it with this data directory: the marker file that prevents a \
         restart could not be written ({error})"
    )]
    Unmarked {
        /// The reason why the member stopped.
        cause: Box<Self>,
        /// The error from writing the marker.
        error: io::Error,
    },
}
