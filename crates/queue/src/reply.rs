//! Replies, and the encoding in which sessions cache them.
//!
//! A reply starts with the tag of its command and a status byte. Status 0 is followed by the
//! protobuf response; any other status is an error number. These numbers must never change their
//! meaning.

use prost::Message;
use quorate_proto::v1::{
    AckResponse, AppendResponse, CreateTopicResponse, DeleteTopicResponse, TakeResponse,
};

use crate::Error;
use crate::command::{
    TAG_ACK, TAG_APPEND, TAG_CREATE_TOPIC, TAG_DELETE_TOPIC, TAG_REDELIVER, TAG_TAKE, TAG_TAKE_WAIT,
};

/// The result of a command.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// The result of creating a topic.
    CreateTopic(Result<CreateTopicResponse, Error>),
    /// The result of deleting a topic.
    DeleteTopic(Result<DeleteTopicResponse, Error>),
    /// The result of appending messages.
    Append(Result<AppendResponse, Error>),
    /// The result of a take request.
    Take(Result<TakeResponse, Error>),
    /// The result of a take request from a waiting consumer.
    TakeWait(Result<TakeResponse, Error>),
    /// The result of an acknowledgement.
    Ack(Result<AckResponse, Error>),
    /// The result of a redelivery, which cannot fail.
    Redeliver,
    /// The command could not be decoded and changed nothing.
    Malformed(Error),
}

impl Reply {
    /// Returns whether the request is complete. A `TakeWait` that found no message has changed
    /// nothing, and should be retried with the same sequence number.
    #[must_use]
    pub fn is_final(&self) -> bool {
        match self {
            Self::TakeWait(Ok(response)) => !response.messages.is_empty(),
            Self::CreateTopic(_)
            | Self::DeleteTopic(_)
            | Self::Append(_)
            | Self::Take(_)
            | Self::TakeWait(Err(_))
            | Self::Ack(_)
            | Self::Redeliver
            | Self::Malformed(_) => true,
        }
    }

    /// Returns the length of the encoded reply, in bytes.
    pub fn encoded_len(&self) -> usize {
        2 + match self {
            Self::CreateTopic(result) => length(result),
            Self::DeleteTopic(result) => length(result),
            Self::Append(result) => length(result),
            Self::Take(result) | Self::TakeWait(result) => length(result),
            Self::Ack(result) => length(result),
            Self::Redeliver | Self::Malformed(_) => 0,
        }
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::CreateTopic(result) => put(out, TAG_CREATE_TOPIC, result),
            Self::DeleteTopic(result) => put(out, TAG_DELETE_TOPIC, result),
            Self::Append(result) => put(out, TAG_APPEND, result),
            Self::Take(result) => put(out, TAG_TAKE, result),
            Self::TakeWait(result) => put(out, TAG_TAKE_WAIT, result),
            Self::Ack(result) => put(out, TAG_ACK, result),
            Self::Redeliver => out.extend_from_slice(&[TAG_REDELIVER, OK]),
            Self::Malformed(error) => out.extend_from_slice(&[TAG_MALFORMED, number(*error)]),
        }
    }

    /// Decodes a reply. Returns `None` unless `bytes` contains exactly one valid reply.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (&[tag, outcome], body) = bytes.split_first_chunk::<2>()?;
        Some(match tag {
            TAG_CREATE_TOPIC => Self::CreateTopic(take(outcome, body)?),
            TAG_DELETE_TOPIC => Self::DeleteTopic(take(outcome, body)?),
            TAG_APPEND => Self::Append(take(outcome, body)?),
            TAG_TAKE => Self::Take(take(outcome, body)?),
            TAG_TAKE_WAIT => Self::TakeWait(take(outcome, body)?),
            TAG_ACK => Self::Ack(take(outcome, body)?),
            TAG_REDELIVER if outcome == OK && body.is_empty() => Self::Redeliver,
            TAG_MALFORMED if body.is_empty() => Self::Malformed(error(outcome)?),
            _ => return None,
        })
    }
}

fn length(result: &Result<impl Message, Error>) -> usize {
    result.as_ref().map_or(0, Message::encoded_len)
}

fn put(out: &mut Vec<u8>, tag: u8, result: &Result<impl Message, Error>) {
    match result {
        Ok(message) => {
            out.extend_from_slice(&[tag, OK]);
            message.encode(out).expect("the buffer grows as needed");
        }
        Err(error) => out.extend_from_slice(&[tag, number(*error)]),
    }
}

fn take<M: Message + Default>(outcome: u8, body: &[u8]) -> Option<Result<M, Error>> {
    match outcome {
        OK => M::decode(body).ok().map(Ok),
        _ if body.is_empty() => error(outcome).map(Err),
        _ => None,
    }
}

fn number(error: Error) -> u8 {
    match error {
        Error::Exists => 1,
        Error::NotFound => 2,
        Error::EmptyName => 3,
        Error::LongName => 4,
        Error::NoMessages => 5,
        Error::TooManyMessages => 6,
        Error::MessageTooLarge => 7,
        Error::TooManyTopics => 8,
        Error::Malformed => 9,
        Error::AckTime => 10,
        Error::AckCount => 11,
        Error::TooManyInFlight => 12,
    }
}

fn error(number: u8) -> Option<Error> {
    Some(match number {
        1 => Error::Exists,
        2 => Error::NotFound,
        3 => Error::EmptyName,
        4 => Error::LongName,
        5 => Error::NoMessages,
        6 => Error::TooManyMessages,
        7 => Error::MessageTooLarge,
        8 => Error::TooManyTopics,
        9 => Error::Malformed,
        10 => Error::AckTime,
        11 => Error::AckCount,
        12 => Error::TooManyInFlight,
        _ => return None,
    })
}

const OK: u8 = 0;

/// The tag of the reply to a malformed command. It is the last tag in the queue's range, and no
/// command may use it.
const TAG_MALFORMED: u8 = 0x9f;

#[cfg(test)]
mod tests {
    use crate::check::{DELIVERY_OVERHEAD, MESSAGE_OVERHEAD, REPLY_BYTES_MAX, to_proto};

    use super::*;

    fn bytes(reply: &Reply) -> Vec<u8> {
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        assert_eq!(bytes.len(), reply.encoded_len());
        bytes
    }

    fn taken(messages: &[&[u8]]) -> TakeResponse {
        let messages = (1..).zip(messages).map(|(id, message)| to_proto(id, message)).collect();
        TakeResponse { messages }
    }

    #[test]
    fn replies_round_trip() {
        let mut replies = vec![
            Reply::CreateTopic(Ok(CreateTopicResponse { created: 7 })),
            Reply::DeleteTopic(Ok(DeleteTopicResponse { deleted: 7 })),
            Reply::Append(Ok(AppendResponse { first_id: 7 })),
            Reply::Take(Ok(taken(&[]))),
            Reply::Take(Ok(taken(&[b"a", b""]))),
            Reply::TakeWait(Ok(taken(&[b"a", b""]))),
        ];
        for error in (0..=u8::MAX).filter_map(error) {
            replies.extend([
                Reply::CreateTopic(Err(error)),
                Reply::DeleteTopic(Err(error)),
                Reply::Append(Err(error)),
                Reply::Take(Err(error)),
                Reply::TakeWait(Err(error)),
                Reply::Malformed(error),
            ]);
        }
        assert_eq!(replies.len(), 6 + 12 * 6);
        for reply in replies {
            assert!(reply.is_final());
            assert_eq!(Reply::decode(&bytes(&reply)), Some(reply));
        }
    }

    #[test]
    fn only_an_empty_take_wait_is_pending() {
        assert!(!Reply::TakeWait(Ok(taken(&[]))).is_final());
        assert!(Reply::Take(Ok(taken(&[]))).is_final());
    }

    #[test]
    fn message_overhead_is_an_upper_bound() {
        let body = vec![7; REPLY_BYTES_MAX - MESSAGE_OVERHEAD];
        let reply = Reply::Take(Ok(TakeResponse { messages: vec![to_proto(u64::MAX, &body)] }));
        assert!(reply.encoded_len() <= 1 << 20, "{}", reply.encoded_len());
        let least = TakeResponse { messages: vec![to_proto(1, b"")] }.encoded_len();
        assert!(least <= MESSAGE_OVERHEAD);
        let mut message = to_proto(0, b"");
        (message.delivery, message.delivery_count) = (u64::MAX, u32::MAX);
        assert_eq!(message.encoded_len(), DELIVERY_OVERHEAD);
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        for bytes in [
            &b""[..],
            b"\x90",
            b"\x01\0",
            b"\x97\0",
            b"\x90\x0d",
            b"\x90\x01x",
            b"\x9f\0",
            b"\x9f\x09x",
            b"\x90\0\xff",
        ] {
            assert_eq!(Reply::decode(bytes), None, "{bytes:?}");
        }
    }
}
