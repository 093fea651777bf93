//! Checks the crate `etcd-client` while leaders fail.
//!
//! `TestRustEtcdClient` in `../go` owns the cluster and passes its addresses. It kills the leader
//! whenever this program prints "fail over". The crate neither retries calls nor resumes streams,
//! so this program does both, as an application must.

use std::cell::Cell;
use std::error::Error as _;
use std::pin::pin;
use std::time::{Duration, Instant};

use etcd_client::{
    Client, Compare, CompareOp, Error, Event, EventType, GetOptions, LeaseTimeToLiveOptions,
    LockOptions, ProclaimOptions, PutOptions, ResignOptions, Txn, TxnOp, WatchOptions,
};
use tonic::Code;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = std::env::args().nth(1).expect("usage: check-etcd-client HOST:PORT,...");
    let client = Client::connect(endpoints.split(',').collect::<Vec<_>>(), None).await?;
    check_kv_and_watch(&client).await;
    check_lease(&client).await;
    check_lock(&client).await;
    check_election(&client).await;
    Ok(())
}

/// Increments a counter during a failover. A watcher must see every version once and in order.
async fn check_kv_and_watch(client: &Client) {
    let has_failed_over = Cell::new(false);
    let write = async {
        let mut version = 0;
        while !has_failed_over.get() {
            // The condition makes a retry safe.
            let txn = Txn::new()
                .when([Compare::version("counter", CompareOp::Equal, version)])
                .and_then([TxnOp::put("counter", (version + 1).to_string(), None)]);
            retry(client, async |c| c.txn(txn.clone()).await).await;
            version += 1;
        }
        let read = retry(client, async |c| c.get("counter", None).await).await;
        assert_eq!(read.kvs()[0].value(), version.to_string().as_bytes());
        retry(client, async |c| c.delete("counter", None).await).await;
        version
    };
    let fault = async {
        watch_until(client, "counter", |events| events.len() >= 10).await;
        fail_over().await;
        has_failed_over.set(true);
    };
    let (last, events, ()) = tokio::join!(write, watch_until(client, "counter", is_deleted), fault);
    let versions = events.iter().map(|event| event.kv().map(|pair| pair.version()));
    assert!(versions.eq((1..=last).chain([0]).map(Some)), "{events:?}");
    let previous = events.iter().map(|event| event.prev_kv().map_or(0, |pair| pair.version()));
    assert!(previous.eq(0..=last), "{events:?}");
}

/// Renews one lease during a failover. It must outlive a longer lease that is not renewed.
async fn check_lease(client: &Client) {
    let granted = Instant::now();
    let renewed = grant(client, 4).await;
    let abandoned = grant(client, 6).await;
    for (key, lease) in [("lease/renewed", renewed), ("lease/abandoned", abandoned)] {
        let options = Some(PutOptions::new().with_lease(lease));
        retry(client, async |c| c.put(key, "", options.clone()).await).await;
    }
    let renew = retry(client, async |c| {
        let (mut keeper, mut responses) = c.lease_keep_alive(renewed).await?;
        loop {
            // If the stream is broken, the next read returns the reason.
            keeper.keep_alive().await.ok();
            if responses.message().await?.is_none_or(|response| response.ttl() != 4) {
                return Ok(());
            }
            tokio::time::sleep(RENEWAL_INTERVAL).await;
        }
    });
    let expire = async {
        fail_over().await;
        watch_until(client, "lease/abandoned", is_deleted).await;
    };
    tokio::select! {
        () = renew => panic!("the renewed lease has ended"),
        () = expire => assert!(granted.elapsed() >= Duration::from_secs(6)),
    }
    let options = Some(LeaseTimeToLiveOptions::new().with_keys());
    let state = retry(client, async |c| c.lease_time_to_live(renewed, options.clone()).await).await;
    assert_eq!(state.keys(), [b"lease/renewed"]);
    let list = retry(client, async |c| c.leases().await).await;
    assert!(list.leases().iter().any(|lease| lease.id() == renewed));
    retry(client, async |c| c.lease_revoke(renewed).await).await;
    let prefix = Some(GetOptions::new().with_prefix());
    assert_eq!(retry(client, async |c| c.get("lease/", prefix.clone()).await).await.count(), 0);
}

async fn check_lock(client: &Client) {
    let lock = async |lease| {
        let options = Some(LockOptions::new().with_lease(lease));
        retry(client, async |c| c.lock("lock", options.clone()).await).await
    };
    let owner = lock(grant(client, 600).await).await;
    let lease = grant(client, 600).await;
    let mut waiter = pin!(lock(lease));
    fail_over_while_blocked(client, "lock/", &mut waiter).await;
    retry(client, async |c| c.unlock(owner.key()).await).await;
    assert_eq!(waiter.await.key(), format!("lock/{lease:x}").as_bytes());
}

async fn check_election(client: &Client) {
    let campaign = async |value: &str| {
        let lease = grant(client, 600).await;
        let mut won = retry(client, async |c| c.campaign("election", value, lease).await).await;
        won.take_leader().expect("the response has the leader's key")
    };
    let first = campaign("first").await;
    let mut second = pin!(campaign("second"));
    fail_over_while_blocked(client, "election/", &mut second).await;

    let mut observer = retry(client, async |c| c.observe("election").await).await;
    let mut observe = async || {
        let response = observer.message().await.expect("the stream works");
        response.and_then(|mut response| response.take_kv()).expect("a leader exists")
    };
    assert_eq!(observe().await.value(), b"first");
    let options = Some(ProclaimOptions::new().with_leader(first.clone()));
    retry(client, async |c| c.proclaim("proclaimed", options.clone()).await).await;
    assert_eq!(observe().await.value(), b"proclaimed");
    let options = Some(ResignOptions::new().with_leader(first.clone()));
    retry(client, async |c| c.resign(options.clone()).await).await;
    let second = second.await;
    assert!(first.rev() < second.rev());
    assert_eq!(observe().await.value(), b"second");
    let leader = retry(client, async |c| c.leader("election").await).await;
    assert_eq!(leader.kv().map(|pair| pair.key()), Some(second.key()));
}

/// Replaces the leader once `waiter` has put its key. The waiter must remain blocked.
async fn fail_over_while_blocked(client: &Client, prefix: &str, waiter: impl Future) {
    let fault = async {
        watch_until(client, prefix, |events| events.len() >= 2).await;
        fail_over().await;
    };
    tokio::select! {
        _ = waiter => panic!("{prefix} has two holders"),
        () = fault => {}
    }
}

async fn fail_over() {
    println!("fail over");
    let reply = tokio::task::spawn_blocking(|| std::io::stdin().lines().next()).await;
    assert!(matches!(&reply, Ok(Some(Ok(line))) if line == "done"), "{reply:?}");
}

async fn grant(client: &Client, ttl: i64) -> i64 {
    retry(client, async |c| c.lease_grant(ttl, None).await).await.id()
}

/// Collects the events under a prefix from the first revision on. Resumes a broken stream.
async fn watch_until(client: &Client, prefix: &str, is_done: fn(&[Event]) -> bool) -> Vec<Event> {
    let mut events: Vec<Event> = Vec::new();
    retry(client, async |c| {
        let next = events.last().and_then(Event::kv).map_or(1, |pair| pair.mod_revision() + 1);
        let options = WatchOptions::new().with_prefix().with_prev_key().with_start_revision(next);
        let mut stream = c.watch(prefix, Some(options)).await?;
        while !is_done(&events) {
            let response = stream.message().await?.expect("only an error ends a watch stream");
            assert!(!response.canceled(), "{response:?}");
            events.extend_from_slice(response.events());
        }
        Ok(())
    })
    .await;
    events
}

fn is_deleted(events: &[Event]) -> bool {
    events.last().is_some_and(|event| event.event_type() == EventType::Delete)
}

/// Repeats a call while its member is unavailable or its connection breaks.
async fn retry<T>(
    client: &Client,
    mut call: impl AsyncFnMut(&mut Client) -> Result<T, Error>,
) -> T {
    loop {
        match call(&mut client.clone()).await {
            Ok(response) => return response,
            // Only a transport error has a source. Lock and Election report a new leader as
            // `Unknown` in etcd.
            Err(Error::GRpcStatus(status))
                if status.code() == Code::Unavailable
                    || status.source().is_some()
                    || status.message() == "etcdserver: leader changed"
                    || status.message().starts_with("etcdserver: request timed out") =>
            {
                eprintln!("retrying after: {status}");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}
