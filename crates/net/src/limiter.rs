//! The limit on connections that have not authenticated yet.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// A limit on pending handshakes. If it is reached, a new connection evicts the oldest one of the
/// address that has the most. A flood therefore cannot lock out a client at another address.
#[derive(Clone, Debug)]
pub struct Limiter(Arc<Mutex<Pending>>);

#[derive(Debug)]
struct Pending {
    count_max: usize,
    next_id: u64,
    /// An empty semaphore for each permit. Closing it signals the eviction.
    signals: BTreeMap<IpAddr, BTreeMap<u64, Arc<Semaphore>>>,
}

impl Pending {
    fn count(&self) -> usize {
        self.signals.values().map(BTreeMap::len).sum()
    }

    /// Evicts the oldest connection of the address that has the most.
    fn evict(&mut self) {
        // Among equally busy addresses, the one with the oldest connection loses.
        let busiest = self.signals.values_mut().max_by_key(|permits| {
            let oldest_id = permits.keys().next().copied();
            (permits.len(), Reverse(oldest_id))
        });

        if let Some((_, oldest)) = busiest.and_then(BTreeMap::pop_first) {
            oldest.close();
        }
    }
}

impl Limiter {
    /// Creates a limiter for `count_max` connections.
    pub fn new(count_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Pending { count_max, next_id: 0, signals: BTreeMap::new() })))
    }

    /// Counts a connection until its permit is dropped or evicted.
    pub fn admit_from(&self, source: IpAddr) -> Permit {
        let mut pending = self.0.lock();
        if pending.count() >= pending.count_max {
            pending.evict();
        }

        let id = pending.next_id;
        pending.next_id += 1;

        let signal = Arc::new(Semaphore::new(0));
        pending.signals.entry(source).or_default().insert(id, signal.clone());
        Permit { limiter: self.clone(), source, id, signal }
    }
}

/// One connection's share of a [`Limiter`].
#[derive(Debug)]
pub struct Permit {
    limiter: Limiter,
    source: IpAddr,
    id: u64,
    signal: Arc<Semaphore>,
}

impl Permit {
    /// Waits until a newer connection evicts this one.
    pub async fn evicted(&self) {
        drop(self.signal.acquire().await);
    }

    /// Runs a handshake, and cancels it if the connection is evicted.
    pub async fn run<T>(&self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        tokio::select! {
            biased;
            () = self.evicted() => Err(io::Error::new(
                io::ErrorKind::ConnectionAborted,
                "too many handshakes are pending, and this one was the oldest",
            )),
            result = handshake => result,
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut pending = self.limiter.0.lock();
        let Some(permits) = pending.signals.get_mut(&self.source) else { return };

        permits.remove(&self.id);
        if permits.is_empty() {
            pending.signals.remove(&self.source);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_flood_evicts_only_its_own_connections() {
        let limiter = Limiter::new(3);
        let permits = [1, 2, 2, 2, 2].map(|host| limiter.admit_from([127, 0, 0, host].into()));

        assert_eq!(
            permits.map(|permit| permit.signal.is_closed()),
            [false, true, true, false, false]
        );
        assert!(limiter.0.lock().signals.is_empty());
    }

    #[test]
    fn a_full_limiter_evicts_only_the_oldest_connection() {
        let limiter = Limiter::new(2);
        let admit = || limiter.admit_from([127, 0, 0, 1].into());
        let oldest = admit();
        drop(admit());
        let second = admit();
        assert_eq!(oldest.evicted().now_or_never(), None);

        let permits = [oldest, second, admit()];
        let runs =
            permits.map(|permit| permit.run(async { Ok(()) }).now_or_never().unwrap().is_ok());
        assert_eq!(runs, [false, true, true]);
    }
}
