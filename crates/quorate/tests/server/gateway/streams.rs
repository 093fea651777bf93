//! Streams and waiting calls.

use std::future::poll_fn;

use bytes::Bytes;
use http_body_util::{BodyExt, StreamBody};
use hyper::body::Frame;
use quorate_harness::clients::gateway::{
    Call, WATCH, has_watchers, large_put, post, wait_for_no_watchers,
};
use quorate_harness::clients::http::Request;
use quorate_harness::{in_time, wait_for};
use quorate_servers::Cluster;
use serde_json::json;
use tokio::time::Instant;
use tonic::body::Body;
use tonic::codegen::Service;

#[tokio::test(start_paused = true)]
async fn each_response_is_one_line_in_one_chunk() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    let mut watch = Call::open(url, "watch").await;
    for part in r#" {"x":"}\"}\\","create_request":{"key":"YQ=="}} "#.split_inclusive(|_| true) {
        watch.send(part).await;
    }

    assert_eq!(watch.result().await["created"], true);
    watch.send(&format!(r#"{WATCH}{{"cancel_request":{{"watch_id":1}}}}"#)).await;
    assert_eq!(watch.result().await["watch_id"], "1");
    assert_eq!(watch.result().await["canceled"], true);

    watch.send("").await;
    for size in [4, 30_000, 1_000_000, 4] {
        post(url, "kv/put", &large_put(size)).await;
        assert!(watch.result().await["events"][0]["kv"]["value"] == "A".repeat(size));
    }

    let mut range = Call::post(url, "kv/rangestream", &[], r#"{"key":"YQ=="}"#).await;
    assert_eq!(range.result().await["range_response"]["kvs"][0]["value"], "AAAA");

    let mut snapshot = Call::post(url, "maintenance/snapshot", &[], "").await;
    let mut characters = 0;
    while let Some(line) = snapshot.chunk().await.strip_suffix('\n') {
        let line: serde_json::Value = serde_json::from_str(line).unwrap();
        characters += line["result"]["blob"].as_str().unwrap().len();
    }

    assert!(1_000_000 < characters, "the snapshot contains the history");
}

/// The lease lasts longer than the 5 seconds for which the body of a unary call may pause.
#[tokio::test(start_paused = true)]
async fn idle_streams_outlast_the_receive_timeout() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    post(url, "lease/grant", r#"{"ID":1,"TTL":6}"#).await;
    post(url, "kv/put", r#"{"key":"YQ==","lease":1}"#).await;
    let mut watch = Call::post(url, "watch", &[], WATCH).await;
    assert_eq!(watch.result().await["created"], true);

    let mut renewals = Call::open(url, "lease/keepalive").await;
    assert_eq!(renewals.send(r#"{"ID":1}"#).await.result().await["TTL"], "6");

    let renewed = Instant::now();
    assert_eq!(watch.result().await["events"][0]["type"], "DELETE");
    assert!((5_900..6_200).contains(&renewed.elapsed().as_millis()), "{:?}", renewed.elapsed());
    assert_eq!(renewals.send(r#"{"ID":1}"#).await.result().await.get("TTL"), None);
    assert_eq!(renewals.send("").await.chunk().await, "");
}

#[tokio::test(start_paused = true)]
async fn a_disconnect_or_a_timeout_cancels_the_call() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    for chunks in [&[WATCH][..], &[WATCH, ""], &[WATCH, "{"], &[WATCH, "x", "x", "x"]] {
        let mut watch = Call::open(url, "watch").await;
        for chunk in chunks {
            watch.send(chunk).await;
        }
        watch.result().await;
        assert!(has_watchers(url, 1).await);
        drop(watch);
        wait_for_no_watchers(url).await;
    }

    // The extra line break looks like the start of another request.
    Call::open(url, "watch").await.send(WATCH).await.write("0\r\n\r\n\r\n").await.result().await;
    wait_for_no_watchers(url).await;

    let name = r#"{"name":"bA=="}"#;
    let claims = async || post(url, "kv/range", r#"{"key":"bA==","range_end":"bQ=="}"#).await;
    let wait_for_claims = async |count: &str| {
        let is_reached = async || (claims().await["count"] == count).then_some(());
        wait_for(&format!("the lock has {count} claims"), is_reached).await;
    };

    post(url, "lock/lock", name).await;
    let waiter = Call::post(url, "lock/lock", &[], name).await;
    wait_for_claims("2").await;
    drop(waiter);
    wait_for_claims("1").await;
    let mut call = Call::post(url, "lock/lock", &["grpc-timeout: 100m"], name).await;
    assert_eq!(call.status().await, 504);
}

#[tokio::test(start_paused = true)]
async fn streams_report_the_loss_of_the_leader() {
    let mut cluster = Cluster::start(2).await;
    let url = &cluster.members[0].client_url();
    let required = ["grpc-metadata-hasleader: true"];
    let mut watch = Call::post(url, "watch", &required, WATCH).await;
    assert_eq!(watch.result().await["created"], true);

    cluster.members[1].stop().await;
    let error = json!({"error": {
        "code":14, "message":"etcdserver: no leader",
        "grpc_code":14, "http_code":503, "http_status":"Service Unavailable",
    }});
    assert_eq!(watch.json().await, error);
    assert_eq!(watch.chunk().await, "");

    let mut renewal = Call::post(url, "lease/keepalive", &required, r#"{"ID":1}"#).await;
    assert_eq!((renewal.status().await, renewal.json().await), (503, error));
}

#[tokio::test(start_paused = true)]
async fn a_watch_is_full_duplex_over_http2() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    let body = futures_util::stream::poll_fn(move |context| receiver.poll_recv(context));
    let request = hyper::Request::post("/v3/watch").body(Body::new(StreamBody::new(body)));
    let creation = || Ok::<_, tonic::Status>(Frame::data(Bytes::from(WATCH)));
    sender.send(creation()).await.unwrap();

    let mut channel = cluster.members[0].channel();
    poll_fn(|context| channel.poll_ready(context)).await.unwrap();
    let mut response = channel.call(request.unwrap()).await.unwrap();
    let mut line = async || {
        let frame = in_time(response.frame()).await;
        String::from_utf8(frame.unwrap().unwrap().into_data().unwrap().into()).unwrap()
    };

    assert!(line().await.contains(r#""created":true"#));
    sender.send(creation()).await.unwrap();
    assert!(line().await.contains(r#""watch_id":"1""#));

    drop(sender);
    post(url, "kv/put", &large_put(4)).await;
    assert!(line().await.contains(r#""value":"AAAA""#));

    drop(response);
    wait_for_no_watchers(url).await;
}

#[tokio::test(start_paused = true)]
async fn each_http_stream_disables_the_buffer_of_a_proxy() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    post(&member.client_url(), "election/campaign", r#"{"name":"ZQ=="}"#).await;

    let streams = [
        Request::new("GET", "/watch?prefix=k"),
        Request::new("POST", "/v3/watch").body(WATCH),
        Request::new("POST", "/v3/lease/keepalive").body(r#"{"ID":1}"#),
        Request::new("POST", "/v3/election/observe").body(r#"{"name":"ZQ=="}"#),
    ];
    for request in streams {
        let answer = member.send(&request).await;
        assert_eq!(answer.header("x-accel-buffering"), Some("no"), "{request:?}");
    }
}
