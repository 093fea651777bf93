//! The early end of a read, on request or after a number of steps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// The signal that ends the reads of [`Reader::until`](crate::Reader::until). Clones share it.
///
/// A read checks the signal before each range and each comparison, between the parts of a scan, and
/// before it sorts its response.
#[derive(Clone, Debug)]
pub struct Interrupt {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    is_raised: AtomicBool,
    steps: AtomicU64,
    steps_max: u64,
}

impl Interrupt {
    /// Returns an interrupt that raises itself once its reads have exceeded `steps_max`.
    pub fn after(steps_max: u64) -> Self {
        let is_raised = AtomicBool::new(false);
        Self { shared: Arc::new(Shared { is_raised, steps: AtomicU64::new(0), steps_max }) }
    }

    /// Ends the reads. Any thread may call this.
    pub fn raise(&self) {
        self.shared.is_raised.store(true, Ordering::Relaxed);
    }

    /// Returns whether the reads must end.
    pub fn is_raised(&self) -> bool {
        self.shared.is_raised.load(Ordering::Relaxed)
    }

    /// Returns the steps that the scans of its reads have taken.
    pub fn steps(&self) -> u64 {
        self.shared.steps.load(Ordering::Relaxed)
    }

    pub(crate) fn on_steps(&self, steps: u64) {
        let earlier = self.shared.steps.fetch_add(steps, Ordering::Relaxed);
        if earlier + steps > self.shared.steps_max {
            self.raise();
        }
    }
}

impl Default for Interrupt {
    /// Returns an interrupt without a limit on the steps.
    fn default() -> Self {
        Self::after(u64::MAX)
    }
}
