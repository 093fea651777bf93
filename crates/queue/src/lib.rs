//! A state machine for message queues, called topics. Each message is delivered once, in FIFO
//! order. If a consumer asks for it, a message is redelivered until it is acknowledged.
//!
//! [`Topics`] applies commands in log order, on one thread. Any number of [`Reader`]s can read
//! concurrently. The same commands produce the same topics, replies and [`Topics::state_hash`] on
//! every member.
//!
//! # Design
//!
//! - Topics are ordered by their creation number, which is never reused.
//! - Messages are copied from the log into chunks. Each topic numbers its messages from 1, and
//!   consumers receive these numbers as IDs.
//! - A [`Snapshot`] copies one pointer per chunk and no messages. Only the last chunk of a topic
//!   can change. If a snapshot shares that chunk, the next append starts a new one.
//!
//! # Invariants
//!
//! - The result of a command depends only on earlier commands. It never depends on clocks,
//!   randomness, hash map order, member settings or readers.
//! - Commands are atomic: a batch of messages is appended completely or not at all.
//! - The reply to a take request always fits into the session cache ([`check::REPLY_BYTES_MAX`]),
//!   so a retry receives the same messages.
//! - No command and no invalid snapshot causes a panic.
//!
//! # Out of scope
//!
//! The session layer identifies clients and deduplicates their requests. The server implements
//! waiting for messages, and uses an [`Observer`] to learn about new ones. It also measures the
//! time for acknowledgements, and proposes [redeliveries](Topics::redeliver).

pub mod check;
mod deliveries;
mod error;
mod hash;
mod messages;
mod snapshot;
mod state;
mod topics;

pub use error::Error;
pub use quorate_codec::ReplyMode;
pub use snapshot::{Loaded, MAGIC, RestoreError, Snapshot, load};
pub use state::Status;
pub use topics::{Observer, Reader, Topics};
