//! The limit on concurrent full scans of the store.

use std::sync::Arc;

use quorate_http::budget::{Budget, Charge, Owner};

/// The maximum number of concurrent full scans of the store: snapshots, hashes and the
/// defragmentations that clients request.
const SCANS_MAX: usize = 4;

/// The limiter for a member's full scans. Only administrators can scan, so they share one queue.
#[derive(Clone, Debug)]
pub(crate) struct Scans {
    permits: Budget,
}

impl Default for Scans {
    fn default() -> Self {
        // An owner receives half of the capacity, and the exemption.
        Self { permits: Budget::new(2 * (SCANS_MAX - 1)) }
    }
}

impl Scans {
    /// Waits for a permit.
    pub(crate) async fn permit(&self) -> Charge {
        self.permits.reserve(Owner::Member, 1).await
    }

    /// Completes once another scan waits for `permit`.
    pub(crate) async fn contended(self, permit: Arc<Charge>) {
        self.permits.contended(&permit).await;
    }
}
