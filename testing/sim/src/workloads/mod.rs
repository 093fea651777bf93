//! The built-in workload. [`server`] combines the clients and models of the other modules.

pub(crate) mod requests;
pub(crate) mod server;
mod store;
pub(crate) mod topics;
mod users;
