//! The life of a member: its runtime, its start, its snapshots and its stop.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_harness::ports;
use quorate_node::{Halted, Node, NodeBuilder, StateMachine, WriteSnapshot};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::task::yield_now;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A counter with a snapshot format of its own, whose writer a test controls.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    count: u64,
    #[serde(skip)]
    writer: Option<Writer>,
}

/// The control of the snapshots. Each reports its beginning, and then waits for its result.
#[derive(Clone)]
struct Writer {
    begun: UnboundedSender<()>,
    results: Arc<Mutex<Receiver<io::Result<()>>>>,
}

impl StateMachine for Counter {
    type Command = ();
    type Reply = u64;

    fn apply(&mut self, (): ()) -> u64 {
        self.count += 1;
        self.count
    }

    fn write_snapshot(&self) -> WriteSnapshot {
        let Self { count, writer } = self.clone();
        Box::new(move |out| {
            if let Some(Writer { begun, results }) = writer {
                begun.send(()).ok();
                results.lock().recv().map_err(io::Error::other)??;
            }
            write!(out, "{count}")
        })
    }

    fn read_snapshot(&mut self, from: &mut dyn Read) -> io::Result<()> {
        self.count = io::read_to_string(from)?.parse().map_err(io::Error::other)?;
        Ok(())
    }
}

/// The directory and the address of one member.
struct Site {
    dir: TempDir,
    address: String,
}

impl Site {
    fn new() -> Self {
        Self { dir: tempfile::tempdir().expect("it is created"), address: ports::free_address() }
    }

    fn builder(&self) -> NodeBuilder {
        NodeBuilder::new(1, self.dir.path().join("1")).members([(1, &self.address)])
    }

    async fn start(&self, counter: Counter) -> Node<Counter> {
        self.builder().start(counter).await.expect("it starts")
    }
}

/// Proposes ten commands at once, so that they are answered in a batch. Returns the new count.
async fn count_ten(node: &Node<Counter>) -> u64 {
    let client = node.client();
    let replies = timeout(TIMEOUT, join_all((0..10).map(|_| client.propose(())))).await;
    let replies = replies.expect("in time").into_iter();
    replies.map(|reply| reply.expect("it runs")).max().expect("there are replies")
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("it is created")
}

#[test]
fn a_member_answers_while_its_first_runtime_is_idle_and_after_its_end() {
    let site = Site::new();
    let first = runtime();
    let node = first.block_on(site.start(Counter::default()));
    assert_eq!(first.block_on(count_ten(&node)), 10);

    assert_eq!(runtime().block_on(count_ten(&node)), 20);

    assert_eq!(first.block_on(count_ten(&node)), 30);
    drop(first);
    assert_eq!(runtime().block_on(count_ten(&node)), 40);
    assert_eq!(runtime().block_on(node.stop()), Halted::Requested);
}

#[tokio::test]
async fn a_start_right_after_a_drop_works() {
    let site = Site::new();
    for round in 1..=5 {
        let node = site.start(Counter::default()).await;
        assert_eq!(count_ten(&node).await, 10 * round);
    }
}

#[tokio::test]
async fn a_cancelled_start_leaves_nothing_running() {
    let site = Site::new();
    let absent = ports::free_address();

    // A single member opens its log at once. A founder first asks its peers, on its own port.
    let founder = || NodeBuilder::new(1, site.dir.path().join("founder"));
    let founder = || founder().members([(1, &site.address), (2, &absent)]);

    for polls in 1..=4 {
        for builder in [site.builder(), founder()] {
            let mut start = Box::pin(builder.start(Counter::default()));
            for _ in 0..polls {
                if start.as_mut().now_or_never().is_some() {
                    break;
                }
                yield_now().await;
            }
            drop(start);

            timeout(TIMEOUT, site.start(Counter::default())).await.unwrap().stop().await;
        }
    }
}

#[tokio::test]
async fn a_stop_does_not_wait_for_a_snapshot_that_never_ends() {
    let site = Site::new();
    let (begun, mut has_begun) = unbounded_channel();
    let (_results, receiver) = channel();
    let writer = Some(Writer { begun, results: Arc::new(Mutex::new(receiver)) });
    let node = site.start(Counter { count: 0, writer }).await;
    count_ten(&node).await;

    node.take_snapshot();
    has_begun.recv().await;
    assert_eq!(timeout(TIMEOUT, node.stop()).await, Ok(Halted::Requested));

    // The abandoned writer still runs, and does not disturb the next member.
    assert_eq!(count_ten(&site.start(Counter::default()).await).await, 20);
}

#[tokio::test]
async fn a_cancelled_backup_does_not_replace_a_later_one() {
    let site = Site::new();
    let file = site.dir.path().join("backup");
    let (begun, mut has_begun) = unbounded_channel();
    let (results, receiver) = channel();
    let writer = Some(Writer { begun, results: Arc::new(Mutex::new(receiver)) });
    let node = site.start(Counter { count: 0, writer }).await;

    tokio::select! {
        result = node.backup(&file) => panic!("the writer waits, but the call ended: {result:?}"),
        _ = has_begun.recv() => {}
    }
    count_ten(&node).await;

    let release = async {
        for _ in 0..10 {
            node.linearize().await.unwrap();
        }
        assert!(has_begun.is_empty(), "the second backup has overtaken the first");
        (0..2).for_each(|_| results.send(Ok(())).unwrap());
    };
    tokio::join!(node.backup(&file), release).0.unwrap();

    let restored = Site::new();
    restored.builder().restore(&file).unwrap();
    assert_eq!(count_ten(&restored.start(Counter::default()).await).await, 20);
}

#[tokio::test]
async fn a_failed_snapshot_shows_in_the_status_until_one_succeeds() {
    let site = Site::new();
    let (begun, _) = unbounded_channel();
    let (results, receiver) = channel();
    let writer = Some(Writer { begun, results: Arc::new(Mutex::new(receiver)) });
    let node = site.start(Counter { count: 0, writer }).await;

    for result in [Err(io::Error::other("out of ink")), Ok(())] {
        let fails = result.is_err();
        count_ten(&node).await;
        results.send(result).unwrap();
        node.take_snapshot();

        let shown = async {
            while node.status().snapshot_failed != fails {
                node.linearize().await.unwrap();
            }
        };
        timeout(TIMEOUT, shown).await.unwrap();
        assert_eq!(node.snapshot_error().is_some_and(|cause| cause.contains("out of ink")), fails);
    }

    // The next start reads the snapshot in the counter's own format.
    node.stop().await;
    assert_eq!(count_ten(&site.start(Counter::default()).await).await, 30);
}
