//! The settings of a server's node, including its data directory and the member's identity.

use std::{fs, io, mem};

use quorate_node::{
    JoinError, Joined, Names, NodeConfig, NodeId, Peer, StartError, StoredIdentity, UpgradePolicy,
};
use quorate_replica::SUPERSEDED;
use tokio::task::spawn_blocking;

use super::{ServerConfig, ServerError};
use crate::backup::etcd::import_directory;
use crate::common::data_dir::{self, files};
use crate::common::initial_cluster::{Cluster, InitialMember};
use crate::limits::memory::Memory;

/// Creates the data directory. If it holds etcd's data, imports that.
pub(super) async fn prepare_data_dir(config: &ServerConfig) -> Result<(), ServerError> {
    if data_dir::is_vacant(&config.data_dir) {
        // A refused start must leave no directory, because scripts take one for data.
        config.cluster.require(&config.name)?;
    }
    let (path, wal_dir) = (config.data_dir.clone(), config.etcd_wal_dir.clone());
    let failed = |error| StartError::DataDir { path: config.data_dir.display().to_string(), error };
    data_dir::create(&path).and_then(|()| data_dir::resume(&path)).map_err(failed)?;
    let imported = spawn_blocking(move || import_directory(&path, &wal_dir)).await;
    if let Some(imported) = imported.map_err(|error| failed(io::Error::other(error)))??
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

/// Returns the settings of the node, and moves the peer listeners into them.
pub(super) async fn node_config(
    config: &mut ServerConfig,
    names: Names,
    memory: Memory,
) -> Result<NodeConfig, ServerError> {
    let Identity { cluster, member: id, founds, joined } = Identity::find(config).await?;
    let members = config.cluster.members.iter();
    let others = members.filter(|other| other.name != config.name && other.id != id.value());
    let peers = others
        .map(|other| Peer { id: NodeId::new(other.id), urls: other.peer_urls.clone() })
        .collect();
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
        shared_port: None,
        tls: config.peer_tls.clone(),
        local_address: config.peer_local_address,
        skip_client_san_verification: config.peer_skip_client_san_verification,
        data_dir: files(&config.data_dir),
        timing: config.timing,
        snapshots: config.snapshots,
        upgrades: UpgradePolicy { delay: config.upgrade_delay, release: quorate_state::RELEASE },
        lease: config.lease,
        names,
        buffer_bytes_max: memory.node_buffers(),
    })
}

/// The identity of a starting member.
struct Identity {
    /// The id that the cluster was founded with.
    cluster: u64,
    member: NodeId,
    /// True if this member is a founding member, and `--initial-cluster` matches the cluster's
    /// original membership.
    founds: bool,
    joined: Option<Joined>,
}

impl Identity {
    /// Reads the identity from the data directory. If the directory is empty, derives the identity
    /// from the settings, or requests it from the cluster to join.
    async fn find(config: &ServerConfig) -> Result<Self, ServerError> {
        let Cluster { id: cluster, members, .. } = &config.cluster;
        let initial = config.cluster.member(&config.name);
        if let Some(stored @ StoredIdentity { cluster: owned, member }) =
            StoredIdentity::load(&files(&config.data_dir), (!config.joins).then_some(*cluster))?
        {
            if config.joins && !config.force_new_cluster {
                check_not_superseded(config, stored).await.map_err(StartError::Join)?;
            }
            let owns_directory =
                |initial: &InitialMember| owned == *cluster && initial.id == member.value();
            // If the directory belongs to another member of `--initial-cluster`, keep the
            // configured id. The replica then detects the mismatch and refuses to start.
            let member = match initial {
                Some(initial) if members.iter().any(owns_directory) => NodeId::new(initial.id),
                Some(_) | None => member,
            };
            let founds = initial.is_some_and(owns_directory);
            return Ok(Self { cluster: owned, member, founds, joined: None });
        }
        let initial = config.cluster.require(&config.name)?;
        let mut urls = quorate_node::rejoin_urls(&files(&config.data_dir));
        if !config.joins && urls.is_empty() {
            let member = NodeId::new(initial.id);
            return Ok(Self { cluster: *cluster, member, founds: true, joined: None });
        }
        if let Some(url) = urls.first() {
            tracing::warn!(
                "joining the cluster that called this member from {url}; to found a new cluster \
                 instead, stop that cluster and empty the data directory"
            );
        }
        urls.extend(initial_urls(config));
        let (own, tls) = (&config.advertise_peer_urls, config.peer_tls.as_ref());
        let joined = Joined::find(&urls, own, config.timing, tls, config.peer_local_address).await;
        let joined = joined.map_err(StartError::Join)?;
        let (cluster, member) = (joined.cluster, joined.member);
        Ok(Self { cluster, member, founds: false, joined: Some(joined) })
    }
}

fn initial_urls(config: &ServerConfig) -> Vec<String> {
    config.cluster.members.iter().flat_map(|member| member.peer_urls.clone()).collect()
}

/// Fails if another cluster has added a new member with this member's URL. A marker file then
/// prevents later starts, because that cluster may be down at that time.
async fn check_not_superseded(
    config: &ServerConfig,
    stored: StoredIdentity,
) -> Result<(), JoinError> {
    let (own, tls) = (&config.advertise_peer_urls, config.peer_tls.as_ref());
    let (urls, local) = (initial_urls(config), config.peer_local_address);
    let Some(url) = stored.find_other(&urls, own, config.timing, tls, local).await else {
        return Ok(());
    };
    let error = JoinError::Superseded { url };
    fs::write(files(&config.data_dir).join(SUPERSEDED), format!("{error}\n")).ok();
    Err(error)
}
