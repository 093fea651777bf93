//! Watches the example `http_counter` from outside, as an operator and Prometheus would.

use std::path::Path;

use quorate_harness::clients::http::{Answer, Request};
use quorate_harness::clients::metrics::Page;
use quorate_harness::{ports, wait_for};
use serde_json::{Value, json};

use crate::examples::{Process, addresses};

/// A running member of the example.
struct Member {
    port: u16,
    _process: Process,
}

impl Member {
    /// Starts a member, and waits until it listens.
    async fn start(id: usize, dir: &Path, peers: &[String]) -> Self {
        let port = ports::free();
        let arguments = [&[id.to_string(), format!("127.0.0.1:{port}")], peers].concat();
        let process = Process::start("http_counter", dir, &arguments);

        wait_for("the member listens", async || Request::new("GET", "/status").send(port).ok())
            .await;
        Self { port, _process: process }
    }

    /// Sends a request, which must succeed.
    fn call(&self, method: &str, path: &str) -> Answer {
        let answer = Request::new(method, path).send(self.port).expect("the member answers");
        assert_eq!(answer.status, 200, "{answer:?}");
        answer
    }

    fn status(&self) -> Value {
        self.call("GET", "/status").json()
    }

    fn page(&self) -> Page {
        let answer = self.call("GET", "/metrics");
        assert_eq!(answer.header("content-type"), Some("text/plain; charset=utf-8"));
        Page::parse(&answer.body)
    }
}

#[tokio::test]
async fn the_status_and_the_metrics_show_a_leader_and_its_writes() {
    let dir = tempfile::tempdir().unwrap();
    let member = Member::start(1, dir.path(), &addresses(1)).await;
    assert_eq!(member.call("POST", "/next").body, "1\n");
    let syncs_before = member.page().value("etcd_disk_wal_fsync_duration_seconds_count");
    assert_eq!(member.call("POST", "/next").body, "2\n");

    // The driver publishes its numbers after it has sent the reply.
    wait_for("the page and the status show the write", async || {
        let page = member.page();
        let status = member.status();
        let has_synced = syncs_before < page.value("etcd_disk_wal_fsync_duration_seconds_count");
        let applied_index = page.value("quorate_raft_applied_index");
        (has_synced && status["last_index"].as_f64() == Some(applied_index)).then_some(())
    })
    .await;

    let status = member.status();
    assert_eq!(status["role"], "leader");
    assert_eq!(status["leader"], "1");
    assert_eq!(status["member_kind"], "voter");

    let page = member.page();
    assert_eq!(page.value("etcd_server_has_leader"), 1.0);
    assert_eq!(page.value("etcd_server_is_leader"), 1.0);
    assert_eq!(Some(page.value("quorate_raft_term")), status["term"].as_f64());
}

#[tokio::test]
async fn a_member_without_a_leader_answers_and_shows_which_peers_are_down() {
    let dir = tempfile::tempdir().unwrap();

    // With ten members, a label in hexadecimal would differ from the id.
    let peers = addresses(10);
    let member = Member::start(1, dir.path(), &peers).await;
    let _last = Member::start(10, dir.path(), &peers).await;

    let page = wait_for("member 10 is connected", async || {
        let page = member.page();
        let connected = page.values.get("quorate_peer_connected{To=\"10\"}");
        (connected == Some(&1.0)).then_some(page)
    })
    .await;

    assert_eq!(page.value("quorate_peer_connected{To=\"2\"}"), 0.0);
    assert_eq!(page.value("etcd_server_has_leader"), 0.0);
    assert_eq!(member.status().get("leader"), Some(&json!(null)));

    // The guide sends readers to the server's reference for the meaning of each metric.
    let reference = include_str!("../../../../docs/reference/metrics.md");
    for name in page.kinds.keys() {
        assert!(reference.contains(&format!("`{name}`")), "metrics.md lacks {name}");
    }
}
