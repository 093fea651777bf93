//! Backups of the state machine.
//!
//! A file has [`MAGIC`], the term, index and cluster version of the last applied entry, the
//! snapshot, and a CRC-32C of all preceding bytes. Numbers are big-endian. A restored log continues
//! after that entry instead of at index 1, because the state may refer to log indexes.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crc32c::{Crc32cReader, Crc32cWriter};
use quorate_log::{Disk, Identity, Options};
use quorate_raft::{EntryId, Index, Term};
use quorate_replica::start::{self, FirstStart};
use quorate_replica::{Members, Version, WriteSnapshot, bootstrap};

use crate::Error;
use crate::ids::random_bytes;
use crate::platform::Platform;
use crate::settings::ConfigError;

/// The first bytes of a backup, which identify its format.
const MAGIC: &[u8; 16] = b"quorate state 2\n";

/// The size of [`MAGIC`], the term, the index and the cluster version.
const HEAD_BYTES: u64 = 40;

const CHECKSUM_BYTES: u64 = 4;

/// The mode of a backup. It holds the whole state, so only its owner may read it.
const FILE_MODE: u32 = 0o600;

/// The reason why a backup or a restore failed. `Debug` prints the same text as `Display`.
#[derive(thiserror::Error)]
#[non_exhaustive]
pub enum BackupError {
    /// The member could not provide its state.
    #[error(transparent)]
    Node(#[from] Error),
    /// The settings are invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory already belongs to a member.
    #[error("{} already has data; move it away, or restore into another directory", .0.display())]
    NotEmpty(PathBuf),
    /// A file or directory is unusable.
    #[error("{}: {error}", path.display())]
    File {
        /// The path of the backup or of the data directory.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

impl fmt::Debug for BackupError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns a function that adds `path` to an I/O error.
fn file_error(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    |error| BackupError::File { path: path.to_owned(), error }
}

/// Writes a backup, which replaces the file at `path` atomically.
pub(super) fn write(
    path: &Path,
    last: EntryId,
    version: Version,
    state: WriteSnapshot,
) -> Result<(), BackupError> {
    // Write to a temporary file first. Its name is random, so that concurrent backups to the same
    // path do not overwrite each other's temporary file.
    let id = u128::from_le_bytes(random_bytes());
    let partial = path.with_added_extension(format!("{id:x}.partial"));

    let written =
        write_file(&partial, last, version, state).and_then(|()| rename_durably(&partial, path));
    if written.is_err() {
        fs::remove_file(&partial).ok();
    }
    written.map_err(file_error(path))
}

/// Writes and syncs a backup in a new file.
fn write_file(
    path: &Path,
    last: EntryId,
    version: Version,
    write_state: WriteSnapshot,
) -> io::Result<()> {
    let file = File::options().write(true).create_new(true).mode(FILE_MODE).open(path)?;
    let mut out = BufWriter::new(Crc32cWriter::new(&file));

    out.write_all(MAGIC)?;
    out.write_all(&last.term.value().to_be_bytes())?;
    out.write_all(&last.index.value().to_be_bytes())?;
    out.write_all(&version.to_number().to_be_bytes())?;
    write_state(&mut out)?;

    // Flush first, because the checksum covers only the bytes that have left the buffer.
    out.flush()?;
    let checksum = out.get_ref().crc32c();
    (&file).write_all(&checksum.to_be_bytes())?;

    file.sync_all()
}

/// Renames a file within its directory, and syncs that directory.
fn rename_durably(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;

    let directory = to.canonicalize()?.with_file_name(".");
    File::open(directory)?.sync_all()
}

/// The member whose data directory a restore writes.
pub(crate) struct RestoreTarget<'a> {
    pub(crate) platform: &'a Platform,
    pub(crate) data_dir: &'a Path,
    pub(crate) cluster_name: &'a str,
    pub(crate) identity: Identity,
}

/// Writes the data directory of a member that founds a new history with the backup's state.
pub(crate) fn restore(
    path: &Path,
    target: &RestoreTarget<'_>,
    members: Members,
) -> Result<(), BackupError> {
    let &RestoreTarget { platform, data_dir, cluster_name, identity } = target;
    let Backup { last, version, checksum, mut state } =
        Backup::open(path).map_err(file_error(path))?;

    // Identify the state by its last entry and its checksum, so that founders with different
    // backups refuse each other.
    let state_id = [last.term.value(), last.index.value(), checksum.into()];
    let founders = Members { version, ..members }.restored(state_id);

    let disk = platform.create_dir(data_dir).map_err(file_error(data_dir))?;

    // If an earlier call has already restored this backup, only make its files durable.
    if start::has_restore(&disk, identity, &founders) {
        return disk.sync_dir().map_err(file_error(data_dir));
    }
    if !start::is_empty(&disk) {
        return Err(BackupError::NotEmpty(data_dir.to_owned()));
    }

    let first_start = FirstStart { name: cluster_name.to_owned(), contacts: Vec::new() };
    let copy_state = Box::new(move |out: &mut dyn Write| io::copy(&mut state, out).map(drop));
    let write = || bootstrap(&disk, identity, Options::default(), founders, last, copy_state);

    let written = start::restore(&disk, &first_start, write);
    written.map_err(io::Error::other).map_err(file_error(data_dir))
}

/// A backup file whose checksum is correct.
struct Backup {
    /// The last entry that the state includes.
    last: EntryId,
    version: Version,
    checksum: u32,
    /// The reader of the state machine's snapshot.
    state: io::Take<File>,
}

impl Backup {
    /// Reads and verifies the whole file. Fails if it is damaged, or has another format.
    fn open(path: &Path) -> io::Result<Self> {
        let mut file = File::open(path)?;
        let file_bytes = file.metadata()?.len();
        let Some(state_bytes) = file_bytes.checked_sub(HEAD_BYTES + CHECKSUM_BYTES) else {
            return Err(unknown_format());
        };

        let magic: [u8; MAGIC.len()] = read_array(&file)?;
        if magic != *MAGIC {
            return Err(unknown_format());
        }

        let term = Term::new(read_u64(&file)?);
        let index = Index::new(read_u64(&file)?);
        let version = Version::from_number(read_u64(&file)?);

        // Read again from the start, because the checksum also covers the head.
        file.rewind()?;
        let checksum = verify_checksum(&file, HEAD_BYTES + state_bytes)?;
        if !version.covers(Version::FIRST) {
            let reason = "the backup is from quorate 0.3 or earlier; restore it with that release, \
                          and copy the state through your own commands";
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }

        file.seek(io::SeekFrom::Start(HEAD_BYTES))?;
        let state = file.take(state_bytes);
        Ok(Self { last: EntryId::new(term, index), version, checksum, state })
    }
}

/// Returns the checksum of the next `content_bytes` bytes. Fails unless the checksum that is stored
/// after those bytes is the same.
fn verify_checksum(file: &File, content_bytes: u64) -> io::Result<u32> {
    let mut content = Crc32cReader::new(file.take(content_bytes));
    io::copy(&mut content, &mut io::sink())?;
    let computed = content.crc32c();

    let stored = u32::from_be_bytes(read_array(file)?);
    if computed != stored {
        let reason = "the backup is damaged or incomplete; use another copy";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(computed)
}

fn unknown_format() -> io::Error {
    let reason = "the file is not a backup of this version; use a file that `backup` wrote";
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn read_u64(file: &File) -> io::Result<u64> {
    read_array(file).map(u64::from_be_bytes)
}

fn read_array<const N: usize>(mut file: &File) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Opens a backup with an empty state, whose cluster version is that of the release 0.`minor`.
    fn open_backup_of_release(minor: u64) -> io::Result<Backup> {
        let term = 1;
        let index = 1;
        let version = minor << 32;

        let mut bytes = MAGIC.to_vec();
        bytes.extend([term, index, version].map(u64::to_be_bytes).as_flattened());
        bytes.extend(crc32c::crc32c(&bytes).to_be_bytes());

        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, bytes).unwrap();
        Backup::open(file.path())
    }

    #[test]
    fn a_backup_of_a_release_before_0_4_is_refused() {
        assert!(open_backup_of_release(2).is_err());
        assert!(open_backup_of_release(3).is_err());
        assert!(open_backup_of_release(4).is_ok());
    }
}
