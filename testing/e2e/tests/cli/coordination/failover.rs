//! The commands while the leader, to which they are connected, dies or freezes.

use std::time::Duration;

use quorate_client::{Client, Lock, Options, PutOptions, WatchOptions};
use rustix::process::Signal;

use super::{Fixture, assert_exit, in_time};

/// The time to live in these tests. It leaves time for an election on a busy machine.
const TTL: u32 = 5;

#[tokio::test]
async fn running_commands_survive_the_death_of_the_leader() {
    let mut fixture = Fixture::start(3).await;
    let printing = fixture.spawn("watch n --rev 1");
    let executing = fixture.spawn("watch n --rev 1 --exec 'echo $QUORATE_WATCH_VALUE.$(cat)'");
    fixture.output("put n 0");
    printing.stdout.wait_for("0");
    executing.stdout.wait_for("0");

    let id = fixture.grant(TTL);
    let mut renewing = fixture.spawn(&format!("lease keep-alive {id}"));
    fixture.output(&format!("put renewed v --lease {id}"));
    let lock = |rest| format!("lock l --ttl {TTL} -- sh -c 'echo $QUORATE_LOCK_TOKEN; {rest}'");
    let mut holder = fixture.spawn(&lock("exec sleep 100"));
    let mut leader = fixture.spawn(&format!("elect e one --ttl {TTL}"));
    let listener = fixture.spawn("elect e --listen");
    let token: i64 = holder.stdout.wait_for("\n").trim().parse().unwrap();
    listener.stdout.wait_for("one");
    let mut waiter = fixture.spawn(&lock("exit 7"));
    let mut candidate = fixture.spawn(&format!("elect e two --ttl {TTL}"));
    fixture.wait_for_count("l/", 2).await;
    fixture.wait_for_count("e/", 2).await;

    fixture.cluster.members[0].kill();
    fixture.output("txn --check --if 'version(n) = 1' --then 'put n 1' --command-timeout 1m");
    printing.stdout.wait_for("1");
    executing.stdout.wait_for("1");
    assert_eq!(printing.stdout.text(), "PUT\nn\n0\nPUT\nn\n1\n");
    assert_eq!(executing.stdout.text(), "0.0\n1.1\n");

    // This lease outlasts every lease that is no longer being renewed.
    fixture.output(&format!("put expiring v --ttl {}", TTL + 1));
    assert_eq!(fixture.count("expiring").await, 1);
    fixture.wait_for_count("expiring", 0).await;
    assert_eq!(fixture.count("renewed").await, 1);
    assert_eq!(waiter.stdout.text() + &candidate.stdout.text(), "");

    holder.signal(Signal::TERM);
    assert_exit(&mut holder, 143);
    assert_exit(&mut waiter, 7);
    assert!(waiter.stdout.text().trim().parse::<i64>().unwrap() > token);

    leader.signal(Signal::TERM);
    assert_exit(&mut leader, 0);
    candidate.stdout.wait_for("two");
    listener.stdout.wait_for("two");
    assert_eq!(listener.stdout.text(), leader.stdout.text() + &candidate.stdout.text());
    fixture.output("del --prefix e/");
    assert_exit(&mut candidate, 125);

    fixture.output(&format!("lease revoke {id}"));
    assert_exit(&mut renewing, 1);
    renewing.stderr.wait_for("the lease has expired or was revoked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn clients_leave_a_frozen_leader_or_stop_in_time() {
    let mut fixture = Fixture::start(3).await;
    let connect = |seconds| {
        let options = Options::new().request_timeout(Duration::from_secs(seconds));
        Client::connect(&fixture.endpoints, options).unwrap()
    };
    let mut watch = connect(4).watch("k", WatchOptions::new()).await.unwrap();
    // The failover of renewals must not depend on the request timeout.
    let guard = Lock::new(&connect(60), "kept").ttl(TTL.into()).acquire().await.unwrap();
    let script = "trap \"echo stopping\" TERM; echo started; for i in 1 2; do sleep 100; done";
    let only = &fixture.endpoints[0];
    let mut isolated =
        fixture.spawn(&format!("lock l --ttl {TTL} --endpoints {only} -- sh -c '{script}'"));
    isolated.stdout.wait_for("started");

    fixture.cluster.members[0].process().pause();
    let put = fixture.client.put("k", "v", PutOptions::new()).await.unwrap();
    assert_exit(&mut isolated, 125);
    assert_eq!(fixture.count("l/").await, 1, "the command must end before its lease");
    assert_eq!(isolated.stdout.text(), "started\nstopping\n");
    assert_eq!(in_time(watch.next()).await.unwrap().revision, put.header.unwrap().revision);
    guard.lease().renewed().await.unwrap();
}
