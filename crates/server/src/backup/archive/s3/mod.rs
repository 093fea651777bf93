//! A target in an S3 bucket.
//!
//! It uses only the four requests that all providers have: `PUT`, `GET` and `DELETE` of one object,
//! and `ListObjectsV2`. Objects are small, so it needs no multipart upload.

mod credentials;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::{AmazonS3, Checksum};
use object_store::list::{PaginatedListOptions, PaginatedListStore};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore, ObjectStoreExt, PutOptions};
use quorate_backup::{Entry, Error, LISTING_MAX};

pub(super) use self::settings::variables;
use self::settings::{Settings, Variables};
use self::transport::{BytesMax, Refusal};

/// The maximum number of pages in a listing. A server may return short or empty ones.
const PAGES_MAX: usize = LISTING_MAX / 100;

/// The longest name in a listing. A leader writes none that is half as long.
const NAME_BYTES_MAX: usize = 255;

pub(super) struct Bucket {
    plain: AmazonS3,
    /// The client that sends a checksum with each object. Object Lock demands one, but some
    /// providers refuse it.
    checked: AmazonS3,
    sends_checksums: AtomicBool,
    root: Path,
    /// The advice for a failure, if no variable or file has credentials.
    advice: &'static str,
}

/// The clients of the library print their credentials.
impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Bucket").field(&self.root).finish()
    }
}

impl Bucket {
    /// Prepares the clients for `BUCKET/PATH`, without a request.
    pub(super) fn new(url: &str, variables: Variables) -> Result<Self, Error> {
        let (bucket, path) = url.split_once('/').unwrap_or((url, ""));
        let is_allowed = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '.' | '_');
        if bucket.is_empty() || !bucket.chars().all(is_allowed) || path.contains(['?', '#']) {
            return Err(Error::new(
                "an S3 URL has only a bucket and a path, as in s3://BUCKET/PATH; set the server \
                 and the credentials with the AWS_… variables",
            ));
        }
        let root = Path::parse(path).map_err(|error| Error::new(format!("its path: {error}")))?;

        let settings = Settings::new(bucket, variables)?;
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
            root,
            advice,
        })
    }

    pub(super) async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let folder = self.path(folder)?;
        let prefix = if folder.is_root() { String::new() } else { format!("{folder}/") };
        let entry = |path: &Path, bytes| {
            let name = path.as_ref().strip_prefix(&prefix)?;
            let is_valid = name.len() <= NAME_BYTES_MAX && !name.contains('/');
            is_valid.then(|| Entry { name: name.to_owned(), bytes })
        };

        let mut entries = Vec::new();
        let mut page_token = None;
        for _ in 0..PAGES_MAX {
            let delimiter = Some("/".into());
            let options = PaginatedListOptions { delimiter, page_token, ..Default::default() };
            let page = self.plain.list_paginated(Some(&prefix), options).await;
            let page = page.map_err(|error| self.explain(&error))?;

            let found = page.result;
            entries.extend(found.common_prefixes.iter().filter_map(|it| entry(it, None)));
            entries
                .extend(found.objects.iter().filter_map(|it| entry(&it.location, Some(it.size))));
            if LISTING_MAX < entries.len() {
                break;
            }

            page_token = page.page_token.filter(|token| !token.is_empty());
            if page_token.is_none() {
                return Ok(entries);
            }
        }
        Err(Error::new(format!(
            "the listing of '{prefix}' does not end; remove the objects that are no part of the \
             backup"
        )))
    }

    pub(super) async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let mut options = GetOptions::default();
        options.extensions.insert(BytesMax(bytes_max));
        let object = match self.plain.get_opts(&self.path(path)?, options).await {
            Err(object_store::Error::NotFound { .. }) => return Ok(None),
            result => result.map_err(|error| self.explain(&error))?,
        };

        let bytes = object.meta.size;
        if bytes_max < bytes {
            return Ok(None);
        }

        let mut content = Vec::with_capacity(usize::try_from(bytes).unwrap_or(0));
        let mut chunks = object.into_stream();
        while let Some(chunk) = chunks.try_next().await.map_err(|error| self.explain(&error))? {
            if bytes < (content.len() + chunk.len()) as u64 {
                return Ok(None);
            }
            content.extend_from_slice(&chunk);
        }
        Ok(Some(content))
    }

    pub(super) async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        let path = self.path(path)?;
        let refusal = Refusal::default();
        let put = async |has_checksum| {
            let mut options = PutOptions::default();
            options.extensions.insert(refusal.clone());
            let client = if has_checksum { &self.checked } else { &self.plain };
            client.put_opts(&path, content.clone().into(), options).await
        };

        let has_checksum = self.sends_checksums.load(Ordering::Relaxed);
        let Err(error) = put(has_checksum).await else { return Ok(()) };

        // Providers name a missing or an unwanted checksum in many ways, so the other form is tried.
        if refusal.is_about_form() && put(!has_checksum).await.is_ok() {
            self.sends_checksums.store(!has_checksum, Ordering::Relaxed);
            return Ok(());
        }
        Err(self.explain(&error))
    }

    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        match self.plain.delete(&self.path(path)?).await {
            Ok(()) | Err(object_store::Error::NotFound { .. }) => Ok(()),
            Err(error) => Err(self.explain(&error)),
        }
    }

    fn path(&self, relative: &str) -> Result<Path, Error> {
        Path::parse(format!("{}/{relative}", self.root)).map_err(Error::new)
    }

    fn explain(&self, error: &object_store::Error) -> Error {
        /// The number of characters that remain of the library's text.
        const CHARS_MAX: usize = 500;

        let mut text = error.to_string();
        if let object_store::Error::InvalidPath { .. } = error {
            // Such a name ends a listing, so the object cannot be ignored.
            text.insert_str(0, "delete the object with this invalid name: ");
        }

        // Only the innermost cause names a refused connection or an unknown certificate.
        let causes = std::iter::successors(Some(error as &dyn std::error::Error), |it| it.source());
        let cause = causes.last().map(ToString::to_string).filter(|it| !text.contains(it));
        text.extend(cause.map(|cause| format!(" ({cause})")));

        let printable = |it: char| if it.is_control() { ' ' } else { it };
        let text = String::from_iter(text.chars().take(CHARS_MAX).map(printable));
        Error::new(format!("{}{}", text.trim_end(), self.advice))
    }
}
