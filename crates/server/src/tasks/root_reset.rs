//! The offline reset of root's password (`docs/operating/security.md#lost-root-password`).
//!
//! A change to one member's files would make its state differ from the others. The offline command
//! therefore only leaves the new hash in the data directory, and the member proposes it at its next
//! start. Apply ignores a repetition, so a crash before the file's removal is harmless.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_auth::{Command, PasswordHash};
use quorate_backup::data_dir::files;
use quorate_log::{Disk, IDENTITY_FILE, RealDisk};

use crate::AuthConfig;
use crate::common::Error;
use crate::member::LocalMember;
use crate::member::auth::passwords::{self, PASSWORD_BYTES_MAX};

const FILE: &str = "root-reset";

/// The name of [`FILE`] while it is being written.
const FILE_NEW: &str = "root-reset.new";

/// The permissions of [`FILE`], whose hash only its owner may read.
const FILE_MODE: u32 = 0o600;

/// An error from [`reset_root`].
#[derive(Debug, thiserror::Error)]
pub enum ResetError {
    /// The password is empty, or too long for bcrypt.
    #[error("the password has an invalid length; use 1 to {PASSWORD_BYTES_MAX} bytes")]
    Password,
    /// The directory belongs to no member.
    #[error("{0} contains no member data; specify the --data-dir of a member")]
    NoMember(PathBuf),
    /// The member is running.
    #[error("{0} is in use; stop its member first")]
    InUse(PathBuf),
    /// The directory cannot be written.
    #[error("{0} cannot be written ({1}); check its permissions and the disk")]
    Write(PathBuf, io::Error),
}

/// Makes a stopped member set root's password for the whole cluster at its next start.
///
/// # Errors
/// See [`ResetError`].
pub fn reset_root(data_dir: &Path, password: &str) -> Result<(), ResetError> {
    if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
        return Err(ResetError::Password);
    }

    write(&files(data_dir), password).map_err(|error| {
        if error.kind() == ErrorKind::NotFound {
            ResetError::NoMember(data_dir.to_owned())
        } else if error.kind() == ErrorKind::WouldBlock {
            ResetError::InUse(data_dir.to_owned())
        } else {
            ResetError::Write(data_dir.to_owned(), error)
        }
    })
}

/// Durably and atomically writes the hash of `password` to [`FILE`].
///
/// Fails with `NotFound` if the directory has no member, and with `WouldBlock` if that member runs.
fn write(data_dir: &Path, password: &str) -> io::Result<()> {
    let owner = fs::metadata(data_dir.join(IDENTITY_FILE))?.uid();
    let _lock = RealDisk::at(data_dir)?.lock()?;

    // An interrupted reset may have left its file.
    let new = data_dir.join(FILE_NEW);
    fs::remove_file(&new).ok();
    let mut file = File::options().write(true).create_new(true).mode(FILE_MODE).open(&new)?;

    // Under `sudo`, the file would otherwise be unreadable for the member.
    fchown(&file, Some(owner), None)?;

    let hash = passwords::hash(password, AuthConfig::BCRYPT_COST);
    file.write_all(hash.as_bytes())?;
    file.sync_all()?;

    fs::rename(new, data_dir.join(FILE))?;
    File::open(data_dir)?.sync_all()
}

/// Completes a pending reset, if there is one.
pub(crate) async fn run(member: Arc<LocalMember>, data_dir: PathBuf) {
    let file = data_dir.join(FILE);
    let Err(error) = complete(&member, &file).await else { return };

    // Without the file, no reset is pending.
    if error.kind() != ErrorKind::NotFound {
        let file = file.display();
        tracing::error!(%file, %error, "the reset is incomplete; repeat `auth reset-root`");
    }
}

/// Proposes the hash in `file` until the cluster accepts or rejects it, and then removes the file.
async fn complete(member: &LocalMember, file: &Path) -> io::Result<()> {
    let password_hash = PasswordHash::from_bcrypt(&fs::read(file)?);

    // A malformed hash is parsed as the default one, which matches no password.
    if password_hash == PasswordHash::default() {
        return Err(io::Error::other("the file contains no password hash"));
    }

    let command = Command::ResetRoot { password_hash };
    member.lifecycle.caught_up.wait().await;

    let reply = loop {
        match member.propose_as_system(command.clone()).await {
            reply @ (Ok(()) | Err(Error::Auth(_))) => break reply,
            // The file remains, so the next start repeats the reset.
            Err(Error::Stopped) => return Ok(()),
            // Any other error leaves the reset undecided, so it is proposed again.
            Err(_) => tokio::time::sleep(member.settings.election_timeout).await,
        }
    };

    // The outcome is logged even if the removal fails.
    let removed = fs::remove_file(file);
    match reply {
        Ok(()) => tracing::warn!("completed the offline reset of root's password"),
        Err(error) => tracing::warn!(%error, "discarded the offline reset of root's password"),
    }
    removed
}
