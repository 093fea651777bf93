//! The stream of keep-alives. A client renews all its leases on one stream, so they share batches.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::{mem, vec};

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use quorate_auth::Access;
use quorate_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use tokio::time::sleep;

use super::{Responses, interruptible, leases};
use crate::common::Error;
use crate::limits::account::Cover;
use crate::member::LocalMember;
use crate::member::timers::{BATCH_QUERIES, RETRY_PAUSE};

/// The memory of a keep-alive from its arrival until its response is encoded.
const KEEP_ALIVE_BYTES: usize = 128;

/// Answers each of `requests`, until `interruption` completes or the caller is no longer a user.
pub(crate) fn stream<E: From<Error> + Send + Unpin + 'static>(
    member: Arc<LocalMember>,
    requests: impl Stream<Item = Result<LeaseKeepAliveRequest, E>> + Send + 'static,
    cover: Cover,
    interruption: BoxFuture<'static, Error>,
) -> Responses<LeaseKeepAliveResponse, E> {
    let (requests, failure) = (Some(requests.boxed()), None);
    let (queued, batch, responses) = Default::default();
    let stream =
        KeepAlives { member: member.clone(), requests, failure, cover, queued, batch, responses };
    let interruption = Box::pin(async move {
        tokio::select! {
            error = interruption => error,
            error = member.revocation(Access::AnyUser) => error,
        }
    });
    interruptible(stream, interruption)
}

/// The responses to a batch of keep-alives, and the leases to retry.
type Batch = BoxFuture<'static, Result<(Vec<LeaseKeepAliveResponse>, Vec<i64>), Error>>;

struct KeepAlives<E> {
    member: Arc<LocalMember>,
    requests: Option<BoxStream<'static, Result<LeaseKeepAliveRequest, E>>>,
    /// The error that ended the requests. It follows the responses to the earlier ones.
    failure: Option<E>,
    /// The charge for the current batch.
    cover: Cover,
    queued: Vec<i64>,
    batch: Option<Batch>,
    responses: vec::IntoIter<LeaseKeepAliveResponse>,
}

impl<E> KeepAlives<E> {
    /// Reads the requests of the next batch. If memory is short, the batches are small.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        while self.queued.len() < BATCH_QUERIES
            && self.cover.try_resize((self.queued.len() + 1).next_power_of_two() * KEEP_ALIVE_BYTES)
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(request) = requests.poll_next_unpin(context)
        {
            match request.transpose() {
                Ok(Some(request)) => self.queued.push(request.id),
                ended => (self.requests, self.failure) = (None, ended.err()),
            }
        }
    }

    fn begin_batch(&mut self) -> Option<Batch> {
        let ids = Some(mem::take(&mut self.queued)).filter(|ids| !ids.is_empty())?;
        let member = self.member.clone();
        Some(Box::pin(async move {
            let (responses, expiring) = leases::try_keep_alive(&member, &ids).await?;
            if responses.is_empty() {
                sleep(RETRY_PAUSE).await;
            }
            Ok((responses, expiring))
        }))
    }
}

impl<E: From<Error> + Unpin> Stream for KeepAlives<E> {
    type Item = Result<LeaseKeepAliveResponse, E>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.responses.next() {
                return Poll::Ready(Some(Ok(response)));
            }
            if self.batch.is_none() {
                self.responses = vec::IntoIter::default();
                self.poll_requests(context);
                self.batch = self.begin_batch();
            }
            let Some(batch) = &mut self.batch else {
                let is_open = self.requests.is_some();
                return if is_open {
                    Poll::Pending
                } else {
                    Poll::Ready(self.failure.take().map(Err))
                };
            };
            let result = ready!(batch.as_mut().poll(context));
            self.batch = None;
            let (responses, expiring) = result?;
            self.responses = responses.into_iter();
            self.queued.extend(expiring);
        }
    }
}
