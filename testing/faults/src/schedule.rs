//! The steps of a run. They depend only on the seed and the options.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use fastrand::Rng;

use crate::changes::{self, Action, Change};
use crate::cluster::name;

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub(crate) enum Kind {
    /// SIGKILL for one member
    Kill,
    /// SIGKILL for all members at once
    KillAll,
    /// One member loses its power, and with it its unsynced writes
    PowerLoss,
    /// All members lose their power at once
    PowerLossAll,
    /// SIGSTOP for one member
    Pause,
    /// A member reaches its clients, but no peer
    Isolate,
    /// Two members reach all peers except each other
    CutLink,
    /// A member is isolated until it needs a snapshot
    FallBehind,
    /// A member runs only in short intervals
    SlowProcess,
    /// The peer traffic of a member is delayed
    SlowNetwork,
    /// The syncs of a member are delayed
    SlowDisk,
    /// The writes and syncs of a member never return
    HungDisk,
    /// The disk of a member has no free space
    FullDisk,
    /// The syncs of a member fail
    FailingSync,
    /// The file writes of a member fail
    FailingWrite,
}

impl Kind {
    /// The faults of a disk that a member survives.
    pub(crate) const DISK: [Self; 3] = [Self::FullDisk, Self::HungDisk, Self::SlowDisk];

    /// The losses of power.
    pub(crate) const POWER: [Self; 2] = [Self::PowerLoss, Self::PowerLossAll];

    /// Returns true if the fault affects all members, and so has no target.
    pub(crate) const fn affects_all(self) -> bool {
        matches!(self, Self::KillAll | Self::PowerLossAll)
    }

    /// Returns true if the affected member hears from no peer while the fault lasts.
    const fn cuts_off(self) -> bool {
        matches!(
            self,
            Self::Kill
                | Self::PowerLoss
                | Self::Pause
                | Self::Isolate
                | Self::FailingSync
                | Self::FailingWrite
        )
    }
}

/// A fault and its parameters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub(crate) kind: Kind,
    /// The distance of the affected member from the leader, in the list of members.
    pub(crate) target: usize,
    /// The distance of a second member from the affected one. It is never 0.
    pub(crate) other: usize,
    /// The time for which the fault continues after the cluster has served despite it.
    pub(crate) duration: Duration,
    /// The delay of the slow kinds.
    pub(crate) delay: Duration,
    pub(crate) meanwhile: Meanwhile,
}

/// The further event during a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meanwhile {
    Nothing,
    /// The second member is killed and restarted.
    KillOther,
    /// A change of the members begins. It must be complete after the fault has ended.
    Change(Change),
}

/// A step of a run. The cluster must recover after each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    Fault(Fault),
    /// A fault of a disk, during which a client with all endpoints must keep working.
    Failover(Fault),
    Upgrade(Upgrade),
    Change(Change),
}

/// A step of an upgrade. The numbers are indexes of members.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upgrade {
    /// Restarts a member with a binary.
    Replace(usize, Binary),
    /// Isolates a member until it needs a snapshot.
    Snapshot(usize),
    /// Transfers the leadership to a member.
    Lead(usize),
    /// Records a state that the backup must restore now and at the end. The binary is the oldest
    /// one that must be able to do that.
    MarkBackup(Binary),
    /// Tries to finalize while a member has the old binary.
    FinalizeEarly,
    Finalize,
    /// Tries the old binary after the finalization, and returns to the new one.
    RollBackLate(usize),
}

/// One of the two binaries of an upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Binary {
    Old,
    New,
}

impl Step {
    pub(crate) const fn kind(&self) -> Option<Kind> {
        match self {
            Self::Fault(fault) | Self::Failover(fault) => Some(fault.kind),
            Self::Upgrade(_) | Self::Change(_) => None,
        }
    }

    pub(crate) const fn changes_members(&self) -> bool {
        matches!(self, Self::Change(_) | Self::Fault(Fault { meanwhile: Meanwhile::Change(_), .. }))
    }
}

/// Returns `count` faults. No kind repeats before all have occurred. Empty `kinds` yield no fault.
pub(crate) fn faults(seed: u64, count: usize, kinds: &[Kind], members: usize) -> Vec<Step> {
    let mut random = Rng::with_seed(seed);
    let mut kinds = kinds.to_vec();
    let mut steps = Vec::new();
    while steps.len() < count && !kinds.is_empty() {
        random.shuffle(&mut kinds);
        steps.extend(kinds.iter().map(|&kind| {
            let kills_other = random.u8(..3) == 0 && !kind.affects_all();
            Step::Fault(Fault {
                kind,
                target: if random.bool() { 0 } else { random.usize(1..members) },
                other: random.usize(1..members),
                duration: Duration::from_millis(random.u64(0..=1000)),
                delay: Duration::from_millis(random.u64(20..=100)),
                meanwhile: if kills_other { Meanwhile::KillOther } else { Meanwhile::Nothing },
            })
        }));
    }
    steps.truncate(count);
    steps
}

/// Adds a change of the members to one fault in every `interval`, or to none for 0.
pub(crate) fn add_changes(steps: &mut [Step], seed: u64, interval: usize, members: usize) {
    if interval == 0 {
        return;
    }

    let changes = changes::schedule(seed, steps.len() / interval, members);
    let chosen = steps.iter_mut().skip(interval - 1).step_by(interval);
    for (step, change) in chosen.zip(changes) {
        if let Step::Fault(fault) = step {
            fault.meanwhile = Meanwhile::Change(fit_to_fault(change, *fault));
        }
    }
}

/// Keeps a change away from the process of the faulty member, which the proof of the fault needs.
fn fit_to_fault(mut change: Change, fault: Fault) -> Change {
    // The fault itself interrupts the first command.
    change.command_stop = None;

    // The faulty member may be removed, if it cannot learn of that before the fault ends.
    let is_removed_unawares = change.action == Action::Remove && fault.kind.cuts_off();
    if change.target == fault.target && !is_removed_unawares && !fault.kind.affects_all() {
        change.target = if fault.target == 1 { 2 } else { 1 };
    }
    change
}

/// Upgrades all members, rolls back, upgrades again, and finalizes. The faults are spread between
/// these steps, so that they also affect mixed clusters.
pub(crate) fn with_upgrade(faults: &[Step], members: usize) -> Vec<Step> {
    use Upgrade::{Finalize, FinalizeEarly, Lead, MarkBackup, Replace, RollBackLate, Snapshot};
    let replace = |range: Range<usize>, binary| range.map(move |member| Replace(member, binary));
    let last = members - 1;
    let mut upgrade = vec![MarkBackup(Binary::Old)];
    // If a member is alone with its binary, its snapshot can only come from the other binary.
    upgrade.extend([Replace(0, Binary::New), Snapshot(0), Lead(0), MarkBackup(Binary::Old)]);
    upgrade.extend(replace(1..last, Binary::New));
    upgrade.extend([FinalizeEarly, Snapshot(last), Lead(last), Replace(last, Binary::New)]);
    upgrade.extend(replace(0..members, Binary::Old).chain(replace(0..members, Binary::New)));
    upgrade.extend([MarkBackup(Binary::Old), Finalize, MarkBackup(Binary::New)]);
    // The second member certainly has a checkpoint of the new version.
    upgrade.extend([RollBackLate(0), Snapshot(1), RollBackLate(1)]);
    let boundary = |position: usize| (position * faults.len()).div_ceil(upgrade.len());
    let mut steps = Vec::new();
    for (position, step) in upgrade.iter().enumerate() {
        steps.push(Step::Upgrade(*step));
        steps.extend(&faults[boundary(position)..boundary(position + 1)]);
    }
    steps
}

/// Returns the failover steps: each fault of a disk among `steps`, at the leader and at a follower.
pub(crate) fn failovers(seed: u64, steps: &[Step], members: usize) -> Vec<Step> {
    let mut random = Rng::with_seed(seed);
    let is_used = |kind: &Kind| steps.iter().any(|step| step.kind() == Some(*kind));
    let mut failovers = Vec::new();
    for kind in Kind::DISK.into_iter().filter(is_used) {
        for target in [0, random.usize(1..members)] {
            // A sync then needs up to 5 s. Without a failover, the client would wait that long.
            let delay = Duration::from_millis(random.u64(100..=1000));
            let fault = Fault {
                kind,
                target,
                other: 1,
                duration: Duration::ZERO,
                delay,
                meanwhile: Meanwhile::Nothing,
            };
            failovers.push(Step::Failover(fault));
        }
    }
    random.shuffle(&mut failovers);
    failovers
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no kind is hidden").get_name())
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = |target| if target == 0 { "the leader" } else { "a follower" };
        match *self {
            Self::Failover(Fault { kind, target, .. }) => {
                write!(f, "{kind} at {}, with a client of all members", role(target))
            }
            Self::Upgrade(step) => step.fmt(f),
            Self::Change(change) => change.fmt(f),
            Self::Fault(Fault { kind, meanwhile, .. }) if kind.affects_all() => {
                write!(f, "{kind}{meanwhile}")
            }
            Self::Fault(Fault { kind, target, duration, meanwhile, .. }) => {
                write!(f, "{kind} at {} for {} ms{meanwhile}", role(target), duration.as_millis())
            }
        }
    }
}

impl fmt::Display for Meanwhile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nothing => Ok(()),
            Self::KillOther => f.write_str(", and kill another member"),
            Self::Change(change) => write!(f, "; meanwhile, {change}"),
        }
    }
}

impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Replace(member, Binary::New) => write!(f, "upgrade {}", name(member)),
            Self::Replace(member, Binary::Old) => write!(f, "roll back {}", name(member)),
            Self::Snapshot(member) => write!(f, "send a snapshot to {}", name(member)),
            Self::Lead(member) => write!(f, "transfer the leadership to {}", name(member)),
            Self::MarkBackup(Binary::Old) => f.write_str("restore the backup with the old binary"),
            Self::MarkBackup(Binary::New) => f.write_str("restore the backup with the new binary"),
            Self::FinalizeEarly => f.write_str("finalize too early"),
            Self::Finalize => f.write_str("finalize"),
            Self::RollBackLate(member) => write!(f, "roll back {} too late", name(member)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_faults() {
        assert_eq!(
            faults(1, 30, Kind::value_variants(), 3),
            faults(1, 30, Kind::value_variants(), 3)
        );
        assert_ne!(
            faults(1, 30, Kind::value_variants(), 3),
            faults(2, 30, Kind::value_variants(), 3)
        );
        assert_eq!(
            faults(1, 5, Kind::value_variants(), 3),
            faults(1, 30, Kind::value_variants(), 3)[..5]
        );
    }

    #[test]
    fn no_kind_repeats_before_all_have_occurred() {
        let all = Kind::value_variants();
        for round in faults(3, 3 * all.len(), all, 3).chunks(all.len()) {
            let mut kinds: Vec<_> = round.iter().filter_map(Step::kind).collect();
            kinds.sort();
            assert_eq!(kinds, all);
        }
    }

    #[test]
    fn the_members_change_during_the_last_fault_of_each_interval() {
        for (interval, expected) in [(0, vec![]), (1, Vec::from_iter(1..=7)), (3, vec![3, 6])] {
            let mut steps = faults(1, 7, Kind::value_variants(), 3);
            add_changes(&mut steps, 1, interval, 3);

            let changing = (1..).zip(steps).filter(|(_, step)| step.changes_members());
            assert_eq!(Vec::from_iter(changing.map(|(number, _)| number)), expected);
        }
    }

    #[test]
    fn each_scheduled_fault_of_a_disk_has_a_failover_at_the_leader_and_at_a_follower() {
        let steps = faults(1, 9, &[Kind::Kill, Kind::HungDisk, Kind::FullDisk], 3);
        let names: Vec<_> = failovers(1, &steps, 3).iter().map(Step::to_string).collect();
        let mut names: Vec<_> = names.iter().filter_map(|name| name.split(',').next()).collect();
        names.sort_unstable();
        let expected = [
            "full-disk at a follower",
            "full-disk at the leader",
            "hung-disk at a follower",
            "hung-disk at the leader",
        ];
        assert_eq!(names, expected);
    }

    #[test]
    fn an_upgrade_keeps_all_faults_and_sends_snapshots_between_the_binaries() {
        for (count, members) in [(0, 3), (1, 5), (40, 7)] {
            let faults = faults(4, count, Kind::value_variants(), members);
            let mut kept = Vec::new();
            let mut is_new = vec![false; members];
            let mut snapshots = Vec::new();
            for step in with_upgrade(&faults, members) {
                if let Step::Upgrade(Upgrade::Replace(member, binary)) = step {
                    is_new[member] = binary == Binary::New;
                } else if let Step::Upgrade(Upgrade::Snapshot(member)) = step {
                    snapshots.push((is_new[member], is_new.iter().filter(|it| **it).count()));
                } else if step.kind().is_some() {
                    kept.push(step);
                }
            }
            assert_eq!(kept, faults);
            assert_eq!(snapshots, [(true, 1), (false, members - 1), (true, members)]);
        }
    }
}
