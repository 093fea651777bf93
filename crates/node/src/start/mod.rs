//! The loop that executes a start, for the library and the server.
//!
//! [`Start::run`] gathers the facts for [`select_rule`], and performs the action of the rule. The
//! server supplies the [`Steps`] that need its backups or its client. Then [`open`] opens the log.
//! If the log is damaged, the loop runs again with that fact.
//!
//! This module is not part of the API for embedders.

mod ask;
mod damage;
mod founders;
mod inspect;
mod join;
mod listen;
mod steps;
mod survivors;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_log::Identity;
use quorate_raft::NodeId;
use quorate_replica::marker::{self, LEFT_BEHIND, SUPERSEDED};
use quorate_replica::start::{
    Action, Begun, Delay, Directory, Facts, FirstStart, Force, Listing, Mode, Refusal, Rule,
    Settings, allow_force, check_markers, discard, select_rule,
};
use quorate_replica::{Members, OpenError, RawStateMachine};
use tokio::time::sleep;

use self::ask::Replies;
use self::damage::Quorum;
use self::founders::Outcome;
pub use self::inspect::{Inspection, is_empty, owner};
pub use self::join::Contacts;
use self::join::Joined;
use self::listen::Witness;
use self::steps::Library;
pub use self::steps::Steps;
use crate::config::{Bootstrap, NodeConfig};
use crate::driver::{Damage, Machine};
use crate::error::{ForceError, StartError};
use crate::handle::{Inner, RawNode};
use crate::membership::peer_urls;
use crate::settings::ConfigError;
use crate::storage::Storage;

/// The pause before a waiting member asks its cluster again.
const WAIT_INTERVAL: Duration = Duration::from_secs(1);

/// The source of the ids in a member's settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ids {
    /// The program assigns the ids, and names the cluster. The member must have exactly its id.
    Assigned,
    /// The ids are hashes of the founders' URLs, and each member has a name. Such an id is correct
    /// only for a founder that still has its first URL.
    Derived,
}

/// The last decision of a start, after which the log can be opened.
#[derive(Clone, Copy, Debug)]
pub struct Decision {
    /// The rule that has applied.
    pub rule: Rule,
    /// The state of the data directory before the action of that rule.
    pub directory: Directory,
}

/// A start in progress. `inspect.rs` has the methods that read the directory, and `ask.rs` has the
/// methods that ask the peers.
#[derive(Debug)]
pub struct Start<S: Steps> {
    /// False if an unauthenticated caller has named the contacts. No later start then uses them.
    pub trusts_contacts: bool,
    /// The configuration. It has a founder's ids at first, and the member's real ids in the end.
    config: NodeConfig,
    settings: Settings,
    ids: Ids,
    /// See [`FirstStart::name`].
    name: String,
    steps: S,
    /// The damage that has paused the opening of the log.
    damage: Option<Damage>,
    replies: Replies<S::Error>,
    last_warning: String,
}

/// The state of a start after one action.
enum Progress {
    /// The facts have changed, and need another decision.
    Continue,
    /// The log can be opened.
    Ready,
}

/// Runs the start of a member of the library, and returns the configuration that opens its log.
pub(crate) async fn of_library(
    config: NodeConfig,
    cluster_name: String,
) -> Result<NodeConfig, StartError> {
    config.check()?;

    let settings = settings(&config);
    let mut start = Start::new(config, settings, Ids::Assigned, cluster_name, Library);
    start.run().await?;
    Ok(start.into_config())
}

/// Opens the log with the configuration that a [`Start`] has produced, and runs the member.
///
/// # Errors
/// Fails if the configuration is invalid, the log cannot be opened, or a thread cannot be started.
pub async fn open<M>(config: NodeConfig, machine: M) -> Result<RawNode<M>, StartError>
where
    M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
{
    open_any(config, Machine::new(machine)).await.map(RawNode::new)
}

/// The end of a start. It is boxed, because each caller would compile an `async fn` again.
pub(crate) type Starting = BoxFuture<'static, Result<Arc<Inner>, StartError>>;

/// Like [`open`], for a state machine of any type.
pub(crate) fn open_any(config: NodeConfig, machine: Machine) -> Starting {
    Box::pin(Inner::start(config, machine, |config, damage| Box::pin(after_damage(config, damage))))
}

/// Runs the start again, after the opening of the log has found `damage`. Returns the members of
/// the cluster if the log should be quarantined, and `None` if it should be kept.
async fn after_damage(config: NodeConfig, damage: Damage) -> Option<Members> {
    // The rules for a damaged log need neither a name nor a step of the server.
    let settings = settings(&config);
    let mut start = Start::new(config, settings, Ids::Assigned, String::new(), Library);
    start.damage = Some(damage);

    let decision = start.run().await.ok()?;
    match start.replies.quorum {
        Some(Quorum::Serving(members)) if decision.rule.action == Action::Quarantine => {
            Some(*members)
        }
        Some(_) | None => None,
    }
}

/// Returns the settings that `config` implies without any flag of the server.
fn settings(config: &NodeConfig) -> Settings {
    Settings {
        mode: if config.contacts.is_empty() { Mode::New } else { Mode::Existing },
        force: Force::new(config.settings.force_new_cluster, config.settings.accept_data_loss),
        is_listed: true,
        has_peers: !config.peers.is_empty(),
        restores: false,
        waits_if_removed: false,
        checks_archive: false,
    }
}

impl<S: Steps> Start<S> {
    /// Prepares a start. `name` is the member's name in a server, and the cluster's in the library.
    #[must_use]
    pub fn new(config: NodeConfig, settings: Settings, ids: Ids, name: String, steps: S) -> Self {
        Self {
            trusts_contacts: true,
            config,
            settings,
            ids,
            name,
            steps,
            damage: None,
            replies: Replies::new(),
            last_warning: String::new(),
        }
    }

    /// Follows the rules until the log can be opened.
    ///
    /// # Errors
    /// Fails if a rule refuses the start, or if a step or the disk fails.
    pub async fn run(&mut self) -> Result<Decision, S::Error> {
        loop {
            // Read the directory in each round, because an action or the operator may change it.
            let found = self.inspect()?;
            let directory = found.directory;
            let answers = self.replies.answers(found.stored);

            match select_rule(&Facts { directory, settings: self.settings, answers }) {
                Err(question) => self.ask(question, &found).await?,
                Ok(rule) => match self.execute(rule.action, found).await? {
                    Progress::Continue => {}
                    Progress::Ready => return Ok(Decision { rule, directory }),
                },
            }
        }
    }

    /// Returns the configuration with which to [`open`] the log, once [`Self::run`] has succeeded.
    #[must_use]
    pub fn into_config(self) -> NodeConfig {
        self.config
    }

    async fn execute(
        &mut self,
        action: Action,
        found: Inspection<S::Error>,
    ) -> Result<Progress, S::Error> {
        // Create the directories only for a member that is about to open its log. Scripts would
        // mistake the directories of a refused founder for data.
        if matches!(action, Action::Found | Action::Rejoin | Action::Join) || action.is_resume() {
            self.steps.create_layout()?;
        }

        match action {
            Action::Found => self.found(found.directory)?,
            Action::Rejoin => self.rejoin(found.directory)?,
            Action::Join => self.join(&found)?,
            Action::Resume => self.resume(found.owner()),
            Action::ForceAgain => self.force_again(found.owner())?,
            // The replica performs these two, because it is already opening the log.
            Action::Quarantine | Action::Keep => {}
            Action::Restore => self.steps.restore().await?,
            Action::Import => self.steps.import().await?,
            Action::Wait(delay) => self.wait(delay, found.stored).await,
            Action::Refuse(refusal) => self.refuse(refusal, found.error)?,
        }

        Ok(match action {
            Action::Found
            | Action::Rejoin
            | Action::Join
            | Action::Resume
            | Action::ForceAgain
            | Action::Quarantine
            | Action::Keep => Progress::Ready,
            Action::Restore | Action::Import | Action::Wait(_) | Action::Refuse(_) => {
                Progress::Continue
            }
        })
    }

    /// Prepares the directory of a founder.
    fn found(&self, directory: Directory) -> Result<(), StartError> {
        // Keep the log of an interrupted founding. The other founders may rely on its vote.
        if matches!(directory, Directory::Empty { begun: Begun::Founding, .. }) {
            return Ok(());
        }
        self.reset_directory(Vec::new())
    }

    /// Prepares the directory of a founder whose cluster already exists.
    fn rejoin(&mut self, directory: Directory) -> Result<(), S::Error> {
        let witness = self.replies.founders.as_ref().and_then(Outcome::witness);
        let Witness { peer, history } = witness.expect("a peer has data");

        self.found(directory)?;
        self.config.bootstrap = Bootstrap::Founded { peer, history };

        // The cluster's data needs the space that an interrupted restore may occupy.
        self.steps.discard_restore()
    }

    /// Empties the directory, and adopts the ids and the members that the cluster has sent.
    fn join(&mut self, found: &Inspection<S::Error>) -> Result<(), S::Error> {
        let joined = self.replies.cluster.take().and_then(Result::ok);
        let Joined { cluster, member, urls: listed_urls, members } =
            joined.expect("a cluster lists this member");
        if self.ids == Ids::Assigned && member != self.config.member {
            let error =
                ConfigError::OtherMember { id: self.config.member.value(), found: member.value() };
            return Err(StartError::from(error).into());
        }
        if found.stored.is_some() {
            tracing::warn!("deleting the data that the running cluster no longer uses, to join it");
        }

        // Replace even a blank log. The new log gets a new directory id, so the cluster relies on
        // no vote or entry of the old one.
        let dialer = self.config.dialer();
        let urls = peer_urls(&members).into_values().flat_map(|urls| dialer.select(&urls));
        let is_trusted = self.trusts_contacts || found.knows_cluster();
        self.reset_directory(if is_trusted { urls.collect() } else { Vec::new() })?;

        // Use the cluster's spelling of this member's URLs, or the member would seem to have moved.
        if listed_urls.iter().all(|url| self.config.settings.url_aliases.contains(url)) {
            self.config.settings.urls = listed_urls;
        }

        self.adopt(cluster, member);
        self.config.bootstrap = Bootstrap::Joined(Box::new(members));

        // The cluster's data needs the space that an interrupted restore may occupy.
        self.steps.discard_restore()
    }

    /// Prepares the directory for a new log.
    fn reset_directory(&self, contacts: Vec<String>) -> Result<(), StartError> {
        let disk = self.disk()?;

        // Store the contacts before deleting anything. After a crash in between, the member would
        // otherwise forget that it was joining, and could found a second cluster.
        FirstStart { name: self.name.clone(), contacts }.write(&disk)?;
        Ok(discard(&disk)?)
    }

    /// Adopts the `stored` ids, unless the settings already have them.
    fn resume(&mut self, stored: Identity) {
        if !self.is_founder(stored) {
            self.adopt(stored.cluster, NodeId::new(stored.member));
            self.config.bootstrap = Bootstrap::Log;
        }
    }

    /// Resumes, and lets the opening of the log force another cluster.
    fn force_again(&mut self, stored: Identity) -> Result<(), StartError> {
        tracing::warn!("forcing another cluster; the other voter must stay down");
        allow_force(&self.disk()?)?;
        self.resume(stored);
        Ok(())
    }

    /// Replaces the configured ids with the member's real ones.
    fn adopt(&mut self, cluster: u64, member: NodeId) {
        let config = &mut self.config;

        // A peer that has moved to this member's first URL is configured with this member's real
        // id. Give it the id that becomes free, or it would be removed below and never be dialled.
        if self.settings.is_listed {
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

    /// Logs the reason for a wait, and forgets the reply that has caused it. The next round
    /// therefore asks again.
    async fn wait(&mut self, delay: Delay, stored: Option<Identity>) {
        let reason = self.describe(delay, stored);
        if reason != self.last_warning {
            tracing::warn!("{reason}");
            self.last_warning = reason;
        }

        match delay {
            Delay::Removed | Delay::ClusterDown => {
                self.replies.cluster = None;
                sleep(WAIT_INTERVAL).await;
            }
            // Repeat the survey without a pause. It takes seconds itself, and this member answers
            // the other founders only while it runs.
            Delay::FoundersDown => self.replies.founders = None,
        }
    }

    /// Returns the reason for a wait, with the advice for the operator.
    fn describe(&self, delay: Delay, stored: Option<Identity>) -> String {
        let path = self.path();
        let listing = self.replies.answers(stored).cluster;

        match delay {
            Delay::Removed if listing == Some(Listing::Listed) => format!(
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
            Delay::FoundersDown => {
                let advice = self.replies.archive.as_ref().and_then(|reply| reply.as_ref().err());
                format!(
                    "waiting for the other initial members, which may have the data. Without \
                     them, {}",
                    advice.expect("a newer archive exists")
                )
            }
        }
    }

    /// Returns the error of a refusal. `of_directory` is the error of the last [`Inspection`].
    ///
    /// Succeeds only if the refusal is about a marker file that the operator has just removed.
    fn refuse(&mut self, refusal: Refusal, of_directory: Option<S::Error>) -> Result<(), S::Error> {
        let error = match refusal {
            Refusal::NoIdentity => Some(StartError::NoIdentity { path: self.path() }.into()),
            Refusal::NothingToForce => Some(StartError::from(OpenError::EmptyLog).into()),
            Refusal::UnknownName => self.steps.check_name().err(),
            Refusal::ForeignData | Refusal::OtherRestore => of_directory,
            Refusal::Remains if of_directory.is_some() => of_directory,
            Refusal::Remains | Refusal::Marked => return Ok(self.check_markers()?),
            Refusal::Archive => self.replies.archive.take().and_then(Result::err),
            Refusal::NotAdded => take_error(&mut self.replies.cluster).map(Into::into),
            Refusal::BetterSurvivor => take_error(&mut self.replies.survivors).map(Into::into),
            Refusal::LeftBehind => {
                // Store the finding, because the other voter may be down at the next start.
                let disk = self.disk()?;
                let written = marker::write(&disk, LEFT_BEHIND, "");
                written.map_err(marker::failed(&disk, LEFT_BEHIND)).map_err(StartError::from)?;
                Some(StartError::from(ForceError::LeftBehind).into())
            }
            Refusal::Replaced => {
                let error = take_error(&mut self.replies.replacement);
                if let Some(error) = &error {
                    // Store the refusal, because the other cluster may be down at the next start.
                    // A failed write is ignored, since this start fails in any case.
                    marker::write(&self.disk()?, SUPERSEDED, format!("{error}\n")).ok();
                }
                error.map(Into::into)
            }
        };

        Err(error.expect("the fact behind a refusal has an error"))
    }

    /// Fails with the stored reason if a marker file prevents the start.
    fn check_markers(&self) -> Result<(), StartError> {
        Ok(check_markers(&self.disk()?, self.config.settings.force_new_cluster)?)
    }

    /// Adds peer URLs at which the cluster may answer.
    fn add_contacts(&mut self, urls: &[String]) {
        let contacts = &mut self.config.contacts;
        contacts.extend_from_slice(urls);
        contacts.sort_unstable();
        contacts.dedup();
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

/// Removes a reply, and returns its error.
fn take_error<T, E: Into<StartError>>(reply: &mut Option<Result<T, E>>) -> Option<StartError> {
    reply.take()?.err().map(Into::into)
}
