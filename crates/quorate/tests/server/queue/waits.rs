//! Consumers that wait for a message.

use std::time::Duration;

use quorate_client::{Error, TopicOptions};
use quorate_harness::in_time;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{AppendRequest, TakeWaitRequest, TopicSettings};
use quorate_servers::Cluster;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::bodies;
use super::calls::{Calls, NEVER_MS, stamped};

/// The time after which a new consumer waits at its member.
pub(super) const ARRIVAL: Duration = Duration::from_millis(100);

/// A task that waits for messages.
type Waiter = JoinHandle<Result<Vec<String>, Error>>;

/// Starts a consumer that waits for a message at a member.
fn wait(cluster: &Cluster, member: usize, wait: Duration) -> Waiter {
    let client = cluster.client(member);
    tokio::spawn(
        async move { client.pop("t", 1, Some(wait)).await.map(|messages| bodies(&messages)) },
    )
}

async fn ended(waiter: Waiter) -> Result<Vec<String>, Error> {
    in_time(waiter).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_message_wakes_one_waiter_on_any_member() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    let waiters: Vec<_> =
        (0..9).map(|index| wait(&cluster, index % 3, Duration::from_secs(600))).collect();
    sleep(ARRIVAL).await;

    // Append single messages and batches through all members.
    for (index, count) in [(0, 1), (1, 1), (2, 3), (0, 4)] {
        let messages = (0..count).map(|number| format!("{index}/{count}/{number}"));
        cluster.client(index).append("t", messages).await.unwrap();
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
}

#[tokio::test(start_paused = true)]
async fn waiters_leave_a_stream_for_the_append_on_their_connection() {
    /// More waiting calls than the member has memory for.
    const STREAMS: usize = 1_000;
    let mut cluster = Cluster::new(1).with_memory_limit(128 << 20);
    cluster.start_all().await;
    cluster.client(0).create_topic("t", TopicOptions::new()).await.unwrap();

    let mut queue = QueueClient::new(cluster.members[0].channel());
    let mut waiters = JoinSet::new();
    for _ in 0..STREAMS {
        let mut queue = queue.clone();
        let topic = "t".into();
        let request = TakeWaitRequest { topic, max: 1, wait_ms: 600_000, ..Default::default() };
        waiters.spawn(async move { queue.take_wait(request).await });
    }

    let first = in_time(waiters.join_next()).await;
    let rejected = first.unwrap().unwrap().unwrap_err();
    assert_eq!(rejected.code(), Code::ResourceExhausted);

    let append = AppendRequest { topic: "t".into(), messages: vec!["m".into()], delay_ms: 0 };
    in_time(queue.append(append)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_wait_handles_timeout_topic_deletion_and_member_loss() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();

    let begun = Instant::now();
    let short = wait(&cluster, 0, Duration::from_millis(100));
    assert_eq!(ended(short).await, Ok(vec![]));
    assert!((100..150).contains(&begun.elapsed().as_millis()), "{:?}", begun.elapsed());

    let stays = wait(&cluster, 1, Duration::from_secs(600));
    sleep(ARRIVAL).await;
    client.delete_topic("t").await.unwrap();
    let error = ended(stays).await.unwrap_err();
    assert_eq!(error.message(), Some("quorate: topic not found; create it first"));

    // If its member dies, the consumer resumes waiting at another.
    cluster.client(0).create_topic("t", TopicOptions::new()).await.unwrap();
    let waiter = wait(&cluster, 2, Duration::from_secs(600));
    sleep(ARRIVAL).await;
    cluster.members[2].stop().await;
    cluster.client(0).append("t", ["late"]).await.unwrap();
    assert_eq!(ended(waiter).await, Ok(vec!["late".to_owned()]));
}

/// Returns a wait that its client has never sent before.
fn first_attempt(wait_ms: u64) -> TakeWaitRequest {
    TakeWaitRequest { topic: "t".into(), wait_ms, is_first_attempt: true, ..Default::default() }
}

#[tokio::test(start_paused = true)]
async fn idle_consumers_write_nothing_to_the_log() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let mut queue = Calls::create(member, "t", TopicSettings::default()).await.client();
    let last_index = async || member.status().await.unwrap().raft_index;

    // The member's own entries at its start must not be counted.
    sleep(Duration::from_secs(3)).await;
    let before = last_index().await;

    let without_session = TakeWaitRequest { is_first_attempt: false, ..first_attempt(100) };
    queue.take_wait(without_session.clone()).await.unwrap();
    queue.take_wait(stamped(first_attempt(100), "ab-1")).await.unwrap();
    assert_eq!(last_index().await, before);

    // A retry must ask its session, and close it.
    queue.take_wait(stamped(without_session, "ab-2")).await.unwrap();
    assert_eq!(last_index().await, before + 2);
}

#[tokio::test(start_paused = true)]
async fn the_retry_of_a_first_attempt_receives_its_message() {
    let cluster = Cluster::start(3).await;
    let jobs = Calls::create(&cluster.members[0], "t", TopicSettings::default()).await;
    let mut queue = jobs.client();
    let first = queue.take_wait(stamped(first_attempt(NEVER_MS), "ab-1"));
    let send = async {
        sleep(ARRIVAL).await;
        jobs.send("job", 0).await.unwrap();
    };
    let (first, ()) = tokio::join!(in_time(first), send);
    let first = first.unwrap().into_inner();
    assert_eq!(first.messages.len(), 1);

    let retry = TakeWaitRequest { is_first_attempt: false, ..first_attempt(NEVER_MS) };
    let mut queue = Calls::new(&cluster.members[1], "t").client();
    let second = in_time(queue.take_wait(stamped(retry, "ab-1"))).await;
    assert_eq!(second.unwrap().into_inner(), first);
}

#[tokio::test(start_paused = true)]
async fn an_isolated_member_does_not_report_an_empty_topic() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader().await;
    let isolated = (leader + 1) % 3;
    let stale = Calls::create(&cluster.members[isolated], "t", TopicSettings::default()).await;

    cluster.partition(&[isolated]);
    Calls::new(&cluster.members[leader], "t").send("job", 0).await.unwrap();

    let error = stale.client().take_wait(first_attempt(100)).await.unwrap_err();
    assert_eq!(error.code(), Code::Unavailable);
}
