//! The rules that end a response whose memory others need. Otherwise, a client may pause for as
//! long as it likes, as in etcd.
//!
//! - If another client waits for its charge, a response must be read at a minimum rate.
//! - If only its own client waits, it is ended once its whole connection has stalled. A slow link
//!   is thus enough for any number of responses.
//! - A response beside the budget is ended if the member would otherwise run out of memory.
//! - A response keeps its values alive even after a compaction. If the compacted values exceed the
//!   spare memory, the responses that may hold them are ended: first the paused, then the oldest.
//!   New data waits meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::{Outgoing, State};
use crate::limits::budget::{Budget, Charge};

/// The time without a written piece after which a response is stalled.
pub(super) const STALL_MAX: Duration = Duration::from_secs(10);

/// The minimum rate of a response: it writes as many bytes as it is charged within this time.
const TURNOVER_TIME: Duration = Duration::from_secs(30);

/// The time without a written piece after which a response is the first to lose compacted values.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);

/// The interval between two checks, while any response holds memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The interval otherwise. A check then only frees the compacted values that watchers held.
const IDLE_INTERVAL: Duration = Duration::from_secs(10);

/// The budget for responses, and the calls that hold a part of it or wait for one.
#[derive(Debug)]
pub(crate) struct Deliveries {
    pub(super) budget: Budget,
    /// The number of calls that wait for the budget.
    pub(super) waiting: AtomicUsize,
    calls: Mutex<Calls>,
    registered: Notify,
}

#[derive(Debug, Default)]
struct Calls {
    next: u64,
    by_age: BTreeMap<u64, Weak<Outgoing>>,
}

/// The compacted values that are still in memory.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Retained {
    pub(crate) bytes: u64,
    pub(crate) bytes_max: u64,
}

impl Retained {
    pub(crate) fn is_exceeded(self) -> bool {
        self.bytes_max < self.bytes
    }
}

/// The results of the earlier checks.
#[derive(Debug, Default)]
pub(super) struct History {
    retained: Retained,
    /// The first call that began after the retained values last grew. It holds none of them.
    unaffected_from: u64,
}

impl State {
    /// Records that a piece was written.
    pub(super) fn on_written(&mut self, bytes: usize, now: Instant) {
        let pause = self.progressed_at.replace(now).map_or(Duration::ZERO, |time| now - time);
        let charged = self.charge.as_ref().map_or(0, Charge::amount).max(1);
        let earned = TURNOVER_TIME.mul_f64(bytes as f64 / charged as f64);
        self.lag = (self.lag + pause).min(STALL_MAX).saturating_sub(earned);
        self.unwritten -= bytes;
    }
}

impl Outgoing {
    /// Returns a number that identifies the call's connection.
    fn connection(&self) -> Option<usize> {
        self.account.as_ref().map(|account| std::ptr::from_ref(account.connection()).addr())
    }
}

impl Deliveries {
    pub(crate) fn new(budget: Budget) -> Arc<Self> {
        let (waiting, calls, registered) = Default::default();
        Arc::new(Self { budget, waiting, calls, registered })
    }

    /// Applies the rules, and never returns. `measure` also frees the values that nobody holds.
    pub(crate) async fn supervise<F: Future<Output = Retained>>(&self, measure: impl Fn() -> F) {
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
    pub(crate) fn is_idle(&self) -> bool {
        self.calls().by_age.is_empty()
    }

    /// Ends all responses that may hold values, because the store has discarded them.
    pub(crate) fn end_all(&self) {
        let calls: Vec<_> = self.calls().by_age.values().filter_map(Weak::upgrade).collect();
        for call in calls {
            call.abort(Instant::now());
        }
    }

    pub(super) fn check(&self, now: Instant, retained: Retained, history: &mut History) {
        let before = std::mem::replace(&mut history.retained, retained);
        let mut calls: Vec<_> = {
            let calls = self.calls();
            if before.bytes < retained.bytes {
                history.unaffected_from = calls.next;
            }
            calls.by_age.iter().filter_map(|(age, call)| Some((*age, call.upgrade()?))).collect()
        };
        calls
            .retain(|(_, call)| call.state().aborted_at.is_none_or(|time| STALL_MAX <= now - time));
        let holds_excess = |age| retained.is_exceeded() && age < history.unaffected_from;
        let suspects = calls.iter().filter(|(age, _)| holds_excess(*age)).count();
        // If ending the paused responses was not enough, each check ends a quarter of the others.
        let oldest = if before.is_exceeded() { suspects.div_ceil(4) } else { 0 };
        let is_moving = |call: &Outgoing| {
            let state = call.state();
            state.has_begun && state.progressed_at.is_some_and(|time| now - time < STALL_MAX)
        };
        let moving = calls.iter().filter(|(_, call)| is_moving(call));
        let moving: BTreeSet<_> = moving.filter_map(|(_, call)| call.connection()).collect();
        let (mut stalled, mut retaining) = (0, 0);
        for (position, (age, call)) in calls.iter().enumerate() {
            let state = call.state();
            let progressed_at = state.progressed_at.filter(|_| state.has_begun);
            let pause = progressed_at.map_or(Duration::ZERO, |time| now - time);
            let is_slow = state.has_begun && STALL_MAX <= pause + state.lag;
            let is_stalled =
                STALL_MAX <= pause && call.connection().is_none_or(|it| !moving.contains(&it));
            if state.charge.as_ref().is_some_and(|charge| {
                (is_slow && charge.is_contended_by_others())
                    || (is_stalled && charge.is_contended())
                    || (state.has_begun && charge.is_too_large())
            }) {
                stalled += 1;
            } else if holds_excess(*age) && (PAUSE_MAX <= pause || position < oldest) {
                retaining += 1;
            } else {
                continue;
            }
            drop(state);
            call.abort(now);
        }
        if 0 < stalled + retaining {
            tracing::warn!(stalled, retaining, "ending unread responses to free their memory");
        }
    }

    pub(super) fn register(self: &Arc<Self>, call: &Arc<Outgoing>) -> Registration {
        let mut calls = self.calls();
        if calls.by_age.is_empty() {
            self.registered.notify_one();
        }
        let age = calls.next;
        calls.next += 1;
        calls.by_age.insert(age, Arc::downgrade(call));
        Registration { deliveries: self.clone(), age }
    }

    fn calls(&self) -> MutexGuard<'_, Calls> {
        self.calls.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A call's entry in [`Deliveries`], which is removed on drop.
#[derive(Debug)]
pub(super) struct Registration {
    deliveries: Arc<Deliveries>,
    age: u64,
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.deliveries.calls().by_age.remove(&self.age);
    }
}
