//! The series of the metrics page: the tables of the node and of the server, and the values that a
//! scrape computes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::UNIX_EPOCH;

use quorate_backup::continuous::ArchiveConfig;
use quorate_http::budget::{Budget, Budgets};
use quorate_node::Upgrade;
use quorate_node::internal::metrics::{Sample, add_peers, add_raft};
use quorate_proto::etcdserverpb::AlarmType;
use quorate_proto::v1::Topic;
use quorate_state::space::{Resource, Space};
use quorate_tls::Tls;

use super::process;
use crate::common::diagnostics::LOST_LOG_LINES;
use crate::common::security::{Security, TlsPort};
use crate::common::{API_VERSION, CLUSTER_VERSION, hex_id};
use crate::member::LocalMember;
use crate::metrics::page::{Page, gauge};
use crate::status::topics::{Survey, max_bytes};

/// The number of topics that have metrics of their own.
const TOPICS_MAX: usize = 100;

const MILLIS_PER_SECOND: f64 = 1e3;

/// Collects all metrics, in the order in which the page lists them.
pub(super) fn collect(member: &LocalMember, has_names: bool) -> Page {
    let mut page = Page::default();

    page.table(member.node.metrics(), &[]);
    page.table(&*member.telemetry.metrics, &[]);
    member.telemetry.calls.add_to(&mut page);
    member.telemetry.probes.add_to(&mut page);

    add_identity(&mut page, member);
    add_raft(&mut page, &member.node);
    add_peers(&mut page, &member.node, hex_id);
    add_alarms(&mut page, member);

    // A restarted member has an old state until it has caught up.
    if member.lifecycle.has_caught_up() {
        add_store(&mut page, member);
        add_values(&mut page, member);
        add_topics(&mut page, member, has_names);
    }

    add_backup(&mut page, member);
    add_clock(&mut page, member);
    add_activity(&mut page, member);
    add_reservations(&mut page, member);
    add_watches(&mut page, member);
    add_leases(&mut page, member);
    add_logs(&mut page, member);
    add_security(&mut page, &member.security);
    process::add(&mut page);

    page
}

/// Adds the id and the versions of this member.
fn add_identity(page: &mut Page, member: &LocalMember) {
    let id = hex_id(member.identity.id);
    add_info(page, "etcd_server_id", "The id of this member", ("server_id", &id));

    let label = ("server_version", API_VERSION);
    add_info(page, "etcd_server_version", "The supported version of etcd's API", label);

    let label = ("cluster_version", CLUSTER_VERSION.trim_end_matches(".0"));
    add_info(page, "etcd_cluster_version", "The minor version of etcd's API", label);

    let label = ("server_go_version", "none");
    add_info(page, "etcd_server_go_version", "The absence of Go", label);

    let label = ("version", env!("CARGO_PKG_VERSION"));
    add_info(page, "quorate_build_info", "The quorate version", label);

    let version = member.node.status().cluster_version.to_string();
    add_info(page, "quorate_cluster_version", "The cluster version", ("version", &version));

    page.gauge(
        "quorate_upgrade_pending",
        "1 if a member supports a higher cluster version, otherwise 0.",
        u64::from(member.node.upgrade() != Upgrade::None),
    );
}

/// Adds a gauge that is always 1, because a text can only be reported as a label.
fn add_info(page: &mut Page, name: &str, subject: &str, label: (&str, &str)) {
    let help = format!("{subject}, as a label; always 1.");
    page.add(name, &help, &[label], gauge(true));
}

/// Adds the alarm gauge for this member, and for other members that have an alarm.
fn add_alarms(page: &mut Page, member: &LocalMember) {
    let full: BTreeSet<_> = member.alarms().iter().map(|alarm| alarm.member_id).collect();
    let own = BTreeSet::from([member.identity.id]);

    for &id in full.union(&own) {
        page.add(
            "etcd_debugging_server_alarms",
            "1 if the labelled member exceeds its quota, or its disk or memory is full, else 0.",
            &[("alarm_type", AlarmType::Nospace.as_str_name()), ("server_id", &hex_id(id))],
            gauge(full.contains(&id)),
        );
    }

    let space = member.data.space.current();
    let help = "The stored data at which the fuller of the two quotas is reached.";
    page.gauge("etcd_server_quota_backend_bytes", help, space.database_quota());

    let memory = space.usage(Resource::Memory);
    page.gauge("quorate_memory_used_bytes", "The estimated memory of the state.", memory.used());
    page.gauge(
        "quorate_memory_quota_bytes",
        "The memory that the state may use now.",
        memory.quota,
    );
    page.gauge(
        "quorate_quota_effective_bytes",
        "The stored data that the cluster accepts now.",
        space.usage(Resource::Disk).quota,
    );

    add_capacity(page, &space);
}

/// Adds the space of this member itself.
fn add_capacity(page: &mut Page, space: &Space) {
    let capacity = crate::status::collect::capacity(space);
    let help = "The state that this member's memory can hold.";
    page.gauge("quorate_memory_capacity_bytes", help, capacity.memory);
    let help = "The stored data that this member can hold.";
    page.gauge("quorate_disk_capacity_bytes", help, capacity.disk);

    let help = "The free space of this member's volume.";
    page.gauge("quorate_volume_free_bytes", help, space.host().volume.free_bytes);
    let help = "The free space below which this member warns.";
    page.gauge("quorate_volume_free_min_bytes", help, capacity.free_bytes_min);
}

/// Adds the figures of the value files and of their cache.
fn add_values(page: &mut Page, member: &LocalMember) {
    let reader = &member.data.reader;
    let files = reader.files_status();

    page.gauge("quorate_value_files", "The number of files with large values.", files.files);
    page.gauge("quorate_value_files_bytes", "The size of those files.", files.file_bytes);
    page.gauge(
        "quorate_value_files_damaged",
        "The number of those files that wait for a repair.",
        files.damaged_files,
    );
    page.gauge(
        "quorate_value_cache_bytes",
        "The memory of the cached values.",
        reader.cached_bytes(),
    );

    let activity = reader.activity();
    page.counter(
        "quorate_value_cache_hits_total",
        "The large values that were found in the cache.",
        activity.cache_hits.value(),
    );
    page.counter(
        "quorate_value_file_reads_total",
        "The large values that were read from a file.",
        activity.file_reads.value(),
    );
}

/// Adds the size and the revisions of the store, and its numbers of keys and leases.
fn add_store(page: &mut Page, member: &LocalMember) {
    let store = member.data.reader.status();

    let used = member.data.space.usage(Resource::Disk).used();
    page.gauge("etcd_mvcc_db_total_size_in_bytes", "The size that the quota counts.", used);
    page.gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same as the total size.", used);

    let leases = member.data.reader.lease_status().leases;
    page.gauge("quorate_leases", "The number of existing leases.", leases);

    // Only the compacted revision can be negative, before the first compaction.
    let count = |value: i64| u64::try_from(value).unwrap_or(0);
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

/// Adds the totals of all topics, and with `has_names` the figures of the [`TOPICS_MAX`] longest.
fn add_topics(page: &mut Page, member: &LocalMember, has_names: bool) {
    let survey = Survey::of(member);
    add_topic_totals(page, &survey);
    add_topic_extremes(page, &survey);

    // This page needs no credentials, but the names of topics need a permission.
    if !has_names || member.access.auth.is_enabled() {
        return;
    }

    let mut longest: Vec<&Topic> = survey.topics.iter().collect();
    longest.sort_by_key(|topic| Reverse((topic.length, topic.dead, topic.usage)));
    for topic in longest.into_iter().take(TOPICS_MAX) {
        add_topic(page, &survey, topic);
    }
}

fn add_topic_totals(page: &mut Page, survey: &Survey) {
    page.gauge("quorate_queue_topics", "The number of topics.", survey.topics.len() as u64);

    let mut add_sum = |name: &str, help: &str, figure: fn(&Topic) -> u64| {
        page.gauge(name, help, survey.topics.iter().map(figure).sum());
    };
    add_sum("quorate_queue_messages", "The number of waiting messages.", |topic| topic.length);
    add_sum("quorate_queue_bytes", "The size of the waiting messages.", |topic| topic.bytes);
    add_sum("quorate_queue_delayed", "The number of delayed messages.", |topic| topic.delayed);
    add_sum("quorate_queue_dead", "The number of dead letters.", |topic| topic.dead);
    add_sum("quorate_queue_total_bytes", "The size of all messages.", |topic| topic.total_bytes);

    let help = "The number of running messages.";
    add_sum("quorate_queue_in_flight", help, |topic| topic.in_flight);

    let help = "The part of the quota that the topics use.";
    page.gauge("quorate_queue_usage_bytes", help, survey.usage);

    let help = "The usage that all topics may reach.";
    page.gauge("quorate_queue_usage_max_bytes", help, survey.usage_max);
}

/// Adds the figures of the worst topics, so that the alert rules work without names.
fn add_topic_extremes(page: &mut Page, survey: &Survey) {
    let topics = || survey.topics.iter();

    let oldest = topics().map(|topic| survey.oldest_age(topic)).max().unwrap_or(0);
    page.gauge("quorate_queue_oldest_age_seconds", "The age of the oldest message.", oldest);

    let backlog = topics().map(|topic| survey.backlog_age(topic)).max().unwrap_or(0);
    let help = "The highest age of a message at the front of a topic.";
    page.gauge("quorate_queue_backlog_age_seconds", help, backlog);

    let running = topics().map(|topic| survey.longest_running(topic)).max().unwrap_or(0);
    let help = "The longest time for which a current delivery has run.";
    page.gauge("quorate_queue_longest_running_seconds", help, running);

    let ratio = topics().map(|topic| survey.fill_ratio(topic)).fold(0.0, f64::max);
    let help = "The share of its limit that the fullest topic uses.";
    page.add("quorate_queue_fill_ratio", help, &[], Sample::Gauge(ratio));

    let help = "The number of topics that have no space for a message of their average size.";
    page.gauge("quorate_queue_full_topics", help, survey.full_topics() as u64);
}

fn add_topic(page: &mut Page, survey: &Survey, topic: &Topic) {
    let mut add = |name: &str, subject: &str, sample: Sample<'static>| {
        let help = format!("{subject} in one of the longest topics.");
        page.add(name, &help, &[("topic", topic.name.as_str())], sample);
    };

    add("quorate_topic_messages", "The number of waiting messages", gauge(topic.length));
    add("quorate_topic_delayed", "The number of delayed messages", gauge(topic.delayed));
    add("quorate_topic_in_flight", "The number of running messages", gauge(topic.in_flight));
    add("quorate_topic_dead", "The number of dead letters", gauge(topic.dead));
    add("quorate_topic_total_bytes", "The size of all messages", gauge(topic.total_bytes));
    add("quorate_topic_max_bytes", "The limit on the size, or 0,", gauge(max_bytes(topic)));

    let ratio = Sample::Gauge(survey.fill_ratio(topic));
    add("quorate_topic_fill_ratio", "The used share of the nearest limit", ratio);

    let age = gauge(survey.oldest_age(topic));
    add("quorate_topic_oldest_age_seconds", "The age of the oldest message", age);
}

/// Adds the metrics of the continuous backup. Only the uploader has ages other than 0.
fn add_backup(page: &mut Page, member: &LocalMember) {
    let is_leader = member.node.status().leader == Some(member.identity.id);
    let status = member.backup.status(&member.identity.name, is_leader).unwrap_or_default();
    let config = member.backup.archive();
    let problems = member.backup.problems();

    let help = "1 if this member has a --backup-url.";
    page.gauge("quorate_backup_enabled", help, u64::from(config.is_some()));

    // A gauge is exact only up to 53 bits.
    let hash = config.map_or(0, ArchiveConfig::target_hash) >> u32::BITS;
    page.gauge("quorate_backup_target_hash", "A hash of this member's backup URL and key.", hash);

    let is_failing = problems.iter().any(|problem| problem.is_failure(is_leader));
    let help = "1 if this member knows that the backup is failing.";
    page.gauge("quorate_backup_failing", help, u64::from(is_failing));

    let help = "The time since the continuous backup last had all applied entries. Leader only.";
    page.add("quorate_backup_age_seconds", help, &[], age_gauge(status.age_ms));

    let help = "The age of the newest checkpoint. Leader only.";
    let checkpoint_age = age_gauge(status.checkpoint_age_ms);
    page.add("quorate_backup_checkpoint_age_seconds", help, &[], checkpoint_age);

    let revision = status.revision.unwrap_or(0).unsigned_abs();
    page.gauge("quorate_backup_revision", "The latest revision that can be restored.", revision);

    for problem in quorate_archive::Problem::ALL {
        let help = "1 if this member reports the labelled backup problem.";
        let is_known = gauge(problems.contains(&problem));
        page.add("quorate_backup_problem", help, &[("problem", problem.name())], is_known);
    }
}

/// Converts an age in milliseconds to a gauge in seconds. An unknown age becomes 0.
fn age_gauge(age_ms: Option<u64>) -> Sample<'static> {
    Sample::Gauge(age_ms.unwrap_or(0) as f64 / MILLIS_PER_SECOND)
}

fn add_clock(page: &mut Page, member: &LocalMember) {
    let help = "The time by which this host's clock is ahead of the cluster's time.";
    let offset = Sample::Gauge(member.clock.deviation_ms() as f64 / MILLIS_PER_SECOND);
    page.add("quorate_clock_offset_seconds", help, &[], offset);
}

/// Adds the number of watchers, and their lag behind the store.
fn add_watches(page: &mut Page, member: &LocalMember) {
    let status = member.data.reader.watch_status();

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

/// Adds the counters of the events in a lease's life.
fn add_leases(page: &mut Page, member: &LocalMember) {
    let status = member.data.reader.lease_status();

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

/// Adds the counters of the operations on the store.
fn add_activity(page: &mut Page, member: &LocalMember) {
    let activity = member.data.reader.activity();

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
        "The number of open views, for long reads, checkpoints and snapshots.",
        member.data.reader.open_views() as u64,
    );
    page.counter(
        "etcd_debugging_mvcc_db_compaction_keys_total",
        "The number of versions that compactions have freed.",
        activity.freed.value(),
    );
    page.gauge(
        "quorate_store_entry_steps_max",
        "The largest number of steps that one log entry has needed in the store.",
        activity.entry_steps_max.value(),
    );
}

/// Adds the prices that the clients' calls have paid.
fn add_reservations(page: &mut Page, member: &LocalMember) {
    let Budgets { streams, requests, responses } = &member.resources.budgets;
    let granted = [streams, requests, responses].map(Budget::granted);

    page.counter(
        "quorate_reserved_bytes_total",
        "The memory that calls have reserved for their streams, requests and responses.",
        granted.into_iter().fold(0, u64::wrapping_add),
    );
    page.add(
        "quorate_reserved_write_shares_total",
        "The shares that writes have reserved. The whole budget for pending writes is 1.",
        &[],
        Sample::Counter(member.resources.admission.shares_granted()),
    );
}

/// Adds the counters of slow requests and of lost log lines.
fn add_logs(page: &mut Page, member: &LocalMember) {
    page.counter(
        "quorate_slow_requests_total",
        "The number of slow requests, including those whose log line was suppressed.",
        member.telemetry.slow_log.total(),
    );
    page.counter(
        "quorate_log_lines_lost_total",
        "The number of log lines that were lost, because an output was full, closed or blocked.",
        LOST_LOG_LINES.load(Ordering::Relaxed),
    );
    page.counter(
        "quorate_audit_lines_lost_total",
        "The number of lines that could not be written to the audit log.",
        member.access.audit_log.as_ref().map_or(0, |log| log.lost()),
    );
}

/// Adds the state of the TLS files, and the number of unprotected listeners.
fn add_security(page: &mut Page, security: &Security) {
    for TlsPort { name: port, tls } in &security.ports {
        add_expiries(page, port, tls);
    }

    let reloads: u64 = security.ports.iter().map(|port| port.tls.reloads()).sum();
    page.counter(
        "quorate_tls_reloads_total",
        "The number of times that changed TLS files were loaded.",
        reloads,
    );

    let reload_failures: u64 = security.ports.iter().map(|port| port.tls.reload_failures()).sum();
    page.counter(
        "quorate_tls_reload_failures_total",
        "The number of times that changed TLS files were rejected.",
        reload_failures,
    );

    page.gauge(
        "quorate_unprotected_listeners",
        "The number of listeners beyond loopback with clear text or unauthenticated peers.",
        security.exposures.len() as u64,
    );
}

/// Adds the expiry time of each TLS file of one port.
fn add_expiries(page: &mut Page, port: &str, tls: &Tls) {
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
