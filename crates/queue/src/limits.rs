//! The limits that both the checks and the texts of the errors name.

/// The maximum size of a message, in bytes. A message must fit into a reply that sessions cache.
pub const MESSAGE_BYTES_MAX: usize = 1_000_000;

/// The maximum number of messages in one append, take or acknowledgement.
pub const MESSAGES_MAX: usize = 10_000;

/// The maximum length of a topic name, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// The maximum number of appends in a transaction, and also that of its acknowledgements.
pub const TOPIC_OPS_MAX: usize = 128;

/// The number of topics from which only root can create another one.
pub const TOPICS_MAX: usize = 10_000;
