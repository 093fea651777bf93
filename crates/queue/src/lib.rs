//! A state machine for message queues, called topics. Each message is delivered to one consumer at
//! a time, in FIFO order. If a consumer asks for it, a message is redelivered until it is
//! acknowledged.
//!
//! [`Topics`] applies commands in log order, on one thread. Any number of [`Reader`]s can read
//! concurrently. The same commands produce the same topics, replies and [`Topics::state_hash`] on
//! every member.
//!
//! # The life of a message
//!
//! ```text
//!  append ──► delayed ──tick──► waiting ──take──► in flight ──ack──► gone
//!                ▲               │   ▲               │
//!                └───────────────│───┴───────────────┤ nack, or an expired timer
//!                        max age ▼                   ▼ max deliveries, or a permanent failure
//!                                └─────► dead ◄──────┘
//!                                         └──redrive──► waiting
//! ```
//!
//! # Design
//!
//! - Topics are ordered by their creation number, which is never reused.
//! - Each topic numbers its messages, and keeps all of them in one table by that ID. A message
//!   records its own stage. The queues of waiting, delayed, running and dead messages are only
//!   indexes of that table.
//! - A [`Snapshot`] shares the pages of the tables, and copies neither messages nor indexes.
//! - A message's body never changes. A checkpoint therefore writes it once, into a delta.
//!
//! # Invariants
//!
//! - The result of a command depends only on itself and earlier commands, and not on local clocks,
//!   randomness, hash map order, member settings or readers.
//! - Commands are atomic: a batch of messages is appended completely or not at all.
//! - A message never changes its topic or its ID.
//! - Only a consumer, a purge, a deletion or the setting `discard_dead` removes a message.
//! - The reply to a take request always fits into the session cache ([`check::REPLY_BYTES_MAX`]),
//!   so a retry receives the same messages.
//! - No command and no invalid snapshot causes a panic.
//!
//! # Out of scope
//!
//! The session layer identifies clients and deduplicates their requests. The server implements
//! waiting for messages, and uses an [`Observer`] to learn about new ones. It also measures time,
//! and proposes [redeliveries](Topics::redeliver) and [ticks](Topics::tick).

pub mod check;
mod commands;
mod defragment;
mod error;
mod hash;
mod limits;
mod messages;
mod progress;
mod reader;
mod snapshot;
mod state;
mod superseded;
mod topic;
mod topics;

pub use commands::Proposal;
pub use commands::appends::FREE_SPACE_FACTOR;
pub use commands::settings::Caller;
pub use defragment::Defragmentation;
pub use error::Error;
pub use progress::{EXPIRED_TEXT, INTERRUPTED_TEXT, OMITTED_TEXT};
pub use quorate_codec::ReplyMode;
pub use reader::Reader;
pub use snapshot::{
    Loaded, LostMessages, MAGIC, Remains, RestoreError, Snapshot, load, load_with_contents,
};
pub use state::Status;
pub use topics::{Observer, Topics};
