//! Repairs damaged value files, while the member continues to serve.
//!
//! 1. Any reader marks a file as damaged. The replica notices that within a moment.
//! 2. The state machine searches the log and the earlier checkpoints for the lost values. It then
//!    tries to replace the file in a checkpoint.
//! 3. If the file remains, the replica fetches a peer's files for the same revisions, as *spares*.
//! 4. The state machine takes the lost values from them in another checkpoint.
//!
//! Steps 3 and 4 repeat with each peer in turn, and ever more rarely if no peer has the values.
//!
//! An entry that needs a lost value waits for the repair. If the peer's checkpoint ends before that
//! entry, it still has the value. Otherwise the value may have been compacted there, so the member
//! installs the whole checkpoint, which skips the entry.
//!
//! **Invariant.** A spare never enters the directory. The state machine copies only the values that
//! it has verified, so a wrong or outdated spare costs one more attempt and nothing else.

use std::time::Duration;

use quorate_log::Disk;
use quorate_raft::NodeId;

use crate::checkpoint::fetch::{Fetch, Incoming};
use crate::checkpoint::values::{ValueFiles, handles};
use crate::checkpoint::{CheckpointEffect, Checkpoints};
use crate::context::{Context, Outbox};
use crate::notice::Notice;
use crate::retry::Retry;
use crate::state_machine::ValueFile;

/// The number of searches for new damage in one election timeout. Each one visits all files.
const CHECKS_PER_TIMEOUT: u32 = 4;

/// The maximum number of doublings of the pause between two fetches that repair nothing. The
/// longest pause is thus 1,024 election timeouts.
const PAUSE_EXPONENT_MAX: usize = 10;

/// The progress of the repairs.
#[derive(Debug)]
pub(super) struct ValueRepair<D: Disk> {
    /// The timer for the next search for newly damaged files.
    check: Retry,
    /// The delay between two fetches that have repaired nothing.
    fetch_retry: Retry,
    /// The number of damaged files at the last check.
    damaged_files: usize,
    /// The number of past fetches. It selects the peer and the file of the next one.
    fetches: usize,
    /// The number of fetches that have brought spares since the damage last changed.
    useless_fetches: usize,
    /// True from new damage until the search for local copies.
    needs_search: bool,
    /// True if a checkpoint must follow, even without a new entry.
    pub(super) needs_checkpoint: bool,
    /// The fetched files, until the state machine receives them.
    pub(super) spares: ValueFiles<D>,
}

impl<D: Disk> ValueRepair<D> {
    pub(super) fn new(election_timeout: Duration) -> Self {
        Self {
            check: Retry::new(election_timeout / CHECKS_PER_TIMEOUT),
            fetch_retry: Retry::new(election_timeout),
            damaged_files: 0,
            fetches: 0,
            useless_fetches: 0,
            needs_search: false,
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

impl<D: Disk> Checkpoints<D> {
    /// Ends the pause between two fetches, because a new entry waits for a lost value.
    pub(crate) fn hurry_repair(&mut self, election_timeout: Duration) {
        self.repair.restart(election_timeout);
    }

    /// Returns whether the state machine must search for local copies of lost values.
    pub(crate) fn needs_search(&self) -> bool {
        self.repair.needs_search
    }

    /// Begins the search for local copies if it is due, and returns the files that may have them.
    pub(crate) fn begin_search(&mut self) -> Option<Vec<ValueFile>> {
        let is_due = std::mem::take(&mut self.repair.needs_search);
        is_due.then(|| handles(&self.retained.replaced_values()))
    }

    /// Reports new damage, and starts the next step of a repair if one is due.
    pub(super) fn poll_repair(
        &mut self,
        context: &Context<'_>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        if !self.repair.check.is_due(context.now) {
            return None;
        }
        self.repair.check.start(context.now);

        let damaged = self.retained.newest_damage();
        self.report_damage(context, &damaged, outbox);

        // Start nothing while a peer's checkpoint is about to replace all files. Also wait for a
        // checkpoint of this member, which may repair the damage.
        let will_replace_files =
            context.machine.lacks_state || self.is_installing() || self.incoming.is_giving_way();
        if will_replace_files || self.is_requested || self.is_writing() {
            return None;
        }

        if self.repair.needs_checkpoint {
            self.request();
        } else if damaged.is_empty() {
            // Nothing is damaged any more, so cancel a fetch of spares.
            if self.incoming.fetch().is_some_and(Fetch::is_repair) {
                self.incoming = Incoming::Idle;
            }
        } else if !self.is_fetching() && self.repair.fetch_retry.is_due(context.now) {
            return self.fetch_spares(context, &damaged, outbox);
        }
        None
    }

    /// Handles the end of a fetch for a repair.
    pub(super) fn on_spares(&mut self, context: &Context<'_>, spares: ValueFiles<D>) {
        self.needs_adoption = true;

        let repair = &mut self.repair;
        repair.spares = spares;
        repair.needs_checkpoint = true;

        // Double the pause each time that every file has been tried with every peer. If all members
        // have lost a value, they would otherwise send each other whole files for ever.
        let fetches_per_round = context.raft.peers().count() * repair.damaged_files;
        let exponent = (repair.useless_fetches / fetches_per_round.max(1)).min(PAUSE_EXPONENT_MAX);
        repair.useless_fetches += 1;
        repair.fetch_retry = Retry::new(context.election_timeout * (1 << exponent));
        repair.fetch_retry.start(context.now);
    }

    fn report_damage(
        &mut self,
        context: &Context<'_>,
        damaged: &ValueFiles<D>,
        outbox: &mut Outbox,
    ) {
        let repair = &mut self.repair;

        for file in damaged {
            let Some(cause) = file.take_new_damage() else { continue };
            let path = self.setup.disk.path_of(&file.info.id().name());
            outbox.notify(Notice::ValuesDamaged { path, cause: cause.to_owned() });
            repair.needs_search = true;
            repair.needs_checkpoint = true;
        }

        if damaged.len() < repair.damaged_files {
            outbox.notify(Notice::ValuesRepaired { remaining: damaged.len() });
        }
        if damaged.len() != repair.damaged_files {
            repair.restart(context.election_timeout);
        }
        repair.damaged_files = damaged.len();
    }

    /// Asks a peer for its copy of the values in one of the `damaged` files.
    fn fetch_spares(
        &mut self,
        context: &Context<'_>,
        damaged: &ValueFiles<D>,
        outbox: &mut Outbox,
    ) -> Option<CheckpointEffect> {
        // Without a peer, give up, so that a waiting entry fails. The local copies have already
        // been searched.
        let peers: Vec<NodeId> = context.raft.peers().collect();
        if peers.is_empty() {
            return Some(CheckpointEffect::NoRepair);
        }

        // Try each file with each peer in turn, so that a value that is lost everywhere does not
        // block the repair of the other files.
        let repair = &mut self.repair;
        let from = peers[repair.fetches % peers.len()];
        let file = damaged[repair.fetches / peers.len() % damaged.len()].info;
        repair.fetches += 1;
        repair.fetch_retry.back_off(context.now);

        self.begin_repair_fetch(context, from, file, outbox);
        None
    }
}
