//! Leader priorities, and the operator's transfers that suspend them.

use std::time::Duration;

use quorate_client::{ErrorKind, MoveLeaderOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member};
use serde_json::Value;
use tokio::time::sleep;

/// The election timeout.
const TIMEOUT: Duration = Duration::from_millis(200);

/// A time in which a preferred member without setbacks becomes the leader.
const SETTLED: Duration = TIMEOUT.saturating_mul(15);

/// Starts members with these priorities, and waits until the last one leads.
async fn start(priorities: [u32; 3]) -> Cluster {
    let mut cluster =
        Cluster::new(3).with_flags(&["--heartbeat-interval=50", "--election-timeout=200"]);
    for (member, priority) in cluster.members.iter_mut().zip(priorities) {
        member.flags.push(format!("--leader-priority={priority}"));
    }
    cluster.start_all().await;

    sleep(SETTLED).await;
    assert_eq!(cluster.leader().await, 2);
    cluster
}

async fn restart(member: &mut Member) {
    member.stop().await;
    sleep(3 * TIMEOUT).await;
    member.start().await;
    member.wait_until_ready().await;
}

async fn status(member: &Member) -> Value {
    serde_json::from_str(&member.send(&Request::new("GET", "/status")).await.body).unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_clean_stop_passes_the_leadership_to_the_next_priority_and_suspends_nothing() {
    let mut cluster = start([0, 1, 2]).await;

    cluster.members[2].server().prepare_stop().await;
    assert_eq!(cluster.leader().await, 1);
    restart(&mut cluster.members[2]).await;
    assert_eq!(cluster.leader().await, 1, "the member has only just started");

    sleep(SETTLED).await;
    let settled = status(&cluster.members[2]).await;
    assert_eq!((&settled["role"], &settled["leader_priority"]), (&"Leader".into(), &2.into()));
    assert_eq!(settled["priorities_suspended_ms"], Value::Null);

    sleep(2 * SETTLED).await;
    assert_eq!(status(&cluster.members[2]).await["term"], settled["term"]);
}

#[tokio::test(start_paused = true)]
async fn a_member_that_keeps_failing_stops_attracting_the_leadership() {
    let mut cluster = start([0, 0, 1]).await;

    // The member must then be healthy for 10 election timeouts, for 20, and from then on for 40.
    let mut has_led = Vec::new();
    for _ in 0..5 {
        restart(&mut cluster.members[2]).await;
        sleep(2 * SETTLED).await;
        has_led.push(cluster.leader().await == 2);
    }
    assert_eq!(has_led, [true, true, false, false, false]);

    sleep(SETTLED).await;
    assert_eq!(cluster.leader().await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_follower_forwards_a_move_whose_suspension_survives_restarts() {
    let mut cluster = start([0, 0, 1]).await;
    let [first, second, preferred] = [0, 1, 2].map(|index| cluster.members[index].server().id());
    let client = cluster.members[0].client(WAIT_MAX);
    let endpoint = cluster.members[0].endpoint();

    let stale = MoveLeaderOptions::new().leader(second).target(first);
    let rejected = client.move_leader(&endpoint, stale).await.unwrap_err();
    assert_eq!(rejected.kind(), Some(ErrorKind::NotLeader));

    let suspension = Some(Duration::from_secs(60));
    let request = MoveLeaderOptions::new().leader(preferred).target(second).suspension(suspension);
    let moved = client.move_leader(&endpoint, request).await.unwrap();
    assert_eq!((moved.leader, moved.suspension), (second, suspension));

    // In the end, no process that has heard the order itself is left.
    for member in &mut cluster.members {
        restart(member).await;
        sleep(TIMEOUT).await;
    }
    let leader = &cluster.members[cluster.leader().await];
    let remaining = status(leader).await["priorities_suspended_ms"].as_u64().unwrap();
    assert!((50_000..=58_000).contains(&remaining), "{remaining}");
}

#[tokio::test(start_paused = true)]
async fn the_move_of_an_etcd_client_needs_the_leader_and_suspends_the_priorities() {
    let cluster = start([0, 0, 1]).await;
    let [follower, _, preferred] = &cluster.members[..] else { unreachable!() };
    let client = follower.client(WAIT_MAX);
    let target = follower.server().id();

    let plain = MoveLeaderOptions::new().target(target);
    let rejected = client.move_leader(&follower.endpoint(), plain.clone()).await.unwrap_err();
    assert_eq!(rejected.kind(), Some(ErrorKind::NotLeader));

    preferred.client(WAIT_MAX).move_leader(&preferred.endpoint(), plain).await.unwrap();
    sleep(2 * SETTLED).await;
    assert_eq!(cluster.leader().await, 0);
    let remaining = status(follower).await["priorities_suspended_ms"].as_u64().unwrap();
    assert_eq!((remaining + 500) / 1000, 594, "the default is ten minutes");

    // A move to the leader itself changes only the suspension.
    let resume = MoveLeaderOptions::new().leader(target).target(target).suspension(Duration::ZERO);
    client.move_leader(&follower.endpoint(), resume).await.unwrap();
    sleep(2 * TIMEOUT).await;
    assert_eq!(cluster.leader().await, 2);
}
