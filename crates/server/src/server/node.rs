//! The settings of a server's node.

use quorate_backup::data_dir::files;
use quorate_node::internal::{Bootstrap, NodeConfig, NodeId, Peer, Platform, UpgradePolicy};
use quorate_state::Attributes;

use super::ServerConfig;
use super::assemble::names;

/// Returns the settings of the node, with the ids of a founder. The start may replace those ids.
pub(super) fn node_config(config: &ServerConfig, platform: Platform) -> NodeConfig {
    // Only a member with data starts without being listed, and its directory has the id.
    let id = config.cluster.member(&config.name).map_or(NodeId::ZERO, |own| NodeId::new(own.id));

    let mut peers = Vec::new();
    for member in config.cluster.members.iter().filter(|member| member.name != config.name) {
        peers.push(Peer { id: NodeId::new(member.id), urls: member.peer_urls.clone() });
    }

    let data_dir = files(&config.data_dir);
    let upgrades = UpgradePolicy { delay: config.upgrade_delay, release: quorate_state::RELEASE };

    NodeConfig {
        cluster: config.cluster.id,
        token: config.cluster.token,
        member: id,
        urls: config.advertise_peer_urls.clone(),
        url_aliases: config.peer_url_aliases.clone(),
        peers,
        bootstrap: Bootstrap::Founders,
        contacts: config.rejoin_urls.clone(),
        force_new_cluster: config.force_new_cluster,
        accept_data_loss: config.accept_data_loss,
        listeners: config.peer_listeners.clone(),
        tls_listeners: config.peer_tls_listeners.clone(),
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
        platform,
        // `start_member` completes these two.
        names: names(&Attributes::default(), &config.cluster),
        buffer_bytes_max: u64::MAX,
    }
}
