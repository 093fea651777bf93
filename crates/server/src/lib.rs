//! The server behind a client URL: etcd's gRPC API, the queue API and the HTTP API.
//!
//! A [`Server`] is a member of a cluster. It runs a node of [`quorate_node`] with the store as
//! state machine, and serves gRPC and HTTP on one port. Any member accepts any request. The node
//! forwards writes to the leader. Reads use local state; linearizable reads first obtain a read
//! index from the leader.
//!
//! Invariants:
//! - Requests are validated before they are proposed ([`quorate_store::check`]). Checks that depend
//!   on the state run during apply, with the same result on every member.
//! - Errors carry etcd's codes and texts, because clients match on them.
//! - Invalid input from a client can at worst close that client's connection.

mod api;
mod common;
mod events;
mod figures;
mod gateway;
mod grpc;
mod limits;
mod member;
mod metrics;
mod requests;
mod rest;
mod router;
mod server;
mod status;
mod tasks;

pub use common::API_VERSION;
pub use common::advice::explain_halt;
pub use common::diagnostics;
pub use common::duration::parse_duration;
#[doc(hidden)]
pub use limits::inline::{INLINE_BYTES_MAX, INLINE_STEPS_MAX, ThreadWork};
pub use limits::memory::Memory;
pub use member::auth::config::{AuthConfig, Password, TokenProvider};
pub use member::parts::DevUrls;
pub use member::settings::MemberSettings;
pub use quorate_archive::RETENTION_DEFAULT as BACKUP_RETENTION_DEFAULT;
pub use quorate_http::listen::{ClientListener, Scope, Settings as ListenerSettings};
pub use quorate_queue::check::MESSAGE_BYTES_MAX;
pub use quorate_state::space::{MemoryLimit, Volume};
pub use quorate_state::tasks::AutoCompaction;
pub use quorate_state::time::CLOCK_TOLERANCE;
pub use quorate_store::check::Limits;
pub use router::cors::WebAccess;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub use router::fuzzing;
#[doc(hidden)]
pub use router::listing::Route;
pub use server::controls::ControlsRefusal;
pub use server::first_start::FirstStartError;
pub use server::host::Host;
pub use server::start::{InitialRestore, JoinClient};
pub use server::{ClientSettings, Server, ServerConfig, ServerError, StartSettings};
pub use tasks::root_reset::{ResetError, reset_root};

/// The reports of a member to its operators, and the verdict on a cluster's health.
pub mod report {
    pub use crate::events::EventKind;
    pub use crate::events::merge::{Event, Events};
    pub use crate::member::space::texts::size;
    pub use crate::status::model::*;
    pub use crate::status::verdict::{Check, Finding, Health, Lineage, Severity, Verdict};
}
