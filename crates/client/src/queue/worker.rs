//! The loop that takes the messages of a topic, and runs a handler for each.
//!
//! **Invariant:** a message is acknowledged only after its handler has succeeded. Every other path
//! returns it to the topic, at the latest when its time for the acknowledgement ends.

use std::future::pending;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::Code;

use super::job::{Job, JobError, Outcome};
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;
use crate::retry::BACKOFF_MAX;

/// The longest wait of one take. A stop lets the take finish, because a cancelled one may already
/// have received a message. An idle worker therefore stops within this time.
const TAKE_WAIT: Duration = Duration::from_secs(1);

/// The number of extensions within the time for the acknowledgement. One of them may fail.
const EXTENSIONS_PER_PERIOD: u32 = 3;

/// The status codes of requests that fail again until a person intervenes.
const PERMANENT: [Code; 3] = [Code::NotFound, Code::InvalidArgument, Code::Unimplemented];

/// A consumer that runs a handler for each message of a topic.
///
/// The worker extends a delivery while its handler runs. It acknowledges a success, and returns a
/// failure to the topic with a growing delay. It outlasts outages, and logs through `tracing`.
///
/// ```no_run
/// use quorate_client::{Client, Job, JobError, Options, Worker};
///
/// async fn greet(job: Job) -> Result<(), JobError> {
///     println!("Hello, {}", str::from_utf8(job.body())?);
///     Ok(())
/// }
///
/// #[tokio::main]
/// async fn main() -> Result<(), quorate_client::Error> {
///     let client = Client::connect(["127.0.0.1:2379"], Options::new())?;
///     Worker::new(&client, "names").concurrency(8).run(greet).await?;
///     Ok(())
/// }
/// ```
///
/// A handler can run more than once for a message, for example after a crash. To change keys
/// exactly once, use [`Job::transact`].
#[derive(Clone, Debug)]
pub struct Worker {
    client: Client,
    topic: String,
    concurrency: usize,
    ack_within: Duration,
    backoff_min: Duration,
    backoff_max: Duration,
    stops_when_empty: bool,
}

/// The results of the handlers that a [`Worker`] has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of successes.
    pub succeeded: u64,
    /// The number of failures. One message can fail several times.
    pub failed: u64,
}

impl Worker {
    /// The default of [`Self::ack_within`].
    pub const ACK_WITHIN_DEFAULT: Duration = Duration::from_secs(30);

    /// The default delay after the first failure of a job.
    pub const BACKOFF_MIN_DEFAULT: Duration = Duration::from_secs(1);

    /// The default limit of that delay.
    pub const BACKOFF_MAX_DEFAULT: Duration = Duration::from_mins(5);

    /// Creates a worker for an existing topic. It runs one job at a time.
    pub fn new(client: &Client, topic: impl Into<String>) -> Self {
        Self {
            client: client.clone(),
            topic: topic.into(),
            concurrency: 1,
            ack_within: Self::ACK_WITHIN_DEFAULT,
            backoff_min: Self::BACKOFF_MIN_DEFAULT,
            backoff_max: Self::BACKOFF_MAX_DEFAULT,
            stops_when_empty: false,
        }
    }

    /// Sets the number of jobs that run at the same time, which is at least 1.
    ///
    /// All handlers share the task that calls [`Self::run`]. A handler should therefore pass long
    /// computations to `spawn_blocking`.
    #[must_use]
    pub fn concurrency(self, jobs: usize) -> Self {
        Self { concurrency: jobs.max(1), ..self }
    }

    /// Sets the time after which the job of a dead worker is delivered again. It does not limit the
    /// duration of a job.
    #[must_use]
    pub fn ack_within(self, ack_within: Duration) -> Self {
        Self { ack_within: ack_within.max(Duration::from_millis(1)), ..self }
    }

    /// Sets the delay after a failure. It begins at `min`, and doubles with each delivery up to
    /// `max`. A random part of at most one half is subtracted.
    #[must_use]
    pub fn backoff(self, min: Duration, max: Duration) -> Self {
        Self { backoff_min: min, backoff_max: max, ..self }
    }

    /// Makes the worker stop once it has no job and no message is waiting. Delayed messages stay
    /// in the topic, including those of failed jobs.
    #[must_use]
    pub fn until_empty(self) -> Self {
        Self { stops_when_empty: true, ..self }
    }

    /// Runs jobs forever, or [until the topic is empty](Self::until_empty).
    ///
    /// # Errors
    ///
    /// As for [`Self::run_until`].
    pub async fn run<H, F>(&self, handler: H) -> Result<Tally, Error>
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        self.run_until(handler, pending()).await
    }

    /// Runs jobs until `stop` completes. It then finishes the running jobs, and releases any that
    /// it has not begun.
    ///
    /// Dropping the future cancels the handlers, and so does a panic in one of them. No message is
    /// lost: each returns to the topic after [`Self::ack_within`].
    ///
    /// # Errors
    ///
    /// Fails if the topic does not exist, if access is denied, or if a setting is out of range. The
    /// running jobs finish first.
    pub async fn run_until<H, F>(
        &self,
        handler: H,
        stop: impl Future<Output = ()>,
    ) -> Result<Tally, Error>
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let run = Run { worker: self, is_stopping: AtomicBool::new(false) };
        let mut stop = pin!(stop);
        let mut jobs = FuturesUnordered::new();
        // At most one take is pending, and asks for all free slots.
        let mut takes = FuturesUnordered::new();
        let mut is_last_take = false;
        let mut tally = Tally::default();
        let mut failure = None;

        loop {
            let free_slots = self.concurrency.saturating_sub(jobs.len());
            if free_slots > 0 && takes.is_empty() && !run.is_stopping() {
                // A running job may still append a message, so the topic is not finally empty.
                is_last_take = self.stops_when_empty && jobs.is_empty();
                let wait = if is_last_take { Duration::ZERO } else { TAKE_WAIT };
                takes.push(run.take(free_slots, wait));
            }
            if takes.is_empty() && jobs.is_empty() {
                return failure.map_or(Ok(tally), Err);
            }

            tokio::select! {
                // The stop comes first, so that no job begins after it.
                biased;
                () = &mut stop, if !run.is_stopping() => run.stop(),
                Some(taken) = takes.next() => match taken {
                    Ok(messages) => {
                        if is_last_take && messages.is_empty() {
                            run.stop();
                        }
                        for message in messages {
                            jobs.push(run.process(&handler, message));
                        }
                    }
                    Err(error) => {
                        failure = Some(error);
                        run.stop();
                    }
                },
                Some(outcome) = jobs.next() => tally.add(outcome),
            }
        }
    }

    /// Extends a delivery until it is no longer valid, and records each extension in `renewed_at`.
    async fn keep_extending(self, delivery: u64, renewed_at: Arc<Mutex<Instant>>) {
        let interval = self.ack_within / EXTENSIONS_PER_PERIOD;
        let mut sent_at = Instant::now();

        loop {
            sleep_until(sent_at + interval).await;
            sent_at = Instant::now();

            match self.client.extend(self.topic.clone(), [delivery], self.ack_within).await {
                Ok(unknown) if unknown.is_empty() => *renewed_at.lock() = sent_at,
                Ok(_) => return,
                Err(error) => {
                    tracing::warn!(%error, "cannot extend a job of '{}'; retrying", self.topic);
                }
            }
        }
    }
}

impl Tally {
    fn add(&mut self, outcome: Outcome) {
        match outcome {
            Outcome::Succeeded | Outcome::Acknowledged => self.succeeded += 1,
            Outcome::Failed => self.failed += 1,
            Outcome::Unprocessed => {}
        }
    }
}

/// The state that the take and the jobs of one run share.
struct Run<'a> {
    worker: &'a Worker,
    is_stopping: AtomicBool,
}

impl Run<'_> {
    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Takes up to `max` messages. During an outage, it retries until the worker stops.
    async fn take(&self, max: usize, wait: Duration) -> Result<Vec<Message>, Error> {
        let Worker { client, topic, ack_within, .. } = self.worker;
        let max = u32::try_from(max).unwrap_or(u32::MAX);

        let mut has_warned = false;
        while !self.is_stopping() {
            match client.take_with_ack(topic.clone(), max, *ack_within, Some(wait)).await {
                Err(error) if !is_permanent(&error) => {
                    if !has_warned {
                        tracing::warn!(%error, "cannot take a job of '{topic}'; retrying");
                    }
                    has_warned = true;
                }
                result => return result,
            }

            sleep(BACKOFF_MAX).await;
        }

        Ok(Vec::new())
    }

    /// Runs the handler for one message, and reports the outcome to the cluster.
    async fn process<H, F>(&self, handler: &H, message: Message) -> Outcome
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Worker { topic, ack_within, .. } = self.worker;
        if self.is_stopping() {
            self.settle(&message, Outcome::Unprocessed).await;
            return Outcome::Unprocessed;
        }

        // The extensions have their own task, so that a busy handler does not delay them. Dropping
        // the set ends that task, also if this future is cancelled.
        let renewed_at = Arc::new(Mutex::new(Instant::now()));
        let mut extensions = JoinSet::new();
        let worker = Worker::clone(self.worker);
        extensions.spawn(worker.keep_extending(message.delivery, Arc::clone(&renewed_at)));

        let outcome = self.handle(handler, message.clone()).await;
        drop(extensions);

        // Without a lapse, an invalid delivery means that the handler has acknowledged it itself.
        let has_lapsed = renewed_at.lock().elapsed() >= *ack_within;
        let is_invalid = self.settle(&message, outcome).await;
        if is_invalid && has_lapsed {
            let id = message.id;
            tracing::warn!("job {id} of '{topic}' was not extended in time, and may run twice");
        }

        outcome
    }

    /// Calls the handler, and logs its failure.
    async fn handle<H, F>(&self, handler: &H, message: Message) -> Outcome
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Worker { client, topic, .. } = self.worker;
        let Message { id, delivery_count, .. } = message;

        let declared = Arc::new(OnceLock::new());
        let outcome = Arc::clone(&declared);
        let job = Job { client: client.clone(), topic: topic.clone(), message, outcome };

        let returned = match handler(job).await {
            Ok(()) => Outcome::Succeeded,
            Err(error) => {
                tracing::warn!(%error, "job {id} of '{topic}' failed in delivery {delivery_count}");
                Outcome::Failed
            }
        };
        declared.get().copied().unwrap_or(returned)
    }

    /// Reports an outcome to the cluster. Returns true if the delivery was no longer valid.
    async fn settle(&self, message: &Message, outcome: Outcome) -> bool {
        let Worker { client, topic, backoff_min, backoff_max, .. } = self.worker;
        let Message { id, delivery, delivery_count, .. } = *message;

        // Only an acknowledgement needs retries. The other messages also return by themselves.
        let result = match outcome {
            Outcome::Acknowledged => return false,
            Outcome::Succeeded => self.ack(delivery).await,
            Outcome::Failed => {
                let delay = with_jitter(backoff(*backoff_min, *backoff_max, delivery_count));
                client.nack(topic.clone(), [delivery], delay).await
            }
            Outcome::Unprocessed => client.release(topic.clone(), [delivery]).await,
        };

        match result {
            Ok(unknown) => !unknown.is_empty(),
            Err(error) => {
                tracing::warn!(%error, "cannot end job {id} of '{topic}', which may run again");
                false
            }
        }
    }

    /// Acknowledges a delivery. A late acknowledgement may still count, so it retries during an
    /// outage. If the worker is stopping, it gives up after the time for the acknowledgement.
    async fn ack(&self, delivery: u64) -> Result<Vec<u64>, Error> {
        let Worker { client, topic, ack_within, .. } = self.worker;
        let begun = Instant::now();

        loop {
            let result = client.ack(topic.clone(), [delivery]).await;

            let is_outage = result.as_ref().is_err_and(|error| !is_permanent(error));
            let has_time = !self.is_stopping() || begun.elapsed() < *ack_within;
            if !is_outage || !has_time {
                return result;
            }
            sleep(BACKOFF_MAX).await;
        }
    }
}

/// Returns whether a retry cannot help.
fn is_permanent(error: &Error) -> bool {
    let is_refused = matches!(error, Error::Rejected { code, .. } if PERMANENT.contains(code));
    is_refused || error.is_access_denied()
}

/// Returns the longest delay after the failure of a delivery.
fn backoff(min: Duration, max: Duration, delivery_count: u32) -> Duration {
    let factor = 2_u32.saturating_pow(delivery_count.saturating_sub(1));
    min.saturating_mul(factor).min(max)
}

/// Subtracts up to one half of a delay, so that jobs which failed together return at different
/// times.
fn with_jitter(delay: Duration) -> Duration {
    // Without random bytes, the full delay is still correct.
    let random = getrandom::u32().unwrap_or(0);
    let fraction = f64::from(random) / f64::from(u32::MAX);

    delay.saturating_sub(delay.mul_f64(fraction / 2.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backoff_doubles_up_to_its_limit() {
        for (delivery_count, seconds) in [(1, 1), (2, 2), (4, 8), (7, 60), (u32::MAX, 60)] {
            let delay = backoff(Duration::from_secs(1), Duration::from_mins(1), delivery_count);
            assert_eq!(delay.as_secs(), seconds, "{delivery_count}");
        }
    }

    #[test]
    fn the_jitter_keeps_at_least_half_of_the_delay() {
        for _ in 0..100 {
            let millis = with_jitter(Duration::from_secs(2)).as_millis();
            assert!((1000..=2000).contains(&millis), "{millis}");
        }
    }
}
