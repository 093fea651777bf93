//! Checks that compactions and historical reads are consistent.
//!
//! A store remembers its compacted revision, which only rises. A successful compaction or
//! historical read proves an upper bound on it. For example, a read at revision 5 proves that the
//! compacted revision was below 6. Such an operation must precede any other compaction that reaches
//! its bound, both by revision and in real time.
//!
//! A `Compacted` error proves a lower bound on the compacted revision. Some compaction must have
//! been able to reach that bound before the error returned. That compaction may have an unknown
//! outcome.

use super::order::{Order, Relation};
use super::real_time::{Earliest, Latest};
use super::{Anomaly, Outcome, Request};

/// An answer that proves that the compacted revision was below `bound`. Reads sort before the
/// compaction that would make them fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Below {
    bound: i64,
    access: Access,
    /// The revision of the answer.
    revision: i64,
    operation: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Access {
    Read,
    /// A compaction to `bound`.
    Compaction,
}

/// A compaction and the earliest time at which it could have run.
#[derive(Clone, Copy, Debug)]
struct Reached {
    bound: i64,
    earliest: u64,
    operation: usize,
}

/// Checks the rules in the module comment. `answers.rs` checks that no compaction exceeds the
/// current revision.
pub(super) fn check(order: &Order<'_>, earliest: &Earliest) -> Result<(), Anomaly> {
    let below = below(order);
    let mut reached = unknown(order, earliest, &below);
    reached.append(&mut known(order, earliest, &below)?);
    reached.sort_unstable_by_key(|reached| reached.bound);

    // For each bound, find the earliest compaction to that revision or a higher one.
    for at in (1..reached.len()).rev() {
        let next = reached[at];
        let this = &mut reached[at - 1];
        if next.earliest < this.earliest {
            *this = Reached { bound: this.bound, ..next };
        }
    }

    order.compacted.iter().try_for_each(|&fact| is_reached(order, &reached, fact))
}

fn below(order: &Order<'_>) -> Vec<Below> {
    let seen = order.steps.iter().filter(|step| step.relation == Relation::Observes);
    let below = seen.filter_map(|step| {
        let (bound, access) = match order.at(step).request {
            Request::Range { at: Some(at @ 1..), .. } => (at.saturating_add(1), Access::Read),
            Request::Compact { revision } => (revision, Access::Compaction),
            Request::Range { .. }
            | Request::Put { .. }
            | Request::Delete { .. }
            | Request::Swap { .. } => return None,
        };
        Some(Below { bound, access, revision: step.revision, operation: step.operation })
    });

    let mut below: Vec<_> = below.collect();
    below.sort_unstable();
    below
}

/// Checks each answered compaction against the operations that must precede it.
fn known(order: &Order<'_>, earliest: &Earliest, below: &[Below]) -> Result<Vec<Reached>, Anomaly> {
    let mut reached: Vec<Reached> = Vec::new();
    let mut latest = None;
    let mut highest: Option<&Below> = None;

    for this in below {
        let recorded = &order.history[this.operation];
        if !recorded.is_serializable() {
            let at = earliest.of(this.revision).unwrap_or(0);
            Latest::raise(&mut latest, recorded.invoked.max(at), this.operation);
        }
        if highest.is_none_or(|highest| highest.revision < this.revision) {
            highest = Some(this);
        }

        if this.access == Access::Read {
            continue;
        }
        let (Some(highest), Some(latest)) = (highest, latest) else { continue };
        if let Some(same) = reached.last().filter(|last| last.bound == this.bound) {
            return Err(out_of_order(order, this.operation, same.operation));
        }
        if this.revision < highest.revision {
            return Err(out_of_order(order, highest.operation, this.operation));
        }
        if recorded.returned().is_some_and(|returned| returned < latest.invoked) {
            return Err(out_of_order(order, latest.operation, this.operation));
        }

        let Below { bound, operation, .. } = *this;
        reached.push(Reached { bound, earliest: latest.invoked, operation });
    }

    Ok(reached)
}

/// Returns the compactions with an unknown outcome, each with the earliest time at which it could
/// have run.
fn unknown(order: &Order<'_>, earliest: &Earliest, below: &[Below]) -> Vec<Reached> {
    let mut latest = 0;
    let before: Vec<_> = below
        .iter()
        .map(|this| {
            let recorded = &order.history[this.operation];
            if !recorded.is_serializable() {
                let at = earliest.of(this.revision).unwrap_or(0);
                latest = latest.max(recorded.invoked).max(at);
            }
            latest
        })
        .collect();

    let unknown = order.history.iter().enumerate().filter_map(|(operation, recorded)| {
        let Request::Compact { revision: bound } = recorded.request else { return None };
        let Outcome::Unknown { .. } = recorded.outcome else { return None };
        let count = below.partition_point(|below| below.bound <= bound);
        let before = before[..count].last().copied().unwrap_or(0);

        // A compaction to a revision that never existed had no effect.
        let earliest = earliest.of(bound)?.max(before).max(recorded.invoked);
        Some(Reached { bound, earliest, operation })
    });

    unknown.collect()
}

/// Checks that some compaction explains a `Compacted` error.
fn is_reached(
    order: &Order<'_>,
    reached: &[Reached],
    (bound, operation): (i64, usize),
) -> Result<(), Anomaly> {
    let recorded = &order.history[operation];
    let Some(returned) = recorded.returned() else { return Ok(()) };

    let first = reached.get(reached.partition_point(|reached| reached.bound < bound));
    // Even a new store rejects a compaction to a negative revision.
    if bound < 0 || first.is_some_and(|first| first.earliest <= returned) {
        return Ok(());
    }

    let first = match first {
        Some(first) => format!(
            "operation {} ({}) could have run at {} at the earliest",
            first.operation, order.history[first.operation].request, first.earliest,
        ),
        None => format!("no compaction reached revision {bound} or above"),
    };
    let message = format!(
        "{} returned Compacted at {returned}, but no compaction preceded it: {first}",
        recorded.request,
    );
    Err(Anomaly::new(operation, message))
}

/// Returns the anomaly for an `operation` that succeeded, although the earlier `compaction` had
/// already discarded its revision.
fn out_of_order(order: &Order<'_>, operation: usize, compaction: usize) -> Anomaly {
    let describe = |operation: usize| {
        let recorded = &order.history[operation];
        match &recorded.outcome {
            Outcome::Returned { at, response } => {
                let revision = response.revision().unwrap_or(0);
                format!(
                    "{} at revision {revision}, from {} to {at}",
                    recorded.request, recorded.invoked
                )
            }
            Outcome::Unknown { .. } | Outcome::Rejected => recorded.request.to_string(),
        }
    };

    let message = format!(
        "{}, succeeded, though operation {compaction} had compacted that before: {}",
        describe(operation),
        describe(compaction),
    );
    Anomaly::new(operation, message)
}
