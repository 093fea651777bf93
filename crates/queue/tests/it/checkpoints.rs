//! Tests of the snapshot format: its bytes, its deltas and its damage.

use quorate_proto::v1::{AppendRequest, CreateTopicRequest, RedriveRequest, TopicSettings};
use quorate_queue::check::MESSAGES_MAX;
use quorate_queue::{Caller, MAGIC, Proposal, RestoreError, Topics, load};

use crate::command::{
    at, batch, bytes_of, deliver, delta_of, head_of, load_checkpoint, load_whole, nack_of, send,
    with_deliveries, with_topic,
};

/// The head of [`sample`], after the hash. Later releases must read it, so it must never change.
const HEAD: &[&[u8]] = &[
    // The next topic, the last delivery, the revision, the last deleted ID, and the topics' number.
    &[3, 67, 3, 0, 2],
    // The first topic: its name, next ID and position, and its settings.
    b"\x01\x01\0t",
    &[5, 4, 2, 100, 0xe8, 7, 0, 1],
    // A dead message, with its failure, its windows of deliveries and the failure's text.
    &[1, 1, 3, 1, 0, 0, 1, 2, 0, 0, 1],
    &[3, 0, 1, 1, 1, 4, 0, 1, 1, b'x'],
    // One message in flight, a waiting one and a delayed one.
    IN_FLIGHT,
    &[1, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0],
    &[1, 0, 1, 12, 0, 0, 0, 0, 0, 0, 0],
    &[0],
    // An empty topic.
    b"\x02\x01\0d",
    &[1, 1, 0, 0, 0, 0, 0],
    &[0],
];

const IN_FLIGHT: &[u8] = &[1, 0, 2, 2, 9, 0, 2, 1, 2, 0, 0];

/// The contents of [`sample`]. Each has its ID, revision, time and body.
const CONTENTS: &[&[u8]] = &[
    &[1],
    &[1, 2, 7, 1, b'a'],
    &[2, 2, 7, 1, b'b'],
    &[3, 2, 7, 1, b'c'],
    &[4, 3, 7, 1, b'e'],
    &[0, 0],
];

/// Returns topics with all settings, and with messages in all states.
fn sample() -> Topics {
    let settings =
        TopicSettings { max_bytes: Some(100), max_age_ms: Some(1000), ..with_deliveries(2) };
    let mut topics = with_topic(settings);

    for (bodies, delay_ms) in [(&["a", "b", "c"][..], 0), (&["e"][..], 5)] {
        let messages = bodies.iter().map(|body| (*body).into()).collect();
        let request = AppendRequest { topic: "t".into(), messages, delay_ms };
        topics.append(&request, at(7)).unwrap();
    }

    deliver(&mut topics, 2);
    topics.redeliver(&[1], at(0));
    let second = deliver(&mut topics, 1)[0].delivery;
    topics.nack(&nack_of(second, "x"), at(0)).unwrap();

    let empty = CreateTopicRequest { topic: "d".into(), settings: None };
    topics.create(&empty, Caller::Anyone).unwrap();
    topics
}

/// Returns the frozen head with its frame. `rest` precedes the end marker.
fn framed(hash: u64, rest: &[u8]) -> Vec<u8> {
    let content = [&hash.to_le_bytes()[..], &HEAD.concat(), rest, b"\nquoend\n"].concat();
    let length = u64::try_from(content.len()).unwrap().to_le_bytes();
    [&b"quorqu\r\n"[..], &6_u32.to_le_bytes(), &length, &content].concat()
}

/// Returns copies of `valid` in which one byte from `start` on is wrong.
fn damaged_copies(valid: &[u8], start: usize) -> Vec<Vec<u8>> {
    let mut copies = Vec::new();
    for (at, was) in valid.iter().enumerate().skip(start) {
        let flipped = (0..8).map(|bit| was ^ (1_u8 << bit));
        for byte in flipped.chain([0, 0xff]).filter(|byte| byte != was) {
            let mut copy = valid.to_vec();
            copy[at] = byte;
            copies.push(copy);
        }
    }
    copies
}

/// Checks that topics with undetected damage still apply commands, and survive a snapshot.
fn exercise(mut topics: Topics) {
    topics.redeliver(&[1, 2], at(0));
    for time_ms in [200, 5000] {
        topics.tick(at(time_ms));
    }

    for topic in topics.reader().topics() {
        topics
            .redrive(&RedriveRequest { topic: topic.name, ..RedriveRequest::default() }, at(0))
            .unwrap();
    }
    assert_eq!(bytes_of(&load_whole(&bytes_of(&topics)).unwrap()), bytes_of(&topics));
}

#[test]
fn the_bytes_are_those_that_are_described() {
    let topics = sample();
    let hash = topics.state_hash();
    let whole = framed(hash, &[&[1][..], &CONTENTS.concat()].concat());
    let head = framed(hash, &[0]);

    assert_eq!(bytes_of(&topics), whole);
    assert_eq!(head_of(&topics), head);
    assert_eq!(delta_of(&topics, 0), CONTENTS.concat());

    assert_eq!(bytes_of(&load_whole(&whole).unwrap()), whole);
    assert_eq!(bytes_of(&load_checkpoint(&head, &[CONTENTS.concat()]).unwrap()), whole);
}

#[test]
fn only_an_unused_queue_is_untouched() {
    let topics = Topics::new();
    assert_eq!(topics.state_hash(), 0);
    assert!(load_whole(&bytes_of(&topics)).unwrap().snapshot().is_untouched());
    assert!(!sample().snapshot().is_untouched());
}

#[test]
fn inconsistent_fields_are_rejected() {
    let valid = bytes_of(&sample());
    let name = valid.windows(4).position(|bytes| bytes == b"\x02\x01\0d").unwrap() + 3;

    for (at, byte, reason) in [
        (8, 5, "format 5 is unknown"),
        (8, 7, "format 7 is unknown"),
        // The declared length is huge, and must allocate no memory.
        (19, 0xff, "the length is wrong"),
        (name - 3, 1, "topics are out of order"),
        (name - 3, 3, "topics are out of order"),
        (name, b't', "duplicated"),
        (name, 0xff, "not UTF-8"),
        (name + 1, 0, "a message ID"),
        (valid.len() - 1, 0, "no end marker"),
    ] {
        let mut wrong = valid.clone();
        wrong[at] = byte;
        let error = load_whole(&wrong).unwrap_err().to_string();
        assert!(error.contains(reason), "{at}: {error}");
    }
}

#[test]
fn impossible_deliveries_are_rejected() {
    let valid = bytes_of(&sample());
    let run = valid.windows(IN_FLIGHT.len()).position(|bytes| bytes == IN_FLIGHT).unwrap();
    let [timer, ack_within, delivery_count, delivery] = [3, 4, 7, 8].map(|field| run + field);

    for (at, byte, reason) in [
        (delivery, 68, "a delivery number is out of range"),
        (delivery + IN_FLIGHT.len(), 2, "a delivery number is out of range or duplicated"),
        (delivery, 0, "the stage of a message is invalid"),
        (delivery_count, 0, "the stage of a message is invalid"),
        (timer, 68, "the stage of a message is invalid"),
        (ack_within, 0, "the stage of a message is invalid"),
    ] {
        let mut wrong = valid.clone();
        wrong[at] = byte;
        let error = load_whole(&wrong).unwrap_err().to_string();
        assert!(error.contains(reason), "{byte} at {at}: {error}");
    }
}

#[test]
fn data_after_a_delta_is_rejected() {
    let mut delta = delta_of(&sample(), 0);
    delta.push(0);

    let error = load_checkpoint(&head_of(&sample()), &[delta]).unwrap_err().to_string();
    assert!(error.contains("data after the end marker"), "{error}");
}

#[test]
fn data_after_a_snapshot_is_left_unread() {
    for topics in [Topics::new(), sample()] {
        let bytes = [bytes_of(&topics), b"more".to_vec()].concat();
        let mut rest = bytes.strip_prefix(&MAGIC).unwrap();

        assert_eq!(load(&mut rest, Vec::new()).unwrap().status(), topics.status());
        assert_eq!(rest, b"more");
    }
}

#[test]
fn every_damaged_byte_is_an_error_or_makes_other_topics() {
    let head = head_of(&sample());
    let delta = delta_of(&sample(), 0);

    let wholes = damaged_copies(&bytes_of(&sample()), MAGIC.len());
    let mut outcomes: Vec<_> = wholes.iter().map(|whole| load_whole(whole)).collect();
    for delta in damaged_copies(&delta, 0) {
        outcomes.push(load_checkpoint(&head, &[delta]));
    }

    let rejected = outcomes.iter().filter(|outcome| outcome.is_err()).count();
    let accepted = outcomes.len() - rejected;
    assert!(500 < rejected && 200 < accepted, "{rejected} {accepted}");
    outcomes.into_iter().flatten().for_each(exercise);
}

#[test]
fn truncation_is_an_error() {
    let whole = bytes_of(&sample());
    for length in 0..whole.len() {
        let error = load_whole(&whole[..length]).unwrap_err();
        assert!(matches!(error, RestoreError::Truncated), "{length}: {error}");
    }

    let head = head_of(&sample());
    let delta = delta_of(&sample(), 0);
    for length in 0..delta.len() {
        let error = load_checkpoint(&head, &[delta[..length].to_vec()]).unwrap_err();
        assert!(matches!(error, RestoreError::Truncated), "{length}: {error}");
    }
}

#[test]
fn a_missing_or_misplaced_delta_is_an_error() {
    let mut topics = with_topic(TopicSettings::default());
    send(&mut topics, 2, 0);
    let first = delta_of(&topics, 0);
    let revision = topics.snapshot().revision();

    send(&mut topics, 2, 0);
    let second = delta_of(&topics, revision);
    let head = head_of(&topics);
    load_checkpoint(&head, &[first.clone(), second.clone()]).unwrap();

    for deltas in [vec![], vec![first.clone()], vec![second.clone()], vec![second, first]] {
        let error = load_checkpoint(&head, &deltas).unwrap_err().to_string();
        assert!(error.contains("the content of a message is missing"), "{error}");
    }
}

#[test]
fn a_backlog_adds_only_a_few_bytes_to_each_checkpoint() {
    for delay_ms in [0, 60_000] {
        let mut topics = with_topic(TopicSettings::default());
        send(&mut topics, 1, delay_ms);
        let small_head = head_of(&topics).len();

        for _ in 0..3 {
            let request = AppendRequest { delay_ms, ..batch("t", MESSAGES_MAX, 100) };
            topics.append(&request, Proposal::default()).unwrap();
        }
        assert!(head_of(&topics).len() < small_head + 50);

        let revision = topics.snapshot().revision();
        send(&mut topics, 1, 0);
        assert!(delta_of(&topics, revision).len() < 20);
    }
}
