//! The difference between an unreadable object and an outage, for a reader.
//!
//! **Invariants**
//! - A request with a temporary error is repeated for [`RETRY_TIME`]. Its object is bypassed only
//!   after that, with the user's consent, and while another object can be downloaded.
//! - After an outage, the command fails with that error, whatever the reader has made of it.

#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use humantime::format_duration;

use crate::{Entry, Error, Target};

/// The time for which a reader repeats a request that has a temporary error.
pub const RETRY_TIME: Duration = Duration::from_mins(5);

/// The first and the longest pause between two attempts.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// The shortest time between two reports of a retry. Many downloads may fail at once.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);

/// The maximum number of consecutive objects that are bypassed. The next error ends the command.
const UNREADABLE_MAX: u32 = 100;

/// The maximum number of read errors that a command names.
const WARNINGS_MAX: usize = 20;

/// The time of a reader, which its runner supplies.
pub trait Clock {
    /// Returns the monotonic time.
    fn now(&self) -> Duration;

    /// Waits for a duration.
    fn sleep(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Receives the reason for a wait, which the user should see.
    fn on_retry(&self, cause: &Error);
}

/// A target in which an unreadable object is treated as damaged, so a [`crate::Reader`] uses the
/// other objects. An outage remains an error.
#[derive(Debug)]
pub struct Bypass<'a, T, C> {
    target: &'a T,
    clock: &'a C,
    /// True if the user accepts a result without the objects whose temporary errors do not end.
    allows_partial: bool,
    /// The error of each path that was given up.
    bypassed: RefCell<BTreeMap<String, Error>>,
    last_download: RefCell<Option<Download>>,
    /// The number of unreadable objects since the last download.
    unreadable: Cell<u32>,
    outage: OnceCell<Error>,
    reported_at: Cell<Option<Duration>>,
}

/// A request for an object that has succeeded.
#[derive(Clone, Debug)]
struct Download {
    path: String,
    bytes_max: u64,
}

impl<'a, T: Target, C: Clock> Bypass<'a, T, C> {
    /// Wraps a target for one command.
    pub fn new(target: &'a T, clock: &'a C) -> Self {
        Self {
            target,
            clock,
            allows_partial: false,
            bypassed: RefCell::default(),
            last_download: RefCell::default(),
            unreadable: Cell::new(0),
            outage: OnceCell::new(),
            reported_at: Cell::new(None),
        }
    }

    /// Also bypasses an object whose temporary error does not end, if others can be downloaded.
    #[must_use]
    pub fn allow_partial(self) -> Self {
        Self { allows_partial: true, ..self }
    }

    /// Completes the result of that command with the target's error.
    ///
    /// # Errors
    /// Fails if the command or the target has failed, or if no object at all was readable.
    pub fn conclude<R>(&self, result: Result<R, Error>) -> Result<R, Error> {
        // The reader tries other ways after an error, and may have described it as a fault.
        self.check_outage()?;

        let bypassed = self.bypassed.borrow();
        let Some(cause) = bypassed.values().next() else { return result };

        // A missing permission must not look like a damaged archive.
        if self.last_download.borrow().is_none() {
            return Err(cause.clone());
        }
        result.map_err(|error| Error::new(format!("{error}. One read error was: {cause}")))
    }

    /// Returns the errors of the objects that the command has bypassed.
    pub fn warnings(&self) -> Vec<String> {
        let bypassed = self.bypassed.borrow();
        let named = bypassed.values().take(WARNINGS_MAX);
        let mut warnings = Vec::from_iter(named.map(|cause| format!("skipped an object: {cause}")));

        if WARNINGS_MAX < bypassed.len() {
            let others = bypassed.len() - WARNINGS_MAX;
            warnings.push(format!("skipped {others} more objects that cannot be read"));
        }
        warnings
    }

    /// Repeats a request for `path` while its error is temporary. If it gives up, the error is an
    /// outage unless that path may be bypassed.
    async fn retry<R>(
        &self,
        path: &str,
        request: impl AsyncFn() -> Result<R, Error>,
    ) -> Result<R, Error> {
        // A reader requests some objects several times, but the user has waited for each once.
        let is_given_up = self.bypassed.borrow().get(path).is_some_and(Error::is_temporary);
        let retry_time = if is_given_up { Duration::ZERO } else { RETRY_TIME };

        let mut deadline = None;
        let mut pause = PAUSE_MIN;
        loop {
            self.check_outage()?;
            let error = match request().await {
                Err(error) if error.is_temporary() => error,
                result => return result,
            };

            // The time begins at the first error, because one slow listing may take all of it.
            let now = self.clock.now();
            let deadline = *deadline.get_or_insert(now + retry_time);
            if deadline <= now {
                return self.give_up(path, request, &error).await;
            }

            self.maybe_report(&error);
            self.clock.sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
        }
    }

    /// Ends the retries of a request, whose last `error` was temporary.
    async fn give_up<R>(
        &self,
        path: &str,
        request: impl AsyncFn() -> Result<R, Error>,
        error: &Error,
    ) -> Result<R, Error> {
        if !self.allows_partial {
            let advice = "If only this object never loads, 'snapshot restore --allow-partial' or \
                          --initial-restore-allow-partial skips it";
            return Err(self.on_outage(Error::new(format!("{}. {advice}", describe_outage(error)))));
        }
        if !self.can_download_other_than(path).await {
            return Err(self.on_outage(Error::new(describe_outage(error))));
        }

        // The other download may have succeeded only because an outage has just ended.
        request().await.inspect_err(|error| self.on_bypassed(path, error))
    }

    /// Returns false if the failure of `path` is, or may be, that of all objects.
    async fn can_download_other_than(&self, path: &str) -> bool {
        let last_download = self.last_download.borrow().clone();
        let Some(Download { path: other, bytes_max }) = last_download else {
            // The very first object may be the faulty one. The next one then decides.
            return self.bypassed.borrow().keys().all(|bypassed| bypassed == path);
        };

        // An object that has just been downloaded is not faulty itself.
        other != path && self.target.get(&other, bytes_max).await.is_ok()
    }

    /// Downloads an object. The inner error concerns only that object. The outer one is an outage.
    async fn download(
        &self,
        path: &str,
        bytes_max: u64,
    ) -> Result<Result<Option<Vec<u8>>, Error>, Error> {
        let request = || self.retry(path, async || self.target.get(path, bytes_max).await);

        let mut content = request().await;
        if content.as_ref().is_err_and(|error| !error.is_temporary()) {
            // The listing fails during an outage. That may also have ended just now.
            let archive = path.split('/').next().unwrap_or_default();
            self.list(archive).await?;
            content = request().await;
        }

        self.check_outage()?;
        Ok(content)
    }

    fn maybe_report(&self, cause: &Error) {
        let now = self.clock.now();
        if self.reported_at.get().is_none_or(|reported_at| reported_at + REPORT_INTERVAL <= now) {
            self.reported_at.set(Some(now));
            self.clock.on_retry(cause);
        }
    }

    fn on_bypassed(&self, path: &str, error: &Error) {
        self.bypassed.borrow_mut().insert(path.to_owned(), error.clone());
    }

    /// Ends the command. Returns the error of the first outage.
    fn on_outage(&self, error: Error) -> Error {
        self.outage.get_or_init(|| error).clone()
    }

    fn check_outage(&self) -> Result<(), Error> {
        self.outage.get().cloned().map_or(Ok(()), Err)
    }
}

/// Describes a temporary error that has outlasted the retries.
fn describe_outage(error: &Error) -> String {
    format!(
        "{error}. That has lasted for {}, but does not mean that the backup is damaged; try again \
         once the target has recovered",
        format_duration(RETRY_TIME)
    )
}

impl<T: Target, C: Clock> Target for Bypass<'_, T, C> {
    fn url(&self) -> &str {
        self.target.url()
    }

    async fn create(&self, archive: &str) -> Result<(), Error> {
        self.target.create(archive).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        self.retry(folder, async || self.target.list(folder).await).await
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        match self.download(path, bytes_max).await.map_err(|error| self.on_outage(error))? {
            Ok(None) => Ok(None),
            Ok(Some(content)) => {
                self.last_download.replace(Some(Download { path: path.to_owned(), bytes_max }));
                self.unreadable.set(0);
                Ok(Some(content))
            }
            Err(error) if self.unreadable.get() < UNREADABLE_MAX => {
                self.unreadable.set(self.unreadable.get() + 1);
                self.on_bypassed(path, &error);
                Ok(None)
            }
            Err(error) => Err(self.on_outage(error)),
        }
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.target.put(path, content).await
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.target.delete(path).await
    }
}
