//! Fault injection: starts and ends the faults of the schedule.

pub(crate) mod disk_loss;
mod files;
pub(crate) mod membership;
mod old_copy;
pub(crate) mod triggered;
mod upgrade;

use std::time::Duration;

use quorate_log::{Fault as DiskFault, MemDisk, OperationKind};
use quorate_raft::{EntryId, Index, Message, NodeId, Term};
use quorate_replica::{Append, Body, PeerMessage};

use crate::checkers::ensure;
use crate::runner::Mark;
use crate::schedule::{Action, Fault, Random, SUSPENSION_TIMEOUTS_MAX, mix};
use crate::workload::Workload;
use crate::world::{Crash, Event, Health, NORMAL_RATE, Time, World, slot_of};

pub(crate) use disk_loss::Losses;
pub(crate) use files::choose_file;
pub(crate) use membership::{ChangeKind, Operator, founders};
pub(crate) use old_copy::OldCopies;
pub(crate) use triggered::Triggers;
pub(crate) use upgrade::{Greeted, Greetings, NEWEST, Upgrades};

/// One day, in microseconds. Larger clock jumps have their own coverage mark.
const DAY: u64 = 24 * 3600 * 1_000_000;

/// The amount by which a forged term exceeds the receiver's term.
const LEAP: u64 = 1 << 40;

impl<W: Workload> World<W> {
    /// Injects a fault of the schedule.
    #[expect(clippy::too_many_lines, reason = "one arm for each kind of fault")]
    pub(crate) fn inject(&mut self, number: usize) {
        if self.healing.is_some() {
            return;
        }

        let now = self.now;
        match self.schedule.faults[number].action.clone() {
            Action::Crash { member, steps, down, salt } => {
                self.crash_soon(member - 1, Crash { steps, down, salt });
            }
            Action::CrashAll { down, salt } => self.crash_all(down, salt),
            Action::CrashElected { .. } => self.triggers.elected = Some((number, 0)),
            Action::CrashVoters { lasting, salt, .. } => {
                self.triggers.voters = Some((number, now + lasting));
                match self.leader() {
                    // The leader resumes after some members have moved to a later term.
                    Some(leader) if salt % 2 == 0 => self.pause(leader, lasting / 2),
                    Some(leader) => self.crash_at_next_step(number, leader),
                    None => {}
                }
            }
            Action::CutLeader { inbound, outbound, late, stopped, lasting } => {
                if let Some(leader) = self.leader() {
                    self.cut_leader(leader, inbound, outbound, late.then_some(now + lasting));
                    if stopped {
                        self.skew_clocks(leader);
                    }
                    self.triggers.cut.push((number, leader));
                    self.ends(number, lasting);
                }
            }
            Action::CutTransfer { member, lasting, .. } => {
                self.cut_until_behind(number, member - 1);
                self.ends(number, lasting);
            }
            Action::RotSnapshot { member, salt, .. } if salt.is_multiple_of(8) => {
                self.damage(member - 1, 1, salt, files::rot_checkpoint);
            }
            Action::RotSnapshot { member, down, salt } => {
                self.crash(member - 1, Crash { steps: 0, down, salt });
                self.rot_newest_snapshot(member - 1, salt);
            }
            Action::RotValues { member, salt } => self.rot_values(member - 1, salt),
            Action::Snapshot { member } => {
                self.request_snapshot(member - 1);
                if self.members[member - 1].paused_until <= now {
                    self.process_effects(member - 1);
                }
            }
            Action::CrashInstalling { down, lasting } => {
                self.triggers.installing = Some((down, now + lasting));
            }
            Action::CrashStarting { member, down, salt } => {
                self.crash(member - 1, Crash { steps: 0, down, salt });
                self.members[member - 1].crashes_starting = Some(salt);
            }
            Action::LoseFile { member, down, salt } => {
                if salt.is_multiple_of(3) {
                    self.stop(member - 1, down);
                } else {
                    self.crash(member - 1, Crash { steps: 0, down, salt });
                }
                self.lose_file(member - 1, salt);
            }
            Action::Restart { member, down } => self.stop(member - 1, down),
            Action::Transfer { to, lasting } => {
                if lasting > 0 {
                    self.ends(number, lasting);
                }
                self.transfer(to, now + lasting);
            }
            Action::Pause { member, lasting } => self.pause(member - 1, lasting),
            Action::Wipe { member, down } => self.on_wipe(number, member - 1, down),
            Action::OldCopy { member, lasting, salt } => {
                self.copy_directory(number, member - 1, salt);
                self.ends(number, lasting);
            }
            Action::Late { member, down } => {
                let here = &mut self.members[member - 1];
                if here.incarnation == 0 {
                    here.down_until = here.down_until.max(now + down);
                    self.marks.hit(Mark::StartedLate);
                }
            }
            Action::Cut { links, lasting } => {
                for (from, to) in links {
                    self.network.cut(from - 1, to - 1);
                }
                self.ends(number, lasting);
            }
            Action::Clog { from, to, lasting } => {
                self.network.clog(from - 1, to - 1, now + lasting)
            }
            Action::SlowLink { from, to, bandwidth, lasting } => {
                self.network.slow_down(from - 1, to - 1, bandwidth, now + lasting);
            }
            Action::Reset { from, to } => {
                if from != to {
                    self.reset(from - 1, to - 1);
                }
            }
            Action::Rot { member, salt } => self.damage(member - 1, 1, salt, rot),
            Action::Unreadable { member, salt } => self.damage(member - 1, 1, salt, unreadable),
            // The write is lost, and it may also overwrite any number of the last records.
            Action::Misdirect { member, salt } => self.damage(member - 1, 2, salt, misdirect),
            Action::LostWrite { member, salt } => {
                self.damage(member - 1, 1, salt, |disk, random| {
                    disk.lose_write(random.magnitude(1, 20) - 1)
                });
            }
            Action::SyncError { member, salt } => self.fail_soon(member - 1, salt),
            Action::DiskFull { member, left, lasting } => {
                let here = &mut self.members[member - 1];
                here.space = Some(left);
                here.disk.limit_space(here.space);
                self.ends(number, lasting);
            }
            Action::SlowDisk { member, factor, lasting } => {
                let here = &mut self.members[member - 1];
                here.disk_factor = factor;
                here.disk_until = now + lasting;
                if factor == 0 {
                    self.marks.hit(Mark::Stalled);
                } else if self.schedule.settings.duration / 2 <= lasting {
                    self.marks.hit(Mark::SlowForLong);
                }
                self.ends(number, lasting);
            }
            Action::Change { .. } => self.run_operator(number),
            Action::Upgrade { member, program, down, salt } => {
                self.change_program(member - 1, program, down, salt);
            }
            Action::Finalize { .. } => self.run_finalization(number),
            Action::ClockJump { member, by } => {
                if by < 0 {
                    self.marks.hit(Mark::ClockBack);
                }
                if by.unsigned_abs() > DAY {
                    self.marks.hit(Mark::ClockYear);
                }

                if self.schedule.settings.lease > 0 {
                    self.read_clock(member - 1);
                }
                self.members[member - 1].clock.jump(now, by);
                self.reset_timer(member - 1);
            }
            Action::ClockRate { member, rate, lasting } => {
                if rate == 0 && self.members[member - 1].is_leader() {
                    self.marks.hit(Mark::LeaderClockStopped);
                }
                self.members[member - 1].clock.run_at(now, rate);
                self.reset_timer(member - 1);
                self.ends(number, lasting);
            }
        }
    }

    /// Makes a disk operation fail soon. Sometimes another operation also fails after the member's
    /// next start.
    fn fail_soon(&mut self, member: usize, salt: u32) {
        let here = &mut self.members[member];
        let mut random = Random::new(u64::from(salt), 5);
        fail(&here.disk, 8, &mut random);
        here.had_device_error = true;
        here.fails_next = (random.below(3) == 0).then_some(salt);
    }

    fn ends(&mut self, number: usize, lasting: Time) {
        self.queue.push(self.now + lasting, Event::FaultEnds { number });
    }

    /// Ends a fault. Once the healing has begun, faults no longer expire.
    pub(crate) fn end_fault(&mut self, number: usize) {
        if self.healing.is_some() {
            return;
        }

        let now = self.now;
        match self.schedule.faults[number].action.clone() {
            Action::Cut { links, .. } => {
                for (from, to) in links {
                    self.restore_link(from - 1, to - 1);
                }
            }
            Action::CutLeader { inbound, outbound, late, stopped, .. } => {
                let position = self.triggers.cut.iter().position(|(cut, _)| *cut == number);
                if let Some((_, leader)) =
                    position.map(|position| self.triggers.cut.swap_remove(position))
                {
                    self.reconnect_leader(leader, inbound, outbound, late);
                    self.crash_successor(leader);
                    if stopped {
                        self.restore_clocks(leader);
                    }
                }
            }
            // The delayed `TimeoutNow` message arrives now. Sometimes start a second transfer that
            // competes with it.
            Action::Transfer { .. } => {
                if self.random.below(2) == 0 {
                    self.transfer(0, now);
                }
            }
            Action::DiskFull { member, .. } => {
                let here = &mut self.members[member - 1];
                here.space = None;
                here.disk.limit_space(None);
            }
            Action::SlowDisk { member, .. } => {
                let factor = self.slowest_factor(member);
                let here = &mut self.members[member - 1];
                if here.disk_until <= now {
                    here.disk_factor = factor;
                }
            }
            Action::ClockRate { member, .. } => {
                self.members[member - 1].clock.run_at(now, NORMAL_RATE);
                self.reset_timer(member - 1);
            }
            // The change was rejected, so retry it.
            Action::Change { .. } => self.run_operator(number),
            Action::Finalize { .. } => self.run_finalization(number),
            Action::OldCopy { member, salt, .. } => self.start_old_copy(number, member - 1, salt),
            Action::CutTransfer { .. } => self.end_cut_transfer(number),
            Action::Crash { .. }
            | Action::RotSnapshot { .. }
            | Action::RotValues { .. }
            | Action::Snapshot { .. }
            | Action::CrashInstalling { .. }
            | Action::CrashStarting { .. }
            | Action::LoseFile { .. }
            | Action::CrashAll { .. }
            | Action::CrashElected { .. }
            | Action::CrashVoters { .. }
            | Action::Restart { .. }
            | Action::Upgrade { .. }
            | Action::Pause { .. }
            | Action::Wipe { .. }
            | Action::Late { .. }
            | Action::Clog { .. }
            | Action::SlowLink { .. }
            | Action::Reset { .. }
            | Action::Rot { .. }
            | Action::Unreadable { .. }
            | Action::Misdirect { .. }
            | Action::LostWrite { .. }
            | Action::SyncError { .. }
            | Action::ClockJump { .. } => {}
        }
    }

    /// Returns the largest slowdown factor among the active faults of a member's disk. Faults may
    /// overlap, so the disk may stay slow after one of them ends.
    fn slowest_factor(&self, member: usize) -> u64 {
        let factor = |fault: &Fault| {
            let Action::SlowDisk { member: other, factor, lasting } = fault.action else {
                return 1;
            };
            let is_active = (fault.at..fault.at + lasting).contains(&self.now);
            if other == member && is_active { factor } else { 1 }
        };

        self.schedule.faults.iter().map(factor).fold(1, u64::max)
    }

    /// Crashes a member after `crash.steps` steps.
    fn crash_soon(&mut self, member: usize, crash: Crash) {
        let here = &mut self.members[member];
        if !here.is_up() || here.crash_in.is_some() {
            return;
        }

        if crash.steps == 0 {
            self.crash(member, crash);
        } else {
            here.crash_in = Some(crash);
        }
    }

    fn crash_all(&mut self, down: Time, salt: u32) {
        let mut random = Random::new(u64::from(salt), 6);
        for member in 0..self.members.len() {
            let salt = salt.wrapping_add(u32::try_from(random.below(1000)).expect("small"));
            self.crash(member, Crash { steps: 0, down: random.between(1, down.max(1)), salt });
        }
    }

    /// Starts a leadership transfer to `to`, or to any member if `to` is 0. Messages from the
    /// leader to the target are held until `held_until`.
    pub(crate) fn transfer(&mut self, to: usize, held_until: Time) {
        let Some(leader) = self.leader() else { return };
        let now = self.local(leader);
        let to = to.checked_sub(1).map(|to| self.members[to].id);
        let suspension = self.draw_suspension();
        let Some(replica) = &mut self.members[leader].replica else { return };

        // This fails if no peer is reachable or another transfer is in progress.
        let to = match suspension {
            Some(suspension) => replica.move_leadership(now, to, suspension),
            None => replica.transfer(now, to),
        };
        if to.is_ok() && suspension.is_some() {
            self.marks.hit(Mark::PrioritiesSuspended);
        }
        if let Ok(to) = to {
            self.network.clog(leader, slot_of(to.value()), held_until);
        }

        self.process_effects(leader);
    }

    /// Returns the time for which a transfer suspends the priorities. Half of them do.
    fn draw_suspension(&self) -> Option<Duration> {
        let settings = &self.schedule.settings;
        let mut random = Random::new(self.schedule.seed ^ self.now, 82);
        if settings.priorities.is_empty() || random.below(2) == 0 {
            return None;
        }

        let longest = SUSPENSION_TIMEOUTS_MAX * settings.election_timeout;
        Some(Duration::from_micros(random.below(longest)))
    }

    fn pause(&mut self, member: usize, lasting: Time) {
        let here = &mut self.members[member];
        if here.is_up() {
            here.paused_until = here.paused_until.max(self.now + lasting);
            if here.is_leader() {
                self.marks.hit(Mark::PausedLeader);
            }
        }
    }

    /// Damages a member's disk as `count` faults would, if the cluster can survive its loss.
    fn damage(
        &mut self,
        member: usize,
        count: u32,
        salt: u32,
        how: impl Fn(&MemDisk, &mut Random),
    ) {
        let may_damage = self.may_damage(member);
        let here = &mut self.members[member];
        if may_damage && here.health != Health::Removed {
            here.health = Health::Damaged;
            here.was_damaged = true;
            here.lacks_only_a_file = false;
            here.has_only_given_way = false;
            here.damages += count;
            how(&here.disk, &mut Random::new(u64::from(salt), 7));
        }
    }

    /// Makes a member read its clock just before the clock jumps back, so that the member detects
    /// the jump. An undetected jump would act like more drift than leases tolerate.
    fn read_clock(&mut self, member: usize) {
        let local = self.local(member);
        if let Some(replica) = &mut self.members[member].replica {
            replica.timeout(local);
            self.process_effects(member);
        }
    }

    /// Reschedules a member's timer after its clock has changed.
    pub(crate) fn reset_timer(&mut self, member: usize) {
        self.members[member].timer_at = None;
        self.set_timer(member);
    }

    /// Occasionally delivers a message forged in the name of `from`, which must have no effect.
    ///
    /// If members do not use mutual TLS, anyone on the network can send such a
    /// message. It has either an extremely high term or an append that contradicts committed
    /// entries.
    pub(crate) fn maybe_forge(&mut self, member: usize, from: NodeId) {
        let is_append = match mix(self.now) % 8 {
            0 => true,
            1 => false,
            _ => return,
        };

        let now = self.local(member);
        let here = &mut self.members[member];
        let Some(replica) = &mut here.replica else { return };
        let raft = replica.raft();
        let commit = raft.commit_index();
        let last = raft.last();
        if commit == Index::ZERO {
            return;
        }

        let (term, body) = if is_append {
            // No entry in the receiver's log has this term.
            let term = raft.term().next();
            let previous = EntryId::new(term, commit);
            (term, Body::Append(Append { previous, blocks: Vec::new(), commit_index: commit }))
        } else {
            let term = Term::new(raft.term().value() + LEAP);
            (term, Body::Raft(Message::Vote { last, by_transfer: true }))
        };

        let before = replica.status();
        replica.receive(
            now,
            PeerMessage { from, to: here.id, term, history: replica.history(), body },
        );
        let after = replica.status();
        ensure!(
            before == after,
            Assertion,
            "a forged message changed member {} from {before:?} to {after:?}",
            member + 1
        );

        self.marks.hit(if is_append { Mark::ForgedAppend } else { Mark::ForgedTerm });
        self.is_forged = true;
        self.process_effects(member);
        self.is_forged = false;
    }
}

/// Returns the name and length of a random non-empty file.
fn random_file(disk: &MemDisk, random: &mut Random) -> Option<(String, u64)> {
    let files: Vec<_> = disk.files().into_iter().filter(|(_, length)| *length > 0).collect();
    if files.is_empty() { None } else { Some(files[random.index(files.len())].clone()) }
}

fn rot(disk: &MemDisk, random: &mut Random) {
    let Some((name, length)) = random_file(disk, random) else { return };
    // The end of a file is often space that was never written.
    let length = if random.below(2) == 0 { length } else { length.min(4096) };

    let mask = 1 << random.below(8);
    disk.rot(&name, random.below(length), mask);
}

fn unreadable(disk: &MemDisk, random: &mut Random) {
    let Some((name, length)) = random_file(disk, random) else { return };
    disk.break_sector(&name, random.below(length.div_ceil(512)));
}

fn misdirect(disk: &MemDisk, random: &mut Random) {
    disk.misdirect_write(random.magnitude(1, 20) - 1, random.magnitude(512, 64 << 10));
}

/// Makes a random kind of disk operation fail, either permanently or once within the next `soon`
/// calls.
pub(crate) fn fail(disk: &MemDisk, soon: u64, random: &mut Random) {
    let kinds = [
        OperationKind::SyncData,
        OperationKind::SyncData,
        OperationKind::SyncData,
        OperationKind::Write,
        OperationKind::SyncDir,
        OperationKind::Allocate,
        OperationKind::Create,
    ];
    let kind = kinds[random.index(kinds.len())];

    if random.below(4) == 0 {
        disk.fail_always(kind, DiskFault::Io);
    } else {
        disk.fail(kind, random.below(soon), DiskFault::Io);
    }
}
