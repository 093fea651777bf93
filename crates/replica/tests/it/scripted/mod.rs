//! Tests of one member, whose peers, disk and clock are scripted by the test.
//!
//! The tests assert exact messages and times. All times are in milliseconds, and most of them are
//! multiples or fractions of the election timeout, which is 100 ms. The member under test has the
//! id 1. If it is a follower, its leader is member 2. Entry 1 is the leader's no-op entry.

mod admission;
mod applying;
mod availability;
mod chains;
mod checkpoints;
mod consistency;
mod forwarding;
mod journal;
mod members;
mod on_disk;
mod priority;
mod replication;
mod slow_disk;
mod transfer;
mod values;

use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Block, BlockBuilder, Disk, EntryKind, MemDisk, SyncJob};
use quorate_raft::{EntryId, Index, Instant, Message, NodeId, ReadTicket, Term, VoteResult};
use quorate_replica::{
    Append, ApplyJob, Body, CheckpointJob, EnqueueError, Fatal, HistoryId, Notice, PeerMessage,
    Proposals, RejectReason, Replica, Setup,
};

use journal::Journal;

/// The incarnation that proposes the commands of other members.
const PEER_INCARNATION: u64 = 9;

/// The election timeout in milliseconds.
const TIMEOUT_MILLIS: u64 = 100;

/// The message with which a peer reports that its disk is full.
const DISK_FULL: Body =
    Body::ProposalsRejected { reason: RejectReason::DiskFull { is_full: true } };

/// Member 1, and the effects that it has produced.
struct Member {
    replica: Replica<MemDisk, Journal>,
    setup: Setup,
    disk: MemDisk,
    now: Instant,
    /// The peers that send a heartbeat, or a reply to one, in each millisecond.
    responsive: Vec<u64>,
    /// True if log writes wait for [`Self::sync`].
    is_stalled: bool,
    job: Option<SyncJob<MemDisk>>,
    /// True if snapshot jobs wait in `checkpoint_jobs`.
    holds_snapshot_jobs: bool,
    checkpoint_jobs: Vec<CheckpointJob<MemDisk>>,
    /// True if the state machine's job waits in `apply_job`.
    holds_apply_job: bool,
    apply_job: Option<ApplyJob<MemDisk, Journal>>,
    messages: Vec<PeerMessage>,
    notices: Vec<Notice>,
    /// The sequence number of each answered proposal, and the journal's reply to it.
    replies: Vec<(u64, u64)>,
    /// The ticket of the last read that was released.
    reads: Option<ReadTicket>,
    /// The highest sequence number of the proposals that will never get a reply.
    unanswered: Option<u64>,
    fatal: Option<Fatal>,
}

/// Returns the settings for a cluster of three voters.
fn three_voters() -> Setup {
    Setup { proposals_max: 1000, ..crate::setup([1, 2, 3]) }
}

fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

/// Returns commands with consecutive sequence numbers, in a block that starts at index 1.
fn commands(incarnation: u64, first: u64, bodies: &[&str]) -> Block {
    let mut builder = BlockBuilder::new();
    for (sequence, body) in (first..).zip(bodies) {
        builder.push(EntryKind::Command, incarnation, sequence, body.as_bytes());
    }
    builder.finish(Index::new(1), Term::ZERO)
}

/// Returns a block with one entry that no client proposed.
fn internal(kind: EntryKind, body: &[u8]) -> Block {
    let mut builder = BlockBuilder::new();
    builder.push(kind, 0, 0, body);
    builder.finish(Index::new(1), Term::ZERO)
}

/// Returns a peer's batch of the commands after sequence number `previous`.
fn batch(previous: u64, bodies: &[&str]) -> Proposals {
    let block = commands(PEER_INCARNATION, previous + 1, bodies);
    let count = block.count();
    let entries = block.bytes().clone();
    let last = previous + u64::from(count);
    Proposals { incarnation: PEER_INCARNATION, previous, last, count, entries }
}

impl Member {
    fn open(setup: Setup, disk: MemDisk, journal: Journal) -> Self {
        let now = Instant::default();
        let opened = Replica::open(setup.clone(), disk.clone(), journal, now);
        let (replica, notices) = opened.expect("the member starts");
        Self {
            replica,
            setup,
            disk,
            now,
            responsive: Vec::new(),
            is_stalled: false,
            job: None,
            holds_snapshot_jobs: false,
            checkpoint_jobs: Vec::new(),
            holds_apply_job: false,
            apply_job: None,
            messages: Vec::new(),
            notices,
            replies: Vec::new(),
            reads: None,
            unanswered: None,
            fatal: None,
        }
    }

    /// Returns a follower of member 2 in term 1, which has applied the term's first entry.
    fn follower(setup: Setup) -> Self {
        Self::follower_with(setup, Journal::default())
    }

    fn follower_with(setup: Setup, journal: Journal) -> Self {
        let mut member = Self::open(setup, MemDisk::new(), journal);
        member.follow(2, 1);
        member.append(&internal(EntryKind::NoOp, &[]));
        member.messages.clear();
        member
    }

    /// Returns the leader of term 1. All members have stored the term's first entry.
    fn leader(setup: Setup) -> Self {
        let mut member = Self::open(setup, MemDisk::new(), Journal::default());
        member.responsive = member.replica.peers().map(NodeId::value).collect();
        member.expire();
        member.grant_votes(&member.responsive.clone(), Term::new(1));
        member.acknowledge(&member.responsive.clone());
        member.messages.clear();
        member
    }

    /// Makes a campaigning member the leader of `next_term`, with the pre-votes and votes of
    /// `peers`.
    fn grant_votes(&mut self, peers: &[u64], next_term: Term) {
        let granted = VoteResult::Granted;
        let replies =
            [Message::PreVoteReply { next_term, granted }, Message::VoteReply { granted }];
        for reply in replies {
            for peer in peers {
                self.receive(*peer, Body::Raft(reply.clone()));
            }
        }
        assert!(self.replica.raft().is_leader(), "{:?}", self.replica.status());
    }

    /// Returns a new incarnation that starts from a copy of the disk.
    fn restarted(&self, journal: Journal) -> Self {
        let setup = Setup { incarnation: self.setup.incarnation + 1, ..self.setup.clone() };
        let mut member = Self::open(setup, self.disk.fork(), journal);
        member.settle();
        member
    }

    /// Polls the replica and runs its jobs until it is idle.
    fn settle(&mut self) {
        for _ in 0..1000 {
            match self.poll() {
                Ok(true) => {}
                Ok(false) => return,
                Err(fatal) => return self.fatal = Some(fatal),
            }
        }
        panic!("the replica never becomes idle");
    }

    /// Handles the effects of one poll. Returns whether another poll is needed.
    fn poll(&mut self) -> Result<bool, Fatal> {
        let effects = self.replica.poll(self.now)?;
        self.messages.extend(effects.messages);
        self.notices.extend(effects.notices);
        self.replies.extend(effects.replies);
        self.reads = self.reads.max(effects.reads);
        self.unanswered = self.unanswered.max(effects.unanswered);
        self.checkpoint_jobs.extend(effects.checkpoint_jobs);
        self.job = self.job.take().or(effects.job);
        self.apply_job = self.apply_job.take().or(effects.apply);

        let mut is_busy = effects.more;
        if let Some(job) = self.apply_job.take_if(|_| !self.holds_apply_job) {
            self.replica.apply_done(self.now, job.run())?;
            is_busy = true;
        }
        if let Some(job) = self.job.take_if(|_| !self.is_stalled) {
            self.replica.synced(self.now, job.run().expect("the disk works"));
            is_busy = true;
        }
        if let Some(job) = self.checkpoint_jobs.pop_if(|_| !self.holds_snapshot_jobs) {
            self.replica.checkpoint_done(self.now, job.run());
            is_busy = true;
        }
        Ok(is_busy)
    }

    /// Completes one write of a stalled log.
    fn sync(&mut self) {
        let job = self.job.take().expect("a write waits");
        self.replica.synced(self.now, job.run().expect("the disk works"));
        self.settle();
    }

    fn release_snapshot_jobs(&mut self) {
        self.holds_snapshot_jobs = false;
        self.settle();
    }

    fn release_apply_job(&mut self) {
        self.holds_apply_job = false;
        self.settle();
    }

    /// Delivers a message without polling.
    fn deliver(&mut self, from: u64, term: Term, body: Body) {
        self.replica.receive(
            self.now,
            PeerMessage { from: node(from), to: node(1), term, history: HistoryId::EMPTY, body },
        );
    }

    /// Delivers a message of the current term.
    fn receive(&mut self, from: u64, body: Body) {
        self.deliver(from, self.replica.raft().term(), body);
        self.settle();
    }

    /// Delivers a message of the current term from a peer whose id may include a data directory.
    fn receive_from(&mut self, from: NodeId, body: Body) {
        let term = self.replica.raft().term();
        let history = HistoryId::EMPTY;
        self.replica.receive(self.now, PeerMessage { from, to: node(1), term, history, body });
        self.settle();
    }

    /// Delivers a heartbeat of `leader`, which becomes the only responsive peer.
    fn follow(&mut self, leader: u64, term: u64) {
        let heartbeat = Message::Heartbeat {
            commit_index: Index::ZERO,
            acknowledged: EntryId::ZERO,
            round: 0,
            sent_at: self.now,
        };
        self.deliver(leader, Term::new(term), Body::Raft(heartbeat));
        self.responsive = vec![leader];
        self.settle();
    }

    /// Returns the append that adds `block` to the end of the log and commits it.
    fn append_of(&self, block: &Block) -> Append {
        let previous = self.replica.raft().last();
        let block = block.clone().at(previous.index.next(), self.replica.raft().term());
        Append { previous, commit_index: block.last().index, blocks: vec![block] }
    }

    /// Delivers a committed block from the leader.
    fn append(&mut self, block: &Block) {
        let leader = self.replica.raft().leader().expect("there is a leader");
        self.receive(leader.value(), Body::Append(self.append_of(block)));
    }

    /// Delivers a block from member 2, together with this commit index.
    fn append_with_commit_index(&mut self, block: &Block, commit_index: u64) {
        let append = Append { commit_index: Index::new(commit_index), ..self.append_of(block) };
        self.receive(2, Body::Append(append));
    }

    /// Delivers a committed command of another member.
    fn commit(&mut self, body: &str) {
        self.append(&commands(PEER_INCARNATION, self.last(), &[body]));
    }

    /// Sends the whole log to these peers, and delivers their acknowledgements.
    fn acknowledge(&mut self, peers: &[u64]) {
        let match_index = self.replica.raft().last().index;
        for peer in peers {
            let mut pull = || self.replica.pull_blocking(self.now, node(*peer));
            while pull().expect("the log can be read").is_some() {}
            self.receive(*peer, Body::Raft(Message::AppendAccepted { match_index }));
        }
    }

    fn propose(&mut self, bodies: &[&str]) -> Result<u64, EnqueueError> {
        let bodies = bodies.iter().map(|body| Bytes::copy_from_slice(body.as_bytes()));
        let result = self.replica.enqueue(self.now, bodies);
        self.settle();
        result
    }

    /// Proposes a command at a leader, and commits it with the acknowledgements of `peers`.
    fn write(&mut self, body: &str, peers: &[u64]) {
        self.propose(&[body]).expect("the leader accepts the command");
        self.acknowledge(peers);
    }

    /// Advances the clock to the replica's deadline.
    fn expire(&mut self) {
        self.now = self.now.max(self.replica.deadline());
        self.replica.timeout(self.now);
        self.settle();
    }

    /// Advances the clock in steps of one millisecond.
    fn wait(&mut self, milliseconds: u64) {
        for _ in 0..milliseconds {
            self.now = self.now.after(millis(1));

            let round = 0;
            let sent_at = Instant::default();
            let message = if self.replica.raft().is_leader() {
                Message::HeartbeatReply { round, sent_at, support: Duration::ZERO }
            } else {
                Message::Heartbeat {
                    commit_index: Index::ZERO,
                    acknowledged: EntryId::ZERO,
                    round,
                    sent_at,
                }
            };
            for peer in self.responsive.clone() {
                self.deliver(peer, self.replica.raft().term(), Body::Raft(message.clone()));
            }

            if self.replica.deadline() <= self.now {
                self.replica.timeout(self.now);
            }
            self.settle();
            if self.fatal.is_none() {
                assert!(self.now < self.replica.deadline(), "the driver would never sleep");
            }
        }
    }

    /// Waits for `milliseconds`, and returns each time at which `holds` was true, counted from now.
    fn times_when(&mut self, milliseconds: u64, holds: impl Fn(&mut Self) -> bool) -> Vec<u64> {
        let mut times = Vec::new();
        for elapsed in 1..=milliseconds {
            self.wait(1);
            if holds(self) {
                times.push(elapsed);
            }
        }
        times
    }

    /// Returns the milliseconds until `holds` is true, or `None` after 4 seconds.
    fn time_until(&mut self, holds: impl Fn(&mut Self) -> bool) -> Option<u64> {
        (1..=4000).find(|_| {
            self.wait(1);
            holds(self)
        })
    }

    /// Removes all sent messages, and returns the selected ones with their receivers.
    fn sent<T>(&mut self, select: impl Fn(Body) -> Option<T>) -> Vec<(u64, T)> {
        let select = |message: PeerMessage| Some((message.to.value(), select(message.body)?));
        self.messages.drain(..).filter_map(select).collect()
    }

    fn rejections(&mut self) -> Vec<(u64, RejectReason)> {
        self.sent(
            |body| if let Body::ProposalsRejected { reason } = body { Some(reason) } else { None },
        )
    }

    /// Returns the last index of the log.
    fn last(&self) -> u64 {
        self.replica.raft().last().index.value()
    }

    fn journal(&self) -> &Journal {
        self.replica.machine().expect("no job runs")
    }

    /// Takes a snapshot, and returns its last entry.
    fn snapshot(&mut self) -> EntryId {
        self.replica.take_snapshot();
        self.settle();
        self.replica.last_included()
    }

    /// Commits a command at a follower, and takes a snapshot.
    fn checkpoint(&mut self, body: &str) -> EntryId {
        self.commit(body);
        self.snapshot()
    }

    /// Returns the names of the files that begin with `prefix`, in order.
    fn files(&self, prefix: &str) -> Vec<String> {
        let mut names = self.disk.list().expect("the disk works");
        names.retain(|name| name.starts_with(prefix));
        names.sort();
        names
    }

    fn file_bytes(&self, name: &str) -> u64 {
        self.disk.content(name).expect("the file exists").len() as u64
    }

    /// Damages a file by flipping one bit at `offset`.
    fn flip_bit(&self, name: &str, offset: u64) {
        let has_flipped = self.disk.rot(name, offset, 1);
        assert!(has_flipped, "{name} has no byte at offset {offset}");
    }

    /// Returns the name and the length of each internal queue that is too long for an idle member.
    fn backlog(&self) -> Vec<(&'static str, usize)> {
        let lengths = self.replica.idle_lengths().into_iter();
        lengths.filter_map(|(name, length, max)| (max < length).then_some((name, length))).collect()
    }
}
