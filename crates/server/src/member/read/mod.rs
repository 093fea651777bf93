//! The path of a read: wait until the local state is recent enough, check the caller, and read.

mod consistency;
mod memory;
mod threads;

use std::sync::Arc;

use prost::Message;
use quorate_auth::Access;
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_store::{HasPairs, Reader, Unloaded};

use self::memory::with_values;
use self::threads::try_inline;
use super::Call;
use crate::common::Error;
use crate::limits::responses::bytes_of_pairs;
use crate::requests::slow::Part;

/// Returns the size of the keys and values in a response.
fn bytes_of(response: &RangeResponse) -> usize {
    response.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

/// The result of a read before its values are loaded.
struct Found<T> {
    response: Result<Unloaded<T>, quorate_store::Error>,
    /// The charge for its pairs.
    list_bytes: usize,
}

impl Call {
    /// Runs `read` if the caller has `access`, both before and after it.
    ///
    /// Without the first check, the time until a denial would reveal the size of the data. The
    /// second one is needed because the data may be newer than the permissions of the first.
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

    /// Reads a range of keys from the local state.
    pub(crate) fn range(
        &self,
        request: RangeRequest,
    ) -> impl Future<Output = Result<RangeResponse, Error>> {
        self.range_in(&self.member.data.reader, request)
    }

    /// Reads a range from the local state, with the limits of `reader`. Also checks the caller's
    /// permission, charges the memory of the response, and records the metrics.
    pub(crate) async fn range_in(
        &self,
        reader: &Reader,
        request: RangeRequest,
    ) -> Result<RangeResponse, Error> {
        self.measurements.record_key(&request.key, &request.range_end);

        let read = || async {
            let span = self.measurements.span(Part::Apply);
            let response = self.load(|| self.find_range(reader, &request)).await;

            match &response {
                Ok(Ok(_)) => self.member.telemetry.metrics.ranges.record(span.elapsed()),
                Ok(Err(_)) => self.member.telemetry.metrics.failed_ranges.record(span.elapsed()),
                Err(_) => {}
            }
            response
        };
        let response = self.read(Access::Read(&request.key, &request.range_end), read).await??;

        let is_write = false;
        self.record_load(is_write, response.as_ref().map_or(0, bytes_of));
        Ok(response?)
    }

    /// Executes a read-only transaction. The inner error is the store's rejection of it.
    pub(crate) async fn read_txn(
        &self,
        request: TxnRequest,
    ) -> Result<Result<TxnResponse, quorate_store::Error>, Error> {
        // A long read shares the request with its thread, because the last check needs it.
        let request = Arc::new(request);
        let read = || async {
            let _span = self.measurements.span(Part::Apply);
            self.load(|| self.find_txn(&request)).await
        };
        let response = self.read(Access::Txn(&request), read).await??;

        self.record_load(false, response.as_ref().map_or(0, Message::encoded_len));
        Ok(response)
    }

    /// Finds the pairs of a range, and charges their list.
    async fn find_range(
        &self,
        reader: &Reader,
        request: &RangeRequest,
    ) -> Result<Found<RangeResponse>, Error> {
        // A single key is at most one pair, which needs no charge.
        if request.range_end.is_empty() && reader.is_short(request) {
            return Ok(Found { response: reader.range_unloaded(request), list_bytes: 0 });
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
        if let Some(delivery) = delivery {
            let value_bytes = response.as_ref().map_or(0, Unloaded::bytes);
            delivery.shrink_to(with_values(list_bytes, value_bytes));
        }
        Ok(Found { response, list_bytes })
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
            return Ok(Found { response, list_bytes });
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
        if let Some(delivery) = delivery {
            let value_bytes = response.as_ref().map_or(0, Unloaded::bytes);
            delivery.shrink_to(with_values(list_bytes, value_bytes));
        }
        Ok(Found { response, list_bytes })
    }

    /// Completes the response that `find` returns with its values from files, and charges their
    /// memory. If that needs a wait, the response is dropped meanwhile, and is then found again.
    async fn load<T: HasPairs + Send + 'static, F: Future<Output = Result<Found<T>, Error>>>(
        &self,
        find: impl Fn() -> F,
    ) -> Result<Result<T, quorate_store::Error>, Error> {
        loop {
            let Found { response, list_bytes } = find().await?;
            let unloaded = match response {
                Ok(unloaded) if 0 < unloaded.bytes() => unloaded,
                complete => return Ok(complete.and_then(Unloaded::load)),
            };

            // The boxes keep the future of every other read small.
            let delivery = self.delivery();
            let needed = with_values(list_bytes, unloaded.bytes());
            if delivery.try_reserve(needed) {
                return Box::pin(self.member.load(self.owner(), delivery, unloaded)).await;
            }

            drop(unloaded);
            let amount = needed + needed / 8;
            Box::pin(self.member.while_it_may_fit(amount, delivery.reserve(amount))).await?;
        }
    }
}
