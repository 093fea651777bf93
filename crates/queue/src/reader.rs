//! The read handle of the topics.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::v1::{self, DeadReason, MessageState};

use crate::check::{self, ReplyBudget};
use crate::messages::{Message, number};
use crate::progress::Stage;
use crate::state::{Shared, State, Status};
use crate::topic::{Settings, Topic};
use crate::{Defragmentation, Error, Snapshot};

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
        state.topics().map(describe).collect()
    }

    /// Returns one topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn topic(&self, name: &str) -> Result<v1::Topic, Error> {
        let state = self.shared.read();
        Ok(describe(state.topic_named(name)?))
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
        Ok(self.list(topic, Some(MessageState::Waiting), 0, max)?.messages)
    }

    /// Returns the messages in one state, or in all states, as many as a take with this `max` could
    /// return. Their IDs ascend, and follow `after`. For waiting messages, the same holds for their
    /// positions. The response's `next` is the value of `after` that continues the list.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the messages were discarded.
    pub fn list(
        &self,
        topic: &str,
        message_state: Option<MessageState>,
        after: u64,
        max: u32,
    ) -> Result<v1::PeekResponse, Error> {
        let state = self.shared.read();
        let topic = readable_topic(&state, topic)?;
        let is_by_position = message_state == Some(MessageState::Waiting);
        let first = after.saturating_add(1);
        let ids = if is_by_position {
            topic.waiting_from(first)
        } else {
            topic.ids_in(message_state, first)
        };

        let mut budget = ReplyBudget::new(max);
        let mut page = v1::PeekResponse::default();
        let mut last = after;
        for message in ids.map(|id| topic.message(id)) {
            let fits = budget.try_reserve(message.reply_bytes());
            if !fits {
                page.next = last;
                break;
            }

            // An id cannot continue the waiting messages, because a retry moves it to the back.
            last = if is_by_position { message.progress.position } else { message.id };
            page.messages.push(with_state(message));
        }

        Ok(page)
    }

    /// Returns the message with this ID in any state, unless it is gone.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the messages were discarded.
    pub fn message(&self, topic: &str, id: u64) -> Result<Option<v1::Message>, Error> {
        let state = self.shared.read();
        let topic = readable_topic(&state, topic)?;
        Ok(topic.data.messages.get(id).map(with_state))
    }

    /// Returns the number of a topic's messages in all states, or 0 if it does not exist.
    #[must_use]
    pub fn message_count(&self, topic: &str) -> usize {
        let state = self.shared.read();
        let count = state.topic_named(topic).map_or(0, |topic| topic.totals.all.messages);
        usize::try_from(count).unwrap_or(usize::MAX)
    }

    /// Returns the number of waiting messages that a take might find too old, and make dead.
    #[must_use]
    pub fn aging_length(&self, topic: &str) -> u64 {
        let state = self.shared.read();
        let Ok(topic) = state.topic_named(topic) else { return 0 };
        if topic.data.settings.max_age_ms > 0 { topic.totals.waiting.messages } else { 0 }
    }

    /// Returns upper bounds on the number and the total size of the messages that a take with this
    /// `max` returns. They also hold if other takes precede it.
    #[must_use]
    pub fn take_size_max(&self, topic: &str, max: u32) -> (u64, u64) {
        let state = self.shared.read();
        let Ok(Topic { totals, .. }) = state.topic_named(topic) else { return (0, 0) };

        let count = u64::from(max).clamp(1, number(check::MESSAGES_MAX));
        let count = count.min(totals.waiting.messages);
        let error_bytes_max = count * number(check::ERROR_BYTES_MAX);
        let bytes = (totals.waiting.bytes + error_bytes_max).min(count * totals.largest);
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

    /// Returns the time at which the next delay or age ends, in milliseconds since 1970.
    #[must_use]
    pub fn next_tick_ms(&self) -> Option<u64> {
        self.shared.read().next_tick_ms()
    }

    /// Returns a snapshot of the current state, without copying messages.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(&self.shared.read())
    }

    /// Moves some messages and indexes to new allocations, so that the allocator can return the
    /// memory of finished jobs. Returns the progress to resume at, or `None` after the last step.
    ///
    /// This changes nothing that a command or a read can observe. It skips the messages that a
    /// snapshot or a reply shares.
    #[must_use]
    pub fn defragment(&self, progress: Defragmentation) -> Option<Defragmentation> {
        progress.step(&mut self.shared.write())
    }

    /// Returns whether a snapshot may share messages, which [`Self::defragment`] would then skip.
    #[must_use]
    pub fn has_shared_messages(&self) -> bool {
        self.shared.read().has_shared_messages()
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

fn describe(topic: &Topic) -> v1::Topic {
    let Topic { data, totals, .. } = topic;
    let has_settings = data.settings != Settings::default();
    let not_delayed = totals.waiting.messages + totals.in_flight + totals.dead.messages;

    let oldest_queued_ms = topic.ages.first().map(|oldest| oldest.since_ms);
    let oldest_running_ms = topic.running.first().map(|id| topic.message(*id).age_start_ms());
    let oldest_ms = oldest_queued_ms.into_iter().chain(oldest_running_ms).min();
    let next_ms = topic.waiting_messages().next().map(Message::age_start_ms);
    let longest_running = topic.run_times.first();

    v1::Topic {
        name: data.name.to_string(),
        created: data.created,
        length: totals.waiting.messages,
        bytes: totals.waiting.bytes,
        in_flight: totals.in_flight,
        delayed: totals.all.messages - not_delayed,
        dead: totals.dead.messages,
        total_bytes: totals.all.bytes,
        usage: topic.usage(),
        oldest_sent_at: oldest_ms.unwrap_or(0) / 1000,
        next_sent_at: next_ms.unwrap_or(0) / 1000,
        settings: has_settings.then(|| data.settings.to_proto()),
        dead_usage: totals.dead.usage(),
        longest_running_id: longest_running.map_or(0, |running| running.id),
        longest_running_since: longest_running.map_or(0, |running| running.since_ms / 1000),
    }
}

/// Converts a message for a list. It has no delivery number, which only its consumer needs.
fn with_state(message: &Message) -> v1::Message {
    let stage = message.progress.stage;
    let dead_reason = if let Stage::Dead(reason) = stage { reason } else { DeadReason::NotDead };

    v1::Message {
        state: stage.state().into(),
        dead_reason: dead_reason.into(),
        delivery_count: message.progress.delivery_count,
        ..message.to_proto()
    }
}
