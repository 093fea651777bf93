//! The bounds on the work that a call does on a client thread, before that thread serves others.
//!
//! Larger work runs on [workers](super::workers). A stream of small items instead uses up its
//! task's budget in tokio, and so yields. `quorate_http` divides the polls between the owners.

use futures_util::FutureExt;
use tokio::task::coop::{consume_budget, has_budget_remaining};

/// The size of the largest request that a client thread decodes.
pub const INLINE_BYTES_MAX: usize = 32 * 1024;

/// The number of the store's steps that a read on a client thread does not exceed.
pub const INLINE_STEPS_MAX: u64 = 16 * 1024;

/// The size of the values that a client thread looks up in the cache for one response.
pub(crate) const INLINE_VALUE_BYTES_MAX: usize = 512 * 1024;

/// The size of the blocks from the page cache that a client thread decompresses for one response.
pub(crate) const INLINE_BLOCK_BYTES_MAX: usize = 64 * 1024;

/// The number of steps after which such a read is interrupted. It still ends its current part.
pub(crate) const INTERRUPT_STEPS: u64 = INLINE_STEPS_MAX / 2;

/// The budget that tokio gives a task for each poll.
const TASK_BUDGET: usize = 128;

/// The number of decoded bytes that cost one unit of that budget.
pub(crate) const UNIT_BYTES: usize = INLINE_BYTES_MAX / TASK_BUDGET;

/// The number of steps that cost one unit.
const UNIT_STEPS: u64 = INTERRUPT_STEPS / TASK_BUDGET as u64;

/// Charges the current task for decoding `bytes`.
pub(crate) fn spend_bytes(bytes: usize) {
    spend(bytes / UNIT_BYTES);
}

/// Charges the current task for `steps` in the store.
pub(crate) fn spend_steps(steps: u64) {
    spend(usize::try_from(steps / UNIT_STEPS).unwrap_or(usize::MAX));
}

/// Charges the current task for `units` of its budget.
pub(crate) fn spend(units: usize) {
    for _ in 0..units.min(TASK_BUDGET) {
        if !has_budget_remaining() {
            return;
        }
        consume_budget().now_or_never();
    }
}

/// The largest pieces of work that one thread has done for calls. Tests compare them with
/// [`INLINE_BYTES_MAX`] and [`INLINE_STEPS_MAX`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ThreadWork {
    /// The size of a request that was decoded, converted or parsed.
    pub bytes: usize,
    /// The steps of a range or a read-only transaction.
    pub steps: u64,
}

#[cfg(feature = "testing")]
thread_local! {
    static LARGEST: std::cell::Cell<ThreadWork> = std::cell::Cell::default();
}

impl ThreadWork {
    /// Returns the largest work of the current thread since the last call.
    #[cfg(feature = "testing")]
    pub fn take() -> Self {
        LARGEST.take()
    }

    /// Records that the current thread decodes a request.
    pub(crate) fn on_bytes(bytes: usize) {
        Self { bytes, steps: 0 }.record();
    }

    /// Records that the current thread has read the store.
    pub(crate) fn on_steps(steps: u64) {
        Self { bytes: 0, steps }.record();
    }

    fn record(self) {
        #[cfg(feature = "testing")]
        LARGEST.with(|largest| {
            let Self { bytes, steps } = largest.get();
            largest.set(Self { bytes: bytes.max(self.bytes), steps: steps.max(self.steps) });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_must_yield_after_the_inline_work() {
        let charges: [fn(); 2] =
            [|| spend_bytes(INLINE_BYTES_MAX / 2), || spend_steps(INTERRUPT_STEPS / 2)];

        for spend_half in charges {
            let task = tokio::spawn(async move {
                spend_half();
                assert!(has_budget_remaining());

                spend_half();
                assert!(!has_budget_remaining());
            });
            task.await.unwrap();
        }
    }
}
