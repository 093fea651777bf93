//! A closed loop, which is the same for both servers: each worker sends a job, takes one, and
//! acknowledges it. It has its own connection, and waits for the confirmation of each step.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_harness::process::Process;
use quorate_proto::v1::queue_client::QueueClient;
use tokio::task::JoinSet;
use tokio::time::{sleep_until, timeout_at};
use tonic::transport::Channel;

use crate::nats::{self, Nats};
use crate::support::jobs::{Job, quorate_job};
use crate::support::statistics::latency_ms;
use crate::support::{Cluster, Outcome, cpu_seconds, noise, number, open_channel};

const WARM_UP: Duration = Duration::from_secs(1);

/// The time after the end of a run within which each worker must have finished its job.
const FINISH_MAX: Duration = Duration::from_secs(60);

/// The three servers that a run uses.
#[derive(Clone, Copy)]
pub(crate) enum Target<'a> {
    Quorate(&'a Cluster),
    Nats(&'a Nats),
}

/// The result of one run.
#[derive(Clone, Copy)]
pub(crate) struct Figure {
    pub(crate) jobs_per_second: f64,
    /// The 99th percentile of a whole job.
    pub(crate) p99_ms: f64,
    /// The medians of the three steps.
    pub(crate) send_ms: f64,
    pub(crate) take_ms: f64,
    pub(crate) ack_ms: f64,
    /// The processor time of all servers for one job, in microseconds.
    pub(crate) cpu: f64,
}

enum Worker {
    Quorate(QueueClient<Channel>),
    Nats(nats::Connection),
}

/// Runs workers with messages of this size, for a warm-up and then for `BENCH_SECONDS`.
pub(crate) async fn measure(target: Target<'_>, workers: usize, bytes: usize) -> Outcome<Figure> {
    let connected = target.connect(workers).await?;
    let duration = Duration::from_secs(number("BENCH_SECONDS", 10)?);
    let begin = Instant::now() + WARM_UP;
    let end = begin + duration;

    let mut running = JoinSet::new();
    for worker in connected {
        running.spawn(worker.run(bytes, begin, end));
    }

    sleep_until(begin.into()).await;
    let cpu_before = cpu_seconds(target.processes())?;
    sleep_until(end.into()).await;
    let cpu = cpu_seconds(target.processes())? - cpu_before;

    let mut jobs = Vec::new();
    while let Some(finished) = timeout_at((end + FINISH_MAX).into(), running.join_next()).await? {
        jobs.extend(finished??);
    }

    let quantile = |per_mille, part: fn(&Job) -> Duration| {
        let mut latencies: Vec<_> = jobs.iter().map(part).collect();
        latencies.sort_unstable();
        latency_ms(&latencies, per_mille)
    };
    let count = jobs.len() as f64;
    Ok(Figure {
        jobs_per_second: count / duration.as_secs_f64(),
        p99_ms: quantile(990, |job| job.send + job.take + job.ack),
        send_ms: quantile(500, |job| job.send),
        take_ms: quantile(500, |job| job.take),
        ack_ms: quantile(500, |job| job.ack),
        cpu: cpu * 1e6 / count,
    })
}

impl<'a> Target<'a> {
    /// Connects the first worker to the leader, and spreads the others over all servers.
    async fn connect(self, workers: usize) -> Outcome<Vec<Worker>> {
        let mut connected = Vec::new();
        match self {
            Self::Quorate(cluster) => {
                let leader = cluster.leader().await?;
                for url in cluster.urls.iter().cycle().skip(leader).take(workers) {
                    connected.push(Worker::Quorate(QueueClient::new(open_channel(url).await?)));
                }
            }
            Self::Nats(nats) => {
                let leader = nats.leader().await?;
                for port in nats.ports.iter().cycle().skip(leader).take(workers) {
                    connected.push(Worker::Nats(nats::Connection::open(*port).await?));
                }
            }
        }
        Ok(connected)
    }

    fn processes(self) -> Vec<&'a Process> {
        match self {
            Self::Quorate(cluster) => cluster.processes().collect(),
            Self::Nats(nats) => nats.processes.iter().collect(),
        }
    }
}

impl Worker {
    /// Returns the jobs that finished between `begin` and `end`.
    async fn run(mut self, bytes: usize, begin: Instant, end: Instant) -> Outcome<Vec<Job>> {
        let mut jobs = Vec::new();
        loop {
            let job = match &mut self {
                Self::Quorate(client) => quorate_job(client, noise(bytes)).await?,
                Self::Nats(connection) => nats_job(connection, noise(bytes)).await?,
            };

            let now = Instant::now();
            if end <= now {
                return Ok(jobs);
            }
            if begin <= now {
                jobs.push(job);
            }
        }
    }
}

async fn nats_job(connection: &mut nats::Connection, body: Bytes) -> Outcome<Job> {
    let begun = Instant::now();
    connection.send(&body).await?;
    let sent = Instant::now();

    let delivery = connection.take().await?;
    let taken = Instant::now();

    connection.ack(&delivery).await?;
    Ok(Job { send: sent - begun, take: taken - sent, ack: taken.elapsed() })
}
