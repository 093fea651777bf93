//! The requests of a worker, and their retries in an outage.
//!
//! | request | a running worker repeats it | a stopping worker repeats it |
//! |---|---|---|
//! | a take | without a limit | until one call has failed |
//! | a confirmation | without a limit | never |
//! | a report: an acknowledgement or a nack | without a limit | for the visibility timeout |
//!
//! **Invariant:** while the outcome of a take is unknown, its repetitions have the same sequence
//! number. Its jobs would otherwise use up a delivery without having run.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_proto::v1::{AckAndTakeRequest, ExtendRequest, NackRequest, TakeRequest};
use tokio::time::{Instant, sleep};
use tonic::Code;

use super::keeper::Keeper;
use super::options::millis;
use super::settings::Settings;
use super::slots::{Event, Phase, Request, Slots, Taken};
use super::take::Take;
use crate::channel::queue;
use crate::error::Error;
use crate::message::Message;
use crate::retry::BACKOFF_MAX;

/// The status codes of requests that fail again until a person intervenes.
const PERMANENT: [Code; 3] = [Code::NotFound, Code::InvalidArgument, Code::Unimplemented];

/// The sender of a run's requests.
#[derive(Clone, Copy)]
pub(super) struct Requests<'a> {
    pub(super) settings: &'a Settings,
    pub(super) keeper: &'a Keeper,
    /// The slots, of which a request reads only the phase.
    pub(super) slots: &'a Mutex<Slots>,
}

impl Requests<'_> {
    /// Executes a request, and returns the event with which it ends. Only a take can fail.
    pub(super) async fn send(self, request: Request) -> Result<Event, Error> {
        Ok(match request {
            Request::Take { max, wait } => Event::Taken(self.take(max, wait).await?),
            Request::Ack { deliveries, take_max } => self.acknowledge(&deliveries, take_max).await,
            Request::Confirm { deliveries, is_exclusive } => {
                let plain = self.settings.extend_request(deliveries);
                self.confirm(ExtendRequest { is_exclusive, ..plain }).await
            }
            Request::Release { deliveries } => {
                let count = deliveries.len();
                let plain = self.settings.nack_request(deliveries);
                self.nack(NackRequest { is_unprocessed: true, ..plain }).await;
                Event::Released { count }
            }
        })
    }

    /// Returns deliveries to their topic.
    pub(super) async fn nack(self, request: NackRequest) {
        let send = || self.settings.client.send_nack(request.clone());
        self.report(&request.deliveries, Retries::new(self.keeper), send).await;
        self.keeper.release(&request.deliveries);
    }

    /// Takes up to `max` messages.
    async fn take(&self, max: usize, wait: Duration) -> Result<Taken, Error> {
        let Settings { client, topic, .. } = self.settings;
        let request = self.take_request(max);
        let mut retries = Retries::new(self.keeper);
        let mut take = Take::new(client, &request, wait);

        loop {
            let error = match take.send().await {
                Ok(messages) => return Ok(self.receive(messages, take.begun())),
                Err(error) if is_permanent(&error) => return Err(error),
                Err(_) if self.is_stopping() => return Ok(Taken::default()),
                Err(error) => error,
            };
            retries.pause(&error, format!("take a job of '{topic}'")).await;

            if take.is_unresolved(&error) {
                continue;
            }
            if self.is_stopping() {
                return Ok(Taken::default());
            }
            take = Take::new(client, &request, wait);
        }
    }

    /// Holds the jobs of a take whose first attempt was at `begun`.
    fn receive(&self, messages: Vec<Message>, begun: Instant) -> Taken {
        self.keeper.hold(&messages);
        Taken { messages, is_late: begun.elapsed() >= self.settings.extension_interval() }
    }

    fn take_request(&self, max: usize) -> TakeRequest {
        let Settings { topic, ack_within, concurrency, .. } = self.settings;
        TakeRequest {
            topic: topic.clone(),
            max: u32::try_from(max).unwrap_or(u32::MAX),
            ack_within_ms: millis(*ack_within),
            is_shared: *concurrency > 1,
        }
    }

    /// Extends the deliveries of jobs that have not begun, and drops those that are lost.
    async fn confirm(&self, request: ExtendRequest) -> Event {
        let Settings { client, topic, .. } = self.settings;
        let mut retries = Retries::new(self.keeper);

        let lost = loop {
            if self.is_stopping() {
                return Event::Unconfirmed;
            }
            let error = match client.extend_afresh(&request, None).await {
                Ok(unknown) => break unknown,
                Err(error) if is_permanent(&error) => return Event::Unconfirmed,
                Err(error) => error,
            };
            retries.pause(&error, format!("extend {}", self.describe(&request.deliveries))).await;
        };

        for id in self.keeper.ids(&lost) {
            tracing::warn!("dropping job {id} of '{topic}', whose delivery ended before it began");
        }
        self.keeper.release(&lost);
        Event::Confirmed { lost }
    }

    /// Acknowledges `deliveries`. With `take_max`, it also tries to take that many messages.
    async fn acknowledge(&self, deliveries: &[u64], take_max: Option<usize>) -> Event {
        let taken = match take_max {
            Some(max) => Some(self.ack_and_take(deliveries, max).await),
            None => {
                self.ack(deliveries, Retries::new(self.keeper)).await;
                None
            }
        };

        self.keeper.release(deliveries);
        Event::Acknowledged { count: deliveries.len(), taken }
    }

    /// Acknowledges and takes in one write, which it repeats while the outcome is unknown.
    async fn ack_and_take(&self, deliveries: &[u64], max: usize) -> Taken {
        let TakeRequest { topic, max, ack_within_ms, is_shared } = self.take_request(max);
        let request = AckAndTakeRequest {
            topic,
            deliveries: deliveries.to_vec(),
            max,
            ack_within_ms,
            is_shared,
        };
        let call = |channel| async { queue(channel).ack_and_take(request.clone()).await };
        let mut retries = Retries::new(self.keeper);
        let mut write = self.settings.client.pool.begin_write();

        loop {
            let error = match write.send(Duration::ZERO, call).await {
                Ok(response) => {
                    self.warn_of_ended(&response.unknown);
                    return self.receive(response.messages, retries.begun);
                }
                Err(error) if error.is_outcome_unknown() => error,
                Err(_) => break,
            };

            if !self.retry_report(deliveries, &error, &mut retries).await {
                return Taken::default();
            }
            if !write.is_unresolved(&error) {
                break;
            }
        }

        // The next take reports any error of its own, which must not stop the acknowledgement.
        self.ack(deliveries, retries).await;
        Taken::default()
    }

    async fn ack(&self, deliveries: &[u64], retries: Retries<'_>) {
        let Settings { client, topic, .. } = self.settings;
        let send = || client.ack(topic.clone(), deliveries.to_vec());
        self.report(deliveries, retries, send).await;
    }

    /// Sends an acknowledgement or a nack until it is answered. Both are safe to repeat, and are
    /// still valid after their deliveries have expired.
    async fn report<F>(&self, deliveries: &[u64], mut retries: Retries<'_>, send: impl Fn() -> F)
    where
        F: Future<Output = Result<Vec<u64>, Error>>,
    {
        loop {
            let error = match send().await {
                // An earlier call may have ended the deliveries.
                Ok(_) if retries.has_failed => return,
                Ok(unknown) => return self.warn_of_ended(&unknown),
                Err(error) => error,
            };

            if !self.retry_report(deliveries, &error, &mut retries).await {
                return;
            }
        }
    }

    /// Logs the jobs whose reports had no effect.
    fn warn_of_ended(&self, unknown: &[u64]) {
        let Settings { topic, has_outside_acks, .. } = self.settings;
        if *has_outside_acks {
            return;
        }

        for id in self.keeper.ids(unknown) {
            tracing::warn!("the delivery of job {id} of '{topic}' had already ended");
        }
    }

    /// Waits for the next call of a report. Returns false if the worker gives it up instead.
    async fn retry_report(
        &self,
        deliveries: &[u64],
        error: &Error,
        retries: &mut Retries<'_>,
    ) -> bool {
        let Settings { topic, ack_within, .. } = self.settings;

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

    fn is_stopping(&self) -> bool {
        self.slots.lock().phase() != Phase::Running
    }

    /// Names the jobs of one request for the log.
    fn describe(&self, deliveries: &[u64]) -> String {
        let topic = &self.settings.topic;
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
    has_failed: bool,
}

impl<'a> Retries<'a> {
    fn new(keeper: &'a Keeper) -> Self {
        Self { keeper, begun: Instant::now(), has_failed: false }
    }

    /// Waits for the next call. It logs only the first failure.
    async fn pause(&mut self, error: &Error, action: String) {
        if !self.has_failed {
            tracing::warn!(%error, "cannot {action}; retrying");
            self.has_failed = true;
        }

        // A worker that waits for the cluster is not blocked, so its extensions must continue.
        self.keeper.record_activity();
        sleep(BACKOFF_MAX).await;
    }
}

/// Returns whether a retry cannot help.
fn is_permanent(error: &Error) -> bool {
    let is_refused = matches!(error, Error::Rejected { code, .. } if PERMANENT.contains(code));
    is_refused || error.is_access_denied()
}
