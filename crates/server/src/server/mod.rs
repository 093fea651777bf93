//! The configuration, startup and shutdown of a server.

pub(crate) mod first_start;
mod health;
pub(crate) mod host;
mod node;

use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_node::{
    Error as NodeError, Halted, Impairment, LeadershipTransferError, LeaseConfig, Names,
    SnapshotPolicy, StartError, Timing,
};
use quorate_proto::entry::Publish;
use quorate_queue::Topics;
use quorate_raft::{NodeId, TransferError};
use quorate_state::tasks::AutoCompaction;
use quorate_state::{Attributes, Entry, ServerState};
use quorate_store::Store;
use quorate_store::check::Limits;
use quorate_tls::{Listener, Tls};
use tokio::sync::SetOnce;
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::first_start::{FirstStart, FirstStartError};
use self::host::Host;
use self::node::{node_config, prepare_data_dir};
use crate::backup::ImportError;
use crate::backup::archive::BackupConfig;
use crate::common::data_dir::files;
use crate::common::initial_cluster::{Cluster, ClusterError, InitialMember};
use crate::common::security::Security;
use crate::limits::delivery::Deliveries;
use crate::limits::reads::{LONG_READS_MAX, LongReads, Scans};
use crate::member::LocalMember;
use crate::member::admission::Admission;
use crate::member::auth::audit::AuditLog;
use crate::member::auth::passwords::Passwords;
use crate::member::auth::tokens::Tokens;
use crate::member::auth::{login, marker};
use crate::member::availability;
use crate::member::backup::BackupState;
use crate::member::clock::SharedClock;
use crate::member::machine::MeasuredState;
use crate::member::timers::LeaseTimers;
use crate::member::waiters::Waiters;
use crate::member::watches;
use crate::metrics::calls::Calls;
use crate::metrics::load::LoadMeter;
use crate::metrics::probes::Probes;
use crate::metrics::slow::SlowLog;
use crate::net::cors::WebAccess;
use crate::net::listen::{self, ClientListener, Scope};
use crate::net::router::Router;
use crate::{AuthConfig, Password};

/// The settings of a server. The listeners are already bound, so a port conflict is detected before
/// anything is written.
#[derive(Debug)]
pub struct ServerConfig {
    /// The member's name, which must appear in `cluster`.
    pub name: String,
    /// The initial members. If this member [joins](Self::joins) a cluster, the list names this
    /// member and running members. Ignored once the member has data.
    pub cluster: Cluster,
    /// The URLs that other members use to reach this member.
    pub advertise_peer_urls: Vec<String>,
    /// True if this member was added to a running cluster, and must request its id from the other
    /// members. Ignored once the member has data.
    pub joins: bool,
    /// True to continue as a single-member cluster with the local data, after all other members
    /// were permanently lost.
    pub force_new_cluster: bool,
    /// True to force a new cluster even if a reachable member has a newer log.
    pub accept_data_loss: bool,
    /// True to start a restored data directory even if `cluster` has members that it lacks.
    pub keep_restored_members: bool,
    /// The data directory, which is created if missing.
    pub data_dir: PathBuf,
    /// The directory of etcd's log, which is read only to import etcd's data.
    pub etcd_wal_dir: PathBuf,
    /// The listeners for client connections.
    pub client_listeners: Vec<ClientListener>,
    /// The URLs advertised to clients.
    pub advertise_client_urls: Vec<String>,
    /// The listeners for peer connections in clear text.
    pub peer_listeners: Vec<Listener>,
    /// The listeners for peer connections with TLS, which need `peer_tls`.
    pub peer_tls_listeners: Vec<Listener>,
    /// True to accept a peer whose certificate does not name its address.
    pub peer_skip_client_san_verification: bool,
    /// The source address of connections to peers, if it is fixed.
    pub peer_local_address: Option<IpAddr>,
    /// True to refuse a new member unless the connected voters would be a quorum with it.
    pub strict_reconfig_check: bool,
    /// The Raft timeouts.
    pub timing: Timing,
    /// The policy for snapshots and log retention.
    pub snapshots: SnapshotPolicy,
    /// The history that automatic compaction retains, if it is enabled.
    pub auto_compaction: Option<AutoCompaction>,
    /// The settings for lease reads, if enabled. They must be the same on all members.
    pub lease: Option<LeaseConfig>,
    /// The timeout for client requests.
    pub client_timeout: Duration,
    /// The maximum size of a request.
    pub request_bytes_max: usize,
    /// The maximum number of operations in a transaction.
    pub txn_ops_max: usize,
    /// The maximum number of concurrent calls on one HTTP/2 connection. Clients queue further ones.
    pub streams_max: u32,
    /// The interval between progress notifications for idle watchers.
    pub watch_progress_interval: Duration,
    /// The allowed origins and host names for browser requests.
    pub web_access: WebAccess,
    /// The storage quota. `None` derives it from the memory limit, and `u64::MAX` disables it.
    pub quota_bytes: Option<u64>,
    /// The URL at which the dashboard controls the members of `quorate dev`.
    pub controls_url: Option<String>,
    /// The duration above which a unary request is logged as slow.
    pub slow_request_threshold: Duration,
    /// True to replicate the remaining time of long leases, so that an election does not reset it.
    pub enable_lease_checkpoints: bool,
    /// See [`quorate_node::UpgradePolicy::delay`].
    pub upgrade_delay: Option<Duration>,
    /// True to serve etcd's JSON gateway under `/v3`.
    pub enable_gateway: bool,
    /// The TLS settings of the client listeners that use TLS.
    pub client_tls: Option<Tls>,
    /// The TLS settings for connections from and to other members.
    pub peer_tls: Option<Tls>,
    /// The settings for tokens and passwords.
    pub auth: AuthConfig,
    /// The file to which the audit log is appended, if it is enabled.
    pub audit_log: Option<PathBuf>,
    /// The continuous backup.
    pub backup: BackupConfig,
}

impl ServerConfig {
    /// The default threshold for slow requests, as in etcd.
    pub const SLOW_REQUEST_THRESHOLD: Duration = Duration::from_millis(300);
    /// The default interval between progress notifications, as in etcd.
    pub const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_mins(10);
    /// The default request timeout, which allows for an election with the default Raft timeouts.
    pub const CLIENT_TIMEOUT: Duration = Duration::from_secs(7);
    /// The default request size limit: 1.5 MiB.
    pub const REQUEST_BYTES_MAX: usize = quorate_state::REQUEST_BYTES_MAX;
    /// The default limit on operations in a transaction.
    pub const TXN_OPS_MAX: usize = 128;
    /// The size limit for a read response: 2 GiB, the most that etcd sends.
    pub const RANGE_BYTES_MAX: usize = 1 << 31;

    /// Runs the checks with which a start begins, and changes nothing.
    ///
    /// # Errors
    /// Fails if root's password is invalid, or the settings conflict with those of a restore.
    pub fn check(&self) -> Result<(), ServerError> {
        if !self.auth.has_valid_root_password() {
            return Err(ServerError::RootPassword);
        }
        FirstStart::check(self)?;
        Ok(())
    }
}

/// An error from starting a server.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The node failed to start.
    #[error(transparent)]
    Node(#[from] StartError),
    /// The settings conflict with those of the restore.
    #[error(transparent)]
    FirstStart(#[from] FirstStartError),
    /// The data directory holds etcd's data, which cannot be imported.
    #[error(transparent)]
    Import(#[from] ImportError),
    /// The member's name is not in the initial cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The variable for the memory limit is invalid.
    #[error("QUORATE_MEMORY_LIMIT: '{0}' is invalid; use a number of bytes, at least 134217728")]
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

/// A running server.
#[derive(Debug)]
pub struct Server {
    member: Arc<LocalMember>,
    tasks: JoinSet<()>,
    /// The timeout for the steps of a shutdown that no client waits for.
    stop_step_timeout: Duration,
}

impl Server {
    /// Starts the member on `host` and serves its clients, in the current runtime.
    ///
    /// # Errors
    /// Fails if the settings are inconsistent, or the data directory cannot be used.
    pub async fn start(config: ServerConfig, host: Host) -> Result<Self, ServerError> {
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
        let memory = host.memory;
        let open =
            |path: PathBuf| AuditLog::open(&path).map_err(|it| ServerError::AuditLog(path, it));
        let audit_log = config.audit_log.take().map(open).transpose()?;
        prepare_data_dir(&config).await?;
        let first_start = FirstStart::check(&config)?;
        let expects_users =
            config.auth.root_password.is_some() || marker::may_exist(&files(&config.data_dir));
        let security =
            Security::new(config.client_tls.as_ref(), config.peer_tls.as_ref(), exposures(&config));
        let store = Store::new().with_watch_limits(memory.watch_limits());
        let lessor = store.lessor(config.timing.election_timeout);
        let lessor = lessor.with_checkpoints(config.enable_lease_checkpoints);
        let reader = store.reader().with_read_bytes_max(ServerConfig::RANGE_BYTES_MAX);
        let reader = reader.with_read_pairs_max(memory.pairs_max());
        let attributes = Attributes::default();
        let waiters = Arc::new(Waiters::default());
        let topics = Topics::new().with_observer(waiters.clone());
        let topics_reader = topics.reader();
        let names = names(&attributes, &config.cluster);
        let node = node_config(&mut config, names.clone(), memory).await?;
        let id = node.member;
        let tokens = Tokens::new(&config.auth);
        let auth = quorate_auth::Auth::new().with_observer(tokens.observer());
        let state = ServerState::new(store, topics, auth, attributes.clone());
        let machine = MeasuredState::new(
            state.with_loader(crate::backup::load_store),
            memory.quota(config.quota_bytes),
        );
        let (auth, auth_changes) =
            (machine.state.auth().reader(), machine.auth_changes.subscribe());
        let (quota, metrics) = (machine.quota.clone(), machine.compaction.metrics.clone());
        let (applied, is_freeing) = (machine.applied.clone(), machine.is_freeing.subscribe());
        let backup = BackupState::new(config.backup.clone(), machine.backups.subscribe());
        let node = host.start_node(node, machine).await?;
        let (cluster, id) = (node.cluster(), id.value());
        let mut tasks = JoinSet::new();
        tasks.spawn(watches::dispatch(reader.clone(), applied));
        let lease_timers = LeaseTimers::start(node.clone(), lessor, &mut tasks);
        let budgets = memory.budgets();
        let member = Arc::new(LocalMember {
            node,
            quota,
            admission: Admission::new(memory),
            reader,
            auth,
            auth_changes,
            tokens,
            passwords: Passwords::new(config.auth.bcrypt_cost, config.client_timeout),
            watch_progress_interval: config.watch_progress_interval,
            lease_timers,
            is_freeing,
            topics: topics_reader,
            waiters,
            cluster,
            id,
            name: config.name.clone(),
            attributes,
            names,
            request_timeout: config.client_timeout,
            election_timeout: config.timing.election_timeout,
            strict_reconfig_check: config.strict_reconfig_check,
            request_bytes_max: config.request_bytes_max,
            limits: Limits { txn_ops_max: config.txn_ops_max },
            pairs_max: memory.pairs_max(),
            retained_share: memory.retained_values(),
            long_reads: LongReads::new(LONG_READS_MAX),
            scans: Scans::default(),
            hashes: Default::default(),
            deliveries: Deliveries::new(budgets.responses.clone()),
            budgets,
            caught_up: SetOnce::new(),
            accepts_writes: SetOnce::new(),
            availability: Default::default(),
            is_stopping: Default::default(),
            calls: Calls::new(),
            metrics,
            probes: Probes::default(),
            security,
            audit_log,
            expects_users,
            slow_log: SlowLog::new(config.slow_request_threshold),
            load: LoadMeter::new(),
            controls_url: config.controls_url.take(),
            backup,
            clock: SharedClock::new(&files(&config.data_dir)),
        });
        tasks.spawn(member.clone().supervise_responses());
        Self::serve(member, tasks, config, host, first_start).await
    }

    /// Starts the background tasks and the listeners of a running member.
    async fn serve(
        member: Arc<LocalMember>,
        mut tasks: JoinSet<()>,
        config: ServerConfig,
        host: Host,
        first_start: Option<FirstStart>,
    ) -> Result<Self, ServerError> {
        let mut access = config.web_access;
        for url in &config.advertise_client_urls {
            access.add_url(url);
        }
        let record = Publish {
            id: member.id,
            name: config.name,
            client_urls: config.advertise_client_urls,
            quota: Some(member.quota.limit()),
        };
        tasks.spawn(publish_attributes(
            member.clone(),
            record,
            config.auth.root_password,
            first_start,
        ));
        tasks.spawn(marker::maintain(member.clone(), files(&config.data_dir)));
        tasks.spawn(crate::net::peer_calls::run(member.clone()));
        tasks.spawn(crate::tasks::runner::run_all(member.clone(), config.auto_compaction));
        tasks.spawn(crate::tasks::quota::run(member.clone()));
        tasks.spawn(crate::tasks::root_reset::run(member.clone(), files(&config.data_dir)));
        tasks.spawn(crate::tasks::backup::announce_settings(member.clone()));
        crate::tasks::backup::start(&member, files(&config.data_dir))
            .map_err(ServerError::Backup)?;
        let (reporter, _) = tonic_health::server::health_reporter();
        let (node, published) = (member.node.clone(), member.availability.clone());
        tasks.spawn(availability::track(node, published, member.election_timeout));
        tasks.spawn(health::report(member.clone(), reporter.clone()));
        let router = Router::new(&member, reporter, access, config.enable_gateway);
        for listener in config.client_listeners {
            let tls = config.client_tls.as_ref();
            let serving = listen::serve(
                listener,
                tls,
                router.clone(),
                &host.connections,
                config.streams_max,
            )?;
            tasks.spawn(serving);
        }
        tasks.spawn(crate::tasks::memory::run(member.clone(), host.memory, move || {
            host.resident_bytes()
        }));
        tasks.spawn(member.security.clone().log_expiries());
        Ok(Self { member, tasks, stop_step_timeout: config.timing.election_timeout_max })
    }

    /// Waits until the member has a leader and has applied all previously committed entries.
    /// Returns false if the member stops first.
    pub async fn ready(&self) -> bool {
        let ready = async {
            self.member.caught_up.wait().await;
            self.member.until(|now| now.impairment() != Some(Impairment::CatchingUp)).await;
            self.member.node.linearize().await.is_ok()
        };
        tokio::select! {
            is_ready = ready => is_ready,
            _ = self.stopped() => false,
        }
    }

    /// Returns the cluster's id.
    #[must_use]
    pub fn cluster(&self) -> u64 {
        self.member.cluster
    }

    /// Returns the member's id.
    #[must_use]
    pub fn id(&self) -> u64 {
        self.member.id
    }

    /// Returns true if this member is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        self.member.node.status().leader == Some(self.member.id)
    }

    /// Waits until the member stops, and returns the reason.
    pub fn stopped(&self) -> impl Future<Output = Halted> + Send + use<> {
        let node = self.member.node.clone();
        async move { node.stopped().await }
    }

    /// Sends the clients away, transfers the leadership if possible, and finishes the active calls.
    /// Each step has a timeout. Call this before [`Self::stop`], so that no call fails and the
    /// other members need not wait for an election timeout.
    pub async fn prepare_stop(&self) {
        let node = &self.member.node;
        self.member.begin_stop();
        // The other members may be stopping too, so the last writes cannot wait for a successor.
        self.flush_backup().await;
        if self.is_leader() {
            match timeout(self.stop_step_timeout, node.transfer_leadership(None)).await {
                Ok(Ok(to)) => {
                    let name = self.member.names.of(NodeId::new(to));
                    tracing::info!("transferred the leadership to {name}");
                }
                // The only voter remains leader until it stops.
                Ok(Err(LeadershipTransferError::Rejected(TransferError::NoSuccessor))) => {}
                Ok(Err(error)) => tracing::warn!(%error, "leadership transfer failed"),
                Err(_) => tracing::warn!("leadership transfer timed out"),
            }
        }
        // As in etcd, an accepted call gets the time of a request.
        let calls = timeout(ServerConfig::CLIENT_TIMEOUT, self.member.is_stopping.closed());
        if calls.await.is_err() || timeout(self.stop_step_timeout, node.flush()).await.is_err() {
            tracing::warn!("stopping with pending requests; their outcome is unknown");
        }
    }

    /// Waits until the continuous backup has the applied writes, for at most an election timeout.
    /// It returns at once if this member does not upload.
    pub async fn flush_backup(&self) {
        timeout(self.stop_step_timeout, self.member.backup.flush()).await.ok();
    }

    /// See [`quorate_node::RawNode::set_isolated`].
    pub fn set_isolated(&self, is_isolated: bool) {
        self.member.node.set_isolated(is_isolated);
    }

    /// Shuts down cleanly.
    pub async fn stop(mut self) -> Halted {
        let halted = self.member.node.stop().await;
        self.tasks.shutdown().await;
        if let Some(log) = &self.member.audit_log {
            log.flush(self.stop_step_timeout).await;
        }
        halted
    }
}

/// Describes the unprotected listeners that other hosts can reach. Metrics and probes reveal no
/// keys, so their listeners need no protection.
fn exposures(config: &ServerConfig) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut add = |listener: &Listener, risk: &str| {
        if let Some(address) = listener.tcp_address()
            && !address.ip().to_canonical().is_loopback()
        {
            warnings.push(format!("the listener at {address} {risk} (docs/operating/tls.md)"));
        }
    };
    for client in &config.client_listeners {
        if client.accepts_clear_text && client.scope != Scope::Probes {
            add(&client.socket, "serves clients in clear text; use an https URL");
        }
    }
    for peer in &config.peer_listeners {
        add(peer, "serves peers in clear text, so anyone can act as a member; use an https URL");
    }
    if !config.peer_tls.as_ref().is_some_and(Tls::requires_client_certificate) {
        for peer in &config.peer_tls_listeners {
            let risk = "does not authenticate peers, so anyone can act as a member; use --certs \
                        or --peer-trusted-ca-file";
            add(peer, risk);
        }
    }
    warnings
}

/// Returns the member names for log messages. Published names override those of the initial
/// cluster.
fn names(attributes: &Attributes, cluster: &Cluster) -> Names {
    let (attributes, members) = (attributes.clone(), cluster.members.clone());
    Names::new(move |id| {
        let published = attributes.read().unwrap_or_else(PoisonError::into_inner);
        let published = published.get(&id.value()).map(|member| member.name.clone());
        let has_id = |initial: &&InitialMember| initial.id == id.value();
        published.or_else(|| members.iter().find(has_id).map(|initial| initial.name.clone()))
    })
}

/// The pause before retrying to publish this member's attributes.
const PUBLISH_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Waits until the member has caught up, then publishes its attributes if they changed.
async fn publish_attributes(
    member: Arc<LocalMember>,
    record: Publish,
    root_password: Option<Password>,
    first_start: Option<FirstStart>,
) {
    if member.node.linearize().await.is_err() {
        return;
    }

    member.compare_clocks().await;
    let revision_max = first_start.as_ref().and_then(FirstStart::revision_max);
    if !first_start::bump_revision(&member, revision_max).await {
        return;
    }
    member.accepts_writes.set(()).ok();

    if member.node.status().awaits_vote {
        tracing::info!("waiting to become a voter before serving clients");
        member.until_vote_counts().await;
    }
    if let Some(first_start) = first_start {
        first_start.finish(&member).await;
    }
    // Clients wait for `caught_up`, so none is served before users are enabled.
    if let Some(password) = root_password
        && !login::bootstrap(&member, password).await
    {
        return;
    }
    member.caught_up.set(()).ok();
    let known = {
        let known = member.attributes.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&record.id) == Some(&record)
    };
    let entry = || {
        let time = member.clock.now().map(|time| time.as_secs());
        Entry { time, ..Entry::new(record.clone()) }.encode()
    };
    while !known && let Err(error) = member.node.propose(entry()).await {
        if error == NodeError::Stopped {
            return;
        }
        tracing::warn!(%error, "failed to publish this member's client URLs");
        tokio::time::sleep(PUBLISH_RETRY_INTERVAL).await;
    }
    tracing::info!("{}", quorate_node::log_texts::PUBLISHED);
}
