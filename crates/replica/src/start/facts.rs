//! The facts from which a start is decided.

/// Everything that a member knows before it opens its log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The state of its data directory.
    pub directory: Directory,
    /// The operator's intent.
    pub settings: Settings,
    /// The answers that it has obtained.
    pub answers: Answers,
}

/// The state of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// There is no data, as [`is_empty`](super::is_empty) defines it.
    Empty {
        /// The step that an earlier start has begun.
        begun: Begun,
        /// True if other files show that data exists: an interrupted restore, or a part of etcd's.
        has_remains: bool,
    },
    /// The directory has etcd's database.
    Etcd,
    /// There is data, but no identity file.
    Unidentified,
    /// The data belongs to another member or cluster than the settings name.
    Foreign,
    /// The directory has this member's data.
    Data {
        /// The findings of earlier runs.
        markers: Markers,
        /// The state of the restore that has written the data.
        restore: Restore,
    },
}

/// The step that an earlier start has begun in a directory that is still empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begun {
    /// No step, or the founding of another cluster than the settings now describe.
    Nothing,
    /// The founding that the settings describe. The log may hold a vote for it.
    Founding,
    /// A join. The member therefore knows that its cluster exists.
    Joining,
    /// A join that ended because the cluster removed the member.
    Removed,
}

impl Begun {
    /// Returns whether an earlier start has found the member's cluster.
    #[must_use]
    pub const fn knows_cluster(self) -> bool {
        matches!(self, Self::Joining | Self::Removed)
    }
}

/// The findings that earlier runs have stored in [marker files](crate::marker).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Markers {
    /// The cluster has removed the member.
    pub is_removed: bool,
    /// The state differed from that of a majority.
    pub is_diverged: bool,
    /// The cluster has continued without this data.
    pub is_superseded: bool,
    /// The last start had `--force-new-cluster`, and that has taken effect.
    pub is_forced: bool,
}

impl Markers {
    /// Returns whether the data must not be used, at a start with or without the flag that forces
    /// a new cluster.
    #[must_use]
    pub const fn prevent_start(self, has_force_flag: bool) -> bool {
        // A flag that is left from an earlier recovery forces nothing, so an old copy would vote.
        let leaves_cluster = has_force_flag && !self.is_forced;
        self.is_diverged || self.is_superseded && !leaves_cluster
    }
}

/// The effect of a restore on the start of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restore {
    /// There was no restore, or it needs no attention.
    Settled,
    /// `--initial-restore` has written the data, and the log has no entry yet.
    Provisional,
    /// The member has never served, and the settings name other members than the restore did.
    Mismatched,
}

/// The settings that select a kind of start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The way in which an empty member gets its cluster.
    pub mode: Mode,
    /// The request to continue without the other members.
    pub force: Force,
    /// True if the initial members include this one.
    pub is_listed: bool,
    /// True if the initial members include another one.
    pub has_peers: bool,
    /// True with `--initial-restore`.
    pub restores: bool,
    /// True with `--wait-if-removed`.
    pub waits_if_removed: bool,
    /// True with a `--backup-url`, unless `--backup-new-archive` is set.
    pub checks_archive: bool,
}

/// The way in which an empty member gets its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// It founds one with the other initial members.
    New,
    /// It joins one that has added it.
    Existing,
    /// It adds itself to one, and joins it (`--join`).
    Join,
}

/// The request to continue without the other members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Force {
    /// There is no such request.
    No,
    /// `--force-new-cluster`.
    Checked,
    /// `--force-new-cluster` with `--accept-data-loss`.
    Unchecked,
}

impl Force {
    /// Combines the two flags.
    #[must_use]
    pub const fn new(force_new_cluster: bool, accept_data_loss: bool) -> Self {
        match (force_new_cluster, accept_data_loss) {
            (false, _) => Self::No,
            (true, false) => Self::Checked,
            (true, true) => Self::Unchecked,
        }
    }
}

/// A fact that costs a call, and is therefore gathered only if a rule needs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// See [`Answers::is_added`].
    Addition,
    /// See [`Answers::cluster`].
    Cluster,
    /// See [`Answers::has_newer_archive`].
    Archive,
    /// See [`Answers::founders`].
    Founders,
    /// See [`Answers::is_replaced`].
    Replacement,
    /// See [`Answers::has_better_survivor`].
    Survivors,
}

/// The answers to the questions. `None` stands for a question that is still open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    /// True once the cluster of `--join` has added the member, or already listed it.
    pub is_added: bool,
    /// The result of requesting the members from the peers.
    pub cluster: Option<Listing>,
    /// True if the backup's target shows an archive that is newer than the state with which the
    /// member would begin. Any archive is newer than an empty store. A silent target shows none.
    pub has_newer_archive: Option<bool>,
    /// The logs of the other founders, and of any member that calls.
    pub founders: Option<Founders>,
    /// True if another cluster has added a new member with this member's URL.
    pub is_replaced: Option<bool>,
    /// True if a reachable member should continue the cluster instead of this one.
    pub has_better_survivor: Option<bool>,
}

/// The result of requesting the members. Only a cluster with a quorum answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listing {
    /// No cluster has answered.
    Silent,
    /// No member has this member's URL.
    Unlisted,
    /// A member has this member's URL.
    Listed,
    /// A member has this member's URL, and the cluster has removed the owner of the directory.
    AddedAgain,
}

/// The logs of the other founders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founders {
    /// A peer belongs to a founded cluster.
    HaveData,
    /// Each has answered, and none belongs to a founded cluster.
    AllBlank,
    /// Some have not answered, and may have the data.
    Unknown,
}
