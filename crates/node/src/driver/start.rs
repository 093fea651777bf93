//! The startup of the driver: its thread and runtime, the replica's settings, the I/O threads and
//! the transport.

use std::hash::{BuildHasher, RandomState};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::thread;

use quorate_log::{Identity, Options, RealDisk, identity};
use quorate_raft::{Config, NodeId};
use quorate_replica::{CheckPolicy, HistoryId, Members, Notice, Replica, Setup, Survivor};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};

use super::directory::IdentityFile;
use super::io::Workers;
use super::leadership::Leadership;
use super::logging::PeerWarnings;
use super::members::MembershipState;
use super::pending::{PendingRequests, PendingTransfers};
use super::replies::Answers;
use super::timeline::Timelines;
use super::{Clock, Driver, Machine, STACK_BYTES, Shared, Turns, logging};
use crate::Storage;
use crate::config::{NodeConfig, Peer};
use crate::error::{Halted, StartError};
use crate::membership::join::RejoinCheck;
use crate::membership::survivors::survey;
use crate::status::Space;
use crate::transport::{Dialer, Listeners, LocalIdentity, Transport};

/// Starts the driver thread. Returns the member's identity once the log is open and the peer URL is
/// served. `halt` later receives the stop reason.
pub(crate) async fn start<M: Machine>(
    config: NodeConfig,
    machine: M,
    shared: Shared<M>,
    halt: watch::Sender<Option<Halted>>,
) -> Result<LocalIdentity, StartError> {
    let (opened, open) = oneshot::channel();
    let io = |what| move |error| StartError::Io { what, error };
    thread::Builder::new()
        .name("quorate-driver".into())
        .stack_size(STACK_BYTES)
        .spawn(move || {
            let runtime = match compare_survivors(&config, &shared).and_then(|()| runtime()) {
                Ok(runtime) => runtime,
                Err(error) => {
                    drop(opened.send(Err(error)));
                    return;
                }
            };
            let ended = runtime.block_on(async move {
                match Driver::on_disk(config, machine, shared) {
                    Ok(driver) => {
                        drop(opened.send(Ok(driver.transport.local().clone())));
                        Some(driver.spawn().await)
                    }
                    Err(error) => {
                        drop(opened.send(Err(error)));
                        None
                    }
                }
            });
            // Release the peer port before reporting the stop, so that the caller can restart the
            // member immediately. Do not wait for pending DNS lookups.
            runtime.shutdown_background();
            halt.send_replace(ended);
        })
        .map_err(io("cannot start a thread"))?;
    open.await.unwrap_or_else(|_| {
        Err(io("the member's thread ended early")(std::io::ErrorKind::Other.into()))
    })
}

/// Like [`start`], but the driver is a task of the current runtime.
#[cfg(feature = "testing")]
pub(crate) fn start_in_memory<M: Machine>(
    network: &crate::testing::Network,
    config: NodeConfig,
    machine: M,
    shared: Shared<M>,
    halt: watch::Sender<Option<Halted>>,
) -> Result<LocalIdentity, StartError> {
    let disk = network.disk(config.member);
    let driver = Driver::open(config, machine, shared, disk, |local, shared| {
        Ok(Transport::in_memory(local, network, shared.peers.clone(), &shared.inbox))
    })?;
    let local = driver.transport.local().clone();
    tokio::spawn(async move { halt.send_replace(Some(driver.spawn().await)) });
    Ok(local)
}

fn runtime() -> Result<Runtime, StartError> {
    let runtime = Builder::new_current_thread().enable_all().build();
    runtime.map_err(|error| StartError::Io { what: "cannot create a runtime", error })
}

/// Fails if this member is about to force a new cluster, but another member should do that.
fn compare_survivors<M: Machine>(
    config: &NodeConfig,
    shared: &Shared<M>,
) -> Result<(), StartError> {
    if !config.force_new_cluster || config.accept_data_loss {
        return Ok(());
    }
    // `Driver::open` reports a directory that cannot be used.
    let Ok(disk) = RealDisk::at(&config.data_dir) else { return Ok(()) };
    let Ok(Some(found)) = identity(&disk) else { return Ok(()) };
    let (setup, mut notices) = (setup(config, found.directory), Vec::new());
    let own = Survivor::read(&disk, setup.identity, setup.log, &mut notices);
    notices.iter().for_each(|notice| logging::note(notice, &shared.peers));
    let Some(own) = own? else { return Ok(()) };
    let (cluster, history) = (own.members.cluster(own.founded), own.members.history_id());
    let local = local_identity(config, cluster, own.member, history);
    let runtime = runtime()?;
    let surveyed = runtime.block_on(survey::<M>(config, local, &own));
    runtime.shutdown_background();
    surveyed
}

impl<M: Machine> Driver<M> {
    /// Runs the event loop as a task, which is cheaper to wake than the future of `block_on`.
    async fn spawn(self) -> Halted {
        tokio::spawn(self.run()).await.unwrap_or_else(|error| {
            let panic = error.try_into_panic().ok();
            let text = panic.as_ref().and_then(|panic| {
                let owned = panic.downcast_ref().map(String::as_str);
                owned.or_else(|| panic.downcast_ref().copied())
            });
            let text = text.unwrap_or("there is no message");
            Halted::Failed(format!("the state machine or the library panicked: {text}"))
        })
    }

    /// Opens the data directory and starts serving the peers.
    fn on_disk(config: NodeConfig, machine: M, shared: Shared<M>) -> Result<Self, StartError> {
        let above = config.data_dir.parent().unwrap_or(Path::new(""));
        let disk = std::fs::create_dir_all(above).and_then(|()| RealDisk::at(&config.data_dir));
        let data_dir = config.data_dir.clone();
        let check_interval = config.timing.election_timeout;
        let unusable = |error| StartError::DataDir { path: data_dir.display().to_string(), error };
        let disk = disk.map_err(unusable)?;
        warn_if_exposed(&data_dir);

        let listeners = Listeners::of(&config);
        #[cfg(feature = "testing")]
        let disk = Storage::Real(disk);
        let driver = Self::open(config, machine, shared, disk, |local, shared| {
            Transport::start(local, listeners, shared.peers.clone(), &shared.inbox)
        })?;

        let identity = IdentityFile::open(&data_dir).map_err(unusable)?;
        tokio::spawn(identity.watch(driver.shared.inbox.clone(), check_interval));
        Ok(driver)
    }

    fn open(
        config: NodeConfig,
        machine: M,
        shared: Shared<M>,
        disk: Storage,
        transport: impl FnOnce(LocalIdentity, &Shared<M>) -> std::io::Result<Transport<M>>,
    ) -> Result<Self, StartError> {
        let io = |what| move |error| StartError::Io { what, error };
        let clock = Clock::start();
        let found = identity(&disk).map_err(|error| StartError::Open(error.into()))?;
        let directory = found.map_or_else(new_directory_id, |found| found.directory);
        let setup = setup(&config, directory);
        let mut first = setup.founders.contexts.clone();
        first.extend(setup.bootstrap.contexts.clone());
        let (replica, notices) = open_replica(&config, setup, disk, machine, clock)?;
        if replica.members_applied().is_restored() {
            // The restore defines the founders, whatever the settings list.
            first.clone_from(&replica.members_applied().contexts);
        }
        notices.iter().for_each(|notice| logging::note(notice, &shared.peers));
        let local =
            local_identity(&config, replica.cluster(), replica.raft().id(), replica.history());
        local.publish_greeting(replica.greeting(clock.now()));
        let transport = transport(local, &shared).map_err(io("cannot serve the peer URL"))?;
        let workers = Workers::start(&shared.inbox, &shared.metrics, transport.is_in_memory())
            .map_err(io("cannot start a thread"))?;
        let timeout = config.timing.election_timeout;
        let leadership = Leadership::new(clock.now(), timeout, replica.raft().is_blank());
        let mut driver = Self {
            replica,
            transport,
            membership: MembershipState::new(first, timeout),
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
            peer_warnings: PeerWarnings::default(),
            heartbeat_interval: config.timing.heartbeat_interval,
            stop_at: None,
            stopping: false,
            reason: Halted::Requested,
            data_dir: config.data_dir,
            events: Vec::new(),
            commands: Vec::new(),
            proposers: Vec::new(),
            abandoned: Vec::new(),
            readers: Vec::new(),
            answers: Answers::default(),
        };
        // The transport must know the removed members before it accepts its first connection.
        driver.reject_removed();
        driver.connect();
        driver.publish_versions(clock.now());
        Ok(driver)
    }
}

/// Opens the replica. If its log is damaged and the other members serve, replaces that log.
fn open_replica<M: Machine>(
    config: &NodeConfig,
    setup: Setup,
    disk: Storage,
    machine: M,
    clock: Clock,
) -> Result<(Replica<Storage, M>, Vec<Notice>), StartError> {
    let (check, mut serving) = (RejoinCheck::of(config), None);
    let mut may_rejoin = |cluster, reason: &str| {
        serving = check.run(cluster, reason);
        serving.is_some().then(new_directory_id)
    };
    let opened = Replica::open_or_replace(setup, disk, machine, clock.now(), &mut may_rejoin);
    let (mut replica, notices) = opened.map_err(StartError::Open)?;
    if let Some(members) = serving {
        // A sole founder must not found again with its new log, even if the peers connect late.
        for peer in members.membership.members().filter(|id| id.value() != config.member.value()) {
            replica.contacted(clock.now(), peer, members.history_id());
        }
    }
    Ok((replica, notices))
}

fn local_identity(
    config: &NodeConfig,
    cluster: u64,
    member: NodeId,
    history: HistoryId,
) -> LocalIdentity {
    let history = Arc::new(history.into());
    let urls = config.peers.iter().flat_map(|peer| &peer.urls).chain(&config.urls);
    let mut urls: Vec<_> = urls.map(String::as_str).collect();
    urls.sort_unstable();
    let (founded, founders) = (config.cluster, urls.join(",").into());
    LocalIdentity {
        cluster,
        founded,
        token: config.token,
        member,
        history,
        greeting: Arc::default(),
        founders,
        dialer: Dialer::of(config),
    }
}

/// Warns if other users can access the data directory. This is no error, because container
/// platforms grant access to a volume through its group.
fn warn_if_exposed(data_dir: &Path) {
    let Ok(metadata) = data_dir.metadata() else { return };
    let (mode, path) = (metadata.permissions().mode() & 0o777, data_dir.display());
    if mode & 0o077 != 0 {
        tracing::warn!(
            "other users can access the data directory, which has mode {mode:04o}; unless they \
             need to, run 'chmod -R go= {path}'"
        );
    }
}

/// The value of [`Config::linger`], which is the resolution of the timers.
const LINGER: std::time::Duration = std::time::Duration::from_millis(1);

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

/// Returns the replica's settings for this run of the member. `directory` is the id of the data
/// directory.
fn setup(config: &NodeConfig, directory: u64) -> Setup {
    let identity = Identity { cluster: config.cluster, member: config.member.value(), directory };
    let (founders, bootstrap) = match &config.joined {
        Some(joined) => (Members::default(), joined.members.clone()),
        None if config.founds => (configured_members(config), Members::default()),
        // The membership comes from the log or from the leader.
        None => (Members::default(), Members::default()),
    };
    Setup {
        identity,
        raft: Config {
            id: identity.node(),
            election_timeout_min: config.timing.election_timeout,
            election_timeout_max: config.timing.election_timeout_max,
            heartbeat_interval: config.timing.heartbeat_interval,
            append_bytes_max: APPEND_BYTES_MAX,
            append_entries_max: APPEND_ENTRIES_MAX,
            linger: config.timing.heartbeat_interval.min(LINGER),
            inflight_appends_max: INFLIGHT_APPENDS_MAX,
            inflight_bytes_max: INFLIGHT_BYTES_MAX,
            lease: config.lease,
            seed: random(),
        },
        log: Options {
            ahead_bytes: 2 * RESERVE_BYTES,
            reserve_bytes: RESERVE_BYTES,
            cache_bytes: Options::default().cache_bytes.min(config.buffer_bytes_max),
            ..Options::default()
        },
        snapshots: config.snapshots,
        checks: CheckPolicy::default(),
        upgrades: config.upgrades,
        founders,
        bootstrap,
        force_new_cluster: config.force_new_cluster,
        incarnation: random(),
        proposals_max: PROPOSALS_MAX,
        proposal_bytes_max: PROPOSAL_BYTES_MAX.min(config.buffer_bytes_max),
        limits: quorate_replica::Limits::default(),
    }
}

/// Returns the configured members. Their ids contain only the member number, without a data
/// directory id.
fn configured_members(config: &NodeConfig) -> Members {
    let own = Peer { id: config.member, urls: config.urls.clone() };
    Peer::voters(config.peers.iter().cloned().chain([own]))
}

/// Returns a random id for a new data directory.
#[must_use]
pub fn new_directory_id() -> u64 {
    random().max(1)
}

/// Returns a random number that differs in each run of the member. It hashes the time and the
/// process id with random keys from the operating system.
fn random() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    let now = now.unwrap_or_default().as_nanos();
    RandomState::new().hash_one((now, std::process::id()))
}
