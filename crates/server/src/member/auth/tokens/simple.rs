//! Simple tokens: random strings, whose hashes reach all members through the log.
//!
//! Each member has its own table, which no snapshot contains. Losing a token is always safe,
//! because its client authenticates again.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use quorate_auth::{Observer, TokenHash};
use tokio::time::Instant;

use super::{hash, unix_time};

/// The number of random bytes in a token. Its text has two hexadecimal digits for each.
const TOKEN_BYTES: usize = 24;

/// The maximum number of tokens, and the number that remains after an eviction.
const TOKENS_MAX: usize = 50_000;
const TOKENS_RETAINED: usize = TOKENS_MAX / 8 * 7;

/// The difference between the members' clocks that does not shorten the life of a new token.
const CLOCK_SKEW_MAX: Duration = Duration::from_mins(1);

/// Returns a new token.
pub(super) fn generate() -> String {
    quorate_node::internal::random_bytes::<TOKEN_BYTES>().map(|byte| format!("{byte:02x}")).concat()
}

/// Returns the hash of a token, if it has the form of a simple token.
pub(crate) fn parse(token: &str) -> Option<TokenHash> {
    let is_well_formed =
        token.len() == 2 * TOKEN_BYTES && token.bytes().all(|byte| byte.is_ascii_hexdigit());
    if is_well_formed { Some(hash(token)) } else { None }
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
        let now = now - self.started;

        let mut entries = self.entries.lock();
        let entry = entries.get_mut(hash)?;
        if entry.expiry <= now {
            return None;
        }

        entry.expiry = now.saturating_add(self.ttl);
        Some(entry.user.clone())
    }

    /// Adds a token for the rest of its time to live, so that an old log entry cannot revive it.
    fn insert(&self, user: &str, hash: TokenHash, age: Duration, now: Instant) {
        let now = now - self.started;
        let age = age.saturating_sub(CLOCK_SKEW_MAX);
        let Some(remaining) = self.ttl.checked_sub(age) else { return };

        let mut entries = self.entries.lock();
        if entries.len() >= TOKENS_MAX {
            entries.retain(|_, entry| now < entry.expiry);
            evict(&mut entries);
        }
        entries.insert(hash, Entry { user: user.into(), expiry: now.saturating_add(remaining) });
    }
}

/// A token during an eviction. The order of the fields sorts the tokens to retain first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    /// The number of the same user's tokens that were used more recently.
    rank: usize,
    expiry: Reverse<Duration>,
    hash: TokenHash,
}

/// Removes the least recently used tokens of the users who have the most.
fn evict(entries: &mut HashMap<TokenHash, Entry>) {
    let mut by_user = HashMap::<_, Vec<_>>::new();
    for (hash, entry) in &*entries {
        let candidate = Candidate { rank: 0, expiry: Reverse(entry.expiry), hash: *hash };
        by_user.entry(&entry.user).or_default().push(candidate);
    }

    let mut ranked = Vec::with_capacity(entries.len());
    for mut candidates in by_user.into_values() {
        candidates.sort_unstable();
        for (rank, candidate) in candidates.into_iter().enumerate() {
            ranked.push(Candidate { rank, ..candidate });
        }
    }

    // Every user's newest token precedes any user's second one, and so on.
    ranked.sort_unstable();
    for candidate in ranked.iter().skip(TOKENS_RETAINED) {
        entries.remove(&candidate.hash);
    }
}

impl Observer for Table {
    fn on_token(&self, user: &str, hash: TokenHash, issued_ms: u64) {
        let age = unix_time(SystemTime::now()).saturating_sub(Duration::from_millis(issued_ms));
        self.insert(user, hash, age, Instant::now());
    }

    fn on_logout(&self, hash: TokenHash) {
        self.entries.lock().remove(&hash);
    }

    fn on_user_invalidated(&self, user: &str) {
        self.entries.lock().retain(|_, entry| &*entry.user != user);
    }

    fn on_reset(&self) {
        self.entries.lock().clear();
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

        assert_eq!(table.entries.lock().len(), TOKENS_RETAINED + 1);
        let is_valid = |token| table.renew(&hash(token), now).is_some();
        assert_eq!(["a", "0", "40000"].map(is_valid), [true, false, true]);
    }
}
