//! The conversion of an HTTP request body to the body of a gRPC call.

use std::sync::Arc;

use axum::body::{Body as HttpBody, BodyDataStream};
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::Frame;
use prost_reflect::MessageDescriptor;
use tokio::task::coop::consume_budget;
use tonic::body::Body;
use tonic::{Code, Status};

use super::{Gateway, from_json};
use crate::common::Error;
use crate::limits::account::{Account, Cover};
use crate::limits::upload::{UploadError, read_json};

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
        let conversion = move || {
            let _cover = cover;
            let message = from_json::message(&input, &text);
            let message = message.map_err(|error| invalid(&error.to_string()))?;
            let length = u32::try_from(message.len()).map_err(|_| Status::from(Error::TooLarge))?;
            Ok([&[0][..], &length.to_be_bytes(), &message].concat().into())
        };
        gateway.convert(bytes, conversion).await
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

/// Reads a whole body.
pub(super) async fn read(gateway: &Gateway, body: HttpBody) -> Result<Json, Status> {
    let account = Account::current();
    let text = read_json(body, &account, gateway.json_bytes_max).await;
    Ok(Json { text: text.map_err(UploadError::into_status)?, cover: account.cover() })
}

/// Converts a body with any number of requests, which may be idle indefinitely. Fails if the first
/// request is invalid. As in etcd, a later invalid request ends the requests, but not the call.
pub(super) async fn stream(
    gateway: Gateway,
    body: HttpBody,
    input: MessageDescriptor,
) -> Result<Body, Status> {
    let body = StreamExt::fuse(body.into_data_stream());
    let account = Account::current();
    let cover = account.cover();
    let mut requests = Requests { gateway, input, body, unread: Bytes::new(), cover, account };
    let first = requests.next().await?;
    let others = stream::try_unfold(requests, |mut requests| async move {
        match requests.next().await {
            Err(status) if status.code() == Code::InvalidArgument => {
                // HTTP/1 detects a disconnect only if the body is read.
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
    /// The charge for `unread`.
    cover: Cover,
    account: Arc<Account>,
}

impl Requests {
    async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        // One frame can contain thousands of requests, so yield to other clients.
        consume_budget().await;
        while self.unread.trim_ascii_start().is_empty() {
            if !self.receive().await? {
                return Ok(None);
            }
        }
        self.unread.advance(self.unread.len() - self.unread.trim_ascii_start().len());
        if !self.unread.starts_with(b"{") {
            return Err(invalid("expected a JSON object"));
        }
        self.read_object().await?.convert(&self.gateway, self.input.clone()).await.map(Some)
    }

    /// Replaces `unread` with the next frame. Returns false at the end of the body.
    async fn receive(&mut self) -> Result<bool, Status> {
        self.unread = Bytes::new();
        self.cover.try_resize(0);
        let Some(data) = self.body.try_next().await.map_err(unreadable)? else { return Ok(false) };
        if !self.cover.try_resize(data.len()) {
            return Err(Error::StreamOverloaded.into());
        }
        // The frame is a slice of a larger buffer.
        self.unread = Bytes::copy_from_slice(&data);
        Ok(true)
    }

    /// Reads the object at the start of `unread`.
    async fn read_object(&mut self) -> Result<Json, Status> {
        let (mut cover, bytes_max) = (self.account.cover(), self.gateway.json_bytes_max);
        let (mut text, mut scanner) = (Vec::new(), Scanner::default());
        loop {
            let end = scanner.find_end(&self.unread);
            text.extend_from_slice(&self.unread.split_to(end.unwrap_or(self.unread.len())));
            if bytes_max < text.len() {
                return Err(Error::MessageTooLarge { bytes: text.len(), limit: bytes_max }.into());
            }
            if !cover.try_resize(text.capacity()) {
                return Err(Error::StreamOverloaded.into());
            }
            if end.is_some() {
                return Ok(Json { text, cover });
            }
            if !self.receive().await? {
                return Err(invalid("the body ends inside an object"));
            }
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
    Status::from_error(error.into_inner())
}

#[cfg(test)]
mod tests {
    use super::super::Route;
    use super::*;
    use crate::limits::account::tests::{USER, accounts};

    /// Opens a keep-alive stream without any budget, whose client sends `text` and then pauses.
    async fn open(text: String) -> Result<Body, Status> {
        let body = stream::iter([Ok::<_, Status>(text)]).chain(stream::pending());
        let input = Route::find("/v3/lease/keepalive").unwrap().descriptor.input();
        let gateway = Gateway::new(20_000);
        let opened = stream(gateway, HttpBody::from_stream(body), input);
        accounts(0).open_only(USER).scope(opened).await
    }

    #[tokio::test]
    async fn a_full_budget_rejects_an_incomplete_request_but_accepts_a_keep_alive() {
        assert_eq!(open(format!("{:2000}", "{")).await.unwrap_err().code(), Code::Unavailable);
        open(r#"{"ID":1}"#.to_owned()).await.unwrap();
    }
}
