//! Sends the requests in `cases.txt` to etcd and to quorate, and compares the responses.

use quorate_harness::clients::gateway::{Call, large_put};
use quorate_harness::programs::require_etcd;
use serde_json::Value;

use crate::servers::Servers;

/// The fields that depend on the process. Only their types are compared.
const VARYING: [&str; 3] = ["cluster_id", "member_id", "raft_term"];

#[tokio::test]
#[ignore = "needs etcd"]
async fn the_gateway_responds_as_etcd_does() {
    let program = require_etcd();
    let (etcd, quorate) = tokio::join!(Servers::etcd(&program), Servers::quorate(1));
    let large = [100_000, 2_400_000, 3_000_000].map(|size| format!("1 kv/put {}", large_put(size)));
    let cases = include_str!("cases.txt").lines().chain(large.iter().map(String::as_str));
    let mut differences = Vec::new();
    for case in cases.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let expected = outcome(&etcd, case).await;
        let found = outcome(&quorate, case).await;
        if expected != found {
            differences.push(format!("{case:.300}\n  etcd:    {expected}\n  quorate: {found}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

async fn outcome(server: &Servers, case: &str) -> Value {
    let (mode, request) = case.split_once(' ').unwrap();
    let (path, body) = request.split_once(' ').unwrap_or((request, ""));
    let mut call = Call::post(&server.urls[0], path, &[], body).await;
    let mut outcome = vec![call.status().await.into()];
    for _ in 0..mode.parse().unwrap_or(1) {
        let mut json = call.json().await;
        // The first field is from etcd 3.5, and the others are extensions.
        let is_extra = |name: &str, value: &Value| {
            name == "error" && value.is_string() || name.starts_with("quorate")
        };
        json.as_object_mut().unwrap().retain(|name, value| !is_extra(name, value));
        normalize(&mut json, mode == "~");
        outcome.push(json);
    }
    outcome.into()
}

fn normalize(json: &mut Value, is_varying: bool) {
    match json {
        Value::Object(fields) => {
            for (name, value) in fields.iter_mut().filter(|(name, _)| *name != "code") {
                normalize(value, is_varying || VARYING.contains(&name.as_str()));
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| normalize(value, is_varying)),
        Value::String(text) if is_varying => text.clear(),
        Value::Number(number) if is_varying => *number = 0.into(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
