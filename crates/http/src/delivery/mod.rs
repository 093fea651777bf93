//! The memory of a response, from before it is built until its last byte is written.
//!
//! A call holds at most one charge for its response. The charge covers the response's lists, and
//! the few pieces that are encoded but not yet written. Keys and values are not charged, because
//! the store holds them anyway. A response that does not fit waits, and is never dropped.
//!
//! [`CallBody`] keeps the charge until the last piece is freed. [`Deliveries`] ends the responses
//! whose memory others need.

mod body;
mod supervisor;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Waker;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use self::body::{ActiveCall, CallBody, Guarded};
use self::supervisor::Registration;
pub use self::supervisor::{Deliveries, Retained};
use crate::account::Account;
use crate::budget::{Charge, Owner};
use crate::slow_clients::Meter;

/// The size of the largest response that needs no charge. The call's own charge covers it.
pub const PREPAID_BYTES: usize = 4 * 1024;

/// The size of a piece of a large response, which is that of an HTTP/2 frame.
pub const PIECE_BYTES: usize = 16 * 1024;

/// The memory for the pieces of one response that are being encoded or written.
pub const FLIGHT_BYTES: usize = 4 * PIECE_BYTES;

/// Adds the memory of the pieces to that of a response, unless the response is prepaid.
pub fn with_flight(bytes: usize) -> usize {
    if bytes <= PREPAID_BYTES { bytes } else { bytes.saturating_add(FLIGHT_BYTES) }
}

/// The number of waiting calls at which [`Delivery::is_congested`] becomes true.
const CONGESTED_CALLS: usize = 64;

/// The handle through which a call reserves the memory of its response.
#[derive(Clone, Debug)]
pub struct Delivery {
    outgoing: Arc<Outgoing>,
    deliveries: Arc<Deliveries>,
    owner: Owner,
}

impl Delivery {
    /// Creates a handle that charges the response `outgoing` to `owner`.
    pub fn new(outgoing: Arc<Outgoing>, deliveries: Arc<Deliveries>, owner: Owner) -> Self {
        Self { outgoing, deliveries, owner }
    }

    /// Returns a handle for a buffer that HTTP/1.1 writes as one chunk. It has a charge of its own,
    /// which ends with the handle.
    pub fn for_buffer(&self) -> Self {
        let outgoing = Outgoing {
            state: Mutex::new(State { has_begun: true, ..State::default() }),
            account: self.outgoing.account.clone(),
            ..Outgoing::default()
        };
        Self { outgoing: Arc::new(outgoing), ..self.clone() }
    }

    /// Releases the call's charge, and reserves `bytes` instead. The future completes once the
    /// call holds them. The call joins the queue even if the future is not polled.
    pub fn reserve(&self, bytes: usize) -> impl Future<Output = ()> + Send + use<> {
        self.release();

        // A stalled body is not polled, so it could not receive a granted charge. A task of its own
        // waits instead. The set aborts that task if the future is dropped.
        let mut waiting = None;
        if !self.try_reserve(bytes) {
            let task = waiting.insert(JoinSet::new());
            task.spawn(Waiting::new(self.clone()).reserve(bytes));
        }

        async move {
            if let Some(mut task) = waiting {
                task.join_next().await;
            }
        }
    }

    /// Returns true if the call holds at least `bytes`, or could reserve them without waiting.
    pub fn try_reserve(&self, bytes: usize) -> bool {
        if bytes <= PREPAID_BYTES {
            return true;
        }

        let state = &mut *self.outgoing.state.lock();
        let Some(charge) = &mut state.charge else {
            let budget = &self.deliveries.budget;
            let Some(charge) = budget.try_reserve(self.owner, bytes) else { return false };
            self.install(state, charge);
            return true;
        };

        // A stream reuses the charge of its previous message, unless others wait. A busy stream
        // would otherwise keep its charge for ever.
        if state.is_released {
            if charge.is_contended() {
                return false;
            }
            charge.shrink_to(bytes.max(FLIGHT_BYTES));
        }

        let missing = bytes.saturating_sub(charge.amount());
        let is_covered = missing == 0 || charge.try_grow(missing);
        if !is_covered {
            return false;
        }
        state.is_released = false;
        true
    }

    /// Builds a response whose size is unknown in advance. If it does not fit now, it is dropped,
    /// and built again in the call's turn.
    pub async fn build<T, E, F: Future<Output = Result<T, E>>>(
        &self,
        build: impl Fn() -> F,
        bytes_of: impl Fn(&T) -> usize,
    ) -> Result<T, E> {
        loop {
            // The block drops the response, so that it holds no memory while the call waits.
            let bytes = {
                let built = build().await?;
                let bytes = bytes_of(&built);
                if self.try_reserve(bytes) {
                    return Ok(built);
                }
                bytes
            };

            // The margin allows the data to grow while the call waits.
            self.reserve(bytes.saturating_add(bytes / 8)).await;
        }
    }

    /// Returns true if many calls wait. Further ones must then not hold a list while they wait.
    pub fn is_congested(&self) -> bool {
        CONGESTED_CALLS <= self.deliveries.waiting.load(Ordering::Relaxed)
    }

    /// Makes `charge` the call's charge.
    pub fn hold(&self, charge: Charge) {
        if 0 < charge.amount() {
            self.install(&mut self.outgoing.state.lock(), charge);
        }
    }

    /// Returns the amount that the call holds and has not released.
    pub fn held(&self) -> usize {
        let state = self.outgoing.state.lock();
        state.charge.as_ref().filter(|_| !state.is_released).map_or(0, Charge::amount)
    }

    /// Gives back all but `bytes`, if the response turned out smaller than its estimate.
    pub fn shrink_to(&self, bytes: usize) {
        if bytes <= PREPAID_BYTES {
            self.release();
        } else if let Some(charge) = &mut self.outgoing.state.lock().charge {
            charge.shrink_to(bytes);
        }
    }

    /// Ends the charge once all pieces up to now are written. A stream calls this between messages.
    pub fn release(&self) {
        self.outgoing.update(|state| state.is_released = true);
    }

    fn install(&self, state: &mut State, charge: Charge) {
        state.charge = Some(charge);
        state.is_released = false;
        state.meter = Some(Meter::new(Instant::now()));
        self.register(state);
    }

    fn register(&self, state: &mut State) {
        state.registration.get_or_insert_with(|| self.deliveries.register(&self.outgoing));
    }
}

/// A call that waits for the budget. The call may already hold values of the store.
struct Waiting {
    delivery: Delivery,
}

impl Waiting {
    fn new(delivery: Delivery) -> Self {
        delivery.outgoing.update(|state| {
            state.waiting += 1;
            delivery.register(state);
        });
        delivery.deliveries.waiting.fetch_add(1, Ordering::Relaxed);
        Self { delivery }
    }

    async fn reserve(self, bytes: usize) {
        let Delivery { outgoing, deliveries, owner } = &self.delivery;

        // Calls that wait for a budget while they hold a part of it could block each other.
        while outgoing.state.lock().charge.is_some() {
            outgoing.uncharged.notified().await;
        }

        let charge = deliveries.budget.reserve(*owner, bytes).await;
        self.delivery.hold(charge);
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        self.delivery.outgoing.update(|state| state.waiting -= 1);
        self.delivery.deliveries.waiting.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The state of one call's response, which its handler, its body and its pieces share.
#[derive(Debug, Default)]
pub struct Outgoing {
    state: Mutex<State>,
    /// The signal that a released charge has ended.
    uncharged: Notify,
    account: Option<Arc<Account>>,
}

#[derive(Debug, Default)]
struct State {
    charge: Option<Charge>,
    /// True if the charge ends with the unwritten pieces.
    is_released: bool,
    /// The number of reservations that wait.
    waiting: usize,
    /// The entry in [`Deliveries`], while the call holds a charge or waits for one.
    registration: Option<Registration>,
    /// The size of the pieces that are not yet written.
    unwritten: usize,
    /// True while the body encodes a piece.
    is_encoding: bool,
    /// True once the handler has returned. From then on, the client determines the progress.
    has_begun: bool,
    /// The client's progress, from the first charge or the first written piece on.
    meter: Option<Meter>,
    /// The time of the last attempt to end the response.
    aborted_at: Option<Instant>,
    /// The waker of a body that waits until a piece is written.
    waker: Option<Waker>,
}

impl State {
    /// Records that a piece was written.
    fn on_written(&mut self, bytes: usize, now: Instant) {
        let charged = self.charge.as_ref().map_or(0, Charge::amount);
        self.meter.get_or_insert(Meter::new(now)).on_written(bytes, charged, now);
        self.unwritten -= bytes;
    }
}

impl Outgoing {
    /// Creates the state of the response to the call of `account`.
    pub fn new(account: &Arc<Account>) -> Arc<Self> {
        Arc::new(Self { account: Some(account.clone()), ..Self::default() })
    }

    /// Resets the stream. Closes the connection if it has no streams, or if that freed nothing.
    fn abort(&self, now: Instant) {
        let is_repeated = self.state.lock().aborted_at.replace(now).is_some();
        let Some(account) = &self.account else { return };
        match account.task.get() {
            Some(task) if !is_repeated => task.abort(),
            Some(_) | None => account.connection().end_as_stalled(),
        }
    }

    /// Changes the state, and ends a released charge that no piece needs.
    fn update<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.state.lock();
        let result = change(&mut state);

        let is_unused = state.is_released && state.unwritten == 0 && !state.is_encoding;
        if is_unused && state.charge.is_some() {
            state.charge = None;
            if 0 < state.waiting {
                self.uncharged.notify_one();
            }
        }

        if state.charge.is_none() && state.waiting == 0 {
            state.registration = None;
        }
        result
    }
}
