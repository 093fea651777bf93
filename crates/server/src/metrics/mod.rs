//! `GET /metrics`: the member's Prometheus metrics.
//!
//! Metrics that etcd also has use etcd's names, so its dashboards and alerts work. Our own metrics
//! begin with `quorate_`. docs/operating/metrics.md lists them all, and a test checks that list.
//!
//! **Invariant:** a scrape neither waits for the node nor delays it. It reads only atomics, store
//! statistics and `/proc`, so it also works without a leader and after the member has stopped.

pub(crate) mod calls;
pub(crate) mod operations;
mod page;
pub(crate) mod probes;
mod process;
pub(crate) mod scrapes;
mod security;
pub(crate) mod slow;

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use quorate_node::{MemberKind, NodeMetrics, PeerMetrics, RoleName};
use quorate_proto::etcdserverpb::AlarmType;

use self::calls::code_name;
use self::page::{Page, flag, number};
use self::scrapes::Scrapes;
use crate::API_VERSION;
use crate::common::initial_cluster::hex_id;
use crate::member::LocalMember;

/// Returns the metrics page.
pub(crate) async fn answer(member: &Arc<LocalMember>, scrapes: &Scrapes) -> Response {
    let member = member.clone();
    match scrapes.page(move || page(&member).text().map_err(|error| error.to_string())).await {
        Ok(text) => ([(CONTENT_TYPE, page::FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error).into_response(),
    }
}

fn page(member: &LocalMember) -> Page {
    let mut page = Page::default();
    let node = member.node.metrics();
    server(&mut page, member, &node);
    raft(&mut page, &node);
    disk(&mut page, &node);
    alarms(&mut page, member);
    page.gauge("etcd_server_quota_backend_bytes", "The quota.", number(member.quota.limit()));
    // A restarted member has an old state until it has caught up.
    if member.caught_up.initialized() {
        store(&mut page, member);
    }
    watches(&mut page, member);
    leases(&mut page, member);
    peers(&mut page, &node.peers);
    grpc(&mut page, &member.calls);
    requests(&mut page, &member.calls);
    delays(&mut page, member, &node);
    membership(&mut page, member, &node);
    checkpoints(&mut page, &node);
    operations::add(&mut page, member);
    member.probes.add_to(&mut page);
    security::add(&mut page, &member.security);
    process::add(&mut page);
    page
}

fn server(page: &mut Page, member: &LocalMember, node: &NodeMetrics) {
    let status = &node.status;
    let is_up = member.node.halted().is_none();
    let id = vec![("server_id", hex_id(member.id))];
    page.gauges("etcd_server_id", "The id of this member, as a label; always 1.", [(id, 1.0)]);
    let version = vec![("server_version", API_VERSION.to_owned())];
    page.gauges(
        "etcd_server_version",
        "The supported version of etcd's API, as a label; always 1.",
        [(version, 1.0)],
    );
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    page.gauges(
        "quorate_build_info",
        "The quorate version, as a label; always 1.",
        [(version, 1.0)],
    );
    page.gauge(
        "etcd_server_has_leader",
        "1 if this member knows a leader, otherwise 0.",
        flag(is_up && status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "1 if this member considers itself the leader, otherwise 0.",
        flag(is_up && status.role == RoleName::Leader),
    );
    page.gauge(
        "etcd_server_is_learner",
        "1 if this member is not a voter, otherwise 0.",
        flag(status.member_kind != MemberKind::Voter),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "The number of leader changes seen.",
        number(node.leader_changes),
    );
    page.gauge(
        "etcd_server_proposals_committed_total",
        "The highest log index known to be committed.",
        number(status.commit_index),
    );
    page.gauge(
        "etcd_server_proposals_applied_total",
        "The highest applied log index.",
        number(status.applied_index),
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "The number of local proposals that are not yet applied.",
        number(node.proposals_pending),
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "The number of local proposals that were rejected or timed out.",
        number(node.proposals_failed),
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "The number of local linearizable reads that were rejected or timed out.",
        number(node.reads_failed),
    );
    page.gauge(
        "quorate_reads_waiting",
        "The number of local linearizable reads waiting for confirmation.",
        number(node.reads_waiting),
    );
    page.gauge(
        "quorate_driver_turn_cpu_seconds_max",
        "The longest processor time of one turn of the driver thread since the start.",
        node.turn_max.as_secs_f64(),
    );
    page.gauge(
        "quorate_member_stopped",
        "1 if the member has stopped, otherwise 0. The reason is logged.",
        flag(!is_up),
    );
}

fn raft(page: &mut Page, node: &NodeMetrics) {
    let status = &node.status;
    page.gauge("quorate_raft_term", "The current term.", number(status.term));
    page.gauge(
        "quorate_raft_commit_index",
        "The highest log index known to be committed.",
        number(status.commit_index),
    );
    page.gauge(
        "quorate_raft_applied_index",
        "The highest applied log index.",
        number(status.applied_index),
    );
    page.gauge("quorate_raft_last_index", "The last log index.", number(node.last_index));
    page.gauge("quorate_raft_last_term", "The term of the last entry.", number(status.last_term));
    page.gauge(
        "quorate_raft_durable_index",
        "The highest log index synced to disk.",
        number(node.durable_index),
    );
    page.counter(
        "quorate_raft_campaigns_total",
        "The number of elections that this member started.",
        number(node.campaigns),
    );
}

/// Adds the alarm gauge for this member, and for other members that have an alarm.
fn alarms(page: &mut Page, member: &LocalMember) {
    let full: BTreeSet<_> = member.alarms().iter().map(|alarm| alarm.member_id).collect();
    let labels = |id: u64| {
        let alarm = ("alarm_type", AlarmType::Nospace.as_str_name().to_owned());
        vec![alarm, ("server_id", hex_id(id))]
    };
    let own = (labels(member.id), flag(full.contains(&member.id)));
    let others = full.iter().filter(|id| **id != member.id).map(|id| (labels(*id), 1.0));
    page.gauges(
        "etcd_debugging_server_alarms",
        "1 if the labelled member exceeds its quota or has a full disk, otherwise 0.",
        [own].into_iter().chain(others),
    );
}

fn disk(page: &mut Page, node: &NodeMetrics) {
    page.gauge(
        "etcd_disk_wal_write_bytes_total",
        "The size of the records written to the log.",
        number(node.log_bytes),
    );
    page.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "The latency of log writes, including the sync.",
        [(vec![], node.syncs.clone())],
    );
    page.gauge(
        "quorate_disk_full",
        "1 if proposals are rejected because the disk is full, otherwise 0.",
        flag(node.status.disk_full),
    );
    page.gauge(
        "quorate_snapshot_index",
        "The last log index covered by the newest local snapshot.",
        number(node.snapshot_index),
    );
    page.gauge(
        "quorate_snapshot_size_bytes",
        "The size of the last snapshot that this member wrote.",
        number(node.snapshot_bytes),
    );
    page.counter(
        "quorate_snapshots_taken_total",
        "The number of snapshots that this member wrote.",
        number(node.snapshots_taken),
    );
    page.counter(
        "quorate_snapshots_installed_total",
        "The number of snapshots installed from other members.",
        number(node.snapshots_installed),
    );
    page.counter(
        "quorate_snapshot_transfers_restarted_total",
        "The number of snapshot downloads that restarted with a newer snapshot.",
        number(node.snapshot_transfers_restarted),
    );
    page.counter(
        "quorate_snapshots_failed_total",
        "The number of snapshots that could not be written.",
        number(node.snapshots_failed),
    );
}

fn store(page: &mut Page, member: &LocalMember) {
    let store = member.reader.status();
    // Only the compacted revision can be negative, before the first compaction.
    let count = |value: i64| number(u64::try_from(value).unwrap_or(0));
    let used = number(member.quota.used());
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "The memory that the quota counts.", used);
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same as the total size.", used);
    let leases = member.reader.lease_status().leases;
    page.gauge("quorate_leases", "The number of existing leases.", number(leases));
    page.gauge(
        "quorate_store_live_bytes",
        "The size of the latest versions of all existing keys.",
        count(store.bytes_live),
    );
    page.gauge("etcd_debugging_mvcc_keys_total", "The number of keys.", count(store.keys));
    page.gauge(
        "etcd_debugging_mvcc_current_revision",
        "The revision of the store.",
        count(store.revision),
    );
    page.gauge(
        "etcd_debugging_mvcc_compact_revision",
        "The oldest revision that can be read; 0 before the first compaction.",
        count(store.compacted),
    );
    page.gauge(
        "quorate_store_versions",
        "The number of retained key versions, including those of deleted keys.",
        count(store.versions),
    );
}

fn watches(page: &mut Page, member: &LocalMember) {
    let status = member.reader.watch_status();
    page.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "The number of open watch streams.",
        number(status.streams),
    );
    page.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "The number of watchers on all streams.",
        number(status.watchers),
    );
    page.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "The number of watchers that are behind the buffer of recent events.",
        number(status.slow_watchers),
    );
    page.gauge(
        "quorate_watch_revisions_behind",
        "The number of revisions by which the slowest watcher is behind the store.",
        number(status.revisions_behind),
    );
    page.counter(
        "etcd_debugging_mvcc_events_total",
        "The number of events sent to watchers.",
        number(status.events_sent),
    );
}

fn leases(page: &mut Page, member: &LocalMember) {
    let status = member.reader.lease_status();
    page.counter(
        "etcd_debugging_lease_granted_total",
        "The number of leases granted.",
        number(status.granted),
    );
    page.counter(
        "etcd_debugging_lease_revoked_total",
        "The number of leases revoked, including expired ones.",
        number(status.revoked),
    );
    page.counter(
        "etcd_debugging_server_lease_expired_total",
        "The number of leases that expired.",
        number(status.expired),
    );
    page.counter(
        "etcd_debugging_lease_renewed_total",
        "The number of renewals that this member processed as the leader.",
        number(status.renewed),
    );
}

fn peers(page: &mut Page, peers: &[PeerMetrics]) {
    let to = |peer: &PeerMetrics| vec![("To", hex_id(peer.id.value()))];
    let from = |peer: &PeerMetrics| vec![("From", hex_id(peer.id.value()))];
    page.counters(
        "etcd_network_peer_sent_bytes_total",
        "The number of message bytes sent to the peer.",
        peers.iter().map(|peer| (to(peer), number(peer.sent_bytes))),
    );
    page.counters(
        "etcd_network_peer_received_bytes_total",
        "The number of message bytes received from the peer.",
        peers.iter().map(|peer| (from(peer), number(peer.received_bytes))),
    );
    page.counters(
        "etcd_network_peer_sent_failures_total",
        "The number of messages dropped because the peer was disconnected or its queue was full.",
        peers.iter().map(|peer| (to(peer), number(peer.dropped))),
    );
    page.counters(
        "etcd_network_peer_received_failures_total",
        "The number of malformed messages from the peer.",
        peers.iter().map(|peer| (from(peer), number(peer.malformed))),
    );
    page.histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "The round-trip time of heartbeats to the peer. Leader only.",
        peers.iter().map(|peer| (to(peer), peer.round_trips.clone())),
    );
    page.gauges(
        "quorate_peer_connected",
        "1 if the peer is connected, otherwise 0.",
        peers.iter().map(|peer| (to(peer), flag(peer.is_connected))),
    );
    page.gauges(
        "quorate_peer_match_index",
        "The highest log index known to be durably replicated on the peer. Leader only.",
        peers.iter().filter_map(|peer| Some((to(peer), number(peer.match_index?)))),
    );
}

fn delays(page: &mut Page, member: &LocalMember, node: &NodeMetrics) {
    page.counter(
        "etcd_server_heartbeat_send_failures_total",
        "The number of heartbeats that this leader sent more than one interval late.",
        number(node.heartbeats_late),
    );
    page.counter(
        "etcd_server_slow_apply_total",
        "The number of batches that occupied the apply thread for more than 100 ms.",
        number(node.applies_slow),
    );
    page.counter(
        "etcd_server_slow_read_indexes_total",
        "The number of reads that waited more than 500 ms for the leader.",
        number(node.reads_slow),
    );
    page.counter(
        "quorate_slow_requests_total",
        "The number of slow requests, including those whose log line was suppressed.",
        number(member.slow_log.total()),
    );
    page.counter(
        "quorate_audit_lines_lost_total",
        "The number of lines that could not be written to the audit log.",
        number(member.audit_log.as_ref().map_or(0, |log| log.lost())),
    );
}

fn membership(page: &mut Page, member: &LocalMember, node: &NodeMetrics) {
    let link = |remote| vec![("Local", hex_id(member.id)), ("Remote", hex_id(remote))];
    let peers = node.peers.iter().map(|peer| (link(peer.id.value()), peer));
    let version = crate::CLUSTER_VERSION.trim_end_matches(".0");
    page.gauges(
        "etcd_cluster_version",
        "The minor version of etcd's API, as a label; always 1.",
        [(vec![("cluster_version", version.to_owned())], 1.0)],
    );
    page.gauges(
        "etcd_network_known_peers",
        "1 for each member, including this one.",
        peers.clone().map(|(link, _)| (link, 1.0)).chain([(link(member.id), 1.0)]),
    );
    page.gauges(
        "etcd_network_active_peers",
        "1 if the connection to the peer is up.",
        peers.clone().map(|(link, peer)| (link, flag(peer.is_connected))),
    );
    page.counters(
        "etcd_network_disconnected_peers_total",
        "The number of lost connections to the peer.",
        peers.map(|(link, peer)| (link, number(peer.disconnects))),
    );
    page.counter(
        "etcd_server_learner_promote_successes",
        "The number of promotions that this member accepted as the leader.",
        number(node.promotions),
    );
    page.counters(
        "etcd_server_learner_promote_failures",
        "The number of requested promotions that this member rejected as the leader.",
        [("not caught up", node.promotions_early), ("other", node.promotions_rejected)]
            .map(|(reason, count)| (vec![("Reason", reason.to_owned())], number(count))),
    );
}

fn checkpoints(page: &mut Page, node: &NodeMetrics) {
    page.histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "The time to write and sync the snapshot file that commits a checkpoint.",
        [(vec![], node.checkpoint_commits.clone())],
    );
    page.histogram(
        "etcd_debugging_snap_save_total_duration_seconds",
        "The duration of whole checkpoints, including their segments.",
        [(vec![], node.checkpoints.clone())],
    );
    page.histogram(
        "etcd_snap_db_fsync_duration_seconds",
        "The time to sync and verify each downloaded file of a peer's snapshot.",
        [(vec![], node.download_syncs.clone())],
    );
    page.gauge(
        "etcd_server_snapshot_apply_in_progress_total",
        "1 while the member restores a peer's snapshot.",
        number(node.restores_running),
    );
}

/// The methods in `etcd_server_request_duration_seconds`, with their labels.
const REQUEST_TYPES: [(&str, &str); 7] = [
    ("KV/Range", "Range"),
    ("KV/Put", "Put"),
    ("KV/DeleteRange", "DeleteRange"),
    ("KV/Txn", "Txn"),
    ("KV/Compact", "Compaction"),
    ("Lease/LeaseGrant", "LeaseGrant"),
    ("Lease/LeaseRevoke", "LeaseRevoke"),
];

fn requests(page: &mut Page, calls: &calls::Calls) {
    let of_type = |(method, label): (&str, &str)| {
        [false, true].map(|is_success| {
            let labels = vec![("type", label.to_owned()), ("success", is_success.to_string())];
            Some((labels, calls.durations(method, is_success)?))
        })
    };
    page.histogram(
        "etcd_server_request_duration_seconds",
        "The duration of calls on keys, and of grants and revocations.",
        REQUEST_TYPES.into_iter().flat_map(of_type).flatten(),
    );
    let of_client = |(index, version): (usize, &str)| {
        [("unary", true), ("stream", false)].map(|(kind, is_unary)| {
            let labels =
                vec![("type", kind.to_owned()), ("client_api_version", version.to_owned())];
            (labels, number(calls.by_client(index, is_unary)))
        })
    };
    page.counters(
        "etcd_server_client_requests_total",
        "The number of calls by the client's version.",
        calls::CLIENT_VERSIONS.into_iter().enumerate().flat_map(of_client),
    );
    let successful = |method| calls.durations(method, true).map(|times| (vec![], times));
    page.histogram(
        "etcd_mvcc_hash_duration_seconds",
        "The duration of successful Hash calls.",
        successful("Maintenance/Hash"),
    );
    page.histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "The duration of successful HashKV calls.",
        successful("Maintenance/HashKV"),
    );
    page.histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "The duration of successful Snapshot calls.",
        successful("Maintenance/Snapshot"),
    );
}

fn grpc(page: &mut Page, calls: &calls::Calls) {
    page.counters(
        "grpc_server_started_total",
        "The number of gRPC calls started.",
        calls.methods().map(|method| (method.labels(), number(method.started()))),
    );
    page.counters(
        "grpc_server_handled_total",
        "The number of gRPC calls completed, by status code.",
        calls.methods().flat_map(|method| {
            method.handled().map(move |(code, count)| {
                let mut labels = method.labels();
                labels.push(("grpc_code", code_name(code).to_owned()));
                (labels, number(count))
            })
        }),
    );
    page.counters(
        "grpc_server_msg_received_total",
        "The number of messages received.",
        calls.methods().map(|method| (method.labels(), number(method.received()))),
    );
    page.counters(
        "grpc_server_msg_sent_total",
        "The number of messages sent.",
        calls.methods().map(|method| (method.labels(), number(method.sent()))),
    );
    page.histogram(
        "grpc_server_handling_seconds",
        "The duration of gRPC calls, until the end of the response.",
        calls.methods().map(|method| (method.labels(), method.handling())),
    );
    page.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "The number of message bytes received from gRPC clients.",
        number(calls.received_bytes()),
    );
    page.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "The number of message bytes sent to gRPC clients.",
        number(calls.sent_bytes()),
    );
}
