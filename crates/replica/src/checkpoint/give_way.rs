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

use crate::checkpoint::Checkpoints;
use crate::checkpoint::fetch::Incoming;
use crate::checkpoint::fetch::assembly::Assembly;
use crate::checkpoint::job::CheckpointJob;
use crate::checkpoint::retained::Retained;
use crate::context::{Context, Outbox};
use crate::notice::Notice;

impl<D: Disk> Checkpoints<D> {
    /// Returns whether a peer's checkpoint may fit once this member's own files are gone.
    ///
    /// The replica does not know the size of the volume, so it estimates it. If the next file fills
    /// the disk, the volume holds about this member's checkpoints, the files already received, and
    /// that next file.
    pub(super) fn fits_after_removal(&self, assembly: &Assembly<D>) -> bool {
        let own_files = self.retained.iter().flat_map(|kept| kept.infos());
        let next_file = assembly.missing().map(|(_, info)| info);
        let files = own_files.chain(assembly.chosen()).chain(next_file);

        // The checkpoints and the transfer share files. The map has each file only once.
        let sizes: BTreeMap<_, _> = files.map(|info| (info.id().name(), info.file_bytes)).collect();
        assembly.listed_bytes() <= sizes.into_values().fold(0, u64::saturating_add)
    }

    /// Handles a full disk during the transfer of a snapshot that must reach the index `committed`.
    pub(super) fn on_no_space_for(&mut self, context: &Context<'_>, committed: Index) {
        if self.has_value_files() && context.raft.last().index < committed {
            self.incoming = Incoming::GivingWay { committed };
        }
    }

    /// Returns whether the state must be discarded now.
    pub(crate) fn can_give_way(&self) -> bool {
        // Wait until a checkpoint that is being written has ended. It would list the files that are
        // about to be removed.
        self.incoming.is_giving_way() && !self.is_writing()
    }

    /// Cancels the removal of the state if the log has caught up. This member may now be part of
    /// the majority that stores the committed entries, so its data may be needed.
    pub(crate) fn maybe_keep_state(&mut self, last_index: Index) {
        if let Incoming::GivingWay { committed } = self.incoming
            && committed <= last_index
        {
            self.incoming = Incoming::Idle;
        }
    }

    /// Removes the files of the state, if the state machine has discarded it. No transfer can
    /// depend on these files, because none has begun since the disk filled up.
    pub(crate) fn on_gave_way(&mut self, is_discarded: bool, outbox: &mut Outbox) {
        self.incoming = Incoming::Idle;
        if !is_discarded {
            return;
        }

        // Close all files first, because a deleted file keeps its disk space while it is open.
        self.retained = Retained::new(None, None);
        self.schedule.set_newest(self.retained.newest(), self.setup.is_on_disk);
        self.repair.spares.clear();
        self.needs_adoption = false;

        self.jobs.push(CheckpointJob::RemoveDeltas { disk: self.setup.disk.clone() });
        outbox.notify(Notice::StateRemoved);
    }
}
