//! A model of the server's state machine. It shares only the message types with `quorate-state`.
//!
//! An entry passes the access check, the sessions and the alarms, and then reaches the model of the
//! store, the topics or the users. Equal digests cannot reveal a mistake that all members make.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_auth::TOPIC_PREFIX;
use quorate_proto::entry::Empty;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, TxnRequest};
use quorate_state::{Cause, Entry, Error, Operation, Principal, Reply, Response};

use super::{Answer, Query};
use crate::operations::on_cluster;
use crate::workloads::users::{Mode, Need};
use crate::workloads::{requests, topics, users};

const ONLY_IN_JOBS: &str = "only runs with jobs have this operation, and they have another model";

/// The permissions to take from a topic.
const TAKE: &[Mode] = &[Mode::Read, Mode::Write];

/// The state after some entries.
#[derive(Debug, Default)]
pub(super) struct Model {
    /// The store, unless another checker covers it.
    store: Option<requests::Model>,
    topics: topics::Model,
    users: users::Model,
    alarms: BTreeMap<u64, Cause>,
    /// The saved replies by owner and request. Anonymous sessions have no owner.
    saved: BTreeMap<(Option<u64>, RequestId), Reply>,
}

/// The client id and the sequence number of a request.
type RequestId = (u128, u64);

type Ranges = Vec<(Mode, Bytes, Bytes)>;

impl Model {
    pub(super) fn new(store: Option<requests::Model>) -> Self {
        Self { store, ..Self::default() }
    }

    /// Applies an entry, and returns the reply if the model knows it.
    pub(super) fn apply(&mut self, entry: &Entry) -> Option<Reply> {
        let Entry { principal, session, operation, .. } = entry;
        let access = self.users.check(principal, &self.need(operation));
        self.topics.proposal.time_ms = entry.topics_time_ms.unwrap_or(0);

        let id = session.map(|header| (header.client.value(), header.sequence));
        let slot = id.and_then(|id| Some((self.owner(principal, id, access.is_ok())?, id)));
        if let Some(reply) = slot.and_then(|slot| self.saved.get(&slot)) {
            return Some(reply.clone());
        }

        let reply = match access {
            Err(error) => Err(Error::Denied(error)),
            Ok(()) if !self.alarms.is_empty() && adds_data(operation) => {
                Err(self.error_during_alarm(operation))
            }
            Ok(()) => self.execute(entry)?,
        };

        let is_waiting = matches!(&reply, Ok(Response::TakeWait(it)) if it.messages.is_empty());
        self.saved.extend(slot.filter(|_| !is_waiting).map(|slot| (slot, reply.clone())));
        Some(reply)
    }

    /// Returns the answer to a query, if the model knows it.
    pub(super) fn answer(&mut self, query: &Query) -> Option<Answer> {
        let (principal, ranges) = match query {
            Query::Simple(_) => return None,
            Query::Status => {
                let is_enabled = self.users.is_enabled;
                let revision = self.users.revision();
                let alarms = self.alarms.clone().into_iter().collect();
                return Some(Answer::Status { is_enabled, revision, alarms });
            }
            Query::Store(principal, query) => match &**query {
                requests::Query::Range(range) => {
                    (principal, vec![(Mode::Read, range.key.clone(), range.range_end.clone())])
                }
                requests::Query::Txn(txn) => (principal, self.of_txn(txn)),
                requests::Query::Invalid(_) => (&Principal::System, Vec::new()),
            },
            Query::Topics(principal, query) => {
                (principal, query.topic().map_or(Vec::new(), |name| of_topic(name, &[Mode::Read])))
            }
        };

        if let Err(error) = self.users.check(principal, &Need::Ranges(ranges)) {
            return Some(Answer::Denied(error));
        }

        match query {
            Query::Store(_, query) => {
                Some(Answer::Store(self.store.as_mut()?.answer(query).into()))
            }
            Query::Topics(_, query) => {
                Some(Answer::Topics(topics::expected_answer(&self.topics, query)))
            }
            Query::Simple(_) | Query::Status => None,
        }
    }

    /// Returns the owner of the session that handles a request, or `None` if no session does.
    ///
    /// A retry finds its first attempt, even if access control was enabled or disabled meanwhile.
    #[expect(clippy::option_option, reason = "an anonymous session has no owner")]
    fn owner(&self, principal: &Principal, id: RequestId, is_allowed: bool) -> Option<Option<u64>> {
        let has_request = |owner: &Option<u64>| self.saved.contains_key(&(*owner, id));
        if !self.users.is_enabled {
            let mut owners = [None].into_iter().chain(self.users.numbers().map(Some));
            return Some(owners.find(has_request).flatten());
        }

        let own = Some(self.users.number_of(principal)?);
        if has_request(&None) && !has_request(&own) {
            is_allowed.then_some(None)
        } else {
            Some(own)
        }
    }

    /// Returns the error of an operation that an alarm rejects. A consumer still learns that its
    /// topic exists.
    fn error_during_alarm(&self, operation: &Operation) -> Error {
        if let Operation::CreateTopic(create) = operation
            && self.topics.has_topic(&create.topic)
        {
            return Error::Queue(quorate_queue::Error::Exists);
        }
        Error::NoSpace
    }

    fn execute(&mut self, entry: &Entry) -> Option<Reply> {
        let operation = &entry.operation;
        match operation {
            Operation::Put(_)
            | Operation::DeleteRange(_)
            | Operation::Txn(_)
            | Operation::Increment(_)
            | Operation::Compact(_)
            | Operation::LeaseGrant(_)
            | Operation::NewLease(_)
            | Operation::LeasedTxn(_)
            | Operation::LeaseRevoke(_)
            | Operation::Expire(_) => {
                return Some(self.store.as_mut()?.apply(entry).map_err(Error::Store));
            }
            Operation::CreateTopic(_)
            | Operation::DeleteTopic(_)
            | Operation::Append(_)
            | Operation::Take(_)
            | Operation::TakeWait(_)
            | Operation::Ack(_)
            | Operation::AckAndTake(_)
            | Operation::Redeliver(_) => {
                let reply = topics::apply(&mut self.topics, operation, true);
                return Some(reply.map_err(Error::Queue));
            }
            Operation::UpdateTopic(_)
            | Operation::Extend(_)
            | Operation::Nack(_)
            | Operation::Redrive(_)
            | Operation::Purge(_)
            | Operation::Transact(_)
            | Operation::Tick(_) => unreachable!("{ONLY_IN_JOBS}"),
            Operation::Auth(command) => {
                let command = command.try_into().expect("a client has built it");
                if let Err(error) = self.users.apply(&command) {
                    return Some(Err(Error::Auth(error)));
                }
            }
            Operation::RaiseAlarm(alarm) => self.set_alarm(alarm.member, Some(alarm.quota)),
            Operation::ClearAlarm(alarm) => self.set_alarm(alarm.member, None),
            Operation::ActivateAlarm(alarm) => {
                self.alarms.insert(alarm.member, Cause::Operator);
            }
            Operation::DeactivateAlarm(alarm) => {
                self.alarms.remove(&alarm.member);
            }
            // If a trim keeps some sessions, the clients never retry.
            Operation::TrimSessions(_) => self.saved.clear(),
            Operation::Publish(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_) => {}
        }

        Some(Ok(Response::Done(Empty {})))
    }

    /// Sets or removes a member's own alarm. An operator's alarm has priority.
    fn set_alarm(&mut self, member: u64, quota: Option<u64>) {
        if self.alarms.get(&member) != Some(&Cause::Operator) {
            self.alarms.remove(&member);
            self.alarms.extend(quota.map(|quota| (member, Cause::Quota(quota))));
        }
    }

    fn need(&self, operation: &Operation) -> Need {
        Need::Ranges(match operation {
            Operation::Put(put) => self.of_put(put),
            Operation::DeleteRange(delete) => of_delete(delete),
            Operation::Txn(txn) => self.of_txn(txn),
            Operation::LeasedTxn(leased) => self.of_txn(&leased.txn),
            Operation::Increment(increment) => of_increment(&increment.request.key),
            Operation::LeaseGrant(_) | Operation::NewLease(_) => Vec::new(),
            Operation::LeaseRevoke(revoke) => self.of_lease(revoke.id),
            Operation::CreateTopic(request) => of_topic(&request.topic, &[Mode::Write]),
            Operation::DeleteTopic(request) => of_topic(&request.topic, TAKE),
            Operation::Append(request) => of_topic(&request.topic, &[Mode::Write]),
            Operation::Ack(request) => of_topic(&request.topic, TAKE),
            Operation::AckAndTake(both) => of_topic(&both.take.topic, TAKE),
            Operation::Take(request) | Operation::TakeWait(request) => {
                of_topic(&request.topic, TAKE)
            }
            Operation::UpdateTopic(_)
            | Operation::Extend(_)
            | Operation::Nack(_)
            | Operation::Redrive(_)
            | Operation::Purge(_)
            | Operation::Transact(_)
            | Operation::Tick(_) => unreachable!("{ONLY_IN_JOBS}"),
            Operation::Compact(_)
            | Operation::Auth(_)
            | Operation::ActivateAlarm(_)
            | Operation::DeactivateAlarm(_)
            // Only members propose these operations.
            | Operation::Expire(_)
            | Operation::Redeliver(_)
            | Operation::Publish(_)
            | Operation::RaiseAlarm(_)
            | Operation::ClearAlarm(_)
            | Operation::BackupSettings(_)
            | Operation::BackupProgress(_)
            | Operation::BumpRevision(_)
            | Operation::PauseWrites(_)
            | Operation::TrimSessions(_) => return Need::Admin,
        })
    }

    fn of_put(&self, put: &PutRequest) -> Ranges {
        let mut ranges = self.of_lease(put.lease);
        ranges.push((Mode::Write, put.key.clone(), Bytes::new()));
        ranges.extend(put.prev_kv.then(|| (Mode::Read, put.key.clone(), Bytes::new())));
        ranges
    }

    /// Returns the keys of a lease, because its end deletes them.
    fn of_lease(&self, id: i64) -> Ranges {
        let store = self.store.iter().filter(|_| id != 0);
        let keys = store.flat_map(|store| store.keys_of(id));
        keys.map(|key| (Mode::Write, key, Bytes::new())).collect()
    }

    fn of_txn(&self, txn: &TxnRequest) -> Ranges {
        let read = |key: &Bytes, end: &Bytes| (Mode::Read, key.clone(), end.clone());
        let ranges = operations(txn).flat_map(|request| match request {
            Request::RequestRange(range) => vec![read(&range.key, &range.range_end)],
            Request::RequestPut(put) => self.of_put(put),
            Request::RequestExpiringPut(put) => self.of_put(&put.to_put(0)),
            Request::RequestIncrement(increment) => of_increment(&increment.key),
            Request::RequestDeleteRange(delete) => of_delete(delete),
            Request::RequestTxn(txn) => self.of_txn(txn),
        });
        txn.compare.iter().map(|it| read(&it.key, &it.range_end)).chain(ranges).collect()
    }
}

fn of_delete(DeleteRangeRequest { key, range_end, prev_kv }: &DeleteRangeRequest) -> Ranges {
    let modes = [Mode::Write].into_iter().chain(prev_kv.then_some(Mode::Read));
    modes.map(|mode| (mode, key.clone(), range_end.clone())).collect()
}

fn of_increment(key: &Bytes) -> Ranges {
    [Mode::Read, Mode::Write].map(|mode| (mode, key.clone(), Bytes::new())).into()
}

fn of_topic(name: &str, modes: &[Mode]) -> Ranges {
    let range = |mode: &Mode| (*mode, format!("{TOPIC_PREFIX}{name}").into(), Bytes::new());
    modes.iter().map(range).collect()
}

/// Returns the operations of both branches.
fn operations(txn: &TxnRequest) -> impl Iterator<Item = &Request> {
    txn.success.iter().chain(&txn.failure).flat_map(|operation| &operation.request)
}

/// Returns whether an alarm rejects the operation.
fn adds_data(operation: &Operation) -> bool {
    fn has_put(txn: &TxnRequest) -> bool {
        operations(txn).any(|request| match request {
            Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestIncrement(_) => true,
            Request::RequestTxn(txn) => has_put(txn),
            Request::RequestRange(_) | Request::RequestDeleteRange(_) => false,
        })
    }

    match operation {
        Operation::Txn(txn) => has_put(txn),
        Operation::Put(_)
        | Operation::Increment(_)
        | Operation::LeaseGrant(_)
        | Operation::NewLease(_)
        | Operation::LeasedTxn(_)
        | Operation::CreateTopic(_)
        | Operation::Append(_) => true,
        Operation::DeleteRange(_)
        | Operation::Compact(_)
        | Operation::LeaseRevoke(_)
        | Operation::Expire(_)
        | Operation::UpdateTopic(_)
        | Operation::DeleteTopic(_)
        | Operation::Take(_)
        | Operation::TakeWait(_)
        | Operation::Ack(_)
        | Operation::AckAndTake(_)
        | Operation::Extend(_)
        | Operation::Nack(_)
        | Operation::Redrive(_)
        | Operation::Purge(_)
        | Operation::Transact(_)
        | Operation::Redeliver(_)
        | Operation::Tick(_)
        | on_cluster!() => false,
    }
}
