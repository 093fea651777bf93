//! The defragmentation of the leases, which moves them to new allocations.
//!
//! A few lasting leases would otherwise keep the memory of all ended ones resident, because they
//! share the allocator's pages with them.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use quorate_codec::{StepBudget, TreeCursor};

use super::{Grantee, LeaseTable, Leases};

/// The progress of a [defragmentation](crate::Reader::defragment_leases). The default is its start.
#[derive(Debug, Default)]
pub struct LeaseDefragmentation {
    /// The lease whose keys are moving, or `None` before the first.
    id: Option<i64>,
    /// The progress in the keys of that lease.
    attached: TreeCursor<Arc<[u8]>>,
    leases: TreeCursor<i64>,
    by_ttl: TreeCursor<(i64, i64)>,
    by_cluster_time: TreeCursor<(NonZeroU64, i64)>,
    keys: TreeCursor<i64>,
    empty: TreeCursor<Grantee>,
    deadlines: TreeCursor<i64>,
    by_deadline: TreeCursor<(Duration, i64)>,
}

impl LeaseDefragmentation {
    /// Runs one step. Returns `None` after the last one.
    pub(crate) fn step(mut self, leases: &mut Leases) -> Option<Self> {
        let Leases { table, timers, .. } = leases;
        let budget = &mut StepBudget::default();
        self.advance_attached(table, budget);

        self.leases.advance(&mut table.leases, budget);
        self.by_ttl.advance(&mut table.by_ttl, budget);
        self.by_cluster_time.advance(&mut table.by_deadline, budget);
        self.keys.advance(&mut table.keys, budget);
        self.empty.advance(&mut table.empty, budget);

        // The other sets of the timers hold a lease only until the next entry about it.
        if let Some(timers) = timers {
            self.deadlines.advance(&mut timers.deadlines, budget);
            self.by_deadline.advance(&mut timers.by_deadline, budget);
        }

        budget.is_spent().then_some(self)
    }

    fn advance_attached(&mut self, table: &mut LeaseTable, budget: &mut StepBudget) {
        for (&id, keys) in table.keys.range_mut(self.id.unwrap_or(i64::MIN)..) {
            if self.id != Some(id) {
                self.id = Some(id);
                self.attached = TreeCursor::Start;
            }

            self.attached.advance_with(keys, budget, |key, budget| budget.relocate(key));
            if budget.is_spent() {
                return;
            }
        }
    }
}
