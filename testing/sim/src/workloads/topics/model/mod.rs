//! A naive model of the topics: one table of messages, which every command searches.
//!
//! It shares only the types and the stateless checks with `quorate-queue`. It omits the limits that
//! need thousands of messages or topics. The property tests of that crate include these files too,
//! so they must not use the rest of the simulator.

mod clock;
mod deliveries;
mod space;
mod views;

use std::collections::{BTreeMap, VecDeque};

use quorate_proto::v1::dead_letter::Reason;
use quorate_proto::v1::{
    AppendRequest, AppendResponse, CreateTopicRequest, CreateTopicResponse, DeadLetter,
    DeleteTopicResponse, Message, RedriveRequest, RedriveResponse, TopicSettings, TransactRequest,
    UpdateTopicRequest, UpdateTopicResponse,
};
use quorate_queue::{Error, Proposal, check};

pub(crate) use self::views::all_messages;

/// The topics and their messages. `clock.rs`, `deliveries.rs`, `space.rs` and `views.rs` have more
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
    /// The number of revisions after the first one.
    later_revisions: u64,
    clock: u64,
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

#[derive(Debug, Default)]
struct Topic {
    name: String,
    last_id: u64,
    /// The settings that differ from their defaults.
    settings: TopicSettings,
    /// The ticks that have started the ages of messages.
    births: VecDeque<clock::Birth>,
    /// The id below which all messages are too old.
    old_end: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: u64,
    id: u64,
}

/// A message in a topic.
#[derive(Debug)]
struct Item {
    /// Its body, its time and the details of a dead letter.
    content: Message,
    /// The topic whose dead letter it is.
    source: Option<u64>,
    /// The topic in which a dead letter began.
    first_topic: Option<u64>,
    /// The revision of its arrival.
    revision: u64,
    /// The command of its arrival.
    command: usize,
    stage: Stage,
    position: u64,
    delivery_count: u32,
    /// Its valid delivery.
    delivery: Option<Delivery>,
}

#[derive(Clone, Copy, Debug)]
enum Stage {
    Delayed { wait: Wait, revision: u64, due: Option<u64> },
    Waiting,
    Running { wait: Wait, timer: u64 },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Delivery {
    /// The topic that has made it.
    topic: u64,
    number: u64,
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

        let defaults = TopicSettings::default();
        let changes = request.settings.clone().unwrap_or_default();
        let settings = merge(&defaults, &changes)?;

        let created = self.add_topic(&request.topic);
        if changes != defaults {
            self.configure(created, settings);
        }
        Ok(CreateTopicResponse { created })
    }

    pub(crate) fn update(
        &mut self,
        request: &UpdateTopicRequest,
    ) -> Result<UpdateTopicResponse, Error> {
        check::settings(&request.topic, request.settings.as_ref())?;
        let topic = self.find(&request.topic)?;

        if let Some(changes) = &request.settings {
            let settings = merge(&self.topics[&topic].settings, changes)?;
            self.configure(topic, settings);
        }
        Ok(UpdateTopicResponse { settings: Some(self.topics[&topic].settings.clone()) })
    }

    pub(crate) fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let topic = self.find(name)?;
        if self.topics.values().any(|other| other.settings.dead_letter_topic() == name) {
            return Err(Error::DeadLetterTopicInUse);
        }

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
        check::name(&request.topic)?;
        let topic = self.find(&request.topic)?;

        let mut keys = self.dead_letters(topic);
        if request.max > 0 {
            keys.truncate(usize::try_from(request.max).expect("a count fits"));
        }

        for key in &keys {
            let item = self.items.remove(key).expect("the dead letter exists");
            self.later_revisions += 1;

            let moved = self.arrive(topic, Message { dead_letter: None, ..item.content });
            moved.delivery = item.delivery.filter(|delivery| delivery.topic == topic);
        }

        let remaining = number(self.dead_letters(topic).len());
        Ok(RedriveResponse { moved: number(keys.len()), remaining })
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

    fn dead_letters(&self, topic: u64) -> Vec<Key> {
        let waiting = self.items.iter().filter(|(_, item)| item.is_waiting());
        waiting.filter(|(_, item)| item.source == Some(topic)).map(|(key, _)| *key).collect()
    }

    fn add_topic(&mut self, name: &str) -> u64 {
        self.last_created += 1;
        self.topics.insert(self.last_created, Topic { name: name.to_owned(), ..Topic::default() });
        self.last_created
    }

    fn configure(&mut self, topic: u64, settings: TopicSettings) {
        if let Some(name) = &settings.dead_letter_topic
            && !self.has_topic(name)
        {
            self.add_topic(name);
        }

        let topic = self.topic_mut(topic);
        if settings.max_age_ms.is_none() {
            topic.births.clear();
        }
        if settings.max_age_ms.is_none() || topic.settings.max_age_ms < settings.max_age_ms {
            topic.old_end = 0;
        }
        topic.settings = settings;
    }

    /// Returns the messages that a valid transaction acknowledges.
    fn check_transaction(&self, request: &TransactRequest) -> Result<Vec<Key>, Error> {
        check::transact(request)?;

        let mut acknowledged = Vec::new();
        for ack in &request.acks {
            let topic = self.find(&ack.topic)?;
            for &number in &ack.deliveries {
                let key = self.find_delivery(Delivery { topic, number });
                acknowledged.push(key.ok_or(Error::DeliveryLost)?);
            }
        }

        self.check_space(&request.appends, &acknowledged)?;
        Ok(acknowledged)
    }

    fn append_unlimited(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        let topic = self.find(&request.topic)?;
        let first_id = self.topics[&topic].last_id + 1;
        self.later_revisions += 1;

        let sent_at = self.proposal.time.unwrap_or(0);
        let stage = self.stage_after(request.delay_ms);
        for body in &request.messages {
            let content = Message { body: body.clone(), sent_at, ..Message::default() };
            self.arrive(topic, content).stage = stage;
        }
        Ok(AppendResponse { first_id })
    }

    /// Moves a message to the dead-letter topic of its topic. Without one, discards it.
    fn dead_letter(&mut self, key: Key, reason: Reason) {
        let item = self.items.remove(&key).expect("the message exists");
        let settings = self.topics[&key.topic].settings.clone();
        if reason == Reason::MaxAge {
            let ms = settings.max_age_ms();
            self.ended.push(Wait { kind: WaitKind::Age, command: item.command, ms });
        }

        let Ok(target) = self.find(settings.dead_letter_topic()) else { return };
        let dead_letter = Some(DeadLetter {
            topic: String::new(),
            id: key.id,
            delivery_count: item.delivery_count,
            reason: reason.into(),
        });
        self.later_revisions += 1;

        let moved = self.arrive(target, Message { dead_letter, ..item.content });
        moved.source = Some(key.topic);
        moved.first_topic = item.first_topic.or(Some(key.topic));
        moved.delivery = item.delivery.filter(|delivery| delivery.topic == key.topic);
    }

    /// Adds a waiting message behind all others.
    fn arrive(&mut self, topic: u64, content: Message) -> &mut Item {
        let item = Item {
            content,
            source: None,
            first_topic: None,
            revision: self.revision(),
            command: self.command,
            stage: Stage::Waiting,
            position: self.new_position(),
            delivery_count: 0,
            delivery: None,
        };

        self.topic_mut(topic).last_id += 1;
        let id = self.topics[&topic].last_id;
        self.items.entry(Key { topic, id }).or_insert(item)
    }

    /// Returns the stage in which a message with this delay begins.
    fn stage_after(&self, delay_ms: u64) -> Stage {
        if delay_ms == 0 {
            return Stage::Waiting;
        }

        let wait = Wait { kind: WaitKind::Delay, command: self.command, ms: delay_ms };
        Stage::Delayed { wait, revision: self.revision(), due: None }
    }

    fn new_position(&mut self) -> u64 {
        self.last_position += 1;
        self.last_position
    }

    fn revision(&self) -> u64 {
        1 + self.later_revisions
    }
}

impl Item {
    fn is_waiting(&self) -> bool {
        matches!(self.stage, Stage::Waiting)
    }

    fn is_running(&self) -> bool {
        matches!(self.stage, Stage::Running { .. })
    }

    fn bytes(&self) -> u64 {
        number(self.content.body.len())
    }
}

/// Returns the settings after `changes`, without those that have their defaults.
fn merge(current: &TopicSettings, changes: &TopicSettings) -> Result<TopicSettings, Error> {
    let name = changes.dead_letter_topic.as_ref().or(current.dead_letter_topic.as_ref());
    let settings = TopicSettings {
        max_deliveries: changes.max_deliveries.or(current.max_deliveries).filter(|max| *max > 0),
        dead_letter_topic: name.filter(|name| !name.is_empty()).cloned(),
        max_bytes: changes.max_bytes.or(current.max_bytes).filter(|max| *max > 0),
        max_age_ms: changes.max_age_ms.or(current.max_age_ms).filter(|max| *max > 0),
    };

    if settings.max_deliveries.is_some() && settings.dead_letter_topic.is_none() {
        return Err(Error::NoDeadLetterTopic);
    }
    Ok(settings)
}

fn number(length: usize) -> u64 {
    u64::try_from(length).expect("a length fits")
}
