//! Removes an outdated state whose files leave no space for the snapshot that replaces it.
//!
//! The value files may use more than half of a volume, so a member that has missed many writes
//! cannot always hold both states. If its transfer fills the disk, it discards its state, and
//! removes all deltas and value files. It is then like a member whose checkpoints are damaged: it
//! keeps its log, its vote and its snapshot files, which have the membership.
//!
//! The member keeps its state if the snapshot would not fit even without it.
//!
//! **Invariant.** The log of such a member lacks a committed entry. A majority without this member
//! has therefore stored that entry, and with it everything that is removed here.

use std::collections::BTreeMap;

use quorate_log::Disk;
use quorate_raft::Index;

use crate::effects::Notice;
use crate::machine::apply_job::Task;
use crate::replica::Replica;
use crate::snapshot::Snapshots;
use crate::snapshot::fetch::assembly::Assembly;
use crate::snapshot::job::SnapshotJob;
use crate::state_machine::RawStateMachine;

impl<D: Disk> Snapshots<D> {
    /// Returns whether a peer's checkpoint may fit once this member's own files are gone.
    ///
    /// If the next file fills the disk, the space is known within the size of that file. It is that
    /// of the own checkpoints, and of the files that the transfer has added.
    pub(crate) fn fits_after_removal(&self, assembly: &Assembly<D>) -> bool {
        let own = self.retained().flat_map(|kept| kept.checkpoint.infos());
        let next = assembly.missing().map(|(_, info)| info);
        let files = own.chain(assembly.chosen()).chain(next);

        // The checkpoints and the transfer share files. The map has each file only once.
        let sizes: BTreeMap<_, _> = files.map(|info| (info.id().name(), info.file_bytes)).collect();
        assembly.listed_bytes() <= sizes.into_values().fold(0, u64::saturating_add)
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Handles a full disk during the transfer of a snapshot that must reach the index `committed`.
    pub(crate) fn on_no_space_for(&mut self, committed: Index) {
        if self.snapshots.has_value_files() && self.log.last().index < committed {
            self.snapshots.gives_way_to = Some(committed);
        }
    }

    /// Returns whether the state must be discarded now.
    pub(crate) fn can_give_way(&self) -> bool {
        // A running checkpoint still writes and lists files.
        self.snapshots.gives_way_to.is_some() && self.snapshots.writing.is_none()
    }

    /// Returns the task that discards the state, unless the log has caught up meanwhile.
    pub(crate) fn begin_giving_way(&mut self) -> Option<Task<D>> {
        let last_index = self.log.last().index;
        self.snapshots.gives_way_to.take_if(|committed| *committed <= last_index);
        self.can_give_way().then_some(Task::Discard)
    }

    /// Removes the files of the discarded state. No transfer has begun since the full disk, so none
    /// depends on them.
    pub(crate) fn on_discarded(&mut self) {
        let snapshots = &mut self.snapshots;
        snapshots.gives_way_to = None;
        if !self.is_discarded {
            return;
        }

        // An open file would keep its space.
        snapshots.newest = None;
        snapshots.older = None;
        snapshots.replaced_bytes = 0;
        snapshots.held.clear();
        snapshots.repair.spares.clear();
        snapshots.needs_adoption = false;

        snapshots.is_pruning = true;
        snapshots.jobs.push_back(SnapshotJob::RemoveDeltas { disk: snapshots.disk.clone() });
        self.effects.notices.push(Notice::StateRemoved);
    }
}
