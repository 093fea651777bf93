//! The topics in the metrics, the status and the usage.

use std::time::Duration;

use quorate_client::{PutOptions, TopicOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{RETAIN, fill};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, NackRequest, TopicSettings};
use quorate_servers::{Cluster, Member};
use serde_json::{Value, json};
use tokio::time::sleep;

const HOUR_MS: u64 = 3_600_000;

async fn status(member: &Member) -> Value {
    member.send(&Request::new("GET", "/status")).await.json()
}

/// Starts a member, and waits for the cluster version that topics need for their settings.
async fn start(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(1, flags).await;
    cluster.members[0]
        .metrics_where("topics have a limit", |page| {
            page.sum("quorate_queue_usage_max_bytes") > 0.0
        })
        .await;
    cluster
}

/// Fills the topic `jobs`: 4 messages wait, 3 are delayed, 2 run, and 1 is dead. Another topic has
/// one message.
async fn fill_jobs(member: &Member) {
    let client = member.client(WAIT_MAX);
    let mut queue = QueueClient::new(member.channel());
    let settings = Some(TopicSettings {
        max_deliveries: Some(1),
        max_bytes: Some(105),
        ..TopicSettings::default()
    });
    queue.create_topic(CreateTopicRequest { topic: "jobs".into(), settings }).await.unwrap();

    client.append("jobs", ["0123456789"; 7]).await.unwrap();
    let taken = client.take_with_ack("jobs", 3, WAIT_MAX * 100, None).await.unwrap();
    let deliveries = vec![taken[0].delivery];
    let nack = NackRequest { topic: "jobs".into(), deliveries, ..NackRequest::default() };
    queue.nack(nack).await.unwrap();

    let messages = vec!["0123456789".into(); 3];
    let delayed = AppendRequest { topic: "jobs".into(), messages, delay_ms: HOUR_MS };
    queue.append(delayed).await.unwrap();

    client.create_topic("other", TopicOptions::new()).await.unwrap();
    client.append("other", ["0123456789"]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_metrics_and_the_status_show_each_state_and_a_full_topic() {
    let cluster = start(&[]).await;
    let member = &cluster.members[0];
    fill_jobs(member).await;

    let page = member.metrics().await;
    for (name, of_jobs, total) in [
        ("messages", 4.0, 5.0),
        ("delayed", 3.0, 3.0),
        ("in_flight", 2.0, 2.0),
        ("dead", 1.0, 1.0),
        ("total_bytes", 100.0, 110.0),
    ] {
        assert_eq!(page.value(&format!("quorate_topic_{name}{{topic=\"jobs\"}}")), of_jobs);
        assert_eq!(page.value(&format!("quorate_queue_{name}")), total, "{name}");
    }
    assert_eq!(page.value(r#"quorate_topic_max_bytes{topic="jobs"}"#), 105.0);
    assert_eq!(page.value("quorate_queue_full_topics"), 1.0);

    let status = status(member).await;
    let warnings = status["topic_warnings"].as_array().unwrap();
    let kinds: Vec<_> = warnings.iter().filter_map(|warning| warning["kind"].as_str()).collect();
    assert_eq!(kinds, ["full", "dead_messages"], "{status}");
    assert_eq!(status["rejects_writes"], false);

    // Every user sees the problems, so they name no topic.
    let problems = status["problems"].to_string();
    assert!(problems.contains("A topic is full") && !problems.contains("jobs"), "{problems}");
}

#[tokio::test(start_paused = true)]
async fn the_usage_accounts_for_the_whole_quota() {
    let cluster = start(&[]).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);
    fill_jobs(member).await;
    for value in ["old", "new"] {
        client.put("app/key", value, PutOptions::new()).await.unwrap();
    }

    let usage = client.usage("", 1, 1).await.unwrap();
    let [largest] = &usage.topics[..] else { panic!("{usage:?}") };
    assert_eq!((largest.name.as_str(), largest.messages, largest.bytes), ("jobs", 10, 100));

    let total = usage.topics_total.unwrap();
    let quota = usage.quota.unwrap();
    assert_eq!((total.messages, total.usage), (11, quota.topics));
    assert!(quota.live > 0 && quota.history > 0, "{quota:?}");

    let used = member.status().await.unwrap().db_size.unsigned_abs();
    assert_eq!(quota.live + quota.history + quota.topics + quota.other, used);
    assert!(client.usage("app/", 1, 1).await.unwrap().topics.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_alarm_that_topics_cause_does_not_blame_the_keys() {
    let cluster = start(&["--quota-backend-bytes=30000", RETAIN]).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    // The shared space limits only appends, so empty topics can still fill the quota.
    fill(async |number| client.create_topic(format!("t{number}"), TopicOptions::new()).await).await;
    member
        .metrics_where("the alarm is raised", |page| page.sum("etcd_debugging_server_alarms") > 0.0)
        .await;

    let status = status(member).await;
    assert_eq!(status["rejects_writes"], true);
    assert_eq!(status["topic_warnings"][0]["kind"], "quota");

    let problems = status["problems"].to_string();
    assert!(problems.contains("topics") && !problems.contains("keys"), "{problems}");
}

#[tokio::test(start_paused = true)]
async fn an_extension_does_not_hide_a_long_job() {
    let cluster = start(&[]).await;
    let member = &cluster.members[0];
    fill_jobs(member).await;
    sleep(Duration::from_secs(10)).await;

    // An extension shows only that the worker is alive.
    let extend = r#"{"topic":"jobs","delivery":2,"ack_within_ms":60000}"#;
    assert_eq!(member.send(&Request::new("POST", "/extend").body(extend)).await.status, 200);

    assert!(member.metrics().await.value("quorate_queue_longest_running_seconds") >= 9.0);
}

#[tokio::test(start_paused = true)]
async fn the_status_of_a_peer_does_not_grow_with_the_topics() {
    let cluster = Cluster::start(2).await;
    let member = &cluster.members[0];
    let client = member.client(WAIT_MAX);

    // Each topic is full, so the first round already reaches the limit on warnings.
    let mut sizes = Vec::new();
    for round in 0..2 {
        for number in 10..35 {
            let topic = format!("{round}{number}{}", "\u{1}".repeat(250));
            let body = json!({"topic": topic, "settings": {"max_bytes": 1}});
            member.send(&Request::new("PUT", "/topic").body(body.to_string())).await;
            client.append(topic, ["1"]).await.unwrap();
        }

        // The cached report expires, and the follower applies the last entry.
        sleep(Duration::from_secs(1)).await;
        let report = member.send(&Request::new("GET", "/cluster")).await;
        assert!(report.json()["members"][1]["status"].is_object(), "{report:?}");
        sizes.push(report.body.len());
    }

    assert!(sizes[1] < sizes[0] + 1000, "one name alone has 1,500 bytes: {sizes:?}");
}
