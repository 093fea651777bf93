//! Runs one test case: starts a healthy cluster, partitions it, observes it, and restores the
//! links.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_replica::RawStateMachine;

use super::digraph::Digraph;
use crate::checkers::Violation;
use crate::schedule::{Action, Fault, Profile, Random, Schedule, Settings};
use crate::workloads::server::ServerWorkload;
use crate::world::tests::world_of;
use crate::world::{Event, Time, World};

/// The longest election timeout, which is the unit of time in these tests.
pub(super) const TIMEOUT: Time = 400_000;

/// A fully connected majority must elect a leader within this many election timeouts.
const LEADER_WITHIN: Time = 10;

/// The number of timeouts after which terms must stop rising.
const SETTLED_AFTER: Time = 20;

/// The time within which the members must converge after all links are restored.
const CONVERGENCE_MAX: Time = 60_000_000;

/// A duration longer than any test.
const FOREVER: Time = 100 * 3_600_000_000;

/// The network conditions and the client load of a case.
#[derive(Clone, Copy, Debug)]
pub(super) enum Mode {
    /// Messages are fast and ordered. Members are not notified of cuts.
    Near,
    /// Messages may need a tenth of an election timeout or more, and are reordered.
    Far,
    /// Messages are quick, and both ends notice that their connection broke.
    Noticed,
    /// Messages are fast, and clients are idle until the last quarter of the observation. All logs
    /// are equal, so an outdated log never prevents a member from deposing the leader.
    Quiet,
}

impl Mode {
    pub(super) const ALL: [Self; 4] = [Self::Near, Self::Far, Self::Noticed, Self::Quiet];
}

/// A partition to test. The digraph's first member is the leader at the time of the first cut.
#[derive(Clone, Debug)]
pub(super) struct Case {
    pub(super) name: String,
    /// The partitions that precede `digraph`, each with its duration.
    pub(super) preceding: Vec<(Digraph, Time)>,
    pub(super) digraph: Digraph,
    pub(super) mode: Mode,
    pub(super) seed: u64,
    /// The observation period, in election timeouts.
    pub(super) lasting: Time,
}

/// The observations of one case.
#[derive(Clone, Debug, Default)]
pub(super) struct Report {
    /// The last time at which no leader had a majority, measured from the cut.
    pub(super) leaderless: Time,
    /// True if a leader had a majority at the end.
    pub(super) has_leader: bool,
    /// True if some member was connected to a majority whose logs were not ahead of its own.
    pub(super) is_electable: bool,
    /// The increase of the highest term between the cut and `SETTLED_AFTER`.
    pub(super) terms_before: u64,
    /// The increase of the highest term after `SETTLED_AFTER`.
    pub(super) terms_after: u64,
    /// The number of entries committed in the last quarter of the observation.
    pub(super) committed: u64,
    /// The time that the members needed to converge.
    pub(super) healed: Time,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, preceding, digraph, mode, seed, lasting: _ } = self;
        write!(f, "{name} ({mode:?}, seed {seed}): ")?;
        for (before, lasting) in preceding {
            write!(f, "{before} for {lasting} us, then ")?;
        }
        write!(f, "{digraph}")
    }
}

impl Case {
    /// Runs the case. An error contains the violation and a schedule that reproduces it.
    pub(super) fn run(&self) -> Result<Report, String> {
        let mut world = world_of(self.schedule());
        let seen = catch_unwind(AssertUnwindSafe(|| self.observe(&mut world)));
        let failure = match seen {
            Ok(Ok(seen)) => return Ok(seen),
            Ok(Err(failure)) => failure,
            Err(payload) => match payload.downcast_ref::<Violation>() {
                Some(Violation { checker, message }) => format!("{checker}: {message}"),
                None => "a panic, printed above".to_owned(),
            },
        };

        let mut schedule = world.schedule.clone();
        // End the fault phase here, so that the printed schedule replays the run up to the failure
        // and then heals.
        schedule.settings.duration = world.now + 1;
        Err(format!("{self}\n{failure}\n{}", schedule.to_text()))
    }

    /// Returns a schedule without faults.
    fn schedule(&self) -> Schedule {
        let schedule = Schedule::generate(&Profile::Calm, self.seed, Some(FOREVER));
        let election_timeout = TIMEOUT / 2;
        let (latency, jitter, in_order) = match self.mode {
            Mode::Near | Mode::Noticed | Mode::Quiet => (1000, 100, true),
            Mode::Far => (election_timeout / 20, election_timeout / 40, false),
        };

        let settings = Settings {
            members: self.digraph.members,
            clients: if self.lasting > 100 { 1 } else { 2 },
            election_timeout,
            heartbeat: election_timeout / 4,
            latency,
            jitter,
            in_order,
            disk: 500,
            operations: 5,
            request_timeout: TIMEOUT,
            // Keep appends small, because a leader keeps resending a full append to each peer that
            // does not answer.
            append_entries: schedule.settings.append_entries.min(16),
            ..schedule.settings
        };
        Schedule { settings, ..schedule }
    }

    fn observe(&self, world: &mut World<ServerWorkload>) -> Result<Report, String> {
        let mut random = Random::new(self.seed, 8);
        world.is_closing = matches!(self.mode, Mode::Quiet);
        let first = self.wait_for_leader(world, &mut random)?;

        let members = self.digraph.members;
        // Rotate the members so that the leader is the digraph's first member.
        let names: Vec<usize> = (0..members).map(|slot| (slot + first) % members).collect();
        for (digraph, lasting) in &self.preceding {
            self.cut(world, digraph.renamed(&names));
            world.run_until(world.now + lasting);
            self.restore_links(world);
        }

        let digraph = self.digraph.renamed(&names);
        self.cut(world, digraph);
        let seen = self.measure(world, digraph)?;

        self.restore_links(world);
        self.heal(world, seen)
    }

    fn wait_for_leader(
        &self,
        world: &mut World<ServerWorkload>,
        random: &mut Random,
    ) -> Result<usize, String> {
        let start = 2 * TIMEOUT + random.below(TIMEOUT);
        for _ in 0..LEADER_WITHIN {
            world.run_until(world.now + start);
            if let Some(leader) = quorum_leader(world) {
                return Ok(leader);
            }
        }

        Err("a calm cluster elects no leader".to_owned())
    }

    /// Cuts all links that are not in `digraph`.
    fn cut(&self, world: &mut World<ServerWorkload>, digraph: Digraph) {
        let action = Action::Cut { links: digraph.cut(), lasting: FOREVER };
        world.schedule.faults.push(Fault { at: world.now, action });
        world.inject(world.schedule.faults.len() - 1);

        if let Mode::Noticed = self.mode {
            for (one, other) in digraph.pairs().filter(|(one, other)| one < other) {
                if !digraph.is_two_way(one, other) {
                    world.network.reset(one, other);
                    disconnect(world, one, other);
                    disconnect(world, other, one);
                }
            }
        }
    }

    /// Restores the links of the last cut.
    fn restore_links(&self, world: &mut World<ServerWorkload>) {
        let number = world.schedule.faults.len() - 1;
        world.end_fault(number);

        let now = world.now;
        let fault = &mut world.schedule.faults[number];
        if let Action::Cut { lasting, .. } = &mut fault.action {
            *lasting = now - fault.at;
        }
    }

    /// Observes the partitioned cluster and checks the result.
    fn measure(
        &self,
        world: &mut World<ServerWorkload>,
        digraph: Digraph,
    ) -> Result<Report, String> {
        let start = world.now;
        let term = highest_term(world);
        let mut seen = Report::default();
        let mut settled = term;
        let mut committed = 0;

        let step = world.schedule.settings.heartbeat;
        for at in (0..self.lasting * TIMEOUT).step_by(usize::try_from(step).expect("small")) {
            if at <= SETTLED_AFTER * TIMEOUT {
                settled = highest_term(world);
            }
            if at <= self.lasting * TIMEOUT / 4 * 3 {
                committed = world.safety.commit().value();
            } else if std::mem::take(&mut world.is_closing) {
                for client in 0..world.clients.count() {
                    world.queue.push(world.now, Event::Begin { client });
                }
            }

            world.run_until(start + at + step);
            seen.has_leader = quorum_leader(world).is_some();
            if !seen.has_leader {
                seen.leaderless = at + step;
            }
        }

        seen.is_electable = is_electable(world, digraph);
        seen.terms_before = settled - term;
        seen.terms_after = highest_term(world) - settled;
        seen.committed = world.safety.commit().value() - committed;

        self.check(&seen).map_err(|failure| format!("{failure}\n{seen:?}"))?;
        Ok(seen)
    }

    /// Checks that the observations are allowed for this digraph.
    pub(super) fn check(&self, seen: &Report) -> Result<(), String> {
        let digraph = self.digraph;
        if seen.terms_after > 0 {
            return Err("terms keep rising".to_owned());
        }

        let terms = seen.terms_before + seen.terms_after;
        if self.preceding.is_empty() && digraph.is_hub(0) && (seen.leaderless > 0 || terms > 0) {
            return Err("a leader connected to a majority was deposed".to_owned());
        }

        if digraph.has_quorum() {
            if !seen.has_leader || seen.leaderless > LEADER_WITHIN * TIMEOUT {
                return Err("a fully connected majority has no leader".to_owned());
            }
            if seen.committed < self.lasting / 20 {
                return Err("a connected majority has a leader, but serves no writes".to_owned());
            }
        }

        if seen.is_electable && !seen.has_leader {
            return Err("a member is electable, but there is no leader".to_owned());
        }
        if !digraph.has_hub() && seen.has_leader {
            return Err("the leader cannot reach a majority".to_owned());
        }

        Ok(())
    }

    /// Checks that all members converge after the links are restored.
    fn heal(&self, world: &mut World<ServerWorkload>, mut seen: Report) -> Result<Report, String> {
        let start = world.now;
        if let Mode::Noticed = self.mode {
            for (one, other) in self.digraph.pairs() {
                let at = start + world.network.latency() * 2;
                let incarnation = world.members[one].incarnation;
                world.queue.push(at, Event::Connected { member: one, peer: other, incarnation });
            }
        }

        world.is_closing = true;
        while quorum_leader(world).is_none() || world.clients.outstanding() > 0 || !agree(world) {
            world.run_until(world.now + 50_000);
            if world.now > start + CONVERGENCE_MAX {
                return Err("the members still differ a minute after the healing".to_owned());
            }
        }
        seen.healed = world.now - start;

        // Run the final checks of a normal run.
        world.heal();
        world.run();
        Ok(seen)
    }
}

fn disconnect(world: &mut World<ServerWorkload>, member: usize, peer: usize) {
    let incarnation = world.members[member].incarnation;
    let peer = world.members[peer].id;
    world.queue.push(world.now + 1, Event::Disconnected { member, peer, incarnation });
}

/// Returns the leader that a majority follows, if any.
fn quorum_leader(world: &World<ServerWorkload>) -> Option<usize> {
    let rafts = || world.members.iter().map(|member| member.replica.as_ref().map(|r| r.raft()));
    (0..world.members.len()).find(|leader| {
        let Some(leader) = world.members[*leader].replica.as_ref().map(|r| r.raft()) else {
            return false;
        };
        let follows = rafts()
            .flatten()
            .filter(|raft| raft.term() == leader.term() && raft.leader() == Some(leader.id()));
        leader.is_leader() && follows.count() > world.members.len() / 2
    })
}

/// Returns whether some member is connected to a majority that would vote for it.
fn is_electable(world: &World<ServerWorkload>, digraph: Digraph) -> bool {
    let last = |member: usize| world.safety.seen[member].last;
    (0..digraph.members).any(|hub| {
        let votes = (0..digraph.members).filter(|voter| {
            *voter == hub || digraph.is_two_way(hub, *voter) && last(*voter) <= last(hub)
        });
        votes.count() >= digraph.quorum()
    })
}

fn highest_term(world: &World<ServerWorkload>) -> u64 {
    world.safety.seen.iter().map(|seen| seen.term.value()).max().unwrap_or_default()
}

/// Returns whether all members have the same log and have applied all of it.
fn agree(world: &World<ServerWorkload>) -> bool {
    let mut states = world.members.iter().map(|member| {
        let replica = member.replica.as_ref()?;
        let last = replica.raft().last();
        let applied = replica.applied();
        (last == applied).then_some((last, replica.machine()?.digest()))
    });

    let Some(Some(first)) = states.next() else { return false };
    states.all(|state| state == Some(first))
}
