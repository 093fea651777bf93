//! Objects and folders that stay unreadable, for example because of a bad sector.
//!
//! A leader repeats a failed request, because most errors end. But one that never ends would stop
//! the checks and the retention at that object, and nothing would replace it. So the leader gives
//! it up in the end. That causes only uploads, because no deletion follows from a loss.
//!
//! A temporary error, such as throttling, says nothing about the object. It counts only once it has
//! outlasted [`TEMPORARY_MAX`], because some servers report a bad sector with the status 500.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::member::Member;
use crate::{Entry, Error, Target};

/// The number of consecutive failures after which a path is treated as lost.
const ATTEMPTS_MAX: u32 = 10;

/// The time after which the temporary errors of a path count as failures, if others can be read.
const TEMPORARY_MAX: Duration = Duration::from_hours(1);

/// The number of failing paths that a leader remembers.
const PATHS_MAX: usize = 10_000;

/// A target in which a path is treated as lost if it keeps failing while others can be read.
pub(super) struct LimitedAttempts<'a, M, T> {
    member: &'a M,
    target: &'a T,
    /// Each kind of request has its own count, because a policy may deny only one of them.
    downloads: RefCell<Failures>,
    listings: RefCell<Failures>,
}

#[derive(Default)]
struct Failures {
    paths: BTreeMap<String, Failing>,
    successes: u64,
    succeeded_at: Duration,
}

struct Failing {
    attempts: u32,
    /// The successes of all paths before the first of those attempts.
    earlier_successes: u64,
    /// The time of the first error.
    since: Duration,
}

impl Failures {
    /// Counts the result of a request. Returns `None` instead of an error if the path is given up.
    fn count<R>(
        &mut self,
        now: Duration,
        path: &str,
        result: Result<R, Error>,
    ) -> Result<Option<R>, Error> {
        if result.is_ok() {
            self.successes += 1;
            self.succeeded_at = now;
            self.paths.remove(path);
            return result.map(Some);
        }

        if PATHS_MAX <= self.paths.len() {
            self.paths.clear();
        }
        let first = Failing { attempts: 0, earlier_successes: self.successes, since: now };
        let failing = self.paths.entry(path.to_owned()).or_insert(first);

        // Only a late success of another path shows that this is no long outage of the target.
        let may_be_outage = self.succeeded_at < failing.since + TEMPORARY_MAX;
        if may_be_outage && result.as_ref().is_err_and(Error::is_temporary) {
            return result.map(Some);
        }
        failing.attempts = failing.attempts.saturating_add(1);

        // If nothing can be read, a replacement would be unreadable too.
        let can_read_others = failing.earlier_successes < self.successes;
        if can_read_others && ATTEMPTS_MAX <= failing.attempts {
            return Ok(None);
        }
        result.map(Some)
    }
}

impl<'a, M, T> LimitedAttempts<'a, M, T> {
    pub(super) fn new(member: &'a M, target: &'a T) -> Self {
        Self { member, target, downloads: RefCell::default(), listings: RefCell::default() }
    }
}

impl<M: Member, T: Target> Target for LimitedAttempts<'_, M, T> {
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
        Ok(self.listings.borrow_mut().count(self.member.now(), folder, listed)?.unwrap_or_default())
    }

    async fn get(&self, path: &str, bytes_max: u64) -> Result<Option<Vec<u8>>, Error> {
        let content = self.target.get(path, bytes_max).await;
        Ok(self.downloads.borrow_mut().count(self.member.now(), path, content)?.flatten())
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
        (0..attempts)
            .any(|_| failures.count::<()>(Duration::ZERO, "bad", Err(Error::new("EIO"))).is_ok())
    }

    #[test]
    fn a_path_is_given_up_only_if_it_keeps_failing_while_another_one_works() {
        let mut failures = Failures::default();
        assert!(!is_given_up_after(2 * ATTEMPTS_MAX, &mut failures));

        failures.count(Duration::ZERO, "bad", Ok(())).unwrap();
        assert!(!is_given_up_after(1, &mut failures));
        failures.count(Duration::ZERO, "other", Ok(())).unwrap();
        assert!(!is_given_up_after(ATTEMPTS_MAX - 2, &mut failures));
        assert!(is_given_up_after(1, &mut failures));
    }

    #[test]
    fn a_throttled_path_is_given_up_only_if_others_still_work_an_hour_later() {
        for (others_work_until, expected) in [(0, None), (59, None), (600, Some(69))] {
            let mut failures = Failures::default();

            let given_up_at = (0..600).find(|&minute| {
                let now = Duration::from_mins(minute);
                if minute <= others_work_until {
                    failures.count(now, "other", Ok(())).unwrap();
                }
                failures.count::<()>(now, "slow", Err(Error::temporary("503"))).is_ok()
            });
            assert_eq!(given_up_at, expected, "{others_work_until}");
        }
    }
}
