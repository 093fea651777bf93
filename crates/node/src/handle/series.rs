//! The series that a page computes from a node's status and its peers. The server's page has them
//! too, so the same alerts work for both.

use quorate_raft::{MemberKind, RoleName};
use quorate_replica::RawStateMachine;

use super::RawNode;
use crate::metrics::PeerMetrics;
use crate::metrics::page::{Page, counter, gauge};
use crate::status::NodeStatus;

/// Renders the page of an embedded member.
pub(crate) fn render<M>(node: &RawNode<M>) -> String
where
    M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
{
    let mut page = Page::default();
    page.table(node.metrics(), &[]);
    add_raft(&mut page, node);

    // A program chooses its own ids, and knows them as decimal numbers.
    add_peers(&mut page, node, |id| id.to_string());

    page.text().expect("each series has a name")
}

/// Adds the state of Raft. Both groups of metrics show the same reading of the status.
pub fn add_raft<M>(page: &mut Page, node: &RawNode<M>)
where
    M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
{
    let status = node.status();
    let is_running = node.halted().is_none();

    add_etcd_raft(page, &status, is_running);
    add_quorate_raft(page, &status, is_running);
}

/// Adds the metrics of Raft that have etcd's names.
fn add_etcd_raft(page: &mut Page, status: &NodeStatus, is_running: bool) {
    // The last status of a stopped member may still name a leader.
    page.gauge(
        "etcd_server_has_leader",
        "1 if this member knows a leader, otherwise 0.",
        u64::from(is_running && status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "1 if this member considers itself the leader, otherwise 0.",
        u64::from(is_running && status.role == RoleName::Leader),
    );

    page.gauge(
        "etcd_server_is_learner",
        "1 if this member is not a voter, otherwise 0.",
        u64::from(status.member_kind != MemberKind::Voter),
    );

    // Despite their names, these two are gauges in etcd as well.
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The highest log index known to be committed.",
        status.commit_index,
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The highest applied log index.",
        status.applied_index,
    );
}

/// Adds the metrics of Raft that have quorate's own names.
fn add_quorate_raft(page: &mut Page, status: &NodeStatus, is_running: bool) {
    page.gauge(
        "quorate_member_stopped",
        "1 if the member has stopped, otherwise 0. The reason is logged.",
        u64::from(!is_running),
    );
    page.gauge(
        "quorate_disk_full",
        "1 if proposals are rejected because the disk is full, otherwise 0.",
        u64::from(status.disk_full),
    );

    page.gauge("quorate_raft_term", "The current term.", status.term);
    page.gauge(
        "quorate_raft_commit_index",
        "The highest log index known to be committed.",
        status.commit_index,
    );
    page.gauge(
        "quorate_raft_applied_index",
        "The highest applied log index.",
        status.applied_index,
    );
    page.gauge("quorate_raft_last_term", "The term of the last entry.", status.last_term);
}

/// Adds the metrics of the connections to all other members. `label_of` formats a member id.
pub fn add_peers<M>(page: &mut Page, node: &RawNode<M>, label_of: fn(u64) -> String)
where
    M: RawStateMachine<Reply: Send + 'static> + Send + 'static,
{
    let local_id = label_of(node.id());
    add_known_peer(page, &local_id, &local_id);

    for peer in node.peer_metrics() {
        let peer_id = label_of(peer.id.value());
        add_peer(page, &local_id, &peer_id, &peer);
    }
}

fn add_known_peer(page: &mut Page, local_id: &str, remote_id: &str) {
    page.add(
        "etcd_network_known_peers",
        "1 for each member, including this one.",
        &[("Local", local_id), ("Remote", remote_id)],
        gauge(true),
    );
}

/// Adds the traffic, the connection and the replication progress of one peer.
fn add_peer(page: &mut Page, local_id: &str, peer_id: &str, peer: &PeerMetrics) {
    let to_peer = [("To", peer_id)];
    let from_peer = [("From", peer_id)];
    let link = [("Local", local_id), ("Remote", peer_id)];

    page.table(&*peer.sent, &to_peer);
    page.table(&*peer.received, &from_peer);
    add_known_peer(page, local_id, peer_id);

    let help = "1 if the connection to the peer is up.";
    page.add("etcd_network_active_peers", help, &link, gauge(peer.is_connected));

    let help = "1 if the peer is connected, otherwise 0.";
    page.add("quorate_peer_connected", help, &to_peer, gauge(peer.is_connected));

    let help = "The number of lost connections to the peer.";
    page.add("etcd_network_disconnected_peers_total", help, &link, counter(peer.disconnects));

    if let Some(index) = peer.match_index {
        let help = "The highest log index known to be durably replicated on the peer. Leader only.";
        page.add("quorate_peer_match_index", help, &to_peer, gauge(index));
    }
}
