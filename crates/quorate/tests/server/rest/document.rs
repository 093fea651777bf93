//! The OpenAPI document matches the routes.

use std::collections::BTreeSet;

use quorate_harness::clients::http::Request;
use quorate_servers::Cluster;

use super::client::ask;

/// The methods to try. `OPTIONS` is excluded, because every path accepts it for load balancers.
const METHODS: [&str; 7] = ["get", "head", "put", "post", "delete", "patch", "trace"];

#[tokio::test(start_paused = true)]
async fn each_path_has_exactly_the_documented_methods() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let document = ask(member, "GET", "/openapi.json", None).await.json();
    let paths = document["paths"].as_object().expect("it has paths");
    assert!(paths.len() >= 10, "{}", paths.len());

    for (path, item) in paths {
        let documented: BTreeSet<_> =
            item.as_object().unwrap().keys().map(|method| method.to_uppercase()).collect();
        let real = path.replace(['{', '}'], "");
        for method in METHODS.map(str::to_uppercase) {
            let answer = ask(member, &method, &real, None).await;

            // Every GET without side effects also supports HEAD.
            let is_look = method == "HEAD" && path != "/message/{topic}";
            let is_there = documented.contains(&method) || is_look && documented.contains("GET");
            assert_eq!(answer.status != 405, is_there, "{method} {path}: {answer:?}");

            if answer.status == 405 {
                let allowed = answer.header("allow").expect("a 405 has an Allow header").to_owned();
                let allowed: BTreeSet<_> = allowed.split(',').map(str::trim).collect();
                for method in &documented {
                    assert!(allowed.contains(method.as_str()), "{path}: {allowed:?}");
                }
            }
        }
    }
}

/// Returns whether etcd also serves a documented path.
fn is_from_etcd(path: &str) -> bool {
    matches!(path.split('/').nth(1), Some("health" | "livez" | "readyz" | "metrics" | "version"))
}

#[tokio::test(start_paused = true)]
async fn the_endpoints_of_etcd_ignore_unknown_and_repeated_parameters() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];

    assert_eq!(ask(member, "PUT", "/kv/key", Some(r#"{"value":1}"#)).await.status, 200);
    let document = ask(member, "GET", "/openapi.json", None).await.json();
    let paths = document["paths"].as_object().unwrap();
    let probes = Vec::from_iter(paths.iter().filter(|(path, _)| is_from_etcd(path)));
    assert_eq!(probes.len(), 7);
    for query in
        ["source=balancer", "_=1&_=2", "=1", "%ff=%", "verbose&verbose&exclude=a&exclude=b"]
    {
        for (path, item) in &probes {
            assert!(item["get"]["responses"].get("400").is_none(), "{path}");
            let target = format!("{}?{query}", path.replace("{check}", "serializable_read"));
            assert_eq!(ask(member, "GET", &target, None).await.status, 200, "{target}");
        }
        let range =
            ask(member, "POST", &format!("/v3/kv/range?{query}"), Some(r#"{"key":"a2V5"}"#)).await;
        assert_eq!(range.json()["count"], "1", "{query}");
    }

    // A known parameter keeps its effect beside an unknown one.
    let checks = ask(member, "GET", "/readyz?other=1&verbose&exclude=non_learner", None).await.body;
    assert!(checks.contains("data_corruption") && !checks.contains("non_learner"), "{checks}");
}

#[tokio::test(start_paused = true)]
async fn every_other_route_rejects_unknown_and_repeated_parameters() {
    let cluster = Cluster::start(1).await;
    let member = &cluster.members[0];
    let document = ask(member, "GET", "/openapi.json", None).await.json();
    let index = async || ask(member, "GET", "/status", None).await.json()["last_index"].clone();
    assert_eq!(ask(member, "PUT", "/kv/key", Some(r#"{"value":1}"#)).await.status, 200);
    let before = index().await;

    let rejects = async |method: &str, target: &str, reason: &str| {
        let answer = member.send(&Request::new(method, target).body(r#"{"value":2}"#)).await;
        let is_rejected = answer.status == 400 && answer.body.contains(reason);
        assert!(is_rejected, "{method} {target}: {answer:?}");
    };

    let mut repeated = 0;
    let paths = document["paths"].as_object().unwrap();

    for (path, item) in paths.iter().filter(|(path, _)| !is_from_etcd(path)) {
        for (method, operation) in item.as_object().unwrap() {
            let method = method.to_uppercase();
            let path = path.replace(['{', '}'], "");
            assert!(operation["responses"].get("400").is_some(), "{method} {path}");
            for query in ["dry_run=true", "dry_run", "=1", "TTL=1", "fence-key=k"] {
                rejects(&method, &format!("{path}?{query}"), "is unknown").await;
            }

            for listed in operation["parameters"].as_array().into_iter().flatten() {
                let shared = listed["$ref"].as_str().and_then(|to| document.pointer(&to[1..]));
                let parameter = shared.unwrap_or(listed);
                let name = parameter["name"].as_str().unwrap();
                if parameter["in"] == "query" {
                    rejects(&method, &format!("{path}?{name}=1&{name}=1"), "is repeated").await;
                    rejects(&method, &format!("{path}?{name}=1&other=1"), "is unknown").await;
                    repeated += 1;
                }
            }
        }
    }

    assert!(30 < repeated, "{repeated}");

    // These parameters belong to other routes.
    for target in
        ["/kv?heartbeat_ms=100", "/kv/key?ttl=1", "/kv/health?verbose", "/dashboard/app.js?verbose"]
    {
        rejects("GET", target, "is unknown").await;
    }

    assert_eq!(index().await, before, "nothing was proposed");
    assert_eq!(ask(member, "GET", "/kv?&%70refix=k&", None).await.json()["count"], 1);
    assert_eq!(ask(member, "GET", "/nowhere?other=1", None).await.status, 404);
}
