//! The steps of a worker: its takes, its handlers, and its replies to the cluster.

use std::any::Any;
use std::future::{pending, poll_fn};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use quorate_proto::v1::{AckAndTakeRequest, ExtendRequest, NackRequest, TakeRequest};
use tokio::sync::watch;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::job::{Job, JobError, Outcome};
use super::keeper::Keeper;
use super::options::NackOptions;
use super::take::Take;
use super::worker::Worker;
use super::{millis, queue};
use crate::error::Error;
use crate::message::Message;
use crate::retry::BACKOFF_MAX;

/// The number of consecutive timers that measure a job's time. If another handler blocks the task,
/// even beyond the limit, a job loses the time of only one timer.
const TIMEOUT_STEPS: u32 = 20;

/// The time in which an interrupted worker reports its jobs, and ends. They are delayed for as
/// long, so that the process can end any threads of theirs before another worker begins.
const INTERRUPTION_MAX: Duration = Duration::from_secs(3);

/// The status codes of requests that fail again until a person intervenes.
const PERMANENT: [Code; 3] = [Code::NotFound, Code::InvalidArgument, Code::Unimplemented];

/// The state that the take and the jobs of one run share.
pub(super) struct Run<'a> {
    worker: &'a Worker,
    is_stopping: AtomicBool,
    is_interrupted: watch::Sender<bool>,
    keeper: Keeper,
}

/// A job whose handler has ended. Only a success still needs a request.
pub(super) struct Ended {
    pub(super) delivery: u64,
    pub(super) outcome: Outcome,
}

/// The result of an acknowledgement.
pub(super) struct Acknowledged {
    /// The number of jobs.
    pub(super) count: usize,
    /// The result of its take, if it had one.
    pub(super) taken: Option<Vec<Message>>,
}

impl<'a> Run<'a> {
    pub(super) fn new(worker: &'a Worker) -> Self {
        Self {
            worker,
            is_stopping: AtomicBool::new(false),
            is_interrupted: watch::Sender::new(false),
            keeper: Keeper::spawn(worker),
        }
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }

    pub(super) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    /// Cancels the handlers. Returns once the time for the reports is over.
    pub(super) async fn interrupt(&self) {
        self.stop();
        self.is_interrupted.send_replace(true);
        sleep(INTERRUPTION_MAX).await;
    }

    /// Takes up to `max` messages. During an outage, it retries until the worker stops.
    ///
    /// While the outcome is unknown, it repeats the same take. Its jobs would otherwise use up a
    /// delivery without having run.
    pub(super) async fn take(&self, max: usize, wait: Duration) -> Result<Vec<Message>, Error> {
        let Worker { client, topic, .. } = self.worker;
        let request = self.take_request(max);
        let mut retries = Retries::new(&self.keeper);
        let mut take = Take::new(client, &request, wait);

        loop {
            let error = match take.send().await {
                Ok(messages) => return Ok(self.receive(messages, take.begun()).await),
                Err(error) if is_permanent(&error) => return Err(error),
                Err(_) if self.is_stopping() => return Ok(Vec::new()),
                Err(error) => error,
            };
            retries.pause(&error, format!("take a job of '{topic}'")).await;

            if take.is_unresolved(&error) {
                continue;
            }
            if self.is_stopping() {
                return Ok(Vec::new());
            }
            take = Take::new(client, &request, wait);
        }
    }

    /// Holds the jobs of a take, and returns those that the worker still has. If the answer is
    /// late, their deliveries may have expired.
    async fn receive(&self, mut messages: Vec<Message>, begun: Instant) -> Vec<Message> {
        self.keeper.hold(&messages);
        if messages.is_empty() || begun.elapsed() < self.worker.extension_interval() {
            return messages;
        }

        let deliveries = messages.iter().map(|message| message.delivery).collect();
        if let Some(lost) = self.confirm(self.worker.extend_request(deliveries)).await {
            messages.retain(|message| !lost.contains(&message.delivery));
            return messages;
        }

        for message in messages {
            self.settle(&message, &Outcome::Unprocessed).await;
            self.keeper.release(&[message.delivery]);
        }
        Vec::new()
    }

    fn take_request(&self, max: usize) -> TakeRequest {
        let Worker { topic, ack_within, concurrency, .. } = self.worker;
        TakeRequest {
            topic: topic.clone(),
            max: u32::try_from(max).unwrap_or(u32::MAX),
            ack_within_ms: millis(*ack_within),
            is_shared: *concurrency > 1,
        }
    }

    /// Runs the handler of a job. It reports any outcome but a success, which shares its request.
    pub(super) async fn process<H, F>(&self, handler: &H, message: Message) -> Ended
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Worker { topic, ack_within, .. } = self.worker;
        let Message { id, delivery, must_run_exclusively, .. } = message;

        // The boxes keep the future of a job that simply succeeds small.
        let can_begin = !must_run_exclusively || Box::pin(self.declare_exclusive(delivery)).await;
        let outcome = if can_begin && !self.is_stopping() {
            self.handle(handler, message.clone()).await
        } else {
            Outcome::Unprocessed
        };

        let unextended = self.keeper.on_ended(delivery);
        if outcome != Outcome::Succeeded {
            Box::pin(self.settle(&message, &outcome)).await;
            self.keeper.release(&[delivery]);
        } else if unextended >= *ack_within {
            tracing::warn!("job {id} of '{topic}' was not extended in time, and may run twice");
        }
        Ended { delivery, outcome }
    }

    /// Declares that an expiry of this delivery is the job's own fault. Returns true on success.
    async fn declare_exclusive(&self, delivery: u64) -> bool {
        let plain = self.worker.extend_request(vec![delivery]);
        let lost = self.confirm(ExtendRequest { is_exclusive: true, ..plain }).await;
        lost.is_some_and(|lost| lost.is_empty())
    }

    /// Extends the deliveries of jobs that have not begun. It drops and returns those that the
    /// worker has lost. Returns `None` if the cluster refuses, or if the worker stops first.
    async fn confirm(&self, request: ExtendRequest) -> Option<Vec<u64>> {
        let Worker { client, topic, .. } = self.worker;
        let mut retries = Retries::new(&self.keeper);

        let lost = loop {
            if self.is_stopping() {
                return None;
            }
            let error = match client.extend_afresh(&request, None).await {
                Ok(unknown) => break unknown,
                Err(error) if is_permanent(&error) => return None,
                Err(error) => error,
            };
            retries.pause(&error, format!("extend {}", self.describe(&request.deliveries))).await;
        };

        for id in self.keeper.ids(&lost) {
            tracing::warn!("dropping job {id} of '{topic}', whose delivery ended before it began");
        }
        self.keeper.release(&lost);
        Some(lost)
    }

    /// Calls the handler within its time limit, and logs its failure.
    async fn handle<H, F>(&self, handler: &H, message: Message) -> Outcome
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Worker { client, topic, .. } = self.worker;
        let Message { id, delivery, delivery_count, .. } = message;

        let record = client.records.open(delivery);
        let job = Job { client: client.clone(), topic: topic.clone(), message };

        self.keeper.record_activity();
        let attempt = async {
            tokio::select! {
                // A job that has finished keeps its result, even if it is late.
                biased;
                result = handler(job) => Outcome::of(result),
                // A busy handler can use up the task's whole budget, which must not stop the timer.
                outcome = unconstrained(self.time_out()) => outcome,
                outcome = unconstrained(self.interruption()) => outcome,
            }
        };
        let returned = catch_panic(attempt).await;
        let outcome = record.close().outcome(returned.clone(), delivery_count);

        // An error after a successful transaction changes nothing, but still belongs in the log.
        if let Some(error) = outcome.error().or(returned.error()) {
            tracing::warn!(%error, "job {id} of '{topic}' failed in delivery {delivery_count}");
        }
        outcome
    }

    /// Waits for the end of a job's time, and returns its failure.
    async fn time_out(&self) -> Outcome {
        let Some(limit) = self.worker.job_timeout else { return pending().await };

        for _ in 0..TIMEOUT_STEPS {
            self.keeper.record_activity();
            sleep(limit / TIMEOUT_STEPS).await;
        }

        Outcome::Failed(format!(
            "the job exceeded its time limit of {limit:?}; if it needs more, raise job_timeout \
             (--job-timeout on the command line)"
        ))
    }

    /// Waits until the worker is interrupted, and returns that outcome.
    async fn interruption(&self) -> Outcome {
        let mut receiver = self.is_interrupted.subscribe();
        receiver.wait_for(|is_interrupted| *is_interrupted).await.expect("the run has the sender");
        Outcome::Interrupted
    }

    /// Returns the message of a job that has not succeeded to its topic.
    async fn settle(&self, message: &Message, outcome: &Outcome) {
        let Worker { client, topic, backoff_min, backoff_max, .. } = self.worker;
        let Message { delivery, delivery_count, .. } = *message;
        let plain =
            NackRequest { topic: topic.clone(), deliveries: vec![delivery], ..Default::default() };
        let nack = |options: NackOptions| options.into_request(topic.clone(), vec![delivery]);

        let request = match outcome {
            Outcome::Acknowledged | Outcome::Succeeded => return,
            Outcome::Failed(error) => {
                let delay = with_jitter(backoff(*backoff_min, *backoff_max, delivery_count));
                nack(NackOptions::new().error(error).delay(delay))
            }
            Outcome::FailedPermanently(error) => nack(NackOptions::new().error(error).permanent()),
            Outcome::Unprocessed => NackRequest { is_unprocessed: true, ..plain },
            Outcome::Interrupted => {
                NackRequest { delay_ms: millis(INTERRUPTION_MAX), is_interrupted: true, ..plain }
            }
        };

        let send = || client.send_nack(request.clone());
        self.report(&[delivery], Retries::new(&self.keeper), send).await;
    }

    /// Acknowledges `deliveries`. With `take_max`, it also tries to take that many messages.
    pub(super) async fn acknowledge(
        &self,
        deliveries: Vec<u64>,
        take_max: Option<usize>,
    ) -> Acknowledged {
        let taken = match take_max {
            Some(max) => Some(self.ack_and_take(&deliveries, max).await),
            None => {
                self.ack(&deliveries, Retries::new(&self.keeper)).await;
                None
            }
        };

        self.keeper.release(&deliveries);
        Acknowledged { count: deliveries.len(), taken }
    }

    /// Acknowledges and takes in one write, which it repeats while the outcome is unknown.
    async fn ack_and_take(&self, deliveries: &[u64], max: usize) -> Vec<Message> {
        let TakeRequest { topic, max, ack_within_ms, is_shared } = self.take_request(max);
        let request = AckAndTakeRequest {
            topic,
            deliveries: deliveries.to_vec(),
            max,
            ack_within_ms,
            is_shared,
        };
        let call = |channel| async { queue(channel).ack_and_take(request.clone()).await };
        let mut retries = Retries::new(&self.keeper);
        let mut write = self.worker.client.pool.begin_write();

        loop {
            let error = match write.send(Duration::ZERO, call).await {
                Ok(response) => return self.receive(response.messages, retries.begun).await,
                Err(error) if error.is_outcome_unknown() => error,
                Err(_) => break,
            };

            if !self.retry_report(deliveries, &error, &mut retries).await {
                return Vec::new();
            }
            if !write.is_unresolved(&error) {
                break;
            }
        }

        // The next take reports any error of its own, which must not stop the acknowledgement.
        self.ack(deliveries, retries).await;
        Vec::new()
    }

    async fn ack(&self, deliveries: &[u64], retries: Retries<'_>) {
        let Worker { client, topic, .. } = self.worker;
        let send = || client.ack(topic.clone(), deliveries.to_vec());
        self.report(deliveries, retries, send).await;
    }

    /// Sends an acknowledgement or a nack until it is answered. Both are safe to repeat, and are
    /// still valid after their deliveries have expired.
    async fn report<F>(&self, deliveries: &[u64], mut retries: Retries<'_>, send: impl Fn() -> F)
    where
        F: Future<Output = Result<Vec<u64>, Error>>,
    {
        while let Err(error) = send().await {
            if !self.retry_report(deliveries, &error, &mut retries).await {
                return;
            }
        }
    }

    /// Waits for the next call of a report. Returns false if the worker gives it up instead.
    async fn retry_report(
        &self,
        deliveries: &[u64],
        error: &Error,
        retries: &mut Retries<'_>,
    ) -> bool {
        let Worker { topic, ack_within, .. } = self.worker;

        let is_overdue = self.is_stopping() && retries.begun.elapsed() >= *ack_within;
        if is_overdue || is_permanent(error) {
            for id in self.keeper.ids(deliveries) {
                tracing::warn!(%error, "cannot end job {id} of '{topic}', which may run again");
            }
            return false;
        }

        retries.pause(error, format!("end {}", self.describe(deliveries))).await;
        true
    }

    /// Names the jobs of one request for the log.
    fn describe(&self, deliveries: &[u64]) -> String {
        let topic = &self.worker.topic;
        match self.keeper.ids(deliveries).as_slice() {
            [id] => format!("job {id} of '{topic}'"),
            ids => format!("{} jobs of '{topic}'", ids.len()),
        }
    }
}

/// The repetitions of one request.
struct Retries<'a> {
    keeper: &'a Keeper,
    /// The time of the first attempt.
    begun: Instant,
    has_warned: bool,
}

impl<'a> Retries<'a> {
    fn new(keeper: &'a Keeper) -> Self {
        Self { keeper, begun: Instant::now(), has_warned: false }
    }

    /// Waits for the next call. It logs only the first failure.
    async fn pause(&mut self, error: &Error, action: String) {
        if !self.has_warned {
            tracing::warn!(%error, "cannot {action}; retrying");
            self.has_warned = true;
        }

        // A worker that waits for the cluster is not blocked, so its extensions must continue.
        self.keeper.record_activity();
        sleep(BACKOFF_MAX).await;
    }
}

/// Runs an attempt, and converts its panic to a failure.
async fn catch_panic(attempt: impl Future<Output = Outcome>) -> Outcome {
    let mut attempt = pin!(attempt);

    poll_fn(|context| {
        // After a panic, the attempt is never polled again.
        let polled = catch_unwind(AssertUnwindSafe(|| attempt.as_mut().poll(context)));
        polled.unwrap_or_else(|payload| Poll::Ready(Outcome::Failed(describe_panic(&*payload))))
    })
    .await
}

fn describe_panic(payload: &(dyn Any + Send)) -> String {
    let literal = payload.downcast_ref::<&str>().copied();
    let formatted = payload.downcast_ref::<String>().map(String::as_str);

    match literal.or(formatted) {
        Some(text) => format!("the job panicked: {text}"),
        None => "the job panicked".to_owned(),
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
