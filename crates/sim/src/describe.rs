//! Events and members as short texts, for the lines of a trace.

use std::collections::BTreeSet;
use std::fmt;

use quorate_log::MemDisk;
use quorate_raft::{Index, Membership, NodeId, RoleName};
use quorate_replica::{Body, PeerMessage, Replica, StateMachine};

use crate::workload::Workload;
use crate::world::state_machine::{Machine, Tested};
use crate::world::{Event, World};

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
            Event::SnapshotDone { number, .. } => write!(f, "snapshot job {number} ends"),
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
            Event::Inspect { .. } => f.write_str("inspect"),
            Event::Heal => f.write_str("a quorum is healed"),
            Event::CheckHealing => f.write_str("liveness check"),
            Event::Decommission { .. } => f.write_str("decommissioned"),
        }
    }
}

struct MessageSummary<'a>(&'a PeerMessage);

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
                    message.term, append.previous, append.commit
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
            Body::ProposalsRefused { through } => {
                write!(f, "t{} ProposalsRefused {{ through {through} }}", message.term)
            }
            Body::ProposalsUnwelcome { is_full } => {
                write!(f, "t{} ProposalsUnwelcome full: {is_full}", message.term)
            }
            Body::ProposalsOverloaded => write!(f, "t{} ProposalsOverloaded", message.term),
            Body::SnapshotRequest { point, offset } => {
                write!(f, "SnapshotRequest {{ of {point}, from {offset} }}")
            }
            Body::Digest { index, digest } => {
                write!(f, "Digest {{ {digest:016x} at {index} }}")
            }
            Body::SnapshotChunk(chunk) => write!(
                f,
                "SnapshotChunk {{ of {}, {} bytes of {} from {} }}",
                chunk.point,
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
            status.durable,
            status.commit,
            self.replica.applied().index,
            self.replica.machine().digest()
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
