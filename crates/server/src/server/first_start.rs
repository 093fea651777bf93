//! The first start of a restored data directory, and the refusals of any first start.
//!
//! A restore defines the members, and `--initial-cluster` has no effect afterwards. If each host
//! of a cluster were restored as a single member, each would silently become its own cluster. The
//! first start therefore compares its settings with those of the restore.
//!
//! **Invariant.** The file `restored` exists from the restore until the member has caught up once,
//! and has adopted its URLs.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use quorate_backup::initial_cluster::{Cluster, InitialMember};
use quorate_backup::restored::Restored;
use quorate_node::internal::{Change, NodeId, Storage};
use quorate_replica::marker::{self, RESTORED};
use quorate_state::{REVISION_BUMP, bump_at};
use tokio::time::sleep;

use super::ServerConfig;
use crate::common::Error;
use crate::member::LocalMember;

/// The advice for a member that finds the remains of other data.
const WITHOUT_REMAINS: &str = "If other members have the data, start with --initial-cluster-state \
                               existing. To start an empty cluster, move those files away";

/// The number of further comparisons after which a bump proceeds without the cluster's time.
const CLOCK_COMPARISONS_MAX: u32 = 10;

/// The pause between two attempts to bump the revision.
const BUMP_PAUSE: Duration = Duration::from_millis(200);

/// The reason why an empty or restored data directory does not start.
#[derive(Debug, thiserror::Error)]
pub enum FirstStartError {
    /// A restore has begun, but not finished.
    #[error(
        "{0} is a restore that was interrupted, has failed or still runs, so this member has no \
         data yet. Repeat 'quorate snapshot restore'. {WITHOUT_REMAINS}"
    )]
    UnfinishedRestore(PathBuf),
    /// Files of etcd exist, but not a database that could be imported.
    #[error(
        "{0} is a file of etcd, but this member has no data, and no database to import. Put \
         member/snap/db back, or restore a backup with 'quorate snapshot restore'. \
         {WITHOUT_REMAINS}"
    )]
    EtcdRemains(PathBuf),
    /// The backup's target has an archive that is newer than the state of the new cluster.
    #[error("{0}")]
    Archive(String),
    /// The member cannot add itself to the cluster.
    #[error("--join: {0}")]
    Join(String),
    /// The backup cannot be restored.
    #[error("--initial-restore: {0}")]
    InitialRestore(String),
    /// The settings list members that the restore lacks.
    #[error(
        "--initial-cluster lists {missing}, but the data directory was restored with only \
         {restored}. The hosts would form separate clusters. Restore again on each host, with its \
         --name and the full --initial-cluster. To start with the restored members anyway, add \
         --keep-restored-members"
    )]
    MembersMissing {
        /// The names that only the settings have.
        missing: String,
        /// The members of the restore.
        restored: String,
    },
    /// The directory was restored for another member.
    #[error(
        "--name is {name}, but the data directory was restored for the member {restored}; restore \
         again with --name {name}, or correct --name and --data-dir"
    )]
    OtherMember {
        /// The name in the settings.
        name: String,
        /// The name in the restore.
        restored: String,
    },
    /// The file cannot be read.
    #[error("{path} cannot be used: {error}; check its owner and the disk, or restore again")]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        error: io::Error,
    },
}

/// The remaining work of the first start after a restore.
#[derive(Debug)]
pub(crate) struct AfterRestore {
    disk: Storage,
    /// The peer URLs that replace those of the restore.
    adopted_urls: Option<Vec<String>>,
    revision_max: Option<i64>,
}

impl AfterRestore {
    /// Warns of the settings that differ from those of the restore on `disk`.
    pub(super) fn new(config: &ServerConfig, disk: Storage, restored: &Restored) -> Self {
        // Only a single member can change its URLs by itself. Several must first reach each other.
        let adopted_urls = if let [only] = &restored.cluster.members[..] {
            urls_to_adopt(config, only)
        } else {
            warn_of_other_id(config, restored.id);
            None
        };

        Self { disk, adopted_urls, revision_max: restored.revision_max }
    }

    /// Returns the highest revision that the restore has seen in any archive.
    pub(super) fn revision_max(&self) -> Option<i64> {
        self.revision_max
    }

    /// Adopts the URLs and removes the file. The member must have caught up.
    pub(crate) async fn finish(self, member: &LocalMember) {
        if let Some(urls) = self.adopted_urls {
            let update = Change::Update { id: NodeId::new(member.identity.id), urls };
            if let Err(error) = member.node.change(update).await {
                tracing::warn!(%error, "cannot adopt the peer URLs; the next start tries again");
                return;
            }
        }

        if let Err(error) = marker::remove(&self.disk, RESTORED) {
            tracing::warn!(%error, "cannot finish the restore; the next start tries again");
        }
    }
}

/// Fails if the directory was restored for another member, or without some configured members.
pub(super) fn check_members(
    config: &ServerConfig,
    restored: &Restored,
) -> Result<(), FirstStartError> {
    // A new name is allowed, unless it belongs to another member of the restore.
    if restored.name != config.name && restored.cluster.member(&config.name).is_some() {
        return Err(FirstStartError::OtherMember {
            name: config.name.clone(),
            restored: restored.name.clone(),
        });
    }

    let missing = missing(&restored.cluster, &config.cluster, &config.name);
    if !missing.is_empty() && !config.start.keep_restored_members {
        return Err(FirstStartError::MembersMissing {
            missing: missing.join(", "),
            restored: restored.cluster.list(),
        });
    }

    Ok(())
}

/// Returns the names of the other configured members that the restore lacks.
fn missing<'a>(restored: &Cluster, configured: &'a Cluster, own: &str) -> Vec<&'a str> {
    // A single member cannot form separate clusters, whatever its name.
    if restored.members.len() == 1 && configured.members.len() == 1 {
        return Vec::new();
    }

    configured
        .members
        .iter()
        .filter(|member| member.name != own && !is_restored(restored, member))
        .map(|member| member.name.as_str())
        .collect()
}

/// Returns whether the restore has a member with the name or with a URL of `configured`.
fn is_restored(restored: &Cluster, configured: &InitialMember) -> bool {
    restored.members.iter().any(|known| {
        known.name == configured.name
            || known.peer_urls.iter().any(|url| configured.peer_urls.contains(url))
    })
}

/// Returns the configured peer URLs, if they must replace those of the only restored member.
fn urls_to_adopt(config: &ServerConfig, restored: &InitialMember) -> Option<Vec<String>> {
    let urls = match config.cluster.member(&config.name) {
        Some(own) => &own.peer_urls,
        None => &config.node.urls,
    };

    if has_moved(restored, urls) { Some(urls.clone()) } else { None }
}

/// Returns whether the configured `urls` of a restored member are usable, and differ from its own.
fn has_moved(restored: &InitialMember, urls: &[String]) -> bool {
    restored.peer_urls != urls && urls.iter().all(|url| is_specific(url))
}

/// Returns false for a wildcard address, which the settings take from a listener by default.
fn is_specific(url: &str) -> bool {
    !url.contains("//0.0.0.0:") && !url.contains("//[::]:")
}

/// Warns if the settings yield another id for this member than the `restored` one.
fn warn_of_other_id(config: &ServerConfig, restored: u64) {
    let Some(own) = config.cluster.member(&config.name) else { return };
    let configured = own.id;

    if configured != restored {
        tracing::warn!(
            "this member was restored with the id {restored:x}, but its settings yield \
             {configured:x}; use the --initial-cluster-token and the peer URLs of the restore. \
             Otherwise, if the member loses its disk, it rejoins only with --initial-cluster-state \
             existing"
        );
    }
}

/// Raises the revision of a restored cluster, before any client can see the old one. Fails if the
/// member stops first.
pub(super) async fn bump_revision(
    member: &LocalMember,
    revision_max: Option<i64>,
) -> Result<(), Error> {
    for attempt in 0.. {
        let read = || member.node.stale_read(|machine| machine.state.awaits_bump());
        let awaits_bump = LocalMember::until_accepted(read).await?;
        if !awaits_bump {
            break;
        }

        // The new revision is derived from the time, so the cluster's time is worth a short wait.
        if member.clock.now().is_none() && attempt < CLOCK_COMPARISONS_MAX {
            sleep(BUMP_PAUSE).await;
            member.compare_clocks().await;
            continue;
        }

        // A failed proposal may still be applied, so the next attempt reads the state again.
        let proposed = propose_bump(member, revision_max).await;
        if proposed.is_err() {
            sleep(BUMP_PAUSE).await;
        }
    }

    Ok(())
}

/// Proposes to raise the revision, and logs the result if the proposal is applied.
async fn propose_bump(member: &LocalMember, revision_max: Option<i64>) -> Result<(), Error> {
    // If two members disagree, the later clock is the safe one for this restore.
    let cluster_time = member.clock.now();
    let time = cluster_time.unwrap_or_else(|| member.clock.latest_wall());

    let before = member.data.reader.revision();
    member.propose_as_system(bump_at(time, revision_max)).await?;
    let revision = member.data.reader.revision();

    // Apply adds this fixed distance if the clock yields no revision above the current one.
    let is_clock_behind = revision == before + REVISION_BUMP;
    if cluster_time.is_none() || is_clock_behind {
        tracing::warn!(
            revision,
            "a clock is wrong, so this restore and another one may use the same revisions; \
             correct the clocks, and restore again before clients connect"
        );
    } else {
        tracing::info!(revision, "raised the revision above those before the restore");
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_members_that_the_restore_lacks_are_missing() {
        let one = "default=http://localhost:1";
        let two = "a=http://a:1,b=http://b:1";

        for (restored, configured, expected) in [
            (one, "a=http://a:1", ""),
            (one, "x=http://x:1", ""),
            (one, two, "b"),
            ("a=http://a:1", "a=http://a:1,b=http://b:1,c=http://c:1", "b c"),
            (two, "a=http://elsewhere:1", ""),
            (two, "a=http://a:1,b=https://b:1", ""),
            (two, "a=http://a:1,renamed=http://b:1", ""),
            (two, "a=http://a:1,c=http://c:1", "c"),
        ] {
            let known = Cluster::parse(restored, "t").unwrap();
            let given = Cluster::parse(configured, "t").unwrap();
            assert_eq!(missing(&known, &given, "a").join(" "), expected, "{restored} {configured}");
        }
    }
}
