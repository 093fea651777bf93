//! The readers' side.

use std::sync::Arc;

use quorate_proto::v1::{Message, Topic};

use crate::check::{ReplyBudget, to_proto};
use crate::state::{Shared, Status};
use crate::{Error, Snapshot};

/// A handle that reads topics from any thread while commands are applied. Each call sees a
/// consistent state.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
}

impl Reader {
    pub(crate) fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns all topics in creation order.
    #[must_use]
    pub fn topics(&self) -> Vec<Topic> {
        let state = self.shared.read();
        let topics = state.topics().map(|topic| Topic {
            name: topic.name.as_ref().to_owned(),
            created: topic.created,
            length: topic.messages.count(),
            bytes: topic.messages.bytes(),
        });
        topics.collect()
    }

    /// Returns the number of messages in a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn length(&self, topic: &str) -> Result<u64, Error> {
        self.shared.read().topic(topic).map(|topic| topic.messages.count())
    }

    /// Returns the messages that a take request with the same `max` would return, without removing
    /// them.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn peek(&self, topic: &str, max: u32) -> Result<Vec<Message>, Error> {
        let state = self.shared.read();
        let topic = state.topic(topic)?;
        let mut budget = ReplyBudget::new(max);
        let numbered = (topic.first..).zip(topic.messages.iter());
        let shown = numbered.take_while(|(_, message)| budget.try_reserve(message));
        Ok(shown.map(|(id, message)| to_proto(id, message)).collect())
    }

    /// Returns a snapshot of the current state, without copying messages.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        Snapshot::new(self.shared.read().clone())
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.read().status()
    }
}
