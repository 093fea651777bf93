//! Watchers, leases, locks and jobs, which replace the usual clients in the profiles `coordination`
//! and `jobs`.
//!
//! These clients keep state at the members, so they cannot be a [`Workload`](crate::Workload). They
//! are tasks that run at frequent ticks, and use the production watch streams, background
//! tasks and Lock service. Their commands follow the same path as those of other clients
//! (`world/coordination.rs`).
//!
//! A [`Model`] applies the log before any task runs, so it is never behind a member.

mod deadlines;
mod exclusion;
mod holder;
mod jobs;
mod lifetimes;
mod model;
mod requests;
mod server;
mod wall_clocks;
mod watch_checker;
mod watcher;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::entry::Publish;
use quorate_raft::ReadTicket;
use quorate_state::space::Resource;
use quorate_state::{Entry, Operation, Principal, Reply, ServerState};
use quorate_store::WatchLimits;

use self::holder::Holder;
use self::lifetimes::Moment;
use self::model::{Model, Proposal};
use self::server::Server;
pub(crate) use self::server::{Process, Requests};
use self::wall_clocks::{Start, Stopwatch, Timestamp, WallClocks};
use self::watcher::WatchClient;
use crate::checkers::Applied;
use crate::runner::{Mark, Marks, Trace};
use crate::schedule::{Random, Settings, wide};
use crate::world::{SECOND, Time};

/// The mean time between two ticks.
const TICK: Time = 5000;

/// The tasks of all clients and members, and their checkers.
pub(crate) struct Coordination {
    pub(crate) cluster: Cluster,
    watchers: Vec<WatchClient>,
    holders: Vec<Holder>,
    /// The time of the next random write.
    write_at: Time,
}

/// The state that the tasks share.
pub(crate) struct Cluster {
    settings: Settings,
    random: Random,
    /// The smallest capacity of a member, in a run with quotas.
    quota: Option<u64>,
    /// The capacities that the members have published.
    capacities: BTreeMap<u64, Publish>,
    /// The resource to which the quotas apply.
    resource: Resource,
    /// The retention of the history, in a run with automatic compaction.
    retention: Option<Time>,
    /// True if the history gives way to new data.
    compacts_early: bool,
    pub(crate) now: Moment,
    wall_clocks: WallClocks,
    /// True once clients stop writing and renewing.
    pub(crate) is_closing: bool,
    pub(crate) servers: Vec<Server>,
    /// All commands, by operation number.
    pub(crate) calls: Vec<Call>,
    /// The operations for which a task is waiting.
    pub(crate) open: Vec<usize>,
    pub(crate) marks: Marks,
    model: Model,
}

/// A command and its result.
pub(crate) struct Call {
    pub(crate) operation: Operation,
    /// The member whose background task proposes the operation. The others come from clients.
    pub(crate) proposal: Option<Proposal>,
    /// The proposer's time.
    timestamp: Timestamp,
    /// The start of the new lease, if it has a deadline.
    start: Option<Start>,
    /// The stopwatch of the member whose background task proposes the operation.
    stopwatch: Stopwatch,
    /// The proposer's limit on the usage of all topics.
    topics_usage_max: Option<u64>,
    /// The reply, if it arrived in time.
    pub(crate) reply: Option<Reply>,
    /// The token of the claim that the operation withdraws, if any.
    withdraws: Option<i64>,
    sent: Moment,
}

impl Call {
    fn new(operation: Operation, sent: Moment, timestamp: Timestamp) -> Self {
        Self {
            operation,
            proposal: None,
            timestamp,
            start: None,
            stopwatch: Stopwatch::default(),
            topics_usage_max: None,
            reply: None,
            withdraws: None,
            sent,
        }
    }

    /// Returns the log entry, with the facts that a server adds for topics and deadlines.
    pub(crate) fn entry(&self) -> Entry {
        let principal = self.proposal.map_or(Principal::Anonymous, |_| Principal::System);
        let mut entry = Entry { principal, ..self.operation.clone().into() };

        entry.topics_usage_max = self.topics_usage_max.filter(|_| entry.grows_topics());
        entry.set_topics_time(|| Duration::from_millis(self.timestamp.ms));
        entry.time = self.timestamp.is_agreed.then_some(self.timestamp.ms / 1000);
        entry.lease_start_ms = self.start.as_ref().map(|start| start.ms);
        entry
    }
}

impl Coordination {
    pub(crate) fn new(settings: &Settings, seed: u64) -> Self {
        let mut random = Random::new(seed, 50);

        // An alarm stops most writes, so few runs have a quota.
        let quota = 4096 + random.magnitude(30, 150) * (wide(settings.value_bytes) + 200);
        let quota = (random.below(4) == 0).then_some(quota);
        let retention = (random.below(3) == 0).then(|| random.magnitude(SECOND / 4, 8 * SECOND));
        let retention = settings.retention.or(retention);

        let has_disk_quota = settings.inline_bytes.is_some() && Random::new(seed, 75).below(4) > 0;

        let cluster = Cluster {
            settings: settings.clone(),
            random,
            quota: settings.quota.or(quota),
            capacities: BTreeMap::new(),
            resource: if has_disk_quota { Resource::Disk } else { Resource::Memory },
            retention,
            compacts_early: settings.quota.is_some() || Random::new(seed, 54).below(2) == 0,
            now: Moment { at: 0, clocks: vec![0; settings.all()] },
            wall_clocks: WallClocks::new(settings, seed),
            is_closing: false,
            servers: (0..settings.all()).map(|_| Server::default()).collect(),
            calls: Vec::new(),
            open: Vec::new(),
            marks: Marks::default(),
            model: Model::new(retention.unwrap_or(Time::MAX)),
        };

        let watchers = (0..settings.clients).map(|_| WatchClient::default()).collect();
        let holders = (1..).take(settings.clients + 1).map(Holder::new).collect();
        Self { cluster, watchers, holders, write_at: 0 }
    }

    /// Returns small limits for the watches of a starting member.
    pub(crate) fn watch_limits(&mut self) -> WatchLimits {
        let random = &mut self.cluster.random;
        let mut limit = |min, max| usize::try_from(random.magnitude(min, max)).expect("small");
        WatchLimits {
            recent_bytes_max: limit(200, 200_000),
            batch_bytes_max: limit(50, 10_000),
            turn_events_max: limit(1, 100),
        }
    }

    /// Starts the tasks of a member.
    pub(crate) fn on_start(&mut self, member: usize, state: &ServerState) {
        self.cluster.servers[member] = Server::start(&mut self.cluster, member, state);
        self.cluster.wall_clocks.on_start(member);
    }

    /// Records that a member has installed the snapshot of a peer.
    pub(crate) fn on_installed(&mut self, member: usize) {
        if self.cluster.servers[member].reader().watch_status().watchers > 0 {
            self.cluster.marks.hit(Mark::WatchAcrossSnapshot);
        }
    }

    /// Records that a member may serve its reads up to `ticket`.
    pub(crate) fn on_reads_confirmed(&mut self, member: usize, ticket: ReadTicket) {
        self.cluster.servers[member].reads.confirmed = Some(ticket);
    }

    /// Returns the coverage marks that the tasks have hit.
    pub(crate) const fn marks(&self) -> &Marks {
        &self.cluster.marks
    }

    /// Returns the log index of the last command that the model has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.cluster.model.index
    }

    /// Applies the next command of the log to the model, and checks its reply.
    pub(crate) fn on_applied(
        &mut self,
        index: u64,
        applied: &Applied,
        call: usize,
        reply: Option<&Reply>,
    ) {
        let Cluster { model, calls, marks, now, .. } = &mut self.cluster;
        model.index = index;
        model.term = applied.term.value();
        model.now = now.at;
        model.apply(&calls[call], reply, marks);
    }

    /// Runs all tasks that are due. Returns the time of the next tick.
    pub(crate) fn tick(&mut self, trace: &mut Trace) -> Time {
        let cluster = &mut self.cluster;
        wall_clocks::tick(cluster);
        for member in 0..cluster.servers.len() {
            server::tick(cluster, member, trace);
        }

        for watcher in &mut self.watchers {
            watcher.maybe_change_watchers(cluster);
            watcher.tick(cluster, trace);
        }

        if !cluster.is_closing {
            self.holders.iter_mut().for_each(|holder| holder.tick(cluster, trace));
            deadlines::maybe_renew(cluster);
            self.maybe_write();
        }

        self.cluster.now.at + self.cluster.random.between(1, 2 * TICK)
    }

    fn maybe_write(&mut self) {
        let cluster = &mut self.cluster;
        let Settings { clients, outstanding, operations, .. } = cluster.settings;
        if self.write_at <= cluster.now.at && cluster.open.len() < clients * outstanding {
            let interval = SECOND / (operations * wide(clients));
            self.write_at = cluster.now.at + cluster.random.exponential(interval);

            let operation = match cluster.random.below(10) {
                0..7 if cluster.settings.jobs => return jobs::call_random(cluster),
                0 => requests::random_message(cluster),
                9 => return deadlines::call_random(cluster),
                _ => requests::random_write(cluster),
            };
            cluster.call(operation);
        }
    }

    /// Describes the work that must finish before the run ends, if any.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let model = &self.cluster.model;
        let lease = model.leases.ids().map(|id| format!("lease {id} has not ended"));
        let message = model.jobs.unfinished();
        let alarms = model.alarms.iter().map(|id| format!("member {id} still has its alarm"));

        let unfinished = lease.chain(message).chain(alarms).next();
        unfinished.or_else(|| self.watchers.iter().find_map(|watcher| watcher.unfinished(model)))
    }
}

impl Cluster {
    /// Sends a command, and returns its operation number.
    fn call(&mut self, operation: Operation) -> usize {
        self.open.push(self.calls.len());
        self.calls.push(Call::new(operation, self.now.clone(), self.wall_clocks.true_time()));
        self.calls.len() - 1
    }

    /// Sends a renewal to any member that considers itself the leader.
    fn renew(&mut self, id: i64) {
        let mut leaders: Vec<_> = self.servers.iter_mut().collect();
        leaders.retain(|server| server.process.is_some_and(|own| own.leader_term.is_some()));

        let chosen = self.random.index(leaders.len());
        if let Some(leader) = leaders.get_mut(chosen) {
            leader.renewals.push((id, self.now.clone()));
            self.model.leases.on_renewal_sent(id);
        }
    }

    /// Returns true about once per `interval`, if it is called at each tick.
    fn every(&mut self, interval: Time) -> bool {
        self.random.below(interval) < TICK
    }

    /// Returns a delay of a task, which is usually short but may outlast an election.
    fn delay(&mut self) -> Time {
        if !self.is_closing && self.random.below(6) == 0 {
            self.random.magnitude(10 * TICK, 4 * SECOND)
        } else {
            self.random.below(4 * TICK)
        }
    }
}
