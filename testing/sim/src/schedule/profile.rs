//! Profiles, which control the generation of schedules.

use std::str::FromStr;

use crate::schedule::{Kind, Random, leases};
use crate::world::{SECOND, Time};

/// A family of schedules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Profile {
    /// Five members, four clients, and a random mix of faults. Every release must pass this
    /// profile.
    Standard,
    /// Like `Standard`, but with one to seven members.
    Mixed,
    /// No faults at all.
    Calm,
    /// All kinds of faults at their maximum frequency.
    Storm,
    /// Leaders serve reads from leases and are frequently cut off or replaced. Clocks drift up to
    /// the configured bound.
    Leases,
    /// Like `Leases`, but clocks exceed the bound. The resulting stale reads show that the bound is
    /// needed.
    LeaseDrift,
    /// Every run has watches, leases and locks, which only some runs of `Standard` have. Leaders
    /// also change more often.
    Coordination,
    /// Like `Coordination`, but most requests are those of producers and workers.
    Jobs,
    /// The simulation of a continuous backup, with which each run of `Standard` also begins. The
    /// main simulation is calm and short.
    Backup,
    /// The simulation of members with little memory. The main simulation is calm and short.
    Space,
    /// Like `Standard`, but nearly all values lie in tiny files, which are often damaged.
    Values,
    /// Like `Standard`, but three to five members have leader priorities.
    Priorities,
    /// Like `Standard`, but the state is in a database that loses its unsynced data at a crash.
    OnDisk,
    /// One kind of fault at its maximum frequency.
    Only(Kind),
}

/// Kinds of faults that find more bugs together than alone, but are seldom all frequent by chance.
const THEMES: [&[Kind]; 3] = [
    &[Kind::CutTransfer, Kind::Snapshot, Kind::Membership, Kind::CutLeader, Kind::CrashInstalling],
    &[Kind::Membership, Kind::CutLeader, Kind::CrashElected, Kind::Wipe, Kind::Restart],
    &[Kind::SlowDisk, Kind::StalledDisk, Kind::CutLeader, Kind::Reset, Kind::Transfer],
];

/// The error for an unknown profile name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown profile {0:?}; the profiles are {known}", known = Profile::names().join(", "))]
pub struct UnknownProfile(String);

impl Profile {
    /// Returns the names of all profiles.
    #[must_use]
    pub fn names() -> Vec<&'static str> {
        let kinds = Kind::ALL.iter().map(|kind| kind.name());
        let general = ["standard", "mixed", "calm", "storm"];
        let focused = [
            "leases",
            "lease-drift",
            "coordination",
            "jobs",
            "backup",
            "space",
            "values",
            "priorities",
            "on-disk",
        ];
        general.into_iter().chain(focused).chain(kinds).collect()
    }

    /// Returns the name of the profile.
    #[must_use]
    pub fn name(&self) -> String {
        match self {
            Self::Standard => "standard".to_owned(),
            Self::Mixed => "mixed".to_owned(),
            Self::Calm => "calm".to_owned(),
            Self::Storm => "storm".to_owned(),
            Self::Leases => "leases".to_owned(),
            Self::LeaseDrift => "lease-drift".to_owned(),
            Self::Coordination => "coordination".to_owned(),
            Self::Jobs => "jobs".to_owned(),
            Self::Backup => "backup".to_owned(),
            Self::Space => "space".to_owned(),
            Self::Values => "values".to_owned(),
            Self::Priorities => "priorities".to_owned(),
            Self::OnDisk => "on-disk".to_owned(),
            Self::Only(kind) => kind.name().to_owned(),
        }
    }

    /// Returns the frequency of a fault kind for one run, from 0 to 100.
    pub(crate) fn intensity(&self, kind: Kind, random: &mut Random) -> u64 {
        match self {
            // If a run has membership changes, make them frequent enough that even a short run has
            // several.
            Self::Standard | Self::Mixed if kind == Kind::Membership => {
                if random.below(100) < 45 {
                    random.between(40, 100)
                } else {
                    0
                }
            }
            // Upgrades restart each member many times, which hides bugs that need a quiet period.
            Self::Standard | Self::Mixed if kind == Kind::Upgrade => {
                100 * u64::from(random.below(6) == 0)
            }
            Self::Standard | Self::Mixed => {
                // Enable disk damage rarely. A damaged disk is treated as lost until it is
                // replaced, so other disk losses may have to be skipped.
                let is_rare = kind.is_damage() || kind == Kind::Late;
                match random.below(20) {
                    0..10 => 0,
                    10..16 if is_rare => 0,
                    10..19 => random.magnitude(1, 50),
                    _ => 100,
                }
            }
            Self::Coordination if matches!(kind, Kind::CutLeader | Kind::Transfer) => {
                random.between(20, 100)
            }
            Self::Priorities if kind == Kind::Transfer => random.between(20, 100),
            Self::OnDisk if kind == Kind::CrashInstalling => random.between(20, 100),
            Self::Coordination | Self::Values | Self::Priorities | Self::OnDisk => {
                Self::Standard.intensity(kind, random)
            }
            Self::Jobs => Self::Coordination.intensity(kind, random),
            Self::Calm | Self::Backup | Self::Space => 0,
            Self::Storm => 100,
            Self::Leases | Self::LeaseDrift => leases::intensity(kind, random),
            Self::Only(only) if *only == kind => 100,
            Self::Only(_) => 0,
        }
    }

    /// Focuses a third of the standard runs on a theme, and disables half of their other faults.
    pub(crate) fn maybe_focus(&self, intensities: &mut [u64], random: &mut Random) {
        let theme = THEMES.get(random.index(3 * THEMES.len()));
        let Some(theme) = theme
            .filter(|_| matches!(self, Self::Standard | Self::Mixed | Self::Values | Self::OnDisk))
        else {
            return;
        };

        for (kind, intensity) in Kind::ALL.iter().zip(intensities) {
            *intensity = if theme.contains(kind) { 100 } else { *intensity * random.below(2) };
        }
    }

    pub(crate) fn members(&self, random: &mut Random) -> usize {
        match self {
            Self::Standard
            | Self::Calm
            | Self::Storm
            | Self::Leases
            | Self::LeaseDrift
            | Self::Coordination
            | Self::Jobs
            | Self::Values
            | Self::OnDisk
            | Self::Only(_) => 5,
            Self::Mixed => 1 + random.index(7),
            Self::Priorities => 3 + random.index(3),
            Self::Backup | Self::Space => 3,
        }
    }

    /// Returns the default duration of the fault phase.
    pub(crate) fn duration(&self) -> Time {
        match self {
            Self::Standard
            | Self::Mixed
            | Self::Calm
            | Self::Storm
            | Self::Leases
            | Self::LeaseDrift
            | Self::Coordination
            | Self::Jobs
            | Self::Values
            | Self::Priorities
            | Self::OnDisk
            | Self::Only(_) => 60 * SECOND,
            Self::Backup | Self::Space => SECOND,
        }
    }
}

impl FromStr for Profile {
    type Err = UnknownProfile;

    fn from_str(name: &str) -> Result<Self, UnknownProfile> {
        match name {
            "standard" => Ok(Self::Standard),
            "mixed" => Ok(Self::Mixed),
            "calm" => Ok(Self::Calm),
            "storm" => Ok(Self::Storm),
            "leases" => Ok(Self::Leases),
            "lease-drift" => Ok(Self::LeaseDrift),
            "backup" => Ok(Self::Backup),
            "space" => Ok(Self::Space),
            "coordination" => Ok(Self::Coordination),
            "jobs" => Ok(Self::Jobs),
            "values" => Ok(Self::Values),
            "priorities" => Ok(Self::Priorities),
            "on-disk" => Ok(Self::OnDisk),
            _ => match name.parse() {
                Ok(kind) => Ok(Self::Only(kind)),
                Err(()) => Err(UnknownProfile(name.to_owned())),
            },
        }
    }
}
