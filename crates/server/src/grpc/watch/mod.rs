//! etcd's Watch service (`docs/using/watches.md`).
//!
//! The service does its own gRPC framing. tonic would keep two buffers for each idle stream, and
//! would copy a whole revision for each watcher. The stream runs only while hyper polls its body,
//! so HTTP/2 flow control pauses the watchers of a slow client.

mod requests;
mod responses;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Request, Response};
use hyper::body::Frame;
use quorate_auth::{Access, Error as Denial};
use quorate_proto::etcdserverpb::watch_request::RequestUnion;
use quorate_proto::etcdserverpb::{WatchCreateRequest, WatchResponse};
use quorate_store::Notification;
use tokio::task::coop::poll_proceed;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use self::requests::Requests;
use self::responses::Responses;
use crate::member::LocalMember;
use crate::member::watches::Watch;

/// The id in a response that belongs to no watcher.
const NO_WATCHER: i64 = -1;

/// The size at which a chunk is passed to hyper although more responses are available.
const CHUNK_BYTES: usize = 16 * 1024;

/// The maximum number of requests that a stream handles between two notifications.
const REQUESTS_IN_A_ROW: usize = 64;

/// The size limit of a request from a caller without valid credentials.
const ANONYMOUS_BYTES_MAX: usize = 16 * 1024;

/// Opens a watch stream. `message_bytes_max` limits both requests and fragments, as in etcd.
pub(crate) async fn open(
    member: Arc<LocalMember>,
    request: Request<Body>,
    message_bytes_max: usize,
) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let metadata = MetadataMap::from_headers(head.headers);
    // While the log is replayed, the current revision is one that clients have already passed.
    member.catch_up().await?;
    let is_user = member.is_allowed(Access::AnyUser);
    let request_bytes_max = if is_user { message_bytes_max } else { ANONYMOUS_BYTES_MAX };
    let budget = if is_user { &member.budget } else { &member.anonymous_budget };
    let traffic = member.calls.traffic().clone();
    let mut response = Response::new(Body::new(Stream {
        watch: Watch::new(&member),
        requests: Some(Requests::new(body, budget.clone(), traffic, request_bytes_max)),
        responses: Responses::new(message_bytes_max),
        postponed: None,
        progress: None,
        interruption: member.interruption(&metadata),
        state: State::Open,
        member,
    }));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    Ok(response)
}

/// The response body of a watch stream.
struct Stream {
    member: Arc<LocalMember>,
    watch: Watch,
    /// The requests, until the client closes its side. Its watchers continue after that.
    requests: Option<Requests>,
    responses: Responses,
    /// A denied request for a watcher. It is checked again once this member has caught up.
    postponed: Option<BoxFuture<'static, Result<WatchCreateRequest, Status>>>,
    /// The timer for periodic progress, once a watcher has requested it.
    progress: Option<Interval>,
    interruption: BoxFuture<'static, Status>,
    state: State,
}

enum State {
    Open,
    /// The stream ends with this error after its queued responses.
    Failed(Status),
    Closed,
}

impl Stream {
    /// Handles the available requests and timers.
    fn poll_inputs(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if let Poll::Ready(status) = self.interruption.as_mut().poll(context) {
            return Err(status);
        }
        if self.watch.has_revoked() {
            return Ok(());
        }
        for count in 1..=REQUESTS_IN_A_ROW {
            if let Some(postponed) = &mut self.postponed {
                let Poll::Ready(request) = postponed.as_mut().poll(context)? else { break };
                self.postponed = None;
                self.create(&request);
            }
            let Some(requests) = &mut self.requests else { break };
            match requests.poll_next(context)? {
                Poll::Ready(Some(request)) => {
                    self.member.calls.on_streamed("/etcdserverpb.Watch/Watch");
                    self.on_request(request.request_union);
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => break,
            }
            if count == REQUESTS_IN_A_ROW {
                context.waker().wake_by_ref();
            }
        }
        if self.progress.as_mut().is_some_and(|timer| timer.poll_tick(context).is_ready()) {
            for notification in self.watch.stream.periodic_progress() {
                self.notify(notification);
            }
            // Only another poll registers the next tick.
            context.waker().wake_by_ref();
        }
        Ok(())
    }

    fn on_request(&mut self, request: Option<RequestUnion>) {
        match request {
            Some(RequestUnion::CreateRequest(request)) => match self.denial(&request) {
                None => self.create(&request),
                Some(_) => self.postpone(request),
            },
            Some(RequestUnion::CancelRequest(request)) => self.cancel(request.watch_id, ""),
            Some(RequestUnion::ProgressRequest(_)) => self.watch.stream.request_progress(),
            None => {}
        }
    }

    /// Returns the reason why the caller may not create a watcher.
    fn denial(&self, request: &WatchCreateRequest) -> Option<Denial> {
        let access = Access::Read(&request.key, &request.range_end);
        // The store rejects a negative revision, and that error takes precedence in etcd.
        self.watch
            .caller
            .evaluate(&self.member, access)
            .err()
            .filter(|_| request.start_revision >= 0)
    }

    fn postpone(&mut self, request: WatchCreateRequest) {
        let (member, caller) = (self.member.clone(), self.watch.caller.clone());
        self.postponed = Some(Box::pin(async move {
            caller.prepare(&member, Access::Read(&request.key, &request.range_end)).await?;
            Ok(request)
        }));
    }

    fn create(&mut self, request: &WatchCreateRequest) {
        if request.progress_notify && self.progress.is_none() {
            let period = self.member.watches.progress_interval;
            let timer = self.progress.insert(interval_at(Instant::now() + period, period));
            timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        }
        let denial = self.denial(request);
        let created = match denial {
            Some(error) => Err(cancel_reason(error)),
            None => self.watch.stream.create(request).map_err(|error| error.to_string()),
        };
        let result = if created.is_ok() { "Created" } else { "Rejected" };
        let range = (&request.key[..], &request.range_end[..]);
        self.watch.caller.audit(|audit| audit.on_watcher(range, result, denial));
        let response = match created {
            Ok((id, revision)) => self.response(id, revision),
            Err(reason) => self.cancellation(NO_WATCHER, reason),
        };
        self.responses.push(WatchResponse { created: true, ..response });
    }

    fn cancel(&mut self, id: i64, reason: &str) {
        if self.watch.stream.cancel(id) {
            self.responses.push(self.cancellation(id, reason.to_owned()));
        }
    }

    fn notify(&mut self, notification: Notification) {
        match notification {
            Notification::Events { id, revision, events, allows_fragments } => {
                let response = self.response(id, revision);
                if !self.responses.push_events(response, events, allows_fragments) {
                    self.cancel(id, "quorate: a revision exceeds 2 GiB; watch with fragments");
                }
            }
            Notification::Progress { id, revision } => {
                self.responses.push(self.response(id.unwrap_or(NO_WATCHER), revision));
            }
            Notification::Compacted { id, compacted: compact_revision } => {
                let response = self.response(id, 0);
                self.responses.push(WatchResponse { canceled: true, compact_revision, ..response });
            }
        }
    }

    fn cancellation(&self, id: i64, cancel_reason: String) -> WatchResponse {
        let response = self.response(id, self.member.reader.revision());
        WatchResponse { canceled: true, cancel_reason, ..response }
    }

    fn response(&self, watch_id: i64, revision: i64) -> WatchResponse {
        WatchResponse { header: Some(self.member.header(revision)), watch_id, ..Default::default() }
    }
}

/// Formats a denial as etcd does. Clients compare the whole text.
fn cancel_reason(error: Denial) -> String {
    format!("rpc error: code = {:?} desc = {error}", error.code())
}

impl hyper::body::Body for Stream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let turn = ready!(poll_proceed(context));
        let mut chunk = Vec::new();
        // Requests wait until the earlier responses are sent, which bounds the queue.
        if self.responses.drain_into(&mut chunk)
            && matches!(self.state, State::Open)
            && let Err(status) = self.poll_inputs(context)
        {
            self.state = State::Failed(status);
        }
        while self.responses.drain_into(&mut chunk)
            && chunk.len() < CHUNK_BYTES
            && matches!(self.state, State::Open)
            && let Poll::Ready(next) = self.watch.poll_next(context)
        {
            match next {
                Ok(notification) => self.notify(notification),
                Err((id, error)) => {
                    let response = self.cancellation(id, cancel_reason(error));
                    self.responses.push(response);
                }
            }
        }
        if !chunk.is_empty() {
            turn.made_progress();
            return Poll::Ready(Some(Ok(Frame::data(chunk.into()))));
        }
        match &self.state {
            State::Open => Poll::Pending,
            State::Failed(status) => {
                let mut trailers = HeaderMap::new();
                status.add_header(&mut trailers)?;
                self.state = State::Closed;
                Poll::Ready(Some(Ok(Frame::trailers(trailers))))
            }
            State::Closed => Poll::Ready(None),
        }
    }
}
