//! Objects and folders that stay unreadable, for example because of a bad sector.
//!
//! A leader repeats a failed request, because most errors end. But one that never ends would stop
//! the checks and the retention at that object, and nothing would replace it. So the leader gives
//! it up in the end. That causes only uploads, because no deletion follows from a loss.

use std::cell::RefCell;
use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{Entry, Error, Target};

/// The number of consecutive failures after which a path is treated as lost.
const ATTEMPTS_MAX: u32 = 10;

/// The number of failing paths that a leader remembers.
const PATHS_MAX: usize = 10_000;

/// A target in which a path is treated as lost if it keeps failing while others can be read.
pub(super) struct LimitedAttempts<'a, T> {
    target: &'a T,
    /// Each kind of request has its own count, because a policy may deny only one of them.
    downloads: RefCell<Failures>,
    listings: RefCell<Failures>,
}

#[derive(Default)]
struct Failures {
    paths: BTreeMap<String, Failing>,
    successes: u64,
}

struct Failing {
    attempts: u32,
    /// The successes of all paths before the first of those attempts.
    earlier_successes: u64,
}

impl Failures {
    /// Counts the result of a request. Returns `None` instead of an error if the path is given up.
    fn count<R>(&mut self, path: &str, result: Result<R, Error>) -> Result<Option<R>, Error> {
        if result.is_ok() {
            self.successes += 1;
            self.paths.remove(path);
            return result.map(Some);
        }

        if PATHS_MAX <= self.paths.len() {
            self.paths.clear();
        }
        let first = Failing { attempts: 0, earlier_successes: self.successes };
        let failing = self.paths.entry(path.to_owned()).or_insert(first);
        failing.attempts = failing.attempts.saturating_add(1);

        // If nothing can be read, a replacement would be unreadable too.
        let can_read_others = failing.earlier_successes < self.successes;
        if can_read_others && ATTEMPTS_MAX <= failing.attempts {
            return Ok(None);
        }
        result.map(Some)
    }
}

impl<'a, T> LimitedAttempts<'a, T> {
    pub(super) fn new(target: &'a T) -> Self {
        Self { target, downloads: RefCell::default(), listings: RefCell::default() }
    }
}

impl<T: Target> Target for LimitedAttempts<'_, T> {
    fn url(&self) -> &str {
        self.target.url()
    }

    async fn create(&self, archive: &str) -> Result<(), Error> {
        self.target.create(archive).await
    }

    async fn list(&self, folder: &str) -> Result<Vec<Entry>, Error> {
        let listed = self.target.list(folder).await;

        // The archive itself is never given up, because its share may only be unmounted.
        let is_archive = !folder.contains('/');
        if is_archive && listed.is_err() {
            return listed;
        }
        Ok(self.listings.borrow_mut().count(folder, listed)?.unwrap_or_default())
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let content = self.target.get(path, bytes_max).await;
        Ok(self.downloads.borrow_mut().count(path, content)?.flatten())
    }

    async fn put(&self, path: &str, content: Bytes) -> Result<(), Error> {
        self.target.put(path, content).await
    }

    async fn delete(&self, path: &str) -> Result<(), Error> {
        self.target.delete(path).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_given_up_after(attempts: u32, failures: &mut Failures) -> bool {
        (0..attempts).any(|_| failures.count::<()>("bad", Err(Error::new("EIO"))).is_ok())
    }

    #[test]
    fn a_path_is_given_up_only_if_it_keeps_failing_while_another_one_works() {
        let mut failures = Failures::default();
        assert!(!is_given_up_after(2 * ATTEMPTS_MAX, &mut failures));

        failures.count("bad", Ok(())).unwrap();
        assert!(!is_given_up_after(1, &mut failures));
        failures.count("other", Ok(())).unwrap();
        assert!(!is_given_up_after(ATTEMPTS_MAX - 2, &mut failures));
        assert!(is_given_up_after(1, &mut failures));
    }
}
