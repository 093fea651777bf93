//! Locks and elections.

mod client;
mod locks;
