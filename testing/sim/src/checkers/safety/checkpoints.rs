//! Loads each finished checkpoint. At a start, the older one and the log would hide its defects.

use quorate_log::{Choices, SnapshotFile};
use quorate_raft::EntryId;
use quorate_replica::{RawStateMachine, StoredCheckpoint};

use crate::checkers::ensure;
use crate::faults::NEWEST;
use crate::workload::Workload;
use crate::world::{Health, World, setup};

impl<W: Workload> World<W> {
    /// Checks that a member's new checkpoint loads alone, even after a power failure.
    pub(crate) fn check_checkpoint(&self, member: usize, last_included: EntryId) {
        let here = &self.members[member];
        let Some(replica) = &here.replica else { return };

        // A checkpoint is obsolete if a newer one was installed while it was written.
        let is_obsolete = replica.last_included() != last_included;
        let may_reuse_damage =
            here.health != Health::Healthy || here.was_damaged || here.lacks_only_a_file;
        if is_obsolete || may_reuse_damage {
            return;
        }

        let loaded = self.load_checkpoint(member, last_included);
        ensure!(
            loaded.is_ok(),
            Durability,
            "the checkpoint of member {} at {last_included} does not load alone: {loaded:?}",
            member + 1
        );
    }

    fn load_checkpoint(&self, member: usize, last_included: EntryId) -> std::io::Result<()> {
        let here = &self.members[member];
        let disk = here.disk.crash(&mut Choices::first());
        let identity = setup(&self.schedule.settings, 0, here.id, 0).identity;

        let file = SnapshotFile::open_id(&disk, identity, last_included.into())?;
        let mut machine = self.machine_of(member, NEWEST, self.machine_on(&here.database.synced()));
        machine.open()?;
        StoredCheckpoint::open(&disk, identity, file)?.restore(&mut machine)?;

        Self::check_restored_values(machine.inner())
    }
}
