//! Reading a snapshot.
//!
//! The new state is built separately from the current one, so an invalid snapshot changes nothing.

use std::collections::BTreeSet;
use std::io::{BufReader, ErrorKind, Read, Take};

use bytes::Bytes;

use super::{END, LENGTH_BYTES, NUMBER_MAX, RestoreError, VERSION};
use crate::check::{self, ACK_WITHIN_MS_MAX, IN_FLIGHT_MAX, MESSAGE_BYTES_MAX, TOPICS_MAX};
use crate::deliveries::{Delivered, InFlight};
use crate::hash::StateHash;
use crate::state::{State, Status, Topic};

/// Topics loaded from a snapshot, ready to replace the current state.
#[derive(Debug, Default)]
pub struct Loaded {
    state: State,
}

impl Loaded {
    /// Returns the state hash of the snapshot.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.state.hash.value()
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.state.status()
    }

    pub(crate) fn into_state(self) -> State {
        self.state
    }
}

/// Loads the output of [`Snapshot::write_to`](crate::Snapshot::write_to). The caller must already
/// have consumed the [magic bytes](crate::MAGIC). Data after the snapshot is left unread.
///
/// # Errors
/// Fails if `source` fails, or if the snapshot is truncated, damaged or in an unknown format.
pub fn load(source: &mut dyn Read) -> Result<Loaded, RestoreError> {
    let version = u32::from_le_bytes(array(source)?);
    if version != VERSION {
        return Err(RestoreError::Incompatible { found: version });
    }

    let length = u64::from_le_bytes(array(source)?);
    let mut input = Input { source: BufReader::new(source.take(length)), buffer: Vec::new() };

    let hash = StateHash::from_value(input.any_number()?);
    let next = input.number("the next creation number is out of range")?;
    let count = input.number("the number of topics is out of range")?;
    if usize::try_from(count).map_or(true, |count| count > TOPICS_MAX) {
        return Err(damaged("there are too many topics"));
    }

    let mut state = State::begin(next, hash);
    let mut last = 0;
    for _ in 0..count {
        let topic = input.topic(&state)?;
        if topic.created <= last || next <= topic.created {
            return Err(damaged("topics are out of order"));
        }
        last = topic.created;
        state.insert(topic);
    }

    input.unacknowledged(&mut state)?;
    input.end()?;
    Ok(Loaded { state })
}

struct Input<'r> {
    source: BufReader<Take<&'r mut dyn Read>>,
    /// A reusable message buffer. It grows only as data arrives, so a damaged length cannot exhaust
    /// memory.
    buffer: Vec<u8>,
}

impl Input<'_> {
    fn topic(&mut self, state: &State) -> Result<Topic, RestoreError> {
        let created = self.number("a creation number is out of range")?;
        let first = self.number("a message ID is out of range")?;
        let count = self.number("the number of messages is out of range")?;
        let bytes = self.number("the total message size is out of range")?;

        let length = u16::from_le_bytes(array(&mut self.source)?);
        self.fill(usize::from(length))?;
        let name = str::from_utf8(&self.buffer).map_err(|_| damaged("a name is not UTF-8"))?;
        if check::name(name).is_err() || state.has(name) {
            return Err(damaged("a topic name is invalid or duplicated"));
        }
        if first == 0 {
            return Err(damaged("a message ID is out of range"));
        }

        let mut topic = Topic { first, ..Topic::new(created, name) };
        for _ in 0..count {
            topic.messages.push(self.body()?);
        }
        if topic.messages.bytes() != bytes {
            return Err(damaged("the messages do not match their declared size"));
        }

        Ok(topic)
    }

    /// Reads the messages that are in flight or have returned to their topics.
    fn unacknowledged(&mut self, state: &mut State) -> Result<(), RestoreError> {
        const BAD_DELIVERY: &str = "a delivery number is out of range or out of order";
        state.last_delivery = self.number(BAD_DELIVERY)?;

        let mut seen = BTreeSet::new();
        let mut previous = 0;
        for _ in 0..self.any_number()? {
            let created = self.any_number()?;
            let delivery = self.any_number()?;
            let ack_within_ms = self.any_number()?;
            let id = self.any_number()?;
            let count = u32::from_le_bytes(array(&mut self.source)?);
            let message = Delivered { id, count, body: Bytes::copy_from_slice(self.body()?) };

            let is_taken = |topic: &Topic| (1..topic.first).contains(&id);
            if !state.topic_at(created).is_some_and(is_taken) || !seen.insert((created, id)) {
                return Err(damaged("an unacknowledged message is unknown or duplicated"));
            }

            if (delivery, ack_within_ms) == (0, 0) {
                state.change_at(created, |topic, _| topic.put_back(message));
                continue;
            }

            if delivery <= previous || state.last_delivery < delivery {
                return Err(damaged(BAD_DELIVERY));
            }
            if !(1..=ACK_WITHIN_MS_MAX).contains(&ack_within_ms) {
                return Err(damaged("the time for an acknowledgement is out of range"));
            }
            if state.in_flight.len() >= IN_FLIGHT_MAX {
                return Err(damaged("too many messages are in flight"));
            }

            previous = delivery;
            state.put_in_flight(delivery, InFlight { created, ack_within_ms, message });
        }

        Ok(())
    }

    /// Reads the length and the body of a message.
    fn body(&mut self) -> Result<&[u8], RestoreError> {
        let length = u32::from_le_bytes(array(&mut self.source)?);
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length > MESSAGE_BYTES_MAX {
            return Err(damaged("a message is too large"));
        }

        self.fill(length)?;
        Ok(&self.buffer)
    }

    /// Verifies the end marker and the declared length.
    fn end(&mut self) -> Result<(), RestoreError> {
        if array(&mut self.source)? != END {
            return Err(damaged("there is no end marker after the last topic"));
        }

        match array::<1>(&mut self.source) {
            Ok(_) => Err(damaged("there is data after the end marker")),
            // The snapshot is complete if exactly the declared length has been read.
            Err(RestoreError::Truncated) if self.source.get_ref().limit() == 0 => Ok(()),
            Err(RestoreError::Truncated) => Err(damaged("the length is wrong")),
            Err(error) => Err(error),
        }
    }

    fn any_number(&mut self) -> Result<u64, RestoreError> {
        array(&mut self.source).map(u64::from_le_bytes)
    }

    fn number(&mut self, what: &'static str) -> Result<u64, RestoreError> {
        let number = self.any_number()?;
        if number <= NUMBER_MAX { Ok(number) } else { Err(damaged(what)) }
    }

    /// Reads the next `length` bytes into the buffer.
    fn fill(&mut self, length: usize) -> Result<(), RestoreError> {
        self.buffer.clear();
        let wanted = u64::try_from(length).unwrap_or(u64::MAX);
        let found = Read::take(&mut self.source, wanted).read_to_end(&mut self.buffer)?;
        if found == length { Ok(()) } else { Err(RestoreError::Truncated) }
    }
}

fn damaged(what: &'static str) -> RestoreError {
    RestoreError::Damaged { what }
}

/// Reads the next `N` bytes.
fn array<const N: usize>(source: &mut (impl Read + ?Sized)) -> Result<[u8; N], RestoreError> {
    let mut array = [0; N];
    source.read_exact(&mut array).map_err(|error| {
        // A plain end of file means that the snapshot is truncated. If the source attached its own
        // message to the error, return that error instead.
        let is_end = error.kind() == ErrorKind::UnexpectedEof && error.get_ref().is_none();
        if is_end { RestoreError::Truncated } else { error.into() }
    })?;
    Ok(array)
}

const _: () = assert!(LENGTH_BYTES == 4, "lengths are read as 32 bits");
