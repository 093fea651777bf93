//! The difference between an unreadable object and an outage, for a reader.

use std::cell::{Cell, OnceCell};

use bytes::Bytes;

use crate::{Entry, Error, Target};

/// The maximum number of consecutive objects that are bypassed. The next error ends the command.
const UNREADABLE_MAX: u32 = 100;

/// A target in which an unreadable object is treated as damaged, so a [`crate::Reader`] uses the
/// other objects. An outage remains an error.
#[derive(Debug)]
pub struct Bypass<'a, T> {
    target: &'a T,
    first_error: OnceCell<Error>,
    has_downloaded: Cell<bool>,
    /// The number of unreadable objects since the last download.
    unreadable: Cell<u32>,
}

impl<'a, T> Bypass<'a, T> {
    /// Wraps a target for one command.
    pub fn new(target: &'a T) -> Self {
        let first_error = OnceCell::new();
        Self { target, first_error, has_downloaded: false.into(), unreadable: 0.into() }
    }

    /// Completes the result of that command with the target's error.
    ///
    /// # Errors
    /// Fails if the command has failed, or if no object at all was readable.
    pub fn conclude<R>(&self, result: Result<R, Error>) -> Result<R, Error> {
        let Some(cause) = self.first_error.get() else { return result };

        // A missing permission must not look like a damaged archive.
        if !self.has_downloaded.get() {
            return Err(cause.clone());
        }
        result.map_err(|error| Error::new(format!("{error}. The first read error was: {cause}")))
    }
}

impl<T: Target> Target for Bypass<'_, T> {
    fn url(&self) -> &str {
        self.target.url()
    }

    async fn create(&self, archive: &str) -> Result<(), Error> {
        self.target.create(archive).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        self.target.list(folder).await
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let mut content = self.target.get(path, bytes_max).await;
        if content.is_err() {
            // The listing fails during an outage. That may also have ended just now.
            let archive = path.split('/').next().unwrap_or_default();
            self.target.list(archive).await?;
            content = self.target.get(path, bytes_max).await;
        }

        match content {
            Ok(Some(_)) => {
                self.has_downloaded.set(true);
                self.unreadable.set(0);
                content
            }
            Err(error) if self.unreadable.get() < UNREADABLE_MAX => {
                self.unreadable.set(self.unreadable.get() + 1);
                self.first_error.get_or_init(|| error);
                Ok(None)
            }
            Ok(None) | Err(_) => content,
        }
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.target.put(path, content).await
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.target.delete(path).await
    }
}
