//! The targets and the key of a continuous backup (`docs/internals/archive.md`).
//!
//! The crate `quorate_archive` decides what is written, read and deleted. This module performs
//! those steps in a directory or an S3 bucket. The leader's runner is in the server.
//!
//! **Invariant:** the target is untrusted. Each answer has a bound on its size, and no error
//! contains a part of an answer or a secret.

#[cfg(test)]
mod absence_tests;
mod directory;
mod key;
mod s3;

use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use bytes::Bytes;
use quorate_archive::{
    Bypass, Clock, Entry, Error, Executor, RETRY_TIME, Reader, Source, Target, is_archive_name,
};
pub use quorate_archive::{End, Moment, Point, Verified, format_time};
use tokio::runtime::{Builder, Runtime};

use self::directory::Directory;
pub use self::key::Key;
use self::s3::Bucket;
use super::data_dir::is_member_directory;
use super::{Backup, Consent, Scratch};

/// The number of hexadecimal digits in the name of a branch, which is its term.
const TERM_DIGITS: usize = 16;

/// An error from using an archive.
pub type ArchiveError = Error;

/// A member's setting for the continuous backup.
#[derive(Clone, Debug, Default)]
pub enum BackupConfig {
    /// The member has no setting. That is a fault if its cluster has a backup.
    #[default]
    Unset,
    /// The member announces that it no longer wants a backup.
    Off,
    /// The member uploads whenever it leads.
    On(ArchiveConfig),
}

/// The settings of a continuous backup.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The directory or bucket that receives the cluster's archive.
    pub location: Location,
    /// The key that encrypts the objects.
    pub key: Key,
    /// The period within which every point must stay restorable. The longest one of all members
    /// applies. `None` stands for the cluster's current one, which begins as seven days.
    pub retention: Option<Duration>,
}

impl ArchiveConfig {
    /// Returns a number that is equal on members with the same URL and key, but reveals neither.
    pub fn target_hash(&self) -> u64 {
        let target = match &self.location.storage {
            Storage::Directory(directory) => directory.path().display().to_string(),
            Storage::Bucket(_) => self.location.url.clone(),
        };
        quorate_archive::Key::tag(&self.key, &format!("the target {target}"))
    }
}

/// A directory, or a path in an S3 bucket.
#[derive(Clone, Debug)]
pub struct Location {
    url: String,
    storage: Storage,
}

#[derive(Clone, Debug)]
enum Storage {
    Directory(Directory),
    Bucket(Arc<Bucket>),
}

impl Storage {
    /// Returns the directory at `path`, which is a part of `url` and may be relative.
    fn directory(url: &str, path: &str) -> Result<Self, Error> {
        let absolute = path::absolute(path).map_err(|error| invalid(url, &error.to_string()))?;

        // A final slash must not change the hash of the target.
        let normalized: PathBuf = absolute.components().collect();
        Ok(Self::Directory(Directory::new(normalized)))
    }
}

/// Returns the error for an invalid URL.
fn invalid(url: &str, reason: &str) -> Error {
    Error::new(format!("'{url}' is invalid: {reason}; use a directory, or s3://BUCKET/PATH"))
}

impl Location {
    /// Parses `s3://BUCKET/PATH`, `file:///PATH` or a path, without contacting the target. The
    /// `AWS_…` variables configure S3.
    ///
    /// # Errors
    /// Fails if the URL or one of those variables is invalid. The error names it.
    pub fn parse(url: &str) -> Result<Self, ArchiveError> {
        let storage = match url.split_once("://") {
            Some(("s3", rest)) => Storage::Bucket(Arc::new(Bucket::new(rest, s3::variables())?)),
            Some(("file", path)) if path.starts_with('/') => Storage::directory(url, path)?,
            Some(("file", _)) => return Err(invalid(url, "its path is not absolute")),
            Some(_) => return Err(invalid(url, "its scheme is unknown")),
            None if url.starts_with("s3:") || url.starts_with("file:") => {
                return Err(invalid(url, "a scheme needs two slashes"));
            }
            None => Storage::directory(url, url)?,
        };

        Ok(Self { url: url.trim_end_matches('/').to_owned(), storage })
    }

    /// Returns whether the target is a directory that does not exist. The first upload creates it.
    pub async fn is_missing(&self) -> bool {
        let Storage::Directory(directory) = &self.storage else { return false };
        directory.run("", |directory, _| directory.path().try_exists()).await == Ok(false)
    }

    /// Returns the time between two checks of the leader. Only the requests to S3 cost money.
    pub fn check_interval(&self) -> Duration {
        match self.storage {
            Storage::Directory(_) => Duration::from_secs(2),
            Storage::Bucket(_) => Duration::from_mins(1),
        }
    }
}

impl Target for Location {
    fn url(&self) -> &str {
        &self.url
    }

    async fn create(&self, archive: &str) -> Result<(), Error> {
        match &self.storage {
            Storage::Directory(directory) => directory.run(archive, Directory::create).await,
            Storage::Bucket(_) => Ok(()),
        }
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        match &self.storage {
            Storage::Directory(directory) => directory.run(folder, Directory::list).await,
            Storage::Bucket(bucket) => bucket.list(folder).await,
        }
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        match &self.storage {
            Storage::Directory(directory) => {
                directory.run(path, move |directory, path| directory.get(path, bytes_max)).await
            }
            Storage::Bucket(bucket) => bucket.get(path, bytes_max).await,
        }
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        match &self.storage {
            Storage::Directory(directory) => {
                directory.run(path, move |directory, path| directory.put(path, &content)).await
            }
            Storage::Bucket(bucket) => bucket.put(path, content).await,
        }
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        match &self.storage {
            Storage::Directory(directory) => directory.run(path, Directory::delete).await,
            Storage::Bucket(bucket) => bucket.delete(path).await,
        }
    }
}

/// The state that [`restore`] reproduces.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The moment. The default is the end of the archive.
    pub at: Option<Moment>,
    /// The decision about a state with missing data.
    pub consent: Consent,
}

/// The result of [`restore`].
#[derive(Debug)]
pub struct Restored {
    /// The URL of the archive or the branch that was used.
    pub url: String,
    /// The state.
    pub backup: Backup,
    /// The point of that state.
    pub point: Point,
}

/// A step of a reader that its user should see.
#[derive(Clone, Copy, Debug)]
pub enum Event<'a> {
    /// A download has ended.
    Downloaded {
        /// The bytes that have been read.
        bytes: u64,
        /// The most bytes that will be read.
        total: u64,
    },
    /// The reader waits for its target. The text has the reason.
    Waiting(&'a str),
}

/// A function that receives the events of a reader.
pub type Progress<'a> = &'a dyn Fn(Event<'_>);

/// Reproduces the state at a moment, or at the end of an archive. `url` is that of the members, of
/// one archive, or of one branch. The function blocks, so call it outside of an asynchronous task.
///
/// # Errors
/// Fails if the archive cannot reproduce that state. The error names the nearest point that it can.
pub fn restore(
    url: &str,
    key: &Key,
    request: Request,
    scratch: &Scratch,
    progress: Progress<'_>,
) -> Result<Restored, ArchiveError> {
    let Request { at, consent } = request;
    let options = ReadOptions { scratch, consent, progress };

    read(url, key, options, |Reading { reader, source, target }| {
        let quorate_archive::Restored { url, state, point, mut warnings, missing } = match consent {
            Consent::CompleteOnly => reader.restore(source, at)?,
            Consent::AllowPartial => reader.salvage(source, at)?,
        };
        let revision_max = reader.revision_max(&mut warnings);
        warnings.extend(target.warnings());

        let version = state.cluster_version();
        let (store, topics, auth) = state.into_data();
        let backup = Backup {
            version,
            warnings,
            missing,
            revision_max,
            store,
            topics,
            auth,
            ..Backup::default()
        };
        Ok(Restored { url, backup, point })
    })
}

/// Returns the URL of the archive or the branch that [`restore`] uses. It blocks in the same way.
///
/// # Errors
/// Fails if no archive can be read, or if the user must choose one.
pub fn chosen_url(url: &str, key: &Key, at: Option<Moment>) -> Result<String, ArchiveError> {
    inspect(url, key, &log_wait, |reading| reading.reader.chosen_url(reading.source, at))
}

/// Reads every object of the newest archive at `url`, replays the log, and compares the digests.
/// The function blocks, like [`restore`].
///
/// # Errors
/// Fails if the archive cannot be found or read. Its faults are part of the result.
pub fn verify(url: &str, key: &Key, progress: Progress<'_>) -> Result<Verified, ArchiveError> {
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    inspect(url, key, progress, |Reading { reader, source, target }| {
        let mut verified = reader.verify(source, now)?;
        verified.warnings.extend(target.warnings());
        Ok(verified)
    })
}

/// The settings of [`read`].
#[derive(Clone, Copy)]
struct ReadOptions<'a> {
    scratch: &'a Scratch,
    consent: Consent,
    progress: Progress<'a>,
}

/// An open archive.
#[derive(Clone, Copy)]
struct Reading<'a> {
    reader: &'a Reader<'a, Bypass<'a, Location, Blocking<'a>>, Blocking<'a>>,
    source: &'a Source,
    target: &'a Bypass<'a, Location, Blocking<'a>>,
}

/// Works like [`read`], for a command that restores nothing.
fn inspect<T>(
    url: &str,
    key: &Key,
    progress: Progress<'_>,
    work: impl FnOnce(Reading<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    let scratch = &Scratch::default();
    read(url, key, ReadOptions { scratch, consent: Consent::CompleteOnly, progress }, work)
}

/// Logs the reason for a wait, for a member that shows no other progress.
fn log_wait(event: Event<'_>) {
    if let Event::Waiting(reason) = event {
        tracing::warn!("{reason}");
    }
}

/// Opens the archive at `url`, and passes its reader to `work`.
fn read<T>(
    url: &str,
    key: &Key,
    ReadOptions { scratch, consent, progress }: ReadOptions<'_>,
    work: impl FnOnce(Reading<'_>) -> Result<T, Error>,
) -> Result<T, Error> {
    if let Some(path) = url.strip_prefix("file://")
        && Path::new(path).is_file()
    {
        return Err(Error::new(format!(
            "{url} is a file, not a continuous backup; pass a snapshot file without file://"
        )));
    }

    let SplitUrl { parent, source } = split_source(url);
    let location = Location::parse(parent)?;

    let runtime = Builder::new_current_thread().enable_all().build().map_err(Error::new)?;
    let executor = Blocking { runtime, started_at: Instant::now(), progress };
    let target = match consent {
        Consent::CompleteOnly => Bypass::new(&location, &executor),
        Consent::AllowPartial => Bypass::new(&location, &executor).allow_partial(),
    };

    let new_state = || scratch.state();
    let on_download = |bytes, total| progress(Event::Downloaded { bytes, total });
    let reader = Reader::new(&target, &executor, key, &new_state).with_progress(&on_download);
    target.conclude(work(Reading { reader: &reader, source: &source, target: &target }))
}

/// Returns whether a path or a URL names an archive, and not a backup file.
#[must_use]
pub fn is_archive(location: &str) -> bool {
    if is_member_directory(Path::new(location)) {
        return false;
    }

    // A branch has no directory of its own, so it would otherwise be reported as a missing file.
    let is_branch = split_source(location).source.term.is_some();
    location.contains("://") || Path::new(location).is_dir() || is_branch
}

/// Returns the end of the archive at `url` that was written last. It blocks, like [`restore`].
///
/// # Errors
/// Fails if no archive there can be read.
pub fn end(url: &str, key: &Key) -> Result<End, ArchiveError> {
    inspect(url, key, &log_wait, |reading| reading.reader.end(reading.source))
}

/// The parts of a URL that may end with the names of an archive and of a branch.
#[derive(Debug, PartialEq)]
struct SplitUrl<'a> {
    /// The URL of the target, as the members have it.
    parent: &'a str,
    source: Source,
}

/// Separates the names of an archive and of a branch from the end of a URL.
fn split_source(url: &str) -> SplitUrl<'_> {
    let (rest, last) = split_last(url);
    let term = if last.len() == TERM_DIGITS { u64::from_str_radix(last, 16).ok() } else { None };
    let (parent, archive) = if term.is_some() { split_last(rest) } else { (rest, last) };

    // Without an archive before it, a name that looks like a branch is an ordinary directory.
    if !is_archive_name(archive) {
        return SplitUrl { parent: url, source: Source::default() };
    }

    SplitUrl { parent, source: Source { archive: Some(archive.to_owned()), term } }
}

/// Splits a URL or a path into its directory and its last segment.
fn split_last(url: &str) -> (&str, &str) {
    let url = url.trim_end_matches('/');

    match url.rsplit_once('/') {
        Some(("", name)) => ("/", name),
        Some((directory, name)) => (directory, name),
        None => (".", url),
    }
}

/// The executor with which a reader blocks its own thread.
struct Blocking<'a> {
    runtime: Runtime,
    started_at: Instant,
    progress: Progress<'a>,
}

impl Clock for Blocking<'_> {
    fn now(&self) -> Duration {
        self.started_at.elapsed()
    }

    async fn sleep(&self, duration: Duration) {
        tokio::time::sleep(duration).await;
    }

    fn on_retry(&self, cause: &Error) {
        let limit = humantime::format_duration(RETRY_TIME);
        (self.progress)(Event::Waiting(&format!("retrying for up to {limit}: {cause}")));
    }
}

impl Executor for Blocking<'_> {
    fn block_on<F: Future>(&self, future: F) -> F::Output {
        self.runtime.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_may_end_with_an_archive_and_a_branch() {
        let archive = "00000000000000aa-plain";
        for (url, parent, term) in [
            (format!("s3://b/p/{archive}/"), "s3://b/p", None),
            (format!("s3://b/{archive}/00000000000000ff"), "s3://b", Some(255)),
            (format!("/{archive}"), "/", None),
            (archive.to_owned(), ".", None),
        ] {
            let source = Source { archive: Some(archive.to_owned()), term };
            assert_eq!(split_source(&url), SplitUrl { parent, source });
        }

        for url in ["backups", "s3://b/00000000000000ff", "/"] {
            assert_eq!(split_source(url), SplitUrl { parent: url, source: Source::default() });
        }
    }
}
