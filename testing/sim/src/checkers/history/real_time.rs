//! Checks that the order of revisions agrees with real time.
//!
//! If one operation returned before another was invoked, it must be ordered first. The check walks
//! through the order and tracks the latest invocation seen. An operation that returned before
//! that invocation is out of order.

use super::order::{Order, Relation, Step};
use super::{Anomaly, Operation};

/// The operation with the latest invocation seen.
#[derive(Clone, Copy, Debug)]
pub(super) struct Latest {
    pub(super) invoked: u64,
    pub(super) operation: usize,
}

impl Latest {
    /// Replaces `latest` if `operation` was invoked later.
    pub(super) fn raise(latest: &mut Option<Self>, invoked: u64, operation: usize) {
        if latest.is_none_or(|latest| latest.invoked < invoked) {
            *latest = Some(Self { invoked, operation });
        }
    }
}

/// The earliest time at which each revision could have been created, starting with revision 1.
#[derive(Debug)]
pub(super) struct Earliest(Vec<u64>);

impl Earliest {
    /// Returns the time for `revision`, or `None` if no known write created it.
    pub(super) fn of(&self, revision: i64) -> Option<u64> {
        // Revisions up to 1 exist from the start.
        self.0.get(usize::try_from(revision.max(1) - 1).ok()?).copied()
    }
}

/// Checks all operations that were answered.
pub(super) fn check(order: &Order<'_>) -> Result<Earliest, Anomaly> {
    let mut earliest = vec![0];
    // The latest invocation among the operations that must precede the current step.
    let mut latest = None;
    // The latest invocation among the writes only.
    let mut latest_write = None;
    let mut future = order.future.iter().copied().peekable();

    for steps in order.steps.chunk_by(|left, right| left.revision == right.revision) {
        // A `FutureRevision` error for this revision precedes the write that created it.
        while let Some((_, operation)) =
            future.next_if(|&(revision, _)| revision <= steps[0].revision)
        {
            if !order.history[operation].is_serializable() {
                Latest::raise(&mut latest, order.history[operation].invoked, operation);
            }
        }

        for step in steps.iter().filter(|step| step.relation == Relation::Creates) {
            let recorded = order.at(step);
            is_after(order, step, latest)?;
            Latest::raise(&mut latest, recorded.invoked, step.operation);
            Latest::raise(&mut latest_write, recorded.invoked, step.operation);
            earliest.push(latest.map_or(0, |latest| latest.invoked));
        }

        // Operations between two writes may be in any order.
        let mut latest_here = latest;
        for step in steps.iter().filter(|step| step.relation == Relation::Observes) {
            let recorded = order.at(step);
            if recorded.is_serializable() {
                is_after(order, step, latest_write)?;
            } else {
                is_after(order, step, latest)?;
                Latest::raise(&mut latest_here, recorded.invoked, step.operation);
            }
        }
        latest = latest_here;
    }

    Ok(Earliest(earliest))
}

/// Checks that a step did not return before one of its predecessors was invoked.
fn is_after(order: &Order<'_>, step: &Step, latest: Option<Latest>) -> Result<(), Anomaly> {
    let after = order.at(step);
    let (Some(returned), Some(latest)) = (after.returned(), latest) else { return Ok(()) };
    if latest.invoked <= returned {
        return Ok(());
    }

    let Operation { request, invoked, .. } = &order.history[latest.operation];
    let position = match order.steps.iter().find(|step| step.operation == latest.operation) {
        Some(Step { revision, relation: Relation::Creates, .. }) => {
            format!("created revision {revision}")
        }
        Some(Step { revision, relation: Relation::Observes, .. }) => {
            format!("answered at revision {revision}")
        }
        None => "returned FutureRevision".to_owned(),
    };

    let message = format!(
        "{request} {position}, though it was invoked at {invoked}, after operation {} ({}) had \
         returned revision {} at {returned}",
        step.operation, after.request, step.revision,
    );
    Err(Anomaly::new(latest.operation, message))
}
