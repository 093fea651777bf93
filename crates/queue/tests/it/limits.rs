//! Tests of the limits on requests, on numbers and on space.

use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, NackRequest,
    TakeRequest, TopicSettings, TransactRequest, UpdateTopicRequest,
};
use quorate_queue::check::{
    ACK_WITHIN_MS_MAX, AGE_MS_MIN, DELAY_MS_MAX, ERROR_BYTES_MAX, MESSAGE_BYTES_MAX,
    MESSAGE_OVERHEAD, MESSAGES_MAX, REPLY_BYTES_MAX, TOPIC_OPS_MAX, TOPICS_MAX,
};
use quorate_queue::{Caller, Error, OMITTED_TEXT, Proposal, ReplyMode, Topics};

use crate::command::{
    batch, bytes_of, deliver, expire, load_whole, nack_of, send, take_of, with_deliveries,
    with_topic,
};

/// The space that all topics share in these tests.
const USAGE_MAX: u64 = 800_000;

const SHARED: Proposal =
    Proposal { time_ms: 0, is_time_estimated: false, usage_max: Some(USAGE_MAX) };

fn create(topics: &mut Topics, name: &str) -> Result<u64, Error> {
    let request = CreateTopicRequest { topic: name.into(), settings: None };
    topics.create(&request, Caller::Anyone).map(|reply| reply.created)
}

fn update(topics: &mut Topics, settings: TopicSettings, caller: Caller) -> Result<(), Error> {
    let request = UpdateTopicRequest { topic: "t".into(), settings: Some(settings) };
    topics.update(&request, caller).map(drop)
}

fn delete(topics: &mut Topics, name: &str, caller: Caller) -> Result<(), Error> {
    topics.delete(&DeleteTopicRequest { topic: name.into() }, caller).map(drop)
}

fn append(topics: &mut Topics, request: &AppendRequest) -> Result<(), Error> {
    topics.append(request, SHARED).map(drop)
}

/// Appends messages of 1000 bytes until the topic rejects one. Returns that error.
fn fill(topics: &mut Topics, name: &str) -> Error {
    (0..USAGE_MAX).find_map(|_| append(topics, &batch(name, 1, 1000)).err()).unwrap()
}

/// Takes messages from the topic `t`, and returns their number.
fn take(topics: &mut Topics, max: u32, ack_within_ms: u64) -> Result<usize, Error> {
    let take = TakeRequest { ack_within_ms, ..take_of(max) };
    topics.take(&take, SHARED, ReplyMode::Reply).map(|reply| reply.messages.len())
}

fn ack(deliveries: Vec<u64>) -> AckRequest {
    AckRequest { topic: "t".into(), deliveries }
}

fn extend(topics: &mut Topics, delivery: u64, ack_within_ms: u64) -> Result<(), Error> {
    let request = ExtendRequest {
        topic: "t".into(),
        deliveries: vec![delivery],
        ack_within_ms,
        is_exclusive: false,
    };
    topics.extend(&request, SHARED).map(drop)
}

fn transact(
    topics: &mut Topics,
    acks: Vec<AckRequest>,
    appends: Vec<AppendRequest>,
) -> Result<(), Error> {
    topics.transact(&TransactRequest { txn: None, acks, appends }, SHARED, || Ok(true)).map(drop)
}

fn limited_to(max_bytes: u64) -> TopicSettings {
    TopicSettings { max_bytes: Some(max_bytes), ..TopicSettings::default() }
}

#[test]
fn the_number_of_topics_is_limited_for_all_but_root() {
    let mut topics = Topics::new();
    for number in 0..TOPICS_MAX {
        create(&mut topics, &number.to_string()).unwrap();
    }
    assert_eq!(create(&mut topics, "more"), Err(Error::TooManyTopics));
    assert_eq!(create(&mut topics, "7"), Err(Error::Exists));

    delete(&mut topics, "7", Caller::User).unwrap();
    assert_eq!(create(&mut topics, "more").map(usize::try_from), Ok(Ok(TOPICS_MAX + 1)));

    let request = CreateTopicRequest { topic: "t".into(), settings: None };
    assert_eq!(topics.create(&request, Caller::User), Err(Error::TooManyTopics));
    topics.create(&request, Caller::Root).unwrap();

    assert_eq!(create(&mut topics, &"x".repeat(256)), Err(Error::LongName));
    assert_eq!(load_whole(&bytes_of(&topics)).unwrap().reader().topics(), topics.reader().topics());
}

#[test]
fn rejected_requests_change_nothing() {
    let topics = &mut with_topic(TopicSettings::default());
    let before = bytes_of(topics);

    let late = AppendRequest { delay_ms: DELAY_MS_MAX + 1, ..batch("t", 1, 0) };
    assert_eq!(append(topics, &late), Err(Error::Delay));
    assert_eq!(append(topics, &batch("t", 1, MESSAGE_BYTES_MAX + 1)), Err(Error::MessageTooLarge));
    assert_eq!(append(topics, &batch("t", MESSAGES_MAX + 1, 0)), Err(Error::TooManyMessages));

    assert_eq!(take(topics, 1, ACK_WITHIN_MS_MAX + 1), Err(Error::AckTime));
    assert_eq!(take(topics, 1, ACK_WITHIN_MS_MAX), Ok(0));
    assert_eq!(extend(topics, 1, 0), Err(Error::AckTime));
    for deliveries in [vec![], vec![1; MESSAGES_MAX + 1]] {
        assert_eq!(topics.ack(&ack(deliveries)), Err(Error::AckCount));
    }

    for nack in [
        NackRequest { is_unprocessed: true, delay_ms: 1, ..nack_of(1, "") },
        NackRequest { is_unprocessed: true, is_permanent: true, ..nack_of(1, "") },
        NackRequest { is_unprocessed: true, ..nack_of(1, "failed") },
        NackRequest { is_interrupted: true, is_unprocessed: true, ..nack_of(1, "") },
        NackRequest { is_interrupted: true, is_permanent: true, ..nack_of(1, "") },
        NackRequest { is_interrupted: true, ..nack_of(1, "failed") },
        NackRequest { is_permanent: true, delay_ms: 1, ..nack_of(1, "") },
    ] {
        assert_eq!(topics.nack(&nack, SHARED), Err(Error::InvalidNack));
    }
    topics.redeliver(&[1], SHARED);

    let young = TopicSettings { max_age_ms: Some(AGE_MS_MIN - 1), ..TopicSettings::default() };
    assert_eq!(update(topics, young, Caller::Root), Err(Error::MaxAge));

    let many = vec![batch("t", 1, 0); TOPIC_OPS_MAX + 1];
    let long = vec![batch("t", MESSAGES_MAX, 0), batch("t", 1, 0)];
    assert_eq!(transact(topics, Vec::new(), many), Err(Error::TooManyTopicOps));
    assert_eq!(transact(topics, Vec::new(), long), Err(Error::TooManyMessages));

    assert_eq!(bytes_of(topics), before);
}

#[test]
fn every_message_can_be_in_flight_without_more_space() {
    let mut topics = with_topic(TopicSettings::default());
    for _ in 0..11 {
        send(&mut topics, MESSAGES_MAX, 0);
        let usage = topics.usage();
        assert_eq!(take(&mut topics, u32::MAX, 1), Ok(MESSAGES_MAX));
        assert_eq!(topics.usage(), usage);
    }
}

#[test]
fn no_user_escapes_a_limit_on_the_size() {
    let denied = Err(Error::SizeLimitNeedsRoot);

    for (author, deletion) in
        [(Caller::Root, denied), (Caller::Anyone, denied), (Caller::User, Ok(()))]
    {
        let mut topics = with_topic(TopicSettings::default());
        update(&mut topics, limited_to(100), author).unwrap();
        let topics = &mut load_whole(&bytes_of(&topics)).unwrap();

        for (max_bytes, expected) in [(101, denied), (0, denied), (100, Ok(())), (50, Ok(()))] {
            assert_eq!(update(topics, limited_to(max_bytes), Caller::User), expected);
        }
        assert_eq!(delete(topics, "t", Caller::User), deletion);
    }

    let topics = &mut with_topic(limited_to(100));
    update(topics, limited_to(0), Caller::Root).unwrap();
    delete(topics, "t", Caller::User).unwrap();
}

#[test]
fn a_reply_reserves_space_for_delivery_numbers() {
    let mut topics = with_topic(TopicSettings::default());
    topics.append(&batch("t", MESSAGES_MAX, 100), Proposal::default()).unwrap();

    let expected = REPLY_BYTES_MAX / (100 + MESSAGE_OVERHEAD);
    assert_eq!(take(&mut topics, u32::MAX, 1), Ok(expected));
}

#[test]
fn the_limit_of_a_topic_counts_messages_in_all_states() {
    let mut topics = with_topic(TopicSettings { max_deliveries: Some(1), ..limited_to(4) });
    send(&mut topics, 1, 0);
    deliver(&mut topics, 1);
    expire(&mut topics);

    send(&mut topics, 1, 500);
    send(&mut topics, 2, 0);
    deliver(&mut topics, 1);
    assert_eq!(append(&mut topics, &batch("t", 1, 1)), Err(Error::TopicFull));

    topics.ack(&ack(vec![1])).unwrap();
    assert_eq!(append(&mut topics, &batch("t", 2, 1)), Err(Error::TopicFull));
    assert_eq!(append(&mut topics, &batch("t", 1, 1)), Ok(()));
}

#[test]
fn a_backlog_leaves_space_for_other_topics_whatever_its_own_limit() {
    for max_bytes in [0, u64::MAX] {
        let mut topics = with_topic(limited_to(max_bytes));
        create(&mut topics, "other").unwrap();

        assert_eq!(fill(&mut topics, "t"), Error::TopicsFull);
        assert!((USAGE_MAX / 10 * 8..USAGE_MAX / 10 * 9).contains(&topics.usage()));
        assert_eq!(append(&mut topics, &batch("other", 50, 1000)), Ok(()));
    }
}

#[test]
fn a_worker_can_pass_a_job_on_while_the_topics_are_full() {
    let mut topics = with_topic(limited_to(u64::MAX));
    create(&mut topics, "next").unwrap();
    fill(&mut topics, "t");
    fill(&mut topics, "next");
    deliver(&mut topics, 1);

    let mut pass_on =
        |count| transact(&mut topics, vec![ack(vec![1])], vec![batch("next", count, 1000)]);
    assert_eq!(pass_on(2), Err(Error::TopicsFull));
    assert_eq!(pass_on(1), Ok(()));
}

#[test]
fn dead_messages_and_their_errors_stop_only_the_producers_of_their_topic() {
    let mut topics = with_topic(with_deliveries(1));
    create(&mut topics, "other").unwrap();
    fill(&mut topics, "t");

    let error = "e".repeat(ERROR_BYTES_MAX);
    let taken = deliver(&mut topics, u32::MAX);
    for message in &taken {
        topics.nack(&nack_of(message.delivery, &error), SHARED).unwrap();
    }

    let mut topics = load_whole(&bytes_of(&topics)).unwrap();
    let dead = topics.reader().list("t", None, 0, u32::MAX).unwrap().messages;
    assert_eq!(dead.len(), taken.len());
    assert_eq!(dead[0].last_error, error);
    assert_eq!(dead.last().unwrap().last_error, OMITTED_TEXT);

    assert_eq!(append(&mut topics, &batch("t", 1, 1000)), Err(Error::TopicsFull));
    assert_eq!(append(&mut topics, &batch("other", 25, 1000)), Ok(()));
}

#[test]
fn the_unknown_deliveries_of_a_take_share_its_reply() {
    for (unknown, taken) in [(1, 1), (MESSAGES_MAX, 0)] {
        let mut topics = with_topic(TopicSettings::default());
        topics.append(&batch("t", 1, MESSAGE_BYTES_MAX), Proposal::default()).unwrap();

        let deliveries = vec![u64::MAX; unknown];
        let reply =
            topics.ack_and_take(&deliveries, &take_of(1), SHARED, ReplyMode::Reply).unwrap();
        assert_eq!((reply.unknown.len(), reply.messages.len()), (unknown, taken));
        assert_eq!(topics.reader().length("t"), Ok(u64::from(taken == 0)));
    }
}

#[test]
fn an_invalid_take_acknowledges_nothing() {
    let mut topics = with_topic(TopicSettings::default());
    append(&mut topics, &batch("t", 1, 1)).unwrap();
    take(&mut topics, 1, 1000).unwrap();

    let invalid = TakeRequest { ack_within_ms: ACK_WITHIN_MS_MAX + 1, ..take_of(1) };
    let refused = topics.ack_and_take(&[1], &invalid, SHARED, ReplyMode::Reply);
    assert_eq!(refused, Err(Error::AckTime));
    assert!(topics.ack(&ack(vec![1])).unwrap().unknown.is_empty());
}
