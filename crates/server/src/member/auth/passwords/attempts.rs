//! The limit on wrong passwords.
//!
//! The attempts for one user from one address run one at a time, and each failure delays the
//! following ones. A correct password delays nothing, and other addresses are never affected.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard, OwnedMutexGuard};
use tokio::time::{Instant, sleep_until};

/// The delay that each failure adds.
const FAILURE_DELAY: Duration = Duration::from_millis(200);

/// The accumulated delay that is tolerated, so that a few typing errors cost nothing.
const DELAY_TOLERATED: Duration = Duration::from_secs(2);

/// The number of queues of an address. Users share them, so invented names need no memory.
const QUEUES: u8 = 16;

/// The maximum number of addresses that are tracked.
const SOURCES_MAX: usize = 8192;

/// The maximum number of running and waiting attempts of one address.
const ATTEMPTS_PER_SOURCE_MAX: usize = 4096;

/// The recent attempts of all addresses.
#[derive(Debug, Default)]
pub(super) struct Attempts {
    sources: parking_lot::Mutex<HashMap<Option<IpAddr>, Arc<Source>>>,
    hasher: RandomState,
}

/// The attempts of one address. Each running or waiting attempt holds a reference to it.
#[derive(Debug, Default)]
struct Source {
    /// The queues, each with the end of its accumulated delay.
    queues: [Arc<Mutex<Option<Instant>>>; QUEUES as usize],
    /// The lock that limits the address to one hash at a time.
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
        let queue = source.queues[usize::from(byte % QUEUES)].clone();
        let delay_end = queue.lock_owned().await;

        // The queue stays locked during the delay, so parallel guesses cannot avoid it.
        if let Some(end) = *delay_end
            && end > Instant::now() + DELAY_TOLERATED
        {
            sleep_until(end - DELAY_TOLERATED).await;
        }
        Some(Attempt { source, delay_end })
    }

    /// Returns the state of an address, unless there are too many addresses or attempts.
    fn source(&self, address: Option<IpAddr>) -> Option<Arc<Source>> {
        let mut sources = self.sources.lock();
        if sources.len() >= SOURCES_MAX && !sources.contains_key(&address) {
            // If the map holds the only reference, the address has no attempt in progress.
            let now = Instant::now();
            sources.retain(|_, source| Arc::strong_count(source) > 1 || source.is_delayed(now));
            if sources.len() >= SOURCES_MAX {
                return None;
            }
        }

        let source = sources.entry(address).or_default();
        if Arc::strong_count(source) > ATTEMPTS_PER_SOURCE_MAX {
            return None;
        }
        Some(source.clone())
    }
}

impl Source {
    /// Returns true while a delay is in effect. Forgetting the address would then reset it.
    fn is_delayed(&self, now: Instant) -> bool {
        self.queues.iter().any(|queue| {
            let Ok(delay_end) = queue.try_lock() else { return true };
            delay_end.is_some_and(|end| now < end)
        })
    }
}

impl Attempt {
    /// Waits for the other hashes of this address, so that all addresses share the threads equally.
    pub(super) async fn lock_address(&self) -> MutexGuard<'_, ()> {
        self.source.hashing.lock().await
    }

    /// Adds the delay for a wrong password to the attempt's queue.
    pub(super) fn fail(&mut self) {
        let now = Instant::now();
        let start = self.delay_end.map_or(now, |end| end.max(now));
        *self.delay_end = Some(start + FAILURE_DELAY);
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

    #[tokio::test]
    async fn many_other_addresses_reset_no_delay() {
        let attempts = Attempts::default();
        let mut attempt = try_begin(&attempts, "fd00::1").unwrap();
        (0..10_000).for_each(|_| attempt.fail());
        drop(attempt);

        for bits in 0..10_000 {
            attempts.source(Some(Ipv4Addr::from_bits(bits).into())).unwrap();
        }
        assert!(try_begin(&attempts, "fd00::1").is_none());
    }

    #[test]
    fn addresses_and_waiting_attempts_are_bounded() {
        let attempts = Attempts::default();
        let waiting: Vec<_> = (0..10_000).filter_map(|_| attempts.source(None)).collect();
        assert_eq!(waiting.len(), ATTEMPTS_PER_SOURCE_MAX);

        for bits in 0..10_000 {
            attempts.source(Some(Ipv4Addr::from_bits(bits).into())).unwrap();
        }
        assert!(attempts.sources.lock().len() <= SOURCES_MAX);
        assert!(attempts.source(None).is_none());
    }
}
