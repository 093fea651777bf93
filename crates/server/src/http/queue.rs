//! The queue endpoints, `/topic` and `/message`. Clients compare the responses byte for byte. If a
//! topic already exists, is missing or is empty, the body is therefore exactly `{"success":false}`,
//! without an `error` field.
//!
//! A take may wait for a message (`?wait_ms=`), as over gRPC: see [`crate::grpc::queue`].

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use quorate_command::Failure as CommandFailure;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, TakeRequest};
use quorate_queue::{Command, Error, Reply, check};
use quorate_replica::sessions::RequestHeader;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tonic::Code;

use super::error::ApiError;
use super::kv::listing::query;
use super::request::encoding::{Value, shown_message};
use super::request::{self, idempotency};
use super::response::{self, Done, retryable};
use super::{Parsed, PathTail, Web};
use crate::grpc::queue::Queue;
use crate::state_machine;

const TOPIC_EXAMPLE: &str = r#"{"topic":"jobs"}"#;
const MESSAGE_EXAMPLE: &str = r#"{"topic":"jobs","message":"first"}, or any JSON as the message"#;

#[derive(Deserialize)]
struct NewTopic {
    topic: String,
}

/// Handles `PUT /topic`.
pub(super) async fn create_topic(
    State(web): State<Web>,
    request: Request,
) -> Result<Response, ApiError> {
    let Parsed { head, body, .. } = Parsed::of(&web, request).await?;
    let NewTopic { topic } = request::json(&body, TOPIC_EXAMPLE)?;
    match create(&web, head.as_ref(), topic).await? {
        true => Ok(response::exact(StatusCode::OK, &Done::BODY)),
        false => Err(ApiError::bare(StatusCode::CONFLICT)),
    }
}

#[derive(Serialize)]
struct Topics {
    success: bool,
    topics: Vec<String>,
}

/// Handles `GET /topic`.
pub(super) async fn list_topics(State(web): State<Web>) -> Result<Response, ApiError> {
    web.member.linearize().await?;
    let topics = web.member.topics.topics().into_iter().map(|topic| topic.name).collect();
    Ok(retryable(response::exact(StatusCode::OK, &Topics { success: true, topics })))
}

#[derive(Serialize)]
struct Shown<'a> {
    success: bool,
    topic: &'a str,
    length: u64,
}

/// Handles `GET /topic/T`.
pub(super) async fn show_topic(
    State(web): State<Web>,
    PathTail(topic): PathTail,
) -> Result<Response, ApiError> {
    check::name(&topic)?;
    web.member.linearize().await?;
    match web.member.topics.length(&topic) {
        Ok(length) => {
            let shown = Shown { success: true, topic: &topic, length };
            Ok(retryable(response::exact(StatusCode::OK, &shown)))
        }
        Err(_) => Err(ApiError::not_found(CommandFailure::NoTopic { topic }.to_string())),
    }
}

#[derive(Deserialize)]
struct NewMessage {
    topic: String,
    message: Box<RawValue>,
}

/// Handles `PUT /message`.
pub(super) async fn append_message(
    State(web): State<Web>,
    request: Request,
) -> Result<Response, ApiError> {
    let Parsed { head, body, .. } = Parsed::of(&web, request).await?;
    let NewMessage { topic, message } = request::json(&body, MESSAGE_EXAMPLE)?;
    let message = Bytes::copy_from_slice(message.get().as_bytes());
    match append(&web, head.as_ref(), topic, message).await? {
        true => Ok(response::exact(StatusCode::OK, &Done::BODY)),
        false => Err(ApiError::bare(StatusCode::NOT_FOUND)),
    }
}

#[derive(Serialize)]
struct Taken<'a> {
    success: bool,
    message: Value<'a>,
}

/// Handles `GET /message/T`. It consumes the message, so `HEAD` is rejected.
pub(super) async fn take_message(
    State(web): State<Web>,
    PathTail(topic): PathTail,
    request: Request,
) -> Result<Response, ApiError> {
    if request.method() != Method::GET {
        return Err(ApiError::get_only());
    }
    let head = idempotency::head(request.headers())?;
    let Wait { wait_ms } = query(request.uri())?;
    if WAIT_MS_MAX < wait_ms {
        let error =
            format!("wait_ms={wait_ms}: the maximum is {WAIT_MS_MAX}; retry to wait longer");
        return Err(ApiError::bad_request(error));
    }
    let taken = match wait_ms {
        0 => take(&web, head.as_ref(), topic).await?,
        _ => wait_for(&web, head.as_ref(), topic, Duration::from_millis(wait_ms)).await?,
    };
    match taken {
        Some(message) => {
            let taken = Taken { success: true, message: shown_message(&message) };
            Ok(response::exact(StatusCode::OK, &taken))
        }
        None => Err(ApiError::bare(StatusCode::NOT_FOUND)),
    }
}

/// The query parameters of `GET /message/T`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Wait {
    /// The maximum time to wait for a message.
    wait_ms: u64,
}

/// The maximum `wait_ms`. It is short, so that clients notice a failed member.
const WAIT_MS_MAX: u64 = 60_000;

/// Creates a topic. Returns false if the topic already exists.
pub(super) async fn create(
    web: &Web,
    head: Option<&RequestHeader>,
    topic: String,
) -> Result<bool, ApiError> {
    check::name(&topic)?;
    let request = CreateTopicRequest { topic };
    match propose(web, head, Command::CreateTopic(request)).await? {
        Reply::CreateTopic(Ok(_)) => Ok(true),
        Reply::CreateTopic(Err(Error::Exists)) => Ok(false),
        Reply::CreateTopic(Err(error)) | Reply::Malformed(error) => Err(error.into()),
        Reply::DeleteTopic(_) | Reply::Append(_) | Reply::Take(_) | Reply::TakeWait(_) => {
            Err(ApiError::mismatch())
        }
    }
}

/// Appends a message. Returns false if the topic does not exist.
pub(super) async fn append(
    web: &Web,
    head: Option<&RequestHeader>,
    topic: String,
    message: Bytes,
) -> Result<bool, ApiError> {
    let request = AppendRequest { topic, messages: vec![message] };
    check::append(&request)?;
    match propose(web, head, Command::Append(request)).await? {
        Reply::Append(Ok(_)) => Ok(true),
        Reply::Append(Err(Error::NotFound)) => Ok(false),
        Reply::Append(Err(error)) | Reply::Malformed(error) => Err(error.into()),
        Reply::CreateTopic(_) | Reply::DeleteTopic(_) | Reply::Take(_) | Reply::TakeWait(_) => {
            Err(ApiError::mismatch())
        }
    }
}

/// Removes and returns the oldest message. Returns `None` if the topic is empty or missing.
pub(super) async fn take(
    web: &Web,
    head: Option<&RequestHeader>,
    topic: String,
) -> Result<Option<Bytes>, ApiError> {
    check::name(&topic)?;
    let request = TakeRequest { topic, max: 1 };
    match propose(web, head, Command::Take(request)).await? {
        Reply::Take(Ok(taken)) => Ok(taken.messages.into_iter().next().map(|taken| taken.body)),
        Reply::Take(Err(Error::NotFound)) => Ok(None),
        Reply::Take(Err(error)) | Reply::Malformed(error) => Err(error.into()),
        Reply::CreateTopic(_) | Reply::DeleteTopic(_) | Reply::Append(_) | Reply::TakeWait(_) => {
            Err(ApiError::mismatch())
        }
    }
}

/// Removes and returns the oldest message. If the topic is empty, waits for up to `wait`.
async fn wait_for(
    web: &Web,
    head: Option<&RequestHeader>,
    topic: String,
    wait: Duration,
) -> Result<Option<Bytes>, ApiError> {
    check::name(&topic)?;
    let request = TakeRequest { topic, max: 1 };
    let taken = Queue::new(web.member.clone()).take_wait(head, request, wait).await;
    match taken {
        Ok(taken) => Ok(taken.messages.into_iter().next().map(|taken| taken.body)),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        Err(status) => Err(ApiError::of_status(&status)),
    }
}

async fn propose(
    web: &Web,
    head: Option<&RequestHeader>,
    command: Command,
) -> Result<Reply, ApiError> {
    match web.member.propose(head, &command).await? {
        state_machine::Reply::Queue(reply) => Ok(reply),
        state_machine::Reply::Store(_) | state_machine::Reply::Published => {
            Err(ApiError::mismatch())
        }
    }
}
