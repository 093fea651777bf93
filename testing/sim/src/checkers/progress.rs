//! The check that healed members make progress until they have converged.
//!
//! A run may combine a slow disk with tiny messages, so no deadline suits all runs. Instead, the
//! members may take their time for as long as they advance:
//!
//! - A member that is behind must advance itself. The progress of another one does not excuse it.
//! - While any work remains, some member must advance.
//! - A generous total limit ends the runs that repeat useless work, such as a download.

use std::collections::BTreeMap;
use std::fmt;

use quorate_raft::EntryId;

use crate::workload::Workload;
use crate::world::{Time, World};

const SECOND: Time = 1_000_000;

/// The longest time without progress, unless an election may take longer.
pub(super) const STALL_MAX: Time = 60 * SECOND;

/// The total limit, as a multiple of the longest time without progress.
const TOTAL_FACTOR: Time = 30;

/// The progress of the healed members since some moment.
#[derive(Debug)]
pub(super) struct Progress {
    stall_max: Time,
    since: Time,
    /// The last time at which any member advanced.
    advanced_at: Time,
    members: BTreeMap<usize, Observed>,
}

/// The reason for which members will not converge.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stall {
    /// This member is behind, and does not advance.
    Member { member: usize, duration: Time },
    /// No member advances.
    Cluster { duration: Time },
    /// The members advance, but have reached the total limit.
    Endless { duration: Time },
}

/// The state of one member at a check.
#[derive(Clone, Copy, Debug)]
struct Sample {
    member: usize,
    position: Position,
    /// True if the member has work for which it needs no other follower.
    is_behind: bool,
}

/// The values of which at least one changes when a member advances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Position {
    last: EntryId,
    applied: EntryId,
    /// The parts of checkpoints that the member has received or written.
    parts: u64,
    /// The parts that the leader has written, if the member waits for the leader's checkpoint.
    awaited_parts: u64,
}

#[derive(Debug)]
struct Observed {
    position: Position,
    /// The last time at which the member advanced, or was not behind.
    waits_since: Time,
}

impl Progress {
    fn new(now: Time, stall_max: Time) -> Self {
        Self { stall_max, since: now, advanced_at: now, members: BTreeMap::new() }
    }

    /// Records the samples of one check, and returns a stall if a limit is exceeded.
    fn observe(&mut self, now: Time, samples: &[Sample]) -> Option<Stall> {
        for &Sample { member, position, is_behind } in samples {
            let first = Observed { position, waits_since: now };
            let observed = self.members.entry(member).or_insert(first);

            let has_advanced = observed.position != position;
            if has_advanced {
                self.advanced_at = now;
            }
            if has_advanced || !is_behind {
                *observed = Observed { position, waits_since: now };
            }

            let duration = now - observed.waits_since;
            if self.stall_max < duration {
                return Some(Stall::Member { member, duration });
            }
        }

        if self.stall_max < now - self.advanced_at {
            return Some(Stall::Cluster { duration: now - self.advanced_at });
        }

        let duration = now - self.since;
        (TOTAL_FACTOR * self.stall_max < duration).then_some(Stall::Endless { duration })
    }
}

impl<W: Workload> World<W> {
    /// Returns a check of progress that begins at the time `since`.
    pub(super) fn begin_progress(&self, since: Time) -> Progress {
        // Nobody advances during an election, which may take minutes on slow disks.
        Progress::new(since, STALL_MAX.max(self.election_time()))
    }

    /// Updates `progress` with the present state of `members`. The caller fails the run if this
    /// returns a stall while any work remains.
    pub(super) fn find_stall(&self, progress: &mut Progress, members: &[usize]) -> Option<Stall> {
        let mut samples = Vec::from_iter(members.iter().map(|member| self.sample(*member)));

        // Without a leader, a member cannot advance by itself.
        if let Some((leader, followers)) = self.agreed_leader(members) {
            for sample in samples.iter_mut().filter(|sample| followers.contains(&sample.member)) {
                self.compare_with_leader(sample, leader);
            }
        }

        progress.observe(self.now, &samples)
    }

    fn sample(&self, member: usize) -> Sample {
        let here = &self.members[member];
        let mut position = Position { parts: here.parts, ..Position::default() };
        if let Some(replica) = &here.replica {
            position.last = replica.raft().last();
            position.applied = replica.applied();
        }
        Sample { member, position, is_behind: false }
    }

    /// Completes a sample with the facts that depend on the leader.
    fn compare_with_leader(&self, sample: &mut Sample, leader: usize) {
        let Some(replica) = &self.members[leader].replica else { return };
        let raft = replica.raft();
        let Position { last, applied, .. } = sample.position;

        // A snapshot or a repair may have to wait until the leader has written a checkpoint.
        let is_damaged = self.has_found_damage(sample.member);
        if is_damaged || last.index < raft.base().index {
            sample.position.awaited_parts = self.members[leader].parts;
        }

        // While the leader has unapplied entries, a request may be waiting for a slow quorum.
        let is_leader_idle = replica.applied() == raft.last();
        let has_due_request = is_leader_idle && 0 < self.requests_left(&[sample.member]);

        let lacks_entries = last != raft.last() || applied.index < raft.commit_index();
        sample.is_behind = lacks_entries || is_damaged || has_due_request;
    }
}

impl fmt::Display for Stall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Member { member, duration } => {
                let seconds = duration / SECOND;
                write!(f, "member {} is behind, and has not advanced for {seconds} s", member + 1)
            }
            Self::Cluster { duration } => {
                write!(f, "no member has advanced for {} s", duration / SECOND)
            }
            Self::Endless { duration } => {
                write!(f, "the members are still busy after {} s", duration / SECOND)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a member that has received one part in each second.
    fn slow(member: usize, now: Time) -> Sample {
        let position = Position { parts: now / SECOND, ..Position::default() };
        Sample { member, position, is_behind: true }
    }

    fn stuck(member: usize) -> Sample {
        Sample { member, position: Position::default(), is_behind: true }
    }

    fn current(member: usize) -> Sample {
        Sample { is_behind: false, ..stuck(member) }
    }

    /// Checks the samples of each second, and returns the first stall.
    fn first_stall(samples_at: impl Fn(Time) -> [Sample; 2]) -> Stall {
        let mut progress = Progress::new(0, STALL_MAX);
        let mut times = (0..3600).map(|seconds| seconds * SECOND);
        let stall = times.find_map(|now| progress.observe(now, &samples_at(now)));
        stall.expect("each run ends within an hour")
    }

    #[test]
    fn a_slow_member_does_not_excuse_a_stuck_one() {
        let stall = first_stall(|now| [slow(0, now), stuck(1)]);

        assert_eq!(stall, Stall::Member { member: 1, duration: STALL_MAX + SECOND });
    }

    #[test]
    fn a_slow_member_has_time_until_the_total_limit() {
        let stall = first_stall(|now| [slow(0, now), current(1)]);

        assert_eq!(stall, Stall::Endless { duration: TOTAL_FACTOR * STALL_MAX + SECOND });
    }

    #[test]
    fn work_that_belongs_to_no_member_needs_progress_too() {
        let stall = first_stall(|_| [current(0), current(1)]);

        assert_eq!(stall, Stall::Cluster { duration: STALL_MAX + SECOND });
    }

    #[test]
    fn a_member_that_was_idle_gets_the_whole_time_for_new_work() {
        let work_arrives = 10 * STALL_MAX;
        let is_idle = |now| now <= work_arrives;

        let stall =
            first_stall(|now| [slow(0, now), if is_idle(now) { current(1) } else { stuck(1) }]);

        assert_eq!(stall, Stall::Member { member: 1, duration: STALL_MAX + SECOND });
    }
}
