//! The configuration and the restored state of a member, and their validation.
//!
//! Both come from outside the process, so invalid values return errors and never panic.

use alloc::vec::Vec;
use core::fmt;
use core::time::Duration;

use crate::reads::lease::CLOCK_DRIFT_LIMIT;
use crate::replication::log_terms::LogTerms;
use crate::{EntryId, HardState, Index, LeaseConfig, Membership, NodeId, Run, Term};

/// The largest valid term, index or number of entries. Values from peers and disks are checked
/// against it. It is small enough that adding a few such values cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

/// The longest allowed election timeout. The limit catches values in the wrong unit.
const ELECTION_TIMEOUT_LIMIT: Duration = Duration::from_hours(1);

/// The settings of a member. [`Config::check`] validates them.
#[derive(Clone, Debug, Hash)]
pub struct Config {
    /// This member's id.
    pub id: NodeId,
    /// The minimum election timeout. A voter refuses other candidates for this long after it hears
    /// from a leader (thesis 4.2.3). A leader steps down after this long without a quorum (thesis
    /// 6.2).
    pub election_timeout_min: Duration,
    /// The maximum election timeout. Each timeout is random between the minimum and the maximum
    /// (§5.2).
    pub election_timeout_max: Duration,
    /// The interval between the heartbeats of an idle leader.
    pub heartbeat_interval: Duration,
    /// The time for which a busy leader delays a message that may prove unnecessary. Two kinds of
    /// messages are delayed. The first is a new commit index, because the next append may carry it.
    /// The second is the heartbeat that confirms a read, for those voters whose replies the
    /// previous read did not need. Zero disables both delays.
    pub linger: Duration,
    /// The maximum payload bytes per append. A single entry may exceed it.
    pub append_bytes_max: u64,
    /// The maximum number of entries per append.
    pub append_entries_max: u64,
    /// The maximum number of appends in flight to one peer.
    pub inflight_appends_max: usize,
    /// The maximum payload bytes in flight to one peer. A single append may exceed it.
    pub inflight_bytes_max: u64,
    /// The lease settings, or `None` to disable leases.
    pub lease: Option<LeaseConfig>,
    /// The random seed. Use a new seed for each start, because read tickets are derived from it.
    pub seed: u64,
}

/// The state that a member finds in its log when it starts.
#[derive(Clone, Debug)]
pub struct Restored {
    /// The durable term and vote.
    pub hard_state: HardState,
    /// The last compacted entry, or [`EntryId::ZERO`] if the log is complete.
    pub base: EntryId,
    /// The terms of the entries after `base`.
    pub runs: Vec<Run>,
    /// The membership in effect at `base` and all later membership entries, ordered by index.
    ///
    /// If the log starts with a founding entry, the first membership is empty and has the index of
    /// `base`. The founding entry then lists the first members.
    pub memberships: Vec<(Index, Membership)>,
    /// The initial members of a new cluster, without data directory ids. They are used only while
    /// the log is blank: empty, or holding only the founding entry. The set is empty if this member
    /// is not a founder.
    pub founders: Membership,
    /// An index known to be committed, such as that of a snapshot. It must be between `base` and
    /// the last entry.
    pub commit_index: Index,
}

/// An invalid configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ConfigError {
    /// `heartbeat_interval` is zero.
    HeartbeatZero,
    /// `heartbeat_interval` is not below `election_timeout_min`.
    HeartbeatTooLong {
        /// The interval.
        heartbeat_interval: Duration,
        /// The exclusive upper bound.
        election_timeout_min: Duration,
    },
    /// `election_timeout_max` is below `election_timeout_min`.
    ElectionTimeoutsSwapped {
        /// The shortest timeout.
        election_timeout_min: Duration,
        /// The longest timeout.
        election_timeout_max: Duration,
    },
    /// `election_timeout_max` is longer than an hour.
    ElectionTimeoutTooLong {
        /// The longest timeout.
        election_timeout_max: Duration,
    },
    /// The lease's `duration` is not above `heartbeat_interval`.
    LeaseTooShort {
        /// The duration.
        duration: Duration,
        /// The exclusive lower bound.
        heartbeat_interval: Duration,
    },
    /// The promise that a voter makes for a lease is not shorter than `election_timeout_min`.
    LeaseTooLong {
        /// The length of the promise: the lease's `duration` plus the clock drift.
        support: Duration,
        /// The exclusive upper bound.
        election_timeout_min: Duration,
    },
    /// The lease's `clock_drift_max` is above 1000 thousandths.
    ClockDriftTooLarge {
        /// The drift, in thousandths.
        clock_drift_max: u32,
    },
    /// A limit is zero, so that nothing could ever be sent.
    LimitZero {
        /// The name of the setting.
        setting: &'static str,
    },
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HeartbeatZero => {
                write!(f, "heartbeat_interval is zero; set it to a tenth of election_timeout_min")
            }
            Self::HeartbeatTooLong { heartbeat_interval, election_timeout_min } => write!(
                f,
                "heartbeat_interval {heartbeat_interval:?} is not below election_timeout_min \
                 {election_timeout_min:?}, so followers would depose a healthy leader; set it to \
                 a tenth of election_timeout_min"
            ),
            Self::ElectionTimeoutsSwapped { election_timeout_min, election_timeout_max } => write!(
                f,
                "election_timeout_max {election_timeout_max:?} is below election_timeout_min \
                 {election_timeout_min:?}; set it to twice election_timeout_min"
            ),
            Self::ElectionTimeoutTooLong { election_timeout_max } => write!(
                f,
                "election_timeout_max {election_timeout_max:?} is above \
                 {ELECTION_TIMEOUT_LIMIT:?}; check its unit"
            ),
            Self::LeaseTooShort { duration, heartbeat_interval } => write!(
                f,
                "the lease's duration {duration:?} is not above heartbeat_interval \
                 {heartbeat_interval:?}, so it would expire before it is renewed; set it to \
                 several heartbeat intervals"
            ),
            Self::LeaseTooLong { support, election_timeout_min } => write!(
                f,
                "the lease's duration plus the clock drift is {support:?}, not below \
                 election_timeout_min {election_timeout_min:?}, so voters would still be bound \
                 when an election is due; lower it, or raise election_timeout_min"
            ),
            Self::ClockDriftTooLarge { clock_drift_max } => write!(
                f,
                "the lease's clock_drift_max is {clock_drift_max} thousandths, above \
                 {CLOCK_DRIFT_LIMIT}; disable leases if clocks drift this much"
            ),
            Self::LimitZero { setting } => {
                write!(f, "{setting} is zero, so nothing could be replicated; set it to 1 or more")
            }
        }
    }
}

impl core::error::Error for ConfigError {}

impl Config {
    /// Validates the settings.
    ///
    /// # Errors
    ///
    /// Returns the first rule that is violated.
    pub fn check(&self) -> Result<(), ConfigError> {
        if self.heartbeat_interval.is_zero() {
            return Err(ConfigError::HeartbeatZero);
        }
        if self.election_timeout_min <= self.heartbeat_interval {
            return Err(ConfigError::HeartbeatTooLong {
                heartbeat_interval: self.heartbeat_interval,
                election_timeout_min: self.election_timeout_min,
            });
        }

        if self.election_timeout_max < self.election_timeout_min {
            return Err(ConfigError::ElectionTimeoutsSwapped {
                election_timeout_min: self.election_timeout_min,
                election_timeout_max: self.election_timeout_max,
            });
        }
        if ELECTION_TIMEOUT_LIMIT < self.election_timeout_max {
            return Err(ConfigError::ElectionTimeoutTooLong {
                election_timeout_max: self.election_timeout_max,
            });
        }

        self.check_lease()?;

        let zero = [
            ("append_bytes_max", self.append_bytes_max == 0),
            ("append_entries_max", self.append_entries_max == 0),
            ("inflight_appends_max", self.inflight_appends_max == 0),
            ("inflight_bytes_max", self.inflight_bytes_max == 0),
        ]
        .into_iter()
        .find(|&(_, is_zero)| is_zero);
        zero.map_or(Ok(()), |(setting, _)| Err(ConfigError::LimitZero { setting }))
    }

    /// Checks that heartbeats renew a lease before it expires, and that a voter's promise ends
    /// before its election timeout. A promise can then delay only fast elections, which start early
    /// after a restart or a broken connection.
    fn check_lease(&self) -> Result<(), ConfigError> {
        let Some(lease) = &self.lease else { return Ok(()) };
        let LeaseConfig { duration, clock_drift_max } = *lease;

        if CLOCK_DRIFT_LIMIT < clock_drift_max {
            return Err(ConfigError::ClockDriftTooLarge { clock_drift_max });
        }
        if duration <= self.heartbeat_interval {
            let heartbeat_interval = self.heartbeat_interval;
            return Err(ConfigError::LeaseTooShort { duration, heartbeat_interval });
        }

        let support = lease.support();
        let election_timeout_min = self.election_timeout_min;
        if election_timeout_min <= support {
            return Err(ConfigError::LeaseTooLong { support, election_timeout_min });
        }

        Ok(())
    }
}

/// An invalid configuration or restored state that prevents a member from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestoreError {
    /// The configuration is invalid.
    Config(ConfigError),
    /// A run without entries.
    RunEmpty {
        /// The index at which the run starts.
        at: Index,
    },
    /// The term of an entry is zero or below that of the entry before.
    TermsDecrease {
        /// The first entry of the run.
        at: Index,
        /// Its term.
        term: Term,
    },
    /// A term or an index exceeds [`NUMBER_MAX`].
    NumberTooLarge,
    /// The last entry has a higher term than the hard state.
    TermMissing {
        /// The durable term.
        term: Term,
        /// The term of the last entry.
        last: Term,
    },
    /// No membership is in effect at the start of the log.
    MembershipMissing,
    /// The commit index is outside the log.
    CommitMisplaced {
        /// The index.
        at: Index,
    },
    /// A membership is out of order or past the end of the log.
    MembershipMisplaced {
        /// The index of the membership.
        at: Index,
    },
    /// A membership has no voters, or lists a member as both voter and learner.
    MembershipInvalid {
        /// The index of the membership.
        at: Index,
    },
}

impl fmt::Display for RestoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const REMEDY: &str =
            "restore this member's log from a backup, or remove the member and add it again";
        match self {
            Self::Config(error) => error.fmt(f),
            Self::RunEmpty { at } => write!(f, "the log has an empty run at index {at}; {REMEDY}"),
            Self::TermsDecrease { at, term } => {
                write!(f, "the log's term decreases to {term} at index {at}; {REMEDY}")
            }
            Self::NumberTooLarge => {
                write!(f, "the log holds a term or index above {NUMBER_MAX}; {REMEDY}")
            }
            Self::TermMissing { term, last } => write!(
                f,
                "the log ends in term {last}, but the durable term is only {term}: a write was \
                 lost; {REMEDY}"
            ),
            Self::MembershipMissing => write!(
                f,
                "the log has no initial membership; specify the cluster's initial members"
            ),
            Self::CommitMisplaced { at } => write!(
                f,
                "entry {at} is known to be committed, but is not in the log: a write was lost; \
                 {REMEDY}"
            ),
            Self::MembershipMisplaced { at } => {
                write!(
                    f,
                    "the membership at index {at} is out of order or not in the log; {REMEDY}"
                )
            }
            Self::MembershipInvalid { at } => write!(
                f,
                "the membership at index {at} has no voters, or lists a member as both voter and \
                 learner; list each member once, with at least one voter"
            ),
        }
    }
}

impl core::error::Error for RestoreError {}

impl From<ConfigError> for RestoreError {
    fn from(error: ConfigError) -> Self {
        Self::Config(error)
    }
}

/// Validates a restored state and returns its log terms.
pub(crate) fn check_restored(restored: &Restored) -> Result<LogTerms, RestoreError> {
    let log_terms = check_runs(restored.base, &restored.runs)?;
    if restored.commit_index < log_terms.base().index
        || log_terms.last_index() < restored.commit_index
    {
        return Err(RestoreError::CommitMisplaced { at: restored.commit_index });
    }

    let term = restored.hard_state.term;
    if NUMBER_MAX < term.value() {
        return Err(RestoreError::NumberTooLarge);
    }
    if term < log_terms.last().term {
        return Err(RestoreError::TermMissing { term, last: log_terms.last().term });
    }

    check_memberships(restored, &log_terms)?;
    Ok(log_terms)
}

fn check_runs(base: EntryId, runs: &[Run]) -> Result<LogTerms, RestoreError> {
    if NUMBER_MAX < base.index.value() || NUMBER_MAX < base.term.value() {
        return Err(RestoreError::NumberTooLarge);
    }

    let mut log_terms = LogTerms::after(base);
    for run in runs {
        let last = log_terms.last();
        let at = last.index.next();

        if run.count == 0 {
            return Err(RestoreError::RunEmpty { at });
        }
        if run.term < last.term || run.term == Term::ZERO {
            return Err(RestoreError::TermsDecrease { at, term: run.term });
        }

        let end = last.index.value().checked_add(run.count);
        if end.is_none_or(|end| NUMBER_MAX < end) || NUMBER_MAX < run.term.value() {
            return Err(RestoreError::NumberTooLarge);
        }

        log_terms.append(run.term, run.count);
    }

    Ok(log_terms)
}

fn check_memberships(restored: &Restored, log_terms: &LogTerms) -> Result<(), RestoreError> {
    if restored.memberships.first().is_none_or(|(at, _)| log_terms.base().index < *at) {
        return Err(RestoreError::MembershipMissing);
    }

    let mut earlier: Option<Index> = None;
    for (at, membership) in &restored.memberships {
        if earlier.is_some_and(|earlier| *at <= earlier) || log_terms.last_index() < *at {
            return Err(RestoreError::MembershipMisplaced { at: *at });
        }

        // The initial membership is empty if the log starts with a founding entry.
        let is_blank = *at == log_terms.base().index && *membership == Membership::default();
        if !is_blank && !membership.is_valid() {
            return Err(RestoreError::MembershipInvalid { at: *at });
        }

        earlier = Some(*at);
    }

    Ok(())
}
