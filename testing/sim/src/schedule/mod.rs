//! Schedules: the complete input of a run, as data.
//!
//! A run is a function of its schedule and the code under test. A schedule is generated from a seed
//! (see `generate.rs`) or read from a file. Discrete faults are listed individually, so that
//! shrinking can remove them. Message faults are determined by rates and the seed.

pub(crate) mod fault;
mod generate;
pub(crate) mod leases;
mod outages;
mod priorities;
pub(crate) mod profile;
pub(crate) mod random;
#[cfg(feature = "server")]
pub(crate) mod script;
mod upgrades;
mod values;

use serde::{Deserialize, Serialize};

use crate::world::{NORMAL_RATE, SECOND, Time, id, setup};

pub(crate) use fault::{Action, Fault, Kind};
pub(crate) use leases::{Clocks, draw_lease};
pub(crate) use priorities::SUSPENSION_TIMEOUTS_MAX;
pub(crate) use profile::Profile;
pub(crate) use random::{MILLION, Random, mix};

/// The version of the format. Increase it if an old file would produce a different run.
pub const VERSION: u32 = 12;

/// The maximum number of initial members.
pub const MEMBERS_MAX: usize = 7;

/// The maximum number of members added during a run.
const SPARES_MAX: usize = 8;

/// The maximum number of clients.
const CLIENTS_MAX: usize = 64;

/// The complete input of a run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Schedule {
    /// The version of the format.
    pub version: u32,
    /// The name of the profile that generated the schedule. It does not affect the run.
    pub profile: String,
    /// The seed of everything random in the run.
    #[serde(with = "hexadecimal")]
    pub seed: u64,
    /// The cluster and its clients.
    pub settings: Settings,
    /// The rates of message faults.
    pub rates: Rates,
    /// The recording of an earlier run, for comparison.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recording: Option<Recording>,
    /// The faults of members, links and disks, ordered by time.
    #[serde(default)]
    pub faults: Vec<Fault>,
}

/// The cluster and its clients. Times are in microseconds of the simulated world.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The number of initial members, all of which are voters.
    pub members: usize,
    /// The number of members that may be added. Their numbers follow those of the initial members.
    pub spares: usize,
    /// The number of clients.
    pub clients: usize,
    /// The duration of the fault phase, which the healing follows.
    pub duration: Time,
    /// The delay before the clients start.
    pub quiet: Time,
    /// The shortest election timeout; the longest is twice as long.
    pub election_timeout: Time,
    /// The heartbeat interval.
    pub heartbeat: Time,
    /// The minimum latency of a message.
    pub latency: Time,
    /// The mean additional latency.
    pub jitter: Time,
    /// If true, all links have the same latency and every log write lasts equally long. Only the
    /// members' random timeouts then break ties in elections.
    pub even: bool,
    /// If true, each link delivers messages in order.
    pub in_order: bool,
    /// The latency of a durable disk write.
    pub disk: Time,
    /// If true, peers see their connections break when a process dies.
    pub death_is_noticed: bool,
    /// The number of operations per client and second.
    pub operations: u64,
    /// The maximum number of outstanding operations per client.
    pub outstanding: usize,
    /// The time that a client waits for an answer.
    #[serde(rename = "patience")]
    pub request_timeout: Time,
    /// The number of keys.
    pub keys: u16,
    /// The size of a value.
    pub value_bytes: usize,
    /// The maximum number of entries in one append.
    pub append_entries: u64,
    /// The maximum payload size of one append.
    pub append_bytes: u64,
    /// The maximum number of appends in flight to a peer.
    pub inflight: usize,
    /// The size of a segment of the log.
    pub segment_bytes: u64,
    /// The size of a member's entry cache.
    pub cache_bytes: u64,
    /// The maximum number of pending proposals from a member's own clients.
    pub proposals: u64,
    /// The log growth that triggers a snapshot, or 0 to disable snapshots.
    pub snapshot_bytes: u64,
    /// The amount of log that is retained before a snapshot's index.
    pub trailing_bytes: u64,
    /// The maximum number of snapshot bytes in one message.
    pub part_bytes: u64,
    /// The percentage of commands that belong to a session. These are retried until they are
    /// answered.
    pub sessions: u64,
    /// The retry interval for commands of a session.
    pub retry: Time,
    /// The maximum number of sessions that a member keeps.
    pub sessions_max: u64,
    /// The maximum number of cached replies per session.
    pub session_replies: u64,
    /// The maximum total size of cached replies. One session may use half of it.
    pub session_bytes: u64,
    /// The maximum size of one cached reply.
    pub reply_bytes: u64,
    /// The duration of a leader's lease, or 0 to disable leases.
    pub lease: Time,
    /// The bound on clock drift that members assume, in thousandths.
    pub clock_drift: u32,
    /// The leader's clock rate during a `CutLeader` fault with `stopped` set, in thousandths. It is
    /// 0 in runs that do not limit clock drift.
    pub clock_slowest: u64,
    /// The clock rate of the other members during such a fault, in thousandths.
    pub clock_fastest: u64,
    /// If true, members see their connections break when the leader is cut off.
    pub cut_is_noticed: bool,
    /// If true, the clients of the server's workload use watches, leases and locks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub coordination: bool,
    /// If true, the clients of such a run also use every operation on topics.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub jobs: bool,
    /// If true, those clients use every option of etcd's KV API, and also send invalid requests.
    pub all_requests: bool,
    /// If true, those clients also change users, roles and alarms, and act as those users.
    pub users: bool,
    /// The maximum padding of a key in such requests.
    pub key_bytes: usize,
    /// If true, a member has one linearizable read in flight, so no later read hides a lost one.
    pub one_read: bool,
    /// If true, a member puts most commands without a session into its shared sessions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub shared_sessions: bool,
    /// The percentage of snapshot jobs that may outlast an election.
    pub slow_jobs: u64,
    /// The percentage of the steps of checkpoints in which one disk operation may fail.
    pub checkpoint_errors: u64,
    /// The extra duration of a log write on most disks after the healing.
    pub slow_writes: Time,
    /// If true, a small simulation with directories of several histories runs first.
    pub histories: bool,
    /// If true, a small simulation of a continuous backup runs first.
    #[serde(default)]
    pub backups: bool,
    /// If true, a small simulation of members with little memory runs first.
    #[serde(default)]
    pub space: bool,
    /// The time for which each member must run before a leader raises the cluster version.
    /// With 0, only the operator raises it.
    #[serde(default)]
    pub upgrade_delay: Time,
    /// The leader priority of each member. A missing one is 0.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub priorities: Vec<u32>,
    /// The size of the largest value that stays in memory. If it is set, the members also have tiny
    /// value files, and caches that differ. Otherwise they have the limits of a real cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inline_bytes: Option<usize>,
    /// The quota of a run with `coordination`, to which the history gives way. Without it, the seed
    /// decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
    /// The retention of the history in such a run. Without it, the seed decides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention: Option<Time>,
    /// The limits that real clusters seldom reach.
    pub limits: Limits,
}

/// The limits of the replica and the store that real clusters seldom reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    /// The maximum size of the pending proposals from a member's own clients.
    pub proposal_bytes: u64,
    /// The number of proposals at which a batch is closed.
    pub batch_entries: u32,
    /// The size at which a batch is closed.
    pub batch_bytes: u64,
    /// The maximum size of the entries in one apply job.
    pub apply_bytes: u64,
    /// The maximum number of incarnations that a snapshot records.
    pub incarnations: usize,
    /// The maximum number of stored idempotency keys.
    pub idempotency_keys: u64,
    /// The maximum number of operations in a transaction.
    pub txn_ops: usize,
    /// The maximum size of the pairs in the response to a read.
    pub reply_bytes: usize,
}

impl Limits {
    /// The limits of a real cluster.
    pub const STANDARD: Self = Self {
        proposal_bytes: 1 << 24,
        batch_entries: 4096,
        batch_bytes: 512 << 10,
        apply_bytes: 1 << 20,
        incarnations: 1024,
        idempotency_keys: quorate_replica::sessions::Limits::STANDARD.keys_max,
        txn_ops: 128,
        reply_bytes: 64 << 20,
    };
}

/// The probabilities of faults for each message between members, per million.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rates {
    /// The probability of a loss.
    pub loss: u32,
    /// The probability of a duplicate.
    pub duplicate: u32,
    /// The probability that an old message arrives again.
    pub replay: u32,
    /// The probability of corruption in transit.
    pub damage: u32,
    /// The probability of a long delay.
    pub delay: u32,
}

/// The fingerprint of a run, used to verify a replay.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recording {
    /// The checker and the message of the failure. Empty if the run passed.
    pub failure: String,
    /// The number of events.
    pub events: u64,
    /// The number of events between two hashes.
    pub every: u64,
    /// The 64-bit hashes, in hexadecimal.
    pub hashes: Vec<String>,
}

/// The reason why a schedule cannot be run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScheduleError {
    /// The file has an unsupported version.
    #[error(
        "the schedule has version {found}, but this program supports version {VERSION}; generate \
         it again from its seed"
    )]
    Version {
        /// The version of the file.
        found: i64,
    },
    /// The file cannot be parsed.
    #[error("the schedule is damaged: {0}")]
    Damaged(String),
    /// A setting or a fault is invalid.
    #[error("the schedule cannot be run: {0}")]
    Impossible(String),
}

impl Schedule {
    /// Generates the schedule of a seed. `duration` overrides the length of the fault phase, in
    /// microseconds.
    #[must_use]
    pub fn generate(profile: &Profile, seed: u64, duration: Option<u64>) -> Self {
        generate::generate(profile, seed, duration)
    }

    /// Parses and validates a schedule.
    ///
    /// # Errors
    /// Fails if the text has an unsupported version, is malformed, or contains invalid values.
    #[cfg(feature = "server")]
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        // Read the version first, because other versions may have a different structure.
        #[derive(Deserialize)]
        struct Head {
            version: i64,
        }

        let damaged = |error: toml::de::Error| ScheduleError::Damaged(one_line(&error.to_string()));
        let head: Head = toml::from_str(text).map_err(damaged)?;
        if head.version != i64::from(VERSION) {
            return Err(ScheduleError::Version { found: head.version });
        }

        let schedule: Self = toml::from_str(text).map_err(damaged)?;
        schedule.check().map_err(ScheduleError::Impossible)?;
        Ok(schedule)
    }

    /// Returns the schedule in its file format.
    ///
    /// # Panics
    /// Never panics, because a schedule consists of numbers and strings.
    #[cfg(feature = "server")]
    #[must_use]
    pub fn to_text(&self) -> String {
        let mut text = String::from(
            "# A simulator schedule. Run it with: cargo sim replay FILE. Times are in \
             microseconds.\n",
        );
        let body = toml::to_string(self).expect("a schedule consists of numbers and strings");
        text.push_str(&body);
        text
    }

    /// Validates the settings, rates and faults.
    pub(crate) fn check(&self) -> Result<(), String> {
        let Settings { members, clients, keys, .. } = self.settings;
        let in_range = |name: &str, value: u64, first: u64, last: u64| {
            if (first..=last).contains(&value) {
                return Ok(());
            }
            Err(format!("settings.{name} is {value}; it must be from {first} to {last}"))
        };

        let settings = &self.settings;
        const HOUR: Time = 3_600_000_000;
        const WIDE: u64 = 1 << 30;

        in_range("members", wide(members), 1, wide(MEMBERS_MAX))?;
        in_range("spares", wide(settings.spares), 0, wide(SPARES_MAX))?;
        in_range("clients", wide(clients), 0, wide(CLIENTS_MAX))?;
        in_range("keys", u64::from(keys), 2, 1 << 15)?;
        in_range("duration", settings.duration, 1, 100 * HOUR)?;
        in_range("quiet", settings.quiet, 0, 100 * HOUR)?;
        in_range("election_timeout", settings.election_timeout, 1000, HOUR / 2)?;
        in_range("heartbeat", settings.heartbeat, 1, settings.election_timeout - 1)?;
        in_range("latency", settings.latency, 1, HOUR)?;
        in_range("jitter", settings.jitter, 0, HOUR)?;
        in_range("disk", settings.disk, 1, HOUR)?;
        in_range("operations", settings.operations, 1, 1_000_000)?;
        in_range("outstanding", wide(settings.outstanding), 1, 1 << 16)?;
        in_range("patience", settings.request_timeout, 1000, HOUR)?;
        in_range("value_bytes", wide(settings.value_bytes), 8, 1 << 20)?;
        in_range("append_entries", settings.append_entries, 1, WIDE)?;
        in_range("append_bytes", settings.append_bytes, 1, WIDE)?;
        in_range("inflight", wide(settings.inflight), 1, 1 << 16)?;
        in_range("segment_bytes", settings.segment_bytes, 1024, WIDE)?;
        in_range("cache_bytes", settings.cache_bytes, 0, WIDE)?;
        in_range("proposals", settings.proposals, 1, WIDE)?;
        in_range("snapshot_bytes", settings.snapshot_bytes, 0, WIDE)?;
        in_range("trailing_bytes", settings.trailing_bytes, 0, WIDE)?;
        in_range("part_bytes", settings.part_bytes, 1, WIDE)?;
        in_range("sessions", settings.sessions, 0, 100)?;
        in_range("retry", settings.retry, 1000, HOUR)?;
        in_range("sessions_max", settings.sessions_max, 1, WIDE)?;
        in_range("session_replies", settings.session_replies, 1, WIDE)?;
        in_range("session_bytes", settings.session_bytes, 1000, WIDE)?;
        in_range("reply_bytes", settings.reply_bytes, 0, WIDE)?;
        in_range("clock_slowest", settings.clock_slowest, 0, NORMAL_RATE)?;
        in_range("clock_fastest", settings.clock_fastest, NORMAL_RATE, 10 * NORMAL_RATE)?;
        in_range("key_bytes", wide(settings.key_bytes), 0, 1 << 16)?;
        in_range("slow_jobs", settings.slow_jobs, 0, 100)?;
        in_range("checkpoint_errors", settings.checkpoint_errors, 0, 100)?;
        in_range("slow_writes", settings.slow_writes, 0, HOUR)?;
        in_range("upgrade_delay", settings.upgrade_delay, 0, 30 * SECOND)?;
        if let Some(quota) = settings.quota {
            in_range("quota", quota, 1, WIDE)?;
        }
        if let Some(retention) = settings.retention {
            in_range("retention", retention, 1000, HOUR)?;
        }

        let limits = &settings.limits;
        in_range("limits.proposal_bytes", limits.proposal_bytes, 1, WIDE)?;
        in_range("limits.batch_entries", u64::from(limits.batch_entries), 1, WIDE)?;
        in_range("limits.apply_bytes", limits.apply_bytes, 1, WIDE)?;
        in_range("limits.idempotency_keys", limits.idempotency_keys, 1, WIDE)?;
        in_range("limits.txn_ops", wide(limits.txn_ops), 1, 1 << 16)?;

        settings.check_lease()?;

        let Rates { loss, duplicate, replay, damage, delay } = self.rates;
        for rate in [loss, duplicate, replay, damage, delay] {
            if rate > MILLION {
                return Err(format!("a rate is {rate}; the maximum is {MILLION}"));
            }
        }

        let all = settings.all();
        self.faults.iter().try_for_each(|fault| fault.check(all))
    }
}

impl Settings {
    /// Returns the number of initial and spare members.
    pub(crate) const fn all(&self) -> usize {
        self.members + self.spares
    }

    /// Checks that members would accept the lease settings.
    fn check_lease(&self) -> Result<(), String> {
        if self.lease == 0 {
            return Ok(());
        }

        let raft = setup(self, 0, id(0), 0).raft;
        raft.check().map_err(|error| format!("settings.lease: {error}"))
    }
}

pub(crate) fn wide(number: usize) -> u64 {
    u64::try_from(number).unwrap_or(u64::MAX)
}

/// Joins the lines of a message.
fn one_line(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Serializes a `u64` as a string, because TOML integers are signed.
mod hexadecimal {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(number: &u64, out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&format!("{number:#x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
        let text = String::deserialize(input)?;
        let digits = text.strip_prefix("0x").ok_or_else(|| D::Error::custom("0x is missing"))?;
        u64::from_str_radix(digits, 16).map_err(D::Error::custom)
    }
}
