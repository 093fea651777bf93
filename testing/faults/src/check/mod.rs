//! Checks a history for linearizability, and its watch streams for gaps.
//!
//! The simulator's checker needs the revision of each applied write, even if its client received no
//! answer. A read of all keys at that revision identifies the write. The expected events follow
//! from the writes, so no watch is used to check another.

pub(crate) mod archive;
pub(crate) mod counters;
pub(crate) mod failover;
mod findings;
#[cfg(test)]
mod tests;
pub(crate) mod transfers;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Result, anyhow};
use quorate_sim::history::{self, Key, Operation, Outcome, Pair, Request, Response, Value};

pub(crate) use self::watches::{Event, Notification, Stream};

/// The number of keys. It is small, so that requests conflict.
pub(crate) const KEYS: Key = 16;

/// The length and the alignment of a deleted range. Two such ranges are equal or disjoint, so the
/// unknown deletions of a key are interchangeable.
pub(crate) const DELETED_KEYS: Key = 2;

/// Checks a history that is sorted by invocation, and records the effects of its unknown writes.
/// The `side_revisions` have changed only keys that no operation or stream covers.
pub(crate) fn check(
    operations: &mut Vec<Operation>,
    side_revisions: &BTreeSet<i64>,
    streams: &[Stream],
) -> Result<()> {
    let events = replay(operations, side_revisions);

    let recorded = operations.len();
    operations.extend(side_revisions.iter().copied().map(side_write));
    let verdict = history::by_revision(operations);
    operations.truncate(recorded);
    verdict.map_err(|anomaly| anyhow!("the history is not linearizable: {anomaly}"))?;

    watches::check(operations, &events, streams)
}

/// Returns a write that creates `revision` at any time, and changes a key that nobody reads.
const fn side_write(revision: i64) -> Operation {
    let request = Request::Put { key: KEYS, value: Value::MAX - revision.unsigned_abs() };
    let outcome = Outcome::Unknown { effect: Some(revision) };
    Operation { client: 0, invoked: 0, request, outcome }
}

/// Returns the member's revision in a response.
pub(crate) const fn revision(response: &Response) -> Option<i64> {
    match response {
        Response::Compacted | Response::FutureRevision => None,
        Response::Compact { revision }
        | Response::Delete { revision, .. }
        | Response::Put { revision, .. }
        | Response::Range { revision, .. }
        | Response::Swap { revision, .. } => Some(*revision),
    }
}

/// Returns the revision that an answered request created.
pub(crate) fn created(response: &Response) -> Option<i64> {
    let is_change =
        matches!(response, Response::Put { .. } | Response::Swap { succeeded: true, .. })
            || matches!(response, Response::Delete { deleted, .. } if !deleted.is_empty());
    revision(response).filter(|_| is_change)
}

/// The trace by which a write is recognised in the store.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    Set(Value),
    /// The deletion of the range that begins at this key.
    Delete(Key),
}

/// Finds the write of each revision, and returns the events by revision. It stops at a revision
/// that no write explains, which the linearizability check then reports.
fn replay(
    operations: &mut [Operation],
    side_revisions: &BTreeSet<i64>,
) -> BTreeMap<i64, Vec<Event>> {
    let mut acknowledged = BTreeMap::new();
    let mut reads = BTreeMap::new();
    let mut unknown: BTreeMap<Change, VecDeque<usize>> = BTreeMap::new();
    for (index, Operation { request, outcome, .. }) in operations.iter().enumerate() {
        if let Outcome::Returned { response, .. } = outcome {
            acknowledged.extend(created(response).map(|revision| (revision, index)));
            if let Request::Range { first: 0, end: KEYS, at: Some(at), .. } = *request
                && let Response::Range { pairs, .. } = response
            {
                reads.insert(at, pairs.clone());
            }
        } else if *outcome != Outcome::Rejected {
            let change = match *request {
                Request::Put { value, .. } | Request::Swap { value, .. } => Change::Set(value),
                Request::Delete { first, .. } => Change::Delete(first),
                Request::Range { .. } | Request::Compact { .. } => continue,
            };
            unknown.entry(change).or_default().push_back(index);
        }
    }
    let mut store = BTreeMap::new();
    let mut events = BTreeMap::new();
    for revision in 2.. {
        if side_revisions.contains(&revision) {
            events.insert(revision, Vec::new());
            continue;
        }

        let index = acknowledged.get(&revision).copied().or_else(|| {
            let change = difference(&store, reads.get(&revision)?, revision)?;
            // Among equal deletions, the earliest one satisfies real time if any does.
            let index = unknown.get_mut(&change)?.pop_front()?;
            operations[index].outcome = Outcome::Unknown { effect: Some(revision) };
            Some(index)
        });
        let Some(index) = index else { break };
        events.insert(revision, apply(&mut store, &operations[index].request, revision));
    }
    events
}

/// Returns the change with which `revision` turned `before` into `after`.
fn difference(before: &BTreeMap<Key, Pair>, after: &[Pair], revision: i64) -> Option<Change> {
    if let Some(pair) = after.iter().find(|pair| pair.modified == revision) {
        return Some(Change::Set(pair.value));
    }
    let deleted = before.keys().find(|key| after.iter().all(|pair| pair.key != **key))?;
    Some(Change::Delete(deleted - deleted % DELETED_KEYS))
}

/// Applies a write that created `revision`, and returns its events.
fn apply(store: &mut BTreeMap<Key, Pair>, request: &Request, revision: i64) -> Vec<Event> {
    let mut set = |key, value| {
        let (created, version) =
            store.get(&key).map_or((revision, 0), |it| (it.created, it.version));
        let pair = Pair { key, value, created, modified: revision, version: version + 1 };
        Event { revision, key, previous: store.insert(key, pair.clone()), pair: Some(pair) }
    };
    match *request {
        Request::Put { key, value } => vec![set(key, value)],
        Request::Swap { key, value, also, .. } => {
            [key].into_iter().chain(also).map(|key| set(key, value)).collect()
        }
        Request::Delete { first, end } => {
            let deleted = store.extract_if(first..end, |_, _| true);
            let event = |(key, pair)| Event { revision, key, pair: None, previous: Some(pair) };
            deleted.map(event).collect()
        }
        Request::Range { .. } | Request::Compact { .. } => Vec::new(),
    }
}
