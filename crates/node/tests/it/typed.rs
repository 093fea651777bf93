//! Tests of typed state machines, their client, backups and the shared port.

use std::path::Path;
use std::time::Duration;

use axum::routing::get;
use futures_util::StreamExt;
use futures_util::future::join_all;
use quorate_harness::ports;
use quorate_node::internal::raw;
use quorate_node::testing::Cluster;
use quorate_node::{
    BackupError, ConfigError, Error, Halted, Node, NodeBuilder, SharedPort, StartError,
    StateMachine,
};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);
const SECRET: &str = "sixteen or more bytes";

/// An idempotency key, by which a member recognizes the retry of a command.
const KEY: u128 = 7;

#[derive(Clone, Default, Serialize, Deserialize)]
struct List(Vec<u64>);

#[derive(Serialize, Deserialize)]
enum Change {
    Push(u64),
    /// Returns this number of letters.
    Letters(usize),
    #[serde(skip_deserializing)]
    Unreadable,
}

impl StateMachine for List {
    type Command = Change;
    type Reply = String;

    fn apply(&mut self, change: Change) -> String {
        match change {
            Change::Push(number) => self.0.push(number),
            Change::Letters(count) => return "x".repeat(count),
            Change::Unreadable => unreachable!("it is never proposed"),
        }
        self.0.len().to_string()
    }
}

async fn list(node: &Node<List>) -> Vec<u64> {
    timeout(TIMEOUT, node.read(|list| list.0.clone())).await.expect("in time").expect("it runs")
}

#[tokio::test(start_paused = true)]
async fn each_command_is_applied_once_under_restarts_and_partitions() {
    let cluster = Cluster::start(3, List::default).await;

    // Ten clients together push each number below 1000 once.
    let mut clients = JoinSet::new();
    for first in 0..10 {
        let client = cluster.client();
        clients.spawn(async move {
            let mut replies = Vec::new();
            for number in (first..1000).step_by(10) {
                replies.push((client.propose(Change::Push(number)).await.unwrap(), number));
                sleep(Duration::from_millis(20)).await;
            }
            replies
        });
    }

    // Meanwhile, each leader is isolated, and its successor restarts.
    for _ in 0..10 {
        let leader = cluster.leader().await;
        cluster.partition([leader]);
        let next = cluster.leader().await;
        cluster.heal();
        cluster.restart(next).await;
    }

    let replies = timeout(TIMEOUT, clients.join_all()).await.unwrap().concat();
    let list = list(&cluster.node(1)).await;
    assert_eq!(list.len(), 1000);

    // Each reply is the length of the list just after its number was pushed.
    for (reply, number) in replies {
        assert_eq!(list[reply.parse::<usize>().unwrap() - 1], number);
    }
}

#[tokio::test(start_paused = true)]
async fn all_calls_succeed_even_past_the_limits_of_a_member() {
    let client = Cluster::start(1, List::default).await.client();
    let push = |number| {
        let client = client.clone();
        async move { client.propose(Change::Push(number)).await }
    };

    // So many calls exceed a member's limit on pending proposals, and the number of sessions.
    let call_count = 17_000;
    let calls: JoinSet<_> = (0..call_count).map(push).collect();
    let results = calls.join_all().await;

    assert!(results.iter().all(Result::is_ok));
    assert_eq!(client.read(|list| list.0.len() as u64).await, Ok(call_count));
    assert!(client.node().status().last_index < call_count + 10, "no call was repeated");
}

#[tokio::test(start_paused = true)]
async fn a_repeated_key_gets_the_first_reply_even_with_another_command() {
    let cluster = Cluster::start(3, List::default).await;

    // Send two different commands with the same key to each member, and then restart the next
    // member. Only the very first command is applied, so each reply is a list length of 1.
    for id in 1..=3 {
        let client = cluster.node(id).client();
        assert_eq!(client.propose_with_key(KEY, Change::Push(5)).await.unwrap(), "1");
        assert_eq!(client.propose_with_key(KEY, Change::Push(6)).await.unwrap(), "1");
        cluster.restart(id % 3 + 1).await;
    }

    let client = cluster.client();
    assert_eq!(client.read(|list| list.0.clone()).await, Ok(vec![5]));
}

#[tokio::test(start_paused = true)]
async fn a_retry_fails_if_the_first_reply_was_too_large_to_keep() {
    let cluster = Cluster::start(3, List::default).await;
    let client = cluster.client();

    // A member keeps replies of at most 1 MiB.
    let reply_bytes = 2 << 20;
    let first_reply = client.propose_with_key(KEY, Change::Letters(reply_bytes)).await;
    assert!(first_reply.is_ok());

    let retry = client.propose_with_key(KEY, Change::Letters(reply_bytes)).await;
    assert_eq!(retry, Err(Error::ReplyLost));
}

#[tokio::test(start_paused = true)]
async fn a_proposed_command_that_cannot_be_decoded_is_refused() {
    let node = Cluster::start(1, List::default).await.node(1);

    // The member refuses a command that it cannot decode itself, and keeps running.
    let refused = node.client().propose(Change::Unreadable).await;
    assert!(matches!(refused, Err(Error::Encoding(_))), "{refused:?}");
    assert_eq!(node.client().propose(Change::Push(1)).await.unwrap(), "1");
}

#[tokio::test(start_paused = true)]
async fn an_error_has_an_id_as_the_program_wrote_it() {
    let node = Cluster::start(1, List::default).await.node(1);

    let error = node.remove(17).await.unwrap_err().to_string();
    assert!(error.contains("no member 17;"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_committed_command_that_cannot_be_decoded_stops_the_member() {
    let node = Cluster::start(1, List::default).await.node(1);

    // Commit a variant that `Change` lacks, as a newer version would. The bytes encode its name,
    // `Clear`.
    let result = raw(&node).propose(&b"\xa5Clear"[..]).await;

    assert!(result.is_err());
    let Halted::Failed(reason) = node.stopped().await else { panic!("it must fail") };
    assert!(reason.contains("unknown variant `Clear`"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn the_stream_reports_each_leader_and_ends_with_the_member() {
    let cluster = Cluster::start(3, List::default).await;
    let old = cluster.leader().await;
    let follower = old % 3 + 1;
    let mut leaders = cluster.node(follower).leadership_changes().map(|change| change.leader);
    assert_eq!(leaders.next().await, Some(Some(old)));

    // The stream reports the next leader, possibly after a time without one.
    cluster.stop(old).await;
    let new = cluster.leader().await;
    while leaders.next().await.unwrap() != Some(new) {}

    // The stream ends when its member stops.
    cluster.stop(follower).await;
    timeout(TIMEOUT, leaders.count()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_test_without_a_majority_fails_instead_of_hanging() {
    let cluster = Cluster::start(2, List::default).await;
    cluster.stop(1).await;

    let call = tokio::spawn(async move { cluster.client().propose(Change::Push(1)).await });

    let panic = call.await.unwrap_err().to_string();
    assert!(panic.contains("restart or heal a majority"), "{panic}");
}

/// Returns a function that creates the builder of each member of a cluster with `count` members.
fn members(dir: &Path, count: usize) -> impl Fn(u64) -> NodeBuilder {
    let addresses: Vec<_> = (0..count).map(|_| ports::free_address()).collect();
    move |id| NodeBuilder::new(id, dir.join(id.to_string())).members((1..).zip(&addresses))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_founds_a_cluster_of_another_size() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let cluster = Cluster::start(5, List::default).await;
    cluster.restart(cluster.leader().await).await;

    // The backup of five members has the numbers 1 and 2, but not 99.
    cluster.client().propose(Change::Push(1)).await.unwrap();
    cluster.client().propose_with_key(KEY, Change::Push(2)).await.unwrap();
    cluster.node(2).backup(&file).await.unwrap();
    cluster.client().propose(Change::Push(99)).await.unwrap();

    // Three members start from the backup.
    let member = members(dir.path(), 3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        member(id).restore(&file).unwrap();
        member(id).restore(&file).expect("an unused restore can be repeated");
        nodes.push(member(id).start(List::default()).await.unwrap());
    }

    // The new cluster has the state, recognizes the retry, and accepts commands.
    assert_eq!(list(&nodes[2]).await, [1, 2]);
    assert_eq!(nodes[0].client().propose_with_key(KEY, Change::Push(2)).await.unwrap(), "2");
    assert_eq!(nodes[1].client().propose(Change::Push(3)).await.unwrap(), "3");

    // A data directory that was used cannot be restored again, and keeps its data.
    nodes[0].stop().await;
    let refused = member(1).restore(&file);
    assert!(matches!(refused, Err(BackupError::NotEmpty(_))), "{refused:?}");
    let restarted = member(1).start(List::default()).await.unwrap();
    assert_eq!(list(&restarted).await, [1, 2, 3]);
}

#[tokio::test]
async fn a_damaged_backup_is_refused_before_anything_is_written() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    Cluster::start(1, List::default).await.node(1).backup(&file).await.unwrap();
    let intact = std::fs::read(&file).unwrap();
    let member = members(dir.path(), 1)(1);

    // At each position, flip a bit or truncate the file.
    for position in 0..intact.len() {
        let mut flipped = intact.clone();
        flipped[position] ^= 1;
        for damaged in [&flipped, &intact[..position]] {
            std::fs::write(&file, damaged).unwrap();
            let result = member.restore(&file);
            assert!(matches!(result, Err(BackupError::File { .. })), "{position}");
        }
    }

    assert!(!dir.path().join("1").exists());
}

/// Starts a web server with its own page and the routes of a shared port. Returns its address and
/// that port.
async fn serve(secret: &str) -> (String, SharedPort) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("it is bound").to_string();
    let port = SharedPort::new(secret);
    let routes = axum::Router::new().route("/", get(async || "own page")).merge(port.routes());
    tokio::spawn(axum::serve(listener, routes).into_future());
    (address, port)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_share_the_ports_of_their_programs_and_restart_behind_them() {
    let dir = tempfile::tempdir().unwrap();
    let (addresses, ports): (Vec<_>, Vec<_>) =
        join_all([SECRET; 3].map(serve)).await.into_iter().unzip();
    let start = async |id: u64| {
        let member = NodeBuilder::new(id, dir.path().join(id.to_string()));
        let member = member.shared_port(&ports[usize::try_from(id).unwrap() - 1]);
        member.members((1..).zip(&addresses)).start(List::default()).await.unwrap()
    };
    let mut nodes = vec![start(1).await, start(2).await, start(3).await];

    // Each member restarts in turn, while the other two commit a command.
    for id in 1..=3 {
        join_all(nodes.iter().map(list)).await;
        nodes.remove(0).stop().await;
        timeout(TIMEOUT, nodes[0].client().propose(Change::Push(id))).await.unwrap().unwrap();
        nodes.push(start(id).await);
    }

    // A fourth member joins through a shared port.
    let new = |id: u64| NodeBuilder::new(id, dir.path().join(id.to_string()));
    let (address, port) = serve(SECRET).await;
    nodes[0].add_learner(4, &address).await.unwrap();
    let joining = new(4).members([(4, &address)]).join(&addresses).shared_port(&port);
    let fourth = joining.start(List::default()).await.unwrap();
    assert_eq!(list(&fourth).await, [1, 2, 3]);

    // Two members cannot use the same port.
    let second = new(5).members([(5, &address)]).shared_port(&ports[0]).start(List::default());
    let refusal = second.await.unwrap_err().to_string();
    assert!(refusal.contains("another member uses"), "{refusal}");

    // The program's own page is still served.
    let mut page = String::new();
    let mut stream = TcpStream::connect(&addresses[0]).await.unwrap();
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
    stream.read_to_string(&mut page).await.unwrap();
    assert!(page.ends_with("own page"), "{page}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_secret_and_missing_routes_are_reported() {
    let dir = tempfile::tempdir().unwrap();

    // Member 1 has the right secret.
    let first_address = ports::free_address();
    let port = SharedPort::new(SECRET);
    let server = tonic::transport::Server::builder().add_routes(port.routes().into());
    tokio::spawn(server.serve(first_address.parse().unwrap()));

    // Member 2 has another secret.
    let (second_address, wrong_port) = serve("sixteen or more bytez").await;

    // The server at the address of member 3 lacks the routes.
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let third_address = listener.local_addr().unwrap().to_string();
    tokio::spawn(axum::serve(listener, axum::Router::new()).into_future());

    let start = |id: u64, port| {
        let member = NodeBuilder::new(id, dir.path().join(id.to_string())).shared_port(port);
        member
            .members([(1, &first_address), (2, &second_address), (3, &third_address)])
            .start(List::default())
    };

    // Member 1 cannot start with a secret that is too short.
    let short = SharedPort::new("short");
    let refused = start(1, &short).await.unwrap_err();
    assert!(matches!(refused, StartError::Config(ConfigError::SecretTooShort)), "{refused}");

    // Member 2 calls members 1 and 3. Each call fails with the reason, once the first attempt to
    // connect to that member has failed.
    let _first = start(1, &port).await.unwrap();
    let second = start(2, &wrong_port).await.unwrap();
    let rejected = async {
        for (id, reason) in [(1, "the secret is wrong"), (3, "has no peer service")] {
            while !second.call(id, "".into()).await.unwrap_err().to_string().contains(reason) {
                tokio::task::yield_now().await;
            }
        }
    };
    timeout(TIMEOUT, rejected).await.unwrap();
    assert_eq!(second.status().leader, None);
}

#[tokio::test(start_paused = true)]
async fn a_proposal_is_not_sent_again_after_its_caller_has_given_up() {
    let cluster = Cluster::start(3, List::default).await;
    let follower = cluster.leader().await % 3 + 1;
    let node = cluster.node(follower);
    node.client().propose(Change::Push(1)).await.unwrap();

    // Two proposals time out at the isolated follower. It forwards the first one, which the
    // partition drops. By the time of the second one, it knows no leader. Neither may be sent after
    // the partition ends.
    cluster.partition([follower]);
    for number in [2, 3] {
        timeout(Duration::from_secs(5), node.client().propose(Change::Push(number)))
            .await
            .unwrap_err();
    }

    cluster.heal();
    node.client().propose(Change::Push(4)).await.unwrap();
    assert_eq!(list(&node).await, [1, 4]);
}

#[tokio::test(start_paused = true)]
async fn a_wait_survives_restarts_elections_and_a_long_time() {
    let cluster = Cluster::start(3, List::default).await;
    let leader = cluster.leader().await;
    let follower = leader % 3 + 1;
    let other_follower = follower % 3 + 1;

    // Two clients wait for the list to have a second number.
    let second = |list: &List| list.0.get(1).copied();
    let waits = [cluster.client(), cluster.node(follower).client()]
        .map(|client| tokio::spawn(async move { client.wait_for(second).await }));

    // The list has only one number during the restarts, so both clients keep waiting.
    cluster.client().propose(Change::Push(1)).await.unwrap();
    cluster.restart(leader).await;
    cluster.crash(other_follower).await;
    cluster.restart(other_follower).await;
    sleep(TIMEOUT).await;
    assert!(!waits.iter().any(|wait| wait.is_finished()));

    // The follower learns of the change only after the partition.
    cluster.partition([follower]);
    cluster.client().propose(Change::Push(7)).await.unwrap();
    cluster.heal();
    for wait in waits {
        assert_eq!(timeout(TIMEOUT, wait).await.unwrap().unwrap(), Ok(7));
    }
}

#[tokio::test(start_paused = true)]
async fn a_wait_ends_with_its_member() {
    let cluster = Cluster::start(1, List::default).await;
    let client = cluster.node(1).client();
    let wait = tokio::spawn(async move { client.wait_for(|_| None::<()>).await });

    sleep(TIMEOUT).await;
    cluster.stop(1).await;
    assert_eq!(wait.await.unwrap(), Err(Error::Stopped));
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_waits_only_until_its_member_has_caught_up_once() {
    let cluster = Cluster::start(3, List::default).await;
    let stale_length =
        async || timeout(TIMEOUT, cluster.node(1).stale_read(|list| list.0.len())).await.ok();
    cluster.node(1).client().propose(Change::Push(1)).await.unwrap();

    // Member 1 restarts without a leader, so it cannot apply the command that it applied before.
    cluster.crash(1).await;
    cluster.partition([1]);
    cluster.restart(1).await;
    assert_eq!(stale_length().await, None, "the log is not replayed yet");

    // Member 1 restarts with a leader, and catches up without any request. A stale read then
    // succeeds even in a partition.
    cluster.heal();
    cluster.crash(1).await;
    cluster.restart(1).await;
    sleep(TIMEOUT).await;
    cluster.partition([1]);
    assert_eq!(stale_length().await, Some(Ok(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_replicates_while_one_of_its_queries_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let member = members(dir.path(), 2);
    let one = member(1).start(List::default()).await.unwrap();
    let two = member(2).start(List::default()).await.unwrap();

    // A query blocks member 1 until `release` is dropped.
    let (begin, has_begun) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let query = tokio::spawn(async move {
        let block = move |_: &List| begin.send(()).map(|()| released.recv().ok());
        one.read(block).await
    });
    has_begun.await.unwrap();

    // This commit needs both members, so it proves that member 1 still replicates.
    timeout(TIMEOUT, two.client().propose(Change::Push(1))).await.unwrap().unwrap();

    drop(release);
    assert!(query.await.unwrap().is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_test_can_add_crash_and_wipe_members() {
    let cluster = Cluster::start(3, List::default).await;
    cluster.client().propose(Change::Push(1)).await.unwrap();
    assert_eq!(cluster.add().await, 4);

    // Two members lose their data in turn. Each catches up, and then regains its vote.
    for id in [4, 1] {
        cluster.wipe(id).await;
        cluster.restart(id).await;
        assert_eq!(list(&cluster.node(id)).await, [1]);
        while cluster.node(id).status().awaits_vote {
            sleep(Duration::from_millis(100)).await;
        }
    }

    // Commit without member 2. The other three are a majority only if both wiped members vote
    // again.
    cluster.crash(2).await;
    cluster.client().propose(Change::Push(2)).await.unwrap();
    cluster.restart(2).await;
    assert_eq!(list(&cluster.node(2)).await, [1, 2]);
}
