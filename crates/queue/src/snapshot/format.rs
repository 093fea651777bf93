//! The encoding of the head, and of the contents of the messages.
//!
//! The head lists the progress of the messages as *runs*. A backlog is one run, so it adds only a
//! few bytes to each checkpoint.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

use quorate_proto::v1::dead_letter::Reason;

use super::stream::{Input, Output, check_topic_count, write_name};
use super::{RestoreError, Snapshot, damaged};
use crate::Clock;
use crate::check::{ACK_WITHIN_MS_MAX, DELAY_MS_MAX, IN_FLIGHT_MAX};
use crate::hash::StateHash;
use crate::messages::{Content, Key, Message, Origin, Progress, Stage, number};
use crate::state::{Counters, FIRST_REVISION, State};
use crate::topic::{AgeMark, Settings, TopicData};

pub(super) const VERSION: u32 = 5;

/// The number that ends a list. No element begins with it.
const LIST_END: u64 = 0;

/// The values of the field that follows the head.
const CONTENTS_IN_DELTAS: u64 = 0;
const CONTENTS_FOLLOW: u64 = 1;

/// The size at which a part of the contents ends.
const PART_BYTES: u64 = quorate_codec::PAGE_BYTES as u64;

/// The position at which the next part of the contents begins.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// The number of complete topics.
    pub(super) topics: usize,
    /// The next message, if a part has ended inside a topic.
    pub(super) id: Option<u64>,
}

/// Messages with consecutive IDs and the same progress. Their positions are consecutive too, unless
/// they are delayed.
#[derive(Clone, Copy)]
pub(super) struct Run {
    pub(super) length: u64,
    pub(super) first_id: u64,
    first: Progress,
}

impl Run {
    /// Returns the progress of the message that has `offset` predecessors in the run.
    pub(super) fn progress_at(self, offset: u64) -> Progress {
        let position = if self.first.position == 0 { 0 } else { self.first.position + offset };
        Progress { position, ..self.first }
    }

    fn is_continued_by(self, message: &Message) -> bool {
        let is_next = message.id == self.first_id + self.length;
        is_next && message.progress == self.progress_at(self.length)
    }
}

pub(super) fn write_head(snapshot: &Snapshot, out: &mut Output<'_>) -> io::Result<()> {
    write_topics(snapshot, out)?;
    out.varints(&[CONTENTS_IN_DELTAS])
}

pub(super) fn write_whole(snapshot: &Snapshot, out: &mut Output<'_>) -> io::Result<()> {
    write_topics(snapshot, out)?;
    out.varints(&[CONTENTS_FOLLOW])?;
    write_contents(snapshot, 0, out)
}

fn write_topics(snapshot: &Snapshot, out: &mut Output<'_>) -> io::Result<()> {
    let Counters { hash, next_topic, last_delivery, revision, clock } = snapshot.counters;
    out.fixed(hash.value())?;
    out.fixed(clock.term)?;
    out.varints(&[next_topic, last_delivery, revision, clock.ms, number(snapshot.topics.len())])?;

    for topic in &snapshot.topics {
        out.varints(&[topic.created])?;
        write_name(out, &topic.name)?;

        let Settings { max_deliveries, dead_letter_topic, max_bytes, max_age_ms } = topic.settings;
        out.varints(&[topic.next_id, topic.next_position])?;
        out.varints(&[max_deliveries.into(), dead_letter_topic, max_age_ms, max_bytes])?;

        let ages = &topic.ages;
        out.varints(&[ages.expired_end, ages.swept_end, number(ages.marks.len())])?;
        ages.marks.iter().try_for_each(|mark| out.varints(&[mark.id_end, mark.clock]))?;

        write_runs(topic, out)?;
    }
    Ok(())
}

fn write_runs(topic: &TopicData, out: &mut Output<'_>) -> io::Result<()> {
    let mut messages = topic.messages.iter().peekable();
    let mut previous_end = 0;

    while let Some(first) = messages.next() {
        let mut run = Run { length: 1, first_id: first.id, first: first.progress };
        while messages.next_if(|message| run.is_continued_by(message)).is_some() {
            run.length += 1;
        }

        out.varints(&[run.length, run.first_id - previous_end])?;
        out.varints(&run.first.to_numbers())?;
        previous_end = run.first_id + run.length;
    }
    out.varints(&[LIST_END])
}

/// Writes the contents of the messages that arrived after a revision.
pub(super) fn write_contents(
    snapshot: &Snapshot,
    after: u64,
    out: &mut Output<'_>,
) -> io::Result<()> {
    let mut next = Some(Position::default());
    while let Some(position) = next {
        next = write_part(snapshot, after, position, out)?;
    }
    Ok(())
}

/// Writes one part of [`write_contents`]. Returns the position of the next part, if there is one.
pub(super) fn write_part(
    snapshot: &Snapshot,
    after: u64,
    mut from: Position,
    out: &mut Output<'_>,
) -> io::Result<Option<Position>> {
    let end = out.length() + PART_BYTES;

    for (topics, topic) in snapshot.topics.iter().enumerate().skip(from.topics) {
        let resumed_id = from.id.take();
        let first_id = resumed_id.or_else(|| topic.messages.first_id_after(after));
        let Some(first_id) = first_id else { continue };
        if resumed_id.is_none() {
            out.varints(&[topic.created])?;
        }

        for message in topic.messages.iter_from(first_id) {
            if end <= out.length() {
                return Ok(Some(Position { topics, id: Some(message.id) }));
            }
            write_content(message, out)?;
        }
        out.varints(&[LIST_END])?;
    }

    out.varints(&[LIST_END])?;
    Ok(None)
}

fn write_content(Message { id, content, .. }: &Message, out: &mut Output<'_>) -> io::Result<()> {
    out.varints(&[*id, content.revision, content.sent_at])?;
    match content.origin.as_deref() {
        None => out.varints(&[0])?,
        Some(&Origin { key, first_topic, delivery_count, reason }) => {
            let is_too_old = reason == Reason::MaxAge;
            out.varints(&[key.topic, key.id, delivery_count.into(), is_too_old.into()])?;
            out.varints(&[first_topic])?;
        }
    }

    out.varints(&[number(content.body.len())])?;
    out.bytes(&content.body)
}

/// A state whose messages are known by their progress, and wait for their contents.
pub(super) struct Loader {
    pub(super) state: State,
    /// The runs of the messages that are still missing, by topic.
    pub(super) missing: BTreeMap<u64, VecDeque<Run>>,
}

pub(super) fn read(input: &mut Input<'_>, deltas: Vec<impl Read>) -> Result<State, RestoreError> {
    let mut loader = Loader::read_topics(input)?;

    for mut delta in deltas {
        let mut input = Input::new(&mut delta, u64::MAX);
        loader.read_contents(&mut input)?;
        input.expect_end()?;
    }

    match input.varints()? {
        [CONTENTS_IN_DELTAS] => {}
        [CONTENTS_FOLLOW] => loader.read_contents(input)?,
        [_] => return Err(damaged("the location of the contents is unknown")),
    }

    if loader.missing.values().any(|runs| !runs.is_empty()) {
        return Err(damaged("the content of a message is missing"));
    }
    Ok(loader.state)
}

impl Loader {
    pub(super) fn read_topics(input: &mut Input<'_>) -> Result<Self, RestoreError> {
        let hash = StateHash::from_value(input.fixed()?);
        let term = input.fixed()?;
        let [next_topic, last_delivery, revision, ms, count] = input.varints()?;
        check_topic_count(count)?;
        if revision < FIRST_REVISION {
            return Err(damaged("the revision is out of range"));
        }

        let clock = Clock { ms, term };
        let state = State::new(Counters { hash, next_topic, last_delivery, revision, clock });
        let mut loader = Self { state, missing: BTreeMap::new() };

        for _ in 0..count {
            let data = read_topic(input, &loader.state)?;
            loader.missing.insert(data.created, read_runs(input, data.next_id)?);
            loader.state.add_topic(data);
        }

        loader.check_dead_letter_topics()?;
        Ok(loader)
    }

    fn check_dead_letter_topics(&self) -> Result<(), RestoreError> {
        for topic in self.state.topics() {
            let Settings { max_deliveries, dead_letter_topic, .. } = topic.data.settings;
            let is_valid = match dead_letter_topic {
                0 => max_deliveries == 0,
                other => other != topic.data.created && self.state.get_topic(other).is_some(),
            };
            if !is_valid {
                return Err(damaged("a dead-letter topic is missing"));
            }
        }
        Ok(())
    }

    /// Adds the missing messages whose contents are in `input`, and skips the other contents.
    ///
    /// IDs rise with revisions, so deltas in their order present each topic's messages in order.
    fn read_contents(&mut self, input: &mut Input<'_>) -> Result<(), RestoreError> {
        while let Some(topic) = next_element(input)? {
            while let Some(id) = next_element(input)? {
                let content = read_content(input)?;
                let key = Key { topic, id };
                let Some(progress) = self.take_missing(key) else { continue };
                self.insert(topic, Message { id, content, progress })?;
            }
        }
        Ok(())
    }

    /// Adds a message after the others of its topic.
    pub(super) fn insert(&mut self, topic: u64, message: Message) -> Result<(), RestoreError> {
        self.check_message(topic, &message)?;
        self.state.insert(topic, message);
        Ok(())
    }

    /// Returns the progress of a message, if it is the next one that its topic lacks.
    fn take_missing(&mut self, key: Key) -> Option<Progress> {
        let runs = self.missing.get_mut(&key.topic)?;
        let run = runs.pop_front_if(|run| run.first_id == key.id)?;

        if run.length > 1 {
            let first = run.progress_at(1);
            runs.push_front(Run { length: run.length - 1, first_id: key.id + 1, first });
        }
        Some(run.first)
    }

    /// Rejects a message that would break the indexes, or that no command could have left.
    fn check_message(&self, topic: u64, message: &Message) -> Result<(), RestoreError> {
        let State { counters, timers, deliveries, .. } = &self.state;
        let Progress { stage, delivery, delivery_count, .. } = message.progress;

        let previous = self.state.topic(topic).data.messages.iter().next_back();
        let revision_min = previous.map_or(FIRST_REVISION, |previous| previous.content.revision);
        if !(revision_min..=counters.revision).contains(&message.content.revision) {
            return Err(damaged("the revisions of the messages are out of order"));
        }

        if counters.last_delivery < delivery || deliveries.contains_key(&delivery) {
            return Err(damaged("a delivery number is out of range or duplicated"));
        }

        let is_valid = match stage {
            Stage::Waiting => true,
            Stage::Delayed { .. } => delivery == 0,
            Stage::Unstarted { revision, delay_ms } => {
                delivery == 0 && revision <= counters.revision && delay_ms <= DELAY_MS_MAX
            }
            Stage::InFlight { timer, ack_within_ms } => {
                let was_delivered = delivery != 0 && delivery_count != 0;
                let is_new_timer = timer <= counters.last_delivery && !timers.contains_key(&timer);
                let has_valid_time = (1..=ACK_WITHIN_MS_MAX).contains(&ack_within_ms);
                was_delivered && is_new_timer && has_valid_time && timers.len() < IN_FLIGHT_MAX
            }
        };
        if is_valid { Ok(()) } else { Err(damaged("the stage of a message is invalid")) }
    }
}

/// Reads the number with which the next element of a list begins, or the end of that list.
pub(super) fn next_element(input: &mut Input<'_>) -> Result<Option<u64>, RestoreError> {
    let [first] = input.varints()?;
    Ok((first != LIST_END).then_some(first))
}

/// Reads the fields of a topic that precede its runs.
fn read_topic(input: &mut Input<'_>, state: &State) -> Result<TopicData, RestoreError> {
    let [created] = input.varints()?;
    let mut data = input.topic(state, created)?;

    let [next_id, next_position, max_deliveries, dead_letter_topic, max_age_ms] =
        input.varints()?;
    let max_bytes = input.any_varint()?;
    let Ok(max_deliveries) = u32::try_from(max_deliveries) else {
        return Err(damaged("a limit on deliveries is out of range"));
    };
    if next_id == 0 || next_position == 0 {
        return Err(damaged("a message ID is out of range"));
    }

    data.next_id = next_id;
    data.next_position = next_position;
    data.settings = Settings { max_deliveries, dead_letter_topic, max_bytes, max_age_ms };

    let [expired_end, swept_end, marks] = input.varints()?;
    data.ages.expired_end = expired_end;
    data.ages.swept_end = swept_end;
    for _ in 0..marks {
        let [id_end, clock] = input.varints()?;
        data.ages.marks.push_back(AgeMark { id_end, clock });
    }
    Ok(data)
}

fn read_runs(input: &mut Input<'_>, next_id: u64) -> Result<VecDeque<Run>, RestoreError> {
    let mut runs = VecDeque::new();
    let mut previous_end = 0;

    while let Some(length) = next_element(input)? {
        let [gap] = input.varints()?;
        let Some(first) = Progress::from_numbers(input.varints()?) else {
            return Err(damaged("the stage of a message is invalid"));
        };

        let first_id = previous_end + gap;
        previous_end = first_id + length;
        if first_id == 0 || next_id < previous_end {
            return Err(damaged("a message ID is out of range"));
        }
        runs.push_back(Run { length, first_id, first });
    }
    Ok(runs)
}

pub(super) fn read_content(input: &mut Input<'_>) -> Result<Content, RestoreError> {
    let [revision] = input.varints()?;
    let sent_at = input.any_varint()?;

    let origin = match input.varints()? {
        [0] => None,
        [topic] => Some(Arc::new(read_origin(input, topic)?)),
    };

    let [length] = input.varints()?;
    Ok(Content { revision, sent_at, origin, body: input.body(length)?.into() })
}

fn read_origin(input: &mut Input<'_>, topic: u64) -> Result<Origin, RestoreError> {
    let invalid = || damaged("the origin of a dead letter is invalid");
    let [id, delivery_count, is_too_old, first_topic] = input.varints()?;

    let reason = match is_too_old {
        0 => Reason::MaxDeliveries,
        1 => Reason::MaxAge,
        _ => return Err(invalid()),
    };
    let delivery_count = u32::try_from(delivery_count).map_err(|_| invalid())?;
    Ok(Origin { key: Key { topic, id }, first_topic, delivery_count, reason })
}
