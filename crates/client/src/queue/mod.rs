//! Message queues (topics), which quorate offers in addition to etcd's API.

pub(crate) mod job;
mod keeper;
pub(crate) mod options;
pub(crate) mod record;
mod requests;
mod run;
mod slots;
mod take;
pub(crate) mod txn;
pub(crate) mod worker;

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, LenRequest,
    ListTopicsRequest, NackRequest, PeekRequest, PurgeResponse, RedriveRequest, TakeRequest,
    UpdateTopicRequest,
};
use tokio::time::Instant;

use self::options::{NackOptions, PurgeOptions, TopicOptions};
use self::record::Record;
use self::take::Take;
use crate::auth::login::Channel;
use crate::client::{Client, RESPONSE_BYTES_MAX};
use crate::error::Error;
use crate::message::{
    ListTopicsResponse, Message, MessageState, RedriveResponse, Topic, TopicSettings,
};

/// The longest time that one call waits for a message. A longer wait uses several calls, so that
/// the client notices an unresponsive member.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// The number of deliveries that the cluster accepts in one request.
const DELIVERIES_MAX: usize = 10_000;

impl Client {
    /// Creates a topic and returns its position in creation order.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the topic may have
    /// been created. If the topic already exists, the code is
    /// [`Code::AlreadyExists`](crate::Code::AlreadyExists).
    pub async fn create_topic(&self, topic: impl Into<String>) -> Result<u64, Error> {
        self.create_topic_with(topic, TopicOptions::new()).await
    }

    /// Like [`Self::create_topic`], with settings.
    ///
    /// # Errors
    ///
    /// As for [`Self::create_topic`].
    pub async fn create_topic_with(
        &self,
        topic: impl Into<String>,
        options: TopicOptions,
    ) -> Result<u64, Error> {
        let request = CreateTopicRequest { topic: topic.into(), settings: options.into_settings() };
        let call = |channel| async { queue(channel).create_topic(request.clone()).await };
        Ok(self.pool.write(call).await?.created)
    }

    /// Changes the settings that `options` names. Returns all that differ from their defaults.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn update_topic(
        &self,
        topic: impl Into<String>,
        options: TopicOptions,
    ) -> Result<TopicSettings, Error> {
        let request = UpdateTopicRequest { topic: topic.into(), settings: options.into_settings() };
        let call = |channel| async { queue(channel).update_topic(request.clone()).await };
        Ok(self.pool.write(call).await?.settings.unwrap_or_default())
    }

    /// Returns the topics in creation order.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn topics(&self) -> Result<Vec<Topic>, Error> {
        Ok(self.list_topics().await?.topics)
    }

    /// Like [`Self::topics`], but also returns the cluster's time and the space for all topics.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn list_topics(&self) -> Result<ListTopicsResponse, Error> {
        let request = ListTopicsRequest { serializable: false };
        let call = |channel| async { queue(channel).list_topics(request).await };
        self.pool.read(call).await
    }

    /// Deletes a topic and returns the number of messages that it held.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the topic may have
    /// been deleted. If the topic does not exist, the code is
    /// [`Code::NotFound`](crate::Code::NotFound).
    pub async fn delete_topic(&self, topic: impl Into<String>) -> Result<u64, Error> {
        let request = DeleteTopicRequest { topic: topic.into() };
        let call = |channel| async { queue(channel).delete_topic(request.clone()).await };
        Ok(self.pool.write(call).await?.deleted)
    }

    /// Sends messages to a topic atomically and returns the id of the first. The ids are
    /// consecutive.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), either all messages
    /// were sent or none.
    pub async fn append<I>(&self, topic: impl Into<String>, messages: I) -> Result<u64, Error>
    where
        I: IntoIterator,
        I::Item: Into<Bytes>,
    {
        self.append_delayed(topic, messages, Duration::ZERO).await
    }

    /// Like [`Self::append`], but no worker receives the messages before `delay` has passed.
    ///
    /// # Errors
    ///
    /// As for [`Self::append`]. The cluster rejects a delay of more than 365 days.
    pub async fn append_delayed<I>(
        &self,
        topic: impl Into<String>,
        messages: I,
        delay: Duration,
    ) -> Result<u64, Error>
    where
        I: IntoIterator,
        I::Item: Into<Bytes>,
    {
        let request = append_request(topic.into(), messages, delay);
        let call = |channel| async { queue(channel).append(request.clone()).await };
        Ok(self.pool.write(call).await?.first_id)
    }

    /// Removes and returns up to `max` messages from the front of a topic. No other worker
    /// receives them. To keep each until its work is done, use [`Self::take_with_ack`].
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), messages may have
    /// been removed without being delivered.
    pub async fn take(&self, topic: impl Into<String>, max: u32) -> Result<Vec<Message>, Error> {
        let request = TakeRequest { topic: topic.into(), max, ..TakeRequest::default() };
        let call = |channel| async { queue(channel).take(request.clone()).await };
        Ok(self.pool.write(call).await?.messages)
    }

    /// Like [`Self::take`], but waits up to `wait` for a message, or forever if `wait` is `None`.
    /// Returns an empty list if no message arrives.
    ///
    /// # Errors
    ///
    /// As for [`Self::take`]. The request timeout applies in addition to `wait`.
    pub async fn take_wait(
        &self,
        topic: impl Into<String>,
        max: u32,
        wait: Option<Duration>,
    ) -> Result<Vec<Message>, Error> {
        let request = TakeRequest { topic: topic.into(), max, ..TakeRequest::default() };
        self.wait_for_messages(&request, wait).await
    }

    /// Takes messages like [`Self::take_wait`], but each needs an [`ack`](Self::ack) within
    /// `ack_within`. After this visibility timeout, the cluster delivers it again. With a `wait` of
    /// zero, the call does not wait.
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
        // The value 0 would mean a plain take.
        let ack_within_ms = millis(ack_within).max(1);
        let request = TakeRequest { topic: topic.into(), max, ack_within_ms, is_shared: false };
        self.wait_for_messages(&request, wait).await
    }

    /// Acknowledges messages by their [`delivery`](Message::delivery) numbers. An expired delivery
    /// is valid too, even if another worker has the message by now.
    ///
    /// Returns the deliveries that acknowledged nothing, because they were nacked, or because
    /// their messages were redriven or are gone.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn ack(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<u64>, Error> {
        let request = AckRequest { topic: topic.into(), deliveries: Vec::from_iter(deliveries) };
        let call = |channel| async { queue(channel).ack(request.clone()).await };
        let unknown = self.pool.write(call).await?.unknown;

        self.records.advance(&request.deliveries, || Record::Acknowledged);
        Ok(unknown)
    }

    /// Extends the visibility timeout of deliveries to `ack_within` from now. Returns those that
    /// have ended, or are not the newest deliveries of their messages.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn extend(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
        ack_within: Duration,
    ) -> Result<Vec<u64>, Error> {
        let request = ExtendRequest {
            topic: topic.into(),
            deliveries: Vec::from_iter(deliveries),
            ack_within_ms: millis(ack_within),
            is_exclusive: false,
        };
        let call = |channel| async { queue(channel).extend(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Sends a worker's extension. In a session, a retry would receive the saved reply, which
    /// neither restarts the time nor shows that the deliveries are still valid.
    async fn extend_afresh(
        &self,
        request: &ExtendRequest,
        attempt_timeout: Option<Duration>,
    ) -> Result<Vec<u64>, Error> {
        let call = |channel| async { queue(channel).extend(request.clone()).await };
        Ok(self.pool.write_idempotent(attempt_timeout, call).await?.unknown)
    }

    /// Reports that deliveries have failed. After `delay`, their messages wait behind all others.
    /// Returns the numbers that were not valid, like [`Self::extend`].
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), it is safe to repeat
    /// the call.
    pub async fn nack(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
        delay: Duration,
    ) -> Result<Vec<u64>, Error> {
        self.nack_with(topic, deliveries, NackOptions::new().delay(delay)).await
    }

    /// Like [`Self::nack`], but can also record the failure's text, or declare it permanent.
    ///
    /// # Errors
    ///
    /// As for [`Self::nack`].
    pub async fn nack_with(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
        options: NackOptions,
    ) -> Result<Vec<u64>, Error> {
        self.send_nack(options.into_request(topic.into(), Vec::from_iter(deliveries))).await
    }

    /// Releases deliveries whose work has not begun. Each message keeps its position, and
    /// uses up no delivery. Returns the invalid numbers, like [`Self::extend`].
    ///
    /// # Errors
    ///
    /// As for [`Self::nack`].
    pub async fn release(
        &self,
        topic: impl Into<String>,
        deliveries: impl IntoIterator<Item = u64>,
    ) -> Result<Vec<u64>, Error> {
        let request = NackRequest {
            topic: topic.into(),
            deliveries: Vec::from_iter(deliveries),
            is_unprocessed: true,
            ..NackRequest::default()
        };
        self.send_nack(request).await
    }

    async fn send_nack(&self, request: NackRequest) -> Result<Vec<u64>, Error> {
        let call = |channel| async { queue(channel).nack(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Moves up to `max` dead letters back to the waiting state, under the same ids. One call
    /// redrives at most 10,000, which is also the meaning of 0.
    ///
    /// The call selects the lowest ids above `after_id`. Begin with 0, and continue with the
    /// response's `last_id`, so that jobs which fail again are not selected twice.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the messages may have
    /// been redriven.
    pub async fn redrive(
        &self,
        topic: impl Into<String>,
        after_id: u64,
        max: u32,
    ) -> Result<RedriveResponse, Error> {
        let request = RedriveRequest { topic: topic.into(), max, ids: Vec::new(), after_id };
        self.send_redrive(request).await
    }

    /// Like [`Self::redrive`], for the dead letters among up to 10,000 ids. An empty list selects
    /// nothing.
    ///
    /// # Errors
    ///
    /// As for [`Self::redrive`].
    pub async fn redrive_ids(
        &self,
        topic: impl Into<String>,
        ids: impl IntoIterator<Item = u64>,
    ) -> Result<RedriveResponse, Error> {
        // In a request, an empty list would select all dead letters. No message has the id 0.
        let mut ids = Vec::from_iter(ids);
        if ids.is_empty() {
            ids.push(0);
        }

        self.send_redrive(RedriveRequest { topic: topic.into(), max: 0, ids, after_id: 0 }).await
    }

    async fn send_redrive(&self, request: RedriveRequest) -> Result<RedriveResponse, Error> {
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

    /// Returns up to `max` messages from the front of a topic, without removing them. Many or
    /// large messages need several requests, between which the topic can change.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek(&self, topic: impl Into<String>, max: u32) -> Result<Vec<Message>, Error> {
        self.send_peek(PeekRequest { topic: topic.into(), max, ..PeekRequest::default() }).await
    }

    /// Returns up to `max` messages in any state whose ids follow `after_id`, with their states.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn list_messages(
        &self,
        topic: impl Into<String>,
        after_id: u64,
        max: u32,
    ) -> Result<Vec<Message>, Error> {
        let topic = topic.into();
        let request =
            PeekRequest { topic, max, all_states: true, after_id, ..PeekRequest::default() };
        self.send_peek(request).await
    }

    /// Like [`Self::list_messages`], for the messages in one state. Waiting messages are listed as
    /// by [`Self::peek`], so their `after_id` must be 0.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek_state(
        &self,
        topic: impl Into<String>,
        state: MessageState,
        after_id: u64,
        max: u32,
    ) -> Result<Vec<Message>, Error> {
        let topic = topic.into();
        let state = i32::from(state);
        self.send_peek(PeekRequest { topic, max, after_id, state, ..PeekRequest::default() }).await
    }

    /// Returns the message with this id and its state, or `None` if it has finished or was removed.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek_id(
        &self,
        topic: impl Into<String>,
        id: u64,
    ) -> Result<Option<Message>, Error> {
        let request = PeekRequest { topic: topic.into(), id: Some(id), ..PeekRequest::default() };
        Ok(self.send_peek(request).await?.pop())
    }

    /// Requests pages until it has `max` messages, or no more follow.
    async fn send_peek(&self, mut request: PeekRequest) -> Result<Vec<Message>, Error> {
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

    /// Returns the number of waiting messages in a topic.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn topic_length(&self, topic: impl Into<String>) -> Result<u64, Error> {
        let request = LenRequest { topic: topic.into(), serializable: false };
        let call = |channel| async { queue(channel).len(request.clone()).await };
        Ok(self.pool.read(call).await?.length)
    }
}

fn append_request<I>(topic: String, messages: I, delay: Duration) -> AppendRequest
where
    I: IntoIterator,
    I::Item: Into<Bytes>,
{
    let messages = messages.into_iter().map(Into::into).collect();
    AppendRequest { topic, messages, delay_ms: millis(delay) }
}

/// Converts a duration to milliseconds. It rounds up, because no message may be early.
fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

pub(crate) fn queue(channel: Channel) -> QueueClient<Channel> {
    QueueClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
