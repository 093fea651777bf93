//! The events of a cluster, which are merged from the records of its members.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::absences::Absences;
use super::{Circumstance, EventKind, Observation, ROOT_CREATED};

/// The time within which equal observations of different members are one event. Members notice a
/// silent peer at different times, because only the leader expects regular messages.
const MERGE_WINDOW_MS: u64 = 10_000;

/// The largest difference between the times that two members give to the end of a third one.
const STOP_WINDOW_MS: u64 = 2000;

/// The time without a leader from which an election is a fault.
const STALL_MIN_MS: u64 = 1000;

/// The body of `GET /events`.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Events {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// The names of the members whose records were unavailable.
    pub missing: Vec<String>,
    /// The number of older events that the request's limit has left out.
    #[serde(default)]
    pub omitted: usize,
    /// The time before which events may be missing, because a member's record is full.
    pub discarded_before_ms: Option<u64>,
}

/// An event in the cluster.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct Event {
    /// The time of its first observation, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its kind.
    pub kind: EventKind,
    /// True if it reports a fault.
    pub is_problem: bool,
    /// The name of the member that it concerns.
    pub member: Option<String>,
    /// Its description, as a sentence.
    pub text: String,
    /// The length of the period that it ends. A pause begins its period instead.
    pub duration_ms: Option<u64>,
    /// True if the period may have been longer than `duration_ms`.
    #[serde(default)]
    pub is_minimum: bool,
    /// The names of the members that have recorded it.
    pub observers: Vec<String>,
}

/// The equal observations of several members.
struct Group<'a> {
    first: &'a Observation,
    /// The observers, each with the duration that it has measured.
    observers: Vec<(&'a str, Option<u64>)>,
}

/// The length of an event's period.
#[derive(Clone, Copy)]
struct Length {
    millis: u64,
    is_minimum: bool,
}

/// Combines the observations, each with its observer, into events in the order of their times.
pub(crate) fn merge(
    mut observations: Vec<(&str, &Observation)>,
    absences: &Absences,
) -> Vec<Event> {
    observations.sort_by_key(|(_, observation)| observation.at_ms);

    let is_naming = |(_, observation): &mut (&str, &Observation)| {
        observation.circumstance == Some(Circumstance::Naming)
    };
    let namings: Vec<_> =
        observations.extract_if(.., is_naming).map(|(_, naming)| naming).collect();

    let mut groups: Vec<Group<'_>> = Vec::new();
    let mut elections = BTreeSet::new();
    for (observer, observation) in observations {
        let is_recent =
            |group: &&mut Group<'_>| observation.at_ms - group.first.at_ms <= MERGE_WINDOW_MS;
        let mut recent = groups.iter_mut().rev().take_while(is_recent);

        let measurement = (observer, observation.duration_ms);
        if let Some(group) = recent.find(|group| group.accepts(observer, observation)) {
            group.observers.push(measurement);
            continue;
        }

        // A member that returns learns of an election long after it.
        let is_known_election =
            observation.kind == EventKind::Leader && !elections.insert(&observation.subject);
        if !is_known_election {
            groups.push(Group { first: observation, observers: vec![measurement] });
        }
    }

    let firsts: Vec<_> = groups.iter().map(|group| group.first).collect();
    let mut events = Vec::new();
    for (position, group) in groups.into_iter().enumerate() {
        let (earlier, later) = firsts.split_at(position);
        if is_planned_outage(group.first, earlier, later) {
            continue;
        }

        let has_lost_disk = has_lost_disk(group.first, earlier);
        let length = group.length(earlier, absences);
        let mut event = group.into_event(length);
        if has_lost_disk {
            event.is_problem = true;
            event.text +=
                " It was a member before, so it has lost its data and its earlier events.";
        }
        insert_name(&mut event, &namings);
        events.push(event);
    }
    events
}

/// Replaces the id of a member that has not started by the name with which it was added.
fn insert_name(event: &mut Event, namings: &[&Observation]) {
    let Some(naming) = namings.iter().find(|naming| naming.member == event.member) else { return };

    if let Some(id) = event.member.replace(naming.subject.clone()) {
        event.text = event.text.replace(&id, &naming.subject);
    }
}

/// Returns whether an event only shows that a member is silent after a requested stop.
fn is_planned_outage(
    event: &Observation,
    earlier: &[&Observation],
    later: &[&Observation],
) -> bool {
    if event.kind != EventKind::Unreachable {
        return false;
    }

    let is_same_member = |other: &&&Observation| other.member == event.member;
    let is_planned_stop =
        |other: &&Observation| other.kind == EventKind::Stopped && !other.is_problem();

    let is_change = |other: &&&Observation| {
        matches!(other.kind, EventKind::Started | EventKind::Stopped | EventKind::Reachable)
    };
    let last_change = earlier.iter().filter(is_same_member).rfind(is_change);

    // The two times come from different members, so the stop may seem to be the later one.
    let near = later.iter().take_while(|other| other.at_ms - event.at_ms <= STOP_WINDOW_MS);
    last_change.is_some_and(is_planned_stop) || near.filter(is_same_member).any(is_planned_stop)
}

/// Returns whether the fault that `end` ends was recorded before its last `duration_ms`. Its
/// observer has then restarted, or noticed it late. `kind` is that of the fault's beginning.
fn has_begun_earlier(
    end: &Observation,
    kind: EventKind,
    duration_ms: u64,
    earlier: &[&Observation],
) -> bool {
    let noticed_ms = end.at_ms.saturating_sub(duration_ms).saturating_sub(STOP_WINDOW_MS);

    let of_member = earlier.iter().rev().filter(|other| other.member == end.member);
    let mut since_last_end = of_member.take_while(|other| other.kind != end.kind);
    since_last_end.any(|other| other.kind == kind && other.at_ms < noticed_ms)
}

/// Returns whether an event is the start without data of a member that had some.
fn has_lost_disk(event: &Observation, earlier: &[&Observation]) -> bool {
    if event.circumstance != Some(Circumstance::EmptyDirectory) {
        return false;
    }

    // A new member has no name in earlier events, and a founder starts before the first election.
    let Some(founded) = earlier.iter().position(|other| other.kind == EventKind::Leader) else {
        return false;
    };
    let last_mention = earlier[founded..].iter().rfind(|other| other.member == event.member);
    last_mention.is_some_and(|other| other.circumstance != Some(Circumstance::Removal))
}

impl Group<'_> {
    /// Returns whether another member's observation is the same event.
    fn accepts(&self, observer: &str, observation: &Observation) -> bool {
        let Observation { kind, member, subject, .. } = self.first;
        let is_equal = (kind, member, subject)
            == (&observation.kind, &observation.member, &observation.subject);

        // Only the member that receives a client's change records it, so an equal one is another.
        let is_from_client = *kind == EventKind::User && subject != ROOT_CREATED;

        is_equal && !is_from_client && self.observers.iter().all(|(own, _)| *own != observer)
    }

    /// Returns the length of the event's period, if it has one and the records prove it.
    fn length(&self, earlier: &[&Observation], absences: &Absences) -> Option<Length> {
        let Observation { kind, at_ms, .. } = *self.first;
        if kind == EventKind::Leader {
            let beginning = absences.outage_until(at_ms)?;
            let millis = at_ms - beginning.at_ms;
            return Some(Length { millis, is_minimum: beginning.may_be_earlier });
        }

        // A follower notices an outage only once it needs that peer, which can be much later.
        let millis = self.observers.iter().filter_map(|(_, duration_ms)| *duration_ms).max()?;
        let has_begun_earlier = |kind| has_begun_earlier(self.first, kind, millis, earlier);

        let is_minimum = match kind {
            EventKind::Reachable => has_begun_earlier(EventKind::Unreachable),
            EventKind::Recovered => has_begun_earlier(EventKind::Problem),
            EventKind::NoLeader | EventKind::Paused => true,
            EventKind::Leader
            | EventKind::Unreachable
            | EventKind::Started
            | EventKind::Stopped
            | EventKind::Problem
            | EventKind::Member
            | EventKind::Version
            | EventKind::User
            | EventKind::Other => false,
        };
        Some(Length { millis, is_minimum })
    }

    fn into_event(mut self, length: Option<Length>) -> Event {
        let duration_ms = length.map(|length| length.millis);
        self.observers.sort_unstable();
        let observers: Vec<_> = self.observers.iter().map(|(name, _)| (*name).to_owned()).collect();
        let is_stall = self.first.kind == EventKind::Leader && duration_ms >= Some(STALL_MIN_MS);

        Event {
            at_ms: self.first.at_ms,
            kind: self.first.kind,
            is_problem: is_stall || self.first.is_problem(),
            member: self.first.member.clone(),
            text: describe(self.first, &observers, length),
            duration_ms,
            is_minimum: length.is_some_and(|length| length.is_minimum),
            observers,
        }
    }
}

/// Returns the text of an event.
fn describe(event: &Observation, observers: &[String], length: Option<Length>) -> String {
    let member = event.member.as_deref().unwrap_or("A member");
    let subject = &event.subject;
    let verb = if observers.len() == 1 { "has" } else { "have" };
    let observers = observers.join(", ");
    let duration = length.map(format_length);
    let length = duration.as_deref().unwrap_or("an unknown time");

    match event.kind {
        EventKind::Leader if duration.is_none() => format!("{member} leads in {subject}."),
        EventKind::Leader => {
            format!("{member} leads in {subject}, after {length} without a leader.")
        }
        EventKind::NoLeader => format!("{observers} {verb} no leader{subject}."),
        EventKind::Unreachable => format!("{member} does not respond to {observers}."),
        EventKind::Reachable => format!("{member} responds to {observers} again, after {length}."),
        EventKind::Paused => format!(
            "{member} did not run for {length}; its process was frozen, or its host was overloaded."
        ),
        EventKind::Recovered => format!("Resolved after {length}: {subject}"),
        EventKind::Started | EventKind::Stopped | EventKind::Member => {
            format!("{member} {subject}.")
        }
        EventKind::Problem | EventKind::Version | EventKind::User | EventKind::Other => {
            subject.clone()
        }
    }
}

fn format_length(Length { millis, is_minimum }: Length) -> String {
    let qualifier = if is_minimum { "at least " } else { "" };
    format!("{qualifier}{}", format_duration(millis))
}

/// Formats a duration with about two digits: `36 ms`, `1.8 s`, `2m 5s`.
fn format_duration(millis: u64) -> String {
    match millis {
        0..1000 => format!("{millis} ms"),
        1000..60_000 => format!("{:.1} s", Duration::from_millis(millis).as_secs_f64()),
        60_000.. => humantime::format_duration(Duration::from_secs(millis / 1000)).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(
        at_ms: u64,
        kind: EventKind,
        member: &str,
        subject: &str,
        duration_ms: u64,
    ) -> Observation {
        let duration_ms = Some(duration_ms).filter(|duration_ms| *duration_ms > 0);
        Observation { at_ms, duration_ms, ..Observation::new(kind, Some(member), subject) }
    }

    fn texts(records: &[(&str, Observation)]) -> Vec<String> {
        let mut absences = Absences::new(3);
        for name in ["n1", "n2", "n3"] {
            let own = records.iter().filter(|(observer, _)| *observer == name);
            absences.add(name, &Vec::from_iter(own.map(|(_, event)| event.clone())));
        }

        let observations = records.iter().map(|(observer, event)| (*observer, event)).collect();
        merge(observations, &absences).into_iter().map(|event| event.text).collect()
    }

    #[test]
    fn an_election_appears_once_with_the_outage_that_a_majority_proves() {
        let election = |at_ms, gap_ms| at(at_ms, EventKind::Leader, "n2", "term 5", gap_ms);
        let winner = ("n2", election(30_000, 22_000));
        let voter = ("n3", election(30_001, 1760));
        let late = ("n1", election(90_000, 0));

        let all = [winner.clone(), voter.clone(), late];
        assert_eq!(texts(&all), ["n2 leads in term 5, after 1.8 s without a leader."]);
        assert_eq!(texts(std::slice::from_ref(&winner)), ["n2 leads in term 5."]);

        let restarted = [winner, ("n3", at(28_000, EventKind::Started, "n3", "", 0)), voter];
        let text = texts(&restarted).pop().unwrap();
        assert_eq!(text, "n2 leads in term 5, after at least 1.8 s without a leader.");
    }

    #[test]
    fn a_fault_that_was_recorded_before_its_measurement_has_only_a_minimum() {
        for (beginning, end) in [
            (EventKind::Unreachable, EventKind::Reachable),
            (EventKind::Problem, EventKind::Recovered),
        ] {
            let begun = |at_ms| ("n1", at(at_ms, beginning, "n3", "", 0));
            let ended = |at_ms| ("n1", at(at_ms, end, "n3", "", 9000));
            let last = |records: &[_]| texts(records).pop().unwrap();

            let text = last(&[begun(1000), begun(81_000), ended(90_000)]);
            assert!(text.contains("after at least 9.0 s"), "{text}");

            let text = last(&[begun(1000), ended(10_000), begun(81_000), ended(90_000)]);
            assert!(text.contains("after 9.0 s"), "{text}");
        }
    }

    #[test]
    fn a_recovery_has_the_outage_of_the_first_member_that_noticed_it() {
        let back = |outage_ms| at(90_000, EventKind::Reachable, "n3", "", outage_ms);
        let records = [("n1", back(2000)), ("n2", back(9000))];
        assert_eq!(texts(&records), ["n3 responds to n1, n2 again, after 9.0 s."]);
    }

    #[test]
    fn a_requested_stop_is_no_outage() {
        let stop = |at_ms| at(at_ms, EventKind::Stopped, "n3", "has stopped", 0);
        let lost = at(9000, EventKind::Unreachable, "n3", "", 0);

        assert_eq!(texts(&[("n1", lost.clone()), ("n3", stop(9300))]), ["n3 has stopped."]);
        assert_eq!(texts(&[("n1", lost.clone()), ("n3", stop(1000))]), ["n3 has stopped."]);

        let start = at(2000, EventKind::Started, "n3", "", 0);
        assert_eq!(texts(&[("n1", lost), ("n3", stop(1000)), ("n3", start)]).len(), 3);
    }

    #[test]
    fn only_a_known_member_without_data_has_lost_its_disk() {
        let election = ("n1", at(1000, EventKind::Leader, "n1", "term 1", 0));
        let started = |at_ms| at(at_ms, EventKind::Started, "n3", "", 0);
        let start = |at_ms| ("n3", started(at_ms).with(Circumstance::EmptyDirectory));
        let lost = |at_ms| ("n1", at(at_ms, EventKind::Unreachable, "n3", "", 0));
        let removal = ("n1", at(3000, EventKind::Member, "n3", "", 0).with(Circumstance::Removal));
        let reports_loss = |records: &[_]| texts(records).concat().contains("has lost its data");

        assert!(reports_loss(&[election.clone(), lost(2000), start(4000)]));
        assert!(!reports_loss(&[election.clone(), start(4000)]), "a new member");
        assert!(!reports_loss(&[lost(100), start(500), election.clone()]), "a late founder");
        assert!(!reports_loss(&[election, lost(2000), removal, start(4000)]), "a reused name");
    }

    #[test]
    fn an_added_member_has_its_name_before_its_start_and_has_lost_no_data() {
        let started = at(4000, EventKind::Started, "n4", "has started", 0);
        let records = [
            ("n1", at(1000, EventKind::Leader, "n1", "term 1", 0)),
            ("n1", at(2000, EventKind::Member, "9f", "was added", 0)),
            ("n2", at(2100, EventKind::Member, "9f", "n4", 0).with(Circumstance::Naming)),
            ("n2", at(2200, EventKind::Member, "9f", "was added", 0)),
            ("n4", started.with(Circumstance::EmptyDirectory)),
        ];

        assert_eq!(texts(&records), ["n1 leads in term 1.", "n4 was added.", "n4 has started."]);
    }

    #[test]
    fn the_observers_of_an_outage_are_combined_but_repeated_outages_are_not() {
        let lost = |at_ms| at(at_ms, EventKind::Unreachable, "n3", "", 0);
        let back = |at_ms, duration_ms| at(at_ms, EventKind::Reachable, "n3", "", duration_ms);
        let records = [
            ("n2", lost(1900)),
            ("n1", lost(1000)),
            ("n1", back(3000, 2000)),
            ("n2", back(3100, 1200)),
            ("n1", lost(5000)),
            ("n2", lost(200_000)),
            ("n2", back(325_000, 125_000)),
        ];

        let expected = [
            "n3 does not respond to n1, n2.",
            "n3 responds to n1, n2 again, after 2.0 s.",
            "n3 does not respond to n1.",
            "n3 does not respond to n2.",
            "n3 responds to n2 again, after at least 2m 5s.",
        ];
        assert_eq!(texts(&records), expected);
    }
}
