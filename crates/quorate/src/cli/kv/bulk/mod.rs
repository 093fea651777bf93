//! The commands that read or write more keys than one request can hold.

pub(in crate::cli) mod pager;
