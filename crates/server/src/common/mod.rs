//! Definitions that all layers share.

pub(crate) mod duration;
pub(crate) mod initial_cluster;
pub(crate) mod methods;
pub(crate) mod session;
