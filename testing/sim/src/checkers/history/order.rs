//! Orders the operations of a history by the revisions in their answers.
//!
//! A write is ordered at the revision that it created. Other operations answered at that revision
//! follow the write. Errors contain no revision, so they are kept in separate lists.

use super::{Anomaly, Operation, Outcome, Request, Response};

/// An ordered history.
#[derive(Debug)]
pub(super) struct Order<'h> {
    pub(super) history: &'h [Operation],
    /// The operations, sorted by revision. The revisions of the writes have no gaps.
    pub(super) steps: Vec<Step>,
    /// The `FutureRevision` errors, as sorted pairs of revision and operation.
    pub(super) future: Vec<(i64, usize)>,
    /// The `Compacted` errors, as pairs of revision and operation. Each error proves that some
    /// compaction had reached that revision.
    pub(super) compacted: Vec<(i64, usize)>,
}

/// The position of one operation in the order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    /// The revision that the operation created or observed.
    pub(super) revision: i64,
    pub(super) relation: Relation,
    /// The operation's index in the history.
    pub(super) operation: usize,
}

/// The relation of an operation to its revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Relation {
    /// The operation created the revision.
    Creates,
    /// The operation ran while the revision was current.
    Observes,
}

/// The fact that an outcome proves about the store.
enum Fact {
    Creates(i64),
    Observes(i64),
    Future(i64),
    Compacted(i64),
    Nothing,
}

impl<'h> Order<'h> {
    /// Orders a history.
    ///
    /// # Errors
    /// Fails if an answer does not fit its request, or if two writes created the same revision.
    /// Also fails if no write created an observed revision.
    pub(super) fn new(history: &'h [Operation]) -> Result<Self, Anomaly> {
        let mut makes = Vec::new();
        let mut sees = Vec::new();
        let mut future = Vec::new();
        let mut compacted = Vec::new();
        for (operation, recorded) in history.iter().enumerate() {
            let position = |revision, relation| Step { revision, relation, operation };
            match fact_of(recorded).map_err(|message| Anomaly::new(operation, message))? {
                Fact::Creates(revision) => makes.push(position(revision, Relation::Creates)),
                Fact::Observes(revision) => sees.push(position(revision, Relation::Observes)),
                Fact::Future(revision) => future.push((revision, operation)),
                Fact::Compacted(revision) => compacted.push((revision, operation)),
                Fact::Nothing => {}
            }
        }

        makes.sort_unstable();
        let last = last_without_gap(history, &makes)?;

        // Drop the writes after the first missing revision. Their outcomes are unknown, and no
        // client has observed them.
        makes.retain(|step| step.revision <= last);

        let mut steps = makes;
        steps.append(&mut sees);
        steps.sort_unstable();
        future.sort_unstable();

        Ok(Self { history, steps, future, compacted })
    }

    /// Returns the operation of a step.
    pub(super) fn at(&self, step: &Step) -> &'h Operation {
        &self.history[step.operation]
    }

    /// Returns the operation that created a revision.
    pub(super) fn creator(&self, revision: i64) -> Option<usize> {
        let at = self.steps.partition_point(|step| step.revision < revision);
        let step = self.steps.get(at)?;
        (step.revision == revision && step.relation == Relation::Creates).then_some(step.operation)
    }
}

/// Returns the fact that an operation's outcome proves, or an error if the outcome is impossible.
fn fact_of(operation: &Operation) -> Result<Fact, String> {
    let Operation { request, invoked, outcome, .. } = operation;
    if let Some(returned) = operation.returned().filter(|returned| returned < invoked) {
        return Err(format!(
            "{request} returned at {returned}, before it was invoked at {invoked}"
        ));
    }

    let fact = match outcome {
        Outcome::Returned { response, .. } => fact_of_response(request, response),
        Outcome::Unknown { effect: None } | Outcome::Rejected => Some(Fact::Nothing),
        Outcome::Unknown { effect: Some(effect) } => match request {
            Request::Put { .. } | Request::Delete { .. } | Request::Swap { .. } => {
                Some(Fact::Creates(*effect))
            }
            Request::Range { .. } | Request::Compact { .. } => None,
        },
    };

    let is_possible = match fact {
        // The store starts at revision 1, which no write creates.
        Some(Fact::Creates(revision) | Fact::Future(revision)) => revision > 1,
        Some(Fact::Observes(revision)) => revision > 0,
        Some(Fact::Compacted(_) | Fact::Nothing) => true,
        None => false,
    };

    fact.filter(|_| is_possible).ok_or_else(|| format!("{request} cannot result in {outcome:?}"))
}

/// Returns the fact that a response proves, or `None` if it does not fit the request.
fn fact_of_response(request: &Request, response: &Response) -> Option<Fact> {
    let made = |made: bool, revision| {
        if made { Fact::Creates(revision) } else { Fact::Observes(revision) }
    };

    match (request, response) {
        (Request::Put { .. }, Response::Put { revision, .. }) => Some(Fact::Creates(*revision)),
        (Request::Range { .. }, Response::Range { revision, .. })
        | (Request::Compact { .. }, Response::Compact { revision }) => {
            Some(Fact::Observes(*revision))
        }
        (Request::Delete { .. }, Response::Delete { revision, deleted }) => {
            Some(made(!deleted.is_empty(), *revision))
        }
        (Request::Swap { .. }, Response::Swap { revision, succeeded, .. }) => {
            Some(made(*succeeded, *revision))
        }
        // A read at exactly the compacted revision succeeds, but a compaction to it fails.
        (Request::Range { at: Some(at @ 1..), .. }, Response::Compacted) => {
            Some(Fact::Compacted(at.saturating_add(1)))
        }
        (Request::Compact { revision }, Response::Compacted) => Some(Fact::Compacted(*revision)),
        (Request::Range { at: Some(revision), .. }, Response::FutureRevision)
        | (Request::Compact { revision }, Response::FutureRevision) => {
            Some(Fact::Future(*revision))
        }
        (_, _) => None,
    }
}

/// Returns the highest revision up to which a write created every revision. `makes` contains the
/// writes and must be sorted.
fn last_without_gap(history: &[Operation], makes: &[Step]) -> Result<i64, Anomaly> {
    for pair in makes.windows(2) {
        if pair[0].revision == pair[1].revision {
            let message = format!(
                "{} created revision {}, which operation {} also created ({})",
                history[pair[1].operation].request,
                pair[1].revision,
                pair[0].operation,
                history[pair[0].operation].request,
            );
            return Err(Anomaly::new(pair[1].operation, message));
        }
    }

    let last = (2..).zip(makes).take_while(|(next, make)| make.revision == *next).last();
    let last = last.map_or(1, |(revision, _)| revision);

    // Among the answers after the gap, report the one with the lowest revision. It is closest to
    // the missing write.
    let after_gap =
        history.iter().enumerate().filter_map(|(operation, recorded)| match &recorded.outcome {
            Outcome::Returned { response, .. } => {
                response.revision().filter(|&seen| seen > last).map(|seen| (seen, operation))
            }
            Outcome::Unknown { .. } | Outcome::Rejected => None,
        });
    match after_gap.min() {
        None => Ok(last),
        Some((seen, operation)) => {
            let message = format!(
                "{} was answered at revision {seen}, but no write created revision {}",
                history[operation].request,
                last + 1,
            );
            Err(Anomaly::new(operation, message))
        }
    }
}
