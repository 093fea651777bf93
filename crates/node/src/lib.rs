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
//! - **Linearizable.** [`Node::propose`] and [`Node::read`] are linearizable. [`Node::stale_read`]
//!   trades freshness for availability.
//! - **At any member.** Every member accepts commands and reads, not only the leader.
//!
//! # Internals
//!
//! The *driver* thread of a [`RawNode`] owns the replica and runs the peer streams. It reads events
//! from its inbox and emits their effects in batches. Other threads apply commands and access the
//! files, so slow work never blocks the driver. Clients call from their own threads and receive
//! their replies in batches.
//!
//! Invariants:
//! - One thread steps the replica. No lock is held while it does.
//! - Every queue has a named bound. If a queue is full, the request is rejected immediately.
//! - A failed sync, an unreadable log or a panic in the state machine stops the node. It serves no
//!   further requests, and [`RawNode::stopped`] returns the reason.

mod builder;
mod config;
mod driver;
mod error;
#[doc(hidden)]
pub mod log_texts;
mod membership;
pub mod metrics;
mod node;
mod platform;
#[doc(hidden)]
pub mod start;
mod status;
#[cfg(feature = "testing")]
pub mod testing;
mod transport;

pub use builder::NodeBuilder;
pub use bytes::Bytes;
pub use config::{Bootstrap, ConfigError, Names, NodeConfig, Peer, Timing};
pub use driver::new_directory_id;
pub use driver::timeline::Stages;
pub use error::{Error, FatalError, Halted, LeadershipTransferError, StartError};
pub use membership::change::{Change, ChangeError, ChangeErrorKind};
pub use node::backup_file::BackupError;
pub use node::client::Client;
pub use node::typed::Node;
pub use node::{COMMAND_BYTES_MAX, MemberInfo, RawNode};
#[doc(hidden)]
pub use platform::Platform;
#[cfg(not(feature = "testing"))]
pub use quorate_log::RealDisk as Storage;
pub use quorate_log::{EARLIER_RELEASE, EntryKind};
pub use quorate_net::Listener;
pub use quorate_raft::{
    Index, LeaseConfig, MemberKind, Membership, NodeId, ReplicationState, RoleName, Term,
    TransferError,
};
pub use quorate_replica::typed::{self, Snapshot, StateMachine};
pub use quorate_replica::{
    Availability, Checkpoint, Command, DeltaReader, EncodeDelta, EnqueueError, History, Impairment,
    Members, OpenError, RawStateMachine, Release, ReplyMode, SnapshotPolicy, UnsupportedVersion,
    Upgrade, UpgradePolicy, Version, WriteSnapshot, sessions,
};
#[cfg(feature = "certs")]
pub use quorate_tls::pki;
pub use quorate_tls::{Error as TlsError, Tls, TlsConfig, Version as TlsVersion};
pub use start::join::JoinError;
pub use start::survivors::ForceError;
pub use status::{EntryDetail, Leadership, NodeDetail, NodeStatus, PeerDetail, TimerDetail};
#[cfg(feature = "testing")]
pub use testing::Storage;
pub use transport::SharedPort;
pub use transport::calls::{CallError, PeerCall};

/// Returns bytes that no other process chooses or guesses, for ids and secrets.
///
/// The server uses it too, but it is no part of the API for embedders.
#[doc(hidden)]
#[must_use]
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    bytes
}
