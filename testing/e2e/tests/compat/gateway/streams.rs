//! Streams and waiting calls.

use std::future::poll_fn;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use serde_json::json;
use tonic::body::Body;
use tonic::codegen::Service;

use super::client::{Call, WAIT_MAX, WATCH, has_metric, large_put, post, wait_until};
use crate::servers::{Servers, channel};

pub(super) fn has_watchers(server: &Servers, count: usize) -> bool {
    has_metric(server, &[&format!("etcd_debugging_mvcc_watcher_total {count}\n")])
}

#[tokio::test]
async fn each_response_is_one_line_in_one_chunk() {
    let server = &Servers::quorate(1).await;
    let mut watch = Call::open(server, "watch");
    for part in r#" {"x":"}\"}\\","create_request":{"key":"YQ=="}} "#.split_inclusive(|_| true) {
        watch.send(part);
    }
    assert_eq!(watch.result()["created"], true);
    watch.send(&format!(r#"{WATCH}{{"cancel_request":{{"watch_id":1}}}}"#));
    assert_eq!(watch.result()["watch_id"], "1");
    assert_eq!(watch.result()["canceled"], true);
    watch.send("");
    for size in [4, 30_000, 1_000_000, 4] {
        post(server, "kv/put", &large_put(size));
        assert!(watch.result()["events"][0]["kv"]["value"] == "A".repeat(size));
    }
    let mut range = Call::post(server, "kv/rangestream", &[], r#"{"key":"YQ=="}"#);
    assert_eq!(range.result()["range_response"]["kvs"][0]["value"], "AAAA");
    let mut snapshot = Call::post(server, "maintenance/snapshot", &[], "");
    let mut characters = 0;
    while let Some(line) = snapshot.chunk().strip_suffix('\n') {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        characters += line["result"]["blob"].as_str().unwrap().len();
    }
    assert!(1_000_000 < characters, "the snapshot contains the history");
}

/// The lease lasts longer than the 5 seconds for which the body of a unary call may pause.
#[tokio::test]
async fn idle_streams_outlast_the_receive_timeout() {
    let server = &Servers::quorate(1).await;
    post(server, "lease/grant", r#"{"ID":1,"TTL":6}"#);
    post(server, "kv/put", r#"{"key":"YQ==","lease":1}"#);
    let mut watch = Call::post(server, "watch", &[], WATCH);
    assert_eq!(watch.result()["created"], true);
    let mut renewals = Call::open(server, "lease/keepalive");
    assert_eq!(renewals.send(r#"{"ID":1}"#).result()["TTL"], "6");
    assert_eq!(watch.result()["events"][0]["type"], "DELETE");
    assert_eq!(renewals.send(r#"{"ID":1}"#).result().get("TTL"), None);
    assert_eq!(renewals.send("").chunk(), "");
}

#[tokio::test]
async fn a_disconnect_or_a_timeout_cancels_the_call() {
    let server = &Servers::quorate(1).await;
    for chunks in [&[WATCH][..], &[WATCH, ""], &[WATCH, "{"], &[WATCH, "x", "x", "x"]] {
        let mut watch = Call::open(server, "watch");
        chunks.iter().fold(&mut watch, |watch, chunk| watch.send(chunk)).result();
        assert!(has_watchers(server, 1));
        drop(watch);
        wait_until(|| has_watchers(server, 0));
    }
    // The extra line break looks like the start of another request.
    Call::open(server, "watch").send(WATCH).write("0\r\n\r\n\r\n").result();
    wait_until(|| has_watchers(server, 0));
    let name = r#"{"name":"bA=="}"#;
    let claims = || post(server, "kv/range", r#"{"key":"bA==","range_end":"bQ=="}"#);
    post(server, "lock/lock", name);
    let waiter = Call::post(server, "lock/lock", &[], name);
    wait_until(|| claims()["count"] == "2");
    drop(waiter);
    wait_until(|| claims()["count"] == "1");
    assert_eq!(Call::post(server, "lock/lock", &["grpc-timeout: 100m"], name).status(), 504);
}

#[tokio::test]
async fn streams_report_the_loss_of_the_leader() {
    let mut server = Servers::quorate(2).await;
    let required = ["grpc-metadata-hasleader: true"];
    let mut watch = Call::post(&server, "watch", &required, WATCH);
    assert_eq!(watch.result()["created"], true);
    server.kill_last();
    let error = json!({"error": {
        "code":14, "message":"etcdserver: no leader",
        "grpc_code":14, "http_code":503, "http_status":"Service Unavailable",
    }});
    assert_eq!(watch.json(), error);
    assert_eq!(watch.chunk(), "");
    let mut renewal = Call::post(&server, "lease/keepalive", &required, r#"{"ID":1}"#);
    assert_eq!((renewal.status(), renewal.json()), (503, error));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_watch_is_full_duplex_over_http2() {
    let server = &Servers::quorate(1).await;
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let body = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
    let request = hyper::Request::post("/v3/watch").body(Body::new(StreamBody::new(body)));
    let creation = || Ok::<_, tonic::Status>(Frame::data(Bytes::from(WATCH)));
    sender.send(creation()).await.unwrap();
    let mut channel = channel(&server.urls[0]).await.unwrap();
    poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let mut response = channel.call(request.unwrap()).await.unwrap();
    let mut line = async || {
        let frame = tokio::time::timeout(WAIT_MAX, response.frame()).await.unwrap();
        String::from_utf8(frame.unwrap().unwrap().into_data().unwrap().into()).unwrap()
    };
    assert!(line().await.contains(r#""created":true"#));
    sender.send(creation()).await.unwrap();
    assert!(line().await.contains(r#""watch_id":"1""#));
    drop(sender);
    post(server, "kv/put", &large_put(4));
    assert!(line().await.contains(r#""value":"AAAA""#));
    drop(response);
    wait_until(|| has_watchers(server, 0));
}
