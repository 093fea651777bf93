//! The reports of the service `Inspect` cover exactly the keys that their caller may read.

use quorate_harness::clients::caller::PASSWORD;
use quorate_harness::process::run;
use serde_json::{Value, json};

use super::World;

#[tokio::test]
async fn a_user_sees_only_the_own_keys_in_each_report() {
    let world = World::start().await;
    let keys =
        ["/", "/x/y", "bank/l/2", "read", "read/", "read/a/1", "read/a/2", "shop/l/1", "write/a"];
    for key in keys.into_iter().chain(["read/a/2"]) {
        let lease = key.split_once("/l/").map_or(0, |(_, id)| id.parse().unwrap());
        world.root.ok("Put", json!({"key": key, "value": "12345", "lease": lease})).await;
    }
    world.root.ok("DeleteRange", json!({"key": "read/a/1"})).await;
    let url = world.cluster.members[0].client_url();
    let output = |user: &str, line: &str| {
        let line = format!("--endpoints {url} --user {user}:{PASSWORD} {line}");
        let outcome = run(&Vec::from_iter(line.split(' ')));
        assert_eq!(outcome.code, Some(0), "{outcome:?}");
        outcome.stdout
    };
    assert_eq!(output("alice", "du"), "2 23 34 read/\n2 19 0 shop/\n4 42 34 (total)\n");
    assert_eq!(output("alice", "du read/ --limit 1"), "1 13 34 read/a/\n2 23 34 (total)\n");
    assert_eq!(output("alice", "du bank/"), "0 0 0 (total)\n");
    assert!(output("root", "du --depth 2").contains("\n1 13 0 bank/l/\n"));
    assert_eq!(output("alice", "locks"), "0000000000000001 11 0 shop/l\n");
    assert_eq!(output("root", "locks").lines().count(), 2);

    let names = |user, list: &str| {
        let top: Value = serde_json::from_str(&output(user, "top --json --limit 20")).unwrap();
        Vec::from_iter(
            top[list].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap().to_owned()),
        )
    };
    // The load ages, so a slow machine needs a recent one.
    for key in ["bank/k", "shop/k"] {
        world.root.ok("Put", json!({"key": key})).await;
    }
    let prefixes = names("alice", "prefixes").join(" ");
    assert!(prefixes.contains("shop/") && !prefixes.contains("bank"), "{prefixes}");
    assert_eq!([names("alice", "users"), names("root", "users")], [vec![], vec!["root"]]);
    assert_eq!(names("root", "clients"), ["127.0.0.1"]);
}
