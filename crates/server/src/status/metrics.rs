//! `GET /metrics`: the tables of the node and of the server, and the metrics that a scrape
//! computes.
//!
//! **Invariant:** a scrape neither waits for the node nor delays it. It reads only atomics, store
//! statistics and the system, so it also works without a leader and after the member has stopped.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::header::CONTENT_TYPE;
use quorate_node::metrics::Sample;
use quorate_node::{MemberKind, RoleName};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::v1::Topic;
use quorate_tls::Tls;

use super::scrapes::Scrapes;
use crate::API_VERSION;
use crate::backup::archive::ArchiveConfig;
use crate::common::diagnostics::LOST_LOG_LINES;
use crate::common::initial_cluster::hex_id;
use crate::common::security::Security;
use crate::member::LocalMember;
use crate::metrics::page::{self, Page, counter, gauge};
use crate::metrics::process;

/// The number of topics that have metrics of their own.
const TOPICS_MAX: usize = 100;

/// Returns the metrics page.
pub(super) async fn answer(member: &Arc<LocalMember>, scrapes: &Scrapes) -> Response {
    let (metrics, member) = (&member.metrics, member.clone());
    let _active = metrics.scrapes_active.raise();
    let text = scrapes.page(move || page(&member).text().map_err(|error| error.to_string())).await;
    if text.is_ok() { &metrics.scrapes } else { &metrics.failed_scrapes }.increment();
    match text {
        Ok(text) => ([(CONTENT_TYPE, page::FORMAT)], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error).into_response(),
    }
}

fn page(member: &LocalMember) -> Page {
    let mut page = Page::default();
    page.table(member.node.metrics(), &[]);
    page.table(&*member.metrics, &[]);
    member.calls.add_to(&mut page);
    member.probes.add_to(&mut page);
    identity(&mut page, member);
    raft(&mut page, member);
    peers(&mut page, member);
    alarms(&mut page, member);
    // A restarted member has an old state until it has caught up.
    if member.caught_up.initialized() {
        store(&mut page, member);
        topics(&mut page, member);
    }
    backup(&mut page, member);
    activity(&mut page, member);
    watches(&mut page, member);
    leases(&mut page, member);
    logs(&mut page, member);
    security(&mut page, &member.security);
    process::add(&mut page);
    page
}

fn identity(page: &mut Page, member: &LocalMember) {
    let mut add = |name, subject, label| {
        page.add(name, &format!("{subject}, as a label; always 1."), &[label], gauge(true));
    };
    let (id, minor) = (hex_id(member.id), crate::CLUSTER_VERSION.trim_end_matches(".0"));
    add("etcd_server_id", "The id of this member", ("server_id", &id));
    let supported = ("server_version", API_VERSION);
    add("etcd_server_version", "The supported version of etcd's API", supported);
    add("etcd_cluster_version", "The minor version of etcd's API", ("cluster_version", minor));
    add("etcd_server_go_version", "The absence of Go", ("server_go_version", "none"));
    add("quorate_build_info", "The quorate version", ("version", env!("CARGO_PKG_VERSION")));
    let cluster = member.node.status().cluster_version.to_string();
    add("quorate_cluster_version", "The cluster version", ("version", &cluster));
    page.gauge(
        "quorate_upgrade_pending",
        "1 if a member supports a higher cluster version, otherwise 0.",
        u64::from(member.node.upgrade() != quorate_node::Upgrade::None),
    );
}

fn raft(page: &mut Page, member: &LocalMember) {
    let (status, is_up) = (member.node.status(), member.node.halted().is_none());
    page.gauge(
        "etcd_server_has_leader",
        "1 if this member knows a leader, otherwise 0.",
        u64::from(is_up && status.leader.is_some()),
    );
    page.gauge(
        "etcd_server_is_leader",
        "1 if this member considers itself the leader, otherwise 0.",
        u64::from(is_up && status.role == RoleName::Leader),
    );
    page.gauge(
        "etcd_server_is_learner",
        "1 if this member is not a voter, otherwise 0.",
        u64::from(status.member_kind != MemberKind::Voter),
    );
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
    page.gauge(
        "quorate_member_stopped",
        "1 if the member has stopped, otherwise 0. The reason is logged.",
        u64::from(!is_up),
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

fn peers(page: &mut Page, member: &LocalMember) {
    let (local, known) = (hex_id(member.id), "1 for each member, including this one.");
    let own = [("Local", &*local), ("Remote", &local)];
    page.add("etcd_network_known_peers", known, &own, gauge(true));
    for peer in member.node.peer_metrics() {
        let (id, is_connected) = (hex_id(peer.id.value()), gauge(peer.is_connected));
        let (to, link) = ([("To", &*id)], [("Local", &*local), ("Remote", &id)]);
        page.table(&*peer.sent, &to);
        page.table(&*peer.received, &[("From", &id)]);
        page.add("etcd_network_known_peers", known, &link, gauge(true));
        let help = "1 if the connection to the peer is up.";
        page.add("etcd_network_active_peers", help, &link, is_connected);
        let help = "1 if the peer is connected, otherwise 0.";
        page.add("quorate_peer_connected", help, &to, is_connected);
        let help = "The number of lost connections to the peer.";
        page.add("etcd_network_disconnected_peers_total", help, &link, counter(peer.disconnects));
        if let Some(index) = peer.match_index {
            let help =
                "The highest log index known to be durably replicated on the peer. Leader only.";
            page.add("quorate_peer_match_index", help, &to, gauge(index));
        }
    }
}

/// Adds the alarm gauge for this member, and for other members that have an alarm.
fn alarms(page: &mut Page, member: &LocalMember) {
    let full: BTreeSet<_> = member.alarms().iter().map(|alarm| alarm.member_id).collect();
    for &id in full.union(&BTreeSet::from([member.id])) {
        page.add(
            "etcd_debugging_server_alarms",
            "1 if the labelled member exceeds its quota or has a full disk, otherwise 0.",
            &[("alarm_type", AlarmType::Nospace.as_str_name()), ("server_id", &hex_id(id))],
            gauge(full.contains(&id)),
        );
    }
    page.gauge("etcd_server_quota_backend_bytes", "The quota.", member.quota.limit());
}

fn store(page: &mut Page, member: &LocalMember) {
    let store = member.reader.status();
    // Only the compacted revision can be negative, before the first compaction.
    let count = |value: i64| u64::try_from(value).unwrap_or(0);
    let used = member.quota.used();
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "The memory that the quota counts.", used);
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same as the total size.", used);
    let leases = member.reader.lease_status().leases;
    page.gauge("quorate_leases", "The number of existing leases.", leases);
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

fn topics(page: &mut Page, member: &LocalMember) {
    let mut topics = member.topics.topics();
    let sum = |part: fn(&Topic) -> u64| topics.iter().map(part).sum();
    let [messages, bytes, in_flight] =
        [sum(|it| it.length), sum(|it| it.bytes), sum(|it| it.in_flight)];
    page.gauge("quorate_queue_topics", "The number of topics.", topics.len() as u64);
    page.gauge("quorate_queue_messages", "The number of waiting messages.", messages);
    page.gauge("quorate_queue_bytes", "The size of the waiting messages.", bytes);
    page.gauge("quorate_queue_in_flight", "The number of unacknowledged messages.", in_flight);
    // This page needs no credentials, but the names of topics need a permission.
    if member.auth.is_enabled() {
        return;
    }
    topics.sort_by_key(|topic| Reverse(topic.length));
    for Topic { name, length, .. } in topics.iter().take(TOPICS_MAX) {
        let help = "The number of waiting messages in one of the longest topics.";
        page.add("quorate_topic_messages", help, &[("topic", name)], gauge(*length));
    }
}

/// Adds the metrics of the continuous backup. Only the uploader has ages other than 0.
fn backup(page: &mut Page, member: &LocalMember) {
    let is_leader = member.node.status().leader == Some(member.id);
    let status = member.backup.status(&member.name, is_leader).unwrap_or_default();
    let config = member.backup.archive();
    let problems = member.backup.problems();

    let seconds = |millis: Option<u64>| Sample::Gauge(millis.unwrap_or(0) as f64 / 1e3);
    let mut add = |name, help, sample| page.add(name, help, &[], sample);
    add("quorate_backup_enabled", "1 if this member has a --backup-url.", gauge(config.is_some()));

    // A gauge is exact only up to 53 bits.
    let hash = gauge(config.map_or(0, ArchiveConfig::target_hash) >> u32::BITS);
    add("quorate_backup_target_hash", "A hash of this member's backup URL and key.", hash);

    let is_failing = gauge(problems.iter().any(|problem| problem.is_failure(is_leader)));
    add("quorate_backup_failing", "1 if this member knows a failure of the backup.", is_failing);

    let help = "The time since the archive last had all applied entries. Leader only.";
    add("quorate_backup_age_seconds", help, seconds(status.age_ms));
    let help = "The age of the newest checkpoint. Leader only.";
    add("quorate_backup_checkpoint_age_seconds", help, seconds(status.checkpoint_age_ms));
    let revision = gauge(status.revision.unwrap_or(0).unsigned_abs());
    add("quorate_backup_revision", "The latest revision that can be restored.", revision);

    for problem in quorate_backup::Problem::ALL {
        let help = "1 if this member knows that problem of the backup.";
        let is_known = gauge(problems.contains(&problem));
        page.add("quorate_backup_problem", help, &[("problem", problem.name())], is_known);
    }

    let help = "The time by which this host's clock is ahead of the cluster's time.";
    let offset = Sample::Gauge(member.clock.deviation_ms() as f64 / 1e3);
    page.add("quorate_clock_offset_seconds", help, &[], offset);
}

fn watches(page: &mut Page, member: &LocalMember) {
    let status = member.reader.watch_status();
    page.gauge(
        "etcd_debugging_mvcc_watch_stream_total",
        "The number of open watch streams.",
        status.streams,
    );
    page.gauge(
        "etcd_debugging_mvcc_watcher_total",
        "The number of watchers on all streams.",
        status.watchers,
    );
    page.gauge(
        "etcd_debugging_mvcc_slow_watcher_total",
        "The number of watchers that are behind the buffer of recent events.",
        status.slow_watchers,
    );
    page.gauge(
        "quorate_watch_revisions_behind",
        "The number of revisions by which the slowest watcher is behind the store.",
        status.revisions_behind,
    );
    page.counter(
        "etcd_debugging_mvcc_events_total",
        "The number of events sent to watchers.",
        status.events_sent,
    );
}

fn leases(page: &mut Page, member: &LocalMember) {
    let status = member.reader.lease_status();
    page.counter(
        "etcd_debugging_lease_granted_total",
        "The number of leases granted.",
        status.granted,
    );
    page.counter(
        "etcd_debugging_lease_revoked_total",
        "The number of leases revoked, including expired ones.",
        status.revoked,
    );
    page.counter(
        "etcd_debugging_server_lease_expired_total",
        "The number of leases that expired.",
        status.expired,
    );
    page.counter(
        "etcd_debugging_lease_renewed_total",
        "The number of renewals that this member processed as the leader.",
        status.renewed,
    );
}

fn activity(page: &mut Page, member: &LocalMember) {
    let activity = member.reader.activity();
    page.counter("etcd_mvcc_range_total", "Reads of a key or range.", activity.ranges.value());
    page.counter("etcd_mvcc_put_total", "Puts applied.", activity.puts.value());
    page.counter("etcd_mvcc_delete_total", "Deletions applied.", activity.deletes.value());
    page.counter("etcd_mvcc_txn_total", "Transactions executed.", activity.txns.value());
    page.gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "The size of the keys and values of all applied puts.",
        activity.put_bytes.value(),
    );
    page.gauge(
        "etcd_mvcc_db_open_read_transactions",
        "The number of open views, for long reads and snapshots.",
        member.reader.open_views() as u64,
    );
    page.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "The number of versions that compactions have freed.",
        activity.freed.value(),
    );
}

fn logs(page: &mut Page, member: &LocalMember) {
    page.counter(
        "quorate_slow_requests_total",
        "The number of slow requests, including those whose log line was suppressed.",
        member.slow_log.total(),
    );
    page.counter(
        "quorate_log_lines_lost_total",
        "The number of log lines that were lost, because an output was full, closed or blocked.",
        LOST_LOG_LINES.load(Ordering::Relaxed),
    );
    page.counter(
        "quorate_audit_lines_lost_total",
        "The number of lines that could not be written to the audit log.",
        member.audit_log.as_ref().map_or(0, |log| log.lost()),
    );
}

fn security(page: &mut Page, security: &Security) {
    for (port, tls) in &security.ports {
        for expiry in tls.expiries() {
            let time = expiry.not_after.duration_since(UNIX_EPOCH).unwrap_or_default();
            let file = expiry.file.display().to_string();
            page.add(
                "quorate_tls_expiry_timestamp_seconds",
                "The time at which the contents of a TLS file expire, in seconds since 1970.",
                &[("port", port), ("kind", expiry.kind), ("file", &file)],
                Sample::Gauge(time.as_secs_f64()),
            );
        }
    }
    let sum = |count: fn(&Tls) -> u64| security.ports.iter().map(|(_, tls)| count(tls)).sum();
    page.counter(
        "quorate_tls_reloads_total",
        "The number of times that changed TLS files were loaded.",
        sum(Tls::reloads),
    );
    page.counter(
        "quorate_tls_reload_failures_total",
        "The number of times that changed TLS files were rejected.",
        sum(Tls::reload_failures),
    );
    page.gauge(
        "quorate_unprotected_listeners",
        "The number of listeners beyond loopback with clear text or unauthenticated peers.",
        security.exposures.len() as u64,
    );
}
