//! The startup of the driver: its thread and runtime, the replica's settings, the I/O threads and
//! the transport.

use std::any::Any;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{fs, io, thread};

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use quorate_log::{Identity, Options, RealDisk, identity};
use quorate_raft::{Config, NodeId};
use quorate_replica::{
    CheckPolicy, HistoryId, Limits, Members, OpenError, PriorityStatus, Replica, Setup,
};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinError;

use super::directory::IdentityFile;
use super::inbox::Input;
use super::io::{Workers, pause_removal};
use super::leadership::Leadership;
use super::logging::PeerWarnings;
use super::members::MembershipState;
use super::pending::{PendingRequests, PendingTransfers};
use super::relay::{Errands, Relay};
use super::replies::{Answers, respond};
use super::timeline::Timelines;
use super::{Clock, Driver, Machine, STACK_BYTES, Shared, Turns, logging};
use crate::config::{Bootstrap, NodeConfig};
use crate::error::{Halted, StartError};
use crate::ids::{new_directory_id, random_bytes};
use crate::settings::Peer;
use crate::status::Space;
use crate::storage::{Storage, storage};
use crate::transport::{Listeners, LocalIdentity, Peers, Transport};

/// The value of [`Config::linger`], which is the resolution of the timers.
const LINGER: Duration = Duration::from_millis(1);

/// The maximum payload bytes and entries in one append. A single entry may exceed the byte limit.
const APPEND_BYTES_MAX: u64 = 1024 * 1024;
const APPEND_ENTRIES_MAX: u64 = 16 * 1024;

/// The maximum number and total size of appends in flight to one peer.
const INFLIGHT_APPENDS_MAX: usize = 16;
const INFLIGHT_BYTES_MAX: u64 = 8 * 1024 * 1024;

/// The log space that is reserved for when the disk fills up. A follower may receive all appends in
/// flight before it detects a full disk. It must still be able to persist a vote afterwards.
const RESERVE_BYTES: u64 = INFLIGHT_BYTES_MAX + 2 * APPEND_BYTES_MAX;

/// The maximum number and total size of pending local proposals.
const PROPOSALS_MAX: u64 = 16 * 1024;
const PROPOSAL_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// The permission bits of a file's mode, and those that grant access to other users.
const PERMISSION_BITS: u32 = 0o777;
const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// The caller of [`start`], which waits until the member has started or failed to start.
type StartWaiter = oneshot::Sender<Result<LocalIdentity, StartError>>;

/// The damage that a replica has found while it opens its log.
#[derive(Debug)]
pub(crate) struct Damage {
    /// The current id of the cluster to which the log belongs.
    pub(crate) cluster: u64,
    /// The description of the damage, for the log message.
    pub(crate) reason: String,
}

/// The function that decides about a damaged log, while the opening pauses. It returns the members
/// of the cluster if the log should be quarantined, and `None` if it should be kept.
pub(crate) type OnDamage = fn(NodeConfig, Damage) -> LocalBoxFuture<'static, Option<Members>>;

/// The parts from which a driver is started.
pub(crate) struct Launch {
    pub(crate) config: NodeConfig,
    pub(crate) machine: Machine,
    pub(crate) shared: Shared,
    pub(crate) on_damage: OnDamage,
}

/// Starts the driver thread. Returns the member's identity once the log is open and the peer URL is
/// served. `halt` later receives the stop reason.
pub(crate) async fn start(
    launch: Launch,
    halt: watch::Sender<Option<Halted>>,
) -> Result<LocalIdentity, StartError> {
    #[cfg(feature = "testing")]
    if let crate::platform::Platform::Memory(host) = launch.config.platform.clone() {
        return start_in_memory(&host.network, launch, halt);
    }

    let (waiter, started) = oneshot::channel();
    thread::Builder::new()
        .name("quorate-driver".into())
        .stack_size(STACK_BYTES)
        .spawn(move || run_thread(launch, waiter, halt))
        .map_err(io_error("cannot start a thread"))?;

    match started.await {
        Ok(result) => result,
        Err(_) => Err(StartError::Io {
            what: "the member's thread ended early",
            error: io::ErrorKind::Other.into(),
        }),
    }
}

/// Like [`start`], but the driver is a task of the current runtime.
#[cfg(feature = "testing")]
fn start_in_memory(
    network: &crate::platform::network::Network,
    Launch { config, machine, shared, .. }: Launch,
    halt: watch::Sender<Option<Halted>>,
) -> Result<LocalIdentity, StartError> {
    let unusable = StartError::of_data_dir(&config.data_dir);
    let disk = config.platform.create_dir(&config.data_dir).map_err(unusable)?;
    let checkpoints = network.checkpoints_of(config.member.value());
    let inbox = shared.inbox.clone();

    // Always keep a damaged log. The peers run on this thread, so they could not answer while the
    // opening waits for them.
    let opened = OpenedReplica::open(&config, disk, machine, &shared.peers, &|_| None)?;

    let mut driver = Driver::start(config, shared, opened, None, |local, _, shared| {
        Ok(Transport::in_memory(local, &network.switch, shared.peers.clone(), shared.inbox.clone()))
    })?;
    driver.workers.control_checkpoints(checkpoints, inbox);
    let local = driver.transport.local().clone();

    tokio::spawn(async move {
        let ended = tokio::spawn(driver.run()).await;
        halt.send_replace(Some(stop_reason(ended)));
    });
    Ok(local)
}

/// Opens the driver, reports the outcome to `waiter`, and runs the event loop.
fn run_thread(launch: Launch, waiter: StartWaiter, halt: watch::Sender<Option<Halted>>) {
    let heartbeat_interval = launch.config.settings.timing.heartbeat_interval;
    let (relay, errands) = match Relay::start(relay_tick(heartbeat_interval)) {
        Ok(started) => started,
        Err(error) => return respond(waiter, Err(io_error("cannot start a thread")(error))),
    };
    let runtime = match new_runtime() {
        Ok(runtime) => runtime,
        Err(error) => return respond(waiter, Err(error)),
    };

    match Driver::on_disk(&runtime, launch, errands) {
        Ok(driver) => {
            respond(waiter, Ok(driver.transport.local().clone()));

            let task = runtime.spawn(driver.run());
            relay.run(runtime, task, move |ended| _ = halt.send_replace(Some(stop_reason(ended))));
        }
        Err(error) => {
            respond(waiter, Err(error));
            runtime.shutdown_background();
        }
    }
}

/// Returns a tick at which a slow errand hardly delays a heartbeat. It is no shorter than that
/// requires, because each tick wakes a thread.
fn relay_tick(heartbeat_interval: Duration) -> Duration {
    (heartbeat_interval / 25).clamp(Duration::from_millis(1), Duration::from_millis(4))
}

/// Returns the reason why the task of a driver has ended.
fn stop_reason(ended: Result<Halted, JoinError>) -> Halted {
    ended.unwrap_or_else(|error| {
        let payload = error.try_into_panic().ok();
        let message = payload.as_deref().and_then(panic_message);
        let message = message.unwrap_or("there is no message");
        Halted::Failed(format!("the state machine or the library panicked: {message}").into())
    })
}

fn new_runtime() -> Result<Runtime, StartError> {
    Builder::new_current_thread().enable_all().build().map_err(io_error("cannot create a runtime"))
}

/// Returns a function that wraps an I/O error. `what` describes the failed operation.
fn io_error(what: &'static str) -> impl FnOnce(io::Error) -> StartError {
    move |error| StartError::Io { what, error }
}

impl Driver {
    /// Opens the data directory and starts serving the peers.
    fn on_disk(runtime: &Runtime, launch: Launch, errands: Errands) -> Result<Self, StartError> {
        // Enter the runtime without running it yet. The opening can then spawn tasks, and can also
        // call `block_on` to ask the peers about a damaged log. That call would panic in a future.
        let _entered = runtime.enter();

        let Launch { config, machine, shared, on_damage } = launch;
        let data_dir = config.data_dir.clone();
        let check_interval = config.settings.timing.election_timeout;
        let unusable = StartError::of_data_dir(&data_dir);

        let parent = data_dir.parent().unwrap_or(Path::new(""));
        fs::create_dir_all(parent).map_err(unusable)?;
        let disk = RealDisk::at(&data_dir).map_err(unusable)?;
        let disk = storage(disk.with_gradual_removal(pause_removal).map_err(unusable)?);
        warn_if_exposed(&data_dir);

        let decide = |damage| runtime.block_on(on_damage(config.clone(), damage));
        let opened = OpenedReplica::open(&config, disk, machine, &shared.peers, &decide)?;

        let driver =
            Self::start(config, shared, opened, Some(errands), |local, listeners, shared| {
                Transport::start(local, listeners, shared.peers.clone(), shared.inbox.clone())
            })?;

        // Start watching the identity file. In a new directory, opening the log has only just
        // created that file.
        let identity = IdentityFile::open(&data_dir).map_err(unusable)?;
        tokio::spawn(identity.watch(driver.shared.inbox.clone(), check_interval));
        Ok(driver)
    }

    /// Starts the transport and the workers of an opened replica.
    fn start(
        mut config: NodeConfig,
        shared: Shared,
        opened: OpenedReplica,
        errands: Option<Errands>,
        serve_peers: impl FnOnce(LocalIdentity, Listeners, &Shared) -> io::Result<Transport>,
    ) -> Result<Self, StartError> {
        // Close the unneeded listeners of a single member. Only the log shows whether the member is
        // alone, because the settings may omit the others.
        if !config.settings.listens_without_peers && opened.is_only_member() {
            config.settings.listeners.clear();
            config.settings.tls_listeners.clear();
            shared.peers.has_closed_listeners.store(true, Ordering::Relaxed);
        } else if !config.settings.listens_without_peers {
            tracing::warn!(
                "this member has peers, but its settings name no peer URL. After the loss of its \
                 disk, it would bootstrap an empty cluster; set its advertised peer URL"
            );
        }

        let local = opened.local_identity(&config);
        let transport = serve_peers(local, config.peer_listeners(), &shared)
            .map_err(io_error("cannot serve the peer URL"))?;
        let workers = Workers::start(&shared.inbox, &shared.metrics, errands)
            .map_err(io_error("cannot start a thread"))?;
        let mut driver = Self::new(config, shared, opened, transport, workers);

        // Pass the removed members to the transport now, before it accepts its first connection.
        driver.reject_removed();
        driver.connect();
        driver.publish_versions(driver.clock.now());
        driver.publish_priorities();
        Ok(driver)
    }

    /// Assembles the driver around an opened replica, with no pending requests.
    fn new(
        config: NodeConfig,
        shared: Shared,
        opened: OpenedReplica,
        transport: Transport,
        workers: Workers,
    ) -> Self {
        let OpenedReplica { replica, disk, clock, initial_contexts } = opened;
        let election_timeout = config.settings.timing.election_timeout;
        let leadership = Leadership::new(clock.now(), election_timeout, replica.raft().is_blank());

        Self {
            replica,
            transport,
            membership: MembershipState::new(initial_contexts, election_timeout),
            leadership,
            workers,
            shared,
            clock,
            turns: Turns::new(),
            last_leader: None,
            pending: PendingRequests::new(),
            timelines: Timelines::default(),
            transfers: PendingTransfers::default(),
            peers: Vec::new(),
            sync_in_flight: false,
            space: Space::default(),
            priorities: PriorityStatus::default(),
            peer_warnings: PeerWarnings::default(),
            heartbeat_interval: config.settings.timing.heartbeat_interval,
            stop_at: None,
            is_stopping: false,
            reason: Halted::Requested,
            disk,
            input: Input::default(),
            abandoned: Vec::new(),
            flushes: Vec::new(),
            answers: Answers::default(),
        }
    }
}

/// A replica whose log is open, and which has no driver yet.
struct OpenedReplica {
    replica: Replica<Storage, Machine>,
    disk: Storage,
    clock: Clock,
    /// The metadata of the members that are known at startup.
    initial_contexts: BTreeMap<NodeId, Bytes>,
}

impl OpenedReplica {
    /// Opens or creates the log on `disk`, and logs the notices of its recovery. `decide` is a
    /// blocking form of [`OnDamage`].
    fn open(
        config: &NodeConfig,
        disk: Storage,
        machine: Machine,
        peers: &Peers,
        decide: &dyn Fn(Damage) -> Option<Members>,
    ) -> Result<Self, StartError> {
        let clock = Clock::start();
        let directory_id = match identity(&disk) {
            Ok(Some(stored)) => stored.directory,
            Ok(None) => new_directory_id(),
            Err(error) => return Err(OpenError::from(error).into()),
        };

        let setup = setup(config, directory_id);

        // Remember the metadata of the configured members, because the log may not have it yet.
        let mut initial_contexts = setup.founders.contexts.clone();
        initial_contexts.extend(setup.bootstrap.contexts.clone());

        // The replica calls this if its log is damaged. A new directory id permits the quarantine.
        let mut serving_members = None;
        let mut may_rejoin = |cluster, reason: &str| {
            serving_members = decide(Damage { cluster, reason: reason.to_owned() });
            serving_members.is_some().then(new_directory_id)
        };
        let (mut replica, notices) =
            Replica::open_or_replace(setup, disk.clone(), machine, clock.now(), &mut may_rejoin)?;

        // Report the peers that have shown that the cluster exists. A sole founder with a new log
        // would otherwise found a second cluster before those peers connect.
        if let Bootstrap::Founded { peer, history } = config.bootstrap {
            replica.contacted(clock.now(), peer, history);
        }
        if let Some(members) = serving_members {
            let is_peer = |id: &NodeId| id.value() != config.member.value();
            for peer in members.membership.members().filter(is_peer) {
                replica.contacted(clock.now(), peer, members.history_id());
            }
        }

        for notice in &notices {
            logging::notice(notice, peers);
        }

        // After a restore, use the founders that the restore has named, and ignore the settings.
        let applied = replica.members_applied();
        if applied.is_restored() {
            initial_contexts.clone_from(&applied.contexts);
        }

        Ok(Self { replica, disk, clock, initial_contexts })
    }

    /// Returns whether the membership lists this member, and no other voter or learner.
    fn is_only_member(&self) -> bool {
        let own_number = self.replica.raft().id().value();
        let mut members = Vec::from_iter(self.replica.members().membership.members());

        // Before the founding, the log has no membership, and the settings name the founders.
        if members.is_empty() {
            members.extend(self.initial_contexts.keys());
        }

        members.into_iter().map(NodeId::value).eq([own_number])
    }

    /// Returns this replica's identity in the peer protocol, with its current greeting.
    fn local_identity(&self, config: &NodeConfig) -> LocalIdentity {
        let replica = &self.replica;
        let local =
            local_identity(config, replica.cluster(), replica.raft().id(), replica.history());
        local.publish_greeting(replica.greeting(self.clock.now()));
        local
    }
}

/// Returns the message of a panic. A formatted message is a `String`, and a literal is a `&str`.
fn panic_message(payload: &(dyn Any + Send)) -> Option<&str> {
    if let Some(message) = payload.downcast_ref::<String>() {
        return Some(message.as_str());
    }
    payload.downcast_ref::<&str>().copied()
}

/// Returns this member's identity in the peer protocol, with the default greeting.
pub(crate) fn local_identity(
    config: &NodeConfig,
    cluster: u64,
    member: NodeId,
    history: HistoryId,
) -> LocalIdentity {
    let peer_urls = config.peers.iter().flat_map(|peer| &peer.urls);
    let mut founder_urls: Vec<_> =
        peer_urls.chain(&config.settings.urls).map(String::as_str).collect();
    founder_urls.sort_unstable();

    LocalIdentity {
        cluster,
        founded: config.cluster,
        token: config.token,
        member,
        history: Arc::new(Mutex::new(history)),
        greeting: Arc::default(),
        founders: founder_urls.join(",").into(),
        dialer: config.dialer(),
    }
}

/// Warns if other users can access the data directory. This is no error, because container
/// platforms grant access to a volume through its group.
fn warn_if_exposed(data_dir: &Path) {
    let Ok(metadata) = data_dir.metadata() else { return };
    let mode = metadata.permissions().mode() & PERMISSION_BITS;

    if mode & GROUP_AND_OTHER_BITS != 0 {
        let path = data_dir.display();
        tracing::warn!(
            "other users can access the data directory, which has mode {mode:04o}; unless they \
             need to, run 'chmod -R go= {path}'"
        );
    }
}

/// Returns the replica's settings for this run of the member.
fn setup(config: &NodeConfig, directory_id: u64) -> Setup {
    let identity = Identity {
        cluster: config.cluster,
        member: config.member.value(),
        directory: directory_id,
    };

    let mut founders = Members::default();
    let mut bootstrap = Members::default();
    match &config.bootstrap {
        Bootstrap::Founders | Bootstrap::Founded { .. } => founders = configured_members(config),
        Bootstrap::Joined(members) => bootstrap.clone_from(members),
        Bootstrap::Log => {}
    }

    Setup {
        identity,
        raft: raft_config(config, identity.node()),
        log: log_options(config),
        snapshots: config.settings.snapshots,
        checks: CheckPolicy::default(),
        upgrades: config.settings.upgrades,
        leader_priority: config.settings.leader_priority,
        founders,
        bootstrap,
        force_new_cluster: config.settings.force_new_cluster,
        incarnation: u64::from_le_bytes(random_bytes()),
        proposals_max: PROPOSALS_MAX,
        proposal_bytes_max: PROPOSAL_BYTES_MAX.min(config.buffer_bytes_max),
        authenticates_peers: config.authenticates_peers(),
        limits: Limits::default(),
    }
}

/// Returns the settings of the core, with a new seed.
fn raft_config(config: &NodeConfig, id: NodeId) -> Config {
    Config {
        id,
        election_timeout_min: config.settings.timing.election_timeout,
        election_timeout_max: config.settings.timing.election_timeout_max,
        heartbeat_interval: config.settings.timing.heartbeat_interval,
        append_bytes_max: APPEND_BYTES_MAX,
        append_entries_max: APPEND_ENTRIES_MAX,
        linger: config.settings.timing.heartbeat_interval.min(LINGER),
        inflight_appends_max: INFLIGHT_APPENDS_MAX,
        inflight_bytes_max: INFLIGHT_BYTES_MAX,
        lease: config.settings.lease,
        seed: u64::from_le_bytes(random_bytes()),
    }
}

pub(crate) fn log_options(config: &NodeConfig) -> Options {
    let defaults = Options::default();
    Options {
        ahead_bytes: 2 * RESERVE_BYTES,
        reserve_bytes: RESERVE_BYTES,
        cache_bytes: defaults.cache_bytes.min(config.buffer_bytes_max),
        ..defaults
    }
}

/// Returns the configured members. Their ids contain only the member number, without a data
/// directory id.
fn configured_members(config: &NodeConfig) -> Members {
    let own = Peer { id: config.member, urls: config.settings.urls.clone() };
    Peer::voters(config.peers.iter().cloned().chain([own]))
}
