//! The background tasks of a member.

pub(crate) mod capacity;
pub(crate) mod memory;
pub(crate) mod quota;
pub(crate) mod root_reset;
pub(crate) mod runner;
pub(crate) mod uploader;
