//! A target in a directory, which is usually a network share.
//!
//! **Invariants**
//! - Only a new archive creates its folder. If the share is not mounted later, no member mistakes
//!   its own disk for an empty target.
//! - No symbolic link below the URL is followed. Otherwise, anyone who can write to the share could
//!   make the leader write into its data directory, or delete its own files.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_archive::{Entry, Error, LISTING_MAX};
use quorate_os::sync_shared_file;
use rustix::fs::{
    AtFlags, Dir, FileType, Mode, OFlags, mkdirat, openat, renameat, statat, unlinkat,
};
use rustix::io::Errno;
use tokio::task::spawn_blocking;

/// The directory that holds the archives. The methods take paths relative to it.
#[derive(Clone, Debug)]
pub(super) struct Directory {
    path: Arc<Path>,
}

impl Directory {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path: path.into() }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Runs one of the other methods on a thread, because a share can block for any time.
    pub(super) async fn run<T: Send + 'static>(
        &self,
        path: &str,
        work: impl FnOnce(&Self, &str) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Error> {
        let directory = self.clone();
        let relative = path.to_owned();
        let result = spawn_blocking(move || work(&directory, &relative)).await;

        // Collecting the components drops the final slash that an empty `path` leaves.
        let shown: PathBuf = self.path.join(path).iter().collect();
        let failed = |error: io::Error| {
            let text = format!("{}: {error}", shown.display());
            if error.kind() == ErrorKind::TimedOut {
                Error::temporary(text)
            } else {
                Error::new(text)
            }
        };
        result.map_err(io::Error::from).flatten().map_err(failed)
    }

    /// Creates an archive. Of the URL, it creates at most the last folder.
    pub(super) fn create(&self, archive: &str) -> io::Result<()> {
        if let Some(parent) = self.path.parent()
            && is_unused_mount_point(parent)
        {
            return Err(io::Error::other(format!(
                "{} is empty, and nothing is mounted there; mount the share, or create {}",
                parent.display(),
                self.path.display()
            )));
        }

        create_durably(&self.path)?;
        create_durably(&self.path.join(archive))
    }

    /// Lists a folder. Fails if it has more than [`LISTING_MAX`] entries.
    pub(super) fn list(&self, folder: &str) -> io::Result<Vec<Entry>> {
        let needs_sizes = folder.contains('/');
        let Some(folder) = self.open_folder(folder)? else { return Ok(Vec::new()) };

        let mut entries = Vec::new();
        for (position, entry) in Dir::read_from(&folder)?.enumerate() {
            // Anyone who can write to the share could otherwise exhaust the memory.
            if LISTING_MAX < position {
                return Err(io::Error::other(format!(
                    "it has over {LISTING_MAX} entries; remove the files that are not part of the \
                     backup"
                )));
            }

            // The archive writes only names in UTF-8, so any other file is no part of it.
            let entry = entry?;
            let Ok(name) = entry.file_name().to_str() else { continue };
            if matches!(name, "." | "..") {
                continue;
            }

            let bytes = match statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW) {
                Ok(status) if FileType::from_raw_mode(status.st_mode).is_dir() => None,
                Ok(status) => Some(status.st_size.unsigned_abs()),
                // The retention may delete a file during the listing.
                Err(Errno::NOENT) => continue,
                Err(error) if needs_sizes => return Err(error.into()),
                // One unreadable entry must not make a whole archive unusable.
                Err(_) => None,
            };
            entries.push(Entry { name: name.to_owned(), bytes });
        }
        Ok(entries)
    }

    /// Returns an object, or `None` if it is missing, no regular file, or larger than `bytes_max`.
    pub(super) fn get(&self, path: &str, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
        let (parent, name) = split(path);
        let Some(folder) = self.open_folder(parent)? else { return Ok(None) };

        // Without `NONBLOCK`, opening a named pipe would wait for its writer.
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let Some(file) = found(openat(&folder, name, flags, Mode::empty()))? else {
            return Ok(None);
        };

        let file = File::from(file);
        let metadata = file.metadata()?;
        if !metadata.is_file() || bytes_max < metadata.len() {
            return Ok(None);
        }

        // The file may grow meanwhile, so the read has a limit too.
        let mut content = Vec::with_capacity(usize::try_from(metadata.len()).unwrap_or(0));
        file.take(bytes_max).read_to_end(&mut content)?;
        Ok(Some(content))
    }

    /// Stores an object atomically and durably.
    pub(super) fn put(&self, path: &str, content: &[u8]) -> io::Result<()> {
        let (parent, name) = split(path);
        let folder = match self.open_folder(parent)? {
            Some(folder) => folder,
            None => self.create_folder(parent)?,
        };

        // The object receives its name only once it is complete, so no reader sees a part of it.
        let temporary = format!(".{:016x}.partial", quorate_node::internal::new_directory_id());
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let mut file = File::from(openat(&folder, &temporary, flags, Mode::RUSR | Mode::WUSR)?);

        let result = write_durably(&mut file, content)
            .and_then(|()| rename_durably(&folder, &temporary, name));
        if result.is_err() {
            // Report the original error, even if the cleanup fails too.
            unlinkat(&folder, &temporary, AtFlags::empty()).ok();
        }
        result
    }

    /// Deletes an object or an empty folder, if it exists.
    pub(super) fn delete(&self, path: &str) -> io::Result<()> {
        let (parent, name) = split(path);
        let Some(folder) = self.open_folder(parent)? else { return Ok(()) };
        let Some(status) = found(statat(&folder, name, AtFlags::SYMLINK_NOFOLLOW))? else {
            return Ok(());
        };

        let is_folder = FileType::from_raw_mode(status.st_mode).is_dir();
        let flags = if is_folder { AtFlags::REMOVEDIR } else { AtFlags::empty() };
        match unlinkat(&folder, name, flags) {
            Err(Errno::NOTEMPTY) => Ok(()),
            result => found(result).map(drop),
        }
    }

    /// Opens the target, an archive, or a folder in it. Only the last kind may be missing.
    fn open_folder(&self, path: &str) -> io::Result<Option<File>> {
        let (archive, inner) = path.split_once('/').unwrap_or((path, ""));
        let archive = self.open_archive(archive)?;
        if inner.is_empty() {
            return Ok(Some(archive));
        }

        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
        let folder = found(openat(&archive, inner, flags, Mode::empty()))?;
        Ok(folder.map(File::from))
    }

    /// Opens an archive, or the target itself if `name` is empty.
    fn open_archive(&self, name: &str) -> io::Result<File> {
        let path = self.path.join(name);
        let mut flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;

        // The URL itself may be a link, because the operator has chosen it.
        flags.set(OFlags::NOFOLLOW, !name.is_empty());

        match rustix::fs::open(&path, flags, Mode::empty()) {
            Ok(folder) => Ok(folder.into()),
            Err(Errno::NOENT) if name.is_empty() => {
                Err(io::Error::other("it does not exist; check the path, and the mount"))
            }
            Err(Errno::LOOP | Errno::NOTDIR) if !name.is_empty() => Err(io::Error::other(
                "a file or a link has replaced the archive's folder; put that folder back",
            )),
            Err(Errno::NOENT) => Err(io::Error::other(format!(
                "the archive is missing. Mount the share that has it. If it is lost, the leader \
                 fills it again after 'mkdir -p {}'",
                path.display()
            ))),
            Err(error) => Err(error.into()),
        }
    }

    /// Durably creates a folder in an archive, and opens it.
    fn create_folder(&self, path: &str) -> io::Result<File> {
        let (archive, name) = split(path);
        if let Some(archive) = self.open_folder(archive)? {
            match mkdirat(&archive, name, Mode::RWXU) {
                Ok(()) | Err(Errno::EXIST) => sync_shared_file(&archive)?,
                Err(error) => return Err(error.into()),
            }
        }

        let replaced = || io::Error::other("a file or a link has replaced its folder; remove that");
        self.open_folder(path)?.ok_or_else(replaced)
    }
}

/// Creates a directory unless it exists. A missing parent is an error, because it may be a share.
fn create_durably(path: &Path) -> io::Result<()> {
    let parent = path.parent().unwrap_or(path);

    match DirBuilder::new().mode(0o700).create(path) {
        Ok(()) => sync_shared_file(&File::open(parent)?),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(error) if error.kind() == ErrorKind::NotFound => Err(io::Error::other(format!(
            "{} is missing; mount the share, or create that directory",
            parent.display()
        ))),
        Err(error) => Err(error),
    }
}

fn write_durably(file: &mut File, content: &[u8]) -> io::Result<()> {
    file.write_all(content)?;
    sync_shared_file(file)
}

fn rename_durably(folder: &File, from: &str, to: &str) -> io::Result<()> {
    renameat(folder, from, folder, to)?;
    sync_shared_file(folder)
}

/// Returns true if a directory is empty, and on the same file system as its parent.
fn is_unused_mount_point(directory: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|metadata| metadata.dev()).ok();
    let is_empty = fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_none());
    is_empty && device(directory) == device(&directory.join(".."))
}

/// Splits a path into its folder and its last name.
fn split(path: &str) -> (&str, &str) {
    path.rsplit_once('/').unwrap_or(("", path))
}

/// Turns a missing file, a link, or a file instead of a folder into `None`.
fn found<T>(result: rustix::io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(Errno::NOENT | Errno::LOOP | Errno::NOTDIR) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    fn with_archive(root: &tempfile::TempDir) -> Directory {
        let directory = Directory::new(root.path().join("target"));
        fs::create_dir(directory.path()).unwrap();
        directory.create("archive").unwrap();
        directory
    }

    #[test]
    fn an_object_is_stored_listed_bounded_and_deleted() {
        let root = tempfile::tempdir().unwrap();
        let directory = with_archive(&root);
        directory.put("archive/folder/object", b"12345").unwrap();

        let entry = |name: &str, bytes| [Entry { name: name.to_owned(), bytes }];
        assert_eq!(directory.list("archive").unwrap(), entry("folder", None));
        assert_eq!(directory.list("archive/folder").unwrap(), entry("object", Some(5)));
        assert_eq!(directory.get("archive/folder/object", 5).unwrap().unwrap(), b"12345");
        assert_eq!(directory.get("archive/folder/object", 4).unwrap(), None);

        for path in ["archive/folder", "archive/folder/object", "archive/folder", "archive/x/y"] {
            directory.delete(path).unwrap();
        }
        assert_eq!(directory.list("archive").unwrap(), []);
    }

    #[test]
    fn an_unmounted_share_receives_nothing() {
        let root = tempfile::tempdir().unwrap();
        for url in ["share/target", "target"] {
            let error = Directory::new(root.path().join(url)).create("archive").unwrap_err();
            assert!(error.to_string().contains("mount the share"), "{error}");
        }

        let error = Directory::new(root.path().into()).put("archive/a/b", b"").unwrap_err();
        assert!(error.to_string().contains("Mount the share"), "{error}");
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
    }

    #[test]
    fn a_link_exposes_no_file_of_the_member() {
        let root = tempfile::tempdir().unwrap();
        let directory = with_archive(&root);
        let own = root.path().join("own");
        fs::write(&own, "data").unwrap();
        symlink(root.path(), directory.path().join("archive/folder")).unwrap();
        symlink(&own, directory.path().join("archive/object")).unwrap();

        assert_eq!(directory.list("archive/folder").unwrap(), []);
        assert_eq!(directory.get("archive/object", 9).unwrap(), None);
        directory.put("archive/folder/own", b"").unwrap_err();
        directory.put("archive/object", b"").unwrap();
        directory.delete("archive/folder/own").unwrap();
        assert_eq!(fs::read(own).unwrap(), b"data");
    }
}
