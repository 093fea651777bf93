//! The Raft algorithm without payloads, clocks or I/O.
//!
//! [`Raft`] is a deterministic state machine. [`Raft::step`] accepts an [`Input`] and the current
//! time. [`Raft::ready`] returns the resulting write, messages, confirmed reads and events. A seed
//! and a list of inputs reproduce any run.
//!
//! The core tracks only the terms of entries. The caller keeps the payloads, pulls appends for each
//! peer with [`Raft::pull`], and attaches the bytes. [`Sizes`] reports their sizes to the core.
//!
//! Votes, acknowledgements and the messages of a new term are sent only once the state that they
//! report is durable. Likewise, the leader includes itself in an entry's quorum only once its own
//! copy is durable. The caller confirms a write by passing its [`Receipt`] in [`Input::Persisted`].
//!
//! Search the sources for "Figure 2" to find the rules of the Raft paper; `docs/internals/raft.md`
//! lists them. Witnesses are not supported.
#![no_std]

extern crate alloc;

mod api;
mod core;
mod election;
pub mod invariants;
mod membership;
mod raft;
mod reads;
mod replication;
mod roles;
mod step;

pub use api::config::{Config, ConfigError, NUMBER_MAX, RestoreError, Restored};
pub use api::event::{
    CampaignCause, Event, IgnoreReason, Misbehaviour, ProbeCause, Refusal, StepDownCause,
};
pub use api::message::{Append, Envelope, Message, ReadTicket, Run, VoteResult};
pub use api::status::{
    ElectionTimer, MemberKind, PeerView, ReplicationState, RoleName, Status, Tally,
};
pub use api::types::{EntryId, Index, Instant, NodeId, Term};
pub use api::{
    Entries, HardState, Input, ProposeError, Proposed, ReadReady, Ready, Receipt, Sizes, Source,
    TransferError, WantedSnapshot, Write,
};
pub use membership::Membership;
pub use membership::change::{ChangeError, MEMBERS_MAX, MembershipChange, VOTERS_MAX};
pub use raft::Raft;
pub use reads::lease::LeaseConfig;
pub use replication::snapshot::Installed;
