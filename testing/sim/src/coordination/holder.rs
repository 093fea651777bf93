//! A client that acquires a lock from the Lock service, and writes with its fencing token.
//!
//! The service's decisions are those of [`quorate_state::locks`]. The client ignores the answers to
//! its renewals and often pauses, so only the token protects its writes. It also abandons calls,
//! whose claims are then withdrawn while it retries.

use bytes::Bytes;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest, RangeResponse};
use quorate_state::locks::{self, Claim, Position, change_if, deletion, is_claimed};
use quorate_state::{Operation, Reply, Response};

use quorate_store::Reader;

use super::requests::{GUARDED, LOCK, grant, revoke};
use super::{Cluster, WatchClient};
use crate::runner::{Mark, Trace};
use crate::workloads::is_unavailable;
use crate::world::{SECOND, Time};

/// A contender for the lock.
pub(super) struct Holder {
    /// The id of all its leases.
    lease: i64,
    state: State,
    /// The operation for the current state, once it was sent.
    call: Option<usize>,
    paused_until: Time,
    /// The claims of abandoned calls, and the times of their withdrawals.
    abandoned: Vec<(Time, Claim)>,
}

enum State {
    Granting,
    Claiming,
    /// The service reads the position of the claim, one request at a time.
    Checking(Claim, Option<Box<Check>>),
    Waiting(Claim, Box<WatchClient>),
    Holding {
        token: i64,
    },
    Unlocking,
    Revoking,
}

/// The member that checks a position, and the response to its first read.
struct Check {
    member: usize,
    incarnation: u32,
    first: RangeResponse,
}

impl Holder {
    pub(super) fn new(lease: i64) -> Self {
        Self { lease, state: State::Granting, call: None, paused_until: 0, abandoned: Vec::new() }
    }

    pub(super) fn tick(&mut self, cluster: &mut Cluster, trace: &mut Trace) {
        self.abandoned.retain(|(at, claim)| cluster.now.at < *at || !withdraw(cluster, claim));

        let is_holding = matches!(self.state, State::Holding { .. });
        if cluster.now.at < self.paused_until {
            return;
        }

        if cluster.every(if is_holding { SECOND } else { 10 * SECOND }) {
            self.paused_until = cluster.now.at + cluster.random.below(5 * SECOND);
        }
        if cluster.every(SECOND / 2) {
            cluster.renew(self.lease);
        }

        let state = std::mem::replace(&mut self.state, State::Granting);
        self.state = self.serve(state, cluster, trace);

        if let Some(call) = self.call.take_if(|call| !cluster.open.contains(call))
            && let Some(reply) = cluster.calls[call].reply.clone()
        {
            self.state = self.next_state(cluster, reply);
        }

        if self.call.is_none() && cluster.every(SECOND / 20) {
            self.call = self.operation(cluster).map(|operation| cluster.call(operation));
        }
    }

    /// Advances a call that waits in the Lock service.
    fn serve(&mut self, state: State, cluster: &mut Cluster, trace: &mut Trace) -> State {
        match state {
            State::Checking(claim, None) if cluster.random.below(8) == 0 => {
                self.abandon(claim, cluster)
            }
            State::Waiting(claim, _) if cluster.every(4 * SECOND) => self.abandon(claim, cluster),
            State::Checking(claim, None) => {
                let [request, _] = claim.reads();
                let check = read_with(cluster, &claim, &request);
                State::Checking(claim, check.map(Box::new))
            }
            State::Checking(claim, Some(check)) if cluster.every(SECOND / 20) => {
                finish_check(cluster, claim, *check)
            }
            State::Waiting(claim, mut watch) => {
                watch.tick(cluster, trace);
                if !watch.has_fired {
                    return State::Waiting(claim, watch);
                }

                cluster.marks.hit(Mark::LockWaiterWoken);
                State::Checking(claim, None)
            }
            State::Granting
            | State::Claiming
            | State::Checking(..)
            | State::Holding { .. }
            | State::Unlocking
            | State::Revoking => state,
        }
    }

    fn abandon(&mut self, claim: Claim, cluster: &mut Cluster) -> State {
        self.abandoned.push((cluster.now.at + cluster.delay(), claim));
        State::Claiming
    }

    fn operation(&self, cluster: &mut Cluster) -> Option<Operation> {
        let key = locks::key(LOCK, self.lease);
        let lease = self.lease;
        Some(match self.state {
            State::Granting => grant(lease, &mut cluster.random),
            State::Claiming => Operation::Put(Claim::request(LOCK, lease, Bytes::new())),
            State::Checking(..) | State::Waiting(..) => return None,
            State::Holding { token } => {
                let value = Bytes::copy_from_slice(&token.to_le_bytes());
                let put = PutRequest { key: GUARDED.into(), value, ..Default::default() };
                Operation::Txn(change_if(vec![is_claimed(key, token)], Request::RequestPut(put)))
            }
            State::Unlocking => Operation::Txn(change_if(Vec::new(), deletion(key))),
            State::Revoking => revoke(lease),
        })
    }

    fn next_state(&self, cluster: &mut Cluster, reply: Reply) -> State {
        match (&self.state, reply) {
            (State::Granting, Err(_)) => State::Revoking,
            (State::Revoking, _) | (_, Err(_)) => State::Granting,
            (State::Claiming, Ok(Response::Put(put))) => {
                State::Checking(Claim::of_put(LOCK, self.lease, put), None)
            }
            (&State::Holding { token }, Ok(Response::Txn(txn))) if txn.succeeded => {
                cluster.marks.hit(Mark::LockWrite);
                match cluster.random.below(7) {
                    0 => State::Unlocking,
                    1 => State::Revoking,
                    // A holder may call the service again, and abandon that call.
                    2 => State::Claiming,
                    _ => State::Holding { token },
                }
            }
            (State::Holding { .. }, Ok(_)) => {
                cluster.marks.hit(Mark::LockFenced);
                State::Claiming
            }
            (_, Ok(_)) => State::Claiming,
        }
    }
}

/// Reads at a random member, if that member runs and its state includes the claim.
fn read_with(cluster: &mut Cluster, claim: &Claim, request: &RangeRequest) -> Option<Check> {
    let member = cluster.random.index(cluster.servers.len());
    let server = &cluster.servers[member];
    let incarnation = server.process.filter(|process| !process.is_paused)?.incarnation;
    let reader = Some(server.reader()).filter(|reader| claim.revision <= reader.revision())?;
    Some(Check { member, incarnation, first: read(reader, request)? })
}

/// Reads a range, unless the member's disk is damaged.
fn read(reader: &Reader, request: &RangeRequest) -> Option<RangeResponse> {
    let response = reader.range(request);
    let is_available = !response.as_ref().is_err_and(is_unavailable);
    is_available.then(|| response.expect("the read is valid"))
}

fn finish_check(cluster: &mut Cluster, claim: Claim, check: Check) -> State {
    let server = &cluster.servers[check.member];
    let [_, request] = claim.reads();
    if server.process.is_none_or(|process| process.incarnation != check.incarnation) {
        return State::Claiming;
    }

    let Some(second) = read(server.reader(), &request) else { return State::Claiming };
    let position = claim.position([check.first, second]);
    cluster.model.lock.on_position(&claim, &position);

    match position {
        Position::Holding(_) => State::Holding { token: claim.token },
        Position::Waiting(watchers) => State::Waiting(claim, Box::new(WatchClient::with(watchers))),
        Position::Ended => State::Claiming,
    }
}

/// Withdraws an abandoned claim. Returns false if the attempt found no member.
fn withdraw(cluster: &mut Cluster, claim: &Claim) -> bool {
    let Some(check) = read_with(cluster, claim, &locks::holder(LOCK)) else { return false };
    if let Some(txn) = claim.withdrawal(locks::first_pair(check.first).1) {
        let call = cluster.call(Operation::Txn(txn));
        cluster.calls[call].withdraws = Some(claim.token);
    }

    true
}
