//! The memory budget for request and response bodies, shared by all clients of a server.
//!
//! Partly received requests and unread responses occupy memory. Their size and their number are
//! both limited, but many large bodies together could still exhaust the server's memory. Their
//! bytes are therefore charged to one budget. Anonymous callers have a second, small one.
//!
//! If the budget is exhausted, an old, partly received request is evicted: it fails with
//! [`TooManyRequests`](crate::common::Error::TooManyRequests). If there is no such request, the
//! new request or response is rejected instead. In that case, the server also disconnects clients
//! that have stopped reading their responses.
//!
//! One large body at a time is exempt, even if it exceeds the whole budget. A large range therefore
//! neither fails because of small requests, nor makes them fail.
//!
//! A response stream is charged only for the frame that is being sent. Once its first frame is
//! accepted, the stream is never rejected.
//!
//! The memory for HTTP protocol state is not charged, because the limits on connections and streams
//! already bound it. Likewise, the request and response size limits already bound the memory for
//! executing reads and writes.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Waker;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The size of the budget for anonymous callers, who send only logins and rejected watch requests.
pub(crate) const ANONYMOUS_BYTES_MAX: usize = 4 << 20;

/// The size above which a body may use the exemption.
const SMALL_BYTES_MAX: usize = 8 << 20;

/// The maximum number of incomplete requests that are evicted last.
const PROTECTED_MAX: usize = 16;

/// The memory budget of a server.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    /// The bytes in use. Relaxed ordering is enough, because this counter guards no other data.
    bytes: AtomicUsize,
    incomplete: Mutex<Incomplete>,
    /// The permit for the one large body that is not counted.
    exemption: Arc<Semaphore>,
}

/// The partly received requests, in the order in which they first had to wait for data.
#[derive(Debug, Default)]
struct Incomplete {
    next: u64,
    requests: BTreeMap<u64, (Arc<Charge>, Waker)>,
}

impl Incomplete {
    /// Removes the oldest request that is not protected, or else the oldest of all.
    ///
    /// The oldest requests are closest to completion, so they are protected up to a total of
    /// `protected_bytes`. Otherwise, an overload would evict every request before it completes.
    fn pop_unprotected(&mut self, protected_bytes: usize) -> Option<(Arc<Charge>, Waker)> {
        let mut total = 0;
        let unprotected = self.requests.iter().enumerate().find(|(position, (_, (charge, _)))| {
            total += charge.bytes.load(Ordering::Relaxed);
            PROTECTED_MAX <= *position || protected_bytes < total
        });
        let (&ticket, _) =
            unprotected.map(|(_, entry)| entry).or(self.requests.first_key_value())?;
        self.requests.remove(&ticket)
    }
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let (incomplete, exemption) = (Mutex::default(), Arc::new(Semaphore::new(1)));
        Arc::new(Self { bytes_max, bytes: AtomicUsize::new(0), incomplete, exemption })
    }

    /// Returns true if another request may begin. Evicts incomplete requests if necessary.
    pub(crate) fn has_capacity(&self) -> bool {
        let is_spent = || self.bytes_max <= self.bytes.load(Ordering::Relaxed);
        while is_spent() {
            if !self.evict() {
                return false;
            }
        }
        true
    }

    /// Returns the exemption if the body is large, and no other body holds it.
    fn try_exempt(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        let is_large = SMALL_BYTES_MAX.min(self.bytes_max) < bytes;
        is_large.then(|| self.exemption.clone().try_acquire_owned().ok())?
    }

    /// Reserves `bytes`, evicting incomplete requests if necessary. Returns false if they do not
    /// fit.
    fn try_reserve(&self, bytes: usize) -> bool {
        let Some(before_max) = self.bytes_max.checked_sub(bytes) else {
            return false;
        };
        let reserve = |before: usize| (before <= before_max).then(|| before + bytes);
        while self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, reserve).is_err() {
            if !self.evict() {
                return false;
            }
        }
        true
    }

    fn reserve(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn release(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(bytes <= before, "bytes are released only once");
    }

    /// Evicts an incomplete request, and returns true if one existed. Its bytes are
    /// released immediately, because the request fails at its next poll.
    fn evict(&self) -> bool {
        let Some((charge, waker)) = self.incomplete().pop_unprotected(self.bytes_max / 4) else {
            return false;
        };
        charge.is_evicted.store(true, Ordering::Relaxed);
        self.release(charge.bytes.swap(0, Ordering::Acquire));
        waker.wake();
        true
    }

    fn incomplete(&self) -> MutexGuard<'_, Incomplete> {
        self.incomplete.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The bytes that one request has reserved. They are released on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: AtomicUsize,
    /// True if the request was evicted to free memory for others.
    is_evicted: AtomicBool,
    exemption: OnceLock<OwnedSemaphorePermit>,
}

impl Charge {
    /// Creates an empty charge.
    pub(crate) fn new(budget: &Arc<Budget>) -> Arc<Self> {
        let (bytes, is_evicted) = (AtomicUsize::new(0), AtomicBool::new(false));
        Arc::new(Self { budget: budget.clone(), bytes, is_evicted, exemption: OnceLock::new() })
    }

    /// Reserves `bytes` more. Returns false if they do not fit, or if the request was evicted.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        if self.try_exempt(bytes) {
            return !self.is_evicted();
        }
        let is_reserved = self.budget.try_reserve(bytes);
        if is_reserved {
            self.bytes.fetch_add(bytes, Ordering::Release);
        }
        is_reserved && !self.is_evicted()
    }

    /// Reserves `bytes` more even if they exceed the budget, for a response that must be delivered.
    pub(crate) fn add(&self, bytes: usize) {
        if !self.try_exempt(bytes) {
            self.budget.reserve(bytes);
            self.bytes.fetch_add(bytes, Ordering::Release);
        }
    }

    fn try_exempt(&self, bytes: usize) -> bool {
        self.budget.try_exempt(bytes).is_some_and(|permit| self.exemption.set(permit).is_ok())
    }

    pub(crate) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Ordering::Relaxed)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.release(*self.bytes.get_mut());
    }
}

/// A guard that lists a request as incomplete while it waits for data.
#[derive(Debug)]
pub(crate) struct Waiting {
    charge: Arc<Charge>,
    ticket: Option<u64>,
}

impl Waiting {
    pub(crate) fn new(charge: Arc<Charge>) -> Self {
        Self { charge, ticket: None }
    }

    /// Makes the request eligible for eviction, unless it has reserved no bytes.
    pub(crate) fn wait(&mut self, waker: &Waker) {
        if self.charge.bytes.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut incomplete = self.charge.budget.incomplete();
        let ticket = *self.ticket.get_or_insert_with(|| {
            incomplete.next += 1;
            incomplete.next
        });
        incomplete.requests.insert(ticket, (self.charge.clone(), waker.clone()));
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            self.charge.budget.incomplete().requests.remove(&ticket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A hundred clients send ten frames each in turns, and retry at once after an eviction.
    #[test]
    fn requests_complete_during_an_overload() {
        let budget = Budget::new(100);
        let begin = || (Waiting::new(Charge::new(&budget)), 0);
        let mut clients: Vec<_> = std::iter::repeat_with(begin).take(100).collect();
        let mut completed = 0;
        for turn in 0..100 * clients.len() {
            let (request, frames) = &mut clients[turn % 100];
            let is_accepted = !request.charge.is_evicted() && request.charge.try_add(1);
            request.wait(Waker::noop());
            *frames += 1;
            if !is_accepted || *frames == 10 {
                completed += u32::from(is_accepted);
                clients[turn % 100] = begin();
            }
        }
        assert!(15 <= completed, "{completed}");
    }
}
