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
