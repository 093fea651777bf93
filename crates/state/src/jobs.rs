//! The rules of apply for *jobs*: messages with delays, limits, dead letters and transactions.

use quorate_proto::v1::{TakeRequest, TransactRequest};
use quorate_queue::Topics;
use quorate_store::is_short_txn;

use crate::{Entry, Operation};

/// The number of messages that a short operation may append, take, acknowledge or extend.
pub(crate) const SHORT_MESSAGES_MAX: usize = 8;

/// The total size of the messages that a short take may return. Apply hashes and saves them.
const SHORT_TAKE_BYTES_MAX: u64 = 16 * 1024;

impl Entry {
    /// Returns whether the entry appends messages, and so needs [`Self::topics_usage_max`].
    #[must_use]
    pub fn has_appends(&self) -> bool {
        if let Operation::Transact(request) = &self.operation {
            return !request.appends.is_empty();
        }
        matches!(self.operation, Operation::Append(_))
    }

    /// Returns whether the entry creates a topic that already exists. An alarm does not hide that
    /// error, because many consumers first create their topic.
    #[must_use]
    pub fn creates_existing_topic(&self, topics: &quorate_queue::Reader) -> bool {
        let Operation::CreateTopic(create) = &self.operation else { return false };
        topics.length(&create.topic).is_ok()
    }
}

/// Returns whether a take is certain to return only a few small messages.
///
/// The answer also holds after the other short entries of its batch. None of them returns a message
/// to a topic, and the size of the batch bounds those that they append.
pub(crate) fn is_short_take(take: &TakeRequest, topics: &Topics) -> bool {
    let has_few_messages = usize::try_from(take.max).is_ok_and(|max| max <= SHORT_MESSAGES_MAX);
    let (_, bytes) = topics.reader().take_size_max(&take.topic, take.max);
    has_few_messages && bytes <= SHORT_TAKE_BYTES_MAX
}

/// Returns whether a transaction accesses only a few keys and messages.
pub(crate) fn is_short_transact(request: &TransactRequest) -> bool {
    let deliveries = request.acks.iter().map(|ack| ack.deliveries.len());
    let messages = request.appends.iter().map(|append| append.messages.len());
    let count: usize = deliveries.chain(messages).sum();

    count <= SHORT_MESSAGES_MAX && request.txn.as_ref().is_none_or(is_short_txn)
}
