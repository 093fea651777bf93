//! Property tests that compare two members with a naive model. The members differ in batching,
//! waiting clients and restarts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_raft::Index;
use quorate_replica::sessions::{Limits, RequestHeader, SessionError, Sessions, plain};
use quorate_replica::{Command, RawStateMachine, ReplyMode};

use crate::rig::{Answer, Client, HeaderExt, Ledger, Reply, SMALL, command, keyed, reply};

/// The next action of a client.
#[derive(Clone, Debug)]
enum Action {
    /// A new request that acknowledges some earlier ones.
    New { client: u128, acknowledge: u64, since_age: Option<u64>, length: usize },
    /// A new request with a key.
    Keyed { length: usize },
    /// An exact retry of any earlier request.
    Again { which: prop::sample::Index },
    /// A different request that reuses a sequence number.
    Other { which: prop::sample::Index },
    /// A command without a session, or a malformed one.
    Plain { first: u8 },
}

fn action() -> impl Strategy<Value = Action> {
    let new = (1..6_u128, 0..3_u64, prop::option::of(0..6_u64), 0..60_usize);
    prop_oneof![
        5 => new.prop_map(|(client, acknowledge, since_age, length)| {
            Action::New { client, acknowledge, since_age, length }
        }),
        2 => (0..60_usize).prop_map(|length| Action::Keyed { length }),
        4 => any::<prop::sample::Index>().prop_map(|which| Action::Again { which }),
        1 => any::<prop::sample::Index>().prop_map(|which| Action::Other { which }),
        1 => (0xfd_u8..=0xff).prop_map(|first| Action::Plain { first }),
    ]
}

/// An independent, simple implementation of the session rules.
#[derive(Default)]
struct Naive {
    sessions: BTreeMap<u128, ModelSession>,
    evicted_through: u64,
    /// The key and the record of each request, in log order.
    keys: Vec<(u128, Record)>,
    applied: usize,
}

/// An applied request.
struct Record {
    body: Bytes,
    /// The reply, unless it was too large or has been dropped.
    reply: Option<Reply>,
}

impl Record {
    fn new(body: Bytes, reply: &Reply) -> Self {
        let fits = reply.len() as u64 <= SMALL.reply_bytes_max;
        Self { body, reply: fits.then(|| reply.clone()) }
    }

    fn reply_bytes(&self) -> u64 {
        self.reply.as_ref().map_or(0, |reply| reply.len() as u64)
    }

    /// Returns the answer to another request with the same key or sequence number.
    fn answer_retry(&self, sequence: u64, body: &Bytes) -> Answer {
        if self.body != *body {
            return Err(SessionError::Reused { sequence });
        }
        self.reply.clone().ok_or(SessionError::ReplyTooLarge { sequence })
    }
}

struct ModelSession {
    last_used: u64,
    acknowledged: u64,
    floor: u64,
    /// The unacknowledged requests, by sequence number.
    replies: BTreeMap<u64, Record>,
}

impl ModelSession {
    fn bytes(&self) -> u64 {
        self.replies.values().map(|record| Limits::REPLY_OVERHEAD + record.reply_bytes()).sum()
    }
}

impl Naive {
    fn plain(&mut self, body: &[u8]) -> Answer {
        self.applied += 1;
        Ok(reply(self.applied, body))
    }

    fn evict(&mut self) {
        let oldest = self.sessions.iter().min_by_key(|(_, session)| session.last_used);
        let client = *oldest.expect("the session exists").0;
        let gone = self.sessions.remove(&client).expect("the session exists");
        self.evicted_through = self.evicted_through.max(gone.last_used);
    }

    fn keyed(&mut self, key: u128, body: Bytes) -> Answer {
        if let Some((_, record)) = self.keys.iter().find(|(known, _)| *known == key) {
            return record.answer_retry(1, &body);
        }

        self.applied += 1;
        let answer = reply(self.applied, &body);
        self.keys.push((key, Record::new(body, &answer)));

        // Evict the oldest key if there are too many, and then drop the oldest replies until the
        // rest fit.
        if self.keys.len() as u64 > SMALL.keys_max {
            self.keys.remove(0);
        }
        while self.keys.iter().map(|(_, record)| record.reply_bytes()).sum::<u64>()
            > SMALL.key_bytes_max
        {
            let mut records = self.keys.iter_mut().map(|(_, record)| record);
            records.find(|record| record.reply.is_some()).expect("a reply is left").reply = None;
        }
        Ok(answer)
    }

    fn session(&mut self, at: u64, header: RequestHeader, body: Bytes) -> Answer {
        if header.is_key() {
            return self.keyed(header.client.value(), body);
        }

        let client = header.client.value();
        let sequence = header.sequence;
        let since = header.since.map(Index::value);
        let expired = Err(SessionError::Expired { at: Index::new(at) });

        // Create the session, unless the request may belong to an evicted one.
        if !self.sessions.contains_key(&client) {
            let floor = self.evicted_through;
            if since.is_some_and(|since| since < floor) {
                return expired;
            }
            while self.sessions.len() as u64 >= SMALL.sessions_max {
                self.evict();
            }
            let session =
                ModelSession { last_used: at, acknowledged: 0, floor, replies: BTreeMap::new() };
            self.sessions.insert(client, session);
        }

        // Record the use and the acknowledgement, even if the request is then rejected.
        let session = self.sessions.get_mut(&client).expect("the session exists");
        session.last_used = at;
        session.acknowledged = session.acknowledged.max(header.acknowledged);
        let acknowledged = session.acknowledged;
        session.replies.retain(|sequence, _| *sequence > acknowledged);

        if sequence <= acknowledged {
            return Err(SessionError::WentBack { sequence, acknowledged });
        }
        if let Some(record) = session.replies.get(&sequence) {
            return record.answer_retry(sequence, &body);
        }
        if since.is_some_and(|since| since < session.floor) {
            return expired;
        }
        let has_all_replies = session.replies.len() as u64 >= SMALL.client_replies_max;
        if has_all_replies || session.bytes() >= SMALL.client_bytes_max {
            return Err(SessionError::Full);
        }

        // Apply the request, and evict sessions until all replies fit.
        self.applied += 1;
        let answer = reply(self.applied, &body);
        session.replies.insert(sequence, Record::new(body, &answer));
        while self.sessions.values().map(ModelSession::bytes).sum::<u64>() > SMALL.bytes_max {
            self.evict();
        }
        Ok(answer)
    }
}

/// The clients, with their sequence numbers and the requests that they have sent.
#[derive(Default)]
struct Clients {
    sent: Vec<(RequestHeader, Bytes)>,
    last: BTreeMap<u128, u64>,
}

impl Clients {
    /// Returns the log command for an action. For a session command, also returns its header and
    /// body.
    fn command(&mut self, action: &Action, at: u64) -> (Bytes, Option<(RequestHeader, Bytes)>) {
        let with_header =
            |header: RequestHeader, body: Bytes| (header.encode(&body), Some((header, body)));
        match action {
            Action::New { client, acknowledge, since_age, length } => {
                let last = self.last.entry(*client).or_default();
                *last += 1;
                // The client can only know indexes before this entry.
                let since = since_age.map(|age| Index::new((at - 1).saturating_sub(age)));
                let acknowledged = last.saturating_sub(1 + acknowledge);
                let header = RequestHeader {
                    since,
                    ..Client(*client).request(*last).acknowledging(acknowledged)
                };
                // The index makes every body unique.
                let body = Bytes::from(format!("{at}{}", "x".repeat(*length)));
                self.sent.push((header, body.clone()));
                with_header(header, body)
            }
            Action::Keyed { length } => {
                let header = keyed(u128::from(at) << 64);
                let body = Bytes::from("k".repeat(*length));
                self.sent.push((header, body.clone()));
                with_header(header, body)
            }
            Action::Again { which } if !self.sent.is_empty() => {
                let (header, body) = which.get(&self.sent);
                with_header(*header, body.clone())
            }
            Action::Other { which } if !self.sent.is_empty() => {
                let (header, _) = which.get(&self.sent);
                with_header(*header, Bytes::from_static(b"other"))
            }
            Action::Plain { first } => (Bytes::copy_from_slice(&[*first, b'p']), None),
            Action::Again { .. } | Action::Other { .. } => (plain(Bytes::from_static(b"p")), None),
        }
    }
}

/// A member that has its own batches, waiters and restarts.
struct Member {
    machine: Sessions<Ledger>,
    batch: Vec<Command>,
}

impl Member {
    fn new() -> Self {
        Self { machine: Sessions::with_limits(Ledger::default(), SMALL), batch: Vec::new() }
    }

    fn flush(&mut self) -> Vec<Answer> {
        let mut replies = Vec::new();
        self.machine.apply(&self.batch, &mut replies);
        self.batch.clear();
        replies
    }

    /// Restarts the member from its own snapshot.
    fn restart(&mut self) {
        self.flush();
        let mut bytes = Vec::new();
        self.machine.snapshot()(&mut bytes).expect("writing to a vector succeeds");
        let digest = self.machine.full_digest();
        *self = Self::new();
        self.machine.restore(&mut &bytes[..]).expect("the snapshot is valid");
        assert_eq!(self.machine.full_digest(), digest);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    fn members_agree_with_the_model_and_each_other(
        actions in prop::collection::vec((action(), 0..10_u8, 0..10_u8), 1..120),
    ) {
        let mut naive = Naive::default();
        let mut clients = Clients::default();
        let mut one = Member::new();
        let mut other = Member::new();

        // The distinct replies that each request has received, by client and sequence number.
        let mut received = BTreeMap::<(u128, u64), BTreeSet<Bytes>>::new();

        for ((action, restart_draw, flush_draw), at) in actions.iter().zip(1..) {
            let (body, session) = clients.command(action, at);
            let expected = match &session {
                Some((header, inner)) => naive.session(at, *header, inner.clone()),
                // 0xff announces a header, which is missing here. 0xfe escapes a plain command.
                None if body[0] == 0xff => Err(SessionError::Malformed),
                None if body[0] == 0xfe => naive.plain(&body[1..]),
                None => naive.plain(&body),
            };

            // The first member applies each command at once, and must answer like the model.
            one.batch.push(command(at, body.clone(), ReplyMode::Reply));
            prop_assert_eq!(one.flush(), [expected.clone()]);

            // The other member builds larger batches and has no waiting clients.
            other.batch.push(command(at, body, ReplyMode::NoReply));
            if *flush_draw < 3 {
                prop_assert_eq!(other.flush(), []);
            }

            match restart_draw {
                0 => one.restart(),
                1 => other.restart(),
                2.. => {}
            }

            // Check the guarantee directly: a request with `since` never receives two different
            // replies.
            if let (Some((header, inner)), Ok(reply)) = (session, expected)
                && header.since.is_some()
            {
                let key = (header.client.value(), header.sequence);
                let replies = received.entry(key).or_default();
                replies.insert(reply);
                prop_assert_eq!(replies.len(), 1, "{:?} of {:?} was applied twice", inner, key);
            }
        }

        other.flush();
        let snapshot = |member: &Member| {
            let mut bytes = Vec::new();
            member.machine.snapshot()(&mut bytes).expect("writing to a vector succeeds");
            bytes
        };
        prop_assert_eq!(snapshot(&one), snapshot(&other));
        prop_assert_eq!(one.machine.full_digest(), other.machine.full_digest());
        prop_assert_eq!(one.machine.machine().entries.len(), naive.applied);
    }
}
