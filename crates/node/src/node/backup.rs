//! Backups of the state machine.
//!
//! A file has [`MAGIC`], the term, index and cluster version of the last applied entry, the
//! snapshot, and a CRC-32C of all that. Numbers are big-endian. A restored log continues after that
//! entry, because the state may contain indexes.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufWriter, Read, Seek, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crc32c::{Crc32cReader, Crc32cWriter};
use quorate_log::{Disk, IDENTITY_FILE, Identity, Options, RealDisk};
use quorate_raft::{EntryId, Index, Term};
use quorate_replica::{Members, Version, WriteSnapshot, bootstrap};

use crate::config::ConfigError;
use crate::membership::join::is_vacant;
use crate::{Error, random_id};

const MAGIC: &[u8; 16] = b"quorate state 2\n";
const HEAD_BYTES: u64 = 40;
const CHECKSUM_BYTES: u64 = 4;

/// The folder in the data directory that holds an incomplete restore.
const STAGING: &str = "restore.partial";

/// The reason why a backup or a restore failed. `Debug` prints the same text as `Display`.
#[derive(thiserror::Error)]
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

fn at(path: &Path) -> impl FnOnce(io::Error) -> BackupError {
    |error| BackupError::File { path: path.to_owned(), error }
}

/// Replaces the file at `path` atomically.
pub(super) fn write(
    path: &Path,
    last: EntryId,
    version: Version,
    state: WriteSnapshot,
) -> Result<(), BackupError> {
    let partial = path.with_added_extension(format!("{:x}.partial", random_id()));
    let write = || {
        let file = File::options().write(true).create_new(true).mode(0o600).open(&partial)?;
        let mut out = BufWriter::new(Crc32cWriter::new(&file));
        out.write_all(MAGIC)?;
        out.write_all(&last.term.value().to_be_bytes())?;
        out.write_all(&last.index.value().to_be_bytes())?;
        out.write_all(&version.to_number().to_be_bytes())?;
        state(&mut out)?;
        out.flush()?;
        (&file).write_all(&out.get_ref().crc32c().to_be_bytes())?;
        file.sync_all()?;
        fs::rename(&partial, path)?;
        File::open(path.canonicalize()?.with_file_name("."))?.sync_all()
    };
    write().inspect_err(|_| drop(fs::remove_file(&partial))).map_err(at(path))
}

/// Writes the data directory of a member that founds a new history with the backup's state.
pub(crate) fn restore(
    path: &Path,
    data_dir: &Path,
    identity: Identity,
    members: Members,
) -> Result<(), BackupError> {
    if !is_vacant(data_dir) {
        return Err(BackupError::NotEmpty(data_dir.to_owned()));
    }
    let (last, version, checksum, mut state) = open(path).map_err(at(path))?;
    let members = Members { version, ..members }.restored([
        last.term.value(),
        last.index.value(),
        checksum.into(),
    ]);
    let staging = data_dir.join(STAGING);
    let write = || {
        fs::create_dir_all(data_dir.parent().unwrap_or(Path::new("")))?;
        let target = RealDisk::at(data_dir)?;
        let _lock = target.lock()?;
        fs::remove_dir_all(&staging).ok();
        let disk = RealDisk::at(&staging)?;
        let state = Box::new(move |out: &mut dyn Write| io::copy(&mut state, out).map(drop));
        bootstrap(&disk, identity, Options::default(), members, last, state)
            .map_err(io::Error::other)?;
        let mut names = disk.list()?;
        // Replacing the lock file would admit a second process.
        names.retain(|name| name != "lock");
        // The directory is vacant until it has the identity, so that file moves last.
        names.sort_by_key(|name| name == IDENTITY_FILE);
        for name in names {
            fs::rename(staging.join(&name), data_dir.join(&name))?;
            target.sync_dir()?;
        }
        fs::remove_dir_all(&staging)
    };
    write().map_err(at(data_dir))
}

/// Verifies a backup. Returns its last entry, its version, its checksum and its state.
fn open(path: &Path) -> io::Result<(EntryId, Version, u32, io::Take<File>)> {
    let invalid = |reason| io::Error::new(io::ErrorKind::InvalidData, reason);
    let mut file = File::open(path)?;
    let bytes = file.metadata()?.len().checked_sub(HEAD_BYTES + CHECKSUM_BYTES);
    let is_backup = bytes.is_some() && &read(&file)? == MAGIC;
    let bytes = bytes.filter(|_| is_backup).ok_or_else(|| {
        invalid("the file is no backup of this version; use a file that `backup` wrote")
    })?;
    let (term, index) = (u64::from_be_bytes(read(&file)?), u64::from_be_bytes(read(&file)?));
    let version = Version::from_number(u64::from_be_bytes(read(&file)?));
    file.rewind()?;
    let mut content = Crc32cReader::new((&file).take(HEAD_BYTES + bytes));
    io::copy(&mut content, &mut io::sink())?;
    let checksum = content.crc32c();
    if checksum != u32::from_be_bytes(read(&file)?) {
        return Err(invalid("the backup is damaged or incomplete; use another copy"));
    }
    file.seek(io::SeekFrom::Start(HEAD_BYTES))?;
    Ok((EntryId::new(Term::new(term), Index::new(index)), version, checksum, file.take(bytes)))
}

fn read<const N: usize>(mut file: &File) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    file.read_exact(&mut bytes).map(|()| bytes)
}
