//! The limit on wrong passwords.
//!
//! The attempts for one user from one address run one at a time, and each failure delays the
//! following ones. A correct password delays nothing, and other addresses are never affected.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

/// The delay that each failure adds.
const FAILURE_DELAY: Duration = Duration::from_millis(200);
/// The accumulated delay that is tolerated, so that a few typing errors cost nothing.
const DELAY_TOLERATED: Duration = Duration::from_secs(2);

/// The number of queues of an address. Users share them, so invented names need no memory.
const QUEUES: u8 = 16;
const SOURCES_MAX: usize = 8192;
const ATTEMPTS_PER_SOURCE_MAX: usize = 4096;

/// The recent attempts of all addresses.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    sources: std::sync::Mutex<HashMap<Option<IpAddr>, Arc<Source>>>,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Source {
    /// The queues, each with the end of its accumulated delay.
    queues: [Arc<Mutex<Option<Instant>>>; QUEUES as usize],
    hashing: Mutex<()>,
}

/// The permission to check one password.
pub(super) struct Attempt {
    source: Arc<Source>,
    delay_end: OwnedMutexGuard<Option<Instant>>,
}

impl Attempts {
    /// Waits until a password may be checked. Returns `None` if too many attempts are waiting.
    pub(super) async fn begin(&self, user: &str, address: Option<IpAddr>) -> Option<Attempt> {
        let source = self.source(address.map(network))?;
        let [byte, ..] = self.hasher.hash_one(user).to_le_bytes();
        let delay_end = source.queues[usize::from(byte % QUEUES)].clone().lock_owned().await;
        if let Some(end) = delay_end.filter(|&end| Instant::now() + DELAY_TOLERATED < end) {
            sleep_until(end - DELAY_TOLERATED).await;
        }
        Some(Attempt { source, delay_end })
    }

    fn source(&self, address: Option<IpAddr>) -> Option<Arc<Source>> {
        let mut sources = self.sources.lock().unwrap_or_else(PoisonError::into_inner);
        if SOURCES_MAX <= sources.len() && !sources.contains_key(&address) {
            sources.retain(|_, source| Arc::strong_count(source) > 1);
            if SOURCES_MAX <= sources.len() {
                return None;
            }
        }
        let source = sources.entry(address).or_default();
        (Arc::strong_count(source) <= ATTEMPTS_PER_SOURCE_MAX).then(|| source.clone())
    }
}

impl Attempt {
    /// Waits for the other hashes of this address, so that all addresses share the threads equally.
    pub(super) async fn lock_address(&self) -> MutexGuard<'_, ()> {
        self.source.hashing.lock().await
    }

    pub(super) fn fail(&mut self) {
        let now = Instant::now();
        *self.delay_end = Some(self.delay_end.map_or(now, |end| end.max(now)) + FAILURE_DELAY);
    }
}

/// Returns the part of an address that one host cannot vary: the first 64 bits in IPv6.
fn network(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use futures_util::FutureExt;
    use tokio::task::unconstrained;

    use super::*;

    fn try_begin(attempts: &Attempts, address: &str) -> Option<Attempt> {
        unconstrained(attempts.begin("root", Some(address.parse().unwrap()))).now_or_never()?
    }

    #[tokio::test]
    async fn only_failures_delay_and_only_their_own_address() {
        let attempts = Attempts::default();
        assert!((0..1000).all(|_| try_begin(&attempts, "fd00::1").is_some()));
        let mut attempt = try_begin(&attempts, "fd00::1").unwrap();
        assert!(try_begin(&attempts, "fd00::1").is_none(), "guesses run in parallel");
        (0..10_000).for_each(|_| attempt.fail());
        drop(attempt);
        assert!(try_begin(&attempts, "fd00::1").is_none());
        assert!(try_begin(&attempts, "fd00::2").is_none());
        assert!(try_begin(&attempts, "fd00:0:0:1::1").is_some());
    }

    #[test]
    fn addresses_and_waiting_attempts_are_bounded() {
        let attempts = Attempts::default();
        let waiting: Vec<_> = (0..10_000).filter_map(|_| attempts.source(None)).collect();
        assert_eq!(waiting.len(), ATTEMPTS_PER_SOURCE_MAX);
        for bits in 0..10_000 {
            attempts.source(Some(Ipv4Addr::from_bits(bits).into())).unwrap();
        }
        assert!(attempts.sources.lock().unwrap().len() <= SOURCES_MAX);
        assert!(attempts.source(None).is_none());
    }
}
