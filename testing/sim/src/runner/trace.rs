//! The trace of a run: a hash that identifies it, and optional lines of text.
//!
//! The hash is always computed. Lines are formatted only on request, so they cost nothing in a
//! batch. Each line describes one event: its time in seconds, number, member or client, content and
//! result.

use std::collections::BTreeSet;
use std::fmt;
use std::fmt::{Arguments, Write};
use std::io;

use quorate_log::MemDisk;
use quorate_raft::{Index, Membership, NodeId, RoleName};
use quorate_replica::{Body, PeerMessage, RawStateMachine, Replica};

use crate::schedule::mix;
use crate::workload::Workload;
use crate::world::{Event, Machine, Tested, Time, World};

/// The trace of a run.
pub(crate) struct Trace {
    hash: u64,
    events: u64,
    /// The hashes at intervals of `every` events.
    recorded: Vec<u64>,
    every: u64,
    lines: Option<Box<dyn io::Write>>,
    line: String,
    error: Option<io::Error>,
}

impl Trace {
    /// Creates a trace that writes to `lines`, if present. Unless `every` is 0, it records the hash
    /// at intervals of `every` events.
    pub(crate) fn new(lines: Option<Box<dyn io::Write>>, every: u64) -> Self {
        Self {
            hash: 0x9ae1_6a3b_2f90_404f,
            events: 0,
            recorded: Vec::new(),
            every,
            lines,
            line: String::new(),
            error: None,
        }
    }

    /// Begins an event.
    pub(crate) fn begin(&mut self, now: Time, who: &str, what: Arguments<'_>) {
        self.events += 1;
        self.add(now);

        if self.lines.is_some() {
            let seconds = now / 1_000_000;
            let micros = now % 1_000_000;
            self.line.clear();
            let line = format_args!("{seconds:>5}.{micros:06} {:>8} {who:<4} {what}", self.events);
            self.line.write_fmt(line).expect("writing to a string succeeds");
        }
    }

    /// Appends text to the line of the current event.
    pub(crate) fn append(&mut self, what: Arguments<'_>) {
        if self.lines.is_some() {
            self.line.write_fmt(what).expect("writing to a string succeeds");
        }
    }

    /// Adds a number to the hash.
    pub(crate) fn add(&mut self, number: u64) {
        self.hash = (self.hash.rotate_left(29) ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    /// Ends the current event and writes its line.
    pub(crate) fn end(&mut self) {
        if self.every > 0 && self.events.is_multiple_of(self.every) {
            self.recorded.push(mix(self.hash));
        }

        if let Some(lines) = &mut self.lines {
            self.line.push('\n');
            if let Err(error) = lines.write_all(self.line.as_bytes()) {
                self.error = Some(error);
                self.lines = None;
            }
        }
    }

    /// Returns whether lines are written.
    pub(crate) fn is_enabled(&self) -> bool {
        self.lines.is_some()
    }

    /// Returns the number of events.
    pub(crate) fn events(&self) -> u64 {
        self.events
    }

    /// Returns the hash of all events.
    pub(crate) fn hash(&self) -> u64 {
        mix(self.hash)
    }

    /// Removes and returns the recorded hashes.
    pub(crate) fn recorded(&mut self) -> Vec<u64> {
        std::mem::take(&mut self.recorded)
    }

    /// Flushes the output. Returns an error if any lines were lost.
    pub(crate) fn finish(&mut self) -> Option<io::Error> {
        if let Some(lines) = &mut self.lines
            && let Err(error) = lines.flush()
        {
            self.error = Some(error);
        }
        self.error.take()
    }
}

impl fmt::Debug for Trace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Trace")
            .field("events", &self.events)
            .field("hash", &self.hash())
            .finish_non_exhaustive()
    }
}

/// A short description of an event.
pub(crate) struct EventSummary<'a, W: Workload> {
    pub(crate) event: &'a Event,
    pub(crate) world: &'a World<W>,
}

impl<W: Workload> fmt::Display for EventSummary<'_, W> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.event {
            Event::Arrive { message, connection } => {
                let old = if connection.is_none() { " (old)" } else { "" };
                write!(f, "from m{}{old} {}", message.from, MessageSummary(message))
            }
            Event::Timer { .. } => f.write_str("timer"),
            Event::Synced { number, .. } => write!(f, "disk job {number} ends"),
            Event::CheckpointDone { number, .. } => {
                write!(f, "a step of snapshot job {number} ends")
            }
            Event::Applied { .. } => f.write_str("apply job ends"),
            Event::AppendRead { .. } => f.write_str("log read ends"),
            Event::Start { .. } => f.write_str("start"),
            Event::Connected { peer, .. } => write!(f, "connected to m{}", peer + 1),
            Event::Disconnected { peer, .. } => write!(f, "connection to m{peer} broke"),
            Event::Continue { .. } => f.write_str("resumes"),
            Event::Fault { number } => {
                write!(f, "fault {number}: {:?}", self.world.schedule.faults[*number].action)
            }
            Event::FaultEnds { number } => write!(f, "fault {number} ends"),
            Event::Begin { .. } => f.write_str("begins"),
            Event::Request { attempt, .. } => self.world.clients.fmt_attempt(*attempt, f),
            Event::Answer { attempt } => self.world.clients.fmt_answer(*attempt, f),
            Event::Reject { attempt } => {
                let operation = self.world.clients.operation_of(*attempt);
                write!(f, "operation {operation} rejected (attempt {attempt})")
            }
            Event::Retry { operation } => write!(f, "operation {operation} retry timer"),
            Event::GiveUp { operation } => {
                let open = self.world.clients.is_open(*operation);
                let what = if open { "timed out" } else { "was answered in time" };
                write!(f, "operation {operation} {what}")
            }
            Event::Tick => f.write_str("tick"),
            Event::Inspect { .. } => f.write_str("inspect"),
            Event::Heal => f.write_str("a quorum is healed"),
            Event::CheckHealing => f.write_str("liveness check"),
            Event::CheckSteady => f.write_str("steady state check"),
            Event::Decommission { .. } => f.write_str("decommissioned"),
        }
    }
}

/// A short description of a message.
pub(crate) struct MessageSummary<'a>(pub(crate) &'a PeerMessage);

impl fmt::Display for MessageSummary<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self(message) = self;
        match &message.body {
            Body::Raft(body) => write!(f, "t{} {body:?}", message.term),
            Body::Append(append) => {
                let count: u32 = append.blocks.iter().map(|block| block.count()).sum();
                write!(
                    f,
                    "t{} Append {{ after {}, {count} entries, commit {} }}",
                    message.term, append.previous, append.commit_index
                )
            }
            Body::Proposals(proposals) => write!(
                f,
                "t{} Proposals {{ {} to {} after {} }}",
                message.term,
                proposals.last + 1 - u64::from(proposals.count),
                proposals.last,
                proposals.previous
            ),
            Body::ProposalsRejected { reason } => {
                write!(f, "t{} ProposalsRejected {reason:?}", message.term)
            }
            Body::Received { index } => write!(f, "t{} Received {index}", message.term),
            Body::Lag { lag, wants_reply } => {
                write!(f, "Lag {{ {lag:?}, wants a reply: {wants_reply} }}")
            }
            Body::Priority(report) => write!(f, "t{} {report:?}", message.term),
            Body::SnapshotRequest { last_included, delta, offset, .. } => {
                write!(f, "SnapshotRequest {{ of {last_included}, from {offset} of file {delta} }}")
            }
            Body::Digest { index, digest } => {
                write!(f, "Digest {{ {digest:016x} at {index} }}")
            }
            Body::SnapshotChunk(chunk) => write!(
                f,
                "SnapshotChunk {{ of {}, {} bytes of {} from {} }}",
                chunk.last_included,
                chunk.bytes.len(),
                chunk.file_bytes,
                chunk.offset
            ),
        }
    }
}

/// A description of a member's state after an event.
pub(crate) struct MemberSummary<'a, M: Tested> {
    pub(crate) replica: &'a Replica<MemDisk, Machine<M>>,
}

impl<M: Tested> fmt::Display for MemberSummary<'_, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let raft = self.replica.raft();
        let status = raft.status();
        write!(
            f,
            "{:?} t{} last {} durable {} commit {} applied {} state {:016x}",
            status.role,
            status.term,
            status.last,
            status.durable_index,
            status.commit_index,
            self.replica.applied().index,
            self.replica.machine().map_or(0, RawStateMachine::digest)
        )?;

        if raft.membership_index() == Index::ZERO {
            return Ok(());
        }

        let Membership { incoming, outgoing, learners, learners_next } = raft.membership();
        write!(f, " members since {}: {}", raft.membership_index(), Ids(incoming))?;
        if !outgoing.is_empty() {
            write!(f, " and {}", Ids(outgoing))?;
        }
        if !learners.is_empty() {
            write!(f, ", learners {}", Ids(learners))?;
        }
        if !learners_next.is_empty() {
            write!(f, ", next learners {}", Ids(learners_next))?;
        }

        Ok(())
    }
}

/// A list of members, shown by number and data directory.
struct Ids<'a>(&'a BTreeSet<NodeId>);

impl fmt::Display for Ids<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, id) in self.0.iter().enumerate() {
            write!(f, "{}{id}/{}", if at == 0 { "" } else { " " }, id.directory())?;
        }
        Ok(())
    }
}

/// Returns the number that represents a role in the trace hash.
pub(crate) const fn role_code(role: RoleName) -> u64 {
    match role {
        RoleName::Follower => 0,
        RoleName::PreCandidate => 1,
        RoleName::Candidate => 2,
        RoleName::Leader => 3,
    }
}

/// Defines an enum whose variants each have a name and a one-line description. The description is
/// the variant's doc comment.
macro_rules! named {
    (
        $(#[doc = $about:literal])*
        pub enum $list:ident {
            $($(#[doc = $doc:literal])* $variant:ident = $name:literal,)*
        }
    ) => {
        $(#[doc = $about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $list {
            $($(#[doc = $doc])* $variant,)*
        }

        impl $list {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns a one-line description.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self {
                    $(Self::$variant => concat!($($doc),*),)*
                }
            }
        }
    };
}

pub(crate) use named;
