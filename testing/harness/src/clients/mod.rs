//! Clients that tests need beside the gRPC client.

pub mod browser;
pub mod caller;
pub mod firefox;
pub mod flood;
pub mod gateway;
pub mod http;
pub mod http2;
pub mod login;
pub mod metrics;
pub mod rest;
pub mod screen;
pub mod wire;
pub mod writer;
