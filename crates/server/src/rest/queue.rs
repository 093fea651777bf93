//! The queue endpoints, `/topic`, `/message` and `/ack`. Clients compare the responses of the first
//! two byte for byte. If a topic already exists, is missing or is empty, their body is therefore
//! exactly `{"success":false}`, without an `error` field.
//!
//! A take may wait for a message (`?wait_ms=`), as over gRPC: see [`crate::api::queue`].

use std::time::Duration;

use axum::extract::Request;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use quorate_command::Failure as CommandFailure;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, LenRequest, LenResponse, ListTopicsRequest,
    Message, TakeRequest, TakeResponse, TakeWaitRequest,
};
use quorate_queue::Error::{AckTime, Exists, NotFound};
use quorate_replica::sessions::RequestHeader;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use super::error::ApiError;
use super::request::encoding::shown_message;
use super::request::parameters::query;
use super::request::{self, idempotency};
use super::{Parsed, PathTail, Reply, parse, response};
use crate::api::queue;
use crate::common::Error;
use crate::member::Call;

const TOPIC_EXAMPLE: &str = r#"{"topic":"jobs"}"#;
const ACK_EXAMPLE: &str = r#"{"topic":"jobs","delivery":1}"#;
const MESSAGE_EXAMPLE: &str = r#"{"topic":"jobs","message":"first"}, or any JSON as the message"#;

/// The body of `PUT /topic`.
#[derive(Deserialize)]
struct NewTopic {
    topic: String,
}

/// Handles `PUT /topic`.
pub(super) async fn create_topic(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let NewTopic { topic } = parse(&call, body, |body| request::json(body, TOPIC_EXAMPLE)).await?;

    let is_created = create(&call, session, topic).await?;
    if !is_created {
        return Err(ApiError::bare(StatusCode::CONFLICT));
    }

    Ok(response::exact(StatusCode::OK, &()))
}

/// Handles `GET /topic`.
pub(super) async fn list_topics(call: Call) -> Reply {
    let listed = queue::list_topics(&call, ListTopicsRequest::default()).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("topics").array(listed.topics, |json, topic| {
            json.short(topic.name);
        });
    });
    Ok(body.exact(&call))
}

/// The response to `GET /topic/T`.
#[derive(Serialize)]
struct Shown<'a> {
    topic: &'a str,
    length: u64,
}

/// Handles `GET /topic/T`.
pub(super) async fn show_topic(call: Call, PathTail(topic): PathTail) -> Reply {
    let request = LenRequest { topic: topic.clone(), serializable: false };

    match queue::length(&call, request).await {
        Ok(LenResponse { length }) => {
            let shown = Shown { topic: &topic, length };
            Ok(response::exact(StatusCode::OK, &shown))
        }
        Err(Error::Queue(NotFound)) => {
            Err(ApiError::not_found(CommandFailure::NoTopic { topic }.to_string()))
        }
        Err(error) => Err(error.into()),
    }
}

/// The body of `PUT /message`.
#[derive(Deserialize)]
struct NewMessage {
    topic: String,
    message: Box<RawValue>,
}

/// Handles `PUT /message`.
pub(super) async fn append_message(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let NewMessage { topic, message } =
        parse(&call, body, |body| request::json(body, MESSAGE_EXAMPLE)).await?;
    let message = Bytes::copy_from_slice(message.get().as_bytes());

    let is_appended = append(&call, session, topic, message).await?;
    if !is_appended {
        return Err(ApiError::bare(StatusCode::NOT_FOUND));
    }

    Ok(response::exact(StatusCode::OK, &()))
}

/// Handles `GET /message/T`. It consumes the message, so `HEAD` is rejected.
pub(super) async fn take_message(call: Call, PathTail(topic): PathTail, request: Request) -> Reply {
    if request.method() != Method::GET {
        return Err(ApiError::get_only());
    }

    let session = idempotency::session(request.headers())?;
    let wait = request::wait(&call, request.uri())?;
    let TakeParams { ack_within_ms } = query(request.uri())?;

    // In the command, 0 means a plain take, which could lose the message.
    if ack_within_ms == Some(0) {
        return Err(AckTime.into());
    }

    let take = TakeRequest { topic, max: 1, ack_within_ms: ack_within_ms.unwrap_or(0) };
    let taken = take_one(&call, session, take, wait).await?;
    let message = taken.ok_or(ApiError::bare(StatusCode::NOT_FOUND))?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("message").value(shown_message(message.body));

        // The response to a plain take must not gain fields, because clients compare its bytes.
        if ack_within_ms.is_some() {
            json.field("delivery", message.delivery);
            json.field("delivery_count", message.delivery_count);
        }
    });
    Ok(body.exact(&call))
}

/// Takes a message, and waits up to `wait` for one. Returns `None` if the topic is empty or
/// missing.
async fn take_one(
    call: &Call,
    session: Option<RequestHeader>,
    request: TakeRequest,
    wait: Duration,
) -> Result<Option<Message>, ApiError> {
    if wait.is_zero() {
        let taken = queue::take(call, session, request).await;
        return Ok(message_of(taken)?);
    }

    let TakeRequest { topic, max, ack_within_ms } = request;
    let wait_ms = wait.as_millis().try_into().expect("the wait is limited");
    let request = TakeWaitRequest { topic, max, wait_ms, ack_within_ms };

    let taken = queue::take_wait(call, session, request).await;
    message_of(taken).map_err(ApiError::with_grpc_text)
}

/// The query parameters of `GET /message/T`.
#[derive(Deserialize)]
struct TakeParams {
    /// The time for the acknowledgement.
    ack_within_ms: Option<u64>,
}

/// The body of `POST /ack`.
#[derive(Deserialize)]
struct Ack {
    topic: String,
    delivery: u64,
}

/// Handles `POST /ack`.
pub(super) async fn ack_message(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let Ack { topic, delivery } =
        parse(&call, body, |body| request::json(body, ACK_EXAMPLE)).await?;

    let request = AckRequest { topic, deliveries: vec![delivery] };
    let acked = queue::ack(&call, session, request).await.map_err(ApiError::with_grpc_text)?;
    if !acked.unknown.is_empty() {
        return Err(ApiError::not_found(format!(
            "delivery {delivery} is not in flight in this topic; acknowledge each delivery once, \
             before ack_within_ms has passed"
        )));
    }

    Ok(response::ok(&()))
}

/// Creates a topic. Returns false if the topic already exists.
pub(super) async fn create(
    call: &Call,
    session: Option<RequestHeader>,
    topic: String,
) -> Result<bool, ApiError> {
    let created = queue::create_topic(call, session, CreateTopicRequest { topic }).await;
    Ok(unless(Exists, created)?.is_some())
}

/// Appends a message. Returns false if the topic does not exist.
pub(super) async fn append(
    call: &Call,
    session: Option<RequestHeader>,
    topic: String,
    message: Bytes,
) -> Result<bool, ApiError> {
    let request = AppendRequest { topic, messages: vec![message] };
    let appended = queue::append(call, session, request).await;
    Ok(unless(NotFound, appended)?.is_some())
}

/// Returns the message of a take, or `None` if the topic is empty or missing.
pub(super) fn message_of(taken: Result<TakeResponse, Error>) -> Result<Option<Message>, Error> {
    let Some(taken) = unless(NotFound, taken)? else { return Ok(None) };
    Ok(taken.messages.into_iter().next())
}

/// Turns an `expected` error into `None`.
fn unless<T>(expected: quorate_queue::Error, result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is(expected) => Ok(None),
        Err(error) => Err(error),
    }
}
