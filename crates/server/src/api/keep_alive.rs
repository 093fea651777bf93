//! The stream of keep-alives. A client renews all its leases on one stream, so they share batches.

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{mem, vec};

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use quorate_auth::Access;
use quorate_http::account::Cover;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::time::sleep;

use super::leases::{self, Renewals};
use super::{Responses, interruptible};
use crate::common::Error;
use crate::member::Call;
use crate::member::timers::{BATCH_QUERIES, RETRY_PAUSE};

/// The memory of a keep-alive from its arrival until its response is encoded.
const KEEP_ALIVE_BYTES: usize = 128;

/// Answers each of `requests`, until `interruption` completes or the caller is no longer a user.
pub(crate) fn stream<E: From<Error> + Send + Unpin + 'static>(
    call: &Call,
    requests: impl Stream<Item = Result<LeaseKeepAliveRequest, E>> + Send + 'static,
    interruption: BoxFuture<'static, Error>,
) -> Responses<LeaseKeepAliveResponse, E> {
    let keep_alives = KeepAlives {
        call: call.detach(),
        requests: Some(requests.boxed()),
        failure: None,
        cover: call.account().cover(),
        queued: Vec::new(),
        batch: None,
        responses: vec::IntoIter::default(),
    };

    // An idle stream checks no permissions, so the loss of the user must interrupt it.
    let call = call.detach();
    let interruption = Box::pin(async move {
        tokio::select! {
            error = interruption => error,
            error = call.revocation(Access::AnyUser) => error,
        }
    });
    interruptible(keep_alives, interruption)
}

/// The pending renewal of several leases.
type Batch = BoxFuture<'static, Result<Renewals, Error>>;

/// A stream that reads a batch of requests, renews their leases, yields the responses, and repeats.
struct KeepAlives<E> {
    call: Call,
    /// The client's requests, until they end or fail.
    requests: Option<BoxStream<'static, Result<LeaseKeepAliveRequest, E>>>,
    /// The error that ended the requests. It follows the responses to the earlier ones.
    failure: Option<E>,
    /// The charge for the current batch.
    cover: Cover,
    /// The ids of the leases for the next batch.
    queued: Vec<i64>,
    batch: Option<Batch>,
    /// The unsent responses of the last batch.
    responses: vec::IntoIter<LeaseKeepAliveResponse>,
}

impl<E> KeepAlives<E> {
    /// Reads the requests of the next batch. If memory is short, the batches are small.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        while self.queued.len() < BATCH_QUERIES {
            // A request cannot be put back, so its memory is charged before it is read.
            let capacity = (self.queued.len() + 1).next_power_of_two();
            if !self.cover.try_resize(capacity * KEEP_ALIVE_BYTES) {
                return;
            }

            let Some(requests) = &mut self.requests else { return };
            match requests.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(request))) => self.queued.push(request.id),
                Poll::Ready(Some(Err(error))) => {
                    self.requests = None;
                    self.failure = Some(error);
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return,
            }
        }
    }

    /// Returns the renewal of the queued leases, if there are any.
    fn begin_batch(&mut self) -> Option<Batch> {
        let ids = mem::take(&mut self.queued);
        if ids.is_empty() {
            return None;
        }

        let call = self.call.clone();
        Some(Box::pin(async move {
            let renewals = leases::try_keep_alive(&call, &ids).await?;

            // If all leases are expiring, the next batch retries them, and must not spin.
            if renewals.responses.is_empty() {
                sleep(RETRY_PAUSE).await;
            }
            Ok(renewals)
        }))
    }
}

impl<E: From<Error> + Unpin> Stream for KeepAlives<E> {
    type Item = Result<LeaseKeepAliveResponse, E>;

    /// Returns the responses of the last batch, and then reads and renews the next batch. If the
    /// stream of requests fails, its error follows the responses to all earlier requests.
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.responses.next() {
                return Poll::Ready(Some(Ok(response)));
            }

            if self.batch.is_none() {
                // The charge is about to shrink, so the buffer of the sent responses is freed.
                self.responses = vec::IntoIter::default();
                self.poll_requests(context);
                self.batch = self.begin_batch();
            }

            // Without a batch, every received request has been answered.
            let Some(batch) = &mut self.batch else {
                if self.requests.is_some() {
                    // The batch is empty, so `poll_requests` found no request and left the waker.
                    return Poll::Pending;
                }
                return Poll::Ready(self.failure.take().map(Err));
            };

            let result = ready!(batch.as_mut().poll(context));
            self.batch = None;

            let Renewals { responses, expiring } = result?;
            self.responses = responses.into_iter();

            // An expiring lease has no response yet, so the next batch retries it.
            self.queued.extend(expiring);
        }
    }
}
