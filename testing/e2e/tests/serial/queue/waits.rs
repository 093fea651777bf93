//! Consumers that wait for a message.

use std::time::Duration;

use quorate_client::Error;
use quorate_cluster::Cluster;
use quorate_cluster::process::WAIT_MAX;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, TakeWaitRequest};
use tokio::task::{JoinHandle, JoinSet};
use tonic::Code;
use tonic::transport::Endpoint;

use super::{bodies, client, exclusive, runtime};

/// A task that waits for messages.
type Waiter = JoinHandle<Result<Vec<String>, Error>>;

/// Starts a consumer that waits for a message at a member.
fn wait(cluster: &Cluster, member: usize, wait: Duration) -> Waiter {
    let client = client(cluster, member);
    tokio::spawn(async move {
        client.take_wait("t", 1, Some(wait)).await.map(|messages| bodies(&messages))
    })
}

async fn ended(waiter: Waiter) -> Result<Vec<String>, Error> {
    tokio::time::timeout(WAIT_MAX, waiter).await.expect("it ends").unwrap()
}

#[test]
fn each_message_wakes_one_waiter_on_any_member() {
    let (_guard, runtime) = (exclusive(), runtime());
    let cluster = Cluster::start(3);
    runtime.block_on(async {
        let client = client(&cluster, 0);
        client.create_topic("t").await.unwrap();
        let waiters: Vec<_> =
            (0..9).map(|index| wait(&cluster, index % 3, Duration::from_secs(600))).collect();
        // Append single messages and batches through all members.
        for (index, count) in [(0, 1), (1, 1), (2, 3), (0, 4)] {
            let messages = (0..count).map(|number| format!("{index}/{count}/{number}"));
            super::client(&cluster, index).append("t", messages).await.unwrap();
        }
        let mut given = Vec::new();
        for waiter in waiters {
            given.extend(ended(waiter).await.unwrap());
        }
        given.sort();
        let mut expected = given.clone();
        expected.dedup();
        assert_eq!((given.len(), expected.len()), (9, 9), "{given:?}");
        assert_eq!(client.topic_length("t").await.unwrap(), 0);
    });
}

#[test]
fn waiters_leave_a_stream_for_the_append_on_their_connection() {
    /// More waiting calls than the member has memory for.
    const STREAMS: usize = 1_000;
    let (_guard, runtime) = (exclusive(), runtime());
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all();
    runtime.block_on(async {
        client(&cluster, 0).create_topic("t").await.unwrap();
        let endpoint = Endpoint::from_shared(cluster.members[0].client_url()).unwrap();
        let mut queue = QueueClient::new(endpoint.connect().await.unwrap());
        let mut waiters = JoinSet::new();
        for _ in 0..STREAMS {
            let (mut queue, topic) = (queue.clone(), "t".into());
            let request = TakeWaitRequest { topic, max: 1, wait_ms: 600_000, ack_within_ms: 0 };
            waiters.spawn(async move { queue.take_wait(request).await });
        }
        let first = tokio::time::timeout(WAIT_MAX, waiters.join_next()).await;
        let rejected = first.expect("a waiter is rejected").unwrap().unwrap().unwrap_err();
        assert_eq!(rejected.code(), Code::ResourceExhausted);
        let append = queue.append(AppendRequest { topic: "t".into(), messages: vec!["m".into()] });
        tokio::time::timeout(WAIT_MAX, append).await.expect("a stream is free").unwrap();
    });
}

#[test]
fn a_wait_handles_timeout_topic_deletion_and_member_loss() {
    let (_guard, runtime) = (exclusive(), runtime());
    let mut cluster = Cluster::start(3);
    runtime.block_on(async {
        let client = client(&cluster, 0);
        client.create_topic("t").await.unwrap();
        let short = wait(&cluster, 0, Duration::from_millis(100));
        assert_eq!(ended(short).await, Ok(vec![]));
        let stays = wait(&cluster, 1, Duration::from_secs(600));
        client.delete_topic("t").await.unwrap();
        let error = ended(stays).await.unwrap_err();
        assert_eq!(error.message(), Some("quorate: topic not found; create it first"));
    });
    // If its member dies, the consumer resumes waiting at another.
    runtime.block_on(client(&cluster, 0).create_topic("t")).unwrap();
    let inside = runtime.enter();
    let waiter = wait(&cluster, 2, Duration::from_secs(600));
    drop(inside);
    cluster.members[2].kill();
    runtime.block_on(async {
        client(&cluster, 0).append("t", ["late"]).await.unwrap();
        assert_eq!(ended(waiter).await, Ok(vec!["late".to_owned()]));
    });
}
