//! The requests that concern whole topics.

use quorate_proto::v1::{
    CreateTopicRequest, DeleteTopicRequest, LenRequest, ListTopicsRequest, UpdateTopicRequest,
};

use super::options::TopicOptions;
use crate::channel::queue;
use crate::client::Client;
use crate::error::Error;
use crate::message::{ListTopicsResponse, TopicSettings};

impl Client {
    /// Creates a topic and returns its position in creation order.
    ///
    /// # Errors
    ///
    /// See [`Error`]. If the [outcome is unknown](Error::is_outcome_unknown), the topic may have
    /// been created. If the topic already exists, the code is
    /// [`Code::AlreadyExists`](crate::Code::AlreadyExists).
    pub async fn create_topic(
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

    /// Returns the topics in creation order, with the cluster's time and the space for all topics.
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
