//! The built-in workloads.

mod requests;
pub(crate) mod server;
pub(crate) mod store;
