//! The state machine.

use std::sync::Arc;

use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, ExtendRequest, ExtendResponse,
    NackRequest, NackResponse, RedriveRequest, RedriveResponse, TakeRequest, TakeResponse, Tick,
    TransactRequest, UpdateTopicRequest, UpdateTopicResponse,
};

use crate::snapshot::Loaded;
use crate::state::{Notices, Shared, State, Status};
use crate::{Error, Proposal, Reader, ReplyMode, Snapshot};

/// Callbacks for waking waiting consumers and tasks. They run on the thread that applies commands,
/// and must not block.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// Reports the number of messages that have begun to wait in a topic.
    fn appended(&self, topic: &str, messages: usize);

    /// Reports that deliveries have new timers.
    fn delivered(&self);

    /// Reports that [`Reader::schedule`] may have a new clock, or an earlier time.
    fn scheduled(&self);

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

    /// Creates a topic, and its dead-letter topic if that is missing.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use, if the settings are invalid, or if there are too
    /// many topics.
    pub fn create(&mut self, request: &CreateTopicRequest) -> Result<CreateTopicResponse, Error> {
        self.change(|state| state.create(request))
    }

    /// Changes the settings of a topic, and creates its dead-letter topic if that is missing.
    ///
    /// # Errors
    /// Fails if the topic does not exist, if the settings are invalid, or if there are too many
    /// topics.
    pub fn update(&mut self, request: &UpdateTopicRequest) -> Result<UpdateTopicResponse, Error> {
        self.change(|state| state.update(request))
    }

    /// Deletes a topic with its messages.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if it is the dead-letter topic of another one.
    pub fn delete(&mut self, request: &DeleteTopicRequest) -> Result<DeleteTopicResponse, Error> {
        // The messages are freed outside the lock, because a backlog would block the readers.
        let topic = self.change(|state| state.delete(request))?;

        if let Some(observer) = &self.observer {
            observer.deleted(&request.topic);
        }
        Ok(DeleteTopicResponse { deleted: topic.totals.all.messages })
    }

    /// Appends messages to a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist or is full, or if the request exceeds a limit.
    pub fn append(
        &mut self,
        request: &AppendRequest,
        proposal: Proposal,
    ) -> Result<AppendResponse, Error> {
        self.change(|state| state.append(request, proposal))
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
            self.change(|state| state.deliver(request))
        } else {
            self.change(|state| state.take(request, reply_mode))
        }
    }

    /// Removes the messages of valid deliveries.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the number of deliveries is out of range.
    pub fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        self.change(|state| state.ack(request))
    }

    /// Gives valid deliveries a new time for their acknowledgement.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn extend(&mut self, request: &ExtendRequest) -> Result<ExtendResponse, Error> {
        self.change(|state| state.extend(request))
    }

    /// Ends valid deliveries, and returns their messages to the topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn nack(&mut self, request: &NackRequest) -> Result<NackResponse, Error> {
        self.change(|state| state.nack(request))
    }

    /// Returns dead letters to the topic that they came from.
    ///
    /// # Errors
    /// Fails if the topic does not exist.
    pub fn redrive(&mut self, request: &RedriveRequest) -> Result<RedriveResponse, Error> {
        self.change(|state| state.redrive(request))
    }

    /// Applies a transaction. Once its operations on topics are known to succeed, `change_keys`
    /// runs the others, and returns whether the comparisons held. Only then do the topics change.
    /// Returns the result of each append.
    ///
    /// # Errors
    /// Fails like [`Self::append`], if a delivery is not valid, or if `change_keys` fails.
    pub fn transact<E: From<Error>>(
        &mut self,
        request: &TransactRequest,
        proposal: Proposal,
        change_keys: impl FnOnce() -> Result<bool, E>,
    ) -> Result<Vec<AppendResponse>, E> {
        // Only `self` changes the topics, so the check holds although the lock is released.
        let acknowledged = self.shared.read().check_transaction(request, proposal)?;

        let has_succeeded = change_keys()?;
        if !has_succeeded {
            return Ok(Vec::new());
        }

        Ok(self.change(|state| {
            acknowledged.into_iter().for_each(|key| state.acknowledge(key));

            let appends = request.appends.iter();
            appends.map(|append| state.append_checked(append, proposal)).collect()
        }))
    }

    /// Returns the messages of expired timers to their topics. Unknown timers are ignored.
    pub fn redeliver(&mut self, timers: &[u64]) {
        self.change(|state| state.redeliver(timers));
    }

    /// Advances the clock of delays and ages. A tick that has missed an earlier one is ignored.
    pub fn tick(&mut self, tick: Tick) {
        self.change(|state| state.tick(tick));
    }

    /// Returns the number of the latest delivery or timer, or 0.
    #[must_use]
    pub fn last_delivery(&self) -> u64 {
        self.shared.read().counters.last_delivery
    }

    /// Leaves out `count` delivery numbers. Use this after a restore, because a consumer may still
    /// acknowledge a delivery that the backup lacks.
    pub fn skip_deliveries(&mut self, count: u64) {
        let counters = &mut self.shared.write().counters;
        counters.last_delivery += count;
        counters.hash.skip_deliveries(count);
    }

    /// Leaves out message IDs in each topic. `count_after` receives the topic's last ID, and
    /// returns their number. Use this after a restore, because clients know IDs of lost messages.
    pub fn skip_ids(&mut self, count_after: impl Fn(u64) -> u64) {
        self.shared.write().skip_ids(count_after);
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
        self.shared.read().counters.hash.value()
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.shared.read().status()
    }

    /// Returns the estimated memory of the topics and their messages, in all stages.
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

    /// Runs a command, and reports its changes to the observer once the lock is released.
    fn change<T>(&mut self, command: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.shared.write();
        let outcome = command(&mut state);

        let Notices { available, has_new_timers, has_new_schedule } =
            std::mem::take(&mut state.notices);
        let Some(observer) = &self.observer else { return outcome };

        let with_name = |(topic, count)| (state.topic(topic).data.name.clone(), count);
        let available: Vec<_> = available.into_iter().map(with_name).collect();
        drop(state);

        for (name, count) in available {
            observer.appended(&name, count);
        }
        if has_new_timers {
            observer.delivered();
        }
        if has_new_schedule {
            observer.scheduled();
        }
        outcome
    }
}
