//! The callers, which run inside one member's process.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::histogram::Histogram;
use crate::{Key, Member, Result};

/// Values are slices of this many random bytes, so that no compression helps.
const POOL_BYTES: usize = 1 << 20;

/// An odd number that spreads consecutive numbers over all 64 bits.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Copy)]
pub(crate) struct Work {
    pub(crate) is_read: bool,
    pub(crate) callers: Callers,
    pub(crate) keys: u64,
    pub(crate) bytes: usize,
    pub(crate) warm_up: Duration,
    pub(crate) duration: Duration,
}

#[derive(Clone, Copy)]
pub(crate) enum Callers {
    /// Each of this many callers begins its next call after its reply.
    Waiting(u64),
    /// This many calls begin in each second, and are timed from their planned start.
    PerSecond(u64),
}

/// A task that returns the number of its answered calls.
type Task = JoinHandle<Result<u64>>;

/// Writes each key once, and returns their number.
pub(crate) fn fill(
    runtime: &Runtime,
    member: &impl Member,
    keys: u64,
    bytes: usize,
) -> Result<u64> {
    let callers = keys.min(if bytes > 10_000 { 64 } else { 1024 });

    let spawn = |first| {
        let member = member.clone();
        runtime.spawn(async move {
            let mut answered = 0;
            for number in (first..keys).step_by(callers as usize) {
                member.write(key(number), vec![1; bytes]).await?;
                answered += 1;
            }
            Ok(answered)
        })
    };
    join(runtime, (0..callers).map(spawn).collect())
}

/// Runs the callers, prints `begin` and `end` around the measurement, and returns the figures.
pub(crate) fn measure(runtime: &Runtime, member: &impl Member, work: Work) -> Result<String> {
    let mut seed = 1;
    let run = Arc::new(Run {
        member: member.clone(),
        work,
        pool: (0..POOL_BYTES + work.bytes).map(|_| random(&mut seed) as u8).collect(),
        histogram: Histogram::new(),
        is_measuring: AtomicBool::new(false),
        is_over: AtomicBool::new(false),
    });

    let (tasks, elapsed) = thread::scope(|scope| {
        let clock = scope.spawn(|| run.keep_time());
        let tasks = match work.callers {
            Callers::Waiting(count) => run.spawn_waiting(runtime, count),
            Callers::PerSecond(rate) => run.spawn_paced(runtime, rate),
        };
        (tasks, clock.join().expect("the clock only sleeps"))
    });
    let answered = join(runtime, tasks)?;

    let rate = run.histogram.count() as f64 / elapsed.as_secs_f64();
    let [p50, p99, p999] = [500, 990, 999].map(|thousandths| run.histogram.quantile(thousandths));
    Ok(format!("{answered} {rate} {p50} {p99} {p999}"))
}

/// The state that the callers of one measurement share.
struct Run<M> {
    member: M,
    work: Work,
    pool: Vec<u8>,
    histogram: Histogram,
    is_measuring: AtomicBool,
    is_over: AtomicBool,
}

impl<M: Member> Run<M> {
    /// Begins and ends the measurement, and returns its length.
    fn keep_time(&self) -> Duration {
        sleep(self.work.warm_up);
        let start = Instant::now();
        self.is_measuring.store(true, Relaxed);
        println!("begin");

        sleep(self.work.duration);
        self.is_measuring.store(false, Relaxed);
        self.is_over.store(true, Relaxed);
        let elapsed = start.elapsed();
        println!("end");
        elapsed
    }

    fn spawn_waiting(self: &Arc<Self>, runtime: &Runtime, count: u64) -> Vec<Task> {
        (0..count).map(|caller| runtime.spawn(self.clone().keep_calling(caller))).collect()
    }

    async fn keep_calling(self: Arc<Self>, caller: u64) -> Result<u64> {
        let mut seed = (caller + 1).wrapping_mul(SPREAD);
        let mut answered = 0;

        while !self.is_over.load(Relaxed) {
            let start = Instant::now();
            self.call(&mut seed).await?;
            answered += 1;

            if self.is_measuring.load(Relaxed) {
                self.histogram.record(caller, start.elapsed());
            }
        }
        Ok(answered)
    }

    fn spawn_paced(self: &Arc<Self>, runtime: &Runtime, rate: u64) -> Vec<Task> {
        let start = Instant::now();
        let mut tasks = Vec::new();

        while !self.is_over.load(Relaxed) {
            let call = tasks.len() as u64;
            let planned = start + Duration::from_millis(call * 1000 / rate);
            sleep(planned.saturating_duration_since(Instant::now()));

            // Select calls by their start. Otherwise a stall at the end would hide its own calls.
            let is_measured = self.is_measuring.load(Relaxed);
            let run = self.clone();
            tasks.push(runtime.spawn(async move {
                run.call(&mut (call + 1).wrapping_mul(SPREAD)).await?;
                if is_measured {
                    run.histogram.record(call, planned.elapsed());
                }
                Ok(1)
            }));
        }
        tasks
    }

    async fn call(&self, seed: &mut u64) -> Result<()> {
        let Work { is_read, keys, bytes, .. } = self.work;
        let key = key(random(seed) % keys);
        if is_read {
            assert_eq!(self.member.read(key).await?, bytes, "the length of a value");
            return Ok(());
        }

        let offset = random(seed) as usize % POOL_BYTES;
        self.member.write(key, self.pool[offset..][..bytes].to_vec()).await
    }
}

fn join(runtime: &Runtime, tasks: Vec<Task>) -> Result<u64> {
    tasks.into_iter().map(|task| runtime.block_on(task)?).sum()
}

fn key(number: u64) -> Key {
    let mut key = [0; 16];
    key[..8].copy_from_slice(&number.wrapping_mul(SPREAD).to_be_bytes());
    key[8..].copy_from_slice(&number.to_be_bytes());
    key
}

/// Returns the next number of xorshift64.
fn random(state: &mut u64) -> u64 {
    *state ^= *state << 13;
    *state ^= *state >> 7;
    *state ^= *state << 17;
    *state
}
