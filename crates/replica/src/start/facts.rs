//! The facts from which a start is decided.

/// Everything that a member knows until its log is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Facts {
    /// The state of its data directory.
    pub directory: Directory,
    /// The operator's intent.
    pub settings: Settings,
    /// The answers that the member has already obtained.
    pub answers: Answers,
}

/// The state of a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directory {
    /// There is no data, as [`is_empty`](super::is_empty) defines it.
    Empty {
        /// The step that an earlier start has begun.
        begun: Begun,
        /// True if the directory has the files of an interrupted restore, or some files of etcd.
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
        /// The marker files that earlier runs have written.
        markers: Markers,
        /// The state of the restore that has written the data.
        restore: Restore,
    },
    /// The log is damaged, or every checkpoint that could precede it is. Only the opening of the
    /// log finds this, so another rule has always applied first.
    Damaged,
}

/// The step that an earlier start has begun in a directory that is still empty.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begun {
    /// No step, or the founding of another cluster than the settings now describe.
    Nothing,
    /// The founding of the cluster that the settings describe. The log may already hold a vote.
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
    /// The member's state differed from the state of a majority.
    pub is_diverged: bool,
    /// The cluster has continued without this data.
    pub is_superseded: bool,
    /// The last start had `--force-new-cluster`, and that has taken effect.
    pub is_forced: bool,
    /// The only other voter belonged to another cluster when it last answered.
    pub is_left_behind: bool,
}

impl Markers {
    /// Returns whether the markers forbid the use of the data. `has_force_flag` is true if this
    /// start has `--force-new-cluster`.
    #[must_use]
    pub const fn prevent_start(self, has_force_flag: bool) -> bool {
        // Superseded data may only start a new cluster. A flag that has already taken effect starts
        // none, so the outdated data would vote in its old cluster.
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
    /// The choice between founding and joining, for an empty member.
    pub mode: Mode,
    /// The request to continue without the other members.
    pub force: Force,
    /// True if the initial members include this member.
    pub is_listed: bool,
    /// True if the initial members include any other member.
    pub has_peers: bool,
    /// True with `--initial-restore`.
    pub restores: bool,
    /// True with `--wait-if-removed`.
    pub waits_if_removed: bool,
    /// True with a `--backup-url`, unless `--backup-new-archive` is set.
    pub checks_archive: bool,
}

/// The choice between founding and joining, for an empty member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// The member founds a cluster with the other initial members.
    New,
    /// The member joins a cluster that has already added it.
    Existing,
    /// The member adds itself to a cluster, and then joins (`--join`).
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
    /// Returns the request that `--force-new-cluster` and `--accept-data-loss` express.
    #[must_use]
    pub const fn new(force_new_cluster: bool, accept_data_loss: bool) -> Self {
        match (force_new_cluster, accept_data_loss) {
            (false, _) => Self::No,
            (true, false) => Self::Checked,
            (true, true) => Self::Unchecked,
        }
    }
}

/// A request for a fact that needs a network call. Such a fact is gathered only if a rule needs it.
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
    /// See [`Answers::other_voter`].
    OtherVoter,
    /// See [`Answers::has_quorum_of_others`].
    Quorum,
}

/// The answers to the questions. `None` stands for a question that is still open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Answers {
    /// True once the cluster of `--join` has added the member, or already listed it.
    pub is_added: bool,
    /// The result of requesting the members from the peers.
    pub cluster: Option<Listing>,
    /// True if `--backup-url` has an archive that is newer than the state with which the member
    /// would begin. Any archive is newer than an empty store. False if the target does not answer.
    pub has_newer_archive: Option<bool>,
    /// The state of the other founders' logs, and of any member that connects to this one.
    pub founders: Option<Founders>,
    /// True if another cluster has added a new member with this member's URL.
    pub is_replaced: Option<bool>,
    /// True if a reachable member should continue the cluster instead of this one.
    pub has_better_survivor: Option<bool>,
    /// The state of the other voter, if the last membership in the log has exactly two.
    pub other_voter: Option<OtherVoter>,
    /// True if this member's cluster has a quorum without it, and still lists its id.
    pub has_quorum_of_others: Option<bool>,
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

/// The state of the other founders' logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founders {
    /// A peer belongs to a founded cluster.
    HaveData,
    /// All founders have answered, and none belongs to a founded cluster.
    AllBlank,
    /// Some founders have not answered, and they may have the data.
    Unknown,
}

/// The state of the voter that [`Survivor::other_voter`](crate::Survivor::other_voter) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherVoter {
    /// The member is not one of exactly two voters, or its membership is joint or unreadable.
    NoPair,
    /// The other voter has answered.
    Running,
    /// The other voter has answered, and belongs to a cluster that was forced from this one.
    Forced,
    /// The other voter has not answered.
    Silent,
}
