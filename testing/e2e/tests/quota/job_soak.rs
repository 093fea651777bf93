//! Three members with 512 MiB work off bursts of jobs, whose size changes from burst to burst.
//!
//! A few jobs of each burst stay, as dead letters, with a long delay, or in flight. They lie among
//! the finished jobs in the allocator's pages, which the jobs of the next burst cannot use.

use std::time::Duration;

use bytes::Bytes;
use quorate_client::{Batch, Client, NackOptions, TopicOptions};
use quorate_harness::memory::Anonymous;
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member, wait_for};
use quorate_proto::v1::Message;

const LIMIT: u64 = 512 << 20;
const BURSTS: u32 = 26;

/// The usage of one burst. It fits into the topics' space beside the survivors of all others.
const BURST_BYTES: usize = 40 << 20;

/// The usage of a job without its body.
const JOB_BYTES: usize = 320;

/// The usage of the jobs in one request.
const BATCH_BYTES: usize = 500_000;

/// The number of jobs among which one is dead, one is delayed, and one stays in flight.
const PERIOD: u64 = 150;

/// A delay that ends during its burst, and one that outlasts the test.
const SHORT: Duration = Duration::from_millis(100);
const LONG: Duration = Duration::from_hours(2);

/// The reaction of the worker to a delivery.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Finished,
    Retried,
    Dead,
    Postponed,
    Running,
}

impl Outcome {
    fn of(job: &Message) -> Self {
        match job.id % PERIOD {
            0 => Self::Dead,
            50 => Self::Postponed,
            100 => Self::Running,
            1..10 if job.delivery_count == 1 => Self::Retried,
            _ => Self::Finished,
        }
    }
}

/// Sends a burst, and returns the number of its jobs. The members must refuse none of them.
async fn send(client: &Client, topic: &str, body_bytes: usize) -> usize {
    let mut body = vec![0; body_bytes];
    fastrand::Rng::with_seed(1).fill(&mut body);
    let batch = vec![Bytes::from(body); BATCH_BYTES / (body_bytes + JOB_BYTES)];

    let batches = BURST_BYTES / BATCH_BYTES;
    for delay in [Duration::ZERO, SHORT].into_iter().cycle().take(batches) {
        client.append(topic, Batch::new(batch.clone()).delay(delay)).await.unwrap();
    }
    batches * batch.len()
}

/// Takes jobs until each of them has met its final outcome.
async fn work(client: &Client, topic: &str, mut remaining: usize) {
    while 0 < remaining {
        let jobs = client.take_with_ack(topic, 1000, LONG, Some(WAIT_MAX)).await.unwrap();
        assert!(!jobs.is_empty(), "{remaining} jobs of {topic} are missing");
        let deliveries = |outcome| -> Vec<u64> {
            jobs.iter().filter(|job| Outcome::of(job) == outcome).map(|job| job.delivery).collect()
        };
        remaining -= jobs.len() - deliveries(Outcome::Retried).len();

        let failure = || NackOptions::new().error(format!("{topic} failed at job {}", jobs[0].id));
        let returns = [
            (deliveries(Outcome::Retried), failure().delay(SHORT)),
            (deliveries(Outcome::Postponed), failure().delay(LONG)),
            (deliveries(Outcome::Dead), failure().permanent()),
        ];
        for (failed, options) in returns {
            if !failed.is_empty() {
                client.nack(topic, failed, options).await.unwrap();
            }
        }

        let finished = deliveries(Outcome::Finished);
        if !finished.is_empty() {
            client.ack(topic, finished).await.unwrap();
        }
    }
}

fn checked_memory(member: &Member) -> Anonymous {
    Anonymous::checked(member.process.as_ref().unwrap(), LIMIT, &member.name)
}

#[tokio::test]
#[ignore = "needs an optimised build and gigabytes of memory"]
async fn a_few_survivors_do_not_keep_the_memory_of_finished_jobs() {
    let mut cluster = Cluster::new(3).with_memory_limit(LIMIT);
    cluster.start_all_slow();
    let members = &cluster.members;

    let mut body_bytes = 200;
    for (burst, member) in (0..BURSTS).zip(members.iter().cycle()) {
        let client = member.client(WAIT_MAX);
        let topic = format!("t{burst}");
        client.create_topic(&topic, TopicOptions::new()).await.unwrap();

        let jobs = send(&client, &topic, body_bytes).await;
        work(&client, &topic, jobs).await;

        let peaks = Vec::from_iter(members.iter().map(|member| checked_memory(member).peak >> 20));
        eprintln!("{jobs} jobs of {body_bytes} bytes: peaks {peaks:?} MiB");
        body_bytes += body_bytes / 4;
    }

    for topic in members[0].client(WAIT_MAX).list_topics().await.unwrap().topics {
        let has_survivors = 0 < topic.dead && 0 < topic.delayed && 0 < topic.in_flight;
        assert!(has_survivors && topic.length == 0, "{topic:?}");
    }

    // The survivors need about 20 MiB. The rest is for the buffers, and the waste of a last burst.
    for member in members {
        let is_small = || checked_memory(member).resident < LIMIT / 2;
        wait_for("the return of the memory", async || is_small().then_some(())).await;
        eprintln!("{} keeps {} MiB", member.name, checked_memory(member).resident >> 20);
    }
}
