//! Acknowledgements and redelivery.

use std::time::Duration;

use quorate_client::TopicOptions;
use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::process::WAIT_MAX;
use quorate_servers::{Cluster, Member};
use tokio::time::{Instant, sleep};

use super::bodies;
use super::waits::ARRIVAL;

#[tokio::test(start_paused = true)]
async fn a_message_survives_its_consumer_and_the_leader() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    client.append("t", ["job"]).await.unwrap();
    let leader = cluster.leader().await;

    // The first consumer never acknowledges the message. Its time outlasts an election.
    let begun = Instant::now();
    let first = take(&cluster.members[leader], "5000", "first").await;
    assert_eq!(first.json()["message"], "job");

    let consumer = cluster.client(leader);
    let second = tokio::spawn(async move {
        consumer.take_with_ack("t", 1, Duration::from_hours(1), Some(WAIT_MAX)).await
    });
    sleep(ARRIVAL).await;
    cluster.members[leader].stop().await;
    let second = second.await.unwrap().unwrap();
    assert!(begun.elapsed() >= Duration::from_secs(5), "the redelivery was early");
    assert_eq!(bodies(&second), ["job"]);
    assert_eq!((second[0].id, second[0].delivery_count), (1, 2));
    assert_eq!(client.release("t", [1]).await.unwrap(), [1], "the first delivery is superseded");
    assert_eq!(client.list_topics().await.unwrap().topics[0].in_flight, 1);

    cluster.members[leader].start().await;
    cluster.members[leader].wait_until_ready().await;
    let leader = cluster.leader().await;
    let consumer = cluster.client(leader);
    let (expired, ()) =
        tokio::join!(consumer.ack("t", [second[0].delivery]), cluster.members[leader].stop());
    assert!(expired.unwrap().is_empty());
    let topic = client.list_topics().await.unwrap().topics.remove(0);
    assert_eq!((topic.length, topic.in_flight), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn deliveries_over_http_survive_a_restart() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.client(0);
    let member = &cluster.members[0];
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    client.append("t", ["10", "20"]).await.unwrap();

    let answer = send(member, Request::new("GET", "/message/t?ack_within=30"), "typo").await;
    assert_eq!(answer.status, 400);
    for query in ["0", "-1", "soon", "86400001", "18446744073709551615&wait_ms=1"] {
        assert_eq!(take(member, query, "invalid").await.status, 400, "{query}");
    }

    for body in
        [r#"{"topic":"t"}"#, r#"{"topic":"t","delivery":-1}"#, r#"{"topic":"","delivery":1}"#]
    {
        assert_eq!(ack(member, body, "invalid").await, 400, "{body}");
    }

    for count in [0, 10_001] {
        let error = client.ack("t", 0..count).await.unwrap_err().to_string();
        assert!(error.contains("acknowledge 1 to 10000 per request (InvalidArgument)"), "{error}");
    }

    assert_eq!(ack(member, r#"{"topic":"other","delivery":1}"#, "other").await, 404);

    let first = r#"{"success":true,"message":10,"delivery":1,"delivery_count":1}"#;
    assert_eq!(take(member, "86400000", "first").await.parts(), (200, first));
    assert_eq!(take(member, "300&wait_ms=1", "second").await.json()["delivery"], 2);

    cluster.members[0].stop().await;
    cluster.start_all().await;
    let member = &cluster.members[0];
    assert_eq!(take(member, "86400000", "first").await.parts(), (200, first));
    let again = client.pop("t", 9, Some(WAIT_MAX)).await.unwrap();
    assert_eq!(bodies(&again), ["20"]);

    // A retry receives the saved reply, but a new request finds no delivery.
    for (key, status) in [("ack", 200), ("ack", 200), ("new", 404)] {
        assert_eq!(ack(member, r#"{"topic":"t","delivery":1}"#, key).await, status);
    }
}

async fn take(member: &Member, query: &str, key: &str) -> Answer {
    send(member, Request::new("GET", &format!("/message/t?ack_within_ms={query}")), key).await
}

async fn ack(member: &Member, body: &str, key: &str) -> u16 {
    send(member, Request::new("POST", "/ack").body(body), key).await.status
}

async fn send(member: &Member, request: Request, key: &str) -> Answer {
    member.send(&request.header("idempotency-key", key)).await
}
