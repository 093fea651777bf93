//! The path of a read: wait until the local state is recent enough, check the caller, and read.
//!
//! One runtime thread serves many clients and health probes, so a read must not block that thread
//! for long. Reading a few keys is faster than switching threads, so such reads run inline. Longer
//! reads run on a blocking thread. They use an immutable view of the store, so they do not delay
//! writes. If the history that such a view retains exceeds the quota, the read fails.
//!
//! Values in files are loaded in a second step, once their size is known and charged. That step has
//! its own threads, so a slow disk delays no read that the memory can answer.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use prost::Message;
use quorate_auth::Access;
use quorate_http::budget::Owner;
use quorate_http::delivery::{Delivery, PREPAID_BYTES, Retained, with_flight};
use quorate_proto::etcdserverpb::{RangeRequest, RangeResponse, TxnRequest, TxnResponse};
use quorate_store::{Cost, HasPairs, Interrupt, Reader, Unloaded};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::measurements::Measurements;
use super::space::readers::until_delaying_writes;
use super::{Call, LocalMember};
use crate::common::Error;
use crate::limits::inline::{
    INLINE_BLOCK_BYTES_MAX, INLINE_VALUE_BYTES_MAX, INTERRUPT_STEPS, ThreadWork, spend_steps,
};
use crate::limits::responses::bytes_of_pairs;
use crate::requests::slow::Part;

/// The pause between two checks whether a new voter counts.
const VOTE_CHECK_INTERVAL: Duration = Duration::from_millis(20);

/// The error for a response that needs more memory than the member can provide.
const RESPONSE_TOO_LARGE: &str = "quorate: the response does not fit into the member's free \
                                  memory, so nothing was changed; request fewer keys, or a \
                                  smaller range if you sort by value";

/// The error for a read whose view retains the history that the writes need to be freed.
const DELAYS_WRITES: &str = "quorate: the read was aborted, because the history that it retains \
                             exceeds the quota; retry, or request fewer keys";

/// Runs a read that is estimated to be short. Returns `None` if it turns out to be long.
fn try_inline<T>(reader: &Reader, read: impl FnOnce(&Reader) -> T) -> Option<T> {
    let interrupt = Interrupt::after(INTERRUPT_STEPS);
    let answer = reader.until(&interrupt, read);

    ThreadWork::on_steps(interrupt.steps());
    spend_steps(interrupt.steps());
    answer
}

/// Returns the size of the keys and values in a response.
fn bytes_of(response: &RangeResponse) -> usize {
    response.kvs.iter().map(|pair| pair.key.len() + pair.value.len()).sum()
}

/// Returns the charge for a response with a list of `list_bytes`, and with values from files.
pub(crate) fn with_values(list_bytes: usize, value_bytes: usize) -> usize {
    if value_bytes == 0 { list_bytes } else { list_bytes.saturating_add(with_flight(value_bytes)) }
}

/// The result of a read before its values are loaded.
struct Found<T> {
    response: Result<Unloaded<T>, quorate_store::Error>,
    /// The charge for its pairs.
    list_bytes: usize,
}

impl Call {
    /// Waits until the local state satisfies the requested consistency: bounded staleness,
    /// serializable or linearizable.
    pub(crate) async fn await_read(
        &self,
        staleness: Option<Duration>,
        is_serializable: bool,
    ) -> Result<(), Error> {
        // A bound on the staleness is the stronger guarantee, so it overrides `is_serializable`.
        if is_serializable && staleness.is_none() {
            return self.catch_up().await;
        }

        self.confirm(staleness).await?;
        self.await_vote().await
    }

    /// Waits until the local state is current or within `staleness`, and has its final revision.
    async fn confirm(&self, staleness: Option<Duration>) -> Result<(), Error> {
        self.member.confirm(staleness, &self.measurements).await?;

        // Before the bump of a restored cluster, a client would take its own cache for current,
        // because that has a higher revision. Kubernetes would then list objects that are gone.
        let has_revision = &self.member.lifecycle.has_time_and_revision;
        if !has_revision.initialized() {
            // The box keeps the future of every other request small.
            Box::pin(self.member.in_time(has_revision.wait())).await?;
        }
        Ok(())
    }

    /// Delays the answer of a new or replaced voter until its vote counts. Scripts rely on that
    /// vote once the member answers, and may then stop another one. Call this once the member has
    /// applied the log.
    pub(super) async fn await_vote(&self) -> Result<(), Error> {
        if !self.member.node.status().awaits_vote {
            return Ok(());
        }

        // The box keeps the future of every other request small.
        Box::pin(self.member.in_time(self.member.until_vote_counts())).await?;
        self.catch_up().await
    }

    /// Waits until a read of the local state is linearizable.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        self.confirm(None).await
    }

    /// Waits until the local state is at least as new as before the last restart. Otherwise, reads
    /// during log replay could return older data than earlier reads did. Also waits while a
    /// peer's snapshot is loaded.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        let LocalMember { node, lifecycle, data, .. } = &*self.member;
        if node.halted().is_some() {
            return Err(Error::Stopped);
        }
        if lifecycle.has_caught_up() && !*data.is_loading.borrow() {
            return Ok(());
        }

        let _span = self.measurements.span(Part::Leader);
        let loaded = lifecycle.caught_up.wait().then(|()| data.until_loading(false));
        Box::pin(self.member.in_time(loaded)).await
    }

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

    /// Waits until the call holds the memory for a read's pairs, and for the values that it sorts.
    /// Returns `None` if that memory is prepaid.
    async fn reserve_pairs(&self, estimate: impl Fn() -> Cost) -> Result<Option<Delivery>, Error> {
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

    /// Runs a long read for the caller. The call's charge lasts until the read has ended.
    pub(crate) fn read_long<T: Send + 'static>(
        &self,
        reader: &Reader,
        read: impl Fn(&Reader) -> T + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T, Error>> {
        // The thread holds the handle, because it may end after the call.
        let delivery = self.delivery();
        let read = move |reader: &Reader| {
            let _delivery = &delivery;
            read(reader)
        };

        self.member.read_long(self.owner(), reader.clone(), read)
    }
}

impl LocalMember {
    /// Reads the values of a response in the owner's turn, unless a few are all in memory.
    /// `delivery` must have their charge. The inner error is the store's.
    pub(crate) async fn load<T: HasPairs + Send + 'static>(
        &self,
        owner: Owner,
        delivery: Delivery,
        mut unloaded: Unloaded<T>,
    ) -> Result<Result<T, quorate_store::Error>, Error> {
        if unloaded.bytes() <= INLINE_VALUE_BYTES_MAX && unloaded.try_load(INLINE_BLOCK_BYTES_MAX) {
            return Ok(unloaded.load());
        }

        // The thread holds the handle, because it may end after the call.
        let load = move || {
            let _delivery = delivery;
            unloaded.load()
        };
        self.resources.loaders.run(owner, load).await
    }

    /// Runs a long read on a blocking thread, in the owner's turn. Dropping the future ends it. The
    /// read may run more than once, each time on the current state.
    pub(crate) fn read_long<'m, T: Send + 'static>(
        self: &'m Arc<Self>,
        owner: Owner,
        reader: Reader,
        read: impl Fn(&Reader) -> T + Send + Sync + 'static,
    ) -> BoxFuture<'m, Result<T, Error>> {
        let member = self.clone();
        let until_overdue = move |compacted: i64| {
            let member = member.clone();
            async move {
                until_delaying_writes(&member, compacted).await;
                Error::Unavailable(DELAYS_WRITES.into())
            }
        };

        // The box keeps the future of every short read small.
        Box::pin(self.resources.readers.read(owner, reader, until_overdue, read))
    }

    /// Waits while this member is meant to vote, but its vote does not count yet.
    pub(crate) async fn until_vote_counts(&self) {
        while self.node.status().awaits_vote {
            sleep(VOTE_CHECK_INTERVAL).await;
        }
    }

    /// Waits until the local state has every acknowledged write. With a `staleness`, it may lack
    /// the writes of that last period.
    async fn confirm(
        &self,
        staleness: Option<Duration>,
        measurements: &Measurements,
    ) -> Result<(), Error> {
        let report = |stages| measurements.record_stages(stages);
        let confirmed = Self::until_accepted(|| self.node.linearize_timed(staleness, report));
        Ok(self.in_time(confirmed).await??)
    }

    /// Waits until a read of the local state is linearizable, for a task or a probe. A call uses
    /// [`Call::linearize`], which also measures the wait.
    pub(crate) async fn linearize(&self) -> Result<(), Error> {
        self.confirm(None, &Measurements::NONE).await
    }

    /// Returns the charge for the pairs of a read with this cost.
    fn bytes_of_estimate(&self, cost: Cost) -> usize {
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
