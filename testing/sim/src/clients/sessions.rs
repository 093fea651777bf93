//! The client side of sessions.
//!
//! Members run the production code of `quorate_replica::sessions` around the workload's state
//! machine. A client identifies a request by a sequence number or an idempotency key. The client
//! may retry at another member, at two members at once, or long after the answer. It occasionally
//! makes a mistake that the protocol must detect, such as reusing a sequence number.
//! `checkers/sessions.rs` predicts the result of each command.

use std::collections::BTreeSet;

use quorate_raft::Index;
use quorate_replica::sessions::{ClientId, Limits, RequestHeader, SavedReply};

use crate::schedule::{Random, Settings};

/// A session limit that no run reaches.
pub(crate) const SESSIONS_ENOUGH: u64 = 10_000;

/// A limit on cached reply bytes that no run reaches.
pub(crate) const BYTES_ENOUGH: u64 = 64 << 20;

/// Returns the limits of the session table.
pub(crate) fn limits(settings: &Settings) -> Limits {
    Limits {
        sessions_max: settings.sessions_max,
        client_replies_max: settings.session_replies,
        client_bytes_max: settings.session_bytes / 2,
        bytes_max: settings.session_bytes,
        reply_bytes_max: settings.reply_bytes,
        keys_max: settings.limits.idempotency_keys,
        key_bytes_max: settings.session_bytes,
    }
}

/// Returns the number of unacknowledged commands that fit into one session, whatever their replies.
pub(crate) fn shared_commands_max(settings: &Settings) -> u64 {
    let Limits { client_replies_max, client_bytes_max, .. } = limits(settings);
    let fitting = client_bytes_max / (Limits::REPLY_OVERHEAD + TOKEN_BYTES_END);
    client_replies_max.min(fitting).max(1)
}

/// Returns whether the table may evict a session in this run.
fn may_forget(settings: &Settings) -> bool {
    settings.sessions_max < SESSIONS_ENOUGH || settings.session_bytes < BYTES_ENOUGH
}

/// A stand-in for a reply in the session table.
///
/// The table stores serialized replies, but a workload's replies need not be serializable. The real
/// replies are therefore kept in [`crate::checkers::applied_log`]. A token's encoded size varies by
/// operation, like that of real replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Token {
    pub(crate) operation: u64,
}

/// The minimum size of a token.
const TOKEN_BYTES: usize = 8;

/// The exclusive upper bound on the size of a token.
pub(crate) const TOKEN_BYTES_END: u64 = 41;

impl Token {
    fn length(self) -> usize {
        let more = self.operation % (TOKEN_BYTES_END - 8);
        TOKEN_BYTES + usize::try_from(more).expect("it is small")
    }
}

impl SavedReply for Token {
    fn saved_len(&self) -> usize {
        self.length()
    }

    fn save(&self, out: &mut Vec<u8>) {
        let end = out.len() + self.length();
        out.extend_from_slice(&self.operation.to_le_bytes());
        out.resize(end, 0);
    }

    fn load(bytes: &[u8]) -> Option<Self> {
        let token = Self { operation: u64::from_le_bytes(*bytes.first_chunk()?) };
        (bytes.len() == token.length()).then_some(token)
    }
}

/// The sessions of one client.
#[derive(Debug)]
pub(crate) struct ClientSessions {
    client: usize,
    /// The sessions in creation order.
    sessions: Vec<Session>,
    /// The session used for new requests.
    current: usize,
    /// The highest log index that the client has received.
    known: u64,
    /// The number of requests sent with an idempotency key.
    keys: u128,
}

/// The client's state for one session.
#[derive(Debug)]
struct Session {
    id: ClientId,
    /// The highest sequence number assigned.
    last: u64,
    /// The highest sequence number acknowledged.
    acknowledged: u64,
    /// The sequence numbers that await a reply or a retry.
    open: BTreeSet<u64>,
    /// The sequence number of a request that is known to be applied.
    answered: Option<u64>,
}

/// A request's identity in its session, shared by all its attempts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    session: usize,
    sequence: u64,
    since: Option<u64>,
    /// The idempotency key, if the request uses one instead of a sequence number.
    key: Option<ClientId>,
    /// True if the request deliberately reuses a sequence number, which must be detected. Such a
    /// request is never retried, so its outcome is unambiguous.
    pub(crate) is_reuse: bool,
}

impl ClientSessions {
    pub(crate) fn new(client: usize) -> Self {
        Self { client, sessions: Vec::new(), current: 0, known: 0, keys: 0 }
    }

    /// Returns the ticket for a new request, or `None` if the request uses no session.
    pub(crate) fn begin(&mut self, random: &mut Random, settings: &Settings) -> Option<Ticket> {
        if random.below(100) >= settings.sessions {
            return None;
        }

        match random.below(100) {
            // Open a new session, like a client that has restarted.
            0..3 => self.open_session(),
            // Return to a random earlier session, like a client that was idle for a long time.
            3..5 if !self.sessions.is_empty() => self.current = random.index(self.sessions.len()),
            0..100 if self.sessions.is_empty() => self.open_session(),
            _ => {}
        }

        if let Some(ticket) = self.maybe_use_key(random, settings.limits.idempotency_keys) {
            return Some(ticket);
        }

        // Without `since`, a request may be applied twice after its session is evicted. Omit
        // `since` only in runs that evict no sessions.
        let is_bound = may_forget(settings) || random.below(4) > 0;
        let since = is_bound.then_some(self.known);

        let session = &mut self.sessions[self.current];
        if let Some(sequence) = session.answered
            && random.below(60) == 0
        {
            let session = self.current;
            return Some(Ticket { session, sequence, since, key: None, is_reuse: true });
        }

        session.last += u64::from(random.below(8) == 0);
        Some(self.next_ticket(since))
    }

    /// Returns the ticket with the next sequence number of the current session.
    pub(crate) fn next_ticket(&mut self, since: Option<u64>) -> Ticket {
        if self.sessions.is_empty() {
            self.open_session();
        }

        let session = &mut self.sessions[self.current];
        session.last += 1;
        session.open.insert(session.last);
        Ticket { session: self.current, sequence: session.last, since, key: None, is_reuse: false }
    }

    /// Returns a ticket with an idempotency key for some requests.
    fn maybe_use_key(&mut self, random: &mut Random, keys_max: u64) -> Option<Ticket> {
        // If keys are evicted, a late retry could be applied twice. Instead of retries, different
        // requests then share a few keys, which shows the moment of each eviction.
        let is_reuse = keys_max < Limits::STANDARD.keys_max;
        let key = if is_reuse {
            (random.below(3) > 0)
                .then(|| scattered(2 << 64 | u128::from(random.below(8 * keys_max))))
        } else {
            (random.below(12) == 0).then(|| self.draw_key())
        };

        key.is_some().then_some(Ticket {
            session: self.current,
            sequence: 0,
            since: None,
            key,
            is_reuse,
        })
    }

    /// Returns a key that differs from all other keys and session ids.
    fn draw_key(&mut self) -> ClientId {
        self.keys += 1;
        let client = u128::try_from(self.client).expect("clients are few");
        scattered(1 << 64 | self.keys << 32 | client)
    }

    pub(crate) fn open_session(&mut self) {
        let client = self.client;
        let number = self.sessions.len();
        // Scatter the ids, so that the table cannot rely on their order matching the order of
        // creation.
        let id = u128::try_from(client + 100 * number).expect("they are few");
        let id = scattered(id);

        let open = BTreeSet::new();
        let answered = None;
        self.sessions.push(Session { id, last: 0, acknowledged: 0, open, answered });
        self.current = number;
    }

    /// Returns the session header for a new attempt.
    pub(crate) fn head(&mut self, random: &mut Random, ticket: &Ticket) -> RequestHeader {
        if let Some(key) = ticket.key {
            return RequestHeader::of_key(key);
        }

        let session = &mut self.sessions[ticket.session];
        let through = session.open.first().map_or(session.last, |first| first - 1);
        // Some requests acknowledge less than they could.
        let through = if random.below(4) == 0 { session.acknowledged } else { through };
        let acknowledged = through.min(ticket.sequence - 1);
        session.acknowledged = session.acknowledged.max(acknowledged);

        RequestHeader {
            client: session.id,
            sequence: ticket.sequence,
            acknowledged,
            since: ticket.since.map(Index::new),
        }
    }

    /// Returns whether the client has acknowledged the reply to a request.
    pub(crate) fn has_acknowledged(&self, ticket: &Ticket) -> bool {
        ticket.sequence <= self.sessions[ticket.session].acknowledged
    }

    /// Allows the reply to a request to be acknowledged.
    pub(crate) fn release(&mut self, ticket: &Ticket) {
        if !ticket.is_reuse {
            self.sessions[ticket.session].open.remove(&ticket.sequence);
        }
    }

    /// Records that a request was applied.
    pub(crate) fn on_answered(&mut self, ticket: &Ticket) {
        if ticket.key.is_none() {
            self.sessions[ticket.session].answered = Some(ticket.sequence);
        }
    }

    /// Records a log index received from a member.
    pub(crate) fn learn(&mut self, index: Index) {
        self.known = self.known.max(index.value());
    }
}

/// Maps a number to a unique id, without preserving the order.
fn scattered(number: u128) -> ClientId {
    ClientId::new(number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835))
}

impl Ticket {
    /// Prepares a request to be sent again after its only attempt was rejected as expired at index
    /// `at`. The request was certainly not applied up to that index, so `since` may advance to it.
    pub(crate) fn renew(&mut self, at: Index) {
        self.since = Some(at.value());
    }
}
