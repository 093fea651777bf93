//! The settings of a topic, and the options of the operations on its messages.

use std::time::Duration;

use quorate_proto::v1::{NackRequest, PurgeRequest};

use super::millis;
use crate::message::{MessageState, TopicSettings};

/// The length of a failure's text that the cluster keeps.
const ERROR_BYTES_MAX: usize = 512;

/// The settings of a new topic, or the changes to those of an existing one.
///
/// In an update, a setting that is not named stays unchanged. Zero or false restores the default.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopicOptions {
    settings: TopicSettings,
}

impl TopicOptions {
    /// Creates options that name no setting.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes a message dead once this number of deliveries has failed.
    #[must_use]
    pub fn max_deliveries(mut self, count: u32) -> Self {
        self.settings.max_deliveries = Some(count);
        self
    }

    /// Rejects sends that would raise the total size of the messages above `bytes`. With access
    /// control, only root may raise or remove this limit.
    #[must_use]
    pub fn max_bytes(mut self, bytes: u64) -> Self {
        self.settings.max_bytes = Some(bytes);
        self
    }

    /// Makes a message dead at this age.
    #[must_use]
    pub fn max_age(mut self, age: Duration) -> Self {
        self.settings.max_age_ms = Some(millis(age));
        self
    }

    /// Sets whether the topic removes each message at the moment when it would become dead.
    #[must_use]
    pub fn discard_dead(mut self, discards: bool) -> Self {
        self.settings.discard_dead = Some(discards);
        self
    }

    /// Returns the settings, unless none is named.
    pub(super) fn into_settings(self) -> Option<TopicSettings> {
        (self != Self::new()).then_some(self.settings)
    }
}

/// The details of a failure, for [`Client::nack_with`](crate::Client::nack_with).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NackOptions {
    delay: Duration,
    error: String,
    is_permanent: bool,
}

impl NackOptions {
    /// Creates options with which the messages wait again at once.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the time before the messages wait again.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Sets the text of the failure. Each message keeps its first 512 bytes as `last_error`.
    #[must_use]
    pub fn error(self, text: impl Into<String>) -> Self {
        // A very long text would exceed the size limit of a request.
        let mut error: String = text.into();
        error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
        Self { error, ..self }
    }

    /// Declares that a retry cannot help, so the messages are dead at once. It excludes a delay.
    #[must_use]
    pub fn permanent(self) -> Self {
        Self { is_permanent: true, ..self }
    }

    pub(super) fn into_request(self, topic: String, deliveries: Vec<u64>) -> NackRequest {
        let Self { delay, error, is_permanent } = self;
        let delay_ms = millis(delay);
        NackRequest { topic, deliveries, delay_ms, error, is_permanent, ..NackRequest::default() }
    }
}

/// The messages that [`Client::purge`](crate::Client::purge) removes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PurgeOptions {
    state: Option<MessageState>,
    ids: Option<Vec<u64>>,
}

impl PurgeOptions {
    /// Selects all messages. The other methods narrow the selection.
    pub fn all() -> Self {
        Self { state: None, ids: None }
    }

    /// Selects only the messages in this state.
    #[must_use]
    pub fn state(self, state: MessageState) -> Self {
        Self { state: Some(state), ..self }
    }

    /// Selects only the messages with these ids, at most 10,000. An empty list selects nothing.
    #[must_use]
    pub fn ids(self, ids: impl IntoIterator<Item = u64>) -> Self {
        Self { ids: Some(Vec::from_iter(ids)), ..self }
    }

    /// Returns the request, unless the selection is empty, which a request cannot express.
    pub(super) fn into_request(self, topic: String) -> Option<PurgeRequest> {
        if self.ids.as_ref().is_some_and(Vec::is_empty) {
            return None;
        }

        let all = self == Self::all();
        let state = self.state.map(i32::from);
        Some(PurgeRequest { topic, all, state, ids: self.ids.unwrap_or_default() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_is_cut_between_characters() {
        assert_eq!(NackOptions::new().error("€".repeat(1000)).error, "€".repeat(170));
    }

    #[test]
    fn empty_options_send_no_settings() {
        assert_eq!(TopicOptions::new().into_settings(), None);
        assert!(TopicOptions::new().max_bytes(0).into_settings().is_some());
    }
}
