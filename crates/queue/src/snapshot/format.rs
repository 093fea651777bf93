//! The encoding of the head, and of the contents of the messages.
//!
//! The head lists the progress of the messages as *runs*. A backlog is one run, so it adds only a
//! few bytes to each checkpoint.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read};
use std::sync::Arc;

use super::stream::{Input, Output, write_name};
use super::{RestoreError, Snapshot, damaged};
use crate::check::ACK_WITHIN_MS_MAX;
use crate::hash::StateHash;
use crate::messages::{Content, Key, Message, number};
use crate::progress::{Attempts, Progress, Stage};
use crate::state::{Counters, FIRST_REVISION, State};
use crate::superseded::Superseded;
use crate::topic::{Settings, TopicData};

pub(super) const VERSION: u32 = 6;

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
pub(super) struct Run {
    pub(super) length: u64,
    pub(super) first_id: u64,
    first: Progress,
}

impl Run {
    /// Returns the progress of the message that has `offset` predecessors in the run.
    pub(super) fn progress_at(&self, offset: u64) -> Progress {
        let position = if self.first.position == 0 { 0 } else { self.first.position + offset };
        Progress { position, ..self.first.clone() }
    }

    fn is_continued_by(&self, message: &Message) -> bool {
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
    let Counters { hash, next_topic, last_delivery, revision, last_deleted_id } = snapshot.counters;
    out.fixed(hash.value())?;
    out.varints(&[next_topic, last_delivery, revision, last_deleted_id])?;
    out.varints(&[number(snapshot.topics.len())])?;

    for topic in &snapshot.topics {
        out.varints(&[topic.created])?;
        write_name(out, &topic.name)?;

        out.varints(&[topic.next_id, topic.next_position])?;
        out.varints(&topic.settings.to_numbers())?;
        write_runs(topic, out)?;
    }
    Ok(())
}

fn write_runs(topic: &TopicData, out: &mut Output<'_>) -> io::Result<()> {
    let mut messages = topic.messages.iter().peekable();
    let mut previous_end = 0;

    while let Some(first) = messages.next() {
        let mut run = Run { length: 1, first_id: first.id, first: first.progress.clone() };
        while messages.next_if(|message| run.is_continued_by(message)).is_some() {
            run.length += 1;
        }

        out.varints(&[run.length, run.first_id - previous_end])?;
        write_progress(&run.first, out)?;
        previous_end = run.first_id + run.length;
    }
    out.varints(&[LIST_END])
}

fn write_progress(progress: &Progress, out: &mut Output<'_>) -> io::Result<()> {
    out.varints(&progress.to_numbers())?;
    out.varints(&[progress.attempts.is_some().into()])?;
    let Some(attempts) = &progress.attempts else { return Ok(()) };

    out.varints(&attempts.to_numbers())?;
    if let Some(superseded) = attempts.superseded {
        out.varints(&superseded.to_numbers())?;
    }

    let text = progress.reported_error();
    out.varints(&[number(text.len())])?;
    out.bytes(text.as_bytes())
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
    out.varints(&[*id, content.revision, content.sent_ms, number(content.body.len())])?;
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
        let [next_topic, last_delivery, revision, last_deleted_id, count] = input.varints()?;
        if revision < FIRST_REVISION {
            return Err(damaged("the revision is out of range"));
        }

        let state =
            State::new(Counters { hash, next_topic, last_delivery, revision, last_deleted_id });
        let mut loader = Self { state, missing: BTreeMap::new() };

        for _ in 0..count {
            let data = read_topic(input, &loader.state)?;
            loader.missing.insert(data.created, read_runs(input, data.next_id, last_delivery)?);
            loader.state.add_topic(data);
        }
        Ok(loader)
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
        let State { counters, timers, deliveries, windows, .. } = &self.state;
        let Progress { stage, delivery, delivery_count, .. } = message.progress;

        let previous = self.state.topic(topic).data.messages.iter().next_back();
        let revision_min = previous.map_or(FIRST_REVISION, |previous| previous.content.revision);
        if !(revision_min..=counters.revision).contains(&message.content.revision) {
            return Err(damaged("the revisions of the messages are out of order"));
        }

        let superseded = message.progress.superseded();
        let mut window_starts = superseded.iter().flat_map(Superseded::window_starts);
        let is_duplicated = deliveries.contains_key(&delivery)
            || window_starts.any(|start| windows.contains_key(&start));
        if counters.last_delivery < delivery || is_duplicated {
            return Err(damaged("a delivery number is out of range or duplicated"));
        }

        let is_valid = match stage {
            Stage::Waiting | Stage::Dead(_) => true,
            Stage::Delayed { .. } => delivery == 0,
            Stage::InFlight { timer, ack_within_ms, .. } => {
                let was_delivered = delivery != 0 && delivery_count != 0;
                let is_new_timer = timer <= counters.last_delivery && !timers.contains_key(&timer);
                let has_valid_time = (1..=ACK_WITHIN_MS_MAX).contains(&ack_within_ms);
                was_delivered && is_new_timer && has_valid_time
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

    let [next_id, next_position] = input.varints()?;
    if next_id == 0 || next_position == 0 {
        return Err(damaged("a message ID is out of range"));
    }

    data.next_id = next_id;
    data.next_position = next_position;

    let settings = Settings::from_numbers(input.any_varints()?);
    data.settings = settings.ok_or_else(|| damaged("a setting of a topic is out of range"))?;
    Ok(data)
}

fn read_runs(
    input: &mut Input<'_>,
    next_id: u64,
    last_delivery: u64,
) -> Result<VecDeque<Run>, RestoreError> {
    let mut runs = VecDeque::new();
    let mut previous_end = 0;

    while let Some(length) = next_element(input)? {
        let [gap] = input.varints()?;
        let first = read_progress(input, last_delivery)?;

        let first_id = previous_end + gap;
        previous_end = first_id + length;
        if first_id == 0 || next_id < previous_end {
            return Err(damaged("a message ID is out of range"));
        }
        runs.push_back(Run { length, first_id, first });
    }
    Ok(runs)
}

fn read_progress(input: &mut Input<'_>, last_delivery: u64) -> Result<Progress, RestoreError> {
    let invalid = || damaged("the stage of a message is invalid");
    let mut progress = Progress::from_numbers(input.varints()?).ok_or_else(invalid)?;

    match input.varints()? {
        [0] => {}
        [1] => progress.attempts = Some(Arc::new(read_attempts(input, last_delivery)?)),
        [_] => return Err(invalid()),
    }
    Ok(progress)
}

fn read_attempts(input: &mut Input<'_>, last_delivery: u64) -> Result<Attempts, RestoreError> {
    let invalid = || damaged("the earlier attempts of a message are invalid");

    let numbers: [u64; 3] = input.varints()?;
    let superseded = match numbers {
        [.., 0] => None,
        [.., 1] => {
            let superseded = Superseded::from_numbers(input.any_varints()?, last_delivery);
            Some(superseded.ok_or_else(invalid)?)
        }
        [..] => return Err(invalid()),
    };

    Attempts::from_numbers(numbers, superseded, input.error_text()?).ok_or_else(invalid)
}

pub(super) fn read_content(input: &mut Input<'_>) -> Result<Content, RestoreError> {
    let [revision, sent_ms, length] = input.varints()?;
    Ok(Content { revision, sent_ms, body: input.body(length)?.into() })
}
