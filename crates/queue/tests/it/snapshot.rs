//! Tests of snapshot format 3, which is that of cluster version 0.2.

use quorate_proto::v1::{
    AppendRequest, CreateTopicRequest, Redelivery, TakeRequest, TopicSettings,
};
use quorate_queue::{Proposal, ReplyMode, RestoreError, Topics};

use crate::command::{Command, bytes_of as bytes, load_whole as restored};

fn small() -> Topics {
    let mut topics = Topics::new();
    let append = |topic: &str, messages: &[&'static str]| {
        let messages = messages.iter().map(|message| (*message).into()).collect();
        Command::Append(
            AppendRequest { topic: topic.into(), messages, delay_ms: 0 },
            Proposal::default(),
        )
    };
    for command in [
        Command::CreateTopic(CreateTopicRequest { topic: "later".into(), settings: None }),
        // Empty settings need no newer format.
        Command::CreateTopic(CreateTopicRequest {
            topic: "early".into(),
            settings: Some(TopicSettings::default()),
        }),
        append("early", &["one", "", "three"]),
        append("later", &["x"]),
        Command::Take(TakeRequest { topic: "early".into(), max: 1, ack_within_ms: 0 }),
    ] {
        command.apply(&mut topics, ReplyMode::NoReply);
    }
    topics
}

/// Returns [`small`] with one returned message and one message in flight.
fn with_acks() -> Topics {
    let mut topics = small();
    for command in [
        Command::Take(TakeRequest { topic: "early".into(), max: 2, ack_within_ms: 500 }),
        Command::Redeliver(Redelivery { deliveries: vec![1] }),
    ] {
        command.apply(&mut topics, ReplyMode::NoReply);
    }
    topics
}

#[test]
fn the_bytes_are_those_that_are_described() {
    let topics = small();
    let number = |number: u64| number.to_le_bytes().to_vec();
    let content = [
        number(topics.state_hash()),
        number(3),
        number(2),
        // Topics appear in creation order.
        [number(1), number(1), number(1), number(1)].concat(),
        b"\x05\0later".to_vec(),
        b"\x01\0\0\0x".to_vec(),
        [number(2), number(2), number(2), number(5)].concat(),
        b"\x05\0early".to_vec(),
        b"\0\0\0\0\x05\0\0\0three".to_vec(),
        // No message was delivered for acknowledgement.
        [number(0), number(0)].concat(),
        b"\nquoend\n".to_vec(),
    ]
    .concat();
    let length = u64::try_from(content.len()).unwrap().to_le_bytes();
    let expected = [&b"quorqu\r\n"[..], &3_u32.to_le_bytes(), &length, &content].concat();
    assert_eq!(bytes(&topics), expected);
}

#[test]
fn only_an_unused_queue_is_untouched() {
    let topics = Topics::new();
    assert!(topics.snapshot().is_untouched());
    assert_eq!(topics.state_hash(), 0);
    assert!(restored(&bytes(&topics)).unwrap().snapshot().is_untouched());
    assert!(!small().snapshot().is_untouched());
}

#[test]
fn every_damaged_byte_is_an_error_or_makes_other_topics() {
    let valid = bytes(&with_acks());
    let mut rejected = 0;
    let mut accepted = 0;
    for at in 8..valid.len() {
        let was = valid[at];
        let flipped = (0..8).map(|bit| was ^ 1 << bit);
        for byte in flipped.chain([0, 0xff]).filter(|byte| *byte != was) {
            let mut damaged = valid.clone();
            damaged[at] = byte;
            match restored(&damaged) {
                Ok(mut topics) => {
                    // If the damage goes undetected, the loaded state must still apply a command
                    // and survive another snapshot.
                    let all = Command::Redeliver(Redelivery { deliveries: vec![1, 2] });
                    all.apply(&mut topics, ReplyMode::NoReply);
                    let take = TakeRequest { topic: "early".into(), max: 9, ack_within_ms: 0 };
                    Command::Take(take).apply(&mut topics, ReplyMode::NoReply);
                    assert!(bytes(&restored(&bytes(&topics)).unwrap()) == bytes(&topics));
                    accepted += 1;
                }
                Err(error) => {
                    assert!(!error.to_string().contains('\n'), "{error}");
                    rejected += 1;
                }
            }
        }
    }
    assert!(500 < rejected && 200 < accepted, "{rejected} {accepted}");
}

#[test]
fn truncation_is_an_error() {
    let valid = bytes(&with_acks());
    for length in 8..valid.len() {
        let error = restored(&valid[..length]).unwrap_err();
        let is_truncated = matches!(error, RestoreError::Truncated | RestoreError::Damaged { .. });
        assert!(is_truncated, "{length}: {error}");
    }
}

#[test]
fn declared_lengths_allocate_no_memory() {
    let mut many = bytes(&small());
    // Inflate the number of messages in the first topic, and the total length.
    many[8 + 4 + 8 + 24 + 16..][..8].copy_from_slice(&(1_u64 << 59).to_le_bytes());
    many[8 + 4..][..8].copy_from_slice(&u64::MAX.to_le_bytes());
    assert!(restored(&many).is_err());
}

#[test]
fn another_format_is_distinguished_from_damage() {
    let mut other = bytes(&small());
    for version in [1, 2, 5] {
        other[8] = version;
        let error = restored(&other).unwrap_err();
        assert!(matches!(error, RestoreError::Incompatible { .. }), "{error}");
    }
}

#[test]
fn inconsistent_fields_are_rejected() {
    let valid = bytes(&small());
    let head = 8 + 4 + 8;
    let topic = 24;
    // Each case has an offset, the value to write there, and part of the expected error.
    for (at, value, part) in [
        (head + 8, 2, "topics are out of order"),
        (head + 16, 10_001, "too many topics"),
        (valid.len() - 8, 1, "no end mark"),
        (head + topic, 0, "topics are out of order"),
        (head + topic, 2, "topics are out of order"),
        (head + topic + 8, 0, "a message ID"),
        (head + topic + 8, u64::MAX, "a message ID"),
        (head + topic + 24, 2, "do not match their declared size"),
    ] {
        let mut wrong = valid.clone();
        wrong[at..at + 8].copy_from_slice(&u64::to_le_bytes(value));
        let error = restored(&wrong).unwrap_err().to_string();
        assert!(error.contains(part), "{at}: {error}");
    }
    let mut twice = valid.clone();
    let offset = valid.windows(5).position(|name| name == b"early").unwrap();
    twice[offset..offset + 5].copy_from_slice(b"later");
    assert!(restored(&twice).unwrap_err().to_string().contains("duplicated"));
    twice[offset] = 0xff;
    assert!(restored(&twice).unwrap_err().to_string().contains("not UTF-8"));
    let mut long = valid;
    long[8 + 4] += 1;
    long.push(0);
    assert!(restored(&long).unwrap_err().to_string().contains("data after the end marker"));
}

#[test]
fn unacknowledged_messages_follow_the_topics_and_are_validated() {
    let valid = bytes(&with_acks());
    let tail = [
        &[2, 2].map(u64::to_le_bytes).concat()[..],
        &[2, 0, 0, 2].map(u64::to_le_bytes).concat(),
        b"\x01\0\0\0\0\0\0\0",
        &[2, 2, 500, 3].map(u64::to_le_bytes).concat(),
        b"\x01\0\0\0\x05\0\0\0three\nquoend\n",
    ]
    .concat();
    let head = valid.len() - tail.len();
    assert_eq!((valid[8], &valid[head..]), (3, &tail[..]));
    let in_flight = head + 16 + 40;
    for (at, value, part) in [
        (head, 0, "a delivery number"),
        (head, 1, "a delivery number"),
        (in_flight, 3, "unknown or duplicated"),
        (in_flight + 8, 0, "a delivery number"),
        (in_flight + 16, u64::MAX, "the time for an acknowledgement"),
        (in_flight + 24, 2, "unknown or duplicated"),
        (in_flight + 24, 4, "unknown or duplicated"),
    ] {
        let mut wrong = valid.clone();
        wrong[at..at + 8].copy_from_slice(&u64::to_le_bytes(value));
        let error = restored(&wrong).unwrap_err().to_string();
        assert!(error.contains(part), "{at}: {error}");
    }
}
