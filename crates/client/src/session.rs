//! The client side of sessions: client ids, sequence numbers and acknowledgements.
//!
//! Each write also carries `since`, a log index that a member reported before the write's first
//! attempt. If the server may have evicted the session after that index, it cannot detect a
//! duplicate, and rejects the write.
//!
//! **Invariants:** all attempts of a request carry the same client id, sequence number and `since`.
//! The client acknowledges a sequence number only after its request has finished and will never be
//! sent again.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tonic::Status;
use tonic::codegen::http::HeaderValue;
use tonic::metadata::MetadataMap;

/// The request metadata: client id, sequence, acknowledged sequence, and `since`.
pub(crate) const REQUEST: &str = "quorate-request";
/// The response metadata keys for a committed log index and for the session outcome of an error.
const INDEX: &str = "quorate-index";
const OUTCOME: &str = "quorate-session";

/// The maximum distance between the newest sequence number and the oldest one in flight. One slow
/// request prevents the acknowledgement of all later ones, and a server keeps only 1024
/// unacknowledged replies per session. At this distance, the client therefore starts a new session.
const SPAN_MAX: u64 = 512;

/// The current session of a client. Older sessions live on while they have requests in flight.
#[derive(Debug)]
pub(crate) struct Sessions {
    current: Mutex<Arc<Session>>,
    /// The highest log index that any member has reported. New requests use it as `since`.
    index: AtomicU64,
}

/// One session. Servers treat each session as a separate client.
#[derive(Debug)]
struct Session {
    /// The client id, in hexadecimal.
    name: String,
    numbers: Mutex<Numbers>,
}

#[derive(Debug, Default)]
struct Numbers {
    last: u64,
    in_flight: BTreeSet<u64>,
}

impl Sessions {
    pub(crate) fn new() -> Self {
        Self { current: Mutex::new(Session::begin()), index: AtomicU64::new(0) }
    }

    /// Allocates the sequence number for a new request.
    pub(crate) fn ticket(&self) -> Ticket {
        let mut current = self.current.lock();
        if current.span() >= SPAN_MAX {
            *current = Session::begin();
        }
        let session = Arc::clone(&current);
        drop(current);

        let mut numbers = session.numbers.lock();
        numbers.last += 1;
        let sequence = numbers.last;
        numbers.in_flight.insert(sequence);
        let acknowledged = numbers.in_flight.first().map_or(0, |lowest| lowest - 1);
        drop(numbers);

        Ticket { session, sequence, acknowledged, since: None }
    }

    /// Records an index that a member reported.
    pub(crate) fn learn(&self, index: u64) {
        self.index.fetch_max(index, Ordering::Relaxed);
    }
}

impl Session {
    fn begin() -> Arc<Self> {
        Arc::new(Self { name: format!("{:032x}", random()), numbers: Mutex::default() })
    }

    /// Returns the distance between the newest sequence and the oldest one in flight.
    fn span(&self) -> u64 {
        let numbers = self.numbers.lock();
        numbers.in_flight.first().map_or(0, |lowest| numbers.last - lowest)
    }
}

/// The sequence number of a request, held until the request finishes.
#[derive(Debug)]
pub(crate) struct Ticket {
    session: Arc<Session>,
    sequence: u64,
    acknowledged: u64,
    /// The `since` index, which the first attempt sets.
    since: Option<u64>,
}

impl Ticket {
    /// Returns the session header for an attempt.
    pub(crate) fn header(&mut self, sessions: &Sessions) -> HeaderValue {
        let since = *self.since.get_or_insert_with(|| sessions.index.load(Ordering::Relaxed));
        let Self { session, sequence, acknowledged, .. } = self;
        let value = format!("{}-{sequence}-{acknowledged}-{since}", session.name);
        let mut value = HeaderValue::try_from(value).expect("digits are ASCII");

        // The value is unique, so keep it out of the HPACK table, where it would evict useful
        // headers.
        value.set_sensitive(true);
        value
    }

    /// Makes the next attempt use a newer `since`. This is safe only if no earlier attempt can have
    /// been applied.
    pub(crate) fn renew(&mut self) {
        self.since = None;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.session.numbers.lock().in_flight.remove(&self.sequence);
    }
}

/// Returns the index that a member reported, or `None` if the member does not support sessions.
pub(crate) fn index(metadata: &MetadataMap) -> Option<u64> {
    metadata.get(INDEX)?.to_str().ok()?.parse().ok()
}

/// The session outcome that a server attaches to an error from a committed log entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionOutcome {
    /// The session may have been evicted. This attempt was not applied, but an earlier one may have
    /// been.
    Expired,
    /// An attempt was applied, but the server could not keep its reply.
    ReplyLost,
    /// The session has too many unacknowledged replies. This attempt was not applied, but a retry
    /// may succeed.
    Full,
    /// The error is the final result of the request.
    Final,
}

/// Returns the session outcome in `status`. Only errors from a committed log entry have one.
pub(crate) fn outcome(status: &Status) -> Option<SessionOutcome> {
    let outcome = status.metadata().get(OUTCOME)?;
    Some(match outcome.as_bytes() {
        b"expired" => SessionOutcome::Expired,
        b"reply-too-large" => SessionOutcome::ReplyLost,
        b"full" => SessionOutcome::Full,
        _ => SessionOutcome::Final,
    })
}

/// Returns a client id that no other process chooses or guesses.
fn random() -> u128 {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).expect("the operating system provides random bytes");
    u128::from_le_bytes(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(ticket: &Ticket) -> (u64, u64) {
        (ticket.sequence, ticket.acknowledged)
    }

    #[test]
    fn finished_requests_are_acknowledged() {
        let sessions = Sessions::new();
        let one = sessions.ticket();
        let two = sessions.ticket();
        assert_eq!(acknowledged(&one), (1, 0));
        assert_eq!(acknowledged(&two), (2, 0));

        drop(two);
        let three = sessions.ticket();
        assert_eq!(acknowledged(&three), (3, 0));

        drop(one);
        assert_eq!(acknowledged(&sessions.ticket()), (4, 2));
        drop(three);
        assert_eq!(acknowledged(&sessions.ticket()), (5, 4));
    }

    #[test]
    fn a_slow_request_does_not_hold_up_the_others() {
        let sessions = Sessions::new();
        let slow = sessions.ticket();
        for _ in 0..SPAN_MAX {
            sessions.ticket();
        }

        let other = sessions.ticket();
        assert_eq!(acknowledged(&other), (1, 0));
        assert_ne!(other.session.name, slow.session.name);
    }

    #[test]
    fn all_attempts_carry_the_same_header() {
        let sessions = Sessions::new();
        sessions.learn(7);
        let mut ticket = sessions.ticket();
        let mut header = || ticket.header(&sessions).to_str().unwrap().to_owned();
        let first = header();

        sessions.learn(9);
        sessions.learn(8);
        assert_eq!(header(), first);
        let client = first.strip_suffix("-1-0-7").unwrap();
        assert_eq!(client.len(), 32);

        ticket.renew();
        assert_eq!(ticket.header(&sessions), format!("{client}-1-0-9"));
    }

    #[test]
    fn ids_differ() {
        assert_ne!(random(), random());
        assert_ne!(Session::begin().name, Session::begin().name);
    }
}
