//! The Raft algorithm without payloads, clocks or I/O.
//!
//! [`Raft`] is a deterministic state machine. [`Raft::step`] accepts an [`Input`] and the current
//! time. [`Raft::ready`] returns the resulting write, messages, confirmed reads and events. A seed
//! and a list of inputs reproduce any run.
//!
//! The core tracks only the terms of entries. The caller keeps the payloads, pulls appends for each
//! peer with [`Raft::pull`], and attaches the bytes. [`Sizes`] reports their sizes to the core.
//!
//! Votes, acknowledgements and the messages of a new term wait until their write is durable. So
//! does the leader's own share of a quorum. The caller confirms a write by passing its [`Receipt`]
//! in [`Input::Persisted`].
//!
//! Search the sources for "Figure 2" to find the rules of the Raft paper; `docs/raft.md` lists
//! them. Witnesses are not supported.
#![no_std]

extern crate alloc;

mod append;
mod candidate;
mod change;
mod common;
mod config;
mod congestion;
mod durable;
mod event;
mod term_query;
mod follower;
mod founding;
mod install;
pub mod invariants;
mod leader;
mod lease;
mod membership;
mod message;
mod progress;
mod quorum;
mod raft;
mod read;
mod ready;
mod receive;
mod replicate;
mod rng;
mod target;
mod log_terms;
mod transfer;
mod types;
mod view;
mod vote;

pub use config::{ConfigError, NUMBER_MAX, RestoreError};
pub use event::{
    CampaignCause, Event, IgnoreReason, Misbehaviour, ProbeCause, Refusal, StepDownCause,
};
pub use install::Installed;
pub use lease::LeaseConfig;
pub use membership::Membership;
pub use message::{Append, Envelope, Message, ReadTicket, Run, VoteResult};
pub use raft::Raft;
pub use ready::{
    Config, Entries, HardState, Input, ProposeError, Proposed, ReadReady, Ready, Receipt, Restored,
    RoleName, Sizes, Source, MemberKind, Status, TransferError, WantedSnapshot, Write,
};
pub use target::{ChangeError, MEMBERS_MAX, MembershipChange, VOTERS_MAX};
pub use types::{EntryId, Index, Instant, NodeId, Term};
pub use view::{ElectionTimer, ReplicationState, PeerView};
