//! The topics in the metrics, the status and the usage.

use quorate_client::PutOptions;
use quorate_cluster::clients::http::Request;
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::quota::{RETAIN, fill};
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, CreateTopicRequest, NackRequest, TopicSettings};
use serde_json::Value;

use crate::cluster::{Cluster, Member};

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

/// Fills the topic `jobs`: 4 messages wait, 3 are delayed, 2 run, and 1 is a dead letter.
async fn fill_jobs(member: &Member) {
    let client = member.client(WAIT_MAX);
    let mut queue = QueueClient::new(member.channel());
    let settings = Some(TopicSettings {
        max_deliveries: Some(1),
        dead_letter_topic: Some("failed".into()),
        max_bytes: Some(95),
        max_age_ms: None,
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
        ("total_bytes", 90.0, 100.0),
    ] {
        assert_eq!(page.value(&format!("quorate_topic_{name}{{topic=\"jobs\"}}")), of_jobs);
        assert_eq!(page.value(&format!("quorate_queue_{name}")), total, "{name}");
    }
    assert_eq!(page.value(r#"quorate_topic_max_bytes{topic="jobs"}"#), 95.0);
    assert_eq!(page.value("quorate_queue_full_topics"), 1.0);

    let status = status(member).await;
    let warnings = status["topic_warnings"].as_array().unwrap();
    let kinds: Vec<_> = warnings.iter().filter_map(|warning| warning["kind"].as_str()).collect();
    assert_eq!(kinds, ["full", "dead_letters"], "{status}");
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
    assert_eq!((largest.name.as_str(), largest.messages, largest.bytes), ("jobs", 9, 90));

    let total = usage.topics_total.unwrap();
    let quota = usage.quota.unwrap();
    assert_eq!((total.messages, total.usage), (10, quota.topics));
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
    fill(async |number| client.create_topic(format!("t{number}")).await).await;
    member
        .metrics_where("the alarm is raised", |page| page.sum("etcd_debugging_server_alarms") > 0.0)
        .await;

    let status = status(member).await;
    assert_eq!(status["rejects_writes"], true);
    assert_eq!(status["topic_warnings"][0]["kind"], "quota");

    let problems = status["problems"].to_string();
    assert!(problems.contains("topics") && !problems.contains("keys"), "{problems}");
}
