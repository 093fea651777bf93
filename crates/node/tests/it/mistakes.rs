//! Typical changes in a new version of a state machine. `Cluster::test_upgrade` must accept the
//! safe changes, and find the harmful ones.

use std::collections::BTreeSet;

use quorate_node::StateMachine;
use quorate_node::internal::testing::Network;
use quorate_node::testing::Cluster;
use serde::{Deserialize, Serialize};

use crate::failure_of;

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

/// The mistakes that [`New`] can make. Its parameter `MISTAKE` selects one of them.
const NO_MISTAKE: u8 = 0;
const FORGETS_VERSION_OF: u8 = 1;
const COUNTS_TOO_EARLY: u8 = 2;
const CHANGES_AN_EFFECT: u8 = 3;
const REWORDS_A_REPLY: u8 = 4;
const FORGETS_ATTRIBUTE_IN_COMMAND: u8 = 5;
const FORGETS_ATTRIBUTE_IN_STATE: u8 = 6;
const FORGETS_TO_RAISE_VERSION: u8 = 7;

/// Returns whether serde omits a new field, which it does at the field's default. If `MISTAKE` is
/// `FORGETS`, the field is never omitted, as if its attribute were missing.
fn is_omitted<const MISTAKE: u8, const FORGETS: u8>(value: &(impl Default + PartialEq)) -> bool {
    MISTAKE != FORGETS && *value == Default::default()
}

/// The next version. It has a new field in its state, its command and its reply.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct New<const MISTAKE: u8> {
    held: BTreeSet<String>,
    #[serde(default, skip_serializing_if = "is_omitted::<MISTAKE, FORGETS_ATTRIBUTE_IN_STATE>")]
    shared_attempts: u64,
}

#[derive(Serialize, Deserialize)]
struct NewLock<const MISTAKE: u8> {
    name: String,
    seconds: Option<u64>,
    #[serde(default, skip_serializing_if = "is_omitted::<MISTAKE, FORGETS_ATTRIBUTE_IN_COMMAND>")]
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
    type Command = NewLock<MISTAKE>;
    type Reply = NewReply;
    const VERSION: u32 = if MISTAKE == FORGETS_TO_RAISE_VERSION { 0 } else { 1 };

    fn apply(&mut self, lock: Self::Command) -> NewReply {
        if lock.mode == Mode::Shared || MISTAKE == COUNTS_TOO_EARLY {
            self.shared_attempts += 1;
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

    fn version_of(lock: &Self::Command) -> u32 {
        (lock.mode == Mode::Shared && MISTAKE != FORGETS_VERSION_OF).into()
    }
}

fn lock<const MISTAKE: u8>(name: &str, mode: Mode) -> NewLock<MISTAKE> {
    NewLock { name: name.to_owned(), seconds: None, mode }
}

async fn test_upgrade<const MISTAKE: u8>() {
    let commands = [lock("a", Mode::Exclusive), lock("b", Mode::Shared)];
    let new = |_| New::<MISTAKE>::default();
    Cluster::test_upgrade(|_| Old::default(), new, commands, Clone::clone).await;
}

#[tokio::test(start_paused = true)]
async fn new_fields_that_are_omitted_at_their_defaults_allow_an_upgrade() {
    test_upgrade::<NO_MISTAKE>().await;
}

#[tokio::test(start_paused = true)]
async fn the_test_of_an_upgrade_finds_a_forgotten_attribute() {
    let in_command = failure_of(test_upgrade::<FORGETS_ATTRIBUTE_IN_COMMAND>()).await;
    assert!(in_command.contains("position 0 (unknown field `mode`)"), "{in_command}");
    assert!(in_command.contains("skip_serializing_if"), "{in_command}");

    let in_state = failure_of(test_upgrade::<FORGETS_ATTRIBUTE_IN_STATE>()).await;
    assert!(in_state.contains("unknown field `shared_attempts`"), "{in_state}");
    assert!(in_state.contains("skip_serializing_if"), "{in_state}");
}

#[tokio::test(start_paused = true)]
async fn the_test_of_an_upgrade_names_each_mistake() {
    for (failure, expected) in [
        (failure_of(test_upgrade::<FORGETS_VERSION_OF>()).await, "position 1 (unknown field"),
        (failure_of(test_upgrade::<FORGETS_TO_RAISE_VERSION>()).await, "Raise VERSION"),
        (failure_of(test_upgrade::<COUNTS_TOO_EARLY>()).await, "unknown field `shared_attempts`"),
        (failure_of(test_upgrade::<CHANGES_AN_EFFECT>()).await, "the state of this member differs"),
        (failure_of(test_upgrade::<REWORDS_A_REPLY>()).await, "different replies"),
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

    // Propose enough bytes to trigger a comparison of the digests, and wait for that comparison.
    let name = "a".repeat(400_000);
    for _ in 0..5 {
        new.client().propose(lock(&name, Mode::Exclusive)).await.unwrap();
    }
    tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    new.linearize().await.unwrap();

    // The new member has not stopped, and the old version can still read its snapshot.
    new.take_snapshot();
    new.stop().await;
    let rolled_back = network.builder(3).start(Old::default()).await.unwrap();
    for node in [one, rolled_back] {
        assert_eq!(node.read(|old| old.held.len()).await, Ok(1));
    }
}

#[tokio::test(start_paused = true)]
async fn a_retry_after_the_finalization_gets_the_first_reply() {
    const KEY: u128 = 7;

    // The old program founds the cluster, and the new one applies a command at the old version.
    let network = Network::new(1);
    let old = network.builder(1).start(Old::default()).await.unwrap();
    old.linearize().await.unwrap();
    old.stop().await;

    let node = network.builder(1).start(New::<NO_MISTAKE>::default()).await.unwrap();
    let first = node.client().propose_with_key(KEY, lock("a", Mode::Exclusive)).await.unwrap();
    assert_eq!(first.text, "granted");

    node.finalize_upgrade().await.unwrap();
    let retry = node.client().propose_with_key(KEY, lock("a", Mode::Exclusive)).await.unwrap();

    // If the command were applied again, the reply would be "taken".
    assert_eq!(retry.text, "granted");
    node.finalize_upgrade().await.expect("a repeated finalization succeeds");
}
