//! etcd's Lease service.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::vec;

use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, Stream, StreamExt, TryStreamExt};
use quorate_auth::Access;
use quorate_proto::etcdserverpb::lease_server::Lease;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use tokio::time::sleep;
use tonic::{Request, Response, Status, Streaming};

use super::{error, interruptible};
use crate::api::leases;
use crate::common::session;
use crate::member::LocalMember;
use crate::member::timers::{BATCH_QUERIES, RETRY_PAUSE};

/// The number of unanswered keep-alives at which a stream stops reading.
const QUEUED_MAX: usize = 65_536;

#[derive(Clone, Debug)]
pub(crate) struct LeaseService(pub(crate) Arc<LocalMember>);

#[tonic::async_trait]
impl Lease for LeaseService {
    type LeaseKeepAliveStream = BoxStream<'static, Result<LeaseKeepAliveResponse, Status>>;

    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> Result<Response<LeaseGrantResponse>, Status> {
        let head = session::head(request.metadata())?;
        leases::grant(&self.0, head.as_ref(), request.into_inner()).await.map(Response::new)
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        let head = session::head(request.metadata())?;
        leases::revoke(&self.0, head.as_ref(), request.into_inner().id).await.map(Response::new)
    }

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (member, interruption) = (self.0.clone(), self.0.interruption(request.metadata()));
        let (queued, batch, responses) = Default::default();
        let requests = Some(request.into_inner());
        let stream = KeepAlives { member, requests, failure: None, queued, batch, responses };
        let stream = stream.map_err(|status| error::of_oversized(&status).unwrap_or(status));
        let member = self.0.clone();
        let interruption = Box::pin(async move {
            tokio::select! {
                status = interruption => status,
                error = member.revocation(Access::AnyUser) => error.into(),
            }
        });
        Ok(Response::new(interruptible(stream, interruption)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        leases::time_to_live(&self.0, request.into_inner()).await.map(Response::new)
    }

    async fn lease_leases(
        &self,
        _: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        leases::list(&self.0).await.map(Response::new)
    }
}

/// The responses to a batch of keep-alives, and the leases to retry.
type Batch = BoxFuture<'static, Result<(Vec<LeaseKeepAliveResponse>, Vec<i64>), Status>>;

/// A keep-alive stream. A client renews all its leases on one stream, so requests share batches.
struct KeepAlives {
    member: Arc<LocalMember>,
    requests: Option<Streaming<LeaseKeepAliveRequest>>,
    /// The error that ended the requests. It follows the responses to the earlier ones.
    failure: Option<Status>,
    queued: VecDeque<i64>,
    batch: Option<Batch>,
    responses: vec::IntoIter<LeaseKeepAliveResponse>,
}

impl KeepAlives {
    /// Reads requests even while a batch waits. h2 closes a connection with many unread frames.
    fn poll_requests(&mut self, context: &mut Context<'_>) {
        while self.queued.len() < QUEUED_MAX
            && let Some(requests) = &mut self.requests
            && let Poll::Ready(request) = requests.poll_next_unpin(context)
        {
            match request.transpose() {
                Ok(Some(request)) => {
                    self.member.calls.on_streamed("/etcdserverpb.Lease/LeaseKeepAlive");
                    self.queued.push_back(request.id);
                }
                ended => (self.requests, self.failure) = (None, ended.err()),
            }
        }
    }

    fn begin_batch(&mut self) -> Option<Batch> {
        let count = Some(self.queued.len().min(BATCH_QUERIES)).filter(|count| *count > 0)?;
        let (member, ids) = (self.member.clone(), Vec::from_iter(self.queued.drain(..count)));
        self.queued.shrink_to(2 * self.queued.len().max(8));
        Some(Box::pin(async move {
            let (responses, expiring) = leases::try_keep_alive(&member, &ids).await?;
            if responses.is_empty() {
                sleep(RETRY_PAUSE).await;
            }
            Ok((responses, expiring))
        }))
    }
}

impl Stream for KeepAlives {
    type Item = Result<LeaseKeepAliveResponse, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            if let Some(response) = self.responses.next() {
                return Poll::Ready(Some(Ok(response)));
            }
            self.poll_requests(context);
            self.batch = self.batch.take().or_else(|| self.begin_batch());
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
