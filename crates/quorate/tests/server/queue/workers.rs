//! The Rust client's operations on jobs, and its worker.

use std::future::pending;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::message::MessageState;
use quorate_client::{
    Client, Condition, ErrorKind, Job, JobError, Operation, PutOptions, QueueTxn, RangeOptions,
    Tally, TopicOptions, Txn, Worker,
};
use quorate_cluster::process::WAIT_MAX;
use quorate_cluster::{in_time, wait_for};
use tokio::sync::{Barrier, Notify};
use tokio::time::{Instant, sleep};

use super::bodies;
use super::waits::ARRIVAL;
use crate::cluster::Cluster;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_hours(1);

/// Creates the topic `t` with these messages, and returns a client.
async fn fill(cluster: &Cluster, messages: &[&'static str]) -> Client {
    let client = cluster.client(0);
    client.create_topic("t").await.unwrap();
    if !messages.is_empty() {
        client.append("t", messages.to_vec()).await.unwrap();
    }
    client
}

/// Returns the messages of `t` in all states.
async fn remaining(client: &Client) -> Vec<String> {
    bodies(&client.list_messages("t", 0, 100).await.unwrap())
}

async fn succeed(_: Job) -> Result<(), JobError> {
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_operation_moves_a_message_to_its_state() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["a", "b", "c"]).await;
    assert_eq!(client.append_delayed("t", ["d"], HOUR).await, Ok(4));

    let taken = client.take_with_ack("t", 3, SECOND, None).await.unwrap();
    let [first, second, third] = [0, 1, 2].map(|index| taken[index].delivery);
    assert_eq!(client.extend("t", [first, 999], HOUR).await.unwrap(), [999]);
    assert!(client.nack("t", [second], HOUR).await.unwrap().is_empty());
    assert!(client.release("t", [third]).await.unwrap().is_empty());

    // The original time for the acknowledgement no longer applies.
    sleep(3 * SECOND).await;
    let listed = client.list_messages("t", 0, 9).await.unwrap();
    let states: Vec<_> =
        listed.iter().map(|message| (message.state(), message.delivery_count)).collect();
    let expected = [
        (MessageState::Running, 1),
        (MessageState::Delayed, 1),
        (MessageState::Waiting, 0),
        (MessageState::Delayed, 0),
    ];
    assert_eq!(states, expected);
    assert_eq!(bodies(&client.list_messages("t", 3, 9).await.unwrap()), ["d"]);
}

#[tokio::test(start_paused = true)]
async fn the_default_dead_letter_topic_replaces_no_other() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    let limit = TopicOptions::new().max_deliveries(3);

    let settings = client.update_topic("t", limit.clone()).await.unwrap();
    assert_eq!(settings.dead_letter_topic(), "t.dead");

    client.update_topic("t", TopicOptions::new().dead_letter_topic("other")).await.unwrap();
    let settings = client.update_topic("t", limit).await.unwrap();
    assert_eq!(settings.dead_letter_topic(), "other");
}

#[tokio::test(start_paused = true)]
async fn a_transaction_needs_its_conditions_and_its_delivery() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["job"]).await;
    let delivery = client.take_with_ack("t", 1, HOUR, None).await.unwrap()[0].delivery;
    let finish = |condition: Condition| {
        let put = Operation::put("k", "v", PutOptions::new());
        let txn = Txn::new().when([condition]).and_then([put]);
        QueueTxn::new(txn).ack("t", [delivery]).append("t", ["next"])
    };

    let refused = client.transact(finish(Condition::exists("k"))).await.unwrap();
    assert!(!refused.txn.succeeded && refused.first_ids.is_empty());
    assert_eq!(remaining(&client).await, ["job"]);

    let applied = client.transact(finish(Condition::is_missing("k"))).await.unwrap();
    assert_eq!(applied.first_ids, [2]);

    let repeated = client.transact(finish(Condition::exists("k"))).await.unwrap_err();
    assert_eq!(repeated.kind(), Some(ErrorKind::DeliveryLost));
    assert_eq!(remaining(&client).await, ["next"]);
    assert_eq!(client.get("k", RangeOptions::new()).await.unwrap().kvs[0].version, 1);
}

#[tokio::test(start_paused = true)]
async fn a_slow_job_runs_once_although_another_slot_is_free() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["slow", "quick", "quick"]).await;

    let worker = Worker::new(&client, "t").concurrency(2).ack_within(SECOND).until_empty();
    let tally = in_time(worker.run(|job| async move {
        if job.message().id == 1 {
            sleep(5 * SECOND).await;
        }
        Ok(())
    }));

    assert_eq!(tally.await, Ok(Tally { succeeded: 3, failed: 0 }));
    assert!(remaining(&client).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failing_job_backs_off_and_becomes_a_dead_letter() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["bad"]).await;
    client.update_topic("t", TopicOptions::new().max_deliveries(3)).await.unwrap();

    let starts = Mutex::new(Vec::new());
    let fail = |_: Job| {
        starts.lock().push(Instant::now());
        async { Err::<(), JobError>("it is bad".into()) }
    };
    let dead_letter = wait_for("the dead letter", async || {
        (client.topic_length("t.dead").await == Ok(1)).then_some(())
    });
    let worker = Worker::new(&client, "t").backoff(2 * SECOND, HOUR);
    assert_eq!(worker.run_until(fail, dead_letter).await, Ok(Tally { succeeded: 0, failed: 3 }));

    let starts = starts.into_inner();
    assert!(starts[1] - starts[0] >= SECOND, "{starts:?}");
    assert!(starts[2] - starts[1] >= 2 * SECOND, "{starts:?}");

    assert_eq!(client.redrive("t", 0).await.unwrap().moved, 1);
    assert_eq!(remaining(&client).await, ["bad"]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_finishes_the_running_jobs_and_takes_no_other() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["a", "b", "c", "d"]).await;

    // The stop begins once three jobs run at the same time.
    let barrier = &Barrier::new(4);
    let stop = async {
        barrier.wait().await;
    };
    let handler = |_: Job| async move {
        barrier.wait().await;
        sleep(SECOND).await;
        Ok::<(), JobError>(())
    };

    let worker = Worker::new(&client, "t").concurrency(3);
    let tally = in_time(worker.run_until(handler, stop)).await;
    assert_eq!(tally, Ok(Tally { succeeded: 3, failed: 0 }));
    assert_eq!(bodies(&client.peek("t", 9).await.unwrap()), ["d"]);
}

#[tokio::test(start_paused = true)]
async fn a_message_that_arrives_during_a_stop_is_released() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;

    let worker = Worker::new(&client, "t");
    let send_late = async {
        sleep(2 * ARRIVAL).await;
        client.append("t", ["late"]).await.unwrap();
    };
    let (tally, ()) = tokio::join!(worker.run_until(succeed, sleep(ARRIVAL)), send_late);
    assert_eq!(tally, Ok(Tally::default()));

    // The worker had delivery 1, which does not count.
    let taken = client.take_with_ack("t", 1, HOUR, Some(Duration::ZERO)).await.unwrap();
    assert_eq!((taken[0].delivery, taken[0].delivery_count), (2, 1));
}

#[tokio::test(start_paused = true)]
async fn a_cancelled_worker_stops_extending_its_job() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["job"]).await;

    let started = Notify::new();
    let hang = |_: Job| {
        started.notify_one();
        pending::<Result<(), JobError>>()
    };
    let worker = Worker::new(&client, "t").ack_within(SECOND);
    tokio::select! {
        result = worker.run(hang) => panic!("the worker has ended: {result:?}"),
        () = started.notified() => {}
    }

    assert_eq!(bodies(&client.take_wait("t", 1, Some(WAIT_MAX)).await.unwrap()), ["job"]);
}

#[tokio::test(start_paused = true)]
async fn a_worker_outlasts_an_outage_and_applies_each_job_once() {
    let mut cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["a", "b", "c", "d"]).await;

    // The client's timeout is shorter than the outage, so the worker sees errors.
    let worker = Worker::new(&cluster.members[0].client(SECOND), "t").ack_within(SECOND);
    let store = |job: Job| async move {
        sleep(SECOND).await;
        let put = Operation::put("k", job.body().clone(), PutOptions::new());
        job.transact(Txn::new().and_then([put])).await?;
        Ok::<(), JobError>(())
    };

    let outage = async {
        sleep(SECOND + ARRIVAL).await;
        cluster.members[0].stop().await;
        sleep(5 * SECOND).await;
        cluster.start_all().await;

        wait_for("the last job", async || {
            client.list_messages("t", 0, 1).await.ok()?.is_empty().then_some(())
        })
        .await;
    };
    worker.run_until(store, outage).await.unwrap();

    assert_eq!(client.get("k", RangeOptions::new()).await.unwrap().kvs[0].version, 4);
}

#[tokio::test(start_paused = true)]
async fn an_idle_worker_writes_nothing_to_the_log() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    let before = cluster.members[0].status().await.unwrap().raft_index;

    let worker = Worker::new(&client, "t");
    assert_eq!(worker.run_until(succeed, sleep(5 * SECOND)).await, Ok(Tally::default()));
    assert_eq!(cluster.members[0].status().await.unwrap().raft_index, before);
}

#[tokio::test(start_paused = true)]
async fn a_missing_topic_ends_a_spawned_worker() {
    let cluster = Cluster::start(1).await;

    let worker = Worker::new(&cluster.client(0), "missing");
    let task = tokio::spawn(async move { worker.run(succeed).await });
    assert_eq!(in_time(task).await.unwrap().unwrap_err().kind(), Some(ErrorKind::TopicNotFound));
}
