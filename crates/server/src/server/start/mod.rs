//! The server's part of a start: etcd's directory layout, `--join`, the import and the backups.
//!
//! [`select_rule`] chooses each step, and [`Start`] performs those that the library has too.

mod archive;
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
use quorate_node::internal::start::{Ids, Progress, Start};
use quorate_node::internal::{NodeConfig, Platform, Storage};
use quorate_replica::marker::RESTORED;
use quorate_replica::start::{
    Action, Delay, Directory, Force, Mode, Question, Refusal, Restore, Rule, Settings, select_rule,
    unused_restore,
};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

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
}

/// Follows the rules of a start until the member's log can be opened.
pub(super) async fn prepare(
    config: &mut ServerConfig,
    platform: Platform,
) -> Result<Prepared, ServerError> {
    let node = node_config(config, platform);
    let mut start = Start::new(node, settings(config), Ids::Derived, config.name.clone());
    start.trusts_contacts = config.rejoin_urls.is_empty();

    let mut server = ServerStart {
        config,
        start,
        refusal: None,
        archive_advice: String::new(),
        list_at: Instant::now(),
    };

    loop {
        server.inspect()?;
        match select_rule(&server.start.facts) {
            Ok(rule) => match server.execute(rule.action).await? {
                Progress::Ready => return server.finish(rule),
                Progress::Continue => {}
            },
            Err(question) => server.ask(question).await?,
        }
    }
}

/// Logs how a member has started, and warns if its `--join` has had no effect.
pub(super) async fn log_outcome(config: &ServerConfig, rule: Rule, member: &LocalMember) {
    let outcome = if rule.action == Action::Resume {
        "resuming with the identity and the members in the data directory"
    } else if rule.action == Action::Found {
        "the data directory is empty; starting as an initial member"
    } else {
        "the data directory is empty; joining the existing cluster"
    };
    tracing::info!("{outcome} (rule {} in docs/reference/start.md)", rule.number);

    // An operator who has forgotten the flag at the first start has founded a separate cluster.
    if rule.action != Action::Resume || config.join_client.is_none() || config.force_new_cluster {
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
    let mode = if config.join_client.is_some() {
        Mode::Join
    } else if config.joins || !config.rejoin_urls.is_empty() {
        Mode::Existing
    } else {
        Mode::New
    };

    Settings {
        mode,
        force: Force::new(config.force_new_cluster, config.accept_data_loss),
        is_listed: config.cluster.member(&config.name).is_some(),
        has_peers: config.cluster.members.iter().any(|member| member.name != config.name),
        restores: config.initial_restore.is_some(),
        waits_if_removed: config.waits_if_removed,
        checks_archive: matches!(config.backup, BackupConfig::On(_)) && !config.begins_new_archive,
    }
}

/// Returns the member's files and the settings of their restore, until the member has served once.
fn read_restored(data_dir: DataDir<'_>) -> Result<Option<(Storage, Restored)>, ServerError> {
    let opened = data_dir.open_files().map_err(StartError::of_data_dir(data_dir.path))?;
    let Some(disk) = opened else { return Ok(None) };

    let unreadable =
        |error| FirstStartError::Unreadable { path: disk.path_of(RESTORED).into(), error };
    let restored = Restored::read(&disk).map_err(unreadable)?;
    Ok(restored.map(|restored| (disk, restored)))
}

/// A start in progress.
struct ServerStart<'a> {
    config: &'a mut ServerConfig,
    start: Start,
    /// The details of the remains, or of the conflict with a restore.
    refusal: Option<FirstStartError>,
    /// The description of a newer archive, and the ways on.
    archive_advice: String,
    /// The time at which a removed member lists the members at `--join` again.
    list_at: Instant,
}

impl ServerStart<'_> {
    fn data_dir(&self) -> DataDir<'_> {
        DataDir { platform: &self.start.config.platform, path: &self.config.data_dir }
    }

    fn unusable(&self, error: io::Error) -> StartError {
        StartError::of_data_dir(&self.config.data_dir)(error)
    }

    /// Reads the facts of the data directory.
    fn inspect(&mut self) -> Result<(), ServerError> {
        self.data_dir().resume().map_err(|error| self.unusable(error))?;
        if self.data_dir().has_etcd_database() {
            self.start.facts.directory = Directory::Etcd;
            return Ok(());
        }

        self.start.inspect()?;
        self.start.facts.directory = match self.start.facts.directory {
            Directory::Empty { begun, has_remains } => {
                self.refusal = self.find_remains()?;
                Directory::Empty { begun, has_remains: has_remains || self.refusal.is_some() }
            }
            Directory::Data { markers, .. } => {
                Directory::Data { markers, restore: self.inspect_restore()? }
            }
            other @ (Directory::Etcd | Directory::Unidentified | Directory::Foreign) => other,
        };
        Ok(())
    }

    fn find_remains(&self) -> Result<Option<FirstStartError>, StartError> {
        let remains = self.data_dir().remains(&self.config.etcd_wal_dir);
        Ok(match remains.map_err(|error| self.unusable(error))? {
            Some(Remains::Restore(path)) => Some(FirstStartError::UnfinishedRestore(path)),
            Some(Remains::Etcd(path)) => Some(FirstStartError::EtcdRemains(path)),
            None => None,
        })
    }

    fn inspect_restore(&mut self) -> Result<Restore, ServerError> {
        let Some((disk, restored)) = read_restored(self.data_dir())? else {
            return Ok(Restore::Settled);
        };

        self.refusal = check_members(self.config, &restored).err();
        if self.refusal.is_some() {
            return Ok(Restore::Mismatched);
        }

        let is_provisional = restored.is_initial && unused_restore(&disk).is_some();
        Ok(if is_provisional { Restore::Provisional } else { Restore::Settled })
    }

    async fn ask(&mut self, question: Question) -> Result<(), ServerError> {
        match question {
            Question::Addition => self.add_member().await?,
            Question::Archive => {
                let advice = archive::find_newer(self.config).await;
                self.start.facts.answers.has_newer_archive = Some(advice.is_some());
                self.archive_advice = advice.unwrap_or_default();
            }
            Question::Cluster => {
                // Bitnami's scripts empty a directory without `member/snap` while its member joins.
                if self.start.facts.settings.mode != Mode::New {
                    self.data_dir().create().map_err(|error| self.unusable(error))?;
                }
                self.maybe_refresh_contacts().await;
                self.start.ask(question).await?;
            }
            Question::Founders | Question::Replacement | Question::Survivors => {
                self.start.ask(question).await?;
            }
        }
        Ok(())
    }

    /// Adds this member to the cluster of `--join`, whose members then become the initial ones.
    async fn add_member(&mut self) -> Result<(), FirstStartError> {
        let client = self.config.join_client.clone().expect("only --join adds a member");
        self.config.cluster = client.add(self.config).await.map_err(FirstStartError::Join)?;

        self.start.config = node_config(self.config, self.start.config.platform.clone());
        self.start.facts.answers.is_added = true;
        Ok(())
    }

    /// Lists the members for a removed one. The peers from the time of its join may all have left.
    async fn maybe_refresh_contacts(&mut self) {
        let Some(client) = &self.config.join_client else { return };
        if self.start.facts.answers.is_added || Instant::now() < self.list_at {
            return;
        }

        self.list_at = Instant::now() + LIST_INTERVAL;
        match client.peer_urls(self.config).await {
            Ok(urls) => self.start.add_contacts(&urls),
            Err(reason) => tracing::warn!(reason, "cannot list the members at --join"),
        }
    }

    async fn execute(&mut self, action: Action) -> Result<Progress, ServerError> {
        match action {
            Action::Import => self.import().await?,
            Action::Restore => {
                let restore = self.config.initial_restore.clone().expect("the rule needs it");
                let restored = restore.run(self.config, self.start.config.platform.clone()).await;
                restored.map_err(FirstStartError::InitialRestore)?;
            }
            Action::Wait(Delay::FoundersDown) => {
                // The survey itself takes time, and the other founders need its answers.
                let reason = "waiting for the other initial members, which may have the data";
                self.start.warn_once(format!("{reason}. Without them, {}", self.archive_advice));
                self.start.facts.answers.founders = None;
            }
            Action::Refuse(refusal) => {
                self.refuse(refusal)?;
                self.start.execute(action).await?;
            }
            Action::Wait(Delay::Removed | Delay::ClusterDown) => {
                self.start.execute(action).await?;
            }
            Action::Found | Action::Resume | Action::Join | Action::Rejoin => {
                // A refused founder creates no directories, because scripts take them for data.
                self.data_dir().create().map_err(|error| self.unusable(error))?;
                let progress = self.start.execute(action).await?;

                // The cluster's data needs the space that an interrupted restore may occupy.
                if matches!(action, Action::Join | Action::Rejoin) {
                    self.data_dir().discard_restore().map_err(|error| self.unusable(error))?;
                }
                return Ok(progress);
            }
        }
        Ok(Progress::Continue)
    }

    /// Fails if only the server has the details of this refusal.
    fn refuse(&mut self, refusal: Refusal) -> Result<(), ServerError> {
        if refusal == Refusal::UnknownName {
            self.config.cluster.require(&self.config.name)?;
        } else if refusal == Refusal::Archive {
            return Err(FirstStartError::Archive(self.archive_advice.clone()).into());
        } else if matches!(refusal, Refusal::Remains | Refusal::OtherRestore)
            && let Some(error) = self.refusal.take()
        {
            return Err(error.into());
        }
        Ok(())
    }

    async fn import(&self) -> Result<(), ServerError> {
        let platform = self.start.config.platform.clone();
        let path = self.config.data_dir.clone();
        let wal_dir = self.config.etcd_wal_dir.clone();

        let import =
            move || import_directory(DataDir { platform: &platform, path: &path }, &wal_dir);
        let imported =
            spawn_blocking(import).await.map_err(|error| self.unusable(error.into()))??;

        if imported.members.len() < self.config.cluster.members.len() {
            tracing::warn!(
                "--initial-cluster is ignored, because etcd's data directory lists only {}; add \
                 the other members with 'member add' and empty data directories",
                imported.list()
            );
        }
        Ok(())
    }

    fn finish(self, rule: Rule) -> Result<Prepared, ServerError> {
        let is_resumed = rule.action == Action::Resume;
        let directory = self.start.facts.directory;
        let is_provisional = is_resumed
            && matches!(directory, Directory::Data { restore: Restore::Provisional, .. });

        if self.config.initial_restore.is_some() && !is_provisional {
            tracing::info!("--initial-restore is ignored, because the cluster already exists");
        }

        let restored = read_restored(self.data_dir())?;
        let first_start =
            restored.map(|(disk, restored)| AfterRestore::new(self.config, disk, &restored));

        // Only a start by rule 7 discards that restore, so any other would repeat without end.
        let Settings { restores, force, .. } = self.start.facts.settings;
        let may_be_obsolete = is_provisional && restores && force == Force::No;

        let node = self.start.config;
        let provisional_restore = may_be_obsolete.then(|| ProvisionalRestore::of(&node));
        Ok(Prepared { node, first_start, provisional_restore, rule })
    }
}
