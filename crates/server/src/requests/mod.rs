//! The measurements of single requests: the log of the slow ones, and the load for `quorate top`.

pub(crate) mod keys;
pub(crate) mod load;
pub(crate) mod slow;
