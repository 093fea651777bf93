//! The verdict, the events and the figures (`docs/operating/monitoring.md`).

use quorate_client::{MemberAddOptions, PutOptions, RangeOptions, TopicOptions};
use quorate_harness::clients::caller::Caller;
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{tenants, wait_for};
use quorate_server::report::{Event, EventKind, Events};
use quorate_servers::{Cluster, Member, logs};
use serde_json::{Value, json};

async fn get(member: &Member, path: &str) -> Value {
    member.send(&Request::new("GET", path)).await.json()
}

async fn events(member: &Member) -> Events {
    serde_json::from_value(get(member, "/events").await).unwrap()
}

/// Waits until `member` reports an event whose text contains `text`, and returns the newest.
async fn event(member: &Member, text: &str) -> Event {
    let find =
        async || events(member).await.events.into_iter().rfind(|event| event.text.contains(text));
    wait_for(text, find).await
}

/// Waits until the verdict at `member` has this health, and returns the verdict.
async fn verdict(member: &Member, health: &str) -> Value {
    let verdict = async || {
        let verdict = get(member, "/cluster").await["verdict"].take();
        (verdict["health"] == health).then_some(verdict)
    };
    wait_for(health, verdict).await
}

#[tokio::test(start_paused = true)]
async fn a_lost_leader_leaves_an_election_with_its_true_gap() {
    let cluster = Cluster::start(3).await;
    let old = cluster.leader().await;
    let name = &cluster.members[old].name;
    let observer = &cluster.members[(old + 1) % 3];
    verdict(observer, "healthy").await;

    cluster.partition(&[old]);
    let degraded = verdict(observer, "degraded").await;
    assert_eq!(degraded["tolerated_failures"], 0);
    assert_eq!(degraded["findings"][1]["member"], json!(name), "{degraded}");

    let election = event(observer, "without a leader").await;
    assert!(election.member.as_ref() != Some(name));
    assert!(election.duration_ms >= Some(1000), "the gap includes the election timeout");
    assert_eq!(events(observer).await.missing, [name.as_str()]);

    let cut_off = verdict(&cluster.members[old], "no_leader").await;
    assert_eq!(
        cut_off["findings"][0]["cause"],
        "1 of 3 voters are reachable. That is not a majority."
    );

    cluster.heal();
    assert_eq!(verdict(observer, "healthy").await["tolerated_failures"], 1);
    assert!(events(observer).await.missing.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_isolated_majority_is_not_called_reachable() {
    let cluster = Cluster::start(5).await;
    for member in &cluster.members[..3] {
        member.server().set_isolated(true);
    }

    for member in [&cluster.members[0], &cluster.members[4]] {
        let verdict = verdict(member, "no_leader").await;
        let summary = "All 5 members respond. Too few of them can reach each other.";
        assert_eq!(verdict["summary"], summary);
        assert_eq!(
            verdict["findings"][0]["cause"],
            "At most 2 of 5 voters are connected. That is not a majority."
        );
        assert!(event(member, " no leader").await.text.ends_with(" no leader."));
    }
}

#[tokio::test(start_paused = true)]
async fn history_fills_the_quota_with_a_warning_only_if_its_retention_is_set() {
    for (retention, health) in
        [(None, "healthy"), (Some("--auto-compaction-retention=1h"), "degraded")]
    {
        let flags = Vec::from_iter(retention.into_iter().chain(["--quota-backend-bytes=1000000"]));
        let cluster = Cluster::start_with(1, &flags).await;
        let member = &cluster.members[0];
        let client = member.client(WAIT_MAX);

        client.put("live", vec![0; 750_000], PutOptions::new()).await.unwrap();
        for _ in 0..4 {
            client.put("changing", vec![0; 40_000], PutOptions::new()).await.unwrap();
        }

        let mut body = get(member, "/cluster").await;
        let quota = body["members"][0]["status"]["quotas"]["disk"].take();
        assert!(quota["used"].as_u64() > Some(900_000), "{quota}");
        assert_eq!(body["verdict"]["health"], health, "{quota}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_has_a_beginning_and_an_end() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    member.limit_space(Some(0));
    while client.put("k", vec![0; 1 << 20], PutOptions::new()).await.is_ok() {}
    verdict(member, "writes_fail").await;
    assert!(event(member, "n1 cannot serve, because its disk is full.").await.is_problem);

    member.limit_space(None);
    let end = event(member, "Resolved after").await;
    assert!(end.kind == EventKind::Recovered && end.text.ends_with("its disk is full."), "{end:?}");
    verdict(member, "healthy").await;
}

#[tokio::test(start_paused = true)]
async fn an_alarm_is_an_event_even_after_the_warning_about_its_quota() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes=1000000"]).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    client.put("a", vec![0; 920_000], PutOptions::new()).await.unwrap();
    event(member, "of its quota of disk space").await;

    // The alarm may already reject this put.
    client.put("b", vec![0; 200_000], PutOptions::new()).await.ok();
    event(member, "Alarm NOSPACE rejects new data, because n1 exceeds its quota").await;

    let all = events(member).await.events;
    assert!(all.iter().all(|event| event.kind != EventKind::Recovered), "{all:?}");
}

#[tokio::test(start_paused = true)]
async fn a_nearly_full_volume_is_an_event_and_a_finding_while_writes_still_work() {
    let mut cluster = Cluster::start(3).await;
    cluster.members[2].volume.free_bytes = 500_000_000;
    cluster.members[2].resize();

    let other = &cluster.members[0];
    event(other, "n3 has only 476.8 MiB free").await;
    assert_eq!(verdict(other, "degraded").await["findings"][0]["member"], "n3");
    cluster.members[2].client(WAIT_MAX).put("k", "", PutOptions::new()).await.unwrap();

    logs::wait_for("this member has only").await;
    assert_eq!(logs::text().matches("this member has only").count(), 1);

    let page = cluster.members[2].metrics().await;
    assert!(page.value("quorate_volume_free_bytes") < page.value("quorate_volume_free_min_bytes"));

    cluster.members[2].volume = cluster.members[0].volume;
    cluster.members[2].resize();
    logs::wait_for("enough free space again").await;
}

#[tokio::test(start_paused = true)]
async fn a_full_topic_is_an_event_until_it_has_space_again() {
    let cluster = Cluster::start_with(1, &["--quota-backend-bytes=1000000"]).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    client.create_topic("jobs", TopicOptions::new()).await.unwrap();
    client.append("jobs", [vec![0; 300_000]]).await.unwrap();
    event(member, "A topic is full").await;

    client.delete_topic("jobs").await.unwrap();
    assert!(event(member, "Resolved after").await.text.contains("A topic is full"));
}

#[tokio::test(start_paused = true)]
async fn a_change_of_the_members_appears_once() {
    let cluster = Cluster::start_with(3, &["--strict-reconfig-check=false"]).await;
    let member = &cluster.members[0];

    // A member compares with the members that it knew a second earlier, as the leader's figures do.
    let knows_voters = async || {
        let points = get(member, "/figures").await["points"].take();
        points.as_array()?.iter().any(|point| point["tolerated_failures"] == 1).then_some(())
    };
    wait_for("the figures of a leader", knows_voters).await;

    let urls = ["http://127.0.0.1:4".to_owned()];
    member
        .client(WAIT_MAX)
        .member_add(&urls, MemberAddOptions::new().name("n4").learner())
        .await
        .unwrap();

    let added = async || {
        let mut found = events(member).await.events;
        found.retain(|event| event.text == "n4 was added as a learner at http://127.0.0.1:4.");
        found.iter().any(|event| event.observers.len() > 1).then_some(found)
    };
    assert_eq!(wait_for("several observers", added).await.len(), 1);

    // Only the first member was told the name.
    for member in &cluster.members {
        assert_eq!(verdict(member, "degraded").await["findings"][0]["member"], "n4");
        assert_eq!(events(member).await.missing, [""; 0]);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_administrator_sees_the_changes_of_users() {
    let cluster = Cluster::start(2).await;
    tenants::create(&Caller::new(cluster.members[0].channel())).await;

    let nobody = Caller::new(cluster.members[1].channel());
    let seen_by = async |user| nobody.login(user).await.http("GET /events", "").await.text().await;

    let all = seen_by("root").await;
    assert!(all.contains(" added user alice.") && all.contains(" enabled users."), "{all}");
    let public = seen_by("alice").await;
    assert!(public.contains("leads in term") && !public.contains("alice"), "{public}");
}

#[tokio::test(start_paused = true)]
async fn the_figures_have_the_requests_of_all_members() {
    let cluster = Cluster::start(3).await;
    let [first, second, _] = &cluster.members[..] else { panic!("three members run") };
    let has_requests = |figures: &Value| {
        let points = figures["points"].as_array().unwrap();
        points.iter().any(|point| point["p99_ms"].is_number() && point["space_used"].is_number())
    };
    assert!(!has_requests(&get(first, "/figures").await));

    second.client(WAIT_MAX).get("k", RangeOptions::new()).await.unwrap();
    wait_for("the request", async || has_requests(&get(first, "/figures").await).then_some(()))
        .await;

    assert_eq!(get(first, "/figures?span=86400").await["step_ms"], 240_000);
    for path in ["/figures?span=86401", "/figures?span=1h", "/events?limit=0"] {
        assert_eq!(first.send(&Request::new("GET", path)).await.status, 400, "{path}");
    }
}
