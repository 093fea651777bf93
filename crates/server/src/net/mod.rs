//! Client connections and request routing.

mod authority;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub(crate) mod gate;
pub(crate) mod listen;
pub(crate) mod router;
