//! The way of a request from its socket to its protocol's adapter.
//!
//! A [listener](listen) accepts connections, and passes each request to the [`router`]. The router
//! finds its protocol. [`grpc`] and [`http`] then apply the limits and check the headers ([`cors`],
//! [`authenticate`]), before any body is read.

mod authenticate;
mod authority;
pub(crate) mod cors;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod grpc;
mod http;
pub(crate) mod listen;
pub(crate) mod listing;
pub(crate) mod peer_calls;
pub(crate) mod router;
