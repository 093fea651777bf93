//! The test of a rolling upgrade between two types.

use std::fmt::Debug;
use std::future::Future;

use bytes::Bytes;
use quorate_replica::sessions::{ClientId, RequestHeader, SavedReply, Sessions};
use quorate_replica::typed::{Reply, StateMachine, Typed, are_equivalent};
use quorate_replica::{RawStateMachine, Release};
use tokio::time::timeout;

use super::{Cluster, Network, TEST_TIMEOUT, assert_not_failed, start, stop};
use crate::{Error, Node};

/// The ids of the members.
const MEMBERS: [u64; 3] = [1, 2, 3];

const NEW_FIELD_ADVICE: &str = "A new field needs #[serde(default, skip_serializing_if = \"…\")]";

impl<Old: StateMachine> Cluster<Old> {
    /// Tests a rolling upgrade from this state machine to `New`, and its rollback.
    ///
    /// Three members are upgraded one by one, rolled back, upgraded again and finalized. After each
    /// restart, both programs propose each of the `commands` that the old version allows. After the
    /// finalization, all `commands` are proposed. `old` and `new` receive a member's id, as in
    /// [`Self::start_with_ids`]. For an id above 3, they must return a new, empty state, into which
    /// the test restores a snapshot.
    ///
    /// List each variant with its new fields at their defaults, and also with them set. `query`
    /// returns the part of the state to compare, such as all of it with `Clone::clone`. It receives
    /// each member's snapshot, which the new program has restored.
    ///
    /// # Panics
    /// Panics if a member stops, or if one program cannot read a command or a snapshot of the
    /// other. Also panics if the members' replies or states differ, before or after the
    /// finalization.
    pub async fn test_upgrade<New: StateMachine, Answer: Debug + PartialEq>(
        old: impl Fn(u64) -> Old,
        new: impl Fn(u64) -> New,
        commands: impl IntoIterator<Item = New::Command>,
        query: impl Fn(&New) -> Answer,
    ) {
        let mut test = UpgradeTest {
            network: Network::new(MEMBERS.len() as u64),
            members: Vec::new(),
            old: &old,
            new: &new,
            phase: Phase::Rollout,
            last_key: 0,
            last_id: MEMBERS.len() as u64,
        };
        let commands = Commands::of::<Old, New>(commands);

        for id in MEMBERS {
            let member = test.start(id, Program::Old).await;
            test.members.push(member);
        }
        test.propose(&commands.by_old).await;

        for program in [Program::New, Program::Old, Program::New] {
            for id in MEMBERS {
                test.restart(id, program).await;
                test.propose(&commands.by_new).await;
                test.propose(&commands.by_old).await;
                test.compare_states(&query).await;
            }
        }

        test.finalize().await;
        test.propose(&commands.all).await;
        test.compare_states(&query).await;

        // Restart each member once more, to check that the new program restores its own snapshots.
        for id in MEMBERS {
            test.restart(id, Program::New).await;
            test.propose(&commands.all).await;
            test.compare_states(&query).await;
        }
    }
}

/// The encoded commands of a test.
#[derive(Default)]
struct Commands {
    /// The commands that the old version allows, as each program encodes them.
    by_old: Vec<Encoded>,
    by_new: Vec<Encoded>,
    /// All commands, as the new program encodes them.
    all: Vec<Encoded>,
}

impl Commands {
    fn of<Old: StateMachine, New: StateMachine>(
        commands: impl IntoIterator<Item = New::Command>,
    ) -> Self {
        let mut encoded = Self::default();

        for (position, command) in commands.into_iter().enumerate() {
            assert!(
                New::version_of(&command) <= New::VERSION,
                "no cluster would ever accept the command at position {position}, because its \
                 `version_of` exceeds the new program's VERSION. Raise VERSION"
            );

            let by_new = Encoded::of::<New>(position, &command);
            encoded.all.push(by_new.clone());
            if Old::VERSION < New::version_of(&command) {
                continue;
            }

            let old_command = Typed::<Old>::decode(&by_new.bytes).unwrap_or_else(|reason| {
                panic!(
                    "the old program cannot decode the command at position {position} ({reason}), \
                     and would stop. {NEW_FIELD_ADVICE}. For a new variant, or a new field that is \
                     set, `version_of` must return the new VERSION"
                )
            });
            encoded.by_old.push(Encoded::of::<Old>(position, &old_command));
            encoded.by_new.push(by_new);
        }

        encoded
    }
}

/// An encoded command.
#[derive(Clone)]
struct Encoded {
    /// The position of the command in the caller's list.
    position: usize,
    bytes: Bytes,
}

impl Encoded {
    fn of<M: StateMachine>(position: usize, command: &M::Command) -> Self {
        match Typed::<M>::encode(command, Release::CURRENT) {
            Ok(bytes) => Self { position, bytes: bytes.into() },
            Err(reason) => panic!("{}", Error::Encoding(reason)),
        }
    }
}

/// The progress of the upgrade.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// The cluster has the old version, so both programs may run.
    Rollout,
    /// The cluster has the new version.
    Finalized,
}

impl Phase {
    /// Returns the end of a report that two members differ.
    const fn advice(self) -> &'static str {
        match self {
            Self::Rollout => {
                "before the finalization. Keep the effect and the reply of each old command, and \
                 change the data only in a new command that `version_of` marks"
            }
            Self::Finalized => {
                "after the finalization. `apply` must be deterministic, and neither a start nor a \
                 restore may change the data"
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Old,
    New,
}

/// A running member of either program.
enum Member<Old: StateMachine, New: StateMachine> {
    Old(Node<Old>),
    New(Node<New>),
}

/// Evaluates `$call` for the node of either program.
macro_rules! either {
    ($member:expr, $node:ident => $call:expr) => {
        match $member {
            Member::Old($node) => $call,
            Member::New($node) => $call,
        }
    };
}

struct UpgradeTest<'a, Old: StateMachine, New: StateMachine> {
    network: Network,
    /// The members in the order of their ids.
    members: Vec<Member<Old, New>>,
    old: &'a dyn Fn(u64) -> Old,
    new: &'a dyn Fn(u64) -> New,
    phase: Phase,
    /// The idempotency key of the last command.
    last_key: u128,
    /// The highest id that was passed to `old` or `new`.
    last_id: u64,
}

impl<Old: StateMachine, New: StateMachine> UpgradeTest<'_, Old, New> {
    async fn start(&self, id: u64, program: Program) -> Member<Old, New> {
        let network = &self.network;
        match program {
            Program::Old => {
                Member::Old(start(network, id, Typed::audited((self.old)(id), ())).await)
            }
            Program::New => {
                Member::New(start(network, id, Typed::audited((self.new)(id), ())).await)
            }
        }
    }

    /// Stops a member after a snapshot, and starts `program` on its disk.
    async fn restart(&mut self, id: u64, program: Program) {
        let position = self.network.position(id);
        either!(&self.members[position], node => stop(id, node).await);
        self.members[position] = self.start(id, program).await;
    }

    /// Applies each command once, and checks that all members have the same reply.
    async fn propose(&mut self, commands: &[Encoded]) {
        for Encoded { position, bytes } in commands {
            let replies = self.replies_to(bytes).await;

            // During the rollout, compare the replies as the old program decodes them. The old
            // program ignores the fields that the new one has added, so those fields may differ.
            let are_equal = match self.phase {
                Phase::Rollout => are_equal_for::<Old>,
                Phase::Finalized => are_equal_for::<New>,
            };
            assert!(
                replies.windows(2).all(|pair| are_equal(&pair[0], &pair[1])),
                "the members have different replies to the command at position {position}, {}",
                self.phase.advice()
            );
        }
    }

    /// Proposes a command at each member under the same idempotency key, so that it is applied
    /// once. Returns the encoded reply that each member has cached.
    async fn replies_to(&mut self, command: &Bytes) -> Vec<Vec<u8>> {
        self.last_key += 1;
        let request = RequestHeader::of_key(ClientId::new(self.last_key)).encode(command);

        let mut replies = Vec::new();
        for member in &self.members {
            let request = request.clone();
            let reply = either!(member, node => {
                self.complete(node.raw.propose(request)).await.ok().map(saved)
            });
            replies.extend(reply);
        }
        replies
    }

    /// Checks that `query` has the same answer for each member's snapshot.
    async fn compare_states<Answer: Debug + PartialEq>(&mut self, query: impl Fn(&New) -> Answer) {
        let mut answers = Vec::new();

        for position in 0..self.members.len() {
            let snapshot = either!(&self.members[position], node => self.snapshot_of(node).await);

            // Check that the old program can restore the snapshot, because an old member may
            // receive it until the finalization.
            if self.phase == Phase::Rollout {
                self.last_id += 1;
                restored((self.old)(self.last_id), &snapshot, "old");
            }

            // Compare the states through the query, because equal databases may have different
            // bytes.
            self.last_id += 1;
            let copy = restored((self.new)(self.last_id), &snapshot, "new");
            answers.push(query(copy.machine().machine()));
        }

        assert!(
            answers.iter().all(|answer| *answer == answers[0]),
            "the members have different states after the same commands, {}. The query returns \
             {answers:?}",
            self.phase.advice()
        );
    }

    async fn snapshot_of<M: StateMachine>(&self, node: &Node<M>) -> Vec<u8> {
        self.complete(node.linearize()).await;
        let (_, _, write) = self.complete(node.raw.capture()).await;
        written(write)
    }

    async fn finalize(&mut self) {
        let finalized = either!(&self.members[0], node => node.finalize_upgrade().await);
        if let Err(error) = finalized {
            panic!("the upgrade cannot be finalized: {error}");
        }
        self.phase = Phase::Finalized;
    }

    /// Awaits a call, and panics if it fails or times out. If a member has failed, the panic
    /// reports that failure instead, because it is the likely cause.
    async fn complete<T>(&self, call: impl Future<Output = Result<T, Error>>) -> T {
        let result = timeout(TEST_TIMEOUT, call).await;
        for (id, member) in MEMBERS.into_iter().zip(&self.members) {
            assert_not_failed(id, either!(member, node => node.raw.halted()));
        }

        match result {
            Ok(Ok(value)) => value,
            Ok(Err(error)) => panic!("a call has failed during the upgrade: {error}"),
            Err(_) => panic!("a member has not replied for {TEST_TIMEOUT:?} during the upgrade"),
        }
    }
}

/// Returns whether the program `M` reads two encoded replies as the same one.
fn are_equal_for<M: StateMachine>(one: &[u8], other: &[u8]) -> bool {
    let [one, other] = [one, other].map(Reply::<M::Reply>::load);
    let Some(Reply::Value { value: one, .. }) = one else { return false };
    let Some(Reply::Value { value: other, .. }) = other else { return false };
    are_equivalent(&one, &other)
}

/// Returns `machine` with the state of a snapshot. `program` is its name in a report.
fn restored<M: StateMachine>(machine: M, mut snapshot: &[u8], program: &str) -> Sessions<Typed<M>> {
    let mut sessions = Sessions::new(Typed::new(machine));
    if let Err(error) = sessions.restore(&mut snapshot) {
        panic!(
            "the {program} program cannot restore a member's snapshot ({error}). \
             {NEW_FIELD_ADVICE}, and only a new command may set it"
        );
    }
    sessions
}

/// Returns the bytes of a snapshot. Panics if it cannot be written.
fn written(write: crate::WriteSnapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = write(&mut bytes) {
        panic!("a member cannot write a snapshot: {error}. {NEW_FIELD_ADVICE}");
    }
    bytes
}

/// Returns the encoding of a reply, which is empty if no session would cache it.
#[expect(clippy::needless_pass_by_value, reason = "it is the argument of `map`")]
fn saved(reply: impl SavedReply) -> Vec<u8> {
    let mut bytes = Vec::new();
    if reply.saved_len() != usize::MAX {
        reply.save(&mut bytes);
    }
    bytes
}
