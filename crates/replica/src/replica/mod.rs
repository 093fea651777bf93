//! The [`Replica`], which passes each input to the part that owns it, and executes the changes
//! that the parts request from each other.

mod apply;
mod inputs;
mod leadership;
mod members;
mod open;
mod poll;
pub(crate) mod pull;

use std::collections::BTreeSet;

use quorate_log::{Disk, Log};
use quorate_raft::{EntryId, Instant, NodeId, Raft, Status, WantedSnapshot};

use crate::availability::Monitor;
use crate::availability::priority::Priorities;
use crate::checkpoint::Checkpoints;
use crate::checkpoint::stored::Deltas;
use crate::consensus::Consensus;
use crate::consistency::Checks;
use crate::context::{Context, Outbox};
use crate::effects::Effects;
use crate::limits::Limits;
use crate::machine::Machine;
use crate::proposals::Proposer;
use crate::proposals::progress::RequestProgress;
use crate::proposals::slow_disk::SlowDiskDetector;
use crate::reads::Reads;
use crate::replacement::PeerDirectories;
use crate::state_machine::RawStateMachine;
use crate::upgrade::Versions;

/// A cluster member without threads, sockets or clocks. See the crate documentation.
///
/// Call [`Self::poll`] after every `&mut self` method except [`Self::pull`].
///
/// The methods are in the folder `replica`: `open.rs`, `inputs.rs`, the main loop in `poll.rs`,
/// `apply.rs`, `pull.rs`, `members.rs` and `leadership.rs`. The accessors are in `mod.rs`.
#[derive(Debug)]
pub struct Replica<D: Disk, M: RawStateMachine> {
    consensus: Consensus<D>,
    machine: Machine<M>,
    checkpoints: Checkpoints<D>,
    proposer: Proposer,
    reads: Reads,
    checks: Checks,
    versions: Versions,
    peer_directories: PeerDirectories,
    monitor: Monitor,
    priorities: Priorities,
    slow_disk: SlowDiskDetector,
    /// The peers for which entries are being read from disk.
    reading_for: BTreeSet<NodeId>,
    /// The core's pending request for a snapshot.
    wanted: Option<WantedSnapshot>,
    limits: Limits,
    outbox: Outbox,
    /// The output since the last poll, except for the messages and notices in `outbox`.
    effects: Effects<D, M, M::Reply>,
}

/// Returns the read-only view of the member that is passed to the parts. This is a free function,
/// because a method would borrow the whole replica, and no part could be changed while the view
/// exists.
fn context<'a, D: Disk, M: RawStateMachine>(
    now: Instant,
    consensus: &'a Consensus<D>,
    machine: &'a Machine<M>,
) -> Context<'a> {
    Context {
        now,
        election_timeout: consensus.setup.election_timeout,
        raft: &consensus.raft,
        members: consensus.members(),
        history: consensus.history(),
        disk_space: consensus.log.disk_space(),
        machine: machine.status(consensus.log.base().index),
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the cluster id. It equals the id in [`crate::Setup::identity`] unless a new cluster
    /// was forced.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.consensus.setup.cluster
    }

    /// Returns the last applied entry.
    #[must_use]
    pub fn applied(&self) -> EntryId {
        self.machine.applied()
    }

    /// Returns the last entry of the newest local snapshot, or zero without a snapshot.
    #[must_use]
    pub fn last_included(&self) -> EntryId {
        self.checkpoints.last_included()
    }

    /// Returns the deltas in chain 0 of the newest checkpoint.
    #[must_use]
    pub fn deltas(&self) -> Deltas<D> {
        self.checkpoints.newest().map_or(Deltas(Vec::new()), |newest| newest.chains.get(0))
    }

    /// Returns the chains of the newest checkpoint by number, up to the last one that has deltas.
    #[must_use]
    pub fn chains(&self) -> Vec<Deltas<D>> {
        self.checkpoints.chains()
    }

    /// Returns whether a snapshot is requested or being written.
    #[must_use]
    pub fn is_taking_snapshot(&self) -> bool {
        self.checkpoints.is_requested() || self.checkpoints.is_writing()
    }

    /// Returns whether another snapshot would free much disk space. Returns false while a peer
    /// still needs the data that the snapshot would remove.
    ///
    /// Deltas and value files that the newest snapshot has replaced stay on disk, because the
    /// previous snapshot still uses them. To remove them, apply any entry, and call
    /// [`Self::take_snapshot`].
    #[must_use]
    pub fn has_replaced_files(&self, now: Instant) -> bool {
        let context = context(now, &self.consensus, &self.machine);
        self.checkpoints.has_replaced_files(&context, &self.proposer.admission)
    }

    /// Returns whether there is disk space for proposals, both locally and, as far as is known, on
    /// a quorum.
    #[must_use]
    pub fn has_disk_space(&self, now: Instant) -> bool {
        let context = context(now, &self.consensus, &self.machine);
        self.proposer.admission.has_disk_space(&context)
    }

    /// Returns the members whose disks are known to be full.
    pub fn members_with_full_disk(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        let context = context(now, &self.consensus, &self.machine);
        self.proposer.admission.members_with_full_disk(&context).into_iter()
    }

    /// Returns the status of the Raft core.
    #[must_use]
    pub fn status(&self) -> Status {
        self.raft().status()
    }

    /// Returns the number of pending proposals from this member's clients.
    #[must_use]
    pub fn pending_proposals(&self) -> u64 {
        self.proposer.own.count()
    }

    /// Returns the progress of the requests. Call this after [`Self::poll`].
    #[must_use]
    pub fn request_progress(&self) -> RequestProgress {
        let confirmed = self.reads.last_confirmed().map(|read| read.ticket);
        self.proposer.progress(self.raft().commit_index(), confirmed)
    }

    /// Returns the other members. A leader includes removed members that it still has to notify.
    pub fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.raft().peers()
    }

    /// Returns the state machine, or `None` while it is busy or its state is discarded.
    #[must_use]
    pub fn machine(&self) -> Option<&M> {
        self.machine.get()
    }

    /// Returns the Raft core for inspection.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.consensus.raft
    }

    /// Returns the log for inspection.
    #[must_use]
    pub fn log(&self) -> &Log<D> {
        &self.consensus.log
    }

    /// Consumes the replica and returns its log, so that the caller can close it.
    #[must_use]
    pub fn into_log(self) -> Log<D> {
        self.consensus.log
    }

    /// Returns the name, the length and the allowed length of each internal queue and table.
    ///
    /// The allowed lengths hold only while the cluster is idle and no request is pending. The
    /// simulator uses them to find leaks.
    #[doc(hidden)]
    #[must_use]
    pub fn idle_lengths(&self) -> Vec<(&'static str, usize, usize)> {
        let writes = self.consensus.pending_writes().count();
        let own_bytes = usize::try_from(self.proposer.own.bytes()).unwrap_or(usize::MAX);
        let (checks, checks_max) = self.checks.lengths();
        vec![
            ("pending writes", writes + usize::from(self.consensus.has_pending_reset()), 0),
            ("confirmed reads", self.reads.confirmed_count(), 0),
            ("read tickets", self.reads.pending_count(), 0),
            ("log reads", self.reading_for.len(), 0),
            ("bytes of proposals", own_bytes, 0),
            ("snapshot jobs", self.checkpoints.job_count(), 0),
            ("snapshots being written", usize::from(self.checkpoints.is_writing()), 0),
            ("snapshots being fetched", usize::from(self.checkpoints.is_fetching()), 0),
            ("snapshots being installed", usize::from(self.checkpoints.is_installing()), 0),
            ("positions of proposals", self.proposer.positions.count(), 1),
            ("incarnations", self.machine.incarnation_count(), self.limits.incarnations_max),
            ("consistency checks", checks, checks_max),
        ]
    }

    fn lacks_state(&self) -> bool {
        self.machine.lacks_state(self.log().base().index)
    }
}

#[cfg(test)]
mod tests;
