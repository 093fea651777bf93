//! Creating, changing and deleting topics.

use quorate_proto::v1::{
    CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest, TopicSettings, UpdateTopicRequest,
    UpdateTopicResponse,
};

use crate::Error;
use crate::check::{self, TOPICS_MAX};
use crate::hash::Change;
use crate::state::State;
use crate::topic::{Topic, TopicData};

/// The caller of a command that manages a topic. Its permissions were already checked, but some
/// rules also depend on the state of the topics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// Any caller, while access control is disabled.
    Anyone,
    /// A user with the role `root`.
    Root,
    /// Another user.
    User,
}

impl State {
    pub(crate) fn create(
        &mut self,
        request: &CreateTopicRequest,
        caller: Caller,
    ) -> Result<CreateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        if self.find(&request.topic).is_ok() {
            return Err(Error::Exists);
        }

        // Otherwise one user's topics could prevent the operator from creating any other.
        if caller != Caller::Root && TOPICS_MAX <= self.topics().len() {
            return Err(Error::TooManyTopics);
        }

        let created = self.counters.next_topic;
        self.counters.next_topic += 1;
        self.counters.hash.create(created, &request.topic);

        // A deleted topic may have had this name, and its results may be stored under its IDs.
        let next_id = self.counters.last_deleted_id + 1;
        self.add_topic(TopicData { next_id, ..TopicData::new(created, &request.topic) });

        if let Some(changes) = request.settings {
            self.change_settings(created, changes, caller);
        }
        Ok(CreateTopicResponse { created })
    }

    pub(crate) fn update(
        &mut self,
        request: &UpdateTopicRequest,
        caller: Caller,
    ) -> Result<UpdateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        let created = self.find(&request.topic)?;
        let changes = request.settings.unwrap_or_default();

        let limit = self.topic(created).data.settings.max_bytes;
        let is_higher = |new_limit| limit > 0 && (new_limit == 0 || limit < new_limit);
        if caller == Caller::User && changes.max_bytes.is_some_and(is_higher) {
            return Err(Error::SizeLimitNeedsRoot);
        }

        self.change_settings(created, changes, caller);
        Ok(UpdateTopicResponse { settings: Some(self.topic(created).data.settings.to_proto()) })
    }

    /// Removes a topic, and returns it.
    pub(crate) fn delete(
        &mut self,
        request: &DeleteTopicRequest,
        caller: Caller,
    ) -> Result<Topic, Error> {
        let created = self.find(&request.topic)?;

        // The user could create the topic again, without root's limit.
        if caller == Caller::User && self.topic(created).data.settings.is_limited_by_root {
            return Err(Error::SizeLimitNeedsRoot);
        }

        let topic = self.remove_topic(created);
        let last_id = topic.data.next_id - 1;
        self.counters.last_deleted_id = self.counters.last_deleted_id.max(last_id);
        self.counters.hash.delete(created, topic.totals.all.messages);
        Ok(topic)
    }

    /// Applies checked changes.
    fn change_settings(&mut self, created: u64, changes: TopicSettings, caller: Caller) {
        let mut settings = self.topic(created).data.settings;
        settings.max_deliveries = changes.max_deliveries.unwrap_or(settings.max_deliveries);
        settings.max_bytes = changes.max_bytes.unwrap_or(settings.max_bytes);
        settings.max_age_ms = changes.max_age_ms.unwrap_or(settings.max_age_ms);
        settings.discards_dead = changes.discard_dead.unwrap_or(settings.discards_dead);

        // Operators often set their limits before they enable access control.
        if changes.max_bytes.is_some() && caller != Caller::User {
            settings.is_limited_by_root = settings.max_bytes > 0;
        }
        self.set_settings(created, settings);

        self.counters.hash.change(Change::Settings, &[created]);
        self.counters.hash.change(Change::Settings, &settings.to_numbers());
    }
}
