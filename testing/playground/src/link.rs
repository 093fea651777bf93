//! A link: the complete input of a run, and a time in it.
//!
//! ```text
//! seed=1&members=3&break=ack-before-sync&do=500000.ask.1.put.x.1~530000.power.2&at=600000
//! seed=17&profile=standard&at=violation
//! ```
//!
//! Times are in microseconds. `at` is last, so a truncated link is detected. The fields `end` and
//! `kept` have no effect on the run, and only the page reads them (`page/link.js`).

use std::collections::BTreeMap;
use std::str::FromStr;

use quorate_sim::manual::{MEMBERS_MAX, NEVER, NORMAL_RATE, SECOND, Time, VERSION};
use quorate_sim::{Limits, Profile, Rates, Schedule, Settings};

use crate::TIME_MAX;
use crate::action::{Action, SLOTS, number};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) setup: Setup,
    pub(super) actions: Vec<TimedAction>,
    pub(super) at: Position,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct TimedAction {
    pub(super) at: Time,
    pub(super) action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Position {
    Time(Time),
    /// Shortly before the violation, or at the start of a run without one.
    Violation,
}

/// The initial state of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Setup {
    pub(super) seed: u64,
    pub(super) cluster: Cluster,
    /// The name of the planted bug.
    pub(super) bug: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cluster {
    /// A cluster that the visitor controls.
    Interactive { members: usize },
    /// The run of `cargo sim run` with this profile and duration.
    Generated { profile: Profile, seconds: Option<u64> },
}

impl Setup {
    pub(super) const fn is_interactive(&self) -> bool {
        matches!(self.cluster, Cluster::Interactive { .. })
    }

    pub(super) fn schedule(&self) -> Schedule {
        match &self.cluster {
            Cluster::Generated { profile, seconds } => {
                Schedule::generate(profile, self.seed, seconds.map(|seconds| seconds * SECOND))
            }
            Cluster::Interactive { members } => Schedule {
                version: VERSION,
                profile: "playground".to_owned(),
                seed: self.seed,
                settings: settings(*members),
                rates: Rates::default(),
                recording: None,
                faults: Vec::new(),
            },
        }
    }
}

/// Returns settings under which each step is visible. A message has one entry, and nothing happens
/// by chance except the durations.
fn settings(members: usize) -> Settings {
    Settings {
        members,
        spares: SLOTS - members,
        clients: 1,
        duration: 4 * NEVER,
        quiet: 4 * NEVER,
        election_timeout: 300_000,
        heartbeat: 100_000,
        latency: 15_000,
        jitter: 0,
        even: false,
        in_order: true,
        disk: 16_000,
        death_is_noticed: false,
        operations: 1,
        outstanding: 1 << 16,
        request_timeout: SECOND,
        keys: 2,
        value_bytes: 8,
        append_entries: 1,
        append_bytes: 1 << 16,
        inflight: 1,
        // A log deletes only whole segments.
        segment_bytes: 1024,
        cache_bytes: 1 << 20,
        proposals: 256,
        snapshot_bytes: 0,
        trailing_bytes: 0,
        part_bytes: 512,
        sessions: 100,
        retry: SECOND,
        sessions_max: 1 << 20,
        session_replies: 1 << 16,
        session_bytes: 1 << 26,
        reply_bytes: 1 << 16,
        lease: 0,
        clock_drift: 0,
        clock_slowest: 0,
        clock_fastest: NORMAL_RATE,
        cut_is_noticed: false,
        coordination: false,
        jobs: false,
        all_requests: false,
        users: false,
        key_bytes: 0,
        one_read: false,
        shared_sessions: false,
        slow_jobs: 0,
        checkpoint_errors: 0,
        slow_writes: 0,
        histories: false,
        backups: false,
        space: false,
        upgrade_delay: 0,
        priorities: Vec::new(),
        inline_bytes: None,
        quota: None,
        retention: None,
        limits: Limits::STANDARD,
    }
}

impl FromStr for Link {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut fields = BTreeMap::new();
        for field in text.split('&') {
            let (name, value) = field.split_once('=').unwrap_or((field, ""));
            if fields.insert(name, value).is_some() {
                return Err(format!("“{name:.40}” appears twice"));
            }
        }

        let mut take = |name| fields.remove(name).ok_or_else(|| format!("“{name}” is missing"));
        let seed = number("seed", take("seed")?, 0, u64::MAX)?;
        let at = match take("at")? {
            "violation" => Position::Violation,
            time => Position::Time(number("at", time, 0, TIME_MAX)?),
        };

        let mut actions = Vec::new();
        let cluster = if let Ok(profile) = take("profile") {
            let seconds = take("seconds").ok().map(|text| number("seconds", text, 1, 3000));
            let profile = profile.parse::<Profile>().map_err(|error| error.to_string())?;
            Cluster::Generated { profile, seconds: seconds.transpose()? }
        } else {
            actions = parse_actions(take("do").unwrap_or_default())?;
            Cluster::Interactive { members: number("members", take("members")?, 1, MEMBERS_MAX)? }
        };
        let bug = take("break").ok().map(str::to_owned);

        fields.remove("kept");
        if let Some(end) = fields.remove("end") {
            number("end", end, 0, TIME_MAX)?;
        }

        if let Some(name) = fields.keys().next() {
            return Err(format!("“{name:.40}” is unknown here"));
        }
        Ok(Self { setup: Setup { seed, cluster, bug }, actions, at })
    }
}

/// Parses the field `do`, whose times must not decrease.
fn parse_actions(text: &str) -> Result<Vec<TimedAction>, String> {
    let mut actions = Vec::new();
    let mut previous = 0;
    for item in text.split_terminator('~') {
        let (time, action) = item.split_once('.').unwrap_or((item, ""));
        let at = number("a time", time, previous, TIME_MAX)?;
        actions.push(TimedAction { at, action: action.parse()? });
        previous = at;
    }
    Ok(actions)
}
