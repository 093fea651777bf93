//! Clients that continuously write and read through all members, and record a history.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_client::message::RangeResponse;
use quorate_client::{Client, Condition, Error, Operation, PutOptions, RangeOptions, Txn};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::history::{Action, Content, History, Outcome};

/// The interval between a client's operations. It keeps the members busy, but leaves even a debug
/// build enough CPU time for elections.
const PACE: Duration = Duration::from_millis(10);

/// The number of writers. Each writes increasing values to its own keys.
const WRITERS: usize = 16;
/// The number of readers. Each reads the keys of random writers.
const READERS: usize = 4;
/// The number of counters. Two clients increment each with compare-and-set.
pub(crate) const COUNTERS: usize = 2;

/// Running clients.
#[derive(Debug)]
pub(crate) struct Load {
    stopping: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

/// The state of one client task.
struct Worker {
    clients: Vec<Client>,
    history: Arc<History>,
    stopping: Arc<AtomicBool>,
    random: Random,
}

impl Load {
    /// Starts the clients. Must be called inside a runtime.
    pub(crate) fn start(clients: &[Client], history: &Arc<History>, seed: u64) -> Self {
        let stopping = Arc::new(AtomicBool::new(false));
        let mut tasks = JoinSet::new();
        let mut lane = 0;
        let mut worker = || {
            lane += 1;
            Worker {
                clients: clients.to_vec(),
                history: history.clone(),
                stopping: stopping.clone(),
                random: Random(seed.wrapping_mul(1_000_003) + lane),
            }
        };
        for writer in 0..WRITERS {
            tasks.spawn(worker().write(format!("load/{seed}/{writer}")));
        }
        for _ in 0..READERS {
            tasks.spawn(worker().read(format!("load/{seed}")));
        }
        for client in 0..COUNTERS * 2 {
            tasks.spawn(worker().count(counter(client % COUNTERS)));
        }
        Self { stopping, tasks }
    }

    /// Stops the clients after their current operations.
    pub(crate) async fn stop(mut self) {
        self.stopping.store(true, Ordering::Relaxed);
        while let Some(ended) = self.tasks.join_next().await {
            ended.unwrap();
        }
    }
}

/// Returns the key of a counter.
pub(crate) fn counter(number: usize) -> String {
    format!("counter/{number}")
}

pub(crate) fn is_counter(key: &str) -> bool {
    key.starts_with("counter/")
}

impl Worker {
    /// Writes increasing values to a key. Switches to a new key after an unknown outcome, because
    /// that write may still be applied later.
    async fn write(mut self, name: String) {
        let (mut value, mut generation) = (0, 0);
        let mut ticks = ticks();
        while !self.stopping.load(Ordering::Relaxed) {
            ticks.tick().await;
            value += 1;
            let member = self.random.below(self.clients.len());
            let key = format!("{name}/{generation}");
            let outcome = put(&self.history, &self.clients[member], member, &key, value).await;
            if outcome == Outcome::Unknown {
                generation += 1;
            }
        }
    }

    async fn read(mut self, prefix: String) {
        let mut ticks = ticks();
        while !self.stopping.load(Ordering::Relaxed) {
            ticks.tick().await;
            let member = self.random.below(self.clients.len());
            let key = format!("{prefix}/{}/0", self.random.below(WRITERS));
            get(&self.history, &self.clients[member], member, &key).await;
        }
    }

    async fn count(mut self, key: String) {
        let mut ticks = ticks();
        while !self.stopping.load(Ordering::Relaxed) {
            ticks.tick().await;
            let member = self.random.below(self.clients.len());
            let client = &self.clients[member];
            let Some(seen) = get(&self.history, client, member, &key).await else { continue };
            let (value, written) = seen.unwrap_or((0, 0));
            let begun = Instant::now();
            let increment =
                Txn::new().when([Condition::mod_revision_is(key.clone(), written)]).and_then([
                    Operation::put(key.clone(), (value + 1).to_string(), PutOptions::new()),
                ]);
            let outcome = match client.txn(increment).await {
                Ok(answer) if answer.succeeded => Outcome::Acked(answer.header.unwrap().revision),
                Ok(_) => Outcome::Failed,
                Err(error) => outcome_of(&error),
            };
            self.history.record(
                member,
                begun,
                Action::Write { key: key.clone(), value: value + 1, outcome },
            );
        }
    }
}

/// Writes a key and records the outcome.
pub(crate) async fn put(
    history: &History,
    client: &Client,
    member: usize,
    key: &str,
    value: u64,
) -> Outcome {
    let begun = Instant::now();
    let outcome = match client.put(key.to_owned(), value.to_string(), PutOptions::new()).await {
        Ok(answer) => Outcome::Acked(answer.header.unwrap().revision),
        Err(error) => outcome_of(&error),
    };
    history.record(member, begun, Action::Write { key: key.to_owned(), value, outcome });
    outcome
}

/// Reads a key and records the result. The outer `None` means that the read failed.
pub(crate) async fn get(
    history: &History,
    client: &Client,
    member: usize,
    key: &str,
) -> Option<Option<(u64, i64)>> {
    let begun = Instant::now();
    let answer = client.get(key.to_owned(), RangeOptions::new()).await;
    let Ok(answer) = answer else {
        history.record(member, begun, Action::Unanswered);
        return None;
    };
    let revision = answer.header.as_ref().unwrap().revision;
    let seen = content(&answer).remove(key);
    history.record(member, begun, Action::Read { key: key.to_owned(), seen, revision });
    Some(seen)
}

/// Parses the pairs of a response.
pub(crate) fn content(answer: &RangeResponse) -> Content {
    let pair = |kv: &quorate_client::message::KeyValue| {
        let key = String::from_utf8(kv.key.to_vec()).unwrap();
        let value = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
        (key, (value, kv.mod_revision))
    };
    answer.kvs.iter().map(pair).collect()
}

fn outcome_of(error: &Error) -> Outcome {
    if error.is_outcome_unknown() { Outcome::Unknown } else { Outcome::Failed }
}

fn ticks() -> tokio::time::Interval {
    let mut ticks = interval(PACE);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// A xorshift random number generator.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    pub(crate) fn below(&mut self, count: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        let count = u64::try_from(count).unwrap();
        usize::try_from(self.0 % count).unwrap()
    }
}
