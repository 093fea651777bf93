#![doc = include_str!("../README.md")]
//!
//! The reference begins at [`Raft`], with [`Raft::step`], [`Raft::ready`] and [`Raft::pull`].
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
pub use api::types::{EntryId, Index, Instant, MemberLabel, NodeId, Term};
pub use api::{
    Entries, HardState, Input, ProposeError, Proposed, ReadReady, Ready, Receipt, Sizes, Source,
    TransferError, WantedSnapshot, Write,
};
pub use membership::Membership;
pub use membership::change::{ChangeError, MEMBERS_MAX, MembershipChange, VOTERS_MAX};
pub use raft::Raft;
pub use reads::lease::LeaseConfig;
pub use replication::snapshot::Installed;
