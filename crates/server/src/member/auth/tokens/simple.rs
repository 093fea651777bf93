//! Simple tokens: random strings, whose hashes reach all members through the log.
//!
//! Each member has its own table, which no snapshot contains. Losing a token is always safe,
//! because its client authenticates again.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use quorate_auth::{Observer, TokenHash};
use tokio::time::Instant;

use super::{hash, random, unix_time};

const TOKEN_BYTES: usize = 24;

/// The maximum number of tokens, and the number that remains after an eviction.
const TOKENS_MAX: usize = 50_000;
const TOKENS_RETAINED: usize = TOKENS_MAX / 8 * 7;

/// The difference between the members' clocks that does not shorten the life of a new token.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(1);

pub(super) fn generate() -> String {
    random::<TOKEN_BYTES>().map(|byte| format!("{byte:02x}")).concat()
}

/// Returns the hash of a token, if it has the form of a simple token.
pub(crate) fn parse(token: &str) -> Option<TokenHash> {
    let is_hexadecimal = || token.bytes().all(|byte| byte.is_ascii_hexdigit());
    (token.len() == 2 * TOKEN_BYTES && is_hexadecimal()).then(|| hash(token))
}

/// The tokens that this member accepts.
#[derive(Debug)]
pub(super) struct Table {
    ttl: Duration,
    started: Instant,
    entries: Mutex<HashMap<TokenHash, Entry>>,
}

#[derive(Debug)]
struct Entry {
    user: Arc<str>,
    /// The expiry, relative to [`Table::started`].
    expiry: Duration,
}

impl Table {
    pub(super) fn new(ttl: Duration) -> Self {
        Self { ttl, started: Instant::now(), entries: Mutex::default() }
    }

    /// Returns the user of a token, and restarts its time to live.
    pub(super) fn renew(&self, hash: &TokenHash, now: Instant) -> Option<Arc<str>> {
        let (now, mut entries) = (now - self.started, self.entries());
        let entry = entries.get_mut(hash).filter(|entry| now < entry.expiry)?;
        entry.expiry = now.saturating_add(self.ttl);
        Some(entry.user.clone())
    }

    /// Adds a token for the rest of its time to live, so that an old log entry cannot revive it.
    fn insert(&self, user: &str, hash: TokenHash, age: Duration, now: Instant) {
        let now = now - self.started;
        let age = age.saturating_sub(CLOCK_SKEW_MAX);
        let Some(rest) = self.ttl.checked_sub(age) else { return };
        let mut entries = self.entries();
        if TOKENS_MAX <= entries.len() {
            entries.retain(|_, entry| now < entry.expiry);
            evict(&mut entries);
        }
        entries.insert(hash, Entry { user: user.into(), expiry: now.saturating_add(rest) });
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<TokenHash, Entry>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Removes the least recently used tokens of the users who have the most.
fn evict(entries: &mut HashMap<TokenHash, Entry>) {
    let mut by_user = HashMap::<_, Vec<_>>::new();
    for (hash, entry) in &*entries {
        by_user.entry(&entry.user).or_default().push((Reverse(entry.expiry), *hash));
    }
    let mut ranked = Vec::with_capacity(entries.len());
    for mut tokens in by_user.into_values() {
        tokens.sort_unstable();
        ranked.extend(tokens.into_iter().enumerate());
    }
    ranked.sort_unstable();
    for (_, (_, hash)) in ranked.iter().skip(TOKENS_RETAINED) {
        entries.remove(hash);
    }
}

impl Observer for Table {
    fn on_token(&self, user: &str, hash: TokenHash, issued_ms: u64) {
        let age = unix_time(SystemTime::now()).saturating_sub(Duration::from_millis(issued_ms));
        self.insert(user, hash, age, Instant::now());
    }

    fn on_logout(&self, hash: TokenHash) {
        self.entries().remove(&hash);
    }

    fn on_user_invalidated(&self, user: &str) {
        self.entries().retain(|_, entry| &*entry.user != user);
    }

    fn on_reset(&self) {
        self.entries().clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_mins(5);

    #[test]
    fn each_use_restarts_the_time_to_live() {
        let table = Table::new(TTL);
        table.insert("ann", hash("a"), Duration::ZERO, table.started);
        let is_valid =
            |minute| table.renew(&hash("a"), table.started + Duration::from_mins(minute)).is_some();
        assert_eq!([4, 8, 13, 14].map(is_valid), [true, true, false, false]);
    }

    #[test]
    fn a_replay_does_not_revive_an_old_token() {
        let table = Table::new(TTL);
        table.on_token("ann", hash("old"), 0);
        assert_eq!(table.renew(&hash("old"), table.started), None);
        table.insert("ann", hash("recent"), CLOCK_SKEW_MAX + TTL / 2, table.started);
        assert_eq!(table.renew(&hash("recent"), table.started + TTL / 2), None);
        assert_eq!(table.renew(&hash("recent"), table.started), Some("ann".into()));
    }

    #[test]
    fn a_user_with_many_tokens_evicts_only_their_own() {
        let table = Table::new(TTL);
        let mut now = table.started;
        table.insert("ann", hash("a"), Duration::ZERO, now);
        for number in 0..TOKENS_MAX {
            now += Duration::from_micros(1);
            table.insert("bob", hash(&number.to_string()), Duration::ZERO, now);
        }
        assert_eq!(table.entries().len(), TOKENS_RETAINED + 1);
        let is_valid = |token| table.renew(&hash(token), now).is_some();
        assert_eq!(["a", "0", "40000"].map(is_valid), [true, false, true]);
    }
}
