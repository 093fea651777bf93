//! The archive of a continuous backup: checkpoints and the committed log, as objects in a directory
//! or an S3 bucket (`docs/internals/archive.md`).
//!
//! The leader writes it (`tasks/backup.rs`). [`restore`] and [`verify`] replay it.
//!
//! Invariants:
//! - Each history and key has a folder of its own. A cluster touches no other folder.
//! - An object is immutable. Committed entries are equal on all members, so overlaps are harmless.
//! - No byte of an object is used before it is authenticated, together with its name and folder.

mod objects;
pub(crate) mod progress;
mod replay;
mod seal;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{BackoffConfig, ClientConfigKey, ObjectStore, ObjectStoreExt, RetryConfig};
use quorate_log::Block;
use quorate_raft::{Index, Term};
use quorate_replica::{Version, WriteSnapshot};
use quorate_state::Lineage;

pub(crate) use self::objects::{Kind, Listing, Object};
pub use self::replay::{Point, Restored, Target, Verified, restore, verify};
pub use self::seal::Key;
use self::seal::{FIRST_CHUNK_END, Opener, Sealer};

/// The size of the parts in which a checkpoint is transferred. It is the minimum of S3.
const PART_BYTES: u64 = 5 << 20;

/// The name of the file with which a leader announces its uploads.
const CLAIM: &str = "claim";

/// An error from using an archive.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ArchiveError(String);

impl From<object_store::Error> for ArchiveError {
    fn from(error: object_store::Error) -> Self {
        if let object_store::Error::InvalidPath { source } = &error {
            // Such a name ends a listing, so the file cannot be ignored.
            let text = source.to_string().replace('"', "");
            return Self(format!("{}; delete that file, which is no object", text.escape_debug()));
        }
        // Only the innermost cause names a refused connection or an unknown certificate.
        let causes =
            std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
        let (text, cause) = (error.to_string(), causes.last().map(ToString::to_string));
        let cause = cause.filter(|cause| !text.contains(cause)).map(|it| format!(" ({it})"));
        Self(text.replace(char::is_control, " ") + &cause.unwrap_or_default())
    }
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// The settings of a continuous backup.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The directory or bucket that receives the cluster's folder.
    pub location: Location,
    /// The key that encrypts the objects.
    pub key: Key,
    /// The period within which every point must stay restorable.
    pub retention: Duration,
}

/// A directory, or a path in an S3 bucket.
#[derive(Clone, Debug)]
pub struct Location {
    url: String,
    store: Arc<dyn ObjectStore>,
    path: Path,
    directory: Option<PathBuf>,
}

impl Location {
    /// Parses `s3://BUCKET/PATH`, `file:///PATH` or a path, without contacting the target. The
    /// `AWS_…` variables configure S3.
    ///
    /// # Errors
    /// Fails if the URL or those variables are invalid.
    pub fn parse(url: &str) -> Result<Self, ArchiveError> {
        let invalid = |reason: &dyn std::fmt::Display| {
            ArchiveError(format!(
                "'{url}' is invalid: {reason}; use a directory, or s3://BUCKET/PATH"
            ))
        };
        let (store, path, directory): (Arc<dyn ObjectStore>, _, _) = match url.split_once("://") {
            Some(("s3", rest)) => {
                let (bucket, path) = rest.split_once('/').unwrap_or((rest, ""));
                if bucket.is_empty() || rest.contains(['?', '#']) || bucket.contains(['@', ':']) {
                    let text = "an S3 URL has only a bucket and a path, as in s3://BUCKET/PATH; \
                                set the server and the credentials with the AWS_… variables";
                    return Err(ArchiveError(text.into()));
                }
                (Arc::new(s3(bucket)?), Path::parse(path), None)
            }
            Some(("file", path)) if !path.starts_with('/') => {
                return Err(invalid(&"its path is not absolute"));
            }
            None if url.starts_with("s3:") || url.starts_with("file:") => {
                return Err(invalid(&"a scheme needs two slashes"));
            }
            Some(("file", _)) | None => {
                let path = url.strip_prefix("file://").unwrap_or(url);
                // An object's path cannot contain `..`.
                let resolve =
                    if path.contains("..") { std::fs::canonicalize } else { std::path::absolute };
                let directory = resolve(path).map_err(|error| invalid(&error))?;
                let store = LocalFileSystem::new().with_fsync(true);
                (Arc::new(store), Path::from_absolute_path(&directory), Some(directory))
            }
            Some(_) => return Err(invalid(&"its scheme is unknown")),
        };
        let path = path.map_err(|error| invalid(&error))?;
        Ok(Self { url: url.trim_end_matches('/').to_owned(), store, path, directory })
    }

    /// Returns the URL, as the user wrote it.
    #[must_use]
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the ids of the archives that `history` has begun with this key, the last one first.
    pub(crate) async fn archives(&self, history: u64, key: &Key) -> Result<Vec<u64>, ArchiveError> {
        let (listed, suffix) = (self.store.list_with_delimiter(Some(&self.path)).await?, key.id());
        let distances = listed.common_prefixes.iter().filter_map(|path| {
            let (id, _) = path.filename()?.split_once('-').filter(|(_, key)| *key == suffix)?;
            // The ids of other histories are random, and therefore far away.
            u32::try_from(u64::from_str_radix(id, 16).ok()?.wrapping_sub(history)).ok()
        });
        let distances = BTreeSet::from_iter(distances).into_iter().rev();
        Ok(distances.map(|distance| history.wrapping_add(distance.into())).collect())
    }

    fn join(&self, name: &str) -> Self {
        Self {
            url: format!("{}/{name}", self.url),
            store: self.store.clone(),
            path: self.path.clone().join(name),
            directory: self.directory.as_ref().map(|directory| directory.join(name)),
        }
    }
}

/// Returns a client that resumes within a second once its server is back.
fn s3(bucket: &str) -> object_store::Result<AmazonS3> {
    let backoff = BackoffConfig { max_backoff: Duration::from_secs(1), ..BackoffConfig::default() };
    let retry = RetryConfig { backoff, max_retries: 5, retry_timeout: Duration::from_mins(1) };
    let builder = AmazonS3Builder::from_env().with_bucket_name(bucket).with_retry(retry);
    let mut endpoints = [AmazonS3ConfigKey::S3Endpoint, AmazonS3ConfigKey::Endpoint].iter();
    let endpoint = endpoints.find_map(|key| builder.get_config_value(key));
    if !endpoint.is_some_and(|url| url.starts_with("http://")) {
        return builder.build();
    }
    // Without TLS, the system needs no CA certificates.
    let no_certificates = AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates);
    let builder = builder.with_allow_http(true);
    builder.clone().build().or_else(|_| builder.with_config(no_certificates, "true").build())
}

/// The content of a log object.
pub(crate) struct Log {
    object: Object,
    /// The index of a command, and the digest of the leader's state after it.
    digest: (u64, u64),
    blocks: Vec<Block>,
}

/// The folder of one history and one key.
#[derive(Clone, Debug)]
pub(crate) struct Archive {
    location: Location,
    key: Key,
}

impl Archive {
    pub(crate) fn new(parent: &Location, history: u64, key: Key) -> Self {
        Self { location: parent.join(&format!("{history:016x}-{}", key.id())), key }
    }

    pub(crate) fn url(&self) -> &str {
        &self.location.url
    }

    /// Lists the checkpoints. Also lists the log, either whole or the part that a leader inspects.
    /// Objects with entries after `index_max` are omitted.
    pub(crate) async fn list(
        &self,
        is_whole: bool,
        index_max: u64,
    ) -> Result<Listing, ArchiveError> {
        let (Location { store, path, .. }, mut listing) = (&self.location, Listing::default());
        for kind in [Kind::Checkpoint, Kind::Log] {
            let folder = path.clone().join(kind.folder());
            let mut objects = match listing.inspected_from().filter(|_| !is_whole) {
                Some(start) => {
                    store.list_with_offset(Some(&folder), &folder.clone().join(start.offset()))
                }
                None => store.list(Some(&folder)),
            };
            while let Some(meta) = objects.try_next().await? {
                let name = meta.location.as_ref().get(folder.as_ref().len() + 1..).unwrap_or("");
                listing.add(kind, name, meta.size, index_max);
            }
            listing.sort();
        }
        Ok(listing)
    }

    /// Uploads consecutive blocks. `digest` is the state's digest after the command at an index.
    pub(crate) async fn put_log(
        &self,
        object: Object,
        lineage: &Lineage,
        blocks: &[Block],
        (index, digest): (u64, u64),
    ) -> Result<(), ArchiveError> {
        let bytes: usize = blocks.iter().map(|block| block.bytes().len() + 20).sum();
        let mut out = self.sealer(object, lineage, Vec::with_capacity(bytes + 1024))?;
        out.write_all([index, digest].map(u64::to_le_bytes).as_flattened())?;
        for block in blocks {
            out.write_all(&block.term().value().to_le_bytes())?;
            out.write_all(&block.count().to_le_bytes())?;
            out.write_all(&block.bytes_len().to_le_bytes())?;
            out.write_all(block.bytes())?;
        }
        self.location.store.put(&self.path(object), out.finish()?.into()).await?;
        Ok(())
    }

    /// Authenticates and parses the output of [`Self::put_log`].
    pub(crate) fn decode(&self, object: Object, sealed: &[u8]) -> io::Result<Log> {
        let mut bytes = Vec::with_capacity(sealed.len());
        self.opener(object, sealed)?.1.read_to_end(&mut bytes)?;
        let (mut bytes, mut blocks, mut next) = (Bytes::from(bytes), Vec::new(), object.first);
        let digest = (bytes.try_get_u64_le()?, bytes.try_get_u64_le()?);
        while !bytes.is_empty() {
            let (term, count) = (Term::new(bytes.try_get_u64_le()?), bytes.try_get_u32_le()?);
            let length = usize::try_from(bytes.try_get_u64_le()?).map_err(io::Error::other)?;
            let body = bytes.split_to(length.min(bytes.len()));
            let block = Block::parse(Index::new(next), term, count, body);
            blocks.push(block.map_err(io::Error::other)?);
            next += u64::from(count);
        }
        Ok(Log { object, digest, blocks })
    }

    /// Downloads an object.
    pub(crate) async fn get(&self, object: Object) -> Result<Bytes, ArchiveError> {
        Ok(self.location.store.get(&self.path(object)).await?.bytes().await?)
    }

    pub(crate) async fn contains(&self, object: Object) -> Result<bool, ArchiveError> {
        Ok(found(self.location.store.head(&self.path(object)).await)?.is_some())
    }

    /// Downloads only the lineage of an object. Returns `None` if the object is damaged or gone.
    async fn lineage(&self, object: Object) -> Result<Option<Lineage>, ArchiveError> {
        let (path, range) = (self.path(object), 0..object.bytes.min(FIRST_CHUNK_END));
        if range.is_empty() {
            return Ok(None);
        }
        let start = found(self.location.store.get_range(&path, range).await)?;
        Ok(start.and_then(|start| Some(self.opener(object, &start[..]).ok()?.0)))
    }

    /// Replaces the claim, so that each other leader inspects the archive.
    pub(crate) async fn claim(&self, token: [u8; 8]) -> Result<(), ArchiveError> {
        self.create()?;
        let path = self.location.path.clone().join(CLAIM);
        let result = self.location.store.put(&path, token.to_vec().into()).await;
        let failed = |error| format!("cannot write '{CLAIM}': {}", ArchiveError::from(error));
        result.map(drop).map_err(|error| ArchiveError(failed(error)))
    }

    pub(crate) async fn is_claimed_by(&self, token: [u8; 8]) -> Result<bool, ArchiveError> {
        let claim = found(self.location.store.get(&self.location.path.clone().join(CLAIM)).await)?;
        let Some(claim) = claim.filter(|it| it.meta.size == 8) else { return Ok(false) };
        Ok(claim.bytes().await? == token[..])
    }

    /// Writes the content of a checkpoint to `out`.
    pub(crate) fn write_checkpoint<W: Write>(
        &self,
        object: Object,
        lineage: &Lineage,
        (version, state): (Version, WriteSnapshot),
        out: W,
    ) -> io::Result<W> {
        let mut out = self.sealer(object, lineage, out)?;
        out.write_all(&version.to_number().to_le_bytes())?;
        state(&mut out)?;
        out.finish()
    }

    /// Uploads the output of [`Self::write_checkpoint`].
    pub(crate) async fn put_checkpoint(
        &self,
        object: Object,
        mut content: impl Read,
    ) -> Result<(), ArchiveError> {
        let mut next = || {
            let mut part = Vec::new();
            content.by_ref().take(PART_BYTES).read_to_end(&mut part).map(|_| part)
        };
        let (store, path, mut part) = (&self.location.store, self.path(object), next()?);
        if (part.len() as u64) < PART_BYTES {
            return Ok(store.put(&path, part.into()).await.map(drop)?);
        }
        let mut upload = store.put_multipart(&path).await?;
        let sent = async {
            while !part.is_empty() {
                upload.put_part(part.into()).await?;
                part = next()?;
            }
            Ok(upload.complete().await.map(drop)?)
        };
        let sent: Result<(), ArchiveError> = sent.await;
        if sent.is_err() {
            upload.abort().await.ok();
        }
        sent
    }

    pub(crate) async fn delete(&self, objects: &[Object]) -> Result<(), ArchiveError> {
        let paths = Vec::from_iter(objects.iter().map(|object| Ok(self.path(*object))));
        let mut results = self.location.store.delete_stream(stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            found(result)?;
        }
        Ok(())
    }

    /// Creates the folder of a local archive, so that only this user can read it.
    pub(crate) fn create(&self) -> Result<(), ArchiveError> {
        let Some(directory) = &self.location.directory else { return Ok(()) };
        let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        created.map_err(|error| ArchiveError(format!("cannot create the directory: {error}")))
    }

    fn path(&self, object: Object) -> Path {
        self.location.path.clone().join(object.kind.folder()).join(object.name())
    }

    /// Returns the text that binds an object to its name and its folder.
    fn label(&self, object: Object) -> String {
        format!("{}/{object}", self.location.path.filename().unwrap_or_default())
    }

    /// Begins an object with its lineage, which always fits into the first chunk.
    fn sealer<W: Write>(&self, object: Object, lineage: &Lineage, out: W) -> io::Result<Sealer<W>> {
        let (mut out, bytes) =
            (Sealer::new(&self.key, &self.label(object), out)?, lineage.encode());
        out.write_all(&(bytes.len() as u64).to_le_bytes())?;
        out.write_all(&bytes).map(|()| out)
    }

    /// Returns the lineage of an object, and a reader of the rest.
    fn opener<R: Read>(&self, object: Object, from: R) -> io::Result<(Lineage, Opener<R>)> {
        let mut from = Opener::new(&self.key, &self.label(object), from)?;
        let (mut length, mut bytes) = ([0; 8], Vec::new());
        from.read_exact(&mut length)?;
        from.by_ref().take(u64::from_le_bytes(length)).read_to_end(&mut bytes)?;
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "its lineage is invalid");
        Ok((Lineage::decode(&bytes).ok_or_else(invalid)?, from))
    }
}

/// Turns the absence of an object into `None`.
fn found<T>(result: object_store::Result<T>) -> object_store::Result<Option<T>> {
    match result {
        Err(object_store::Error::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}

/// Formats a time in seconds since 1970 as UTC, such as `2027-01-15T08:00:00Z`.
#[must_use]
pub fn format_time(seconds: u64) -> String {
    const YEAR_9999: u64 = 253_402_300_799;
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.min(YEAR_9999));
    humantime::format_rfc3339_seconds(time).to_string()
}
