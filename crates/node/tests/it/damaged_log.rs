//! The start of a member whose log is damaged, with real files and sockets.
#![expect(clippy::unwrap_used, reason = "a test may panic")]

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use quorate_harness::ports;
use quorate_node::{Node, NodeBuilder, StartError, StateMachine, Timing};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The member whose log is damaged.
const DAMAGED: u64 = 3;

/// The number of commands in each log.
const COMMANDS: u64 = 10;

/// A position in one of the first records. Damage at the end would look like an interrupted write.
const DAMAGE_OFFSET: usize = 300;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter(u64);

impl StateMachine for Counter {
    type Command = ();
    type Reply = ();

    fn apply(&mut self, (): ()) {
        self.0 += 1;
    }
}

/// The directories and addresses of three members.
struct Hosts {
    root: TempDir,
    addresses: [String; 3],
}

impl Hosts {
    /// Founds a cluster, fills its logs, stops all members, and damages the log of [`DAMAGED`].
    async fn with_damaged_log() -> Self {
        let addresses = std::array::from_fn(|_| ports::free_address());
        let hosts = Self { root: TempDir::new().unwrap(), addresses };

        let mut nodes = Vec::new();
        for id in [DAMAGED, 1, 2] {
            nodes.push(hosts.start(id).await.unwrap());
        }
        for _ in 0..COMMANDS {
            timeout(TIMEOUT, nodes[0].client().propose(())).await.unwrap().unwrap();
        }
        for node in nodes {
            node.stop().await;
        }

        let mut bytes = fs::read(hosts.damaged_file()).unwrap();
        bytes[DAMAGE_OFFSET] ^= 1;
        fs::write(hosts.damaged_file(), bytes).unwrap();
        hosts
    }

    async fn start(&self, id: u64) -> Result<Node<Counter>, StartError> {
        let timing = Timing::new(Duration::from_millis(50), Duration::from_millis(500));
        let members = (1..).zip(self.addresses.clone());

        let builder = NodeBuilder::new(id, self.data_dir(id)).members(members).timing(timing);
        builder.start(Counter::default()).await
    }

    fn data_dir(&self, id: u64) -> PathBuf {
        self.root.path().join(id.to_string())
    }

    fn damaged_file(&self) -> PathBuf {
        self.data_dir(DAMAGED).join("log-0000000000000001.seg")
    }

    fn has_quarantined_file(&self) -> bool {
        let mut files = fs::read_dir(self.data_dir(DAMAGED)).unwrap();
        files.any(|file| quorate_log::is_quarantined(&file.unwrap().file_name().to_string_lossy()))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_is_quarantined_if_the_other_members_have_a_quorum() {
    let hosts = Hosts::with_damaged_log().await;
    let first = hosts.start(1).await.unwrap();
    let _second = hosts.start(2).await.unwrap();
    timeout(TIMEOUT, first.read(|_| ())).await.expect("a leader is elected").unwrap();

    let repaired = hosts.start(DAMAGED).await.unwrap();

    assert!(hosts.has_quarantined_file());
    let count = timeout(TIMEOUT, repaired.read(|counter| counter.0)).await.unwrap().unwrap();
    assert_eq!(count, COMMANDS);
}

/// The damaged log may have the only copy of an entry that it has committed with the absent member.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_is_kept_if_the_other_members_have_no_quorum() {
    let hosts = Hosts::with_damaged_log().await;
    let _only_peer = hosts.start(1).await.unwrap();
    let bytes_before = fs::read(hosts.damaged_file()).unwrap();

    let error = hosts.start(DAMAGED).await.unwrap_err();

    assert!(error.to_string().contains("is damaged"), "{error}");
    assert!(!hosts.has_quarantined_file());
    let is_unchanged = fs::read(hosts.damaged_file()).unwrap() == bytes_before;
    assert!(is_unchanged);
}
