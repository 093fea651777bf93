//! A retried request returns the same messages, even after members have restarted.

use std::time::Duration;

use quorate_client::TopicOptions;
use quorate_harness::in_time;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{Message, TakeRequest, TakeResponse, TakeWaitRequest};
use quorate_servers::{Cluster, Member};
use tonic::{Code, Response, Status};

use super::bodies;
use super::calls::stamped;

async fn take(member: &Member, number: &'static str) -> Vec<Message> {
    let request = TakeRequest { topic: "t".into(), max: 1, ack_within_ms: 0, is_shared: false };
    let taken = in_time(QueueClient::new(member.channel()).take(stamped(request, number))).await;
    taken.expect("the request succeeds").into_inner().messages
}

async fn take_wait(
    member: &Member,
    wait_ms: u64,
    number: &'static str,
) -> Result<Vec<Message>, Status> {
    let request = TakeWaitRequest { topic: "t".into(), max: 1, wait_ms, ..Default::default() };
    let taken =
        in_time(QueueClient::new(member.channel()).take_wait(stamped(request, number))).await;
    taken.map(Response::into_inner).map(|TakeResponse { messages }| messages)
}

/// Minimal session headers, with only a client id and a sequence number.
const FIRST: &str = "00c0ffee-1";
const SECOND: &str = "00c0ffee-2";
const THIRD: &str = "00c0ffee-3";
/// One hour, in milliseconds.
const LONG: u64 = 3_600_000;

#[tokio::test(start_paused = true)]
async fn a_retried_take_returns_the_same_message_after_a_full_restart() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let other = (leader + 1) % 3;
    let client = cluster.client(leader);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    client.append("t", ["one", "two"]).await.unwrap();

    let first = take(&cluster.members[leader], FIRST).await;
    let second = take_wait(&cluster.members[leader], LONG, SECOND).await.unwrap();
    let third = take(&cluster.members[leader], THIRD).await;
    client.append("t", ["three"]).await.unwrap();
    assert_eq!((&first[0].body[..], &second[0].body[..]), (&b"one"[..], &b"two"[..]));
    assert_eq!(third, [], "there was nothing left");

    let ask = async |cluster: &Cluster, index: usize| {
        let member = &cluster.members[index];
        assert_eq!(take(member, FIRST).await, first);

        // The retry does not wait, because its reply is stored.
        assert_eq!(take_wait(member, LONG, SECOND).await.unwrap(), second);
        assert_eq!(take(member, THIRD).await, third, "an empty reply is stored too");
    };

    ask(&cluster, other).await;
    cluster.members[leader].stop().await;
    ask(&cluster, other).await;

    for index in [other, (leader + 2) % 3] {
        cluster.members[index].stop().await;
    }

    cluster.start_all().await;
    for index in 0..3 {
        ask(&cluster, index).await;
    }

    let left = cluster.client(0).pop("t", 9, Some(Duration::ZERO)).await.unwrap();
    assert_eq!(bodies(&left), ["three"]);
}

#[tokio::test(start_paused = true)]
async fn a_retry_of_an_expired_wait_consumes_nothing() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    assert_eq!(take_wait(member, 50, FIRST).await.unwrap(), []);
    client.append("t", ["m"]).await.unwrap();

    // The retry returns the stored reply, even with a longer wait.
    assert_eq!(take_wait(member, LONG, FIRST).await.unwrap(), []);

    // The sequence number cannot be reused for a different request.
    let other = TakeWaitRequest { topic: "t".into(), max: 7, wait_ms: LONG, ..Default::default() };
    let reused =
        QueueClient::new(member.channel()).take_wait(stamped(other, FIRST)).await.unwrap_err();
    assert_eq!(reused.code(), Code::FailedPrecondition);
    assert!(reused.message().contains("sequence 1 was used by another request"), "{reused}");
    assert_eq!(bodies(&take(member, SECOND).await), ["m"]);
}
