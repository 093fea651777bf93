//! The log of slow requests. With a tiny threshold, every request is slow.

use quorate_harness::Member;
use quorate_harness::clients::http::Request;
use quorate_harness::clients::metrics::{Page, page_where};
use quorate_proto::etcdserverpb::kv_client::KvClient;
use quorate_proto::etcdserverpb::{PutRequest, RangeRequest};
use quorate_proto::v3lockpb::LockRequest;
use quorate_proto::v3lockpb::lock_client::LockClient;
use serde_json::Value;

const FLAGS: [&str; 2] = ["--warning-unary-request-duration=1us", "--log-format=json"];
const SLOW_READS: &str = "etcd_server_slow_read_indexes_total";
const TOTAL: &str = "quorate_slow_requests_total";

fn put(key: &str) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: "secret".into(), ..PutRequest::default() }
}

fn fields(line: &str) -> Value {
    serde_json::from_str(line).unwrap()
}

/// Waits for the line with `text`. Checks its result, and the stages that the request reached.
fn expect_line(member: &mut Member, text: &str, result: &str, stages: &[&str]) -> Value {
    let line = fields(&member.process().stderr.wait_for(text));
    let millis = |part: &str| line[format!("{part}_ms")].as_f64().unwrap();
    assert_eq!(line["result"], result, "{line}");
    for stage in ["leader", "log", "apply"] {
        assert_eq!(millis(stage) > 0.0, stages.contains(&stage), "{stage} in {line}");
    }
    let sum: f64 = ["leader", "log", "apply", "reply", "other"].map(millis).iter().sum();
    assert!((sum - millis("total")).abs() < 0.01, "the parts overlap: {line}");
    assert!(line["client"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    line
}

#[tokio::test]
async fn each_slow_request_has_one_line_with_its_parts() {
    const WRITE: &[&str] = &["leader", "log", "apply"];
    let mut cluster = super::start(1, &FLAGS);
    let member = &mut cluster.members[0];
    let mut kv = KvClient::new(member.channel());
    let port = member.client_port;
    kv.put(put(&format!("a b\n{}", "x".repeat(200)))).await.unwrap();
    let line = expect_line(member, "/etcdserverpb.KV/Put", "OK", WRITE);
    assert_eq!(line["key"], format!(r"a\x20b\n{}...", "x".repeat(92)));

    let range = RangeRequest { key: "a".into(), range_end: "b".into(), ..RangeRequest::default() };
    kv.range(range).await.unwrap();
    let line = expect_line(member, "/etcdserverpb.KV/Range", "OK", &["leader", "apply"]);
    assert_eq!([&line["key"], &line["range_end"]], ["a", "b"]);

    Request::new("PUT", "/kv").body(r#"{"rest1":"secret","rest2":1}"#).send(port).unwrap();
    assert_eq!(expect_line(member, "rest1", "200", WRITE)["keys"], 2);
    Request::new("POST", "/v3/kv/put").body(r#"{"key":"dmlhLWpzb24="}"#).send(port).unwrap();
    expect_line(member, "via-json", "OK", WRITE);

    // Probes and calls that wait for other clients are never slow.
    Request::new("GET", "/readyz").send(port).unwrap();
    Request::new("GET", "/message/none?wait_ms=1").send(port).unwrap();
    let lock = LockRequest { name: "lock".into(), lease: 1 };
    LockClient::new(member.channel()).lock(lock).await.unwrap_err();
    assert_eq!(Page::of(member).value(TOTAL), 4.0);
    assert!(!member.process().stderr.text().contains("secret"));
}

#[tokio::test]
async fn requests_that_never_finish_show_the_stage_in_which_they_waited() {
    let flags = [FLAGS, ["--client-timeout=2000", "--election-timeout=2000"]].concat();
    let mut cluster = super::start(2, &flags);
    // Unlike status calls, scrapes do not use up the rate limit.
    let leader = usize::from(Page::of(&cluster.members[1]).value("etcd_server_is_leader") == 1.0);
    cluster.members[1 - leader].process().pause();
    let member = &mut cluster.members[leader];
    let mut kv = KvClient::new(member.channel());
    kv.put(put("uncommitted")).await.unwrap_err();
    expect_line(member, "uncommitted", "Unavailable", &["leader", "log"]);

    page_where(member, "no leader", |page| page.value("etcd_server_has_leader") == 0.0).await;
    let read = RangeRequest { key: "abandoned".into(), ..RangeRequest::default() };
    let waiting = Page::of(member).value("quorate_reads_waiting");
    let is_waiting = |page: &Page| page.value("quorate_reads_waiting") > waiting;
    tokio::select! {
        answer = kv.range(read) => panic!("{answer:?}"),
        _ = page_where(member, "it waits", is_waiting) => {}
    }
    let slow_reads = Page::of(member).value(SLOW_READS);
    let mut reader = kv.clone();
    let read = RangeRequest { key: "k".into(), ..Default::default() };
    let (written, read) = tokio::join!(kv.put(put("unsent")), reader.range(read));
    assert!(written.is_err() && read.is_err());
    assert!(Page::of(member).value(SLOW_READS) > slow_reads);
    expect_line(member, "abandoned", "Canceled", &["leader"]);
    expect_line(member, "unsent", "Unavailable", &["leader"]);
}

#[tokio::test]
async fn suppressed_lines_are_counted() {
    let mut cluster = super::start(1, &FLAGS);
    let member = &mut cluster.members[0];
    let kv = KvClient::new(member.channel());
    let log = member.process().stderr.clone();
    for sent in 0..100_000 {
        let read = RangeRequest { key: sent.to_string().into(), ..RangeRequest::default() };
        kv.clone().range(read).await.unwrap();
        let lines = log.lines().into_iter().filter(|line| line.contains("slow request"));
        let mut lines = lines.map(|line| fields(&line)).enumerate();
        if let Some((logged, line)) = lines.find(|(_, line)| line["suppressed"] != 0) {
            let earlier = logged as u64 + line["suppressed"].as_u64().unwrap();
            // Concurrent threads can reorder the ends of requests, and their lines.
            let position: u64 = line["key"].as_str().unwrap().parse().unwrap();
            assert!(position.abs_diff(earlier) <= 2, "{logged} lines before {line}");
            return;
        }
    }
    panic!("no line was suppressed");
}

#[tokio::test]
async fn a_request_below_the_threshold_is_not_slow() {
    let cluster = super::start(1, &["--warning-unary-request-duration=1h"]);
    KvClient::new(cluster.members[0].channel()).put(put("key")).await.unwrap();
    assert_eq!(Page::of(&cluster.members[0]).value(TOTAL), 0.0);
}
