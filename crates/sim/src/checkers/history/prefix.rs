//! The beginning of a history, as a history.

use super::{Operation, Outcome, Request, Response};

/// Returns at most the first `operations` operations, in order of invocation.
///
/// The history is cut at the invocation of the next operation. Writes that had not returned by then
/// become unknown, and such reads are dropped. Dropped operations cannot have affected any
/// remaining answer, so a prefix of a valid history is valid.
pub fn prefix(history: &[Operation], operations: usize) -> Vec<Operation> {
    let mut sorted: Vec<&Operation> = history.iter().collect();
    sorted.sort_by_key(|operation| operation.invoked);
    let end = sorted.get(operations).map(|next| next.invoked);
    sorted.truncate(operations);
    sorted.into_iter().filter_map(|operation| cut(operation, end)).collect()
}

/// Returns the state of an operation just before `end`.
fn cut(operation: &Operation, end: Option<u64>) -> Option<Operation> {
    match &operation.outcome {
        Outcome::Returned { at, response } if end.is_some_and(|end| end <= *at) => {
            let is_read = matches!(operation.request, Request::Range { .. });
            let outcome = Outcome::Unknown { effect: effect(response) };
            (!is_read).then(|| Operation { outcome, ..operation.clone() })
        }
        Outcome::Returned { .. } | Outcome::Unknown { .. } | Outcome::Rejected => {
            Some(operation.clone())
        }
    }
}

/// Returns the revision that an answered operation created.
fn effect(response: &Response) -> Option<i64> {
    match *response {
        Response::Put { revision, .. } | Response::Swap { revision, succeeded: true, .. } => {
            Some(revision)
        }
        Response::Delete { revision, ref deleted } => (!deleted.is_empty()).then_some(revision),
        Response::Swap { succeeded: false, .. }
        | Response::Range { .. }
        | Response::Compact { .. }
        | Response::Compacted
        | Response::FutureRevision => None,
    }
}
