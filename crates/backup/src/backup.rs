//! The content of a backup, which each reader of a format returns.

use quorate_queue::Topics;
use quorate_replica::Version;
use quorate_state::salvage::Loss;
use quorate_store::Store;

use super::BackupInfo;

/// A fully loaded and verified backup.
#[derive(Debug, Default)]
pub struct Backup {
    /// The length of the file.
    pub bytes: u64,
    /// The cluster that wrote the backup, unless that was etcd.
    pub source: Option<BackupInfo>,
    /// The program that wrote the backup, such as `quorate 0.4.0`.
    pub written_by: String,
    /// The cluster version. For a file of etcd, it is the highest one that this program supports.
    pub version: Version,
    /// The differences between the file and the loaded state, as one line each.
    pub warnings: Vec<String>,
    /// The data that the backup has lost. A restore needs consent unless this is empty.
    pub missing: Vec<Loss>,
    /// The highest revision that any archive at the same URL has. A file has none.
    pub revision_max: Option<i64>,
    /// The store.
    pub store: Store,
    /// The topics.
    pub topics: Topics,
    /// The users and roles.
    pub auth: quorate_auth::View,
}

/// The treatment of the SHA-256 of a file in etcd's format. A native backup is always verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashCheck {
    /// The checksum must exist and match.
    Verify,
    /// The checksum is ignored. A file from etcd's data directory has none.
    Skip,
}
