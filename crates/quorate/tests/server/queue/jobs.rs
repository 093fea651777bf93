//! The life of a job: late acknowledgements, extensions, delays, dead messages and ages.

use std::time::Duration;

use quorate_harness::wait_for;
use quorate_proto::v1::{
    DeadReason, Message, MessageState, NackRequest, PeekRequest, RedriveRequest, TopicSettings,
};
use quorate_servers::Cluster;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::calls::{Calls, NEVER_MS};
use super::waits::ARRIVAL;

/// Starts a cluster with the topic `t`, and returns its calls at the first member.
async fn start(size: usize, settings: TopicSettings) -> (Cluster, Calls) {
    let cluster = Cluster::start(size).await;
    let jobs = Calls::create(&cluster.members[0], "t", settings).await;
    (cluster, jobs)
}

async fn dead_messages(jobs: &Calls) -> Vec<Message> {
    let state = MessageState::Dead.into();
    let request = PeekRequest { topic: "t".into(), max: 9, state, ..PeekRequest::default() };
    jobs.client().peek(request).await.unwrap().into_inner().messages
}

/// Starts a consumer of an empty topic, and returns once it waits.
async fn waiting(calls: &Calls) -> JoinHandle<Message> {
    let calls = calls.clone();
    let consumer = tokio::spawn(async move { calls.take(NEVER_MS).await });
    sleep(ARRIVAL).await;
    consumer
}

/// Checks that a timer of `expected_ms` has not ended early, and hardly late.
#[track_caller]
fn assert_elapsed(begun: Instant, expected_ms: u128) {
    let elapsed_ms = begun.elapsed().as_millis();
    assert!((expected_ms..expected_ms + 250).contains(&elapsed_ms), "{elapsed_ms} ms");
}

#[tokio::test(start_paused = true)]
async fn a_late_acknowledgement_counts_even_if_another_consumer_has_the_message() {
    let (_cluster, jobs) = start(1, TopicSettings::default()).await;
    jobs.send("slow", 0).await.unwrap();
    let slow = jobs.take(100).await;
    wait_for("the expiry", async || (jobs.show().await.length == 1).then_some(())).await;
    assert!(jobs.ack(&slow).await);
    assert_eq!(jobs.show().await.total_bytes, 0);

    jobs.send("lost", 0).await.unwrap();
    let first = jobs.take(100).await;
    let second = jobs.take(NEVER_MS).await;
    assert!(!jobs.extend(&first, 100).await && jobs.ack(&first).await);
    assert!(!jobs.ack(&second).await);
}

#[tokio::test(start_paused = true)]
async fn extensions_keep_a_message_from_other_consumers() {
    let (cluster, jobs) = start(3, TopicSettings::default()).await;
    jobs.send("long", 0).await.unwrap();
    let first = jobs.take(1000).await;
    let other = waiting(&Calls::new(&cluster.members[1], "t")).await;

    for _ in 0..6 {
        assert!(jobs.extend(&first, 1000).await);
        sleep(Duration::from_millis(500)).await;
    }
    assert!(!other.is_finished());

    // An extension can also shorten the time.
    let begun = Instant::now();
    assert!(jobs.extend(&first, 100).await);
    assert_eq!(other.await.unwrap().delivery_count, 2);
    assert_elapsed(begun, 100);
}

#[tokio::test(start_paused = true)]
async fn a_returned_message_wakes_a_consumer_after_its_delay() {
    let (cluster, jobs) = start(3, TopicSettings::default()).await;
    jobs.send("job", 0).await.unwrap();
    let mut message = jobs.take(NEVER_MS).await;

    for delay_ms in [0, 2000] {
        let other = waiting(&Calls::new(&cluster.members[2], "t")).await;
        let begun = Instant::now();
        jobs.nack(&message, delay_ms).await;

        message = other.await.unwrap();
        assert_elapsed(begun, delay_ms.into());
    }
    assert_eq!((message.id, message.delivery_count), (1, 3));
}

#[tokio::test(start_paused = true)]
async fn an_election_restarts_no_delay() {
    let (mut cluster, jobs) = start(3, TopicSettings::default()).await;
    let leader = cluster.leader().await;
    let begun = Instant::now();
    jobs.send("later", 10_000).await.unwrap();

    sleep(Duration::from_secs(3)).await;
    cluster.members[leader].stop().await;
    let leader = cluster.leader().await;

    Calls::new(&cluster.members[leader], "t").take(0).await;
    assert_elapsed(begun, 10_000);
}

#[tokio::test(start_paused = true)]
async fn an_outage_counts_for_delays_and_ages_but_ends_no_delivery() {
    for size in [1, 3] {
        let (mut cluster, jobs) = start(size, TopicSettings::default()).await;
        let aging = TopicSettings { max_age_ms: Some(5000), ..TopicSettings::default() };
        Calls::create(&cluster.members[0], "prices", aging).await.send("old", 0).await.unwrap();

        jobs.send("running", 0).await.unwrap();
        let running = jobs.take(30_000).await;
        jobs.send("overdue", 50_000).await.unwrap();
        let begun = Instant::now();
        jobs.send("later", 90_000).await.unwrap();

        for member in &mut cluster.members {
            member.stop().await;
        }
        sleep(Duration::from_mins(1)).await;
        cluster.start_all().await;

        let jobs = Calls::new(&cluster.members[0], "t");
        assert_eq!(jobs.take(0).await.body, "overdue");
        assert_eq!(jobs.show().await.in_flight, 1);
        assert!(jobs.extend(&running, NEVER_MS).await);
        assert_eq!(Calls::new(&cluster.members[0], "prices").show().await.dead, 1);

        assert_eq!(jobs.take(0).await.body, "later");
        assert_elapsed(begun, 90_000);
    }
}

#[tokio::test(start_paused = true)]
async fn a_job_that_keeps_failing_is_dead_until_a_redrive_wakes_its_worker() {
    let settings = TopicSettings { max_deliveries: Some(2), ..TopicSettings::default() };
    let (_cluster, jobs) = start(1, settings).await;

    // The first delivery fails, and the second one expires.
    jobs.send("poison", 0).await.unwrap();
    jobs.nack(&jobs.take(NEVER_MS).await, 0).await;
    jobs.take(100).await;

    let dead = wait_for("the expiry", async || dead_messages(&jobs).await.pop()).await;
    assert_eq!((dead.id, dead.delivery_count), (1, 2));
    assert_eq!(dead.dead_reason(), DeadReason::MaxDeliveries);

    let worker = waiting(&jobs).await;
    let redrive = RedriveRequest { topic: "t".into(), ..RedriveRequest::default() };
    let redriven = jobs.client().redrive(redrive).await.unwrap().into_inner();
    assert_eq!((redriven.moved, redriven.remaining), (1, 0));

    let again = worker.await.unwrap();
    assert_eq!((again.id, again.delivery_count), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn a_message_is_dead_once_it_is_too_old() {
    let settings = TopicSettings { max_age_ms: Some(2000), ..TopicSettings::default() };
    let (_cluster, jobs) = start(3, settings).await;
    let begun = Instant::now();
    jobs.send("stale", 0).await.unwrap();

    let dead = wait_for("the age", async || dead_messages(&jobs).await.pop()).await;
    assert_elapsed(begun, 2000);
    assert_eq!(dead.dead_reason(), DeadReason::MaxAge);
}

#[tokio::test(start_paused = true)]
async fn a_retry_between_two_pages_hides_no_waiting_message() {
    let (_cluster, jobs) = start(1, TopicSettings::default()).await;
    for _ in 0..3 {
        jobs.send("job", 0).await.unwrap();
    }

    let request = PeekRequest { topic: "t".into(), max: 1, ..PeekRequest::default() };
    let page = jobs.client().peek(request.clone()).await.unwrap().into_inner().next;

    let deliveries = vec![jobs.take(NEVER_MS).await.delivery];
    let nack = NackRequest { topic: "t".into(), deliveries, ..NackRequest::default() };
    jobs.client().nack(nack).await.unwrap();

    let rest = jobs.client().peek(PeekRequest { max: 9, page, ..request }).await.unwrap();
    let ids = Vec::from_iter(rest.get_ref().messages.iter().map(|message| message.id));
    assert_eq!((ids, rest.get_ref().next), (vec![2, 3, 1], 0));
}

#[tokio::test(start_paused = true)]
async fn a_peek_lists_the_messages_in_all_states() {
    let (_cluster, jobs) = start(1, TopicSettings::default()).await;
    for delay_ms in [0, 0, NEVER_MS, 0] {
        jobs.send("job", delay_ms).await.unwrap();
    }
    jobs.take(NEVER_MS).await;
    jobs.take(NEVER_MS).await;

    let request = PeekRequest { topic: "t".into(), max: 9, after_id: 1, ..PeekRequest::default() };
    let error = jobs.client().peek(request.clone()).await.unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);

    let by_id = PeekRequest { id: Some(1), all_states: true, ..request.clone() };
    assert_eq!(jobs.client().peek(by_id).await.unwrap_err().code(), Code::InvalidArgument);

    let listed = jobs.client().peek(PeekRequest { all_states: true, ..request }).await.unwrap();
    let states = Vec::from_iter(listed.get_ref().messages.iter().map(|message| message.state()));
    assert_eq!(states, [MessageState::Running, MessageState::Delayed, MessageState::Waiting]);
}
