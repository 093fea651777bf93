//! The schedule of the changes of the members. It depends only on the seed.

use std::fmt;
use std::time::Duration;

use fastrand::Rng;

/// The number of members by which the cluster may exceed its initial size.
pub(crate) const GROWTH_MAX: usize = 2;

/// The changes of one round. It has as many removals as additions, so it can always be completed.
const ROUND: [Action; 10] = [
    Action::Join,
    Action::Add,
    Action::AddLearner,
    Action::Remove,
    Action::Remove,
    Action::Remove,
    Action::Empty(Entry::Join),
    Action::Empty(Entry::Existing),
    Action::MoveStopped,
    Action::MoveRunning,
];

/// A change of one member, and the stops that interrupt it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) action: Action,
    /// The distance of the member from the leader, in the list of voters. An addition ignores it.
    pub(crate) target: usize,
    /// The stop during each `member` command of the change.
    pub(crate) command_stop: Option<Stop>,
    /// The stops after the member's start, one after the other.
    pub(crate) start_stops: [Option<Stop>; 2],
}

/// The kind of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// A new member adds itself with `--join`.
    Join,
    /// A new member starts after `member add`.
    Add,
    /// A new member starts after `member add --learner`, and `member promote` follows.
    AddLearner,
    Remove,
    /// A member is killed, and starts without its data directory.
    Empty(Entry),
    /// A member stops before `member update`, and starts at its new peer URL.
    MoveStopped,
    /// A member restarts at its new peer URL after `member update`.
    MoveRunning,
}

/// The setting with which an empty member finds its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Entry {
    Join,
    Existing,
}

/// The end of a process, which then starts again with the same command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stop {
    pub(crate) cause: Cause,
    pub(crate) moment: Moment,
}

/// The cause of a stop. If the run cannot cut the power, SIGKILL replaces each loss of power.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Signal(Victim, StopSignal),
    PowerLoss(Victim),
    PowerLossAll,
}

/// The process that a stop ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Victim {
    /// The changing member, or the leader if that member does not run.
    Member,
    Leader,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopSignal {
    Kill,
    Terminate,
}

/// The time of a stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Moment {
    After(Duration),
    /// The changing member has reached or passed this phase.
    At(Phase),
}

/// The progress of a member that has started empty, as its directory shows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    Empty,
    FirstFiles,
    Download,
    ValueDownload,
    /// The directory has a whole checkpoint, which the member may still have to install.
    Checkpoint,
}

/// Returns `count` changes for a cluster that begins with `founders` members, and never has fewer.
pub(crate) fn schedule(seed: u64, count: usize, founders: usize) -> Vec<Change> {
    let mut random = Rng::with_seed(seed);
    let sizes = founders..=founders + GROWTH_MAX;
    let mut size = founders;
    let mut round = Vec::new();
    let mut changes = Vec::new();

    while changes.len() < count {
        if round.is_empty() {
            round.extend(ROUND);
            random.shuffle(&mut round);
        }

        let next = round.iter().position(|action| sizes.contains(&action.size_after(size)));
        let action = round.remove(next.expect("a round ends with the size of its start"));
        changes.push(Change::draw(&mut random, action, size));
        size = action.size_after(size);
    }
    changes
}

impl Change {
    fn draw(random: &mut Rng, action: Action, size: usize) -> Self {
        let target = if random.u8(..3) == 0 { 0 } else { random.usize(1..size) };

        // A removal has no start, so only its command can be interrupted.
        let stop_percent = if action == Action::Remove { 75 } else { 25 };
        let mut command_stop = None;
        if random.u8(..100) < stop_percent {
            let delay = Duration::from_millis(random.u64(..30));
            command_stop = Some(Stop::draw(random, Moment::After(delay)));
        }

        let first = Stop::draw_for_start(random, action);
        let second = random.bool().then(|| Stop::draw_for_start(random, action));
        Self { action, target, command_stop, start_stops: [Some(first), second] }
    }
}

impl Action {
    const fn size_after(self, size: usize) -> usize {
        match self {
            Self::Join | Self::Add | Self::AddLearner => size + 1,
            Self::Remove => size - 1,
            Self::Empty(_) | Self::MoveStopped | Self::MoveRunning => size,
        }
    }
}

impl Stop {
    fn draw(random: &mut Rng, moment: Moment) -> Self {
        let victim = if random.u8(..4) == 0 { Victim::Leader } else { Victim::Member };
        let cause = match random.u8(..8) {
            0..3 => Cause::Signal(victim, StopSignal::Kill),
            3..5 => Cause::Signal(victim, StopSignal::Terminate),
            5..7 => Cause::PowerLoss(victim),
            7.. => Cause::PowerLossAll,
        };
        Self { cause, moment }
    }

    fn draw_for_start(random: &mut Rng, action: Action) -> Self {
        let phases = [Phase::FirstFiles, Phase::Download, Phase::ValueDownload, Phase::Checkpoint];
        let has_data = matches!(action, Action::MoveStopped | Action::MoveRunning);

        let moment = if has_data || random.u8(..3) == 0 {
            // The time of a start depends on the build and the machine, so the scale varies too.
            let delay_ms_max = 1_u64 << random.u32(5..10);
            Moment::After(Duration::from_millis(random.u64(..delay_ms_max)))
        } else {
            Moment::At(phases[random.usize(..phases.len())])
        };
        Self::draw(random, moment)
    }
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let role = if self.target == 0 { "the leader" } else { "a follower" };
        match self.action {
            Action::Join => f.write_str("add a member with --join"),
            Action::Add => f.write_str("add a member with 'member add'"),
            Action::AddLearner => f.write_str("add a learner, and promote it"),
            Action::Remove => write!(f, "remove {role}"),
            Action::Empty(Entry::Join) => write!(f, "empty {role}, and start it with --join"),
            Action::Empty(Entry::Existing) => {
                write!(f, "empty {role}, and start it with --initial-cluster-state existing")
            }
            Action::MoveStopped => write!(f, "stop {role}, and update its peer URL"),
            Action::MoveRunning => write!(f, "update the peer URL of {role}, and restart it"),
        }
    }
}

impl fmt::Display for StopSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Kill => "SIGKILL",
            Self::Terminate => "SIGTERM",
        })
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Empty => "no files",
            Self::FirstFiles => "its first files",
            Self::Download => "a partial download",
            Self::ValueDownload => "a partial download with value files",
            Self::Checkpoint => "a checkpoint",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_changes() {
        assert_eq!(schedule(1, 5, 3), schedule(1, 30, 3)[..5]);
        assert_ne!(schedule(1, 30, 3), schedule(2, 30, 3));
    }

    #[test]
    fn each_round_has_every_action_and_keeps_the_size_within_its_limits() {
        let mut size = 3;
        for round in schedule(1, 100 * ROUND.len(), size).chunks(ROUND.len()) {
            for action in ROUND {
                assert!(round.iter().any(|change| change.action == action), "{action:?}");
            }

            for change in round {
                assert!(change.target < size);
                size = change.action.size_after(size);
                assert!((3..=5).contains(&size), "{size}");
            }
        }
    }
}
