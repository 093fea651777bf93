//! The OpenAPI document matches the routes.

use std::collections::BTreeSet;

use crate::client::ask;
use crate::support::cluster::Cluster;
use crate::support::http::Request;

/// The methods to try. `OPTIONS` is excluded, because every path accepts it for load balancers.
const METHODS: [&str; 7] = ["get", "head", "put", "post", "delete", "patch", "trace"];

#[test]
fn each_path_has_exactly_the_documented_methods() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let document = ask(port, "GET", "/openapi.json", None).json();
    let paths = document["paths"].as_object().expect("it has paths");
    assert!(paths.len() >= 10, "{}", paths.len());
    for (path, item) in paths {
        let documented: BTreeSet<_> =
            item.as_object().unwrap().keys().map(|method| method.to_uppercase()).collect();
        let real = path.replace(['{', '}'], "");
        for method in METHODS.map(str::to_uppercase) {
            let answer = Request::new(&method, &real).send(port).expect("the request succeeds");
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

#[test]
fn every_route_rejects_unknown_and_repeated_parameters() {
    let cluster = Cluster::start(1);
    let port = cluster.members[0].client_port;
    let document = ask(port, "GET", "/openapi.json", None).json();
    let index = || ask(port, "GET", "/status", None).json()["last_index"].clone();
    assert_eq!(ask(port, "PUT", "/kv/key", Some(r#"{"value":1}"#)).status, 200);
    let before = index();
    let rejects = |method: &str, target: &str, reason: &str| {
        let answer = Request::new(method, target).body(r#"{"value":2}"#).send(port).unwrap();
        let is_rejected = answer.status == 400 && answer.body.contains(reason);
        assert!(is_rejected, "{method} {target}: {answer:?}");
    };
    let mut repeated = 0;
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, operation) in item.as_object().unwrap() {
            let (method, path) = (method.to_uppercase(), path.replace(['{', '}'], ""));
            assert!(operation["responses"].get("400").is_some(), "{method} {path}");
            for query in ["dry_run=true", "dry_run", "=1", "TTL=1", "fence-key=k"] {
                rejects(&method, &format!("{path}?{query}"), "is unknown");
            }
            for listed in operation["parameters"].as_array().into_iter().flatten() {
                let shared = listed["$ref"].as_str().and_then(|to| document.pointer(&to[1..]));
                let parameter = shared.unwrap_or(listed);
                let name = parameter["name"].as_str().unwrap();
                if parameter["in"] == "query" && name != "exclude" {
                    rejects(&method, &format!("{path}?{name}=1&{name}=1"), "is repeated");
                    rejects(&method, &format!("{path}?{name}=1&other=1"), "is unknown");
                    repeated += 1;
                }
            }
        }
    }
    assert!(30 < repeated, "{repeated}");
    // These parameters belong to other routes.
    for target in ["/kv?revision=1", "/kv/key?ttl=1", "/?prefix=", "/dashboard/app.js?verbose"] {
        rejects("GET", target, "is unknown");
    }
    assert_eq!(index(), before, "nothing was proposed");
    assert_eq!(ask(port, "GET", "/kv?&%70refix=k&", None).json()["count"], 1);
    assert_eq!(ask(port, "GET", "/readyz?exclude=a&exclude=b", None).status, 200);
    assert_eq!(ask(port, "GET", "/nowhere?other=1", None).status, 404);
}
