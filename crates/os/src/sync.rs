//! The sync of a backup, which may be on a network share.

use std::fs::File;
use std::io;

use rustix::io::Errno;

/// Makes a file or a folder as durable as its file system allows.
///
/// On macOS, an SMB share refuses the `F_FULLFSYNC` of [`File::sync_all`], but accepts `fsync`.
pub fn sync_shared_file(file: &File) -> io::Result<()> {
    or_fsync(file.sync_all(), file)
}

/// Calls `fsync` if the full sync is not supported. After any other error, data may be lost, and
/// a second sync could hide that.
fn or_fsync(full_sync: io::Result<()>, file: &File) -> io::Result<()> {
    match full_sync {
        Err(error) if Errno::from_io_error(&error) == Some(Errno::NOTSUP) => {
            Ok(rustix::fs::fsync(file)?)
        }
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn only_an_unsupported_sync_is_replaced_by_fsync() {
        let file = tempfile::tempfile().unwrap();
        or_fsync(Err(Errno::NOTSUP.into()), &file).unwrap();
        or_fsync(Err(Errno::IO.into()), &file).unwrap_err();

        // A pipe refuses `fsync`, which shows that the call is made.
        let pipe = File::from(OwnedFd::from(io::pipe().unwrap().1));
        or_fsync(Err(Errno::NOTSUP.into()), &pipe).unwrap_err();
    }
}
