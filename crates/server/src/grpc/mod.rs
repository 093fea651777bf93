//! The gRPC services: etcd's KV, Cluster and Maintenance, and quorate's Queue.

pub(crate) mod cluster;
pub(crate) mod error;
pub(crate) mod kv;
pub(crate) mod maintenance;
pub(crate) mod queue;
pub(crate) mod session;
mod snapshot;
mod staleness;
pub(crate) mod waiters;
