//! The adapter of etcd's Watch service (`docs/using/keys.md#watches`).
//!
//! The stream runs only while its body is polled, so HTTP/2 flow control pauses the watchers of a
//! slow client.

mod responses;

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request};
use hyper::body::Frame;
use quorate_proto::etcdserverpb::WatchRequest;
use tokio::task::coop::poll_proceed;
use tonic::Status;
use tonic::body::Body;

use self::responses::Responses;
use super::Responding;
use super::encode::{State, respond};
use super::requests::{Framing, Requests};
use crate::api::watch::Watchers;
use crate::common::Error;
use crate::common::endpoints::Method;
use crate::limits::inline::{UNIT_BYTES, spend_bytes};
use crate::member::{Call, LocalMember};

/// The maximum number of requests that a stream handles between two notifications.
const REQUESTS_IN_A_ROW: usize = 64;

/// Opens a watch stream. The limit on its requests also applies to its fragments, as in etcd.
pub(super) fn open<'c>(
    call: &'c Call,
    method: &'static Method,
    request: Request<Body>,
    framing: Framing,
) -> Responding<'c> {
    Box::pin(async move {
        let (head, body) = request.into_parts();
        let responses = Responses::new(call.delivery(), framing.bytes_max);
        let watchers = Watchers::open(call, responses).await?;

        let member = call.member.clone();
        let stream = Stream {
            method,
            watchers,
            requests: Some(Requests::new(call, body, framing)),
            interruption: member.interruption(&head.headers),
            state: State::Open,
            member,
        };
        Ok(respond(stream, HeaderMap::new()))
    })
}

/// The response body of a watch stream.
struct Stream {
    member: Arc<LocalMember>,
    method: &'static Method,
    watchers: Watchers<Responses>,
    /// The requests, until the client closes its side. Its watchers continue after that.
    requests: Option<Requests<WatchRequest>>,
    interruption: BoxFuture<'static, Error>,
    state: State,
}

impl Stream {
    /// Handles the available requests and timers.
    fn poll_inputs(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        if let Poll::Ready(error) = self.interruption.as_mut().poll(context) {
            return Err(error.into());
        }

        if self.watchers.is_busy() {
            return Ok(());
        }

        self.poll_requests(context)?;
        self.watchers.poll_progress(context);
        Ok(())
    }

    /// Handles the requests that have arrived, up to [`REQUESTS_IN_A_ROW`].
    fn poll_requests(&mut self, context: &mut Context<'_>) -> Result<(), Status> {
        for _ in 0..REQUESTS_IN_A_ROW {
            let Poll::Ready(()) = self.watchers.poll_ready(context)? else { return Ok(()) };
            let Some(requests) = &mut self.requests else { return Ok(()) };

            match requests.poll_next_unpin(context)? {
                Poll::Ready(Some(request)) => {
                    self.member.telemetry.calls.on_streamed(self.method);
                    self.watchers.on_request(request);

                    // Even the smallest request changes the watchers, and causes a response.
                    spend_bytes(UNIT_BYTES);
                }
                Poll::Ready(None) => self.requests = None,
                Poll::Pending => return Ok(()),
            }
        }

        // Further requests may have arrived, and nothing else would wake the stream for them.
        context.waker().wake_by_ref();
        Ok(())
    }

    /// Encodes notifications until the piece is full, or until none is ready.
    fn poll_notifications(&mut self, context: &mut Context<'_>) {
        while self.fill(context) {
            // Without the memory for a list of events, the next `fill` waits for it.
            if !self.watchers.is_loading() && !self.watchers.outbox.encoder.reserve_ahead() {
                continue;
            }

            match self.watchers.poll_next(context) {
                Poll::Ready(Ok(())) => {}
                Poll::Ready(Err(error)) => self.state = State::Ending(Some(error.into())),
                Poll::Pending if self.watchers.is_loading() => return,
                Poll::Pending => return self.watchers.outbox.encoder.on_idle(),
            }
        }
    }

    /// Encodes the queued responses. Returns true if the stream is open, and can accept more.
    fn fill(&mut self, context: &mut Context<'_>) -> bool {
        self.watchers.outbox.fill(context) && matches!(self.state, State::Open)
    }
}

impl hyper::body::Body for Stream {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();

        // A stream that is always ready must still leave its thread to other tasks.
        let turn = ready!(poll_proceed(context));

        // Requests wait until the earlier responses are sent, which bounds the queue.
        if this.fill(context)
            && let Err(status) = this.poll_inputs(context)
        {
            this.state = State::Ending(Some(status));
        }
        this.poll_notifications(context);

        let frame = ready!(this.watchers.outbox.encoder.next_frame(&mut this.state));
        turn.made_progress();
        Poll::Ready(frame)
    }
}
