//! The execution of a start: it gathers the facts for [`select_rule`], and performs the action.
//!
//! The server adds the steps that need its backups or its client. It is no part of the API for
//! embedders.

mod founders;
pub(crate) mod join;
mod listen;
pub(crate) mod survivors;

use std::path::Path;
use std::time::Duration;

use quorate_log::{Contents, Disk, IDENTITY_FILE, Identity};
use quorate_raft::NodeId;
use quorate_replica::OpenError;
use quorate_replica::marker::{self, SUPERSEDED};
use quorate_replica::start::{
    Action, Answers, Begun, Delay, Directory, Facts, FirstStart, Force, Founders, Listing, Markers,
    Mode, Question, Refusal, Restore, Settings, check_markers, contents, discard, is_restoring,
    select_rule,
};
use tokio::time::sleep;

use self::founders::Outcome;
pub use self::join::Contacts;
use self::join::Joined;
use self::listen::Witness;
use crate::config::{Bootstrap, NodeConfig};
use crate::error::{JoinError, StartError};
use crate::membership::peer_urls;
use crate::platform::Platform;
use crate::settings::ConfigError;
use crate::storage::Storage;

/// The pause before a waiting member asks its cluster again.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// The source of the ids in a member's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ids {
    /// The program assigns them, and names the cluster. The member's id is binding.
    Assigned,
    /// They are hashes of the founders' URLs, and each member has a name. They are valid only for a
    /// founder that has not moved.
    Derived,
}

/// The state of a start after one step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The facts have changed, and need another decision.
    Continue,
    /// The configuration has the member's identity, and its log can be opened.
    Ready,
}

/// A start in progress.
#[derive(Debug)]
pub struct Start {
    /// The configuration, which has a founder's identity until the start is [`Progress::Ready`].
    pub config: NodeConfig,
    /// The facts that are known.
    pub facts: Facts,
    /// False if an unauthenticated caller has named the contacts. No later start then uses them.
    pub trusts_contacts: bool,
    ids: Ids,
    /// See [`FirstStart::name`].
    name: String,
    /// The owner of the directory's data.
    stored: Option<Identity>,
    /// The answer of the cluster that lists this member.
    joined: Option<Joined>,
    /// The peer that has shown [`Founders::HaveData`].
    witness: Option<Witness>,
    /// The details of the last fact that may lead to a refusal.
    obstacle: Option<StartError>,
    last_warning: String,
}

/// Runs the start of a member of the library, and returns the configuration that opens its log.
pub(crate) async fn of_library(
    config: NodeConfig,
    cluster_name: String,
) -> Result<NodeConfig, StartError> {
    config.check()?;
    let settings = Settings {
        mode: if config.contacts.is_empty() { Mode::New } else { Mode::Existing },
        force: Force::new(config.force_new_cluster, config.accept_data_loss),
        is_listed: true,
        has_peers: !config.peers.is_empty(),
        restores: false,
        waits_if_removed: false,
        checks_archive: false,
    };

    let mut start = Start::new(config, settings, Ids::Assigned, cluster_name);
    loop {
        start.inspect()?;
        match select_rule(&start.facts) {
            Ok(rule) => match start.execute(rule.action).await? {
                Progress::Ready => return Ok(start.config),
                Progress::Continue => {}
            },
            Err(question) => start.ask(question).await?,
        }
    }
}

/// Returns the owner of the data in a directory, if it has data.
///
/// # Errors
/// Fails if the directory or its identity is unreadable.
pub fn owner(data_dir: &Path) -> Result<Option<Identity>, StartError> {
    let disk = Platform::Real.open_dir(data_dir).map_err(StartError::of_data_dir(data_dir))?;
    let found = disk.as_ref().map(contents).transpose()?;
    Ok(if let Some(Contents::Data(identity)) = found { Some(identity) } else { None })
}

/// Returns false if `path` is a directory with a member's data.
#[must_use]
pub fn is_empty(path: &Path) -> bool {
    // The start reports a directory that cannot be opened.
    let disk = Platform::Real.open_dir(path).unwrap_or_default();
    disk.as_ref().is_none_or(quorate_replica::start::is_empty)
}

impl Start {
    /// Begins a start. Call [`Self::inspect`] before each decision.
    #[must_use]
    pub fn new(config: NodeConfig, settings: Settings, ids: Ids, name: String) -> Self {
        let directory = Directory::Empty { begun: Begun::Nothing, has_remains: false };
        Self {
            config,
            facts: Facts { directory, settings, answers: Answers::default() },
            trusts_contacts: true,
            ids,
            name,
            stored: None,
            joined: None,
            witness: None,
            obstacle: None,
            last_warning: String::new(),
        }
    }

    /// Reads the facts of the directory. Nothing is written.
    pub fn inspect(&mut self) -> Result<(), StartError> {
        let NodeConfig { platform, data_dir, .. } = &self.config;
        let opened = platform.open_dir(data_dir).map_err(StartError::of_data_dir(data_dir))?;

        self.stored = None;
        self.facts.directory = match &opened {
            Some(disk) => self.read_directory(disk)?,
            None => Directory::Empty { begun: Begun::Nothing, has_remains: false },
        };
        Ok(())
    }

    fn read_directory(&mut self, disk: &Storage) -> Result<Directory, StartError> {
        let first_start = FirstStart::read(disk)?;
        let contacts = first_start.as_ref().map_or(&[][..], |first| &first.contacts);
        let found = contents(disk)?;
        let markers = Markers::read(disk)?;

        // An operator who has named the wrong cluster must be able to correct that.
        if matches!(found, Contents::Data(_)) || self.facts.settings.mode == Mode::New {
            self.add_contacts(contacts);
        }

        let begun = match found {
            Contents::Unidentified => return Ok(Directory::Unidentified),
            Contents::Data(stored) => {
                if let Err(error) = self.check_owner(disk, stored, first_start) {
                    self.obstacle = Some(error);
                    return Ok(Directory::Foreign);
                }

                self.stored = Some(stored);
                return Ok(Directory::Data { markers, restore: Restore::Settled });
            }
            Contents::Blank(_) if markers.is_removed => Begun::Removed,
            Contents::Empty | Contents::Blank(_) if !contacts.is_empty() => Begun::Joining,
            Contents::Blank(stored) if self.is_founder(stored) => Begun::Founding,
            // Another founder of this cluster may have stored its vote here.
            Contents::Blank(stored) if self.is_other_founder(stored) => {
                self.obstacle = Some(self.other_owner(disk, stored));
                return Ok(Directory::Foreign);
            }
            Contents::Empty | Contents::Blank(_) => Begun::Nothing,
        };
        Ok(Directory::Empty { begun, has_remains: is_restoring(disk)? })
    }

    /// Adds peer URLs at which the cluster may answer.
    pub fn add_contacts(&mut self, urls: &[String]) {
        let contacts = &mut self.config.contacts;
        contacts.extend_from_slice(urls);
        contacts.sort_unstable();
        contacts.dedup();
    }

    /// Returns whether the settings describe the founding in which `stored` takes part.
    fn is_founder(&self, stored: Identity) -> bool {
        // The settings of a member that joins may list only itself, and then describe no founding.
        let lists_founders = self.facts.settings.mode == Mode::New || !self.config.peers.is_empty();

        lists_founders
            && stored.cluster == self.config.cluster
            && stored.member == self.config.member.value()
    }

    /// Returns whether the settings yield the ids of `stored` for another founder than this one.
    fn is_other_founder(&self, stored: Identity) -> bool {
        self.facts.settings.is_listed
            && stored.cluster == self.config.cluster
            && self.config.peers.iter().any(|peer| peer.id.value() == stored.member)
    }

    fn other_owner(&self, disk: &Storage, found: Identity) -> StartError {
        let file = disk.path_of(IDENTITY_FILE);
        let expected = Identity { member: self.config.member.value(), ..found };
        OpenError::from(quorate_log::OpenError::Foreign { file, found, expected }).into()
    }

    /// Fails if the settings prove that the directory belongs to another member or cluster.
    fn check_owner(
        &self,
        disk: &Storage,
        stored: Identity,
        first_start: Option<FirstStart>,
    ) -> Result<(), StartError> {
        let has_own_name = first_start.as_ref().is_some_and(|first| first.name == self.name);

        let is_other_member = match self.ids {
            Ids::Assigned => stored.member != self.config.member.value(),
            // Two founders that have swapped their URLs also derive each other's ids.
            Ids::Derived => !has_own_name && self.is_other_founder(stored),
        };
        if is_other_member {
            return Err(self.other_owner(disk, stored));
        }

        // A member that joins need not know the name of its cluster.
        if self.ids == Ids::Assigned
            && self.facts.settings.mode == Mode::New
            && let Some(first) = first_start.filter(|first| first.contacts.is_empty())
            && !has_own_name
        {
            let configured = self.name.clone();
            return Err(StartError::OtherCluster {
                path: self.path(),
                stored: first.name,
                configured,
            });
        }
        Ok(())
    }

    /// Obtains the answer to a question that concerns the peers.
    ///
    /// # Panics
    /// If only the server can answer the question.
    pub async fn ask(&mut self, question: Question) -> Result<(), StartError> {
        match question {
            Question::Cluster => self.facts.answers.cluster = Some(self.list_members().await),
            Question::Founders => {
                self.facts.answers.founders = Some(match founders::survey(&self.config).await? {
                    Outcome::Founded(witness) => {
                        self.witness = Some(witness);
                        Founders::HaveData
                    }
                    Outcome::AllBlank => Founders::AllBlank,
                    Outcome::Unknown => Founders::Unknown,
                });
            }
            Question::Replacement => {
                let url = Contacts::of(&self.config).find_replacement(self.stored()).await;
                self.facts.answers.is_replaced = Some(url.is_some());
                self.obstacle = url.map(|url| JoinError::Superseded { url }.into());
            }
            Question::Survivors => {
                let refusal =
                    survivors::compare(&self.config, &self.disk()?, self.stored()).await?;
                self.facts.answers.has_better_survivor = Some(refusal.is_some());
                self.obstacle = refusal.map(StartError::Force);
            }
            Question::Addition | Question::Archive => unreachable!("the server asks {question:?}"),
        }
        Ok(())
    }

    async fn list_members(&mut self) -> Listing {
        let contacts = Contacts::of(&self.config);
        let should_join = self.facts.settings.mode != Mode::New;
        if self.knows_cluster() && !should_join {
            tracing::info!(
                "continuing a join; to bootstrap a cluster instead, empty {}",
                self.path()
            );
        }

        // Only a member that has no other way to start waits long for its peers.
        let must_join = self.knows_cluster() || self.stored.is_none() && should_join;
        let found = if must_join { contacts.find().await } else { contacts.search().await };

        match found {
            Ok(joined) => {
                let owner = self.stored.map(|stored| stored.member);
                let has_removed = joined.members.removed.iter().any(|id| Some(id.value()) == owner);
                self.joined = Some(joined);
                if has_removed { Listing::AddedAgain } else { Listing::Listed }
            }
            Err(error) => {
                let has_answered = matches!(error, JoinError::Unknown { .. });
                self.obstacle = Some(error.into());
                if has_answered { Listing::Unlisted } else { Listing::Silent }
            }
        }
    }

    /// Performs an action.
    ///
    /// # Errors
    /// Fails if the action is a refusal, or if the disk fails.
    ///
    /// # Panics
    /// If only the server can perform the action.
    pub async fn execute(&mut self, action: Action) -> Result<Progress, StartError> {
        match action {
            Action::Found => self.found()?,
            Action::Rejoin => {
                let Witness { peer, history } = self.witness.expect("a peer has data");
                self.found()?;
                self.config.bootstrap = Bootstrap::Founded { peer, history };
            }
            Action::Join => self.join()?,
            Action::Resume => self.resume(),
            Action::Wait(delay) => {
                self.wait(delay).await;
                return Ok(Progress::Continue);
            }
            Action::Refuse(refusal) => {
                self.refuse(refusal)?;
                return Ok(Progress::Continue);
            }
            Action::Restore | Action::Import => unreachable!("the server performs {action:?}"),
        }
        Ok(Progress::Ready)
    }

    fn found(&self) -> Result<(), StartError> {
        // The other founders may rely on the vote in this log.
        if matches!(self.facts.directory, Directory::Empty { begun: Begun::Founding, .. }) {
            return Ok(());
        }
        self.reset_directory(Vec::new())
    }

    fn join(&mut self) -> Result<(), StartError> {
        let Joined { cluster, member, members } =
            self.joined.take().expect("a cluster has answered");
        if self.ids == Ids::Assigned && member != self.config.member {
            return Err(ConfigError::OtherMember { id: self.config.member, found: member }.into());
        }
        if self.stored.is_some() {
            tracing::warn!("deleting the data that the running cluster no longer uses, to join it");
        }

        // The log gets a new directory id, so the cluster relies on nothing in an earlier one.
        let dialer = self.config.dialer();
        let urls = peer_urls(&members).into_values().flat_map(|urls| dialer.select(&urls));
        let is_trusted = self.trusts_contacts || self.knows_cluster();
        self.reset_directory(if is_trusted { urls.collect() } else { Vec::new() })?;

        self.adopt(cluster, member);
        self.config.bootstrap = Bootstrap::Joined(Box::new(members));
        Ok(())
    }

    /// Prepares the directory for a new log.
    fn reset_directory(&self, contacts: Vec<String>) -> Result<(), StartError> {
        let disk = self.disk()?;

        // The contacts come first. Without them, an interrupted join could end in a founding.
        FirstStart { name: self.name.clone(), contacts }.write(&disk)?;
        Ok(discard(&disk)?)
    }

    fn resume(&mut self) {
        let stored = self.stored();
        if !self.is_founder(stored) {
            self.adopt(stored.cluster, NodeId::new(stored.member));
            self.config.bootstrap = Bootstrap::Log;
        }
    }

    /// Replaces the ids that the settings yield.
    fn adopt(&mut self, cluster: u64, member: NodeId) {
        let config = &mut self.config;

        // A peer at this member's first URL derives this member's id, but must still be dialled.
        if self.facts.settings.is_listed {
            for peer in config.peers.iter_mut().filter(|peer| peer.id == member) {
                peer.id = config.member;
            }
        }
        config.peers.retain(|peer| peer.id != member);

        config.cluster = cluster;
        config.member = member;
        if self.ids == Ids::Assigned {
            config.token = cluster;
        }
    }

    async fn wait(&mut self, delay: Delay) {
        let path = self.path();
        let reason = match delay {
            Delay::Removed if self.facts.answers.cluster == Some(Listing::Listed) => format!(
                "a cluster lists this member's peer URL, but has no record of its removal. It may \
                 be a restored or another cluster, so the data stays. To join it, empty {path}"
            ),
            Delay::Removed => format!(
                "this member was removed from the cluster; it keeps its data until it is added \
                 again. To start without that data, or if its peers have left too, empty {path}"
            ),
            Delay::ClusterDown => format!(
                "waiting for the cluster at {}, which this member has begun to join. If that \
                 cluster is gone, empty {path}",
                Vec::from_iter(Contacts::of(&self.config).urls).join(",")
            ),
            Delay::FoundersDown => unreachable!("the server waits for the founders"),
        };

        self.warn_once(reason);
        self.facts.answers.cluster = None;
        sleep(WAIT_INTERVAL).await;
    }

    /// Logs the reason for a wait, unless it is the same as before.
    pub fn warn_once(&mut self, reason: String) {
        if reason != self.last_warning {
            tracing::warn!("{reason}");
            self.last_warning = reason;
        }
    }

    /// Returns the error of a refusal. It succeeds if an operator has just removed the marker.
    fn refuse(&mut self, refusal: Refusal) -> Result<(), StartError> {
        match refusal {
            Refusal::NoIdentity => Err(StartError::NoIdentity { path: self.path() }),
            Refusal::NothingToForce => Err(OpenError::EmptyLog.into()),
            Refusal::Marked | Refusal::Remains => {
                Ok(check_markers(&self.disk()?, self.config.force_new_cluster)?)
            }
            Refusal::ForeignData | Refusal::BetterSurvivor | Refusal::NotAdded => {
                Err(self.take_obstacle())
            }
            Refusal::Replaced => {
                // The other cluster may be down at the next start. This one fails in any case.
                let error = self.take_obstacle();
                marker::write(&self.disk()?, SUPERSEDED, format!("{error}\n")).ok();
                Err(error)
            }
            Refusal::OtherRestore | Refusal::UnknownName | Refusal::Archive => {
                unreachable!("the server explains {refusal:?}")
            }
        }
    }

    fn knows_cluster(&self) -> bool {
        matches!(self.facts.directory, Directory::Empty { begun, .. } if begun.knows_cluster())
    }

    fn take_obstacle(&mut self) -> StartError {
        self.obstacle.take().expect("the fact behind this refusal has details")
    }

    fn stored(&self) -> Identity {
        self.stored.expect("this step applies only to a directory with data")
    }

    /// Opens the directory, and creates it if it is missing.
    fn disk(&self) -> Result<Storage, StartError> {
        let NodeConfig { platform, data_dir, .. } = &self.config;
        platform.create_dir(data_dir).map_err(StartError::of_data_dir(data_dir))
    }

    fn path(&self) -> String {
        self.config.data_dir.display().to_string()
    }
}
