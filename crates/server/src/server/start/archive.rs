//! The check of `--backup-url` before a member founds a cluster.
//!
//! An empty directory looks the same at a first start and after a lost disk. An existing archive
//! shows that the cluster has run before.

use std::time::Duration;

use quorate_archive::{Target, archive_names};
use quorate_backup::continuous::{
    self, ArchiveConfig, ArchiveError, BackupConfig, End, Location, is_archive,
};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::InitialRestore;
use crate::server::ServerConfig;

/// The time after which a member starts without an answer from its target.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const UNCERTAIN: &str = "starting without knowing whether --backup-url has a newer archive";

/// Returns the advice for the operator, if the target has an archive that is newer than the state
/// with which this member would found its cluster.
pub(super) async fn find_newer(config: &ServerConfig) -> Option<String> {
    let BackupConfig::On(own) = &config.backup else { return None };

    let comparison = match (has_archive(&own.location).await, &config.start.initial_restore) {
        (Ok(false), _) => return None,
        (Ok(true), None) => return Some(advice_for_empty_cluster(own.location.url())),
        (Ok(true), Some(restore)) => {
            let restore = restore.clone();
            let own = own.clone();
            let comparison = spawn_blocking(move || find_newer_than(&restore, &own));
            comparison.await.map_err(ArchiveError::new).flatten()
        }
        (Err(error), _) => Err(error),
    };

    comparison.unwrap_or_else(|reason| {
        tracing::warn!(%reason, "{UNCERTAIN}");
        None
    })
}

async fn has_archive(location: &Location) -> Result<bool, ArchiveError> {
    let mut last_error = ArchiveError::new(format!("it has not answered within {LIST_TIMEOUT:?}"));

    // Retry until the timeout, because DNS or the credentials may not be ready on a new host.
    let attempts = async {
        while !location.is_missing().await {
            match archive_names(location).await {
                Ok(names) => return !names.is_empty(),
                Err(error) => last_error = error,
            }
            sleep(RETRY_INTERVAL).await;
        }

        tracing::info!("{} does not exist yet; if it should, check its mount", location.url());
        false
    };
    timeout(LIST_TIMEOUT, attempts).await.map_err(|_| last_error)
}

fn advice_for_empty_cluster(url: &str) -> String {
    format!(
        "this member would bootstrap an empty cluster, but its --backup-url already has a \
         continuous backup. Check that the data directory is mounted, and start any member that \
         still has data. To restore that backup, see docs/operating/backup.md#restore, or start \
         all initial members once with --initial-restore {url} (in the chart: startFromSnapshot). \
         For an empty cluster, give them another --backup-url, or begin a new archive there with \
         --backup-new-archive (in the chart: backup.newArchive)"
    )
}

/// Compares the member's own archives with the source of `--initial-restore`.
fn find_newer_than(
    restore: &InitialRestore,
    own: &ArchiveConfig,
) -> Result<Option<String>, ArchiveError> {
    let source = &restore.source;
    let End { url, point, notes } = continuous::end(own.location.url(), &own.key)?;
    for reason in notes {
        tracing::warn!(reason, "{UNCERTAIN}");
    }

    // Only warn if the source is a snapshot file. A file is nearly always older than the archive,
    // so a refusal would also block every deliberate restore of a file.
    if !is_archive(source) {
        tracing::warn!(
            "--initial-restore names {source}, but the archive {url} reaches {point}; if that is \
             later, and this member has lost its disk, restore the archive instead"
        );
        return Ok(None);
    }

    // A forgotten `--initial-restore-at` selects the old archive again, and not the one that the
    // restored cluster has written since. If it selects none, the restore fails and explains that.
    let chosen = continuous::chosen_url(source, &own.key, restore.at);
    let source = chosen.as_ref().unwrap_or(source);

    // Read the end of the source after that of the own archive. If both are the same archive, and
    // it is still growing, the other order would make the source look older.
    let restored = continuous::end(source, &own.key)?.point;
    if (point.time, point.revision) <= (restored.time, restored.revision) {
        return Ok(None);
    }

    Ok(Some(format!(
        "this member would restore {source}, which ends with {restored}. But its --backup-url has \
         the newer archive {url}, which ends with {point}. To restore that one, pass it to \
         --initial-restore (in the chart: startFromSnapshot). To return to the older one, choose \
         another --backup-url, or add --backup-new-archive (in the chart: backup.newArchive)"
    )))
}
