//! Runs etcdctl against a three-member cluster.
//!
//! The tests use the etcdctl in `QUORATE_TEST_ETCDCTL`, in `target/etcd` or on the path. The same
//! commands run against etcd to validate the expectations. `compat/go` tests the commands for
//! watches, leases, locks and elections.

mod cluster;
mod ctl;
mod keys;
mod maintenance;
mod programs;
mod tls;
mod users;

use quorate_harness::programs::{require_etcd, require_etcdctl};

use self::ctl::Ctl;
use crate::servers::Servers;

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn the_expectations_hold_for_etcd() {
    let program = require_etcdctl();
    let mut servers = Servers::etcd(&require_etcd()).await;
    try_all(&Ctl::new(&program, &servers.urls), &servers, false);
    servers.check();
}

/// Runs the commands against one member, and then against all endpoints together.
fn try_all(all: &Ctl, servers: &Servers, is_ours: bool) {
    let ctl = all.at(&servers.urls[0]);
    keys::puts_and_gets(&ctl);
    keys::ranges(&ctl);
    keys::transactions(&ctl);
    keys::revisions(&ctl);
    keys::errors(&ctl);
    keys::removals(&ctl);

    keys::puts_and_gets(all);
    keys::removals(all);
    cluster::members(all, servers);
    cluster::status(all, servers);
    cluster::health(all, servers);
    maintenance::hashes(all, servers);
    maintenance::snapshots(all, servers, is_ours);
    maintenance::defragmentation(all, servers);
    users::users_and_roles(all, servers);
    cluster::membership(all, servers);
    if servers.urls.len() > 1 {
        cluster::move_leader(all, servers);
    }
}
