//! The events and the figures after partitions and restarts, compared with what has really happened
//! (`docs/operating/monitoring.md#events`).

use std::fs;
use std::ops::Range;
use std::time::Duration;

use quorate_backup::data_dir::files;
use quorate_client::PutOptions;
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_server::report::{Event, EventKind, Events};
use quorate_servers::Cluster;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, sleep};

const STEP_MS: u64 = 10_000;

/// The time in which a leader notices that it has lost its majority, and records that.
const NOTICE_MS: u64 = 3000;

/// The interval of the heartbeats, and the time in which the test notices a new leader.
const PRECISION_MS: u64 = 300;

/// A cluster of three members, and the times in which the test has left it without a leader.
struct History {
    cluster: Cluster,
    /// A moment, and its time in the members' records.
    origin: Instant,
    origin_ms: u64,
    outages_ms: Vec<Range<u64>>,
}

#[derive(Debug, Deserialize)]
struct Point {
    at_ms: u64,
    is_complete: bool,
    requests_per_second: Option<f64>,
    tolerated_failures: Option<i8>,
}

#[tokio::test(start_paused = true)]
async fn an_outage_keeps_its_length_when_its_only_witness_restarts() {
    let mut history = History::start().await;
    let begun_ms = history.now_ms();
    history.cluster.members[0].stop().await;
    history.cluster.members[2].stop().await;
    pass(30).await;

    history.cluster.members[1].stop().await;
    pass(5).await;
    history.cluster.members[1].start().await;
    pass(7).await;
    history.cluster.members[0].start().await;
    history.end_outage(begun_ms).await;

    let [outage] = &history.check(1).await[..] else { panic!("one outage has happened") };
    assert!(outage.is_minimum && outage.text.contains("after at least"), "{outage:?}");

    history.restart(2).await;
    history.check(2).await;
}

#[tokio::test(start_paused = true)]
async fn an_isolated_follower_is_no_outage_even_after_all_have_restarted() {
    let mut history = History::start().await;
    let leader = history.cluster.leader().await;
    let isolated = (leader + 1) % 3;
    let other = (leader + 2) % 3;

    // Each follower has been without a leader, but never at the same time.
    for follower in [other, isolated] {
        history.cluster.partition(&[follower]);
        pass(21).await;
        history.cluster.heal();
        pass(5).await;
    }
    history.restart(other).await;
    history.check(isolated).await;

    let begun_ms = history.now_ms();
    history.cluster.members[leader].stop().await;
    history.end_outage(begun_ms).await;
    history.restart(leader).await;
    history.check(isolated).await;

    let begun_ms = history.now_ms();
    for member in &mut history.cluster.members {
        member.stop().await;
    }
    pass(5).await;
    history.cluster.members[isolated].start().await;
    history.cluster.members[other].start().await;
    history.end_outage(begun_ms).await;
    history.check(isolated).await;
}

#[tokio::test(start_paused = true)]
async fn an_outage_does_not_include_the_earlier_isolation_of_a_voter() {
    let mut history = History::start().await;
    let leader = history.cluster.leader().await;
    let isolated = (leader + 1) % 3;
    history.cluster.partition(&[isolated]);
    pass(20).await;

    let begun_ms = history.now_ms();
    history.cluster.members[leader].stop().await;
    pass(2).await;
    history.cluster.heal();
    history.end_outage(begun_ms).await;

    let [outage] = &history.check(isolated).await[..] else { panic!("one outage has happened") };
    assert!(!outage.is_minimum, "{outage:?}");
}

#[tokio::test(start_paused = true)]
async fn the_requests_of_a_restarted_member_are_a_gap() {
    let mut history = History::start().await;
    let leader = history.cluster.leader().await;
    let observer = (leader + 1) % 3;
    let client = history.cluster.members[leader].client(WAIT_MAX);
    for _ in 0..25 {
        client.put("k", "", PutOptions::new()).await.unwrap();
        pass(1).await;
    }

    let points = history.points(observer).await;
    let has_requests = |point: &Point| point.is_complete && point.requests_per_second > Some(0.5);
    assert!(points.iter().any(has_requests), "{points:#?}");

    let restarted_ms = history.now_ms();
    history.restart(leader).await;
    pass(22).await;

    let points = history.points(observer).await;
    for point in points.iter().filter(|point| point.at_ms + STEP_MS <= restarted_ms) {
        assert!(!point.is_complete && point.requests_per_second != Some(0.0), "{points:#?}");
        assert_eq!(point.tolerated_failures, None, "{points:#?}");
    }
    let is_idle = |point: &Point| point.is_complete && point.requests_per_second == Some(0.0);
    assert!(points.iter().any(is_idle), "{points:#?}");
}

#[tokio::test(start_paused = true)]
async fn the_files_of_the_dashboard_are_no_requests_of_clients() {
    let history = History::start().await;
    pass(10).await;

    let begun_ms = history.now_ms();
    for path in ["/", "/dashboard/app.js", "/login"] {
        assert_eq!(history.cluster.members[0].send(&Request::new("GET", path)).await.status, 200);
    }
    pass(2).await;

    let points = history.points(0).await;
    let mut recent = points.iter().filter(|point| begun_ms < point.at_ms + STEP_MS);
    assert!(recent.all(|point| point.requests_per_second <= Some(0.0)), "{points:#?}");
}

async fn pass(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

impl History {
    async fn start() -> Self {
        let cluster = Cluster::new(3);

        // The disks are in memory, but the events survive a restart only in a real directory.
        for member in &cluster.members {
            fs::create_dir_all(files(&member.data_dir)).unwrap();
        }

        let origin = Instant::now();
        let mut history = Self { cluster, origin, origin_ms: 0, outages_ms: Vec::new() };
        history.cluster.start_all().await;

        history.origin_ms = history.events(0).await[0].at_ms;
        pass(2).await;
        history
    }

    fn now_ms(&self) -> u64 {
        self.origin_ms + u64::try_from(self.origin.elapsed().as_millis()).unwrap()
    }

    /// Stops a member if it runs, starts it, and waits until it serves.
    async fn restart(&mut self, index: usize) {
        let member = &mut self.cluster.members[index];
        member.halt().await;
        member.start().await;
        member.wait_until_ready().await;
    }

    /// Waits for a leader, and notes that there has been none since `begun_ms`.
    async fn end_outage(&mut self, begun_ms: u64) {
        self.cluster.leader().await;
        self.outages_ms.push(begun_ms..self.now_ms());
        pass(2).await;
    }

    async fn get(&self, index: usize, path: &str) -> Value {
        self.cluster.members[index].send(&Request::new("GET", path)).await.json()
    }

    async fn events(&self, index: usize) -> Vec<Event> {
        serde_json::from_value::<Events>(self.get(index, "/events").await).unwrap().events
    }

    async fn points(&self, index: usize) -> Vec<Point> {
        serde_json::from_value(self.get(index, "/figures").await["points"].take()).unwrap()
    }

    /// Asserts that a member reports the true outages and no others, and returns their events.
    async fn check(&self, index: usize) -> Vec<Event> {
        let truth = &self.outages_ms;
        let mut events = self.events(index).await;
        events.retain(|event| event.kind == EventKind::Leader);

        // The first election has founded the cluster.
        events.remove(0);
        assert_eq!(events.len(), truth.len(), "{truth:?}: {events:#?}");

        for (event, outage) in events.iter().zip(truth) {
            let begun_ms = event.at_ms - event.duration_ms.expect("a majority has its record");
            let plausible_ms = outage.start - PRECISION_MS..outage.start + NOTICE_MS;
            assert!(plausible_ms.contains(&begun_ms), "{outage:?}: {event:#?}");
            assert!(event.at_ms.abs_diff(outage.end) < PRECISION_MS, "{outage:?}: {event:#?}");
        }

        self.check_chart(&self.points(index).await);
        events
    }

    /// Asserts that the steps of the true outages are marked, and no others.
    fn check_chart(&self, points: &[Point]) {
        let truth = &self.outages_ms;
        let marked = points.iter().filter(|point| point.tolerated_failures == Some(-1));
        let marked = Vec::from_iter(marked.map(|point| point.at_ms..point.at_ms + STEP_MS));

        for step in &marked {
            let is_near = |outage: &Range<u64>| {
                step.start < outage.end + PRECISION_MS && outage.start < step.end + PRECISION_MS
            };
            assert!(truth.iter().any(is_near), "{step:?} is not in {truth:?}");
        }

        for outage in truth {
            for at_ms in (outage.start + NOTICE_MS..outage.end - PRECISION_MS).step_by(100) {
                let is_marked = marked.iter().any(|step| step.contains(&at_ms));
                assert!(is_marked, "{at_ms} of {outage:?} is not in {marked:?}");
            }
        }
    }
}
