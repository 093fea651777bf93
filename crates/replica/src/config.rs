//! The settings of a replica.

use quorate_log::{Identity, Options};
use quorate_raft::Config;

use crate::checkpoint::schedule::SnapshotPolicy;
use crate::consistency::CheckPolicy;
use crate::limits::Limits;
use crate::membership::Members;
use crate::upgrade::UpgradePolicy;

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
