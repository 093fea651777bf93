//! Misconfigured peers reject each other, and both log the reason.

use std::time::Duration;

use quorate_client::PutOptions;
use quorate_harness::{Cluster, READY};

#[test]
fn of_two_clusters() {
    let mut cluster = Cluster::new(2);
    cluster.members[1].token = "another".into();
    for member in &mut cluster.members {
        member.start();
    }
    for member in &mut cluster.members {
        let stderr = &member.process().stderr;
        let rejected = stderr.wait_for("rejected a connection to the peer URL");
        assert!(rejected.contains("ERROR") && rejected.contains("cluster id "), "{rejected}");
        let rejected = stderr.wait_for("a peer rejected this member");
        for text in ["ERROR", "cluster id ", "name or token differs"] {
            assert!(rejected.contains(text), "'{text}' is missing: {rejected}");
        }
    }
    neither_serves(&mut cluster);
}

#[test]
fn with_swapped_urls() {
    // Each member listens on the peer port that the other one advertises.
    let mut cluster = Cluster::new(2);
    let first = cluster.members[0].peer_port;
    let second = cluster.members[1].peer_port;
    cluster.members[0].peer_listener_port = second;
    cluster.members[1].peer_listener_port = first;
    for member in &mut cluster.members {
        member.start();
    }
    for member in &mut cluster.members {
        let stderr = &member.process().stderr;
        let rejected = stderr.wait_for("rejected a connection to the peer URL");
        assert!(rejected.contains("ERROR") && rejected.contains("this is member "), "{rejected}");
        let rejected = stderr.wait_for("a peer rejected this member");
        for text in
            ["ERROR", "this is member ", "a peer URL of the initial members leads to the wrong"]
        {
            assert!(rejected.contains(text), "'{text}' is missing: {rejected}");
        }
    }
    neither_serves(&mut cluster);
}

/// Asserts that nothing is committed, and that the members still shut down cleanly.
fn neither_serves(cluster: &mut Cluster) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let client = cluster.members[0].client(Duration::from_secs(1));
        client.put("k", "v", PutOptions::new()).await.expect_err("there is no majority");
    });
    for member in &mut cluster.members {
        assert!(!member.process().stderr.text().contains(READY));
        assert!(member.stop().success());
    }
}
