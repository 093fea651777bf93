//! `/ack`, `/extend` and `/nack`: the requests of a consumer about its deliveries.
//!
//! A request names either one `delivery` or a list of `deliveries`. A single invalid delivery is an
//! error. A list can succeed in part, so its response names the invalid ones instead.

use axum::extract::Request;
use axum::http::StatusCode;
use quorate_proto::v1::{AckRequest, ExtendRequest, NackRequest};
use quorate_queue::Error::AckCount;
use quorate_queue::check::MESSAGES_MAX;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::Style;
use crate::api::queue;
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::json::Json;
use crate::rest::request::{self, bad_json};
use crate::rest::{Parsed, Reply, parse, response};

const ACK_EXAMPLE: &str = r#"{"topic":"jobs","delivery":1}"#;
const EXTEND_EXAMPLE: &str = r#"{"topic":"jobs","delivery":1,"ack_within_ms":30000}"#;
const NACK_EXAMPLE: &str = r#"{"topic":"jobs","delivery":1,"delay_ms":5000}"#;

/// The advice after the acknowledgement of an invalid delivery.
const ACK_ADVICE: &str = "pass the 'delivery' that /take returned, not the 'id'. If you did, it \
    has been nacked, or its message has been redriven or removed";

/// The advice after any other use of an invalid delivery.
const LOST_ADVICE: &str =
    "its message has been removed, nacked or delivered again, so abandon this attempt";

/// The body of `POST /ack`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Ack<'a> {
    topic: String,
    delivery: Option<u64>,
    #[serde(borrow)]
    deliveries: Option<&'a RawValue>,
}

/// Handles `POST /ack`.
pub(crate) async fn ack(call: Call, request: Request) -> Reply {
    // Both styles have the same responses here, but an invalid value is still an error.
    Style::of(request.uri())?;

    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let Named { request, arity } = parse(&call, body, parse_ack).await?;

    let _charge = request::charge_lists(&call, size_of_val(request.deliveries.as_slice()))?;
    let acked = queue::ack(&call, session, request).await.map_err(ApiError::with_grpc_text)?;
    arity.reply(&call, acked.unknown, ACK_ADVICE)
}

fn parse_ack(body: &[u8]) -> Result<Named<AckRequest>, ApiError> {
    let Ack { topic, delivery, deliveries } = request::json(body, ACK_EXAMPLE)?;
    Named::new(delivery, deliveries, ACK_EXAMPLE, |deliveries| AckRequest { topic, deliveries })
}

/// The body of `POST /extend`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Extension<'a> {
    topic: String,
    delivery: Option<u64>,
    #[serde(borrow)]
    deliveries: Option<&'a RawValue>,
    ack_within_ms: u64,
    #[serde(default, rename = "exclusive")]
    is_exclusive: bool,
}

/// Handles `POST /extend`.
pub(crate) async fn extend(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let Named { request, arity } = parse(&call, body, parse_extension).await?;

    let _charge = request::charge_lists(&call, size_of_val(request.deliveries.as_slice()))?;
    let extended = queue::extend(&call, session, request).await?;
    arity.reply(&call, extended.unknown, LOST_ADVICE)
}

fn parse_extension(body: &[u8]) -> Result<Named<ExtendRequest>, ApiError> {
    let Extension { topic, delivery, deliveries, ack_within_ms, is_exclusive } =
        request::json(body, EXTEND_EXAMPLE)?;

    let build = |deliveries| ExtendRequest { topic, deliveries, ack_within_ms, is_exclusive };
    Named::new(delivery, deliveries, EXTEND_EXAMPLE, build)
}

/// The body of `POST /nack`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Nack<'a> {
    topic: String,
    delivery: Option<u64>,
    #[serde(borrow)]
    deliveries: Option<&'a RawValue>,
    #[serde(default)]
    delay_ms: u64,
    #[serde(default, rename = "unprocessed")]
    is_unprocessed: bool,
    #[serde(default)]
    error: String,
    #[serde(default, rename = "permanent")]
    is_permanent: bool,
    #[serde(default, rename = "interrupted")]
    is_interrupted: bool,
}

/// Handles `POST /nack`.
pub(crate) async fn nack(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let Named { request, arity } = parse(&call, body, parse_nack).await?;

    let _charge = request::charge_lists(&call, size_of_val(request.deliveries.as_slice()))?;
    let returned = queue::nack(&call, session, request).await?;
    arity.reply(&call, returned.unknown, LOST_ADVICE)
}

fn parse_nack(body: &[u8]) -> Result<Named<NackRequest>, ApiError> {
    let nack: Nack<'_> = request::json(body, NACK_EXAMPLE)?;

    let build = |deliveries| NackRequest {
        topic: nack.topic,
        deliveries,
        delay_ms: nack.delay_ms,
        is_unprocessed: nack.is_unprocessed,
        error: nack.error,
        is_permanent: nack.is_permanent,
        is_interrupted: nack.is_interrupted,
    };
    Named::new(nack.delivery, nack.deliveries, NACK_EXAMPLE, build)
}

/// A request, and the way in which its body has named the deliveries.
struct Named<R> {
    request: R,
    arity: Arity,
}

impl<R> Named<R> {
    /// Builds a request from the fields `delivery` and `deliveries`. Exactly one must be present.
    fn new(
        delivery: Option<u64>,
        deliveries: Option<&RawValue>,
        example: &str,
        build: impl FnOnce(Vec<u64>) -> R,
    ) -> Result<Self, ApiError> {
        match (delivery, deliveries) {
            (Some(delivery), None) => {
                Ok(Self { request: build(vec![delivery]), arity: Arity::One })
            }
            (None, Some(list)) => {
                let deliveries = request::list(list, MESSAGES_MAX, AckCount, example)
                    .map_err(|error| error.within("deliveries"))?;
                Ok(Self { request: build(deliveries), arity: Arity::List })
            }
            (None, None) => Err(bad_json(&"missing field `delivery` or `deliveries`", example)),
            (Some(_), Some(_)) => {
                Err(ApiError::bad_request("delivery and deliveries: send one of the two"))
            }
        }
    }
}

/// The number of deliveries that a body can name.
#[derive(Clone, Copy)]
enum Arity {
    One,
    List,
}

impl Arity {
    /// Returns the response to a request whose `unknown` deliveries were not valid.
    fn reply(self, call: &Call, unknown: Vec<u64>, advice: &str) -> Reply {
        match (self, unknown.first().copied()) {
            (Self::One, None) => Ok(response::ok(&())),
            (Self::One, Some(delivery)) => Err(ApiError::not_found(format!(
                "delivery {delivery} is not running in this topic; {advice}"
            ))),
            (Self::List, _) => {
                let body = response::fields(StatusCode::OK, |json| write_unknown(json, unknown));
                Ok(body.line(call))
            }
        }
    }
}

/// Writes the field `unknown`, which lists the deliveries that were not valid.
pub(super) fn write_unknown(json: &mut Json, unknown: Vec<u64>) {
    json.name("unknown").array(unknown, |json, delivery| {
        json.short(delivery);
    });
}
