//! The background tasks of a member.

pub(crate) mod root_reset;
pub(crate) mod runner;
pub(crate) mod space;
pub(crate) mod uploader;
