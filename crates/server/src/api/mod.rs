//! The operations that clients can request, independent of any protocol.

pub(crate) mod leases;
pub(crate) mod locks;
