//! `etcdctl make-mirror` from etcd to quorate, as in docs/operating/from-etcd.md.

use std::process::Command;

use quorate_client::message::KeyValue;
use quorate_client::{Client, LeaseOptions, PutOptions, RangeOptions};
use quorate_harness::process::{Process, WAIT_MAX};
use quorate_harness::programs::{require_etcd, require_etcdctl};
use quorate_harness::{Cluster, Server, wait_for};

#[tokio::test]
#[ignore = "needs etcd and etcdctl"]
async fn keys_are_copied_and_followed_without_their_versions_and_leases() {
    let mut source = Cluster::new(1);
    source.members[0].server = Server::Etcd(require_etcd());
    source.members[0].flags = vec!["--unsafe-no-fsync".into()];
    source.start_all();

    let target = Cluster::start(1);
    let old = source.members[0].client(WAIT_MAX);
    let new = target.members[0].client(WAIT_MAX);

    let lease = old.lease_grant(600, LeaseOptions::new()).await.unwrap().id;
    for value in ["first", "second"] {
        old.put("leased", value, PutOptions::new().lease(lease)).await.unwrap();
    }

    let mut command = Command::new(require_etcdctl());
    command.args(["--endpoints", &source.members[0].client_url()]);
    command.args(["make-mirror", &target.members[0].client_url()]);
    let _copy = Process::spawn(&mut command);

    let copied = wait_for("the first copy", async || read(&new, "leased").await).await;
    assert_eq!(copied.value, "second");
    assert_eq!((copied.version, copied.lease), (1, 0));

    // The changes arrive in order, so the put shows that the deletion has arrived too.
    old.lease_revoke(lease).await.unwrap();
    old.put("later", "value", PutOptions::new()).await.unwrap();
    wait_for("the later put", async || read(&new, "later").await).await;
    assert_eq!(read(&new, "leased").await, None);
}

async fn read(client: &Client, key: &'static str) -> Option<KeyValue> {
    client.get(key, RangeOptions::new()).await.unwrap().kvs.pop()
}
