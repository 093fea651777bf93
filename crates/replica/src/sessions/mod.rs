//! Client sessions for exactly-once semantics (thesis 6.3). Each request is applied once, and every
//! retry receives the original reply.
//!
//! [`Sessions`] wraps any state machine. A command with a [`RequestHeader`] belongs to a session,
//! and its reply is cached. A later command with the same client ID and sequence number receives
//! the cached reply. Commands without a header reach the inner state machine unchanged.
//!
//! The session table is part of the replicated state. Only applied commands change it, and
//! snapshots contain it. It is therefore equal on all members, and survives leader changes,
//! restarts and membership changes.
//!
//! # Client protocol
//!
//! A client chooses a random [`ClientId`] and numbers its requests from 1. It retries a request
//! with the same sequence number until it receives a reply. Several requests may be in flight, and
//! may arrive in any order.
//!
//! The table discards all replies up to [`RequestHeader::acknowledged`]. It rejects late attempts
//! of those requests with [`SessionError::WentBack`].
//!
//! # Eviction
//!
//! If the table exceeds its [`Limits`], it evicts the least recently used session. Recency is
//! measured by log index, never by a clock. After an eviction, a request from an unknown client
//! could be a retry of a request that was already applied.
//!
//! [`RequestHeader::since`] detects such retries. It is a committed index that the client knew
//! *before its first attempt*. Every attempt is proposed later, and therefore has a log index above
//! *since*:
//!
//! 1. Suppose that the request is applied at index *a*, so *since* < *a*. Its session was used at
//!    *a*.
//! 2. `evicted_through` is the highest index at which any evicted session was used. If this session
//!    is evicted, *a* ≤ `evicted_through` holds from then on.
//! 3. A retry finds no session and *since* < `evicted_through`, so it is rejected with
//!    [`SessionError::Expired`]. Conversely, if *since* ≥ `evicted_through`, no evicted session
//!    contains an earlier attempt. The request is then safe to apply.
//! 4. Another request from the same client may have recreated the session in the meantime. Each
//!    session therefore stores the value of `evicted_through` at its creation, called its *floor*.
//!    All commands of the client's earlier sessions are at or below the floor, so *since* is
//!    compared with the floor instead.
//!
//! If the first attempt of a request fails with `Expired`, the request was not applied. The client
//! may retry with the index from the error as its new *since*.
//!
//! A request without *since* is always applied if its session is unknown. Its duplicates are
//! detected only until the session is evicted.
//!
//! A request may use an idempotency key instead of a sequence number ([`RequestHeader::of_key`]).
//! Keys have a separate, larger table, and duplicates are detected until the key is evicted.
//!
//! # Invariants
//!
//! - The result of a command depends only on earlier commands and on [`Limits`], which are equal on
//!   all members. It does not depend on how commands are batched, or on which member a client waits
//!   for the reply.
//! - Every member computes and caches the reply to a session command, because a retry may reach any
//!   member.
//! - A reply that is not [final](SavedReply::is_final) is not cached. The client may retry such a
//!   request with the same sequence number until it has an effect.
//! - A cached reply is returned only if the fingerprint of the request body matches
//!   ([`SessionError::Reused`]). [`Sessions::new`] omits this check for idempotency keys.
//! - No input causes a panic, and a malformed envelope changes nothing.
//!
//! # Limitations
//!
//! Session commands reach the inner state machine one at a time, not in batches. Caching one
//! command's reply can turn the next command into a duplicate, or evict that command's session.

mod adapter;
mod digest;
mod envelope;
mod error;
mod format;
mod keys;
mod lru;
mod saved;
mod session_table;
mod table;

pub use adapter::Sessions;
pub use envelope::{ClientId, RequestHeader, plain};
pub use error::SessionError;
pub use saved::SavedReply;
pub use session_table::SessionTable;
pub use table::Limits;
