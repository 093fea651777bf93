//! The errors of a proposal, of a start, and of a running replica.

use std::io;

use quorate_log::{CloseError, Disk, SyncFailure, remedy};
use quorate_raft::{EntryId, Index, NodeId, RestoreError};

use crate::history::HistoryId;
use crate::state_machine::Failure;
use crate::version::UnsupportedVersion;

/// The reason why proposals were rejected. Rejected proposals are never applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EnqueueError {
    /// Too many proposals are pending at this member or at the leader.
    #[error("too many requests are pending; try again later")]
    Overloaded,
    /// The disk is full on this member, on the leader, or on a majority of the voters.
    #[error("the disk is full; free space on the members' disks")]
    DiskFull,
}

/// The advice for a member whose real cluster exists elsewhere.
const SUPERSEDED_ADVICE: &str = "Check which of the two has the data that you need. To keep this \
    data as a separate cluster, force a new cluster on this member. To rejoin the other cluster, \
    start its members, move the data directory away, and start this member again";

/// The advice for a member whose log has lost acknowledged entries.
const OLD_COPY_ADVICE: &str = "The data is kept. If the other members serve, move the directory \
    away, and start this member with an empty data directory. If they are lost permanently, force \
    a new cluster on this member, or restore a newer backup";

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
        "the log begins after entry {base}, and no valid checkpoint covers the earlier entries: \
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
    /// The records of a state on disk cannot be read.
    #[error("the state on disk cannot be read: {0}")]
    StateUnreadable(io::Error),
    /// A state on disk includes commands that the log has never had, or has lost.
    #[error(
        "the state on disk includes the commands up to index {state}, but the log ends at index \
         {log}. Use the data directory that belongs to this state. If that is lost and other \
         members serve, move the state away, and start this member with an empty one"
    )]
    StateWithoutLog {
        /// The index of the state's last command.
        state: Index,
        /// The index of the log's last entry.
        log: Index,
    },
    /// A state on disk has data that no command has written.
    #[error(
        "the state on disk has data that no command has written, so the members would differ, or a \
         snapshot would overwrite that data. Check its path. Otherwise move it away, start this \
         member with an empty one, and import any data that you need with commands"
    )]
    StateWithOtherData,
    /// A state on disk is newer than the restored backup that would replace it.
    #[error(
        "the state on disk includes the commands up to index {state}, but the restored backup ends \
         at index {backup}. To continue from the backup, move the state away, and start this \
         member with an empty one"
    )]
    StateAfterBackup {
        /// The index of the state's last command.
        state: Index,
        /// The index of the backup's last entry.
        backup: Index,
    },
    /// A state on disk does not continue any checkpoint, and no peer can replace it.
    #[error(
        "the state on disk does not belong to this data directory, or is an older copy: {reason}. \
         No other member can replace it. Put the right state back, or restore a backup"
    )]
    StateMismatch {
        /// The problem with the newest checkpoint.
        reason: String,
    },
    /// An earlier consistency check found that this member's state had diverged.
    #[error(
        "{path} records that the state of this member differed from that of a majority. If the \
         other members are running, start this member with an empty data directory, and keep the \
         old one for analysis. If too few members without this file remain for a majority, keep \
         all data directories, and first find out which state is correct"
    )]
    Diverged {
        /// The marker file, which contains the details.
        path: String,
    },
    /// An earlier run found that the cluster has continued without this data.
    #[error("{path} records that this member's data is superseded, so it does not start: {reason}")]
    Superseded {
        /// The marker file.
        path: String,
        /// The text of that file, with its advice.
        reason: String,
    },
    /// A restore was interrupted.
    #[error(
        "{path} is a restore that was interrupted or still runs, so this member has no data yet. \
         Repeat the restore. If other members have the data, join them instead"
    )]
    Unfinished {
        /// The directory.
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
    #[error("the checkpoints cannot be used: {0}; {remedy}", remedy = remedy(.0))]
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
        "cannot apply the committed entry {}, because {}. No other member has a copy. Keep the \
         data directory, which still has all other data. To continue, restore a backup",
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
         after a version change, return to the previous version first"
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
        "this member bootstrapped {own} alone, from an empty or outdated data directory, but \
         member {} has {theirs} of the same cluster. It has stopped serving, so that clients do \
         not see two stores. {SUPERSEDED_ADVICE}",
        peer.label()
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
        "this member bootstrapped its cluster alone, but the etcd member at {urls:?} still runs a \
         cluster with the same id. It has stopped serving, so that clients do not see two stores. \
         etcd's members cannot be replaced one at a time; move the data directory away, and \
         migrate all members at once"
    )]
    SupersededByEtcd {
        /// The peer URLs of the caller.
        urls: String,
    },
    /// An unauthenticated caller reports that this only voter's cluster exists elsewhere. Nothing
    /// is stored, so the member can start again.
    #[error(
        "an unauthenticated caller reports that {statement}. This member has stopped, so that \
         clients do not see two stores. It keeps its data. If the caller is not one of your \
         members, block it or require peer certificates, and start this member again. Otherwise \
         keep this member stopped until you know which cluster has the data that you need"
    )]
    Contradicted {
        /// The caller's statement, as a clause.
        statement: String,
    },
    /// The log lacks an entry that this member has acknowledged. A marker file now prevents a
    /// restart.
    ///
    /// Only the leader that received the acknowledgement can detect this. So an old copy goes
    /// unnoticed if the leader has changed, if the copy is the leader's own, or if it is from
    /// before the member had a peer port. A copy from the time when the member was the only voter
    /// serves alone until its peers reach it.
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
