//! The charges for the memory of a read's response.

use std::pin::pin;
use std::sync::Arc;

use quorate_http::delivery::{Delivery, PREPAID_BYTES, Retained, with_flight};
use quorate_store::Cost;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::common::Error;
use crate::limits::responses::bytes_of_pairs;
use crate::member::{Call, LocalMember};

/// The error for a response that needs more memory than the member can provide.
const RESPONSE_TOO_LARGE: &str = "quorate: the response does not fit into the member's free \
                                  memory, so nothing was changed; request fewer keys, or a \
                                  smaller range if you sort by value";

/// Returns the charge for a response with a list of `list_bytes`, and with values from files.
pub(super) fn with_values(list_bytes: usize, value_bytes: usize) -> usize {
    if value_bytes == 0 { list_bytes } else { list_bytes.saturating_add(with_flight(value_bytes)) }
}

impl Call {
    /// Waits until the call holds the memory for a read's pairs, and for the values that it sorts.
    /// Returns `None` if that memory is prepaid.
    pub(super) async fn reserve_pairs(
        &self,
        estimate: impl Fn() -> Cost,
    ) -> Result<Option<Delivery>, Error> {
        let measure = || {
            let cost = estimate();
            let sorted_bytes = usize::try_from(cost.copied_bytes).unwrap_or(usize::MAX);
            with_values(self.member.bytes_of_estimate(cost), sorted_bytes)
        };

        let mut needed = measure();
        if needed <= PREPAID_BYTES {
            return Ok(None);
        }

        let delivery = self.delivery();
        while !delivery.try_reserve(needed) {
            // The margin allows the range to grow while the call waits.
            let amount = needed + needed / 8;
            self.member.while_it_may_fit(amount, delivery.reserve(amount)).await?;
            needed = measure();
        }
        Ok(Some(delivery))
    }
}

impl LocalMember {
    /// Returns the charge for the pairs of a read with this cost.
    pub(super) fn bytes_of_estimate(&self, cost: Cost) -> usize {
        let pairs = usize::try_from(cost.pairs).unwrap_or(usize::MAX);
        bytes_of_pairs(pairs.min(self.resources.pairs_max))
    }

    /// Waits for the `turn` of a response with `bytes`. Fails if the member keeps lacking them.
    pub(crate) async fn while_it_may_fit<T>(
        &self,
        bytes: usize,
        turn: impl Future<Output = T>,
    ) -> Result<T, Error> {
        let mut turn = pin!(turn);
        loop {
            if let Ok(granted) = timeout(self.settings.request_timeout / 2, &mut turn).await {
                return Ok(granted);
            }

            // If the budget's exemption can cover the response, it only has to wait for its turn.
            if !self.resources.budgets.responses.can_exempt(bytes) {
                return Err(Error::Exhausted(RESPONSE_TOO_LARGE.into()));
            }
        }
    }

    /// Ends the responses whose memory others need, and never returns.
    pub(crate) async fn supervise_responses(self: Arc<Self>) {
        let measure = || async {
            let reader = self.data.reader.clone();
            spawn_blocking(move || reader.free_retained()).await.ok();

            let bytes_max = self.data.space.with(|space| space.retained_bytes_max());
            Retained { bytes: self.data.reader.retained_bytes(), bytes_max }
        };

        // A response holds values of the old state, which the install of a snapshot must free.
        let end_at_installs = async {
            loop {
                self.data.until_loading(true).await;
                self.resources.deliveries.end_all();
                self.data.until_loading(false).await;
            }
        };

        tokio::join!(self.resources.deliveries.supervise(measure), end_at_installs);
    }
}
