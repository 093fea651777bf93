//! Evaluates etcd's alert rules and dashboard queries on scrapes of a quorate cluster.
//!
//! The rules need up to twenty minutes to fire. The test therefore scrapes each member twice, and
//! `promtool` repeats that interval in simulated time: counters keep their slope, and gauges keep
//! their last value.

use std::process::Command;
use std::time::Instant;

use quorate_client::{PutOptions, RangeOptions};
use quorate_harness::clients::metrics::{Page, page_where};
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_harness::programs::require;
use quorate_harness::{Cluster, Member};
use serde_json::{Value, json};

const ALERTS: &str = include_str!("../../fixtures/etcd/monitoring/alerts.yml");
const OWN_ALERTS: &str = include_str!("../../../../../deploy/helm/quorate/files/alerts.yaml");
const DASHBOARD: &str = include_str!("../../fixtures/etcd/monitoring/dashboard.promql");

/// The simulated time. One interval between scrapes becomes one minute.
const MINUTES: u32 = 22;

const FLAGS: [&str; 2] = ["--quota-backend-bytes=16777216", "--snapshot-log-bytes=65536"];

#[tokio::test]
#[ignore = "needs promtool"]
async fn a_healthy_cluster_has_all_panels_and_no_alert_until_members_die() {
    let promtool = Promtool::require();
    let mut cluster = super::start(3, &FLAGS);
    let mut checks = alerts(&[]);
    checks.extend(selectors().chain(panels()).map(|query| has_values(&query)));
    assert!(checks.len() > 40, "{checks:?}");
    promtool.expect(&cluster, &checks, write_until_checkpoint).await;

    cluster.members[2].kill();
    // The alert must also work if Prometheus reaches the member, but its peers do not.
    let mut checks = alerts(&["etcdMembersDown"]);
    checks.push(has_values("rate(etcd_network_peer_sent_failures_total[2m]) > 0.01"));
    promtool.expect(&cluster, &checks, write_until_checkpoint).await;

    cluster.members[1].kill();
    let checks = alerts(&["etcdMembersDown", "etcdInsufficientMembers", "etcdNoLeader"]);
    let lose_leader = async |member: &Member| {
        page_where(member, "no leader", |page| page.value("etcd_server_has_leader") == 0.0).await;
    };
    promtool.expect(&cluster, &checks, lose_leader).await;
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn a_nearly_full_quota_raises_its_alert() {
    let promtool = Promtool::require();
    let cluster = super::start(1, &[FLAGS[0], "--auto-compaction-retention=0"]);
    let client = cluster.members[0].client(WAIT_MAX);
    let is_nearly_full = |page: Page| {
        page.value("etcd_mvcc_db_total_size_in_bytes")
            > 0.95 * page.value("etcd_server_quota_backend_bytes")
    };
    while !is_nearly_full(Page::of(&cluster.members[0])) {
        client.put("key", vec![0; 300_000], PutOptions::new()).await.unwrap();
    }
    promtool.expect(&cluster, &alerts(&["etcdDatabaseQuotaLowSpace"]), async |_| ()).await;

    let pages = scrape(&cluster);
    for wrong in [alerts(&[]), vec![has_values("etcd_server_go_version")]] {
        promtool.evaluate(ALERTS, &series(&pages, &pages), &wrong).unwrap_err();
    }
}

#[test]
#[ignore = "needs promtool"]
fn each_problem_of_a_topic_raises_its_alert_without_names() {
    let promtool = Promtool::require();
    let constant = |name: &str, value: f64| {
        let series = format!(r#"quorate_queue_{name}{{job="quorate",instance="0"}}"#);
        beside_a_target(&series, value)
    };

    for (name, harmless, harmful, alert) in [
        ("full_topics", 0.0, 1.0, "QuorateTopicFull"),
        ("fill_ratio", 0.79, 0.81, "QuorateTopicNearlyFull"),
        ("dead", 0.0, 1.0, "QuorateDeadMessages"),
        ("longest_running_seconds", 900.0, 901.0, "QuorateJobStuck"),
        ("backlog_age_seconds", 3600.0, 3601.0, "QuorateBacklogOld"),
    ] {
        promtool.evaluate(OWN_ALERTS, &constant(name, harmless), &alerts(&[])).unwrap();
        promtool.evaluate(OWN_ALERTS, &constant(name, harmful), &alerts(&[alert])).unwrap();
    }
}

#[test]
#[ignore = "needs promtool"]
fn a_newer_archive_raises_its_alert() {
    let promtool = Promtool::require();
    for (problem, value, expected) in [
        ("newer", 0.0, alerts(&[])),
        ("gap", 1.0, alerts(&[])),
        ("newer", 1.0, alerts(&["QuorateBackupHasNewerData"])),
    ] {
        let series = format!(r#"quorate_backup_problem{{job="quorate",problem="{problem}"}}"#);
        promtool.evaluate(OWN_ALERTS, &beside_a_target(&series, value), &expected).unwrap();
    }
}

#[test]
#[ignore = "needs promtool"]
fn an_alert_fires_if_all_members_vanish() {
    let promtool = Promtool::require();
    let present = &*format!("1+0x{MINUTES}");
    let vanished = "1+0x10 stale";
    let returned = &*format!("1+0x{} stale _ 1", MINUTES - 3);

    for (members, expected) in [
        ([vanished, vanished, vanished], alerts(&["QuorateMembersAbsent"])),
        ([vanished, present, present], alerts(&[])),
        ([returned, returned, returned], alerts(&[])),
    ] {
        let series = [0, 1, 2].map(|instance| up(instance, members[instance]));
        promtool.evaluate(OWN_ALERTS, &series, &expected).unwrap();
    }
}

/// Returns the series that records the scrapes of a member.
fn up(instance: usize, values: &str) -> Value {
    json!({ "series": format!(r#"up{{job="quorate",instance="{instance}"}}"#), "values": values })
}

/// Returns a constant series, and that of a member whose scrapes succeed.
fn beside_a_target(series: &str, value: f64) -> [Value; 2] {
    let constant = json!({ "series": series, "values": format!("{value}+0x{MINUTES}") });
    [constant, up(0, &format!("1+0x{MINUTES}"))]
}

async fn write_until_checkpoint(member: &Member) {
    let checkpoints = || Page::of(member).value("quorate_snapshots_taken_total");
    let client = member.client(WAIT_MAX);
    let before = checkpoints();
    while checkpoints() == before {
        client.put("key", vec![0; 20_000], PutOptions::new()).await.unwrap();
        client.get("key", RangeOptions::new()).await.unwrap();
    }
}

/// Returns each `name{labels}` in the alert rules.
fn selectors() -> impl Iterator<Item = String> {
    let queries = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    queries.flat_map(|query| query.split_inclusive('}')).filter_map(|part| {
        let (before, labels) = part.split_once('{')?;
        Some(format!("{}{{{labels}", before.rsplit([' ', '(']).next()?))
    })
}

/// Returns the dashboard's queries, with values for Grafana's variables.
fn panels() -> impl Iterator<Item = String> {
    let queries = DASHBOARD.lines().filter(|line| !line.starts_with('#'));
    queries.map(|query| query.replace("$cluster", "etcd").replace("$__rate_interval", "5m"))
}

/// Returns the checks that exactly these alerts fire, and that no other one is pending.
fn alerts(names: &[&str]) -> Vec<Value> {
    let labels = |name| format!(r#"{{alertname="{name}",alertstate="firing"}}"#);
    vec![check("group by (alertname, alertstate) (ALERTS)", names.iter().map(labels))]
}

/// Returns the check that a query has a result that is a number.
fn has_values(query: &str) -> Value {
    // A comparison of each series would exceed the 10,000 samples that promtool keeps in memory.
    check(&format!("group(max({query}) > -Inf)"), ["{}".to_owned()])
}

fn check(query: &str, labels: impl IntoIterator<Item = String>) -> Value {
    let sample = |labels| json!({ "labels": labels, "value": 1 });
    let samples: Value = labels.into_iter().map(sample).collect();
    json!({ "expr": query, "eval_time": format!("{MINUTES}m"), "exp_samples": samples })
}

fn scrape(cluster: &Cluster) -> Vec<Option<Page>> {
    cluster.members.iter().map(|member| member.process.as_ref().map(|_| Page::of(member))).collect()
}

/// Returns the series that Prometheus would store if the interval repeated itself.
fn series(before: &[Option<Page>], after: &[Option<Page>]) -> Vec<Value> {
    let mut all = Vec::new();
    for (instance, pages) in before.iter().zip(after).enumerate() {
        let mut add = |series: &str, first: f64, step: f64| {
            let (name, labels) = series.split_once('{').unwrap_or((series, "}"));
            if !ALERTS.contains(name) && !DASHBOARD.contains(name) {
                return;
            }
            let series = format!(r#"{name}{{job="etcd",instance="{instance}",{labels}"#);
            all.push(json!({ "series": series, "values": format!("{first}+{step}x{MINUTES}") }));
        };
        add("up", f64::from(pages.1.is_some()), 0.0);
        let (Some(before), Some(after)) = pages else { continue };
        for (series, &last) in &after.values {
            if last == 0.0 && is_of_other_method(series) {
                continue;
            }

            let first =
                *before.values.get(series).filter(|_| after.is_counter(series)).unwrap_or(&last);
            add(series, first, last - first);
        }
    }
    all
}

/// Returns true for a series of a gRPC method that no query needs. There are thousands of those,
/// and they would take most of promtool's time.
fn is_of_other_method(series: &str) -> bool {
    let Some((_, rest)) = series.split_once("grpc_method=\"") else { return false };
    !["Put", "Range", "Watch", "LeaseKeepAlive"].iter().any(|method| rest.starts_with(method))
}

struct Promtool(std::path::PathBuf);

impl Promtool {
    fn require() -> Self {
        Self(require("QUORATE_TEST_PROMTOOL", &["promtool"], "install Prometheus"))
    }

    /// Repeats `work` on the first member until one interval passes the checks. On a busy machine,
    /// an interval may contain a slow sync or an election, for which an alert is correct.
    async fn expect(&self, cluster: &Cluster, checks: &[Value], work: impl AsyncFn(&Member)) {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            let before = scrape(cluster);
            work(&cluster.members[0]).await;
            match self.evaluate(ALERTS, &series(&before, &scrape(cluster)), checks) {
                Ok(()) => return,
                Err(report) => assert!(Instant::now() < deadline, "{report}"),
            }
        }
    }

    fn evaluate(&self, rules: &str, series: &[Value], checks: &[Value]) -> Result<(), String> {
        let directory = tempfile::tempdir().unwrap();
        let test = json!({ "interval": "1m", "input_series": series, "promql_expr_test": checks });
        let file = json!({ "rule_files": ["alerts.yml"], "tests": [test] });
        std::fs::write(directory.path().join("alerts.yml"), rules).unwrap();
        std::fs::write(directory.path().join("test.yml"), format!("{file:#}")).unwrap();
        let mut command = Command::new(&self.0);
        command.args(["test", "rules"]).arg(directory.path().join("test.yml"));

        // The evaluation needs seconds of a processor, so it is no short command.
        let mut promtool = Process::spawn(&mut command);
        match promtool.wait(3 * WAIT_MAX).success() {
            true => Ok(()),
            false => Err(promtool.stdout.text() + &promtool.stderr.text()),
        }
    }
}
