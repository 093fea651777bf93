//! Snapshots of all topics and their messages (`docs/internals/snapshots.md`).
//!
//! The *head* has the topics and the progress of their messages. The contents of the messages
//! follow the head, or lie in *deltas*. A delta has the contents that arrived after a revision, and
//! that still existed when it was written.
//!
//! The bytes depend only on the applied commands. A snapshot includes its own length, so other data
//! may follow it.
//!
//! # Invariants
//!
//! - Topics appear in creation order, and all declared totals match the content. A snapshot that
//!   violates this is rejected.
//! - No input causes a panic in [`load`] or in later commands. Loaded counters are at most
//!   [`NUMBER_MAX`], so they cannot overflow.
//!
//! # Out of scope
//!
//! The enclosing file stores the cluster identity, the log position and checksums.

mod delta;
mod format;
mod salvage;
mod stream;

use std::io::{self, Read, Write};
use std::sync::Arc;

pub use self::salvage::{LostMessages, Remains};
use self::stream::{Input, Output, array};
use crate::hash::StateHash;
use crate::messages::number;
use crate::state::{Counters, Notices, State, Status};
use crate::topic::{Amount, TopicData};

/// The reason for rejecting a snapshot.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    /// The input ends too early.
    #[error("the topic snapshot is truncated: the end marker is missing")]
    Truncated,
    /// The snapshot contains an invalid value or is out of order.
    #[error("the topic snapshot is damaged: {what}")]
    Damaged {
        /// A description of the damage.
        what: &'static str,
    },
    /// Another version of quorate wrote the snapshot.
    #[error("topic snapshot format {found} is unknown; use the version that wrote it")]
    Incompatible {
        /// The format version of the snapshot.
        found: u32,
    },
    /// The bytes could not be read.
    #[error("cannot read the topics: {0}")]
    Read(#[from] io::Error),
}

impl From<RestoreError> for io::Error {
    /// Maps format errors to [`io::ErrorKind::InvalidData`].
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Read(error) => error,
            RestoreError::Truncated
            | RestoreError::Damaged { .. }
            | RestoreError::Incompatible { .. } => Self::new(io::ErrorKind::InvalidData, error),
        }
    }
}

/// The first bytes of a topic snapshot, in every format version.
pub const MAGIC: [u8; 8] = *b"quorqu\r\n";

/// The end marker.
const END: [u8; 8] = *b"\nquoend\n";

/// The estimated size of a topic's fields, and of a message's fields without its body.
const TOPIC_FIELDS_BYTES: u64 = 64;
const MESSAGE_FIELDS_BYTES: u64 = 16;

/// The largest counter value accepted from a snapshot. No real counter reaches it, and the sum of
/// two such values cannot overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 60;

/// A point-in-time copy of all topics. It shares message memory with the live state.
#[derive(Clone, Debug)]
pub struct Snapshot {
    counters: Counters,
    /// The topics in creation order.
    topics: Vec<TopicData>,
    status: Status,
    /// The messages in all stages.
    all: Amount,
    /// The reference by which the state counts its snapshots.
    _counted: Arc<()>,
}

impl Snapshot {
    pub(crate) fn new(state: &State) -> Self {
        let topics = state.topics().map(|topic| topic.data.clone()).collect();
        Self {
            counters: state.counters,
            topics,
            status: state.status(),
            all: state.all,
            _counted: Arc::clone(&state.snapshots),
        }
    }

    /// Returns whether no topic was ever created. Such a snapshot need not be written.
    #[must_use]
    pub fn is_untouched(&self) -> bool {
        self.counters.hash == StateHash::UNTOUCHED
    }

    /// Returns the state hash of the snapshot.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.counters.hash.value()
    }

    /// Returns the totals over all topics.
    #[must_use]
    pub fn status(&self) -> Status {
        self.status
    }

    /// Returns the number of messages in all states.
    #[must_use]
    pub fn message_count(&self) -> u64 {
        self.all.messages
    }

    /// Returns the revision at which a delta of this snapshot ends. It is equal on all members, and
    /// rises with each new message.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.counters.revision
    }

    /// Returns the approximate size of the whole snapshot, or of a delta with all messages.
    #[must_use]
    pub fn bytes_estimate(&self) -> u64 {
        let topic_bytes = number(self.topics.len()) * TOPIC_FIELDS_BYTES;
        topic_bytes + self.all.messages * MESSAGE_FIELDS_BYTES + self.all.bytes
    }

    /// Writes the whole snapshot without holding a lock. Members that applied the same commands
    /// write identical bytes, on every call. `out` is not flushed.
    ///
    /// # Errors
    /// Fails if `out` fails. The partial output is not a valid snapshot.
    pub fn write_to(&self, out: &mut dyn Write) -> io::Result<()> {
        write_framed(out, |out| format::write_whole(self, out))
    }

    /// Like [`Self::write_to`], but omits the contents of the messages. [`load`] then needs deltas
    /// that cover all revisions up to [`Self::revision`].
    ///
    /// # Errors
    /// Fails if `out` fails.
    pub fn write_head(&self, out: &mut dyn Write) -> io::Result<()> {
        write_framed(out, |out| format::write_head(self, out))
    }

    /// Writes the contents of the messages that arrived after a revision; 0 selects all of them.
    /// The delta serves this snapshot and every later one, but no earlier one.
    ///
    /// # Errors
    /// Fails if `out` fails.
    pub fn write_delta(&self, after: u64, out: &mut dyn Write) -> io::Result<()> {
        let mut out = Output::to(out);
        format::write_contents(self, after, &mut out)?;
        out.finish()
    }
}

/// Writes the magic, the version, the length, the output of `write`, and the end marker.
fn write_framed(
    out: &mut dyn Write,
    write: impl Fn(&mut Output<'_>) -> io::Result<()>,
) -> io::Result<()> {
    // This pass copies no body.
    let mut counter = Output::counting();
    write(&mut counter)?;
    let length = counter.length() + number(END.len());

    let mut out = Output::to(out);
    out.bytes(&MAGIC)?;
    out.bytes(&format::VERSION.to_le_bytes())?;
    out.fixed(length)?;
    write(&mut out)?;
    out.bytes(&END)?;
    out.finish()
}

/// Topics loaded from a snapshot, ready to replace the current state.
#[derive(Debug, Default)]
pub struct Loaded {
    state: State,
}

impl Loaded {
    fn new(mut state: State) -> Self {
        // The observer hears only that all topics were replaced.
        state.notices = Notices::default();
        Self { state }
    }

    /// Returns the state hash of the snapshot.
    #[must_use]
    pub fn state_hash(&self) -> u64 {
        self.state.counters.hash.value()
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

/// Loads the output of [`Snapshot::write_to`], or that of [`Snapshot::write_head`] with its
/// `deltas`. Those are ordered oldest first, may overlap, and may come from different members.
///
/// The caller must already have consumed the [magic bytes](MAGIC). Data after the snapshot is left
/// unread. The new state is separate from the current one, so an invalid snapshot changes nothing.
///
/// # Errors
/// Fails if a source fails, or if the snapshot is truncated, damaged or in an unknown format.
pub fn load(
    source: &mut dyn Read,
    deltas: Vec<Box<dyn Read + Send>>,
) -> Result<Loaded, RestoreError> {
    load_with_contents(source, deltas)
}

/// Works like [`load`], for deltas from any kind of reader.
///
/// # Errors
/// Fails like [`load`].
pub fn load_with_contents(
    source: &mut dyn Read,
    deltas: Vec<impl Read>,
) -> Result<Loaded, RestoreError> {
    let mut input = open(source)?;
    let state = format::read(&mut input, deltas)?;

    if input.array()? != END {
        return Err(damaged("there is no end marker after the last topic"));
    }
    input.expect_end()?;
    if !input.has_reached_limit() {
        return Err(damaged("the length is wrong"));
    }

    Ok(Loaded::new(state))
}

/// Reads the version and the length, which follow the magic bytes.
fn open(source: &mut dyn Read) -> Result<Input<'_>, RestoreError> {
    let version = u32::from_le_bytes(array(source)?);
    if version != format::VERSION {
        return Err(RestoreError::Incompatible { found: version });
    }

    let length = u64::from_le_bytes(array(source)?);
    Ok(Input::new(source, length))
}

fn damaged(what: &'static str) -> RestoreError {
    RestoreError::Damaged { what }
}
