//! The Rust worker's rules for an outage.

use std::future::pending;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_client::message::{DeadReason, MessageState};
use quorate_client::{
    Client, Job, JobError, Options, PeekOptions, PermanentFailure, Tally, TopicOptions, Worker,
};
use quorate_harness::{in_time, wait_for};
use quorate_servers::{Cluster, logs};
use tokio::sync::{Barrier, Notify};
use tokio::time::{Instant, sleep, timeout};

use super::bodies;
use super::waits::ARRIVAL;
use super::workers::{HOUR, SECOND, dead, fill, remaining, succeed};

/// The duration of an outage. It outlasts the timeouts of the clients and of the members.
const OUTAGE: Duration = Duration::from_secs(10);

/// Starts two members with jobs that may be delivered only once, and returns a client of the
/// leader. After a partition, only that member can lead again, so it commits what it has received.
async fn start_pair(jobs: &[&'static str]) -> (Cluster, Client) {
    let cluster = Cluster::start(2).await;
    fill(&cluster, jobs).await;

    let client = cluster.members[cluster.leader().await].client(SECOND);
    client.update_topic("t", TopicOptions::new().max_deliveries(1)).await.unwrap();
    (cluster, client)
}

/// Ends a partition after the members have also refused all connections for a while.
async fn outlast_partition(cluster: &mut Cluster) {
    logs::wait_for("of 't'; retrying").await;
    sleep(OUTAGE).await;

    for member in &mut cluster.members {
        member.stop().await;
    }
    sleep(OUTAGE).await;

    cluster.heal();
    cluster.start_all().await;
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_take_keeps_its_job() {
    let (mut cluster, client) = start_pair(&["a"]).await;
    cluster.partition(&[0]);

    let worker = Worker::new(&client, "t").until_empty();
    let (tally, ()) = tokio::join!(worker.run(succeed), outlast_partition(&mut cluster));

    assert_eq!(tally, Ok(Tally { succeeded: 1, failed: 0 }));
    assert_eq!(remaining(&client).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_unanswered_acknowledgement_keeps_the_job_that_it_has_taken() {
    let (mut cluster, client) = start_pair(&["a", "b", "c"]).await;

    let barrier = &Barrier::new(2);
    let handler = |job: Job| async move {
        if job.body() == "a" {
            barrier.wait().await;
            barrier.wait().await;
        }
        Ok::<(), JobError>(())
    };
    let outage = async {
        barrier.wait().await;
        cluster.partition(&[0]);
        barrier.wait().await;
        outlast_partition(&mut cluster).await;
    };

    let worker = Worker::new(&client, "t").until_empty();
    let (tally, ()) = tokio::join!(worker.run(handler), outage);

    assert_eq!(tally, Ok(Tally { succeeded: 3, failed: 0 }));
    assert_eq!(remaining(&client).await, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_worker_gives_up_its_take_after_one_call() {
    let (cluster, client) = start_pair(&["a"]).await;
    cluster.partition(&[0]);

    let begun = Instant::now();
    let tally = in_time(Worker::new(&client, "t").run_until(succeed, sleep(OUTAGE))).await;

    assert_eq!(tally, Ok(Tally::default()));
    assert!(begun.elapsed() < OUTAGE + 3 * SECOND, "{:?}", begun.elapsed());
}

#[tokio::test(start_paused = true)]
async fn a_permanent_failure_in_an_outage_is_not_forgotten() {
    let mut cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["bad"]).await;

    let started = &Notify::new();
    let has_stopped = &Notify::new();
    let give_up = |_: Job| async move {
        started.notify_one();
        has_stopped.notified().await;
        Err::<(), JobError>(PermanentFailure::new("bad input").into())
    };

    // A running worker retries for longer than the visibility timeout.
    let worker = Worker::new(&cluster.members[0].client(SECOND), "t").ack_within(5 * SECOND);
    let outage = async {
        started.notified().await;
        cluster.members[0].stop().await;
        has_stopped.notify_one();

        logs::wait_for("cannot end job 1 of 't'; retrying").await;
        sleep(OUTAGE).await;
        cluster.start_all().await;
        wait_for("the dead letter", async || dead(&client).await.pop()).await;
    };
    assert_eq!(worker.run_until(give_up, outage).await, Ok(Tally { succeeded: 0, failed: 1 }));

    let message = dead(&client).await.remove(0);
    assert_eq!(message.dead_reason(), DeadReason::PermanentFailure);
    assert_eq!(message.delivery_count, 1);
}

#[tokio::test(start_paused = true)]
async fn a_stopping_worker_repeats_each_report_for_the_visibility_timeout() {
    for body in ["succeeds", "fails", "gives up", "releases"] {
        let (cluster, client) = start_pair(&[body, "next"]).await;

        let handler = async |job: Job| -> Result<(), JobError> {
            cluster.partition(&[0]);
            match body {
                "fails" => return Err("no such customer".into()),
                "gives up" => return Err(PermanentFailure::new("bad input").into()),
                "releases" => job.release(),
                _ => {}
            }
            Ok(())
        };

        // The stop follows the first attempt, so the acknowledgement shares its write with a take.
        let begun = Instant::now();
        let worker = Worker::new(&client, "t").ack_within(OUTAGE);
        in_time(worker.run_until(handler, sleep(OUTAGE / 2))).await.unwrap();

        let elapsed = begun.elapsed();
        assert!((OUTAGE..OUTAGE + 2 * SECOND).contains(&elapsed), "{body}: {elapsed:?}");
        assert!(logs::text().contains("cannot end job 1 of 't', which may run again"), "{body}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_late_answer_starts_only_the_jobs_that_the_worker_still_has() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;

    let started = &Mutex::new(Vec::new());
    let finished = &Notify::new();
    let handler = |job: Job| async move {
        let found = job.client().peek("t", PeekOptions::new().id(job.message().id)).await?;
        let state = found.first().map(|found| found.state());
        started.lock().push((job.message().id, state));
        finished.notify_one();
        Ok::<(), JobError>(())
    };

    // While nobody polls the worker, the answer to its take waits, and both deliveries expire.
    let worker = Worker::new(&client, "t").concurrency(2).ack_within(SECOND);
    let mut run = pin!(worker.run_until(handler, finished.notified()));
    timeout(ARRIVAL, &mut run).await.unwrap_err();
    client.append("t", ["lost", "kept"]).await.unwrap();
    sleep(3 * SECOND).await;

    let taken = client.take_with_ack("t", 1, HOUR, None).await.unwrap();
    assert_eq!(bodies(&taken), ["lost"]);

    assert_eq!(in_time(run).await, Ok(Tally { succeeded: 1, failed: 0 }));
    assert_eq!(*started.lock(), [(2, Some(MessageState::Running))]);
    assert!(logs::text().contains("dropping job 1 of 't'"));
    assert_eq!(client.ack("t", [taken[0].delivery]).await, Ok(Vec::new()));
}

#[tokio::test(start_paused = true)]
async fn an_extension_leaves_a_silent_member_before_the_job_expires() {
    // An extension needs no session to be repeated.
    for has_sessions in [true, false] {
        let cluster = Cluster::start(3).await;
        fill(&cluster, &["job"]).await;

        let leader = cluster.leader().await;
        let follower = (leader + 1) % 3;
        let urls = [follower, leader].map(|index| cluster.members[index].client_url());
        let options = Options::new().request_timeout(HOUR).sessions(has_sessions);
        let client = Client::connect(urls, options).unwrap();

        let started = Notify::new();
        let hang = |_: Job| {
            cluster.partition(&[follower]);
            started.notify_one();
            pending::<Result<(), JobError>>()
        };
        let take_over = async {
            started.notified().await;
            cluster.client(leader).pop("t", 1, Some(OUTAGE)).await.unwrap()
        };

        let worker = Worker::new(&client, "t").ack_within(2 * SECOND);
        tokio::select! {
            result = worker.run(hang) => panic!("the worker has ended: {result:?}"),
            taken = take_over => assert_eq!(bodies(&taken), [""; 0], "{has_sessions}"),
        }
    }
}
