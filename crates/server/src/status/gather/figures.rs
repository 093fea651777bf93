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

use super::events::Merged;
use crate::common::duration::millis;
use crate::events::EventKind;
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

    // The step before it shows whether a member's record reaches back that far.
    let asked_ms = since_ms.saturating_sub(step_ms);
    let request = [FIGURES_CALL, &asked_ms.to_be_bytes(), &step_ms.to_be_bytes()].concat();
    let own = member.telemetry.figures.points(asked_ms, step_ms);
    let (gathered, merged) = tokio::try_join!(
        super::from_all(member, request.into(), own),
        shared.events.get(0, super::events::gather_all(member)),
    )?;

    let mut records = Vec::from_iter(gathered.documents.into_iter().map(|(_, points)| points));
    records.extend(gathered.missing.iter().map(|_| Vec::new()));
    let last_change = merged.events.events.iter().rfind(|event| event.kind == EventKind::Member);

    let mut points = combine(&records, last_change.map(|event| event.at_ms), step_ms, now_ms);
    points.retain(|point| point.at_ms >= since_ms);

    // The points end with their members' processes, so only the events can prove an outage.
    for outage in outages(&merged, now_ms, member.settings.election_timeout) {
        add_outage(&mut points, outage.start.max(since_ms)..outage.end.min(now_ms), step_ms);
    }

    let body = Body { step_ms, points, missing: gathered.missing };
    Ok(response::line_of(&body).into())
}

/// Returns the proven times without a leader, except those that may have been a transfer.
fn outages(merged: &Merged, now_ms: u64, election_timeout: Duration) -> Vec<Range<u64>> {
    let elections = merged.events.events.iter().filter(|event| event.kind == EventKind::Leader);
    let ends_ms = elections.map(|event| event.at_ms).chain([now_ms]);

    let outage = |end_ms| Some(merged.absences.outage_until(end_ms)?.at_ms..end_ms);
    let is_long = |outage: &Range<u64>| outage.end - outage.start >= millis(election_timeout);
    ends_ms.filter_map(outage).filter(is_long).collect()
}
