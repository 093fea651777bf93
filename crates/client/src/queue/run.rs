//! One run of a worker: the loop that executes the steps of its [`Slots`], and its handlers.

use std::any::Any;
use std::future::{pending, poll_fn, ready};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use quorate_proto::v1::NackRequest;
use tokio::sync::Notify;
use tokio::task::coop::unconstrained;
use tokio::time::sleep;

use super::job::{Job, JobError, Outcome};
use super::keeper::Keeper;
use super::options::{NackOptions, millis};
use super::requests::Requests;
use super::settings::Settings;
use super::slots::{Event, Phase, Slots, Step};
use crate::error::Error;
use crate::message::Message;

/// The number of consecutive timers that measure a job's time. If another handler blocks the task,
/// even beyond the limit, a job loses the time of only one timer.
const TIMEOUT_STEPS: u32 = 20;

/// The time in which an interrupted worker reports its jobs, and ends. They are delayed for as
/// long, so that the process can end any threads of theirs before another worker begins.
const INTERRUPTION_MAX: Duration = Duration::from_secs(3);

/// The results of the handlers that a [`Worker`](crate::Worker) has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// The number of successes.
    pub succeeded: u64,
    /// The number of failures. One message can fail several times.
    pub failed: u64,
}

impl Tally {
    fn add(&mut self, outcome: &Outcome) {
        match outcome {
            Outcome::Succeeded | Outcome::Acknowledged => self.succeeded += 1,
            Outcome::Failed(_) | Outcome::FailedPermanently(_) => self.failed += 1,
            Outcome::Unprocessed | Outcome::Interrupted => {}
        }
    }
}

/// The state that the requests and the jobs of one run share.
pub(super) struct Run<'a> {
    settings: &'a Settings,
    keeper: Keeper,
    /// Only the loop changes the slots. The requests and the jobs read their phase.
    slots: Mutex<Slots>,
    /// The wake-up for the jobs that wait for an interruption.
    interrupted: Notify,
}

impl<'a> Run<'a> {
    pub(super) fn new(settings: &'a Settings) -> Self {
        Self {
            settings,
            keeper: Keeper::spawn(settings),
            slots: Mutex::new(Slots::new(settings.concurrency, settings.stops_when_empty)),
            interrupted: Notify::new(),
        }
    }

    /// Passes all events to the slots, and executes their steps until the last one.
    pub(super) async fn execute<H, F>(
        &self,
        handler: H,
        stop: impl Future<Output = ()>,
        interrupt: impl Future<Output = ()>,
    ) -> Result<Tally, Error>
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let mut stop = pin!(stop);
        let mut interrupt = pin!(interrupt);
        let mut time_over = pin!(sleep(Duration::MAX));
        let mut requests = FuturesUnordered::new();
        let mut jobs = FuturesUnordered::new();
        let mut tally = Tally::default();
        let mut failure = None;

        let mut may_have_step = true;
        loop {
            let phase = self.phase();
            let event = tokio::select! {
                // The stop comes first, so that no job begins after it. The steps come last, so
                // that all jobs which have ended by then share the next request.
                biased;
                () = &mut time_over, if phase == Phase::Interrupted => break,
                () = &mut interrupt, if phase != Phase::Interrupted => {
                    time_over.set(sleep(INTERRUPTION_MAX));
                    self.interrupted.notify_waiters();
                    Event::Interrupt
                }
                () = &mut stop, if phase == Phase::Running => Event::Stop,
                Some(result) = requests.next() => Result::unwrap_or_else(result, |error| {
                    failure = Some(error);
                    Event::TakeFailed
                }),
                Some(event) = jobs.next() => event,
                () = ready(()), if may_have_step => {
                    let step = self.slots.lock().next_step();
                    match step {
                        Some(Step::Run(messages)) => {
                            for message in messages {
                                jobs.push(self.process(&handler, message));
                            }
                        }
                        Some(Step::Send(request)) => requests.push(self.requests().send(request)),
                        Some(Step::End) => break,
                        None => may_have_step = false,
                    }
                    continue;
                }
            };

            if let Event::Ended { outcome, .. } = &event {
                tally.add(outcome);
            }
            self.slots.lock().on_event(event);
            may_have_step = true;
        }

        failure.map_or(Ok(tally), Err)
    }

    fn requests(&self) -> Requests<'_> {
        Requests { settings: self.settings, keeper: &self.keeper, slots: &self.slots }
    }

    fn phase(&self) -> Phase {
        self.slots.lock().phase()
    }

    /// Runs the handler of a job. It reports any outcome but a success, which shares its request.
    async fn process<H, F>(&self, handler: &H, message: Message) -> Event
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Settings { topic, ack_within, .. } = self.settings;
        let Message { id, delivery, delivery_count, .. } = message;

        // A stop may have arrived while an earlier job of the same step was blocking the task.
        let outcome = if self.phase() == Phase::Running {
            self.handle(handler, message).await
        } else {
            Outcome::Unprocessed
        };

        let unextended = self.keeper.on_ended(delivery);
        if let Some(request) = self.nack_for(&outcome, delivery, delivery_count) {
            // The box keeps the future of a job that simply succeeds small.
            Box::pin(self.requests().nack(request)).await;
        } else if outcome == Outcome::Acknowledged {
            self.keeper.release(&[delivery]);
        } else if unextended >= *ack_within {
            tracing::warn!("job {id} of '{topic}' was not extended in time, and may run twice");
        }
        Event::Ended { delivery, outcome }
    }

    /// Calls the handler within its time limit, and logs its failure.
    async fn handle<H, F>(&self, handler: &H, message: Message) -> Outcome
    where
        H: Fn(Job) -> F,
        F: Future<Output = Result<(), JobError>>,
    {
        let Settings { client, topic, .. } = self.settings;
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
        let outcome = returned.clone().with_record(&record.close(), delivery_count);

        // An error after a successful transaction changes nothing, but still belongs in the log.
        if let Some(error) = outcome.error().or(returned.error()) {
            tracing::warn!(%error, "job {id} of '{topic}' failed in delivery {delivery_count}");
        }
        outcome
    }

    /// Waits for the end of a job's time, and returns its failure.
    async fn time_out(&self) -> Outcome {
        let Some(limit) = self.settings.job_timeout else { return pending().await };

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
        // The loop runs in the same task, so the phase cannot change between these two lines.
        if self.phase() != Phase::Interrupted {
            self.interrupted.notified().await;
        }
        Outcome::Interrupted
    }

    /// Returns the request that returns a job to its topic, unless it has succeeded.
    fn nack_for(
        &self,
        outcome: &Outcome,
        delivery: u64,
        delivery_count: u32,
    ) -> Option<NackRequest> {
        let Settings { topic, backoff_min, backoff_max, .. } = self.settings;
        let plain = || self.settings.nack_request(vec![delivery]);
        let nack = |options: NackOptions| options.into_request(topic.clone(), vec![delivery]);

        Some(match outcome {
            Outcome::Acknowledged | Outcome::Succeeded => return None,
            Outcome::Failed(error) => {
                let delay = with_jitter(backoff(*backoff_min, *backoff_max, delivery_count));
                nack(NackOptions::new().error(error).delay(delay))
            }
            Outcome::FailedPermanently(error) => nack(NackOptions::new().error(error).permanent()),
            Outcome::Unprocessed => NackRequest { is_unprocessed: true, ..plain() },
            Outcome::Interrupted => {
                NackRequest { delay_ms: millis(INTERRUPTION_MAX), is_interrupted: true, ..plain() }
            }
        })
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
