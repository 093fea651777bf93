//! Simple clients of the store: puts, reads, deletes, compare-and-sets and compactions on a few
//! keys.
//!
//! In addition to the generic checks, the history is checked by revision, and its prefix by search
//! (see [`crate::history`]).

mod translate;

use quorate_state::{Operation, Reply};
use quorate_store::Store;

use crate::checkers::{Checker, ensure, violated};
use crate::history::{self, Key, Verdict, by_revision, prefix, search};
use crate::runner::Mark;
use crate::schedule::{MILLION, Random};
use crate::workload::{Request, Turn};

/// The length of the history prefix that the search checks.
const SEARCHED: usize = 40;

/// The budget of the search.
const SEARCH_STEPS: u64 = 20_000;

/// The clients' knowledge about the store.
#[derive(Clone, Debug)]
pub(super) struct Generator {
    /// The highest revision that any client has received.
    revision: i64,
    /// The revision of each key's last change, as known to the clients.
    modified: Vec<i64>,
}

impl Default for Generator {
    fn default() -> Self {
        Self { revision: 1, modified: vec![0; usize::from(Key::MAX) + 1] }
    }
}

/// A request that modifies the store.
#[derive(Clone, Debug)]
pub struct Change {
    pub(super) request: history::Request,
    value_bytes: usize,
}

impl Change {
    pub(super) fn operation(&self) -> Operation {
        translate::to_operation(&self.request, self.value_bytes)
    }
}

impl Generator {
    pub(super) fn next(&self, turn: &mut Turn<'_>) -> Request<Change, history::Request> {
        let request = self.request(turn.random, turn.settings.keys, turn.operation);
        match request {
            history::Request::Range { serializable: false, .. } => Request::Query(request),
            history::Request::Range { serializable: true, .. } => Request::LocalQuery(request),
            history::Request::Put { .. }
            | history::Request::Delete { .. }
            | history::Request::Swap { .. }
            | history::Request::Compact { .. } => {
                Request::Command(Change { request, value_bytes: turn.settings.value_bytes })
            }
        }
    }

    /// Returns the coverage mark for a response.
    pub(super) fn mark(
        &self,
        request: &history::Request,
        response: &history::Response,
    ) -> Option<Mark> {
        use history::{Request, Response};
        match (request, response) {
            (_, Response::Compacted) => Some(Mark::AnsweredCompacted),
            (_, Response::FutureRevision) => Some(Mark::AnsweredFuture),
            (_, Response::Swap { succeeded: true, .. }) => Some(Mark::Swapped),
            (_, Response::Swap { succeeded: false, .. }) => Some(Mark::SwapFailed),
            (_, Response::Delete { deleted, .. }) if deleted.is_empty() => {
                Some(Mark::DeletedNothing)
            }
            (Request::Range { at: Some(_), .. }, Response::Range { .. }) => Some(Mark::ReadHistory),
            (Request::Range { serializable: true, .. }, Response::Range { revision, .. })
                if *revision < self.revision =>
            {
                Some(Mark::ReadStale)
            }
            (
                _,
                Response::Put { .. }
                | Response::Range { .. }
                | Response::Delete { .. }
                | Response::Compact { .. },
            ) => None,
        }
    }

    /// Returns a client's next request.
    fn request(&self, random: &mut Random, keys: Key, operation: u64) -> history::Request {
        use history::Request;

        let latest = self.revision;
        let mut a_key = || {
            // Half of the operations use a few hot keys, to cause contention.
            let keys = if random.below(2) == 0 { keys.min(4) } else { keys };
            Key::try_from(random.below(u64::from(keys))).expect("a key fits")
        };
        let key = a_key();
        let other = a_key();

        // The operation number makes the value unique.
        let value = operation;
        let first = key.min(other);
        let end = key.max(other) + 1;
        let about = |random: &mut Random, back: u64| {
            let back = i64::try_from(random.magnitude(1, back)).expect("small");
            latest + 2 - back
        };

        match random.below(100) {
            0..34 => Request::Put { key, value },
            34..52 => Request::Range { first: key, end: key + 1, at: None, serializable: false },
            52..60 => Request::Range { first, end, at: None, serializable: false },
            60..69 => Request::Range { first, end, at: None, serializable: true },
            69..74 => {
                let at = Some(about(random, 400).max(1));
                Request::Range { first, end, at, serializable: false }
            }
            74..80 => Request::Delete { first: key, end: key + 1 },
            80..82 => Request::Delete { first, end },
            82..99 => {
                let expected =
                    if random.chance(MILLION / 20) { 0 } else { self.modified[usize::from(key)] };
                let also = (random.below(3) == 0 && other != key).then_some(other);
                Request::Swap { key, expected, value, also }
            }
            _ => Request::Compact { revision: about(random, 200).max(1) },
        }
    }

    /// Records the revisions in a response.
    pub(super) fn on_response(&mut self, request: &history::Request, response: &history::Response) {
        use history::{Request, Response};

        let revision = match response {
            Response::Put { revision, .. }
            | Response::Range { revision, .. }
            | Response::Delete { revision, .. }
            | Response::Swap { revision, .. }
            | Response::Compact { revision } => *revision,
            Response::Compacted | Response::FutureRevision => return,
        };
        self.revision = self.revision.max(revision);

        let (changed, found) = match (request, response) {
            (Request::Put { key, .. }, _)
            | (Request::Swap { key, .. }, Response::Swap { succeeded: true, .. }) => {
                (Some(*key), None)
            }
            (Request::Swap { key, .. }, Response::Swap { found, .. }) => {
                self.modified[usize::from(*key)] = found.as_ref().map_or(0, |pair| pair.modified);
                (None, None)
            }
            (Request::Range { at: None, .. }, Response::Range { pairs, .. }) => (None, Some(pairs)),
            _ => (None, None),
        };

        if let Some(key) = changed {
            self.modified[usize::from(key)] = revision;
        }
        for pair in found.into_iter().flatten() {
            self.modified[usize::from(pair.key)] = pair.modified;
        }
    }
}

/// Answers a read from the current state.
pub(super) fn answer(store: &Store, request: &history::Request) -> history::Response {
    expect_valid(translate::of_range(store.reader().range(&translate::to_range(request))))
}

/// Works like [`answer`], but returns `None` if this member cannot read a value.
pub(super) fn try_answer(store: &Store, request: &history::Request) -> Option<history::Response> {
    let result = store.reader().range(&translate::to_range(request));
    if result.as_ref().is_err_and(super::is_unavailable) {
        return None;
    }
    Some(expect_valid(translate::of_range(result)))
}

/// Converts the reply to a [`Change`].
pub(super) fn response_of(reply: &Reply) -> history::Response {
    expect_valid(translate::of_reply(reply))
}

/// Returns the revision that a [`Change`] created, if any.
pub(super) fn revision_made(reply: &Reply) -> Option<i64> {
    use history::Response;
    match response_of(reply) {
        Response::Put { revision, .. } => Some(revision),
        Response::Delete { revision, deleted } => (!deleted.is_empty()).then_some(revision),
        Response::Swap { revision, succeeded, .. } => succeeded.then_some(revision),
        Response::Range { .. }
        | Response::Compact { .. }
        | Response::Compacted
        | Response::FutureRevision => None,
    }
}

/// Fails the run unless the history is linearizable.
pub(super) fn check(history: &[history::Operation]) {
    if let Err(anomaly) = by_revision(history) {
        violated(Checker::Linearizability, anomaly.message);
    }

    // Also check a prefix with the search, which does not derive the order from revisions.
    let beginning = prefix(history, SEARCHED);
    ensure!(
        search(&beginning, SEARCH_STEPS) != Verdict::NotLinearizable,
        Linearizability,
        "the search finds no order for the first {SEARCHED} operations"
    );
}

/// Returns the response, or fails the run if no correct store could have produced it.
fn expect_valid(response: Result<history::Response, String>) -> history::Response {
    response.unwrap_or_else(|what| violated(Checker::Linearizability, what))
}
