//! The built-in workload. [`server`] combines the clients and models of the other modules.

mod requests;
pub(crate) mod server;
mod store;
mod topics;
mod users;
