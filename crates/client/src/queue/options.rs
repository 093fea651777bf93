//! The settings of a topic, and the options of the operations on its messages.

use std::time::Duration;

use bytes::Bytes;
use quorate_proto::v1::{AppendRequest, NackRequest, PeekRequest, PurgeRequest, RedriveRequest};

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

/// Messages that are sent together. Any list of bodies converts to a batch without a delay.
///
/// ```no_run
/// # use std::time::Duration;
/// # use quorate_client::{Batch, Client, Error};
/// # async fn example(client: Client) -> Result<(), Error> {
/// client.append("mails", ["welcome"]).await?;
/// client.append("mails", Batch::new(["reminder"]).delay(Duration::from_hours(24))).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    messages: Vec<Bytes>,
    delay: Duration,
}

impl Batch {
    /// Creates a batch with these bodies.
    pub fn new(messages: impl IntoIterator<Item: Into<Bytes>>) -> Self {
        Self { messages: messages.into_iter().map(Into::into).collect(), delay: Duration::ZERO }
    }

    /// Sets the time before which no worker receives the messages. The cluster rejects a delay of
    /// more than 365 days.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    pub(super) fn into_request(self, topic: String) -> AppendRequest {
        AppendRequest { topic, messages: self.messages, delay_ms: millis(self.delay) }
    }
}

impl<I: IntoIterator<Item: Into<Bytes>>> From<I> for Batch {
    fn from(messages: I) -> Self {
        Self::new(messages)
    }
}

/// The messages that [`Client::peek`](crate::Client::peek) returns.
///
/// ```
/// use quorate_client::PeekOptions;
/// use quorate_client::message::MessageState;
///
/// let next_ten = PeekOptions::new().max(10);
/// let dead_letters = PeekOptions::new().state(MessageState::Dead).after(500).max(100);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeekOptions {
    /// The request, except for its topic.
    rest: PeekRequest,
}

impl PeekOptions {
    /// Selects the first waiting message, which the next take would return.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns up to `count` messages instead of one.
    #[must_use]
    pub fn max(mut self, count: u32) -> Self {
        self.rest.max = count;
        self
    }

    /// Selects the messages in this state. Waiting messages are in the order of their delivery, and
    /// all others in the order of their ids. This option replaces [`Self::all_states`].
    #[must_use]
    pub fn state(mut self, state: MessageState) -> Self {
        self.rest.set_state(state);
        self.rest.all_states = false;
        self
    }

    /// Selects the messages in any state, in the order of their ids. This option replaces
    /// [`Self::state`].
    #[must_use]
    pub fn all_states(mut self) -> Self {
        self.rest.set_state(MessageState::Waiting);
        self.rest.all_states = true;
        self
    }

    /// Begins after this id. The cluster rejects that unless the list is in the order of the ids.
    #[must_use]
    pub fn after(mut self, id: u64) -> Self {
        self.rest.after_id = id;
        self
    }

    /// Selects only the message with this id, in any state. The result is empty if it has finished
    /// or was removed. The cluster rejects this option together with another selection.
    #[must_use]
    pub fn id(mut self, id: u64) -> Self {
        self.rest.id = Some(id);
        self
    }

    pub(super) fn into_request(self, topic: String) -> PeekRequest {
        PeekRequest { topic, ..self.rest }
    }
}

/// The details of a failure, for [`Client::nack`](crate::Client::nack).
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

/// The dead letters that [`Client::redrive`](crate::Client::redrive) moves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RedriveOptions {
    /// The request, except for its topic.
    rest: RedriveRequest,
}

impl RedriveOptions {
    /// Selects all dead letters. The other methods narrow the selection.
    pub fn all() -> Self {
        Self { rest: RedriveRequest::default() }
    }

    /// Selects at most `count` messages. The limit is 10,000, which is also the meaning of 0.
    #[must_use]
    pub fn max(mut self, count: u32) -> Self {
        self.rest.max = count;
        self
    }

    /// Selects only ids above this one. Pass the `last_id` of the previous response, so that jobs
    /// which fail again are not selected twice.
    #[must_use]
    pub fn after(mut self, id: u64) -> Self {
        self.rest.after_id = id;
        self
    }

    /// Selects only the messages with these ids, at most 10,000. An empty list selects nothing.
    #[must_use]
    pub fn ids(mut self, ids: impl IntoIterator<Item = u64>) -> Self {
        self.rest.ids = Vec::from_iter(ids);

        // In a request, an empty list would select all dead letters. No message has the id 0.
        if self.rest.ids.is_empty() {
            self.rest.ids.push(0);
        }
        self
    }

    pub(super) fn into_request(self, topic: String) -> RedriveRequest {
        RedriveRequest { topic, ..self.rest }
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

/// Converts a duration to milliseconds. It rounds up, because no message may be early.
pub(super) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_error_is_cut_between_characters() {
        assert_eq!(NackOptions::new().error("€".repeat(1000)).error, "€".repeat(170));
    }

    #[test]
    fn the_last_selection_of_states_counts() {
        let dead = PeekOptions::new().state(MessageState::Dead);
        let all = PeekOptions::new().all_states();
        assert_eq!(dead.clone().all_states(), all);
        assert_eq!(all.state(MessageState::Dead), dead);
    }

    #[test]
    fn empty_options_send_no_settings() {
        assert_eq!(TopicOptions::new().into_settings(), None);
        assert!(TopicOptions::new().max_bytes(0).into_settings().is_some());
    }
}
