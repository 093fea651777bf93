//! Unary calls: dialects, errors, limits and browsers.

use quorate_harness::clients::gateway::{Call, has_metric, large_put, post};
use quorate_servers::Cluster;
use serde_json::json;

#[tokio::test(start_paused = true)]
async fn requests_of_all_dialects_are_accepted() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    let form = ["content-type: application/x-www-form-urlencoded"];
    assert_eq!(Call::post(url, "kv/put", &form, r#"{"key":"+/8="}"#).await.status().await, 200);
    assert!(has_metric(url, &["grpc_server_handled_total", "\"Put\"", "\"OK\"", " 1\n"]).await);

    let pairs = json!([{"key":"+/8=", "create_revision":"2", "mod_revision":"2", "version":"1"}]);
    for body in [
        r#"{"key":"-_8", "limit":1e2, "revision":"2.0"}"#,
        r#"{"key":"+/\n8=\n", "limit":" 1"}"#,
        r#"{"key":[251,255], "unknown":[{}], "limit":null}"#,
        r#"{"key":"YQ==", "key":"+/8="} trailing"#,
        r#"{"key":"AA==", "rangeEnd":"AA==", "sort_order":"DESCEND", "sortTarget":3}"#,
    ] {
        for path in ["/v3/kv/range", "/v3beta/kv/range", "/v3alpha/kv/range"] {
            assert_eq!(post(url, path, body).await["kvs"], pairs, "{body}");
        }
    }

    for body in ["", "null"] {
        let members = &post(url, "cluster/member/list", body).await["members"];
        assert_eq!(members[0]["clientURLs"], json!([url]));
    }

    let version = Call::begin(url, "GET", "/version", &[]).await.json().await;
    for field in ["etcdserver", "etcdcluster"] {
        let parts = version[field].as_str().unwrap().split('.').map(|part| part.parse().unwrap());
        assert!(parts.collect::<Vec<u32>>() >= vec![3, 4], "Patroni selects /v3");
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_and_hostile_requests_are_rejected() {
    let cluster = Cluster::start(1).await;
    let url = &cluster.members[0].client_url();

    let nested =
        |depth| r#"{"success":[{"request_txn":"#.repeat(depth) + "{}" + &"}]}".repeat(depth);
    post(url, "kv/txn", &nested(31)).await;

    for (path, body, status, code, text) in [
        ("lease/revoke", r#"{"ID":1}"#, 404, 5, "etcdserver: requested lease not found"),
        ("lease/revoke", r#"{"ID":9007199254740993.0}"#, 400, 3, "ID must be a 64-bit integer"),
        ("kv/put", r#"{"key":"a b"}"#, 400, 3, "key must be a string in base64"),
        ("kv/txn", r#"{"compare":[{"target":"value"}]}"#, 400, 3, "target must be VERSION or"),
        ("kv/txn", &nested(10_000), 400, 3, "recursion limit"),
        ("kv/txn", &format!(r#"{{"x":{}"#, "[".repeat(500_000)), 400, 3, "EOF"),
        ("kv/txn", &format!(r#""{}""#, "é".repeat(100_000)), 400, 3, "invalid type"),
        ("kv/txn", &json!({"success": vec![json!({}); 20_000]}).to_string(), 400, 3, "too many"),
        ("kv/put", &large_put(5_000_000), 429, 8, "vs. 4194304"),
        ("watch", &format!("{{{}", " ".repeat(4 << 20)), 429, 8, "vs. 4194304"),
        ("watch", "x", 400, 3, "expected a JSON object"),
        ("lease/keepalive", "{", 400, 3, "ends inside an object"),
        ("auth/enable", "{}", 400, 9, "root user does not exist"),
    ] {
        let mut call = Call::post(url, path, &[], body).await;
        let error = call.json().await;
        let message = error["message"].as_str().unwrap();
        assert!(message.contains(text) && message.len() < 1000, "{message:.1000}");
        assert_eq!(error, json!({"error":message, "message":message, "code":code}));
        assert_eq!(call.status().await, status, "{message}");
    }

    assert_eq!(Call::begin(url, "GET", "watch", &["upgrade: websocket"]).await.status().await, 405);
}

#[tokio::test(start_paused = true)]
async fn web_pages_are_rejected_but_other_clients_may_use_any_host_name() {
    let (_cluster, port) = Cluster::start_on_loopback(&[]).await;
    let url = &format!("http://127.0.0.1:{port}");

    let host = "host: etcd.example.com";
    for (headers, status) in [
        (&[host][..], 200),
        (&[host, "user-agent: Mozilla/5.0 PowerShell/7"], 200),
        (&["origin: http://localhost"], 200),
        (&[host, "origin: http://etcd.example.com"], 421),
        (&["origin: http://evil.example"], 403),
        (&["origin: null"], 403),
    ] {
        for path in ["lease/leases", "/v3beta/lease/keepalive"] {
            let mut call = Call::post(url, path, headers, "").await;
            assert_eq!(call.status().await, status, "{headers:?}");
        }
    }
}
