//! The verdict on a member's part in the backup. The status, the metrics and `doctor` show it.

use std::time::Duration;

use quorate_proto::entry::ArchiveRecord;
use quorate_state::Backups;

use crate::objects::Archive;
use crate::objects::names::archive_name;
use crate::{Error, Key, Progress, Target};

/// The age above which the archive is late, or a request is stuck, even without an error.
const AGE_MAX: Duration = Duration::from_mins(1);

/// A reason why the backup may not restore the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Problem {
    /// The cluster has a backup, but this member lacks the setting.
    Unset,
    /// This member cannot use the target.
    Target,
    /// The key file no longer has the key that this member uses.
    KeyReplaced,
    /// Another member has another URL or key than this leader.
    Differs,
    /// Objects have disappeared or are damaged, and are not replaced yet.
    Lost,
    /// The archive lacks writes that are over a minute old, or its listing takes that long.
    Late,
    /// Another archive in the target has entries that this cluster lacks.
    Newer,
    /// This leader cannot promise any point yet.
    Pending,
    /// Some points within the retention are not in the archive.
    Gap,
}

impl Problem {
    /// All problems.
    pub const ALL: [Self; 9] = [
        Self::Unset,
        Self::Target,
        Self::KeyReplaced,
        Self::Differs,
        Self::Lost,
        Self::Late,
        Self::Newer,
        Self::Pending,
        Self::Gap,
    ];

    /// Returns the name in the status and in the metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Unset => "unset",
            Self::Target => "target",
            Self::KeyReplaced => "key_replaced",
            Self::Differs => "differs",
            Self::Lost => "lost",
            Self::Late => "late",
            Self::Newer => "newer",
            Self::Pending => "pending",
            Self::Gap => "gap",
        }
    }

    /// Returns true for a failure, and false for a warning.
    #[must_use]
    pub fn is_failure(self, is_leader: bool) -> bool {
        match self {
            Self::Unset => is_leader,
            Self::Target | Self::KeyReplaced | Self::Differs | Self::Lost | Self::Late => true,
            Self::Newer | Self::Pending | Self::Gap => false,
        }
    }

    /// Returns the cause and the remedy. They reveal nothing about the target.
    #[must_use]
    pub fn describe(self, member: &str) -> String {
        match self {
            Self::Unset => format!(
                "{member} has no --backup-url, so nothing is uploaded while it leads. Set it, or \
                 end the backup with --backup-url=none on all members."
            ),
            Self::Target => {
                format!("{member} cannot use the backup's target. Its log has the cause.")
            }
            Self::KeyReplaced => format!(
                "The --backup-key-file of {member} no longer has the backup's key. Put that key \
                 back, or restart all members to begin a new archive."
            ),
            Self::Differs => format!(
                "{member} and another member differ in --backup-url or in the key. Make them equal."
            ),
            Self::Lost => format!(
                "The continuous backup has lost objects, and {member} is replacing them. Read its \
                 log, and check who else changes the target."
            ),
            Self::Late => format!(
                "{member} has waited over a minute for the backup's target. Check the target and \
                 the link to it."
            ),
            Self::Newer => format!(
                "Another archive at the --backup-url may have newer data, which this cluster \
                 lacks. Keep that archive, which the log of {member} names, and see \
                 docs/operating/backup.md#if-the-backup-has-newer-data."
            ),
            Self::Pending => format!("{member} has not completed its first upload yet."),
            Self::Gap => format!(
                "The continuous backup does not cover the whole retention period. Read the log of \
                 {member}; 'quorate snapshot status' lists the periods that remain."
            ),
        }
    }
}

/// The facts that one member has about the backup.
#[derive(Clone, Copy, Debug)]
pub struct Observations<'a> {
    /// The replicated knowledge.
    pub backups: &'a Backups,
    /// The hash of this member's URL and key, if it has a backup.
    pub target: Option<u64>,
    /// The progress of the uploads, if this member performs them.
    pub progress: Option<&'a Progress>,
    /// True if this member's last look at the target failed.
    pub cannot_see_archive: bool,
    /// True if the key file differs from the key in use.
    pub is_key_replaced: bool,
    /// The monotonic clock of the runner.
    pub now: Duration,
}

impl Observations<'_> {
    /// Returns the problems, in the order of [`Problem::ALL`].
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        Problem::ALL.into_iter().filter(|problem| self.has(*problem)).collect()
    }

    fn has(&self, problem: Problem) -> bool {
        let settings = self.backups.settings();
        let progress = self.progress;

        match problem {
            Problem::Unset => self.target.is_none() && !settings.is_empty(),
            Problem::Target => {
                let has_errors = progress.is_some_and(|progress| !progress.errors.is_empty());
                self.cannot_see_archive || has_errors
            }
            Problem::KeyReplaced => self.is_key_replaced,
            Problem::Differs => {
                progress.is_some() && settings.iter().any(|member| member.target != self.target)
            }
            Problem::Lost => progress.is_some_and(|progress| progress.has_lost_objects),
            Problem::Late => progress.is_some_and(|progress| self.is_late(progress)),
            Problem::Newer => {
                let record = self.target.and_then(|target| self.backups.archive(target));
                progress.is_some() && record.is_some_and(|record| record.newer.is_some())
            }
            Problem::Pending => progress.is_some_and(|progress| progress.promise.is_none()),
            Problem::Gap => progress.is_some_and(|progress| progress.has_gap),
        }
    }

    fn is_late(&self, progress: &Progress) -> bool {
        let is_listing_stuck = progress.listing_since.is_some_and(|time| time + AGE_MAX < self.now);
        is_listing_stuck || AGE_MAX < progress.age(self.now)
    }
}

/// Checks that a follower sees the archive of a record, which must have a period.
///
/// # Errors
/// Fails if the target does, or if it lacks that archive.
pub async fn probe(
    target: &impl Target,
    key: &dyn Key,
    record: ArchiveRecord,
) -> Result<(), Error> {
    let archive = Archive::new(target, key, archive_name(record.id, key));
    if archive.list().await?.checkpoints.is_empty() {
        let advice = "check that all members use the same server or share";
        return Err(Error::new(format!("{} has no checkpoint; {advice}", archive.url())));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_leader_is_late_if_the_target_does_not_answer_a_listing() {
        let now = Duration::from_mins(10);
        let is_late = |listing_since| {
            let progress =
                Progress { complete_at: Some(now), listing_since, ..Progress::default() };
            let observations = Observations {
                backups: &Backups::default(),
                target: Some(1),
                progress: Some(&progress),
                cannot_see_archive: false,
                is_key_replaced: false,
                now,
            };
            observations.has(Problem::Late)
        };

        assert!(!is_late(None));
        assert!(!is_late(Some(now - AGE_MAX / 2)));
        assert!(is_late(Some(now - 2 * AGE_MAX)));
    }
}
