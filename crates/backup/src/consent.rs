//! The user's consent to a backup that lacks some of its data.

use std::fmt;

use quorate_state::salvage::Loss;

use crate::Backup;

/// The number of losses that an error lists.
const LISTED_MAX: usize = 20;

/// The user's decision about a backup with [missing data](Backup::missing).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consent {
    /// Such a backup is refused.
    CompleteOnly,
    /// Its remaining data is restored.
    AllowPartial,
}

impl Consent {
    /// Returns the meaning of `--allow-partial`, or of the corresponding setting.
    #[must_use]
    pub const fn of_flag(is_set: bool) -> Self {
        if is_set { Self::AllowPartial } else { Self::CompleteOnly }
    }
}

/// The error for a backup with missing data.
#[derive(Debug, thiserror::Error)]
pub struct Incomplete {
    /// The number of keys that remain.
    keys: i64,
    missing: Vec<Loss>,
    /// The command or the flag that restores the rest.
    remedy: &'static str,
}

impl Incomplete {
    /// Names the setting of `--initial-restore` instead of the command.
    pub(super) fn at_start(self) -> Self {
        let remedy =
            "--initial-restore-allow-partial (in the chart: startFromSnapshot.allowPartial)";
        Self { remedy, ..self }
    }
}

impl fmt::Display for Incomplete {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the backup is incomplete; {} keys can be restored. It lacks:", self.keys)?;
        for (number, loss) in (1..=LISTED_MAX).zip(&self.missing) {
            write!(f, " ({number}) {loss}.")?;
        }
        if LISTED_MAX < self.missing.len() {
            write!(f, " It has {} more losses.", self.missing.len() - LISTED_MAX)?;
        }

        write!(
            f,
            " A gap can bring back an old value or a deleted key. Use another copy, or restore the \
             rest with {}",
            self.remedy
        )
    }
}

impl Backup {
    /// Checks that no data is missing.
    ///
    /// # Errors
    /// Fails with a text that lists the first losses.
    pub fn check_complete(&self) -> Result<(), Incomplete> {
        if self.missing.is_empty() {
            return Ok(());
        }

        let remedy = "'quorate snapshot restore --allow-partial'";
        Err(Incomplete { keys: self.store.status().keys, missing: self.missing.clone(), remedy })
    }
}
