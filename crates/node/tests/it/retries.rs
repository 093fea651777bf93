//! The calls of a member whose snapshot covers their commands.

use quorate_node::internal::testing::Network;
use quorate_node::{Bytes, Node, SnapshotPolicy, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, yield_now};

/// The number of commands.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    count: u64,
    #[serde(skip)]
    is_restored: bool,
}

impl StateMachine for Counter {
    type Command = Bytes;
    type Reply = u64;

    fn apply(&mut self, _padding: Bytes) -> u64 {
        self.count += 1;
        self.count
    }

    fn on_restore(&mut self, _: Self) {
        self.is_restored = true;
    }
}

/// Starts three members that keep little of their logs. Returns the leader and a follower first.
async fn start(network: &Network) -> Vec<Node<Counter>> {
    let mut snapshots = SnapshotPolicy::default();
    snapshots.log_bytes = 1 << 20;
    snapshots.trailing_bytes = 0;

    let mut nodes = Vec::new();
    for id in 1..=3 {
        let builder = network.builder(id).snapshots(snapshots);
        nodes.push(builder.start(Counter::default()).await.expect("it starts"));
    }
    for node in &nodes {
        node.stale_read(|_| ()).await.expect("it catches up");
    }

    nodes.sort_by_key(|node| node.status().leader != Some(node.id()));
    nodes
}

#[tokio::test(start_paused = true)]
async fn each_call_receives_its_own_reply_after_a_snapshot_has_covered_its_command() {
    const CALLS: u64 = 3000;

    let network = Network::new(3);
    let nodes = start(&network).await;
    let [leader, follower, _] = &nodes[..] else { unreachable!() };

    let before = leader.status().last_index;
    let call = |_| {
        let client = follower.client();
        async move { client.propose(Bytes::new()).await.unwrap() }
    };
    let calls: JoinSet<_> = (0..CALLS).map(call).collect();

    // Cut the follower off once the leader has its first commands.
    while leader.status().last_index == before {
        yield_now().await;
    }
    network.partition([follower.id()]);

    // The leader compacts only whole files of 32 MiB.
    for _ in 0..6 {
        leader.client().propose(vec![0; 12 << 20].into()).await.unwrap();
    }
    network.partition([]);

    let mut replies = calls.join_all().await;
    replies.sort_unstable();
    replies.dedup();
    assert_eq!(replies.len() as u64, CALLS);
    assert_eq!(replies[0], 1, "the first command precedes the leader's");

    let state = follower.read(|counter| (counter.count, counter.is_restored)).await;
    assert_eq!(state, Ok((CALLS + 6, true)));
}
