//! Checks every answer against a naive model at the answer's revision.

use super::key_space::KeySpace;
use super::order::{Order, Relation, Step};
use super::{Anomaly, Key, Outcome, Pair, Request, Response};

/// Replays the history in order and compares the answers. Compactions are checked in
/// [`compactions`](super::compactions).
pub(super) fn check(order: &Order<'_>) -> Result<(), Anomaly> {
    let mut model = KeySpace::new();
    for step in &order.steps {
        let recorded = order.at(step);
        let expected = model.answer(&recorded.request);
        let message = match &recorded.outcome {
            Outcome::Returned { response, .. } if *response == expected => continue,
            Outcome::Returned { response, .. } => {
                Difference { order, step, model: &model }.describe(response, &expected)
            }
            Outcome::Unknown { .. } if model.revision() == step.revision => continue,
            Outcome::Unknown { .. } | Outcome::Rejected => {
                "it created the revision, though it had nothing to change".to_owned()
            }
        };

        let message = format!("{} at revision {}: {message}", recorded.request, step.revision);
        return Err(Anomaly::new(step.operation, message));
    }

    Ok(())
}

/// The context needed to explain an unexpected answer.
struct Difference<'a> {
    order: &'a Order<'a>,
    step: &'a Step,
    /// The model just after the request.
    model: &'a KeySpace,
}

impl Difference<'_> {
    /// Describes the first difference.
    fn describe(&self, seen: &Response, expected: &Response) -> String {
        match (seen, expected) {
            (
                Response::Swap { succeeded, .. },
                Response::Swap { succeeded: should_succeed, .. },
            ) if succeeded != should_succeed => {
                let did = if *succeeded { "it succeeded" } else { "it failed" };
                let Request::Swap { key, .. } = self.order.at(self.step).request else {
                    return did.to_owned();
                };
                format!("{did}, but {}", self.state(key))
            }
            (_, Response::Compacted | Response::FutureRevision) => {
                format!("it succeeded, but {expected:?} was expected")
            }
            (_, _) => self.describe_pairs(seen.pairs(), expected.pairs()),
        }
    }

    fn describe_pairs(&self, seen: &[Pair], expected: &[Pair]) -> String {
        let equal = seen.iter().zip(expected).take_while(|(seen, expected)| seen == expected);
        let equal = equal.count();
        match (seen.get(equal), expected.get(equal)) {
            (Some(seen), Some(expected)) if seen.key > expected.key => self.missing(expected.key),
            (None, Some(expected)) => self.missing(expected.key),
            (Some(seen), _) if self.pair(seen.key) == Some(seen) => {
                format!("it saw {seen}, which was not requested")
            }
            (Some(seen), _) => format!("it saw {seen}, but {}", self.state(seen.key)),
            (None, None) => format!("it saw {seen:?} instead of {expected:?}"),
        }
    }

    fn missing(&self, key: Key) -> String {
        format!("it missed key {key}, but {}", self.state(key))
    }

    /// Returns the revision at which the request reads its keys.
    fn revision(&self) -> i64 {
        match (self.step.relation, &self.order.at(self.step).request) {
            (Relation::Creates, _) => self.step.revision - 1,
            (Relation::Observes, Request::Range { at: Some(at @ 1..), .. }) => *at,
            (Relation::Observes, _) => self.step.revision,
        }
    }

    fn pair(&self, key: Key) -> Option<&Pair> {
        self.model.pair(key, self.revision())
    }

    /// Describes the state of a key and the operation that last changed it.
    fn state(&self, key: Key) -> String {
        let Some(changed) = self.model.changed(key, self.revision()) else {
            return format!("key {key} had never been put by then");
        };

        let by = match self.order.creator(changed) {
            Some(operation) => format!("by operation {operation}"),
            None => "by no known operation".to_owned(),
        };
        match self.pair(key) {
            Some(pair) => format!("{pair} was there, put {by}"),
            None => format!("key {key} had been removed at revision {changed} {by}"),
        }
    }
}
