//! The server's state machine: the store, the topics, the users, the alarms and the sessions.
//!
//! Every change is one [`Entry`] in the log: a caller, an optional session, and an [`Operation`].
//! [`ServerState`] applies it in five steps. It decodes the entry, checks the access, looks up the
//! session, checks the alarms, and executes the operation. The trait [`Request`] gives each kind
//! of operation its type of response, and [`Subject`] names the part of the state that it concerns.
//!
//! [`tasks`] and [`locks`] decide which entries a member proposes on its own. [`space`] decides
//! which writes of its clients it admits, and [`retry`] decides which of them it proposes again.
//!
//! # Invariants
//!
//! - The result of an entry depends only on earlier entries. It never depends on a clock, on a
//!   member's settings, or on how the entries are batched.
//! - An entry that cannot be decoded changes nothing, on any member. If it is well-formed but has
//!   unknown parts, the member stops instead.
//! - `entry.proto` defines the bytes of entries and saved replies. They never change their meaning.
//!
//! # Out of scope
//!
//! This crate has no threads, clock or metrics. It reports [`Changes`], and the server wakes the
//! tasks that wait for them.

mod alarms;
mod authorize;
mod backups;
mod cost;
mod entry;
mod growth;
pub mod locks;
mod machine;
pub mod overdue;
pub mod retry;
pub mod salvage;
pub mod snapshot;
pub mod space;
pub mod tasks;
pub mod time;

pub use alarms::{ALARMS_MAX, Alarms, Cause};
pub use backups::{
    Backups, Lineage, REVISION_BUMP, REVISION_FLOOR_MAX, Span, bump_at, forced_bump_at,
};
pub use entry::reply::{Error, Reply, Saved};
pub use entry::request::{Request, TakeWait};
pub use entry::subject::{LeaseId, Subject, TopicChange};
pub use entry::{Entry, Principal};
pub use growth::REQUEST_BYTES_MAX;
pub use machine::{Attributes, Changes, ServerState};
pub use quorate_proto::entry::entry::Operation;
pub use quorate_proto::entry::reply::Response;
pub use tasks::Ticker;
pub use time::Times;
