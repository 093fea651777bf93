//! The steady phase at the end of a run, which limits the cost of a healthy cluster.
//!
//! Once the healed members have converged, their links and disks have constant latencies, and all
//! other members are cut off. The leader must then stay through these [`Stage`]s. `traffic.rs`
//! limits the messages of each stage, and `resources.rs` the memory and the files. Finally,
//! `failover.rs` replaces the leader. If members have priorities, `prefer.rs` first awaits the
//! preferred leader.

mod failover;
mod prefer;
mod resources;
mod traffic;

use quorate_raft::{Event as CoreEvent, ReadTicket, Term};
use quorate_replica::Availability;

use crate::checkers::progress::Progress;
use crate::checkers::{Checker, ensure, violated};
use crate::runner::Mark;
use crate::schedule::{Random, Settings};
use crate::workload::{Outcome, Workload};
use crate::world::{Crash, Event, Health, Time, World};

use failover::Failover;
pub(crate) use resources::SnapshotRecord;
use traffic::Traffic;

/// The length of the stages `Settle`, `Load` and `Idle`, in shortest election timeouts. It exceeds
/// the longest one.
const STAGE_TIMEOUTS: Time = 3;

/// The number of single requests for each member.
const PROBES: usize = 2;

/// The number of overlapping reads, which last longer than the time limit of each.
const READS: usize = 24;

/// The state of the steady phase.
#[derive(Debug)]
pub(crate) struct Steady {
    stage: Stage,
    /// The progress since the earliest end of the stage.
    progress: Progress,
    leader: usize,
    term: Term,
    /// The healed members in the leader's membership.
    members: Vec<usize>,
    /// The follower that has an outage during `Load`.
    absent: Option<usize>,
    /// The member, the ticket and the start of each waiting read that has no client, oldest first.
    reads: Vec<(usize, ReadTicket, Time)>,
    failover: Option<Failover>,
    /// The time until which a member may reject proposals, because the leader was overloaded.
    overloaded_until: Time,
    traffic: Traffic,
    random: Random,
}

/// A stage of the steady phase, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The effects of earlier faults expire. No limits apply yet.
    Settle,
    /// The leadership moves to a voter with the highest priority. The members may idle before.
    Prefer { deadline: Time },
    /// That voter keeps the leadership.
    Stay,
    /// The clients send requests. One follower may be down or cut off.
    Load,
    /// That follower catches up.
    Drain,
    /// Two members receive overlapping reads, each of which must complete within a few round trips.
    Reads { left: usize, members: [usize; 2] },
    /// A single request must complete within a few round trips, so it may wait for no timer.
    Probe { number: usize, operation: Option<usize> },
    /// A membership change must be accepted and completed.
    Change,
    /// Only heartbeats are sent. One member may have lost a file of its checkpoints.
    Idle,
    /// The leader fails or resigns, and the others must replace it.
    Failover,
}

impl<W: Workload> World<W> {
    /// Starts the steady phase for the converged `members`.
    pub(crate) fn begin_steady(&mut self, leader: usize, members: Vec<usize>) {
        self.network.stabilize(&members);
        self.clients.restrict_to(&members);

        // A fault may have delayed these events by many election timeouts.
        let late = self.now + 4 * self.schedule.settings.latency;
        self.queue.remove_where(|at, event| {
            late < at
                && matches!(
                    event,
                    Event::Arrive { .. }
                        | Event::Connected { .. }
                        | Event::Disconnected { .. }
                        | Event::Request { .. }
                )
        });

        self.steady = Some(Steady {
            stage: Stage::Settle,
            progress: self.begin_progress(self.now),
            leader,
            term: Term::ZERO,
            members,
            absent: None,
            reads: Vec::new(),
            failover: None,
            overloaded_until: 0,
            traffic: Traffic::default(),
            random: Random::new(self.schedule.seed, 42),
        });
        self.enter(Stage::Settle, self.stage_time());
    }

    /// Advances the steady phase, and schedules the next check.
    pub(crate) fn check_steady(&mut self) {
        let stage = self.steady().stage;
        match stage {
            Stage::Load => {
                self.is_closing = true;
                self.end_outage();
                self.enter(Stage::Drain, 0);
            }
            Stage::Reads { left, members } => self.continue_reads(left, members),
            Stage::Probe { operation: Some(operation), .. } if self.may_be_queued(operation) => {
                self.enter(stage, self.probe_time());
            }
            Stage::Probe { number, operation: Some(operation) } => {
                self.check_probe(operation);
                self.enter(Stage::Probe { number, operation: None }, 0);
            }
            Stage::Failover => self.check_failover(),
            Stage::Prefer { deadline } => self.check_prefer(deadline),
            // The remaining stages end only once the cluster is quiet.
            _ if !self.is_quiet() => self.check_again(self.schedule.settings.heartbeat / 4 + 1),
            Stage::Settle if !self.schedule.settings.priorities.is_empty() => self.begin_prefer(),
            Stage::Settle => self.begin_load(),
            Stage::Stay => {
                self.check_traffic();
                self.begin_load();
            }
            Stage::Drain => {
                self.check_traffic();
                self.steady().absent = None;
                self.reset_traffic();
                let members = [self.random_member(), self.random_member()];
                self.continue_reads(READS, members);
            }
            Stage::Probe { number, .. } => self.begin_probe(number + 1),
            Stage::Change => {
                self.check_traffic();
                self.reset_traffic();
                self.enter(Stage::Idle, self.stage_time());

                let member = self.random_member();
                let mut random = self.steady().random.clone();
                if random.below(3) == 0 {
                    self.lose_checkpoint_file(member, &mut random);
                }
            }
            Stage::Idle => {
                self.check_traffic();
                self.check_resources();
                self.begin_failover();
            }
        }
    }

    /// Schedules the next check of an unfinished stage.
    fn check_again(&mut self, pause: Time) {
        let mut steady = self.steady.take().expect("the steady phase has begun");
        if let Some(stall) = self.find_stall(&mut steady.progress, &steady.members) {
            let message = format!(
                "the healthy members do not finish their work in the stage {:?}, and {stall}: {}",
                steady.stage,
                self.describe_progress(&steady.members)
            );
            violated(Checker::Liveness, message);
        }

        self.steady = Some(steady);
        self.queue.push(self.now + pause, Event::CheckSteady);
    }

    fn random_member(&mut self) -> usize {
        let steady = self.steady();
        steady.members[steady.random.index(steady.members.len())]
    }

    /// Checks the age of the waiting reads, and starts another one at each of `members`.
    fn continue_reads(&mut self, left: usize, members: [usize; 2]) {
        let now = self.now;
        let limit = self.read_time();
        let oldest = self.steady().reads.first().copied();
        if let Some((member, _, since)) = oldest {
            ensure!(
                now <= since + limit,
                SteadyState,
                "a read at member {} of a healthy cluster has waited for more than {limit} us",
                member + 1
            );
        } else if left == 0 {
            return self.begin_probe(0);
        }

        members.into_iter().filter(|_| left > 0).for_each(|member| self.begin_read(member));
        let pause = self.schedule.settings.latency * 3 / 2;
        self.enter(Stage::Reads { left: left.saturating_sub(1), members }, pause);
    }

    /// Requests a linearizable read that has no client.
    fn begin_read(&mut self, member: usize) {
        let now = self.now;
        let local = self.local(member);
        let Some(replica) = &mut self.members[member].replica else { return };
        let ticket = replica.read(local);
        self.steady().reads.push((member, ticket, now));
        self.steady().traffic.reads += 1;
        self.process_effects(member);
    }

    /// Returns the time in which a read must complete, even if it waits for earlier ones.
    fn read_time(&self) -> Time {
        // A follower's request may wait for its previous one. Each may wait for a round that is in
        // progress. That makes twelve messages, which may be twice as slow as a client's.
        26 * self.schedule.settings.latency + self.schedule.settings.disk + 1000
    }

    /// Checks that an event of the core is no sign of an election.
    pub(crate) fn check_leadership(&mut self, member: usize, event: &CoreEvent) {
        let Some(steady) = self.steady.as_mut().filter(|it| it.members.contains(&member)) else {
            return;
        };
        if let Some(failover) = &mut steady.failover {
            failover.on_event(self.now, event);
        }

        let is_election = matches!(
            event,
            CoreEvent::BecameCandidate { .. }
                | CoreEvent::SteppedDown { .. }
                | CoreEvent::TransferBegan { .. }
        ) || (matches!(event, CoreEvent::BecamePreCandidate { .. })
            && steady.absent != Some(member));
        ensure!(
            !is_election || !steady.includes(member),
            SteadyState,
            "member {} reports {event:?}, although member {} leads term {} in a healthy cluster",
            member + 1,
            steady.leader + 1,
            steady.term
        );
    }

    fn steady(&mut self) -> &mut Steady {
        self.steady.as_mut().expect("the steady phase has begun")
    }

    fn stage_time(&self) -> Time {
        STAGE_TIMEOUTS * self.schedule.settings.election_timeout
    }

    /// Starts a stage that lasts at least `duration`.
    fn enter(&mut self, stage: Stage, duration: Time) {
        let end = self.now + duration;
        self.steady().stage = stage;
        self.steady().progress = self.begin_progress(end);
        self.queue.push(end, Event::CheckSteady);
    }

    /// Returns whether the members have converged, can serve, and have no background work.
    fn is_quiet(&mut self) -> bool {
        let members = self.steady().members.clone();
        let Some((leader, _)) = self.converged(&members).filter(|(_, here)| *here == members)
        else {
            return false;
        };

        self.steady().leader = leader;
        let Some(replica) = &self.members[leader].replica else { return false };
        let raft = replica.raft();
        members.iter().map(|member| &self.members[*member]).all(|here| {
            here.replica.as_ref().is_some_and(|it| it.availability() == Availability::Serving)
                && !here.has_jobs()
                && raft.match_index(here.id).is_none_or(|at| at == raft.last().index)
        })
    }

    fn begin_load(&mut self) {
        let leader = self.steady().leader;
        self.steady().term = self.safety.seen[leader].term;
        self.reset_traffic();
        self.begin_outage();

        self.is_closing = false;
        for client in 0..self.clients.count() {
            self.queue.push(self.now + self.clients.pause(client), Event::Begin { client });
        }

        self.enter(Stage::Load, self.stage_time());
    }

    /// May stop a follower or cut it off, if the others are a quorum.
    fn begin_outage(&mut self) {
        let steady = self.steady();
        let leader = steady.leader;
        let mut others = steady.members.clone();
        let absent = others.swap_remove(steady.random.index(others.len()));
        let kind = steady.random.below(6);
        let salt = steady.random.below(1 << 32);
        let is_spare = absent != leader && self.is_quorum_of(leader, &others);
        if !is_spare || 3 < kind || self.members[absent].health != Health::Healthy {
            return;
        }

        self.marks.hit(Mark::SteadyOutage);
        self.steady().absent = Some(absent);
        self.clients.restrict_to(&others);
        match kind {
            0 => {
                let salt = u32::try_from(salt).expect("32 bits");
                self.crash(absent, Crash { steps: 0, down: self.stage_time(), salt });
            }
            1 => self.reset(leader, absent),
            // The follower still sends its pre-vote requests, or still receives all messages.
            2 => others.iter().for_each(|other| self.network.cut(*other, absent)),
            _ => others.iter().for_each(|other| self.network.cut(absent, *other)),
        }
    }

    fn end_outage(&mut self) {
        let members = self.steady().members.clone();
        self.network.heal(&members);
    }

    /// Sends the single request `number`, or else starts the membership change.
    fn begin_probe(&mut self, number: usize) {
        let steady = self.steady();
        let leader = steady.leader;
        let count = steady.members.len();
        let member = steady.members[number % count];

        // With slow disks, each request costs many heartbeats.
        let probes = if self.has_slow_disks() { 2 } else { PROBES * count };
        if number == probes || self.clients.count() == 0 {
            self.request_new_address(leader);
            // A consistency check may still be due, and its reports may be sent a second time.
            let Settings { election_timeout, heartbeat, .. } = self.schedule.settings;
            let rest = election_timeout + 2 * (heartbeat + self.probe_time());
            return self.enter(Stage::Change, rest);
        }

        self.clients.restrict_to(&[member]);
        let operation = self.clients.begin_plain(self.now, &self.schedule.settings);
        self.send_first(operation);
        self.enter(Stage::Probe { number, operation: Some(operation) }, self.probe_time());
    }

    /// Returns the time in which a single request must complete.
    fn probe_time(&self) -> Time {
        let Settings { latency, disk, slow_writes, .. } = self.schedule.settings;
        // A write at a follower needs two messages to the client's member and four between
        // members, which may be twice as slow. The leader may add entries of its own meanwhile.
        let write = disk + if self.has_slow_disks() { slow_writes } else { 0 };
        14 * latency + 4 * write
    }

    /// Returns whether an open request may still wait behind the entries of a consistency check. A
    /// tight limit on appends costs a round trip for each of them.
    fn may_be_queued(&self, operation: usize) -> bool {
        let waited = self.now - self.clients.history()[operation].invoked;
        self.clients.is_open(operation)
            && self.schedule.settings.inflight < 4
            && waited < 4 * self.probe_time()
    }

    fn check_probe(&mut self, operation: usize) {
        let overloaded_until = self.steady().overloaded_until;
        let probe = &self.clients.history()[operation];
        let is_overloaded = probe.invoked < overloaded_until;
        ensure!(
            matches!(probe.outcome, Outcome::Returned { .. })
                || is_overloaded && matches!(probe.outcome, Outcome::Rejected),
            SteadyState,
            "operation {operation}, {:?}, is the only request in a healthy cluster, but has the \
             outcome {:?} after {} us",
            probe.request,
            probe.outcome,
            self.now - probe.invoked
        );
    }
}

impl Steady {
    /// Returns whether the limits apply to `member` now.
    fn includes(&self, member: usize) -> bool {
        !matches!(self.stage, Stage::Settle | Stage::Prefer { .. } | Stage::Failover)
            && self.members.contains(&member)
    }

    /// Records that a member may serve the reads up to `ticket`.
    pub(crate) fn on_reads_released(&mut self, member: usize, ticket: ReadTicket) {
        self.reads.retain(|(at, waits, _)| *at != member || ticket < *waits);
    }
}
