//! Repairs damaged value files, while the member continues to serve.
//!
//! 1. Any reader marks a file as damaged. The replica notices that within a moment.
//! 2. It takes a checkpoint, in which the state machine tries to replace the file by itself.
//! 3. If the file remains, the replica fetches a peer's files for the same revisions, as *spares*.
//! 4. The state machine takes the lost values from them in another checkpoint.
//!
//! Steps 3 and 4 repeat with each peer in turn, and ever more rarely if no peer has the values.
//!
//! An entry that needs a lost value waits for the repair. A peer's checkpoint from before that
//! entry has the value. A later one may have compacted it, so the member installs it instead.
//!
//! **Invariant.** A spare never enters the directory. The state machine copies only the values that
//! it has verified, so a wrong or outdated spare costs one more attempt and nothing else.

use std::sync::Arc;
use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::{Instant, NodeId};

use crate::effects::Notice;
use crate::replica::Replica;
use crate::retry::Retry;
use crate::snapshot::meta::DeltaInfo;
use crate::snapshot::values::{StoredValueFile, ValueFiles};
use crate::state_machine::{Failure, RawStateMachine};

/// The number of searches for new damage in one election timeout. Each one visits all files.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The largest exponent of the pause after useless spares. That pause is 1,024 election timeouts.
const PAUSE_EXPONENT_MAX: usize = 10;

/// The progress of the repairs.
#[derive(Debug)]
pub(crate) struct ValueRepair<D: Disk> {
    check: Retry,
    /// The delay between two fetches that have repaired nothing.
    fetch_retry: Retry,
    /// The number of damaged files at the last check.
    damaged_files: usize,
    /// The number of past fetches. It selects the peer and the file of the next one.
    fetches: usize,
    /// The number of fetches that have brought spares since the damage last changed.
    useless_fetches: usize,
    /// True if a checkpoint must follow, even without a new entry.
    pub(crate) needs_checkpoint: bool,
    /// The fetched files, until the state machine receives them.
    pub(crate) spares: ValueFiles<D>,
}

impl<D: Disk> ValueRepair<D> {
    pub(crate) fn new(election_timeout: Duration) -> Self {
        Self {
            check: Retry::new(election_timeout / CHECKS_PER_TIMEOUT),
            fetch_retry: Retry::new(election_timeout),
            damaged_files: 0,
            fetches: 0,
            useless_fetches: 0,
            needs_checkpoint: false,
            spares: Vec::new(),
        }
    }

    /// Ends the pause after useless fetches.
    fn restart(&mut self, election_timeout: Duration) {
        self.fetch_retry = Retry::new(election_timeout);
        self.useless_fetches = 0;
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Reports new damage, and starts the next step of a repair if one is due.
    pub(crate) fn poll_repair(&mut self, now: Instant) {
        let repair = &mut self.snapshots.repair;
        if !repair.check.is_due(now) {
            return;
        }
        repair.check.start(now);

        let damaged = self.snapshots.damaged_value_files();
        self.report_damage(&damaged);

        // A member without a state fetches a whole checkpoint, which replaces the damaged files.
        let is_replaced = self.install.is_some() || self.snapshots.gives_way_to.is_some();
        if self.lacks_state() || is_replaced || self.is_taking_snapshot() {
            return;
        }

        if self.snapshots.repair.needs_checkpoint {
            self.take_snapshot();
        } else if damaged.is_empty() {
            self.snapshots.fetch.take_if(|fetch| fetch.is_repair());
        } else if self.snapshots.fetch.is_none() && self.snapshots.repair.fetch_retry.is_due(now) {
            self.fetch_spares(now, &damaged);
        }
    }

    /// Stops applying entries, because the next one needs a value from a damaged file.
    pub(crate) fn on_blocked(&mut self, failure: Failure) {
        self.awaits_values = true;

        // The entry is tried again after each checkpoint.
        if self.failed_index != failure.index {
            self.failed_index = failure.index;
            self.snapshots.repair.restart(self.election_timeout);
            self.effects.notices.push(Notice::StateFailed(failure));
        }
    }

    /// Handles the end of a fetch for a repair.
    pub(crate) fn on_spares(&mut self, now: Instant, spares: ValueFiles<D>) {
        self.snapshots.fetch = None;
        self.snapshots.begun = None;
        self.snapshots.needs_adoption = true;

        let repair = &mut self.snapshots.repair;
        repair.spares = spares;
        repair.needs_checkpoint = true;

        // A value that all members have lost must not keep whole files on the network. The pause
        // doubles once each file was tried with each peer.
        let round = self.raft.peers().count() * repair.damaged_files;
        let exponent = (repair.useless_fetches / round.max(1)).min(PAUSE_EXPONENT_MAX);
        repair.useless_fetches += 1;
        repair.fetch_retry = Retry::new(self.election_timeout * (1 << exponent));
        repair.fetch_retry.start(now);
    }

    fn report_damage(&mut self, damaged: &[Arc<StoredValueFile<D>>]) {
        let repair = &mut self.snapshots.repair;

        for file in damaged {
            let Some(cause) = file.take_new_damage() else { continue };
            let path = self.snapshots.disk.path_of(&file.info.id().name());
            self.effects.notices.push(Notice::ValuesDamaged { path, cause: cause.to_owned() });
            repair.needs_checkpoint = true;
        }

        if damaged.len() < repair.damaged_files {
            self.effects.notices.push(Notice::ValuesRepaired { remaining: damaged.len() });
        }
        if damaged.len() != repair.damaged_files {
            repair.restart(self.election_timeout);
        }
        repair.damaged_files = damaged.len();
    }

    /// Requests the copies for one of the `damaged` files. A sole member has nobody to ask.
    fn fetch_spares(&mut self, now: Instant, damaged: &[Arc<StoredValueFile<D>>]) {
        let peers: Vec<NodeId> = self.raft.peers().collect();
        if peers.is_empty() {
            // The last peer may be gone since an entry began to wait. That entry must now fail.
            self.awaits_values = false;
            return;
        }

        // Each file is tried with each peer, so a value that is lost everywhere blocks no other.
        let repair = &mut self.snapshots.repair;
        let from = peers[repair.fetches % peers.len()];
        let file: DeltaInfo = damaged[repair.fetches / peers.len() % damaged.len()].info;
        repair.fetches += 1;
        repair.fetch_retry.back_off(now);

        self.begin_repair_fetch(now, from, file);
    }
}
