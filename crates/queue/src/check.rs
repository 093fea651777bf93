//! Stateless request validation, and the limits of the state machine.
//!
//! Requests are validated before they are proposed and again when they are applied. The limits are
//! therefore part of the state machine, and are equal on all members.

use quorate_proto::v1::{
    AckRequest, AppendRequest, ExtendRequest, MessageState, NackRequest, PurgeRequest,
    RedriveRequest, TakeRequest, TopicSettings, TransactRequest,
};

use crate::Error;
pub use crate::limits::{
    MESSAGE_BYTES_MAX, MESSAGES_MAX, NAME_BYTES_MAX, TOPIC_OPS_MAX, TOPICS_MAX,
};

/// The maximum size of a reply, including [`MESSAGE_OVERHEAD`] for each message.
///
/// This is just below the largest reply that sessions cache. A larger reply would not be cached, so
/// a client that retried would lose the messages already removed for it.
pub const REPLY_BYTES_MAX: usize = (1 << 20) - 16;

/// An upper bound on the protobuf overhead of a message in a reply, in bytes. It covers all fields,
/// apart from the bytes of the body and of the last error.
pub const MESSAGE_OVERHEAD: usize = 56;

/// An upper bound on the bytes of a reply that one unknown delivery needs.
pub const UNKNOWN_DELIVERY_BYTES: usize = 16;

/// The number of bytes that a message keeps of the text of its last failure.
pub const ERROR_BYTES_MAX: usize = 512;

/// The maximum time for an acknowledgement, in milliseconds: 24 hours.
pub const ACK_WITHIN_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// The maximum delay, and the highest limit on the age of messages, in milliseconds: 365 days.
pub const DELAY_MS_MAX: u64 = 365 * ACK_WITHIN_MS_MAX;

/// The lowest limit on the age of messages, in milliseconds.
pub const AGE_MS_MIN: u64 = 1000;

/// Checks the name of a topic.
///
/// # Errors
/// Fails if the name is empty or too long.
pub fn name(name: &str) -> Result<(), Error> {
    if name.is_empty() {
        Err(Error::EmptyName)
    } else if name.len() > NAME_BYTES_MAX {
        Err(Error::LongName)
    } else {
        Ok(())
    }
}

/// Checks an append request.
///
/// # Errors
/// Fails if the name or the delay is invalid, the batch is empty or too long, or a message is too
/// large.
pub fn append(request: &AppendRequest) -> Result<(), Error> {
    name(&request.topic)?;
    if request.messages.is_empty() {
        return Err(Error::NoMessages);
    }
    if request.messages.len() > MESSAGES_MAX {
        return Err(Error::TooManyMessages);
    }

    let is_large = |message: &bytes::Bytes| message.len() > MESSAGE_BYTES_MAX;
    if request.messages.iter().any(is_large) {
        return Err(Error::MessageTooLarge);
    }

    if request.delay_ms > DELAY_MS_MAX { Err(Error::Delay) } else { Ok(()) }
}

/// Checks a take request.
///
/// # Errors
/// Fails if the name is invalid, or the time for the acknowledgement is too long.
pub fn take(request: &TakeRequest) -> Result<(), Error> {
    name(&request.topic)?;
    if request.ack_within_ms > ACK_WITHIN_MS_MAX { Err(Error::AckTime) } else { Ok(()) }
}

/// Checks an acknowledgement.
///
/// # Errors
/// Fails if the name is invalid, or the list of deliveries is empty or too long.
pub fn ack(request: &AckRequest) -> Result<(), Error> {
    deliveries(&request.topic, &request.deliveries)
}

/// Checks a take that first acknowledges the deliveries `finished`.
///
/// # Errors
/// Fails like [`ack`] or [`take`].
pub fn ack_and_take(finished: &[u64], request: &TakeRequest) -> Result<(), Error> {
    deliveries(&request.topic, finished)?;
    take(request)
}

/// Checks an extension.
///
/// # Errors
/// Fails like [`ack`], or if the new time is out of range.
pub fn extend(request: &ExtendRequest) -> Result<(), Error> {
    deliveries(&request.topic, &request.deliveries)?;

    let is_valid = (1..=ACK_WITHIN_MS_MAX).contains(&request.ack_within_ms);
    if is_valid { Ok(()) } else { Err(Error::AckTime) }
}

/// Checks a negative acknowledgement.
///
/// # Errors
/// Fails like [`ack`], if the delay is too long, or if the options contradict each other.
pub fn nack(request: &NackRequest) -> Result<(), Error> {
    deliveries(&request.topic, &request.deliveries)?;

    let has_delay = request.delay_ms > 0;
    let is_failure = request.is_permanent || !request.error.is_empty();
    let is_contradictory = if request.is_unprocessed {
        has_delay || is_failure || request.is_interrupted
    } else if request.is_interrupted {
        is_failure
    } else {
        request.is_permanent && has_delay
    };
    if is_contradictory {
        return Err(Error::InvalidNack);
    }

    if request.delay_ms > DELAY_MS_MAX { Err(Error::Delay) } else { Ok(()) }
}

/// Checks a redrive.
///
/// # Errors
/// Fails if the name is invalid, or the list of IDs is too long.
pub fn redrive(request: &RedriveRequest) -> Result<(), Error> {
    ids(&request.topic, &request.ids)
}

/// Checks a purge.
///
/// # Errors
/// Fails like [`redrive`], or unless it selects either all messages, or some by state or ID.
pub fn purge(request: &PurgeRequest) -> Result<(), Error> {
    ids(&request.topic, &request.ids)?;

    // Protobuf would read an unknown state as the first one, and so select the waiting messages.
    let is_state_known = request.state.is_none_or(|state| MessageState::try_from(state).is_ok());
    let selects_some = request.state.is_some() || !request.ids.is_empty();
    if is_state_known && request.all != selects_some { Ok(()) } else { Err(Error::InvalidPurge) }
}

/// Checks the name of a topic, and the changes to its settings.
///
/// # Errors
/// Fails if the name or the age is invalid.
pub fn settings(topic: &str, changes: Option<&TopicSettings>) -> Result<(), Error> {
    name(topic)?;
    let Some(changes) = changes else { return Ok(()) };

    match changes.max_age_ms() {
        0 | AGE_MS_MIN..=DELAY_MS_MAX => Ok(()),
        _ => Err(Error::MaxAge),
    }
}

/// Checks the acknowledgements and the appends of a transaction, but not its operations on keys.
///
/// # Errors
/// Fails if one of them is invalid, or if together they exceed the limits of a single request.
pub fn transact(request: &TransactRequest) -> Result<(), Error> {
    let TransactRequest { acks, appends, .. } = request;
    if acks.len().max(appends.len()) > TOPIC_OPS_MAX {
        return Err(Error::TooManyTopicOps);
    }

    acks.iter().try_for_each(ack)?;
    appends.iter().try_for_each(append)?;

    let deliveries: usize = acks.iter().map(|ack| ack.deliveries.len()).sum();
    if deliveries > MESSAGES_MAX {
        return Err(Error::AckCount);
    }

    let messages: usize = appends.iter().map(|append| append.messages.len()).sum();
    if messages > MESSAGES_MAX { Err(Error::TooManyMessages) } else { Ok(()) }
}

fn deliveries(topic: &str, deliveries: &[u64]) -> Result<(), Error> {
    name(topic)?;
    let is_valid = (1..=MESSAGES_MAX).contains(&deliveries.len());
    if is_valid { Ok(()) } else { Err(Error::AckCount) }
}

fn ids(topic: &str, ids: &[u64]) -> Result<(), Error> {
    name(topic)?;
    if ids.len() > MESSAGES_MAX { Err(Error::TooManyIds) } else { Ok(()) }
}

/// The remaining capacity of a reply.
#[derive(Debug)]
pub(crate) struct ReplyBudget {
    messages_left: usize,
    bytes_left: usize,
}

impl ReplyBudget {
    /// Creates a budget for at most `max` messages. A `max` of 0 means 1.
    pub(crate) fn new(max: u32) -> Self {
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        Self { messages_left: max.clamp(1, MESSAGES_MAX), bytes_left: REPLY_BYTES_MAX }
    }

    /// Reserves space for a list of `count` unknown deliveries.
    pub(crate) fn reserve_unknown(&mut self, count: usize) {
        self.bytes_left = self.bytes_left.saturating_sub(count * UNKNOWN_DELIVERY_BYTES);
    }

    /// Returns whether the reply has its maximum number of messages.
    pub(crate) fn is_exhausted(&self) -> bool {
        self.messages_left == 0
    }

    /// Reserves space for a message whose body and last error need `bytes`. Returns false if the
    /// message does not fit.
    pub(crate) fn try_reserve(&mut self, bytes: usize) -> bool {
        let bytes_left = self.bytes_left.checked_sub(bytes + MESSAGE_OVERHEAD);
        let (Some(messages_left), Some(bytes_left)) =
            (self.messages_left.checked_sub(1), bytes_left)
        else {
            return false;
        };

        *self = Self { messages_left, bytes_left };
        true
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::v1::Message;

    use super::*;

    fn appended(messages: &[usize]) -> Result<(), Error> {
        let messages = messages.iter().map(|length| vec![7; *length].into()).collect();
        append(&AppendRequest { topic: "t".into(), messages, delay_ms: 0 })
    }

    #[test]
    fn names_have_one_to_255_bytes() {
        assert_eq!(name(""), Err(Error::EmptyName));
        assert_eq!(name("t"), Ok(()));
        assert_eq!(name(&"t".repeat(255)), Ok(()));
        assert_eq!(name(&"t".repeat(256)), Err(Error::LongName));
        assert_eq!(name(&"ä".repeat(128)), Err(Error::LongName));
    }

    #[test]
    fn a_batch_has_messages_and_none_is_too_large() {
        assert_eq!(appended(&[]), Err(Error::NoMessages));
        assert_eq!(appended(&[0]), Ok(()));
        assert_eq!(appended(&[1, MESSAGE_BYTES_MAX]), Ok(()));
        assert_eq!(appended(&[1, MESSAGE_BYTES_MAX + 1]), Err(Error::MessageTooLarge));
        assert_eq!(appended(&[0; MESSAGES_MAX]), Ok(()));
        assert_eq!(appended(&[0; MESSAGES_MAX + 1]), Err(Error::TooManyMessages));

        let nameless =
            AppendRequest { topic: String::new(), messages: vec!["m".into()], delay_ms: 0 };
        assert_eq!(append(&nameless), Err(Error::EmptyName));
    }

    #[test]
    fn the_largest_message_fits_into_a_reply() {
        assert!(ReplyBudget::new(0).try_reserve(MESSAGE_BYTES_MAX + ERROR_BYTES_MAX));

        let mut two = ReplyBudget::new(2);
        assert!(two.try_reserve(0) && two.try_reserve(0) && !two.try_reserve(0));

        let mut full = ReplyBudget::new(u32::MAX);
        assert!(full.try_reserve(MESSAGE_BYTES_MAX));
        assert!(!full.try_reserve(REPLY_BYTES_MAX - MESSAGE_BYTES_MAX));
    }

    #[test]
    fn message_overhead_is_an_upper_bound() {
        use prost::Message as _;
        let message = Message {
            id: u64::MAX,
            body: vec![7; MESSAGE_BYTES_MAX].into(),
            delivery: u64::MAX,
            delivery_count: u32::MAX,
            sent_at: u64::MAX,
            last_error: "e".repeat(ERROR_BYTES_MAX),
            state: 1,
            dead_reason: 1,
            must_run_exclusively: true,
        };

        let bytes = quorate_proto::v1::TakeResponse { messages: vec![message] }.encoded_len();
        assert_eq!(bytes, MESSAGE_BYTES_MAX + ERROR_BYTES_MAX + MESSAGE_OVERHEAD);
    }
}
