//! The figures of a cluster, which are combined from those of its members.
//!
//! A member's points end with its process. A figure that no remaining point has is unknown, and a
//! sum over some of the members is only a minimum.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use super::Point;

/// The figures of all members in one step.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct ClusterPoint {
    pub(crate) at_ms: u64,
    /// True if all members have recorded the whole step. Otherwise, the requests and their latency
    /// are only minimums.
    is_complete: bool,
    requests_per_second: Option<f64>,
    /// The highest percentile of any member in any ten seconds.
    p99_ms: Option<f64>,
    space_used: Option<u64>,
    space_limit: Option<u64>,
    /// The lowest number that a leader has recorded in the step, or -1 if it includes an outage.
    tolerated_failures: Option<i8>,
    backup_age_ms: Option<u64>,
}

/// Combines the points of the members. `records` has those of each member, oldest first, and is
/// empty for a member that has sent none. The members have last changed at `changed_at_ms`.
pub(crate) fn combine(
    records: &[Vec<Point>],
    changed_at_ms: Option<u64>,
    step_ms: u64,
    now_ms: u64,
) -> Vec<ClusterPoint> {
    let mut by_time = BTreeMap::<u64, Vec<&Point>>::new();
    for point in records.iter().flatten().filter(|point| point.at_ms <= now_ms) {
        by_time.entry(point.at_ms).or_default().push(point);
    }

    // A member may have restarted during its first step, and a removed one has no record at all.
    let first_steps = records.iter().filter_map(|points| Some(points.first()?.at_ms));
    let incomplete_until_ms = first_steps.max().max(changed_at_ms);

    let mut combined = Vec::new();
    for (at_ms, points) in by_time {
        let is_complete = points.len() == records.len() && Some(at_ms) > incomplete_until_ms;
        let mut sum = Point::default();
        for point in points {
            sum.include(point);
        }

        // The last step has not ended.
        let period = Duration::from_millis((now_ms - at_ms).clamp(1000, step_ms));
        let rate = sum.requests as f64 / period.as_secs_f64();

        combined.push(ClusterPoint {
            at_ms,
            is_complete,
            requests_per_second: (is_complete || sum.requests > 0).then_some(rate),
            p99_ms: sum.p99_us.map(|p99_us| f64::from(p99_us) / 1000.0),
            space_used: sum.space.map(|space| space.used),
            space_limit: sum.space.map(|space| space.limit),
            tolerated_failures: sum.tolerated_failures,
            backup_age_ms: sum.backup_age_ms,
        });
    }
    combined
}

/// Marks the steps of a time without a leader, and adds those that no member has recorded. `points`
/// stays sorted.
pub(crate) fn add_outage(points: &mut Vec<ClusterPoint>, outage_ms: Range<u64>, step_ms: u64) {
    if outage_ms.is_empty() {
        return;
    }

    for step in outage_ms.start / step_ms..outage_ms.end.div_ceil(step_ms) {
        let at_ms = step * step_ms;
        let position = points.partition_point(|point| point.at_ms < at_ms);

        if points.get(position).is_none_or(|point| point.at_ms != at_ms) {
            points.insert(position, ClusterPoint { at_ms, ..ClusterPoint::default() });
        }
        points[position].tolerated_failures = Some(-1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::STEP_MS;

    /// Returns the points of a member that has served `requests` in each of these steps.
    fn record(steps: Range<u64>, requests: u64) -> Vec<Point> {
        steps.map(|step| Point { at_ms: step * STEP_MS, requests, ..Point::default() }).collect()
    }

    /// Describes the rates of requests in the first four steps.
    fn rates(records: &[Vec<Point>], changed_at_ms: Option<u64>) -> Vec<String> {
        let describe = |point: ClusterPoint| match point.requests_per_second {
            Some(rate) if point.is_complete => rate.to_string(),
            Some(rate) => format!("at least {rate}"),
            None => "unknown".to_owned(),
        };
        combine(records, changed_at_ms, STEP_MS, 4 * STEP_MS).into_iter().map(describe).collect()
    }

    #[test]
    fn an_outage_of_all_members_gets_its_steps() {
        let healthy =
            |at_ms| ClusterPoint { at_ms, tolerated_failures: Some(1), ..ClusterPoint::default() };
        let mut points = vec![healthy(40_000), healthy(50_000)];
        add_outage(&mut points, 25_000..45_000, STEP_MS);

        let steps = points.iter().map(|point| (point.at_ms / 1000, point.tolerated_failures));
        let expected = [(20, Some(-1)), (30, Some(-1)), (40, Some(-1)), (50, Some(1))];
        assert_eq!(Vec::from_iter(steps), expected);
    }

    #[test]
    fn a_lost_record_is_a_gap_or_a_minimum_and_never_a_zero() {
        let restarted = [record(0..4, 0), record(2..4, 0)];
        assert_eq!(rates(&restarted, None), ["unknown", "unknown", "unknown", "0"]);

        let missing = [record(0..4, 20), Vec::new()];
        assert_eq!(rates(&missing, None), ["at least 2"; 4]);

        let after_removal = rates(&[record(0..4, 0)], Some(15_000));
        assert_eq!(after_removal, ["unknown", "unknown", "0", "0"]);
    }

    #[test]
    fn the_tolerated_failures_are_unknown_without_the_record_of_the_leader() {
        let followers = combine(&[record(0..1, 0), record(0..1, 0)], None, STEP_MS, STEP_MS);
        assert_eq!(followers[0].tolerated_failures, None);
    }
}
