//! The natural changes of a new version, and the test that finds the harmful ones.

use std::collections::BTreeSet;
use std::panic::AssertUnwindSafe;

use futures_util::FutureExt;
use quorate_node::StateMachine;
use quorate_node::internal::testing::Network;
use quorate_node::testing::Cluster;
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Old {
    held: BTreeSet<String>,
}

#[derive(Serialize, Deserialize)]
struct OldLock {
    name: String,
    seconds: Option<u64>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct OldReply {
    text: String,
}

impl StateMachine for Old {
    type Command = OldLock;
    type Reply = OldReply;

    fn apply(&mut self, lock: OldLock) -> OldReply {
        OldReply { text: if self.held.insert(lock.name) { "granted" } else { "taken" }.into() }
    }

    fn digest(&self) -> u64 {
        self.held.len() as u64 + 1
    }
}

/// The values of the parameter of [`New`].
const NO_MISTAKE: u8 = 0;
const FORGETS_VERSION_OF: u8 = 1;
const COUNTS_TOO_EARLY: u8 = 2;
const CHANGES_AN_EFFECT: u8 = 3;
const REWORDS_A_REPLY: u8 = 4;

/// The next version. It has a new field in its state, its command and its reply.
#[derive(Clone, Default, Serialize, Deserialize)]
struct New<const MISTAKE: u8> {
    held: BTreeSet<String>,
    #[serde(default)]
    attempts: u64,
    #[serde(skip)]
    version: u32,
}

#[derive(Serialize, Deserialize)]
struct NewLock {
    name: String,
    seconds: Option<u64>,
    #[serde(default)]
    mode: Mode,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
enum Mode {
    #[default]
    Exclusive,
    Shared,
}

#[derive(Serialize, Deserialize)]
struct NewReply {
    text: String,
    #[serde(default)]
    held: usize,
}

impl<const MISTAKE: u8> StateMachine for New<MISTAKE> {
    type Command = NewLock;
    type Reply = NewReply;
    const VERSION: u32 = 1;

    fn apply(&mut self, lock: NewLock) -> NewReply {
        if self.version == 1 || MISTAKE == COUNTS_TOO_EARLY {
            self.attempts += 1;
        }
        if MISTAKE == CHANGES_AN_EFFECT {
            self.held.insert(lock.name.to_uppercase());
        }

        let taken = if MISTAKE == REWORDS_A_REPLY { "already taken" } else { "taken" };
        let text = if self.held.insert(lock.name) { "granted" } else { taken }.into();
        NewReply { text, held: self.held.len() }
    }

    fn digest(&self) -> u64 {
        self.held.len() as u64 + 1
    }

    fn version_of(lock: &NewLock) -> u32 {
        (lock.mode == Mode::Shared && MISTAKE != FORGETS_VERSION_OF).into()
    }

    fn set_version(&mut self, version: u32) {
        self.version = version;
    }
}

fn lock(name: &str, mode: Mode) -> NewLock {
    NewLock { name: name.to_owned(), seconds: None, mode }
}

async fn test_upgrade<const MISTAKE: u8>() {
    let commands = [lock("a", Mode::Exclusive), lock("b", Mode::Shared)];
    Cluster::test_upgrade(|_| Old::default(), |_| New::<MISTAKE>::default(), commands).await;
}

async fn failure_of<const MISTAKE: u8>() -> String {
    let outcome = AssertUnwindSafe(test_upgrade::<MISTAKE>()).catch_unwind().await;
    let panic = outcome.expect_err("the test fails");
    let literal = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    literal.unwrap_or_else(|| *panic.downcast().expect("the panic has a text"))
}

#[tokio::test(start_paused = true)]
async fn new_fields_need_only_a_default() {
    test_upgrade::<NO_MISTAKE>().await;
}

#[tokio::test(start_paused = true)]
async fn the_test_of_an_upgrade_names_each_mistake() {
    for (failure, expected) in [
        (failure_of::<FORGETS_VERSION_OF>().await, "position 1 (unknown field `mode`)"),
        (failure_of::<COUNTS_TOO_EARLY>().await, "unknown field `attempts`"),
        (failure_of::<CHANGES_AN_EFFECT>().await, "the state of this member differs"),
        (failure_of::<REWORDS_A_REPLY>().await, "different replies"),
    ] {
        assert!(failure.contains(expected), "{expected}: {failure}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_reworded_reply_stops_no_member_even_with_a_digest() {
    let network = Network::new(3);
    let one = network.builder(1).start(Old::default()).await.unwrap();
    let _two = network.builder(2).start(Old::default()).await.unwrap();
    let new = network.builder(3).start(New::<REWORDS_A_REPLY>::default()).await.unwrap();

    // The long name makes a comparison of the digests due.
    let name = "a".repeat(400_000);
    for _ in 0..5 {
        new.client().propose(lock(&name, Mode::Exclusive)).await.unwrap();
    }
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    new.linearize().await.unwrap();

    new.take_snapshot();
    new.stop().await;
    let rolled_back = network.builder(3).start(Old::default()).await.unwrap();
    for node in [one, rolled_back] {
        assert_eq!(node.read(|old| old.held.len()).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_key_outlives_the_finalization() {
    let network = Network::new(1);
    let old = network.builder(1).start(Old::default()).await.unwrap();
    old.linearize().await.unwrap();
    old.stop().await;

    let node = network.builder(1).start(New::<NO_MISTAKE>::default()).await.unwrap();
    for _ in 0..2 {
        let reply = node.client().propose_with_key(7, lock("a", Mode::Exclusive)).await.unwrap();
        assert_eq!(reply.text, "granted");
        node.finalize_upgrade().await.unwrap();
    }
}
