//! A state on disk in real members. The simulator's profile `on-disk` covers the crashes.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_harness::ports;
use quorate_node::internal::OpenError;
use quorate_node::testing::Cluster;
use quorate_node::{
    Error, Halted, Node, NodeBuilder, OnDisk, OnDiskStateMachine, Record, StartError, WriteSnapshot,
};

use crate::open_error;

/// An idempotency key, by which a member recognizes the retry of a command.
const KEY: u128 = 7;

/// A sum in a database that outlives its member.
#[derive(Clone, Debug, Default)]
struct Sum(Arc<Mutex<Content>>);

#[derive(Clone, Debug, Default)]
struct Content {
    sum: u64,
    records: BTreeMap<u64, Vec<u8>>,
    calls: Calls,
    is_broken: bool,
}

/// The numbers of the calls that a restart should not repeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Calls {
    applies: u64,
    snapshots: u64,
    restores: u64,
}

impl OnDiskStateMachine for Sum {
    type Command = u64;
    type Reply = u64;
    /// The sum after the commands of the transaction.
    type Transaction = u64;
    type Error = io::Error;

    fn begin(&mut self) -> io::Result<u64> {
        Ok(self.0.lock().sum)
    }

    fn apply(&mut self, sum: &mut u64, amount: u64) -> io::Result<u64> {
        self.0.lock().calls.applies += 1;
        *sum += amount;
        Ok(*sum)
    }

    fn commit(&mut self, sum: u64, record: Record<'_>) -> io::Result<()> {
        let mut content = self.0.lock();
        if content.is_broken {
            return Err(io::Error::other("the volume is full"));
        }

        content.sum = sum;
        content.records.insert(record.key, record.value.to_vec());
        content.records.retain(|key, _| record.first_needed <= *key);
        Ok(())
    }

    fn records(&self) -> io::Result<Vec<Vec<u8>>> {
        Ok(self.0.lock().records.values().rev().cloned().collect())
    }

    fn has_data(&self) -> io::Result<bool> {
        Ok(self.0.lock().sum != 0)
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn snapshot(&self) -> io::Result<WriteSnapshot> {
        self.0.lock().calls.snapshots += 1;
        let sum = self.0.lock().sum;
        Ok(Box::new(move |out| out.write_all(&sum.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut sum = [0; 8];
        from.read_exact(&mut sum)?;

        let mut content = self.0.lock();
        content.calls.restores += 1;
        content.sum = u64::from_le_bytes(sum);
        Ok(())
    }
}

/// Returns the sum at `node`, after that member has applied all committed commands.
async fn sum_at(node: &Node<OnDisk<Sum>>) -> u64 {
    node.read(|database| database.0.lock().sum).await.expect("it runs")
}

/// Returns three members, with their databases.
async fn cluster() -> (Cluster<OnDisk<Sum>>, [Sum; 3]) {
    let databases: [Sum; 3] = Default::default();
    let shared = databases.clone();
    let open = move |id| OnDisk::new(shared[usize::try_from(id).expect("it is small") - 1].clone());
    (Cluster::start_with_ids(3, open).await, databases)
}

/// The data directory of a single member.
struct Single<'a> {
    dir: &'a Path,
    address: String,
}

impl<'a> Single<'a> {
    fn at(dir: &'a Path) -> Self {
        Self { dir, address: ports::free_address() }
    }

    fn builder(&self, name: &str) -> NodeBuilder {
        NodeBuilder::new(1, self.dir.join(name)).members([(1, &self.address)])
    }

    async fn start(&self, name: &str, database: &Sum) -> Result<Node<OnDisk<Sum>>, StartError> {
        self.builder(name).start(OnDisk::new(database.clone())).await
    }

    /// Adds 1 in a run that ends with a checkpoint. Returns the new sum.
    async fn add_one(&self, name: &str, database: &Sum) -> u64 {
        let node = self.start(name, database).await.expect("it starts");
        let sum = node.client().propose(1).await.expect("it runs");
        node.take_snapshot();
        assert_eq!(node.stop().await, Halted::Requested);
        sum
    }
}

#[tokio::test(start_paused = true)]
async fn a_restart_keeps_the_stored_replies_without_applying_commands_again() {
    let (cluster, databases) = cluster().await;

    // The command of each key adds 1. After each new key, every member in turn applies the command,
    // crashes, and then receives retries of the first key and the newest key. After the keys 2 and
    // 5, the members take a checkpoint, so that some restarts begin from one.
    for key in 1..=6 {
        let sum = u64::try_from(key).unwrap();
        assert_eq!(cluster.client().propose_with_key(key, 1).await, Ok(sum));

        for id in 1..=3 {
            sum_at(&cluster.node(id)).await;
            cluster.crash(id).await;
            cluster.restart(id).await;

            let client = cluster.node(id).client();
            assert_eq!(client.propose_with_key(1, 1).await, Ok(1));
            assert_eq!(client.propose_with_key(key, 1).await, Ok(sum));
            if key % 3 == 2 {
                cluster.node(id).take_snapshot();
            }
        }
    }

    // Each database has applied each of the six commands once, and has needed no snapshot.
    for database in databases {
        assert_eq!(database.0.lock().calls, Calls { applies: 6, snapshots: 0, restores: 0 });
    }
}

#[tokio::test(start_paused = true)]
async fn a_reply_that_is_too_large_for_a_record_is_lost_at_every_member() {
    /// Replies with as many letters as the sum.
    struct Letters(Sum);

    impl OnDiskStateMachine for Letters {
        type Command = u64;
        type Reply = String;
        type Transaction = u64;
        type Error = io::Error;

        fn begin(&mut self) -> io::Result<u64> {
            self.0.begin()
        }

        fn apply(&mut self, sum: &mut u64, amount: u64) -> io::Result<String> {
            Ok("x".repeat(self.0.apply(sum, amount)?.try_into().unwrap()))
        }

        fn commit(&mut self, sum: u64, record: Record<'_>) -> io::Result<()> {
            assert!(record.value.len() < 1000);
            self.0.commit(sum, record)
        }

        fn records(&self) -> io::Result<Vec<Vec<u8>>> {
            self.0.records()
        }

        fn sync(&mut self) -> io::Result<()> {
            self.0.sync()
        }

        fn snapshot(&self) -> io::Result<WriteSnapshot> {
            self.0.snapshot()
        }

        fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
            self.0.restore(from)
        }
    }

    let database = Sum::default();
    let cluster = Cluster::start(1, move || OnDisk::new(Letters(database.clone()))).await;
    let reply_bytes = 2 << 20;

    let first_reply = cluster.client().propose_with_key(KEY, reply_bytes).await;
    assert!(first_reply.is_ok());

    cluster.crash(1).await;
    cluster.restart(1).await;
    let retry = cluster.client().propose_with_key(KEY, reply_bytes).await;
    assert_eq!(retry, Err(Error::ReplyLost));
}

#[tokio::test(start_paused = true)]
async fn only_one_member_writes_a_snapshot_for_a_peer_whose_state_is_foreign() {
    let (cluster, databases) = cluster().await;
    let (other_cluster, foreign) = self::cluster().await;
    other_cluster.node(1).client().propose(1000).await.unwrap();

    // Take several checkpoints in both clusters, so that the databases no longer have the records
    // of their first commands.
    for _ in 0..4 {
        for cluster in [&cluster, &other_cluster] {
            cluster.client().propose(1).await.unwrap();
            for id in 1..=3 {
                sum_at(&cluster.node(id)).await;
                cluster.node(id).take_snapshot();
            }
        }
    }
    assert!(databases.iter().all(|database| database.0.lock().records.len() < 4));

    // Member 1 restarts with the database of the other cluster.
    cluster.client().propose_with_key(KEY, 1).await.unwrap();
    cluster.client().propose(0).await.unwrap();
    sum_at(&cluster.node(1)).await;
    cluster.crash(1).await;
    *databases[0].0.lock() = foreign[0].0.lock().clone();
    cluster.restart(1).await;

    // A snapshot from one peer restores the sum of 5, from the four commands of the loop and the
    // command with the key. The snapshot also restores the stored reply for that key.
    assert_eq!(sum_at(&cluster.node(1)).await, 5);
    assert_eq!(cluster.node(1).client().propose_with_key(KEY, 1).await, Ok(5));
    let snapshots = databases.iter().map(|database| database.0.lock().calls.snapshots);
    assert_eq!(snapshots.sum::<u64>(), 1);

    cluster.crash(1).await;
    cluster.restart(1).await;
    assert_eq!(sum_at(&cluster.node(1)).await, 5);
    assert_eq!(databases[0].0.lock().calls.restores, 1, "a restart keeps the installed state");
}

#[tokio::test(start_paused = true)]
async fn a_foreign_state_is_replaced_whether_it_is_behind_or_ahead_of_the_log() {
    // Each case has the number of commands in this cluster, and in the other one. Each command adds
    // 1 in this cluster and 1000 in the other, so the sum shows which state a member has.
    for (own_count, foreign_count) in [(0, 1), (0, 9), (3, 1), (3, 3), (3, 9)] {
        let (cluster, databases) = cluster().await;
        let (other_cluster, others) = self::cluster().await;
        for (cluster, count, amount) in
            [(&cluster, own_count, 1), (&other_cluster, foreign_count, 1000)]
        {
            for _ in 0..count {
                cluster.node(1).client().propose(amount).await.unwrap();
            }
            sum_at(&cluster.node(1)).await;
        }

        // Member 1 restarts with the database of the other cluster.
        cluster.crash(1).await;
        *databases[0].0.lock() = others[0].0.lock().clone();
        cluster.restart(1).await;

        assert_eq!(sum_at(&cluster.node(1)).await, own_count, "{foreign_count} foreign commands");
    }
}

/// A member restarts without a quorum, and still reaches the applied index of its database. If it
/// waited for a leader to confirm those entries, it could not write a snapshot meanwhile.
#[tokio::test(start_paused = true)]
async fn a_start_treats_the_commands_of_the_database_as_committed() {
    let (cluster, _databases) = cluster().await;
    cluster.client().propose(1).await.unwrap();
    sum_at(&cluster.node(1)).await;
    let applied_index = cluster.node(1).status().applied_index;

    cluster.partition([1]);
    cluster.crash(1).await;
    cluster.restart(1).await;
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;

    assert_eq!(cluster.node(1).status().applied_index, applied_index);
}

#[tokio::test]
async fn a_database_with_the_wrong_data_directory_is_refused_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let single = Single::at(dir.path());
    let [database, other] = [Sum::default(), Sum::default()];

    // The data directory "a" belongs to `database`, and "b" belongs to `other`.
    for sum in 1..=4 {
        assert_eq!(single.add_one("a", &database).await, sum);
    }
    for _ in 0..5 {
        single.add_one("b", &other).await;
    }

    // `database` fits neither an empty data directory nor "b".
    let before = format!("{database:?}");
    let error = single.start("new", &database).await.unwrap_err();
    assert!(matches!(open_error(&error), OpenError::StateWithoutLog { .. }), "{error}");
    let error = single.start("b", &database).await.unwrap_err();
    assert!(matches!(open_error(&error), OpenError::StateMismatch { .. }), "{error}");

    assert_eq!(format!("{database:?}"), before);
    assert_eq!(single.add_one("a", &database).await, 5);
}

#[tokio::test]
async fn a_backup_fills_an_empty_state_but_never_overwrites_a_later_one() {
    let dir = tempfile::tempdir().unwrap();
    let single = Single::at(dir.path());
    let backup = dir.path().join("backup");
    let database = Sum::default();

    let node = single.start("old", &database).await.unwrap();
    node.client().propose_with_key(KEY, 1).await.unwrap();
    node.backup(&backup).await.unwrap();
    node.client().propose(100).await.unwrap();
    node.stop().await;

    // The old database already has a command that is newer than the backup.
    single.builder("new").restore(&backup).unwrap();
    let error = single.start("new", &database).await.unwrap_err();
    assert!(matches!(open_error(&error), OpenError::StateAfterBackup { .. }), "{error}");
    assert_eq!(database.0.lock().sum, 101);

    // An empty database receives the backup's state and its stored replies, but only once.
    let database = Sum::default();
    for sum in [2, 3] {
        assert_eq!(single.add_one("new", &database).await, sum);
    }
    let node = single.start("new", &database).await.unwrap();
    assert_eq!(node.client().propose_with_key(KEY, 1).await, Ok(1));
    assert_eq!(database.0.lock().calls.restores, 1);
}

#[tokio::test]
async fn a_database_with_other_data_is_refused_and_left_unchanged() {
    let dir = tempfile::tempdir().unwrap();
    let single = Single::at(dir.path());
    let backup = dir.path().join("backup");

    let used = Sum::default();
    let node = single.start("used", &used).await.unwrap();
    node.client().propose(1).await.unwrap();
    node.backup(&backup).await.unwrap();
    node.stop().await;
    single.builder("restored").restore(&backup).unwrap();

    let other = Sum::default();
    other.0.lock().sum = 50;
    let before = format!("{other:?}");

    // Each directory refuses the other data, also at a second attempt, and then still works.
    for (name, own, sum) in
        [("new", Sum::default(), 1), ("restored", Sum::default(), 2), ("used", used, 2)]
    {
        for _ in 0..2 {
            let error = single.start(name, &other).await.unwrap_err();
            assert!(matches!(open_error(&error), OpenError::StateWithOtherData), "{error}");
        }

        assert_eq!(format!("{other:?}"), before);
        assert_eq!(single.add_one(name, &own).await, sum);
    }
}

#[tokio::test(start_paused = true)]
async fn a_restore_that_has_left_data_without_a_record_is_repeated() {
    let (cluster, databases) = cluster().await;
    let (other_cluster, others) = self::cluster().await;
    for cluster in [&cluster, &other_cluster] {
        cluster.node(1).client().propose(3).await.unwrap();
    }

    // With the database of another cluster, the member needs a peer's snapshot.
    cluster.crash(1).await;
    sum_at(&other_cluster.node(1)).await;
    *databases[0].0.lock() = others[0].0.lock().clone();
    cluster.restart(1).await;
    assert_eq!(sum_at(&cluster.node(1)).await, 3);
    assert_eq!(databases[0].0.lock().calls.restores, 1);

    // A restore that renames a file without records leaves this state if the member then crashes.
    cluster.crash(1).await;
    databases[0].0.lock().records.clear();
    cluster.restart(1).await;

    assert_eq!(sum_at(&cluster.node(1)).await, 3);
    assert_eq!(databases[0].0.lock().calls.restores, 2);
}

#[tokio::test]
async fn a_failure_of_the_database_stops_the_member_and_loses_no_command() {
    let dir = tempfile::tempdir().unwrap();
    let single = Single::at(dir.path());
    let database = Sum::default();
    database.0.lock().is_broken = true;

    let node = single.start("a", &database).await.unwrap();
    assert_eq!(node.client().propose(10).await, Err(Error::Stopped));
    let reason = node.stopped().await.to_string();
    assert!(reason.contains("`commit`"), "{reason}");
    assert!(reason.contains("the volume is full"), "{reason}");

    // After the repair, the member applies the failed command from its log.
    database.0.lock().is_broken = false;
    assert_eq!(single.add_one("a", &database).await, 11);
}
