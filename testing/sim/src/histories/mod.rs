//! Data directories of different histories on the same three hosts.
//!
//! The main simulation follows one history, because its checkers compare all members with one log.
//! This small simulation runs before it, and has no bound on its faults. An operator wipes,
//! restores, unmounts and mounts directories, so clusters with equal settings are founded again and
//! again. A cluster with one founder grows to three members.
//!
//! **Checks**
//! - No command, and no restored state, crosses from one history into another (`ledger.rs`).
//! - A restored directory belongs only to a history that it helped to found.
//! - An empty sole founder does not serve an election timeout after a call from another history.
//!   No other member stops because of a peer.
//! - Finally, a restore of all founders serves, and a founder that then loses its disk rejoins.

mod faults;
mod host;
mod ledger;

use std::fmt::Arguments;

use quorate_raft::Instant;
use quorate_replica::{HistoryId, PeerMessage};

use self::host::{Directory, Host};
use self::ledger::Ledgers;
use crate::checkers::ensure;
use crate::runner::{Mark, Marks, Trace};
use crate::schedule::{Random, Settings};
use crate::world::{Time, reaches, slot_of};

const HOSTS: usize = 3;

/// The length of the fault phase, and the limit on each step of the recovery, in election timeouts.
const FAULT_TIMEOUTS: u64 = 30;
const RECOVERY_TIMEOUTS: u64 = 200;

/// The hosts, their unmounted directories, and the messages between them.
///
/// The processes are in `host.rs`, and the faults and the recovery in `faults.rs`.
struct Site<'a> {
    /// The settings. `members` is the number of founders.
    settings: Settings,
    now: Time,
    hosts: [Host; HOSTS],
    unmounted: Vec<Directory>,
    messages: Vec<PeerMessage>,
    ledgers: Ledgers,
    /// The last number that was used for a directory, a process or a command.
    counter: u32,
    is_healed: bool,
    random: Random,
    marks: &'a mut Marks,
    trace: &'a mut Trace,
}

/// Runs the simulation. Panics if a check fails.
pub(crate) fn run(settings: &Settings, seed: u64, marks: &mut Marks, trace: &mut Trace) {
    let mut random = Random::new(seed, 50);
    let settings = Settings {
        members: [1, HOSTS][random.index(2)],
        snapshot_bytes: random.magnitude(100, 10_000),
        segment_bytes: 2 << 10,
        ..settings.clone()
    };

    let mut site = Site {
        settings,
        now: 0,
        hosts: Default::default(),
        unmounted: Vec::new(),
        messages: Vec::new(),
        ledgers: Ledgers::default(),
        counter: 0,
        is_healed: false,
        random,
        marks,
        trace,
    };

    site.reinstall();
    while site.now < FAULT_TIMEOUTS * site.settings.election_timeout {
        site.maybe_inject();
        site.tick();
    }

    site.recover();
}

impl Site<'_> {
    /// Advances the time by a fraction of a heartbeat interval.
    fn tick(&mut self) {
        self.now += self.settings.heartbeat.div_ceil(4);

        for message in std::mem::take(&mut self.messages) {
            match if self.is_healed { 100 } else { self.random.below(100) } {
                0..2 => {}
                2..15 => self.messages.push(message),
                _ => self.deliver(message),
            }
        }

        for host in 0..HOSTS {
            self.maybe_start(host);
            for peer in (0..HOSTS).filter(|peer| *peer != host) {
                self.maybe_call(host, peer);
            }
            self.maybe_propose(host);
            self.maybe_grow(host);
            self.poll(host);
            self.check_founder(host);
        }
    }

    /// Delivers a message even if a handshake has failed, as a connection that is older than both
    /// histories would.
    fn deliver(&mut self, message: PeerMessage) {
        let from = slot_of(message.from.value());
        let to = slot_of(message.to.value());
        let now = self.instant();
        let is_open = self.is_open(from, to);
        if let Some(process) = &mut self.hosts[to].process
            && is_open
            && reaches(&message, process.replica.raft().id())
        {
            process.replica.receive(now, message);
        }
    }

    /// Connects a host to a peer that its replica knows, as the transport does.
    fn maybe_call(&mut self, host: usize, peer: usize) {
        let now = self.instant();
        let is_open = self.is_open(host, peer);
        let is_due = self.random.below(4) == 0;
        let is_checked = self.random.below(8) > 0;

        let [caller, callee] = self.hosts.get_disjoint_mut([host, peer]).expect("they differ");
        let (Some(from), Some(to)) = (&mut caller.process, &mut callee.process) else { return };
        let id = from.replica.raft().id();
        let history = from.replica.history();

        let mut known = from.replica.peers().chain(from.replica.raft().leader());
        let is_known = known.any(|id| slot_of(id.value()) == peer);
        drop(known);
        if !is_due || !is_open || !is_known || from.connected[peer] == to.incarnation {
            return;
        }

        if is_checked || self.is_healed {
            if matches!(history, HistoryId::Founded(_)) && history != to.replica.history() {
                to.called_at.get_or_insert(self.now);
            }
            if !to.replica.contacted(now, id, history) {
                self.marks.hit(Mark::OtherHistory);
                return;
            }
        }

        from.connected[peer] = to.incarnation;
        from.replica.connected(now, to.replica.raft().id());
    }

    /// Fails if an empty sole founder still serves although a founded cluster has called it.
    fn check_founder(&self, host: usize) {
        let Host { process: Some(process), directory: Some(directory), .. } = &self.hosts[host]
        else {
            return;
        };
        let Some(called_at) = process.called_at.filter(|_| directory.is_only_founder) else {
            return;
        };

        ensure!(
            self.now < called_at + self.settings.election_timeout
                || process.replica.raft().can_propose().is_err(),
            History,
            "an empty sole founder still serves an election timeout after its cluster called it"
        );
    }

    fn is_open(&self, one: usize, other: usize) -> bool {
        self.hosts[one].cut_until.max(self.hosts[other].cut_until) <= self.now
    }

    fn instant(&self) -> Instant {
        Instant::new(std::time::Duration::from_micros(self.now))
    }

    fn next_number(&mut self) -> u32 {
        self.counter += 1;
        self.counter
    }

    /// Adds an event to the trace. All these events precede the main simulation.
    fn note(&mut self, host: usize, what: Arguments<'_>) {
        let now = self.now;
        let number = host + 1;
        self.trace.begin(0, "-", format_args!("histories, at {now} us: m{number} {what}"));
        self.trace.add(now);
        self.trace.end();
    }
}
