//! Full topics, and consumers in a full cluster.

use quorate_client::{LeaseOptions, PutOptions};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::quota::{RETAIN, fill, put};
use quorate_proto::ErrorKind;
use quorate_proto::v1::{
    AckRequest, CreateTopicRequest, ListTopicsRequest, TopicSettings, TransactRequest,
    UpdateTopicRequest,
};
use quorate_servers::Cluster;

use super::calls::{Calls, NEVER_MS, failure, stamped};

const QUOTA: u64 = 200_000;

/// Starts a member with a small quota, and returns the calls for its topic `t`.
async fn start() -> (Cluster, Calls) {
    let quota = format!("--quota-backend-bytes={QUOTA}");
    let cluster = Cluster::start_with(1, &[&quota, RETAIN]).await;
    let jobs = Calls::create(&cluster.members[0], "t", TopicSettings::default()).await;
    (cluster, jobs)
}

/// Sends messages until one fails, and returns the kind of that error.
async fn send_until_rejected(calls: &Calls) -> ErrorKind {
    for _ in 0..QUOTA / 2000 {
        if let Some(kind) = failure(&calls.send(vec![7_u8; 2000], 0).await) {
            return kind;
        }
    }
    panic!("the messages exceed the quota");
}

#[tokio::test(start_paused = true)]
async fn a_backlog_fails_only_the_producers_of_its_topic() {
    let (cluster, jobs) = start().await;
    let member = &cluster.members[0];
    assert_eq!(send_until_rejected(&jobs).await, ErrorKind::TopicsFull);

    let list = jobs.client().list_topics(ListTopicsRequest::default()).await.unwrap().into_inner();
    assert!(list.topics[0].usage < list.usage_max && list.usage_max < QUOTA / 2, "{list:?}");

    let other = Calls::create(member, "other", TopicSettings::default()).await;
    other.send(vec![7_u8; 2000], 0).await.unwrap();

    let client = member.client(WAIT_MAX);
    client.put("k", vec![0; 40_000], PutOptions::new()).await.unwrap();
    client.lease_grant(600, LeaseOptions::new()).await.unwrap();

    // Producers resume once the consumers have caught up.
    for _ in 0..list.topics[0].length {
        jobs.take(0).await;
    }
    jobs.send(vec![7_u8; 2000], 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_limit_of_a_topic_counts_its_running_messages() {
    let (_cluster, jobs) = start().await;
    let settings = Some(TopicSettings { max_bytes: Some(4000), ..TopicSettings::default() });
    jobs.client().update_topic(UpdateTopicRequest { topic: "t".into(), settings }).await.unwrap();
    assert_eq!(send_until_rejected(&jobs).await, ErrorKind::TopicFull);

    let message = jobs.take(NEVER_MS).await;
    assert_eq!(failure(&jobs.send("m", 0).await), Some(ErrorKind::TopicFull));

    assert!(jobs.ack(&message).await);
    jobs.send("m", 0).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn consumers_start_and_work_during_an_alarm() {
    let (cluster, jobs) = start().await;
    jobs.send("job", 0).await.unwrap();
    let client = cluster.members[0].client(WAIT_MAX);
    fill(async |_| put(&client).await).await;
    assert_eq!(failure(&jobs.send("m", 0).await), Some(ErrorKind::NoSpace));

    // The member rejects a request without a session, and apply rejects one with a session.
    let mut queue = jobs.client();
    for (topic, header, expected) in
        [("t", "ab-1", ErrorKind::TopicExists), ("new", "ab-2", ErrorKind::NoSpace)]
    {
        let create = CreateTopicRequest { topic: topic.into(), settings: None };
        assert_eq!(failure(&queue.create_topic(create.clone()).await), Some(expected));
        assert_eq!(failure(&queue.create_topic(stamped(create, header)).await), Some(expected));
    }

    let first = jobs.take(1000).await;
    assert!(jobs.extend(&first, NEVER_MS).await);
    jobs.nack(&first, 100).await;

    let deliveries = vec![jobs.take(NEVER_MS).await.delivery];
    let acks = vec![AckRequest { topic: "t".into(), deliveries }];
    queue.transact(TransactRequest { acks, ..TransactRequest::default() }).await.unwrap();
    assert_eq!(jobs.show().await.total_bytes, 0);
}
