//! A client that acquires a lock with etcd's recipe, and writes with its fencing token.
//!
//! The client puts a key with its lease, and waits for the deletion of all older keys. It ignores
//! the answers to its renewals and often pauses, so only the token protects its writes.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::watch_create_request::FilterType;
use quorate_proto::etcdserverpb::{PutRequest, WatchCreateRequest};
use quorate_state::Operation;
use quorate_store::Error;

use super::requests::{GUARDED, LOCK, LOCK_END, delete, grant, range, revoke, txn};
use super::{Answer, Cluster, WatchClient};
use crate::runner::{Mark, Trace};
use crate::world::{SECOND, Time};

/// A contender for the lock.
pub(super) struct Holder {
    /// The id of all its leases.
    lease: i64,
    state: State,
    /// The operation for the current state, once it was sent.
    call: Option<usize>,
    paused_until: Time,
}

enum State {
    Granting,
    /// The client puts its key unless it exists, and reads the keys of all contenders.
    Queueing,
    /// The client watches the key of its predecessor.
    Waiting(Box<WatchClient>),
    Holding {
        token: i64,
    },
    Unlocking,
    Revoking,
}

impl Holder {
    pub(super) fn new(lease: i64) -> Self {
        Self { lease, state: State::Granting, call: None, paused_until: 0 }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster, trace: &mut Trace) {
        let is_holding = matches!(self.state, State::Holding { .. });
        if cluster.now.at < self.paused_until {
            return;
        }
        if cluster.every(if is_holding { SECOND } else { 10 * SECOND }) {
            self.paused_until = cluster.now.at + cluster.random.below(5 * SECOND);
        }
        if cluster.every(SECOND / 2) {
            self.renew(cluster);
        }
        if let State::Waiting(watch) = &mut self.state {
            watch.tick(cluster, trace);
            if watch.has_fired {
                cluster.marks.hit(Mark::LockWaiterWoken);
                self.state = State::Queueing;
            }
        }
        if let Some(call) = self.call.take_if(|call| !cluster.open.contains(call))
            && let Some(answer) = cluster.calls[call].reply.as_ref().map(Answer::of)
        {
            self.state = self.next_state(cluster, answer);
        }
        if self.call.is_none() && cluster.every(SECOND / 20) {
            self.call = self.command(cluster).map(|command| cluster.call(command));
        }
    }

    /// Sends a renewal to any member that considers itself the leader.
    fn renew(&self, Cluster { servers, random, now, .. }: &mut Cluster) {
        let mut leaders: Vec<_> = servers.iter_mut().collect();
        leaders.retain(|server| server.process.is_some_and(|own| own.leader_term.is_some()));
        let chosen = random.index(leaders.len());
        if let Some(leader) = leaders.get_mut(chosen) {
            leader.renewals.push((self.lease, now.clone()));
        }
    }

    fn key(&self) -> Bytes {
        [LOCK, format!("{:x}", self.lease).as_bytes()].concat().into()
    }

    fn command(&self, cluster: &mut Cluster) -> Option<Operation> {
        let (key, lease) = (self.key(), self.lease);
        Some(match self.state {
            State::Granting => grant(lease, &mut cluster.random),
            State::Queueing => {
                let put = PutRequest { key: key.clone(), lease, ..Default::default() };
                let read = Request::RequestRange(range(LOCK, LOCK_END));
                txn(Some((key, 0)), vec![Request::RequestPut(put), read.clone()], vec![read])
            }
            State::Waiting(_) => return None,
            State::Holding { token } => {
                let value = Bytes::copy_from_slice(&token.to_le_bytes());
                let put = PutRequest { key: GUARDED.into(), value, ..Default::default() };
                txn(Some((key, token)), vec![Request::RequestPut(put)], Vec::new())
            }
            State::Unlocking => Operation::DeleteRange(delete((key, Bytes::new()))),
            State::Revoking => revoke(lease),
        })
    }

    fn next_state(&self, cluster: &mut Cluster, answer: Result<Answer, Error>) -> State {
        match (&self.state, answer) {
            (State::Granting, Err(_)) => State::Revoking,
            (State::Revoking, _) | (_, Err(_)) => State::Granting,
            (State::Granting | State::Unlocking | State::Waiting(_), Ok(_)) => State::Queueing,
            (State::Queueing, Ok(answer)) => self.on_queued(answer),
            (State::Holding { .. }, Ok(Answer { has_failed: true, .. })) => {
                cluster.marks.hit(Mark::LockFenced);
                State::Queueing
            }
            (&State::Holding { token }, Ok(_)) => {
                cluster.marks.hit(Mark::LockWrite);
                match cluster.random.below(6) {
                    0 => State::Unlocking,
                    1 => State::Revoking,
                    _ => State::Holding { token },
                }
            }
        }
    }

    fn on_queued(&self, Answer { revision, pairs, .. }: Answer) -> State {
        let own = pairs.iter().find(|pair| pair.lease == self.lease);
        let token = own.expect("the transaction put the key").create_revision;
        let older = pairs.into_iter().filter(|pair| pair.create_revision < token);
        let Some(predecessor) = older.max_by_key(|pair| pair.create_revision) else {
            return State::Holding { token };
        };
        State::Waiting(Box::new(WatchClient::with(WatchCreateRequest {
            key: predecessor.key,
            start_revision: revision,
            filters: vec![FilterType::Noput.into()],
            ..Default::default()
        })))
    }
}
