//! The multi-version data structures: the tree of all versions, and the history of the changes.
//!
//! They have no lock and read no file. [`Shared`](crate::shared::Shared) puts them behind a lock.

pub(crate) mod changes;
pub(crate) mod floor;
pub(crate) mod history;
pub(crate) mod leaf;
pub(crate) mod node;
mod slot_set;
pub(crate) mod span;
pub(crate) mod tree;
pub(crate) mod usage;
pub(crate) mod version;
