//! A model that predicts the result of each command by the rules in
//! `docs/using/guarantees.md#safe-retries`.
//!
//! The model shares no logic with the session table under test. It must be called once for each
//! index, in order.

use std::collections::BTreeMap;

use quorate_raft::Index;
use quorate_replica::sessions::{Limits, SavedReply, SessionError};

use crate::clients::Token;

/// The expected result of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The command is applied, because it is new or has no session.
    Applied,
    /// The command is a retry and receives the original reply.
    Repeated,
    /// The command is not applied.
    Rejected(SessionError),
}

/// A naive session table.
#[derive(Debug)]
pub(crate) struct Model {
    limits: Limits,
    sessions: BTreeMap<u128, Session>,
    /// The clients, by the index at which each was last used.
    used: BTreeMap<u64, u128>,
    /// The highest index at which an evicted session was used.
    evicted_index: u64,
    evictions: u64,
    /// The total size of the cached replies, including a fixed overhead for each.
    bytes: u64,
    keys: Keys,
}

/// The requests with an idempotency key.
#[derive(Debug, Default)]
struct Keys {
    /// The operation of each key, and the index of its reply in `replies`.
    requests: BTreeMap<u128, (u64, usize)>,
    /// The sizes of the replies in log order, or `None` for replies that are not cached.
    replies: Vec<Option<u64>>,
    /// The number of evicted requests, which are the oldest ones.
    evicted: usize,
}

/// The state of one session.
#[derive(Debug)]
struct Session {
    used: u64,
    acknowledged: u64,
    floor: u64,
    replies: BTreeMap<u64, CachedReply>,
    /// The total size of `replies`, including a fixed overhead for each.
    bytes: u64,
}

/// One request that was applied.
#[derive(Debug)]
struct CachedReply {
    operation: u64,
    /// The size that the reply is charged against the limits, including a fixed overhead.
    bytes: u64,
    is_too_large: bool,
}

/// The header of a session's command. Requests with a key have sequence number 0.
#[derive(Debug, PartialEq, Eq)]
struct Head {
    client: u128,
    sequence: u64,
    acknowledged: u64,
    since: Option<u64>,
}

impl Model {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            sessions: BTreeMap::new(),
            used: BTreeMap::new(),
            evicted_index: 0,
            evictions: 0,
            bytes: 0,
            keys: Keys::default(),
        }
    }

    /// Returns the number of sessions evicted.
    pub(crate) fn evictions(&self) -> u64 {
        self.evictions
    }

    pub(crate) fn has_evicted_keys(&self) -> bool {
        self.keys.evicted > 0
    }

    /// Processes the next command of the log and returns its expected result.
    pub(crate) fn command(&mut self, index: u64, body: &[u8], operation: u64) -> Verdict {
        let Some(head) = head(body) else { return Verdict::Applied };
        if head.sequence == 0 {
            return self.keys.command(&self.limits, head.client, operation);
        }

        match self.predict(index, &head, operation) {
            Ok(Verdict::Applied) => {
                self.keep(&head, operation);
                Verdict::Applied
            }
            Ok(verdict) => verdict,
            Err(error) => Verdict::Rejected(error),
        }
    }

    fn predict(
        &mut self,
        index: u64,
        head: &Head,
        operation: u64,
    ) -> Result<Verdict, SessionError> {
        let expired = SessionError::Expired { at: Index::new(index) };
        let is_before = |last_included: u64| head.since.is_some_and(|since| since < last_included);

        if !self.sessions.contains_key(&head.client) {
            if is_before(self.evicted_index) {
                return Err(expired);
            }

            let floor = self.evicted_index;
            while self.limits.sessions_max <= count(self.sessions.len()) {
                self.evict_oldest();
            }

            let acknowledged = head.acknowledged;
            let replies = BTreeMap::new();
            let session = Session { used: index, acknowledged, floor, replies, bytes: 0 };
            self.used.insert(index, head.client);
            self.sessions.insert(head.client, session);
            return Ok(Verdict::Applied);
        }

        let session = self.sessions.get_mut(&head.client).expect("the session exists");
        self.used.remove(&session.used);
        self.used.insert(index, head.client);
        session.used = index;
        session.acknowledged = session.acknowledged.max(head.acknowledged);

        let sequence = head.sequence;
        let acknowledged = session.acknowledged;
        self.bytes -= session.release();

        if sequence <= acknowledged {
            return Err(SessionError::WentBack { sequence, acknowledged });
        }
        if let Some(kept) = session.replies.get(&sequence) {
            // Two requests are equal if they have the same operation number.
            return match (kept.operation == operation, kept.is_too_large) {
                (false, _) => Err(SessionError::Reused { sequence }),
                (true, true) => Err(SessionError::ReplyTooLarge { sequence }),
                (true, false) => Ok(Verdict::Repeated),
            };
        }
        if is_before(session.floor) {
            return Err(expired);
        }

        let is_full = self.limits.client_replies_max <= count(session.replies.len())
            || self.limits.client_bytes_max <= session.bytes;
        if is_full { Err(SessionError::Full) } else { Ok(Verdict::Applied) }
    }

    /// Records an applied request.
    fn keep(&mut self, head: &Head, operation: u64) {
        let length = count(Token { operation }.saved_len());
        let is_too_large = self.limits.reply_bytes_max < length;
        let bytes = Limits::REPLY_OVERHEAD + if is_too_large { 0 } else { length };

        let session = self.sessions.get_mut(&head.client).expect("it has its session");
        session.replies.insert(head.sequence, CachedReply { operation, bytes, is_too_large });
        session.bytes += bytes;
        self.bytes += bytes;

        while self.limits.bytes_max < self.bytes && self.sessions.len() > 1 {
            self.evict_oldest();
        }
    }

    /// Evicts the least recently used session.
    fn evict_oldest(&mut self) {
        let (used, client) = self.used.pop_first().expect("there are sessions");
        let session = self.sessions.remove(&client).expect("both maps contain every session");
        self.evicted_index = self.evicted_index.max(used);
        self.evictions += 1;
        self.bytes -= session.bytes;
    }
}

impl Keys {
    fn command(&mut self, limits: &Limits, key: u128, operation: u64) -> Verdict {
        if let Some((first, reply)) = self.requests.get(&key).filter(|(_, at)| self.evicted <= *at)
        {
            return match (*first == operation, self.replies[*reply]) {
                (false, _) => Verdict::Rejected(SessionError::Reused { sequence: 1 }),
                (true, None) => Verdict::Rejected(SessionError::ReplyTooLarge { sequence: 1 }),
                (true, Some(_)) => Verdict::Repeated,
            };
        }

        let length = count(Token { operation }.saved_len());
        self.requests.insert(key, (operation, self.replies.len()));
        self.replies.push((length <= limits.reply_bytes_max).then_some(length));

        if limits.keys_max < count(self.replies.len() - self.evicted) {
            self.replies[self.evicted] = None;
            self.evicted += 1;
        }
        while self.replies[self.evicted..].iter().flatten().sum::<u64>() > limits.key_bytes_max {
            let oldest = self.replies.iter_mut().find(|reply| reply.is_some());
            *oldest.expect("a reply is left") = None;
        }

        Verdict::Applied
    }
}

impl Session {
    /// Drops the acknowledged replies and returns their accounted size.
    fn release(&mut self) -> u64 {
        let later = self.replies.split_off(&(self.acknowledged + 1));
        let gone = std::mem::replace(&mut self.replies, later);
        let bytes = gone.values().map(|kept| kept.bytes).sum();
        self.bytes -= bytes;
        bytes
    }
}

/// Parses the session header of a command, if it has one.
fn head(body: &[u8]) -> Option<Head> {
    let rest = body.strip_prefix(&[0xff])?;
    let (client, mut rest) = rest.split_first_chunk::<16>()?;

    let mut number = || {
        let end = rest.iter().position(|byte| *byte < 0x80)? + 1;
        let (groups, behind) = rest.split_at(end);
        rest = behind;
        Some(groups.iter().rev().fold(0, |number, byte| number << 7 | u64::from(byte & 0x7f)))
    };

    let sequence = number()?;
    if sequence == 0 {
        let client = u128::from_be_bytes(*client);
        return Some(Head { client, sequence, acknowledged: 0, since: None });
    }

    let open = number()?;
    let since = number()?;
    Some(Head {
        client: u128::from_be_bytes(*client),
        sequence,
        acknowledged: sequence - open - 1,
        since: since.checked_sub(1),
    })
}

fn count(length: usize) -> u64 {
    u64::try_from(length).expect("lengths fit")
}

#[cfg(test)]
mod tests {
    use quorate_replica::sessions::{ClientId, RequestHeader as Real};

    use super::*;

    fn limits() -> Limits {
        Limits {
            sessions_max: 2,
            client_replies_max: 2,
            client_bytes_max: 1000,
            bytes_max: 1 << 20,
            reply_bytes_max: 40,
            keys_max: 1000,
            key_bytes_max: 20,
        }
    }

    fn command(client: u128, sequence: u64, acknowledged: u64, since: Option<u64>) -> Vec<u8> {
        let since = since.map(Index::new);
        let real = Real { client: ClientId::new(client), sequence, acknowledged, since };
        real.encode(b"body").to_vec()
    }

    #[test]
    fn production_headers_are_parsed() {
        let body = command(u128::MAX - 5, 1 << 60, 300, Some(77));
        let sequence = 1 << 60;
        let acknowledged = 300;
        let expected = Head { client: u128::MAX - 5, sequence, acknowledged, since: Some(77) };
        assert_eq!(head(&body), Some(expected));
        assert_eq!(head(b"body"), None);
    }

    #[test]
    fn a_request_is_applied_once_and_rejected_after_eviction() {
        let mut model = Model::new(limits());
        assert_eq!(model.command(1, &command(1, 1, 0, Some(0)), 10), Verdict::Applied);
        assert_eq!(model.command(2, &command(1, 1, 0, Some(0)), 10), Verdict::Repeated);

        let reused = Verdict::Rejected(SessionError::Reused { sequence: 1 });
        assert_eq!(model.command(3, &command(1, 1, 0, Some(0)), 11), reused);

        assert_eq!(model.command(4, &command(2, 1, 0, Some(0)), 12), Verdict::Applied);
        assert_eq!(model.command(5, &command(3, 1, 0, Some(0)), 13), Verdict::Applied);
        assert_eq!(model.evictions(), 1, "of client 1, last used at 3");
        let expired = |at| Verdict::Rejected(SessionError::Expired { at: Index::new(at) });
        assert_eq!(model.command(6, &command(1, 1, 0, Some(0)), 10), expired(6));

        // A recreated session knows nothing about requests from before its eviction.
        assert_eq!(model.command(7, &command(1, 2, 0, Some(6)), 14), Verdict::Applied);
        assert_eq!(model.command(8, &command(1, 1, 0, Some(0)), 10), expired(8));
    }

    #[test]
    fn a_key_is_applied_once_and_outlives_its_reply() {
        let mut model = Model::new(limits());
        let command = |key| Real::of_key(ClientId::new(key)).encode(b"body").to_vec();

        // The replies to operations 1, 2 and 3 have 9, 10 and 11 bytes. The cache holds 20 bytes,
        // so the third reply evicts the first two.
        assert_eq!(model.command(1, &command(7), 1), Verdict::Applied);
        assert_eq!(model.command(2, &command(8), 2), Verdict::Applied);
        assert_eq!(model.command(3, &command(7), 1), Verdict::Repeated);

        let reused = Verdict::Rejected(SessionError::Reused { sequence: 1 });
        assert_eq!(model.command(4, &command(7), 4), reused);

        assert_eq!(model.command(5, &command(9), 3), Verdict::Applied);
        let lost = Verdict::Rejected(SessionError::ReplyTooLarge { sequence: 1 });
        assert_eq!(model.command(6, &command(7), 1), lost);
        assert_eq!(model.command(7, &command(8), 2), lost);
        assert_eq!(model.command(8, &command(9), 3), Verdict::Repeated);
    }

    #[test]
    fn acknowledgements_free_space_and_forbid_retries() {
        let mut model = Model::new(limits());
        for sequence in 1..=2 {
            let body = command(1, sequence, 0, None);
            assert_eq!(model.command(sequence, &body, sequence), Verdict::Applied);
        }

        let full = Verdict::Rejected(SessionError::Full);
        assert_eq!(model.command(3, &command(1, 3, 0, None), 3), full);
        assert_eq!(model.command(4, &command(1, 3, 1, None), 3), Verdict::Applied);

        let back = SessionError::WentBack { sequence: 1, acknowledged: 1 };
        assert_eq!(model.command(5, &command(1, 1, 0, None), 1), Verdict::Rejected(back));
    }
}
