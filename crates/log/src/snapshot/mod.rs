//! Snapshot files: writing, reading, downloading and pruning (`docs/internals/snapshots.md`).

pub(crate) mod directory;
pub(crate) mod download;
pub(crate) mod error;
pub(crate) mod format;
pub(crate) mod raw_body;
pub(crate) mod reader;
pub(crate) mod sink;
pub(crate) mod source;
pub(crate) mod staged;
pub(crate) mod writer;
