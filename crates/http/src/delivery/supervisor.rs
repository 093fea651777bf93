//! The task that applies the [rule for slow clients](crate::slow_clients) to responses.
//!
//! A stalled response is not polled, so it cannot notice by itself that it is in the way.
//!
//! A response also keeps its values alive after a compaction. If the compacted values exceed the
//! spare memory, the responses that may hold them are ended: first the paused, then the oldest.
//! New data waits meanwhile.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::Outgoing;
use crate::budget::{Budget, Charge};
use crate::slow_clients::{Delay, Holder, Pressure, time_left};

/// The interval between two checks, while any response holds memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval otherwise. A check then only frees the compacted values that watchers held.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The time that a reset stream has to free its memory, before its connection is closed too.
const RESET_TIMEOUT: Duration = Duration::from_secs(10);

/// The budget for responses, and the calls that hold a part of it or wait for one.
#[derive(Debug)]
pub struct Deliveries {
    pub(super) budget: Budget,
    /// The number of calls that wait for the budget.
    pub(super) waiting: AtomicUsize,
    responses: Mutex<Responses>,
    /// The signal that `responses` is no longer empty.
    registered: Notify,
}

/// The registered responses, by their rising numbers.
#[derive(Debug, Default)]
struct Responses {
    next_number: u64,
    by_number: BTreeMap<u64, Weak<Outgoing>>,
}

/// The compacted values that are still in memory.
#[derive(Clone, Copy, Debug, Default)]
pub struct Retained {
    /// Their size.
    pub bytes: u64,
    /// The spare memory for them.
    pub bytes_max: u64,
}

impl Retained {
    /// Returns true if the values exceed the spare memory.
    pub fn is_exceeded(self) -> bool {
        self.bytes_max < self.bytes
    }
}

/// The results of the earlier checks.
#[derive(Debug, Default)]
pub(super) struct History {
    retained: Retained,
    /// The first response that began after the retained values last grew. It holds none of them.
    unaffected_from: u64,
}

/// A response at the time of a check.
struct Observed {
    number: u64,
    outgoing: Arc<Outgoing>,
    /// The delay, once the client determines the progress.
    delay: Option<Delay>,
}

impl Deliveries {
    /// Creates an empty set of responses, which share `budget`.
    pub fn new(budget: Budget) -> Arc<Self> {
        Arc::new(Self {
            budget,
            waiting: AtomicUsize::new(0),
            responses: Mutex::default(),
            registered: Notify::new(),
        })
    }

    /// Applies the rule, and never returns. `measure` also frees the values that nobody holds.
    pub async fn supervise<F: Future<Output = Retained>>(&self, measure: impl Fn() -> F) {
        let mut history = History::default();
        loop {
            if self.is_idle() {
                timeout(IDLE_INTERVAL, self.registered.notified()).await.ok();
            }
            sleep(CHECK_INTERVAL).await;

            let retained = measure().await;
            self.check(Instant::now(), retained, &mut history);
        }
    }

    /// Returns whether no call holds a part of the budget, or waits for one.
    pub fn is_idle(&self) -> bool {
        self.responses.lock().by_number.is_empty()
    }

    /// Ends all responses that may hold values, because the store has discarded them.
    pub fn end_all(&self) {
        for outgoing in self.upgrade_all().into_values() {
            outgoing.abort(Instant::now());
        }
    }

    /// Ends the responses that have exceeded a limit.
    pub(super) fn check(&self, now: Instant, retained: Retained, history: &mut History) {
        let before = std::mem::replace(&mut history.retained, retained);
        if before.bytes < retained.bytes {
            history.unaffected_from = self.responses.lock().next_number;
        }

        // The responses are ordered by age, so those that may hold the excess come first.
        let responses = self.observe(now);
        let mut suspects = 0;
        if retained.is_exceeded() {
            suspects = responses.partition_point(|other| other.number < history.unaffected_from);
        }

        // If ending the paused responses was not enough, each check ends a quarter of the others.
        let oldest = if before.is_exceeded() { suspects.div_ceil(4) } else { 0 };

        let mut stalled = 0;
        let mut retaining = 0;
        for (position, response) in responses.iter().enumerate() {
            let retains_too_long = (position < suspects
                && response.is_overdue(Pressure::RetainsValues))
                || (position < oldest && response.is_overdue(Pressure::RetainsValuesLongest));

            if response.holds_charge_too_long() {
                stalled += 1;
            } else if retains_too_long {
                retaining += 1;
            } else {
                continue;
            }
            response.outgoing.abort(now);
        }

        if 0 < stalled + retaining {
            tracing::warn!(stalled, retaining, "ending unread responses to free their memory");
        }
    }

    /// Returns the responses, oldest first, except for those that have just been reset.
    fn observe(&self, now: Instant) -> Vec<Observed> {
        let mut responses = Vec::new();
        for (number, outgoing) in self.upgrade_all() {
            let state = outgoing.state.lock();
            if state.aborted_at.is_some_and(|time| now - time < RESET_TIMEOUT) {
                continue;
            }

            // While the handler builds the response, the client is not to blame.
            let meter = state.meter.filter(|_| state.has_begun);
            drop(state);
            responses.push(Observed {
                number,
                outgoing,
                delay: meter.map(|meter| meter.delay(now)),
            });
        }

        share_connection_pauses(&mut responses);
        responses
    }

    /// Returns handles to all responses. Dropping one may end a registration, which needs the lock.
    fn upgrade_all(&self) -> BTreeMap<u64, Arc<Outgoing>> {
        let responses = self.responses.lock();
        let entries = responses.by_number.iter();
        entries.filter_map(|(number, outgoing)| Some((*number, outgoing.upgrade()?))).collect()
    }

    pub(super) fn register(self: &Arc<Self>, outgoing: &Arc<Outgoing>) -> Registration {
        let mut responses = self.responses.lock();
        if responses.by_number.is_empty() {
            self.registered.notify_one();
        }

        let number = responses.next_number;
        responses.next_number += 1;
        responses.by_number.insert(number, Arc::downgrade(outgoing));
        Registration { deliveries: self.clone(), number }
    }
}

/// Gives each response the shortest pause of any response on its connection.
fn share_connection_pauses(responses: &mut [Observed]) {
    let mut shortest = BTreeMap::<usize, Duration>::new();
    for response in responses.iter() {
        if let (Some(connection), Some(delay)) = (response.connection(), response.delay) {
            let pause = shortest.entry(connection).or_insert(delay.pause);
            *pause = delay.pause.min(*pause);
        }
    }

    for response in responses {
        if let (Some(connection), Some(delay)) = (response.connection(), &mut response.delay) {
            delay.connection_pause = shortest[&connection];
        }
    }
}

impl Observed {
    /// Returns a number that identifies the response's connection.
    fn connection(&self) -> Option<usize> {
        let account = self.outgoing.account.as_ref()?;
        Some(std::ptr::from_ref(account.connection()).addr())
    }

    fn is_overdue(&self, pressure: Pressure) -> bool {
        let delay = self.delay.unwrap_or_default();
        time_left(Holder::Response, pressure, delay) == Some(Duration::ZERO)
    }

    /// Returns true if the response must give way to others that need the memory of its charge.
    fn holds_charge_too_long(&self) -> bool {
        let state = self.outgoing.state.lock();
        let Some(charge) = state.charge.as_ref().filter(|_| state.has_begun) else { return false };

        // The delay is tested first, because a look at the budget takes its lock.
        let exceeds = |pressure, is_present: fn(&Charge) -> bool| {
            self.is_overdue(pressure) && is_present(charge)
        };
        exceeds(Pressure::OtherClientWaits, Charge::is_contended_by_others)
            || exceeds(Pressure::CallWaits, Charge::is_contended)
            || exceeds(Pressure::OutOfMemory, Charge::is_too_large)
    }
}

/// A response's entry in [`Deliveries`], which is removed on drop.
#[derive(Debug)]
pub(super) struct Registration {
    deliveries: Arc<Deliveries>,
    number: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.deliveries.responses.lock().by_number.remove(&self.number);
    }
}
