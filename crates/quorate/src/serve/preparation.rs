//! The steps around a member's start that depend on its data and on its cluster: joining,
//! restoring, and returning after a removal.
//!
//! **Invariant.** Each step derives its progress from the data directory and from the cluster's
//! members, so a member may be killed at any point and started with the same flags.

use std::fmt;
use std::fs::{self, File};
use std::future::pending;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use quorate_backup::data_dir::{files, is_vacant};
use quorate_backup::initial_cluster::Cluster;
use quorate_config::{Settings, address_of};
use quorate_node::{Joined, StoredIdentity, Timing};
use quorate_server::{Host, Server, ServerConfig};
use quorate_tls::Tls;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use rustix::process::geteuid;
use tokio::time::{Instant, sleep, timeout};

use super::REMOVED_FILE;
use crate::cli;

/// The file with the members at the time of `--join`, as `--initial-cluster` would list them.
const JOINED_FILE: &str = "joined";

/// The file that marks a state from `--initial-restore`.
const RESTORED_FILE: &str = "initial-restore";

/// The index of a restored state. The founding entry follows it.
const RESTORED_INDEX: u64 = 1;

/// The time for which a member looks for a running cluster, and the pause until it looks again.
const SEARCH_TIME: Duration = Duration::from_secs(3);

/// The pause before a removed member lists the members again. Each list may cost a login.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// A refused start. The member's data is intact, so the failure is not fatal.
#[derive(Debug)]
pub(crate) struct Refusal(String);

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

/// The validated settings that select the steps.
pub(super) struct Preparation {
    pub(super) settings: Settings,
    pub(super) join_urls: Vec<String>,
}

impl Preparation {
    /// Runs the steps that the settings request, and starts the member.
    pub(super) async fn start(&self, mut config: ServerConfig, host: Host) -> Result<Server> {
        let directory = files(&config.data_dir);
        finish_discarding(&directory)?;
        self.load_joined(&mut config);

        let is_removed = directory.join(REMOVED_FILE).exists() && !config.force_new_cluster;
        if is_removed && self.settings.wait_if_removed == Some(true) {
            await_addition(&mut config, &self.join_urls).await?;
        }
        self.maybe_restore(&mut config).await?;
        let joined = self.maybe_join(&mut config).await?;

        let advertised = config.advertise_peer_urls.clone();
        let server = Server::start(config, host).await?;

        // The member runs without this file too. It then cannot replace a damaged log by itself.
        if let Some(members) = joined
            && let Err(error) = fs::write(directory.join(JOINED_FILE), members)
        {
            tracing::warn!(%error, "cannot store the peer URLs of the other members");
        }

        if self.settings.strict_peer_scheme == Some(true)
            && let Err(refusal) = check_scheme(&server.listed_peer_urls().await, &advertised)
        {
            server.stop().await;
            return Err(refusal.into());
        }

        Ok(server)
    }

    /// Completes if the cluster runs, although this member has nothing but `--initial-restore`.
    ///
    /// The member has then lost its disk while the others were down. They refuse its restored
    /// state. It has acknowledged no entry, so it can discard that state and join them.
    pub(super) async fn until_restore_is_obsolete(
        &self,
        server: &Server,
        directory: &Path,
        peers: &Peers,
    ) {
        let awaits_founding = || server.last_index() == RESTORED_INDEX;

        // An operator's own restore must stay, because it is meant to replace the running cluster.
        let is_own_restore =
            self.settings.initial_restore.is_some() && directory.join(RESTORED_FILE).exists();

        // The index is zero until the member has published its first status.
        while is_own_restore && server.last_index() <= RESTORED_INDEX {
            let is_running = peers.find().await.is_some();

            // A cluster that this member has just founded gets the time to send its first entry.
            sleep(SEARCH_TIME).await;
            if is_running && awaits_founding() {
                return;
            }
        }

        pending::<()>().await;
    }

    /// Restores `--initial-restore`, if this member would otherwise found an empty cluster.
    async fn maybe_restore(&self, config: &mut ServerConfig) -> Result<()> {
        let Some(source) = &self.settings.initial_restore else { return Ok(()) };

        // A directory without an identity can still hold a damaged log.
        let directory = files(&config.data_dir);
        let is_empty = lacks_identity(&config.data_dir)? && is_vacant(&config.data_dir);
        if !is_empty || config.joins || !config.known_rejoin_urls().is_empty() {
            tracing::info!("--initial-restore is ignored, because the cluster already exists");
            return Ok(());
        }

        if Peers::of(config).find().await.is_some() {
            tracing::info!("--initial-restore is ignored, because the cluster runs; joining it");
            config.joins = true;
            return Ok(());
        }

        // An earlier start may have left files without data, which a restore would not replace.
        if directory.exists() {
            check_no_data(&directory, "--initial-restore")?;
            discard(&directory)?;
        }

        tracing::info!("restoring {source}");
        let restored = cli::restore_founder(source, &self.settings, config, RESTORED_FILE).await;
        Ok(restored.map_err(|cause| Refusal(format!("--initial-restore: {cause}")))?)
    }

    /// Uses the members of an earlier `--join` as the initial cluster. A member asks them before it
    /// replaces a damaged log, and after its removal.
    fn load_joined(&self, config: &mut ServerConfig) {
        if self.join_urls.is_empty() || self.settings.initial_cluster.is_some() {
            return;
        }

        let stored = fs::read_to_string(files(&config.data_dir).join(JOINED_FILE));
        if let Ok(cluster) = Cluster::parse(&stored.unwrap_or_default(), self.token()) {
            config.cluster = cluster;
        }
    }

    fn token(&self) -> &str {
        self.settings.initial_cluster_token.as_deref().unwrap_or("etcd-cluster")
    }

    /// Adds a member without data to the cluster of `--join`, and returns that cluster's members.
    async fn maybe_join(&self, config: &mut ServerConfig) -> Result<Option<String>> {
        if self.join_urls.is_empty() || !lacks_identity(&config.data_dir)? {
            return Ok(None);
        }

        let members = Box::pin(cli::join(&self.join_urls, config)).await;
        let members = members.map_err(|cause| Refusal(format!("--join: {cause}")))?;
        config.cluster = Cluster::parse(&members, self.token())?;
        Ok(Some(members))
    }
}

/// The means to ask the members of `--initial-cluster` at their peer ports.
pub(super) struct Peers {
    urls: Vec<String>,
    own_urls: Vec<String>,
    timing: Timing,
    tls: Option<Tls>,
    local_address: Option<IpAddr>,
}

impl Peers {
    pub(super) fn of(config: &ServerConfig) -> Self {
        let others = config.cluster.members.iter().filter(|member| member.name != config.name);

        Self {
            urls: others.flat_map(|member| member.peer_urls.clone()).collect(),
            own_urls: config.advertise_peer_urls.clone(),
            timing: config.timing,
            tls: config.peer_tls.clone(),
            local_address: config.peer_local_address,
        }
    }

    /// Asks the `listed` peers first, because a host that has left can use up the time of a search.
    /// The `known` ones stay, because the list may come from another cluster at the same address.
    fn set_urls(&mut self, known: &[String], listed: &[String]) {
        let unlisted = known.iter().filter(|url| !listed.contains(url));
        self.urls = listed.iter().chain(unlisted).cloned().collect();
    }

    /// Returns the answer of a cluster with a quorum that lists this member's peer URL, if any.
    async fn find(&self) -> Option<Joined> {
        if self.urls.is_empty() {
            return None;
        }

        let Self { urls, own_urls, timing, tls, local_address } = self;
        let search = Joined::find(urls, own_urls, *timing, tls.as_ref(), *local_address);
        timeout(SEARCH_TIME, search).await.ok()?.ok()
    }
}

/// Fails if this process may not write to the data directory, or to the parent that would get it.
pub(super) fn check_writable(data_dir: &Path) -> Result<(), Refusal> {
    let directory = files(data_dir);
    let Some(nearest) = directory.ancestors().find(|path| path.is_dir()) else { return Ok(()) };

    // The start reports any other error.
    let is_denied = access(nearest, Access::WRITE_OK | Access::EXEC_OK) == Err(Errno::ACCESS);
    let Ok(metadata) = nearest.metadata() else { return Ok(()) };
    if !is_denied {
        return Ok(());
    }

    let user = geteuid().as_raw();
    let owner = metadata.uid();
    let top = if nearest.starts_with(data_dir) { data_dir } else { nearest };
    let remedy = if owner == user {
        format!("run 'chmod -R u+rwX {}'", top.display())
    } else {
        format!("run the member as user {owner}, or give the data directory to user {user} (chown)")
    };

    Err(Refusal(format!(
        "the data directory {} cannot be used: the member runs as user {user}, and may not write \
         to {}, which belongs to user {owner}; {remedy}",
        data_dir.display(),
        nearest.display(),
    )))
}

/// Fails if a directory without an identity has a log or a snapshot, which may be the last copy.
/// `flag` is the one that would delete them.
fn check_no_data(directory: &Path, flag: &str) -> Result<()> {
    let context = || format!("cannot list {}", directory.display());

    for entry in fs::read_dir(directory).with_context(context)? {
        let name = entry.with_context(context)?.file_name();
        let is_data = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());

        if ["log-", "snapshot-"].iter().any(is_data) {
            return Err(Refusal(format!(
                "{} has a member's data, but no identity file, and {flag} would replace that \
                 data; see 'quorate snapshot salvage', or move the directory away",
                directory.display()
            ))
            .into());
        }
    }
    Ok(())
}

/// Deletes a member's files. After a crash, they are either complete or gone.
pub(super) fn discard(directory: &Path) -> Result<()> {
    let parent = directory.parent().unwrap_or(Path::new("."));
    fs::rename(directory, discarded(directory))
        .and_then(|()| File::open(parent)?.sync_all())
        .with_context(|| format!("cannot delete {}", directory.display()))?;

    finish_discarding(directory)
}

/// Deletes the files that [`discard`] has moved aside, if there are any.
fn finish_discarding(directory: &Path) -> Result<()> {
    let path = discarded(directory);
    if !path.exists() {
        return Ok(());
    }

    fs::remove_dir_all(&path).with_context(|| format!("cannot delete {}", path.display()))
}

fn discarded(directory: &Path) -> PathBuf {
    directory.with_extension("discarded")
}

/// Returns whether the member must get its id from a cluster. Deletes a log without data, as the
/// start of a joining member does, because a member may be killed before its first entry.
fn lacks_identity(data_dir: &Path) -> Result<bool> {
    let directory = files(data_dir);
    if !directory.is_dir() {
        return Ok(is_vacant(data_dir));
    }

    Ok(StoredIdentity::load(&directory, None)?.is_none())
}

/// Waits until the cluster has a new member at the URL of this removed one, and deletes the data.
async fn await_addition(config: &mut ServerConfig, join_urls: &[String]) -> Result<()> {
    let directory = files(&config.data_dir);
    let removed = StoredIdentity::load(&directory, None)?.map(|stored| stored.member.value());
    if removed.is_none() {
        check_no_data(&directory, "--wait-if-removed")?;
    }

    let mut peers = Peers::of(config);
    let data_dir = config.data_dir.display();
    tracing::warn!(
        peers = peers.urls.join(","),
        "this member was removed from the cluster; it keeps its data until it is added again. To \
         start without that data, or if these peers have left too, empty {data_dir}"
    );

    // Only the cluster that has removed this member has the data. Another one may use its URLs.
    let has_removed = |joined: &Joined| {
        removed.is_none_or(|own| joined.members.removed.iter().any(|id| id.value() == own))
    };

    let known_urls = peers.urls.clone();
    let mut list_at = Instant::now();
    let mut has_warned = false;
    loop {
        // The peers from the time of the join may all have left since.
        if !join_urls.is_empty() && list_at <= Instant::now() {
            list_at = Instant::now() + LIST_INTERVAL;
            match Box::pin(cli::peer_urls_at(join_urls, config)).await {
                Ok(listed_urls) => peers.set_urls(&known_urls, &listed_urls),
                Err(reason) => tracing::warn!(reason, "cannot list the members at --join"),
            }
        }

        match peers.find().await {
            Some(joined) if has_removed(&joined) => break,
            Some(_) if !has_warned => {
                tracing::warn!(
                    "a cluster lists this member's peer URL, but has no record of its removal. It \
                     may be a restored or another cluster, so the data stays. To join it, empty \
                     {data_dir}"
                );
                has_warned = true;
            }
            Some(_) | None => {}
        }
        sleep(SEARCH_TIME).await;
    }

    tracing::warn!("deleting the data of the removed member, because it has been added again");
    config.joins = true;
    discard(&directory)
}

/// Fails if the peers would dial an advertised address, but only with another scheme.
fn check_scheme(listed: &[String], advertised: &[String]) -> Result<(), Refusal> {
    if listed.iter().any(|url| advertised.contains(url)) {
        return Ok(());
    }

    for url in listed {
        if let Some(own) = advertised.iter().find(|own| address_of(own) == address_of(url)) {
            return Err(Refusal(format!(
                "the data lists this member at {url}, but it advertises {own}; use the scheme of \
                 the data for the peer URLs"
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_other_scheme_at_the_same_address_is_refused() {
        let is_refused = |listed: &[&str]| {
            let listed: Vec<_> = listed.iter().map(ToString::to_string).collect();
            check_scheme(&listed, &["https://n1:2380".to_owned()]).is_err()
        };

        assert!(is_refused(&["http://n1:2380"]));
        assert!(!is_refused(&["http://n1:2380", "https://n1:2380"]));
        assert!(!is_refused(&["http://other:2380"]));
        assert!(!is_refused(&[]));
    }
}
