//! The figures of a cluster, which are combined from those of its members.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;

use super::Point;

/// The figures of all members in one step.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(crate) struct ClusterPoint {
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

/// Combines the points that different members have for the same step.
pub(crate) fn combine(
    points: impl Iterator<Item = Point>,
    step_ms: u64,
    now_ms: u64,
) -> Vec<ClusterPoint> {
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

/// Adds the steps of a time without a leader that no member has recorded. `points` stays sorted.
pub(crate) fn add_outage(points: &mut Vec<ClusterPoint>, outage_ms: Range<u64>, step_ms: u64) {
    if outage_ms.is_empty() {
        return;
    }

    let last_step = (outage_ms.end - 1) / step_ms;
    for step in outage_ms.start / step_ms..=last_step {
        let at_ms = step * step_ms;
        match points.binary_search_by_key(&at_ms, |point| point.at_ms) {
            // The members have recorded only the part of this step that follows their start.
            Ok(position) if step == last_step => points[position].tolerated_failures = -1,
            Ok(_) => {}
            Err(position) => {
                let point =
                    ClusterPoint { at_ms, tolerated_failures: -1, ..ClusterPoint::default() };
                points.insert(position, point);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::figures::STEP_MS;

    #[test]
    fn an_outage_of_all_members_gets_its_steps() {
        let healthy =
            |at_ms| ClusterPoint { at_ms, tolerated_failures: 1, ..ClusterPoint::default() };
        let mut points = vec![healthy(40_000), healthy(50_000)];
        add_outage(&mut points, 25_000..45_000, STEP_MS);

        let steps = points.iter().map(|point| (point.at_ms / 1000, point.tolerated_failures));
        assert_eq!(Vec::from_iter(steps), [(20, -1), (30, -1), (40, -1), (50, 1)]);
    }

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
