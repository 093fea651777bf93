//! Rolling upgrades of a typed state machine.

use std::ffi::OsStr;
use std::path::Path;
use std::time::Duration;
use std::{env, fs};

use quorate_harness::ports;
use quorate_node::internal::OpenError;
use quorate_node::internal::testing::Network;
use quorate_node::{
    ChangeErrorKind, Error, Node, NodeBuilder, StartError, StateMachine, Upgrade, Version,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

const TIMEOUT: Duration = Duration::from_secs(60);

/// An idempotency key, by which a member recognizes the retry of a command.
const KEY: u128 = 7;

/// A counter. From version 1 on, it can also add ten at once.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter<const VERSION: u32> {
    count: u64,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Count,
    CountTen,
}

impl<const VERSION: u32> StateMachine for Counter<VERSION> {
    type Command = Command;
    type Reply = u64;
    const VERSION: u32 = VERSION;

    fn apply(&mut self, command: Command) -> u64 {
        assert!(Self::version_of(&command) <= VERSION);
        self.count += match command {
            Command::Count => 1,
            Command::CountTen => 10,
        };
        self.count
    }

    fn version_of(command: &Command) -> u32 {
        matches!(command, Command::CountTen).into()
    }
}

const fn version(machine: u32) -> Version {
    Version { release: quorate_node::Release::CURRENT, machine }
}

async fn start<const VERSION: u32>(builder: NodeBuilder) -> Node<Counter<VERSION>> {
    builder.start(Counter::default()).await.expect("it starts")
}

/// Adds one, and returns the new total.
async fn count<const VERSION: u32>(node: &Node<Counter<VERSION>>) -> u64 {
    timeout(TIMEOUT, node.client().propose(Command::Count))
        .await
        .expect("in time")
        .expect("it runs")
}

/// Adds ten, and returns the new total. Returns `None` if the cluster still has version 0.
async fn count_ten(node: &Node<Counter<1>>) -> Option<u64> {
    let result = timeout(TIMEOUT, node.client().propose(Command::CountTen)).await.expect("in time");
    if matches!(result, Err(Error::NeedsUpgrade { .. })) {
        return None;
    }
    Some(result.expect("it runs"))
}

#[tokio::test(start_paused = true)]
async fn a_new_version_takes_effect_only_once_it_is_finalized() {
    let network = Network::new(3);
    let one = start::<1>(network.builder(1)).await;
    let two = start::<1>(network.builder(2)).await;
    let three = start::<0>(network.builder(3)).await;
    assert_eq!(count(&one).await, 1);
    assert_eq!(count(&three).await, 2);

    // While member 3 has the old version, the new command and the finalization are refused.
    let refused = Err(Error::NeedsUpgrade { needed: version(1), current: version(0) });
    assert_eq!(one.client().propose(Command::CountTen).await, refused);
    assert_eq!(two.client().propose(Command::CountTen).await, refused);
    assert_eq!(one.finalize_upgrade().await.unwrap_err().kind, ChangeErrorKind::NotUpgraded);
    assert_eq!(one.upgrade(), Upgrade::Waiting { target: version(1), members: vec![3] });

    // Member 3 is upgraded, rolled back, and upgraded again.
    three.stop().await;
    let three = start::<1>(network.builder(3)).await;
    assert_eq!(count(&three).await, 3);
    three.stop().await;
    let three = start::<0>(network.builder(3)).await;
    assert_eq!(count(&three).await, 4, "a rollback is possible");
    three.stop().await;
    let three = start::<1>(network.builder(3)).await;
    assert_eq!(count(&three).await, 5);

    // After the finalization, the new command is accepted.
    assert_eq!(three.finalize_upgrade().await, Ok(version(1)));
    assert_eq!(count(&one).await, 6);
    assert_eq!(two.client().propose(Command::CountTen).await, Ok(16));

    // The old version can no longer run, but the new one still can.
    three.stop().await;
    let three = start::<0>(network.builder(3)).await;
    let reason = timeout(TIMEOUT, three.stopped()).await.unwrap().to_string();
    assert!(reason.contains("with state machine 1 or later"), "{reason}");
    let three = start::<1>(network.builder(3)).await;
    assert_eq!(count(&three).await, 17);
}

#[tokio::test(start_paused = true)]
async fn the_leader_finalizes_after_the_delay() {
    let network = Network::new(1);
    let delay = Duration::from_secs(30);
    let node = start::<0>(network.builder(1)).await;
    assert_eq!(count(&node).await, 1);
    node.stop().await;

    // The new version runs for half of the delay.
    let node = start::<1>(network.builder(1).upgrade_delay(Some(delay))).await;
    sleep(delay * 5 / 10).await;

    // Stop the member for a whole delay, and then run it for another 40 %. The first 50 % still
    // count, but the downtime does not. At 90 %, the cluster thus still has the old version.
    node.stop().await;
    sleep(delay).await;
    let node = start::<1>(network.builder(1).upgrade_delay(Some(delay))).await;
    sleep(delay * 4 / 10).await;
    assert_eq!(count_ten(&node).await, None);

    // After 110 % of the delay, the cluster has the new version.
    sleep(delay * 2 / 10).await;
    assert_eq!(count_ten(&node).await, Some(11));
    assert_eq!(node.upgrade(), Upgrade::None);
}

/// To save a new release, run this test with `QUORATE_SAVE_RELEASE=1`.
#[tokio::test]
async fn the_backup_of_each_release_is_restored_with_its_sessions() {
    let root = tempfile::tempdir().unwrap();
    let address = ports::free_address();
    let builder = |name: &_| NodeBuilder::new(1, root.path().join(name)).members([(1, &address)]);
    let saved = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/releases");
    let current = saved.join(version(0).to_string());

    // Save a backup of the current release, with a total of 20 and the reply for one key.
    if !current.exists() {
        let text = "the current release is not saved; run this test with QUORATE_SAVE_RELEASE=1";
        assert!(env::var_os("QUORATE_SAVE_RELEASE").is_some(), "{text}");
        let node = start::<1>(builder(OsStr::new("new"))).await;
        assert_eq!(node.client().propose_with_key(KEY, Command::CountTen).await, Ok(10));
        assert_eq!(count_ten(&node).await, Some(20));
        fs::create_dir_all(&saved).unwrap();
        node.backup(&current).await.unwrap();
        node.stop().await;
    }

    // In each saved backup, the retry returns its first reply, and the total continues from 20.
    for file in fs::read_dir(saved).unwrap().map(|file| file.unwrap().path()) {
        let name = file.file_name().unwrap();
        builder(name).restore(&file).unwrap();
        let node = start::<1>(builder(name)).await;
        assert_eq!(node.client().propose_with_key(KEY, Command::CountTen).await, Ok(10));
        assert_eq!(count_ten(&node).await, Some(30));
        node.stop().await;
    }
}

#[tokio::test]
async fn a_cluster_of_0_5_keeps_its_format_until_it_is_finalized() {
    let root = tempfile::tempdir().unwrap();
    let address = ports::free_address();
    let builder = || NodeBuilder::new(1, root.path().join("1")).members([(1, &address)]);
    builder().restore(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/releases/0.5")).unwrap();
    let node = start::<1>(builder()).await;
    let client = node.client();

    // Returns whether a backup has the state with the header of 0.6.
    let has_new_format = async || {
        let file = root.path().join("backup");
        node.backup(&file).await.unwrap();
        let header = b"\xc1\x01\x81\xa5count";
        fs::read(file).unwrap().windows(header.len()).any(|bytes| bytes == header)
    };

    assert_eq!(count(&node).await, 21);
    assert!(!has_new_format().await);
    let refused = client.propose_indexed(None, Command::Count).await;
    assert!(matches!(refused, Err(Error::NeedsUpgrade { .. })), "{refused:?}");

    node.finalize_upgrade().await.unwrap();
    assert_eq!(client.propose_indexed(None, Command::Count).await.unwrap().reply, 22);
    assert!(has_new_format().await);

    // The reply from 0.5 is still known, but it has no index.
    assert_eq!(client.propose_with_key(KEY, Command::CountTen).await, Ok(10));
    assert_eq!(client.propose_indexed(Some(KEY), Command::CountTen).await, Err(Error::ReplyLost));
}

#[tokio::test]
async fn a_backup_keeps_its_version() {
    let root = tempfile::tempdir().unwrap();
    let address = ports::free_address();
    let builder = |name: &str| NodeBuilder::new(1, root.path().join(name)).members([(1, &address)]);
    let [old, new] = ["old.backup", "new.backup"].map(|name| root.path().join(name));

    let node = start::<0>(builder("a")).await;
    assert_eq!(count(&node).await, 1);
    node.backup(&old).await.unwrap();
    node.stop().await;

    // The new program restores the old backup at version 0, until the upgrade is finalized.
    builder("b").restore(&old).unwrap();
    let node = start::<1>(builder("b")).await;
    assert_eq!(count(&node).await, 2);
    assert_eq!(count_ten(&node).await, None);
    node.finalize_upgrade().await.unwrap();
    node.backup(&new).await.unwrap();
    node.stop().await;

    // Only the new program can start from the new backup.
    builder("c").restore(&new).unwrap();
    let refused = builder("c").start(Counter::<0>::default()).await;
    let Err(StartError::Open(cause)) = refused else { panic!("{refused:?}") };
    assert!(matches!(cause.of_replica(), OpenError::Version(_)), "{cause}");
    let node = start::<1>(builder("c")).await;
    assert_eq!(count_ten(&node).await, Some(12));
}
