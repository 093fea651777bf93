//! A limit on the memory that this member's pending proposals will need when they are applied.
//!
//! **Invariant:** a reservation lasts as long as its proposal, even if the request is cancelled.

use std::sync::atomic::{AtomicU32, Ordering};

use tokio::sync::{Notify, Semaphore};

/// The largest capacity, which a semaphore supports on every platform.
const CAPACITY_MAX: u32 = 256 << 20;

/// The reservations of one resource.
#[derive(Debug)]
pub(crate) struct Reservations {
    capacity: u32,
    free: Semaphore,
    /// The amount of the reservations that were dropped without a reply.
    abandoned: AtomicU32,
    has_abandoned: Notify,
}

impl Reservations {
    pub(crate) fn new(capacity: u64) -> Self {
        let capacity = u32::try_from(capacity).unwrap_or(u32::MAX).clamp(1, CAPACITY_MAX);
        let free = Semaphore::new(capacity as usize);
        Self { capacity, free, abandoned: 0.into(), has_abandoned: Notify::new() }
    }

    /// Waits until `amount` is free. A proposal that exceeds the capacity runs alone.
    pub(crate) async fn reserve(&self, amount: usize) -> Reservation<'_> {
        let amount = u32::try_from(amount).unwrap_or(u32::MAX).min(self.capacity);
        if 0 < amount {
            self.free.acquire_many(amount).await.expect("the semaphore is never closed").forget();
        }
        Reservation { owner: self, amount }
    }

    /// Frees abandoned reservations, and never returns. `flush` must await all earlier proposals.
    pub(crate) async fn reclaim<F: Future>(&self, flush: impl Fn() -> F) {
        loop {
            self.has_abandoned.notified().await;
            let amount = self.abandoned.swap(0, Ordering::Acquire);
            flush().await;
            self.free.add_permits(amount as usize);
        }
    }
}

/// A reserved amount. If it is dropped, [`Reservations::reclaim`] frees it.
#[derive(Debug)]
pub(crate) struct Reservation<'a> {
    owner: &'a Reservations,
    amount: u32,
}

impl Reservation<'_> {
    /// Frees the amount of a proposal that is no longer pending.
    pub(crate) fn release(mut self) {
        self.owner.free.add_permits(std::mem::take(&mut self.amount) as usize);
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        if 0 < self.amount {
            self.owner.abandoned.fetch_add(self.amount, Ordering::Release);
            self.owner.has_abandoned.notify_one();
        }
    }
}
