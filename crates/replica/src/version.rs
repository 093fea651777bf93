//! The releases of quorate, and the version that a cluster follows (see `upgrade`).

use std::fmt;

/// A release of quorate that has changed what members write, send or apply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Release {
    /// The first number of the release.
    pub major: u16,
    /// The second number of the release.
    pub minor: u16,
}

impl Release {
    /// The oldest release that this build supports.
    pub const FIRST: Self = Self { major: 0, minor: 4 };

    /// The release that adds increments, and the deadlines of leases.
    pub const V0_5: Self = Self { major: 0, minor: 5 };

    /// The release that adds transactions that count, and exact times to live.
    pub const V0_6: Self = Self { major: 0, minor: 6 };

    /// The newest release that this build supports.
    pub const CURRENT: Self = Self::V0_6;

    /// Returns the next minor release.
    #[must_use]
    pub const fn next(self) -> Self {
        Self { minor: self.minor + 1, ..self }
    }
}

/// A cluster version. Its two parts rise independently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Version {
    /// The release of quorate whose formats and rules are in effect.
    pub release: Release,
    /// The [version of the state machine](crate::RawStateMachine::version).
    pub machine: u32,
}

impl Version {
    /// The lowest version.
    pub const FIRST: Self = Self { release: Release::FIRST, machine: 0 };

    /// The highest version that this build supports, for a state machine without versions.
    pub const CURRENT: Self = Self { release: Release::CURRENT, machine: 0 };

    /// Returns whether both parts are at least those of `other`.
    #[must_use]
    pub fn covers(self, other: Self) -> bool {
        self.lowest(other) == other
    }

    /// Returns the version as one number, for its encodings.
    #[must_use]
    pub fn to_number(self) -> u64 {
        let Release { major, minor } = self.release;
        u64::from(major) << 48 | u64::from(minor) << 32 | u64::from(self.machine)
    }

    /// Reverses [`Self::to_number`].
    #[must_use]
    #[expect(clippy::cast_possible_truncation, reason = "each cast selects one part")]
    pub const fn from_number(number: u64) -> Self {
        let release = Release { major: (number >> 48) as u16, minor: (number >> 32) as u16 };
        Self { release, machine: number as u32 }
    }

    /// Fails unless a program that supports this version may run at version `needed`.
    pub(crate) fn check(self, needed: Self) -> Result<(), UnsupportedVersion> {
        self.covers(needed).then_some(()).ok_or(UnsupportedVersion { needed, supported: self })
    }

    pub(crate) fn lowest(self, other: Self) -> Self {
        Self { release: self.release.min(other.release), machine: self.machine.min(other.machine) }
    }

    /// Returns the lowest version that covers both.
    #[must_use]
    pub fn highest(self, other: Self) -> Self {
        Self { release: self.release.max(other.release), machine: self.machine.max(other.machine) }
    }
}

impl Default for Version {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.release.major, self.release.minor)?;
        if self.machine == 0 { Ok(()) } else { write!(f, " with state machine {}", self.machine) }
    }
}

/// A cluster version that is too new for this program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster version is {needed}, but this program supports only {supported}. A finalized \
     upgrade cannot be rolled back. Start this member on the same data with a program that \
     supports quorate {needed} or later"
)]
pub struct UnsupportedVersion {
    /// The cluster version.
    pub needed: Version,
    /// The highest version that this program supports.
    pub supported: Version,
}
