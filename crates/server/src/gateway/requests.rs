//! The conversion of an HTTP request body to the body of a gRPC call.

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use axum::body::{Body as HttpBody, BodyDataStream};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use tokio::task::coop::consume_budget;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Gateway, from_json};
use crate::common::Error;
use crate::limits::metered_body::Metered;
use crate::limits::old_budget::{Charge, Waiting};

/// The size up to which a request in a stream bypasses the budget, as keep-alives do in gRPC.
const UNCHARGED_BYTES_MAX: usize = 1024;

/// The maximum length of a parser's error, which may quote its input.
const REASON_CHARS_MAX: usize = 300;

/// The text of one request.
pub(super) struct Json {
    text: Vec<u8>,
    charge: Arc<Charge>,
}

impl Json {
    /// Converts the request to a gRPC message with its prefix.
    async fn convert(self, gateway: &Gateway, input: MessageDescriptor) -> Result<Bytes, Status> {
        let Self { text, charge } = self;
        let bytes = text.len();
        let conversion = move || {
            let _charge = charge;
            let message = from_json::message(&input, &text);
            let message = message.map_err(|error| invalid(&error.to_string()))?;
            let length = u32::try_from(message.len()).map_err(|_| Status::from(Error::TooLarge))?;
            Ok([&[0][..], &length.to_be_bytes(), &message].concat().into())
        };
        gateway.convert(bytes, async { Ok(conversion) }).await
    }
}

/// Converts a body with one request.
pub(super) async fn single(
    gateway: &Gateway,
    body: HttpBody,
    input: MessageDescriptor,
) -> Result<Body, Status> {
    Ok(Body::new(Full::new(read(gateway, body).await?.convert(gateway, input).await?)))
}

/// Reads a whole body, within the limits on its size and its rate.
pub(super) async fn read(gateway: &Gateway, body: HttpBody) -> Result<Json, Status> {
    let (charge, bytes_max) = (Charge::new(&gateway.budget), gateway.json_bytes_max);
    let body = body.map_err(unreadable);
    let mut body = Metered::request(body, charge.clone(), None);
    let mut text = Vec::new();
    // A client may miss an error that arrives while it sends, so read beyond the limit.
    while text.len() / 2 <= bytes_max
        && let Some(frame) = body.frame().await
    {
        text.extend_from_slice(&frame.map_err(Status::from_error)?.into_data().unwrap_or_default());
    }
    if bytes_max < text.len() {
        return Err(Error::MessageTooLarge { bytes: text.len(), limit: bytes_max }.into());
    }
    Ok(Json { text, charge })
}

/// Converts a body with any number of requests, which may be idle indefinitely. Fails if the first
/// request is invalid. As in etcd, a later invalid request ends the requests, but not the call.
pub(super) async fn stream(
    gateway: Gateway,
    body: HttpBody,
    input: MessageDescriptor,
) -> Result<Body, Status> {
    let body = StreamExt::fuse(body.into_data_stream());
    let mut requests = Requests { gateway, input, body, unread: Bytes::new() };
    let first = requests.next().await?;
    let others = stream::try_unfold(requests, |mut requests| async move {
        match requests.next().await {
            Err(status) if status.code() == Code::InvalidArgument => {
                // hyper detects a disconnect only if the body is read.
                while requests.body.try_next().await.map_err(unreadable)?.is_some() {}
                Ok(None)
            }
            next => next.map(|message| message.map(|message| (message, requests))),
        }
    });
    Ok(Body::new(StreamBody::new(stream::iter(first.map(Ok)).chain(others).map_ok(Frame::data))))
}

struct Requests {
    gateway: Gateway,
    input: MessageDescriptor,
    body: stream::Fuse<BodyDataStream>,
    /// The remainder of the last frame.
    unread: Bytes,
}

impl Requests {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // One frame can contain thousands of requests, so yield to other clients.
        consume_budget().await;
        while self.unread.trim_ascii_start().is_empty() {
            self.unread = Bytes::new();
            let Some(data) = self.body.next().await else { return Ok(None) };
            self.unread = data.map_err(unreadable)?;
        }
        self.unread.advance(self.unread.len() - self.unread.trim_ascii_start().len());
        if !self.unread.starts_with(b"{") {
            return Err(invalid("expected a JSON object"));
        }
        self.read_object().await?.convert(&self.gateway, self.input.clone()).await.map(Some)
    }

    /// Reads the object at the start of `unread`. The budget may evict it while it is incomplete.
    async fn read_object(&mut self) -> Result<Json, Status> {
        let (charge, bytes_max) = (Charge::new(&self.gateway.budget), self.gateway.json_bytes_max);
        let mut waiting = Waiting::new(charge.clone());
        let (mut text, mut scanner) = (Vec::new(), Scanner::default());
        loop {
            let end = scanner.find_end(&self.unread);
            let part = self.unread.split_to(end.unwrap_or(self.unread.len()));
            text.extend_from_slice(&part);
            if bytes_max < text.len() {
                return Err(Error::MessageTooLarge { bytes: text.len(), limit: bytes_max }.into());
            }
            if UNCHARGED_BYTES_MAX < text.len() && !charge.try_add(part.len()) {
                return Err(Error::StreamOverloaded.into());
            }
            if end.is_some() {
                return Ok(Json { text, charge });
            }
            let data = poll_fn(|context| {
                waiting.wait(context.waker());
                match charge.is_evicted() {
                    true => Poll::Ready(Some(Err(Error::StreamOverloaded.into()))),
                    false => self.body.poll_next_unpin(context).map_err(unreadable),
                }
            });
            self.unread = data.await.ok_or_else(|| invalid("the body ends inside an object"))??;
        }
    }
}

/// The search for the end of a JSON object. Unlike a parser, it resumes with each new frame.
#[derive(Default)]
struct Scanner {
    depth: usize,
    state: State,
}

#[derive(Clone, Copy, Default)]
enum State {
    #[default]
    Structure,
    String,
    Escape,
}

impl Scanner {
    /// Returns the position after the object's closing brace, if `data` contains that brace.
    fn find_end(&mut self, data: &[u8]) -> Option<usize> {
        for (position, byte) in data.iter().enumerate() {
            match (self.state, byte) {
                (State::Structure, b'{') => self.depth += 1,
                (State::Structure, b'}') if self.depth <= 1 => return Some(position + 1),
                (State::Structure, b'}') => self.depth -= 1,
                (State::Structure, b'"') | (State::Escape, _) => self.state = State::String,
                (State::String, b'"') => self.state = State::Structure,
                (State::String, b'\\') => self.state = State::Escape,
                (State::Structure | State::String, _) => {}
            }
        }
        None
    }
}

fn invalid(reason: &str) -> Status {
    Status::invalid_argument(format!("invalid JSON request: {reason:.REASON_CHARS_MAX$}"))
}

fn unreadable(error: axum::Error) -> Status {
    Status::cancelled(format!("the body cannot be read: {error}"))
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt;

    use super::super::Route;
    use super::*;
    use crate::limits::old_budget::Budget;

    /// Opens a keep-alive stream whose client sends `text` and then pauses.
    async fn open(budget: &Arc<Budget>, text: String) -> Result<Body, Status> {
        let body = stream::iter([Ok::<_, Status>(text)]).chain(stream::pending());
        let input = Route::find("/v3/lease/keepalive").unwrap().descriptor.input();
        stream(Gateway::new(budget.clone(), 20_000), HttpBody::from_stream(body), input).await
    }

    #[tokio::test]
    async fn a_full_budget_evicts_an_incomplete_request_but_accepts_a_keep_alive() {
        let budget = Budget::new(3000);
        let mut incomplete = pin!(open(&budget, format!("{:2000}", "{")));
        assert!(incomplete.as_mut().now_or_never().is_none());
        let other = Charge::new(&budget);
        assert!(other.try_add(3000));
        assert_eq!(incomplete.now_or_never().unwrap().unwrap_err().code(), Code::Unavailable);
        open(&budget, r#"{"ID":1}"#.to_owned()).await.unwrap();
    }
}
