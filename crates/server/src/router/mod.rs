//! The way of a request from its socket to its protocol's adapter.
//!
//! A listener of `quorate_http` accepts connections, and passes each request to the [`Router`]. The
//! router finds its protocol and its row, in the table of methods or in that of [`routes`].
//! [`grpc`] and [`http`] then apply the limits and check the headers ([`cors`], [`authenticate`]),
//! before any body is read.

pub(crate) mod authenticate;
pub(crate) mod cors;
mod dispatch;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod grpc;
pub(crate) mod handler;
mod health;
mod http;
pub(crate) mod listing;
mod paths;
pub(crate) mod peer_calls;
pub(crate) mod peer_members;
mod routes;
mod usage;

pub(crate) use self::dispatch::Router;
