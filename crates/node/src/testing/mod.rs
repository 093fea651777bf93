//! Clusters in one process, for the tests of your own service. It needs the feature `testing`.
//!
//! The members run the production code as tasks of the test's runtime. Their disks and their
//! network are in memory.
//!
//! With `#[tokio::test(start_paused = true)]`, elections take no real time.

mod ledger;
mod upgrade;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_replica::typed::{StateMachine, Typed};
use tokio::time::{Instant, sleep, timeout};

use self::ledger::Ledger;
use crate::handle::client::Target;
use crate::handle::failover::{Failover, TEST_TIMEOUT};
use crate::platform::Platform;
use crate::platform::host::MemoryHost;
use crate::platform::network::Network;
use crate::{Client, Halted, MemberKind, Node, NodeBuilder, Timing};

/// The timers of a test cluster.
const TIMING: Timing = Timing::new(Duration::from_millis(20), Duration::from_millis(200));

/// A cluster whose members a test can stop, crash, add and partition. Their ids start at 1.
///
/// The methods panic if an id is unknown, if a member has failed, or after 30 s without a majority.
///
/// The test also fails if the members would diverge. They compare their replies, and each applies
/// every command a second time, to a copy that it has restored from a snapshot.
pub struct Cluster<M: StateMachine> {
    network: Network,
    ledger: Ledger,
    members: Failover<M>,
    client: Client<M>,
    new: Box<dyn Fn(u64) -> M + Send + Sync>,
}

impl<M: StateMachine> Cluster<M> {
    /// Starts `size` members, and waits until each of them serves. `new` returns the initial state,
    /// and is called at each start of a member.
    pub async fn start(size: u64, new: impl Fn() -> M + Send + Sync + 'static) -> Self {
        Self::start_with_ids(size, move |_| new()).await
    }

    /// Like [`Self::start`], but `new` receives the member's id. Use it for a state on disk, so
    /// that each member opens its own database again.
    pub async fn start_with_ids(size: u64, new: impl Fn(u64) -> M + Send + Sync + 'static) -> Self {
        let network = Network::new(size);
        let ledger = Ledger::default();

        let mut nodes = Vec::new();
        for id in 1..=size {
            let machine = Typed::audited(new(id), ledger.clone());
            nodes.push(start(&network, id, machine).await);
        }

        // Wait for the members only after starting all of them, because the first election needs
        // every founder.
        for node in &nodes {
            node.linearize().await.expect("a new cluster serves");
        }

        let members = Failover::new(nodes);
        let client = Client::new(Target::TestCluster(members.clone()), Arc::default());
        Self { network, ledger, members, client, new: Box::new(new) }
    }

    /// Returns a client that moves to another member if its member stops or does not reply. Its
    /// calls wait while no majority is connected, and panic after 30 s.
    #[must_use]
    pub fn client(&self) -> Client<M> {
        self.client.clone()
    }

    /// Returns a member. After its restart, call this method again.
    #[must_use]
    pub fn node(&self, id: u64) -> Node<M> {
        let position = self.network.position(id);
        self.members.nodes()[position].clone()
    }

    /// Waits for a leader that a majority follows, and returns its id.
    pub async fn leader(&self) -> u64 {
        let begun = Instant::now();
        while begun.elapsed() < TEST_TIMEOUT {
            for id in self.network.ids() {
                let node = self.node(id);
                assert_not_failed(id, node.raw.halted());

                if is_confirmed_leader(&node).await {
                    return id;
                }
            }
            sleep(TIMING.heartbeat_interval).await;
        }

        panic!("no leader for {TEST_TIMEOUT:?}; restart or heal a majority");
    }

    /// Stops a member, and keeps its disk. The member first writes a snapshot, so that its restart
    /// tests your snapshots.
    pub async fn stop(&self, id: u64) {
        stop(id, &self.node(id)).await;
    }

    /// Stops a member at once, without a snapshot or a sync of your database. Its restart replays
    /// the log since the last snapshot.
    pub async fn crash(&self, id: u64) {
        assert_not_failed(id, Some(self.node(id).raw.crash().await));
    }

    /// Crashes a member, and empties its data directory. After its restart, it catches up from the
    /// others. If its state is on disk, delete that too before the restart.
    pub async fn wipe(&self, id: u64) {
        self.crash(id).await;
        self.network.set_empty_disk(id);
    }

    /// Starts a member from its disk. If the member is running, it is stopped first.
    pub async fn restart(&self, id: u64) {
        self.stop(id).await;

        let node = self.start_member(id).await;
        let position = self.network.position(id);
        self.members.nodes()[position] = node;
    }

    /// Adds and starts a new member, and waits until it is a voter. Returns its id.
    pub async fn add(&self) -> u64 {
        let id = self.network.ids().len() as u64 + 1;
        let leader = self.node(self.leader().await);
        if let Err(error) = leader.add_voter(id, &address_of(id)).await {
            panic!("member {id} cannot be added: {error}");
        }

        self.network.set_empty_disk(id);
        let node = self.start_member(id).await;
        self.members.nodes().push(node.clone());

        let begun = Instant::now();
        while node.status().member_kind != MemberKind::Voter || node.status().applied_index == 0 {
            assert_not_failed(id, node.raw.halted());
            assert!(begun.elapsed() < TEST_TIMEOUT, "member {id} does not become a voter");
            sleep(TIMING.heartbeat_interval).await;
        }
        id
    }

    async fn start_member(&self, id: u64) -> Node<M> {
        let machine = Typed::audited((self.new)(id), self.ledger.clone());
        start(&self.network, id, machine).await
    }

    /// Separates `group` from the other members, and ends any earlier partition.
    pub fn partition(&self, group: impl IntoIterator<Item = u64>) {
        self.network.partition(group);
    }

    /// Ends the partition.
    pub fn heal(&self) {
        self.network.partition([]);
    }
}

impl<M: StateMachine> Drop for Cluster<M> {
    /// Fails the test if the members have diverged. A diverged member stops, which a test that
    /// never uses that member would miss.
    fn drop(&mut self) {
        // Do not panic during another panic, because that would abort the process.
        if let Some(divergence) = self.ledger.divergence()
            && !std::thread::panicking()
        {
            panic!("{divergence}");
        }
    }
}

impl<M: StateMachine> fmt::Debug for Cluster<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Cluster").field(&self.members.nodes()).finish()
    }
}

impl Network {
    /// Returns the settings that start or restart a member. Its election timeout is 200 ms. A
    /// member that is no founder joins through all others.
    pub fn builder(&self, id: u64) -> NodeBuilder {
        let mut builder = NodeBuilder::new(id, "").timing(TIMING);
        builder = if self.founders.contains(&id) {
            builder.members(self.founders.iter().map(|id| (*id, address_of(*id))))
        } else {
            let contacts = self.ids().into_iter().filter(|other| *other != id);
            builder.members([(id, address_of(id))]).join(contacts.map(address_of))
        };

        let host = MemoryHost { network: self.clone(), root: self.disk_of(id) };
        builder.platform = Platform::Memory(host);
        builder
    }
}

/// Returns the peer address of a member.
fn address_of(id: u64) -> String {
    format!("member-{id}:1")
}

async fn start<M: StateMachine>(network: &Network, id: u64, machine: Typed<M>) -> Node<M> {
    let started = network.builder(id).start_typed(machine).await;
    started.unwrap_or_else(|error| panic!("member {id} cannot start: {error}"))
}

/// Stops a member after a snapshot.
async fn stop<M: StateMachine>(id: u64, node: &Node<M>) {
    // Write a trial snapshot, so that an error fails the test. The member itself would only log the
    // error, and restart from its log.
    if let Ok(write) =
        node.raw.stale_read(|sessions| sessions.machine().machine().write_snapshot()).await
        && let Err(error) = write(&mut std::io::sink())
    {
        panic!("member {id} cannot write a snapshot: {error}");
    }

    node.take_snapshot();
    assert_not_failed(id, Some(node.stop().await));
}

/// Returns whether `node` leads, and a majority follows it.
async fn is_confirmed_leader<M: StateMachine>(node: &Node<M>) -> bool {
    let is_leader = || node.raw.leadership().borrow().is_leader;
    if !is_leader() {
        return false;
    }

    // Confirm the role with a read, which a leader that is cut off cannot complete. Then check the
    // role again, because the read also succeeds if the member has become a follower.
    let read = timeout(TIMING.election_timeout, node.linearize()).await;
    read == Ok(Ok(())) && is_leader()
}

/// Fails the test if the member `id` has halted because of a failure.
fn assert_not_failed(id: u64, halted: Option<Halted>) {
    if let Some(Halted::Failed(reason)) = halted {
        panic!("member {id} has failed: {reason}");
    }
}
