//! Clients that tests need beside the gRPC client.

pub mod browser;
pub mod flood;
pub mod http;
pub mod metrics;
pub mod screen;
pub mod writer;
