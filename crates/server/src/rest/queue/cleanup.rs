//! `/redrive` and `/purge`, which act on messages without a delivery.
//!
//! **Invariant:** an empty list of `ids` selects nothing, and `null` is an error. A script whose
//! search has found no message therefore cannot change all of them.

use axum::extract::Request;
use axum::http::StatusCode;
use quorate_proto::v1::{MessageState, PurgeRequest, PurgeResponse, RedriveRequest};
use quorate_queue::Error::TooManyIds;
use quorate_queue::check::MESSAGES_MAX;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::State;
use crate::api::queue;
use crate::member::Call;
use crate::rest::error::ApiError;
use crate::rest::request::{self, present};
use crate::rest::{Parsed, Reply, parse, response};

const REDRIVE_EXAMPLE: &str = r#"{"topic":"jobs","ids":[7]}"#;
const PURGE_EXAMPLE: &str = r#"{"topic":"jobs","state":"dead","ids":[7]}"#;

/// An id that no message has.
const UNUSED_ID: u64 = 0;

/// The body of `POST /redrive`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Redrive<'a> {
    topic: String,
    /// The maximum number of messages; 0 means the limit.
    #[serde(default)]
    max: u32,
    #[serde(default)]
    after_id: u64,
    #[serde(borrow, default, deserialize_with = "present")]
    ids: Option<&'a RawValue>,
}

/// Handles `POST /redrive`.
pub(crate) async fn redrive(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let request = parse(&call, body, parse_redrive).await?;

    let _charge = request::charge_lists(&call, size_of_val(request.ids.as_slice()))?;
    let redriven = queue::redrive(&call, session, request).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.field("moved", redriven.moved).field("remaining", redriven.remaining);
        json.field("last_id", redriven.last_id);
    });
    Ok(body.line(&call))
}

fn parse_redrive(body: &[u8]) -> Result<RedriveRequest, ApiError> {
    let Redrive { topic, max, after_id, ids } = request::json(body, REDRIVE_EXAMPLE)?;
    Ok(RedriveRequest { topic, max, after_id, ids: parse_ids(ids, REDRIVE_EXAMPLE)? })
}

/// The body of `POST /purge`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Purge<'a> {
    topic: String,
    #[serde(default)]
    all: bool,
    #[serde(default, deserialize_with = "present")]
    state: Option<State>,
    #[serde(borrow, default, deserialize_with = "present")]
    ids: Option<&'a RawValue>,
}

/// Handles `POST /purge`.
pub(crate) async fn purge(call: Call, request: Request) -> Reply {
    let Parsed { session, body, .. } = Parsed::of(&call, request).await?;
    let request = parse(&call, body, parse_purge).await?;

    let _charge = request::charge_lists(&call, size_of_val(request.ids.as_slice()))?;
    let PurgeResponse { purged, remaining } = queue::purge(&call, session, request).await?;

    let body = response::fields(StatusCode::OK, |json| {
        json.field("purged", purged).field("remaining", remaining);
    });
    Ok(body.line(&call))
}

fn parse_purge(body: &[u8]) -> Result<PurgeRequest, ApiError> {
    let Purge { topic, all, state, ids } = request::json(body, PURGE_EXAMPLE)?;
    let state = state.map(|state| MessageState::from(state).into());
    Ok(PurgeRequest { topic, all, state, ids: parse_ids(ids, PURGE_EXAMPLE)? })
}

/// Parses the optional field `ids`.
fn parse_ids(list: Option<&RawValue>, example: &str) -> Result<Vec<u64>, ApiError> {
    let Some(list) = list else { return Ok(Vec::new()) };
    let ids = request::list(list, MESSAGES_MAX, TooManyIds, example)
        .map_err(|error| error.within("ids"))?;

    // Protobuf cannot distinguish an empty list from an absent one, which allows any id.
    Ok(if ids.is_empty() { vec![UNUSED_ID] } else { ids })
}
