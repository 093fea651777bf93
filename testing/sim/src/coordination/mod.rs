//! Watchers, leases and locks, which replace the usual clients in the `coordination` profile.
//!
//! These clients keep state at the members, so they cannot be a [`Workload`](crate::Workload). They
//! are tasks that run at frequent ticks, and use the production watch streams and lease timers.
//! Their commands follow the same path as those of other clients (`world/coordination.rs`).
//!
//! A [`Model`] applies the log before any task runs, so it is never behind a member.

mod holder;
mod lifetimes;
mod model;
mod requests;
mod server;
mod watch_checker;
mod watcher;

use quorate_state::{Operation, Reply};
use quorate_store::Store;

use self::holder::Holder;
use self::lifetimes::Moment;
use self::model::{Answer, Model, Proposal};
pub(crate) use self::server::Process;
use self::server::Server;
use self::watcher::WatchClient;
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
    pub(crate) now: Moment,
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
    pub(crate) command: Operation,
    /// The leader that proposes an expiry. Other commands come from clients.
    pub(crate) proposal: Option<Proposal>,
    /// The reply, if it arrived in time.
    pub(crate) reply: Option<Reply>,
    sent: Moment,
}

impl Coordination {
    pub(crate) fn new(settings: &Settings, seed: u64) -> Self {
        let cluster = Cluster {
            settings: settings.clone(),
            random: Random::new(seed, 50),
            now: Moment { at: 0, clocks: vec![0; settings.all()] },
            is_closing: false,
            servers: (0..settings.all()).map(|_| Server::default()).collect(),
            calls: Vec::new(),
            open: Vec::new(),
            marks: Marks::default(),
            model: Model::new(),
        };
        let watchers = (0..settings.clients).map(|_| WatchClient::default()).collect();
        let holders = (1..).take(settings.clients + 1).map(Holder::new).collect();
        Self { cluster, watchers, holders, write_at: 0 }
    }

    /// Returns the store of a starting member.
    pub(crate) fn on_start(&mut self, member: usize) -> Store {
        self.cluster.servers[member].start(&mut self.cluster.random)
    }

    /// Records that a member has installed the snapshot of a peer.
    pub(crate) fn on_installed(&mut self, member: usize) {
        if self.cluster.servers[member].reader().watch_status().watchers > 0 {
            self.cluster.marks.hit(Mark::WatchAcrossSnapshot);
        }
    }

    /// Returns the log index of the last command that the model has applied.
    pub(crate) fn applied(&self) -> u64 {
        self.cluster.model.index
    }

    /// Applies the next command of the log to the model, and checks its reply.
    pub(crate) fn on_applied(&mut self, index: u64, term: u64, call: usize, reply: Option<&Reply>) {
        let Cluster { model, calls, marks, now, .. } = &mut self.cluster;
        (model.index, model.term, model.now) = (index, term, now.at);
        model.apply(&calls[call], reply, marks);
    }

    /// Runs all tasks that are due. Returns the time of the next tick.
    pub(crate) fn tick(&mut self, trace: &mut Trace) -> Time {
        let cluster = &mut self.cluster;
        for member in 0..cluster.servers.len() {
            server::tick(cluster, member, trace);
        }
        for watcher in &mut self.watchers {
            watcher.maybe_change_watchers(cluster);
            watcher.tick(cluster, trace);
        }
        if !cluster.is_closing {
            self.holders.iter_mut().for_each(|holder| holder.tick(cluster, trace));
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
            let command = requests::random_write(cluster);
            cluster.call(command);
        }
    }

    /// Describes the work that must finish before the run ends, if any.
    pub(crate) fn unfinished(&self) -> Option<String> {
        let model = &self.cluster.model;
        let lease = model.leases.ids().next().map(|id| format!("lease {id} has not ended"));
        lease.or_else(|| self.watchers.iter().find_map(|watcher| watcher.unfinished(model)))
    }
}

impl Cluster {
    /// Sends a command, and returns its operation number.
    fn call(&mut self, command: Operation) -> usize {
        self.open.push(self.calls.len());
        self.calls.push(Call { command, proposal: None, reply: None, sent: self.now.clone() });
        self.calls.len() - 1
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
