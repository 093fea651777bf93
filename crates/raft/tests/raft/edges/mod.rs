//! Exact limits and rare orders of inputs. Each test feeds one member by hand.

mod follower;
mod founding;
mod leader;
mod limits;
mod linger;
mod slow_disk;

use quorate_raft::{
    Append, Config, EntryId, Envelope, Event, HardState, Index, Input, Instant, Membership,
    Message, Raft, ReadReady, Receipt, ReplicationState, Restored, Run, Sizes, VoteResult,
    invariants,
};

use crate::rig::{config, index, ms, node, term};

/// Member 1, and its output since the last input.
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

fn members(voters: u64, learners: &[u64]) -> Membership {
    let learners = learners.iter().copied().map(node).collect();
    Membership { learners, ..Membership::of_voters((1..=voters).map(node)) }
}

/// Returns a disk in term 1, with `count` entries of that term.
fn disk(membership: Membership, count: u64) -> Restored {
    Restored {
        hard_state: HardState { term: term(1), voted_for: None },
        base: EntryId::ZERO,
        runs: Vec::from_iter((0 < count).then_some(Run { term: term(1), count })),
        memberships: vec![(Index::ZERO, membership)],
        founders: Membership::default(),
        commit_index: Index::ZERO,
    }
}

fn heartbeat(commit_index: u64) -> Message {
    Message::Heartbeat {
        commit_index: index(commit_index),
        acknowledged: EntryId::ZERO,
        round: 0,
        sent_at: Instant::default(),
    }
}

/// Returns an append with `count` entries of the term `of`.
fn append(previous: EntryId, of: u64, count: u64) -> Append {
    let runs = vec![Run { term: term(of), count }];
    Append { previous, runs, memberships: Vec::new(), commit_index: Index::ZERO }
}

impl Solo {
    fn new(restored: Restored) -> Self {
        Self::with_config(config(node(1), 7), restored)
    }

    fn with_config(config: Config, restored: Restored) -> Self {
        let now = Instant::new(ms(10_000));
        let raft = Raft::new(config, restored, now).expect("a valid disk");
        Self { raft, now, messages: vec![], events: vec![], reads: vec![], writes: None }
    }

    /// Makes the member the leader of term 2.
    fn elected(mut self) -> Self {
        self.start_pre_vote();
        let peers: Vec<u64> = self.raft.peers().map(|id| id.value()).collect();
        let granted = VoteResult::Granted;
        for peer in &peers {
            self.hear(*peer, 1, Message::PreVoteReply { next_term: term(2), granted });
        }
        for peer in &peers {
            self.hear(*peer, 2, Message::VoteReply { granted });
        }
        assert!(self.raft.is_leader());
        self
    }

    /// Replicates the leader's log to all peers.
    fn replicated(mut self) -> Self {
        for view in self.raft.peer_views() {
            self.replicate(view.id.value());
        }
        self
    }

    fn start_pre_vote(&mut self) {
        while self.raft.role() == quorate_raft::RoleName::Follower {
            self.now = self.raft.deadline();
            self.input(Input::Timeout);
        }
    }

    fn pass(&mut self, milliseconds: u64) {
        self.now = self.now.after(ms(milliseconds));
    }

    fn input(&mut self, input: Input) {
        self.act(|raft, now| raft.step(now, input));
    }

    fn hear(&mut self, from: u64, of: u64, message: Message) {
        let envelope = Envelope { from: node(from), to: node(1), term: term(of), message };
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

    /// Returns the next append for a peer, if each entry has `bytes` bytes.
    fn pull(&mut self, to: u64, bytes: u64) -> Option<Append> {
        let envelope = self.raft.pull(self.now, node(to), &Uniform(bytes))?;
        if let Message::Append(append) = envelope.message { Some(append) } else { None }
    }

    fn accept(&mut self, from: u64, match_index: u64) {
        self.hear(from, 2, Message::AppendAccepted { match_index: index(match_index) });
    }

    fn replicate(&mut self, to: u64) {
        while let Some(append) = self.pull(to, 1) {
            self.accept(to, append.last().value());
        }
    }

    fn state_of(&self, peer: u64) -> Option<ReplicationState> {
        self.raft.peer_views().iter().find(|view| view.id == node(peer)).map(|view| view.state)
    }

    /// Returns the receivers of the latest messages.
    fn receivers(&self) -> Vec<u64> {
        self.messages.iter().map(|envelope| envelope.to.value()).collect()
    }

    fn misbehaviour(&self) -> Option<quorate_raft::Misbehaviour> {
        self.events.iter().find_map(|event| {
            if let Event::PeerMisbehaved { what, .. } = event { Some(*what) } else { None }
        })
    }
}
