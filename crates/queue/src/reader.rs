//! The read handle of the topics.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::v1::{self, MessageState};

use crate::check::{self, ReplyBudget};
use crate::messages::{Message, Stage, number};
use crate::state::{Shared, State, Status};
use crate::topic::{Settings, Topic};
use crate::{Error, Schedule, Snapshot};

/// A handle that reads topics from any thread while commands are applied. Each call sees a
/// consistent state.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns all topics in creation order.
    #[must_use]
    pub fn topics(&self) -> Vec<v1::Topic> {
        let state = self.shared.read();
        state.topics().map(|topic| describe(&state, topic)).collect()
    }

    /// Returns one topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn topic(&self, name: &str) -> Result<v1::Topic, Error> {
        let state = self.shared.read();
        Ok(describe(&state, state.topic_named(name)?))
    }

    /// Returns the number of waiting messages in a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn length(&self, topic: &str) -> Result<u64, Error> {
        Ok(self.shared.read().topic_named(topic)?.totals.waiting.messages)
    }

    /// Returns the messages that a take request with the same `max` would return, without removing
    /// them.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the messages were discarded.
    pub fn peek(&self, topic: &str, max: u32) -> Result<Vec<v1::Message>, Error> {
        let state = self.shared.read();
        let topic = readable_topic(&state, topic)?;

        let mut budget = ReplyBudget::new(max);
        let fits = |message: &&Message| budget.try_reserve(message.content.reply_bytes());
        let shown = topic.waiting_messages().take_while(fits);
        Ok(shown.map(|message| state.to_proto(message)).collect())
    }

    /// Returns the messages in all states whose IDs follow `after_id`, as many as a take with this
    /// `max` could return. Each has its state and its number of deliveries.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the messages were discarded.
    pub fn list(&self, topic: &str, after_id: u64, max: u32) -> Result<Vec<v1::Message>, Error> {
        let state = self.shared.read();
        let topic = readable_topic(&state, topic)?;

        // The state needs fewer bytes than the delivery number, which only its consumer may know.
        let mut budget = ReplyBudget::for_deliveries(max);
        let fits = |message: &&Message| budget.try_reserve(message.content.reply_bytes());
        let shown = topic.data.messages.iter_from(after_id.saturating_add(1)).take_while(fits);

        let with_state = |message: &Message| v1::Message {
            state: state_of(message.progress.stage).into(),
            delivery_count: message.progress.delivery_count,
            ..state.to_proto(message)
        };
        Ok(shown.map(with_state).collect())
    }

    /// Returns the rest of a message's delay as of the last tick, which is an upper bound. Returns
    /// `None` if the message is not delayed, or does not exist.
    #[must_use]
    pub fn remaining_delay(&self, topic: &str, id: u64) -> Option<Duration> {
        let state = self.shared.read();
        let message = state.topic_named(topic).ok()?.data.messages.get(id)?;

        let remaining_ms = match message.progress.stage {
            Stage::Unstarted { delay_ms, .. } => delay_ms,
            Stage::Delayed { due } => due.saturating_sub(state.counters.clock.ms),
            Stage::Waiting | Stage::InFlight { .. } => return None,
        };
        Some(Duration::from_millis(remaining_ms.min(check::DELAY_MS_MAX)))
    }

    /// Returns upper bounds on the number and the total size of the messages that a take with this
    /// `max` returns. They also hold if other takes precede it.
    #[must_use]
    pub fn take_size_max(&self, topic: &str, max: u32) -> (u64, u64) {
        let state = self.shared.read();
        let Ok(Topic { totals, .. }) = state.topic_named(topic) else { return (0, 0) };

        let count = u64::from(max).clamp(1, number(check::MESSAGES_MAX));
        let count = count.min(totals.waiting.messages);
        let bytes = totals.waiting.bytes.min(count * totals.largest);
        (count, bytes.min(number(check::REPLY_BYTES_MAX)))
    }

    /// Returns the running timers whose number is above `after`, in ascending order. Each has its
    /// time for the acknowledgement.
    #[must_use]
    pub fn timers_after(&self, after: u64) -> Vec<(u64, Duration)> {
        let state = self.shared.read();

        let mut timers = Vec::new();
        for (timer, key) in state.timers.range((Bound::Excluded(after), Bound::Unbounded)) {
            if let Stage::InFlight { ack_within_ms, .. } = state.message(*key).progress.stage {
                timers.push((*timer, Duration::from_millis(ack_within_ms)));
            }
        }
        timers
    }

    /// Returns whether a timer still runs. An acknowledgement or an extension ends it.
    #[must_use]
    pub fn has_timer(&self, timer: u64) -> bool {
        self.shared.read().timers.contains_key(&timer)
    }

    /// Returns the clock of delays and ages, and the time of its next tick.
    #[must_use]
    pub fn schedule(&self) -> Schedule {
        self.shared.read().schedule()
    }

    /// Returns a snapshot of the current state, without copying messages.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(&self.shared.read())
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.read().status()
    }

    /// Returns the estimated memory of the topics and their messages, in all stages.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.shared.read().usage()
    }
}

fn readable_topic<'s>(state: &'s State, name: &str) -> Result<&'s Topic, Error> {
    if state.is_discarded { Err(Error::Discarded) } else { state.topic_named(name) }
}

fn describe(state: &State, topic: &Topic) -> v1::Topic {
    let Topic { data, totals, .. } = topic;
    let sent_at = |message: Option<&Message>| message.map_or(0, |found| found.content.sent_at);
    let has_settings = data.settings != Settings::default();

    v1::Topic {
        name: data.name.to_string(),
        created: data.created,
        length: totals.waiting.messages,
        bytes: totals.waiting.bytes,
        in_flight: totals.in_flight,
        delayed: totals.all.messages - totals.waiting.messages - totals.in_flight,
        dead: number(topic.dead_letters.len()),
        total_bytes: totals.all.bytes,
        usage: topic.usage(),
        oldest_sent_at: sent_at(data.messages.iter().next()),
        next_sent_at: sent_at(topic.waiting_messages().next()),
        settings: has_settings.then(|| state.settings_to_proto(data.settings)),
        dead_usage: totals.dead.usage(),
    }
}

fn state_of(stage: Stage) -> MessageState {
    match stage {
        Stage::Unstarted { .. } | Stage::Delayed { .. } => MessageState::Delayed,
        Stage::Waiting => MessageState::Waiting,
        Stage::InFlight { .. } => MessageState::Running,
    }
}
