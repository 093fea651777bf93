//! Stateless request validation, and the limits of the state machine.
//!
//! Requests are validated before they are proposed and again when they are applied. The limits are
//! therefore part of the state machine, and are equal on all members.

use quorate_proto::v1::{AppendRequest, Message};

use crate::Error;

/// The maximum length of a topic name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of topics.
pub const TOPICS_MAX: usize = 10_000;

/// The maximum size of a message, in bytes. A message must fit into a reply that sessions cache.
pub const MESSAGE_BYTES_MAX: usize = 1_000_000;

/// The maximum number of messages in one append or take request.
pub const MESSAGES_MAX: usize = 10_000;

/// The maximum size of a reply, including [`MESSAGE_OVERHEAD`] for each message.
///
/// This is just below the largest reply that sessions cache. A larger reply would not be cached, so
/// a client that retried would lose the messages already removed for it.
pub const REPLY_BYTES_MAX: usize = (1 << 20) - 16;

/// The maximum protobuf overhead of a message in a reply, in bytes. It covers three tags, the
/// message length, the ID and the body length.
pub const MESSAGE_OVERHEAD: usize = 1 + 4 + 1 + 10 + 1 + 4;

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

    /// Reserves space for a message. Returns false if the message does not fit.
    pub(crate) fn try_reserve(&mut self, message: &[u8]) -> bool {
        let bytes_left = self.bytes_left.checked_sub(message.len() + MESSAGE_OVERHEAD);
        let (Some(messages_left), Some(bytes_left)) =
            (self.messages_left.checked_sub(1), bytes_left)
        else {
            return false;
        };
        *self = Self { messages_left, bytes_left };
        true
    }
}

/// Copies a stored message into its protobuf form.
pub(crate) fn to_proto(id: u64, body: &[u8]) -> Message {
    Message { id, body: bytes::Bytes::copy_from_slice(body) }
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
}
