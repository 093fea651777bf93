//! `/message`, `/messages`, `/take` and `/wait`: sending, taking and listing messages.
//!
//! A take may wait for a message (`wait_ms`), as over gRPC: see [`crate::api::queue`].

use std::ops::Range;

use axum::extract::Request;
use axum::http::{Method, StatusCode, Uri};
use axum::response::Response;
use bytes::Bytes;
use quorate_proto::v1::{
    AckAndTakeRequest, AppendRequest, DeadReason, Message, MessageState, PeekRequest, TakeRequest,
    TakeWaitRequest,
};
use quorate_queue::Error::{AckCount, AckTime, TooManyMessages};
use quorate_queue::check::MESSAGES_MAX;
use quorate_replica::sessions::RequestHeader;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::deliveries::write_unknown;
use super::{State, Style};
use crate::api::queue;
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::json::{Form, Json, Value};
use crate::rest::request::encoding::{Encoding, shown_message};
use crate::rest::request::parameters::query;
use crate::rest::request::{self, idempotency};
use crate::rest::{Parsed, PathTail, Reply, parse, response};

const MESSAGE_EXAMPLE: &str = r#"{"topic":"jobs","message":"first"}, or any JSON as the message"#;
const MESSAGES_EXAMPLE: &str = r#"{"topic":"jobs","messages":["first","second"]}"#;
const TAKE_EXAMPLE: &str = r#"{"topic":"jobs","max":10,"ack_within_ms":30000}"#;
const ACK_AND_TAKE_EXAMPLE: &str = r#"{"topic":"jobs","ack":[1,2],"max":2,"ack_within_ms":30000}"#;
const WAIT_EXAMPLE: &str = r#"{"topic":"jobs","wait_ms":30000}"#;

/// The body of `PUT /message`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewMessage<'a> {
    topic: String,
    #[serde(borrow)]
    message: &'a RawValue,
    #[serde(default)]
    delay_ms: u64,
}

/// Handles `PUT /message`.
pub(crate) async fn append_one(call: Call, request: Request) -> Reply {
    let style = Style::of(request.uri())?;
    let Parsed { session, encoding, body } = Parsed::of(&call, request).await?;
    let request = parse(&call, body, move |body| parse_message(body, encoding)).await?;

    let appended = queue::append(&call, session, request).await;
    let id = appended.map_err(|error| style.error(error))?.first_id;

    let body = response::fields(StatusCode::OK, |json| {
        if style == Style::Detailed {
            json.field("id", id);
        }
    });
    Ok(style.response(&call, body))
}

fn parse_message(body: &[u8], encoding: Encoding) -> Result<AppendRequest, ApiError> {
    let NewMessage { topic, message, delay_ms } = request::json(body, MESSAGE_EXAMPLE)?;
    let message = encoding.message_bytes(message).map_err(|error| error.within("message"))?;
    Ok(AppendRequest { topic, messages: vec![message], delay_ms })
}

/// The body of `PUT /messages`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewMessages<'a> {
    topic: String,
    #[serde(borrow)]
    messages: &'a RawValue,
    #[serde(default)]
    delay_ms: u64,
}

/// Handles `PUT /messages`.
pub(crate) async fn append(call: Call, request: Request) -> Reply {
    let Parsed { session, encoding, body } = Parsed::of(&call, request).await?;
    let request = parse(&call, body, move |body| parse_messages(body, encoding)).await?;

    let count = request.messages.len();
    let _charge = request::charge_lists(&call, count * size_of::<Bytes>())?;
    let first_id = queue::append(&call, session, request).await?.first_id;

    let ids = first_id..first_id + count as u64;
    let body = response::fields(StatusCode::OK, |json| write_ids(json, vec![ids]));
    Ok(body.line(&call))
}

fn parse_messages(body: &[u8], encoding: Encoding) -> Result<AppendRequest, ApiError> {
    let NewMessages { topic, messages, delay_ms } = request::json(body, MESSAGES_EXAMPLE)?;
    let raw_messages = request::list(messages, MESSAGES_MAX, TooManyMessages, MESSAGES_EXAMPLE)
        .map_err(|error| error.within("messages"))?;

    let messages = request::each("messages", raw_messages, |raw| encoding.message_bytes(raw))?;
    Ok(AppendRequest { topic, messages, delay_ms })
}

/// Writes the field `ids`. Each append has one range, which is expanded only while it is sent.
pub(crate) fn write_ids(json: &mut Json, appends: Vec<Range<u64>>) {
    json.name("ids").array(appends.into_iter().flatten(), |json, id| {
        json.short(id);
    });
}

/// The body of `POST /take`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Take {
    topic: String,
    /// The maximum number of messages; 0 means 1.
    #[serde(default)]
    max: u32,
    /// JavaScript encodes NaN as `null`, which must not remove the messages at once.
    #[serde(default, deserialize_with = "request::present")]
    ack_within_ms: Option<u64>,
    #[serde(default)]
    wait_ms: u64,
    #[serde(default)]
    first_attempt: bool,
    #[serde(default, rename = "shared")]
    is_shared: bool,
    /// The deliveries to acknowledge first. The list is counted before it is parsed.
    ack: Option<Box<RawValue>>,
}

impl Take {
    /// Returns the visibility timeout as the command has it, in which 0 means a plain take.
    fn ack_within_ms(&self) -> Result<u64, ApiError> {
        // A client that computes 0 has not asked for a plain take, which could lose the message.
        if self.ack_within_ms == Some(0) {
            return Err(AckTime.into());
        }
        Ok(self.ack_within_ms.unwrap_or(0))
    }
}

/// The query parameters of `GET /message/T`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TakeParams {
    ack_within_ms: Option<u64>,
    wait_ms: u64,
    first_attempt: bool,
}

/// Handles `GET /message/T`. It consumes the message, so `HEAD` is rejected.
pub(crate) async fn take_one(call: Call, PathTail(topic): PathTail, request: Request) -> Reply {
    if request.method() != Method::GET {
        return Err(ApiError::get_only());
    }

    let session = idempotency::session(request.headers())?;
    let style = Style::of(request.uri())?;
    let encoding = Encoding::of(request.uri())?;
    let TakeParams { ack_within_ms, wait_ms, first_attempt } = query(request.uri())?;

    let take =
        Take { topic, max: 1, ack_within_ms, wait_ms, first_attempt, is_shared: false, ack: None };
    let taken = execute(&call, session, take).await.map_err(|error| style.error(error))?;
    let Some(message) = taken.into_iter().next() else { return Err(empty_topic(style)) };

    let body = response::fields(StatusCode::OK, |json| match style {
        Style::Exact => write_exact_message(json, message, encoding),
        Style::Detailed => write_message(json, message, encoding),
    });
    Ok(style.response(&call, body))
}

/// Returns the error for an empty topic. Unlike that for a missing topic, it has no kind.
fn empty_topic(style: Style) -> ApiError {
    let error =
        ApiError::not_found("the topic has no waiting message; use wait_ms to wait for one");
    if style == Style::Exact { error.without_text() } else { error }
}

/// Handles `POST /take`.
pub(crate) async fn take(call: Call, request: Request) -> Reply {
    let Parsed { session, encoding, body } = Parsed::of(&call, request).await?;
    let (take, deliveries) = parse(&call, body, parse_take).await?;
    if !deliveries.is_empty() {
        return ack_and_take(&call, session, take, deliveries, encoding).await;
    }

    let messages = execute(&call, session, take).await?;
    Ok(listed(&call, messages, None, move |json, message| write_message(json, message, encoding)))
}

/// Returns a take, and the deliveries that it acknowledges first.
fn parse_take(body: &[u8]) -> Result<(Take, Vec<u64>), ApiError> {
    let mut take: Take = request::json(body, TAKE_EXAMPLE)?;
    let Some(list) = take.ack.take() else { return Ok((take, Vec::new())) };

    if take.wait_ms > 0 {
        return Err(ApiError::bad_request(
            "ack and wait_ms: a wait would delay the acknowledgement; send one of the two",
        ));
    }
    let deliveries = request::list(&list, MESSAGES_MAX, AckCount, ACK_AND_TAKE_EXAMPLE)
        .map_err(|error| error.within("ack"))?;
    Ok((take, deliveries))
}

/// Acknowledges `deliveries`, and takes messages in the same write.
async fn ack_and_take(
    call: &Call,
    session: Option<RequestHeader>,
    take: Take,
    deliveries: Vec<u64>,
    encoding: Encoding,
) -> Reply {
    let ack_within_ms = take.ack_within_ms()?;
    let Take { topic, max, is_shared, .. } = take;

    let _charge = request::charge_lists(call, size_of_val(deliveries.as_slice()))?;
    let request = AckAndTakeRequest { topic, deliveries, max, ack_within_ms, is_shared };
    let done = queue::ack_and_take(call, session, request).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.name("messages").array(done.messages, move |json, message| {
            json.object(|json| write_message(json, message, encoding));
        });
        write_unknown(json, done.unknown);
    });
    Ok(body.line(call))
}

/// Takes messages, and waits for the first one if the request has a wait time.
async fn execute(
    call: &Call,
    session: Option<RequestHeader>,
    take: Take,
) -> Result<Vec<Message>, ApiError> {
    let wait = request::wait_of(call, take.wait_ms)?;
    let ack_within_ms = take.ack_within_ms()?;
    let Take { topic, max, wait_ms, first_attempt, is_shared, .. } = take;

    if wait.is_zero() {
        let request = TakeRequest { topic, max, ack_within_ms, is_shared };
        return Ok(queue::take(call, session, request).await?.messages);
    }

    let request = TakeWaitRequest {
        topic,
        max,
        wait_ms,
        ack_within_ms,
        is_first_attempt: first_attempt,
        is_shared,
    };
    let taken = queue::take_wait(call, session, request).await;
    Ok(taken.map_err(ApiError::with_grpc_text)?.messages)
}

/// The body of `POST /wait`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    topic: String,
    wait_ms: u64,
}

/// Handles `POST /wait`, which takes nothing.
pub(crate) async fn wait(call: Call, request: Request) -> Reply {
    let Parsed { body, .. } = Parsed::of(&call, request).await?;
    let wait = parse(&call, body, |body| request::json(body, WAIT_EXAMPLE)).await?;
    let Wait { topic, wait_ms } = wait;

    let wait = request::wait_of(&call, wait_ms)?;
    let is_ready = queue::wait(&call, &topic, wait).await.map_err(ApiError::with_grpc_text)?;

    let body = response::fields(StatusCode::OK, |json| {
        json.field("ready", is_ready);
    });
    Ok(body.line(&call))
}

/// The query parameters of `GET /messages/T`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct PeekParams {
    max: u32,
    all_states: bool,
    state: Option<State>,
    after_id: u64,
    id: Option<u64>,
    page: u64,
}

/// Handles `GET /messages/T`, which removes nothing.
pub(crate) async fn peek(call: Call, PathTail(topic): PathTail, uri: Uri) -> Reply {
    let encoding = Encoding::of(&uri)?;
    let PeekParams { max, all_states, state, after_id, id, page } = query(&uri)?;
    if id.is_some() && (all_states || state.is_some() || after_id > 0) {
        return Err(ApiError::bad_request(
            "id: it selects its message in any state; omit state, all_states and after_id",
        ));
    }
    if all_states && state.is_some() {
        return Err(ApiError::bad_request("state and all_states: send one of the two"));
    }

    let state = state.map_or(MessageState::Waiting, MessageState::from);
    if after_id > 0 && !all_states && state == MessageState::Waiting {
        return Err(ApiError::bad_request(
            "after_id: the waiting messages are not ordered by id; use all_states=true or another \
             state",
        ));
    }

    let state = state.into();
    let request =
        PeekRequest { topic, max, serializable: false, all_states, after_id, state, id, page };
    let peeked = queue::peek(&call, request).await?;

    let next = Some(peeked.next).filter(|next| *next > 0);
    let write = move |json: &mut Json, message| write_peeked(json, message, encoding);
    Ok(listed(&call, peeked.messages, next, write))
}

/// Returns a response with a list of messages. `write` writes the fields of each. `next` is the
/// page that continues a partial list.
fn listed(
    call: &Call,
    messages: Vec<Message>,
    next: Option<u64>,
    write: impl Fn(&mut Json, Message) + Send + 'static,
) -> Response {
    let body = response::fields(StatusCode::OK, |json| {
        json.name("messages").array(messages, move |json, message| {
            json.object(|json| write(json, message));
        });
        json.optional("next", next);
    });
    body.line(call)
}

/// Writes a message in the exact style, which must never gain fields.
fn write_exact_message(json: &mut Json, message: Message, encoding: Encoding) {
    if encoding == Encoding::Json {
        json.name("message").value(shown_message(message.body));
    } else {
        write_body(json, message.body, encoding);
    }

    write_delivery(json, message.delivery, message.delivery_count);
}

/// Writes the fields of a message.
fn write_message(json: &mut Json, message: Message, encoding: Encoding) {
    json.field("id", message.id);
    write_body(json, message.body, encoding);
    json.field("sent_at", (message.sent_at > 0).then_some(message.sent_at));
    write_delivery(json, message.delivery, message.delivery_count);

    json.optional("last_error", Some(message.last_error).filter(|error| !error.is_empty()));
    json.optional("run_exclusively", message.must_run_exclusively.then_some(true));
}

/// Writes the fields of a message that stays in its topic.
fn write_peeked(json: &mut Json, message: Message, encoding: Encoding) {
    let state = match message.state() {
        MessageState::Waiting => "waiting",
        MessageState::Delayed => "delayed",
        MessageState::Running => "running",
        MessageState::Dead => "dead",
    };
    let dead_reason = match message.dead_reason() {
        DeadReason::NotDead => None,
        DeadReason::MaxDeliveries => Some("max_deliveries"),
        DeadReason::MaxAge => Some("max_age"),
        DeadReason::PermanentFailure => Some("permanent_failure"),
    };
    let delivery_count = message.delivery_count;

    // Only its consumer may learn the number of a delivery.
    write_message(json, Message { delivery: 0, ..message }, encoding);
    json.field("state", state).field("delivery_count", delivery_count);
    json.optional("dead_reason", dead_reason);
}

/// Writes the body of a message. If the encoding cannot represent it, the field has another name.
/// An error would lose a message that has already left its topic.
fn write_body(json: &mut Json, body: Bytes, encoding: Encoding) {
    match encoding.form(&body) {
        Some(form) => json.name("message").value(Value::new(form, body)),
        None => json.name("message_base64").value(Value::new(Form::Base64, body)),
    };
}

/// Writes the fields of a delivery, unless the message needs no acknowledgement.
fn write_delivery(json: &mut Json, delivery: u64, delivery_count: u32) {
    if delivery > 0 {
        json.field("delivery", delivery).field("delivery_count", delivery_count);
    }
}
