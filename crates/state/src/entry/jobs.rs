//! The rules of apply for *jobs*: messages with delays, limits and transactions.

use std::time::Duration;

use quorate_proto::v1::{TakeRequest, TransactRequest};
use quorate_queue::{Proposal, Topics};
use quorate_store::is_short_txn;

use crate::{Entry, Subject, TopicChange};

/// The number of messages that a short operation may append, take, acknowledge or extend.
pub(crate) const SHORT_MESSAGES_MAX: usize = 8;

/// The total size of the messages that a short take may return. Apply hashes and saves them.
const SHORT_TAKE_BYTES_MAX: u64 = 16 * 1024;

/// The number of messages that a short take may find too old.
const SHORT_TAKE_AGING_MAX: u64 = 1024;

impl Entry {
    /// Returns whether the entry adds data to a topic, and so needs [`Self::topics_usage_max`].
    #[must_use]
    pub fn grows_topics(&self) -> bool {
        matches!(self.topic_change(), Some(TopicChange::Grow))
    }

    /// Sets [`Self::topics_time_ms`] to the `time` since 1970, if the operation needs it.
    pub fn set_topics_time(&mut self, time: impl FnOnce() -> Duration) {
        let needs_time = match self.topic_change() {
            Some(TopicChange::Grow | TopicChange::Take(_) | TopicChange::Schedule) => true,
            Some(TopicChange::Create | TopicChange::Configure | TopicChange::Remove) | None => {
                false
            }
        };
        self.topics_time_ms = needs_time.then(|| time().as_millis().try_into().unwrap_or(u64::MAX));
    }

    /// Returns the facts that the proposer has added for the topics.
    pub(crate) fn proposal(&self) -> Proposal {
        Proposal {
            time_ms: self.topics_time_ms.unwrap_or(0),
            is_time_estimated: self.time.is_none(),
            usage_max: self.topics_usage_max,
        }
    }

    /// Returns whether the entry creates a topic that already exists. An alarm does not hide that
    /// error, because many consumers first create their topic.
    #[must_use]
    pub fn creates_existing_topic(&self, topics: &quorate_queue::Reader) -> bool {
        let Subject::Topic(name, TopicChange::Create) = self.subject() else { return false };
        topics.length(name).is_ok()
    }
}

/// Returns whether a take is certain to return only a few small messages.
///
/// The answer also holds after the other short entries of its batch. None of them returns a message
/// to a topic, and the size of the batch bounds those that they append.
pub(crate) fn is_short_take(take: &TakeRequest, topics: &Topics) -> bool {
    let has_few_messages = usize::try_from(take.max).is_ok_and(|max| max <= SHORT_MESSAGES_MAX);
    let topics = topics.reader();
    let (_, bytes) = topics.take_size_max(&take.topic, take.max);

    let skips_few_messages = topics.aging_length(&take.topic) <= SHORT_TAKE_AGING_MAX;
    has_few_messages && skips_few_messages && bytes <= SHORT_TAKE_BYTES_MAX
}

/// Returns whether a transaction accesses only a few keys and messages.
pub(crate) fn is_short_transact(request: &TransactRequest) -> bool {
    let deliveries = request.acks.iter().map(|ack| ack.deliveries.len());
    let messages = request.appends.iter().map(|append| append.messages.len());
    let count: usize = deliveries.chain(messages).sum();

    count <= SHORT_MESSAGES_MAX && request.txn.as_ref().is_none_or(is_short_txn)
}
