//! The times in which a cluster had no leader, as far as the records of its voters prove them.
//!
//! An *absence* is a time in which one voter followed no leader, because it did not run or heard
//! none. It proves nothing about the cluster, whose other voters may have served. An *outage* is a
//! time in which a majority was absent, because no leader can serve without one of those voters.
//!
//! **Invariant:** a missing record shortens or hides an outage, and never lengthens or invents one.

use super::{EventKind, Observation};

/// The time for which a killed member may have run after its last sign of life. A member that
/// continues after a pause also needs up to this time to read the heartbeats that have waited.
const UNCERTAINTY_MS: u64 = 1000;

/// The absences of the voters whose records are available.
#[derive(Debug, Default)]
pub(crate) struct Absences {
    /// The absences of each voter, oldest first.
    by_voter: Vec<Vec<Absence>>,
    /// The present number of voters, including those without a record.
    voters: usize,
}

/// The beginning of an absence or of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Beginning {
    pub(crate) at_ms: u64,
    /// True if the period may have begun earlier, so that its length is only a minimum.
    pub(crate) may_be_earlier: bool,
}

#[derive(Clone, Copy, Debug)]
struct Absence {
    beginning: Beginning,
    /// The time at which the voter found a leader, or `u64::MAX` if it still has none.
    end_ms: u64,
    /// The number of voters at that time, if the record has it.
    voters: Option<usize>,
}

impl Beginning {
    const fn exactly(at_ms: u64) -> Self {
        Self { at_ms, may_be_earlier: false }
    }

    const fn at_the_latest(at_ms: u64) -> Self {
        Self { at_ms, may_be_earlier: true }
    }
}

impl Absences {
    /// Creates an empty list for a cluster with this number of voters.
    pub(crate) const fn new(voters: usize) -> Self {
        Self { by_voter: Vec::new(), voters }
    }

    /// Adds the record of the voter `name`, which is in the order of its recording.
    pub(crate) fn add(&mut self, name: &str, record: &[Observation]) {
        let mut absences = absences_in(name, record);
        for pause in record.iter().filter(|event| event.kind == EventKind::Paused) {
            include_pause(&mut absences, pause);
        }
        self.by_voter.push(absences);
    }

    /// Returns the beginning of the outage that has lasted until `at_ms`, if one is proven.
    pub(crate) fn outage_until(&self, at_ms: u64) -> Option<Beginning> {
        let mut absent: Vec<&Absence> = Vec::new();
        for absences in &self.by_voter {
            let next = absences.get(absences.partition_point(|absence| absence.end_ms < at_ms));
            absent.extend(next.filter(|absence| absence.beginning.at_ms <= at_ms));
        }

        // The majority of a cluster that has shrunk may have been a minority at that time.
        let voters = absent.iter().filter_map(|absence| absence.voters).max();
        let majority = voters.unwrap_or(self.voters) / 2 + 1;

        // The outage begins with the absence that completes a majority.
        absent.sort_by_key(|absence| absence.beginning);
        absent.get(majority - 1).map(|absence| absence.beginning)
    }
}

/// Returns the absences in the record of the voter `name`.
fn absences_in(name: &str, record: &[Observation]) -> Vec<Absence> {
    let mut absences = Vec::new();
    let mut has_had_leader = false;
    let mut has_restarted = false;
    let mut noted_ms = None;

    for event in record {
        let is_own = event.member.as_deref() == Some(name);
        has_restarted |= event.kind == EventKind::Started;

        if event.kind != EventKind::Leader {
            // A full record discards its oldest elections, which had ended the earlier absences.
            if has_had_leader {
                noted_ms = noted_ms.or(absent_since_ms(event, is_own));
            }
            continue;
        }

        // A process measures the time without a leader only from its own start.
        let measured_ms = event.period_start_ms();
        let beginning = match measured_ms {
            Some(at_ms) if !has_restarted => Some(Beginning::exactly(at_ms)),
            Some(_) | None => noted_ms.or(measured_ms).map(Beginning::at_the_latest),
        };
        if let Some(beginning) = beginning {
            absences.push(Absence { beginning, end_ms: event.at_ms, voters: event.voters });
        }

        has_had_leader = true;
        has_restarted = false;
        noted_ms = None;
    }

    if let Some(beginning) = noted_ms.map(Beginning::at_the_latest) {
        absences.push(Absence { beginning, end_ms: u64::MAX, voters: None });
    }
    absences
}

/// Returns the time since which an event shows that its observer has been absent. `is_own` is true
/// if the event concerns that observer.
fn absent_since_ms(event: &Observation, is_own: bool) -> Option<u64> {
    match event.kind {
        // Release 0.5 records no duration here, and no return to the same leader either.
        EventKind::NoLeader => event.period_start_ms(),
        EventKind::Stopped => is_own.then_some(event.at_ms),
        EventKind::Started => {
            let last_sign_ms = event.period_start_ms()?;
            Some(last_sign_ms.saturating_add(UNCERTAINTY_MS).min(event.at_ms))
        }
        EventKind::Leader
        | EventKind::Unreachable
        | EventKind::Reachable
        | EventKind::Paused
        | EventKind::Problem
        | EventKind::Recovered
        | EventKind::Member
        | EventKind::Version
        | EventKind::User
        | EventKind::Other => None,
    }
}

/// Extends an absence that seems to begin when a pause ends. The voter has only then read the
/// heartbeats of a leader that may have been gone for long.
fn include_pause(absences: &mut [Absence], pause: &Observation) {
    let end_ms = pause.at_ms.saturating_add(pause.duration_ms.unwrap_or(0));
    let period_ms = pause.at_ms..end_ms.saturating_add(UNCERTAINTY_MS);

    let is_affected = |absence: &&mut Absence| period_ms.contains(&absence.beginning.at_ms);
    if let Some(absence) = absences.iter_mut().find(is_affected) {
        absence.beginning = Beginning::at_the_latest(pause.at_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::EventKind::{Leader, NoLeader, Paused, Started, Stopped};

    /// An event's second, its kind, and its duration in seconds.
    type Entry = (u64, EventKind, Option<u64>);

    const FIRST_LEADER: Entry = (1, Leader, None);

    fn observation(&(second, kind, seconds): &Entry) -> Observation {
        let duration_ms = seconds.map(|seconds| seconds * 1000);
        Observation { at_ms: second * 1000, duration_ms, ..Observation::new(kind, Some("n"), "") }
    }

    /// Returns the beginning of the outage until second 100, from some records of three voters.
    fn outage(records: &[&[Entry]]) -> Option<Beginning> {
        let mut absences = Absences::new(3);
        for record in records {
            absences.add("n", &Vec::from_iter(record.iter().map(observation)));
        }
        absences.outage_until(100_000)
    }

    #[test]
    fn an_outage_begins_when_a_majority_has_lost_its_leader() {
        let isolated = &[FIRST_LEADER, (100, Leader, Some(22))];
        let connected = &[FIRST_LEADER, (100, Leader, Some(2))];
        let deposed = &[FIRST_LEADER, (130, Leader, Some(31))];

        assert_eq!(outage(&[isolated, connected]), Some(Beginning::exactly(98_000)));
        assert_eq!(outage(&[isolated, connected, deposed]), Some(Beginning::exactly(98_000)));
        assert_eq!(outage(&[isolated]), None);
        assert_eq!(outage(&[isolated, &[FIRST_LEADER, (120, Leader, Some(2))]]), None);
    }

    #[test]
    fn an_absence_continues_across_restarts_and_is_then_a_minimum() {
        let killed = &[FIRST_LEADER, (99, Started, Some(55)), (100, Leader, None)];
        let stopped_later = &[
            FIRST_LEADER,
            (50, NoLeader, Some(3)),
            (85, Stopped, None),
            (90, Started, Some(5)),
            (100, Leader, Some(10)),
        ];

        assert_eq!(outage(&[killed, killed]), Some(Beginning::at_the_latest(45_000)));
        assert_eq!(outage(&[killed, stopped_later]), Some(Beginning::at_the_latest(47_000)));
    }

    #[test]
    fn an_outage_that_has_not_ended_needs_a_majority_too() {
        let waiting = &[FIRST_LEADER, (50, NoLeader, Some(3))];

        assert_eq!(outage(&[waiting, waiting]), Some(Beginning::at_the_latest(47_000)));
        assert_eq!(outage(&[waiting, &[FIRST_LEADER]]), None);
    }

    #[test]
    fn an_absence_whose_end_may_be_missing_proves_nothing() {
        let of_older_release = &[FIRST_LEADER, (50, NoLeader, None)];
        assert_eq!(outage(&[of_older_release, of_older_release]), None);

        let full = &[(5, Stopped, None), (6, Started, Some(1)), (100, Leader, Some(2))];
        assert_eq!(outage(&[full, full]), Some(Beginning::at_the_latest(98_000)));
    }

    #[test]
    fn the_heartbeats_that_waited_during_a_pause_do_not_shorten_an_outage() {
        let frozen = &[FIRST_LEADER, (60, Paused, Some(38)), (100, Leader, Some(2))];
        assert_eq!(outage(&[frozen, frozen]), Some(Beginning::at_the_latest(60_000)));
    }

    #[test]
    fn a_majority_is_that_of_the_voters_at_the_time() {
        let is_outage = |voters_then, voters_now| {
            let election = observation(&(100, Leader, Some(20)));
            let mut absences = Absences::new(voters_now);
            absences.add("n", &[Observation { voters: Some(voters_then), ..election }]);
            absences.outage_until(100_000).is_some()
        };

        assert!(is_outage(1, 3));
        assert!(!is_outage(3, 1));
    }
}
