//! The download and the reading of backups, which `snapshot` and `revert` share.

pub(super) mod archive;
pub(super) mod download;
mod keep;
pub(super) mod load;
pub(super) mod part;
