//! The parts of the Rust client that no command uses.

use std::time::Duration;

use quorate_client::{
    Client, DeleteOptions, Election, Error, ErrorKind, LeaseOptions, Lock, Loss, PutOptions,
    RangeOptions, Txn, WatchOptions,
};
use quorate_harness::clients::metrics::Page;
use quorate_harness::{in_time, wait_for};
use quorate_servers::Cluster;
use tokio::time::{sleep, timeout};

/// Waits until `count` clients hold or await the lock `l`.
async fn wait_for_claims(client: &Client, count: i64) {
    let is_reached = async || {
        let claims = client.get("l/", RangeOptions::new().prefix()).await.unwrap();
        (claims.count == count).then_some(())
    };
    wait_for(&format!("the lock has {count} claims"), is_reached).await;
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_exclusive_fenced_and_safe_to_cancel() {
    let cluster = Cluster::start(1).await;
    let client = &cluster.client(0);
    let lock = Lock::new(client, "l").ttl(3600);
    let first = lock.try_acquire().await.unwrap().unwrap();
    assert_eq!(first.key(), &format!("l/{:x}", first.lease().id()));
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(lock.acquire_until(sleep(Duration::from_millis(10))).await.unwrap().is_none());

    let contend = |lock: Lock| tokio::spawn(async move { lock.acquire().await });
    let cancelled = contend(lock.clone());
    wait_for_claims(client, 2).await;
    let waiter = contend(lock.clone());
    wait_for_claims(client, 3).await;
    cancelled.abort();
    wait_for_claims(client, 2).await;

    let fenced = Txn::new().when([first.condition()]);
    assert!(client.txn(fenced.clone()).await.unwrap().succeeded);
    assert!(lock.try_acquire().await.unwrap().is_none());
    assert!(!waiter.is_finished(), "the end of its predecessor does not free the lock");

    client.lease_revoke(first.lease().id()).await.unwrap();
    assert_eq!(in_time(first.lost()).await, Loss::KeyDeleted);
    assert!(!client.txn(fenced).await.unwrap().succeeded);
    let second = in_time(waiter).await.unwrap().unwrap();
    assert!(second.token() > first.token());
    first.release().await.unwrap();

    let waiter = contend(lock.clone());
    wait_for_claims(client, 2).await;
    client.delete("l/", DeleteOptions::new().prefix()).await.unwrap();
    assert_eq!(in_time(waiter).await.unwrap().unwrap_err(), Error::Lost(Loss::KeyDeleted));
}

#[tokio::test(start_paused = true)]
async fn an_observer_sees_every_value_of_every_leader() {
    let cluster = Cluster::start(1).await;
    let client = &cluster.client(0);
    let election = Election::new(client, "e");
    let mut observer = election.observe().await.unwrap();
    let mut puts = client.watch("e/", WatchOptions::new().prefix().no_delete()).await.unwrap();
    assert_eq!(election.leader().await.unwrap(), None);

    let first = election.campaign("a").await.unwrap();
    first.proclaim("b").await.unwrap();
    assert_eq!(election.leader().await.unwrap().unwrap().value, "b");
    client.lease_revoke(first.guard().lease().id()).await.unwrap();
    assert_eq!(first.proclaim("late").await, Err(Error::Lost(Loss::KeyDeleted)));
    election.campaign("c").await.unwrap().resign().await.unwrap();

    for value in [Some("a"), Some("b"), None, Some("c"), None] {
        let leader = in_time(observer.next()).await.unwrap();
        assert_eq!(leader.map(|pair| pair.value), value.map(Into::into));
    }

    for revision in [2, 3, 5] {
        assert_eq!(in_time(puts.next()).await.unwrap().revision, revision);
    }

    // Dropped watches must also end at the member, although the connection remains open.
    drop((observer, puts, first));
    let has_none = |page: &Page| page.value("etcd_debugging_mvcc_watcher_total") == 0.0;
    cluster.members[0].metrics_where("all watchers end", has_none).await;
}

#[tokio::test(start_paused = true)]
async fn only_a_revision_that_went_back_ends_a_watch() {
    let mut cluster = Cluster::start(1).await;
    let client = cluster.members[0].client(Duration::from_secs(1));
    let put = async |key| client.put(key, "v", PutOptions::new()).await.unwrap();

    // The second watch begins in the future, which the cluster need not have reached.
    let mut present = client.watch("k", WatchOptions::new()).await.unwrap();
    let mut future = client.watch("k", WatchOptions::new().start_revision(3)).await.unwrap();
    cluster.restart_all().await;
    timeout(Duration::from_secs(3), future.next()).await.unwrap_err();

    put("other").await;
    put("k").await;
    assert_eq!(in_time(present.next()).await.unwrap().revision, 3);
    assert_eq!(in_time(future.next()).await.unwrap().revision, 3);

    cluster.members[0].lose_disk().await;
    cluster.start_all().await;
    let error = in_time(present.next()).await.unwrap_err();
    assert_eq!(error.kind(), Some(ErrorKind::Compacted));
    assert!(error.to_string().contains("went back from 3 to 1"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_holder_and_an_observer_notice_that_the_data_was_replaced() {
    let mut cluster = Cluster::start(1).await;
    let election = Election::new(&cluster.client(0), "e").ttl(3600);
    let leadership = election.campaign("a").await.unwrap();
    let mut observer = election.observe().await.unwrap();
    assert!(observer.next().await.unwrap().is_some());

    cluster.members[0].lose_disk().await;
    cluster.start_all().await;
    assert_eq!(in_time(observer.next()).await, Ok(None));
    assert_eq!(in_time(leadership.guard().lost()).await, Loss::KeyDeleted);
}

#[tokio::test(start_paused = true)]
async fn a_registration_is_no_leader() {
    let cluster = Cluster::start(1).await;
    let client = &cluster.client(0);
    let lease = client.lease_grant(3600, LeaseOptions::new()).await.unwrap().id;
    client.put("web/host-1", "address", PutOptions::new().lease(lease)).await.unwrap();

    let election = Election::new(client, "web");
    let blocked = Error::Blocked { key: "web/host-1".into() };
    assert_eq!(election.leader().await.unwrap_err(), blocked);
    assert_eq!(election.observe().await.unwrap().next().await.unwrap_err(), blocked);
    assert_eq!(in_time(election.campaign("me")).await.unwrap_err(), blocked);

    let leader = election.accept_any_key().leader().await.unwrap();
    assert_eq!(leader.unwrap().value, "address");
}
