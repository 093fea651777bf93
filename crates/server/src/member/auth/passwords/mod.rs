//! The hashing and verification of passwords with bcrypt
//! (docs/reference/configuration.md#passwords).
//!
//! Invariants:
//! - bcrypt runs on a few blocking threads. A thread keeps its permit even if the client leaves.
//! - Every guess passes the [`attempts`] limit. Once it has, a client cannot cancel its failure.
//! - An unknown user costs one hash, like a wrong password.

mod attempts;

use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::hmac;
use bcrypt::{HashParts, Version};
use parking_lot::Mutex;
use quorate_auth::PasswordHash;
use quorate_net::RemoteAddress;
use quorate_proto::ErrorKind;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use self::attempts::{Attempt, Attempts};
use super::config::AuthConfig;
use crate::common::Error;

/// The number of bytes that bcrypt reads from a password.
pub(crate) const PASSWORD_BYTES_MAX: usize = 72;

/// The length below which a new password causes a warning.
const SHORT_CHARS: usize = 8;

/// The highest cost of a stored hash, unless `--bcrypt-cost` is higher. It needs about a second,
/// whereas an imported hash of cost 31 would occupy a thread for more than a day.
const COST_MAX: u32 = 14;

/// The maximum number of threads that run bcrypt.
const THREADS_MAX: usize = 4;

/// The maximum number of cached verifications.
const VERIFIED_MAX: usize = 16_384;

/// A member's threads and limits for passwords.
pub(crate) struct Passwords {
    cost: u32,
    request_timeout: Duration,
    threads: Arc<Semaphore>,
    /// The permits of new passwords in the queue for the threads. Logins wait only behind these.
    new_passwords: Semaphore,
    attempts: Attempts,
    /// The HMACs of correct passwords with their hashes, so that a user's clients share one bcrypt.
    verified: Mutex<HashSet<Vec<u8>>>,
    /// The random key of the HMACs in `verified`.
    key: hmac::Key,
}

/// A password that a client sent.
pub(super) struct Guess {
    pub(super) user: String,
    pub(super) password: String,
    /// The stored hash, if the user exists.
    pub(super) hash: Option<PasswordHash>,
    pub(super) client: Option<RemoteAddress>,
}

impl Passwords {
    /// Creates the limits for a member. As in etcd, the default replaces an invalid `cost`.
    pub(crate) fn new(mut cost: u32, request_timeout: Duration) -> Arc<Self> {
        if !AuthConfig::BCRYPT_COSTS.contains(&cost) {
            tracing::warn!("--bcrypt-cost {cost} is not between 4 and 31; the default applies");
            cost = AuthConfig::BCRYPT_COST;
        }

        let workers = Handle::current().metrics().num_workers();
        Arc::new(Self {
            cost,
            request_timeout,
            threads: Arc::new(Semaphore::new(workers.min(THREADS_MAX))),
            new_passwords: Semaphore::new(THREADS_MAX),
            attempts: Attempts::default(),
            verified: Mutex::default(),
            key: hmac::Key::new(hmac::HMAC_SHA256, &quorate_node::internal::random_bytes::<32>()),
        })
    }

    /// Hashes a new password. The caller must have authorized the request.
    pub(crate) async fn hash(&self, user: &str, password: String) -> Result<PasswordHash, Error> {
        if password.len() > PASSWORD_BYTES_MAX {
            return Err(Error::Kind(ErrorKind::PasswordTooLong));
        }

        let _queued = self.new_passwords.acquire().await.expect("the semaphore is never closed");
        if password.chars().count() < SHORT_CHARS {
            tracing::warn!(
                user,
                "the new password is short; use at least {SHORT_CHARS} characters"
            );
        }

        let cost = self.cost;
        self.run(move || PasswordHash::from_bcrypt(hash(&password, cost).as_bytes())).await
    }

    /// Returns true if the password is correct, and logs a failure.
    pub(super) async fn verify(self: &Arc<Self>, guess: Guess) -> Result<bool, Error> {
        let verification = async {
            let address = guess.client.map(RemoteAddress::ip);
            let attempt = self.attempts.begin(&guess.user, address).await;
            let attempt = attempt.ok_or(Error::TooManyRequests)?;

            let tag = self.tag(&guess);
            if self.verified.lock().contains(&tag) {
                return Ok(true);
            }

            // The delay already reveals a wrong guess, so the rest must outlive the request.
            let task = tokio::spawn(self.clone().verify_uncached(attempt, guess, tag));
            task.await.map_err(|_| Error::Stopped)?
        };

        timeout(self.request_timeout, verification).await.map_err(|_| Error::TooManyRequests)?
    }

    /// Checks a guess on a thread for bcrypt. If it is wrong, delays the following attempts.
    async fn verify_uncached(
        self: Arc<Self>,
        mut attempt: Attempt,
        guess: Guess,
        tag: Vec<u8>,
    ) -> Result<bool, Error> {
        let address_lock = attempt.lock_address().await;
        let passwords = self.clone();
        let is_correct = self.run(move || passwords.is_correct(&guess, tag)).await?;
        drop(address_lock);

        if !is_correct {
            attempt.fail();
        }
        Ok(is_correct)
    }

    /// Checks a guess, which blocks the thread. Caches a correct one, and logs a wrong one.
    fn is_correct(&self, guess: &Guess, tag: Vec<u8>) -> bool {
        // Another client may have sent the same password while this one waited.
        if self.verified.lock().contains(&tag) {
            return true;
        }

        if let Err(reason) = self.compare(guess) {
            // An unknown name may be a password that was typed into the wrong field.
            let user = guess.hash.is_some().then_some(guess.user.as_str());
            let client = guess.client.map(tracing::field::display);
            tracing::warn!(user, client, "authentication failed: {reason}");
            return false;
        }

        let mut verified = self.verified.lock();
        if verified.len() >= VERIFIED_MAX {
            verified.clear();
        }
        verified.insert(tag);
        true
    }

    /// Runs bcrypt exactly once, and returns the reason for a failure.
    fn compare(&self, guess: &Guess) -> Result<(), &'static str> {
        let stored = match self.usable_hash(guess) {
            Ok(stored) => stored,
            Err(reason) => {
                // The duration of a failure must not reveal whether the user exists.
                std::hint::black_box(hash(&guess.password, self.cost));
                return Err(reason);
            }
        };

        let is_correct = bcrypt::verify(&guess.password, stored).unwrap_or(false);
        if is_correct { Ok(()) } else { Err("the password is wrong") }
    }

    /// Returns the stored hash of a guess, or the reason why no password can match it.
    fn usable_hash<'g>(&self, guess: &'g Guess) -> Result<&'g str, &'static str> {
        let stored = guess.hash.as_ref().ok_or("the user does not exist")?;
        let stored = str::from_utf8(stored.as_bytes()).unwrap_or_default();

        let parts: HashParts = stored.parse().map_err(|_| "the user has no usable password")?;
        if parts.get_cost() > self.cost.max(COST_MAX) {
            return Err(
                "the stored hash is too costly; change the password or raise --bcrypt-cost",
            );
        }
        Ok(stored)
    }

    /// Returns the entry of a guess in the cache. It covers the stored hash, so that a change of
    /// the password outdates it.
    fn tag(&self, guess: &Guess) -> Vec<u8> {
        let stored = guess.hash.as_ref().map(PasswordHash::as_bytes).unwrap_or_default();

        // The length makes the boundary between the hash and the password unambiguous.
        let message = [&stored.len().to_le_bytes(), stored, guess.password.as_bytes()].concat();
        hmac::sign(&self.key, &message).as_ref().to_vec()
    }

    /// Runs `work` on a blocking thread, which keeps its permit even if this future is dropped.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.threads.clone().acquire_owned().await;
        let running = spawn_blocking(move || {
            let _permit = permit;
            work()
        });
        running.await.map_err(|_| Error::Stopped)
    }
}

impl fmt::Debug for Passwords {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Passwords").field("cost", &self.cost).finish_non_exhaustive()
    }
}

/// Returns a hash in etcd's format. The cost must be within [`AuthConfig::BCRYPT_COSTS`].
pub(crate) fn hash(password: &str, cost: u32) -> String {
    let parts = bcrypt::hash_with_salt(password, cost, quorate_node::internal::random_bytes())
        .expect("the cost is valid");
    parts.format_for_version(Version::TwoA)
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use futures_util::FutureExt;

    use super::*;

    fn guess(password: &str, hash: &str) -> Guess {
        let hash = Some(PasswordHash::from_bcrypt(hash.as_bytes()));
        Guess { user: "ann".into(), password: password.into(), hash, client: None }
    }

    #[tokio::test]
    async fn a_verified_password_needs_no_thread_until_its_hash_changes() {
        let passwords = Passwords::new(4, Duration::MAX);
        let stored = hash("old", 4);
        assert!(stored.starts_with("$2a$04$"), "{stored}");
        assert!(passwords.verify(guess("old", &stored)).await.unwrap());
        assert!(!passwords.verify(guess("old", &hash("new", 4))).await.unwrap());

        passwords.threads.forget_permits(THREADS_MAX);
        assert!(passwords.verify(guess("old", &stored)).now_or_never().unwrap().unwrap());

        // A cancelled guess keeps its delay, so the cache offers no faster way to guess.
        assert!(passwords.verify(guess("wrong", &stored)).now_or_never().is_none());
        assert!(passwords.verify(guess("old", &stored)).now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_cancelled_hash_keeps_its_permit() {
        let passwords = Passwords::new(4, Duration::MAX);
        let (_unfinished, end) = mpsc::channel::<()>();
        let before = passwords.threads.available_permits();

        assert!(passwords.run(move || end.recv()).now_or_never().is_none());
        assert_eq!(passwords.threads.available_permits(), before - 1);
    }

    #[tokio::test]
    async fn a_hostile_hash_is_not_computed() {
        let passwords = Passwords::new(4, Duration::MAX);
        let reason = |stored: &str| passwords.usable_hash(&guess("", stored)).unwrap_err();
        assert!(reason(&hash("", 4).replace("$04$", "$31$")).contains("too costly"));
        assert!(reason("").contains("no usable password"));
    }
}
