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

use super::{Outgoing, State};
use crate::budget::Budget;
use crate::slow_clients::{Contention, Delay, Holder, time_left};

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
    /// The shortest pause of any response on its connection.
    connection_pause: Duration,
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

    /// Ends the responses that hold a needed charge for too long, or that may keep too many
    /// compacted values alive. Records `retained` in `history` for the next check.
    pub(super) fn check(&self, now: Instant, retained: Retained, history: &mut History) {
        // Only the responses that exist when the retained values grow can hold those values.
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
            // One lock covers the delay and the charge, because a new charge resets the delay.
            let state = response.outgoing.state.lock();
            let delay = response.delay(&state, now);

            let is_paused_suspect =
                position < suspects && is_overdue(Contention::RetainsValues, delay);
            let is_oldest_suspect =
                position < oldest && is_overdue(Contention::RetainsValuesLongest, delay);

            if holds_charge_too_long(&state, delay) {
                stalled += 1;
            } else if is_paused_suspect || is_oldest_suspect {
                retaining += 1;
            } else {
                continue;
            }

            // `abort` takes the same lock.
            drop(state);
            response.outgoing.abort(now);
        }

        if 0 < stalled + retaining {
            tracing::warn!(stalled, retaining, "ending unread responses to free their memory");
        }
    }

    /// Returns the responses, oldest first, each with the shortest pause on its connection.
    fn observe(&self, now: Instant) -> Vec<Observed> {
        let mut responses = Vec::new();
        let mut shortest_pauses = BTreeMap::<usize, Duration>::new();

        for (number, outgoing) in self.upgrade_all() {
            let state = outgoing.state.lock();

            // A response that has just been reset gets some time to free its memory.
            if state.aborted_at.is_some_and(|time| now - time < RESET_TIMEOUT) {
                continue;
            }

            if let (Some(connection), Some(delay)) = (outgoing.connection(), state.delay(now)) {
                let shortest = shortest_pauses.entry(connection).or_insert(delay.pause);
                *shortest = delay.pause.min(*shortest);
            }

            drop(state);
            responses.push(Observed { number, outgoing, connection_pause: Duration::MAX });
        }

        // The shortest pause of a connection is known only after all of its responses were seen.
        for response in &mut responses {
            let connection = response.outgoing.connection();
            if let Some(pause) = connection.and_then(|key| shortest_pauses.get(&key)) {
                response.connection_pause = *pause;
            }
        }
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

impl Outgoing {
    /// Returns a number that identifies the response's connection.
    fn connection(&self) -> Option<usize> {
        let account = self.account.as_ref()?;
        Some(std::ptr::from_ref(account.connection()).addr())
    }
}

impl State {
    /// Returns the client's delay. While the handler builds the response, the client has none.
    fn delay(&self, now: Instant) -> Option<Delay> {
        let meter = self.meter.filter(|_| self.has_begun)?;
        Some(meter.delay(now))
    }
}

impl Observed {
    /// Returns the delay of this response among the others on its connection.
    fn delay(&self, state: &State, now: Instant) -> Delay {
        let own = state.delay(now).unwrap_or_default();
        Delay { connection_pause: own.pause.min(self.connection_pause), ..own }
    }
}

fn is_overdue(contention: Contention, delay: Delay) -> bool {
    time_left(Holder::Response, contention, delay) == Some(Duration::ZERO)
}

/// Returns true if a response must give way to others that need the memory of its charge.
fn holds_charge_too_long(state: &State, delay: Delay) -> bool {
    let Some(charge) = state.charge.as_ref().filter(|_| state.has_begun) else { return false };

    // Each delay is tested first, because a look at the budget takes its lock.
    (is_overdue(Contention::OtherClientWaits, delay) && charge.is_contended_by_others())
        || (is_overdue(Contention::CallWaits, delay) && charge.is_contended())
        || (is_overdue(Contention::OutOfMemory, delay) && charge.is_too_large())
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
