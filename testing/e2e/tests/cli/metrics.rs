//! Checks `/metrics` against docs/reference/metrics.md, the Grafana dashboard and the documented
//! alerts.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::{PutOptions, RangeOptions, TopicOptions};
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::{Page, page_where};
use quorate_harness::process::WAIT_MAX;
use quorate_harness::{Cluster, Member};
use tokio::runtime::{Builder, Runtime};

const PUT: &str = r#"grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary""#;

fn put_ok() -> String {
    format!("grpc_server_handled_total{{grpc_code=\"OK\",{PUT}}}")
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

async fn put(member: &Member, count: usize) {
    let client = member.client(WAIT_MAX);
    for number in 0..count {
        client.put(format!("key{number}"), "value", PutOptions::new()).await.unwrap();
    }
}

#[test]
fn metrics_reflect_roles_and_writes() {
    let mut cluster = Cluster::start(3);
    runtime().block_on(async {
        let leader = cluster.leader().await;
        let before: Vec<_> = cluster.members.iter().map(Page::of).collect();
        for (index, page) in before.iter().enumerate() {
            assert_eq!(page.value("etcd_server_has_leader"), 1.0);
            let leads = if index == leader { 1.0 } else { 0.0 };
            assert_eq!(page.value("etcd_server_is_leader"), leads, "member {index}");
            assert_eq!(page.value("etcd_server_is_learner"), 0.0);
            assert_eq!(page.value("quorate_member_stopped"), 0.0);
            assert!(page.value("etcd_server_leader_changes_seen_total") >= 1.0);
            assert!(page.value("quorate_raft_term") >= 1.0);
            assert!(page.value("process_resident_memory_bytes") > 1e6);
            assert!(page.value("process_start_time_seconds") > 1.7e9);
        }

        put(&cluster.members[leader], 10).await;
        let last = Page::of(&cluster.members[leader]).value("quorate_raft_commit_index");
        for (member, before) in cluster.members.iter().zip(&before) {
            let after = page_where(member, "it has applied the writes", |page| {
                page.value("quorate_raft_applied_index") >= last
            });
            let after = after.await;
            let grown = |name: &str| after.value(name) - before.value(name);
            assert_eq!(grown("etcd_debugging_mvcc_current_revision"), 10.0);
            assert_eq!(grown("etcd_debugging_mvcc_keys_total"), 10.0);
            assert!(grown("etcd_mvcc_db_total_size_in_bytes") > 0.0);
            assert!(grown("etcd_server_proposals_applied_total") >= 10.0);
            assert!(grown("etcd_disk_wal_fsync_duration_seconds_count") >= 1.0);
            assert!(grown("etcd_disk_wal_fsync_duration_seconds_sum") > 0.0);
            assert!(grown("etcd_disk_wal_write_bytes_total") > 0.0);
            assert!(grown("etcd_disk_wal_write_duration_seconds_count") >= 1.0);
            assert!(grown(r#"promhttp_metric_handler_requests_total{code="200"}"#) >= 1.0);
            assert_eq!(after.value("promhttp_metric_handler_requests_in_flight"), 1.0);
            let applies = "etcd_server_apply_duration_seconds_count";
            assert!(after.sum(applies) > before.sum(applies));
            let received = "etcd_network_peer_received_bytes_total";
            assert!(after.sum(received) > before.sum(received));
            for (name, value) in before.counters() {
                assert!(value <= after.value(name), "{name} fell from {value}");
            }
        }
        let after = Page::of(&cluster.members[leader]);
        assert_eq!(after.value(&put_ok()) - before[leader].value(&put_ok()), 10.0);
        assert_eq!(after.sum("quorate_peer_connected"), 2.0);
        let sent = "etcd_network_client_grpc_sent_bytes_total";
        assert!(after.value(sent) > before[leader].value(sent));
        assert!(after.sum("etcd_network_peer_round_trip_time_seconds_count") > 0.0);
        page_where(&cluster.members[leader], "all followers have caught up", |page| {
            page.sum("quorate_peer_match_index") == 2.0 * page.value("quorate_raft_last_index")
        })
        .await;
        let follower = Page::of(&cluster.members[(leader + 1) % 3]);
        assert!(!follower.kinds.contains_key("quorate_peer_match_index"), "only a leader knows");
    });
    for member in &mut cluster.members {
        assert!(member.stop().success());
    }
}

#[test]
fn a_member_without_a_majority_shows_it() {
    let mut cluster = Cluster::start(3);
    for index in [1, 2] {
        cluster.members[index].kill();
    }
    let member = &cluster.members[0];
    runtime().block_on(async {
        page_where(member, "it has no leader", |page| page.value("etcd_server_has_leader") == 0.0)
            .await;
        let before = Page::of(member);
        let client = member.client(Duration::from_millis(300));
        client.put("key", "value", PutOptions::new()).await.unwrap_err();
        client.get("key", RangeOptions::new()).await.unwrap_err();
        page_where(member, "the failures are counted", |page| {
            let grown = |name: &str| page.value(name) - before.value(name);
            grown("etcd_server_proposals_failed_total") >= 1.0
                && grown("etcd_server_read_indexes_failed_total") >= 1.0
        })
        .await;
        let page = Page::of(member);
        assert_eq!(page.value("etcd_server_is_leader"), 0.0);
        assert_eq!(page.sum("quorate_peer_connected"), 0.0);
        let failures = "etcd_network_peer_sent_failures_total";
        page_where(member, "sends to peers fail", |page| page.sum(failures) > before.sum(failures))
            .await;
        let term = page.value("quorate_raft_term");
        assert_eq!(before.value("quorate_raft_term"), term, "pre-vote keeps the term unchanged");
    });
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the metrics in docs/reference/metrics.md with their types.
fn documented() -> BTreeMap<String, String> {
    let text = fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    let row = |line: &str| {
        let mut cells = line.strip_prefix("| `")?.split('|').map(str::trim);
        let name = cells.next()?.strip_suffix('`')?.to_owned();
        Some((name, cells.next()?.to_owned()))
    };
    text.lines().filter_map(row).collect()
}

#[test]
fn every_metric_is_documented() {
    let cluster = Cluster::start(3);
    runtime().block_on(async {
        let leader = cluster.leader().await;
        Request::new("GET", "/livez").send(cluster.members[leader].client_port).unwrap();
        cluster.members[leader]
            .client(WAIT_MAX)
            .create_topic("jobs", TopicOptions::new())
            .await
            .unwrap();
        let page = Page::of(&cluster.members[leader]);
        let mut expected = documented();
        // This metric has a series for each TLS file, and this cluster has none.
        expected.remove("quorate_tls_expiry_timestamp_seconds").unwrap();
        assert_eq!(page.kinds, expected);
    });
}

/// Returns the metric names in a query, without histogram suffixes.
fn metrics_in(query: &str) -> BTreeSet<String> {
    let words = query.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    let is_metric = |word: &&str| {
        let is_ours = ["etcd_", "quorate_", "grpc_server_", "process_"]
            .iter()
            .any(|start| word.starts_with(start));
        is_ours && !word.ends_with('_')
    };
    let base = |word: &str| {
        let end = ["_bucket", "_count", "_sum"].iter().find_map(|end| word.strip_suffix(end));
        end.unwrap_or(word).to_owned()
    };
    words.filter(is_metric).map(base).collect()
}

fn queries(value: &serde_json::Value, found: &mut Vec<String>) {
    if let Some(query) = value.get("expr").and_then(serde_json::Value::as_str) {
        found.push(query.to_owned());
    }
    if let Some(list) = value.as_array() {
        list.iter().for_each(|value| queries(value, found));
    }
    if let Some(object) = value.as_object() {
        object.values().for_each(|value| queries(value, found));
    }
}

#[test]
fn the_dashboard_uses_only_existing_metrics() {
    let text = fs::read_to_string(root().join("deploy/helm/quorate/files/dashboard.json")).unwrap();
    let mut found = Vec::new();
    queries(&serde_json::from_str(&text).unwrap(), &mut found);
    assert!(found.len() > 15, "{} queries", found.len());
    let documented = documented();
    for query in &found {
        let metrics = metrics_in(query);
        assert!(!metrics.is_empty(), "no metric in {query}");
        for metric in metrics {
            assert!(documented.contains_key(&metric), "{metric} in {query}");
        }
    }
    let wrong =
        metrics_in("rate(etcd_server_is_lost[5m]) / sum(grpc_server_handling_seconds_count)");
    assert_eq!(Vec::from_iter(wrong), ["etcd_server_is_lost", "grpc_server_handling_seconds"]);
}

#[test]
fn the_alerts_use_only_existing_metrics() {
    let text = fs::read_to_string(root().join("deploy/helm/quorate/files/alerts.yaml")).unwrap();
    let documented = documented();
    let queries = text.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let mut count = 0;
    for query in queries {
        count += 1;
        for metric in metrics_in(query) {
            assert!(documented.contains_key(&metric), "{metric} in {query}");
        }
    }
    assert!(count >= 8, "{count} alarms");
}

/// Returns the alerts that lack a runbook, or whose row in `reference` does not link to it.
fn alerts_without_page<'a>(rules: &'a str, reference: &str) -> Vec<&'a str> {
    let mut missing = Vec::new();
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        let page = rule.lines().find_map(|line| line.trim().strip_prefix("runbook_url: docs/"));

        if !page.is_some_and(|page| reference.contains(&format!("| [`{name}`](../{page}) |"))) {
            missing.push(name);
        }
    }
    missing
}

/// `cargo xtask tidy` checks the links of the reference, so each page and its heading exist.
#[test]
fn each_alert_links_to_its_page() {
    let rules = fs::read_to_string(root().join("deploy/helm/quorate/files/alerts.yaml")).unwrap();
    let reference = fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
    assert_eq!(alerts_without_page(&rules, &reference), [""; 0]);

    let wrong = rules.replace("docs/recovering/troubleshooting.md#full-disk", "docs/nowhere.md");
    assert_eq!(
        alerts_without_page(&wrong, &reference),
        ["QuorateDiskFull", "QuorateVolumeNearlyFull"]
    );
}
