//! The state machine and its read handle.

use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use quorate_proto::v1::{
    self, AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, Message, TakeRequest,
    TakeResponse,
};

use crate::check::{self, ReplyBudget, TOPICS_MAX, to_proto};
use crate::messages::number;
use crate::snapshot::Loaded;
use crate::state::{Shared, Status, Topic};
use crate::{Error, ReplyMode, Snapshot};

/// Callbacks for waking waiting consumers. They run on the thread that applies commands, and must
/// not block.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// Reports the number of messages that were appended or returned to a topic.
    fn appended(&self, topic: &str, messages: usize);

    /// Reports that messages were put in flight.
    fn delivered(&self);

    /// Reports that a topic was deleted.
    fn deleted(&self, topic: &str);

    /// Reports that a snapshot replaced all topics.
    fn replaced(&self);
}

/// The state machine. One thread applies the log to it, and other threads use a
/// [`reader`](Self::reader).
#[derive(Debug, Default)]
pub struct Topics {
    shared: Arc<Shared>,
    observer: Option<Arc<dyn Observer>>,
}

impl Topics {
    /// Creates a state machine without topics.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the observer that is notified of changes.
    #[must_use]
    pub fn with_observer(self, observer: Arc<dyn Observer>) -> Self {
        Self { observer: Some(observer), ..self }
    }

    /// Creates a topic.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use, or if there are too many topics.
    pub fn create(&mut self, request: &CreateTopicRequest) -> Result<CreateTopicResponse, Error> {
        check::name(&request.topic)?;

        let mut state = self.shared.write();
        if state.has(&request.topic) {
            return Err(Error::Exists);
        }
        if state.count() >= TOPICS_MAX {
            return Err(Error::TooManyTopics);
        }

        let created = state.next;
        state.next += 1;
        state.hash.create(created, &request.topic);
        state.insert(Topic::new(created, &request.topic));
        Ok(CreateTopicResponse { created })
    }

    /// Deletes a topic with its messages.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn delete(&mut self, request: &DeleteTopicRequest) -> Result<DeleteTopicResponse, Error> {
        let mut state = self.shared.write();
        let topic = state.remove(&request.topic)?;
        let deleted = topic.length() + topic.in_flight;
        state.hash.delete(topic.created, deleted);
        drop(state);

        if let Some(observer) = &self.observer {
            observer.deleted(&request.topic);
        }
        Ok(DeleteTopicResponse { deleted })
    }

    /// Appends messages to a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn append(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        check::append(request)?;

        let first_id = self.shared.write().change(&request.topic, |topic, hash| {
            let first_id = topic.first + topic.messages.count();
            for (id, message) in (first_id..).zip(&request.messages) {
                hash.append(topic.created, id, message);
                topic.messages.push(message);
            }
            first_id
        })?;

        if let Some(observer) = &self.observer {
            observer.appended(&request.topic, request.messages.len());
        }
        Ok(AppendResponse { first_id })
    }

    /// Removes and returns the oldest messages. Without a reply, the response may lack them.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn take(
        &mut self,
        request: &TakeRequest,
        reply_mode: ReplyMode,
    ) -> Result<TakeResponse, Error> {
        if request.ack_within_ms > 0 {
            return self.deliver(request);
        }

        let mut messages = Vec::new();
        let mut budget = ReplyBudget::new(request.max);
        self.shared.write().change(&request.topic, |topic, hash| {
            while let Some((id, message)) = topic.front()
                && budget.try_reserve(message)
            {
                hash.take(topic.created, id, message);
                if reply_mode == ReplyMode::Reply {
                    messages.push(to_proto(id, message));
                }
                topic.drop_front();
            }
        })?;

        Ok(TakeResponse { messages })
    }

    /// Removes messages that are in flight.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the number of deliveries is out of range.
    pub fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        self.shared.write().ack(request)
    }

    /// Returns the number of the latest delivery, or 0.
    #[must_use]
    pub fn last_delivery(&self) -> u64 {
        self.shared.read().last_delivery
    }

    /// Leaves out `count` delivery numbers. Use this after a restore, because a consumer may still
    /// acknowledge a delivery that the backup lacks.
    pub fn skip_deliveries(&mut self, count: u64) {
        let mut state = self.shared.write();
        state.last_delivery += count;
        state.hash.skip_deliveries(count);
    }

    /// Returns messages that are in flight to their topics.
    pub fn redeliver(&mut self, deliveries: &[u64]) {
        let moved = self.shared.write().redeliver(deliveries);
        if let Some(observer) = &self.observer {
            for (topic, messages) in moved {
                observer.appended(&topic, messages);
            }
        }
    }

    /// Returns a read handle for use on other threads.
    #[must_use]
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.shared))
    }

    /// Returns the hash of all applied changes, or 0 before the first change. Members that applied
    /// the same commands have the same hash.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.shared.read().hash.value()
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.read().status()
    }

    /// Returns the estimated memory of the topics and their messages, including those in flight.
    #[must_use]
    pub fn usage(&self) -> u64 {
        self.shared.read().usage()
    }

    /// Returns a snapshot that another thread can write. No messages are copied.
    #[must_use]
    pub fn snapshot(&self) -> Snapshot {
        self.reader().snapshot()
    }

    /// Replaces the whole state with the result of [`load`](crate::load). The state machine then
    /// behaves exactly like the one that wrote the snapshot.
    pub fn replace(&mut self, loaded: Loaded) {
        let old = std::mem::replace(&mut *self.shared.write(), loaded.into_state());
        // Freeing many messages is slow, so do it outside the lock.
        drop(old);

        if let Some(observer) = &self.observer {
            observer.replaced();
        }
    }

    /// Frees all messages. Only [`Self::replace`] may follow. Until then, readers see the old
    /// topics with their lengths, but [`Reader::peek`] fails.
    pub fn discard(&mut self) {
        let discarded = self.shared.read().discarded();
        let old = std::mem::replace(&mut *self.shared.write(), discarded);
        drop(old);
    }

    fn deliver(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        let response = self.shared.write().deliver(request)?;
        if let Some(observer) = &self.observer
            && !response.messages.is_empty()
        {
            observer.delivered();
        }

        Ok(response)
    }
}

/// A handle that reads topics from any thread while commands are applied. Each call sees a
/// consistent state.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
}

impl Reader {
    fn new(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    /// Returns all topics in creation order.
    #[must_use]
    pub fn topics(&self) -> Vec<v1::Topic> {
        let state = self.shared.read();
        let topics = state.topics().map(|topic| v1::Topic {
            name: topic.name.as_ref().to_owned(),
            created: topic.created,
            length: topic.length(),
            bytes: topic.bytes(),
            in_flight: topic.in_flight,
        });
        topics.collect()
    }

    /// Returns the number of messages in a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn length(&self, topic: &str) -> Result<u64, Error> {
        self.shared.read().topic(topic).map(Topic::length)
    }

    /// Returns the messages that a take request with the same `max` would return, without removing
    /// them.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the messages were discarded.
    pub fn peek(&self, topic: &str, max: u32) -> Result<Vec<Message>, Error> {
        let state = self.shared.read();
        if state.is_discarded {
            return Err(Error::Discarded);
        }

        let topic = state.topic(topic)?;
        let mut budget = ReplyBudget::new(max);
        let shown = topic.iter().take_while(|(_, message)| budget.try_reserve(message));
        Ok(shown.map(|(id, message)| to_proto(id, message)).collect())
    }

    /// Returns upper bounds on the number and the total size of the messages that a take with this
    /// `max` returns. They also hold if other takes precede it.
    #[must_use]
    pub fn take_size_max(&self, topic: &str, max: u32) -> (u64, u64) {
        let state = self.shared.read();
        let Ok(topic) = state.topic(topic) else { return (0, 0) };

        let count = u64::from(max).clamp(1, number(check::MESSAGES_MAX)).min(topic.length());
        let bytes = topic.returned_bytes + topic.messages.bytes_max(count);
        (count, bytes.min(number(check::REPLY_BYTES_MAX)))
    }

    /// Returns the deliveries in flight whose number is above `after`, in ascending order. Each has
    /// its time for the acknowledgement.
    #[must_use]
    pub fn deliveries_after(&self, after: u64) -> Vec<(u64, Duration)> {
        let state = self.shared.read();
        let later = state.in_flight.range((Bound::Excluded(after), Bound::Unbounded));
        later.map(|(number, held)| (*number, Duration::from_millis(held.ack_within_ms))).collect()
    }

    /// Returns whether a delivery still awaits its acknowledgement.
    #[must_use]
    pub fn is_in_flight(&self, delivery: u64) -> bool {
        self.shared.read().in_flight.contains_key(&delivery)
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
