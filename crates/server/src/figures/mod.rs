//! A day of a member's main figures, in its memory (docs/operating/monitoring.md#live-status).
//!
//! The member adds a [`Sample`] each second. The samples of ten seconds form a [`Point`]. The
//! points of all members begin at the same times, so that a reader can combine them.

pub(crate) mod combine;

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// The period of a stored point.
pub(crate) const STEP_MS: u64 = 10_000;

/// The period that the points cover.
pub(crate) const SPAN_MAX: Duration = Duration::from_hours(24);

/// The number of points in [`SPAN_MAX`].
const POINTS_MAX: usize = 8640;

/// The figures of one member in one period. A larger period has the worst values of its parts.
#[derive(Clone, Copy, Debug, Default, Deserialize, PartialEq, Eq, Serialize)]
#[serde(default)]
pub(crate) struct Point {
    /// The start of the period, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    /// The number of requests, without streams, probes and waiting calls.
    pub(crate) requests: u64,
    /// The 99th percentile of their durations, in microseconds.
    pub(crate) p99_us: Option<u32>,
    /// The quota that is closer to its limit.
    pub(crate) space: Option<Space>,
    /// The voters that the cluster could lose, if this member has led.
    pub(crate) tolerated_failures: Option<i8>,
    /// The time since the archive last had all writes, if this member has uploaded.
    pub(crate) backup_age_ms: Option<u64>,
}

/// The usage of a quota, in bytes.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, Serialize)]
pub(crate) struct Space {
    pub(crate) used: u64,
    pub(crate) limit: u64,
}

impl Space {
    fn fuller(self, other: Self) -> Self {
        let scaled = |one: Self, other: Self| u128::from(one.used) * u128::from(other.limit);
        if scaled(self, other) < scaled(other, self) { other } else { self }
    }
}

impl Point {
    /// Includes another part of the period, or the same period of another member.
    pub(crate) fn include(&mut self, other: &Self) {
        self.requests = self.requests.saturating_add(other.requests);
        self.p99_us = self.p99_us.max(other.p99_us);
        self.space = self.space.into_iter().chain(other.space).reduce(Space::fuller);
        self.backup_age_ms = self.backup_age_ms.max(other.backup_age_ms);

        let tolerances = self.tolerated_failures.into_iter().chain(other.tolerated_failures);
        self.tolerated_failures = tolerances.min();
    }
}

/// The measurements of one moment.
#[derive(Debug)]
pub(crate) struct Sample {
    /// The moment and its gauges. The figures of the requests follow from `durations`.
    pub(crate) gauges: Point,
    /// The durations of all requests since the member's start.
    pub(crate) durations: Buckets,
}

/// The content of a histogram.
#[derive(Clone, Debug, Default)]
pub(crate) struct Buckets {
    /// Each upper bound, with the number of durations up to it.
    pub(crate) bounds: Vec<(Duration, u64)>,
    pub(crate) total: u64,
}

impl Buckets {
    /// Returns the bound of the 99th percentile of the durations that `earlier` lacks.
    fn p99_since(&self, earlier: &Self) -> Option<Duration> {
        let count = self.total.saturating_sub(earlier.total);
        let rank = count - count / 100;

        let earlier_counts =
            earlier.bounds.iter().map(|(_, count)| *count).chain(std::iter::repeat(0));
        let mut bounds = self.bounds.iter().zip(earlier_counts);
        let found = bounds.find(|((_, now), before)| now.saturating_sub(*before) >= rank);

        // The slowest durations may exceed all bounds.
        let bound = found.map(|(bound, _)| bound).or(self.bounds.last());
        bound.filter(|_| count > 0).map(|(bound, _)| *bound)
    }
}

/// The recent points.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The points, oldest first. The last one is incomplete.
    points: VecDeque<Point>,
    /// The durations before the last point.
    before: Buckets,
    /// The durations of the last sample.
    latest: Buckets,
}

impl Figures {
    pub(crate) fn add(&self, Sample { gauges, durations }: Sample) {
        let state = &mut *self.state.lock();
        let at_ms = gauges.at_ms - gauges.at_ms % STEP_MS;

        if state.points.back().is_none_or(|last| last.at_ms != at_ms) {
            // After a correction of the clock, the points from the future would hide the new ones.
            while state.points.pop_back_if(|last| last.at_ms >= at_ms).is_some() {}
            if state.points.len() == POINTS_MAX {
                state.points.pop_front();
            }

            state.points.push_back(Point { at_ms, ..Point::default() });
            state.before = std::mem::take(&mut state.latest);
        }

        let point = state.points.back_mut().expect("the step has a point");
        point.include(&gauges);
        point.requests = durations.total.saturating_sub(state.before.total);

        let p99 = durations.p99_since(&state.before);
        point.p99_us = p99.map(|p99| u32::try_from(p99.as_micros()).unwrap_or(u32::MAX));
        state.latest = durations;
    }

    /// Returns the points from `since_ms`, combined into steps of `step_ms`.
    pub(crate) fn points(&self, since_ms: u64, step_ms: u64) -> Vec<Point> {
        let state = self.state.lock();
        let first = state.points.partition_point(|point| point.at_ms < since_ms);

        let mut steps: Vec<Point> = Vec::new();
        for point in state.points.range(first..) {
            let at_ms = point.at_ms - point.at_ms % step_ms.max(STEP_MS);
            match steps.last_mut() {
                Some(step) if step.at_ms == at_ms => step.include(point),
                Some(_) | None => steps.push(Point { at_ms, ..*point }),
            }
        }
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a sample after `fast` requests of 1 ms and `slow` ones of 50 ms since the start.
    fn sample(second: u64, fast: u64, slow: u64) -> Sample {
        let total = fast + slow;
        let bounds = vec![(Duration::from_millis(1), fast), (Duration::from_millis(50), total)];
        let gauges = Point { at_ms: second * 1000, ..Point::default() };
        Sample { gauges, durations: Buckets { bounds, total } }
    }

    fn requests(figures: &Figures, step_ms: u64) -> Vec<(u64, u64, Option<u32>)> {
        let points = figures.points(0, step_ms);
        points.iter().map(|point| (point.at_ms / 1000, point.requests, point.p99_us)).collect()
    }

    #[test]
    fn a_point_has_only_the_requests_of_its_own_period() {
        let figures = Figures::default();
        for (second, fast, slow) in [(1, 0, 2), (9, 98, 2), (10, 197, 3), (20, 197, 3)] {
            figures.add(sample(second, fast, slow));
        }

        let expected = [(0, 100, Some(50_000)), (10, 100, Some(1000)), (20, 0, None)];
        assert_eq!(requests(&figures, STEP_MS), expected);
        assert_eq!(requests(&figures, 2 * STEP_MS), [(0, 200, Some(50_000)), (20, 0, None)]);
    }

    #[test]
    fn the_points_cover_a_day_and_follow_a_clock_that_is_set_back() {
        let figures = Figures::default();
        for step in 0..9000 {
            figures.add(sample(10 * step, 0, 0));
        }
        let points = figures.points(0, STEP_MS);
        assert_eq!(Duration::from_millis(points.len() as u64 * STEP_MS), SPAN_MAX);

        figures.add(sample(3610, 0, 0));
        assert_eq!(requests(&figures, STEP_MS), [(3600, 0, None), (3610, 0, None)]);
    }
}
