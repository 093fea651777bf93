//! The liveness check at the end of a run: the faults are healed and the cluster must recover.
//!
//! Healed members have working disks, correct clocks and open links to each other. Half of the runs
//! heal all members, and the others heal a random quorum. The remaining members keep their faults.
//! If nothing is committed yet, all founders are healed, because founding needs them all.
//!
//! The healed members must then meet these conditions:
//!
//! - They elect a leader within ten election timeouts. A full disk may stay full until then, to
//!   test the space that the log reserves for votes.
//! - They serve writes and converge. Until then, they make progress (`progress.rs`).
//! - They answer every read, even if no later read follows it.
//! - A member that lost its disk is in the membership again, with its new data directory.
//! - A member whose value files were damaged has repaired them.
//! - If all members are healed and support a higher version, the cluster version rises.
//! - Once renewals stop, all leases end. All watchers reach the last revision.

use std::time::Duration;

use quorate_log::DiskSpace;
use quorate_raft::{Index, Membership, NodeId};
use quorate_replica::{RawStateMachine, Replica};

use crate::checkers::progress::{Progress, STALL_MAX, Stall};
use crate::checkers::{
    Checker, Reference, Verdict, ensure, has_number, is_quorum, real_time, slots, violated,
};
use crate::clients::limits;
use crate::runner::Mark;
use crate::schedule::{Action, Fault, Random, wide};
use crate::workload::{History, Operation, Outcome, Request, Workload};
use crate::world::{Coordination, Crash, Event, Health, Member, Time, World, slot_of};

/// The time between two checks of the healed members.
const CHECK_INTERVAL: Time = 50_000;

/// The extra time for an election with slow disks, in writes.
const ELECTION_WRITES: Time = 30;

/// The time limit for electing a leader, in maximum election timeouts.
const ELECTION_TIMEOUTS_MAX: Time = 10;

/// The smallest segment size at which the log reserves enough space for the votes of an election.
const VOTES_SEGMENT_BYTES: u64 = 16 << 10;

/// The number of writes that must be served before the clients stop.
const WRITES_MIN: u64 = 3;

/// The state of the healing phase.
#[derive(Debug)]
pub(crate) struct Healing {
    pub(crate) members: Vec<usize>,
    since: Time,
    /// The number of writes that were answered when the healed members first had a leader.
    writes_at_election: Option<u64>,
    /// The healed members whose disks are still full.
    full: Vec<usize>,
    progress: Progress,
}

impl<W: Workload> World<W> {
    /// Starts the healing phase.
    pub(crate) fn heal(&mut self) {
        let members = self.choose_healed();
        let is_founded = Index::ZERO < self.safety.commit();
        let all = if is_founded {
            slots(&self.safety.memberships.last_committed().membership, self.members.len())
        } else {
            members.clone()
        };

        if all.iter().any(|member| !members.contains(member)) {
            self.marks.hit(Mark::HealedMinority);
        }
        if self.agreed_leader(&members).is_none() {
            self.marks.hit(Mark::HealedWithoutLeader);
        }
        if self.safety.memberships.open().count() > 1
            || self.safety.memberships.open().any(Membership::is_joint)
        {
            self.marks.hit(Mark::HealedChanging);
        }

        self.network.heal(&members);
        // The backlog of a slow link could keep a dead leader active for any length of time.
        let late = self.now + 4 * self.schedule.settings.election_timeout;
        self.queue.remove_where(|at, event| late < at && matches!(event, Event::Arrive { .. }));
        self.isolate_unhealed(&members);

        let serving: Vec<usize> =
            members.iter().copied().filter(|member| all.contains(member)).collect();
        self.clients.restrict_to(&serving);

        let stays_full = |member: &usize| is_founded && self.stays_full(*member);
        let full: Vec<usize> = members.iter().copied().filter(stays_full).collect();
        for member in &members {
            self.heal_member(*member, full.contains(member));
        }
        self.slow_down_disks(&members);

        // Notify the members of new connections in only half of the runs. A real partition may end
        // without any reconnection, and the cluster must still recover.
        let is_announced = self.random.below(2) == 0;
        for one in members.iter().filter(|_| is_announced) {
            for other in members.iter().filter(|other| *other != one) {
                let at = self.now + self.network.latency() * 2;
                let incarnation = self.members[*one].incarnation;
                self.queue.push(at, Event::Connected { member: *one, peer: *other, incarnation });
            }
        }

        for one in &members {
            for other in members.iter().filter(|other| *other != one) {
                self.maybe_connect(*one, *other);
            }
        }

        let since = self.now;
        let progress = self.begin_progress(since);
        self.healing = Some(Healing { members, since, writes_at_election: None, full, progress });
        self.queue.push(self.now, Event::CheckHealing);
    }

    /// Returns whether the disks stay slow after the healing. Client leases would not survive that,
    /// and no member would be healthy enough for its priority to apply.
    pub(crate) fn has_slow_disks(&self) -> bool {
        let settings = &self.schedule.settings;
        settings.slow_writes > 0 && self.coordination.is_none() && settings.priorities.is_empty()
    }

    /// Checks that a leader resigns because of its disk only after a long and unusual delay.
    ///
    /// A needless transfer costs only an election, which the other checkers tolerate during faults.
    /// The steady phase forbids it, but there a quorum's disks are as slow as the leader's.
    pub(crate) fn check_slow_disk(&self, member: usize, own: Duration, others: Duration) {
        // A leader with a backlog has the lowest threshold.
        let threshold = Duration::from_micros(self.schedule.settings.election_timeout) / 4;

        ensure!(
            threshold <= own && 4 * others <= own,
            Liveness,
            "member {} transfers its leadership because a write has waited for only {own:?}, while \
             a quorum needed {others:?}",
            member + 1
        );
    }

    /// Returns the time within which healed members must elect a leader.
    pub(super) fn election_time(&self) -> Time {
        let settings = &self.schedule.settings;
        let write_time = if self.has_slow_disks() { settings.slow_writes } else { 0 };
        ELECTION_TIMEOUTS_MAX * 2 * settings.election_timeout + ELECTION_WRITES * write_time
    }

    /// Slows down the disks of all `members` except at most one, if the settings ask for that.
    fn slow_down_disks(&mut self, members: &[usize]) {
        if !self.has_slow_disks() {
            return;
        }

        self.marks.hit(Mark::HealedSlow);
        // Each reordered append would cost a slow write. Real connections keep the order.
        self.network.keep_order();

        let settings = &mut self.schedule.settings;
        let fast = Random::new(self.schedule.seed, 15).index(2 * members.len());
        for (_, member) in members.iter().enumerate().filter(|(position, _)| *position != fast) {
            self.members[*member].write_delay = settings.slow_writes;
        }

        // Clients of a slow cluster need longer timeouts.
        settings.retry += 8 * settings.slow_writes;
        settings.request_timeout += 16 * settings.slow_writes;
    }

    /// Returns the members to heal: either all of them or a random subset. The subset contains a
    /// quorum of every membership that may still be in effect.
    fn choose_healed(&mut self) -> Vec<usize> {
        let open = self.open_memberships();
        let is_founded = Index::ZERO < self.safety.commit();
        let founders = self.schedule.settings.members;

        let is_member = |member: &usize| {
            let here = &self.members[*member];
            let is_founder = !is_founded && *member < founders;
            here.health != Health::Removed
                && (is_founder || open.iter().any(|all| has_number(all, here.id)))
        };
        let mut healed: Vec<usize> = (0..self.members.len()).filter(is_member).collect();

        // A member that has given way keeps its vote, and any quorum with it must have a state.
        let has_given_way =
            |id| self.members.iter().any(|here| here.id == id && here.has_only_given_way);
        let can_vote = |id| self.keeps_disk(id) || has_given_way(id);
        let suffice = |chosen: &[usize]| {
            let is_included = |id| can_vote(id) && chosen.contains(&slot_of(id.value()));
            open.iter().all(|all| is_quorum(all, is_included))
        };
        // A founding may have lost its quorum before any follower stored its entry. It is repeated.
        ensure!(
            !is_founded || suffice(&healed),
            Liveness,
            "the schedule's faults left only members {}, which are not a quorum of {open:?}",
            names(&healed)
        );

        let mut random = Random::new(self.schedule.seed, 13);
        if !is_founded || random.below(2) == 0 {
            return healed;
        }

        let halves = open.iter().flat_map(|all| [all.incoming.len(), all.outgoing.len()]);
        let least = halves.max().map_or(0, |voters| voters / 2 + 1);
        let extra = random.index(healed.len() - least + 1);
        while healed.len() > least + extra {
            let without = |position: usize| [&healed[..position], &healed[position + 1..]].concat();
            let fewer = (0..healed.len()).map(without).filter(|fewer| suffice(fewer));
            let mut fewer: Vec<Vec<usize>> = fewer.collect();
            if fewer.is_empty() {
                break;
            }
            healed = fewer.swap_remove(random.index(fewer.len()));
        }

        healed
    }

    /// Cuts off the unhealed members in one direction or both.
    ///
    /// Otherwise an unhealed member could remain the leader and serve the others slowly forever.
    /// Raft allows that, but the liveness check would report a failure.
    fn isolate_unhealed(&mut self, members: &[usize]) {
        for outsider in (0..self.members.len()).filter(|member| !members.contains(member)) {
            let (cut_inbound, cut_outbound) = match self.random.below(3) {
                0 => (true, true),
                1 => (true, false),
                _ => (false, true),
            };

            for member in members {
                if cut_inbound {
                    self.network.cut(*member, outsider);
                }
                if cut_outbound {
                    self.network.cut(outsider, *member);
                }
            }
        }
    }

    /// Returns whether a member's disk stays full during the healing. This requires a full disk
    /// whose space reserved for votes is intact. Entries received before the member noticed the
    /// full disk may have used that space.
    fn stays_full(&self, member: usize) -> bool {
        let here = &self.members[member];
        let Some(replica) = &here.replica else { return false };
        if self.schedule.settings.segment_bytes < VOTES_SEGMENT_BYTES {
            return false;
        }

        let log = replica.log();
        here.space.is_some()
            && here.job.is_none()
            && log.disk_space() == DiskSpace::Full
            && log.has_space_for([])
    }

    fn heal_member(&mut self, member: usize, stays_full: bool) {
        // A member that has started without a file must repair itself.
        let here = &self.members[member];
        if here.health == Health::Damaged && !here.lacks_only_a_file {
            self.crash(member, Crash { steps: 0, down: 0, salt: 0 });
            self.lose_disk(member);
        }

        let now = self.now;
        let latency = self.schedule.settings.disk;
        let here = &mut self.members[member];
        here.disk.recover();
        here.disk_factor = 1;
        here.space = None;
        if stays_full {
            here.disk.limit_space(Some(0));
        }

        here.fails_next = None;
        here.crashes_starting = None;
        here.crash_in = None;

        if self.schedule.settings.lease > 0 {
            here.clock.heal_without_jump(now);
        } else {
            here.clock.heal(now);
        }
        here.paused_until = 0;
        here.down_until = 0;

        if let Some(job) = &here.job {
            let number = job.number;
            self.queue.push(now + latency, Event::Synced { member, number });
        }
        for job in &here.checkpoint_jobs {
            let number = job.number;
            self.queue.push(now + latency, Event::CheckpointDone { member, number });
        }

        if here.is_up() {
            self.reset_timer(member);
        } else {
            self.start_later(member, 1000);
        }
    }

    /// Returns the leader among `members`, and the subset of `members` that belongs to the leader's
    /// membership. Returns `None` unless the leader is a voter and that whole subset follows it.
    pub(super) fn agreed_leader(&self, members: &[usize]) -> Option<(usize, Vec<usize>)> {
        let raft = |member: usize| self.members[member].replica.as_ref().map(Replica::raft);
        let leaders = members.iter().copied().filter(|member| self.members[*member].is_leader());
        let leader = leaders.max_by_key(|member| raft(*member).map(|raft| raft.term()))?;
        let term = raft(leader)?.term();
        let membership = raft(leader)?.membership();

        let id = |member: usize| self.members[member].id;
        let here = members.iter().copied().filter(|member| membership.is_member(id(*member)));
        let here: Vec<usize> = here.collect();
        let agrees = |member: usize| {
            raft(member)
                .is_some_and(|raft| (raft.term(), raft.leader()) == (term, Some(id(leader))))
        };
        let has_leader =
            membership.is_voter(id(leader)) && here.iter().all(|member| agrees(*member));
        has_leader.then_some((leader, here))
    }

    /// Checks whether the cluster has recovered, and schedules the next check.
    pub(crate) fn check_healing(&mut self) {
        self.update_coordination();
        let Some(mut healing) = self.healing.take() else { return };
        self.check_election(&mut healing);
        let Healing { members, since, writes_at_election, progress, .. } = &mut healing;
        let elapsed = self.now - *since;

        let writes = writes_at_election.map_or(0, |before| self.clients.commands_answered - before);
        // All commands of the workload may need a version that the cluster has not reached.
        let can_write = self.clients.count() > 0 && self.upgrades.machine <= self.clients.version;
        if writes_at_election.is_some() && (writes >= WRITES_MIN || !can_write) {
            self.is_closing = true;
        }

        let stall = self.find_stall(progress, members);
        let mut converged = self.converged(members);
        let upgrading = converged.take_if(|(leader, here)| self.is_upgrade_due(*leader, here));
        ensure!(
            upgrading.is_none() || stall.is_none(),
            Version,
            "all members are healthy and support a higher version, but it is not raised"
        );

        let is_done = converged.is_some();
        if let Some(stall) = stall.filter(|_| !is_done) {
            let message = format!(
                "{} s after members {} were healed, they have not converged, and {stall}: {writes} \
                 writes were answered since the election, {} operations and {} requests are \
                 pending; members: {}",
                elapsed / 1_000_000,
                names(members),
                self.clients.outstanding(),
                self.requests_left(members),
                self.describe_progress(members)
            );
            violated(Checker::Liveness, message);
        }
        if is_done && STALL_MAX < elapsed {
            self.marks.hit(Mark::HealedAfterMinutes);
        }

        self.healing = Some(healing);
        if let Some((leader, _)) = upgrading {
            self.maybe_finalize(leader);
        }
        if let Some((leader, here)) = converged.filter(|_| self.coordination.is_none()) {
            return self.begin_steady(leader, here);
        }

        self.is_over = is_done && self.has_coordination_finished(stall);
        self.queue.push(self.now + CHECK_INTERVAL, Event::CheckHealing);
    }

    /// Checks that the healed members elect a leader in time, and then frees the full disks.
    fn check_election(&mut self, healing: &mut Healing) {
        let Healing { members, since, writes_at_election, full, .. } = healing;
        if writes_at_election.is_none() && self.agreed_leader(members).is_some() {
            *writes_at_election = Some(self.clients.commands_answered);
        }
        let has_elected = writes_at_election.is_some();

        // A leader that has removed itself needs space to commit that, before it can step down.
        let is_leaving = |member: &usize| {
            let raft = self.members[*member].replica.as_ref().map(Replica::raft);
            raft.is_some_and(|raft| raft.is_leader() && !raft.membership().is_voter(raft.id()))
        };
        if has_elected || members.iter().any(is_leaving) {
            if !full.is_empty() && *since < self.now {
                self.marks.hit(Mark::HealedFull);
            }
            for member in full.drain(..) {
                self.members[member].disk.limit_space(None);
            }
        }

        // Replayed heartbeats of an unhealed leader could prevent an election forever.
        let elapsed = self.now - *since;
        if !has_elected && self.election_time() / 4 < elapsed {
            self.network.end_replays();
        }

        let longest = self.schedule.settings.election_timeout * 2;
        ensure!(
            has_elected || elapsed <= self.election_time(),
            Liveness,
            "{}.{:03} s after members {} were healed, they have no leader; an election timeout is \
             at most {longest} us",
            elapsed / 1_000_000,
            elapsed / 1000 % 1000,
            names(members)
        );
    }

    /// Returns the result of `agreed_leader` if the clients have stopped, no request is pending,
    /// and the members agree on everything.
    pub(super) fn converged(&self, members: &[usize]) -> Option<(usize, Vec<usize>)> {
        if !self.is_closing || self.clients.outstanding() > 0 {
            return None;
        }
        self.agreed_leader(members).filter(|(leader, here)| {
            self.requests_left(here) == 0
                && self.agree(*leader, here)
                && self.have_current_directories(*leader, members)
                && here.iter().all(|member| self.has_all_values(*member))
        })
    }

    /// Returns whether all leases have ended and all watchers have caught up.
    fn has_coordination_finished(&self, stall: Option<Stall>) -> bool {
        let unfinished = self.coordination.as_ref().and_then(Coordination::unfinished);
        let Some(unfinished) = unfinished else { return true };

        ensure!(stall.is_none(), Liveness, "the healed members have converged, but {unfinished}");
        false
    }

    /// Returns whether the leader's membership no longer lists any lost data directory of
    /// `members`. In runs without membership changes, each of `members` must also be a voter again.
    fn have_current_directories(&self, leader: usize, members: &[usize]) -> bool {
        let Some(replica) = &self.members[leader].replica else { return false };
        let membership = replica.raft().membership();
        let present = |member: usize| self.members[member].id;
        let is_former = |id: NodeId| {
            let member = slot_of(id.value());
            members.contains(&member) && id != present(member)
        };

        let is_change = |fault: &Fault| matches!(fault.action, Action::Change { .. });
        let has_operator = self.schedule.faults.iter().any(is_change);

        !membership.members().any(is_former)
            && (has_operator || members.iter().all(|at| membership.is_voter(present(*at))))
    }

    /// Returns whether `members` have applied the same complete log, with no membership change
    /// pending.
    fn agree(&self, leader: usize, members: &[usize]) -> bool {
        let state = |member: usize| {
            let replica = self.members[member].replica.as_ref()?;
            let last = replica.raft().last();
            let applied = replica.applied();
            let known = (replica.members(), replica.members_applied());
            let is_settled = last == applied && !replica.raft().is_change_pending();
            is_settled.then_some((last, replica.machine()?.digest(), known))
        };

        let first = state(leader);
        first.is_some() && members.iter().all(|member| state(*member) == first)
    }

    /// Returns the number of unanswered proposals and reads at `members`. Each must eventually
    /// complete, even if its client has timed out.
    pub(super) fn requests_left(&self, members: &[usize]) -> u64 {
        let left = |here: &Member<W::Machine>| {
            let proposals = here.replica.as_ref().map_or(0, Replica::pending_proposals);
            let reads = here.readers.len() + usize::from(here.catching_up.is_some());
            proposals.max(wide(here.proposed.len())) + wide(reads)
        };
        members.iter().map(|member| left(&self.members[*member])).sum()
    }

    pub(super) fn describe_progress(&self, members: &[usize]) -> String {
        let describe = |member: &usize| {
            self.members[*member].replica.as_ref().map_or_else(
                || "down".to_owned(),
                |replica| {
                    let applied = replica.applied();
                    let raft = replica.raft();
                    let since = raft.membership_index();
                    let reads = self.members[*member].readers.len();
                    let last = raft.last();
                    let term = raft.term();
                    format!(
                        "applied {applied} of {last} in term {term} with membership index {since} \
                         and {reads} reads"
                    )
                },
            )
        };
        members.iter().map(describe).collect::<Vec<_>>().join(", ")
    }

    /// Runs the final checks.
    pub(crate) fn finish(&mut self) {
        let Some(Healing { members, .. }) = self.healing.take() else { return };

        for member in &members {
            self.check_disk(*member);
        }
        if let Some((_, members)) = self.agreed_leader(&members) {
            self.check_acknowledged(&members);
        }

        let steps: Vec<_> = self.applied_log.borrow().applied().collect();
        let mut operations = self.clients.take_history();
        let workload = self.clients.workload();
        let bounds = limits(&self.schedule.settings);
        let seed = self.schedule.seed;
        let versions = self.safety.memberships.versions();
        Reference::new(workload, &mut operations, &steps, &versions, bounds, seed).run();
        real_time::check(&operations);

        for mark in operations.iter().filter_map(unknown) {
            self.marks.hit(mark);
        }

        let number = |operation| usize::try_from(operation).expect("operations are few");
        // Omit retries and rejected commands, which are in the log but had no effect.
        let effective = steps.iter().filter(|(_, applied)| applied.verdict == Verdict::Applied);
        let applied = effective.map(|(_, applied)| number(applied.operation)).collect();
        if let Err(message) = workload.check(History { operations, applied }) {
            violated(Checker::Workload, message);
        }
    }

    /// Checks that the quorum has applied every acknowledged command.
    fn check_acknowledged(&self, members: &[usize]) {
        let applied = members.iter().filter_map(|member| self.members[*member].replica.as_ref());
        let Some(applied) = applied.map(|replica| replica.applied().index.value()).min() else {
            return;
        };

        let applied_log = self.applied_log.borrow();
        for (number, operation) in self.clients.history().iter().enumerate() {
            let (Request::Command(_), Outcome::Returned { .. }) =
                (&operation.request, &operation.outcome)
            else {
                continue;
            };

            let position = applied_log.index_of(number);
            ensure!(
                position.is_some_and(|position| position <= applied),
                Durability,
                "an acknowledged command is lost: operation {number} is at index {position:?}, but \
                 the quorum has applied up to {applied}"
            );
        }
    }
}

/// Returns the mark for a command whose outcome is unknown to its client.
fn unknown<W: Workload>(operation: &Operation<W>) -> Option<Mark> {
    match (&operation.request, &operation.outcome) {
        (Request::Command(_), Outcome::Unknown { reply: Some(_) }) => Some(Mark::UnknownDone),
        (Request::Command(_), Outcome::Unknown { reply: None }) => Some(Mark::UnknownNotDone),
        (Request::Command(_) | Request::Query(_) | Request::LocalQuery(_), _) => None,
    }
}

fn names(members: &[usize]) -> String {
    members.iter().map(|member| (member + 1).to_string()).collect::<Vec<_>>().join(", ")
}
