//! Message queues (topics), which quorate offers in addition to etcd's API.

pub(crate) mod job;
pub(crate) mod options;
pub(crate) mod txn;
pub(crate) mod worker;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate_proto::ErrorKind;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, LenRequest,
    ListTopicsRequest, NackRequest, PeekRequest, RedriveRequest, TakeRequest, TakeWaitRequest,
    UpdateTopicRequest,
};
use tokio::time::Instant;

use self::options::TopicOptions;
use crate::auth::login::Channel;
use crate::client::{Client, RESPONSE_BYTES_MAX};
use crate::error::Error;
use crate::message::{ListTopicsResponse, Message, RedriveResponse, Topic, TopicSettings};

/// The longest time that one call waits for a message. A longer wait uses several calls, so that
/// the client notices an unresponsive member.
const WAIT_MAX: Duration = Duration::from_secs(10);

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
        let topic = topic.into();
        let settings = options.with_default_dead_letter_topic(&topic).into_settings();
        let request = CreateTopicRequest { topic, settings };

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
        let topic = topic.into();

        // The default name must not replace an existing dead-letter topic, so it is the second try.
        let with_default = options.clone().with_default_dead_letter_topic(&topic);
        let has_default = with_default != options;
        match self.send_update(&topic, options).await {
            Err(error) if has_default && error.kind() == Some(ErrorKind::NoDeadLetterTopic) => {
                self.send_update(&topic, with_default).await
            }
            result => result,
        }
    }

    async fn send_update(
        &self,
        topic: &str,
        options: TopicOptions,
    ) -> Result<TopicSettings, Error> {
        let settings = options.into_settings();
        let request = UpdateTopicRequest { topic: topic.to_owned(), settings };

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

    /// Appends messages to a topic atomically and returns the id of the first. The ids are
    /// consecutive.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), either all messages
    /// were appended or none.
    pub async fn append<I>(&self, topic: impl Into<String>, messages: I) -> Result<u64, Error>
    where
        I: IntoIterator,
        I::Item: Into<Bytes>,
    {
        self.append_delayed(topic, messages, Duration::ZERO).await
    }

    /// Like [`Self::append`], but no consumer receives the messages before `delay` has passed.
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

    /// Removes and returns up to `max` messages from the front of a topic. No other consumer
    /// receives them.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), messages may have
    /// been removed without being delivered.
    pub async fn take(&self, topic: impl Into<String>, max: u32) -> Result<Vec<Message>, Error> {
        let request = TakeRequest { topic: topic.into(), max, ack_within_ms: 0 };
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
        self.wait_for_messages(&TakeRequest { topic: topic.into(), max, ack_within_ms: 0 }, wait)
            .await
    }

    /// Takes messages like [`Self::take_wait`], but each needs an [`ack`](Self::ack) within
    /// `ack_within`. Otherwise, the cluster delivers it again. With a `wait` of zero, the call does
    /// not wait.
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
        self.wait_for_messages(&TakeRequest { topic: topic.into(), max, ack_within_ms }, wait).await
    }

    /// Acknowledges messages by their [`delivery`](Message::delivery) numbers. Returns the numbers
    /// that were not valid in this topic, for example because another consumer has the message.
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
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Gives deliveries `ack_within` from now on for their acknowledgement. Returns the numbers
    /// that were not valid, like [`Self::ack`].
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
        };

        let call = |channel| async { queue(channel).extend(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Gives failed deliveries back. After `delay`, their messages wait behind all others. Returns
    /// the numbers that were not valid, like [`Self::ack`].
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
        let request = NackRequest {
            topic: topic.into(),
            deliveries: Vec::from_iter(deliveries),
            delay_ms: millis(delay),
            is_unprocessed: false,
        };
        self.send_nack(request).await
    }

    /// Gives back deliveries whose work has not begun. Each message keeps its position, and
    /// this delivery does not count. Returns the numbers that were not valid, like [`Self::ack`].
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
            delay_ms: 0,
            is_unprocessed: true,
        };
        self.send_nack(request).await
    }

    async fn send_nack(&self, request: NackRequest) -> Result<Vec<u64>, Error> {
        let call = |channel| async { queue(channel).nack(request.clone()).await };
        Ok(self.pool.write(call).await?.unknown)
    }

    /// Returns up to `max` dead letters to `topic`, from which they came. One call moves at most
    /// 10,000, which is also the meaning of 0.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the messages may have
    /// been moved.
    pub async fn redrive(
        &self,
        topic: impl Into<String>,
        max: u32,
    ) -> Result<RedriveResponse, Error> {
        let request = RedriveRequest { topic: topic.into(), max };
        let call = |channel| async { queue(channel).redrive(request.clone()).await };
        self.pool.write(call).await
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
            let messages = self.take_held(take, hold).await?;
            if !messages.is_empty() || left == Some(hold) {
                return Ok(messages);
            }
        }
    }

    /// Makes one call that waits up to `hold` for a message.
    async fn take_held(&self, take: &TakeRequest, hold: Duration) -> Result<Vec<Message>, Error> {
        let until = Instant::now() + hold;
        let is_unsent = AtomicBool::new(true);

        let call = |channel| async {
            // A retry waits only for the remaining time.
            let left = until.saturating_duration_since(Instant::now()).as_millis();
            let wait_ms = u64::try_from(left).unwrap_or(u64::MAX);

            // A retry must reach the log, which may have the reply to an earlier attempt.
            let is_first_attempt = is_unsent.swap(false, Ordering::Relaxed);

            let TakeRequest { topic, max, ack_within_ms } = take.clone();
            let request = TakeWaitRequest { topic, max, wait_ms, ack_within_ms, is_first_attempt };
            queue(channel).take_wait(request).await
        };

        Ok(self.pool.write_held(hold, call).await?.messages)
    }

    /// Returns up to `max` messages from the front of a topic, without removing them.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek(&self, topic: impl Into<String>, max: u32) -> Result<Vec<Message>, Error> {
        self.send_peek(PeekRequest { topic: topic.into(), max, ..PeekRequest::default() }).await
    }

    /// Returns up to `max` waiting, delayed and running messages whose ids follow `after_id`, with
    /// their states. It returns fewer if they are large, so only an empty list marks the end.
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
        let request = PeekRequest { topic, max, serializable: false, all_states: true, after_id };
        self.send_peek(request).await
    }

    async fn send_peek(&self, request: PeekRequest) -> Result<Vec<Message>, Error> {
        let call = |channel| async { queue(channel).peek(request.clone()).await };
        Ok(self.pool.read(call).await?.messages)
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

fn queue(channel: Channel) -> QueueClient<Channel> {
    QueueClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
