//! Exact limits and rare orders of inputs. Each test feeds one member by hand.

mod follower;
mod founding;
mod leader;
mod limits;
mod linger;
mod slow_disk;

use std::time::Duration;

use quorate_raft::{
    Append, Config, EntryId, Envelope, Event, HardState, Index, Input, Instant, Membership,
    Message, NodeId, Raft, ReadReady, Receipt, ReplicationState, Restored, Run, Sizes, Term,
    VoteResult, invariants,
};

use crate::rig::{config, index, ms, node, term};

/// An entry size that reaches no limit on bytes.
const TINY_ENTRY_BYTES: u64 = 1;

/// Member 1 on its own, with its output since the last input. The test plays all its peers.
struct Solo {
    raft: Raft,
    now: Instant,
    messages: Vec<Envelope>,
    events: Vec<Event>,
    reads: Vec<ReadReady>,
    /// The writes that are not durable. With `None`, each write is durable immediately.
    writes: Option<Vec<Receipt>>,
}

/// A log whose entries all have this number of bytes.
struct Uniform(u64);

impl Sizes for Uniform {
    fn fit(&self, _: Index, count_max: u64, bytes_max: u64) -> (u64, u64) {
        let count = (bytes_max / self.0).clamp(1, count_max);
        (count, count * self.0)
    }
}

/// Returns the settings of member 1.
fn default_config() -> Config {
    let seed = 7;
    config(node(1), seed)
}

/// Returns a membership of the voters 1 to `count`.
fn voters(count: u64) -> Membership {
    Membership::of_voters((1..=count).map(node))
}

/// Returns a membership of the voters 1 to `voter_count`, and the learners with these ids.
fn voters_and_learners(voter_count: u64, learners: &[u64]) -> Membership {
    let learners = learners.iter().copied().map(node).collect();
    Membership { learners, ..voters(voter_count) }
}

/// Returns the restored state of a member in term 1 without entries.
fn empty_log(membership: Membership) -> Restored {
    log_with_entries(membership, 0)
}

/// Returns the restored state of a member in term 1, with `count` entries of that term.
fn log_with_entries(membership: Membership, count: u64) -> Restored {
    Restored {
        hard_state: HardState { term: term(1), voted_for: None },
        base: EntryId::ZERO,
        runs: Vec::from_iter((0 < count).then_some(Run { term: term(1), count })),
        memberships: vec![(Index::ZERO, membership)],
        founders: Membership::default(),
        commit_index: Index::ZERO,
    }
}

fn heartbeat(commit_index: Index) -> Message {
    Message::Heartbeat {
        commit_index,
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: Instant::default(),
    }
}

/// Returns an append with `count` entries of `term` after the entry `previous`.
fn append(previous: EntryId, term: Term, count: u64) -> Append {
    let runs = vec![Run { term, count }];
    Append { previous, runs, memberships: Vec::new(), commit_index: Index::ZERO }
}

impl Solo {
    fn new(restored: Restored) -> Self {
        Self::with_config(default_config(), restored)
    }

    fn with_config(config: Config, restored: Restored) -> Self {
        let now = Instant::new(ms(10_000));
        let raft = Raft::new(config, restored, now).expect("a valid disk");
        Self { raft, now, messages: vec![], events: vec![], reads: vec![], writes: None }
    }

    /// Keeps each write pending until the test syncs it.
    fn with_slow_disk(self) -> Self {
        Self { writes: Some(Vec::new()), ..self }
    }

    /// Makes the member the leader of term 2.
    fn elected(mut self) -> Self {
        self.start_pre_vote();

        let peers: Vec<u64> = self.raft.peers().map(|id| id.value()).collect();
        let granted = VoteResult::Granted;
        for peer in &peers {
            self.receive(
                node(*peer),
                term(1),
                Message::PreVoteReply { next_term: term(2), granted },
            );
        }
        for peer in &peers {
            self.receive(node(*peer), term(2), Message::VoteReply { granted });
        }

        assert!(self.raft.is_leader());
        self
    }

    /// Replicates the leader's log to all peers.
    fn replicated(mut self) -> Self {
        for view in self.raft.peer_views() {
            self.replicate(view.id);
        }
        self
    }

    /// Lets the timers of a follower expire until it requests pre-votes.
    fn start_pre_vote(&mut self) {
        while self.raft.role() == quorate_raft::RoleName::Follower {
            self.now = self.raft.deadline();
            self.input(Input::Timeout);
        }
    }

    /// Advances the time without running a timer.
    fn pass(&mut self, duration: Duration) {
        self.now = self.now.after(duration);
    }

    fn input(&mut self, input: Input) {
        self.act(|raft, now| raft.step(now, input));
    }

    /// Delivers a message that `from` has sent in `term`.
    fn receive(&mut self, from: NodeId, term: Term, message: Message) {
        let envelope = Envelope { from, to: node(1), term, message };
        self.input(Input::Receive(envelope));
    }

    /// Calls the member, collects its output, and checks its invariants.
    fn act<T>(&mut self, call: impl FnOnce(&mut Raft, Instant) -> T) -> T {
        let result = call(&mut self.raft, self.now);
        self.messages = Vec::new();
        self.events = Vec::new();
        self.reads = Vec::new();

        while self.raft.has_ready() {
            let ready = self.raft.ready();
            self.messages.extend(ready.messages);
            self.events.extend(ready.events);
            self.reads.extend(ready.reads);
            match (ready.write, &mut self.writes) {
                (Some(write), Some(writes)) => writes.push(write.receipt),
                (Some(write), None) => self.raft.step(self.now, Input::Persisted(write.receipt)),
                (None, _) => {}
            }
        }

        invariants::check_state(&self.raft);
        result
    }

    fn propose(&mut self, count: u64) {
        self.act(|raft, now| raft.propose(now, count)).expect("the member leads");
    }

    /// Returns the next append for a peer, if the entries are tiny.
    fn pull(&mut self, to: NodeId) -> Option<Append> {
        self.pull_sized(to, TINY_ENTRY_BYTES)
    }

    /// Returns the next append for a peer, if each entry has `entry_bytes` bytes.
    fn pull_sized(&mut self, to: NodeId, entry_bytes: u64) -> Option<Append> {
        let envelope = self.raft.pull(self.now, to, &Uniform(entry_bytes))?;
        if let Message::Append(append) = envelope.message { Some(append) } else { None }
    }

    /// Delivers a peer's acknowledgement to the leader of term 2.
    fn accept(&mut self, from: NodeId, match_index: Index) {
        self.receive(from, term(2), Message::AppendAccepted { match_index });
    }

    /// Sends all entries to a peer, which acknowledges each append.
    fn replicate(&mut self, to: NodeId) {
        while let Some(append) = self.pull(to) {
            self.accept(to, append.last());
        }
    }

    fn pending_write_count(&self) -> usize {
        self.writes.as_ref().expect("the disk is slow").len()
    }

    /// Completes the oldest write that is not durable.
    fn sync_oldest_write(&mut self) {
        let receipt = self.writes.as_mut().expect("the disk is slow").remove(0);
        self.input(Input::Persisted(receipt));
    }

    /// Completes all pending writes with one receipt. Later writes are durable immediately.
    fn sync_all_writes(&mut self) {
        let mut receipts = self.writes.take().expect("the disk is slow");
        let newest = receipts.pop().expect("a write is pending");
        self.input(Input::Persisted(newest));
    }

    fn state_of(&self, peer: NodeId) -> Option<ReplicationState> {
        self.raft.peer_views().iter().find(|view| view.id == peer).map(|view| view.state)
    }

    /// Returns whether `message` is among the latest messages.
    fn has_sent(&self, message: &Message) -> bool {
        self.messages.iter().any(|envelope| envelope.message == *message)
    }

    /// Returns the receivers of the latest messages.
    fn receivers(&self) -> Vec<u64> {
        self.messages.iter().map(|envelope| envelope.to.value()).collect()
    }

    /// Returns the protocol violation that the latest input caused the member to report.
    fn misbehaviour(&self) -> Option<quorate_raft::Misbehaviour> {
        self.events.iter().find_map(|event| {
            if let Event::PeerMisbehaved { what, .. } = event { Some(*what) } else { None }
        })
    }
}
