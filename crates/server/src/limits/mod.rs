//! The limits on memory and connections.

pub(crate) mod budget;
pub(crate) mod connections;
pub(crate) mod lists;
pub(crate) mod memory;
pub(crate) mod metered_body;
pub(crate) mod reservations;
pub(crate) mod sizes;
