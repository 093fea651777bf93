//! `GET /figures`: the main figures of the last day, for the whole cluster
//! (docs/reference/health-checks.md).

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri};
use axum::response::Response;
use bytes::{Buf, Bytes};
use quorate_auth::Access;
use serde::{Deserialize, Serialize};

use super::{Shared, gather};
use crate::member::{Call, LocalMember};
use crate::metrics::events::millis;
use crate::metrics::figures::{Point, SPAN_MAX, STEP_MS};
use crate::rest::error::ApiError;
use crate::rest::request::parameters;
use crate::rest::response;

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

/// The figures of all members in one step.
#[derive(Debug, PartialEq, Serialize)]
struct ClusterPoint {
    at_ms: u64,
    requests_per_second: f64,
    /// The highest percentile of any member in any ten seconds.
    p99_ms: Option<f64>,
    space_used: Option<u64>,
    space_limit: Option<u64>,
    /// The lowest number in the step, or -1 if the cluster had no leader at some time.
    tolerated_failures: i8,
    backup_age_ms: Option<u64>,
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
        let body = shared.figures.get(span.as_secs(), gather_all(&shared.member, span)).await?;
        call.authorize_read(Access::AnyUser).await?;
        Ok(Bytes::clone(&body))
    };

    let body = super::build_in_budget(&call, &shared.figures_bytes, build).await?;
    Ok(response::of_bytes(StatusCode::OK, body))
}

/// Answers [`FIGURES_CALL`], whose `parameters` follow its beginning.
pub(crate) fn answer(member: &LocalMember, mut parameters: &[u8]) -> Option<Bytes> {
    let since_ms = parameters.try_get_u64().ok()?;
    let step_ms = parameters.try_get_u64().ok()?;

    let points = member.telemetry.figures.points(since_ms, step_ms);
    Some(response::line_of(&points).into())
}

async fn gather_all(member: &LocalMember, span: Duration) -> Result<Bytes, ApiError> {
    let step_ms = millis(span).div_ceil(POINTS_MAX).next_multiple_of(STEP_MS);
    let now_ms = millis(member.clock.best_time());

    // The first step is whole, so that its rate is not too low.
    let since_ms = (now_ms.saturating_sub(millis(span)) / step_ms + 1) * step_ms;
    let since_ms = since_ms.min(now_ms - now_ms % step_ms);

    let request = [FIGURES_CALL, &since_ms.to_be_bytes(), &step_ms.to_be_bytes()].concat();
    let own = member.telemetry.figures.points(since_ms, step_ms);
    let gathered = gather::from_all(member, request.into(), own).await?;

    let points = gathered.documents.into_iter().flat_map(|(_, points)| points);
    let body =
        Body { step_ms, points: combine(points, step_ms, now_ms), missing: gathered.missing };
    Ok(response::line_of(&body).into())
}

/// Combines the points that different members have for the same step.
fn combine(points: impl Iterator<Item = Point>, step_ms: u64, now_ms: u64) -> Vec<ClusterPoint> {
    let mut by_time = BTreeMap::<u64, Vec<Point>>::new();
    for point in points.filter(|point| point.at_ms <= now_ms) {
        by_time.entry(point.at_ms).or_default().push(point);
    }

    let mut combined = Vec::new();
    for (at_ms, points) in by_time {
        let mut sum = Point::default();
        points.iter().for_each(|point| sum.include(point));

        // A member that was cut off lacked a leader, although the cluster had one.
        let leaderless = points.iter().filter(|point| point.lacked_leader).count();
        let had_leader = 2 * leaderless <= points.len();

        // The leader's points end with its process, which must not turn its past into an outage.
        let tolerated_failures = sum.tolerated_failures.or(sum.tolerated_estimate);

        // The last step is incomplete.
        let period = Duration::from_millis((now_ms - at_ms).clamp(1000, step_ms));
        combined.push(ClusterPoint {
            at_ms,
            requests_per_second: sum.requests as f64 / period.as_secs_f64(),
            p99_ms: sum.p99_us.map(|p99_us| f64::from(p99_us) / 1000.0),
            space_used: sum.space.map(|space| space.used),
            space_limit: sum.space.map(|space| space.limit),
            tolerated_failures: tolerated_failures.filter(|_| had_leader).unwrap_or(-1),
            backup_age_ms: sum.backup_age_ms,
        });
    }
    combined
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_member_without_a_leader_is_no_outage_of_the_cluster() {
        let follower = Point { requests: 10, ..Point::default() };
        let leader = Point { tolerated_failures: Some(0), ..follower };
        let cut_off = Point { lacked_leader: true, ..follower };
        let figures = |points: [Point; 3]| {
            let [point] = &combine(points.into_iter(), STEP_MS, 5000)[..] else { panic!() };
            (point.tolerated_failures, point.requests_per_second.to_string())
        };

        assert_eq!(figures([leader, follower, cut_off]), (0, "6".to_owned()));
        assert_eq!(figures([leader, cut_off, cut_off]).0, -1);
        assert_eq!(figures([follower; 3]).0, -1);

        let estimating = Point { tolerated_estimate: Some(1), ..follower };
        assert_eq!(figures([estimating; 3]).0, 1, "the leader's points are lost");
        assert_eq!(figures([leader, estimating, estimating]).0, 0);
    }
}
