//! Leader loss: each term has at most one leader, and requests without a quorum fail in bounded
//! time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_harness::clients::http::Request;
use quorate_harness::in_time;
use quorate_servers::Cluster;
use tokio::net::UnixStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::client::{DONE, ask, check, retry};

/// The members that claimed to be the leader, by term.
type Leaders = BTreeMap<u64, BTreeSet<String>>;

/// Polls the status of all members, and records their claims.
async fn record_claims(sockets: Vec<PathBuf>, leaders: watch::Sender<Leaders>) {
    loop {
        for socket in &sockets {
            let Some((term, id)) = claim(socket).await else { continue };
            leaders.send_if_modified(|leaders| leaders.entry(term).or_default().insert(id));
        }
        sleep(Duration::from_millis(50)).await;
    }
}

/// Returns the term and id of a member if it responds and claims to be the leader.
async fn claim(socket: &Path) -> Option<(u64, String)> {
    let request = Request::new("GET", "/status").timeout(Duration::from_secs(1));
    let stream = UnixStream::connect(socket).await.ok()?;
    let answer = request.send_over(stream).await.ok().filter(|answer| answer.status == 200)?;
    let status = answer.json();
    let term = status["term"].as_u64();
    let id = status["id"].as_str();
    (status["role"] == "Leader").then(|| (term.unwrap(), id.unwrap().to_owned()))
}

#[tokio::test(start_paused = true)]
async fn five_members_serve_across_the_loss_of_two_leaders_in_a_row() {
    lose_two_leaders(5).await;
}

#[tokio::test(start_paused = true)]
async fn three_members_serve_across_the_loss_of_two_leaders_in_a_row() {
    lose_two_leaders(3).await;
}

/// Stops two leaders in a row. With three members, the first is restarted before the second is
/// stopped, to keep a quorum.
async fn lose_two_leaders(members: usize) {
    let mut cluster = Cluster::start(members).await;
    let sockets = cluster.members.iter().map(|member| member.socket.clone()).collect();
    let (sender, mut leaders) = watch::channel(Leaders::new());
    tokio::spawn(record_claims(sockets, sender));
    check(&cluster.members[0], "PUT /topic", Some(r#"{"topic":"t"}"#), DONE).await;

    let mut lost: Option<usize> = None;
    for loss in 0..3 {
        let append = Request::new("PUT", "/message")
            .header("idempotency-key", &format!("loss-{loss}"))
            .body(format!(r#"{{"topic":"t","message":{loss}}}"#));
        retry(&cluster, loss, &append).await;
        in_time(leaders.wait_for(|leaders| loss < leaders.len())).await.unwrap();

        if members == 3
            && let Some(lost) = lost.take()
        {
            let member = &mut cluster.members[lost];
            member.start().await;
            member.wait_until_ready().await;
        }
        if loss < 2 {
            let leader = cluster.leader().await;
            cluster.members[leader].stop().await;
            lost = Some(leader);
        }
    }

    // Each remaining member serves the next message, and no message is delivered twice.
    assert_eq!(cluster.running().count(), 3);
    for (number, member) in cluster.running().enumerate() {
        let taken = format!(r#"{{"success":true,"message":{number}}}"#);
        check(member, "GET /message/t", None, (200, &taken)).await;
    }

    for (term, led) in leaders.borrow().iter() {
        assert_eq!(led.len(), 1, "two leaders in term {term}: {led:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_requests_fail_in_time_and_status_works() {
    let mut cluster = Cluster::start(3).await;
    check(&cluster.members[0], "PUT /kv", Some(r#"{"before":1}"#), DONE).await;
    for member in &mut cluster.members[1..] {
        member.stop().await;
    }

    let member = &cluster.members[0];
    let calls = [
        ("PUT /kv", Some(r#"{"after":1}"#)),
        ("GET /kv/before", None),
        ("PUT /topic", Some(r#"{"topic":"t"}"#)),
        ("GET /message/t", None),
        ("POST /executeCommand", Some(r#"{"command":"SET after 1"}"#)),
    ];
    let pending = calls.map(async |(call, body)| {
        let begun = Instant::now();
        let (method, path) = call.split_once(' ').unwrap();
        (call, ask(member, method, path, body).await, begun.elapsed())
    });
    for (call, answer, took) in join_all(pending).await {
        assert_eq!(answer.status, 503, "{call}: {answer:?}");
        assert_eq!(answer.json()["success"], false);

        // The timeout of a request is 7 seconds.
        assert!((7_000..7_100).contains(&took.as_millis()), "{call}: {took:?}");
    }

    let status = ask(member, "GET", "/status", None).await.json();
    assert_ne!(status["role"], "Leader");
    assert_eq!(status["leader"], serde_json::Value::Null);
    assert_eq!(ask(member, "GET", "/livez", None).await.parts(), (200, "ok"));

    let unready = "[+]data_corruption ok\n[+]serializable_read ok\n\
                   [-]linearizable_read failed: no leader is known\n[+]non_learner ok\n\
                   [+]space ok\n\
                   [-]serving failed: the member cannot serve, because it has no leader";
    assert_eq!(ask(member, "GET", "/readyz", None).await.parts(), (503, unready));
    assert_eq!(ask(member, "GET", "/health", None).await.status, 503);
}
