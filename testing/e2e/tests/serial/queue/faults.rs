//! While leaders are killed, each message is delivered exactly once and in its producer's order.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quorate_client::Client;
use quorate_cluster::Cluster;
use quorate_cluster::process::WAIT_MAX;
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::{client, exclusive, runtime};

const TOPIC: &str = "load";

pub(crate) const PRODUCERS: u64 = 16;
pub(crate) const CONSUMERS: usize = 16;

/// A run of more than `MESSAGES_SMALL` messages kills leaders at least `DEATHS_APART` apart. Any
/// other run kills `DEATHS_SMALL` leaders.
const DEATHS_APART: Duration = Duration::from_secs(2);
const DEATHS_SMALL: usize = 2;

/// The number of messages in a small run. A larger run kills leaders until it ends.
const MESSAGES_SMALL: u64 = 2_000;

/// Returns the total number of messages, rounded up to a multiple of the producers.
pub(crate) fn messages() -> u64 {
    let setting = std::env::var("QUORATE_QUEUE_MESSAGES").ok();
    let count = setting.map_or(MESSAGES_SMALL, |text| text.parse().expect("a number of messages"));
    count.div_ceil(PRODUCERS) * PRODUCERS
}

/// Kills leaders while the load runs, and returns the number of kills. `done` is incremented twice
/// per message: when it is appended and when it is consumed.
pub(crate) fn kill_leaders(
    cluster: &mut Cluster,
    runtime: &Runtime,
    total: u64,
    mut done: watch::Receiver<u64>,
) -> usize {
    let mut deaths = 0;
    let mut work = |goal: u64| runtime.block_on(wait_for_progress(&mut done, goal));
    let is_small = total <= MESSAGES_SMALL;
    let all = 2 * total;
    let part = all / 8;
    let mut reached = work(part);
    while reached < all && (!is_small || deaths < DEATHS_SMALL) {
        let round = Instant::now();
        let leader = runtime.block_on(cluster.leader());
        cluster.members[leader].kill();
        deaths += 1;
        reached = work(all.min(reached + part.min(1_000)));
        cluster.members[leader].start();
        cluster.members[leader].wait_until_ready();
        if !is_small && let Some(rest) = DEATHS_APART.checked_sub(round.elapsed()) {
            // Kills follow a fixed schedule, independent of the load.
            runtime.block_on(async { tokio::time::sleep(rest).await });
            reached = work(0);
        }
    }
    work(all);
    deaths
}

/// Waits until `done` reaches `goal`, and returns its value. The time limit applies to each step,
/// so that a slow machine is not mistaken for a stopped cluster.
async fn wait_for_progress(done: &mut watch::Receiver<u64>, goal: u64) -> u64 {
    loop {
        let reached = *done.borrow_and_update();
        if reached >= goal {
            return reached;
        }

        let step = tokio::time::timeout(WAIT_MAX, done.changed()).await;
        assert!(matches!(step, Ok(Ok(()))), "the load has stopped at {reached} of {goal} steps");
    }
}

/// Appends the messages of one producer, in batches of one to four.
async fn produce(client: Client, producer: u64, count: u64, progress: watch::Sender<u64>) {
    let mut next = 0;
    let mut last_id = 0;
    while next < count {
        let batch = (next..count).take(usize::try_from(next % 4 + 1).unwrap());
        let batch: Vec<_> = batch.map(|number| format!("{producer}:{number}")).collect();
        let appended = u64::try_from(batch.len()).unwrap();
        let id = client.append(TOPIC, batch).await.expect("the request succeeds");
        assert!(last_id < id, "the answer of another request: {last_id}, {id}");
        last_id = id;
        next += appended;
        progress.send_modify(|done| *done += appended);
    }
}

/// The messages of one consumer, each as message id, producer and the producer's sequence number.
type Taken = Vec<(u64, u64, u64)>;

/// Consumes until the consumers together have received all messages.
async fn consume(client: Client, left: Arc<AtomicU64>, progress: watch::Sender<u64>) -> Taken {
    let mut taken = Vec::new();
    for max in [1, 1, 3, 8].iter().cycle() {
        if left.load(Ordering::Relaxed) == 0 {
            break;
        }
        let wait = Some(Duration::from_millis(500));
        let messages = client.take_wait(TOPIC, *max, wait).await.expect("the request succeeds");
        let count = u64::try_from(messages.len()).unwrap();
        for message in messages {
            let body = std::str::from_utf8(&message.body).unwrap();
            let (producer, number) = body.split_once(':').unwrap();
            taken.push((message.id, producer.parse().unwrap(), number.parse().unwrap()));
        }
        // Saturate, because a message that is delivered twice would make `left` underflow. `check`
        // reports such duplicates.
        left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
            Some(left.saturating_sub(count))
        })
        .unwrap();

        // An empty response is no progress. Otherwise, a lost message would never end the test.
        if count > 0 {
            progress.send_modify(|done| *done += count);
        }
    }
    taken
}

/// Checks that each message was delivered exactly once and in order.
fn check(taken: &[Taken], total: u64) -> Result<(), String> {
    let is_in_order = |one: &Taken| one.is_sorted_by(|one, other| one.0 < other.0);
    if !taken.iter().all(is_in_order) {
        return Err("a consumer received messages out of order".to_owned());
    }
    let mut all: Vec<_> = taken.iter().flatten().copied().collect();
    all.sort_unstable();
    if !all.iter().map(|(id, ..)| *id).eq(1..=total) {
        return Err(format!("{} messages were taken of {total}, or one twice", all.len()));
    }
    let mut next = BTreeMap::new();
    for (id, producer, number) in all {
        let expected = next.entry(producer).or_insert(0);
        if number != *expected {
            return Err(format!("message {id} is {number} of {producer}, next was {expected}"));
        }
        *expected += 1;
    }
    Ok(())
}

#[test]
fn leaders_die_and_each_message_is_taken_once_and_in_order() {
    let _guard = exclusive();
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    let total = messages();
    runtime.block_on(client(&cluster, 0).create_topic(TOPIC)).unwrap();
    let (progress, done) = watch::channel(0_u64);
    let left = Arc::new(AtomicU64::new(total));
    let begun = Instant::now();
    let mut producers = JoinSet::new();
    let mut consumers = JoinSet::new();
    for producer in 0..PRODUCERS {
        let client = client(&cluster, usize::try_from(producer % 3).unwrap());
        let work = produce(client, producer, total / PRODUCERS, progress.clone());
        producers.spawn_on(work, runtime.handle());
    }
    for consumer in 0..CONSUMERS {
        let client = client(&cluster, consumer % 3);
        consumers.spawn_on(consume(client, left.clone(), progress.clone()), runtime.handle());
    }
    let deaths = kill_leaders(&mut cluster, &runtime, total, done);
    let (_, taken) =
        runtime.block_on(async { (producers.join_all().await, consumers.join_all().await) });
    println!("{total} messages, {deaths} leaders died, in {:.1?}", begun.elapsed());
    assert_eq!(check(&taken, total), Ok(()));
    let client = client(&cluster, 1);
    assert_eq!(runtime.block_on(client.topic_length(TOPIC)).unwrap(), 0);
}

#[test]
fn the_check_detects_duplicates_losses_and_reordering() {
    let wrong = |taken: &[Taken], total| check(taken, total).unwrap_err();
    let twice = wrong(&[vec![(1, 0, 0), (2, 0, 1)], vec![(2, 0, 1)]], 2);
    assert_eq!(twice, "3 messages were taken of 2, or one twice");
    let lost = wrong(&[vec![(1, 0, 0)], vec![(3, 0, 2)]], 3);
    assert_eq!(lost, "2 messages were taken of 3, or one twice");
    let turned = wrong(&[vec![(1, 0, 1), (2, 0, 0)]], 2);
    assert_eq!(turned, "message 1 is 1 of 0, next was 0");
    let late = wrong(&[vec![(2, 0, 1), (1, 0, 0)]], 2);
    assert_eq!(late, "a consumer received messages out of order");
}
