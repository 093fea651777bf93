//! Client connections, request routing, and the limits on connections and memory.

mod authority;
pub(crate) mod budget;
pub(crate) mod connections;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod gateway;
pub(crate) mod listen;
mod lists;
pub(crate) mod metered_body;
pub(crate) mod router;
