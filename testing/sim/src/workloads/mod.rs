//! The built-in workloads. Except for `on_disk`, the modules are parts of [`server`].

#[cfg(feature = "server")]
pub(crate) mod on_disk;
#[cfg(feature = "server")]
pub(crate) mod requests;
#[cfg(feature = "server")]
pub(crate) mod server;
#[cfg(feature = "server")]
mod store;
#[cfg(feature = "server")]
pub(crate) mod topics;
#[cfg(feature = "server")]
mod users;

/// Returns whether an error means only that this member cannot read. Its client then tries another.
#[cfg(feature = "server")]
pub(crate) fn is_unavailable(error: &quorate_store::Error) -> bool {
    matches!(error, quorate_store::Error::Unreadable | quorate_store::Error::Discarded)
}
