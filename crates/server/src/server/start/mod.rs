//! The server's part of a start: etcd's directory layout, `--join`, the import and the backups.
//!
//! [`Start`] runs the loop, and calls these [`Steps`] when a rule needs them.

mod archive;
mod force_request;
mod ignored_members;
mod initial_restore;

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_backup::continuous::BackupConfig;
use quorate_backup::data_dir::{DataDir, Remains};
use quorate_backup::etcd::import_directory;
use quorate_backup::initial_cluster::Cluster;
use quorate_backup::restored::Restored;
use quorate_log::Disk;
use quorate_node::StartError;
use quorate_node::internal::start::{Decision, Ids, Inspection, Start, Steps};
use quorate_node::internal::{NodeConfig, Platform, Storage};
use quorate_replica::marker::RESTORED;
use quorate_replica::start::{
    Action, Directory, Force, Mode, Restore, Rule, Settings, unused_restore,
};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use self::force_request::ForceRequest;
pub use self::initial_restore::InitialRestore;
pub(super) use self::initial_restore::ProvisionalRestore;
use super::first_start::{AfterRestore, FirstStartError, check_members};
use super::node::node_config;
use super::{ServerConfig, ServerError};
use crate::member::LocalMember;

/// The pause before a removed member lists the members again. Each list may cost a login.
const LIST_INTERVAL: Duration = Duration::from_secs(60);

/// The calls of `--join` to the client URLs of a cluster. An error is a text for the operator.
pub trait JoinClient: Debug + Send + Sync {
    /// Adds the member unless the cluster lists it, and returns all members.
    fn add<'a>(&'a self, config: &'a ServerConfig) -> BoxFuture<'a, Result<Cluster, String>>;

    /// Returns the peer URLs of the other members.
    fn peer_urls<'a>(
        &'a self,
        config: &'a ServerConfig,
    ) -> BoxFuture<'a, Result<Vec<String>, String>>;
}

/// A member whose log can be opened.
pub(super) struct Prepared {
    pub(super) node: NodeConfig,
    pub(super) first_start: Option<AfterRestore>,
    pub(super) provisional_restore: Option<ProvisionalRestore>,
    /// The last rule that has applied.
    pub(super) rule: Rule,
    /// True if `--force-new-cluster` is set, and is not ignored.
    pub(super) forces_new_cluster: bool,
    /// The request that is served once the log is open.
    pub(super) force_request: Option<ForceRequest>,
}

/// Follows the rules of a start until the member's log can be opened.
pub(super) async fn prepare(
    config: &mut ServerConfig,
    platform: Platform,
) -> Result<Prepared, ServerError> {
    let force_request = ForceRequest::accept(config, &platform)?;
    let node = node_config(config, platform.clone());
    let settings = settings(config);
    let name = config.name.clone();
    let trusts_contacts = config.start.rejoin_urls.is_empty();

    let steps = ServerSteps { config, platform, list_at: Instant::now() };
    let mut start = Start::new(node, settings, Ids::Derived, name, steps);
    start.trusts_contacts = trusts_contacts;
    let decision = start.run().await;
    if let (Some(request), Err(error)) = (&force_request, &decision) {
        request.on_failure(error)?;
    }
    let Decision { rule, directory } = decision?;
    let node = start.into_config();

    let is_provisional = rule.action.is_resume()
        && matches!(directory, Directory::Data { restore: Restore::Provisional, .. });
    if settings.restores && !is_provisional {
        tracing::info!("--initial-restore is ignored, because the cluster already exists");
    }

    let restored = read_restored(DataDir { platform: &node.platform, path: &config.data_dir })?;
    let first_start = restored.map(|(disk, restored)| AfterRestore::new(config, disk, &restored));

    // Watch for a running cluster only if the next start would discard this restore (rule 7).
    // Otherwise the member would restart with the same data, again and again.
    let may_be_obsolete = is_provisional && settings.restores && settings.force == Force::No;
    let provisional_restore = may_be_obsolete.then(|| ProvisionalRestore::of(&node));

    let was_forced = matches!(directory, Directory::Data { markers, .. } if markers.is_forced);
    let forces_new_cluster =
        config.node.force_new_cluster && (!was_forced || rule.action == Action::ForceAgain);

    Ok(Prepared { node, first_start, provisional_restore, rule, forces_new_cluster, force_request })
}

/// Logs how a member has started, and warns if `--initial-cluster` or `--join` has no effect.
pub(super) async fn log_outcome(config: &ServerConfig, rule: Rule, member: &LocalMember) {
    let outcome = if rule.action.is_resume() {
        "resuming with the identity and the members in the data directory"
    } else if rule.action == Action::Found {
        "the data directory is empty; starting as an initial member"
    } else {
        "the data directory is empty; joining the existing cluster"
    };
    tracing::info!("{outcome} (rule {} in docs/internals/start.md)", rule.number);

    if rule.action.is_resume() {
        ignored_members::warn(config, member).await;
    }

    // Warn if the member has `--join`, but resumes a cluster in which it is alone. The operator has
    // probably forgotten the flag at the first start, and so has founded a separate cluster.
    if rule.action != Action::Resume
        || config.start.join_client.is_none()
        || config.node.force_new_cluster
    {
        return;
    }
    if let Ok([only]) = member.node.members().await.as_deref()
        && only.id == member.identity.id
    {
        let data_dir = config.data_dir.display();
        tracing::warn!(
            "--join is ignored, because {data_dir} has a cluster whose only member is this one; \
             to join another cluster, stop this member and move that directory away"
        );
    }
}

/// Fails if the settings conflict with those of the restore that has written the data directory.
pub(super) fn check_restore(config: &ServerConfig) -> Result<(), ServerError> {
    let data_dir = DataDir { platform: &Platform::Real, path: &config.data_dir };
    if let Some((_, restored)) = read_restored(data_dir)? {
        check_members(config, &restored)?;
    }
    Ok(())
}

fn settings(config: &ServerConfig) -> Settings {
    let mode = if config.start.join_client.is_some() {
        Mode::Join
    } else if config.start.joins || !config.start.rejoin_urls.is_empty() {
        Mode::Existing
    } else {
        Mode::New
    };

    Settings {
        mode,
        force: Force::new(config.node.force_new_cluster, config.node.accept_data_loss),
        is_listed: config.cluster.member(&config.name).is_some(),
        has_peers: config.cluster.members.iter().any(|member| member.name != config.name),
        restores: config.start.initial_restore.is_some(),
        waits_if_removed: config.start.waits_if_removed,
        checks_archive: matches!(config.backup, BackupConfig::On(_))
            && !config.start.begins_new_archive,
    }
}

/// Returns the member's files and the settings of the restore that has written them. Returns `None`
/// if there was no restore, or if the member has served since.
fn read_restored(data_dir: DataDir<'_>) -> Result<Option<(Storage, Restored)>, ServerError> {
    let opened = data_dir.open_files().map_err(StartError::of_data_dir(data_dir.path))?;
    let Some(disk) = opened else { return Ok(None) };

    let unreadable =
        |error| FirstStartError::Unreadable { path: disk.path_of(RESTORED).into(), error };
    let restored = Restored::read(&disk).map_err(unreadable)?;
    Ok(restored.map(|restored| (disk, restored)))
}

/// The server's implementation of [`Steps`].
struct ServerSteps<'a> {
    config: &'a mut ServerConfig,
    platform: Platform,
    /// The earliest time at which a removed member lists the members at `--join` again.
    list_at: Instant,
}

impl ServerSteps<'_> {
    fn data_dir(&self) -> DataDir<'_> {
        DataDir { platform: &self.platform, path: &self.config.data_dir }
    }

    fn unusable(&self, error: io::Error) -> ServerError {
        StartError::of_data_dir(&self.config.data_dir)(error).into()
    }

    /// Returns the error that names the remains of other data, if there are any.
    fn find_remains(&self) -> Result<Option<ServerError>, ServerError> {
        let remains = self.data_dir().remains(&self.config.start.etcd_wal_dir);
        Ok(match remains.map_err(|error| self.unusable(error))? {
            Some(Remains::Restore(path)) => Some(FirstStartError::UnfinishedRestore(path).into()),
            Some(Remains::Etcd(path)) => Some(FirstStartError::EtcdRemains(path).into()),
            None => None,
        })
    }
}

impl Steps for ServerSteps<'_> {
    type Error = ServerError;

    fn find_etcd_database(&self) -> Result<bool, ServerError> {
        self.data_dir().resume().map_err(|error| self.unusable(error))?;
        Ok(self.data_dir().has_etcd_database())
    }

    fn inspect(&self, found: &mut Inspection<ServerError>) -> Result<(), ServerError> {
        match &mut found.directory {
            Directory::Empty { has_remains, .. } => {
                found.error = self.find_remains()?;
                *has_remains |= found.error.is_some();
            }
            Directory::Data { restore, .. } => {
                let Some((disk, restored)) = read_restored(self.data_dir())? else { return Ok(()) };

                if let Err(error) = check_members(self.config, &restored) {
                    *restore = Restore::Mismatched;
                    found.error = Some(error.into());
                } else if restored.is_initial && unused_restore(&disk).is_some() {
                    *restore = Restore::Provisional;
                }
            }
            Directory::Etcd | Directory::Unidentified | Directory::Foreign | Directory::Damaged => {
            }
        }
        Ok(())
    }

    fn check_name(&self) -> Result<(), ServerError> {
        self.config.cluster.require(&self.config.name)?;
        Ok(())
    }

    fn create_layout(&self) -> Result<(), ServerError> {
        self.data_dir().create().map_err(|error| self.unusable(error))
    }

    fn discard_restore(&self) -> Result<(), ServerError> {
        self.data_dir().discard_restore().map_err(|error| self.unusable(error))
    }

    async fn add_member(&mut self) -> Result<NodeConfig, ServerError> {
        let client = self.config.start.join_client.clone().expect("only --join adds a member");
        self.config.cluster = client.add(self.config).await.map_err(FirstStartError::Join)?;
        Ok(node_config(self.config, self.platform.clone()))
    }

    /// Lists the current members at `--join`. A removed member needs that, because all peers from
    /// the time of its join may have left.
    async fn find_contacts(&mut self) -> Vec<String> {
        let Some(client) = &self.config.start.join_client else { return Vec::new() };
        if Instant::now() < self.list_at {
            return Vec::new();
        }

        self.list_at = Instant::now() + LIST_INTERVAL;
        client.peer_urls(self.config).await.unwrap_or_else(|reason| {
            tracing::warn!(reason, "cannot list the members at --join");
            Vec::new()
        })
    }

    async fn check_archive(&self) -> Result<(), ServerError> {
        match archive::find_newer(self.config).await {
            Some(advice) => Err(FirstStartError::Archive(advice).into()),
            None => Ok(()),
        }
    }

    async fn restore(&self) -> Result<(), ServerError> {
        let restore =
            self.config.start.initial_restore.clone().expect("only --initial-restore restores");
        let restored = restore.run(self.config, self.platform.clone()).await;
        Ok(restored.map_err(FirstStartError::InitialRestore)?)
    }

    async fn import(&self) -> Result<(), ServerError> {
        let platform = self.platform.clone();
        let path = self.config.data_dir.clone();
        let wal_dir = self.config.start.etcd_wal_dir.clone();

        let import =
            move || import_directory(DataDir { platform: &platform, path: &path }, &wal_dir);
        spawn_blocking(import).await.map_err(|error| self.unusable(error.into()))??;
        Ok(())
    }
}
