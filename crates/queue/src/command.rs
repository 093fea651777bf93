//! Commands and their encoding in the log.
//!
//! A command is a one-byte tag followed by the protobuf request. Tags are part of the log format
//! and must never change their meaning.

use std::ops::RangeInclusive;

use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, Redelivery, TakeRequest,
};

use crate::Error;

/// The tags that are reserved for queue commands, including unused ones. If several state machines
/// share a log, the tag selects the state machine.
pub const TAGS: RangeInclusive<u8> = 0x90..=0x9f;

/// Returns whether an encoded command belongs to the queue.
#[must_use]
pub fn is_command(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|tag| TAGS.contains(tag))
}

/// A change to the topics.
#[derive(Clone, Debug, PartialEq)]
pub enum Command {
    /// Creates a topic.
    CreateTopic(CreateTopicRequest),
    /// Deletes a topic.
    DeleteTopic(DeleteTopicRequest),
    /// Appends messages to a topic.
    Append(AppendRequest),
    /// Removes and returns the oldest messages of a topic.
    Take(TakeRequest),
    /// A take request from a waiting consumer. If the topic is empty, the request stays pending
    /// ([`Reply::is_final`](crate::Reply::is_final)).
    TakeWait(TakeRequest),
    /// Removes messages that are in flight.
    Ack(AckRequest),
    /// Returns messages that are in flight to their topics.
    Redeliver(Redelivery),
}

impl Command {
    /// Encodes the command for the log.
    pub fn encode(&self) -> Bytes {
        let mut bytes = BytesMut::with_capacity(self.encoded_len());
        self.encode_to(&mut bytes);
        bytes.freeze()
    }

    /// Returns the length of the encoded command, in bytes.
    pub fn encoded_len(&self) -> usize {
        1 + match self {
            Self::CreateTopic(request) => request.encoded_len(),
            Self::DeleteTopic(request) => request.encoded_len(),
            Self::Append(request) => request.encoded_len(),
            Self::Take(request) | Self::TakeWait(request) => request.encoded_len(),
            Self::Ack(request) => request.encoded_len(),
            Self::Redeliver(request) => request.encoded_len(),
        }
    }

    /// Appends the encoded command to `bytes`, which may already contain a prefix.
    pub fn encode_to(&self, bytes: &mut BytesMut) {
        match self {
            Self::CreateTopic(request) => encode(bytes, TAG_CREATE_TOPIC, request),
            Self::DeleteTopic(request) => encode(bytes, TAG_DELETE_TOPIC, request),
            Self::Append(request) => encode(bytes, TAG_APPEND, request),
            Self::Take(request) => encode(bytes, TAG_TAKE, request),
            Self::TakeWait(request) => encode(bytes, TAG_TAKE_WAIT, request),
            Self::Ack(request) => encode(bytes, TAG_ACK, request),
            Self::Redeliver(request) => encode(bytes, TAG_REDELIVER, request),
        }
    }

    /// Decodes a command. Messages are slices of `bytes`, not copies.
    ///
    /// # Errors
    /// Returns [`Error::Malformed`] if the bytes are not a valid command.
    pub fn decode(bytes: &Bytes) -> Result<Self, Error> {
        let (&tag, _) = bytes.split_first().ok_or(Error::Malformed)?;
        let body = bytes.slice(1..);
        match tag {
            TAG_CREATE_TOPIC => CreateTopicRequest::decode(body).map(Self::CreateTopic),
            TAG_DELETE_TOPIC => DeleteTopicRequest::decode(body).map(Self::DeleteTopic),
            TAG_APPEND => AppendRequest::decode(body).map(Self::Append),
            TAG_TAKE => TakeRequest::decode(body).map(Self::Take),
            TAG_TAKE_WAIT => TakeRequest::decode(body).map(Self::TakeWait),
            TAG_ACK => AckRequest::decode(body).map(Self::Ack),
            TAG_REDELIVER => Redelivery::decode(body).map(Self::Redeliver),
            _ => return Err(Error::Malformed),
        }
        .map_err(|_| Error::Malformed)
    }
}

fn encode(bytes: &mut BytesMut, tag: u8, request: &impl Message) {
    bytes.put_u8(tag);
    request.encode(bytes).expect("the buffer grows as needed");
}

pub(crate) const TAG_CREATE_TOPIC: u8 = 0x90;
pub(crate) const TAG_DELETE_TOPIC: u8 = 0x91;
pub(crate) const TAG_APPEND: u8 = 0x92;
pub(crate) const TAG_TAKE: u8 = 0x93;
pub(crate) const TAG_TAKE_WAIT: u8 = 0x94;
pub(crate) const TAG_ACK: u8 = 0x95;
pub(crate) const TAG_REDELIVER: u8 = 0x96;

#[cfg(test)]
mod tests {
    use super::*;

    fn take() -> TakeRequest {
        TakeRequest { topic: "t".into(), max: 7, ack_within_ms: 0 }
    }

    #[test]
    fn commands_round_trip() {
        let commands = [
            Command::CreateTopic(CreateTopicRequest { topic: "t".into() }),
            Command::DeleteTopic(DeleteTopicRequest { topic: "t".into() }),
            Command::Append(AppendRequest { topic: "t".into(), messages: vec!["m".into()] }),
            Command::Take(take()),
            Command::TakeWait(take()),
        ];
        for command in commands {
            let bytes = command.encode();
            assert_eq!(bytes.len(), command.encoded_len());
            assert!(is_command(&bytes));
            assert_eq!(Command::decode(&bytes), Ok(command));
        }
    }

    #[test]
    fn the_tags_are_the_format_of_the_log() {
        let create = Command::CreateTopic(CreateTopicRequest { topic: "t".into() });
        assert_eq!(create.encode(), Bytes::from_static(b"\x90\x0a\x01t"));
        let delete = Command::DeleteTopic(DeleteTopicRequest::default());
        assert_eq!(delete.encode(), Bytes::from_static(b"\x91"));
        let messages = vec!["m".into(), Bytes::new()];
        let append = Command::Append(AppendRequest { topic: "t".into(), messages });
        assert_eq!(append.encode(), Bytes::from_static(b"\x92\x0a\x01t\x12\x01m\x12\0"));
        let bytes = Bytes::from_static(b"\x93\x0a\x01t\x10\x07");
        assert_eq!(Command::Take(take()).encode(), bytes);
        let bytes = Bytes::from_static(b"\x94\x0a\x01t\x10\x07");
        assert_eq!(Command::TakeWait(take()).encode(), bytes);
        let ack = Command::Ack(AckRequest { topic: "t".into(), deliveries: vec![7] });
        assert_eq!(ack.encode(), Bytes::from_static(b"\x95\x0a\x01t\x12\x01\x07"));
        let redeliver = Command::Redeliver(Redelivery { deliveries: vec![7] });
        assert_eq!(redeliver.encode(), Bytes::from_static(b"\x96\x0a\x01\x07"));
    }

    #[test]
    fn malformed_bytes_are_rejected() {
        for bytes in
            [&b""[..], b"\x01", b"\x97", b"\x90\xff", b"\x90\x0a\x01\xff", b"\x93\x0a\x09t"]
        {
            assert_eq!(Command::decode(&Bytes::from_static(bytes)), Err(Error::Malformed));
        }
        assert!(!is_command(b"") && !is_command(b"\x01") && is_command(b"\x9f"));
    }
}
