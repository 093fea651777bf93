//! Simulated time: the event queue and the clocks of the members.
//!
//! The world's time passes evenly. A member's clock may run slow or fast, stop, or jump in either
//! direction. The core must remain safe in all these cases.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use quorate_raft::Instant;

/// Simulated time in microseconds since the run began.
pub type Time = u64;

/// One second of simulated time.
pub const SECOND: Time = 1_000_000;

/// A queue of events, ordered by time and then by insertion.
#[derive(Debug)]
pub(crate) struct Queue<E> {
    order: BinaryHeap<Reverse<(Time, u64, usize)>>,
    events: Vec<Option<E>>,
    free: Vec<usize>,
    pushed: u64,
}

impl<E> Queue<E> {
    pub(crate) fn new() -> Self {
        Self { order: BinaryHeap::new(), events: Vec::new(), free: Vec::new(), pushed: 0 }
    }

    /// Schedules `event` at `time`.
    pub(crate) fn push(&mut self, time: Time, event: E) {
        let slot = match self.free.pop() {
            Some(slot) => {
                self.events[slot] = Some(event);
                slot
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };

        self.order.push(Reverse((time, self.pushed, slot)));
        self.pushed += 1;
    }

    pub(crate) fn len(&self) -> usize {
        self.order.len()
    }

    /// Returns the waiting events, in no particular order.
    pub(crate) fn events(&self) -> impl Iterator<Item = &E> {
        self.events.iter().flatten()
    }

    /// Removes the events that satisfy `is_unwanted`.
    pub(crate) fn remove_where(&mut self, is_unwanted: impl Fn(Time, &E) -> bool) {
        self.order.retain(|Reverse((time, _, slot))| {
            let removed = self.events[*slot].take_if(|event| is_unwanted(*time, event));
            self.free.extend(removed.as_ref().map(|_| *slot));
            removed.is_none()
        });
    }

    /// Returns the number of events that were ever scheduled. It is the next event's number.
    pub(crate) const fn pushed(&self) -> u64 {
        self.pushed
    }

    /// Returns the time of the next event.
    pub(crate) fn next_time(&self) -> Option<Time> {
        self.order.peek().map(|Reverse((time, ..))| *time)
    }

    /// Returns the time and the number of each waiting event, in the order of their processing.
    pub(crate) fn list(&self) -> Vec<(Time, u64, &E)> {
        let event = |Reverse((time, number, slot)): &Reverse<(Time, u64, usize)>| {
            Some((*time, *number, self.events[*slot].as_ref()?))
        };
        let mut events = Vec::from_iter(self.order.iter().filter_map(event));
        events.sort_unstable_by_key(|(time, number, _)| (*time, *number));
        events
    }

    /// Removes and returns the event with this number.
    pub(crate) fn take(&mut self, number: u64) -> Option<E> {
        let Reverse((.., slot)) = *self.order.iter().find(|it| it.0.1 == number)?;
        self.order.retain(|it| it.0.1 != number);
        self.free.push(slot);
        self.events[slot].take()
    }

    /// Removes and returns the next event.
    pub(crate) fn pop(&mut self) -> Option<(Time, E)> {
        let Reverse((time, _, slot)) = self.order.pop()?;
        self.free.push(slot);
        let event = self.events[slot].take().expect("a slot in the order is filled");
        Some((time, event))
    }
}

/// The rate of a correct clock, in thousandths.
pub const NORMAL_RATE: u64 = 1000;

/// The largest backward jump that `heal_without_jump` leaves uncorrected.
const CAUGHT_UP_MAX: Time = 5_000_000;

/// A member's clock. It shows `local` at the world's time `at`, and then runs at `rate` thousandths
/// of the normal speed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    at: Time,
    local: Time,
    rate: u64,
    /// The highest time that the clock has shown.
    latest: Time,
    /// The sum of all backward jumps.
    rewound: Time,
}

impl Clock {
    pub(crate) const fn new() -> Self {
        // Start far from zero, so that the clock can jump backwards.
        const START: Time = 400 * 24 * 3600 * 1_000_000;
        Self { at: 0, local: START, rate: NORMAL_RATE, latest: START, rewound: 0 }
    }

    fn show(&self, now: Time) -> Time {
        self.local + (now - self.at) * self.rate / NORMAL_RATE
    }

    /// Returns the clock's reading at the world's time `now`.
    pub(crate) fn now(&self, now: Time) -> Instant {
        Instant::new(Duration::from_micros(self.show(now)))
    }

    /// Returns the reading of a clock that has all faults of this one, except backward jumps.
    pub(crate) fn monotonic(&self, now: Time) -> Time {
        self.show(now) + self.rewound
    }

    pub(crate) const fn was_rewound(&self) -> bool {
        self.rewound > 0
    }

    /// Returns the world's time at which the clock reaches `deadline`, but not before `now`.
    /// Returns `None` if it never will.
    pub(crate) fn when(&self, now: Time, deadline: Instant) -> Option<Time> {
        let deadline = u64::try_from(deadline.since_epoch().as_nanos().div_ceil(1000)).ok()?;
        let left = deadline.saturating_sub(self.local);
        if self.show(now) >= deadline {
            return Some(now);
        }

        let wait = left.checked_mul(NORMAL_RATE)?.checked_add(self.rate.saturating_sub(1))?;
        Some(now.max(self.at.checked_add(wait.checked_div(self.rate)?)?))
    }

    /// Moves the clock by `by` microseconds, saturating at zero.
    pub(crate) fn jump(&mut self, now: Time, by: i64) {
        self.run_at(now, self.rate);
        self.rewound += by.min(0).unsigned_abs().min(self.local);
        self.local = self.local.saturating_add_signed(by);
        self.latest = self.latest.max(self.local);
    }

    /// Changes the rate of the clock.
    pub(crate) fn run_at(&mut self, now: Time, rate: u64) {
        self.local = self.show(now);
        self.latest = self.latest.max(self.local);
        self.at = now;
        self.rate = rate;
    }

    /// Restores the normal rate but keeps the reading, because a jump forwards would break leases.
    /// As an exception, a clock that went back by more than `CAUGHT_UP_MAX` returns to its highest
    /// reading.
    pub(crate) fn heal_without_jump(&mut self, now: Time) {
        if self.latest.saturating_sub(self.show(now)) > CAUGHT_UP_MAX {
            self.heal(now);
        } else {
            self.run_at(now, NORMAL_RATE);
        }
    }

    /// Restores the normal rate and advances the clock to the highest time that it has shown.
    pub(crate) fn heal(&mut self, now: Time) {
        self.run_at(now, NORMAL_RATE);
        self.local = self.latest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deadline_comes_when_the_clock_shows_it() {
        let mut clock = Clock::new();
        for rate in [500, 1000, 1999, 3] {
            clock.run_at(1_000_000, rate);
            let deadline = clock.now(1_000_000).after(Duration::from_millis(7));
            let at = clock.when(1_000_000, deadline).expect("the clock runs");
            assert!(clock.now(at) >= deadline, "{rate}");
            assert!(clock.now(at - 1) < deadline, "{rate}");
        }
    }

    #[test]
    fn a_stopped_clock_never_reaches_a_future_deadline() {
        let mut clock = Clock::new();
        clock.run_at(50, 0);
        let shown = clock.now(50);
        assert_eq!(clock.now(9_999_999), shown);
        assert_eq!(clock.when(100, shown.after(Duration::from_micros(1))), None);
        assert_eq!(clock.when(100, shown), Some(100));
        assert_eq!(clock.when(100, Instant::NEVER), None);
    }

    #[test]
    fn a_healed_clock_shows_nothing_twice() {
        let mut clock = Clock::new();
        clock.jump(10, 5_000_000);
        let shown = clock.now(20);

        clock.jump(20, -9_000_000);
        assert!(clock.now(20) < shown);

        clock.heal(30);
        assert!(clock.now(30) >= shown);
    }

    #[test]
    fn a_clock_that_others_rely_on_is_healed_without_a_jump() {
        let mut clock = Clock::new();
        clock.jump(10, -1_000_000);
        clock.run_at(10, 500);

        let shown = clock.now(30);
        clock.heal_without_jump(30);
        assert_eq!(clock.now(30), shown);
        assert_eq!(clock.now(40), shown.after(Duration::from_micros(10)));
    }

    #[test]
    fn events_come_by_time_then_by_arrival() {
        let mut queue = Queue::new();
        for (time, event) in [(5, "c"), (1, "a"), (5, "d"), (1, "b")] {
            queue.push(time, event);
        }

        let order: Vec<_> = std::iter::from_fn(|| queue.pop()).collect();
        assert_eq!(order, [(1, "a"), (1, "b"), (5, "c"), (5, "d")]);

        queue.push(9, "e");
        assert_eq!(queue.events.len(), 4, "slots are used again");
    }
}
