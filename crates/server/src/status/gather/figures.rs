//! `GET /figures`: the main figures of the last day, for the whole cluster
//! (docs/operating/monitoring.md#live-status).

use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::{Buf, Bytes};
use quorate_auth::Access;
use serde::{Deserialize, Serialize};

use crate::common::duration::millis;
use crate::events::EventKind;
use crate::events::merge::Event;
use crate::figures::combine::{ClusterPoint, add_outage, combine};
use crate::figures::{SPAN_MAX, STEP_MS};
use crate::member::{Call, LocalMember};
use crate::rest::error::ApiError;
use crate::rest::request::parameters;
use crate::rest::response;
use crate::status::{Shared, build_in_budget};

/// The beginning of the peer call that requests a member's points. Their earliest time and their
/// step follow, each in milliseconds and with 64 bits in big-endian order.
pub(crate) const FIGURES_CALL: &[u8] = b"\0figures";

/// The period of a response, unless the request has one.
const SPAN_DEFAULT: Duration = Duration::from_hours(1);

/// The number of points in a response.
const POINTS_MAX: u64 = 360;

#[derive(Deserialize)]
struct Parameters {
    /// The period in seconds.
    span: Option<NonZeroU64>,
}

/// The response body.
#[derive(Serialize)]
struct Body {
    step_ms: u64,
    points: Vec<ClusterPoint>,
    /// The names of the members whose figures were unavailable.
    missing: Vec<String>,
}

/// Handles `GET /figures`, which needs no leader.
pub(crate) async fn show(
    State(shared): State<Arc<Shared>>,
    call: Call,
    uri: Uri,
) -> Result<Response, ApiError> {
    let Parameters { span } = parameters::query(&uri)?;
    let span = span.map_or(SPAN_DEFAULT, |seconds| Duration::from_secs(seconds.get()));
    if span > SPAN_MAX {
        let text = "the members keep these metrics for one day; use a span of at most 86400";
        return Err(ApiError::bad_request(text));
    }

    let build = || async {
        let body = shared.figures.get(span.as_secs(), gather_all(&shared, span)).await?;
        call.authorize_read(Access::AnyUser).await?;
        Ok(Bytes::clone(&body))
    };

    let body = build_in_budget(&call, &shared.figures_bytes, build).await?;
    Ok(response::of_bytes(StatusCode::OK, body))
}

/// Answers [`FIGURES_CALL`], whose `parameters` follow its beginning.
pub(crate) fn answer(member: &LocalMember, mut parameters: &[u8]) -> Option<Bytes> {
    let since_ms = parameters.try_get_u64().ok()?;
    let step_ms = parameters.try_get_u64().ok()?;

    let points = member.telemetry.figures.points(since_ms, step_ms);
    Some(response::line_of(&points).into())
}

async fn gather_all(shared: &Shared, span: Duration) -> Result<Bytes, ApiError> {
    let member = &shared.member;
    let step_ms = millis(span).div_ceil(POINTS_MAX).next_multiple_of(STEP_MS);
    let now_ms = millis(member.clock.best_time());

    // The first step is whole, so that its rate is not too low.
    let since_ms = (now_ms.saturating_sub(millis(span)) / step_ms + 1) * step_ms;
    let since_ms = since_ms.min(now_ms - now_ms % step_ms);

    let request = [FIGURES_CALL, &since_ms.to_be_bytes(), &step_ms.to_be_bytes()].concat();
    let own = member.telemetry.figures.points(since_ms, step_ms);
    let (gathered, merged) = tokio::try_join!(
        super::from_all(member, request.into(), own),
        shared.events.get(0, super::events::gather_all(member)),
    )?;

    let points = gathered.documents.into_iter().flat_map(|(_, points)| points);
    let mut points = combine(points, step_ms, now_ms);

    // The points end with their members' processes, so only the events know an outage of all.
    for outage in merged.events.events.iter().filter_map(|event| outage_before(member, event)) {
        add_outage(&mut points, outage.start.max(since_ms)..outage.end.min(now_ms), step_ms);
    }

    let body = Body { step_ms, points, missing: gathered.missing };
    Ok(response::line_of(&body).into())
}

/// Returns the time without a leader that an event ends, unless it may have been a transfer.
fn outage_before(member: &LocalMember, event: &Event) -> Option<Range<u64>> {
    let duration_ms = event.duration_ms.filter(|_| event.kind == EventKind::Leader)?;
    let is_long = duration_ms >= millis(member.settings.election_timeout);
    is_long.then(|| event.at_ms.saturating_sub(duration_ms)..event.at_ms)
}
