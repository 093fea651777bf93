//! A member's record of recent events (docs/operating/monitoring.md).
//!
//! The record is not replicated, because it must describe the times in which nothing commits.
//!
//! **Invariants**
//! - The record has at most [`EVENTS_MAX`] events. A flood of one kind displaces only that kind.
//! - The file is a diagnostic. A member starts and serves even if it is damaged or unwritable.
//! - The file's modification time is the last second in which the member ran, even after a kill.

pub(crate) mod absences;
pub(crate) mod merge;

use std::collections::{BTreeMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::common::duration::millis;

/// The event of the first root password. Several members may record it, but it happens only once.
pub(crate) const ROOT_CREATED: &str = "The cluster created user root and enabled users.";

/// The number of events that a member keeps.
const EVENTS_MAX: usize = 1000;

/// The name of the file among the member's files.
const FILE: &str = "events.json";

/// An event, as one member has observed it.
#[derive(Clone, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Observation {
    /// The time in milliseconds since 1970. It is the cluster's time, if the member knew that.
    pub(crate) at_ms: u64,
    pub(crate) kind: EventKind,
    /// The name of the member that the event concerns.
    pub(crate) member: Option<String>,
    /// The details. They are equal on all members that observe the event.
    pub(crate) subject: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) circumstance: Option<Circumstance>,
    /// The length of the period that the event ends.
    pub(crate) duration_ms: Option<u64>,
    /// For a leader, the number of voters at that time. Release 0.5 omits and ignores it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) voters: Option<usize>,
    /// True while `at_ms` is the time of this host's clock.
    #[serde(skip)]
    pub(crate) has_local_time: bool,
}

/// A detail of an event that changes its interpretation.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Circumstance {
    /// A stop was not requested, or a start follows no recorded stop.
    Unplanned,
    /// A member has started without data.
    EmptyDirectory,
    /// A change of the membership has removed the member.
    Removal,
    /// The subject is the name that an operator has given to the added member with this id.
    Naming,
    /// A circumstance of a later release.
    #[serde(other)]
    Other,
}

/// The kind of an event.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A member has won an election.
    Leader,
    /// The observers have had no leader for longer than an ordinary election.
    NoLeader,
    /// A member has stopped responding to the observers.
    Unreachable,
    /// That member responds again.
    Reachable,
    /// A member has started.
    Started,
    /// A member has stopped, and has had the time to record that.
    Stopped,
    /// A member's process did not run for a while.
    Paused,
    /// A finding has appeared, such as an alarm or a full disk.
    Problem,
    /// That finding has ended.
    Recovered,
    /// The membership has changed.
    Member,
    /// The cluster version has risen.
    Version,
    /// Users or roles have changed. Only administrators see these events.
    User,
    /// A kind of a later release.
    #[serde(other)]
    Other,
}

impl EventKind {
    /// Returns whether every user may see such events. An unknown kind may be private.
    pub(crate) const fn is_public(self) -> bool {
        !matches!(self, Self::User | Self::Other)
    }
}

impl Observation {
    /// Creates an event without a time. [`crate::member::LocalMember::record`] adds that.
    pub(crate) fn new(kind: EventKind, member: Option<&str>, subject: impl Into<String>) -> Self {
        Self {
            at_ms: 0,
            kind,
            member: member.map(str::to_owned),
            subject: subject.into(),
            circumstance: None,
            duration_ms: None,
            voters: None,
            has_local_time: false,
        }
    }

    /// Returns whether the event reports a fault.
    pub(crate) fn is_problem(&self) -> bool {
        match self.kind {
            EventKind::NoLeader
            | EventKind::Unreachable
            | EventKind::Paused
            | EventKind::Problem => true,
            EventKind::Started | EventKind::Stopped => {
                self.circumstance == Some(Circumstance::Unplanned)
            }
            EventKind::Leader
            | EventKind::Reachable
            | EventKind::Recovered
            | EventKind::Member
            | EventKind::Version
            | EventKind::User
            | EventKind::Other => false,
        }
    }

    /// Returns the beginning of the period that the event ends.
    fn period_start_ms(&self) -> Option<u64> {
        Some(self.at_ms.saturating_sub(self.duration_ms?))
    }

    pub(crate) fn with(self, circumstance: Circumstance) -> Self {
        Self { circumstance: Some(circumstance), ..self }
    }

    /// Makes this event the end of a period.
    pub(crate) fn after(self, duration: Duration) -> Self {
        Self { duration_ms: Some(millis(duration)), ..self }
    }
}

/// The events of this run and of earlier ones.
#[derive(Debug)]
pub(crate) struct EventLog {
    state: Mutex<State>,
    /// The file. The lock is held while it is written.
    path: Mutex<PathBuf>,
    /// The time from the end of the previous run until this one, if it is known.
    pub(crate) downtime: Option<Duration>,
}

#[derive(Debug)]
struct State {
    /// The events in the order of their recording.
    events: VecDeque<Observation>,
    is_saved: bool,
    /// True if any event has [`Observation::has_local_time`].
    has_local_times: bool,
}

impl EventLog {
    /// Reads the events of the earlier runs. `directory` has the member's files.
    pub(crate) fn load(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let events = read(&path).unwrap_or_else(|error| {
            let path = path.display();
            tracing::warn!(%error, "the events in {path} are lost; a new record begins");
            VecDeque::new()
        });

        let ran_until = fs::metadata(&path).and_then(|file| file.modified());
        let downtime = ran_until.ok().and_then(|time| time.elapsed().ok());

        let state = State { events, is_saved: true, has_local_times: false };
        Self { state: Mutex::new(state), path: Mutex::new(path), downtime }
    }

    pub(crate) fn push(&self, event: Observation) {
        let mut state = self.state.lock();
        state.is_saved = false;
        state.has_local_times |= event.has_local_time;
        state.events.push_back(event);

        while state.events.len() > EVENTS_MAX {
            remove_oldest_of_largest_kind(&mut state.events);
        }
    }

    /// Returns all events in the order of their recording.
    pub(crate) fn all(&self) -> Vec<Observation> {
        self.state.lock().events.iter().cloned().collect()
    }

    /// Returns the time of the member's last start without data, if the record still has it.
    pub(crate) fn last_empty_start_ms(&self) -> Option<u64> {
        let is_empty_start =
            |event: &&Observation| event.circumstance == Some(Circumstance::EmptyDirectory);
        self.state.lock().events.iter().rfind(is_empty_start).map(|event| event.at_ms)
    }

    /// Moves the events with this host's time to the cluster's time, which is `offset_ms` later.
    pub(crate) fn correct_times(&self, offset_ms: i64) {
        let mut state = self.state.lock();
        if !std::mem::take(&mut state.has_local_times) {
            return;
        }

        state.is_saved = false;
        for event in state.events.iter_mut().filter(|event| event.has_local_time) {
            event.at_ms = event.at_ms.saturating_add_signed(offset_ms);
            event.has_local_time = false;
        }
    }

    /// Returns whether the file has all events.
    pub(crate) fn is_saved(&self) -> bool {
        self.state.lock().is_saved
    }

    /// Notes that the member still runs. This may block on the disk, but needs no sync.
    pub(crate) fn touch(&self) -> io::Result<()> {
        let path = self.path.lock().clone();
        File::open(path)?.set_modified(SystemTime::now())
    }

    /// Replaces the file. This blocks on the disk, but never delays a new event.
    pub(crate) fn save(&self) -> io::Result<()> {
        let path = self.path.lock();

        // An event that arrives from here on needs another call.
        self.state.lock().is_saved = true;
        let result = write(&path, &self.all());

        if result.is_err() {
            self.state.lock().is_saved = false;
        }
        result
    }
}

/// Returns the time before which a member may have discarded events, if its record is full.
pub(crate) fn discarded_before_ms(record: &[Observation]) -> Option<u64> {
    if record.len() < EVENTS_MAX {
        return None;
    }

    // Only the largest kind loses an event, so each kind that has lost one is about that large.
    let counts = count_kinds(record);
    let count_max = counts.values().copied().max()?;
    let shortened = counts.into_iter().filter(|(_, count)| count + 1 >= count_max);

    let oldest = shortened.filter_map(|(kind, _)| record.iter().find(|event| event.kind == kind));
    oldest.map(|event| event.at_ms).max()
}

fn count_kinds<'a>(
    events: impl IntoIterator<Item = &'a Observation>,
) -> BTreeMap<EventKind, usize> {
    let mut counts = BTreeMap::new();
    for event in events {
        *counts.entry(event.kind).or_default() += 1;
    }
    counts
}

fn remove_oldest_of_largest_kind(events: &mut VecDeque<Observation>) {
    let counts = count_kinds(&*events);
    let largest = counts.into_iter().max_by_key(|(_, count)| *count).map(|(kind, _)| kind);
    if let Some(oldest) = events.iter().position(|event| Some(event.kind) == largest) {
        events.remove(oldest);
    }
}

fn read(path: &Path) -> io::Result<VecDeque<Observation>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(VecDeque::new()),
        Err(error) => Err(error),
    }
}

fn write(path: &Path, events: &[Observation]) -> io::Result<()> {
    let temporary = path.with_extension("new");

    let written = (|| {
        // Like all files of a member, it is private to its user.
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&temporary)?;
        file.write_all(&serde_json::to_vec(events)?)?;

        // Without the sync, a loss of power could replace all earlier events by an empty file.
        file.sync_data()?;
        fs::rename(&temporary, path)
    })();

    if written.is_err() {
        // The partial file must not keep the last space of a full disk.
        fs::remove_file(&temporary).ok();
    }
    written
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: EventKind, at_ms: u64) -> Observation {
        Observation { at_ms, ..Observation::new(kind, Some("n1"), "subject") }
    }

    #[test]
    fn a_flood_of_one_kind_displaces_only_its_own_oldest_events() {
        let directory = tempfile::tempdir().unwrap();
        let log = EventLog::load(directory.path());

        log.push(event(EventKind::Leader, 0));
        for at_ms in 1..=1001 {
            log.push(event(EventKind::User, at_ms));
        }

        let events = log.all();
        assert_eq!(events.len(), EVENTS_MAX);
        assert_eq!(events[..2], [event(EventKind::Leader, 0), event(EventKind::User, 3)]);

        assert_eq!(discarded_before_ms(&events), Some(3));
        assert_eq!(discarded_before_ms(&events[1..]), None);
    }

    #[test]
    fn the_events_survive_a_restart_and_a_damaged_file_begins_a_new_record() {
        let directory = tempfile::tempdir().unwrap();
        let log = EventLog::load(directory.path());
        log.push(event(EventKind::Started, 7));
        log.save().unwrap();

        assert!(log.is_saved());
        assert_eq!(EventLog::load(directory.path()).all(), log.all());

        fs::write(directory.path().join(FILE), "[{").unwrap();
        assert_eq!(EventLog::load(directory.path()).all(), []);
    }

    #[test]
    fn a_failed_save_is_repeated() {
        let directory = tempfile::tempdir().unwrap();
        let log = EventLog::load(&directory.path().join("missing"));
        log.push(event(EventKind::Started, 7));

        log.save().unwrap_err();
        assert!(!log.is_saved());
    }

    #[test]
    fn only_local_times_are_corrected_and_only_once() {
        let directory = tempfile::tempdir().unwrap();
        let log = EventLog::load(directory.path());
        log.push(event(EventKind::Stopped, 100));
        log.push(Observation { has_local_time: true, ..event(EventKind::Started, 9000) });

        log.correct_times(-8800);
        log.correct_times(-8800);
        assert_eq!(log.all(), [event(EventKind::Stopped, 100), event(EventKind::Started, 200)]);
    }
}
