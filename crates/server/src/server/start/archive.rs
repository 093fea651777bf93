//! The look at `--backup-url` before a member founds a cluster.
//!
//! A member cannot distinguish its first start from a lost disk, but its archive can.

use std::time::Duration;

use quorate_archive::{Target, archive_names};
use quorate_backup::continuous::{self, ArchiveConfig, ArchiveError, BackupConfig, is_archive};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::server::ServerConfig;

/// The time after which a member starts without an answer from its target.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the advice for the operator, if the target has an archive that is newer than the state
/// with which this member would found its cluster.
pub(super) async fn find_newer(config: &ServerConfig) -> Option<String> {
    let BackupConfig::On(own) = &config.backup else { return None };

    // On a new host, DNS or the credentials may need a moment.
    let mut reason = format!("it has not answered within {LIST_TIMEOUT:?}");
    let attempts = async {
        loop {
            match search(config, own).await {
                Ok(advice) => return advice,
                Err(error) => reason = error.to_string(),
            }
            sleep(RETRY_INTERVAL).await;
        }
    };
    if let Ok(advice) = timeout(LIST_TIMEOUT, attempts).await {
        return advice;
    }

    tracing::warn!(reason, "starting without knowing whether --backup-url has a newer archive");
    None
}

async fn search(
    config: &ServerConfig,
    own: &ArchiveConfig,
) -> Result<Option<String>, ArchiveError> {
    if own.location.is_missing().await {
        return Ok(None);
    }
    let Some(restore) = config.initial_restore.clone() else { return find_any(own).await };

    let own = own.clone();
    let comparison = spawn_blocking(move || find_newer_than(&restore.source, &own));
    comparison.await.map_err(ArchiveError::new)?
}

async fn find_any(own: &ArchiveConfig) -> Result<Option<String>, ArchiveError> {
    if archive_names(&own.location).await?.is_empty() {
        return Ok(None);
    }

    let url = own.location.url();
    Ok(Some(format!(
        "this member would found an empty cluster, but its --backup-url already has an archive. \
         Check that the data directory is mounted. To restore that archive, add --initial-restore \
         {url}. For an empty cluster, choose another --backup-url, or begin a new archive there \
         with --backup-new-archive (in the chart: backup.newArchive)"
    )))
}

/// Compares the member's own archives with `source`, the value of `--initial-restore`.
fn find_newer_than(source: &str, own: &ArchiveConfig) -> Result<Option<String>, ArchiveError> {
    let url = own.location.url();
    let mut others = continuous::list(url, &own.key)?;
    let sources = if is_archive(source) { continuous::list(source, &own.key)? } else { Vec::new() };

    others.retain(|other| sources.iter().all(|restored| restored.name != other.name));
    let Some(newest) = others.iter().max_by_key(|other| other.revision) else { return Ok(None) };
    let newest_url = format!("{url}/{}", newest.name);

    // A restore raises the revision, so a cluster that began with this source has the higher one.
    let source_revision = sources.iter().filter_map(|restored| restored.revision).max();
    if source_revision.is_some() && source_revision < newest.revision {
        return Ok(Some(format!(
            "this member would restore {source}, but its --backup-url has the newer archive \
             {newest_url}. To restore that one, pass it to --initial-restore. To return to the \
             older one, choose another --backup-url, or add --backup-new-archive (in the chart: \
             backup.newArchive)"
        )));
    }

    // A file is nearly always older than the archive, also if the operator has just chosen it.
    tracing::warn!(
        "--initial-restore names {source}, but the archive {newest_url} may have newer writes; if \
         this member has lost its disk, restore that archive instead"
    );
    Ok(None)
}
