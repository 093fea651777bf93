//! Linearizability checkers for histories of the key-value store.
//!
//! A history is a list of [`Operation`]s with their times and outcomes. There are two checkers:
//!
//! - [`by_revision`] handles long histories. Each answer contains a revision, so the order of the
//!   operations is known and only needs to be verified.
//! - [`search()`] handles short histories. It searches for any order that explains the answers, and
//!   relies on nothing else.
//!
//! [`prefix`] shortens a long history so that both checkers can handle it.
//!
//! # Invariants
//!
//! - The semantics are etcd's. A store starts empty at revision 1. Every change creates the next
//!   revision, and all other requests return the current one.
//! - All times come from one counter. An operation precedes another if it returned strictly before
//!   the other was invoked. Operations with equal times are concurrent.
//! - If [`by_revision`] accepts a history, [`search()`] accepts it too. The reverse holds for
//!   histories without unknown writes and serializable reads.
//!
//! # Not checked
//!
//! The checkers do not cover leases, watches, limits, sorting, or transactions other than
//! [`Request::Swap`]. They also do not check that a client's serializable reads are monotonic. That
//! holds only at a single member, and a history does not record members.

mod answers;
mod compactions;
mod key_space;
mod order;
mod real_time;
mod search;
mod state;
#[cfg(test)]
mod tests;

use std::fmt;

use order::Order;

pub use search::{Verdict, search};

/// A key, as a number. Its encoding as bytes preserves the order.
pub type Key = u16;

/// A value, as a number. Each write has a unique value.
pub type Value = u64;

/// A key-value pair as returned by the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pair {
    /// The key.
    pub key: Key,
    /// The latest value.
    pub value: Value,
    /// The revision at which the key was created.
    pub created: i64,
    /// The revision of the last put.
    pub modified: i64,
    /// The number of puts since the key was created.
    pub version: i64,
}

/// A client's request. A key range `first..end` is empty unless `first < end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Sets a key and returns its previous pair.
    Put {
        /// The key.
        key: Key,
        /// The new value.
        value: Value,
    },
    /// Reads keys.
    Range {
        /// The first key.
        first: Key,
        /// The end of the range, exclusive.
        end: Key,
        /// The revision to read at. `None` and values below 1 select the current revision.
        at: Option<i64>,
        /// If true, the member may answer from its local state, which may be stale.
        serializable: bool,
    },
    /// Deletes keys and returns their previous pairs.
    Delete {
        /// The first key.
        first: Key,
        /// The end of the range, exclusive.
        end: Key,
    },
    /// Sets `key` if it was last modified at `expected`, and reads it otherwise.
    Swap {
        /// The key.
        key: Key,
        /// The expected revision, or 0 if the key must not exist.
        expected: i64,
        /// The new value.
        value: Value,
        /// A second key that is set to the same value in the same revision.
        also: Option<Key>,
    },
    /// Discards the history before a revision.
    Compact {
        /// The oldest revision that stays readable.
        revision: i64,
    },
}

/// The store's response. Each `revision` is the store's current revision at the time of the
/// response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    /// The response to a put.
    Put {
        /// The revision that the put created.
        revision: i64,
        /// The previous pair.
        previous: Option<Pair>,
    },
    /// The response to a read.
    Range {
        /// The current revision, even for a historical read.
        revision: i64,
        /// The pairs, sorted by key.
        pairs: Vec<Pair>,
    },
    /// The response to a delete.
    Delete {
        /// The current revision, which is new if any key was deleted.
        revision: i64,
        /// The deleted pairs, sorted by key.
        deleted: Vec<Pair>,
    },
    /// The response to a compare-and-set.
    Swap {
        /// The current revision, which is new if the request succeeded.
        revision: i64,
        /// True if the key had the expected revision.
        succeeded: bool,
        /// The current pair, if the request failed and the key exists.
        found: Option<Pair>,
    },
    /// The response to a compaction.
    Compact {
        /// The current revision, which a compaction does not change.
        revision: i64,
    },
    /// An error: the revision is compacted. The request had no effect.
    Compacted,
    /// An error: the revision does not exist yet. The request had no effect.
    FutureRevision,
}

/// The outcome of an operation, as known to its client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The operation was answered.
    Returned {
        /// The time of the response.
        at: u64,
        /// The response.
        response: Response,
    },
    /// No answer arrived. The operation may have run at any time after its invocation, or never.
    Unknown {
        /// The revision that the write created according to the log. [`search()`] ignores it.
        effect: Option<i64>,
    },
    /// The operation was rejected before it was proposed, so it had no effect.
    Rejected,
}

/// One operation of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client's number. The checkers do not use it.
    pub client: u32,
    /// The time of the invocation.
    pub invoked: u64,
    /// The request.
    pub request: Request,
    /// The outcome.
    pub outcome: Outcome,
}

/// A result that no correct store could have returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anomaly {
    /// The index of the offending operation in the history.
    pub operation: usize,
    /// A one-line description of the actual result, the expected result, and the conflicting
    /// operation.
    pub message: String,
}

/// Checks a history of any length, using the revisions in its answers as the order.
///
/// Exactly one write must have created each revision. Every answer must match a naive model at its
/// revision. The order of revisions must agree with real time. Unknown writes are ordered as in the
/// log. The cost is O(n log n), plus the cost of reading long ranges.
///
/// A serializable read may be stale, but may reflect only writes that were invoked before it
/// returned. Any write invoked later must therefore create a higher revision than the read
/// observed.
///
/// # Errors
/// Returns the first anomaly found.
pub fn by_revision(history: &[Operation]) -> Result<(), Anomaly> {
    let order = Order::new(history)?;
    answers::check(&order)?;
    let earliest = real_time::check(&order)?;
    compactions::check(&order, &earliest)
}

impl Operation {
    /// Returns the time of the response, if one arrived.
    fn returned(&self) -> Option<u64> {
        match self.outcome {
            Outcome::Returned { at, .. } => Some(at),
            Outcome::Unknown { .. } | Outcome::Rejected => None,
        }
    }

    /// Returns whether the answer may be stale.
    fn is_serializable(&self) -> bool {
        match self.request {
            Request::Range { serializable, .. } => serializable,
            Request::Put { .. }
            | Request::Delete { .. }
            | Request::Swap { .. }
            | Request::Compact { .. } => false,
        }
    }
}

impl Response {
    /// Returns the revision in the response, or `None` for an error.
    fn revision(&self) -> Option<i64> {
        match *self {
            Self::Put { revision, .. }
            | Self::Range { revision, .. }
            | Self::Delete { revision, .. }
            | Self::Swap { revision, .. }
            | Self::Compact { revision } => Some(revision),
            Self::Compacted | Self::FutureRevision => None,
        }
    }

    /// Returns all pairs in the response.
    fn pairs(&self) -> &[Pair] {
        match self {
            Self::Put { previous: pair, .. } | Self::Swap { found: pair, .. } => pair.as_slice(),
            Self::Range { pairs, .. } | Self::Delete { deleted: pairs, .. } => pairs,
            Self::Compact { .. } | Self::Compacted | Self::FutureRevision => &[],
        }
    }
}

impl Anomaly {
    fn new(operation: usize, message: String) -> Self {
        Self { operation, message }
    }
}

/// Returns at most the first `operations` operations, in order of invocation.
///
/// The history is cut when the first omitted operation is invoked. Writes that are pending at that
/// time get an unknown outcome, and pending reads are dropped. Dropped operations cannot have
/// affected any remaining answer, so a prefix of a valid history is valid.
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

impl fmt::Display for Pair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { key, value, created, modified, version } = self;
        write!(f, "{key}={value} (created {created}, modified {modified}, version {version})")
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put { key, value } => write!(f, "put {key}={value}"),
            Self::Range { first, end, at, serializable } => {
                let kind = if *serializable { "serializable read" } else { "read" };
                write!(f, "{kind} of {first}..{end}")?;
                at.map_or(Ok(()), |at| write!(f, " as of revision {at}"))
            }
            Self::Delete { first, end } => write!(f, "delete {first}..{end}"),
            Self::Swap { key, expected, value, also } => {
                write!(f, "swap {key}={value}")?;
                also.map_or(Ok(()), |also| write!(f, " and {also}={value}"))?;
                write!(f, " if {key} was modified at revision {expected}")
            }
            Self::Compact { revision } => write!(f, "compaction to revision {revision}"),
        }
    }
}

impl fmt::Display for Anomaly {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "operation {}: {}", self.operation, self.message)
    }
}
