//! Property tests that compare the queue with the simulator's model.

use bytes::Bytes;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, NackRequest,
    PurgeRequest, Redelivery, RedriveRequest, TakeRequest, Topic, TopicSettings, TransactRequest,
    UpdateTopicRequest,
};
use quorate_queue::{Defragmentation, Proposal, ReplyMode, Snapshot, Status, Topics};

use crate::command::{
    Command, Reply, bytes_of, delta_of, head_of, load_checkpoint, load_whole, written,
};
use crate::model::{Model, all_messages};

/// Two members with the same log, their common deltas, and the model.
#[derive(Default)]
struct Cluster {
    /// Only the first one builds replies.
    members: [Topics; 2],
    model: Model,
    /// The cluster's time.
    time_ms: u64,
    /// The numbers of all deliveries so far.
    deliveries: Vec<u64>,
    deltas: Vec<Vec<u8>>,
    /// The revision at which each delta ends.
    delta_ends: Vec<u64>,
    /// Earlier snapshots, each with the bytes that it had.
    held: Vec<(Snapshot, Vec<u8>)>,
    /// The progress of each member's defragmentation.
    defragmentations: [Option<Defragmentation>; 2],
}

/// An event between two commands. Its number selects a member.
#[derive(Clone, Copy, Debug)]
enum Interlude {
    Nothing,
    Restore(usize),
    /// The member writes a delta, which repeats `overlap` earlier ones. The other member then
    /// restores the checkpoint.
    Checkpoint {
        writer: usize,
        overlap: usize,
    },
    HoldSnapshot,
    /// The member runs one step of a defragmentation.
    Defragment(usize),
}

impl Cluster {
    fn run(&mut self, steps: Vec<(Command, Proposal, Interlude)>) {
        for (command, mut proposal, interlude) in steps {
            // The generated time is a step. The shortest one goes back.
            self.time_ms = (self.time_ms + proposal.time_ms).saturating_sub(1);
            proposal.time_ms = self.time_ms;

            self.apply(&self.resolve(command), proposal);
            self.interrupt(interlude);
        }
        self.check_state();
    }

    /// Replaces the distances in a generated command with numbers that fit the state.
    fn resolve(&self, mut command: Command) -> Command {
        let reader = self.members[0].reader();
        match &mut command {
            Command::Ack(AckRequest { deliveries, .. })
            | Command::Extend(ExtendRequest { deliveries, .. })
            | Command::Nack(NackRequest { deliveries, .. }) => {
                count_back(deliveries, &self.deliveries)
            }
            Command::Transact { request, .. } => {
                for ack in &mut request.acks {
                    count_back(&mut ack.deliveries, &self.deliveries);
                }
            }
            Command::Redeliver(Redelivery { deliveries }) => {
                let timers = reader.timers_after(0).into_iter().map(|(timer, _)| timer);
                count_back(deliveries, &Vec::from_iter(timers));
            }
            Command::Redrive(RedriveRequest { topic, ids, .. })
            | Command::Purge(PurgeRequest { topic, ids, .. }) => {
                let messages = reader.list(topic, None, 0, 4).unwrap_or_default().messages;
                count_back(ids, &Vec::from_iter(messages.iter().map(|message| message.id)));
            }
            Command::CreateTopic(_)
            | Command::UpdateTopic(_)
            | Command::DeleteTopic(_)
            | Command::Append(_)
            | Command::Take(_)
            | Command::Tick => {}
        }
        command
    }

    fn apply(&mut self, command: &Command, proposal: Proposal) {
        let [leader, follower] = &mut self.members;
        let is_due = leader.reader().next_tick_ms().is_some_and(|due_ms| due_ms <= self.time_ms);
        let before = leader.reader().topics();

        let reply = command.apply(leader, proposal, ReplyMode::Reply);
        assert_eq!(reply, Some(command.predict(&mut self.model, proposal)), "{command:?}");
        assert_eq!(leader.reader().topics(), self.model.topics(), "{command:?}");

        assert_eq!(command.apply(follower, proposal, ReplyMode::NoReply), None);
        assert_eq!(leader.state_hash(), follower.state_hash());
        assert_eq!(leader.reader().next_tick_ms(), follower.reader().next_tick_ms());

        if *command == Command::Tick {
            assert_eq!(leader.reader().topics() != before, is_due, "only a due tick has an effect");
        }
        if let Some(Reply::Take(Ok(taken))) = reply {
            self.deliveries.extend(taken.messages.iter().map(|message| message.delivery));
        }
    }

    fn interrupt(&mut self, interlude: Interlude) {
        match interlude {
            Interlude::Nothing => {}
            Interlude::Restore(member) => {
                self.members[member] = load_whole(&bytes_of(&self.members[member])).unwrap();
            }
            Interlude::Checkpoint { writer, overlap } => {
                let topics = &self.members[writer];
                let after = self.delta_ends.iter().nth_back(overlap).copied().unwrap_or(0);
                self.deltas.push(delta_of(topics, after));
                self.delta_ends.push(topics.snapshot().revision());

                let head = head_of(&self.members[1 - writer]);
                self.members[1 - writer] = load_checkpoint(&head, &self.deltas).unwrap();
            }
            Interlude::HoldSnapshot => {
                let snapshot = self.members[0].snapshot();
                let bytes = written(&snapshot);
                self.held.push((snapshot, bytes));
            }
            Interlude::Defragment(member) => {
                let progress = self.defragmentations[member].take().unwrap_or_default();
                self.defragmentations[member] = self.members[member].reader().defragment(progress);
            }
        }
    }

    fn check_state(&self) {
        let topics = self.model.topics();
        let sum = |part: fn(&Topic) -> u64| topics.iter().map(part).sum::<u64>();
        let status = Status {
            topics: sum(|_| 1),
            messages: sum(|topic| topic.length),
            bytes: sum(|topic| topic.bytes),
        };

        for reader in self.members.iter().map(Topics::reader) {
            assert_eq!(all_messages(&reader), self.model.messages());
            assert_eq!(reader.topics(), topics);
            assert_eq!(reader.status(), status);
            assert_eq!(reader.usage(), sum(|topic| topic.usage));

            let timers = u64::try_from(reader.timers_after(0).len()).unwrap();
            assert_eq!(timers, sum(|topic| topic.in_flight));

            for name in ["a", "b", "ä", "x"] {
                assert_eq!(reader.peek(name, 9), self.model.peek(name, 9));
                assert_eq!(reader.length(name), self.model.length(name));
            }
        }

        assert!(bytes_of(&self.members[0]) == bytes_of(&self.members[1]));
        for (snapshot, bytes) in &self.held {
            assert!(written(snapshot) == *bytes, "later commands do not change a snapshot");
        }
    }
}

/// Replaces each distance from the end of `numbers` with the number there, if there is one.
fn count_back(distances: &mut [u64], numbers: &[u64]) {
    for distance in distances {
        let number = numbers.iter().nth_back(usize::try_from(*distance).unwrap());
        *distance = number.copied().unwrap_or(*distance);
    }
}

fn name() -> impl Strategy<Value = String> {
    // One name is frequent, so that its messages are delivered several times.
    prop_oneof![3 => Just("a"), 1 => select(vec!["", "b", "b", "ä"])].prop_map(str::to_owned)
}

fn message() -> impl Strategy<Value = Bytes> {
    prop_oneof![
        120 => prop::collection::vec(any::<u8>(), 0..20),
        4 => (60_000_usize..70_000).prop_map(|length| vec![7; length]),
        1 => (400_000_usize..=1_000_000).prop_map(|length| vec![7; length]),
    ]
    .prop_map(Bytes::from)
}

/// Returns distances from the latest delivery or timer.
fn deliveries() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(prop_oneof![0_u64..2, 0_u64..8], 1..4)
}

fn ack() -> impl Strategy<Value = AckRequest> {
    (name(), deliveries()).prop_map(|(topic, deliveries)| AckRequest { topic, deliveries })
}

fn delay_ms() -> impl Strategy<Value = u64> {
    select(vec![0, 0, 0, 1, 500])
}

fn append() -> impl Strategy<Value = AppendRequest> {
    (name(), prop::collection::vec(message(), 0..5), delay_ms())
        .prop_map(|(topic, messages, delay_ms)| AppendRequest { topic, messages, delay_ms })
}

fn proposal() -> impl Strategy<Value = Proposal> {
    let step_ms = select(vec![0_u64, 1, 1, 1, 1, 1, 1, 2, 20, 500, 501]);
    let usage_max = option::weighted(0.3, 1000_u64..20_000);
    let fields = (step_ms, prop::bool::weighted(0.1), usage_max);

    fields.prop_map(|(time_ms, is_time_estimated, usage_max)| Proposal {
        time_ms,
        is_time_estimated,
        usage_max,
    })
}

fn settings() -> impl Strategy<Value = Option<TopicSettings>> {
    let fields = (
        option::of(0_u32..6),
        option::of(prop::bool::weighted(0.3)),
        option::of(select(vec![0_u64, 0, 60, u64::MAX])),
        option::of(select(vec![0_u64, 1000, 2000])),
    );
    let build = |(max_deliveries, discard_dead, max_bytes, max_age_ms)| TopicSettings {
        max_deliveries,
        discard_dead,
        max_bytes,
        max_age_ms,
    };
    option::weighted(0.9, fields.prop_map(build))
}

fn ids() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(0_u64..5, 0..3)
}

fn nack() -> impl Strategy<Value = NackRequest> {
    let rarely = || prop::bool::weighted(0.25);
    let fields = (ack(), delay_ms(), rarely(), select(vec![0, 0, 3, 200]), rarely());

    let base =
        fields.prop_map(|(ack, delay_ms, is_unprocessed, length, is_permanent)| NackRequest {
            topic: ack.topic,
            deliveries: ack.deliveries,
            delay_ms,
            is_unprocessed,
            error: "€".repeat(length),
            is_permanent,
            is_interrupted: false,
        });
    (base, rarely()).prop_map(|(nack, is_interrupted)| NackRequest { is_interrupted, ..nack })
}

/// Returns a command without settings and delays.
fn plain_command() -> impl Strategy<Value = Command> {
    let take = (name(), prop_oneof![4 => 0_u32..4, 1 => Just(u32::MAX)], 0_u64..5, any::<bool>())
        .prop_map(|(topic, max, ack_within_ms, is_shared)| TakeRequest {
            topic,
            max,
            ack_within_ms,
            is_shared,
        });
    let plain = |request: AppendRequest| AppendRequest { delay_ms: 0, ..request };
    let create = |topic| CreateTopicRequest { topic, settings: None };

    prop_oneof![
        6 => name().prop_map(create).prop_map(Command::CreateTopic),
        1 => name().prop_map(|topic| Command::DeleteTopic(DeleteTopicRequest { topic })),
        8 => append().prop_map(plain).prop_map(Command::Append),
        16 => take.prop_map(Command::Take),
        4 => ack().prop_map(Command::Ack),
        10 => deliveries().prop_map(|deliveries| Command::Redeliver(Redelivery { deliveries })),
    ]
}

/// Returns any command.
fn command() -> impl Strategy<Value = Command> {
    let create =
        (name(), settings()).prop_map(|(topic, settings)| CreateTopicRequest { topic, settings });
    let update =
        (name(), settings()).prop_map(|(topic, settings)| UpdateTopicRequest { topic, settings });
    let redrive = (name(), 0_u32..3, ids(), 0_u64..3)
        .prop_map(|(topic, max, ids, after_id)| RedriveRequest { topic, max, ids, after_id });
    let purge = (name(), prop::bool::weighted(0.3), option::of(0..4), ids())
        .prop_map(|(topic, all, state, ids)| PurgeRequest { topic, all, state, ids });

    let extend = (ack(), any::<bool>()).prop_map(|(ack, is_exclusive)| ExtendRequest {
        topic: ack.topic,
        deliveries: ack.deliveries,
        ack_within_ms: 7,
        is_exclusive,
    });

    let parts = (prop::collection::vec(ack(), 0..2), prop::collection::vec(append(), 0..3));
    let request = parts.prop_map(|(acks, appends)| TransactRequest { txn: None, acks, appends });
    let transact = (request, prop::bool::weighted(0.8))
        .prop_map(|(request, has_succeeded)| Command::Transact { request, has_succeeded });

    prop_oneof![
        16 => plain_command(),
        1 => create.prop_map(Command::CreateTopic),
        3 => update.prop_map(Command::UpdateTopic),
        4 => append().prop_map(Command::Append),
        2 => extend.prop_map(Command::Extend),
        4 => nack().prop_map(Command::Nack),
        1 => redrive.prop_map(Command::Redrive),
        3 => transact,
        2 => purge.prop_map(Command::Purge),
        4 => Just(Command::Tick),
    ]
}

fn interlude() -> impl Strategy<Value = Interlude> {
    let checkpoint = (0_usize..2, 0_usize..3)
        .prop_map(|(writer, overlap)| Interlude::Checkpoint { writer, overlap });

    prop_oneof![
        12 => Just(Interlude::Nothing),
        2 => (0_usize..2).prop_map(Interlude::Restore),
        2 => checkpoint,
        1 => Just(Interlude::HoldSnapshot),
        2 => (0_usize..2).prop_map(Interlude::Defragment),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 200,
        failure_persistence: None,
        ..Default::default()
    })]

    /// Every reply matches the model, even across restores. A member that builds no replies reaches
    /// the same state.
    #[test]
    fn replies_match_the_model(
        steps in prop::collection::vec((command(), proposal(), interlude()), 0..170),
    ) {
        Cluster::default().run(steps);
    }

    /// Commands with one flipped bit never cause a panic, and have the same effect on every member.
    #[test]
    fn damaged_commands_are_applied_alike(
        commands in prop::collection::vec((command(), proposal(), any::<usize>()), 1..20),
    ) {
        let mut cluster = Cluster::default();

        for (command, proposal, bit) in commands {
            let command = cluster.resolve(command);
            let command = command.damaged(bit).unwrap_or(command);

            let [one, other] = &mut cluster.members;
            let reply = command.apply(one, proposal, ReplyMode::Reply);
            prop_assert_eq!(reply, command.apply(other, proposal, ReplyMode::Reply));
            prop_assert_eq!(one.state_hash(), other.state_hash());
        }
    }
}
