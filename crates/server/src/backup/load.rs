//! Reading a backup.
//!
//! A native backup is a snapshot file with a trailer, and is read in one pass. Each chunk is
//! verified while the store is built, so errors include the offset of the damage. The final SHA-256
//! also covers the padding and the length field.

use std::fs::File;
use std::io::{BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use prost::Message;
use quorate_log::SnapshotSource;
use quorate_proto::backup::Backup as Meta;
use quorate_queue::Topics;
use quorate_replica::Version;
use quorate_state::snapshot;
use quorate_state::tasks::Usage;
use quorate_store::{Estimate, Store};

use super::checksum::Hashing;
use super::error::{BackupError, Problem};
use super::{BackupInfo, LENGTH_BYTES, SECTOR_BYTES, SHA_BYTES, SUPPORTED, etcd, padding};

/// A fully loaded and verified backup.
#[derive(Debug, Default)]
pub struct Backup {
    /// The length of the file.
    pub bytes: u64,
    /// The cluster that wrote the backup, unless that was etcd.
    pub source: Option<BackupInfo>,
    /// The program that wrote the backup, such as `quorate 0.2.0`.
    pub written_by: String,
    /// The cluster version. For a file of etcd, it is the highest one that this program supports.
    pub version: Version,
    /// The differences between the file and the loaded state, as one line each.
    pub warnings: Vec<String>,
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

impl Backup {
    /// Reads a backup in the native format or in etcd's.
    ///
    /// # Errors
    /// Fails if the file is unreadable, not a backup, truncated, damaged, or from another version.
    pub fn load(path: &Path, check: HashCheck) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(Problem::Read);
        let loaded = file.and_then(|file| Self::read_any(file, check));
        loaded.map_err(|problem| BackupError { path: path.to_owned(), problem })
    }

    /// Reads a backup from any source. `path` is used only as its name.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load).
    pub fn read(
        path: &Path,
        file: impl Read + Seek,
        check: HashCheck,
    ) -> Result<Self, BackupError> {
        Self::read_any(file, check)
            .map_err(|problem| BackupError { path: path.to_owned(), problem })
    }

    /// Measures a snapshot of etcd without loading its keys and leases, which the returned backup
    /// lacks. `path` is used only as its name.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load), but does not detect a gap in the history of one key.
    pub fn estimate(path: &Path, file: File) -> Result<(Self, Estimate), BackupError> {
        let mut estimate = Estimate::default();
        let backup = etcd::read_with(file, HashCheck::Verify, Some(&mut estimate));
        let backup = backup.map_err(|problem| BackupError { path: path.to_owned(), problem })?;
        let data = backup.topics.usage() + backup.auth.usage();
        let others = Usage { data, ..Usage::default() }.used();
        estimate.usage += others;
        estimate.usage_live += others;
        Ok((backup, estimate))
    }

    fn read_any(mut file: impl Read + Seek, check: HashCheck) -> Result<Self, Problem> {
        let mut head = Vec::new();
        file.rewind()?;
        file.by_ref().take(HEAD_BYTES).read_to_end(&mut head)?;
        if head.starts_with(MAGIC) {
            Self::read_native(file)
        } else if etcd::is_database(&head) {
            etcd::read(file, check)
        } else {
            Err(Problem::NotABackup)
        }
    }

    fn read_native(mut file: impl Read + Seek) -> Result<Self, Problem> {
        let (bytes, file_bytes) = measure(&mut file)?;
        let from = Hashing::new(BufReader::with_capacity(BUFFER_BYTES, file));
        let source = SnapshotSource::open(from, "the backup", file_bytes);
        let mut source = source.map_err(Problem::of_snapshot)?;
        let meta = Meta::decode(source.meta())
            .map_err(|error| Problem::content(format!("invalid metadata: {error}")))?;
        let version = Version::from_number(meta.cluster_version.max(Version::FIRST.to_number()));
        if !SUPPORTED.covers(version) {
            return Err(Problem::LaterRelease(version));
        }
        let mut store = Store::new();
        let mut topics = Topics::new();
        let loaded = snapshot::read(&mut source, Vec::new(), super::load_store);
        let loaded = loaded.map_err(Problem::of_content)?;
        store.replace(loaded.store);
        topics.replace(loaded.topics);
        let other = || Problem::content("the data does not match the metadata");
        let held = topics.status();
        if (meta.topics, meta.messages) != (held.topics, held.messages) {
            return Err(other());
        }
        let status = store.status();
        if (meta.revision, meta.compacted, meta.keys)
            != (status.revision, status.compacted, status.keys)
        {
            return Err(other());
        }
        let (cluster, last_included) = (source.cluster(), source.last_included());
        source.into_inner().verify(padding(file_bytes) + LENGTH_BYTES, bytes - SHA_BYTES)?;
        let Meta { written_by, member, members, .. } = meta;
        let source = Some(BackupInfo { cluster, member, members, last_included });
        Ok(Self {
            bytes,
            source,
            written_by,
            version,
            warnings: Vec::new(),
            revision_max: None,
            store,
            topics,
            auth: loaded.auth,
        })
    }
}

/// Returns the lengths of the backup and of the snapshot file inside it, and rewinds the file.
fn measure(file: &mut (impl Read + Seek)) -> Result<(u64, u64), Problem> {
    let bytes = file.seek(SeekFrom::End(0))?;
    let trailer = SHA_BYTES + LENGTH_BYTES;
    let cut = || Problem::Truncated { bytes };
    if bytes < trailer || bytes % SECTOR_BYTES != SHA_BYTES {
        return Err(cut());
    }
    let mut length = [0; 8];
    file.seek(SeekFrom::Start(bytes - trailer))?;
    file.read_exact(&mut length)?;
    file.rewind()?;
    let file_bytes = u64::from_le_bytes(length);
    let fits = file_bytes < bytes && file_bytes + padding(file_bytes) + trailer == bytes;
    if fits { Ok((bytes, file_bytes)) } else { Err(cut()) }
}

const BUFFER_BYTES: usize = 1 << 18;

/// The first bytes of a snapshot file.
const MAGIC: &[u8] = b"quorsn\r\n";

/// The number of bytes needed to recognize either format.
const HEAD_BYTES: u64 = 20;
