//! Request errors. Their texts and codes are in the table of [`ErrorKind`].

use quorate_proto::{Code, ErrorKind};

use crate::limits::{MESSAGE_BYTES_MAX, MESSAGES_MAX, NAME_BYTES_MAX, TOPIC_OPS_MAX, TOPICS_MAX};

/// The reason for rejecting a request. A rejected request changes nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.kind())]
pub enum Error {
    /// A topic with this name already exists.
    Exists,
    /// The topic does not exist.
    NotFound,
    /// The topic name is empty.
    #[error("{}", self.kind().text_with(&[NAME_BYTES_MAX]))]
    EmptyName,
    /// The topic name exceeds [`NAME_BYTES_MAX`].
    #[error("{}", self.kind().text_with(&[NAME_BYTES_MAX]))]
    LongName,
    /// The append request contains no messages.
    NoMessages,
    /// The append request exceeds [`MESSAGES_MAX`].
    #[error("{}", self.kind().text_with(&[MESSAGES_MAX]))]
    TooManyMessages,
    /// A message exceeds [`MESSAGE_BYTES_MAX`].
    #[error("{}", self.kind().text_with(&[MESSAGE_BYTES_MAX]))]
    MessageTooLarge,
    /// The number of topics has reached [`TOPICS_MAX`].
    #[error("{}", self.kind().text_with(&[TOPICS_MAX]))]
    TooManyTopics,
    /// The time for an acknowledgement is out of range.
    AckTime,
    /// An acknowledgement lists no deliveries, or more than [`MESSAGES_MAX`].
    #[error("{}", self.kind().text_with(&[MESSAGES_MAX]))]
    AckCount,
    /// A purge or a redrive lists more than [`MESSAGES_MAX`] IDs.
    #[error("{}", self.kind().text_with(&[MESSAGES_MAX]))]
    TooManyIds,
    /// A delay is too long, also for its topic's maximum age.
    Delay,
    /// The maximum age of a topic is out of range.
    MaxAge,
    /// The options of a negative acknowledgement contradict each other.
    InvalidNack,
    /// A purge does not select its messages in exactly one way.
    InvalidPurge,
    /// A user other than root would raise or remove a limit on the size.
    SizeLimitNeedsRoot,
    /// The messages would exceed the topic's own limit.
    TopicFull,
    /// The messages would exceed the topic's part of the space that all topics share.
    TopicsFull,
    /// A transaction acknowledges a delivery that has ended, or is not the newest.
    DeliveryLost,
    /// A transaction exceeds [`TOPIC_OPS_MAX`].
    #[error("{}", self.kind().text_with(&[TOPIC_OPS_MAX]))]
    TooManyTopicOps,
    /// A delay or a maximum age would begin at a time on which the voters have not agreed.
    NoAgreedTime,
    /// A read arrived after [`Topics::discard`](crate::Topics::discard).
    Discarded,
}

impl Error {
    /// The errors that sessions save. They save their positions, so only append to the list.
    pub const ALL: [Self; 20] = [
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
        Self::TooManyIds,
        Self::Delay,
        Self::MaxAge,
        Self::InvalidNack,
        Self::InvalidPurge,
        Self::SizeLimitNeedsRoot,
        Self::TopicFull,
        Self::TopicsFull,
        Self::DeliveryLost,
        Self::TooManyTopicOps,
    ];

    /// Returns the kind, which determines the text and the code.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Exists => ErrorKind::TopicExists,
            Self::NotFound => ErrorKind::TopicNotFound,
            Self::EmptyName => ErrorKind::EmptyTopicName,
            Self::LongName => ErrorKind::LongTopicName,
            Self::NoMessages => ErrorKind::NoMessages,
            Self::TooManyMessages => ErrorKind::TooManyMessages,
            Self::MessageTooLarge => ErrorKind::MessageTooLarge,
            Self::TooManyTopics => ErrorKind::TooManyTopics,
            Self::AckTime => ErrorKind::InvalidAckTime,
            Self::AckCount => ErrorKind::InvalidAckCount,
            Self::TooManyIds => ErrorKind::TooManyIds,
            Self::Delay => ErrorKind::InvalidDelay,
            Self::MaxAge => ErrorKind::InvalidMaxAge,
            Self::InvalidNack => ErrorKind::InvalidNack,
            Self::InvalidPurge => ErrorKind::InvalidPurge,
            Self::SizeLimitNeedsRoot => ErrorKind::SizeLimitNeedsRoot,
            Self::TopicFull => ErrorKind::TopicFull,
            Self::TopicsFull => ErrorKind::TopicsFull,
            Self::DeliveryLost => ErrorKind::DeliveryLost,
            Self::TooManyTopicOps => ErrorKind::TooManyTopicOps,
            Self::NoAgreedTime => ErrorKind::NoAgreedTime,
            Self::Discarded => ErrorKind::LoadingSnapshot,
        }
    }

    /// Returns the gRPC status code.
    pub fn code(&self) -> Code {
        self.kind().code()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_text_has_its_numbers_and_reveals_its_kind() {
        for error in Error::ALL {
            assert_eq!(ErrorKind::of(&error.to_string()), Some(error.kind()));
        }
    }
}
