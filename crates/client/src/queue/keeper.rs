//! The task that extends a worker's deliveries, and names its long jobs in the log.
//!
//! All handlers share one task, so one of them can block the others. This work has its own task,
//! because it must continue meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::deliveries::DELIVERIES_MAX;
use super::settings::Settings;
use crate::message::Message;

/// The shortest time that a member gets to answer an extension.
const ATTEMPT_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// The time after which the log names a running job.
const LONG_JOB: Duration = Duration::from_mins(1);

/// The handle of the task.
pub(super) struct Keeper {
    state: Arc<Mutex<State>>,
    /// Dropping the set ends the task, also if the worker is cancelled.
    _task: JoinSet<()>,
}

struct State {
    /// The jobs by their deliveries.
    held: BTreeMap<u64, Held>,
    /// The last time at which the handlers' task was known not to be blocked.
    active_at: Instant,
}

struct Held {
    id: u64,
    /// The time of the take, or of the last successful extension.
    renewed_at: Instant,
    /// The time of the take, or of the last attempt to extend. An invalid delivery has none.
    attempted_at: Option<Instant>,
    /// The time at which the log names the job, unless it has done so or the job has ended.
    logs_at: Option<Instant>,
}

impl Keeper {
    pub(super) fn spawn(settings: &Settings) -> Self {
        let state = State { held: BTreeMap::new(), active_at: Instant::now() };
        let state = Arc::new(Mutex::new(state));

        let mut task = JoinSet::new();
        let settings = settings.clone();
        let shared = Arc::clone(&state);
        task.spawn(async move {
            tokio::join!(
                keep_extending(&settings, &shared),
                log_long_jobs(&settings.topic, &shared)
            );
        });
        Self { state, _task: task }
    }

    /// Begins to extend the deliveries of messages that have just arrived.
    pub(super) fn hold(&self, messages: &[Message]) {
        let now = Instant::now();
        let mut state = self.state.lock();
        state.active_at = now;

        for Message { id, delivery, .. } in messages {
            let logs_at = Some(now + LONG_JOB);
            let held = Held { id: *id, renewed_at: now, attempted_at: Some(now), logs_at };
            state.held.insert(*delivery, held);
        }
    }

    /// Records that a job has ended, and returns the time since its last renewal. Its
    /// extensions continue, because an outage or the next handler may delay its report.
    pub(super) fn on_ended(&self, delivery: u64) -> Duration {
        let mut state = self.state.lock();
        let Some(held) = state.held.get_mut(&delivery) else { return Duration::ZERO };

        held.logs_at = None;
        held.renewed_at.elapsed()
    }

    /// Returns the ids of the jobs that have these deliveries.
    pub(super) fn ids(&self, deliveries: &[u64]) -> Vec<u64> {
        let state = self.state.lock();
        deliveries.iter().filter_map(|delivery| Some(state.held.get(delivery)?.id)).collect()
    }

    /// Stops extending deliveries.
    pub(super) fn release(&self, deliveries: &[u64]) {
        let mut state = self.state.lock();
        for delivery in deliveries {
            state.held.remove(delivery);
        }
    }

    /// Records that the task of the handlers is not blocked.
    pub(super) fn record_activity(&self) {
        self.state.lock().active_at = Instant::now();
    }
}

impl State {
    /// Returns the oldest time from which an extension is due after one interval.
    fn oldest_attempt(&self) -> Option<Instant> {
        self.held.values().filter_map(|held| held.attempted_at).min()
    }

    /// Records an attempt to extend all valid deliveries, and returns them.
    fn begin_attempt(&mut self, now: Instant) -> Vec<u64> {
        let mut deliveries = Vec::new();
        for (delivery, held) in &mut self.held {
            if let Some(attempted_at) = &mut held.attempted_at {
                *attempted_at = now;
                deliveries.push(*delivery);
            }
        }
        deliveries
    }

    fn on_extended(&mut self, deliveries: &[u64], unknown: &BTreeSet<u64>, sent_at: Instant) {
        for delivery in deliveries {
            let Some(held) = self.held.get_mut(delivery) else { continue };
            if unknown.contains(delivery) {
                held.attempted_at = None;
            } else {
                held.renewed_at = sent_at;
            }
        }
    }
}

/// Extends all deliveries in one request, whenever the oldest one needs it.
async fn keep_extending(settings: &Settings, state: &Mutex<State>) {
    let Settings { client, topic, job_timeout, .. } = settings;
    let interval = settings.extension_interval();

    // A silent member must not use up the time that the deliveries have left.
    let attempt_timeout = ATTEMPT_TIMEOUT_MIN.max(interval / 2);

    loop {
        // A job that arrives during this sleep is due only after it.
        let sent_at = Instant::now();
        let due_at = state.lock().oldest_attempt().unwrap_or(sent_at) + interval;
        if sent_at < due_at {
            sleep_until(due_at).await;
            continue;
        }
        let deliveries = state.lock().begin_attempt(sent_at);

        // A blocked worker must not hold its jobs forever. Unlike a nack, an expiry does not count
        // against the jobs that merely share the task.
        let is_stuck = job_timeout.is_some_and(|limit| state.lock().active_at.elapsed() > limit);
        if is_stuck {
            continue;
        }

        for batch in deliveries.chunks(DELIVERIES_MAX) {
            let request = settings.extend_request(batch.to_vec());
            match client.extend_afresh(&request, Some(attempt_timeout)).await {
                Ok(unknown) => {
                    state.lock().on_extended(batch, &unknown.into_iter().collect(), sent_at)
                }
                Err(error) => tracing::warn!(%error, "cannot extend a job of '{topic}'; retrying"),
            }
        }
    }
}

/// Names each job in the log once it is long. The cluster does not know which worker has it.
async fn log_long_jobs(topic: &str, state: &Mutex<State>) {
    loop {
        let earliest = state.lock().held.values().filter_map(|held| held.logs_at).min();
        sleep_until(earliest.unwrap_or_else(|| Instant::now() + LONG_JOB)).await;

        let now = Instant::now();
        let mut long_jobs = Vec::new();
        for held in state.lock().held.values_mut() {
            if held.logs_at.take_if(|logs_at| *logs_at <= now).is_some() {
                long_jobs.push(held.id);
            }
        }

        for id in long_jobs {
            tracing::warn!("job {id} of '{topic}' has run for a minute in {}", describe_process());
        }
    }
}

/// Returns the id and the host of this process, by which an operator finds the worker.
pub(super) fn describe_process() -> String {
    let system = rustix::system::uname();
    let host = system.nodename().to_string_lossy();
    format!("process {} on {host}", std::process::id())
}
