//! Watches, leases, locks and waiting consumers, shared by the gRPC and HTTP APIs.

pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod timers;
pub(crate) mod waiters;
pub(crate) mod watch;
