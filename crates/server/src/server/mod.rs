//! The startup and shutdown of a server.

mod assemble;
mod catch_up;
mod config;
pub(crate) mod controls;
pub(crate) mod first_start;
mod health;
pub(crate) mod host;
mod node;
mod probes;
pub(crate) mod start;
mod watchdog;

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_backup::ImportError;
use quorate_backup::data_dir::files;
use quorate_backup::initial_cluster::ClusterError;
use quorate_http::listen::{self, Scope};
use quorate_node::internal::Impairment;
use quorate_node::{Halted, LeadershipTransferError, StartError, TransferError};
use quorate_proto::entry::Publish;
use quorate_raft::NodeId;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

pub use self::config::{ClientSettings, ServerConfig, StartSettings};
use self::first_start::{AfterRestore, FirstStartError};
use self::host::Host;
use self::probes::ProbeThread;
use self::start::{Prepared, ProvisionalRestore};
use crate::common::advice::explain_start;
use crate::common::status_of;
use crate::member::auth::audit::AuditLog;
use crate::member::auth::marker;
use crate::member::settings::MemberSettings;
use crate::member::{LocalMember, availability};
use crate::router::handler::ClientHandler;
use crate::router::{Router, peer_calls, peer_members};
use crate::status::recorder;
use crate::tasks;

/// An error from starting a server.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The node failed to start.
    #[error("{}", explain_start(.0))]
    Node(StartError),
    /// An empty or restored data directory does not start.
    #[error(transparent)]
    FirstStart(#[from] FirstStartError),
    /// The data directory holds etcd's data, which cannot be imported.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The member's name is not in the initial cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The variable for the memory limit is invalid.
    #[error("QUORATE_MEMORY_LIMIT: '{0}' is invalid; {form}", form = crate::Memory::FORM)]
    MemoryLimit(String),
    /// The audit log cannot be opened.
    #[error("--audit-log: cannot open {0}: {1}; choose a file that this user may write")]
    AuditLog(PathBuf, io::Error),
    /// The thread of the continuous backup cannot start.
    #[error("the thread for --backup-url cannot start ({0}); raise the limit on threads")]
    Backup(io::Error),
    /// The root password is empty or too long.
    #[error("the root password has an invalid length; use 1 to 72 bytes")]
    RootPassword,
    /// A listener cannot be used.
    #[error("the client URL cannot be served: {0}")]
    Listen(#[from] io::Error),
}

// With `#[from]`, the node's error would be the source, and a report would print it twice.
impl From<StartError> for ServerError {
    fn from(error: StartError) -> Self {
        Self::Node(error)
    }
}

/// A running server. It has further methods in `controls.rs`.
#[derive(Debug)]
pub struct Server {
    member: Arc<LocalMember>,
    tasks: JoinSet<()>,
    /// The thread of the metrics URLs, if they have one.
    probe_thread: Option<ProbeThread>,
    provisional_restore: Option<ProvisionalRestore>,
    /// The timeout for the steps of a shutdown that no client waits for.
    stop_step_timeout: Duration,
}

impl Server {
    /// Starts the member on `host` and serves its clients, in the current runtime.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent, or the data directory cannot be used.
    pub async fn start(config: ServerConfig, host: Host) -> Result<Self, ServerError> {
        quorate_node::internal::MemberLabel::use_hexadecimal();
        Self::start_boxed(config, host).await
    }

    /// A future is compiled in the crate that polls it. The box keeps the whole server in this
    /// crate, so that it gets this crate's optimisation and is compiled only once.
    #[inline(never)]
    fn start_boxed(
        config: ServerConfig,
        host: Host,
    ) -> Pin<Box<dyn Future<Output = Result<Self, ServerError>> + Send>> {
        Box::pin(Self::open(config, host))
    }

    async fn open(mut config: ServerConfig, host: Host) -> Result<Self, ServerError> {
        if !config.auth.has_valid_root_password() {
            return Err(ServerError::RootPassword);
        }

        let audit_log = open_audit_log(&config)?;
        let Prepared {
            node,
            first_start,
            provisional_restore,
            rule,
            forces_new_cluster,
            force_request,
        } = start::prepare(&mut config, host.platform()).await?;
        let is_empty = !rule.action.is_resume();
        let start =
            recorder::Start { is_empty, is_restored: first_start.is_some(), forces_new_cluster };

        let mut tasks = JoinSet::new();
        let member =
            assemble::start_member(&mut config, node, &host, audit_log, &mut tasks).await?;
        if let Some(request) = force_request {
            request.on_forced()?;
        }
        start::log_outcome(&config, rule, &member).await;

        let stop_step_timeout = config.node.timing.election_timeout_max;
        let mut server =
            Self { member, tasks, probe_thread: None, provisional_restore, stop_step_timeout };

        server.spawn(recorder::run(server.member.clone(), start));
        server.start_catching_up(&mut config, first_start);
        server.start_tasks(&config)?;
        server.start_listeners(config.clients, &host)?;
        server.start_monitors(host, config.data_dir);
        Ok(server)
    }

    /// Starts the task after which the member serves clients.
    fn start_catching_up(&mut self, config: &mut ServerConfig, first_start: Option<AfterRestore>) {
        // The first measurement of the host adds the capacities.
        self.member.data.own_attributes.send_replace(Publish {
            id: self.member.identity.id,
            name: config.name.clone(),
            client_urls: config.clients.advertise_urls.clone(),
            quota: None,
            disk_quota: None,
        });

        let root_password = config.auth.root_password.take();
        self.spawn(catch_up::run(self.member.clone(), root_password, first_start));
    }

    /// Starts the work that the member does for its cluster and for its data directory.
    fn start_tasks(&mut self, config: &ServerConfig) -> Result<(), ServerError> {
        let member = self.member.clone();
        let directory = files(&config.data_dir);

        self.spawn(marker::maintain(member.clone(), directory.clone()));
        self.spawn(peer_calls::run(member.clone()));
        self.spawn(peer_members::run(member.clone()));
        self.spawn(tasks::runner::run_all(member.clone(), member.settings.auto_compaction));
        self.spawn(tasks::space::run(member.clone()));
        self.spawn(tasks::root_reset::run(member.clone(), directory.clone()));

        self.spawn(tasks::uploader::announce_settings(member.clone()));
        tasks::uploader::start(&member, directory).map_err(ServerError::Backup)
    }

    /// Starts a task that ends with the server. The box shortens the build, because Tokio compiles
    /// its task code for each type.
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(task.boxed());
    }

    /// Starts the client listeners, and the tasks that publish whether the member can serve.
    fn start_listeners(&mut self, clients: ClientSettings, host: &Host) -> Result<(), ServerError> {
        let member = self.member.clone();

        let current = member.lifecycle.availability.clone();
        let election_timeout = member.settings.election_timeout;
        self.spawn(availability::track(member.node.clone(), current, election_timeout));

        let (reporter, _) = tonic_health::server::health_reporter();
        self.spawn(health::report(member.clone(), reporter.clone()));

        let mut web_access = clients.web_access;
        for url in &clients.advertise_urls {
            web_access.add_url(url);
        }
        let new_handler = || {
            let access = web_access.clone();
            let router = Router::new(&member, reporter.clone(), access, clients.enable_gateway);
            Arc::new(ClientHandler { router })
        };

        let context = listen::Context {
            connections: host.connections.clone(),
            budgets: member.resources.budgets.clone(),
            request_timeout: member.settings.request_timeout,
            status_of,
        };

        let listeners = clients.listeners.into_iter();
        let (for_probes, for_clients): (Vec<_>, Vec<_>) =
            listeners.partition(|listener| listener.scope == Scope::Probes);

        let handler = new_handler();
        for listener in for_clients {
            self.spawn(listen::serve(listener, &clients.http, &context, handler.clone())?);
        }
        if for_probes.is_empty() {
            return Ok(());
        }

        // A socket belongs to the runtime in which it is registered.
        self.probe_thread = host.start_probe_thread()?;
        let probe_runtime = self.probe_thread.as_ref().map(|thread| thread.handle.clone());
        let _entered = probe_runtime.as_ref().map(Handle::enter);

        // With a router of their own, these scrapes do not queue behind those at the client URLs.
        let handler = new_handler();
        for listener in for_probes {
            self.spawn(listen::serve(listener, &clients.http, &context, handler.clone())?);
        }
        Ok(())
    }

    /// Starts the tasks that watch the memory, the volume of `data_dir`, and the certificates.
    fn start_monitors(&mut self, host: Host, data_dir: PathBuf) {
        let measured = host.clone();
        let measure = move |last| measured.measure(&data_dir, last);
        let limited = host.clone();
        let reserve = move |value_files| limited.reserve_descriptors(value_files);
        self.spawn(tasks::space::host::run(self.member.clone(), measure, reserve));

        let resident_bytes = move || host.resident_bytes();
        self.spawn(tasks::space::resident::run(self.member.clone(), resident_bytes));

        self.spawn(self.member.security.clone().log_expiries());
    }

    /// Waits until the member has a leader and has applied all previously committed entries.
    /// Returns false if the member stops first.
    pub async fn ready(&self) -> bool {
        let ready = async {
            self.member.lifecycle.caught_up.wait().await;
            self.member.until(|current| current.impairment() != Some(Impairment::CatchingUp)).await;
            LocalMember::until_accepted(|| self.member.node.linearize()).await.is_ok()
        };

        tokio::select! {
            is_ready = ready => is_ready,
            _ = self.stopped() => false,
        }
    }

    /// Returns the cluster's id.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.member.identity.cluster
    }

    /// Returns the member's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.member.identity.id
    }

    /// Returns false if this member has closed its peer port, because it has no peers.
    #[must_use]
    pub fn listens_for_peers(&self) -> bool {
        !self.member.node.has_closed_listeners()
    }

    /// Returns true if this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.member.node.status().leader == Some(self.member.identity.id)
    }

    /// Completes if the cluster runs, although this member has nothing but its
    /// [`StartSettings::initial_restore`]. The member's next start then joins that cluster.
    pub async fn restore_is_obsolete(&self) {
        if let Some(restore) = &self.provisional_restore
            && restore.becomes_obsolete(&self.member).await
        {
            return;
        }
        std::future::pending().await
    }

    /// Returns the peer URLs at which this member's own data lists it, if it does.
    pub async fn listed_peer_urls(&self) -> Vec<String> {
        let members = self.member.node.members().await.unwrap_or_default();
        let own = members.into_iter().find(|listed| listed.id == self.id());
        own.map(|listed| listed.urls).unwrap_or_default()
    }

    /// Returns a warning if the cluster has a continuous backup, and this member lacks its
    /// settings. The member must be ready.
    #[must_use]
    pub fn missing_backup(&self) -> Option<String> {
        let problem = quorate_archive::Problem::Unset;
        let is_missing = self.member.backup.problems().contains(&problem);
        is_missing.then(|| problem.describe(&self.member.identity.name))
    }

    /// Waits until the member stops, and returns the reason.
    pub fn stopped(&self) -> impl Future<Output = Halted> + Send + use<> {
        let member = self.member.clone();
        async move {
            // The caller may exit at once, so the events are saved first.
            let halted = member.node.stopped().await;
            recorder::record_stop(&member, &halted).await;
            halted
        }
    }

    /// Sends the clients away, transfers the leadership if possible, and finishes the active calls.
    /// Each step has a timeout. Call this before [`Self::stop`], so that no call fails and the
    /// other members need not wait for an election timeout.
    pub async fn prepare_stop(&self) {
        self.member.begin_stop();

        // The other members may be stopping too, so the last writes cannot wait for a successor.
        self.flush_backup().await;
        if self.is_leader() {
            self.transfer_leadership().await;
        }

        if self.finish_requests().await.is_err() {
            tracing::warn!("stopping with pending requests; their outcome is unknown");
        }
    }

    /// Passes the leadership to any other voter, and logs the result.
    async fn transfer_leadership(&self) {
        let transfer = self.member.node.transfer_leadership(None);

        match timeout(self.stop_step_timeout, transfer).await {
            Ok(Ok(successor)) => {
                let name = self.member.data.names.of(NodeId::new(successor));
                tracing::info!("transferred the leadership to {name}");
            }
            // The only voter remains leader until it stops.
            Ok(Err(LeadershipTransferError::Rejected(TransferError::NoSuccessor))) => {}
            Ok(Err(error)) => tracing::warn!(%error, "leadership transfer failed"),
            Err(_) => tracing::warn!("leadership transfer timed out"),
        }
    }

    /// Waits until all connections have closed, and then for the node's pending proposals.
    async fn finish_requests(&self) -> Result<(), Elapsed> {
        // As in etcd, an accepted call gets the time of a request.
        let request_timeout = MemberSettings::default().request_timeout;
        timeout(request_timeout, self.member.lifecycle.is_stopping.closed()).await?;
        timeout(self.stop_step_timeout, self.member.node.flush()).await.map(drop)
    }

    /// Waits until the continuous backup has the applied writes, for at most an election timeout.
    /// It returns at once if this member does not upload.
    pub async fn flush_backup(&self) {
        timeout(self.stop_step_timeout, self.member.backup.flush()).await.ok();
    }

    /// See [`quorate_node::internal::RawNode::set_isolated`].
    pub fn set_isolated(&self, is_isolated: bool) {
        self.member.node.set_isolated(is_isolated);
    }

    /// Records that the member `name` stops on request, so that its silence is no fault in the
    /// events. That member's own record is unavailable until its next start.
    pub fn record_stop_of(&self, name: &str) {
        recorder::record_stop_of(&self.member, name);
    }

    /// Shuts down cleanly.
    pub async fn stop(mut self) -> Halted {
        let halted = self.member.node.stop().await;
        self.tasks.shutdown().await;
        recorder::record_stop(&self.member, &halted).await;

        // The process may continue. An open connection would then keep its client from a successor.
        self.member.lifecycle.is_stopping.send_replace(true);

        if let Some(log) = &self.member.access.audit_log {
            log.flush(self.stop_step_timeout).await;
        }
        halted
    }
}

fn open_audit_log(config: &ServerConfig) -> Result<Option<AuditLog>, ServerError> {
    let Some(path) = &config.member.audit_log else { return Ok(None) };

    let log = AuditLog::open(path).map_err(|error| ServerError::AuditLog(path.clone(), error))?;
    Ok(Some(log))
}
