//! Stateless request validation, and the limits of the state machine.
//!
//! Requests are validated before they are proposed and again when they are applied. The limits are
//! therefore part of the state machine, and are equal on all members.

use quorate_proto::v1::{AckRequest, AppendRequest, Message, TakeRequest};

use crate::Error;

/// The maximum length of a topic name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of topics.
pub const TOPICS_MAX: usize = 10_000;

/// The maximum size of a message, in bytes. A message must fit into a reply that sessions cache.
pub const MESSAGE_BYTES_MAX: usize = 1_000_000;

/// The maximum number of messages in one append, take or acknowledgement.
pub const MESSAGES_MAX: usize = 10_000;

/// The maximum size of a reply, including [`MESSAGE_OVERHEAD`] for each message.
///
/// This is just below the largest reply that sessions cache. A larger reply would not be cached, so
/// a client that retried would lose the messages already removed for it.
pub const REPLY_BYTES_MAX: usize = (1 << 20) - 16;

/// The maximum protobuf overhead of a message in a reply, in bytes. It covers three tags, the
/// message length, the ID and the body length.
pub const MESSAGE_OVERHEAD: usize = 1 + 4 + 1 + 10 + 1 + 4;

/// The additional overhead of a message that needs an acknowledgement, in bytes. It covers two
/// tags, the delivery number and the number of deliveries.
pub const DELIVERY_OVERHEAD: usize = 1 + 10 + 1 + 5;

/// The maximum number of messages in flight, over all topics.
pub const IN_FLIGHT_MAX: usize = 100_000;

/// The maximum time for an acknowledgement, in milliseconds: 24 hours.
pub const ACK_WITHIN_MS_MAX: u64 = 24 * 60 * 60 * 1000;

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
/// Fails if the name is invalid, the batch is empty or too long, or a message is too large.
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

    Ok(())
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
    name(&request.topic)?;
    let is_valid = (1..=MESSAGES_MAX).contains(&request.deliveries.len());
    if is_valid { Ok(()) } else { Err(Error::AckCount) }
}

/// The remaining capacity of a reply.
#[derive(Debug)]
pub(crate) struct ReplyBudget {
    messages_left: usize,
    bytes_left: usize,
    /// The bytes that each message needs in addition to its body.
    overhead: usize,
}

impl ReplyBudget {
    /// Creates a budget for at most `max` messages. A `max` of 0 means 1.
    pub(crate) fn new(max: u32) -> Self {
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        Self {
            messages_left: max.clamp(1, MESSAGES_MAX),
            bytes_left: REPLY_BYTES_MAX,
            overhead: MESSAGE_OVERHEAD,
        }
    }

    /// Creates a budget for messages that have delivery numbers.
    pub(crate) fn for_deliveries(max: u32) -> Self {
        Self { overhead: MESSAGE_OVERHEAD + DELIVERY_OVERHEAD, ..Self::new(max) }
    }

    /// Reserves space for a message. Returns false if the message does not fit.
    pub(crate) fn try_reserve(&mut self, message: &[u8]) -> bool {
        let bytes_left = self.bytes_left.checked_sub(message.len() + self.overhead);
        let (Some(messages_left), Some(bytes_left)) =
            (self.messages_left.checked_sub(1), bytes_left)
        else {
            return false;
        };

        *self = Self { messages_left, bytes_left, ..*self };
        true
    }
}

/// Copies a stored message into its protobuf form.
pub(crate) fn to_proto(id: u64, body: &[u8]) -> Message {
    Message { id, body: bytes::Bytes::copy_from_slice(body), ..Message::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn appended(messages: &[usize]) -> Result<(), Error> {
        let messages = messages.iter().map(|length| vec![7; *length].into()).collect();
        append(&AppendRequest { topic: "t".into(), messages })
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

        let nameless = AppendRequest { topic: String::new(), messages: vec!["m".into()] };
        assert_eq!(append(&nameless), Err(Error::EmptyName));
    }

    #[test]
    fn the_largest_message_fits_into_a_reply() {
        assert!(ReplyBudget::new(0).try_reserve(&vec![0; MESSAGE_BYTES_MAX]));

        let mut two = ReplyBudget::new(2);
        assert!(two.try_reserve(b"") && two.try_reserve(b"") && !two.try_reserve(b""));

        let mut full = ReplyBudget::new(u32::MAX);
        assert!(full.try_reserve(&vec![0; MESSAGE_BYTES_MAX]));
        assert!(!full.try_reserve(&vec![0; REPLY_BYTES_MAX - MESSAGE_BYTES_MAX]));
    }

    #[test]
    fn message_overhead_is_an_upper_bound() {
        use prost::Message as _;
        let body = vec![7; REPLY_BYTES_MAX - MESSAGE_OVERHEAD];
        let messages = vec![to_proto(u64::MAX, &body)];
        assert!(quorate_proto::v1::TakeResponse { messages }.encoded_len() <= REPLY_BYTES_MAX);

        let mut message = to_proto(0, b"");
        message.delivery = u64::MAX;
        message.delivery_count = u32::MAX;
        assert_eq!(message.encoded_len(), DELIVERY_OVERHEAD);
    }
}
