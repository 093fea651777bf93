//! The settings of a server's node, including its data directory and the member's identity.

use std::{fs, io, mem};

use quorate_backup::data_dir::{self, files};
use quorate_backup::etcd::import_directory;
use quorate_backup::initial_cluster::{Cluster, InitialMember};
use quorate_node::{
    JoinError, Joined, Names, NodeConfig, NodeId, Peer, StartError, StoredIdentity, UpgradePolicy,
};
use quorate_replica::SUPERSEDED;
use tokio::task::spawn_blocking;

use super::{ServerConfig, ServerError};
use crate::limits::memory::Memory;

/// Creates the data directory, and finishes an installation of files that a crash has interrupted.
/// If the directory holds etcd's data, imports that.
pub(super) async fn prepare_data_dir(config: &ServerConfig) -> Result<(), ServerError> {
    if data_dir::is_vacant(&config.data_dir) {
        // A refused start must leave no directory, because scripts take one for data.
        config.cluster.require(&config.name)?;
    }

    let path = config.data_dir.clone();
    let unusable =
        |error| StartError::DataDir { path: config.data_dir.display().to_string(), error };
    data_dir::create(&path).map_err(unusable)?;
    data_dir::resume(&path).map_err(unusable)?;

    let wal_dir = config.etcd_wal_dir.clone();
    let import = spawn_blocking(move || import_directory(&path, &wal_dir));
    let imported = import.await.map_err(|error| unusable(io::Error::other(error)))??;

    if let Some(imported) = imported
        && imported.members.len() < config.cluster.members.len()
    {
        tracing::warn!(
            "--initial-cluster is ignored, because etcd's data directory lists only {}; add the \
             other members with 'member add' and empty data directories",
            imported.list()
        );
    }

    Ok(())
}

/// Finds the member's identity, which may need a call to the cluster. Returns the settings of the
/// node, and moves the peer listeners into them.
pub(super) async fn node_config(
    config: &mut ServerConfig,
    names: Names,
    memory: Memory,
) -> Result<NodeConfig, ServerError> {
    let Identity { cluster, member: id, founds, joined } = Identity::find(config).await?;
    let peers = initial_peers(config, id);
    let data_dir = files(&config.data_dir);
    let upgrades = UpgradePolicy { delay: config.upgrade_delay, release: quorate_state::RELEASE };

    Ok(NodeConfig {
        cluster,
        token: config.cluster.token,
        member: id,
        urls: config.advertise_peer_urls.clone(),
        peers,
        founds,
        joined,
        force_new_cluster: config.force_new_cluster,
        accept_data_loss: config.accept_data_loss,
        listeners: mem::take(&mut config.peer_listeners),
        tls_listeners: mem::take(&mut config.peer_tls_listeners),
        listens_without_peers: config.listens_without_peers,
        shared_port: None,
        tls: config.peer_tls.clone(),
        local_address: config.peer_local_address,
        skip_client_san_verification: config.peer_skip_client_san_verification,
        data_dir,
        timing: config.timing,
        snapshots: config.snapshots,
        upgrades,
        leader_priority: config.leader_priority,
        lease: config.lease,
        names,
        buffer_bytes_max: memory.node_buffers(),
    })
}

/// Returns the other members of `--initial-cluster`.
fn initial_peers(config: &ServerConfig, own_id: NodeId) -> Vec<Peer> {
    // A member that has joined has another id than the settings yield, so names are compared too.
    let is_own = |member: &InitialMember| member.name == config.name || member.id == own_id.value();

    config
        .cluster
        .members
        .iter()
        .filter(|member| !is_own(member))
        .map(|member| Peer { id: NodeId::new(member.id), urls: member.peer_urls.clone() })
        .collect()
}

/// The identity of a starting member.
struct Identity {
    /// The id that the cluster was founded with.
    cluster: u64,
    member: NodeId,
    /// True if this member is a founding member, and `--initial-cluster` matches the cluster's
    /// original membership.
    founds: bool,
    /// The answer of the cluster, if this member has just joined it.
    joined: Option<Joined>,
}

impl Identity {
    /// Reads the identity from the data directory. If the directory is empty, derives the identity
    /// from the settings, or requests it from the cluster to join.
    async fn find(config: &ServerConfig) -> Result<Self, ServerError> {
        let directory = files(&config.data_dir);
        let founded_cluster = if config.joins { None } else { Some(config.cluster.id) };

        if let Some(stored) = StoredIdentity::load(&directory, founded_cluster)? {
            if config.joins && !config.force_new_cluster {
                check_not_superseded(config, stored).await.map_err(StartError::Join)?;
            }
            return Ok(Self::of_stored(config, stored));
        }

        let initial = config.cluster.require(&config.name)?;

        // A founder joins instead if an existing cluster has called it during an earlier start.
        let rejoin_urls = config.known_rejoin_urls();
        if config.joins || !rejoin_urls.is_empty() {
            return Ok(Self::join(config, rejoin_urls).await.map_err(StartError::Join)?);
        }

        let member = NodeId::new(initial.id);
        Ok(Self { cluster: config.cluster.id, member, founds: true, joined: None })
    }

    /// Returns the identity of a member whose data directory has one.
    fn of_stored(config: &ServerConfig, stored: StoredIdentity) -> Self {
        let Cluster { id: configured_cluster, members, .. } = &config.cluster;
        let owns_directory = |initial: &InitialMember| {
            stored.cluster == *configured_cluster && stored.member.value() == initial.id
        };

        // If the directory belongs to another member of `--initial-cluster`, keep the
        // configured id. The replica then detects the mismatch and refuses to start.
        let initial = config.cluster.member(&config.name);
        let member = match initial {
            Some(initial) if members.iter().any(owns_directory) => NodeId::new(initial.id),
            Some(_) | None => stored.member,
        };

        let founds = initial.is_some_and(owns_directory);
        Self { cluster: stored.cluster, member, founds, joined: None }
    }

    /// Requests the identity from a running cluster, at `rejoin_urls` and at the configured URLs.
    async fn join(config: &ServerConfig, rejoin_urls: Vec<String>) -> Result<Self, JoinError> {
        if let Some(url) = rejoin_urls.first() {
            tracing::warn!(
                "joining the cluster that called this member from {url}; to found a new cluster \
                 instead, stop that cluster and empty the data directory"
            );
        }

        let mut urls = rejoin_urls;
        urls.extend(initial_urls(config));

        let own_urls = &config.advertise_peer_urls;
        let tls = config.peer_tls.as_ref();
        let joined =
            Joined::find(&urls, own_urls, config.timing, tls, config.peer_local_address).await?;

        Ok(Self {
            cluster: joined.cluster,
            member: joined.member,
            founds: false,
            joined: Some(joined),
        })
    }
}

/// Returns the peer URLs of all members in `--initial-cluster`.
fn initial_urls(config: &ServerConfig) -> Vec<String> {
    config.cluster.members.iter().flat_map(|member| member.peer_urls.clone()).collect()
}

/// Fails if another cluster has added a new member with this member's URL. A marker file then
/// prevents later starts, because that cluster may be down at that time.
async fn check_not_superseded(
    config: &ServerConfig,
    stored: StoredIdentity,
) -> Result<(), JoinError> {
    let urls = initial_urls(config);
    let own_urls = &config.advertise_peer_urls;
    let tls = config.peer_tls.as_ref();

    let other = stored.find_other(&urls, own_urls, config.timing, tls, config.peer_local_address);
    let Some(url) = other.await else { return Ok(()) };

    // This start fails even if the marker cannot be written.
    let error = JoinError::Superseded { url };
    let marker = files(&config.data_dir).join(SUPERSEDED);
    fs::write(marker, format!("{error}\n")).ok();

    Err(error)
}
