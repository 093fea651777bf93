//! Reading a backup.
//!
//! A native backup is a snapshot file with a trailer, and is read in one pass. Each chunk is
//! verified while the store is built, so errors include the offset of the damage. The final SHA-256
//! also covers the padding and the length field.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use prost::Message;
use quorate_log::SnapshotSource;
use quorate_proto::backup::Backup as Meta;
use quorate_queue::Topics;
use quorate_state::snapshot;
use quorate_store::Store;
use sha2::{Digest, Sha256};

use super::error::BackupError;
use super::{BackupInfo, LENGTH_BYTES, SECTOR_BYTES, SHA_BYTES, etcd, padding};

/// A fully loaded and verified backup.
#[derive(Debug)]
pub struct Backup {
    /// The path of the file.
    pub path: PathBuf,
    /// The length of the file.
    pub bytes: u64,
    /// The cluster that wrote the backup, unless that was etcd.
    pub source: Option<BackupInfo>,
    /// The program that wrote the backup, such as `quorate 0.1.0`.
    pub written_by: String,
    /// The differences between the file and the loaded state, as one line each.
    pub warnings: Vec<String>,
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
    pub fn load(path: &Path) -> Result<Self, BackupError> {
        Self::load_with(path, HashCheck::Verify)
    }

    /// Reads a backup like [`load`](Self::load), but may skip the SHA-256.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load).
    pub fn load_with(path: &Path, check: HashCheck) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(|error| BackupError::read(path, error))?;
        Self::read(path, file, check)
    }

    /// Reads a backup from any source. `path` is used only as its name.
    ///
    /// # Errors
    /// Fails like [`load`](Self::load).
    pub fn read(
        path: &Path,
        mut file: impl Read + Seek,
        check: HashCheck,
    ) -> Result<Self, BackupError> {
        let read = |error| BackupError::read(path, error);
        let mut head = Vec::new();
        file.rewind().map_err(read)?;
        file.by_ref().take(HEAD_BYTES).read_to_end(&mut head).map_err(read)?;
        if head.starts_with(MAGIC) {
            Self::read_native(path, file)
        } else if etcd::is_database(&head) {
            etcd::read(path, file, check)
        } else {
            Err(BackupError::NotABackup { path: path.to_owned() })
        }
    }

    fn read_native(path: &Path, mut file: impl Read + Seek) -> Result<Self, BackupError> {
        let (bytes, file_bytes) = measure(path, &mut file)?;
        let from =
            Hashing { from: BufReader::with_capacity(BUFFER_BYTES, file), sum: Sha256::new() };
        let source = SnapshotSource::open(from, "the backup", file_bytes);
        let mut source = source.map_err(|error| BackupError::of_snapshot(path, error))?;
        let meta = Meta::decode(source.meta())
            .map_err(|error| BackupError::content(path, format!("invalid metadata: {error}")))?;
        let mut store = Store::new();
        let mut topics = Topics::new();
        let loaded = snapshot::read(&mut source, Vec::new(), super::load_store);
        let loaded = loaded.map_err(|error| BackupError::of_content(path, error))?;
        store.replace(loaded.store);
        topics.replace(loaded.topics);
        let other = || BackupError::content(path, "the data does not match the metadata");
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
        let (cluster, point) = (source.cluster(), source.point());
        check_end(path, source.into_inner(), file_bytes)?;
        let Meta { written_by, member, members, .. } = meta;
        let path = path.to_owned();
        let source = Some(BackupInfo { cluster, member, members, point });
        Ok(Self {
            path,
            bytes,
            source,
            written_by,
            warnings: Vec::new(),
            store,
            topics,
            auth: loaded.auth,
        })
    }
}

/// Returns the lengths of the backup and of the snapshot file inside it, and rewinds the file.
fn measure(path: &Path, file: &mut (impl Read + Seek)) -> Result<(u64, u64), BackupError> {
    let read = |error| BackupError::read(path, error);
    let bytes = file.seek(SeekFrom::End(0)).map_err(read)?;
    let trailer = SHA_BYTES + LENGTH_BYTES;
    let cut = || BackupError::Truncated { path: path.to_owned(), bytes };
    if bytes < trailer || bytes % SECTOR_BYTES != SHA_BYTES {
        return Err(cut());
    }
    let mut length = [0; 8];
    file.seek(SeekFrom::Start(bytes - trailer)).map_err(read)?;
    file.read_exact(&mut length).map_err(read)?;
    file.rewind().map_err(read)?;
    let file_bytes = u64::from_le_bytes(length);
    let fits = file_bytes < bytes && file_bytes + padding(file_bytes) + trailer == bytes;
    if fits { Ok((bytes, file_bytes)) } else { Err(cut()) }
}

/// Verifies the trailer that follows the snapshot file.
fn check_end<R: Read>(path: &Path, from: Hashing<R>, file_bytes: u64) -> Result<(), BackupError> {
    let mut from = from;
    let read = |error| BackupError::read(path, error);
    let mut rest = Vec::new();
    let rest_bytes = padding(file_bytes) + LENGTH_BYTES;
    Read::take(&mut from, rest_bytes).read_to_end(&mut rest).map_err(read)?;
    let mut expected = Vec::new();
    let Hashing { mut from, sum } = from;
    from.read_to_end(&mut expected).map_err(read)?;
    if sum.finalize().as_slice() != expected {
        let what = "the SHA-256 checksum does not match";
        return Err(BackupError::damaged(path, file_bytes + rest_bytes, what));
    }
    Ok(())
}

/// A reader that hashes the bytes that it returns.
#[derive(Debug)]
struct Hashing<R> {
    from: R,
    sum: Sha256,
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.from.read(buffer)?;
        self.sum.update(&buffer[..count]);
        Ok(count)
    }
}

const BUFFER_BYTES: usize = 1 << 18;

/// The first bytes of a snapshot file.
const MAGIC: &[u8] = b"quorsn\r\n";

/// The number of bytes needed to recognize either format.
const HEAD_BYTES: u64 = 20;
