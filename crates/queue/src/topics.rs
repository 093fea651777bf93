//! The state machine.
//!
//! A transaction over keys and topics is one entry, and is atomic. [`Topics::transact`] checks the
//! operations on topics, then lets the keys change, and only then changes the topics.

use std::sync::Arc;

use quorate_proto::v1::{
    AckAndTakeResponse, AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, ExtendRequest, ExtendResponse,
    NackRequest, NackResponse, PurgeRequest, PurgeResponse, RedriveRequest, RedriveResponse,
    TakeRequest, TakeResponse, TransactRequest, UpdateTopicRequest, UpdateTopicResponse,
};

use crate::snapshot::Loaded;
use crate::state::{Notices, Shared, State, Status};
use crate::{Caller, Error, Proposal, Reader, ReplyMode, Snapshot};

/// Callbacks for waking waiting consumers and tasks. They run on the thread that applies commands,
/// and must not block.
pub trait Observer: std::fmt::Debug + Send + Sync {
    /// Reports the number of messages that have begun to wait in a topic.
    fn appended(&self, topic: &str, messages: usize);

    /// Reports that deliveries have new timers.
    fn delivered(&self);

    /// Reports that [`Reader::next_tick_ms`] may be earlier.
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

    /// Creates a topic.
    ///
    /// # Errors
    /// Fails if the name is invalid or in use, if the settings are invalid, or if there are too
    /// many topics.
    pub fn create(
        &mut self,
        request: &CreateTopicRequest,
        caller: Caller,
    ) -> Result<CreateTopicResponse, Error> {
        self.change(|state| state.create(request, caller))
    }

    /// Changes the settings of a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist, if the settings are invalid, or if a user other than
    /// root would raise the limit on the size.
    pub fn update(
        &mut self,
        request: &UpdateTopicRequest,
        caller: Caller,
    ) -> Result<UpdateTopicResponse, Error> {
        self.change(|state| state.update(request, caller))
    }

    /// Deletes a topic with its messages.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if a user would escape root's limit on its size.
    pub fn delete(
        &mut self,
        request: &DeleteTopicRequest,
        caller: Caller,
    ) -> Result<DeleteTopicResponse, Error> {
        // The messages are freed outside the lock, because a backlog would block the readers.
        let topic = self.change(|state| state.delete(request, caller))?;

        if let Some(observer) = &self.observer {
            observer.deleted(&request.topic);
        }
        Ok(DeleteTopicResponse { deleted: topic.totals.all.messages })
    }

    /// Appends messages to a topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist or is full, if the request exceeds a limit, or if a delay
    /// or a maximum age lacks an agreed time.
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
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Result<TakeResponse, Error> {
        self.change(|state| state.take(request, proposal, reply_mode))
    }

    /// Removes the messages of finished jobs. A superseded delivery is valid too.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the number of deliveries is out of range.
    pub fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        self.change(|state| state.ack(request))
    }

    /// Acknowledges `deliveries` like [`Self::ack`], and then takes like [`Self::take`].
    ///
    /// # Errors
    /// Fails like either of those, and then changes nothing.
    pub fn ack_and_take(
        &mut self,
        deliveries: &[u64],
        request: &TakeRequest,
        proposal: Proposal,
        reply_mode: ReplyMode,
    ) -> Result<AckAndTakeResponse, Error> {
        self.change(|state| state.ack_and_take(deliveries, request, proposal, reply_mode))
    }

    /// Gives the newest deliveries a new time for their acknowledgement.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn extend(
        &mut self,
        request: &ExtendRequest,
        proposal: Proposal,
    ) -> Result<ExtendResponse, Error> {
        self.change(|state| state.extend(request, proposal))
    }

    /// Ends the newest deliveries, and returns their messages to the topic.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the request exceeds a limit.
    pub fn nack(
        &mut self,
        request: &NackRequest,
        proposal: Proposal,
    ) -> Result<NackResponse, Error> {
        self.change(|state| state.nack(request, proposal))
    }

    /// Lets dead messages wait again.
    ///
    /// # Errors
    /// Fails if the topic does not exist, if the request exceeds a limit, or if a maximum age
    /// lacks an agreed time.
    pub fn redrive(
        &mut self,
        request: &RedriveRequest,
        proposal: Proposal,
    ) -> Result<RedriveResponse, Error> {
        self.change(|state| state.redrive(request, proposal))
    }

    /// Removes all messages of a topic, or up to 10,000 with a state or with given IDs.
    ///
    /// # Errors
    /// Fails if the topic does not exist, or if the selection is invalid.
    pub fn purge(&mut self, request: &PurgeRequest) -> Result<PurgeResponse, Error> {
        if !request.all {
            return self.change(|state| state.purge_selected(request));
        }

        // As for a deletion, the messages are freed outside the lock.
        let old = self.change(|state| state.purge_all(request))?;
        Ok(PurgeResponse { purged: old.totals.all.messages, remaining: 0 })
    }

    /// Applies a transaction. Once its operations on topics are known to succeed, `change_keys`
    /// runs the others, and returns whether the comparisons held. Only then do the topics change.
    /// Returns the result of each append.
    ///
    /// # Errors
    /// Fails like [`Self::append`], if a delivery is not the newest, or if `change_keys` fails.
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
    pub fn redeliver(&mut self, timers: &[u64], proposal: Proposal) {
        self.change(|state| state.redeliver(timers, proposal));
    }

    /// Ends the delays and the ages that are over at the proposal's time, up to 10,000 of each.
    pub fn tick(&mut self, proposal: Proposal) {
        self.change(|state| state.tick(proposal));
    }

    /// Returns the highest number that is used or reserved for a delivery or a timer, or 0.
    #[must_use]
    pub fn last_delivery(&self) -> u64 {
        self.shared.read().counters.last_delivery
    }

    /// Leaves out `count` delivery numbers. Use this after a restore, because a consumer may still
    /// acknowledge a delivery that the backup lacks.
    pub fn skip_deliveries(&mut self, count: u64) {
        self.change(|state| state.skip_deliveries(count));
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
