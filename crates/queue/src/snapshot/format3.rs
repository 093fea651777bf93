//! The format of cluster version 0.2. It is frozen.
//!
//! Each topic lists the messages that were never delivered, whose IDs are consecutive. The
//! *unacknowledged* messages of all topics follow: the returned ones, and then those in flight.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::stream::{Input, Output, check_topic_count, write_name};
use super::{RestoreError, Snapshot, damaged};
use crate::check::{ACK_WITHIN_MS_MAX, IN_FLIGHT_MAX};
use crate::hash::StateHash;
use crate::messages::{Content, Key, Message, Progress, Stage, number};
use crate::state::{Counters, FIRST_REVISION, State};

pub(super) const VERSION: u32 = 3;

const BAD_DELIVERY: &str = "a delivery number is out of range or out of order";

pub(super) fn write(snapshot: &Snapshot, out: &mut Output<'_>) -> io::Result<()> {
    let Snapshot { counters, topics, .. } = snapshot;
    out.fixed(counters.hash.value())?;
    out.fixed(counters.next_topic)?;
    out.fixed(number(topics.len()))?;

    let is_delivered = |message: &&Message| message.progress.delivery_count > 0;
    let mut unacknowledged = Vec::new();
    for topic in topics {
        let delivered = topic.messages.iter().take_while(is_delivered);
        unacknowledged.extend(delivered.map(|message| (topic.created, message)));

        let fresh = || topic.messages.iter().skip_while(is_delivered);
        let count = number(fresh().count());
        let bytes = fresh().map(|message| number(message.content.body.len())).sum();
        for field in [topic.created, topic.next_id - count, count, bytes] {
            out.fixed(field)?;
        }

        write_name(out, &topic.name)?;
        fresh().try_for_each(|message| write_body(out, message))?;
    }

    // The sort is stable, and a returned message has no delivery.
    unacknowledged.sort_by_key(|(_, message)| message.progress.delivery);
    out.fixed(counters.last_delivery)?;
    out.fixed(number(unacknowledged.len()))?;

    for (created, message) in unacknowledged {
        let Progress { stage, delivery, delivery_count, .. } = message.progress;
        let ack_within_ms = match stage {
            Stage::InFlight { ack_within_ms, .. } => ack_within_ms,
            Stage::Waiting | Stage::Unstarted { .. } | Stage::Delayed { .. } => 0,
        };

        for field in [created, delivery, ack_within_ms, message.id] {
            out.fixed(field)?;
        }
        out.bytes(&delivery_count.to_le_bytes())?;
        write_body(out, message)?;
    }
    Ok(())
}

fn write_body(out: &mut Output<'_>, message: &Message) -> io::Result<()> {
    let body = &message.content.body;
    let length = u32::try_from(body.len()).expect("messages are bounded");
    out.bytes(&length.to_le_bytes())?;
    out.bytes(body)
}

/// The messages of a topic that were never delivered.
struct Fresh {
    first_id: u64,
    bodies: Vec<Arc<[u8]>>,
}

pub(super) fn read(input: &mut Input<'_>) -> Result<State, RestoreError> {
    let hash = StateHash::from_value(input.fixed()?);
    let next_topic = input.counter("the next creation number is out of range")?;
    let count = input.counter("the number of topics is out of range")?;
    check_topic_count(count)?;

    let mut state = State::new(Counters { hash, next_topic, ..Counters::default() });
    let mut fresh = BTreeMap::new();
    for _ in 0..count {
        let created = input.counter("a creation number is out of range")?;
        fresh.insert(created, read_topic(input, &mut state, created)?);
    }

    // A table takes its messages in the order of their IDs, so the fresh ones come last.
    state.counters.last_delivery = input.counter(BAD_DELIVERY)?;
    for (key, message) in read_unacknowledged(input, &fresh, state.counters.last_delivery)? {
        state.insert(key.topic, message);
    }

    for (created, Fresh { first_id, bodies }) in fresh {
        for (id, body) in (first_id..).zip(bodies) {
            state.insert(created, message(id, body, Progress::waiting_at(id)));
        }
    }
    Ok(state)
}

/// Adds a topic to `state`, and returns its fresh messages.
fn read_topic(
    input: &mut Input<'_>,
    state: &mut State,
    created: u64,
) -> Result<Fresh, RestoreError> {
    let first_id = input.counter("a message ID is out of range")?;
    let count = input.counter("the number of messages is out of range")?;
    let bytes = input.counter("the total message size is out of range")?;
    let mut data = input.topic(state, created)?;
    if first_id == 0 {
        return Err(damaged("a message ID is out of range"));
    }

    let mut bodies = Vec::new();
    for _ in 0..count {
        bodies.push(read_body(input)?);
    }
    if bodies.iter().map(|body| number(body.len())).sum::<u64>() != bytes {
        return Err(damaged("the messages do not match their declared size"));
    }

    data.next_id = first_id + count;
    data.next_position = data.next_id;
    state.add_topic(data);
    Ok(Fresh { first_id, bodies })
}

/// Reads the messages that are in flight or have returned to their topics.
fn read_unacknowledged(
    input: &mut Input<'_>,
    fresh: &BTreeMap<u64, Fresh>,
    last_delivery: u64,
) -> Result<BTreeMap<Key, Message>, RestoreError> {
    let mut messages = BTreeMap::new();
    let mut previous_delivery = 0;
    let mut in_flight = 0;

    for _ in 0..input.fixed()? {
        let topic = input.fixed()?;
        let delivery = input.fixed()?;
        let ack_within_ms = input.fixed()?;
        let id = input.fixed()?;
        let delivery_count = u32::from_le_bytes(input.array()?);
        let body = read_body(input)?;

        let key = Key { topic, id };
        let was_taken = fresh.get(&topic).is_some_and(|fresh| (1..fresh.first_id).contains(&id));
        if !was_taken || delivery_count == 0 || messages.contains_key(&key) {
            return Err(damaged("an unacknowledged message is unknown or duplicated"));
        }

        let mut stage = Stage::Waiting;
        if delivery != 0 || ack_within_ms != 0 {
            if delivery <= previous_delivery || last_delivery < delivery {
                return Err(damaged(BAD_DELIVERY));
            }
            if !(1..=ACK_WITHIN_MS_MAX).contains(&ack_within_ms) {
                return Err(damaged("the time for an acknowledgement is out of range"));
            }
            if in_flight == IN_FLIGHT_MAX {
                return Err(damaged("too many messages are in flight"));
            }

            previous_delivery = delivery;
            in_flight += 1;
            stage = Stage::InFlight { timer: delivery, ack_within_ms };
        }

        let progress = Progress { stage, position: id, delivery_count, delivery };
        messages.insert(key, message(id, body, progress));
    }
    Ok(messages)
}

fn read_body(input: &mut Input<'_>) -> Result<Arc<[u8]>, RestoreError> {
    let length = u32::from_le_bytes(input.array()?);
    Ok(input.body(length.into())?.into())
}

fn message(id: u64, body: Arc<[u8]>, progress: Progress) -> Message {
    let content = Content { revision: FIRST_REVISION, sent_at: 0, origin: None, body };
    Message { id, content, progress }
}
