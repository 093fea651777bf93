//! A deterministic combination of Raft core, log and state machine: inputs go in, effects come out.
//!
//! A [`Replica`] contains the logic of one cluster member. It has no threads, clocks or sockets,
//! and all randomness comes from its seed. A driver (a node or the simulator) calls one method per
//! input and then polls for [`Effects`]. These are messages to send, a [`quorate_log::SyncJob`] to
//! run, replies to proposals, and reads that may be served. The same calls always produce the same
//! effects.
//!
//! To run a real member, use `quorate-node`. This is a minimal driver for a single-member cluster:
//!
//! ```
//! use std::io::{self, Read};
//! use std::time::Duration;
//!
//! use bytes::Bytes;
//! use quorate_log::{Identity, MemDisk, Options};
//! use quorate_raft::{Config, Instant, Membership, NodeId};
//! use quorate_replica::{
//!     CheckPolicy, Command, Members, Replica, Setup, SnapshotPolicy, RawStateMachine, ReplyMode,
//!     WriteSnapshot,
//! };
//!
//! /// Counts the bytes of all commands.
//! struct Bytecount(usize);
//!
//! impl RawStateMachine for Bytecount {
//!     type Reply = usize;
//!
//!     fn apply(&mut self, commands: &[Command], replies: &mut Vec<usize>) {
//!         for command in commands {
//!             self.0 += command.body.len();
//!             if command.reply_mode == ReplyMode::Reply {
//!                 replies.push(self.0);
//!             }
//!         }
//!     }
//!
//!     fn snapshot(&self) -> WriteSnapshot {
//!         let count = self.0 as u64;
//!         Box::new(move |out| out.write_all(&count.to_be_bytes()))
//!     }
//!
//!     fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
//!         let mut count = [0; 8];
//!         from.read_exact(&mut count)?;
//!         self.0 = usize::try_from(u64::from_be_bytes(count)).map_err(io::Error::other)?;
//!         Ok(())
//!     }
//! }
//!
//! let me = NodeId::new(1);
//! let setup = Setup {
//!     identity: Identity { cluster: 1, member: me.value(), directory: 0 },
//!     raft: Config {
//!         id: me,
//!         election_timeout_min: Duration::from_secs(1),
//!         election_timeout_max: Duration::from_secs(2),
//!         heartbeat_interval: Duration::from_millis(100),
//!         append_bytes_max: 1 << 20,
//!         append_entries_max: 1024,
//!         linger: Duration::ZERO,
//!         inflight_appends_max: 16,
//!         inflight_bytes_max: 8 << 20,
//!         lease: None,
//!         seed: 7,
//!     },
//!     log: Options::default(),
//!     snapshots: SnapshotPolicy::default(),
//!     checks: CheckPolicy::default(),
//!     upgrades: quorate_replica::UpgradePolicy::default(),
//!     leader_priority: 0,
//!     founders: Members::default(),
//!     bootstrap: Membership::of_voters([me]).into(),
//!     force_new_cluster: false,
//!     incarnation: 7,
//!     proposals_max: 1024,
//!     proposal_bytes_max: 64 << 20,
//!     authenticates_peers: true,
//!     limits: quorate_replica::Limits::default(),
//! };
//! let now = Instant::new(Duration::ZERO);
//! let (mut replica, _notices) = Replica::open(setup, MemDisk::new(), Bytecount(0), now)?;
//!
//! // The only voter waits briefly for other members, and then elects itself.
//! let now = replica.deadline();
//! replica.timeout(now);
//! let sequence = replica.enqueue(now, [Bytes::from("hello")])?;
//! let mut replies = Vec::new();
//! while replies.is_empty() {
//!     let effects = replica.poll_blocking(now)?;
//!     assert!(effects.messages.is_empty(), "there are no peers");
//!     replies.extend(effects.replies);
//!     if let Some(job) = effects.job {
//!         // A node does this on another thread.
//!         let synced = job.run().expect("a disk in memory does not fail");
//!         replica.synced(now, synced);
//!     }
//! }
//! assert_eq!(replies, [(sequence, 5)]);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Guarantees:
//! - Entries are applied once, in index order, and only after they are committed.
//! - A proposal gets its reply only after it is applied locally. It is applied at most once, even
//!   if it was resent (see [`Replica::enqueue`]).
//! - A message that promises durability is sent only after its [`quorate_log::SyncJob`] has
//!   completed. The Raft core enforces this rule; the replica only reports completed writes to the
//!   core.
//!
//! Snapshots are written in the background, and the log is compacted afterwards. A member that
//! needs compacted entries fetches a snapshot instead. Snapshot I/O is returned to the driver as
//! [`CheckpointJob`]s, work on the state machine as [`ApplyJob`]s, and log reads as [`AppendJob`]s.
//!
//! Members compare state digests through the log, and a member that differs from the majority stops
//! ([`CheckPolicy`]).
//!
//! Members of different releases run together, because they follow one cluster [`Version`].
//!
//! [`sessions`] wraps a state machine so that each client request is applied only once.

mod availability;
mod checkpoint;
mod config;
mod consensus;
mod consistency;
mod context;
mod effects;
mod error;
mod history;
mod limits;
mod machine;
pub mod marker;
mod membership;
mod message;
mod notice;
mod proposals;
mod reads;
mod recovery;
mod replacement;
mod replica;
mod retry;
pub mod sessions;
pub mod start;
mod state_machine;
pub mod typed;
mod upgrade;
mod version;

pub use availability::priority::PriorityStatus;
pub use availability::{Availability, Impairment};
pub use checkpoint::fetch::assembly::{Assembly, Fetched, Purpose, Spares};
pub use checkpoint::job::{CheckpointDone, CheckpointJob};
pub use checkpoint::schedule::SnapshotPolicy;
pub use checkpoint::stored::{Deltas, StoredCheckpoint};
pub use checkpoint::write::{CheckpointWrite, Written};
pub use config::Setup;
pub use consistency::CheckPolicy;
pub use effects::Effects;
pub use error::{EnqueueError, Fatal, OpenError};
pub use history::{HistoryConflict, HistoryId};
pub use limits::Limits;
pub use machine::apply_job::{ApplyDone, ApplyJob};
pub use membership::changes::{ChangeOutcome, ChangeRejected};
pub use membership::{CONTEXT_BYTES_MAX, Fork, Members};
pub use message::{
    Append, Body, ConnectionClass, PeerMessage, PriorityReport, Proposals, RejectReason,
    SnapshotChunk, Suspension,
};
pub use notice::{CheckOutcome, Notice};
pub use proposals::Proposal;
pub use proposals::progress::RequestProgress;
pub use reads::BoundedRead;
pub use recovery::salvage::StoppedMember;
pub use recovery::survivor::{Precedence, Survivor};
pub use recovery::{FirstCheckpoint, bootstrap, bootstrap_checkpoint};
pub use replica::Replica;
pub use replica::pull::{AppendJob, AppendRead, Pulled};
pub use state_machine::{
    Base, Checkpoint, Command, DeltaReader, EncodeDelta, Failure, History, LocalCopies,
    NewValueFile, NewValueFiles, OnDiskStatus, RawStateMachine, ReplyMode, ResourceStatus,
    ValueFile, ValueFileBody, ValueStore, WriteSnapshot,
};
pub use upgrade::{Greeting, Upgrade, UpgradePolicy};
pub use version::{Release, UnsupportedVersion, Version};
