//! `GET /metrics`: the member's Prometheus metrics.
//!
//! Metrics that etcd also has use etcd's names, so its dashboards and alerts work. Our own metrics
//! begin with `quorate_`. docs/metrics.md lists them all, and a test checks that list.
//!
//! **Invariant:** a scrape neither waits for the node nor delays it. It reads only atomics, store
//! statistics and `/proc`, so it also works without a leader and after the member has stopped.

pub(crate) mod calls;
mod page;
mod process;

use std::collections::BTreeSet;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use quorate_node::{NodeMetrics, PeerMetrics, RoleName, Standing};
use quorate_proto::etcdserverpb::AlarmType;

use self::calls::code_name;
use self::page::{Page, flag, number};
use crate::API_VERSION;
use crate::member::Member;

/// Returns the metrics page.
pub(crate) fn answer(member: &Member) -> Response {
    match page(member).text() {
        Ok(text) => ([(CONTENT_TYPE, page::FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

fn page(member: &Member) -> Page {
    let mut page = Page::default();
    let node = member.node.metrics();
    server(&mut page, member, &node);
    raft(&mut page, &node);
    disk(&mut page, &node);
    alarms(&mut page, member);
    store(&mut page, member);
    peers(&mut page, &node.peers);
    grpc(&mut page, &member.calls);
    process::add(&mut page);
    page
}

fn server(page: &mut Page, member: &Member, node: &NodeMetrics) {
    let status = &node.status;
    let is_up = member.node.halted().is_none();
    let id = vec![("server_id", format!("{:x}", member.id))];
    page.gauges("etcd_server_id", "Says which member this is; always 1.", [(id, 1.0)]);
    let version = vec![("server_version", API_VERSION.to_owned())];
    page.gauges(
        "etcd_server_version",
        "Says which version of etcd's API is spoken; always 1.",
        [(version, 1.0)],
    );
    let version = vec![("version", env!("CARGO_PKG_VERSION").to_owned())];
    page.gauges("quorate_build_info", "Says which version runs; always 1.", [(version, 1.0)]);
    page.gauge(
        "etcd_server_has_leader",
        "Whether this member knows a leader.",
        flag(is_up && status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "Whether this member leads, as far as it knows.",
        flag(is_up && status.role == RoleName::Leader),
    );
    page.gauge(
        "etcd_server_is_learner",
        "Whether this member has no vote.",
        flag(status.standing != Standing::Voter),
    );
    page.counter(
        "etcd_server_leader_changes_seen_total",
        "How often this member learned of another leader.",
        number(node.leader_changes),
    );
    page.counter(
        "etcd_server_proposals_committed_total",
        "The last entry that is known to be committed.",
        number(status.commit),
    );
    page.counter(
        "etcd_server_proposals_applied_total",
        "The last entry that is applied.",
        number(status.applied),
    );
    page.gauge(
        "etcd_server_proposals_pending",
        "Proposals of this member's clients that are not applied yet.",
        number(node.proposals_pending),
    );
    page.counter(
        "etcd_server_proposals_failed_total",
        "Proposals of this member's clients that were refused, or that took too long.",
        number(node.proposals_failed),
    );
    page.counter(
        "etcd_server_read_indexes_failed_total",
        "Linearizable reads of this member's clients that were not confirmed.",
        number(node.reads_failed),
    );
    page.gauge(
        "quorate_reads_waiting",
        "Linearizable reads of this member's clients that wait to be confirmed.",
        number(node.reads_waiting),
    );
    page.gauge(
        "quorate_member_stopped",
        "Whether the member has stopped by itself; its log says why.",
        flag(!is_up),
    );
}

fn raft(page: &mut Page, node: &NodeMetrics) {
    let status = &node.status;
    page.gauge("quorate_raft_term", "The term.", number(status.term));
    page.gauge(
        "quorate_raft_commit_index",
        "The last entry that is known to be committed.",
        number(status.commit),
    );
    page.gauge(
        "quorate_raft_applied_index",
        "The last entry that is applied.",
        number(status.applied),
    );
    page.gauge("quorate_raft_last_index", "The last entry of the log.", number(node.last));
    page.gauge(
        "quorate_raft_durable_index",
        "The last entry of the log that is synced.",
        number(node.durable),
    );
    page.counter(
        "quorate_raft_campaigns_total",
        "How often this member stood for election.",
        number(node.campaigns),
    );
}

/// Adds the alarm gauge for this member, and for other members whose disks are full.
fn alarms(page: &mut Page, member: &Member) {
    let full: BTreeSet<_> = member.alarms().iter().map(|alarm| alarm.member_id).collect();
    let labels = |id: u64| {
        let alarm = ("alarm_type", AlarmType::Nospace.as_str_name().to_owned());
        vec![alarm, ("server_id", format!("{id:x}"))]
    };
    let own = (labels(member.id), flag(full.contains(&member.id)));
    let others = full.iter().filter(|id| **id != member.id).map(|id| (labels(*id), 1.0));
    page.gauges(
        "etcd_debugging_server_alarms",
        "Whether the disk of a member is full, as far as this member knows.",
        [own].into_iter().chain(others),
    );
}

fn disk(page: &mut Page, node: &NodeMetrics) {
    page.histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "How long writes to the log took, each with the sync that made it durable.",
        [(vec![], node.syncs.clone())],
    );
    page.gauge(
        "quorate_disk_full",
        "Whether the disk has no space for more proposals, which are refused then.",
        flag(node.status.disk_full),
    );
    page.gauge(
        "quorate_snapshot_index",
        "The last entry that the newest snapshot here covers.",
        number(node.snapshot),
    );
    page.gauge(
        "quorate_snapshot_size_bytes",
        "The length of the last snapshot that this member wrote.",
        number(node.snapshot_bytes),
    );
    page.counter(
        "quorate_snapshots_taken_total",
        "Snapshots that this member wrote.",
        number(node.snapshots_taken),
    );
    page.counter(
        "quorate_snapshots_installed_total",
        "Snapshots of other members that took the place of the state here.",
        number(node.snapshots_installed),
    );
    page.counter(
        "quorate_snapshot_transfers_restarted_total",
        "Transfers of other members' snapshots that started over from the first byte.",
        number(node.snapshot_transfers_restarted),
    );
    page.counter(
        "quorate_snapshots_failed_total",
        "Snapshots that could not be written.",
        number(node.snapshots_failed),
    );
}

fn store(page: &mut Page, member: &Member) {
    let store = member.reader.status();
    // Only the compacted revision can be negative, before the first compaction.
    let count = |value: i64| number(u64::try_from(value).unwrap_or(0));
    page.gauge(
        "etcd_mvcc_db_total_size_in_bytes",
        "The bytes of all versions of all keys that are kept, in memory.",
        count(store.bytes),
    );
    page.gauge(
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "The bytes of the newest versions of the keys that live.",
        count(store.bytes_live),
    );
    page.gauge("etcd_debugging_mvcc_keys_total", "The keys that live.", count(store.keys));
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
        "The versions of keys that are kept, those of deleted keys included.",
        count(store.versions),
    );
}

fn peers(page: &mut Page, peers: &[PeerMetrics]) {
    let to = |peer: &PeerMetrics| vec![("To", format!("{:x}", peer.id.value()))];
    let from = |peer: &PeerMetrics| vec![("From", format!("{:x}", peer.id.value()))];
    page.counters(
        "etcd_network_peer_sent_bytes_total",
        "The bytes of the messages for the other member.",
        peers.iter().map(|peer| (to(peer), number(peer.sent_bytes))),
    );
    page.counters(
        "etcd_network_peer_received_bytes_total",
        "The bytes of the messages from the other member.",
        peers.iter().map(|peer| (from(peer), number(peer.received_bytes))),
    );
    page.counters(
        "etcd_network_peer_sent_failures_total",
        "Messages for the other member that were dropped: no connection, or its queue was full.",
        peers.iter().map(|peer| (to(peer), number(peer.dropped))),
    );
    page.histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "At a leader: how long the other member took to answer heartbeats.",
        peers.iter().map(|peer| (to(peer), peer.round_trips.clone())),
    );
    page.gauges(
        "quorate_peer_connected",
        "Whether the connection to the other member is up.",
        peers.iter().map(|peer| (to(peer), flag(peer.is_connected))),
    );
    page.gauges(
        "quorate_peer_match_index",
        "At a leader: how far the other's log is known to be durable and like the leader's.",
        peers.iter().filter_map(|peer| Some((to(peer), number(peer.matched?)))),
    );
}

fn grpc(page: &mut Page, calls: &calls::Calls) {
    page.counters(
        "grpc_server_started_total",
        "Calls that began.",
        calls.methods().map(|method| (method.labels(), number(method.started()))),
    );
    page.counters(
        "grpc_server_handled_total",
        "Calls that ended, by how.",
        calls.methods().flat_map(|method| {
            method.handled().map(move |(code, count)| {
                let mut labels = method.labels();
                labels.push(("grpc_code", code_name(code).to_owned()));
                (labels, number(count))
            })
        }),
    );
    page.histogram(
        "grpc_server_handling_seconds",
        "How long calls took, from their beginning to the end of their answer.",
        calls.methods().map(|method| (method.labels(), method.handling())),
    );
    page.counter(
        "etcd_network_client_grpc_received_bytes_total",
        "The bytes of the messages from clients.",
        number(calls.received_bytes()),
    );
    page.counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "The bytes of the messages to clients.",
        number(calls.sent_bytes()),
    );
}
