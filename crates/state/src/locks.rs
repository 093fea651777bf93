//! The decisions of the Lock and Election services, which use the keys of etcd's client-side
//! recipes (`docs/using/keys.md#locks`).
//!
//! Each contender *claims* the lock by putting the key `NAME/LEASE`. The oldest key holds the lock.
//! A waiter watches only its own key and one older claim, so a release wakes at most one waiter of
//! each member.
//!
//! This module returns requests and interprets their responses. Its caller executes them.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message;
use quorate_proto::etcdserverpb::compare::{CompareTarget, TargetUnion};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::KeyValue;
use quorate_store::{Event, Events};

/// A contender's key in the queue of a lock. Its encoding is sent between members.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Claim {
    /// The name of the lock.
    #[prost(bytes = "bytes", tag = "1")]
    pub name: Bytes,
    /// The key, which is `NAME/LEASE`.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// The creation revision of the key, which is the fencing token.
    #[prost(int64, tag = "3")]
    pub token: i64,
    /// The revision of the last put.
    #[prost(int64, tag = "4")]
    pub revision: i64,
}

/// The position of a claim in its queue.
#[derive(Clone, Debug, PartialEq)]
pub enum Position {
    /// The claim held the lock at this revision.
    Holding(i64),
    /// Another claim is older. After a notification for one of these watchers, the caller must
    /// complete a linearizable read, and check the position again.
    Waiting(Vec<WatchCreateRequest>),
    /// The key was deleted.
    Ended,
}

impl Claim {
    /// Returns the put that claims a lock. An existing claim of the lease keeps its position.
    #[must_use]
    pub fn request(name: &[u8], lease: i64, value: Bytes) -> PutRequest {
        PutRequest { key: key(name, lease), value, lease, prev_kv: true, ..PutRequest::default() }
    }

    /// Returns the claim that [`Self::request`] has made.
    #[must_use]
    pub fn of_put(name: &[u8], lease: i64, response: PutResponse) -> Self {
        let revision = response.header.unwrap_or_default().revision;

        // A put that finds the key is a retry, and the claim keeps its first token.
        let token = response.prev_kv.map_or(revision, |pair| pair.create_revision);

        Self { name: Bytes::copy_from_slice(name), key: key(name, lease), token, revision }
    }

    /// Returns the claim that an existing key represents.
    #[must_use]
    pub fn of_pair(name: &[u8], pair: KeyValue) -> Self {
        let KeyValue { key, create_revision: token, mod_revision: revision, .. } = pair;
        Self { name: Bytes::copy_from_slice(name), key, token, revision }
    }

    /// Returns the reads for [`Self::position`]. They must run in this order, on a state that
    /// includes the claim. No older claim can appear, so the second one may see a later revision.
    #[must_use]
    pub fn reads(&self) -> [RangeRequest; 2] {
        // The predecessor is the newest of the claims that were created before this one.
        let predecessor = RangeRequest {
            sort_order: SortOrder::Descend.into(),
            max_create_revision: self.token - 1,
            ..holder(&self.name)
        };
        let own = RangeRequest { key: self.key.clone(), ..RangeRequest::default() };
        [predecessor, own]
    }

    /// Returns the position of the claim, given the responses to [`Self::reads`].
    #[must_use]
    pub fn position(&self, responses: [RangeResponse; 2]) -> Position {
        let [predecessor_response, own_response] = responses;
        let (predecessor_revision, predecessor) = first_pair(predecessor_response);
        let (own_revision, own) = first_pair(own_response);

        // A key that was deleted and created again is another claim.
        if own.is_none_or(|pair| pair.create_revision != self.token) {
            return Position::Ended;
        }

        let Some(predecessor) = predecessor else { return Position::Holding(own_revision) };

        // The predecessor may have been deleted between the two reads, so the first one counts.
        let start_revision = predecessor_revision + 1;
        Position::Waiting(vec![
            watch_deletion(predecessor.key, start_revision),
            watch_deletion(self.key.clone(), start_revision),
        ])
    }

    /// Returns whether an earlier call created the key.
    #[must_use]
    pub fn is_retry(&self) -> bool {
        self.token < self.revision
    }

    /// Returns the transaction that deletes the claim of an abandoned call, unless another call may
    /// have returned the claim to the client. Only a [retry](Self::is_retry) needs the `holder`.
    #[must_use]
    pub fn withdrawal(&self, holder: Option<KeyValue>) -> Option<TxnRequest> {
        // A later call with the same lease changes the key.
        let is_unchanged = Compare {
            target: CompareTarget::Mod.into(),
            key: self.key.clone(),
            target_union: Some(TargetUnion::ModRevision(self.revision)),
            ..Compare::default()
        };
        let mut conditions = vec![is_unchanged];

        // An earlier call cannot have succeeded while another claim holds the lock.
        if self.is_retry() {
            let other_holder = holder.filter(|holder| holder.key != self.key)?;
            conditions.push(is_claimed(other_holder.key, other_holder.create_revision));
        }

        Some(change_if(conditions, deletion(self.key.clone())))
    }
}

/// The claims whose calls wait at one member.
///
/// The keys of a queue are not ordered by age, so the search for a predecessor visits all older
/// claims. But a waiter may watch any older claim, because it cannot hold the lock before that one
/// ends. So the list only saves searches, and never decides that a claim holds its lock.
#[derive(Debug, Default)]
pub struct WaitingClaims {
    /// The key of each claim, by its lock and its token.
    keys: BTreeMap<(Bytes, i64), Bytes>,
}

impl WaitingClaims {
    /// Adds the claim of a call that begins to wait.
    pub fn insert(&mut self, claim: &Claim) {
        self.keys.insert((claim.name.clone(), claim.token), claim.key.clone());
    }

    /// Removes the claim of a call that has ended.
    pub fn remove(&mut self, claim: &Claim) {
        self.keys.remove(&(claim.name.clone(), claim.token));
    }

    /// Returns the read of the nearest older claim in the list. If it finds a pair, its response
    /// may replace that of the first of the [`Claim::reads`].
    #[must_use]
    pub fn read_before(&self, claim: &Claim) -> Option<RangeRequest> {
        let older = (claim.name.clone(), 0)..(claim.name.clone(), claim.token);
        let (_, key) = self.keys.range(older).next_back()?;

        // The key may have been deleted and created again. Two claims would then await each other.
        let max_create_revision = claim.token - 1;
        Some(RangeRequest { key: key.clone(), max_create_revision, ..RangeRequest::default() })
    }
}

/// A cursor over the holders of a lock and their values, which follows the events of its queue.
#[derive(Debug)]
pub struct Holders {
    name: Bytes,
    holder: Option<KeyValue>,
    unread: Events,
}

impl Holders {
    /// Returns a cursor that has seen no holder.
    #[must_use]
    pub fn new(name: Bytes) -> Self {
        Self { name, holder: None, unread: Events::default() }
    }

    /// Discards the unread events, and returns the watcher for those after `revision`.
    pub fn restart(&mut self, revision: i64) -> WatchCreateRequest {
        self.on_events(Events::default());

        let RangeRequest { key, range_end, .. } = holder(&self.name);
        WatchCreateRequest { key, range_end, start_revision: revision + 1, ..Default::default() }
    }

    /// Accepts the watcher's next events, once [`Self::next_read`] has returned `None`.
    pub fn on_events(&mut self, events: Events) {
        self.unread = events;
    }

    /// Returns the read of the holder at the next revision at which it may have changed.
    pub fn next_read(&mut self) -> Option<RangeRequest> {
        // While the lock is held, only an event of the holder's key can change the holder.
        let can_change_holder = |event: &Event| match &self.holder {
            Some(holder) => holder.key == event.key(),
            None => true,
        };

        let revision = self.unread.find(can_change_holder)?.revision();
        Some(RangeRequest { revision, ..holder(&self.name) })
    }

    /// Records the result of a read. Returns the holder if it or its value is new.
    pub fn on_read(&mut self, holder: Option<KeyValue>) -> Option<KeyValue> {
        let is_new = holder != self.holder;
        self.holder = holder;

        if is_new { self.holder.clone() } else { None }
    }
}

/// Returns the key with which `lease` claims the lock `name`.
#[must_use]
pub fn key(name: &[u8], lease: i64) -> Bytes {
    let sign = if lease < 0 { "-" } else { "" };
    let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
    [name, suffix.as_bytes()].concat().into()
}

/// Returns the read of the claim that holds a lock. Its range covers all claims.
#[must_use]
pub fn holder(name: &[u8]) -> RangeRequest {
    RangeRequest {
        key: [name, b"/"].concat().into(),
        // The byte `0` follows `/`, so the range has exactly the keys with that prefix.
        range_end: [name, b"0"].concat().into(),
        limit: 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Ascend.into(),
        ..RangeRequest::default()
    }
}

/// Returns the revision and the first pair of a response.
#[must_use]
pub fn first_pair(response: RangeResponse) -> (i64, Option<KeyValue>) {
    let revision = response.header.unwrap_or_default().revision;
    (revision, response.kvs.into_iter().next())
}

/// Returns the condition that the claim with this key and token exists.
#[must_use]
pub fn is_claimed(key: Bytes, token: i64) -> Compare {
    let target_union = Some(TargetUnion::CreateRevision(token));
    Compare { target: CompareTarget::Create.into(), key, target_union, ..Compare::default() }
}

/// Returns the change that deletes a claim.
#[must_use]
pub fn deletion(key: Bytes) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

/// Returns the transaction that applies `change` if all conditions hold.
#[must_use]
pub fn change_if(compare: Vec<Compare>, change: Request) -> TxnRequest {
    TxnRequest { compare, success: vec![RequestOp { request: Some(change) }], failure: Vec::new() }
}

/// Returns the watcher that reports only the deletions of a key.
fn watch_deletion(key: Bytes, start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest {
        key,
        start_revision,
        filters: vec![FilterType::Noput.into()],
        ..WatchCreateRequest::default()
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use quorate_proto::etcdserverpb::LeaseGrantRequest;
    use quorate_raft::{Index, Term};
    use quorate_replica::{Command, RawStateMachine, ReplyMode};
    use quorate_store::{Notification, WatchStep};

    use super::*;
    use crate::{Entry, Operation, Response, ServerState};

    /// A state with the lock `l`, and the leases 1 to 3.
    struct Lock(ServerState);

    impl Lock {
        fn new() -> Self {
            let mut lock = Self(ServerState::default());
            for id in 1..=3 {
                lock.apply(Operation::LeaseGrant(LeaseGrantRequest { id, ttl: 9 }));
            }
            lock
        }

        fn apply(&mut self, operation: Operation) -> Response {
            let command = Command {
                index: Index::new(1),
                term: Term::new(1),
                incarnation: 1,
                body: Entry::from(operation).encode(),
                reply_mode: ReplyMode::Reply,
            };

            let mut replies = Vec::new();
            self.0.apply(&[command], &mut replies);
            replies.pop().unwrap().unwrap()
        }

        fn claim(&mut self, lease: i64) -> Claim {
            let put = Operation::Put(Claim::request(b"l", lease, Bytes::new()));
            let Response::Put(response) = self.apply(put) else { panic!("not a put") };
            Claim::of_put(b"l", lease, response)
        }

        fn release(&mut self, claim: &Claim) {
            self.apply(Operation::Txn(change_if(Vec::new(), deletion(claim.key.clone()))));
        }

        fn read(&self, request: &RangeRequest) -> RangeResponse {
            self.0.store().reader().range(request).unwrap()
        }

        fn position(&self, claim: &Claim) -> Position {
            claim.position(claim.reads().map(|request| self.read(&request)))
        }

        fn withdrawal(&self, claim: &Claim) -> Option<TxnRequest> {
            let (_, holder) = first_pair(self.read(&holder(b"l")));
            claim.withdrawal(holder)
        }
    }

    #[test]
    fn a_waiter_watches_its_predecessor_and_holds_the_lock_after_all_older_claims() {
        let mut lock = Lock::new();
        let [first, second, third] = [3, 1, 2].map(|lease| lock.claim(lease));
        let watched = |lock: &Lock| {
            let Position::Waiting(watchers) = lock.position(&third) else { panic!("no wait") };
            let start_of = |watcher: WatchCreateRequest| (watcher.key, watcher.start_revision);
            watchers.into_iter().map(start_of).collect::<Vec<_>>()
        };

        assert_eq!(lock.position(&first), Position::Holding(4));
        assert_eq!(watched(&lock), [("l/1".into(), 5), ("l/2".into(), 5)]);

        lock.release(&second);
        assert_eq!(watched(&lock), [("l/3".into(), 6), ("l/2".into(), 6)]);

        lock.release(&first);
        assert_eq!(lock.position(&third), Position::Holding(6));
    }

    #[test]
    fn a_waiter_finds_an_older_claim_of_its_member_without_a_search() {
        let mut lock = Lock::new();
        let [first, second, third] = [3, 1, 2].map(|lease| lock.claim(lease));

        let mut waiting = WaitingClaims::default();
        let of_other_lock = Claim { name: "k".into(), token: 1, ..first.clone() };
        for claim in [&third, &of_other_lock, &first, &second] {
            waiting.insert(claim);
        }

        let older = |lock: &Lock, waiting: &WaitingClaims| {
            let read = waiting.read_before(&third).unwrap();
            assert!(read.range_end.is_empty());
            first_pair(lock.read(&read)).1.map(|pair| pair.key)
        };
        assert_eq!(waiting.read_before(&first), None);
        assert_eq!(older(&lock, &waiting), Some(second.key.clone()));

        // A claim with the same key is now behind the waiter.
        lock.release(&second);
        lock.claim(1);
        assert_eq!(older(&lock, &waiting), None);

        waiting.remove(&second);
        assert_eq!(older(&lock, &waiting), Some(first.key));
    }

    #[test]
    fn a_retry_keeps_its_position_but_a_recreated_key_is_another_claim() {
        let mut lock = Lock::new();
        let [first, _, retry] = [1, 2, 1].map(|lease| lock.claim(lease));
        assert_eq!((retry.token, lock.position(&retry)), (first.token, Position::Holding(4)));

        lock.release(&first);
        assert_eq!(lock.position(&first), Position::Ended);

        lock.claim(1);
        assert_eq!(lock.position(&first), Position::Ended);
    }

    #[test]
    fn a_withdrawal_spares_a_claim_that_another_call_may_have_returned() {
        let mut lock = Lock::new();
        let [first, retry, waiter, waiters_retry] = [1, 1, 2, 2].map(|lease| lock.claim(lease));
        assert_eq!(lock.withdrawal(&retry), None);

        let outdated = lock.withdrawal(&waiter).unwrap();
        let late = lock.withdrawal(&waiters_retry).unwrap();
        lock.apply(Operation::Txn(outdated));
        lock.release(&first);
        lock.apply(Operation::Txn(late));
        assert!(matches!(lock.position(&waiter), Position::Holding(_)));

        let [single, _, repeated] = [1, 3, 3].map(|lease| lock.claim(lease));
        for claim in [single, repeated] {
            lock.apply(Operation::Txn(lock.withdrawal(&claim).unwrap()));
            assert_eq!(lock.position(&claim), Position::Ended);
        }
    }

    #[test]
    fn an_observer_sees_every_holder_and_value_once() {
        let mut lock = Lock::new();
        let mut holders = Holders::new("l".into());
        let reader = lock.0.store().reader();
        let mut stream = reader.watch();
        stream.create(&holders.restart(1)).unwrap();

        let [first, second, _] = [1, 2, 1].map(|lease| lock.claim(lease));
        lock.release(&first);
        lock.release(&second);
        reader.dispatch();

        let mut seen = Vec::new();
        loop {
            match stream.step(Waker::noop()) {
                WatchStep::Send(Notification::Events { events, .. }) => holders.on_events(events),
                WatchStep::Send(_) | WatchStep::Again => {}
                WatchStep::Idle => break,
            }

            while let Some(read) = holders.next_read() {
                let (_, holder) = first_pair(lock.read(&read));
                let new_lease = holders.on_read(holder.clone()).map(|pair| pair.lease);
                seen.push((read.revision, new_lease));
                assert_eq!(holders.on_read(holder), None);
            }
        }

        assert_eq!(seen, [(2, Some(1)), (4, Some(1)), (5, Some(2)), (6, None)]);
    }

    #[test]
    fn a_key_has_the_lease_in_signed_hexadecimal() {
        assert_eq!([key(b"l", 255), key(b"l", -255)], ["l/ff", "l/-ff"]);
    }
}
