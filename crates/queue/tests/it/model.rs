//! Property tests that compare the queue with a simple model: a list of lists.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_proto::v1::{
    AppendRequest, AppendResponse, CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest,
    DeleteTopicResponse, Message, TakeRequest, TakeResponse, Topic,
};
use quorate_queue::check::{MESSAGE_OVERHEAD, MESSAGES_MAX, REPLY_BYTES_MAX, TOPICS_MAX};
use quorate_queue::{Command, Error, MAGIC, Reply, ReplyMode, Snapshot, Status, Topics, load};

/// The topics in creation order, each with its remaining messages.
#[derive(Clone, Debug, Default)]
struct Model {
    made: u64,
    topics: Vec<(Topic, Vec<Message>)>,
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
            Command::TakeWait(request) => Reply::TakeWait(self.take(request)),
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
        let topic = Topic { name: name.into(), created: self.made, length: 0, bytes: 0 };
        self.topics.push((topic, Vec::new()));
        Ok(CreateTopicResponse { created: self.made })
    }

    fn delete(&mut self, name: &str) -> Result<DeleteTopicResponse, Error> {
        let deleted = self.find(name)?.1.len();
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
            messages.push(Message { id: topic.length, body: body.clone() });
        }
        Ok(AppendResponse { first_id })
    }

    fn take(&mut self, request: &TakeRequest) -> Result<TakeResponse, Error> {
        let shown = self.peek(&request.topic, request.max)?;
        self.find(&request.topic)?.1.drain(..shown.len());
        Ok(TakeResponse { messages: shown })
    }

    fn peek(&mut self, name: &str, max: u32) -> Result<Vec<Message>, Error> {
        let max = usize::try_from(max).unwrap().max(1);
        let (_, messages) = self.find(name)?;
        let (mut shown, mut bytes) = (Vec::new(), 0);
        for message in messages.iter().take(max) {
            bytes += message.body.len() + MESSAGE_OVERHEAD;
            if bytes > REPLY_BYTES_MAX {
                break;
            }
            shown.push(message.clone());
        }
        Ok(shown)
    }

    fn topics(&self) -> Vec<Topic> {
        let topic = |(topic, messages): &(Topic, Vec<Message>)| Topic {
            length: messages.len().try_into().unwrap(),
            bytes: messages.iter().map(|message| u64::try_from(message.body.len()).unwrap()).sum(),
            ..topic.clone()
        };
        self.topics.iter().map(topic).collect()
    }
}

fn name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["", "a", "b", "c", "ä"]).prop_map(str::to_owned)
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
        (name(), prop_oneof![4 => 0_u32..4, 1 => Just(u32::MAX)])
            .prop_map(|(topic, max)| TakeRequest { topic, max })
    };
    prop_oneof![
        2 => name().prop_map(|topic| Command::CreateTopic(CreateTopicRequest { topic })),
        1 => name().prop_map(|topic| Command::DeleteTopic(DeleteTopicRequest { topic })),
        6 => (name(), prop::collection::vec(message(), 0..5))
            .prop_map(|(topic, messages)| Command::Append(AppendRequest { topic, messages })),
        3 => take().prop_map(Command::Take),
        2 => take().prop_map(Command::TakeWait),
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
        commands in prop::collection::vec((command(), 0_u8..8), 1..40),
    ) {
        let (mut topics, mut follower) = (Topics::new(), Topics::new());
        let mut model = Model::default();
        let mut held: Vec<(Snapshot, Vec<u8>)> = Vec::new();
        for (command, what) in commands {
            let bytes = command.encode();
            let reply = topics.apply(&bytes, ReplyMode::Reply);
            prop_assert_eq!(&reply, &Some(model.apply(&command)), "{:?}", command);
            let mut saved = Vec::new();
            reply.iter().for_each(|reply| reply.encode(&mut saved));
            prop_assert_eq!(Reply::decode(&saved), reply, "a session can repeat it");
            prop_assert_eq!(follower.apply(&bytes, ReplyMode::NoReply), None);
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
        let sum = |part: fn(&Topic) -> u64| model.topics().iter().map(part).sum::<u64>();
        let status = Status {
            topics: model.topics().len().try_into().unwrap(),
            messages: sum(|topic| topic.length),
            bytes: sum(|topic| topic.bytes),
        };
        prop_assert_eq!(reader.status(), status);
        for name in ["a", "b", "c", "ä", "x"] {
            prop_assert_eq!(reader.peek(name, 3), model.peek(name, 3));
            let length = model.find(name).map(|(_, messages)| messages.len().try_into().unwrap());
            prop_assert_eq!(reader.length(name), length);
        }
        prop_assert_eq!(written(&topics.snapshot()), written(&follower.snapshot()));
        for (snapshot, bytes) in held {
            prop_assert_eq!(written(&snapshot), bytes, "later commands do not change a snapshot");
        }
    }

    /// Arbitrary bytes never cause a panic, and have the same effect on every member.
    #[test]
    fn arbitrary_bytes_are_applied_alike(
        valid in prop::collection::vec(command(), 1..10),
        offset in any::<prop::sample::Index>(),
        bit in 0_u8..8,
        tag in 0x8e_u8..0xa0,
        body in prop::collection::vec(any::<u8>(), 0..40),
    ) {
        let (mut one, mut other) = (Topics::new(), Topics::new());
        let mut commands: Vec<_> = valid.iter().map(|command| command.encode().to_vec()).collect();
        for bytes in &mut commands {
            let offset = offset.index(bytes.len());
            bytes[offset] ^= 1 << bit;
        }
        commands.push([&[tag], &body[..]].concat());
        for bytes in commands {
            let bytes = Bytes::from(bytes);
            let reply = one.apply(&bytes, ReplyMode::Reply);
            prop_assert!(reply.is_some());
            prop_assert_eq!(reply, other.apply(&bytes, ReplyMode::Reply));
            prop_assert_eq!(one.state_hash(), other.state_hash());
        }
    }
}

fn create(topics: &mut Topics, name: &str) -> Result<u64, Error> {
    let command = Command::CreateTopic(CreateTopicRequest { topic: name.into() });
    match topics.apply(&command.encode(), ReplyMode::Reply) {
        Some(Reply::CreateTopic(reply)) => reply.map(|reply| reply.created),
        other => panic!("the reply to another command: {other:?}"),
    }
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
    topics.apply(&delete.encode(), ReplyMode::NoReply);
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
        let reply = topics.apply(&Command::Append(request).encode(), ReplyMode::Reply);
        assert_eq!(reply, Some(Reply::Append(Err(error))));
    }
    let take = TakeRequest { topic: "t".into(), max: 1 };
    topics.apply(&Command::Take(take.clone()).encode(), ReplyMode::NoReply);
    topics.apply(&Command::TakeWait(take).encode(), ReplyMode::NoReply);
    assert_eq!((topics.state_hash(), topics.status()), before);
}
