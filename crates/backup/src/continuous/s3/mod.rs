//! A target in an S3 bucket.
//!
//! It uses only the four requests that all providers have: `PUT`, `GET` and `DELETE` of one object,
//! and `ListObjectsV2`. Objects are small, so it needs no multipart upload.

mod credentials;
mod explain;
mod page;
mod settings;
#[cfg(test)]
pub(super) mod tests;
mod transport;

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt;
use http::StatusCode;
use object_store::aws::{AmazonS3, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListResult, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, GetResult, ObjectStore, ObjectStoreExt, PutOptions};
use quorate_archive::{Entry, Error, LISTING_MAX};

use self::explain::explain;
pub(super) use self::settings::variables;
use self::settings::{Settings, Variables};
use self::transport::{Attempt, BytesMax, ExpectsPage, LastAttempt};

/// A listing may have this many pages, and one more for each [`ENTRIES_PER_PAGE_MIN`] entries. A
/// server may return an empty page for each 1,000 delete markers, but not for ever. A busy cluster
/// needs three years to leave that many.
const SPARE_PAGES: usize = 100_000;
const ENTRIES_PER_PAGE_MIN: usize = 50;

/// The advice for a listing that is slow or has too many pages.
const MARKERS_ADVICE: &str =
    "if the bucket has versioning, add a lifecycle rule that removes expired delete markers";

/// The longest name in a listing. A leader writes none that is half as long.
const NAME_BYTES_MAX: usize = 255;

/// A path in an S3 bucket. The methods take paths relative to it.
pub(super) struct Bucket {
    /// The client that sends no checksums.
    plain: AmazonS3,
    /// The client that sends a checksum with each object. Object Lock demands one, but some
    /// providers refuse it.
    checked: AmazonS3,
    /// True if the next upload tries the client with checksums first.
    sends_checksums: AtomicBool,
    /// True once a listing or a download has succeeded, which proves the settings right.
    has_answered: AtomicBool,
    root: Path,
    /// The advice for a failure, if no variable or file has credentials.
    advice: &'static str,
}

/// The clients of the library print their credentials.
impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.root).finish()
    }
}

impl Bucket {
    /// Prepares the clients for `BUCKET/PATH`, without a request.
    pub(super) fn new(url: &str, variables: Variables) -> Result<Self, Error> {
        let (bucket, path) = url.split_once('/').unwrap_or((url, ""));
        if !is_bucket_name(bucket) || path.contains(['?', '#']) {
            return Err(Error::new(
                "an S3 URL has only a bucket and a path, as in s3://BUCKET/PATH; set the server \
                 and the credentials with the AWS_… variables",
            ));
        }
        let root = Path::parse(path).map_err(|error| Error::new(format!("its path: {error}")))?;

        let settings = Settings::new(bucket, variables)?;

        // The advice is appended to later errors. Missing credentials are no error yet, because
        // the host may have an instance role.
        let advice = if settings.has_credentials() {
            ""
        } else {
            "; unless this host has an instance role, set AWS_ACCESS_KEY_ID and \
             AWS_SECRET_ACCESS_KEY, or AWS_SHARED_CREDENTIALS_FILE"
        };

        Ok(Self {
            plain: settings.client(None)?,
            checked: settings.client(Some(Checksum::SHA256))?,
            sends_checksums: AtomicBool::new(true),
            has_answered: AtomicBool::new(false),
            root,
            advice,
        })
    }

    /// Lists a folder. Fails if it has too many entries or pages.
    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let folder = self.path(folder)?;
        let prefix = if folder.is_root() { String::new() } else { format!("{folder}/") };

        let mut entries = Vec::new();
        let mut page_token = None;
        for pages_read in 1.. {
            let page = self.list_page(&folder, &prefix, page_token.clone()).await?;
            for subfolder in &page.result.common_prefixes {
                entries.extend(entry_below(&prefix, subfolder, None));
            }
            for object in &page.result.objects {
                entries.extend(entry_below(&prefix, &object.location, Some(object.size)));
            }

            // The server is untrusted, and may offer further pages for ever.
            let pages_max = SPARE_PAGES + entries.len() / ENTRIES_PER_PAGE_MIN;
            if LISTING_MAX < entries.len() || pages_max < pages_read {
                break;
            }

            // The last page has no token, or an empty one.
            let next_token = page.page_token.filter(|token| !token.is_empty());
            if next_token.is_none() {
                return Ok(entries);
            }

            // The same token would only return the same page again.
            if next_token == page_token {
                break;
            }
            page_token = next_token;
        }

        Err(Error::new(format!(
            "the listing of '{prefix}' does not end; remove the objects that are not part of the \
             backup, and {MARKERS_ADVICE}"
        )))
    }

    /// Requests one page of the listing of `folder`, whose entries begin with `prefix`.
    async fn list_page(
        &self,
        folder: &Path,
        prefix: &str,
        page_token: Option<String>,
    ) -> Result<PaginatedListResult, Error> {
        let last = LastAttempt::default();
        let delimiter = Some("/".into());
        let mut options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
        options.extensions.insert(ExpectsPage);
        options.extensions.insert(last.clone());

        let page = self.plain.list_paginated(Some(prefix), options).await;
        let page = page.map_err(|error| self.listing_failed(folder, &error, &last))?;

        self.has_answered.store(true, Ordering::Relaxed);
        Ok(page)
    }

    /// Returns an object, or `None` if it is missing or larger than `bytes_max`.
    pub(super) async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let path = self.path(path)?;
        let last = LastAttempt::default();
        let mut options = GetOptions::default();
        options.extensions.insert(BytesMax(bytes_max));
        options.extensions.insert(last.clone());

        let object = match self.plain.get_opts(&path, options).await {
            Ok(object) => object,
            Err(_) if is_missing(&last) => return Ok(None),
            Err(error) => return Err(self.failed("get", &path, &error, &last)),
        };

        self.has_answered.store(true, Ordering::Relaxed);
        if bytes_max < object.meta.size {
            return Ok(None);
        }

        let content = download(object).await;
        content.map(Some).map_err(|error| self.failed("get", &path, &error, &last))
    }

    /// Stores an object, and remembers whether the server wants a checksum.
    pub(super) async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let path = self.path(path)?;
        let last = LastAttempt::default();

        let has_checksum = self.sends_checksums.load(Ordering::Relaxed);
        let Err(error) = self.upload(&path, content.clone(), has_checksum, &last).await else {
            return Ok(());
        };

        // Providers name a missing or an unwanted checksum in many ways, so try the other form.
        if may_dislike_checksum(&last) {
            let retry = self.upload(&path, content, !has_checksum, &last).await;
            if retry.is_ok() {
                self.sends_checksums.store(!has_checksum, Ordering::Relaxed);
                return Ok(());
            }
        }

        Err(self.failed("put", &path, &error, &last))
    }

    async fn upload(
        &self,
        path: &Path,
        content: Bytes,
        has_checksum: bool,
        last: &LastAttempt,
    ) -> object_store::Result<()> {
        let mut options = PutOptions::default();
        options.extensions.insert(last.clone());

        let client = if has_checksum { &self.checked } else { &self.plain };
        client.put_opts(path, content.into(), options).await?;
        Ok(())
    }

    /// Deletes an object, if it exists.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        let path = self.path(path)?;
        let last = LastAttempt::default();

        match last.record_deletion(self.plain.delete(&path)).await {
            Ok(()) => Ok(()),
            Err(_) if is_missing(&last) => Ok(()),
            Err(error) => Err(self.failed("delete", &path, &error, &last)),
        }
    }

    fn path(&self, relative: &str) -> Result<Path, Error> {
        Path::parse(format!("{}/{relative}", self.root)).map_err(Error::new)
    }

    /// Returns the error of a failed listing. Its timeout may have another cause than the network.
    fn listing_failed(
        &self,
        folder: &Path,
        error: &object_store::Error,
        last: &LastAttempt,
    ) -> Error {
        let error = self.failed("list", folder, error, last);
        if matches!(last.get(), Some(Attempt::TimedOut)) {
            return Error::temporary(format!("{error}; {MARKERS_ADVICE}"));
        }
        error
    }

    /// Returns the error of a failed request, with its remedy.
    fn failed(
        &self,
        action: &str,
        path: &Path,
        error: &object_store::Error,
        last: &LastAttempt,
    ) -> Error {
        // A request that was never sent may have lacked credentials.
        let attempt = last.get();
        let advice = if attempt.is_none() { self.advice } else { "" };
        let is_temporary = self.is_temporary(attempt.as_ref());

        let text = format!("cannot {action} '{path}' in S3: {}{advice}", explain(error, attempt));
        if is_temporary { Error::temporary(text) } else { Error::new(text) }
    }

    /// Returns whether a request with this outcome is likely to succeed later.
    fn is_temporary(&self, attempt: Option<&Attempt>) -> bool {
        match attempt {
            Some(Attempt::TimedOut) => true,
            // Amazon reports its own timeout with the status 400.
            Some(Attempt::Answered { status, code }) => {
                matches!(status.as_u16(), 408 | 429 | 500 | 502..=504) || code == "RequestTimeout"
            }
            // At first, a wrong endpoint or missing credentials are the likely cause, and the user
            // should learn that at once. Later, it is a restart of a server, or a broken link.
            Some(Attempt::Unanswered(_)) | None => self.has_answered.load(Ordering::Relaxed),
            Some(Attempt::TlsFailed(_)) => false,
        }
    }
}

fn is_bucket_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    !name.is_empty() && name.bytes().all(is_allowed)
}

/// Returns the entry for a listed path, unless it is too long or not directly below `prefix`.
fn entry_below(prefix: &str, path: &Path, bytes: Option<u64>) -> Option<Entry> {
    let name = path.as_ref().strip_prefix(prefix)?;
    if NAME_BYTES_MAX < name.len() || name.contains('/') {
        return None;
    }
    Some(Entry { name: name.to_owned(), bytes })
}

/// Reads the content of an object. Fails if the server sends more than it has announced.
async fn download(object: GetResult) -> object_store::Result<Vec<u8>> {
    let announced_bytes = object.meta.size;
    let mut content = Vec::with_capacity(usize::try_from(announced_bytes).unwrap_or(0));

    let mut chunks = object.into_stream();
    while let Some(chunk) = chunks.try_next().await? {
        if announced_bytes < (content.len() + chunk.len()) as u64 {
            let source = "the object exceeds its announced size".into();
            return Err(object_store::Error::Generic { store: "S3", source });
        }
        content.extend_from_slice(&chunk);
    }
    Ok(content)
}

/// Returns true if S3 lacks the object. A missing bucket, or a proxy, has the status 404 too.
fn is_missing(last: &LastAttempt) -> bool {
    matches!(last.get(), Some(Attempt::Answered { code, .. }) if code == "NoSuchKey")
}

/// Returns true if the server may have refused an upload because it had or lacked a checksum.
fn may_dislike_checksum(last: &LastAttempt) -> bool {
    let statuses = [StatusCode::BAD_REQUEST, StatusCode::NOT_IMPLEMENTED];
    matches!(last.get(), Some(Attempt::Answered { status, .. }) if statuses.contains(&status))
}
