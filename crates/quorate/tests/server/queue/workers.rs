//! The Rust client's operations on jobs, and its worker.

use std::future::pending;
use std::panic::resume_unwind;
use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use quorate_client::message::{DeadReason, Message, MessageState};
use quorate_client::{
    Batch, Client, Condition, ErrorKind, Job, JobError, NackOptions, Operation, PeekOptions,
    PermanentFailure, PurgeOptions, PutOptions, QueueTxn, RangeOptions, RedriveOptions, Tally,
    TopicOptions, Txn, Worker,
};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{in_time, wait_for};
use quorate_servers::{Cluster, logs};
use tokio::sync::{Barrier, Notify};
use tokio::time::{Instant, advance, sleep};

use super::bodies;
use super::waits::ARRIVAL;

pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const HOUR: Duration = Duration::from_hours(1);

/// Creates the topic `t` with these messages, and returns a client.
pub(super) async fn fill(cluster: &Cluster, messages: &[&'static str]) -> Client {
    let client = cluster.client(0);
    client.create_topic("t", TopicOptions::new()).await.unwrap();
    if !messages.is_empty() {
        client.append("t", messages.to_vec()).await.unwrap();
    }
    client
}

/// Returns the messages of `t` in all states.
pub(super) async fn remaining(client: &Client) -> Vec<String> {
    bodies(&client.peek("t", PeekOptions::new().all_states().max(100)).await.unwrap())
}

pub(super) async fn dead(client: &Client) -> Vec<Message> {
    client.peek("t", PeekOptions::new().state(MessageState::Dead).max(100)).await.unwrap()
}

pub(super) async fn succeed(_: Job) -> Result<(), JobError> {
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn each_operation_moves_a_message_to_its_state() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["a", "b", "c"]).await;
    assert_eq!(client.append("t", Batch::new(["d"]).delay(HOUR)).await, Ok(4));

    let taken = client.take_with_ack("t", 3, SECOND, None).await.unwrap();
    let [first, second, third] = [0, 1, 2].map(|index| taken[index].delivery);
    assert_eq!(client.extend("t", [first, 999], HOUR).await.unwrap(), [999]);
    assert!(client.nack("t", [second], NackOptions::new().delay(HOUR)).await.unwrap().is_empty());
    assert!(client.release("t", [third]).await.unwrap().is_empty());

    // The original time for the acknowledgement no longer applies.
    sleep(3 * SECOND).await;
    let listed = client.peek("t", PeekOptions::new().all_states().max(9)).await.unwrap();
    let states: Vec<_> =
        listed.iter().map(|message| (message.state(), message.delivery_count)).collect();
    let expected = [
        (MessageState::Running, 1),
        (MessageState::Delayed, 1),
        (MessageState::Waiting, 0),
        (MessageState::Delayed, 0),
    ];
    assert_eq!(states, expected);
    assert_eq!(
        bodies(&client.peek("t", PeekOptions::new().all_states().after(3).max(9)).await.unwrap()),
        ["d"]
    );
}

#[tokio::test(start_paused = true)]
async fn an_id_finds_its_own_message_or_none() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["finished", "running", "waiting"]).await;
    client.pop("t", 1, Some(Duration::ZERO)).await.unwrap();
    client.take_with_ack("t", 1, HOUR, None).await.unwrap();

    for (id, state) in [
        (0, None),
        (1, None),
        (2, Some(MessageState::Running)),
        (3, Some(MessageState::Waiting)),
        (u64::MAX, None),
    ] {
        let found = client.peek("t", PeekOptions::new().id(id)).await.unwrap().pop();
        assert_eq!(found.map(|job| (job.id, job.state())), state.map(|state| (id, state)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_purge_by_state_repeats_its_request_but_ends_while_a_producer_sends() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["m"]).await;
    let producer = cluster.client(0);
    let send_batch = async || producer.append("t", vec!["m"; 10_000]).await.unwrap();
    let purge = || client.purge("t", PurgeOptions::all().state(MessageState::Waiting));

    send_batch().await;
    assert_eq!(purge().await, Ok(10_001));

    // The producer sends a batch between any two polls of the purge, so the topic is never empty.
    send_batch().await;
    send_batch().await;
    let mut purging = pin!(purge());
    let purged = loop {
        match purging.as_mut().now_or_never() {
            Some(result) => break result.unwrap(),
            None => send_batch().await,
        };
    };
    assert!(purged >= 20_000, "{purged}");
}

#[tokio::test(start_paused = true)]
async fn a_purge_and_a_redrive_affect_only_their_selection() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["a", "b", "c", "d", "e"]).await;
    let taken = client.take_with_ack("t", 3, HOUR, None).await.unwrap();
    let deliveries = taken.iter().map(|message| message.delivery);
    client.nack("t", deliveries, NackOptions::new().permanent()).await.unwrap();

    assert_eq!(client.redrive("t", RedriveOptions::all().ids([])).await.unwrap().remaining, 3);
    assert_eq!(client.redrive("t", RedriveOptions::all().ids([2, 4])).await.unwrap().moved, 1);
    assert_eq!(bodies(&dead(&client).await), ["a", "c"]);

    let all = PurgeOptions::all;
    for (options, purged, left) in [
        (all().ids([]), 0, "abcde"),
        (all().state(MessageState::Dead).ids([]), 0, "abcde"),
        (all().state(MessageState::Dead).ids([1, 2]), 1, "bcde"),
        (all().ids([4, 99]), 1, "bce"),
        (all().state(MessageState::Waiting), 2, "c"),
        (all(), 1, ""),
    ] {
        assert_eq!(client.purge("t", options.clone()).await, Ok(purged), "{options:?}");
        assert_eq!(remaining(&client).await.concat(), left, "{options:?}");
    }
}

/// The time limit of the jobs that misbehave.
const JOB_TIMEOUT: Duration = Duration::from_secs(4);

/// Behaves as the job's body says.
async fn misbehave(job: Job) -> Result<(), JobError> {
    let refused = QueueTxn::new(Txn::new()).append("missing", ["m"]);

    for step in str::from_utf8(job.body())?.split(", ") {
        match step {
            "works" => sleep(SECOND).await,
            "fails" => return Err("no such customer".into()),
            "fails at length" => return Err("long".repeat(1_000_000).into()),
            "gives up" => return Err(PermanentFailure::new("bad input").into()),
            // This panic bypasses the hook, which would take it for a bug of the server.
            "panics" => resume_unwind(Box::new("a bug")),
            "hangs" => pending().await,
            // The time passes while no other future is polled.
            "blocks" => advance(2 * JOB_TIMEOUT).now_or_never().unwrap_or_default(),
            "commits" => drop(job.transact(Txn::new()).await?),
            "compares" => drop(job.transact(Txn::new().when([Condition::exists("k")])).await?),
            "compares through its client" => {
                let txn = QueueTxn::new(Txn::new().when([Condition::exists("k")]));
                job.client().transact(txn.ack("t", [job.message().delivery])).await?;
            }
            "acks" => job.ack().await?,
            "is refused" => drop(job.transact(refused.clone()).await),
            "cancels" => drop(job.transact(refused.clone()).now_or_never()),
            other => panic!("'{other}' is no step"),
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_misbehaving_job_ends_with_its_error_and_spares_its_neighbours() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    client.update_topic("t", TopicOptions::new().max_deliveries(1)).await.unwrap();

    let failure = |text| Some((DeadReason::MaxDeliveries, text));
    for (body, expected) in [
        ("fails", failure("no such customer")),
        ("fails at length", failure("longlong")),
        ("gives up", Some((DeadReason::PermanentFailure, "bad input"))),
        ("panics", failure("the job panicked: a bug")),
        ("hangs", failure("job_timeout")),
        ("blocks", None),
        ("blocks, commits", None),
        ("blocks, hangs", failure("job_timeout")),
        ("is refused", failure("topic not found")),
        ("cancels", failure("its outcome is unknown")),
        ("is refused, commits", None),
        ("compares", failure("a condition was false")),
        ("compares through its client", failure("a condition was false")),
        ("is refused, compares", failure("a condition was false")),
        ("compares, commits", None),
        ("compares, acks", None),
        ("acks, fails", None),
        ("compares, is refused", failure("topic not found")),
        ("commits, is refused", None),
        ("commits, panics", None),
    ] {
        for concurrency in [1, 3] {
            client.append("t", ["works, works", body, "works"]).await.unwrap();
            let worker = Worker::new(&client, "t").concurrency(concurrency).until_empty();
            let tally = in_time(worker.job_timeout(JOB_TIMEOUT).run(misbehave)).await;

            let failed = u64::from(expected.is_some());
            assert_eq!(tally, Ok(Tally { succeeded: 3 - failed, failed }), "{body}");
            if let Some((reason, text)) = expected {
                let message = dead(&client).await.pop().expect(body);
                assert!(message.body == body && message.last_error.contains(text), "{message:?}");
                assert_eq!(message.dead_reason(), reason, "{body}");
            }
            assert_eq!(client.purge("t", PurgeOptions::all()).await, Ok(failed), "{body}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_ignored_rejection_makes_a_job_dead_in_its_fifth_delivery() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    client.update_topic("t", TopicOptions::new().max_deliveries(7)).await.unwrap();

    for (body, deliveries) in
        [("compares", 5), ("is refused", 5), ("cancels", 7), ("compares, fails", 7)]
    {
        client.append("t", [body]).await.unwrap();
        let worker = Worker::new(&client, "t").backoff(Duration::ZERO, Duration::ZERO);
        in_time(worker.until_empty().run(misbehave)).await.unwrap();

        let message = dead(&client).await.pop().expect(body);
        assert_eq!((&*message.body, message.delivery_count), (body.as_bytes(), deliveries));
    }
}

#[tokio::test(start_paused = true)]
async fn a_peek_returns_all_requested_messages_whatever_their_size() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    let ids = |messages: Vec<Message>| Vec::from_iter(messages.iter().map(|message| message.id));

    // A response has space for two of these messages.
    for _ in 0..8 {
        client.append("t", [vec![0; 400_000]]).await.unwrap();
    }
    for options in
        [NackOptions::new(), NackOptions::new().permanent(), NackOptions::new().permanent()]
    {
        let taken = client.take_with_ack("t", 2, HOUR, None).await.unwrap();
        client.nack("t", taken.iter().map(|job| job.delivery), options).await.unwrap();
    }

    assert_eq!(ids(client.peek("t", PeekOptions::new().max(9)).await.unwrap()), [7, 8, 1, 2]);
    assert_eq!(ids(client.peek("t", PeekOptions::new().max(3)).await.unwrap()), [7, 8, 1]);
    assert_eq!(ids(dead(&client).await), [3, 4, 5, 6]);
    assert_eq!(
        ids(client.peek("t", PeekOptions::new().all_states().after(1).max(5)).await.unwrap()),
        [2, 3, 4, 5, 6]
    );
}

#[tokio::test(start_paused = true)]
async fn a_job_may_use_all_of_its_time_but_no_more() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;

    let margin = SECOND / 10;
    for (limit, failed) in [
        (Some(SECOND + margin), 0),
        (SECOND.checked_sub(margin), 1),
        (Some(Duration::MAX), 0),
        (Some(Duration::ZERO), 0),
        (None, 0),
    ] {
        client.append("t", ["works"]).await.unwrap();
        let worker = Worker::new(&client, "t").job_timeout(limit).backoff(HOUR, HOUR).until_empty();
        let tally = in_time(worker.run(misbehave)).await;
        assert_eq!(tally, Ok(Tally { succeeded: 1 - failed, failed }), "{limit:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_blocked_worker_loses_its_job_at_the_limit_and_only_a_plain_success_still_counts() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;

    for (transacts, left) in [(false, 0), (true, 1)] {
        client.append("t", ["job"]).await.unwrap();
        let started = &Notify::new();
        let handler = |job: Job| async move {
            started.notify_one();
            sleep(SECOND).await;
            if transacts {
                job.transact(Txn::new()).await.unwrap_err();
            }
            Ok::<(), JobError>(())
        };

        // A worker that nobody polls is like one whose thread is blocked.
        let worker =
            Worker::new(&client, "t").ack_within(SECOND).job_timeout(JOB_TIMEOUT).until_empty();
        let mut run = Box::pin(worker.run(handler));
        tokio::select! {
            result = &mut run => panic!("the worker has ended: {result:?}"),
            () = started.notified() => {}
        }

        let begun = Instant::now();
        in_time(client.take_with_ack("t", 1, HOUR, None)).await.unwrap();
        assert!((JOB_TIMEOUT..2 * JOB_TIMEOUT).contains(&begun.elapsed()), "{:?}", begun.elapsed());

        in_time(run).await.unwrap();
        assert_eq!(remaining(&client).await.len(), left);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_jobs_that_kill_their_worker_become_dead() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;
    let worker = Worker::new(&client, "t").concurrency(4).ack_within(SECOND).until_empty();

    let killed = &Notify::new();
    let handler = |job: Job| async move {
        if job.body() == "kills" {
            sleep(SECOND / 2).await;
            killed.notify_one();
        }
        // A job that waits for this one needs extensions.
        sleep(2 * SECOND).await;
        job.transact(Txn::new()).await.unwrap();
        Ok::<(), JobError>(())
    };

    for limit in [1, 3, 5] {
        client.update_topic("t", TopicOptions::new().max_deliveries(limit)).await.unwrap();
        client.append("t", ["a", "kills", "b", "c", "kills", "d"]).await.unwrap();

        for restarts in 0.. {
            assert!(restarts < 20, "the jobs never end with a limit of {limit}");
            tokio::select! {
                result = worker.run(handler) => {
                    assert_eq!(result.unwrap().failed, 0);
                    break;
                }
                () = killed.notified() => {}
            }
            sleep(3 * SECOND).await;
        }

        assert_eq!(bodies(&dead(&client).await), ["kills", "kills"], "{limit}");
        assert_eq!(client.purge("t", PurgeOptions::all()).await, Ok(2), "{limit}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspect_runs_exclusively_and_only_while_its_delivery_is_valid() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["suspect", "purged"]).await;
    for _ in 0..3 {
        assert_eq!(client.take_with_ack("t", 2, SECOND, None).await.unwrap().len(), 2);
        sleep(3 * SECOND).await;
    }
    client.append("t", ["first", "next", "next"]).await.unwrap();

    let begun = Instant::now();
    let starts = &Mutex::new(Vec::new());
    let handler = |job: Job| async move {
        let body = str::from_utf8(job.body())?;
        starts.lock().push(format!("{body} at {}", begun.elapsed().as_secs()));
        job.client().purge("t", PurgeOptions::all().ids([2])).await?;
        sleep(3 * SECOND).await;
        Ok::<(), JobError>(())
    };

    let worker = Worker::new(&client, "t").concurrency(3).ack_within(SECOND).until_empty();
    in_time(worker.run(handler)).await.unwrap();
    assert_eq!(*starts.lock(), ["first at 0", "suspect at 3", "next at 6", "next at 6"]);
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
async fn the_log_names_the_worker_and_each_long_job_once() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["59", "130"]).await;

    let worker = Worker::new(&client, "t").concurrency(2).until_empty();
    let wait = |job: Job| async move {
        sleep(Duration::from_secs(str::from_utf8(job.body())?.parse()?)).await;
        Ok::<(), JobError>(())
    };
    worker.run(wait).await.unwrap();

    let log = logs::text();
    let process = format!("in process {} on ", std::process::id());
    assert!(log.contains(&format!("taking the jobs of 't' {process}")), "{log}");
    assert!(log.contains(&format!("job 2 of 't' has run for a minute {process}")), "{log}");
    assert_eq!(log.matches("has run for a minute").count(), 1, "{log}");
}

#[tokio::test(start_paused = true)]
async fn the_log_names_a_job_whose_delivery_had_already_ended() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["succeeds", "fails", "stays"]).await;

    let purge_itself = |job: Job| async move {
        if job.body() != "stays" {
            job.client().purge("t", PurgeOptions::all().ids([job.message().id])).await?;
        }
        if job.body() == "fails" { Err(JobError::from("it fails")) } else { Ok(()) }
    };
    Worker::new(&client, "t").until_empty().run(purge_itself).await.unwrap();

    let log = logs::text();
    let is_named = |id| log.contains(&format!("job {id} of 't' had already ended"));
    assert_eq!([1, 2, 3].map(is_named), [true, true, false], "{log}");
}

#[tokio::test(start_paused = true)]
async fn a_failing_job_backs_off_and_becomes_dead() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["bad"]).await;
    client.update_topic("t", TopicOptions::new().max_deliveries(3)).await.unwrap();

    let starts = Mutex::new(Vec::new());
    let fail = |_: Job| {
        starts.lock().push(Instant::now());
        async { Err::<(), JobError>("it is bad".into()) }
    };
    let death = wait_for("the dead message", async || dead(&client).await.pop().map(drop));
    let worker = Worker::new(&client, "t").backoff(2 * SECOND, HOUR);
    assert_eq!(worker.run_until(fail, death).await, Ok(Tally { succeeded: 0, failed: 3 }));

    let starts = starts.into_inner();
    assert!(starts[1] - starts[0] >= SECOND, "{starts:?}");
    assert!(starts[2] - starts[1] >= 2 * SECOND, "{starts:?}");

    assert_eq!(client.redrive("t", RedriveOptions::all()).await.unwrap().moved, 1);
    let waiting = client.peek("t", PeekOptions::new()).await.unwrap().remove(0);
    assert_eq!((waiting.id, &*waiting.last_error), (1, "it is bad"));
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
    assert_eq!(bodies(&client.peek("t", PeekOptions::new().max(9)).await.unwrap()), ["d"]);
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
async fn an_interruption_fails_no_job_and_starts_none_twice_against_the_limit() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &[]).await;

    for (limit, begun) in [(2, (MessageState::Delayed, 0)), (1, (MessageState::Dead, 1))] {
        client.update_topic("t", TopicOptions::new().max_deliveries(limit)).await.unwrap();
        client.append("t", ["hangs"]).await.unwrap();

        // The second job arrives after the interruption, for the take that is still open.
        let worker = Worker::new(&client, "t").concurrency(2);
        let run = worker.run_interruptible(misbehave, pending(), sleep(ARRIVAL));
        let send_late = async {
            sleep(2 * ARRIVAL).await;
            client.append("t", ["hangs"]).await.unwrap();
        };
        let (tally, ()) = tokio::join!(in_time(run), send_late);
        assert_eq!(tally, Ok(Tally::default()));

        let jobs = client.peek("t", PeekOptions::new().all_states().max(9)).await.unwrap();
        let states = Vec::from_iter(jobs.iter().map(|job| (job.state(), job.delivery_count)));
        assert_eq!(states, [begun, (MessageState::Waiting, 0)], "{limit}");
        client.purge("t", PurgeOptions::all()).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_worker_ends_during_an_outage() {
    let mut cluster = Cluster::start(1).await;
    fill(&cluster, &["hangs"]).await;

    let worker = Worker::new(&cluster.members[0].client(HOUR), "t");
    let outage = async {
        sleep(SECOND).await;
        cluster.members[0].stop().await;
    };
    let tally = in_time(worker.run_interruptible(misbehave, pending(), outage)).await;
    assert_eq!(tally, Ok(Tally::default()));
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

    assert_eq!(bodies(&client.pop("t", 1, Some(WAIT_MAX)).await.unwrap()), ["job"]);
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
            client.peek("t", PeekOptions::new().all_states()).await.ok()?.is_empty().then_some(())
        })
        .await;
    };
    worker.run_until(store, outage).await.unwrap();

    assert_eq!(client.get("k", RangeOptions::new()).await.unwrap().kvs[0].version, 4);
}

#[tokio::test(start_paused = true)]
async fn a_backlog_needs_one_entry_for_each_round_of_jobs() {
    let cluster = Cluster::start(3).await;
    let client = fill(&cluster, &["m"; 640]).await;
    let entries = async || cluster.members[0].status().await.unwrap().raft_index;
    let before = entries().await;

    let tally = Worker::new(&client, "t").concurrency(64).until_empty().run(succeed).await;
    assert_eq!(tally, Ok(Tally { succeeded: 640, failed: 0 }));
    assert_eq!(remaining(&client).await, [""; 0]);

    // The first take and the last one have no acknowledgement.
    let written = entries().await - before;
    assert!(written <= 10 + 3, "{written} entries");
}

#[tokio::test(start_paused = true)]
async fn a_worker_never_holds_more_jobs_than_it_has_slots() {
    let cluster = Cluster::start(1).await;
    let client = fill(&cluster, &["m"; 100]).await;

    let handler = |job: Job| async move {
        sleep(Duration::from_millis(job.message().id % 7)).await;
        let running = job.client().list_topics().await?.topics[0].in_flight;
        if running <= 5 { Ok(()) } else { Err(format!("{running} jobs are running").into()) }
    };
    let tally = Worker::new(&client, "t").concurrency(5).until_empty().run(handler).await;
    assert_eq!(tally, Ok(Tally { succeeded: 100, failed: 0 }));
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
