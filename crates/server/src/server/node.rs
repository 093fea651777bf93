//! The settings of a server's node.

use quorate_backup::data_dir::files;
use quorate_node::internal::{Bootstrap, NodeConfig, NodeId, Peer, Platform};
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

    NodeConfig {
        cluster: config.cluster.id,
        token: config.cluster.token,
        member: id,
        peers,
        bootstrap: Bootstrap::Founders,
        contacts: config.start.rejoin_urls.clone(),
        shared_port: None,
        data_dir: files(&config.data_dir),
        platform,
        settings: config.node.clone(),
        // `start_member` completes these two.
        names: names(&Attributes::default(), &config.cluster),
        buffer_bytes_max: u64::MAX,
    }
}
