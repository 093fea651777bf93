//! The load of `faults.rs` over HTTP. Each request carries one message and is retried with its
//! `Idempotency-Key` until it gets a response.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use quorate_cluster::Cluster;
use quorate_cluster::clients::http::{Request, retry};
use tokio::sync::watch;

use super::faults::{CONSUMERS, PRODUCERS, kill_leaders, messages};
use super::{client, exclusive, runtime};

const TOPIC: &str = "load";

/// Returns a request with a unique idempotency key.
fn keyed(method: &str, path: &str, who: &str, number: u64) -> Request {
    Request::new(method, path).header("idempotency-key", &format!("{who}-{number}"))
}

fn produce(ports: &[u16], producer: u64, count: u64, progress: &watch::Sender<u64>) {
    for number in 0..count {
        let body = format!(r#"{{"topic":"{TOPIC}","message":[{producer},{number}]}}"#);
        let append = keyed("PUT", "/message", &format!("producer-{producer}"), number).body(body);
        let first = usize::try_from(producer + number).unwrap();
        assert_eq!(retry(ports, first, &append).parts(), (200, r#"{"success":true}"#));
        progress.send_modify(|done| *done += 1);
    }
}

/// The messages of one consumer, each as producer and the producer's sequence number.
type Taken = Vec<(u64, u64)>;

fn consume(
    ports: &[u16],
    consumer: usize,
    left: &AtomicU64,
    progress: &watch::Sender<u64>,
) -> Taken {
    let who = format!("consumer-{consumer}");
    let path = format!("/message/{TOPIC}?wait_ms=50");
    let mut taken = Taken::new();
    for number in 0.. {
        // The channel closes if the test fails. A lost message would keep `left` above 0 forever.
        if left.load(Ordering::Relaxed) == 0 || progress.is_closed() {
            break;
        }
        let answer = retry(ports, consumer, &keyed("GET", &path, &who, number));
        if answer.status == 404 {
            continue;
        }
        assert_eq!(answer.status, 200, "{answer:?}");
        let json = answer.json();
        let [producer, number] = [0, 1].map(|index| json["message"][index].as_u64().unwrap());
        taken.push((producer, number));
        // Saturate, because a message that is delivered twice would make `left` underflow. `check`
        // reports such duplicates.
        left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| {
            Some(left.saturating_sub(1))
        })
        .unwrap();
        progress.send_modify(|done| *done += 1);
    }
    taken
}

/// Checks that each message was delivered once, and that each consumer received each producer's
/// messages in order.
fn check(taken: &[Taken], total: u64) -> Result<(), String> {
    for one in taken {
        let mut latest = BTreeMap::new();
        for &(producer, number) in one {
            if latest.insert(producer, number).is_some_and(|before| number <= before) {
                return Err(format!("{number} of {producer} came late"));
            }
        }
    }
    let mut all: Vec<_> = taken.iter().flatten().copied().collect();
    all.sort_unstable();
    let sent = (0..PRODUCERS)
        .flat_map(|producer| (0..total / PRODUCERS).map(move |number| (producer, number)));
    if all.iter().copied().eq(sent) {
        Ok(())
    } else {
        Err(format!("{} messages were taken of {total}, or one twice", all.len()))
    }
}

#[test]
fn idempotency_keys_ensure_exactly_once_during_failovers() {
    let _guard = exclusive();
    let runtime = runtime();
    let mut cluster = Cluster::start(3);
    runtime.block_on(client(&cluster, 0).create_topic(TOPIC)).unwrap();
    let ports: Vec<_> = cluster.members.iter().map(|member| member.client_port).collect();
    let total = messages();
    let ports = &ports[..];
    let (progress, done) = watch::channel(0_u64);
    let left = &AtomicU64::new(total);
    let progress = &progress;
    let (deaths, taken) = thread::scope(|scope| {
        for producer in 0..PRODUCERS {
            scope.spawn(move || produce(ports, producer, total / PRODUCERS, progress));
        }
        let consumers: Vec<_> = (0..CONSUMERS)
            .map(|consumer| scope.spawn(move || consume(ports, consumer, left, progress)))
            .collect();
        let deaths = kill_leaders(&mut cluster, &runtime, total, done);
        let taken = consumers.into_iter().map(|consumer| consumer.join().unwrap());
        (deaths, taken.collect::<Vec<_>>())
    });
    println!("{total} messages over HTTP, {deaths} leaders died");
    assert_eq!(check(&taken, total), Ok(()));
}

#[test]
fn the_check_detects_duplicates_and_reordering() {
    let all = |order: [u64; 2]| (0..PRODUCERS).flat_map(move |p| order.map(|n| (p, n))).collect();
    let total = 2 * PRODUCERS;
    assert_eq!(check(&[all([0, 1])], total), Ok(()));
    assert_eq!(check(&[all([1, 0])], total).unwrap_err(), "0 of 0 came late");
    let twice = check(&[all([0, 1]), vec![(3, 1)]], total).unwrap_err();
    assert_eq!(twice, "33 messages were taken of 32, or one twice");
}
