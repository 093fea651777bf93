//! Property tests that compare two members with a naive model. The members differ in batching,
//! waiting clients and restarts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;
use quorate_raft::{Index, Term};
use quorate_replica::sessions::{Limits, RequestHeader, SessionError, Sessions, plain};
use quorate_replica::{Command, RawStateMachine, ReplyMode};

use crate::rig::{Answer, Ledger, Reply, SMALL, header, keyed, reply};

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
    /// The key, body and reply of each request, in log order.
    keys: Vec<(u128, Bytes, Option<Reply>)>,
    applied: usize,
}

struct ModelSession {
    last_used: u64,
    acknowledged: u64,
    floor: u64,
    /// The body, reply and charged bytes, by sequence number.
    replies: BTreeMap<u64, (Bytes, Option<Reply>, u64)>,
}

impl ModelSession {
    fn bytes(&self) -> u64 {
        self.replies.values().map(|(_, _, bytes)| bytes).sum()
    }
}

impl Naive {
    fn plain(&mut self, body: &[u8]) -> Answer {
        self.applied += 1;
        Ok(reply(self.applied, body))
    }

    fn evict(&mut self) {
        let oldest = self.sessions.iter().min_by_key(|(_, past)| past.last_used);
        let client = *oldest.expect("the session exists").0;
        let gone = self.sessions.remove(&client).expect("the session exists");
        self.evicted_through = self.evicted_through.max(gone.last_used);
    }

    fn keyed(&mut self, key: u128, body: Bytes) -> Answer {
        if let Some((_, first, reply)) = self.keys.iter().find(|(known, ..)| *known == key) {
            return match (*first == body, reply) {
                (false, _) => Err(SessionError::Reused { sequence: 1 }),
                (true, None) => Err(SessionError::ReplyTooLarge { sequence: 1 }),
                (true, Some(reply)) => Ok(reply.clone()),
            };
        }
        self.applied += 1;
        let answer = reply(self.applied, &body);
        let kept = (answer.len() <= 40).then(|| answer.clone());
        self.keys.push((key, body, kept));
        if self.keys.len() > 4 {
            self.keys.remove(0);
        }
        while self.keys.iter().flat_map(|(.., reply)| reply).map(Bytes::len).sum::<usize>() > 60 {
            let oldest = self.keys.iter_mut().find(|(.., reply)| reply.is_some());
            oldest.expect("a reply is left").2 = None;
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
        if !self.sessions.contains_key(&client) {
            let floor = self.evicted_through;
            if since.is_some_and(|since| since < floor) {
                return expired;
            }
            while self.sessions.len() >= 3 {
                self.evict();
            }
            let past =
                ModelSession { last_used: at, acknowledged: 0, floor, replies: BTreeMap::new() };
            self.sessions.insert(client, past);
        }
        let past = self.sessions.get_mut(&client).expect("the session exists");
        past.last_used = at;
        past.acknowledged = past.acknowledged.max(header.acknowledged);
        let acknowledged = past.acknowledged;
        past.replies.retain(|sequence, _| *sequence > acknowledged);
        if sequence <= acknowledged {
            return Err(SessionError::WentBack { sequence, acknowledged });
        }
        if let Some((first, reply, _)) = past.replies.get(&sequence) {
            return match (*first == body, reply) {
                (false, _) => Err(SessionError::Reused { sequence }),
                (true, None) => Err(SessionError::ReplyTooLarge { sequence }),
                (true, Some(reply)) => Ok(reply.clone()),
            };
        }
        if since.is_some_and(|since| since < past.floor) {
            return expired;
        }
        if past.replies.len() >= 3 || past.bytes() >= SMALL.client_bytes_max {
            return Err(SessionError::Full);
        }
        self.applied += 1;
        let answer = reply(self.applied, &body);
        let length = u64::try_from(answer.len()).expect("the number fits");
        let kept = (length <= SMALL.reply_bytes_max).then(|| answer.clone());
        let bytes = Limits::REPLY_OVERHEAD + if kept.is_some() { length } else { 0 };
        past.replies.insert(sequence, (body, kept, bytes));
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
        let of = |header: RequestHeader, body: Bytes| (header.encode(&body), Some((header, body)));
        match action {
            Action::New { client, acknowledge, since_age, length } => {
                let last = self.last.entry(*client).or_default();
                *last += 1;
                // The client can only know indexes before this entry.
                let since = since_age.map(|age| Index::new((at - 1).saturating_sub(age)));
                let acknowledged = last.saturating_sub(1 + acknowledge);
                let header = RequestHeader { since, ..header(*client, *last, acknowledged) };
                // The index makes every body unique.
                let body = Bytes::from(format!("{at}{}", "x".repeat(*length)));
                self.sent.push((header, body.clone()));
                of(header, body)
            }
            Action::Keyed { length } => {
                let header = keyed(u128::from(at) << 64);
                let body = Bytes::from("k".repeat(*length));
                self.sent.push((header, body.clone()));
                of(header, body)
            }
            Action::Again { which } if !self.sent.is_empty() => {
                let (header, body) = which.get(&self.sent);
                of(*header, body.clone())
            }
            Action::Other { which } if !self.sent.is_empty() => {
                let (header, _) = which.get(&self.sent);
                of(*header, Bytes::from_static(b"other"))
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
        let mut ever = BTreeMap::<(u128, u64), (RequestHeader, BTreeSet<Bytes>)>::new();
        for ((action, chance, flush_draw), at) in actions.iter().zip(1..) {
            let (body, session) = clients.command(action, at);
            let expected = match &session {
                Some((header, inner)) => naive.session(at, *header, inner.clone()),
                None if body[0] == 0xff => Err(SessionError::Malformed),
                None if body[0] == 0xfe => naive.plain(&body[1..]),
                None => naive.plain(&body),
            };
            let index = Index::new(at);
            let term = Term::new(1);
            let command = |reply_mode| {
                Command { index, term, incarnation: 1, body: body.clone(), reply_mode }
            };
            one.batch.push(command(ReplyMode::Reply));
            prop_assert_eq!(one.flush(), [expected.clone()]);
            // The other member builds larger batches and has no waiting clients.
            other.batch.push(command(ReplyMode::NoReply));
            if *flush_draw < 3 {
                prop_assert_eq!(other.flush(), []);
            }
            match chance {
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
                let (_, replies) = ever.entry(key).or_insert_with(|| (header, BTreeSet::new()));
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
