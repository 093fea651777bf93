//! Request errors.

use quorate_proto::Code;

use crate::check::{IN_FLIGHT_MAX, MESSAGE_BYTES_MAX, MESSAGES_MAX, NAME_BYTES_MAX, TOPICS_MAX};

/// The reason for rejecting a request. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A topic with this name already exists.
    #[error("quorate: the topic already exists")]
    Exists,
    /// The topic does not exist.
    #[error("quorate: topic not found; create it first")]
    NotFound,
    /// The topic name is empty.
    #[error("quorate: the topic name is empty; use 1 to {NAME_BYTES_MAX} bytes")]
    EmptyName,
    /// The topic name exceeds [`NAME_BYTES_MAX`].
    #[error("quorate: the topic name is too long; use 1 to {NAME_BYTES_MAX} bytes")]
    LongName,
    /// The append request contains no messages.
    #[error("quorate: no messages to append; provide at least one, which may be empty")]
    NoMessages,
    /// The append request exceeds [`MESSAGES_MAX`].
    #[error("quorate: too many messages in one request; append at most {MESSAGES_MAX}")]
    TooManyMessages,
    /// A message exceeds [`MESSAGE_BYTES_MAX`].
    #[error("quorate: the message is too large; the limit is {MESSAGE_BYTES_MAX} bytes")]
    MessageTooLarge,
    /// The number of topics has reached [`TOPICS_MAX`].
    #[error("quorate: the limit of {TOPICS_MAX} topics has been reached; delete a topic first")]
    TooManyTopics,
    /// The time for an acknowledgement is out of range.
    #[error("quorate: the time for the acknowledgement is out of range; use 1 ms to 24 hours")]
    AckTime,
    /// An acknowledgement lists no deliveries, or more than [`MESSAGES_MAX`].
    #[error("quorate: invalid number of deliveries; acknowledge 1 to {MESSAGES_MAX} per request")]
    AckCount,
    /// The number of messages in flight has reached [`IN_FLIGHT_MAX`].
    #[error("quorate: {IN_FLIGHT_MAX} messages are already in flight; acknowledge some first")]
    TooManyInFlight,
    /// A read arrived after [`Topics::discard`](crate::Topics::discard).
    #[error("quorate: this member is loading a snapshot; retry, or use another member")]
    Discarded,
}

impl Error {
    /// All errors of writes. Sessions save their positions, so only append to the list.
    pub const ALL: [Self; 11] = [
        Self::Exists,
        Self::NotFound,
        Self::EmptyName,
        Self::LongName,
        Self::NoMessages,
        Self::TooManyMessages,
        Self::MessageTooLarge,
        Self::TooManyTopics,
        Self::AckTime,
        Self::AckCount,
        Self::TooManyInFlight,
    ];

    /// Returns the gRPC status code for this error.
    pub fn code(&self) -> Code {
        match self {
            Self::Exists => Code::AlreadyExists,
            Self::NotFound => Code::NotFound,
            Self::EmptyName
            | Self::LongName
            | Self::NoMessages
            | Self::TooManyMessages
            | Self::MessageTooLarge
            | Self::AckTime
            | Self::AckCount => Code::InvalidArgument,
            Self::TooManyTopics | Self::TooManyInFlight => Code::ResourceExhausted,
            Self::Discarded => Code::Unavailable,
        }
    }
}
