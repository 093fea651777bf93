//! Property tests that compare the queue with the simulator's model.

use bytes::Bytes;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use quorate_proto::v1::{
    AckRequest, AppendRequest, CreateTopicRequest, DeleteTopicRequest, ExtendRequest, NackRequest,
    Redelivery, RedriveRequest, TakeRequest, Tick, Topic, TopicSettings, TransactRequest,
    UpdateTopicRequest,
};
use quorate_queue::{Proposal, ReplyMode, Snapshot, Status, Topics};

use crate::command::{Command, bytes_of, delta_of, head_of, load_checkpoint, load_whole, written};
use crate::model::{Model, all_messages};

/// Two members with the same log, their common deltas, and the model.
#[derive(Default)]
struct Cluster {
    /// Only the first one builds replies.
    members: [Topics; 2],
    model: Model,
    deltas: Vec<Vec<u8>>,
    /// The revision at which each delta ends.
    delta_ends: Vec<u64>,
    /// Earlier snapshots, each with the bytes that it had.
    held: Vec<(Snapshot, Vec<u8>)>,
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
}

impl Cluster {
    fn run(&mut self, steps: Vec<(Command, Interlude)>) {
        for (command, interlude) in steps {
            self.apply(&self.resolve(command));
            self.interrupt(interlude);
        }
        self.check_state();
    }

    /// Replaces the distances in a generated command with numbers that fit the state.
    fn resolve(&self, mut command: Command) -> Command {
        let last = self.members[0].last_delivery();
        let count_back = |deliveries: &mut Vec<u64>| {
            for delivery in deliveries {
                *delivery = last.saturating_sub(*delivery);
            }
        };

        match &mut command {
            Command::Ack(AckRequest { deliveries, .. })
            | Command::Extend(ExtendRequest { deliveries, .. })
            | Command::Nack(NackRequest { deliveries, .. })
            | Command::Redeliver(Redelivery { deliveries }) => count_back(deliveries),
            Command::Transact { request, .. } => {
                request.acks.iter_mut().for_each(|ack| count_back(&mut ack.deliveries));
            }
            Command::Tick(tick) => {
                let schedule = self.members[0].reader().schedule();
                tick.previous = schedule.clock.ms.saturating_sub(tick.previous);
                tick.clock += schedule.clock.ms;
                tick.revision = schedule.revision.saturating_sub(tick.revision);
            }
            Command::CreateTopic(_)
            | Command::UpdateTopic(_)
            | Command::DeleteTopic(_)
            | Command::Append(..)
            | Command::Take(_)
            | Command::Redrive(_) => {}
        }
        command
    }

    fn apply(&mut self, command: &Command) {
        let [leader, follower] = &mut self.members;
        let due_ms = leader.reader().schedule().due_ms;
        let before = leader.reader().topics();

        let reply = command.apply(leader, ReplyMode::Reply);
        assert_eq!(reply, Some(command.predict(&mut self.model)), "{command:?}");
        assert_eq!(leader.reader().topics(), self.model.topics(), "{command:?}");

        assert_eq!(command.apply(follower, ReplyMode::NoReply), None);
        assert_eq!(leader.state_hash(), follower.state_hash());
        assert_eq!(leader.reader().schedule(), follower.reader().schedule());

        if let Command::Tick(tick) = command
            && due_ms.is_none_or(|due_ms| tick.clock < due_ms)
        {
            assert_eq!(leader.reader().topics(), before, "the schedule omitted {tick:?}");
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
    (option::of(1_u64..9), option::of(1000_u64..20_000))
        .prop_map(|(time, usage_max)| Proposal { time, usage_max })
}

fn settings() -> impl Strategy<Value = Option<TopicSettings>> {
    let fields = (
        option::of(0_u32..6),
        option::of(select(vec!["", "a", "b", "b", "b", "ä"]).prop_map(str::to_owned)),
        option::of(select(vec![0_u64, 0, 60, u64::MAX])),
        option::of(select(vec![0_u64, 1000, 2000])),
    );
    let build = |(max_deliveries, dead_letter_topic, max_bytes, max_age_ms)| TopicSettings {
        max_deliveries,
        dead_letter_topic,
        max_bytes,
        max_age_ms,
    };
    option::weighted(0.9, fields.prop_map(build))
}

/// Returns a tick whose numbers are distances from the schedule. Some ticks are outdated.
fn tick() -> impl Strategy<Value = Tick> {
    let lag = || select(vec![0_u64, 0, 0, 0, 1, 2]);
    (lag(), select(vec![0_u64, 1, 2, 20, 500, 501, 1000, 1001]), lag())
        .prop_map(|(previous, clock, revision)| Tick { previous, clock, revision, term: 1 })
}

/// Returns a command without settings, delays and times.
fn plain_command() -> impl Strategy<Value = Command> {
    let take = (name(), prop_oneof![4 => 0_u32..4, 1 => Just(u32::MAX)], 0_u64..5)
        .prop_map(|(topic, max, ack_within_ms)| TakeRequest { topic, max, ack_within_ms });
    let plain = |request: AppendRequest| AppendRequest { delay_ms: 0, ..request };
    let create = |topic| CreateTopicRequest { topic, settings: None };

    prop_oneof![
        6 => name().prop_map(create).prop_map(Command::CreateTopic),
        1 => name().prop_map(|topic| Command::DeleteTopic(DeleteTopicRequest { topic })),
        8 => append().prop_map(plain).prop_map(|plain| Command::Append(plain, Proposal::default())),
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
    let redrive = (name(), 0_u32..3).prop_map(|(topic, max)| RedriveRequest { topic, max });

    let extend = ack().prop_map(|AckRequest { topic, deliveries }| ExtendRequest {
        topic,
        deliveries,
        ack_within_ms: 7,
    });
    let nack = (ack(), delay_ms(), any::<bool>()).prop_map(|(ack, delay_ms, is_unprocessed)| {
        NackRequest { topic: ack.topic, deliveries: ack.deliveries, delay_ms, is_unprocessed }
    });

    let parts = (prop::collection::vec(ack(), 0..2), prop::collection::vec(append(), 0..3));
    let request = parts.prop_map(|(acks, appends)| TransactRequest { txn: None, acks, appends });
    let transact = (request, proposal(), prop::bool::weighted(0.8)).prop_map(
        |(request, proposal, has_succeeded)| Command::Transact { request, proposal, has_succeeded },
    );

    prop_oneof![
        16 => plain_command(),
        1 => create.prop_map(Command::CreateTopic),
        3 => update.prop_map(Command::UpdateTopic),
        4 => (append(), proposal()).prop_map(|(batch, proposal)| Command::Append(batch, proposal)),
        2 => extend.prop_map(Command::Extend),
        4 => nack.prop_map(Command::Nack),
        1 => redrive.prop_map(Command::Redrive),
        3 => transact,
        8 => tick().prop_map(Command::Tick),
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
        steps in prop::collection::vec((command(), interlude()), 0..170),
    ) {
        Cluster::default().run(steps);
    }

    /// Commands with one flipped bit never cause a panic, and have the same effect on every member.
    #[test]
    fn damaged_commands_are_applied_alike(
        commands in prop::collection::vec((command(), any::<usize>()), 1..20),
    ) {
        let mut cluster = Cluster::default();

        for (command, bit) in commands {
            let command = cluster.resolve(command);
            let command = command.damaged(bit).unwrap_or(command);

            let [one, other] = &mut cluster.members;
            let reply = command.apply(one, ReplyMode::Reply);
            prop_assert_eq!(reply, command.apply(other, ReplyMode::Reply));
            prop_assert_eq!(one.state_hash(), other.state_hash());
        }
    }
}
