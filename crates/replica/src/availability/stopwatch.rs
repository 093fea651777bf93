//! The measurements of waiting times, from which a member derives its availability.

use std::time::Duration;

use quorate_raft::Instant;

/// The waiting time in a queue, measured on one item at a time.
#[derive(Debug, Default)]
pub(super) struct Stopwatch<T> {
    /// The item that is being measured, and the time at which its measurement began.
    sample: Option<(T, Instant)>,
    /// The waiting time of the previous item, or zero if the queue has been empty since then.
    previous: Duration,
    /// The waiting time of the last item that finished, however long ago.
    pub(super) last: Duration,
}

impl<T: Copy> Stopwatch<T> {
    /// Ends the measurement if its item no longer waits. If no item is being measured then, begins
    /// to measure `newest`.
    pub(super) fn update(
        &mut self,
        now: Instant,
        newest: Option<T>,
        is_waiting: impl Fn(T) -> bool,
    ) {
        if let Some((_, since)) = self.sample.take_if(|(item, _)| !is_waiting(*item)) {
            self.previous = now.since(since);
            self.last = self.previous;
        }

        self.sample = self.sample.or(newest.map(|item| (item, now)));
        if self.sample.is_none() {
            self.previous = Duration::ZERO;
        }
    }

    pub(super) fn since(&self) -> Option<Instant> {
        self.sample.map(|(_, since)| since)
    }

    /// Returns the waiting time of the measured item alone.
    pub(super) fn waited(&self, now: Instant) -> Duration {
        self.since().map_or(Duration::ZERO, |since| now.since(since))
    }

    /// Returns the longer wait of the measured item and the previous one, or zero if no item waits.
    pub(super) fn lag(&self, now: Instant) -> Duration {
        self.since().map_or(Duration::ZERO, |since| self.previous.max(now.since(since)))
    }
}

/// The time for which requests have waited without any progress.
///
/// Unlike a [`Stopwatch`], it keeps running when the first request is abandoned. Clients with short
/// timeouts abandon each request early, which would otherwise hide that none succeeds.
#[derive(Debug, Default)]
pub(super) struct Stall<T> {
    /// A value that changes whenever a request makes progress.
    progress: T,
    /// The first and the last time at which a request was waiting, since `progress` last changed.
    pub(super) waiting: Option<(Instant, Instant)>,
}

impl<T: PartialEq> Stall<T> {
    /// Records the current state. A stall ends with progress, or after `idle_max` without requests.
    pub(super) fn update(
        &mut self,
        now: Instant,
        progress: T,
        is_waiting: bool,
        idle_max: Duration,
    ) {
        let has_progressed = self.progress != progress;
        self.progress = progress;
        self.waiting.take_if(|(_, last)| has_progressed || idle_max <= now.since(*last));

        if is_waiting {
            let (_, last) = self.waiting.get_or_insert((now, now));
            *last = now;
        }
    }

    pub(super) fn duration(&self) -> Duration {
        self.waiting.map_or(Duration::ZERO, |(first, last)| last.since(first))
    }
}
