//! A take that waits for a message, and keeps its sequence number while its caller repeats it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_proto::v1::{TakeRequest, TakeWaitRequest};
use tokio::time::Instant;

use crate::channel::queue;
use crate::client::Client;
use crate::error::Error;
use crate::message::Message;
use crate::retry::Write;

/// One take, which receives messages at most once.
pub(super) struct Take<'a> {
    request: &'a TakeRequest,
    write: Write<'a>,
    begun: Instant,
    /// The end of the wait for a message. A retry waits only for the remaining time.
    until: Instant,
    is_unsent: AtomicBool,
}

impl<'a> Take<'a> {
    /// Prepares a take that waits up to `wait` for a message.
    pub(super) fn new(client: &'a Client, request: &'a TakeRequest, wait: Duration) -> Self {
        let begun = Instant::now();
        Self {
            request,
            write: client.pool.begin_write(),
            begun,
            until: begun + wait,
            is_unsent: AtomicBool::new(true),
        }
    }

    /// Makes one call. The request timeout applies in addition to the remaining wait.
    pub(super) async fn send(&mut self) -> Result<Vec<Message>, Error> {
        let left = || self.until.saturating_duration_since(Instant::now());

        let call = |channel| async {
            let wait_ms = u64::try_from(left().as_millis()).unwrap_or(u64::MAX);

            // A retry must reach the log, which may have the reply to an earlier attempt.
            let is_first_attempt = self.is_unsent.swap(false, Ordering::Relaxed);

            let TakeRequest { topic, max, ack_within_ms, is_shared } = self.request.clone();
            let request =
                TakeWaitRequest { topic, max, wait_ms, ack_within_ms, is_first_attempt, is_shared };
            queue(channel).take_wait(request).await
        };

        Ok(self.write.send(left(), call).await?.messages)
    }

    /// Returns the time of the first attempt, before which none of its deliveries has begun.
    pub(super) fn begun(&self) -> Instant {
        self.begun
    }

    /// Returns whether another call may still reveal messages that this take has received.
    pub(super) fn is_unresolved(&self, error: &Error) -> bool {
        self.write.is_unresolved(error)
    }
}
