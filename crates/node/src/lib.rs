// The example of the README is a `standalone_crate`, so its test only checks the types. A merged
// test would also generate the code of a whole node, which needs many seconds in each run.
#![doc = include_str!("../README.md")]
//!
//! # Guarantees
//!
//! - **Durable.** A command is synced on a majority before it is answered (§5.3, §8 of the Raft
//!   paper). A vote is synced before it is sent.
//! - **At most once.** A command is applied at most once, even across leader changes. If the
//!   proposing member stops first, the outcome is unknown ([`Error::Stopped`]). With
//!   [`Client::propose_with_key`], the caller can safely retry at any member.
//! - **Linearizable.** [`Client::propose`] and [`Client::read`] are linearizable.
//!   [`Node::stale_read`] trades freshness for availability.
//! - **At any member.** Every member accepts commands and reads, not only the leader.
//!
//! # Limits
//!
//! A member rejects a request at once if it exceeds one of these limits. After an overload, retry
//! with a growing delay, as [`Client`] does.
//!
//! - A command has at most [`COMMAND_BYTES_MAX`] bytes.
//! - A member holds at most 16,384 pending commands with 64 MiB, and 65,536 pending reads.
//!
//! For retries, the cluster stores replies of up to 1 MiB each: 64 MiB for [`Client::propose`], and
//! 64 MiB for [`Client::propose_with_key`]. A retry of any other command gets [`Error::ReplyLost`].
//!
//! # Compatibility
//!
//! Semantic versioning covers everything in this documentation, and before 1.0 a minor release may
//! break it. A new required method and a higher `rust-version` count as breaking changes. A new
//! variant of an error or a new field of a setting does not. The crates below this one, such as
//! `quorate-raft`, promise no stability beyond the names that this crate exports.
//!
//! # Internals
//!
//! The *driver* thread of a [`Node`] owns the replica and runs the peer streams. It reads events
//! from its inbox and emits their effects in batches. Other threads access the files, and run
//! commands and queries unless they are quick. If one is slow after all, a second thread takes over
//! as the driver. Clients call from their own threads and receive their replies in batches.
//!
//! Invariants:
//! - One thread at a time steps the replica. No lock is held while it does.
//! - Every queue has a named bound. If a queue is full, the request is rejected immediately.
//! - A failed sync, an unreadable log or a panic in the state machine stops the node. It serves no
//!   further requests, and [`Node::stopped`] returns the reason.

mod builder;
mod config;
mod driver;
mod error;
mod handle;
mod ids;
#[doc(hidden)]
pub mod internal;
mod log_texts;
mod membership;
mod metrics;
mod platform;
mod policies;
mod settings;
mod start;
mod status;
mod storage;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;

pub use builder::NodeBuilder;
pub use bytes::Bytes;
pub use error::{
    Error, FatalError, ForceError, Halted, JoinError, LeadershipTransferError, OpenError,
    StartError, TransferError,
};
pub use handle::MemberInfo;
pub use handle::backup_file::BackupError;
pub use handle::client::{Applied, Client};
pub use handle::typed::Node;
pub use membership::change::{ChangeError, ChangeErrorKind};
pub use metrics::{Histogram, Row as Metric, Sample};
pub use policies::{LeaseConfig, SnapshotPolicy};
pub use quorate_raft::{MemberKind, RoleName};
pub use quorate_replica::typed::{
    OnDisk, OnDiskStateMachine, Position, Record, Snapshot, StateMachine,
};
pub use quorate_replica::{EnqueueError, Release, Upgrade, Version, WriteSnapshot};
pub use quorate_tls::{Error as TlsError, Tls, TlsConfig, Version as TlsVersion};
pub use settings::{BATCH_COMMANDS_MAX, COMMAND_BYTES_MAX, ConfigError, Timing};
pub use status::{Leadership, NodeStatus};
pub use transport::SharedPort;
pub use transport::calls::{CallError, PeerCall};
