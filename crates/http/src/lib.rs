//! An HTTP server that accounts for the memory of each connection and call.
//!
//! A [listener](listen) accepts [`connections`], and passes each request to a [`listen::Handler`].
//! Each call has an [`account`], which takes its memory from a shared [`budget`]. [`upload`] reads
//! the request, and [`delivery`] writes the response. Both follow the rule for [`slow_clients`].
//!
//! **Invariants**
//! - No input makes a connection or a call hold memory that is not charged to it.
//! - The number of an owner's connections and calls does not increase its share of the runtime.
//! - This crate ends a call for its slowness only at a limit in [`slow_clients`], or at the
//!   client's own [`deadline`]. Apart from that, a connection must send its first request in time,
//!   complete each head in time, and answer a PING.

pub mod account;
pub mod budget;
pub mod connections;
pub mod deadline;
pub mod delivery;
mod error;
pub mod gzip;
pub mod listen;
pub mod slow_clients;
pub mod upload;

pub use self::error::Error;
