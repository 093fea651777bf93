//! The indexes of commands, calls with several commands, and the local parts of a state.

use std::time::Duration;

use quorate_node::testing::Cluster;
use quorate_node::{BATCH_COMMANDS_MAX, Error, Position, StateMachine};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// The applied numbers, each with its index and its term.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Journal {
    entries: Vec<(u64, u64, u64)>,
    /// The receiver of each number, and of `None` for a gap.
    #[serde(skip)]
    feed: Option<UnboundedSender<Option<u64>>>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    #[serde(skip_deserializing)]
    Unreadable,
}

impl Journal {
    fn publish(&self, event: Option<u64>) {
        if let Some(feed) = &self.feed {
            feed.send(event).ok();
        }
    }

    fn numbers(&self) -> Vec<u64> {
        self.entries.iter().map(|entry| entry.0).collect()
    }
}

impl StateMachine for Journal {
    type Command = Command;
    type Reply = usize;

    fn apply_at(&mut self, position: Position, command: Command) -> usize {
        let Command::Add(number) = command else { unreachable!("it is never proposed") };
        self.entries.push((number, position.index, position.term));
        self.publish(Some(number));
        self.entries.len() - 1
    }

    fn on_restore(&mut self, previous: Self) {
        self.feed = previous.feed;
        self.publish(None);
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_learns_the_index_of_the_first_application() {
    let cluster = Cluster::start(3, Journal::default).await;
    let first = cluster.client().propose_indexed(Some(7), Command::Add(1)).await.unwrap();
    let term = cluster.client().node().status().term;

    for id in 1..=3 {
        cluster.restart(id).await;
        let client = cluster.node(id).client();
        assert_eq!(client.propose_indexed(Some(7), Command::Add(1)).await, Ok(first));
    }

    let entries = cluster.client().read(|journal| journal.entries.clone()).await;
    assert_eq!(entries, Ok(vec![(1, first.index, term)]));
}

#[tokio::test(start_paused = true)]
async fn the_commands_of_a_call_are_applied_once_and_in_order_under_faults() {
    let cluster = Cluster::start(3, Journal::default).await;

    let mut clients = JoinSet::new();
    for first in [0, 1000, 2000] {
        let client = cluster.client();
        clients.spawn(async move {
            let mut applied = Vec::new();
            for start in (first..first + 100).step_by(5) {
                let commands = (start..start + 5).map(Command::Add);
                applied.extend((start..).zip(client.propose_many(commands).await.unwrap()));
                sleep(Duration::from_millis(100)).await;
            }
            applied
        });
    }

    for _ in 0..5 {
        cluster.partition([cluster.leader().await]);
        let next = cluster.leader().await;
        cluster.heal();
        cluster.restart(next).await;
    }

    let calls = clients.join_all().await;
    let entries = cluster.client().read(|journal| journal.entries.clone()).await.unwrap();
    assert_eq!(entries.len(), 300);

    for applied in calls {
        assert!(applied.is_sorted_by(|earlier, later| earlier.1.index < later.1.index));
        for (number, applied) in applied {
            let (stored, index, _) = entries[applied.reply];
            assert_eq!((stored, index), (number, applied.index));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_abandoned_call_applies_none_of_its_commands() {
    let cluster = Cluster::start(3, Journal::default).await;
    let follower = cluster.leader().await % 3 + 1;
    let client = cluster.node(follower).client();
    assert_eq!(client.propose_many([]).await, Ok(Vec::new()));

    let invalid = client.propose_many([Command::Add(1), Command::Unreadable]).await;
    assert!(matches!(invalid, Err(Error::Encoding(_))), "{invalid:?}");
    assert_eq!(client.propose_many((0..).map(Command::Add)).await, Err(Error::TooMany));

    cluster.partition([follower]);
    let call = client.propose_many([2, 3].map(Command::Add));
    timeout(Duration::from_secs(5), call).await.unwrap_err();
    cluster.heal();

    // The same session then carries a call of the largest size.
    let numbers = Vec::from_iter((100..).take(BATCH_COMMANDS_MAX));
    client.propose_many(numbers.iter().copied().map(Command::Add)).await.unwrap();
    assert_eq!(client.read(Journal::numbers).await, Ok(numbers));
}

#[tokio::test(start_paused = true)]
async fn a_feed_survives_a_snapshot_and_learns_of_the_gap() {
    let (feed, mut events) = unbounded_channel();
    let new = move || Journal { entries: Vec::new(), feed: Some(feed.clone()) };
    let cluster = Cluster::start(1, new).await;

    cluster.client().propose(Command::Add(1)).await.unwrap();
    cluster.restart(1).await;
    cluster.client().propose(Command::Add(2)).await.unwrap();

    let heard = Vec::from_iter(std::iter::from_fn(|| events.try_recv().ok()));
    assert_eq!(heard, [Some(1), None, Some(2)]);
}
