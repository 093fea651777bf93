//! The background tasks of a member.

pub(crate) mod compaction;
pub(crate) mod quota;
pub(crate) mod redelivery;
pub(crate) mod root_reset;
