//! Starts, stops and crashes the processes of members.
//!
//! A crash may interrupt a disk write and leave any state that a real disk could leave.

use quorate_log::{Choices, OpenError, identity};
use quorate_raft::{Index, NodeId, Raft, RoleName};
use quorate_replica::{Members, Notice, Replica, Setup};

use crate::checkers::{Durable, SafetyChecker, ensure};
use crate::faults::fail;
use crate::runner::Mark;
use crate::schedule::{Random, mix};
use crate::workload::Workload;
use crate::world::{Crash, Database, Event, Health, Job, Time, World, setup};

/// The delay before retrying a write to a full disk, or a failed start.
pub(crate) const RETRY: Time = 200_000;

/// The delay before restarting a process after a disk failure.
pub(crate) const RESTART: Time = 500_000;

/// The number of database operations in the restore of a state on disk.
pub(crate) const RESTORE_OPERATIONS: u64 = 5;

impl<W: Workload> World<W> {
    /// Starts a member's process, unless it is running or was removed.
    pub(crate) fn start(&mut self, member: usize, incarnation: u32) {
        let now = self.now;
        let local = self.local(member);
        let here = &mut self.members[member];
        if here.is_up() || here.incarnation != incarnation || here.health == Health::Removed {
            return;
        }
        if now < here.down_until {
            let until = here.down_until;
            self.queue.push(until, Event::Start { member, incarnation });
            return;
        }
        let Some(witness) = self.witness_for(member) else {
            return self.start_later(member, RETRY);
        };

        self.members[member].incarnation += 1;
        self.read_identity(member);
        let program = self.members[member].program;
        let setup = self.setup_of(member, self.members[member].id, program);

        let machine = self.empty_machine(member, setup.incarnation);
        let machine = self.machine_of(member, program, machine);

        let here = &mut self.members[member];
        here.disk.limit_space(here.space);
        here.is_fresh = true;
        if let Some(salt) = here.fails_next.take() {
            fail(&here.disk, 3, &mut Random::new(u64::from(salt), 9));
            here.had_device_error = true;
        }

        // Let a member with a damaged log rejoin with a new data directory, without asking its
        // peers. `disk_loss.rs` limits the damage, so the peers always keep a quorum.
        let next = (here.health == Health::Damaged).then(|| here.next_id().directory());
        let disk = here.disk.clone();
        let replaced = here.disk.clone();
        let mut may_rejoin = |_: u64, _: &str| {
            // The member then counts as healthy, so no earlier fault may damage its new log.
            next.inspect(|_| replaced.cancel_silent_faults())
        };

        let cut = here.crashes_starting.take().map(|salt| Random::new(u64::from(salt), 16));
        if let Some(mut random) = cut {
            disk.cut_power_after(random.magnitude(1, 40) - 1);
            let seed = random.next();
            here.database.cut_power_after(seed % RESTORE_OPERATIONS);

            drop(Replica::open_or_replace(setup, disk, machine, local, &mut may_rejoin));
            here.disk = here.disk.crash(&mut Choices::seeded(seed));
            here.database = here.database.crash(seed);
            self.marks.hit(Mark::CrashedRecovering);
            return self.start_later(member, RETRY);
        }

        match Replica::open_or_replace(setup, disk, machine, local, &mut may_rejoin) {
            Ok((mut replica, notes)) => {
                if let Some((peer, history)) = witness {
                    replica.contacted(local, peer, history);
                }
                self.members[member].replica = Some(replica);
                self.on_started(member, &notes);
            }
            Err(quorate_replica::OpenError::Log(error)) => self.on_open_error(member, &error),
            Err(quorate_replica::OpenError::Version(error)) => {
                self.marks.hit(Mark::RefusedOldProgram);
                let down = self.on_unsupported(member, error);
                self.start_later(member, down);
            }
            // An undamaged disk had a transient failure.
            Err(
                quorate_replica::OpenError::Snapshots(_) | quorate_replica::OpenError::Reset { .. },
            ) if self.members[member].health == Health::Healthy => self.on_open_failed(member),
            Err(error) => self.on_unusable(member, &error.to_string()),
        }
    }

    /// Returns the state machine of a starting member. `seed` selects the limits of its store.
    fn empty_machine(&mut self, member: usize, seed: u64) -> W::Machine {
        let server = self.server_machine(member, seed);
        server.unwrap_or_else(|| self.machine_on(&self.members[member].database))
    }

    /// Returns the workload's state machine. If its state is on disk, it uses `database`.
    pub(crate) fn machine_on(&self, database: &Database) -> W::Machine {
        match W::ON_DISK {
            Some(open) => open(database.clone()),
            None => self.clients.workload().machine(),
        }
    }

    /// Returns the configuration of a member's current incarnation, for the data directory in `id`.
    pub(crate) fn setup_of(&self, member: usize, id: NodeId, program: usize) -> Setup {
        let here = &self.members[member];
        let mut setup = setup(&self.schedule.settings, self.schedule.seed, id, here.incarnation);
        setup.upgrades = self.upgrade_policy(program);
        setup.checks = self.checks;

        if let Some(joined) = &here.joined {
            setup.founders = Members::default();
            setup.bootstrap = joined.clone();
        }

        setup
    }

    /// Reads the data directory's id from the disk. A new id shows that the previous incarnation
    /// replaced a damaged log before it stopped.
    fn read_identity(&mut self, member: usize) {
        let here = &self.members[member];
        if let Ok(Some(found)) = identity(&here.disk)
            && found.directory == here.next_id().directory()
        {
            self.on_quarantined(member);
        }
    }

    /// Records that a member quarantined its damaged log and created a new one.
    fn on_quarantined(&mut self, member: usize) {
        self.marks.hit(Mark::Quarantined);
        self.safety.on_lost(member);
        self.promises.on_lost(member);
        self.members[member].on_quarantined();
    }

    fn on_started(&mut self, member: usize, notes: &[Notice]) {
        if notes.iter().any(|note| matches!(note, Notice::Quarantined { .. })) {
            self.on_quarantined(member);
        }
        for note in notes {
            self.on_note(member, note);
        }

        let here = &self.members[member];
        let segments = here.disk.files().iter().filter(|(name, _)| name.ends_with(".seg")).count();
        if segments > 2 {
            self.marks.hit(Mark::ManySegments);
        }

        let replica = here.replica.as_ref().expect("it was started just now");
        let raft = replica.raft();
        if raft.commit_index() > Index::ZERO {
            self.marks.hit(Mark::StartedFromSnapshot);
            if here.needs_older_snapshot {
                self.marks.hit(Mark::SnapshotOlder);
            }
        }
        if raft.membership().is_joint() {
            self.marks.hit(Mark::StartedJoint);
        }
        if self.safety.memberships.last_committed().removed.contains(&raft.id()) {
            self.marks.hit(Mark::StartedRemoved);
        }

        let durable = self.safety.seen[member].durable;
        if durable.last < raft.last() {
            self.marks.hit(Mark::UnsyncedKept);
        }

        if here.health == Health::Damaged && !SafetyChecker::has(durable, raft) {
            // The member has lost synced data without noticing. That is allowed for the last write,
            // where damage looks like a torn write (docs/internals/log-format.md). It is also
            // allowed after several faults, which may have destroyed several writes. The disk is
            // then replaced, as an operator would do.
            ensure!(
                here.damages > 1
                    || SafetyChecker::has(self.safety.seen[member].durable_before, raft),
                Durability,
                "member {} starts with a log up to {}, but {} was synced and more than the last \
                 write is missing: damage was mistaken for a torn write",
                member + 1,
                raft.last(),
                durable.last
            );
            self.marks.hit(Mark::NotNoticeable);
            self.members[member].forget();
            self.lose_disk(member);
            self.start_later(member, RESTART);
            return;
        }

        self.safety.on_start(member, raft);
        self.promises.on_disconnected(member);
        self.timers.on_start(member);

        // Recovery syncs every entry that it keeps, so the whole recovered log is durable.
        let durable = Durable { last: raft.last(), hard_state: replica.log().hard_state() };
        self.safety.on_synced(member, durable);

        self.reset_greetings(member);
        self.connect(member);

        let local = self.local(member);
        let here = &mut self.members[member];
        here.catching_up = here.replica.as_mut().map(|replica| replica.read(local));
        here.snapshots.start = self.safety.seen[member].commit;
        here.needs_older_snapshot = false;
        self.process_effects(member);
    }

    /// Handles a failure to open the log.
    fn on_open_error(&mut self, member: usize, error: &OpenError) {
        let here = &mut self.members[member];
        match error {
            OpenError::Full { .. } => {
                self.marks.hit(Mark::OpenFull);
                self.start_later(member, RETRY);
            }
            OpenError::Io { .. } | OpenError::Unreadable { .. }
                if here.health == Health::Healthy =>
            {
                self.on_open_failed(member)
            }
            OpenError::Io { .. }
            | OpenError::Unreadable { .. }
            | OpenError::Damaged { .. }
            | OpenError::Foreign { .. }
            | OpenError::EarlierRelease { .. }
            | OpenError::Incompatible { .. }
            | OpenError::Locked { .. } => self.on_unusable(member, &error.to_string()),
        }
    }

    fn on_open_failed(&mut self, member: usize) {
        self.marks.hit(Mark::OpenFailed);
        // The disk is repaired before the next attempt.
        self.members[member].repair_device();
        self.start_later(member, RETRY);
    }

    /// Replaces the disk of an unrecoverable data directory, as an operator would.
    fn on_unusable(&mut self, member: usize, error: &str) {
        let here = &mut self.members[member];
        ensure!(
            here.health == Health::Damaged,
            Durability,
            "member {} cannot start, though its disk is undamaged: {error}",
            member + 1
        );

        self.marks.hit(Mark::DirectoryUnusable);
        self.trace.append(format_args!(" unusable: {error}"));
        self.lose_disk(member);
        self.start_later(member, RESTART);
    }

    pub(crate) fn start_later(&mut self, member: usize, delay: Time) {
        let incarnation = self.members[member].incarnation;
        self.queue.push(self.now + delay, Event::Start { member, incarnation });
    }

    /// Sets a member's timer to its next deadline.
    pub(crate) fn set_timer(&mut self, member: usize) {
        let now = self.now;
        let here = &mut self.members[member];
        let Some(replica) = &here.replica else { return };
        let Some(at) = here.clock.when(now, replica.deadline()) else { return };

        if here.timer_at.is_none_or(|set| at < set) {
            here.timer_at = Some(at);
            self.queue.push(at, Event::Timer { member });
        }
    }

    /// Ends a process without a power loss, so that its unsynced writes survive.
    pub(crate) fn die(&mut self, member: usize, down: Time) {
        self.on_leaving(member);
        self.members[member].forget();

        // The operator repairs the disk before the restart.
        if self.members[member].health == Health::Healthy {
            self.members[member].repair_device();
        }

        self.after_death(member, down);
    }

    /// Crashes a process or its whole host.
    pub(crate) fn crash(&mut self, member: usize, crash: Crash) {
        let Crash { down, salt, steps: _ } = crash;
        if !self.members[member].is_up() {
            return;
        }

        self.marks.hit(Mark::Crashed);
        self.on_leaving(member);

        let here = &mut self.members[member];
        if here.catching_up.is_some() {
            self.marks.hit(Mark::CrashedStarting);
        }
        if here.apply.as_ref().is_some_and(|job| job.is_restore()) {
            self.marks.hit(Mark::CrashedMidRestore);
        }

        let job = here.job.take();
        let checkpoint_jobs = std::mem::take(&mut here.checkpoint_jobs);
        if job.is_some() || !checkpoint_jobs.is_empty() {
            here.disk.cut_power_after(u64::from(salt % 13));
        }

        // Run the pending disk jobs until the power is cut, so each completes or fails midway. The
        // member never receives their results.
        if salt.is_multiple_of(2) {
            for job in checkpoint_jobs.into_iter().filter_map(|job| job.job.continue_value()) {
                self.marks.hit(Mark::CrashedMidSnapshot);
                drop(job.run());
            }
        }
        if let Some(Job { job, .. }) = job {
            self.marks.hit(Mark::CrashedMidJob);
            drop(job.run());
        }

        if let Some(job) = here.apply.take().filter(|_| W::ON_DISK.is_some()) {
            here.database.cut_power_after(mix(u64::from(salt)) % (RESTORE_OPERATIONS + 1));
            drop(job.run());
        }

        here.forget();
        if salt.is_multiple_of(4) {
            // Only the process was killed, so the operating system still has its unsynced writes.
            self.marks.hit(Mark::Killed);
            here.disk = here.disk.fork();
            here.database = here.database.fork();
        } else {
            let mut choices = Choices::seeded(mix(u64::from(salt)));
            here.disk = here.disk.crash(&mut choices);
            here.database = here.database.crash(u64::from(salt));
        }

        if here.health == Health::Healthy {
            here.repair_device();
        }

        self.after_death(member, down);
    }

    /// Cuts the power of a host, which loses all unsynced writes.
    pub(crate) fn cut_power(&mut self, member: usize, down: Time) {
        let here = &mut self.members[member];
        here.forget();
        here.disk = here.disk.crash(&mut Choices::first());
        here.database = here.database.synced();
        self.after_death(member, down);
    }

    /// Records the coverage marks for a process that is about to end.
    fn on_leaving(&mut self, member: usize) {
        if self.members[member].is_leader() {
            self.marks.hit(Mark::CrashedLeader);
        }
    }

    fn after_death(&mut self, member: usize, down: Time) {
        let until = self.now + down;
        self.members[member].down_until = until;
        self.safety.seen[member].is_leader = false;
        self.start_later(member, down);

        if self.schedule.settings.death_is_noticed {
            self.break_connections(member);
        }
        if self.members.iter().all(|member| !member.is_up()) {
            self.marks.hit(Mark::AllDown);
        }
    }

    /// Breaks a connection and establishes it again shortly afterwards.
    pub(crate) fn reset(&mut self, one: usize, other: usize) {
        self.network.reset(one, other);
        self.marks.hit(Mark::ResetInFlight);

        let latency = self.network.latency();
        self.disconnect(one, other, self.now, self.now + latency);
        for (member, peer) in [(one, other), (other, one)] {
            let incarnation = self.members[member].incarnation;
            let at = self.now + latency * 3 + self.random.below(latency);
            self.queue.push(at, Event::Connected { member, peer, incarnation });
        }
    }

    /// Shuts a process down cleanly.
    pub(crate) fn stop(&mut self, member: usize, down: Time) {
        let local = self.local(member);
        let here = &mut self.members[member];
        if here.replica.as_ref().is_some_and(|replica| may_append_membership(replica.raft())) {
            // The checkers would not see the membership that follows from the last write.
            return self.die(member, down);
        }

        let Some(mut replica) = here.replica.take() else { return };
        if let Some(Job { job, covers, .. }) = here.job.take()
            && let Ok(synced) = job.run()
        {
            replica.synced(local, synced);
            here.replica = Some(replica);
            self.on_durable(member, covers);
            replica = self.members[member].replica.take().expect("the replica was just stored");
        }

        // After a failure, the next start resets the delay.
        replica.save_upgrade_delay(local).ok();
        self.members[member].greetings.at_clean_stop = Some(replica.greeting(local));

        // Ignore a failure to close the log. The next start must be able to open it anyway.
        if replica.into_log().close().is_ok() {
            self.marks.hit(Mark::RestartedCleanly);
        }

        self.members[member].forget();
        self.after_death(member, down);
    }
}

/// Returns whether a sync alone can make a member append a membership.
fn may_append_membership(raft: &Raft) -> bool {
    // The sync can elect a candidate, which then replaces its founding entry, or it can commit one.
    let is_founding =
        raft.is_blank() && matches!(raft.status().role, RoleName::Candidate | RoleName::Leader);

    // Once a joint membership is committed, the leader appends the final one (§6).
    is_founding || raft.is_leader() && raft.membership().is_joint()
}
