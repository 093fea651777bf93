//! The health of the topics, from which the status and the metrics derive their figures.
//!
//! **Invariants:** the cost grows with the number of topics, but not with that of their messages.
//! A warning names only its own topic, because the reader may have no permission for another.

use std::cmp::Reverse;

use quorate_proto::v1::Topic;
use quorate_queue::FREE_SPACE_FACTOR;
use quorate_state::Cause;

use super::model::TopicWarning;
use crate::member::LocalMember;

/// The number of warnings in a status.
const WARNINGS_MAX: usize = 20;

/// The share of a topic's limit above which it is nearly full. The alert rules use the same.
const NEARLY_FULL_RATIO: f64 = 0.8;

/// The age above which a backlog is old. The alert rules use the same.
const BACKLOG_SECONDS_MAX: u64 = 3600;

/// The time after which a running job may be stuck. The alert rules use the same.
const RUNNING_SECONDS_MAX: u64 = 15 * 60;

/// The share of the quota above which its largest user is named, in percent.
const QUOTA_PERCENT_MAX: u64 = 90;

/// The factor by which a topic that is blamed for a full quota may be smaller than the largest.
const BLAME_FACTOR: u64 = 10;

const OWN_REMEDY: &str = "Add workers, or raise its --max-bytes.";
const SHARED_REMEDY: &str = "Add workers, empty other topics, or raise the quota.";
const DEAD_REMEDY: &str = "Redrive or purge its dead letters.";

/// The topics of this member's state at one time.
#[derive(Default)]
pub(super) struct Survey {
    /// The topics in creation order.
    pub(super) topics: Vec<Topic>,
    /// The usage of all topics.
    pub(super) usage: u64,
    /// The usage that all topics may reach.
    pub(super) usage_max: u64,
    /// True if the quota is nearly or wholly used, and topics are most of its usage.
    pub(super) fills_quota: bool,
    /// The cluster's time in seconds since 1970, or 0 if it is unknown.
    now: u64,
}

/// A condition of one topic that needs attention.
#[derive(Debug)]
pub(super) struct Warning {
    topic: String,
    kind: Kind,
    text: String,
}

impl From<Warning> for TopicWarning {
    fn from(Warning { topic, kind, text }: Warning) -> Self {
        let kind = match kind {
            Kind::Quota => "quota",
            Kind::Full => "full",
            Kind::NearlyFull => "nearly_full",
            Kind::NoProgress => "no_progress",
            Kind::DeadMessages => "dead_messages",
            Kind::OldBacklog => "old_backlog",
        };
        Self { topic, kind: kind.to_owned(), text }
    }
}

/// The kinds of warnings, the most urgent first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Quota,
    Full,
    NearlyFull,
    NoProgress,
    DeadMessages,
    OldBacklog,
}

impl Kind {
    const ALL: [Self; 6] = [
        Self::Quota,
        Self::Full,
        Self::NearlyFull,
        Self::NoProgress,
        Self::DeadMessages,
        Self::OldBacklog,
    ];
}

/// A topic's use of one limit.
#[derive(Clone, Copy)]
struct Fill {
    used: u64,
    limit: u64,
    /// The number of messages that `used` comprises. It is not 0.
    messages: u64,
    remedy: &'static str,
}

impl Fill {
    fn ratio(self) -> f64 {
        self.used.min(self.limit.max(1)) as f64 / self.limit.max(1) as f64
    }

    /// Returns true if another message of the average size would exceed the limit.
    fn is_full(self) -> bool {
        self.limit.saturating_sub(self.used) < self.used.div_ceil(self.messages)
    }
}

impl Survey {
    /// Reads the topics of a member that has caught up.
    pub(super) fn of(member: &LocalMember) -> Self {
        let now = member.clock.now().unwrap_or_default().as_secs();
        let survey =
            Self::new(member.data.topics.topics(), member.data.space.topics_usage_max(), now);

        // The alarm may come from a member with a smaller quota.
        let space = member.data.space.current();
        let usage = space.fullest();
        let is_exceeded = space.alarms().iter().any(|(_, cause)| cause != Cause::Operator);
        let lasting = usage.used().saturating_sub(super::collect::reclaimable(member, usage));
        let is_short = is_exceeded || usage.quota / 100 * QUOTA_PERCENT_MAX < lasting;

        let is_largest = usage.used() / 2 < survey.usage;
        Self { fills_quota: is_short && is_largest, ..survey }
    }

    fn new(topics: Vec<Topic>, usage_max: u64, now: u64) -> Self {
        let usage = topics.iter().map(|topic| topic.usage).sum();
        Self { topics, usage, usage_max, fills_quota: false, now }
    }

    /// Returns the age of the oldest message that is not dead in seconds, or 0 if it is unknown.
    pub(super) fn oldest_age(&self, topic: &Topic) -> u64 {
        self.age(topic.oldest_sent_at)
    }

    /// Returns the age of the message that the next take returns.
    pub(super) fn backlog_age(&self, topic: &Topic) -> u64 {
        self.age(topic.next_sent_at)
    }

    /// Returns the number of seconds for which a topic's oldest delivery has run.
    pub(super) fn longest_running(&self, topic: &Topic) -> u64 {
        self.age(topic.longest_running_since)
    }

    fn age(&self, sent_at: u64) -> u64 {
        if sent_at == 0 { 0 } else { self.now.saturating_sub(sent_at) }
    }

    /// Returns the share of its nearest limit that a topic uses, from 0 to 1.
    pub(super) fn fill_ratio(&self, topic: &Topic) -> f64 {
        self.fill(topic).map_or(0.0, Fill::ratio)
    }

    /// Returns the number of topics that would reject another message of their average size.
    pub(super) fn full_topics(&self) -> usize {
        self.topics.iter().filter(|topic| self.is_full(topic)).count()
    }

    fn is_full(&self, topic: &Topic) -> bool {
        self.fill(topic).is_some_and(Fill::is_full)
    }

    /// Returns the use of the nearest limit. An empty topic has none.
    fn fill(&self, topic: &Topic) -> Option<Fill> {
        let messages = message_count(topic);
        if messages == 0 {
            return None;
        }

        // A topic must leave a part of the space that the other topics do not use.
        let space = self.usage_max.saturating_sub(self.usage - topic.usage);
        let limit = space - space / (FREE_SPACE_FACTOR + 1);
        let shared = Fill { used: topic.usage, limit, messages, remedy: SHARED_REMEDY };

        let limit = max_bytes(topic);
        let own = Fill { used: topic.total_bytes, limit, messages, remedy: OWN_REMEDY };
        let mut nearest = if limit > 0 && shared.ratio() <= own.ratio() { own } else { shared };

        // More consumers would not remove the dead messages.
        if topic.usage / 2 < topic.dead_usage {
            nearest.remedy = DEAD_REMEDY;
        }
        Some(nearest)
    }

    /// Returns the most urgent warnings. Within one kind, the largest topic comes first.
    pub(super) fn warnings(&self) -> Vec<Warning> {
        let mut by_size: Vec<&Topic> = self.topics.iter().collect();
        by_size.sort_by_key(|topic| Reverse(topic.usage));
        let largest = by_size.first().map_or(0, |topic| topic.usage);

        let mut warnings = Vec::new();
        for kind in Kind::ALL {
            let found = by_size.iter().filter_map(|topic| {
                let problem = self.describe(kind, topic, largest)?;
                let text = format!("Topic {:?} {problem}", topic.name);
                Some(Warning { topic: topic.name.clone(), kind, text })
            });
            let remaining = WARNINGS_MAX - warnings.len();
            warnings.extend(found.take(remaining));
        }

        warnings
    }

    /// Returns the problem of one kind and its remedy, if the topic has that problem. `largest` is
    /// the usage of the largest topic.
    fn describe(&self, kind: Kind, topic: &Topic, largest: u64) -> Option<String> {
        let messages = message_count(topic);
        let is_blamed = self.fills_quota && largest / BLAME_FACTOR <= topic.usage;

        match kind {
            Kind::Quota => is_blamed
                .then(|| format!("fills the quota with {messages} messages. Take or purge them.")),
            Kind::Full => {
                let fill = self.fill(topic).filter(|fill| !is_blamed && fill.is_full())?;
                Some(format!("is full, so its producers fail. {}", fill.remedy))
            }
            Kind::NearlyFull => {
                let fill = self.fill(topic).filter(|fill| !is_blamed && !fill.is_full())?;
                let ratio = fill.ratio();
                (ratio > NEARLY_FULL_RATIO)
                    .then(|| format!("is {:.0}% full. {}", 100.0 * ratio, fill.remedy))
            }
            Kind::NoProgress => {
                let id = topic.longest_running_id;
                let seconds = self.longest_running(topic);
                (seconds > RUNNING_SECONDS_MAX).then(|| {
                    format!(
                        "has been running job {id} for {} min. Unless you expect such long jobs, \
                         look for \"job {id} of\" in the workers' logs, and restart that worker.",
                        seconds / 60
                    )
                })
            }
            Kind::DeadMessages => (topic.dead > 0).then(|| {
                let remedy = "Fix the cause, and run 'quorate topic redrive TOPIC'.";
                format!("has dead letters: {}. {remedy}", topic.dead)
            }),
            Kind::OldBacklog => {
                let age = self.backlog_age(topic);
                (age > BACKLOG_SECONDS_MAX).then(|| {
                    let hours = age / 3600;
                    format!("has a waiting message that is {hours} h old. Check its workers.")
                })
            }
        }
    }
}

/// Returns a topic's own limit on its size, or 0 if it has none.
pub(super) fn max_bytes(topic: &Topic) -> u64 {
    topic.settings.as_ref().and_then(|settings| settings.max_bytes).unwrap_or(0)
}

const fn message_count(topic: &Topic) -> u64 {
    topic.length + topic.delayed + topic.in_flight + topic.dead
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::TopicSettings;

    use super::*;

    const NOW: u64 = 100_000;

    /// Returns a topic with waiting messages of 10 bytes, and without overhead.
    fn topic(name: &str, length: u64) -> Topic {
        let bytes = 10 * length;
        Topic { name: name.into(), length, total_bytes: bytes, usage: bytes, ..Topic::default() }
    }

    fn limited(length: u64, max_bytes: u64) -> Topic {
        let settings = TopicSettings { max_bytes: Some(max_bytes), ..TopicSettings::default() };
        Topic { settings: Some(settings), ..topic("jobs", length) }
    }

    fn kinds(topics: Vec<Topic>, usage_max: u64) -> Vec<Kind> {
        let warnings = Survey::new(topics, usage_max, NOW).warnings();
        warnings.iter().map(|warning| warning.kind).collect()
    }

    #[test]
    fn a_topic_is_full_once_an_average_message_does_not_fit() {
        assert_eq!(kinds(vec![limited(8, 105)], u64::MAX), []);
        assert_eq!(kinds(vec![limited(9, 105)], u64::MAX), [Kind::NearlyFull]);
        assert_eq!(kinds(vec![limited(10, 105)], u64::MAX), [Kind::Full]);
        assert_eq!(kinds(vec![limited(50, 105)], u64::MAX), [Kind::Full]);
    }

    #[test]
    fn every_topic_is_full_before_the_shared_space() {
        let others = || [topic("small", 1), topic("empty", 0)];
        let with = |first| [first].into_iter().chain(others()).collect();

        assert_eq!(kinds(with(topic("jobs", 700)), 8010), [Kind::Full]);
        assert_eq!(kinds(with(topic("jobs", 699)), 8010), [Kind::NearlyFull]);
        assert_eq!(kinds(with(limited(700, 1 << 30)), 8010), [Kind::Full]);
    }

    #[test]
    fn dead_messages_can_fill_either_limit() {
        for (topic, usage_max) in [(topic("jobs", 700), 8000), (limited(700, 7000), u64::MAX)] {
            let topic = Topic { length: 0, dead: 700, dead_usage: 7000, ..topic };
            let warnings = Survey::new(vec![topic], usage_max, NOW).warnings();

            assert_eq!(warnings[0].kind, Kind::Full);
            assert!(warnings[0].text.ends_with(DEAD_REMEDY), "{warnings:?}");
        }
    }

    #[test]
    fn only_a_long_delivery_of_known_age_lacks_progress() {
        let limit = NOW - RUNNING_SECONDS_MAX;
        for (since, is_stuck) in [(0, false), (limit - 1, true), (limit, false), (NOW + 1, false)] {
            let running = Topic { in_flight: 1, longest_running_since: since, ..topic("jobs", 0) };
            assert_eq!(kinds(vec![running], u64::MAX) == [Kind::NoProgress], is_stuck, "{since}");
        }

        let stuck =
            Topic { longest_running_id: 7, longest_running_since: NOW - 1200, ..topic("jobs", 1) };
        let warnings = Survey::new(vec![stuck], u64::MAX, NOW).warnings();
        assert!(warnings[0].text.contains("running job 7 for 20 min"), "{warnings:?}");
        assert!(warnings[0].text.contains(r#""job 7 of" in the workers' logs"#), "{warnings:?}");
    }

    #[test]
    fn only_a_waiting_message_of_known_age_is_a_backlog() {
        let old = |name| Topic { next_sent_at: 1, oldest_sent_at: 1, ..topic(name, 1) };
        assert_eq!(kinds(vec![old("jobs")], u64::MAX), [Kind::OldBacklog]);
        assert_eq!(kinds(vec![topic("undated", 1)], u64::MAX), []);

        let delayed = Topic { delayed: 1, oldest_sent_at: 1, ..topic("jobs", 0) };
        assert_eq!(kinds(vec![delayed], u64::MAX), []);
    }

    #[test]
    fn only_large_topics_are_blamed_for_a_full_quota() {
        let survey = Survey::new(vec![topic("small", 1), topic("a\nb", 500)], u64::MAX, NOW);
        let warnings = Survey { fills_quota: true, ..survey }.warnings();

        let [Warning { text, .. }] = &warnings[..] else { panic!("{warnings:?}") };
        assert!(text.starts_with(r#"Topic "a\nb" fills the quota with 500 messages."#), "{text}");
    }

    #[test]
    fn the_most_urgent_warnings_are_kept() {
        let mut topics = vec![Topic { dead: 1, ..topic("failing", 100) }; 2 * WARNINGS_MAX];
        topics.push(limited(10, 100));

        let kinds = kinds(topics, u64::MAX);
        assert_eq!((kinds.len(), kinds[0]), (WARNINGS_MAX, Kind::Full));
    }
}
