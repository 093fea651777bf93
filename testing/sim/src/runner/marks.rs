//! Coverage marks.
//!
//! A simulator tests only the situations that it reaches. Each mark names a rare situation. A batch
//! records how often each one occurred, and lists those that never did.

macro_rules! marks {
    ($($mark:ident = $name:literal,)*) => {
        /// A situation that a large batch of seeds should reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mark {
            $(
                #[doc = $name]
                $mark,
            )*
        }

        impl Mark {
            /// All marks.
            pub const ALL: &[Self] = &[$(Self::$mark,)*];

            /// Returns a one-line description.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$mark => $name,)*
                }
            }
        }
    };
}

marks! {
    // Leader priorities. These marks must be the first ones.
    TransferForPriority = "a leader transferred its leadership to a higher priority",
    PrioritiesSuspended = "an operator's transfer suspended the priorities",
    PreferredInCalm = "the leadership of a healed cluster moved to its preferred member",
    // Histories.
    OtherHistory = "a member of another history was refused",
    RestoredFounded = "a restored member helped to found a history",
    FounderSuperseded = "an empty sole founder stopped because its cluster exists elsewhere",
    FounderRejoined = "a founder rejoined a new history after the loss of its disk",
    SoleFounderWiped = "the only founder of a grown cluster lost its disk",
    // Continuous backups.
    BackupExpired = "a leader deleted the expired part of its archive",
    BackupFreedTarget = "a leader deleted expired objects from a full target",
    BackupLost = "a leader found that its archive had lost an object",
    BackupGap = "a leader's log no longer had the entries that its archive lacked",
    BackupForked = "a leader left an archive in which a copy of its cluster had written",
    BackupForged = "a leader ignored an object that was not authentic",
    BackupVerified = "an archive passed its verification",
    RestoredEnd = "the end of an archive was restored",
    RestoredRevision = "a revision was restored from an archive",
    RestoredTime = "a time was restored from an archive",
    RestoreRefused = "an archive could not restore a point",
    TimeSelected = "a time selected a revision of a running cluster",
    TimeAmbiguous = "a jump of the clock made a time ambiguous",
    // Space.
    WriteDelayed = "a write had to wait for space",
    WriteOverQuota = "a write was refused at its admission, because of an alarm",
    WriteOverMemory = "a member near its memory limit refused a write",
    ApplyAwaitedMemory = "a member stopped applying until its checkpoint had freed memory",
    MemberLacksSpace = "a member could not hold the data of its cluster",
    // Elections.
    Elected = "a leader was elected",
    PreVoteNoLeader = "pre-votes were requested without a known leader",
    PreVoteLeaderSilent = "pre-votes were requested because the leader was silent",
    PreVoteDisconnected = "pre-votes were requested because the connection to the leader broke",
    PreVoteGranted = "a pre-vote was granted",
    PreVoteLeaderAlive = "a pre-vote was rejected because the leader was active",
    PreVoteLogBehind = "a pre-vote was rejected because the log is behind",
    PreVoteTermBehind = "a pre-vote was rejected because the term is behind",
    Candidate = "a member stood for election",
    CandidateAgain = "a member stood for election again, without a result",
    VoteGranted = "a vote was granted",
    VoteLeaderAlive = "a vote was rejected because the leader was active",
    VoteTaken = "a vote was rejected because it was given to another",
    VoteLogBehind = "a vote was rejected because the log is behind",
    TermRaised = "a message raised a term",
    DeposedByTerm = "a leader was deposed by a higher term",
    DeposedByQuorum = "a leader stepped down because it lost its quorum",
    DeposedWithReads = "a leader was deposed while reads were pending",
    DeposedWithProposals = "a leader was deposed while its clients' proposals were pending",
    TransferBegan = "a leader started a leadership transfer",
    TransferTaken = "the target of a leadership transfer was elected",
    TransferForSpace = "a leader with a full disk transferred its leadership",
    TransferForSpeed = "a leader with a slow disk transferred its leadership",
    TransferFailed = "a leadership transfer timed out",
    TransferHeld = "a proposal waited during a leadership transfer",
    TwoLeaders = "leaders of two terms were active at once",
    // Replication.
    Truncated = "a follower truncated",
    TruncatedDurable = "a follower truncated durable entries",
    AppendRejected = "an append was rejected",
    ProbedRejected = "a leader probed a peer after a refusal",
    ProbedNoProgress = "a leader probed a peer that made no progress",
    ProbedConnection = "a leader probed a peer after its connection broke",
    Replicates = "a leader found where a peer's log agrees",
    IgnoredLowerTerm = "a message of an earlier term was ignored",
    IgnoredStale = "a stale reply was ignored",
    IgnoredRole = "a message for another role was ignored",
    EarlierTermCommitted = "an entry of an earlier term was committed by one of the leader's own",
    CommittedByOthers = "an entry was committed before the leader's own disk had it",
    AppliedUnsynced = "a member applied an entry before its own disk had it",
    CaughtUp = "a member that was far behind was brought up to date",
    ReceivedUnsynced = "a follower with a slow disk reported entries before their sync",
    // Proposals and reads.
    Forwarded = "a follower forwarded proposals",
    ForwardedAgain = "forwarded proposals were sent again",
    ForwardGap = "a leader rejected forwarded proposals after a gap",
    DiskFullReported = "a member reported a full disk",
    Overloaded = "a proposal was rejected because too many waited",
    RejectedFull = "a proposal was rejected because the disk was full",
    ReadAtLeader = "a linearizable read was served at the leader",
    ReadAtFollower = "a linearizable read was served at a follower",
    ReadStale = "a serializable read was served from an older state",
    ReadHistory = "a read of an earlier revision was served",
    AnsweredCompacted = "a read or a compaction came too late: compacted",
    AnsweredFuture = "a read or a compaction came too early: a future revision",
    Swapped = "a compare-and-set succeeded",
    SwapFailed = "a compare-and-set failed",
    DeletedNothing = "a deletion found nothing",
    ClientGaveUp = "a client gave up waiting",
    Abandoned = "a pending proposal was abandoned",
    AbandonedApplied = "an abandoned proposal was applied, because it was already in flight",
    UnknownDone = "a write that timed out was applied",
    UnknownNotDone = "a write that timed out was never applied",
    AnswerTooLate = "an answer came after its client had given up",
    // Sessions and leases.
    RetryAnswered = "a retry was answered with the first reply",
    RetryAfterLeader = "a retry was answered with the first reply by a later leader",
    RetryFromSnapshot = "a retry was answered from a restored snapshot",
    SharedRetried = "a member retried a command in its shared session",
    RetryLong = "a request was sent again long after it was answered",
    DuplicateFiltered = "a duplicate was applied at two indices and took effect once",
    SentTwice = "a request was sent to two members at once",
    SessionExpired = "a session expired",
    ExpiredRejected = "a request of an expired session was rejected",
    ExpiredRenewed = "a request of an expired session was sent in a new session",
    WentBack = "a sequence number decreased",
    NumberReused = "a reused sequence number was rejected",
    SessionFull = "a request was rejected because its session was full",
    ReplyTooLarge = "a retry learned that the reply was too large to keep",
    ReadByLease = "a read was answered by a lease",
    LeaseRanOut = "a lease ran out while reads waited",
    Promised = "an election waited for a promise to a lease",
    // Processes.
    Crashed = "a member crashed",
    CrashedMidJob = "a member crashed in the middle of a write to its disk",
    CrashedMidSteps = "a member crashed between two steps of its work",
    CrashedStarting = "a member crashed before it had caught up after its start",
    CrashedLeader = "a leader crashed",
    CrashedVoter = "a member crashed right after it voted",
    Killed = "a process was killed and its disk kept what was not synced",
    AllDown = "all members were down at once",
    RestartedCleanly = "a member restarted cleanly",
    PausedLeader = "a leader was paused",
    WokeDeposed = "a paused leader resumed in an earlier term than the others",
    StartedLate = "a member started later than the others for the first time",
    // Data directories.
    FoundedAgain = "a founding was interrupted, and repeated",
    Wiped = "a member lost its disk",
    WipedEarly = "a member lost its disk before the cluster was founded",
    WipedAgain = "a member lost its disk again before it had its vote back",
    Quarantined = "a damaged log was quarantined",
    OldCopyStopped = "an old copy of a data directory learned that it had lost entries",
    DirectoryReplaced = "the next data directory of a member got the vote of the lost one",
    ForFormerDirectory = "a message for a lost data directory arrived, and was not delivered",
    // Disks.
    TornTail = "recovery found a torn record",
    ManySegments = "recovery read a log of several segments",
    UnsyncedKept = "recovery found more than was known to be durable",
    SyncFailed = "a failed sync stopped a member",
    JobFull = "a job waited for space on a full disk",
    OpenFull = "a member could not start because its disk was full",
    OpenFailed = "a member could not start because its disk failed",
    DirectoryUnusable = "a data directory was rejected, and replaced by an empty one",
    ReadDamaged = "a running member found damage on its disk and stopped",
    NotNoticeable = "a disk suffered undetectable damage",
    Stalled = "a disk did nothing for a while",
    SlowForLong = "one disk was many times slower than the others for most of a run",
    // Snapshots.
    SnapshotTaken = "a member took a snapshot",
    SnapshotWanted = "a follower learned that its log ends before its leader's begins",
    SnapshotServed = "a part of a snapshot was read for another member",
    SnapshotResumed = "a snapshot download was resumed",
    SnapshotInstalled = "another member's snapshot replaced a state",
    LogReset = "another member's snapshot replaced a log",
    StartedFromSnapshot = "a member started from a snapshot",
    SnapshotNotWritten = "a snapshot could not be written",
    SnapshotDamageFound = "a running member found an unusable file in its checkpoints",
    SnapshotNotReceived = "a snapshot was not received",
    SnapshotUnusable = "a damaged snapshot was found at a start",
    SnapshotOlder = "a member started from the snapshot before a damaged one",
    SnapshotSuperseded = "a snapshot was installed while its sender had a newer one",
    TransferBroken = "the transfer of a snapshot was interrupted in the middle",
    TransferStartedOver = "the transfer of a snapshot started over",
    StateMissing = "a member started without a state, to fetch that of another",
    CheckpointIncremental = "a checkpoint reused the deltas of an earlier one",
    DeltasMerged = "a part of a merged delta was written",
    DeltasReused = "a transfer skipped deltas that the member already had",
    DeltaReplaced = "a damaged delta was replaced from memory",
    ValuesRead = "a member read values from its files",
    ValuesDamaged = "a member found damage in a value file",
    ValuesRepaired = "a member repaired a value file",
    ValuesReclaimed = "a member proposed an entry only to free its value files",
    StateFailed = "a member could not apply an entry, because a value was unreadable",
    WatchLoaded = "the events of a watcher needed values from files",
    CrashedMidRestore = "a member crashed while it restored a peer's checkpoint",
    AppendReadObsolete = "entries were read for a peer, but the term or the log had changed",
    CrashedMidSnapshot = "a member crashed while it worked on a snapshot",
    CrashedAfterReset = "a member crashed shortly after a snapshot had replaced its log",
    CrashedRecovering = "the power failed during the recovery from a crash",
    SnapshotOverlapped = "a member wrote its own snapshot while it installed that of a peer",
    SpareFileLost = "a file was lost, and the others still held all data",
    NeededFileLost = "a file with the only copy of some data was lost",
    // Limits and errors.
    ResponseTooLarge = "a response was too large",
    NotFound = "a put needed a missing key or lease",
    InvalidTxn = "a transaction was too large, too deep, or wrote a key twice",
    NotAnInteger = "an increment met a value that is no integer",
    Overflowed = "the sum of an increment was out of range",
    // Members.
    ChangeInvalid = "a malformed change was rejected",
    MemberAdded = "a member was added",
    Promoted = "a learner was promoted",
    Demoted = "a voter was demoted",
    Replaced = "a voter was replaced in one change",
    Removed = "a member was removed",
    LeaderRemoved = "a leader removed itself",
    RemovedLeaderSteppedDown = "a leader without a vote stepped down, as nobody took over",
    LoneVoter = "a change left one voter",
    ContextChanged = "a change updated only a member's context",
    EndedByAnother = "a change was begun and ended by different leaders",
    MembershipUndone = "a membership entry was truncated",
    ChangeInProgress = "a change was rejected because another was in progress",
    ChangeTooEarly = "a change was rejected because the leader's term had just begun",
    ChangeTransferring = "a change was rejected during a leadership transfer",
    ChangeUnexpected = "a change was rejected because it was meant for other members",
    ChangeOfFormer = "a change was rejected because a removed member would come back",
    ChangeOfNonMember = "the promotion of a non-learner was rejected",
    PromotedUnconfirmed = "a promotion waited for a consistency check",
    PromotedLagging = "the promotion of a lagging learner was rejected",
    PromotedSilent = "the promotion of a silent learner was rejected",
    ChangeUnreachable = "a change was rejected because too few of the new voters were heard",
    ChangeFull = "a change was rejected because a disk was full",
    CrashedChanging = "a member crashed moments after it had accepted a change",
    StartedJoint = "a member started in a joint membership",
    StartedRemoved = "a member started that was removed meanwhile",
    MembershipFetched = "a membership came with a snapshot",
    RemovedDown = "a member was removed while it was down",
    RemovedLearned = "a member learned that it was removed",
    RemovedPreVote = "a removed member asked for pre-votes",
    IgnoredNonMember = "a message of a member that the leader does not know was ignored",
    HealedChanging = "a change was under way when the healing began",
    // Upgrades.
    FoundedMixed = "founders with different programs founded a cluster",
    RolledBack = "a member was rolled back to an older program",
    UpgradeDelayKept = "a member continued the delay of an upgrade after a clean restart",
    FinalizedByDelay = "a leader raised the cluster version after the delay",
    FinalizedByOperator = "an operator raised the cluster version",
    FinalizedTooEarly = "a finalization was rejected because a member was not upgraded",
    RollbackRaced = "a rollback raced with a finalization",
    StoppedOldProgram = "a member stopped because its program was too old",
    RefusedOldProgram = "a member did not start because its program was too old",
    // Network and clocks.
    Lost = "a message was lost",
    CutOff = "a message did not come through a cut link",
    Duplicated = "a message arrived twice",
    ForgedAppend = "a forged append contradicted committed entries",
    ForgedTerm = "a forged vote request had a term far above all others",
    ReplayedTerm = "an old message of an earlier term arrived again",
    ReplayedIncarnation = "an old message to an earlier incarnation of its receiver arrived again",
    Overtaken = "a message overtook another",
    DamageRejected = "a damaged frame was rejected",
    Clogged = "a clogged link released its messages",
    Queued = "entries waited for others on a slow link",
    ResetInFlight = "a connection broke with messages on their way",
    ClockBack = "a clock jumped backwards",
    ClockYear = "a clock jumped by more than a day",
    LeaderClockStopped = "the clock of a leader was paused",
    // Healing.
    HealedMinority = "the healing left members out",
    HealedFull = "a leader was elected though a disk of the quorum was full",
    HealedWithoutLeader = "there was no leader when the healing began",
    HealedSlow = "a majority of the disks stayed slow after the healing",
    HealedAfterMinutes = "the healed members needed more than a minute to converge",
    SteadyOutage = "a follower of a healthy cluster was stopped or cut off",
    SteadyFailover = "the leader of a healthy cluster was replaced",
    RunningFileLost = "a running member lost a file of its checkpoints",
    SnapshotOvertaken = "a snapshot was installed after the log had caught up",
    Rehearsed = "a recovery was rehearsed on a copy of a disk",
    RehearsedQuarantine = "such a copy replaced its damaged log",
    KeyEvicted = "an idempotency key was evicted",
    SteadyFiles = "the files of an idle member were checked after two snapshots",
    SnapshotHeld = "an idle member was still allowed to keep a snapshot for a peer",
    // Users, alarms and acknowledgements.
    WriteDenied = "apply denied an entry for lack of a permission",
    OldIdentity = "apply denied an entry because its credentials were obsolete",
    ReadDenied = "a member denied a read",
    RejectedByAlarm = "an alarm rejected an entry",
    Acknowledged = "a consumer acknowledged its deliveries",
    AckTooLate = "an acknowledgement named a delivery that was not in flight",
    DeliveredAgain = "a message was delivered again",
    // Watchers, leases and locks. Only the marks of jobs may follow these.
    WatchEvents = "a watcher received events",
    WatchReplayed = "a watcher was behind the recent changes",
    WatchResumed = "a watcher resumed on a new stream",
    WatchAheadOfMember = "a watcher started at a member that lagged behind its start revision",
    WatchFuture = "a watcher started at a future revision",
    WatchAtCompacted = "a watcher started at the compacted revision",
    WatchCompacted = "a compaction ended a watcher",
    WatchAcrossSnapshot = "a member with watchers installed a snapshot",
    ProgressPeriodic = "a watcher received periodic progress",
    ProgressRequested = "a progress request was answered",
    LeaseExpired = "a client's lease expired in the term of its grant",
    InheritedExpired = "a client's lease expired under a later leader",
    InheritedRenewed = "a client's lease was renewed by a later leader",
    RenewalTooLate = "a renewal was rejected because an expiry was pending",
    RenewalDeposed = "a leader was deposed before it confirmed its lease timers",
    ExpiryOfFormerLeader = "an expiry reached the log in a later term, and had no effect",
    ExpiryOfFormerLease = "an expiry met a new lease with the same id, and had no effect",
    WallClockDiffered = "a member found that its wall clock differed from the others",
    DeadlineInherited = "a later leader ended a lease with a deadline",
    DeadlineRemoved = "a renewal removed the deadline of a lease",
    CounterLeased = "an increment created a key with a time to live",
    CounterKeptLease = "an increment kept the lease of its key",
    LockWrite = "the holder of a lock wrote with its fencing token",
    LockWaiterWoken = "a watch woke a client that waited for a lock",
    LockFenced = "a fencing token stopped the write of a former holder",
    LockWithdrawn = "the claim of an abandoned call was withdrawn",
    TimerRedelivered = "a leader returned a message that was not acknowledged in time",
    TimerCompacted = "a leader compacted the history automatically",
    CompactedEarly = "a member compacted the history early to fit its quota",
    QuotaFreed = "a background task cleared the alarm of a quota",
    // Jobs. These marks must be the last ones.
    DelayEnded = "a tick ended the delay of a message",
    DelayAcrossOutage = "a delay ended after an outage of the whole cluster",
    NoAgreedTime = "a delay or an age was refused, because the voters had no common time",
    AgeExceeded = "a message exceeded the maximum age of its topic",
    Extended = "a worker extended its deliveries",
    GivenBack = "a worker gave its deliveries back",
    FailedPermanently = "a worker declared a failure permanent",
    ErrorOmitted = "a full topic had no space for the text of a failure",
    MustRunExclusively = "a worker with several jobs had to run one of them alone",
    AckOfSuperseded = "a worker acknowledged a job that was delivered again meanwhile",
    AckAfterReturn = "a worker tried to acknowledge a delivery that it had given back",
    AckAfterRedrive = "a worker tried to acknowledge a delivery from before a redrive",
    Redriven = "a redrive let the first dead messages wait again",
    RedrivenById = "a redrive selected dead messages by their ids",
    PurgedAll = "a purge removed all messages of a topic",
    PurgedByState = "a purge selected messages by their state",
    PurgedById = "a purge selected messages by their ids",
    TopicDeleted = "a topic was deleted with its messages",
    Transacted = "a transaction over keys and topics sent messages",
    TransactionTooLate = "a transaction failed because its delivery was no longer valid",
    TransactionSuperseded = "a transaction named a job that was delivered again meanwhile",
    TopicFull = "the limit of a topic rejected messages",
    TopicsFull = "the space that all topics share rejected messages",
}

impl Mark {
    /// Returns whether only runs with watchers, leases and locks can reach the mark.
    #[must_use]
    pub fn needs_coordination(self) -> bool {
        Self::WatchEvents <= self && !self.needs_jobs()
    }

    /// Returns whether only the profile `priorities` can reach the mark.
    #[must_use]
    pub fn needs_priorities(self) -> bool {
        self <= Self::PreferredInCalm
    }

    /// Returns whether only the profile `space` can reach the mark.
    #[must_use]
    pub fn needs_space(self) -> bool {
        (Self::WriteDelayed..=Self::MemberLacksSpace).contains(&self)
    }

    /// Returns whether only the profile `jobs` can reach the mark.
    #[must_use]
    pub fn needs_jobs(self) -> bool {
        Self::DelayEnded <= self
    }
}

/// The number of hits for each mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Marks(Vec<u64>);

impl Default for Marks {
    fn default() -> Self {
        Self(vec![0; Mark::ALL.len()])
    }
}

impl Marks {
    pub(crate) fn hit(&mut self, mark: Mark) {
        self.0[mark as usize] += 1;
    }

    /// Adds the hits of another run.
    pub fn merge(&mut self, other: &Self) {
        for (here, there) in self.0.iter_mut().zip(&other.0) {
            *here += there;
        }
    }

    /// Returns the number of hits for `mark`.
    #[must_use]
    pub fn count(&self, mark: Mark) -> u64 {
        self.0[mark as usize]
    }

    /// Returns the marks that were never hit.
    pub fn missing(&self) -> impl Iterator<Item = Mark> + '_ {
        Mark::ALL.iter().copied().filter(|mark| self.count(*mark) == 0)
    }
}
