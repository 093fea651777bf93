//! The tasks of a member: dispatching events, renewing leases, and proposing their expiry.
//!
//! They call the store in the same order as `quorate-server`, but may stall between any two calls.

use std::time::Duration;

use quorate_proto::lessor::TimerQuery;
use quorate_raft::ReadTicket;
use quorate_state::Operation;
use quorate_store::{Lessor, Reader, Store, WatchLimits};

use super::requests::{grant, revoke};
use super::{Cluster, Moment, Proposal};
use crate::runner::{Mark, Trace};
use crate::schedule::Random;
use crate::world::{SECOND, Time};

/// The state of a running member at a tick.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Process {
    pub(crate) incarnation: u32,
    pub(crate) is_paused: bool,
    /// The member's term, if it considers itself the leader.
    pub(crate) leader_term: Option<u64>,
    pub(crate) applied: u64,
}

/// The tasks of a member's current incarnation.
#[derive(Default)]
pub(crate) struct Server {
    pub(crate) process: Option<Process>,
    pub(crate) rounds: Vec<Round>,
    /// The last linearizable read that has completed.
    pub(crate) confirmed: Option<ReadTicket>,
    /// The renewals that have arrived, and the moments at which they were sent.
    pub(super) renewals: Vec<(i64, Moment)>,
    /// The store's revision at the last dispatch.
    pub(super) dispatched: i64,
    store: Option<(Reader, Lessor)>,
    dispatch_at: Time,
    /// The term for which the leader's task runs.
    term: Option<u64>,
    expire_at: Time,
    /// The reading of the clock at which a timer was due.
    due: Option<Duration>,
    /// The operation of the last expiry.
    expiry: Option<usize>,
}

/// Renewals that wait for the confirmation of a leadership.
pub(crate) struct Round {
    /// The linearizable read, once it has started.
    pub(crate) ticket: Option<ReadTicket>,
    term: u64,
    renewals: Vec<(i64, Moment)>,
    /// The time of the answer, once the leadership is confirmed.
    answer_at: Option<Time>,
}

impl Server {
    pub(super) fn start(&mut self, random: &mut Random) -> Store {
        let mut limit = |min, max| usize::try_from(random.magnitude(min, max)).expect("small");
        let limits = WatchLimits {
            recent_bytes_max: limit(200, 200_000),
            batch_bytes_max: limit(50, 10_000),
            search_events_max: limit(1, 100),
            ..WatchLimits::STANDARD
        };
        let store = Store::new().with_watch_limits(limits);
        // A grace period would hide early expiries.
        let handles = Some((store.reader(), store.lessor(Duration::ZERO)));
        *self = Self { store: handles, ..Self::default() };
        store
    }

    pub(super) fn reader(&self) -> &Reader {
        &self.store.as_ref().expect("the member has started").0
    }

    fn lessor(&self) -> &Lessor {
        &self.store.as_ref().expect("the member has started").1
    }
}

/// Runs the due tasks of a member.
pub(super) fn tick(cluster: &mut Cluster, member: usize, trace: &mut Trace) {
    let process = cluster.servers[member].process.filter(|process| !process.is_paused);
    let Some(process) = process else { return };
    let mut server = std::mem::take(&mut cluster.servers[member]);
    if cluster.model.index <= process.applied && cluster.every(SECOND / 5) {
        cluster.model.check_state(member, server.reader());
    }
    if server.dispatch_at <= cluster.now.at {
        server.reader().dispatch();
        server.dispatched = server.reader().revision();
        server.dispatch_at = cluster.now.at + cluster.delay() / 8;
    }
    let clock = Duration::from_micros(cluster.now.clocks[member]);
    let mut tasks = LeaseTasks { cluster, server: &mut server, member, process, clock };
    tasks.maybe_expire();
    tasks.renew(trace);
    cluster.servers[member] = server;
}

struct LeaseTasks<'a> {
    cluster: &'a mut Cluster,
    server: &'a mut Server,
    member: usize,
    process: Process,
    clock: Duration,
}

impl LeaseTasks<'_> {
    fn maybe_expire(&mut self) {
        let Self { cluster, server, process, .. } = self;
        if cluster.now.at < server.expire_at {
            return;
        }
        server.expire_at = cluster.now.at + cluster.delay() / 2;
        if server.term != process.leader_term {
            if let Some(term) = std::mem::replace(&mut server.term, process.leader_term) {
                server.lessor().step_down(term);
            }
            server.due = None;
            return self.start_round(Vec::new());
        }
        if server.term.is_none() || server.expiry.is_some_and(|call| cluster.open.contains(&call)) {
            return;
        }
        let Some(expiry) = server.due.and_then(|due| server.lessor().expire(due)) else {
            server.due = server.lessor().tick(|| self.clock);
            return;
        };
        if !expiry.leases.is_empty() {
            let id = expiry.leases[0].id;
            let (call, delay) = (cluster.call(Operation::Expire(expiry)), cluster.delay());
            let proposal = Proposal { member: self.member, delay, applied: process.applied };
            cluster.calls[call].proposal = Some(proposal);
            server.expiry = Some(call);
            if !cluster.is_closing && cluster.random.below(4) == 0 {
                // A client races with the expiry to reuse the id.
                for command in [revoke(id), grant(id, &mut cluster.random)] {
                    cluster.call(command);
                }
            }
        }
    }

    fn start_round(&mut self, renewals: Vec<(i64, Moment)>) {
        let Some(term) = self.process.leader_term else { return };
        self.server.lessor().on_received(self.clock, &queries(&renewals));
        self.server.rounds.push(Round { ticket: None, term, renewals, answer_at: None });
    }

    fn renew(&mut self, trace: &mut Trace) {
        let now = self.cluster.now.at;
        for mut round in std::mem::take(&mut self.server.rounds) {
            if round.answer_at.is_none() {
                if self.process.leader_term != Some(round.term) {
                    self.cluster.marks.hit(Mark::RenewalDeposed);
                    continue;
                }
                if round.ticket.is_some() && round.ticket <= self.server.confirmed {
                    round.answer_at = Some(now + self.cluster.delay());
                }
            }
            if round.answer_at.is_some_and(|at| at <= now) {
                self.answer(round, trace);
            } else {
                self.server.rounds.push(round);
            }
        }
        let renewals = std::mem::take(&mut self.server.renewals);
        if !renewals.is_empty() {
            self.start_round(renewals);
        }
    }

    fn answer(&mut self, Round { term, renewals, .. }: Round, trace: &mut Trace) {
        let states = self.server.lessor().answer(term, || self.clock, &queries(&renewals));
        let Cluster { model, marks, .. } = self.cluster;
        for ((id, sent), state) in renewals.into_iter().zip(states.unwrap_or_default()) {
            trace.add(state.ttl.cast_unsigned());
            trace.append(format_args!("; m{} renews lease {id}: {state:?}", self.member + 1));
            if state.is_expiring {
                marks.hit(Mark::RenewalTooLate);
                continue;
            }
            model.leases.on_renewed(id, state.ttl, self.process.applied, sent);
            if model.leases.get(id).is_some_and(|lease| lease.term < term) {
                marks.hit(Mark::InheritedRenewed);
            }
        }
    }
}

fn queries(renewals: &[(i64, Moment)]) -> Vec<TimerQuery> {
    renewals.iter().map(|(id, _)| TimerQuery { id: *id, renews: true }).collect()
}
