//! The settings of a topic.

use std::time::Duration;

use super::millis;
use crate::message::TopicSettings;

/// The settings of a new topic, or the changes to those of an existing one.
///
/// In an update, a setting that is not named stays unchanged. Zero or an empty name restores the
/// default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOptions {
    settings: TopicSettings,
}

impl TopicOptions {
    /// Creates options that name no setting.
    pub fn new() -> Self {
        Self::default()
    }

    /// Moves a message to the dead-letter topic once this number of deliveries has failed. If the
    /// topic has no dead-letter topic, it gets `NAME.dead`.
    #[must_use]
    pub fn max_deliveries(mut self, count: u32) -> Self {
        self.settings.max_deliveries = Some(count);
        self
    }

    /// Names the topic that receives the dead letters. The cluster creates it if it is missing.
    #[must_use]
    pub fn dead_letter_topic(mut self, topic: impl Into<String>) -> Self {
        self.settings.dead_letter_topic = Some(topic.into());
        self
    }

    /// Rejects appends that would raise the total size of the messages above `bytes`.
    #[must_use]
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.settings.max_bytes = Some(bytes);
        self
    }

    /// Moves a message to the dead-letter topic at this age. Without that topic, the message is
    /// discarded.
    #[must_use]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.settings.max_age_ms = Some(millis(age));
        self
    }

    /// Names the default dead-letter topic, if a limit on deliveries needs one.
    pub(super) fn with_default_dead_letter_topic(self, topic: &str) -> Self {
        let has_limit = self.settings.max_deliveries() > 0;
        if has_limit && self.settings.dead_letter_topic.is_none() {
            return self.dead_letter_topic(format!("{topic}.dead"));
        }

        self
    }

    /// Returns the settings, unless none is named.
    pub(super) fn into_settings(self) -> Option<TopicSettings> {
        (self != Self::new()).then_some(self.settings)
    }
}

/// Copies the settings of an existing topic.
impl From<TopicSettings> for TopicOptions {
    fn from(settings: TopicSettings) -> Self {
        Self { settings }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_on_deliveries_gets_the_default_dead_letter_topic() {
        let limited = TopicOptions::new().max_deliveries(3);
        let expected = limited.clone().dead_letter_topic("t.dead");
        assert_eq!(limited.clone().with_default_dead_letter_topic("t"), expected);

        for options in [
            limited.dead_letter_topic("other"),
            TopicOptions::new().max_deliveries(0),
            TopicOptions::new().max_age(Duration::from_secs(1)),
        ] {
            assert_eq!(options.clone().with_default_dead_letter_topic("t"), options);
        }
    }

    #[test]
    fn empty_options_send_no_settings() {
        assert_eq!(TopicOptions::new().into_settings(), None);
        assert!(TopicOptions::new().max_bytes(0).into_settings().is_some());
    }
}
