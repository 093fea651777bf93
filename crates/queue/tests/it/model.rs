//! Property tests that compare the queue with a simple model: a list of lists.

use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::v1::{
    AckRequest, AckResponse, AppendRequest, AppendResponse, CreateTopicRequest,
    CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, Message, Redelivery, TakeRequest,
    TakeResponse, Topic,
};
use quorate_queue::check::{
    ACK_WITHIN_MS_MAX, DELIVERY_OVERHEAD, IN_FLIGHT_MAX, MESSAGE_OVERHEAD, MESSAGES_MAX,
    REPLY_BYTES_MAX, TOPICS_MAX,
};
use quorate_queue::{Error, MAGIC, ReplyMode, Snapshot, Status, Topics, load};

use crate::command::{Command, Reply};

/// The topics in creation order, each with its remaining messages.
#[derive(Clone, Debug, Default)]
struct Model {
    made: u64,
    topics: Vec<(Topic, Vec<Message>)>,
    deliveries: u64,
    /// The messages in flight, each with the request that took it.
    in_flight: Vec<(TakeRequest, Message)>,
}

impl Model {
    fn find(&mut self, name: &str) -> Result<&mut (Topic, Vec<Message>), Error> {
        self.topics.iter_mut().find(|(topic, _)| topic.name == name).ok_or(Error::NotFound)
    }

    fn apply(&mut self, command: &Command) -> Reply {
        match command {
            Command::CreateTopic(request) => Reply::CreateTopic(self.create(&request.topic)),
            Command::DeleteTopic(request) => Reply::DeleteTopic(self.delete(&request.topic)),
            Command::Append(request) => Reply::Append(self.append(request)),
            Command::Take(request) => Reply::Take(self.take(request)),
            Command::Ack(request) => Reply::Ack(self.ack(request)),
            Command::Redeliver(request) => {
                self.redeliver(&request.deliveries);
                Reply::Redeliver
            }
        }
    }

    fn create(&mut self, name: &str) -> Result<CreateTopicResponse, Error> {
        if name.is_empty() {
            return Err(Error::EmptyName);
        }
        if self.find(name).is_ok() {
            return Err(Error::Exists);
        }
        self.made += 1;
        // The model uses `length` for the number of messages ever appended.
        let topic = Topic { name: name.into(), created: self.made, ..Topic::default() };
        self.topics.push((topic, Vec::new()));
        Ok(CreateTopicResponse { created: self.made })
    }

    fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let deleted = self.find(name)?.1.len() + self.in_flight(name).len();
        self.in_flight.retain(|(take, _)| take.topic != name);
        self.topics.retain(|(topic, _)| topic.name != name);
        Ok(DeleteTopicResponse { deleted: deleted.try_into().unwrap() })
    }

    fn append(&mut self, request: &AppendRequest) -> Result<AppendResponse, Error> {
        if request.topic.is_empty() {
            return Err(Error::EmptyName);
        }
        if request.messages.is_empty() {
            return Err(Error::NoMessages);
        }
        let (topic, messages) = self.find(&request.topic)?;
        let first_id = topic.length + 1;
        for body in &request.messages {
            topic.length += 1;
            messages.push(Message { id: topic.length, body: body.clone(), ..Message::default() });
        }
        Ok(AppendResponse { first_id })
    }

    fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        let has_ack = request.ack_within_ms > 0;
        if has_ack && request.topic.is_empty() {
            return Err(Error::EmptyName);
        }
        let overhead = MESSAGE_OVERHEAD + if has_ack { DELIVERY_OVERHEAD } else { 0 };
        let shown = self.peek(&request.topic, request.max, overhead)?;
        let mut messages: Vec<_> = self.find(&request.topic)?.1.drain(..shown.len()).collect();
        if !has_ack {
            return Ok(TakeResponse { messages: shown });
        }
        for message in &mut messages {
            self.deliveries += 1;
            message.delivery = self.deliveries;
            message.delivery_count += 1;
            self.in_flight.push((request.clone(), message.clone()));
        }
        Ok(TakeResponse { messages })
    }

    fn in_flight(&self, name: &str) -> Vec<u64> {
        let own = self.in_flight.iter().filter(|(take, _)| take.topic == name);
        own.map(|(_, message)| message.delivery).collect()
    }

    fn ack(&mut self, request: &AckRequest) -> Result<AckResponse, Error> {
        let AckRequest { topic, deliveries } = request;
        if topic.is_empty() {
            return Err(Error::EmptyName);
        }
        self.find(topic)?;
        let mut unknown = deliveries.clone();
        unknown.retain(|delivery| !self.in_flight(topic).contains(delivery));
        self.in_flight
            .retain(|(take, held)| take.topic != *topic || !deliveries.contains(&held.delivery));
        Ok(AckResponse { unknown })
    }

    fn redeliver(&mut self, deliveries: &[u64]) {
        let due = self.in_flight.extract_if(.., |(_, held)| deliveries.contains(&held.delivery));
        for (take, message) in due.collect::<Vec<_>>() {
            let (_, messages) = self.find(&take.topic).unwrap();
            messages.push(message);
            messages.sort_by_key(|message| message.id);
        }
    }

    fn peek(&mut self, name: &str, max: u32, overhead: usize) -> Result<Vec<Message>, Error> {
        let max = usize::try_from(max).unwrap().max(1);
        let (_, messages) = self.find(name)?;
        let mut shown = Vec::new();
        let mut bytes = 0;
        for message in messages.iter().take(max) {
            bytes += message.body.len() + overhead;
            if bytes > REPLY_BYTES_MAX {
                break;
            }
            shown.push(Message { delivery: 0, delivery_count: 0, ..message.clone() });
        }
        Ok(shown)
    }

    fn topics(&self) -> Vec<Topic> {
        let topic = |(topic, messages): &(Topic, Vec<Message>)| Topic {
            length: messages.len().try_into().unwrap(),
            bytes: messages.iter().map(|message| u64::try_from(message.body.len()).unwrap()).sum(),
            in_flight: self.in_flight(&topic.name).len().try_into().unwrap(),
            ..topic.clone()
        };
        self.topics.iter().map(topic).collect()
    }
}

fn name() -> impl Strategy<Value = String> {
    // One name is frequent, so that its messages are delivered several times.
    prop_oneof![Just("a"), prop::sample::select(vec!["", "b", "c", "ä"])].prop_map(str::to_owned)
}

fn message() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        60 => prop::collection::vec(any::<u8>(), 0..20),
        4 => (60_000_usize..70_000).prop_map(|length| vec![7; length]),
        1 => (400_000_usize..=1_000_000).prop_map(|length| vec![7; length]),
    ]
    .prop_map(Bytes::from)
}

fn command() -> impl Strategy<Value = Command> {
    let take = || {
        (name(), prop_oneof![4 => 0_u32..4, 1 => Just(u32::MAX)], 0_u64..3)
            .prop_map(|(topic, max, ack_within_ms)| TakeRequest { topic, max, ack_within_ms })
    };
    let deliveries = || prop::collection::vec(0_u64..12, 1..8);
    prop_oneof![
        2 => name().prop_map(|topic| Command::CreateTopic(CreateTopicRequest { topic })),
        1 => name().prop_map(|topic| Command::DeleteTopic(DeleteTopicRequest { topic })),
        6 => (name(), prop::collection::vec(message(), 0..5))
            .prop_map(|(topic, messages)| Command::Append(AppendRequest { topic, messages })),
        5 => take().prop_map(Command::Take),
        2 => (name(), deliveries())
            .prop_map(|(topic, deliveries)| Command::Ack(AckRequest { topic, deliveries })),
        3 => deliveries().prop_map(|deliveries| Command::Redeliver(Redelivery { deliveries })),
    ]
}

/// Serializes a snapshot and checks its predicted length.
fn written(snapshot: &Snapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    snapshot.write_to(&mut bytes).unwrap();
    assert_eq!(snapshot.bytes(), u64::try_from(bytes.len()).unwrap());
    bytes
}

/// Returns a copy of `topics`, restored from a snapshot that is followed by other data.
fn restored(topics: &Topics) -> Topics {
    let mut bytes = written(&topics.snapshot());
    bytes.extend(b"more");
    let mut rest = bytes.strip_prefix(&MAGIC).unwrap();
    let loaded = load(&mut rest).unwrap();
    assert_eq!(rest, b"more", "data after the snapshot is left unread");
    assert_eq!(loaded.status(), topics.status());
    let mut other = Topics::new();
    other.replace(loaded);
    other
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..Default::default()
    })]

    /// Every reply matches the model, even across restores. A member that builds no replies reaches
    /// the same state.
    #[test]
    fn replies_match_the_model(
        commands in prop::collection::vec((command(), 0_u8..8), 1..80),
    ) {
let mut topics = Topics::new();
let mut follower = Topics::new();
        let mut model = Model::default();
        let mut held: Vec<(Snapshot, Vec<u8>)> = Vec::new();
        for (command, what) in commands {
            let reply = command.apply(&mut topics, ReplyMode::Reply);
            prop_assert_eq!(&reply, &Some(model.apply(&command)), "{:?}", command);
            prop_assert_eq!(command.apply(&mut follower, ReplyMode::NoReply), None);
            prop_assert_eq!(topics.state_hash(), follower.state_hash());
            match what {
                0 => topics = restored(&topics),
                1 => follower = restored(&follower),
                2 => {
                    let snapshot = topics.snapshot();
                    let bytes = written(&snapshot);
                    held.push((snapshot, bytes));
                }
                _ => {}
            }
        }
        let reader = topics.reader();
        prop_assert_eq!(reader.topics(), model.topics());
        let timers = (model.in_flight.iter())
            .map(|(take, held)| (held.delivery, Duration::from_millis(take.ack_within_ms)));
        prop_assert_eq!(reader.deliveries_after(0), timers.collect::<Vec<_>>());
        let sum = |part: fn(&Topic) -> u64| model.topics().iter().map(part).sum::<u64>();
        let status = Status {
            topics: model.topics().len().try_into().unwrap(),
            messages: sum(|topic| topic.length),
            bytes: sum(|topic| topic.bytes),
        };
        prop_assert_eq!(reader.status(), status);
        for name in ["a", "b", "c", "ä", "x"] {
            prop_assert_eq!(reader.peek(name, 3), model.peek(name, 3, MESSAGE_OVERHEAD));
            let length = model.find(name).map(|(_, messages)| messages.len().try_into().unwrap());
            prop_assert_eq!(reader.length(name), length);
        }
        prop_assert_eq!(written(&topics.snapshot()), written(&follower.snapshot()));
        for (snapshot, bytes) in held {
            prop_assert_eq!(written(&snapshot), bytes, "later commands do not change a snapshot");
        }
    }

    /// Commands with one flipped bit never cause a panic, and have the same effect on every member.
    #[test]
    fn damaged_commands_are_applied_alike(
        commands in prop::collection::vec(command(), 1..10),
        bit in any::<usize>(),
    ) {
let mut one = Topics::new();
let mut other = Topics::new();
        for command in commands {
            let command = command.damaged(bit).unwrap_or(command);
            let reply = command.apply(&mut one, ReplyMode::Reply);
            prop_assert_eq!(reply, command.apply(&mut other, ReplyMode::Reply));
            prop_assert_eq!(one.state_hash(), other.state_hash());
        }
    }
}

fn create(topics: &mut Topics, name: &str) -> Result<u64, Error> {
    topics.create(&CreateTopicRequest { topic: name.into() }).map(|reply| reply.created)
}

#[test]
fn the_number_of_topics_is_limited() {
    let mut topics = Topics::new();
    for number in 0..TOPICS_MAX {
        create(&mut topics, &number.to_string()).unwrap();
    }
    assert_eq!(create(&mut topics, "more"), Err(Error::TooManyTopics));
    assert_eq!(create(&mut topics, "7"), Err(Error::Exists));
    let delete = Command::DeleteTopic(DeleteTopicRequest { topic: "7".into() });
    delete.apply(&mut topics, ReplyMode::NoReply);
    assert_eq!(create(&mut topics, "more").map(usize::try_from), Ok(Ok(TOPICS_MAX + 1)));
    assert_eq!(create(&mut topics, &"x".repeat(256)), Err(Error::LongName));
    assert_eq!(restored(&topics).reader().topics(), topics.reader().topics());
}

#[test]
fn rejected_requests_change_nothing() {
    let mut topics = Topics::new();
    create(&mut topics, "t").unwrap();
    let before = (topics.state_hash(), topics.status());
    let messages = vec![vec![0; 1_000_001].into()];
    let large = AppendRequest { topic: "t".into(), messages };
    let many = AppendRequest { topic: "t".into(), messages: vec![Bytes::new(); MESSAGES_MAX + 1] };
    for (request, error) in [(large, Error::MessageTooLarge), (many, Error::TooManyMessages)] {
        let reply = Command::Append(request).apply(&mut topics, ReplyMode::Reply);
        assert_eq!(reply, Some(Reply::Append(Err(error))));
    }
    assert_eq!(deliver(&mut topics, 1, ACK_WITHIN_MS_MAX + 1), Err(Error::AckTime));
    assert_eq!(deliver(&mut topics, 1, ACK_WITHIN_MS_MAX), Ok(0));
    for deliveries in [vec![], vec![1; MESSAGES_MAX + 1]] {
        let ack = Command::Ack(AckRequest { topic: "t".into(), deliveries });
        assert_eq!(
            ack.apply(&mut topics, ReplyMode::Reply),
            Some(Reply::Ack(Err(Error::AckCount)))
        );
    }
    let stale = Command::Redeliver(Redelivery { deliveries: vec![1] });
    stale.apply(&mut topics, ReplyMode::NoReply);
    let take = TakeRequest { topic: "t".into(), max: 1, ack_within_ms: 0 };
    Command::Take(take).apply(&mut topics, ReplyMode::NoReply);
    assert_eq!((topics.state_hash(), topics.status()), before);
}

/// Appends as many copies of `body` to the topic `t` as one request allows.
fn fill(topics: &mut Topics, body: &'static [u8]) {
    let append = AppendRequest { topic: "t".into(), messages: vec![body.into(); MESSAGES_MAX] };
    topics.append(&append).unwrap();
}

/// Takes messages from the topic `t`, and returns their number.
fn deliver(topics: &mut Topics, max: u32, ack_within_ms: u64) -> Result<usize, Error> {
    let take = TakeRequest { topic: "t".into(), max, ack_within_ms };
    topics.take(&take, ReplyMode::Reply).map(|reply| reply.messages.len())
}

#[test]
fn the_number_of_messages_in_flight_is_limited() {
    let mut topics = Topics::new();
    create(&mut topics, "t").unwrap();
    for _ in 0..IN_FLIGHT_MAX / MESSAGES_MAX {
        fill(&mut topics, b"");
        assert_eq!(deliver(&mut topics, u32::MAX, 1), Ok(MESSAGES_MAX));
    }
    assert_eq!(deliver(&mut topics, 5, 1), Ok(0), "a consumer may wait on an empty topic");
    fill(&mut topics, b"");
    topics = restored(&topics);
    assert_eq!(deliver(&mut topics, 5, 1), Err(Error::TooManyInFlight));
    assert_eq!(deliver(&mut topics, 5, 0), Ok(5), "the limit does not affect a plain take");
    let ack = Command::Ack(AckRequest { topic: "t".into(), deliveries: vec![7, 8] });
    ack.apply(&mut topics, ReplyMode::NoReply);
    assert_eq!(deliver(&mut topics, 5, 1), Ok(2));
}

#[test]
fn a_reply_reserves_space_for_delivery_numbers() {
    let mut topics = Topics::new();
    create(&mut topics, "t").unwrap();
    fill(&mut topics, &[7; 100]);
    let expected = REPLY_BYTES_MAX / (100 + MESSAGE_OVERHEAD + DELIVERY_OVERHEAD);
    assert_eq!(deliver(&mut topics, u32::MAX, 1), Ok(expected));
}
