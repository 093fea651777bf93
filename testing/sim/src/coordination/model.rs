//! A simple model of the store with its whole history. It shares no logic with the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{Compare, PutRequest, ResponseHeader, TxnRequest};
use quorate_proto::lessor::Expiry;
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use quorate_state::{Operation, Reply, Response as Applied};
use quorate_store::{Error, Reader};

use super::Call;
use super::lifetimes::{End, Lifetimes};
use super::requests::{GUARDED, LOCK, LOCK_END, range};
use crate::checkers::ensure;
use crate::runner::{Mark, Marks};
use crate::world::Time;

/// The state after the last command that any member has applied.
#[derive(Debug, Default)]
pub(super) struct Model {
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) now: Time,
    pub(super) compacted: i64,
    pub(super) leases: Lifetimes,
    pairs: BTreeMap<Bytes, KeyValue>,
    /// The events, by revision.
    history: Vec<Vec<Event>>,
    /// The events of the unfinished revision.
    changes: Vec<Event>,
    /// The fencing token of the last write to the guarded key.
    token: i64,
}

/// The circumstances in which a leader decided an expiry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Proposal {
    pub(crate) member: usize,
    /// The time until the leader's task proposes the command.
    pub(crate) delay: Time,
    /// The leader's applied index. The expiry does not concern later grants.
    pub(super) applied: u64,
}

/// The checked parts of a reply.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Answer {
    pub(super) revision: i64,
    /// True if a comparison of a transaction failed.
    pub(super) has_failed: bool,
    /// The pairs that a transaction read.
    pub(super) pairs: Vec<KeyValue>,
}

impl Answer {
    pub(super) fn of(reply: &Reply) -> Result<Self, Error> {
        let mut answer = Self::default();
        let header: Option<ResponseHeader> = match reply.clone() {
            Ok(Applied::Put(response)) => response.header,
            Ok(Applied::DeleteRange(response)) => response.header,
            Ok(Applied::Compact(response)) => response.header,
            Ok(Applied::LeaseGrant(response)) => response.header,
            Ok(Applied::LeaseRevoke(response)) => response.header,
            Ok(Applied::Done(_)) => None,
            Err(quorate_state::Error::Store(error)) => return Err(error),
            Ok(Applied::Txn(txn)) => {
                answer.has_failed = !txn.succeeded;
                for operation in txn.responses {
                    if let Some(Response::ResponseRange(range)) = operation.response {
                        answer.pairs.extend(range.kvs);
                    }
                }
                txn.header
            }
            Ok(_) | Err(_) => unreachable!("no request has the reply {reply:?}"),
        };
        Ok(Self { revision: header.unwrap_or_default().revision, ..answer })
    }
}

/// Returns whether `key` is in a range of etcd's form.
pub(super) fn is_in(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    key == first || first < key && (key < end || end == [0])
}

impl Model {
    pub(super) fn new() -> Self {
        Self { history: vec![Vec::new(); 2], compacted: -1, ..Self::default() }
    }

    pub(super) fn revision(&self) -> i64 {
        i64::try_from(self.history.len()).expect("revisions are few") - 1
    }

    /// Returns the events of a revision that exists.
    pub(super) fn events(&self, revision: i64) -> &[Event] {
        &self.history[usize::try_from(revision).expect("a revision is positive")]
    }

    /// Applies a command, and checks the store's reply if a member has computed one.
    pub(super) fn apply(&mut self, call: &Call, reply: Option<&Reply>, marks: &mut Marks) {
        let result = self.execute(call, marks);
        self.finish_revision();
        // The reply to an expiry has no header.
        let revision = if call.proposal.is_some() { 0 } else { self.revision() };
        let expected = result.map(|answer| Answer { revision, ..answer });
        let Some(answer) = reply.map(Answer::of) else { return };
        ensure!(
            answer == expected,
            Linearizability,
            "{:?} at index {} was answered {answer:?}; the model answers {expected:?}",
            call.command,
            self.index
        );
    }

    /// Checks the state of a member that has applied the same commands.
    pub(super) fn check_state(&self, member: usize, reader: &Reader) {
        let (member, index) = (member + 1, self.index);
        let keys = |id| (id, reader.lease_keys(id).unwrap_or_default());
        let leases: Vec<_> = reader.leases().into_iter().map(keys).collect();
        let expected: Vec<_> = self.leases.ids().map(|id| (id, self.keys_of(id))).collect();
        ensure!(
            leases == expected,
            Lease,
            "at index {index} member {member} has the leases {leases:?}; the model has {expected:?}"
        );
        let pairs = reader.range(&range(b"\0", b"\0")).map(|range| range.kvs);
        let state = (reader.revision(), pairs);
        let expected = (self.revision(), Ok(self.range(b"\0", b"\0")));
        ensure!(
            state == expected,
            StateMachineSafety,
            "at index {index} member {member} has {state:?}; the model has {expected:?}"
        );
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the clients send no other operation")]
    fn execute(&mut self, call: &Call, marks: &mut Marks) -> Result<Answer, Error> {
        match &call.command {
            Operation::Put(put) => self.check_lease(put.lease).map(|()| self.put(put))?,
            Operation::DeleteRange(delete) => self.delete(&delete.key, &delete.range_end),
            Operation::Txn(txn) => return self.txn(txn),
            Operation::Compact(compact) if compact.revision <= self.compacted => {
                return Err(Error::Compacted);
            }
            Operation::Compact(compact) if self.revision() < compact.revision => {
                return Err(Error::FutureRevision);
            }
            Operation::Compact(compact) => self.compacted = compact.revision,
            Operation::LeaseGrant(grant) if self.leases.get(grant.id).is_some() => {
                return Err(Error::LeaseExists);
            }
            Operation::LeaseGrant(grant) => {
                self.leases.grant(grant.id, grant.ttl, (self.index, self.term), call.sent.clone());
            }
            Operation::LeaseRevoke(revoke) => {
                self.check_lease(revoke.id)?;
                self.end_lease(revoke.id, None);
            }
            Operation::Expire(expiry) => self.expire(expiry, call, marks),
            other => unreachable!("no client sends {other:?}"),
        }
        Ok(Answer::default())
    }

    fn txn(&mut self, txn: &TxnRequest) -> Result<Answer, Error> {
        let holds = |compare: &Compare| {
            let created = self.pairs.get(&compare.key).map_or(0, |pair| pair.create_revision);
            compare.target_union == Some(TargetUnion::CreateRevision(created))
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
                Request::RequestTxn(_) => unreachable!("no client nests transactions"),
            }
        }
        Ok(answer)
    }

    fn expire(&mut self, expiry: &Expiry, call: &Call, marks: &mut Marks) {
        let Proposal { member, applied, .. } = call.proposal.expect("a leader proposed it");
        for id in expiry.leases.iter().map(|lease| lease.id) {
            let Some(lease) = self.leases.get(id) else { continue };
            if expiry.term != self.term {
                marks.hit(Mark::ExpiryOfFormerLeader);
            } else if applied < lease.index {
                marks.hit(Mark::ExpiryOfFormerLease);
            } else {
                let is_inherited = lease.term < self.term;
                marks.hit(if is_inherited { Mark::InheritedExpired } else { Mark::LeaseExpired });
                self.end_lease(id, Some((member, call.sent.clocks[member])));
            }
        }
    }

    fn check_lease(&self, id: i64) -> Result<(), Error> {
        if id == 0 || self.leases.get(id).is_some() { Ok(()) } else { Err(Error::LeaseNotFound) }
    }

    fn end_lease(&mut self, id: i64, expiry: Option<(usize, Time)>) {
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
            self.check_token(i64::from_le_bytes(*value.first_chunk().expect("it is a token")));
        }
        let (old, revision) = (self.pairs.get(key), self.revision() + 1);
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

    /// Checks that a write to the guarded key comes from the lock's only holder.
    fn check_token(&mut self, token: i64) {
        let holder = self.range(LOCK, LOCK_END).iter().map(|pair| pair.create_revision).min();
        ensure!(
            holder == Some(token) && self.token <= token,
            Lock,
            "a write with token {token} followed one with token {}; the holder has {holder:?}",
            self.token
        );
        self.token = token;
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
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::catch_unwind;

    use super::*;
    use crate::checkers::{Checker, Violation};

    #[test]
    fn only_the_oldest_contender_may_write() {
        let write = |token: i64| {
            let (mut model, value) = (Model::new(), Bytes::copy_from_slice(&token.to_le_bytes()));
            for key in [b"lock/b", b"lock/a", GUARDED] {
                model.put(&PutRequest {
                    key: key.into(),
                    value: value.clone(),
                    ..Default::default()
                });
                model.finish_revision();
            }
        };
        write(2);
        for token in [1, 3] {
            let payload = catch_unwind(|| write(token)).unwrap_err();
            assert_eq!(payload.downcast_ref::<Violation>().unwrap().checker, Checker::Lock);
        }
    }
}
