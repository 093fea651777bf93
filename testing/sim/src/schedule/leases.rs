//! Generates the lease settings of a run and the limits on its clock faults.
//!
//! A leader with a lease serves reads without contacting its peers. That is correct as long as
//! clock drift stays within the configured bound. In runs with leases, clock faults reach that
//! bound but never exceed it, so no read may be stale. The profile `lease-drift` exceeds the bound
//! to show that it is needed.

use crate::schedule::{Kind, Profile, Random, Settings};
use crate::world::NORMAL_RATE;

const YEAR: u64 = 365 * 24 * 3600 * 1_000_000;

/// The largest backward jump of a bounded clock.
const JUMP_MAX: u64 = 1_000_000;

/// The limits on the clock faults of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clocks {
    /// There are no limits.
    Any,
    /// Rates stay between two bounds, in thousandths. A clock may jump only backwards, and its
    /// member always detects the jump.
    Bound { slowest: u64, fastest: u64 },
}

impl Clocks {
    /// Returns a random clock jump, in microseconds.
    pub(crate) fn jump(self, random: &mut Random) -> i64 {
        match self {
            Self::Any => {
                let by = random.magnitude(1000, YEAR).cast_signed();
                if random.below(3) == 0 { -by } else { by }
            }
            Self::Bound { .. } => -random.magnitude(1000, JUMP_MAX).cast_signed(),
        }
    }

    /// Returns a random rate for a drifting clock.
    pub(crate) fn rate(self, random: &mut Random) -> u64 {
        match self {
            Self::Any => random.between(500, 2000),
            // Prefer the extremes.
            Self::Bound { slowest, fastest } => match random.below(5) {
                0 | 1 => slowest,
                2 | 3 => fastest,
                _ => random.between(slowest, fastest),
            },
        }
    }
}

/// Returns the intensity of a fault kind in the lease profiles, from 0 to 100. These profiles
/// favour clock faults and faults that replace a leader without its knowledge.
pub(crate) fn intensity(kind: Kind, random: &mut Random) -> u64 {
    match kind {
        Kind::CutLeader | Kind::ClockDrift | Kind::Transfer => 100,
        Kind::ClockStop | Kind::ClockJump | Kind::Restart | Kind::Crash => random.magnitude(1, 100),
        Kind::OneWay | Kind::Reset | Kind::Pause | Kind::Jitter | Kind::Membership | Kind::Wipe => {
            random.below(50)
        }
        Kind::Loss
        | Kind::Duplicate
        | Kind::Replay
        | Kind::Damage
        | Kind::Clog
        | Kind::SlowLink
        | Kind::Partition
        | Kind::Partial
        | Kind::CrashAll
        | Kind::CrashLoop
        | Kind::CrashElected
        | Kind::CrashVoters
        | Kind::Late
        | Kind::OldCopy
        | Kind::Rot
        | Kind::RotSnapshot
        | Kind::CutTransfer
        | Kind::Snapshot
        | Kind::CrashInstalling
        | Kind::CrashStarting
        | Kind::LoseFile
        | Kind::Unreadable
        | Kind::Misdirect
        | Kind::LostWrite
        | Kind::SyncError
        | Kind::DiskFull
        | Kind::SlowDisk
        | Kind::Upgrade
        | Kind::StalledDisk => 0,
    }
}

/// Generates the lease settings and returns the limits on clock faults.
pub(crate) fn draw_lease(
    profile: &Profile,
    settings: &mut Settings,
    random: &mut Random,
) -> Clocks {
    let is_leased = random.below(4) == 0;
    let is_noticed = random.below(2) == 0;
    let keeps_bound = match profile {
        Profile::Standard
        | Profile::Mixed
        | Profile::Coordination
        | Profile::Jobs
        | Profile::Priorities
            if is_leased =>
        {
            true
        }
        Profile::Leases => true,
        Profile::LeaseDrift => false,
        Profile::Standard
        | Profile::Mixed
        | Profile::Calm
        | Profile::Storm
        | Profile::Coordination
        | Profile::Jobs
        | Profile::Backup
        | Profile::Space
        | Profile::Values
        | Profile::Priorities
        | Profile::OnDisk
        | Profile::Only(_) => {
            return Clocks::Any;
        }
    };

    settings.cut_is_noticed = is_noticed || !matches!(profile, Profile::Standard | Profile::Mixed);
    let drift = match random.below(3) {
        0 => random.magnitude(10, 300),
        _ => random.between(300, 1000),
    };
    settings.clock_drift = u32::try_from(drift).expect("small");

    // A follower supports the leader for the lease duration plus the drift margin. That time must
    // stay below the shortest election timeout.
    let longest = (settings.election_timeout - 1) * NORMAL_RATE / (NORMAL_RATE + drift) - 1;
    let shortest = settings.heartbeat + 1;
    settings.lease = random.between(shortest.min(longest), longest);
    if !keeps_bound {
        return Clocks::Any;
    }

    // Round the slowest rate up and the fastest rate down, so that their ratio stays within the
    // drift bound.
    let slowest =
        random.between(NORMAL_RATE * NORMAL_RATE / (NORMAL_RATE + drift) + 1, NORMAL_RATE);
    let fastest =
        (slowest * (NORMAL_RATE + drift) / NORMAL_RATE).saturating_sub(1).max(NORMAL_RATE);
    settings.clock_slowest = slowest;
    settings.clock_fastest = fastest;

    Clocks::Bound { slowest, fastest }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Schedule;
    use crate::schedule::fault::Action;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn clocks_of_runs_with_leases_keep_to_the_bound() {
        let mut leased = 0;
        for seed in 0..400 {
            for profile in [Profile::Standard, Profile::Leases] {
                let schedule = Schedule::generate(&profile, seed, Some(60 * SECOND));
                if schedule.settings.lease == 0 {
                    continue;
                }
                leased += 1;

                let settings = &schedule.settings;
                let mut rates = vec![NORMAL_RATE, settings.clock_slowest, settings.clock_fastest];
                for fault in &schedule.faults {
                    if let Action::ClockRate { rate, .. } = &fault.action {
                        rates.push(*rate);
                    }
                    let is_wild = matches!(&fault.action, Action::ClockJump { by: 0.., .. });
                    assert!(!is_wild, "seed {seed}: {fault:?}");
                }

                let slowest = rates.iter().min();
                let fastest = rates.iter().max();
                let (Some(slowest), Some(fastest)) = (slowest, fastest) else { continue };
                let drift = u64::from(schedule.settings.clock_drift);
                assert!(
                    fastest * NORMAL_RATE <= slowest * (NORMAL_RATE + drift),
                    "seed {seed}: {rates:?}"
                );
            }
        }

        assert!(400 < leased, "{leased}");
    }
}
