//! The test of a rolling upgrade between two types.

use std::future::Future;

use bytes::Bytes;
use quorate_replica::RawStateMachine;
use quorate_replica::sessions::{ClientId, RequestHeader, SavedReply, Sessions};
use quorate_replica::typed::{Reply, StateMachine, Typed, are_equivalent};
use tokio::time::timeout;

use super::{Cluster, Network, TEST_TIMEOUT, check, start, stop};
use crate::{Error, Node};

/// The ids of the members.
const MEMBERS: [u64; 3] = [1, 2, 3];

impl<Old: StateMachine> Cluster<Old> {
    /// Tests a rolling upgrade from this state machine to `New`, and its rollback.
    ///
    /// Three members are upgraded one by one, rolled back, upgraded again and finalized. After each
    /// restart, both programs propose each of the `commands` that the old version allows. After the
    /// finalization, the others follow. `old` and `new` receive a member's id, as in
    /// [`Self::start_with_ids`]. Ids above 3 need a new, empty state.
    ///
    /// # Panics
    /// Panics if a member stops, or if one program cannot read a command or a snapshot of the
    /// other. Also panics if their replies or their states differ before the finalization.
    pub async fn test_upgrade<New: StateMachine>(
        old: impl Fn(u64) -> Old,
        new: impl Fn(u64) -> New,
        commands: impl IntoIterator<Item = New::Command>,
    ) {
        let mut test = UpgradeTest {
            network: Network::new(MEMBERS.len() as u64),
            members: Vec::new(),
            old: &old,
            new: &new,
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
                test.compare_states().await;
            }
        }

        test.finalize().await;
        test.propose_as_new(&commands.all).await;

        // The new program must also restore its own snapshots.
        for id in MEMBERS {
            test.restart(id, Program::New).await;
            test.propose_as_new(&commands.all).await;
        }
    }
}

/// The encoded commands of a test.
#[derive(Default)]
struct Commands {
    /// Those that the old version allows, as each program encodes them during the upgrade.
    /// Each has its position in the caller's list.
    by_old: Vec<(usize, Bytes)>,
    by_new: Vec<(usize, Bytes)>,
    /// All commands, as the new program encodes them afterwards.
    all: Vec<Bytes>,
}

impl Commands {
    fn of<Old: StateMachine, New: StateMachine>(
        commands: impl IntoIterator<Item = New::Command>,
    ) -> Self {
        let mut encoded = Self::default();

        for (position, command) in commands.into_iter().enumerate() {
            encoded.all.push(encode::<New>(&command, New::VERSION));
            if Old::VERSION < New::version_of(&command) {
                continue;
            }

            let by_new = encode::<New>(&command, Old::VERSION);
            let old_command = Typed::<Old>::decode(&by_new).unwrap_or_else(|reason| {
                panic!(
                    "the old program cannot decode the command at position {position} ({reason}), \
                     and would stop. Raise VERSION, and let `version_of` return it for this command"
                )
            });
            encoded.by_old.push((position, encode::<Old>(&old_command, Old::VERSION)));
            encoded.by_new.push((position, by_new));
        }

        encoded
    }
}

fn encode<M: StateMachine>(command: &M::Command, version: u32) -> Bytes {
    let encoded = Typed::<M>::encode(command, version);
    encoded.unwrap_or_else(|reason| panic!("{}", Error::Encoding(reason)))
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
    /// The idempotency key of the last command.
    last_key: u128,
    /// The highest id that a state has received.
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
    async fn propose(&mut self, commands: &[(usize, Bytes)]) {
        for (position, command) in commands {
            // The old program ignores the fields that the new one has added to a reply.
            let replies = self.replies_to(command).await;
            let as_old = replies.iter().map(|reply| Reply::<Old::Reply>::load(reply).map(saved));
            let as_old: Option<Vec<_>> = as_old.collect();

            let are_equal = |all: Vec<Vec<u8>>| all.iter().all(|one| are_equivalent(one, &all[0]));
            assert!(
                as_old.is_some_and(are_equal),
                "the two programs have different replies to the command at position {position}. \
                 Keep the old reply until `set_version` receives the new version"
            );
        }
    }

    /// Applies each command once, after the finalization.
    async fn propose_as_new(&mut self, commands: &[Bytes]) {
        for command in commands {
            self.replies_to(command).await;
        }
    }

    /// Proposes a command at each member, with one key. Returns the replies that they have cached.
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

    /// Checks that each program restores each member's snapshot, and that the states are equal.
    async fn compare_states(&mut self) {
        let mut states = Vec::new();

        for position in 0..self.members.len() {
            let snapshot = either!(&self.members[position], node => self.snapshot_of(node).await);
            self.last_id += 2;
            let as_old = restored((self.old)(self.last_id - 1), &snapshot, "old");
            restored((self.new)(self.last_id), &snapshot, "new");

            // Only the snapshots of serde are equal for equal states.
            if Old::decoder().is_some() {
                states.push(written(as_old.machine().machine().snapshot()));
            }
        }

        assert!(
            states.iter().all(|state| are_equivalent(state, &states[0])),
            "the two programs have different states after the same commands. Keep the old effect \
             of each command until `set_version` receives the new version"
        );
    }

    async fn snapshot_of<M: StateMachine>(&self, node: &Node<M>) -> Vec<u8> {
        self.complete(node.linearize()).await;
        let (_, _, write) = self.complete(node.raw.capture()).await;
        written(write)
    }

    async fn finalize(&self) {
        let finalized = either!(&self.members[0], node => node.finalize_upgrade().await);
        if let Err(error) = finalized {
            panic!("the upgrade cannot be finalized: {error}");
        }
    }

    /// Awaits a call. If it fails, reports the member whose stop is the likely cause.
    async fn complete<T>(&self, call: impl Future<Output = Result<T, Error>>) -> T {
        let result = timeout(TEST_TIMEOUT, call).await;
        for (id, member) in MEMBERS.into_iter().zip(&self.members) {
            check(id, either!(member, node => node.raw.halted()));
        }

        match result {
            Ok(Ok(value)) => value,
            Ok(Err(error)) => panic!("a call has failed during the upgrade: {error}"),
            Err(_) => panic!("a member has not replied for {TEST_TIMEOUT:?} during the upgrade"),
        }
    }
}

/// Returns `machine` with the state of a snapshot. `program` is its name in a report.
fn restored<M: StateMachine>(machine: M, mut snapshot: &[u8], program: &str) -> Sessions<Typed<M>> {
    let mut sessions = Sessions::new(Typed::new(machine));
    if let Err(error) = sessions.restore(&mut snapshot) {
        panic!(
            "the {program} program cannot restore a snapshot of the other one ({error}). A new \
             field needs #[serde(default)], and must keep its default until `set_version` \
             receives the new version"
        );
    }
    sessions
}

fn written(write: crate::WriteSnapshot) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Err(error) = write(&mut bytes) {
        panic!("a member cannot write a snapshot: {error}");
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
