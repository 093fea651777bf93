//! Measures the entries per second that three members commit, in one thread and in memory.
//!
//! There are no payloads, disks or networks: writes are durable immediately, and messages are
//! passed directly. This isolates the cost of consensus, which must never be the bottleneck. The
//! number of outstanding proposals is constant.
//!
//! `cargo bench -p quorate-raft`
#![expect(clippy::print_stdout, reason = "a bench prints its figures")]

use std::time::Duration;

use quorate_raft::{
    Config, EntryId, Envelope, HardState, Index, Input, Instant, Membership, NodeId, Raft,
    Restored, Sizes,
};

/// The duration of each variant.
const RUN: Duration = Duration::from_secs(2);

/// Reports a size of 100 bytes for every entry.
struct HundredBytes;

impl Sizes for HundredBytes {
    fn fit(&self, _first: Index, count_max: u64, bytes_max: u64) -> (u64, u64) {
        let count = (bytes_max / 100).clamp(1, count_max);
        (count, count * 100)
    }
}

struct Cluster {
    members: Vec<Raft>,
    network: Vec<Envelope>,
    moving: Vec<Envelope>,
    now: Instant,
    messages: u64,
}

impl Cluster {
    fn new() -> Self {
        let ids: Vec<NodeId> = (1..=3).map(NodeId::new).collect();
        let members = ids.iter().map(|&id| {
            let config = Config {
                id,
                election_timeout_min: Duration::from_millis(1000),
                election_timeout_max: Duration::from_millis(2000),
                heartbeat_interval: Duration::from_millis(100),
                append_bytes_max: 1 << 20,
                append_entries_max: 1 << 16,
                linger: Duration::ZERO,
                inflight_appends_max: 64,
                inflight_bytes_max: 1 << 24,
                lease: None,
                seed: id.value(),
            };
            let restored = Restored {
                hard_state: HardState::default(),
                base: EntryId::ZERO,
                runs: Vec::new(),
                commit_index: Index::ZERO,
                memberships: vec![(Index::ZERO, Membership::of_voters(ids.iter().copied()))],
                founders: Membership::default(),
            };
            Raft::new(config, restored, Instant::default()).expect("the settings are valid")
        });
        Self {
            members: members.collect(),
            network: Vec::new(),
            moving: Vec::new(),
            now: Instant::default(),
            messages: 0,
        }
    }

    /// Elects a leader and returns its position.
    fn elect(&mut self) -> usize {
        loop {
            if let Some(leader) = self.members.iter().position(Raft::is_leader) {
                return leader;
            }
            let first = self.members.iter().map(Raft::deadline).min().expect("three members");
            self.now = first;
            for position in 0..self.members.len() {
                self.members[position].step(self.now, Input::Timeout);
                self.process_ready(position);
            }
            while !self.network.is_empty() {
                self.deliver();
            }
        }
    }

    /// Processes a member's output, with an infinitely fast disk.
    fn process_ready(&mut self, position: usize) {
        let member = &mut self.members[position];
        while member.has_ready() {
            let mut ready = member.ready();
            self.network.append(&mut ready.messages);
            if let Some(write) = ready.write {
                member.step(self.now, Input::Persisted(write.receipt));
            }
        }
        if member.is_leader() {
            for id in (1..=3).map(NodeId::new) {
                while let Some(envelope) = member.pull(self.now, id, &HundredBytes) {
                    self.network.push(envelope);
                }
            }
        }
    }

    /// Delivers all messages in flight. The next call delivers the replies.
    fn deliver(&mut self) {
        let mut moving = core::mem::take(&mut self.moving);
        core::mem::swap(&mut moving, &mut self.network);
        for envelope in moving.drain(..) {
            let to = envelope.to;
            let position = self.members.iter().position(|m| m.id() == to).expect("a member");
            self.messages += 1;
            self.members[position].step(self.now, Input::Receive(envelope));
            self.process_ready(position);
        }
        self.moving = moving;
    }
}

/// Keeps `outstanding` proposals under way, proposed at most `batch_max` at a time.
fn run(name: &str, outstanding: u64, batch_max: u64) {
    let mut cluster = Cluster::new();
    let leader = cluster.elect();
    let start = std::time::Instant::now();
    let first = cluster.members[leader].commit_index();
    let messages = cluster.messages;
    let mut elapsed = Duration::ZERO;
    while elapsed < RUN {
        for _ in 0..1_000 {
            let member = &cluster.members[leader];
            let mut free = outstanding - member.last().index.since(member.commit_index());
            while 0 < free {
                let batch = free.min(batch_max);
                let proposed = cluster.members[leader].propose(cluster.now, batch);
                assert!(proposed.is_ok(), "the leader stays");
                free -= batch;
                // Send each batch separately, as a caller that proposes them separately would.
                if batch_max < outstanding {
                    cluster.process_ready(leader);
                }
            }
            cluster.process_ready(leader);
            cluster.deliver();
        }
        elapsed = start.elapsed();
        cluster.now = cluster.members[leader].deadline().min(Instant::new(elapsed));
        for position in 0..cluster.members.len() {
            cluster.members[position].step(cluster.now, Input::Timeout);
            cluster.process_ready(position);
        }
    }
    let seconds = elapsed.as_secs_f64();
    let committed = per_second(cluster.members[leader].commit_index().since(first), seconds);
    let messages = per_second(cluster.messages - messages, seconds);
    println!("{name:<42} {committed:>12} entries/s {messages:>12} messages/s");
}

fn per_second(count: u64, seconds: f64) -> String {
    let count = f64::from(u32::try_from(count / 1000).expect("below four million million"));
    format!("{:.2} M", count / 1e3 / seconds)
}

fn main() {
    run("1024 outstanding, batched as they come", 1024, 1024);
    run("1024 outstanding, batches of 256", 1024, 256);
    run("1024 outstanding, batches of 1", 1024, 1);
    run("1 outstanding", 1, 1);
}
