//! A simple model of the state with its whole history. It shares no logic with the server.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_proto::entry::{Increment, LeasedTxn, NewLease};
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response as OpResponse;
use quorate_proto::etcdserverpb::{
    CompactionRequest, Compare, PutRequest, ResponseHeader, TxnRequest,
};
use quorate_proto::lessor::Expiry;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_proto::v1::{IncrementRequest, TransactRequest, TransactResponse};
use quorate_state::{Entry, Error as StateError, Operation, Reply, Response};
use quorate_store::{Error, Reader};

use super::exclusion::Exclusion;
use super::jobs::Jobs;
use super::lifetimes::{Decision, End, Grant, Lifetimes};
use super::requests::{GUARDED, LOCK, range};
use super::{Call, Moment};
use crate::checkers::ensure;
use crate::operations::{on_cluster, on_topics};
use crate::runner::{Mark, Marks};
use crate::workloads::is_unavailable;
use crate::workloads::requests::sum;
use crate::world::Time;

/// The state after the last command that any member has applied.
#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) now: Time,
    pub(super) compacted: i64,
    pub(super) leases: Lifetimes,
    /// The leases that end with their last key.
    leases_for_keys: BTreeSet<i64>,
    pub(super) lock: Exclusion,
    pub(super) jobs: Jobs,
    /// The members that have raised an alarm.
    pub(super) alarms: BTreeSet<u64>,
    /// The history that automatic compaction must retain.
    retention: Time,
    pairs: BTreeMap<Bytes, KeyValue>,
    /// The events, by revision.
    history: Vec<Vec<Event>>,
    /// The events of the unfinished revision.
    changes: Vec<Event>,
    /// The moment at which the operation of each revision was sent, by revision.
    sent: BTreeMap<i64, Moment>,
}

/// The circumstances in which a background task decided an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposal {
    /// True if the member's quota is filling, and its retention is no promise.
    pub(crate) may_be_early: bool,
    pub(crate) member: usize,
    /// The time until the task proposes the operation.
    pub(crate) delay: Time,
    /// The member's applied index. An expiry does not concern later grants.
    pub(super) applied: u64,
}

/// The checked parts of a reply.
#[derive(Debug, Default, PartialEq)]
struct Answer {
    revision: i64,
    /// True if a comparison of a transaction failed.
    has_failed: bool,
    /// The pairs that a transaction read, or that a put replaced.
    pairs: Vec<KeyValue>,
    /// The new lease, or the lease of an incremented key.
    lease: i64,
    /// The result of an increment.
    sum: i64,
}

impl Answer {
    /// Returns `None` for the reply to an operation that does not concern the store.
    fn of(reply: Reply) -> Option<Result<Self, StateError>> {
        let mut answer = Self::default();
        let header: Option<ResponseHeader> = match reply {
            Ok(Response::Put(put)) => {
                answer.pairs.extend(put.prev_kv);
                put.header
            }
            Ok(Response::DeleteRange(delete)) => delete.header,
            Ok(Response::Increment(increment)) => {
                answer.lease = increment.lease;
                answer.sum = increment.value;
                increment.header
            }
            Ok(Response::Compact(compact)) => compact.header,
            Ok(Response::LeaseGrant(grant)) => {
                answer.lease = grant.id;
                grant.header
            }
            Ok(Response::LeasedTxn(leased)) => {
                answer.lease = leased.lease;
                leased.txn.header
            }
            Ok(Response::LeaseRevoke(revoke)) => revoke.header,
            Ok(
                Response::Txn(txn) | Response::Transact(TransactResponse { txn: Some(txn), .. }),
            ) => {
                answer.has_failed = !txn.succeeded;
                for operation in txn.responses {
                    if let Some(OpResponse::ResponseRange(range)) = operation.response {
                        answer.pairs.extend(range.kvs);
                    }
                }
                txn.header
            }
            Ok(
                Response::CreateTopic(_)
                | Response::UpdateTopic(_)
                | Response::DeleteTopic(_)
                | Response::Append(_)
                | Response::Take(_)
                | Response::TakeWait(_)
                | Response::Ack(_)
                | Response::AckAndTake(_)
                | Response::Extend(_)
                | Response::Nack(_)
                | Response::Redrive(_)
                | Response::Purge(_)
                | Response::Transact(_)
                | Response::Done(_),
            )
            | Err(StateError::Queue(_)) => return None,
            Err(error) => return Some(Err(error)),
        };

        Some(Ok(Self { revision: header.unwrap_or_default().revision, ..answer }))
    }
}

/// Returns whether `key` is in a range of etcd's form.
pub(super) fn is_in(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    key == first || first < key && (key < end || end == [0])
}

impl Model {
    pub(super) fn new(retention: Time) -> Self {
        let mut lock = Exclusion::default();
        let history = vec![Vec::new(); 2];
        history.iter().for_each(|_| lock.on_revision(Vec::new()));
        Self { history, lock, retention, compacted: -1, ..Self::default() }
    }

    pub(super) fn revision(&self) -> i64 {
        i64::try_from(self.history.len()).expect("revisions are few") - 1
    }

    /// Returns the revision of the last change to a key, or 0 if the key is absent.
    pub(super) fn mod_revision(&self, key: &Bytes) -> i64 {
        self.pairs.get(key).map_or(0, |pair| pair.mod_revision)
    }

    /// Returns the events of a revision that exists.
    pub(super) fn events(&self, revision: i64) -> &[Event] {
        &self.history[usize::try_from(revision).expect("a revision is positive")]
    }

    /// Applies a command, and checks the store's reply if a member has computed one.
    pub(super) fn apply(&mut self, call: &Call, reply: Option<&Reply>, marks: &mut Marks) {
        let is_full = !self.alarms.is_empty() && 0 < Entry::from(call.operation.clone()).growth();
        let result = if is_full {
            Err(StateError::NoSpace)
        } else {
            self.execute(call, reply, marks).map_err(StateError::Store)
        };

        self.finish_revision();
        self.end_unused_leases();
        self.sent.entry(self.revision()).or_insert_with(|| call.sent.clone());

        if let (Some(token), Ok(Answer { has_failed: false, .. })) = (call.withdraws, &result) {
            marks.hit(Mark::LockWithdrawn);
            self.lock.on_withdrawn(token);
        }

        let expected = result.map(|answer| Answer { revision: self.revision(), ..answer });
        let Some(answer) = reply.cloned().and_then(Answer::of) else { return };
        ensure!(
            answer == expected,
            Linearizability,
            "{:?} at index {} was answered {answer:?}; the model answers {expected:?}",
            call.operation,
            self.index
        );
    }

    /// Checks the state of a member that has applied the same commands.
    pub(super) fn check_state(&self, member: usize, reader: &Reader) {
        let pairs = reader.range(&range(b"\0", b"\0")).map(|range| range.kvs);
        if pairs.as_ref().is_err_and(is_unavailable) {
            return;
        }

        let member = member + 1;
        let index = self.index;
        let keys = |id| (id, reader.lease_keys(id).unwrap_or_default());
        let leases: Vec<_> = reader.leases().into_iter().map(keys).collect();
        let expected: Vec<_> = self.leases.ids().map(|id| (id, self.keys_of(id))).collect();
        ensure!(
            leases == expected,
            Lease,
            "at index {index} member {member} has the leases {leases:?}; the model has {expected:?}"
        );

        let state = (reader.revision(), pairs);
        let expected = (self.revision(), Ok(self.range(b"\0", b"\0")));
        ensure!(
            state == expected,
            StateMachineSafety,
            "at index {index} member {member} has {state:?}; the model has {expected:?}"
        );
    }

    fn execute(
        &mut self,
        call: &Call,
        reply: Option<&Reply>,
        marks: &mut Marks,
    ) -> Result<Answer, Error> {
        let mut answer = Answer::default();
        match (&call.operation, call.proposal) {
            (
                Operation::CreateTopic(_)
                | Operation::UpdateTopic(_)
                | Operation::DeleteTopic(_)
                | Operation::Append(_)
                | Operation::Take(_)
                | Operation::Ack(_)
                | Operation::AckAndTake(_)
                | Operation::Extend(_)
                | Operation::Nack(_)
                | Operation::Redrive(_)
                | Operation::Purge(_)
                | Operation::Redeliver(_)
                | Operation::Tick(_),
                _,
            ) => self.jobs.apply(call, true, reply, marks),
            (Operation::Transact(request @ TransactRequest { txn: Some(txn), .. }), None) => {
                // If either part fails, the other one has no effect.
                if self.jobs.can_transact(call, request) {
                    answer = self.txn(txn)?;
                }
                self.jobs.apply(call, !answer.has_failed, reply, marks);
            }
            (_, Some(proposal)) => self.decide(call, proposal, marks)?,
            (Operation::Put(put), None) => {
                self.check_lease(put.lease)?;
                answer.pairs.extend(self.pairs.get(&put.key).filter(|_| put.prev_kv).cloned());
                self.put(put);
            }
            (Operation::DeleteRange(delete), None) => self.delete(&delete.key, &delete.range_end),
            (Operation::Txn(txn), None) => return self.txn(txn),
            (Operation::Increment(add), None) => return self.increment(add, call, marks),
            (Operation::Compact(compact), None) => self.compact(compact.revision)?,
            (Operation::LeaseGrant(grant), None) if self.leases.get(grant.id).is_some() => {
                return Err(Error::LeaseExists);
            }
            (Operation::LeaseGrant(grant), None) => {
                answer.lease = self.grant(grant.id, grant.ttl, call);
            }
            (Operation::NewLease(NewLease { ttl, random }), None) => {
                answer.lease = self.grant(random.cast_signed(), *ttl, call);
            }
            (Operation::LeasedTxn(leased), None) => answer.lease = self.leased_puts(leased, call),
            (Operation::LeaseRevoke(revoke), None) => {
                self.check_lease(revoke.id)?;
                self.end_lease(revoke.id, None);
            }
            (
                Operation::Expire(_)
                | Operation::TakeWait(_)
                | Operation::Transact(_)
                | on_cluster!(),
                None,
            ) => unreachable!("no client sends {:?}", call.operation),
        }

        Ok(answer)
    }

    /// Applies an operation that a background task has decided, and checks its timing.
    fn decide(&mut self, call: &Call, proposal: Proposal, marks: &mut Marks) -> Result<(), Error> {
        let Call { operation, sent: moment, .. } = call;
        let member = proposal.member;
        let number = proposal.member + 1;
        match operation {
            Operation::Expire(expiry) => self.expire(expiry, proposal, call, marks),
            Operation::Compact(CompactionRequest { revision, .. }) if proposal.may_be_early => {
                self.compact(*revision)?;
                marks.hit(Mark::CompactedEarly);
            }
            Operation::PauseWrites(_) => {}
            Operation::Compact(CompactionRequest { revision, .. }) => {
                let sent = self.sent.range(revision..).next();
                let age = sent.map_or(0, |(_, sent)| moment.since(sent, member));
                ensure!(
                    self.retention <= age,
                    Workload,
                    "member {number} compacted revision {revision} after {age} us, but must retain \
                     it for {} us",
                    self.retention
                );

                self.compact(*revision)?;
                marks.hit(Mark::TimerCompacted);
            }
            Operation::TrimSessions(_) => marks.hit(Mark::ValuesReclaimed),
            Operation::RaiseAlarm(alarm) => self.alarms.extend([alarm.member]),
            Operation::ClearAlarm(alarm) => {
                if self.alarms.remove(&alarm.member) {
                    marks.hit(Mark::QuotaFreed);
                }
            }
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Increment(_)
            | Operation::LeaseGrant(_)
            | Operation::NewLease(_)
            | Operation::LeasedTxn(_)
            | Operation::LeaseRevoke(_)
            | Operation::Auth(_)
            | Operation::Publish(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | on_topics!() => unreachable!("no task of member {number} decides {operation:?}"),
        }

        Ok(())
    }

    fn compact(&mut self, revision: i64) -> Result<(), Error> {
        if revision <= self.compacted {
            return Err(Error::Compacted);
        }
        if self.revision() < revision {
            return Err(Error::FutureRevision);
        }

        self.compacted = revision;
        Ok(())
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<Answer, Error> {
        let holds = |compare: &Compare| {
            let pair = self.pairs.get(&compare.key).cloned().unwrap_or_default();
            compare.target_union == Some(TargetUnion::CreateRevision(pair.create_revision))
                || compare.target_union == Some(TargetUnion::ModRevision(pair.mod_revision))
        };

        let mut answer = Answer { has_failed: !txn.compare.iter().all(holds), ..Answer::default() };
        let branch = if answer.has_failed { &txn.failure } else { &txn.success };
        let requests = || branch.iter().filter_map(|operation| operation.request.as_ref());

        for request in requests() {
            if let Request::RequestPut(put) = request {
                self.check_lease(put.lease)?;
            } else if let Request::RequestRange(range) = request
                && (1..self.compacted).contains(&range.revision)
            {
                return Err(Error::Compacted);
            }
        }

        for request in requests() {
            match request {
                Request::RequestPut(put) => self.put(put),
                Request::RequestDeleteRange(delete) => self.delete(&delete.key, &delete.range_end),
                Request::RequestRange(range) => {
                    answer.pairs.extend(self.range(&range.key, &range.range_end));
                }
                Request::RequestTxn(_)
                | Request::RequestExpiringPut(_)
                | Request::RequestIncrement(_) => {
                    unreachable!("only the standard workload sends {request:?}")
                }
            }
        }

        Ok(answer)
    }

    fn increment(
        &mut self,
        increment: &Increment,
        call: &Call,
        marks: &mut Marks,
    ) -> Result<Answer, Error> {
        let IncrementRequest { key, by, ttl } = increment.request.clone();
        let old = self.pairs.get(&key);
        let sum = sum(old, by)?;

        let lease = match old.map(|old| old.lease) {
            Some(0) => 0,
            Some(kept) => {
                marks.hit(Mark::CounterKeptLease);
                kept
            }
            None if ttl == 0 => 0,
            None => {
                marks.hit(Mark::CounterLeased);
                self.grant_for_keys(increment.random, ttl, call)
            }
        };

        self.put(&PutRequest { key, value: sum.to_string().into(), lease, ..Default::default() });
        Ok(Answer { lease, sum, ..Answer::default() })
    }

    /// Applies a transaction that only has puts, and returns their new lease.
    fn leased_puts(&mut self, LeasedTxn { ttl, txn, random }: &LeasedTxn, call: &Call) -> i64 {
        let lease = self.grant_for_keys(*random, *ttl, call);
        for operation in &txn.success {
            if let Some(Request::RequestPut(put)) = &operation.request {
                self.put(&PutRequest { lease, ..put.clone() });
            }
        }
        lease
    }

    /// Creates a lease whose id is free, and returns that id.
    fn grant(&mut self, id: i64, ttl: i64, call: &Call) -> i64 {
        let sent = call.sent.clone();
        let start = call.start.clone();
        self.leases.grant(id, Grant { ttl, index: self.index, term: self.term, sent, start });
        id
    }

    fn grant_for_keys(&mut self, random: u64, ttl: i64, call: &Call) -> i64 {
        self.leases_for_keys.insert(random.cast_signed());
        self.grant(random.cast_signed(), ttl, call)
    }

    fn end_unused_leases(&mut self) {
        let used: BTreeSet<i64> = self.pairs.values().map(|pair| pair.lease).collect();
        for id in &self.leases_for_keys - &used {
            self.end_lease(id, None);
        }
    }

    fn expire(&mut self, expiry: &Expiry, proposal: Proposal, call: &Call, marks: &mut Marks) {
        let Proposal { member, applied, .. } = proposal;
        let clock = call.sent.clocks[member];
        let decision = Decision { leader: member, clock, stopwatch: call.stopwatch };

        for id in expiry.leases.iter().map(|lease| lease.id) {
            let Some(lease) = self.leases.get(id) else { continue };
            if expiry.term != self.term {
                marks.hit(Mark::ExpiryOfFormerLeader);
            } else if applied < lease.changed_index {
                marks.hit(Mark::ExpiryOfFormerLease);
            } else {
                let is_inherited = lease.term < self.term;
                marks.hit(if is_inherited { Mark::InheritedExpired } else { Mark::LeaseExpired });
                if is_inherited && lease.has_deadline() {
                    marks.hit(Mark::DeadlineInherited);
                }
                self.end_lease(id, Some(decision));
            }
        }

        // These leases are short, so only the removal of a deadline needs a checkpoint.
        for id in expiry.checkpoints.iter().map(|checkpoint| checkpoint.id) {
            let is_current = self.leases.get(id).is_some_and(|it| it.changed_index <= applied);
            if is_current && expiry.term == self.term {
                marks.hit(Mark::DeadlineRemoved);
                self.leases.on_checkpoint(id, self.index);
            }
        }
    }

    fn check_lease(&self, id: i64) -> Result<(), Error> {
        if id == 0 || self.leases.get(id).is_some() { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    fn end_lease(&mut self, id: i64, expiry: Option<Decision>) {
        self.leases_for_keys.remove(&id);
        self.leases.end(id, End { index: self.index, at: self.now, expiry });
        self.keys_of(id).iter().for_each(|key| self.delete(key, &[]));
        self.finish_revision();
    }

    fn keys_of(&self, id: i64) -> Vec<Bytes> {
        self.pairs.values().filter(|pair| pair.lease == id).map(|pair| pair.key.clone()).collect()
    }

    fn range(&self, first: &[u8], end: &[u8]) -> Vec<KeyValue> {
        self.pairs.values().filter(|pair| is_in(&pair.key, first, end)).cloned().collect()
    }

    fn put(&mut self, PutRequest { key, value, lease, .. }: &PutRequest) {
        if key == GUARDED {
            self.lock.on_write(i64::from_le_bytes(*value.first_chunk().expect("it is a token")));
        }

        let old = self.pairs.get(key);
        let revision = self.revision() + 1;
        let pair = KeyValue {
            key: key.clone(),
            create_revision: old.map_or(revision, |old| old.create_revision),
            mod_revision: revision,
            version: old.map_or(1, |old| old.version + 1),
            value: value.clone(),
            lease: *lease,
        };

        let prev_kv = self.pairs.insert(key.clone(), pair.clone());
        self.changes.push(Event { r#type: EventType::Put.into(), kv: Some(pair), prev_kv });
    }

    fn delete(&mut self, first: &[u8], end: &[u8]) {
        let mod_revision = self.revision() + 1;
        for KeyValue { key, .. } in self.range(first, end) {
            let prev_kv = self.pairs.remove(&key);
            let kv = Some(KeyValue { key, mod_revision, ..KeyValue::default() });
            self.changes.push(Event { r#type: EventType::Delete.into(), kv, prev_kv });
        }
    }

    fn finish_revision(&mut self) {
        if !self.changes.is_empty() {
            self.history.push(std::mem::take(&mut self.changes));
            let claims = self.pairs.range(Bytes::from_static(LOCK)..).map(|(_, pair)| pair);
            self.lock.on_revision(claims.filter(|it| it.key.starts_with(LOCK)).cloned().collect());
        }
    }
}
