//! The built-in workload. [`server`] combines the clients and models of the other modules.

pub(crate) mod requests;
pub(crate) mod server;
mod store;
pub(crate) mod topics;
mod users;

/// Returns whether an error means only that this member cannot read. Its client then tries another.
pub(crate) fn is_unavailable(error: &quorate_store::Error) -> bool {
    matches!(error, quorate_store::Error::Unreadable | quorate_store::Error::Discarded)
}
