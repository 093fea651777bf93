//! The errors of a node.

use std::fmt;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use quorate_raft::{EntryId, MemberLabel, Membership, NodeId};
use quorate_replica::{EnqueueError, Fatal, Precedence, Version};

use crate::settings::{BATCH_COMMANDS_MAX, COMMAND_BYTES_MAX, ConfigError};

/// The reason why a request failed.
///
/// After [`Error::Stopped`] or [`Error::Unknown`], the command may or may not be applied. After
/// [`Error::ReplyLost`], an earlier attempt was applied. After any other error, the command is
/// never applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The command was rejected; it will not be applied.
    #[error(transparent)]
    Rejected(#[from] EnqueueError),
    /// The outcome is unknown. This member installed a snapshot instead of applying the entries
    /// that may have contained the command. A [`crate::Client`] retries, and returns this error
    /// only if its session has expired.
    #[error("the outcome is unknown: the command may or may not have been applied")]
    Unknown,
    /// The command has more than [`COMMAND_BYTES_MAX`] bytes; it will not be applied.
    #[error(
        "a command of {bytes} bytes is too large; propose at most {COMMAND_BYTES_MAX} bytes at \
         once"
    )]
    TooLarge {
        /// The size of the command.
        bytes: usize,
    },
    /// A call has more than [`BATCH_COMMANDS_MAX`] commands; none of them will be applied.
    #[error("a call has too many commands; propose at most {BATCH_COMMANDS_MAX} at once")]
    TooMany,
    /// serde would not bring the command back as it is; it will not be applied.
    #[error("cannot encode and decode the command: {0}")]
    Encoding(String),
    /// The cluster version is too low for the command; it will not be applied.
    #[error(
        "the command needs cluster version {needed}, but the version is {current}; upgrade all \
         members, and then finalize the upgrade"
    )]
    NeedsUpgrade {
        /// The version that introduced the command.
        needed: Version,
        /// The cluster version.
        current: Version,
    },
    /// An earlier attempt applied the command. Its reply exceeded 1 MiB, was evicted, or would not
    /// have come back from serde as it was.
    #[error("the command was applied, but its reply was not kept; read the state instead")]
    ReplyLost,
    /// The node has stopped. The command may still be applied.
    #[error("the member has stopped")]
    Stopped,
}

/// The reason why a leadership transfer failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LeadershipTransferError {
    /// The transfer was not started.
    #[error(transparent)]
    Rejected(#[from] TransferError),
    /// The target did not become leader within an election timeout, or another member was elected.
    #[error(
        "member {} did not take over in time; check that it is running and reachable, then try \
         again",
        MemberLabel(*to)
    )]
    NotElected {
        /// The target of the transfer.
        to: u64,
    },
    /// The node has stopped.
    #[error("the member has stopped")]
    Stopped,
}

/// The reason why a leadership transfer was not started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TransferError {
    /// This member is not the leader.
    #[error("{}", leader.map_or_else(
        || "no leader is known; retry later or on another member".to_owned(),
        |leader| format!("this member is not the leader; ask member {}", MemberLabel(leader)),
    ))]
    NotLeader {
        /// The leader of the current term, if known.
        leader: Option<u64>,
    },
    /// The requested successor is not a voter of this cluster.
    #[error("the transfer target is not a voting member")]
    NotAVoter,
    /// The requested successor cannot serve clients.
    #[error("the transfer target cannot serve clients; check its status, or choose another")]
    Impaired,
    /// No other voter has responded recently.
    #[error("no other voting member has responded recently")]
    NoSuccessor,
    /// A transfer to another member is already in progress.
    #[error("leadership is already being transferred to member {}; retry later", MemberLabel(*to))]
    InProgress {
        /// The successor in that transfer.
        to: u64,
    },
}

impl TransferError {
    /// Converts the core's error, whose ids also name a data directory.
    pub(crate) fn of_core(error: quorate_raft::TransferError) -> Self {
        use quorate_raft::TransferError as Core;

        match error {
            Core::NotLeader { leader } => Self::NotLeader { leader: leader.map(NodeId::value) },
            Core::NotAVoter => Self::NotAVoter,
            Core::Impaired => Self::Impaired,
            Core::NoSuccessor => Self::NoSuccessor,
            Core::InProgress { to } => Self::InProgress { to: to.value() },
        }
    }
}

/// The reason why a node failed to start. `Debug` prints the same text as `Display`, so that the
/// advice is shown when `main` returns this error.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid; nothing was written.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The peer address cannot be bound; nothing was written.
    #[error(
        "cannot listen on {address}: {error}; stop the process that uses the port, or set another \
         address with `listen`"
    )]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// The cluster is unreachable, or has not added this member.
    #[error(transparent)]
    Join(#[from] JoinError),
    /// Another member should force the new cluster.
    #[error(transparent)]
    Force(#[from] ForceError),
    /// The data directory has a log or a state that cannot be opened.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The data directory has data, but no identity; nothing was written.
    #[error(
        "{path} has a member's data, but no identity file. Keep the data directory, and put that \
         file back if you have a copy. If other members serve, move the directory away and start \
         this member again; otherwise restore a backup"
    )]
    NoIdentity {
        /// The path of the data directory.
        path: String,
    },
    /// The data directory belongs to a cluster with another name; nothing was written.
    #[error(
        "{path} belongs to the cluster '{stored}', not to '{configured}'; correct the directory, \
         or the name in `cluster`"
    )]
    OtherCluster {
        /// The path of the data directory.
        path: String,
        /// The name at the first start.
        stored: String,
        /// The name in the settings.
        configured: String,
    },
    /// The data directory cannot be created or opened.
    #[error(
        "the data directory {path} cannot be used ({error}); check the path and its permissions, \
         or choose another directory"
    )]
    DataDir {
        /// The path of the data directory.
        path: String,
        /// The operating system's error.
        error: std::io::Error,
    },
    /// Another system call failed.
    #[error("{what}: {error}")]
    Io {
        /// A description of the failed operation.
        what: &'static str,
        /// The operating system's error.
        error: std::io::Error,
    },
}

impl StartError {
    /// Returns a function that converts an I/O error to an error about the data directory `path`.
    #[doc(hidden)]
    pub fn of_data_dir(path: &Path) -> impl Fn(std::io::Error) -> Self + Copy {
        move |error| Self::DataDir { path: path.display().to_string(), error }
    }
}

#[doc(hidden)]
impl From<quorate_replica::OpenError> for StartError {
    fn from(error: quorate_replica::OpenError) -> Self {
        Self::Open(OpenError(error))
    }
}

impl fmt::Debug for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The reason why a log or a state cannot be opened. Its text has the cause and the fix.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct OpenError(quorate_replica::OpenError);

impl OpenError {
    /// Returns the replica's error.
    #[doc(hidden)]
    #[must_use]
    pub const fn of_replica(&self) -> &quorate_replica::OpenError {
        &self.0
    }
}

/// The reason why a member cannot join.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// No member responded.
    #[error("no cluster member responded ({reason}); specify the peer URL of a running member")]
    Unreachable {
        /// The last error.
        reason: String,
    },
    /// The cluster does not know the member.
    #[error(
        "no member of the cluster has the peer URL {urls}; add it first, with the URL that it is \
         started with"
    )]
    Unknown {
        /// The peer URLs of the joining member.
        urls: String,
    },
    /// The data directory belongs to a former member, whose peer URL a new member has taken over.
    #[error(
        "the cluster at {url} has added a new member with this peer URL, but the data directory \
         belongs to an earlier member. Starting it could revive its old cluster. Keep a copy of \
         the directory, and start with an empty one"
    )]
    Superseded {
        /// The peer URL of that cluster's leader.
        url: String,
    },
}

/// The refusal to force a new cluster, because another member should continue instead. Its text
/// has the cause and the fix.
#[derive(Debug, thiserror::Error)]
#[error("cannot force a new cluster: {}", self.explanation())]
#[non_exhaustive]
pub enum ForceError {
    /// A reachable member takes precedence.
    #[doc(hidden)]
    Outranked {
        /// The reason.
        precedence: Precedence,
        /// The name and URL of the other member.
        other: String,
        /// The last entry of its log.
        other_last: EntryId,
        /// The last entry of this member's log.
        own_last: EntryId,
    },
    /// The setting remains from an earlier start, and the only other voter has continued alone.
    #[doc(hidden)]
    LeftBehind,
}

impl ForceError {
    /// Returns the reason for the refusal, and the fix for the operator.
    fn explanation(&self) -> String {
        let Self::Outranked { precedence, other, other_last, own_last } = self else {
            return "the setting remains from an earlier start, and the only other voter has \
                    since continued in another cluster, whose writes this member lacks. Remove \
                    the setting, and add this host to that cluster with an empty data directory. \
                    To continue with this member's data anyway, start it once without the \
                    setting, and then with it"
                .to_owned();
        };
        let entry = |id: &EntryId| format!("term {}, index {}", id.term.value(), id.index.value());
        let rejoin = "Add this host to that cluster with an empty data directory";

        let text = match precedence {
            Precedence::Forced => format!("{other} already belongs to a forced cluster. {rejoin}"),
            Precedence::HasLeader => format!(
                "{other} has a leader, so its cluster still has a majority. Forcing would split \
                 that cluster. Start this member normally"
            ),
            Precedence::NewerLog => format!(
                "{other} has a newer log ({}) than this member ({}). Acknowledged writes could be \
                 lost. Force the new cluster on that member instead",
                entry(other_last),
                entry(own_last)
            ),
            Precedence::LowerId => {
                format!("{other} has the same log, and is forcing a new cluster too. {rejoin}")
            }
        };

        format!(
            "{text}. To continue with this member's data anyway, accept the data loss in its \
             settings"
        )
    }
}

/// The reason why a node stopped.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Halted {
    /// The application stopped the node.
    #[error("the member was stopped")]
    Requested,
    /// The member was removed from the cluster.
    #[error(
        "this member was removed from the cluster. To bring the host back, add a new member, and \
         let it join with an empty data directory"
    )]
    Removed,
    /// A newer data directory of this member replaced this one.
    #[error(
        "this data directory was replaced: the member has since rejoined with another \
         data directory. This directory was left unchanged. Check the mounts, and start the member \
         with the other directory. While the other members serve, an empty one works too"
    )]
    Replaced,
    /// The node started with an empty data directory, but is not a member of the running cluster.
    #[error(
        "the cluster is already running, and this member was removed from it. The data directory \
         stays empty. To bring the host back, add a new member, and let it join the cluster"
    )]
    NotAFounder,
    /// The node started as an empty founder, but a running cluster lists it under other ids, for
    /// example after a restore. With TLS or a shared port, it joins that cluster at its next start.
    /// Otherwise nothing is stored, so start it with [`crate::NodeBuilder::join`].
    #[error(
        "the data directory is empty, but this member belongs to a running cluster; start \
         it again as a member that joins that cluster"
    )]
    MustRejoin {
        /// The peer URLs of the member that has called.
        urls: Vec<String>,
    },
    /// The node hit a fatal error. The text contains the cause and the fix.
    #[error("{0}")]
    Failed(FatalError),
}

impl Halted {
    /// Returns the reason why `member` must stop, or `None` if it is part of `membership`.
    pub(crate) fn of_member(member: NodeId, membership: &Membership) -> Option<Self> {
        if membership.is_member(member) {
            return None;
        }

        // If the membership still has the number, the member has rejoined with another data
        // directory.
        let is_replaced = membership.members().any(|id| id.value() == member.value());
        Some(if is_replaced { Self::Replaced } else { Self::Removed })
    }
}

/// The error in [`Halted::Failed`]. It dereferences to its text, which has the cause and the fix.
/// Two errors are equal if their texts are.
#[derive(Clone, thiserror::Error)]
#[error("{text}")]
pub struct FatalError {
    text: String,
    of_replica: Option<Arc<Fatal>>,
}

impl FatalError {
    /// Converts the error that has stopped the driver, and keeps its type if it is the replica's.
    pub(crate) fn new(error: Box<dyn std::error::Error + Send + Sync>) -> Self {
        let text = error.to_string();
        Self { text, of_replica: error.downcast::<Fatal>().ok().map(Arc::from) }
    }

    /// Returns the replica's error, unless the failure has another source.
    #[doc(hidden)]
    #[must_use]
    pub fn of_replica(&self) -> Option<&Fatal> {
        self.of_replica.as_deref()
    }
}

impl From<String> for FatalError {
    fn from(text: String) -> Self {
        Self { text, of_replica: None }
    }
}

impl From<&str> for FatalError {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl Deref for FatalError {
    type Target = str;

    fn deref(&self) -> &str {
        &self.text
    }
}

impl PartialEq for FatalError {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for FatalError {}

impl fmt::Debug for FatalError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.text, f)
    }
}
