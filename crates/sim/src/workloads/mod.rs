//! The built-in workloads.

pub(crate) mod server;
pub(crate) mod store;
