//! The path of a read, once its caller has waited for a recent state with [`Call::await_read`]:
//!
//! 1. Check the caller, and wait for the expiry of the keys that are [`overdue`].
//! 2. *Find* the pairs: charge their list ([`memory`]), and read them inline or on one of the
//!    [`threads`].
//! 3. *Load* the values that are in files, once they are charged too.
//! 4. Check the caller again.
//!
//! Without the first check, the time until a denial would reveal the size of the data. The second
//! one is needed because the data may be newer than the permissions of the first. It also precedes
//! the store's rejection of a request, which is an [`Error::Store`].

mod consistency;
mod memory;
mod overdue;
mod threads;

use std::sync::Arc;

use prost::Message;
use quorate_auth::Access;
use quorate_http::delivery::Delivery;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_store::{HasPairs, Reader, Unloaded};

use self::memory::with_values;
use self::threads::try_inline;
use super::Call;
use super::measurements::Span;
use crate::common::Error;
use crate::limits::responses::bytes_of_pairs;
use crate::requests::slow::Part;

impl Call {
    /// Reads a range from the local state, with the limits of `reader`. The caller records the key.
    pub(crate) async fn range(
        &self,
        reader: &Reader,
        request: RangeRequest,
    ) -> Result<RangeResponse, Error> {
        let access = Access::Read(&request.key, &request.range_end);
        self.authorize_read(access).await?;
        if request.revision <= 0 {
            self.await_expiry(access).await?;
        }

        let span = self.measurements.span(Part::Apply);
        let response = self.find_and_load_range(reader, &request).await;
        self.record_range(span, &response);

        self.authorize_read(access).await?;
        self.record_read(&response, bytes_of);
        response
    }

    /// Executes a read-only transaction on the local state. The caller records the keys.
    pub(crate) async fn read_txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        // A long read shares the request with its thread, because the last check needs it.
        let request = Arc::new(request);
        self.authorize_read(Access::Txn(&request)).await?;
        self.await_expiry(Access::Txn(&request)).await?;

        let span = self.measurements.span(Part::Apply);
        let response = self.find_and_load_txn(&request).await;
        drop(span);

        self.authorize_read(Access::Txn(&request)).await?;
        self.record_read(&response, Message::encoded_len);
        response
    }

    /// Runs any other `read` between the same two checks for `access`.
    pub(crate) async fn read<F: Future>(
        &self,
        access: Access<'_>,
        read: impl FnOnce() -> F,
    ) -> Result<F::Output, Error> {
        self.authorize_read(access).await?;
        let result = read().await;
        self.authorize_read(access).await?;
        Ok(result)
    }

    async fn find_and_load_range(
        &self,
        reader: &Reader,
        request: &RangeRequest,
    ) -> Result<RangeResponse, Error> {
        loop {
            let found = self.find_range(reader, request).await?;
            if let Some(response) = self.load(found).await? {
                return Ok(response);
            }
        }
    }

    async fn find_and_load_txn(&self, request: &Arc<TxnRequest>) -> Result<TxnResponse, Error> {
        loop {
            let found = self.find_txn(request).await?;
            if let Some(response) = self.load(found).await? {
                return Ok(response);
            }
        }
    }

    /// Finds the pairs of a range, and charges their list.
    async fn find_range(
        &self,
        reader: &Reader,
        request: &RangeRequest,
    ) -> Result<Found<RangeResponse>, Error> {
        // A single key is at most one pair, which needs no charge.
        if request.range_end.is_empty() && reader.is_short(request) {
            return Ok(Found { unloaded: reader.range_unloaded(request)?, list_bytes: 0 });
        }

        let delivery = self.reserve_pairs(|| reader.cost_of_range(request)).await?;
        let inline = if reader.is_short(request) {
            try_inline(reader, |reader| reader.range_unloaded(request))
        } else {
            None
        };

        let response = if let Some(response) = inline {
            response
        } else {
            let request = request.clone();
            self.read_long(reader, move |reader| reader.range_unloaded(&request)).await?
        };

        // Filters may have left fewer pairs than the estimate, and a sort has freed its values.
        let pairs = response.as_ref().map_or(0, |range| range.peek().kvs.capacity());
        let list_bytes = bytes_of_pairs(pairs);
        shrink_charge(delivery, list_bytes, response.as_ref().ok());
        Ok(Found { unloaded: response?, list_bytes })
    }

    /// Finds the pairs of a read-only transaction, and charges their lists.
    async fn find_txn(&self, request: &Arc<TxnRequest>) -> Result<Found<TxnResponse>, Error> {
        let reader = &self.member.data.reader;
        let estimate = || reader.cost_of_read_txn(request);
        let delivery = self.reserve_pairs(estimate).await?;
        let list_bytes = delivery.as_ref().map_or(0, |_| self.member.bytes_of_estimate(estimate()));

        if reader.is_short_txn(request)
            && let Some(response) = try_inline(reader, |reader| reader.txn_unloaded(request))
        {
            return Ok(Found { unloaded: response?, list_bytes });
        }

        // Only a transaction can read for minutes, so an operator must be able to end it.
        let request = request.clone();
        let read = self.read_long(reader, move |reader| reader.txn_unloaded(&request));
        let response = tokio::select! {
            biased;
            response = read => response?,
            error = self.revocation(Access::AnyUser) => return Err(error),
        };

        // The sorts have freed their values.
        shrink_charge(delivery, list_bytes, response.as_ref().ok());
        Ok(Found { unloaded: response?, list_bytes })
    }

    /// Completes a response with its values from files, and charges their memory. If that needs a
    /// wait, drops the response meanwhile and returns `None`. The caller then finds it again.
    async fn load<T: HasPairs + Send + 'static>(
        &self,
        found: Found<T>,
    ) -> Result<Option<T>, Error> {
        let Found { unloaded, list_bytes } = found;
        if unloaded.bytes() == 0 {
            return Ok(Some(unloaded.load()?));
        }

        // The boxes keep the future of every other read small.
        let delivery = self.delivery();
        let needed = with_values(list_bytes, unloaded.bytes());
        if delivery.try_reserve(needed) {
            return Box::pin(self.member.load(self.owner(), delivery, unloaded)).await.map(Some);
        }

        drop(unloaded);
        let amount = needed + needed / 8;
        Box::pin(self.member.while_it_may_fit(amount, delivery.reserve(amount))).await?;
        Ok(None)
    }

    /// Ends the span of a range, and records its duration if the store has answered.
    fn record_range(&self, span: Span<'_>, response: &Result<RangeResponse, Error>) {
        let metrics = &self.member.telemetry.metrics;
        match response {
            Ok(_) => metrics.ranges.record(span.elapsed()),
            Err(Error::Store(_)) => metrics.failed_ranges.record(span.elapsed()),
            Err(_) => {}
        }
    }

    /// Adds a read to the member's load if the store has answered.
    fn record_read<T>(&self, response: &Result<T, Error>, bytes: impl FnOnce(&T) -> usize) {
        let is_write = false;
        match response {
            Ok(response) => self.record_load(is_write, bytes(response)),
            Err(Error::Store(_)) => self.record_load(is_write, 0),
            Err(_) => {}
        }
    }
}

/// The response to a read before its values are loaded.
struct Found<T> {
    unloaded: Unloaded<T>,
    /// The charge for its pairs.
    list_bytes: usize,
}

/// Lowers the charge for a read's estimate to the memory of its lists and of the values in `found`.
fn shrink_charge<T: HasPairs>(
    delivery: Option<Delivery>,
    list_bytes: usize,
    found: Option<&Unloaded<T>>,
) {
    if let Some(delivery) = delivery {
        delivery.shrink_to(with_values(list_bytes, found.map_or(0, Unloaded::bytes)));
    }
}

/// Returns the size of the keys and values in a response.
fn bytes_of(response: &RangeResponse) -> usize {
    response.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}
