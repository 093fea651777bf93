//! The first start of a data directory.
//!
//! A member without data founds an empty cluster. It must not do so beside the remains of a restore
//! or of etcd, because its clients would then see an empty store in place of the real one.
//!
//! A restore defines the members, and `--initial-cluster` has no effect afterwards. If each host
//! of a cluster were restored as a single member, each would silently become its own cluster. The
//! first start therefore compares its settings with those of the restore.
//!
//! **Invariant.** The file `restored` exists from the restore until the member has caught up once,
//! and has adopted its URLs.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_node::{Change, NodeId};

use quorate_state::{REVISION_BUMP, bump_at};
use tokio::time::sleep;

use super::ServerConfig;
use crate::backup::restored::Restored;
use crate::common::data_dir::{ORIGINAL, PARTIAL, files, is_vacant, wal_files};
use crate::common::initial_cluster::{Cluster, InitialMember};
use crate::member::LocalMember;

/// The advice for a member that finds the remains of other data.
const WITHOUT_REMAINS: &str = "If other members have the data, start with --initial-cluster-state \
                               existing. To start an empty cluster, move those files away";

/// The reason why an empty or restored data directory does not start.
#[derive(Debug, thiserror::Error)]
pub enum FirstStartError {
    /// A restore has begun, but not finished.
    #[error(
        "{0} is a restore that was interrupted or still runs, so this member has no data yet. \
         Repeat 'quorate snapshot restore'. {WITHOUT_REMAINS}"
    )]
    UnfinishedRestore(PathBuf),
    /// Files of etcd exist, but not a database that could be imported.
    #[error(
        "{0} is a file of etcd, but this member has no data, and no database to import. Put \
         member/snap/db back, or restore a backup with 'quorate snapshot restore'. \
         {WITHOUT_REMAINS}"
    )]
    EtcdRemains(PathBuf),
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

/// The remaining work of a first start.
#[derive(Debug)]
pub(crate) struct FirstStart {
    path: PathBuf,
    /// The peer URLs that replace those of the restore.
    adopted_urls: Option<Vec<String>>,
    revision_max: Option<i64>,
}

impl FirstStart {
    /// Compares the settings with those of the restore. Returns `None` unless this is the first
    /// start of a restored directory.
    pub(crate) fn check(config: &ServerConfig) -> Result<Option<Self>, FirstStartError> {
        check_remains(config)?;

        let path = files(&config.data_dir).join(Restored::FILE);
        let Restored { name, id, cluster: restored, revision_max } = match Restored::read(&path) {
            Ok(found) => found,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(FirstStartError::Unreadable { path, error }),
        };
        if name != config.name && restored.member(&config.name).is_some() {
            return Err(FirstStartError::OtherMember { name: config.name.clone(), restored: name });
        }
        let missing = missing(&restored, &config.cluster, &config.name);
        if !missing.is_empty() && !config.keep_restored_members {
            let (missing, restored) = (missing.join(", "), restored.list());
            return Err(FirstStartError::MembersMissing { missing, restored });
        }
        let own = config.cluster.member(&config.name);
        let urls = own.map_or(&config.advertise_peer_urls, |own| &own.peer_urls);
        let adopted_urls = if let [only] = &restored.members[..] {
            (only.peer_urls != *urls && urls.iter().all(|url| is_specific(url)))
                .then(|| urls.clone())
        } else {
            warn_of_other_urls(&restored, &config.cluster);
            if let Some(own) = own.filter(|own| own.id != id) {
                warn_of_other_id(id, own.id);
            }
            None
        };
        Ok(Some(Self { path, adopted_urls, revision_max }))
    }

    /// Returns the highest revision that the restore has seen in any archive.
    pub(super) fn revision_max(&self) -> Option<i64> {
        self.revision_max
    }

    /// Adopts the URLs and removes the file. The member must have caught up.
    pub(crate) async fn finish(self, member: &LocalMember) {
        if let Some(urls) = self.adopted_urls
            && let Err(error) =
                member.node.change(Change::Update { id: NodeId::new(member.id), urls }).await
        {
            tracing::warn!(%error, "cannot adopt the peer URLs; the next start tries again");
            return;
        }
        let directory = self.path.parent().unwrap_or(Path::new("."));
        let removed = fs::remove_file(&self.path).and_then(|()| File::open(directory)?.sync_all());
        if let Err(error) = removed {
            tracing::warn!(%error, "cannot remove {}; remove it manually", self.path.display());
        }
    }
}

/// Fails if the member would found an empty cluster, although other files show that data exists.
fn check_remains(config: &ServerConfig) -> Result<(), FirstStartError> {
    let data_dir = &config.data_dir;
    let joins = config.joins || !quorate_node::rejoin_urls(&files(data_dir)).is_empty();
    if joins || !is_vacant(data_dir) {
        return Ok(());
    }

    let partial = data_dir.join(PARTIAL);
    if partial.exists() {
        return Err(FirstStartError::UnfinishedRestore(partial));
    }

    let database = Some(data_dir.join(ORIGINAL)).filter(|path| path.exists());
    let log = wal_files(&config.etcd_wal_dir).unwrap_or_default().pop();
    database.or(log).map_or(Ok(()), |path| Err(FirstStartError::EtcdRemains(path)))
}

/// Returns the names of the other configured members that the restore lacks. A restored member
/// matches by its name or by a URL.
fn missing<'a>(restored: &Cluster, configured: &'a Cluster, own: &str) -> Vec<&'a str> {
    if restored.members.len() == 1 && configured.members.len() == 1 {
        return Vec::new();
    }
    let is_restored = |member: &InitialMember| {
        let mut urls = restored.members.iter().flat_map(|known| &known.peer_urls);
        restored.member(&member.name).is_some() || urls.any(|url| member.peer_urls.contains(url))
    };
    let missing = configured.members.iter().filter(|it| it.name != own && !is_restored(it));
    missing.map(|member| member.name.as_str()).collect()
}

/// Returns false for a wildcard address, which the settings take from a listener by default.
fn is_specific(url: &str) -> bool {
    !url.contains("//0.0.0.0:") && !url.contains("//[::]:")
}

fn warn_of_other_id(restored: u64, configured: u64) {
    tracing::warn!(
        "this member was restored with the id {restored:x}, but its settings yield \
         {configured:x}; use the --initial-cluster-token and the peer URLs of the restore. \
         Otherwise, if the member loses its disk, it rejoins only with --initial-cluster-state \
         existing"
    );
}

fn warn_of_other_urls(restored: &Cluster, configured: &Cluster) {
    for InitialMember { name, peer_urls, .. } in &configured.members {
        if let Some(known) = restored.member(name)
            && known.peer_urls != *peer_urls
            && peer_urls.iter().all(|url| is_specific(url))
        {
            tracing::warn!(
                "{name} was restored with the peer URL {}, so its setting {} is ignored; if the \
                 members cannot connect, restore again with the new URLs",
                known.peer_urls.join(","),
                peer_urls.join(",")
            );
        }
    }
}

/// Raises the revision of a restored cluster, before any client can see the old one. Returns false
/// if the member stops first.
pub(super) async fn bump_revision(member: &LocalMember, revision_max: Option<i64>) -> bool {
    /// The number of further comparisons after which a member proceeds without the cluster's time.
    const COMPARISONS_MAX: u32 = 10;
    const PAUSE: Duration = Duration::from_millis(200);

    for attempt in 0.. {
        match member.node.stale_read(|machine| machine.state.awaits_bump()).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(_) => return false,
        }

        if member.clock.now().is_none() && attempt < COMPARISONS_MAX {
            sleep(PAUSE).await;
            member.compare_clocks().await;
            continue;
        }

        // If two members disagree, the later clock is the safe one for this restore.
        let time = member.clock.now();
        let bump = bump_at(time.unwrap_or_else(|| member.clock.latest_wall()), revision_max);
        let before = member.reader.revision();
        if member.propose_as_system(bump).await.is_err() {
            sleep(PAUSE).await;
            continue;
        }

        let revision = member.reader.revision();
        if time.is_none() || revision == before + REVISION_BUMP {
            tracing::warn!(
                revision,
                "a clock is wrong, so this restore and another one may use the same revisions; \
                 correct the clocks, and restore again before clients connect"
            );
        } else {
            tracing::info!(revision, "raised the revision above those before the restore");
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_other_members_that_the_restore_lacks_are_missing() {
        let (one, two) = ("default=http://localhost:1", "a=http://a:1,b=http://b:1");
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
            let [known, given] = [restored, configured].map(|it| Cluster::parse(it, "t").unwrap());
            assert_eq!(missing(&known, &given, "a").join(" "), expected, "{restored} {configured}");
        }
    }
}
