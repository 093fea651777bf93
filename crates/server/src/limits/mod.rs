//! The limits on memory, connections and concurrent work. Each one bounds a different resource.

pub(crate) mod account;
pub(crate) mod budget;
pub(crate) mod connections;
pub(crate) mod delivery;
pub(crate) mod lists;
pub(crate) mod memory;
pub(crate) mod metered_body;
pub(crate) mod reads;
pub(crate) mod sizes;
pub(crate) mod slow_clients;
pub(crate) mod upload;
