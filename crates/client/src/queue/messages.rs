//! The requests that send, receive, list and move the messages of a topic.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_proto::v1::{PurgeResponse, TakeRequest};
use tokio::time::Instant;

use super::options::{Batch, PeekOptions, PurgeOptions, RedriveOptions, millis};
use super::take::Take;
use crate::channel::queue;
use crate::client::Client;
use crate::error::Error;
use crate::message::{Message, RedriveResponse};

/// The longest time that one call waits for a message. A longer wait uses several calls, so that
/// the client notices an unresponsive member.
const WAIT_MAX: Duration = Duration::from_secs(10);

impl Client {
    /// Sends messages to a topic atomically and returns the id of the first. The ids are
    /// consecutive. To delay the messages, pass a [`Batch`].
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), either all messages
    /// were sent or none.
    pub async fn append(
        &self,
        topic: impl Into<String>,
        messages: impl Into<Batch>,
    ) -> Result<u64, Error> {
        let request = messages.into().into_request(topic.into());
        let call = |channel| async { queue(channel).append(request.clone()).await };
        Ok(self.pool.write(call).await?.first_id)
    }

    /// Takes up to `max` messages from the front of a topic. Each needs an [`ack`](Self::ack)
    /// within `ack_within`. After this visibility timeout, the cluster delivers it again.
    ///
    /// The call waits up to `wait` for a message, or forever if `wait` is `None`. It returns an
    /// empty list if no message arrives. The request timeout applies in addition to `wait`.
    ///
    /// # Errors
    ///
    /// See [`Error`]. No message is lost, even if the outcome is unknown. The cluster rejects an
    /// `ack_within` of more than 24 hours.
    pub async fn take_with_ack(
        &self,
        topic: impl Into<String>,
        max: u32,
        ack_within: Duration,
        wait: Option<Duration>,
    ) -> Result<Vec<Message>, Error> {
        // The value 0 would remove the messages at once.
        let ack_within_ms = millis(ack_within).max(1);
        let request = TakeRequest { topic: topic.into(), max, ack_within_ms, is_shared: false };
        self.wait_for_messages(&request, wait).await
    }

    /// Removes and returns up to `max` messages from the front of a topic. They need no
    /// acknowledgement, so a crash of the caller loses them. To keep each until its work is done,
    /// use [`Self::take_with_ack`], whose `wait` has the same meaning.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), messages may have
    /// been removed without being delivered.
    pub async fn pop(
        &self,
        topic: impl Into<String>,
        max: u32,
        wait: Option<Duration>,
    ) -> Result<Vec<Message>, Error> {
        let request = TakeRequest { topic: topic.into(), max, ..TakeRequest::default() };
        if wait != Some(Duration::ZERO) {
            return self.wait_for_messages(&request, wait).await;
        }

        // This method does not count towards a member's limit on waiting requests.
        let call = |channel| async { queue(channel).take(request.clone()).await };
        Ok(self.pool.write(call).await?.messages)
    }

    /// Returns messages without removing them. Many or large messages need several requests,
    /// between which the topic can change.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek(
        &self,
        topic: impl Into<String>,
        options: PeekOptions,
    ) -> Result<Vec<Message>, Error> {
        let mut request = options.into_request(topic.into());
        let wanted = usize::try_from(request.max.max(1)).unwrap_or(usize::MAX);
        let mut messages = Vec::new();
        let mut seen = BTreeSet::new();

        loop {
            let call = |channel| async { queue(channel).peek(request.clone()).await };
            let page = self.pool.read(call).await?;
            request.page = page.next;

            // A failed job returns behind all others. If a page has only jobs that we have seen,
            // we are following their retries, which need not end.
            let known = messages.len();
            messages.extend(page.messages.into_iter().filter(|message| seen.insert(message.id)));
            if page.next == 0 || messages.len() == known || messages.len() >= wanted {
                messages.truncate(wanted);
                return Ok(messages);
            }
        }
    }

    /// Moves dead letters back to the waiting state, under the same ids. One call redrives at most
    /// 10,000, beginning with the lowest id.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the messages may have
    /// been redriven.
    pub async fn redrive(
        &self,
        topic: impl Into<String>,
        options: RedriveOptions,
    ) -> Result<RedriveResponse, Error> {
        let request = options.into_request(topic.into());
        let call = |channel| async { queue(channel).redrive(request.clone()).await };
        self.pool.write(call).await
    }

    /// Removes messages without delivering them, and returns their number. The topic, its settings
    /// and its workers stay.
    ///
    /// A purge of all messages, or by ids, is atomic. A purge by state needs one request for each
    /// 10,000 messages. It ends once the state is empty, or once it has removed as many messages as
    /// it found at first.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the messages may have
    /// been removed. After any error, a purge by state may have removed some of them.
    pub async fn purge(
        &self,
        topic: impl Into<String>,
        options: PurgeOptions,
    ) -> Result<u64, Error> {
        let Some(request) = options.into_request(topic.into()) else { return Ok(0) };
        let call = |channel| async { queue(channel).purge(request.clone()).await };
        let PurgeResponse { mut purged, mut remaining } = self.pool.write(call).await?;

        // New messages must not keep this loop running.
        let goal = purged.saturating_add(remaining);
        while remaining > 0 && purged < goal {
            let part = self.pool.write(call).await?;
            purged = purged.saturating_add(part.purged);
            remaining = part.remaining;
        }
        Ok(purged)
    }

    /// Repeats a take until it returns messages or `wait` has passed.
    async fn wait_for_messages(
        &self,
        take: &TakeRequest,
        wait: Option<Duration>,
    ) -> Result<Vec<Message>, Error> {
        let begun = Instant::now();
        loop {
            let left = wait.map(|wait| wait.saturating_sub(begun.elapsed()));
            let hold = left.map_or(WAIT_MAX, |left| left.min(WAIT_MAX));
            let messages = Take::new(self, take, hold).send().await?;
            if !messages.is_empty() || left == Some(hold) {
                return Ok(messages);
            }
        }
    }
}
