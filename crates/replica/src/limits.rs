//! The sizes of a replica's batches and tables, and the check that an idle replica holds no work.

use quorate_log::Disk;

use crate::replica::Replica;
use crate::state_machine::RawStateMachine;

/// The sizes of batches and tables. The defaults suit all real clusters. The simulator lowers them,
/// so that short runs reach them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The number of proposals at which a batch is closed.
    pub batch_entries_max: u32,
    /// The payload bytes at which a batch is closed.
    pub batch_bytes_max: u64,
    /// The maximum payload bytes applied in one job. This limits the delay of the first reply.
    pub apply_bytes_max: u64,
    /// The maximum number of incarnations whose last applied proposal a snapshot records.
    pub incarnations_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            batch_entries_max: 4096,
            batch_bytes_max: 512 << 10,
            apply_bytes_max: 1 << 20,
            incarnations_max: 1024,
        }
    }
}

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Returns the name, the length and the allowed length of each internal queue and table.
    ///
    /// The allowed lengths apply once single requests have completed and the cluster is idle. The
    /// simulator uses them to find leaks.
    #[doc(hidden)]
    #[must_use]
    pub fn idle_lengths(&self) -> Vec<(&'static str, usize, usize)> {
        let own_bytes = usize::try_from(self.own.bytes()).unwrap_or(usize::MAX);
        let Limits { incarnations_max, .. } = self.limits;
        let (checks, checks_max) = self.checks.lengths();
        vec![
            ("pending writes", self.writes.len() + usize::from(self.reset.is_some()), 0),
            ("confirmed reads", self.reads.len(), 0),
            ("read tickets", self.fresh.pending_count(), 0),
            ("log reads", self.reading_for.len(), 0),
            ("bytes of proposals", own_bytes, 0),
            ("snapshot jobs", self.snapshots.jobs.len(), 0),
            ("snapshots being written", usize::from(self.snapshots.writing.is_some()), 0),
            ("snapshots being fetched", usize::from(self.snapshots.fetch.is_some()), 0),
            ("snapshots being installed", usize::from(self.install.is_some()), 0),
            ("positions of proposals", self.positions.count(), 1),
            ("incarnations", self.applied_proposals.incarnations.len(), incarnations_max),
            ("consistency checks", checks, checks_max),
        ]
    }
}
