//! etcdctl against a cluster with mutual TLS.

use std::sync::Arc;

use quorate_harness::Cluster;
use quorate_harness::pki::{Pki, Port};
use quorate_harness::process::Process;
use quorate_harness::programs::require_etcdctl;

use super::ctl::Ctl;
use super::try_all;
use crate::servers::Servers;

#[tokio::test]
#[ignore = "needs etcdctl"]
async fn etcdctl_works_with_mutual_tls() {
    let program = require_etcdctl();
    let pki = Arc::new(Pki::new(3));
    let mut servers = Servers::quorate_with_tls(3, &pki).await;
    let ctl = Ctl::new(&program, &servers.urls).with_tls(&pki.client("root"));
    try_all(&ctl, &servers, true);
    coordination(&ctl);
    users(&ctl, &ctl.clone().with_tls(&pki.client("bob")));
    servers.check();
}

fn coordination(ctl: &Ctl) {
    let lease = format!("{:016x}", ctl.json(&["lease", "grant", "600"])["ID"].as_i64().unwrap());
    let revision =
        ctl.json(&["put", "leased", "v", "--lease", &lease])["header"]["revision"].clone();
    for (line, expected) in [
        (format!("lease keep-alive --once {lease}"), "keepalived with TTL(600)"),
        (format!("lease timetolive --keys {lease}"), "leased"),
        ("lease list".into(), &lease),
        (format!("lease revoke {lease}"), "revoked"),
        (format!("watch leased --rev {revision}"), "DELETE"),
        ("lock mutex echo locked".into(), "locked"),
        ("elect office winner".into(), "winner"),
    ] {
        let mut command = ctl.command(&Vec::from_iter(line.split(' ')));
        Process::spawn(&mut command).stdout.wait_for(expected);
    }
    for action in ["list", "disarm"] {
        assert_eq!(ctl.stdout(&["alarm", action]), "");
    }
}

/// The common name of each certificate is its user.
fn users(root: &Ctl, bob: &Ctl) {
    // The user root exists already.
    for line in ["user add bob --no-password", "auth enable", "put k v"] {
        root.stdout(&Vec::from_iter(line.split(' ')));
    }
    assert!(bob.fails(&["put", "k", "v"]).contains("permission denied"));
}

#[test]
#[ignore = "needs etcdctl"]
fn etcdctl_names_the_reason_for_a_refusal() {
    let program = require_etcdctl();
    let cluster = Cluster::start_tls(1);
    let ctl = Ctl::new(&program, &[cluster.members[0].client_url()]);
    let reasons = [
        "certificate required",
        "expired certificate",
        "revoked certificate",
        "unknown certificate authority",
    ];
    let running = cluster.pki().refused(Port::Client).map(|(_, config)| {
        let arguments = ["put", "k", "v", "--command-timeout=3s", "--dial-timeout=3s"];
        Process::spawn(&mut ctl.clone().with_tls(&config).command(&arguments))
    });
    for (process, reason) in running.iter().zip(reasons) {
        process.stderr.wait_for(&format!("tls: {reason}"));
    }
    assert_eq!(ctl.with_tls(&cluster.pki().client("root")).stdout(&["get", "k"]), "");
}
