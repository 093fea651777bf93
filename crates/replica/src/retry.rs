//! The timer behind every resend, retry and rate limit of the replica.

use std::time::Duration;

use quorate_raft::Instant;

/// The longest interval after backoff, as a multiple of the initial interval.
const BACKOFF_MAX: u32 = 8;

/// A timer that delays the next attempt at an action. The first attempt is due immediately.
///
/// The optional key identifies the subject of an attempt, such as a sequence number. The timer
/// delays only attempts with the key for which it was started.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retry<K = ()> {
    interval: Duration,
    backoff: u32,
    key: K,
    due: Option<Instant>,
}

impl<K: Default + PartialEq> Retry<K> {
    pub(crate) fn new(interval: Duration) -> Self {
        Self { interval, backoff: 1, key: K::default(), due: None }
    }

    /// Returns the time of the next attempt, or `None` if the timer has not been started.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the deadline if the timer was started for `key`.
    pub(crate) fn deadline_for(&self, key: &K) -> Option<Instant> {
        self.due.filter(|_| self.key == *key)
    }

    pub(crate) fn is_due(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| due <= now)
    }

    pub(crate) fn is_due_for(&self, key: &K, now: Instant) -> bool {
        self.key != *key || self.is_due(now)
    }

    /// Starts the timer, keeping its key and backoff.
    pub(crate) fn start(&mut self, now: Instant) {
        self.due = Some(now.after(self.interval * self.backoff));
    }

    /// Starts the timer for `key`, with the initial interval.
    pub(crate) fn start_for(&mut self, key: K, now: Instant) {
        self.key = key;
        self.backoff = 1;
        self.start(now);
    }

    /// Doubles the interval, up to [`BACKOFF_MAX`], and restarts the timer.
    pub(crate) fn back_off(&mut self, now: Instant) {
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        self.start(now);
    }

    /// Makes a started timer expire no later than `other`.
    pub(crate) fn expire_with(&mut self, other: &Retry) {
        self.due = self.due.map(|due| due.min(other.due.unwrap_or(due)));
    }

    pub(crate) fn reset(&mut self) {
        *self = Self::new(self.interval);
    }
}
