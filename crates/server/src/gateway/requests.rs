//! The conversion of an HTTP request body to the body of a gRPC call.

use std::sync::Arc;

use axum::body::{Body as HttpBody, BodyDataStream};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use quorate_http::account::{Account, Cover};
use quorate_http::upload::read_json;
use tokio::task::coop::consume_budget;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Gateway, from_json};
use crate::common::json::without_byte_order_mark;
use crate::common::{Error, status_of};

/// The maximum length of a parser's error, which may quote its input.
const REASON_CHARS_MAX: usize = 300;

/// The text of one request.
pub(super) struct Json {
    text: Vec<u8>,
    /// The charge for a request of a stream. The account itself holds that of a single request.
    cover: Cover,
}

impl Json {
    /// Converts the request to a gRPC message with its prefix.
    async fn convert(self, gateway: &Gateway, input: MessageDescriptor) -> Result<Bytes, Status> {
        let Self { text, cover } = self;
        let bytes = text.len();
        let owner = cover.account().owner();

        let conversion = move || {
            // The charge must last as long as the text, even if the call is cancelled meanwhile.
            let _cover = cover;

            let message =
                from_json::message(&input, &text).map_err(|error| invalid(&error.to_string()))?;
            with_prefix(&message)
        };
        gateway.convert(owner, bytes, conversion).await
    }
}

/// Prepends the prefix of gRPC to a message: the compression flag and the length.
fn with_prefix(message: &[u8]) -> Result<Bytes, Status> {
    const UNCOMPRESSED: &[u8] = &[0];

    let length = u32::try_from(message.len()).map_err(|_| Status::from(Error::TooLarge))?;
    Ok([UNCOMPRESSED, &length.to_be_bytes(), message].concat().into())
}

/// Converts a body with one request.
pub(super) async fn single(
    gateway: &Gateway,
    account: &Arc<Account>,
    body: HttpBody,
    input: MessageDescriptor,
) -> Result<Body, Status> {
    let json = read(gateway, account, body).await?;
    let message = json.convert(gateway, input).await?;
    Ok(Body::new(Full::new(message)))
}

/// Reads a whole body.
pub(super) async fn read(
    gateway: &Gateway,
    account: &Arc<Account>,
    body: HttpBody,
) -> Result<Json, Status> {
    let text = read_json(body, account, gateway.json_bytes_max).await.map_err(status_of)?;

    Ok(Json { text, cover: account.cover() })
}

/// Converts a body with any number of requests, which may be idle indefinitely. Fails if the first
/// request is invalid. As in etcd, a later invalid request ends the requests, but not the call.
pub(super) async fn stream(
    gateway: Gateway,
    account: Arc<Account>,
    body: HttpBody,
    input: MessageDescriptor,
) -> Result<Body, Status> {
    let body = StreamExt::fuse(body.into_data_stream());
    let cover = account.cover();
    let mut requests = Requests { gateway, input, body, unread: Bytes::new(), cover, account };

    // The first request is read before the call begins, so that its error can fail the call.
    let first = requests.next().await?;
    let others = stream::try_unfold(requests, |mut requests| async move {
        match requests.next().await {
            Ok(Some(message)) => Ok(Some((message, requests))),
            Ok(None) => Ok(None),
            Err(status) if status.code() == Code::InvalidArgument => {
                requests.discard_rest().await?;
                Ok(None)
            }
            Err(status) => Err(status),
        }
    });

    let messages = stream::iter(first.map(Ok)).chain(others);
    Ok(Body::new(StreamBody::new(messages.map_ok(Frame::data))))
}

/// The remaining requests in the body of a stream.
struct Requests {
    gateway: Gateway,
    /// The type of each request.
    input: MessageDescriptor,
    body: stream::Fuse<BodyDataStream>,
    /// The remainder of the last frame.
    unread: Bytes,
    /// The charge for `unread`.
    cover: Cover,
    account: Arc<Account>,
}

impl Requests {
    /// Reads and converts the next request. Returns `None` at the end of the body.
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // One frame can contain thousands of requests, so yield to other clients.
        consume_budget().await;

        // A byte order mark and any amount of whitespace may precede a request.
        while skip_blank(&self.unread).is_empty() {
            let has_more = self.receive().await?;
            if !has_more {
                return Ok(None);
            }
        }
        let blank_bytes = self.unread.len() - skip_blank(&self.unread).len();
        self.unread.advance(blank_bytes);

        if !self.unread.starts_with(b"{") {
            return Err(invalid("expected a JSON object"));
        }

        let json = self.read_object().await?;
        let message = json.convert(&self.gateway, self.input.clone()).await?;
        Ok(Some(message))
    }

    /// Reads the body to its end, because HTTP/1 detects a disconnect only if the body is read.
    async fn discard_rest(&mut self) -> Result<(), Status> {
        while self.body.try_next().await.map_err(unreadable)?.is_some() {}
        Ok(())
    }

    /// Replaces `unread` with the next frame. Returns false at the end of the body.
    async fn receive(&mut self) -> Result<bool, Status> {
        // The stream may now be idle for a long time, so it must hold no buffer and no charge.
        self.unread = Bytes::new();
        self.cover.try_resize(0);

        let Some(data) = self.body.try_next().await.map_err(unreadable)? else { return Ok(false) };
        if !self.cover.try_resize(data.len()) {
            return Err(Error::StreamOverloaded.into());
        }

        // The frame is a slice of a larger buffer, which the charge does not cover.
        self.unread = Bytes::copy_from_slice(&data);
        Ok(true)
    }

    /// Reads the object at the start of `unread`. Fails if it is incomplete, or exceeds the size
    /// limit or the memory budget.
    async fn read_object(&mut self) -> Result<Json, Status> {
        let bytes_max = self.gateway.json_bytes_max;
        let mut cover = self.account.cover();
        let mut text = Vec::new();
        let mut scanner = Scanner::default();

        loop {
            // The bytes after the object stay unread, because they belong to the next request.
            let end = scanner.find_end(&self.unread);
            let length = end.unwrap_or(self.unread.len());
            text.extend_from_slice(&self.unread.split_to(length));

            if text.len() > bytes_max {
                return Err(Error::MessageTooLarge { bytes: text.len(), limit: bytes_max }.into());
            }

            let is_covered = cover.try_resize(text.capacity());
            if !is_covered {
                return Err(Error::StreamOverloaded.into());
            }

            if end.is_some() {
                return Ok(Json { text, cover });
            }

            let has_more = self.receive().await?;
            if !has_more {
                return Err(invalid("the body ends inside an object"));
            }
        }
    }
}

/// Returns `data` from the first byte that can belong to a request.
fn skip_blank(data: &[u8]) -> &[u8] {
    without_byte_order_mark(data).trim_ascii_start()
}

/// The search for the end of a JSON object. Unlike a parser, it resumes with each new frame.
#[derive(Default)]
struct Scanner {
    /// The number of open objects.
    depth: usize,
    state: State,
}

/// The context of the next byte.
#[derive(Clone, Copy, Default)]
enum State {
    /// The text outside of strings, in which braces count.
    #[default]
    Structure,
    String,
    /// The byte after a backslash, which cannot end its string.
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

/// Returns the error for a request that is not valid JSON for its method.
fn invalid(reason: &str) -> Status {
    Status::invalid_argument(format!("invalid JSON request: {reason:.REASON_CHARS_MAX$}"))
}

/// Recovers the status with which reading the body has failed.
fn unreadable(error: axum::Error) -> Status {
    Status::from_error(error.into_inner())
}

#[cfg(test)]
mod tests {
    use quorate_http::account::Accounts;
    use quorate_http::budget::Owner;

    use super::super::Route;
    use super::*;
    use crate::limits::workers::Workers;

    /// Opens a keep-alive stream without any budget, whose client sends `text` and then pauses.
    async fn open(text: String) -> Result<Body, Status> {
        let body = stream::iter([Ok::<_, Status>(text)]).chain(stream::pending());
        let input = Route::find("/v3/lease/keepalive").unwrap().descriptor.input();
        let gateway = Gateway::new(Workers::single(), 20_000);

        let account = Accounts::for_test(0).open_only(Owner::User(1));
        stream(gateway, account, HttpBody::from_stream(body), input).await
    }

    #[tokio::test]
    async fn a_full_budget_rejects_an_incomplete_request_but_accepts_a_keep_alive() {
        assert_eq!(open(format!("{:2000}", "{")).await.unwrap_err().code(), Code::Unavailable);
        open(r#"{"ID":1}"#.to_owned()).await.unwrap();
    }
}
