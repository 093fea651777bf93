//! The worker, which takes the messages of a topic and runs a handler for each.
//!
//! **Invariant:** a message is acknowledged only after its handler has succeeded. Every other path
//! returns it to the topic, at the latest when its visibility timeout ends.

use std::future::pending;
use std::time::Duration;

use tokio::task::yield_now;

use super::job::{Job, JobError};
use super::keeper::describe_process;
use super::run::{Run, Tally};
use super::settings::Settings;
use crate::client::Client;
use crate::error::Error;

/// A loop that runs a handler for each message of a topic.
///
/// The worker extends a delivery while its handler runs. It acknowledges a success, and nacks a
/// failure with a growing delay. Through `tracing`, it logs its start, its failures, and each job
/// that has run for a minute.
///
/// In an outage, it repeats each request until the cluster answers. A take keeps its
/// [sequence number](crate#retries), so the worker receives any jobs that an unanswered attempt
/// has taken. If an answer is late, the worker extends those jobs before it begins them, and drops
/// the ones that it has lost.
///
/// Its jobs share their requests. One take serves all free slots, and one request acknowledges all
/// jobs that have succeeded since the last one. While messages wait, those two are a single write.
///
/// A job fails if its handler returns an error, panics, or exceeds its
/// [time limit](Self::job_timeout). The message keeps the text of that failure. After a
/// [`PermanentFailure`](crate::PermanentFailure), the message becomes a dead letter at once.
///
/// The worker installs no signal handlers. To finish the running jobs before an exit, pass the
/// signal to [`Self::run_until`]. To end them early, use [`Self::run_interruptible`].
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
    settings: Settings,
}

impl Worker {
    /// The default of [`Self::ack_within`].
    pub const ACK_WITHIN_DEFAULT: Duration = Duration::from_secs(30);

    /// The default of [`Self::job_timeout`].
    pub const JOB_TIMEOUT_DEFAULT: Duration = Duration::from_mins(30);

    /// The default delay after the first failure of a job.
    pub const BACKOFF_MIN_DEFAULT: Duration = Duration::from_secs(1);

    /// The default limit of that delay.
    pub const BACKOFF_MAX_DEFAULT: Duration = Duration::from_mins(5);

    /// Creates a worker for an existing topic. It runs one job at a time.
    pub fn new(client: &Client, topic: impl Into<String>) -> Self {
        let settings = Settings {
            client: client.clone(),
            topic: topic.into(),
            concurrency: 1,
            ack_within: Self::ACK_WITHIN_DEFAULT,
            job_timeout: Some(Self::JOB_TIMEOUT_DEFAULT),
            backoff_min: Self::BACKOFF_MIN_DEFAULT,
            backoff_max: Self::BACKOFF_MAX_DEFAULT,
            stops_when_empty: false,
            has_outside_acks: false,
        };
        Self { settings }
    }

    /// Sets the number of jobs that run at the same time, which is at least 1.
    ///
    /// All handlers share the task that calls [`Self::run`]. A handler should therefore pass long
    /// computations to `spawn_blocking`.
    ///
    /// If a job may have killed its previous workers, it runs alone. That way, only
    /// the message that causes the crashes becomes a dead letter.
    #[must_use]
    pub fn concurrency(mut self, jobs: usize) -> Self {
        self.settings.concurrency = jobs.max(1);
        self
    }

    /// Sets the visibility timeout, after which the job of a crashed worker is delivered again. It
    /// does not limit the duration of a job.
    #[must_use]
    pub fn ack_within(mut self, ack_within: Duration) -> Self {
        self.settings.ack_within = ack_within.max(Duration::from_millis(1));
        self
    }

    /// Sets the time after which a handler is cancelled, and its attempt fails. `None` or zero
    /// removes the limit.
    ///
    /// A handler that blocks its thread cannot be cancelled. Once it has blocked for this time, the
    /// worker's deliveries are left to expire. If the job then succeeds, it is still acknowledged.
    #[must_use]
    pub fn job_timeout(mut self, limit: impl Into<Option<Duration>>) -> Self {
        self.settings.job_timeout = limit.into().filter(|limit| !limit.is_zero());
        self
    }

    /// Sets the delay after a failure. It begins at `min`, and doubles with each delivery up to
    /// `max`. A random part of at most one half is subtracted.
    #[must_use]
    pub fn backoff(mut self, min: Duration, max: Duration) -> Self {
        self.settings.backoff_min = min;
        self.settings.backoff_max = max;
        self
    }

    /// Makes the worker stop once it has no job and no message is waiting. Delayed messages stay
    /// in the topic, including those of failed jobs.
    #[must_use]
    pub fn until_empty(mut self) -> Self {
        self.settings.stops_when_empty = true;
        self
    }

    /// Declares that a handler's own process may acknowledge its job, as under `take --exec`. A
    /// delivery that has ended before the worker's acknowledgement is then no cause for a warning.
    #[doc(hidden)]
    #[must_use]
    pub fn with_outside_acks(mut self) -> Self {
        self.settings.has_outside_acks = true;
        self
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
    /// An outage does not prevent the end. After the stop, the worker repeats the report of a job
    /// only until [`Self::ack_within`] has passed since its first attempt, and gives up a take once
    /// a call has failed.
    ///
    /// Dropping the future cancels the handlers, and counts as a crash: each message returns to the
    /// topic after [`Self::ack_within`], and has used up a delivery.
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
        self.run_interruptible(handler, stop, pending()).await
    }

    /// Like [`Self::run_until`], but cancels the handlers once `interrupt` completes, and returns
    /// within three seconds.
    ///
    /// Their jobs have not failed, and wait again three seconds later. If the topic allows only one
    /// delivery, they become dead letters instead. A cancellation does not stop the work of
    /// `spawn_blocking`, so end the process if a handler uses that.
    ///
    /// # Errors
    ///
    /// As for [`Self::run_until`].
    pub async fn run_interruptible<H, F>(
        &self,
        handler: H,
        stop: impl Future<Output = ()>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Tally, Error>
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        tracing::info!("taking the jobs of '{}' in {}", self.settings.topic, describe_process());

        let run = Run::new(&self.settings);

        // The keeper's new task may be queued on this thread, which a handler can block.
        yield_now().await;

        run.execute(handler, stop, interrupt).await
    }
}
