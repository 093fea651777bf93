//! Three members elect a leader and replicate one command, in one thread.
//!
//! The core has no clock, disk or network, so this program provides them: a variable, a map and a
//! queue. [`Member::process`] is the loop that every caller of the core needs.
//!
//! `cargo run -p quorate-raft --example three_members`
#![expect(clippy::print_stdout, reason = "the example prints what happens")]

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_raft::{
    Config, EntryId, Envelope, HardState, Index, Input, Instant, Membership, Message, NodeId, Raft,
    Restored, Sizes,
};

const IDS: [NodeId; 3] = [NodeId::new(1), NodeId::new(2), NodeId::new(3)];

/// The commands by their log index. The core knows only the terms of the entries.
type Commands = BTreeMap<Index, &'static str>;

/// The messages in transit.
type Network = VecDeque<Packet>;

/// A message, with the commands of the entries that it describes.
struct Packet {
    envelope: Envelope,
    commands: Commands,
}

struct Member {
    raft: Raft,
    /// The disk. A leader's first entry has no command.
    log: Commands,
    /// The last applied entry (lastApplied in Figure 2).
    applied_index: Index,
    /// The state machine, which only lists its commands.
    state: Vec<&'static str>,
}

fn main() {
    let mut members = IDS.map(Member::new);
    let mut network = Network::new();

    // The clock advances to the first election timeout, and that member campaigns (§5.2).
    let first = members.iter_mut().min_by_key(|member| member.raft.deadline()).expect("a member");
    let now = first.raft.deadline();
    println!("-- the election timer of member {} fires", first.raft.id());
    first.raft.step(now, Input::Timeout);
    first.process(now, Commands::new(), &mut network);
    deliver_all(now, &mut members, &mut network);

    // The leader appends a client's command, and commits it once a majority has stored it (§5.3).
    let leader = members.iter_mut().find(|member| member.raft.is_leader()).expect("a leader");
    println!("-- a client sends \"x = 1\" to member {}", leader.raft.id());
    let entry = leader.raft.propose(now, 1).expect("a leader accepts proposals").first;
    leader.process(now, Commands::from([(entry.index, "x = 1")]), &mut network);
    deliver_all(now, &mut members, &mut network);

    for member in &members {
        assert_eq!(member.state, ["x = 1"], "every member applies the command once");
    }
}

/// Delivers messages until none is left.
fn deliver_all(now: Instant, members: &mut [Member], network: &mut Network) {
    while let Some(Packet { envelope, commands }) = network.pop_front() {
        println!("{} -> {}: {}", envelope.from, envelope.to, name(&envelope.message));
        let receiver = members.iter_mut().find(|member| member.raft.id() == envelope.to);
        let receiver = receiver.expect("messages are sent only to members");

        receiver.raft.step(now, Input::Receive(envelope));
        receiver.process(now, commands, network);
    }
}

impl Member {
    /// Does the work that an input has caused. `commands` arrived with that input.
    fn process(&mut self, now: Instant, mut commands: Commands, network: &mut Network) {
        let id = self.raft.id();

        // `ready` returns the messages to send, and the next write.
        while self.raft.has_ready() {
            let ready = self.raft.ready();
            for envelope in ready.messages {
                network.push_back(Packet { envelope, commands: Commands::new() });
            }

            let Some(write) = ready.write else { continue };
            if let Some(entries) = write.entries {
                println!("member {id} stores entry {}", entries.first);
                self.log.retain(|index, _| *index < entries.first);
                self.log.extend(commands.split_off(&entries.first));
            }

            // A real member also stores the terms and `write.hard_state`, and syncs its disk. The
            // core sends no vote and no acknowledgement until it has this receipt.
            self.raft.step(now, Input::Persisted(write.receipt));
        }

        // On a leader, `pull` returns the next append for a peer. The caller adds the commands.
        for peer in IDS.into_iter().filter(|peer| *peer != id) {
            while let Some(envelope) = self.raft.pull(now, peer, &OneEntry(&self.log)) {
                let mut commands = Commands::new();
                if let Message::Append(append) = &envelope.message {
                    let indexes = append.previous.index.next()..append.last().next();
                    commands.extend(self.log.range(indexes));
                }
                network.push_back(Packet { envelope, commands });
            }
        }

        // Figure 2, All Servers: if commitIndex > lastApplied, apply the next entry.
        while self.applied_index < self.raft.commit_index() {
            self.applied_index = self.applied_index.next();
            if let Some(command) = self.log.get(&self.applied_index) {
                println!("member {id} applies {command:?}");
                self.state.push(command);
            }
        }
    }

    /// Returns a follower with an empty log.
    fn new(id: NodeId) -> Self {
        let config = Config {
            id,
            election_timeout_min: Duration::from_millis(150),
            election_timeout_max: Duration::from_millis(300),
            heartbeat_interval: Duration::from_millis(50),
            linger: Duration::ZERO,
            append_bytes_max: 1 << 20,
            append_entries_max: 100,
            inflight_appends_max: 10,
            inflight_bytes_max: 10 << 20,
            lease: None,
            seed: id.value(),
        };
        let restored = Restored {
            hard_state: HardState::default(),
            base: EntryId::ZERO,
            runs: Vec::new(),
            memberships: vec![(Index::ZERO, Membership::of_voters(IDS))],
            founders: Membership::default(),
            commit_index: Index::ZERO,
        };

        let raft = Raft::new(config, restored, Instant::default()).expect("the settings are valid");
        Self { raft, log: Commands::new(), applied_index: Index::ZERO, state: Vec::new() }
    }
}

/// The sizes of a log, for flow control. To stay simple, it limits each append to one entry.
struct OneEntry<'a>(&'a Commands);

impl Sizes for OneEntry<'_> {
    fn fit(&self, first: Index, _count_max: u64, _bytes_max: u64) -> (u64, u64) {
        let bytes = self.0.get(&first).map_or(0, |command| command.len());
        (1, bytes as u64)
    }
}

/// Returns the name of a message, without its fields.
fn name(message: &Message) -> String {
    format!("{message:?}").chars().take_while(char::is_ascii_alphabetic).collect()
}

#[test]
fn every_member_applies_the_command() {
    main();
}
