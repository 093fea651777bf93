//! A naive model of the topics: one table of messages, which every command searches.
//!
//! It shares only the types and the stateless checks with `quorate-queue`. It omits the limits that
//! need thousands of messages or topics, and the privileges of root. The property tests of that
//! crate include these files too, so they must not use the rest of the simulator.

mod deliveries;
mod space;
mod time;
mod views;

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use quorate_proto::v1::{
    AppendRequest, AppendResponse, CreateTopicRequest, CreateTopicResponse, DeadReason,
    DeleteTopicResponse, MessageState, PurgeRequest, PurgeResponse, RedriveRequest,
    RedriveResponse, TopicSettings, TransactRequest, UpdateTopicRequest, UpdateTopicResponse,
};
use quorate_queue::{Error, Proposal, check};

pub(crate) use self::views::all_messages;

/// The topics and their messages. `deliveries.rs`, `space.rs`, `time.rs` and `views.rs` have more
/// of its methods.
#[derive(Debug, Default)]
pub(crate) struct Model {
    /// The facts that the proposer has added to the next command.
    pub(crate) proposal: Proposal,
    /// The caller's number for the next command.
    pub(crate) command: usize,
    /// The waits that have run out. The caller may check their real durations.
    pub(crate) ended: Vec<Wait>,
    /// The topics, by creation number.
    topics: BTreeMap<u64, Topic>,
    items: BTreeMap<Key, Item>,
    last_created: u64,
    last_delivery: u64,
    last_position: u64,
    /// The highest id that a deleted topic has had.
    last_deleted_id: u64,
}

/// A time that must pass before something happens to a message.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub(crate) kind: WaitKind,
    /// The number of the command that began it.
    pub(crate) command: usize,
    pub(crate) ms: u64,
}

/// The purpose of a [`Wait`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitKind {
    Delay,
    Acknowledgement,
    Age,
}

/// The state of a delivery whose message still exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DeliveryState {
    /// The delivery is the last one of its message. It may have expired.
    Newest,
    /// The delivery has expired, and another one has followed.
    Superseded,
    Returned,
    BeforeRedrive,
}

#[derive(Debug)]
struct Topic {
    name: String,
    last_id: u64,
    /// The settings that differ from their defaults.
    settings: TopicSettings,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: u64,
    id: u64,
}

/// A message in a topic.
#[derive(Debug)]
struct Item {
    body: Bytes,
    sent_ms: u64,
    /// The time of its send or its last redrive.
    age_start_ms: u64,
    /// The number of that command.
    command: usize,
    stage: Stage,
    position: u64,
    last_error: String,
    delivery_count: u32,
    /// Its deliveries, by their numbers.
    deliveries: BTreeMap<u64, DeliveryState>,
    /// The numbers that are reserved for its next deliveries.
    reserved: Option<Range<u64>>,
    /// True if its newest delivery shares a process with other jobs.
    is_shared: bool,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Delayed { wait: Wait, due_ms: u64 },
    Waiting,
    Running { wait: Wait, timer: u64, since_ms: u64 },
    Dead(DeadReason),
}

impl Model {
    pub(crate) fn create(
        &mut self,
        request: &CreateTopicRequest,
    ) -> Result<CreateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        if self.has_topic(&request.topic) {
            return Err(Error::Exists);
        }

        let settings = merge(TopicSettings::default(), request.settings.unwrap_or_default());
        let topic = Topic { name: request.topic.clone(), last_id: self.last_deleted_id, settings };

        self.last_created += 1;
        self.topics.insert(self.last_created, topic);
        Ok(CreateTopicResponse { created: self.last_created })
    }

    pub(crate) fn update(
        &mut self,
        request: &UpdateTopicRequest,
    ) -> Result<UpdateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        let topic = self.find(&request.topic)?;

        let settings = &mut self.topic_mut(topic).settings;
        *settings = merge(*settings, request.settings.unwrap_or_default());
        Ok(UpdateTopicResponse { settings: Some(*settings) })
    }

    pub(crate) fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let topic = self.find(name)?;
        self.last_deleted_id = self.last_deleted_id.max(self.topics[&topic].last_id);

        let deleted = number(self.items_of(topic).count());
        self.items.retain(|key, _| key.topic != topic);
        self.topics.remove(&topic);
        Ok(DeleteTopicResponse { deleted })
    }

    pub(crate) fn append(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        check::append(request)?;
        self.check_space(std::slice::from_ref(request), &[])?;
        self.append_unlimited(request)
    }

    /// Returns whether the operations of a transaction on topics would succeed.
    pub(crate) fn can_transact(&self, request: &TransactRequest) -> bool {
        self.check_transaction(request).is_ok()
    }

    /// Applies the operations of a transaction on topics, if its comparisons have held.
    pub(crate) fn transact(
        &mut self,
        request: &TransactRequest,
        has_succeeded: bool,
    ) -> Result<Vec<AppendResponse>, Error> {
        let acknowledged = self.check_transaction(request)?;
        if !has_succeeded {
            return Ok(Vec::new());
        }

        self.items.retain(|key, _| !acknowledged.contains(key));
        request.appends.iter().map(|append| self.append_unlimited(append)).collect()
    }

    pub(crate) fn redrive(&mut self, request: &RedriveRequest) -> Result<RedriveResponse, Error> {
        check::redrive(request)?;
        let topic = self.find(&request.topic)?;
        if self.proposal.is_time_estimated && self.has_max_age(&request.topic) {
            return Err(Error::NoAgreedTime);
        }

        let mut keys = self.select(topic, Some(MessageState::Dead), &request.ids);
        keys.retain(|key| request.after_id < key.id);
        if request.max > 0 {
            keys.truncate(usize::try_from(request.max).expect("a count fits"));
        }

        for key in &keys {
            let Item { body, sent_ms, last_error, mut deliveries, .. } =
                self.items.remove(key).expect("the message exists");
            deliveries.values_mut().for_each(|state| *state = DeliveryState::BeforeRedrive);

            let item = Item { sent_ms, last_error, deliveries, ..self.new_item(body, 0) };
            self.items.insert(*key, item);
        }

        let remaining = number(self.select(topic, Some(MessageState::Dead), &[]).len());
        let last_id = keys.last().map_or(0, |key| key.id);
        Ok(RedriveResponse { moved: number(keys.len()), remaining, last_id })
    }

    pub(crate) fn purge(&mut self, request: &PurgeRequest) -> Result<PurgeResponse, Error> {
        check::purge(request)?;
        let topic = self.find(&request.topic)?;

        let state = request.state.map(|_| request.state());
        let mut keys = self.select(topic, state, &request.ids);
        if state == Some(MessageState::Waiting) {
            keys.sort_by_key(|key| self.items[key].position);
        }

        let selected = keys.len();
        if !request.all {
            keys.truncate(check::MESSAGES_MAX);
        }
        for key in &keys {
            self.items.remove(key);
        }
        Ok(PurgeResponse { purged: number(keys.len()), remaining: number(selected - keys.len()) })
    }

    pub(crate) fn has_topic(&self, name: &str) -> bool {
        self.find(name).is_ok()
    }

    fn find(&self, name: &str) -> Result<u64, Error> {
        let found = self.topics.iter().find(|(_, topic)| topic.name == name);
        found.map(|(created, _)| *created).ok_or(Error::NotFound)
    }

    fn topic_mut(&mut self, topic: u64) -> &mut Topic {
        self.topics.get_mut(&topic).expect("the topic exists")
    }

    fn item_mut(&mut self, key: Key) -> &mut Item {
        self.items.get_mut(&key).expect("the message exists")
    }

    /// Returns the messages of a topic, in the order of their ids.
    fn items_of(&self, topic: u64) -> impl Iterator<Item = (&Key, &Item)> {
        self.items.range(Key { topic, id: 0 }..Key { topic: topic + 1, id: 0 })
    }

    /// Returns the messages with this state and one of these ids. Both conditions are optional.
    fn select(&self, topic: u64, state: Option<MessageState>, ids: &[u64]) -> Vec<Key> {
        let named = self.items_of(topic).filter(|(key, _)| ids.is_empty() || ids.contains(&key.id));
        let selected = named.filter(|(_, item)| state.is_none_or(|state| state == item.state()));
        selected.map(|(key, _)| *key).collect()
    }

    /// Returns the messages that a valid transaction acknowledges.
    fn check_transaction(&self, request: &TransactRequest) -> Result<Vec<Key>, Error> {
        check::transact(request)?;

        let mut acknowledged = Vec::new();
        for ack in &request.acks {
            let topic = self.find(&ack.topic)?;
            for &number in &ack.deliveries {
                let key = self.find_delivery(topic, number, &[DeliveryState::Newest]);
                acknowledged.push(key.ok_or(Error::DeliveryLost)?);
            }
        }

        self.check_space(&request.appends, &acknowledged)?;
        Ok(acknowledged)
    }

    fn append_unlimited(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        let topic = self.find(&request.topic)?;
        let first_id = self.topics[&topic].last_id + 1;

        for (id, body) in (first_id..).zip(&request.messages) {
            let item = self.new_item(body.clone(), request.delay_ms);
            self.items.insert(Key { topic, id }, item);
            self.topic_mut(topic).last_id = id;
        }
        Ok(AppendResponse { first_id })
    }

    fn make_dead(&mut self, key: Key, reason: DeadReason) {
        self.item_mut(key).stage = Stage::Dead(reason);
        if self.topics[&key.topic].settings.discard_dead() {
            self.items.remove(&key);
        }
    }

    /// Returns a message that arrives now, behind all others.
    fn new_item(&mut self, body: Bytes, delay_ms: u64) -> Item {
        Item {
            body,
            sent_ms: self.proposal.time_ms,
            age_start_ms: self.proposal.time_ms,
            command: self.command,
            stage: self.stage_after(delay_ms),
            position: self.new_position(),
            last_error: String::new(),
            delivery_count: 0,
            deliveries: BTreeMap::new(),
            reserved: None,
            is_shared: false,
        }
    }

    /// Returns the stage in which a message with this delay begins.
    fn stage_after(&self, delay_ms: u64) -> Stage {
        if delay_ms == 0 {
            return Stage::Waiting;
        }

        let wait = Wait { kind: WaitKind::Delay, command: self.command, ms: delay_ms };
        Stage::Delayed { wait, due_ms: self.proposal.time_ms + delay_ms }
    }

    fn new_position(&mut self) -> u64 {
        self.last_position += 1;
        self.last_position
    }

    fn move_to_back(&mut self, key: Key) {
        self.item_mut(key).position = self.new_position();
    }
}

impl Item {
    fn state(&self) -> MessageState {
        match self.stage {
            Stage::Delayed { .. } => MessageState::Delayed,
            Stage::Waiting => MessageState::Waiting,
            Stage::Running { .. } => MessageState::Running,
            Stage::Dead(_) => MessageState::Dead,
        }
    }

    /// Returns whether the message is waiting or delayed.
    fn is_queued(&self) -> bool {
        matches!(self.stage, Stage::Waiting | Stage::Delayed { .. })
    }
}

/// Returns the settings after `changes`, without those that have their defaults.
fn merge(current: TopicSettings, changes: TopicSettings) -> TopicSettings {
    TopicSettings {
        max_deliveries: changes.max_deliveries.or(current.max_deliveries).filter(|max| *max > 0),
        max_bytes: changes.max_bytes.or(current.max_bytes).filter(|max| *max > 0),
        max_age_ms: changes.max_age_ms.or(current.max_age_ms).filter(|max| *max > 0),
        discard_dead: changes.discard_dead.or(current.discard_dead).filter(|is_set| *is_set),
    }
}

fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}
