//! Message queues (topics), which quorate offers in addition to etcd's API.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1::queue_client::QueueClient;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, LenRequest,
    ListTopicsRequest, PeekRequest, TakeRequest, TakeWaitRequest,
};
use tokio::time::Instant;

use crate::auth::login::Channel;
use crate::client::{Client, RESPONSE_BYTES_MAX};
use crate::error::Error;
use crate::message::{Message, Topic};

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
        let request = CreateTopicRequest { topic: topic.into() };
        let call = |channel| async { queue(channel).create_topic(request.clone()).await };
        Ok(self.pool.write(call).await?.created)
    }

    /// Returns the topics in creation order.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn topics(&self) -> Result<Vec<Topic>, Error> {
        let request = ListTopicsRequest { serializable: false };
        let call = |channel| async { queue(channel).list_topics(request).await };
        Ok(self.pool.read(call).await?.topics)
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
        let messages = messages.into_iter().map(Into::into).collect();
        let request = AppendRequest { topic: topic.into(), messages };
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
        // Round up, because a redelivery must not be early, and 0 would mean a plain take.
        let millis = ack_within.as_nanos().div_ceil(1_000_000).max(1);
        let ack_within_ms = u64::try_from(millis).unwrap_or(u64::MAX);
        self.wait_for_messages(&TakeRequest { topic: topic.into(), max, ack_within_ms }, wait).await
    }

    /// Acknowledges messages by their [`delivery`](Message::delivery) numbers. Returns the numbers
    /// that were not in flight in this topic, for example because their time had passed.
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
        let call = |channel| async {
            // A retry waits only for the remaining time.
            let left = until.saturating_duration_since(Instant::now()).as_millis();
            let wait_ms = u64::try_from(left).unwrap_or(u64::MAX);
            let TakeRequest { topic, max, ack_within_ms } = take.clone();
            queue(channel).take_wait(TakeWaitRequest { topic, max, wait_ms, ack_within_ms }).await
        };

        Ok(self.pool.write_held(hold, call).await?.messages)
    }

    /// Returns up to `max` messages from the front of a topic, without removing them.
    ///
    /// # Errors
    ///
    /// See [`Error`].
    pub async fn peek(&self, topic: impl Into<String>, max: u32) -> Result<Vec<Message>, Error> {
        let request = PeekRequest { topic: topic.into(), max, serializable: false };
        let call = |channel| async { queue(channel).peek(request.clone()).await };
        Ok(self.pool.read(call).await?.messages)
    }

    /// Returns the number of messages in a topic.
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

fn queue(channel: Channel) -> QueueClient<Channel> {
    QueueClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX)
}
