//! The background tasks of a member.

pub(crate) mod compaction;
pub(crate) mod quota;
pub(crate) mod redelivery;
