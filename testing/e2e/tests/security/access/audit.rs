//! The audit log, and the secrecy of passwords and tokens.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_harness::clients::caller::PASSWORD;
use quorate_harness::tenants::{ANONYMOUS, DENIED, close_shop};
use quorate_harness::{Cluster, wait_for};
use serde_json::{Value, json};

use super::World;

/// Waits for a line that has all `fields`.
async fn expect(path: &Path, fields: Value) {
    let line = wait_for(&format!("a line with {fields}"), async || {
        let text = fs::read_to_string(path).ok()?;
        let mut lines = text.lines().filter_map(|line| line.parse::<Value>().ok());
        lines.find(|line| fields.as_object().unwrap().iter().all(|(name, it)| line[name] == *it))
    })
    .await;
    assert!(line["address"].as_str().unwrap().starts_with("127.0.0.1:"), "{line}");
    assert!(line["time"].as_str().unwrap().ends_with('Z'), "{line}");
}

#[tokio::test]
async fn the_audit_log_names_user_address_call_keys_and_result() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit");
    let flags = ["--audit-log", path.to_str().unwrap()];
    let mut world = World::start_with(Cluster::new(1), &flags).await;
    let World { nobody, alice, root, .. } = &world;
    alice.ok("Put", json!({"key": "shop/\né", "value": "the-value"})).await;
    alice.gateway("Range", "kv/range", json!({"key": "a", "range_end": "b".repeat(999)})).await;
    alice.http("PUT /kv/bank/k", r#"{"value":"the-value"}"#).await;
    nobody.fails("Status", json!({}), ANONYMOUS).await;
    nobody.call("Authenticate", json!({"name": "root", "password": "x"})).await.unwrap_err();
    let compare = Vec::from_iter((0..17).map(|key| json!({"key": key.to_string()})));
    root.ok("Txn", json!({"compare": compare})).await;
    let mut watch = alice.watch(&["shop/1"]).await;
    tokio::select! {
        _ = alice.call("Lock", json!({"name": "shop", "lease": 1})) => panic!("the lock is held"),
        _ = watch.watched() => {}
    }
    expect(&path, json!({"call": "/v3lockpb.Lock/Lock", "result": "Canceled"})).await;
    close_shop(&world.root).await;
    let put = "/etcdserverpb.KV/Put";
    let long = "b".repeat(256) + "...";
    for fields in [
        json!({"user": "alice", "call": put, "keys": [{"key": r"shop/\n\xc3\xa9"}]}),
        json!({"user": null, "call": put, "keys": [{"key": "bank/k"}], "result": "OK"}),
        json!({"keys": [{"key": "a", "range_end": long}], "result": "PermissionDenied"}),
        json!({"call": "PUT /kv/{*key}", "keys": [{"key": "bank/k"}], "result": "403"}),
        json!({"user": null, "call": "/etcdserverpb.Maintenance/Status", "denied": ANONYMOUS}),
        json!({"user": null, "login": "root", "result": "InvalidArgument"}),
        json!({"login": "alice", "result": "OK"}),
        json!({"user": "root", "more_keys": true}),
        json!({"target_user": "alice", "target_role": "shop", "result": "OK"}),
        json!({"user": "alice", "keys": [{"key": "shop/1"}], "result": "Created"}),
        json!({"keys": [{"key": "shop/1"}], "result": "Ended", "denied": DENIED}),
    ] {
        expect(&path, fields).await;
    }
    assert!(!fs::read_to_string(&path).unwrap().contains("the-value"));

    fs::rename(&path, directory.path().join("audit.1")).unwrap();
    root.ok("Put", json!({"key": "last"})).await;
    world.cluster.members[0].stop();
    expect(&path, json!({"keys": [{"key": "last"}]})).await;
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}

#[tokio::test]
async fn changes_to_users_are_logged_without_an_audit_log_and_not_at_a_replay() {
    let mut world = World::start_with(Cluster::new(1), &["--log-level=info"]).await;
    world.root.ok("UserChangePassword", json!({"name": "alice", "password": PASSWORD})).await;

    for changes in [1, 0] {
        let member = &mut world.cluster.members[0];
        let log = member.process().stderr.clone();
        member.stop();

        let log = log.text();
        assert_eq!(log.matches("change the password of user alice").count(), changes, "{log}");
        assert_eq!(log.matches("enable users").count(), changes, "{log}");
        assert!(!log.contains(PASSWORD));
        world.cluster.start_all();
    }
}

/// Returns the content of all files under `path`, without the log's preallocated space.
fn content(path: &Path) -> String {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.map(|entry| content(&entry.unwrap().path())).collect();
    }
    let bytes = fs::read(path).unwrap();
    bytes.chunks(4096).filter(|page| *page != [0; 4096]).map(String::from_utf8_lossy).collect()
}

#[tokio::test]
async fn no_password_or_token_reaches_a_log_an_error_or_a_file() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit");
    let flags = ["--log-level=trace", "--audit-log", path.to_str().unwrap()];
    let mut world = World::start_with(Cluster::new(1), &flags).await;
    let World { nobody, alice, root, .. } = &world;
    let tokens =
        [alice, root].map(|caller| caller.headers[0].1["Bearer ".len()..][..16].to_owned());
    let basic = BASE64_STANDARD.encode(format!("alice:{PASSWORD}"));
    let mut seen = String::new();
    for value in [format!("Basic {basic}"), format!("Basic {basic}!"), tokens[0].clone()] {
        let caller = nobody.with("authorization", &value);
        seen += &caller.http("GET /kv/shop/k", "").await.text().await;
        seen += &format!("{:?}", caller.call("Put", json!({"key": "shop/k"})).await);
    }
    for line in ["POST /login", "POST /v3/auth/authenticate", "POST /v3/auth/user/add"] {
        let wrong = json!({"name": "alice", "password": format!("{PASSWORD}!")});
        for body in [wrong, json!(PASSWORD), json!({"name": "alice", "options": PASSWORD})] {
            seen += &root.http(line, body.to_string()).await.text().await;
        }
    }
    root.ok("UserChangePassword", json!({"name": "alice", "password": PASSWORD})).await;
    for line in ["GET /status", "GET /metrics", &format!("GET /{PASSWORD}?token={}", tokens[0])] {
        seen += &root.http(line, "").await.text().await;
    }
    let member = &mut world.cluster.members[0];
    let log = member.process().stderr.clone();
    member.stop();
    for (output, text, control) in [
        ("a response", seen, "authentication failed"),
        ("the log", log.text(), "TRACE"),
        ("the audit log", content(&path), "alice"),
        ("the data directory", content(&member.data_dir), "alice"),
    ] {
        assert!(text.contains(control), "{output} lacks {control}");
        for secret in [PASSWORD, &basic, &tokens[0], &tokens[1]] {
            assert_eq!(text.lines().find(|line| line.contains(secret)), None, "{output}");
        }
    }
}
