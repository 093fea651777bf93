//! The settings for automatic compaction, the continuous backup and the progress of watches.

use std::time::Duration;

use quorate_backup::continuous::{ArchiveConfig, BackupConfig, Key, Location};
use quorate_server::{AutoCompaction, MemberSettings};

use crate::{CompactionMode, Problem, Problems, Retention, Settings, duration};

const SECONDS_PER_HOUR: u64 = 3600;

/// The minimum of `--watch-progress-notify-interval`. A smaller value is raised, as in etcd.
const PROGRESS_INTERVAL_MS_MIN: u64 = 100;

/// The maximum of `--watch-progress-notify-interval`: one day.
pub(crate) const PROGRESS_INTERVAL_MS_MAX: u64 = 86_400_000;

/// Returns the history to retain, or `None` if automatic compaction is disabled.
pub(super) fn auto_compaction(settings: &Settings) -> Result<Option<AutoCompaction>, Problem> {
    use CompactionMode::{Periodic, Revision};

    // By default, etcd retains all history.
    if settings.has_etcd_defaults && settings.auto_compaction_retention.is_none() {
        return Ok(None);
    }

    let mode = settings.auto_compaction_mode.unwrap_or_default();
    let compaction = match (mode, settings.auto_compaction_retention) {
        (_, Some(Retention::Number(0) | Retention::Period(Duration::ZERO))) => return Ok(None),
        (Periodic, None) => AutoCompaction::default(),
        (Periodic, Some(Retention::Period(period))) => AutoCompaction::Periodic(period),
        (Periodic, Some(Retention::Number(hours))) => {
            AutoCompaction::Periodic(Duration::from_secs(hours.saturating_mul(SECONDS_PER_HOUR)))
        }
        (Revision, Some(Retention::Number(count))) => AutoCompaction::Revision(count),
        (Revision, Some(Retention::Period(_)) | None) => {
            return Err(Problem::new(
                "auto-compaction-retention",
                "--auto-compaction-mode is revision, which needs a number of revisions",
                "set --auto-compaction-retention to a number such as 10000",
            )
            .involving("auto-compaction-mode"));
        }
    };
    Ok(Some(compaction))
}

/// Returns the setting of the continuous backup, unless it is faulty. Its key is loaded with the
/// other secrets.
pub(super) fn backup(settings: &Settings, problems: &mut Problems) -> Option<BackupConfig> {
    let Settings { backup_url, backup_key_file, backup_retention, .. } = settings;

    let has_unused_key = backup_key_file.is_some() && settings.initial_restore.is_none();
    let url = match backup_url.as_deref() {
        Some("none") => return Some(BackupConfig::Off),
        Some(url) => url,
        None if !has_unused_key && backup_retention.is_none() => {
            return Some(BackupConfig::Unset);
        }
        None => {
            let cause = "--backup-key-file and --backup-retention have no effect";
            let problem = Problem::new("backup-url", cause, "set --backup-url too");
            problems.push(problem.involving("backup-key-file").involving("backup-retention"));
            return None;
        }
    };

    // Both values are checked before either can fail, so that one run reports both problems.
    let location =
        Location::parse(url).map_err(|error| Problem::from_error(error).at_flag("backup-url"));
    let location = problems.check(location);
    let retention = problems.check(backup_retention.as_deref().map(parse_retention).transpose());

    let archive = ArchiveConfig { location: location?, key: Key::default(), retention: retention? };
    Some(BackupConfig::On(archive))
}

/// Parses the retention of the backup, which is at least a second.
fn parse_retention(text: &str) -> Result<Duration, Problem> {
    match duration::with_units(text) {
        Some(retention) if retention.as_secs() > 0 => Ok(retention),
        Some(_) | None => Err(Problem::new(
            "backup-retention",
            format!("--backup-retention '{text}' is invalid"),
            "use a period such as 36h or 7d",
        )),
    }
}

/// Returns the time between progress notifications. Zero selects the default, as in etcd.
pub(super) fn watch_progress_interval(millis: u64) -> Result<Duration, Problem> {
    if millis == 0 {
        return Ok(MemberSettings::default().watch_progress_interval);
    }

    if millis > PROGRESS_INTERVAL_MS_MAX {
        return Err(Problem::new(
            "watch-progress-notify-interval",
            format!("--watch-progress-notify-interval is {millis} ms"),
            format!("it must be at most {PROGRESS_INTERVAL_MS_MAX} ms"),
        ));
    }

    Ok(Duration::from_millis(millis.max(PROGRESS_INTERVAL_MS_MIN)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sources::tests::{settings, with_settings};

    fn plan(text: &str) -> MemberSettings {
        settings("q.toml", &with_settings(text), Some("n1")).unwrap().plan().unwrap().config.member
    }

    #[test]
    fn the_retention_has_the_syntax_of_etcd() {
        let minutes = |count: u64| Some(AutoCompaction::Periodic(Duration::from_secs(60 * count)));
        assert_eq!(plan("").auto_compaction, Some(AutoCompaction::UpTo(Duration::from_hours(1))));

        for (mode, retention, expected) in [
            ("periodic", "'1h'", minutes(60)),
            ("periodic", "2", minutes(120)),
            ("periodic", "'2'", minutes(120)),
            ("periodic", "'5m0s'", minutes(5)),
            ("periodic", "'1.5h'", minutes(90)),
            ("periodic", "0", None),
            ("periodic", "'0s'", None),
            ("revision", "1000", Some(AutoCompaction::Revision(1000))),
            ("revision", "'0'", None),
        ] {
            let text =
                format!("auto-compaction-mode = '{mode}'\nauto-compaction-retention = {retention}");
            assert_eq!(plan(&text).auto_compaction, expected, "{text}");
        }
    }

    #[test]
    fn the_defaults_of_etcd_retain_all_history() {
        let auto_compaction = |text| {
            let given = settings("q.toml", &with_settings(text), Some("n1")).unwrap();
            let plan = Settings { has_etcd_defaults: true, ..given }.plan().unwrap();
            plan.config.member.auto_compaction
        };
        assert_eq!(auto_compaction(""), None);
        assert!(auto_compaction("auto-compaction-retention = 1").is_some());
    }

    #[test]
    fn the_progress_interval_has_a_default_a_minimum_and_an_alias() {
        for (text, millis) in [
            ("", 600_000),
            ("watch-progress-notify-interval = 0", 600_000),
            ("watch-progress-notify-interval = 1", 100),
            ("experimental-watch-progress-notify-interval = 5000", 5000),
        ] {
            assert_eq!(plan(text).watch_progress_interval.as_millis(), millis, "{text}");
        }
    }
}
