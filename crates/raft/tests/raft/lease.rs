//! Leases under random faults and clock errors. Stale reads occur only if the clock drift exceeds
//! the configured bound.
//!
//! A failure prints the seed that reproduces it.

use std::time::Duration;

use quorate_raft::{Input, Instant, LeaseConfig, NodeId};

use crate::rig::rng::{Rng, Seed};
use crate::rig::{Cluster, ms, node};

/// The lease duration, which is most of the one-second election timeout.
const DURATION: Duration = Duration::from_millis(800);

const STEPS: usize = 300;

/// The clock fault of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Clocks {
    /// Clock rates differ by at most this number of thousandths.
    Drift(usize),
    /// Clocks jump forwards, by at most a tenth of the lease duration during any promise.
    JumpForward,
    /// Clocks jump backwards by up to half a second.
    JumpBack,
}

/// Totals over all runs, used to check that the test exercised the cluster.
#[derive(Debug, Default)]
struct Totals {
    committed: usize,
    served: u64,
    by_lease: u64,
    terms: u64,
    /// Seeds with a stale read.
    stale: Vec<u64>,
}

struct World {
    cluster: Cluster,
    rng: Rng,
    all: Vec<NodeId>,
    clocks: Clocks,
    /// The percentage of messages that are lost.
    loss: usize,
    /// The time of the last forward clock jump.
    jumped_at: Instant,
    by_lease: u64,
}

impl World {
    fn new(voters: u64, seed: u64, clocks: Clocks, lease: LeaseConfig) -> Self {
        let mut rng = Rng(seed.wrapping_mul(104_729) + voters);
        let mut cluster = Cluster::tuned(voters, seed, |config| config.lease = Some(lease));
        let all: Vec<NodeId> = (1..=voters).map(node).collect();

        if let Clocks::Drift(apart) = clocks {
            for &id in &all {
                let rate = 1000 + rng.count(apart + 1) - 1;
                cluster.member(id).clock.run_at(Instant::default(), rate);
            }
        }

        let loss = [0, 5, 20][rng.below(3)];
        let jumped_at = Instant::default();
        Self { cluster, rng, all, clocks, loss, jumped_at, by_lease: 0 }
    }

    /// Starts a read and records whether a lease confirmed it immediately.
    fn read(&mut self, id: NodeId) {
        let before = self.cluster.checker.served;
        if self.cluster.read(id).is_some() {
            self.by_lease += self.cluster.checker.served - before;
        }
    }

    /// Advances the time. Most timers fire, most writes complete and most messages arrive. The
    /// other messages are delayed or lost.
    fn pass(&mut self) {
        let duration = ms(self.rng.count(30));
        self.cluster.now = self.cluster.now.after(duration);

        for id in self.cluster.up() {
            if self.rng.below(8) != 0 {
                self.cluster.input(id, Input::Timeout);
            }
            if self.rng.below(4) != 0 {
                self.cluster.persist(id, 9);
            }
        }

        for packet in std::mem::take(&mut self.cluster.network) {
            match self.rng.below(100) {
                percent if percent < self.loss => {}
                percent if percent < 75 => self.cluster.deliver(packet),
                _ => self.cluster.network.push(packet),
            }
        }
    }

    fn disturb_a_clock(&mut self) {
        let id = self.rng.pick(&self.all);
        let now = self.cluster.now;
        match self.clocks {
            Clocks::Drift(_) => {}
            Clocks::JumpForward if DURATION * 2 < now.since(self.jumped_at) => {
                self.jumped_at = now;
                let ahead = ms(self.rng.count(80));
                self.cluster.member(id).clock.jump_forward(now, ahead);
            }
            Clocks::JumpForward => {}
            Clocks::JumpBack => {
                let back = ms(self.rng.count(500));
                self.cluster.member(id).clock.jump_back(now, back);
            }
        }
    }

    /// Advances the time and runs one random action.
    fn step(&mut self) {
        self.pass();

        let id = self.rng.pick(&self.all);
        match self.rng.below(100) {
            0..20 => {
                let id = self.cluster.leader().unwrap_or(id);
                self.cluster.propose(id, 1);
            }
            20..40 => self.read(id),
            40..43 => self.isolate_a_leader(),
            43 if self.cluster.is_up(id) => self.cluster.crash_keeping_writes(id, 1),
            44..54 if !self.cluster.is_up(id) => self.cluster.start(id),
            54 => self.transfer(id),
            55..58 => self.disturb_a_clock(),
            58..68 => self.cluster.heal(),
            68 => self.disconnect(id),
            _ => {}
        }
    }

    fn transfer(&mut self, id: NodeId) {
        if let Some(leader) = self.cluster.leader() {
            self.cluster.transfer(leader, (leader != id).then_some(id));
        }
    }

    /// Breaks a member's connection to its leader.
    fn disconnect(&mut self, id: NodeId) {
        if self.cluster.is_up(id)
            && let Some(leader) = self.cluster.raft(id).leader().filter(|&leader| leader != id)
        {
            self.cluster.input(id, Input::Disconnected(leader));
        }
    }

    /// Isolates the leader without notifying it; messages in flight still arrive. The old leader
    /// keeps receiving reads while the others elect a new leader and commit.
    fn isolate_a_leader(&mut self) {
        let Some(leader) = self.cluster.leader() else { return };
        for &other in &self.all {
            self.cluster.cut.extend([(leader, other), (other, leader)]);
            if other != leader && self.cluster.is_up(other) {
                self.cluster.input(other, Input::Disconnected(leader));
            }
        }

        for _ in 0..80 {
            self.pass();
            match self.rng.below(8) {
                0 => {
                    let newest = self.cluster.leader().unwrap_or(leader);
                    self.cluster.propose(newest, 1);
                }
                1 => self.disturb_a_clock(),
                2..5 => self.read(leader),
                _ => {}
            }
        }
    }
}

/// The effect of a stale read on a run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StaleReads {
    FailTheTest,
    AreCounted,
}

/// Runs one seed, and adds its results to `totals`.
fn run(
    seed: u64,
    clocks: Clocks,
    lease: LeaseConfig,
    stale_reads: StaleReads,
    totals: &mut Totals,
) {
    let guard = Seed(seed);
    let voters = [3, 3, 5][usize::try_from(seed % 3).expect("small")];
    let mut world = World::new(voters, seed, clocks, lease);
    world.cluster.checker.stale = (stale_reads == StaleReads::AreCounted).then_some(0);

    for _ in 0..STEPS {
        world.step();
    }

    let checker = &world.cluster.checker;
    totals.committed += checker.committed.len();
    totals.served += checker.served;
    totals.by_lease += world.by_lease;
    if checker.stale.is_some_and(|stale| 0 < stale) {
        totals.stale.push(seed);
    }
    let newest = world.cluster.up().into_iter().map(|id| world.cluster.raft(id).term().value());
    totals.terms += newest.max().unwrap_or(0);
    drop(guard);
}

/// Returns lease settings that allow this drift, in thousandths.
fn lease(clock_drift_max: u32) -> LeaseConfig {
    LeaseConfig { duration: DURATION, clock_drift_max }
}

#[test]
fn reads_are_linearizable_while_clocks_keep_the_bound() {
    for clocks in [Clocks::Drift(100), Clocks::JumpForward, Clocks::JumpBack] {
        let mut totals = Totals::default();
        for seed in 0..60 {
            run(seed, clocks, lease(100), StaleReads::FailTheTest, &mut totals);
        }

        // The runs must have exercised commits, lease reads and elections.
        assert!(800 < totals.committed, "{clocks:?}: {totals:?}");
        assert!(500 < totals.by_lease, "{clocks:?}: {totals:?}");
        assert!(120 < totals.terms, "{clocks:?}: {totals:?}");
    }
}

/// If clocks drift by more than the configured bound, the same faults produce stale reads.
#[test]
fn clock_drift_above_the_bound_causes_stale_reads() {
    let mut totals = Totals::default();

    for seed in 0..60 {
        run(seed, Clocks::Drift(1000), lease(10), StaleReads::AreCounted, &mut totals);
    }

    assert!(!totals.stale.is_empty(), "{totals:?}");
}
