//! The construction of the local member from a server's settings.

use std::sync::{Arc, PoisonError};

use parking_lot::Mutex;
use quorate_auth::Auth;
use quorate_backup::data_dir::files;
use quorate_backup::initial_cluster::Cluster;
use quorate_backup::load_store;
use quorate_http::listen::Scope;
use quorate_net::Listener;
use quorate_node::internal::{Names, NodeConfig, start};
use quorate_queue::Topics;
use quorate_state::space::{HostResources, Space};
use quorate_state::{Attributes, ServerState};
use quorate_store::Store;
use quorate_tls::Tls;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::host::Host;
use super::watchdog::LoadWatchdog;
use super::{ServerConfig, ServerError};
use crate::api::leases;
use crate::common::security::Security;
use crate::grpc::methods;
use crate::limits::memory::Memory;
use crate::member::auth::audit::AuditLog;
use crate::member::auth::passwords::Passwords;
use crate::member::auth::tokens::Tokens;
use crate::member::auth::{AccessControl, marker};
use crate::member::backup_status::BackupState;
use crate::member::clock::SharedClock;
use crate::member::hashes::RecentHashes;
use crate::member::machine::MeasuredState;
use crate::member::parts::{Lifecycle, LocalData, MemberIdentity, Resources, Telemetry};
use crate::member::settings::MemberSettings;
use crate::member::timers::LeaseTimers;
use crate::member::waiters::Waiters;
use crate::member::{LocalMember, watches};
use crate::metrics::calls::Calls;

/// The size limit for a read response: 2 GiB, the most that etcd sends.
const RANGE_BYTES_MAX: usize = 1 << 31;

/// Starts the node, and returns the member around it. Adds the tasks of its parts to `tasks`.
pub(super) async fn start_member(
    config: &mut ServerConfig,
    mut node_config: NodeConfig,
    host: &Host,
    audit_log: Option<AuditLog>,
    tasks: &mut JoinSet<()>,
) -> Result<Arc<LocalMember>, ServerError> {
    let memory = host.memory;
    let unknown = HostResources::with_memory(memory.into());
    let resources = host.measure(&config.data_dir, unknown);

    // Two intervals of the log must leave most of a small volume to the data.
    let log_bytes_max = resources.volume.file_bytes_max();
    node_config.settings.snapshots.log_bytes = config.node.snapshots.log_bytes.min(log_bytes_max);

    // The node may close its peer port, which a second handle would keep open.
    let peer_exposures = peer_exposures(config);
    config.node.listeners.clear();
    config.node.tls_listeners.clear();

    let store = Store::with_value_limits(resources.value_limits());
    let store = store.with_watch_limits(memory.watch_limits());
    let election_timeout = config.node.timing.election_timeout;
    let lessor = store.lessor(election_timeout);
    let lessor = lessor.with_renewed_ttl_min(leases::renewed_ttl_min(election_timeout));
    let lessor = lessor.with_checkpoints(config.member.enable_lease_checkpoints);

    // The node owns the state machine, so all handles to it are created first.
    let id = node_config.member.value();
    let space = Space::new(id, config.member.quota_bytes, resources);
    let EmptyState { machine, data, access } =
        EmptyState::new(config, memory, space, store, audit_log);
    let compaction_metrics = machine.compaction.metrics.clone();
    let backup = BackupState::new(
        config.backup.clone(),
        config.start.begins_new_archive,
        machine.backups.subscribe(),
    );
    let applied = machine.applied.clone();
    let timers_changed = machine.timers_changed.clone();

    node_config.names = data.names.clone();
    node_config.buffer_bytes_max = memory.node_buffers();
    let node = {
        let _watchdog = LoadWatchdog::start(host, files(&config.data_dir));
        start::open(node_config, machine).await?
    };

    let mut exposures = client_exposures(config);
    if !node.has_closed_listeners() {
        exposures.extend(peer_exposures);
    }
    let security =
        Security::new(config.clients.http.tls.as_ref(), config.node.tls.as_ref(), exposures);

    tasks.spawn(watches::dispatch(data.reader.clone(), applied));
    let lease_timers = LeaseTimers::start(node.clone(), lessor, timers_changed, tasks);

    let directory = files(&config.data_dir);
    let member = Arc::new(LocalMember {
        identity: MemberIdentity { cluster: node.cluster(), id, name: config.name.clone() },
        node,
        settings: settings(config),
        data,
        access,
        security,
        resources: Resources::new(memory, host.request_pool()),
        telemetry: Telemetry::new(
            compaction_metrics,
            Calls::new(methods::all()),
            config.member.slow_request_threshold,
            &directory,
        ),
        lifecycle: Lifecycle::default(),
        lease_timers,
        waiting_claims: Mutex::default(),
        backup,
        clock: SharedClock::new(host.clock()),
    });

    tasks.spawn(member.clone().supervise_responses());
    Ok(member)
}

/// A state machine that has applied nothing yet, and the parts of the member that observe it.
struct EmptyState {
    machine: MeasuredState,
    data: LocalData,
    access: AccessControl,
}

impl EmptyState {
    /// Builds the state machine around `store`, with the handles through which requests read it.
    fn new(
        config: &ServerConfig,
        memory: Memory,
        space: Space,
        store: Store,
        audit_log: Option<AuditLog>,
    ) -> Self {
        let reader = store.reader().with_read_bytes_max(RANGE_BYTES_MAX);
        let reader = reader.with_read_pairs_max(memory.pairs_max());

        // Apply wakes the waiting takes and updates the tokens through these observers.
        let waiters = Arc::new(Waiters::default());
        let topics = Topics::new().with_observer(waiters.clone());
        let topics_reader = topics.reader();

        let tokens = Tokens::new(&config.auth);
        let auth = Auth::new().with_observer(tokens.observer());

        let attributes = Attributes::default();
        let state =
            ServerState::new(store, topics, auth, attributes.clone()).with_loader(load_store);
        let machine = MeasuredState::new(state, space, config.start.keeps_revision);

        let data = LocalData {
            reader,
            topics: topics_reader,
            waiters,
            names: names(&attributes, &config.cluster),
            attributes,
            own_attributes: watch::Sender::default(),
            space: machine.space.clone(),
            is_loading: machine.is_loading.clone(),
            is_freeing: machine.is_freeing.subscribe(),
            hashes: RecentHashes::default(),
        };

        let access = AccessControl {
            auth: machine.state.auth().reader(),
            auth_changes: machine.auth_changes.subscribe(),
            tokens,
            passwords: Passwords::new(config.auth.bcrypt_cost, config.member.request_timeout),
            audit_log,
            expects_users: expects_users(config),
        };

        Self { machine, data, access }
    }
}

/// Returns true if this start enables users, or if they may have been enabled before it.
fn expects_users(config: &ServerConfig) -> bool {
    config.auth.root_password.is_some() || marker::may_exist(&files(&config.data_dir))
}

/// Returns the member's settings, with the values that it shares with its node.
fn settings(config: &ServerConfig) -> MemberSettings {
    MemberSettings {
        election_timeout: config.node.timing.election_timeout,
        leader_lease: config.node.lease.map(|lease| lease.duration),
        advertise_peer_urls: config.node.urls.clone(),
        ..config.member.clone()
    }
}

/// Describes the unprotected client listeners that other hosts can reach.
fn client_exposures(config: &ServerConfig) -> Vec<String> {
    let mut warnings = Vec::new();

    // Metrics and probes reveal no keys, so their listeners need no protection.
    for client in &config.clients.listeners {
        if client.accepts_clear_text && client.scope != Scope::Probes {
            let risk = "serves clients in clear text; use an https client URL";
            warnings.extend(exposure(&client.socket, risk));
        }
    }

    warnings
}

/// Describes the unprotected peer listeners that other hosts can reach.
fn peer_exposures(config: &ServerConfig) -> Vec<String> {
    let mut warnings = Vec::new();

    for peer in &config.node.listeners {
        let risk =
            "serves peers in clear text, so anyone can act as a member; use an https peer URL";
        warnings.extend(exposure(peer, risk));
    }

    if !config.node.tls.as_ref().is_some_and(Tls::requires_client_certificate) {
        for peer in &config.node.tls_listeners {
            let risk = "does not authenticate peers, so anyone can act as a member; use --certs \
                        or --peer-trusted-ca-file";
            warnings.extend(exposure(peer, risk));
        }
    }

    warnings
}

/// Returns the warning about a listener's `risk`, unless only this host can reach the listener.
fn exposure(listener: &Listener, risk: &str) -> Option<String> {
    let address = listener.tcp_address()?;
    if address.ip().to_canonical().is_loopback() {
        return None;
    }

    Some(format!("the listener at {address} {risk} (docs/operating/security.md)"))
}

/// Returns the member names for log messages. Published names override those of the initial
/// cluster.
pub(super) fn names(attributes: &Attributes, cluster: &Cluster) -> Names {
    let attributes = attributes.clone();
    let published = Names::new(move |id| {
        let known = attributes.read().unwrap_or_else(PoisonError::into_inner);
        known.get(&id.value()).map(|member| member.name.clone())
    });

    let initial = cluster.members.iter().map(|member| (member.id, member.name.clone()));
    published.with_initial(initial.collect())
}
