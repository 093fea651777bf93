//! Creating, changing and deleting topics.

use quorate_proto::v1::{
    CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest, TopicSettings, UpdateTopicRequest,
    UpdateTopicResponse,
};

use crate::Error;
use crate::check::{self, TOPICS_MAX};
use crate::hash::Change;
use crate::state::State;
use crate::topic::{Ages, Settings, Topic, TopicData};

impl State {
    pub(crate) fn create(
        &mut self,
        request: &CreateTopicRequest,
    ) -> Result<CreateTopicResponse, Error> {
        let changes = request.settings.as_ref();
        check::settings(&request.topic, changes)?;
        if self.find(&request.topic).is_ok() {
            return Err(Error::Exists);
        }

        let new_topics = match changes {
            Some(changes) => 1 + self.check_changes(Settings::default(), changes)?,
            None => 1,
        };
        self.check_topic_count(new_topics)?;

        let created = self.create_named(&request.topic);
        if let Some(changes) = changes {
            self.change_settings(created, changes);
        }
        Ok(CreateTopicResponse { created })
    }

    pub(crate) fn update(
        &mut self,
        request: &UpdateTopicRequest,
    ) -> Result<UpdateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        let created = self.find(&request.topic)?;

        if let Some(changes) = &request.settings {
            let new_topics = self.check_changes(self.topic(created).data.settings, changes)?;
            self.check_topic_count(new_topics)?;
            self.change_settings(created, changes);
        }

        let settings = self.settings_to_proto(self.topic(created).data.settings);
        Ok(UpdateTopicResponse { settings: Some(settings) })
    }

    /// Removes a topic, and returns it.
    pub(crate) fn delete(&mut self, request: &DeleteTopicRequest) -> Result<Topic, Error> {
        let created = self.find(&request.topic)?;

        // The other topic's dead letters would have nowhere to go.
        if self.topics().any(|other| other.data.settings.dead_letter_topic == created) {
            return Err(Error::DeadLetterTopicInUse);
        }

        let topic = self.remove_topic(created);
        self.counters.hash.delete(created, topic.totals.all.messages);
        Ok(topic)
    }

    /// Returns the settings that differ from their defaults.
    pub(crate) fn settings_to_proto(&self, settings: Settings) -> TopicSettings {
        let Settings { max_deliveries, dead_letter_topic, max_bytes, max_age_ms } = settings;
        TopicSettings {
            max_deliveries: (max_deliveries > 0).then_some(max_deliveries),
            dead_letter_topic: (dead_letter_topic > 0).then(|| self.name_of(dead_letter_topic)),
            max_bytes: (max_bytes > 0).then_some(max_bytes),
            max_age_ms: (max_age_ms > 0).then_some(max_age_ms),
        }
    }

    /// Checks the settings that result from `changes`. Returns the number of topics that they add.
    fn check_changes(&self, current: Settings, changes: &TopicSettings) -> Result<usize, Error> {
        let named = changes.dead_letter_topic.as_deref();
        let has_dead_letter_topic = match named {
            Some(name) => !name.is_empty(),
            None => current.dead_letter_topic > 0,
        };

        let max_deliveries = changes.max_deliveries.unwrap_or(current.max_deliveries);
        if max_deliveries > 0 && !has_dead_letter_topic {
            return Err(Error::NoDeadLetterTopic);
        }

        let is_missing = named.is_some_and(|name| !name.is_empty() && self.find(name).is_err());
        Ok(usize::from(is_missing))
    }

    fn check_topic_count(&self, new_topics: usize) -> Result<(), Error> {
        let fits = self.topics().len() + new_topics <= TOPICS_MAX;
        if fits { Ok(()) } else { Err(Error::TooManyTopics) }
    }

    fn create_named(&mut self, name: &str) -> u64 {
        let created = self.counters.next_topic;
        self.counters.next_topic += 1;
        self.counters.hash.create(created, name);

        self.add_topic(TopicData::new(created, name));
        created
    }

    /// Applies checked changes, and creates a missing dead-letter topic.
    fn change_settings(&mut self, created: u64, changes: &TopicSettings) {
        let current = self.topic(created).data.settings;
        let dead_letter_topic = match changes.dead_letter_topic.as_deref() {
            None => current.dead_letter_topic,
            Some("") => 0,
            Some(name) => self.find(name).unwrap_or_else(|_| self.create_named(name)),
        };

        let max_deliveries = changes.max_deliveries.unwrap_or(current.max_deliveries);
        let max_bytes = changes.max_bytes.unwrap_or(current.max_bytes);
        let max_age_ms = changes.max_age_ms.unwrap_or(current.max_age_ms);

        let data = self.data_mut(created);
        data.settings = Settings { max_deliveries, dead_letter_topic, max_bytes, max_age_ms };

        // The marks stay true under any limit, but the verdicts of a lower one do not.
        if max_age_ms == 0 {
            data.ages = Ages::default();
            self.aging_topics.remove(&created);
        } else {
            if current.max_age_ms < max_age_ms {
                data.ages.expired_end = 0;
                data.ages.swept_end = 0;
            }
            self.aging_topics.insert(created);
        }
        self.notices.has_new_schedule = true;

        let numbers = [created, max_deliveries.into(), dead_letter_topic, max_bytes, max_age_ms];
        self.counters.hash.change(Change::Settings, &numbers);
    }
}
