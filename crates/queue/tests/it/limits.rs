//! Tests of the limits on requests, on numbers and on space.

use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, NackRequest,
    TakeRequest, TopicSettings, TransactRequest, UpdateTopicRequest,
};
use quorate_queue::check::{
    ACK_WITHIN_MS_MAX, AGE_MS_MIN, DELAY_MS_MAX, DELIVERY_OVERHEAD, IN_FLIGHT_MAX,
    MESSAGE_BYTES_MAX, MESSAGE_OVERHEAD, MESSAGES_MAX, REPLY_BYTES_MAX, TOPIC_OPS_MAX, TOPICS_MAX,
};
use quorate_queue::{Error, Proposal, ReplyMode, Topics};

use crate::command::{batch, bytes_of, deliver, load_whole, send, with_dead_letters, with_topic};

/// The space that all topics share in these tests.
const USAGE_MAX: u64 = 800_000;

const SHARED: Proposal = Proposal { time: None, usage_max: Some(USAGE_MAX) };

fn create(topics: &mut Topics, name: &str) -> Result<u64, Error> {
    let request = CreateTopicRequest { topic: name.into(), settings: None };
    topics.create(&request).map(|reply| reply.created)
}

fn update(topics: &mut Topics, name: &str, settings: TopicSettings) -> Result<(), Error> {
    topics.update(&UpdateTopicRequest { topic: name.into(), settings: Some(settings) }).map(drop)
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
    let take = TakeRequest { topic: "t".into(), max, ack_within_ms };
    topics.take(&take, ReplyMode::Reply).map(|reply| reply.messages.len())
}

fn ack(deliveries: Vec<u64>) -> AckRequest {
    AckRequest { topic: "t".into(), deliveries }
}

fn extend(topics: &mut Topics, delivery: u64, ack_within_ms: u64) -> Result<(), Error> {
    let request = ExtendRequest { topic: "t".into(), deliveries: vec![delivery], ack_within_ms };
    topics.extend(&request).map(drop)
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
fn the_number_of_topics_is_limited() {
    let mut topics = Topics::new();
    for number in 0..TOPICS_MAX {
        create(&mut topics, &number.to_string()).unwrap();
    }
    assert_eq!(create(&mut topics, "more"), Err(Error::TooManyTopics));
    assert_eq!(create(&mut topics, "7"), Err(Error::Exists));
    assert_eq!(update(&mut topics, "7", with_dead_letters(1)), Err(Error::TooManyTopics));

    topics.delete(&DeleteTopicRequest { topic: "7".into() }).unwrap();
    let pair = CreateTopicRequest { topic: "t".into(), settings: Some(with_dead_letters(1)) };
    assert_eq!(topics.create(&pair), Err(Error::TooManyTopics));
    assert_eq!(create(&mut topics, "more").map(usize::try_from), Ok(Ok(TOPICS_MAX + 1)));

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

    let deliveries = vec![1];
    let nack = NackRequest { topic: "t".into(), deliveries, delay_ms: 1, is_unprocessed: true };
    assert_eq!(topics.nack(&nack), Err(Error::Delay));
    topics.redeliver(&[1]);

    let young = TopicSettings { max_age_ms: Some(AGE_MS_MIN - 1), ..TopicSettings::default() };
    let own = TopicSettings { dead_letter_topic: Some("t".into()), ..with_dead_letters(1) };
    let none = TopicSettings { dead_letter_topic: None, ..with_dead_letters(1) };
    assert_eq!(update(topics, "t", young), Err(Error::MaxAge));
    assert_eq!(update(topics, "t", own), Err(Error::OwnDeadLetterTopic));
    assert_eq!(update(topics, "t", none), Err(Error::NoDeadLetterTopic));

    let many = vec![batch("t", 1, 0); TOPIC_OPS_MAX + 1];
    let long = vec![batch("t", MESSAGES_MAX, 0), batch("t", 1, 0)];
    assert_eq!(transact(topics, Vec::new(), many), Err(Error::TooManyTopicOps));
    assert_eq!(transact(topics, Vec::new(), long), Err(Error::TooManyMessages));

    assert_eq!(bytes_of(topics), before);
}

#[test]
fn the_number_of_messages_in_flight_is_limited() {
    let mut topics = with_topic(TopicSettings::default());
    for _ in 0..IN_FLIGHT_MAX / MESSAGES_MAX {
        send(&mut topics, MESSAGES_MAX, 0);
        assert_eq!(take(&mut topics, u32::MAX, 1), Ok(MESSAGES_MAX));
    }
    assert_eq!(take(&mut topics, 5, 1), Ok(0), "a consumer may wait on an empty topic");

    send(&mut topics, MESSAGES_MAX, 0);
    topics = load_whole(&bytes_of(&topics)).unwrap();
    assert_eq!(take(&mut topics, 5, 1), Err(Error::TooManyInFlight));
    assert_eq!(take(&mut topics, 5, 0), Ok(5), "the limit does not affect a plain take");
    assert_eq!(extend(&mut topics, 1, 1), Ok(()), "an extension only replaces a timer");

    topics.ack(&ack(vec![7, 8])).unwrap();
    assert_eq!(take(&mut topics, 5, 1), Ok(2));
}

#[test]
fn a_reply_reserves_space_for_delivery_numbers() {
    let mut topics = with_topic(TopicSettings::default());
    topics.append(&batch("t", MESSAGES_MAX, 100), Proposal::default()).unwrap();

    let expected = REPLY_BYTES_MAX / (100 + MESSAGE_OVERHEAD + DELIVERY_OVERHEAD);
    assert_eq!(take(&mut topics, u32::MAX, 1), Ok(expected));
}

#[test]
fn the_limit_of_a_topic_counts_messages_in_all_states() {
    let mut topics = with_topic(limited_to(3));
    send(&mut topics, 1, 500);
    send(&mut topics, 2, 0);
    deliver(&mut topics, 1);
    assert_eq!(append(&mut topics, &batch("t", 1, 1)), Err(Error::TopicFull));

    topics.ack(&ack(vec![1])).unwrap();
    assert_eq!(append(&mut topics, &batch("t", 2, 1)), Err(Error::TopicFull));
    assert_eq!(append(&mut topics, &batch("t", 1, 1)), Ok(()));
}

#[test]
fn a_backlog_leaves_space_for_other_topics() {
    let mut topics = with_topic(TopicSettings::default());
    create(&mut topics, "other").unwrap();

    assert_eq!(fill(&mut topics, "t"), Error::TopicsFull);
    assert!((USAGE_MAX / 10 * 8..USAGE_MAX / 10 * 9).contains(&topics.usage()));
    assert_eq!(append(&mut topics, &batch("other", 50, 1000)), Ok(()));
}

#[test]
fn a_topic_with_its_own_limit_may_use_all_shared_space_but_no_more() {
    let mut topics = with_topic(limited_to(u64::MAX));
    assert_eq!(fill(&mut topics, "t"), Error::TopicsFull);
    assert!((USAGE_MAX - 2000..=USAGE_MAX).contains(&topics.usage()));
}

#[test]
fn a_worker_can_pass_a_job_on_while_the_topics_are_full() {
    let mut topics = with_topic(limited_to(u64::MAX));
    create(&mut topics, "next").unwrap();
    fill(&mut topics, "t");
    deliver(&mut topics, 1);

    let mut pass_on =
        |count| transact(&mut topics, vec![ack(vec![1])], vec![batch("next", count, 1000)]);
    assert_eq!(pass_on(2), Err(Error::TopicsFull));
    assert_eq!(pass_on(1), Ok(()));
}

#[test]
fn a_full_dead_letter_topic_loses_nothing() {
    let mut topics = with_topic(with_dead_letters(1));
    update(&mut topics, "d", limited_to(1)).unwrap();
    send(&mut topics, 3, 0);

    deliver(&mut topics, 3);
    topics.redeliver(&[1, 2, 3]);
    assert_eq!(topics.reader().length("d"), Ok(3));
}

/// Sends messages to the topic `t` until it rejects one, and returns that error. Each message fails
/// in all of `sources`, one after the other.
fn fill_with_dead_letters(topics: &mut Topics, sources: &[&str]) -> Error {
    loop {
        if let Err(error) = append(topics, &batch("t", 1, 1000)) {
            return error;
        }

        for source in sources {
            let take = TakeRequest { topic: (*source).into(), max: 1, ack_within_ms: 1 };
            let taken = topics.take(&take, ReplyMode::Reply).unwrap();
            topics.redeliver(&[taken.messages[0].delivery]);
        }
    }
}

#[test]
fn dead_letters_stop_only_the_producers_of_their_source() {
    for max_bytes in [None, Some(5000)] {
        let mut topics = with_topic(TopicSettings { max_bytes, ..with_dead_letters(1) });
        create(&mut topics, "other").unwrap();
        update(&mut topics, "other", with_dead_letters(1)).unwrap();

        assert_eq!(fill_with_dead_letters(&mut topics, &["t"]), Error::TopicsFull);
        topics = load_whole(&bytes_of(&topics)).unwrap();
        assert_eq!(append(&mut topics, &batch("t", 1, 1000)), Err(Error::TopicsFull));
        assert_eq!(append(&mut topics, &batch("other", 50, 1000)), Ok(()));

        let consume = TakeRequest { topic: "d".into(), max: 100, ack_within_ms: 0 };
        topics.take(&consume, ReplyMode::Reply).unwrap();
        assert_eq!(append(&mut topics, &batch("t", 1, 1000)), Ok(()));
    }
}

#[test]
fn dead_letters_that_move_on_are_still_charged_to_their_source() {
    let mut topics = with_topic(with_dead_letters(1));
    create(&mut topics, "other").unwrap();
    update(&mut topics, "other", with_dead_letters(1)).unwrap();
    let onward = TopicSettings { dead_letter_topic: Some("last".into()), ..with_dead_letters(1) };
    update(&mut topics, "d", onward).unwrap();

    assert_eq!(fill_with_dead_letters(&mut topics, &["t", "d"]), Error::TopicsFull);
    topics = load_whole(&bytes_of(&topics)).unwrap();
    assert_eq!(append(&mut topics, &batch("t", 1, 1000)), Err(Error::TopicsFull));
    assert_eq!(append(&mut topics, &batch("other", 50, 1000)), Ok(()));
}
