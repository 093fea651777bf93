//! The queue endpoints, `/topic`, `/message` and `/ack`. Clients compare the responses of the first
//! two byte for byte. If a topic already exists, is missing or is empty, their body is therefore
//! exactly `{"success":false}`, without an `error` field.
//!
//! A take may wait for a message (`?wait_ms=`), as over gRPC: see [`crate::grpc::queue`].

use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use quorate_auth::Access;
use quorate_command::Failure as CommandFailure;
use quorate_proto::v1::{AckRequest, AppendRequest, CreateTopicRequest, Message, TakeRequest};
use quorate_queue::{Command, Error, Reply, check};
use quorate_replica::sessions::RequestHeader;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tonic::Code;

use super::error::ApiError;
use super::request::encoding::{Value, shown_message};
use super::request::parameters::query;
use super::request::{self, idempotency};
use super::response::{self, Done, retryable};
use super::{Parsed, PathTail, Web};
use crate::grpc::queue::Queue;
use crate::state_machine;

const TOPIC_EXAMPLE: &str = r#"{"topic":"jobs"}"#;
const ACK_EXAMPLE: &str = r#"{"topic":"jobs","delivery":1}"#;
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
    let topics = web.member.readable_topics().await?.into_iter().map(|topic| topic.name).collect();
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
    let length = web.member.topics.length(&topic);
    web.member.authorize_read(Access::ReadTopic(&topic)).await?;
    match length {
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
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<u32>,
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
    let wait = request::wait(request.uri())?;
    let TakeParams { ack_within_ms } = query(request.uri())?;
    // In the command, 0 means a plain take, which could lose the message.
    if ack_within_ms == Some(0) {
        return Err(Error::AckTime.into());
    }
    let request = TakeRequest { topic, max: 1, ack_within_ms: ack_within_ms.unwrap_or(0) };
    let taken = match wait.is_zero() {
        true => take_now(&web, head.as_ref(), request).await?,
        false => wait_for(&web, head.as_ref(), request, wait).await?,
    };
    match taken {
        Some(message) => {
            let taken = Taken {
                success: true,
                message: shown_message(&message.body),
                delivery: ack_within_ms.map(|_| message.delivery),
                delivery_count: ack_within_ms.map(|_| message.delivery_count),
            };
            Ok(response::exact(StatusCode::OK, &taken))
        }
        None => Err(ApiError::bare(StatusCode::NOT_FOUND)),
    }
}

/// The query parameters of `GET /message/T`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TakeParams {
    /// The time for the acknowledgement.
    ack_within_ms: Option<u64>,
}

#[derive(Deserialize)]
struct Ack {
    topic: String,
    delivery: u64,
}

/// Handles `POST /ack`.
pub(super) async fn ack_message(
    State(web): State<Web>,
    request: Request,
) -> Result<Response, ApiError> {
    let Parsed { head, body, .. } = Parsed::of(&web, request).await?;
    let Ack { topic, delivery } = request::json(&body, ACK_EXAMPLE)?;
    let request = AckRequest { topic, deliveries: vec![delivery] };
    match Queue::new(web.member.clone()).ack(head.as_ref(), request).await {
        Ok(acked) if acked.unknown.is_empty() => Ok(response::json(StatusCode::OK, &Done::BODY)),
        Ok(_) => Err(ApiError::not_found(format!(
            "delivery {delivery} is not in flight in this topic; acknowledge each delivery once, \
             before ack_within_ms has passed"
        ))),
        Err(status) => Err(ApiError::of_status(&status)),
    }
}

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
        Reply::DeleteTopic(_)
        | Reply::Append(_)
        | Reply::Take(_)
        | Reply::TakeWait(_)
        | Reply::Ack(_)
        | Reply::Redeliver => Err(ApiError::mismatch()),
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
        Reply::CreateTopic(_)
        | Reply::DeleteTopic(_)
        | Reply::Take(_)
        | Reply::TakeWait(_)
        | Reply::Ack(_)
        | Reply::Redeliver => Err(ApiError::mismatch()),
    }
}

/// Removes and returns the oldest message. Returns `None` if the topic is empty or missing.
pub(super) async fn take(
    web: &Web,
    head: Option<&RequestHeader>,
    topic: String,
) -> Result<Option<Bytes>, ApiError> {
    let taken = take_now(web, head, TakeRequest { topic, max: 1, ack_within_ms: 0 }).await?;
    Ok(taken.map(|message| message.body))
}

/// Proposes a take that does not wait.
async fn take_now(
    web: &Web,
    head: Option<&RequestHeader>,
    request: TakeRequest,
) -> Result<Option<Message>, ApiError> {
    check::take(&request)?;
    match propose(web, head, Command::Take(request)).await? {
        Reply::Take(Ok(taken)) => Ok(taken.messages.into_iter().next()),
        Reply::Take(Err(Error::NotFound)) => Ok(None),
        Reply::Take(Err(error)) | Reply::Malformed(error) => Err(error.into()),
        Reply::CreateTopic(_)
        | Reply::DeleteTopic(_)
        | Reply::Append(_)
        | Reply::TakeWait(_)
        | Reply::Ack(_)
        | Reply::Redeliver => Err(ApiError::mismatch()),
    }
}

/// Removes and returns the oldest message. If the topic is empty, waits for up to `wait`.
async fn wait_for(
    web: &Web,
    head: Option<&RequestHeader>,
    request: TakeRequest,
    wait: Duration,
) -> Result<Option<Message>, ApiError> {
    let taken = Queue::new(web.member.clone()).take_wait(head, request, wait).await;
    match taken {
        Ok(taken) => Ok(taken.messages.into_iter().next()),
        Err(status) if status.code() == Code::NotFound => Ok(None),
        // The session has saved this error, so the client must not retry as it would after a 429.
        Err(status) if status.message() == Error::TooManyInFlight.to_string() => {
            Err(Error::TooManyInFlight.into())
        }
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
        state_machine::Reply::Store(_)
        | state_machine::Reply::Published
        | state_machine::Reply::Auth(_)
        | state_machine::Reply::Denied(_)
        | state_machine::Reply::NoSpace => Err(ApiError::mismatch()),
    }
}
