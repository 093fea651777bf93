//! A deterministic, single-threaded cluster whose disks and links are controlled by the test.
//!
//! It checks that all members apply the same commands in the same order, each at most once. It also
//! checks every reply and read, and that all requests complete after [`Cluster::heal`].
//!
//! Methods name a member by its slot `at`, which is its id minus one.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quorate_log::{Choices, EntryKind, Identity, MemDisk, Options, SyncFailure, SyncJob};
use quorate_raft::{Config, Index, Instant, NodeId, ReadTicket};
use quorate_replica::{
    Body, BoundedRead, CheckOutcome, CheckPolicy, CheckpointJob, EnqueueError, Fatal, Notice,
    OpenError, PeerMessage, Replica, Setup, SnapshotPolicy,
};

mod ledger;

use ledger::{Ledger, NEVER, values};

const STEP: Duration = Duration::from_millis(2);

/// The number of forwarded batches that fit into a peer stream. One poll may resend all batches in
/// flight, and send as many new ones.
const FORWARDS_MAX: usize = 16;

/// The default limits on the pending proposals of a member.
const PROPOSALS_MAX: Volume = Volume { count: 100, bytes: 100_000 };

/// A number of entries or proposals, and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Volume {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
}

impl Volume {
    /// Returns the larger count and the larger size of the two.
    pub(crate) fn max(self, other: Self) -> Self {
        Self { count: self.count.max(other.count), bytes: self.bytes.max(other.bytes) }
    }
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteOutcome {
    Answered,
    /// The write was rejected for lack of disk space.
    Rejected,
    /// The write was accepted but got no reply.
    Unknown,
}

/// Fault rates: per 100 messages for loss and duplication, and otherwise per 1000 steps.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Faults {
    pub(crate) loss: u64,
    pub(crate) duplication: u64,
    pub(crate) crashes: u64,
    /// A partition isolates one member for up to a second.
    pub(crate) partitions: u64,
}

impl Faults {
    pub(crate) const NONE: Self = Self { loss: 0, duplication: 0, crashes: 0, partitions: 0 };
}

struct Member {
    replica: Option<Replica<MemDisk, Ledger>>,
    disk: MemDisk,
    /// The ledger length at which the digest is corrupted.
    corrupt_at: Rc<Cell<usize>>,
    /// The error message, if the member stopped because its state diverged.
    stopped: Option<String>,
    job: Option<SyncJob<MemDisk>>,
    /// The earliest completion time of `job`.
    job_due: Instant,
    checkpoint_jobs: Vec<CheckpointJob<MemDisk>>,
    /// The values of the pending commands, by sequence number.
    waiting: BTreeMap<u64, u64>,
    /// The pending reads, each with the ledger length that it must observe.
    reads: Vec<(ReadTicket, usize)>,
    /// The length of the ledger at the last poll. It is reset by a crash.
    length: usize,
}

impl Member {
    fn new() -> Self {
        Self {
            replica: None,
            disk: MemDisk::new(),
            corrupt_at: Rc::new(Cell::new(NEVER)),
            stopped: None,
            job: None,
            job_due: Instant::default(),
            checkpoint_jobs: Vec::new(),
            waiting: BTreeMap::new(),
            reads: Vec::new(),
            length: 0,
        }
    }
}

pub(crate) struct Cluster {
    members: Vec<Member>,
    messages: Vec<PeerMessage>,
    now: Instant,
    faults: Faults,
    /// The isolated member and the end of its isolation.
    cut: Option<(NodeId, Instant)>,
    /// The members whose logs complete no sync jobs. Their snapshot jobs still run.
    stalled: BTreeSet<usize>,
    /// The minimum duration of a disk job, in steps. The maximum is twice as long.
    sync_steps: u64,
    /// The limits on the number and bytes of pending proposals.
    proposals_max: Volume,
    random: u64,
    next_value: u64,
    incarnations: u64,
    /// The longest sequence of commands that any member has applied.
    order: Vec<u64>,
    answered: BTreeSet<u64>,
    /// The number of snapshots that all members have taken.
    pub(crate) taken: u64,
    /// The number of snapshots that all members have fetched and installed.
    pub(crate) installed: u64,
    /// The number of restarted snapshot transfers.
    pub(crate) started_over: u64,
    /// The minimum time between two deliveries of snapshot parts.
    part_time: Duration,
    /// The limit on reordering. Each delivery picks one of this many oldest messages.
    reorder_max: u64,
    /// The earliest delivery time of the next part.
    part_at: Instant,
    checks: CheckPolicy,
    /// The number of digest mismatches reported without a majority.
    pub(crate) without_majority: u64,
    /// The number of all reported digest mismatches.
    pub(crate) differences: u64,
    policy: SnapshotPolicy,
    /// The time of each reply, in ascending order, and the ledger length that a linearizable read
    /// must see from then on.
    prefixes: Vec<(Instant, usize)>,
    /// The number of bounded reads served without a message.
    fresh: u64,
}

impl Cluster {
    pub(crate) fn new(count: u64, seed: u64, faults: Faults, policy: SnapshotPolicy) -> Self {
        let checks = CheckPolicy { entries: 20, bytes: u64::MAX };
        Self::with_checks(count, seed, faults, policy, checks)
    }

    pub(crate) fn with_checks(
        count: u64,
        seed: u64,
        faults: Faults,
        policy: SnapshotPolicy,
        checks: CheckPolicy,
    ) -> Self {
        let mut cluster = Self {
            members: (0..count).map(|_| Member::new()).collect(),
            messages: Vec::new(),
            now: Instant::default(),
            faults,
            cut: None,
            stalled: BTreeSet::new(),
            sync_steps: 0,
            proposals_max: PROPOSALS_MAX,
            random: seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ 0xD1B5_4A32_D192_ED03,
            next_value: 0,
            incarnations: 0,
            order: Vec::new(),
            answered: BTreeSet::new(),
            taken: 0,
            installed: 0,
            started_over: 0,
            part_time: Duration::ZERO,
            reorder_max: 6,
            part_at: Instant::default(),
            checks,
            without_majority: 0,
            differences: 0,
            policy,
            prefixes: Vec::new(),
            fresh: 0,
        };
        for at in 0..cluster.members.len() {
            cluster.start(at);
        }
        cluster
    }

    /// Returns a pseudo-random number in `0..below`.
    fn draw(&mut self, below: u64) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random % below
    }

    fn id(at: usize) -> NodeId {
        NodeId::new(at as u64 + 1)
    }

    pub(crate) fn start(&mut self, at: usize) {
        self.incarnations += 1;
        let defaults = crate::setup(1..=self.members.len() as u64);
        let setup = Setup {
            identity: Identity { cluster: 7, member: Self::id(at).value(), directory: 0 },
            raft: Config {
                id: Self::id(at),
                append_bytes_max: 256,
                append_entries_max: 8,
                inflight_bytes_max: 1024,
                seed: self.random ^ self.incarnations,
                ..defaults.raft
            },
            log: Options {
                segment_bytes: 1024,
                cache_bytes: 512,
                ahead_bytes: 2048,
                reserve_bytes: 512,
            },
            snapshots: self.policy,
            checks: self.checks,
            upgrades: quorate_replica::UpgradePolicy::default(),
            incarnation: 1000 + self.incarnations,
            proposals_max: self.proposals_max.count,
            proposal_bytes_max: self.proposals_max.bytes,
            ..defaults
        };

        let member = &mut self.members[at];
        let ledger = Ledger::new(member.corrupt_at.clone());
        let opened = Replica::open(setup, member.disk.clone(), ledger, self.now);
        if member.stopped.is_some() {
            let rejected = opened.expect_err("a diverged member must not restart");
            assert!(matches!(rejected, OpenError::Diverged { .. }), "{rejected}");
            return;
        }

        let (replica, _) = opened.expect("the member recovers from a crash");
        member.replica = Some(replica);
        self.settle(at);
    }

    pub(crate) fn crash(&mut self, at: usize) {
        let mut choices = Choices::seeded(self.draw(u64::MAX));
        let member = &mut self.members[at];
        member.replica = None;
        member.job = None;
        member.checkpoint_jobs.clear();
        member.disk = member.disk.crash(&mut choices);
        member.waiting.clear();
        member.reads.clear();
        member.length = 0;

        for other in 0..self.members.len() {
            let now = self.now;
            if let Some(replica) = &mut self.members[other].replica {
                replica.disconnected(now, Self::id(at));
                self.settle(other);
            }
        }
    }

    /// Injects random faults and requests, then advances the clock.
    pub(crate) fn step(&mut self) {
        if self.draw(1000) < self.faults.crashes {
            let at = self.pick_member();
            self.crash(at);
        }
        if self.draw(1000) < self.faults.partitions {
            let at = self.pick_member();
            let steps = self.draw(500);
            self.cut =
                Some((Self::id(at), self.now.after(STEP * u32::try_from(steps).expect("small"))));
        }

        for at in 0..self.members.len() {
            let member = &self.members[at];
            if member.replica.is_none() && self.draw(20) == 0 {
                self.start(at);
            }
        }

        if self.draw(3) == 0 {
            self.propose();
        }
        if self.draw(10) == 0 {
            self.read();
        }
        if self.draw(5) == 0 {
            self.read_within();
        }
        self.tick();
    }

    fn pick_member(&mut self) -> usize {
        let count = self.members.len() as u64;
        usize::try_from(self.draw(count)).expect("small")
    }

    fn propose(&mut self) {
        let at = self.pick_member();
        let count = 1 + self.draw(5);
        if self.members[at].replica.is_some() {
            // A rejection is a valid result under faults.
            _ = self.send(at, count);
        }
    }

    /// Proposes one command at a member and waits for the reply.
    pub(crate) fn write(&mut self, at: usize) -> WriteOutcome {
        let value = self.next_value;
        match self.send(at, 1) {
            Ok(()) => {}
            Err(EnqueueError::DiskFull) => return WriteOutcome::Rejected,
            Err(rejected) => panic!("{rejected}"),
        }

        for _ in 0..500 {
            if self.answered.contains(&value) {
                return WriteOutcome::Answered;
            }
            self.tick();
        }
        WriteOutcome::Unknown
    }

    /// Retries [`Self::write`] while it is rejected, for at most 20 election timeouts.
    pub(crate) fn write_with_retries(&mut self, at: usize) -> WriteOutcome {
        for _ in 0..2000 {
            match self.write(at) {
                WriteOutcome::Rejected => self.tick(),
                written @ (WriteOutcome::Answered | WriteOutcome::Unknown) => return written,
            }
        }
        WriteOutcome::Rejected
    }

    /// Proposes `count` commands at a member without waiting for replies.
    pub(crate) fn send(&mut self, at: usize, count: u64) -> Result<(), EnqueueError> {
        let now = self.now;
        let values = self.next_value..self.next_value + count;
        let member = &mut self.members[at];
        let replica = member.replica.as_mut().expect("the member is running");
        let commands = values.clone().map(|value| Bytes::copy_from_slice(&value.to_le_bytes()));
        let proposed = replica.enqueue(now, commands);
        if let Ok(first) = proposed {
            self.next_value = values.end;
            member.waiting.extend((first..).zip(values));
        }
        self.settle(at);
        proposed.map(drop)
    }

    /// Returns the number of a member's proposals that have no reply yet.
    pub(crate) fn pending_proposals(&self, at: usize) -> u64 {
        self.replica(at).pending_proposals()
    }

    /// Returns the volume of the uncommitted entries in a member's log.
    pub(crate) fn uncommitted(&self, at: usize) -> Volume {
        self.volume_after(at, self.replica(at).status().commit_index)
    }

    /// Returns the volume of the entries that a member has not persisted.
    pub(crate) fn not_durable(&self, at: usize) -> Volume {
        self.volume_after(at, self.replica(at).status().durable_index)
    }

    fn volume_after(&self, at: usize, index: Index) -> Volume {
        let (count, bytes) = self.replica(at).log().fit(index.next(), u64::MAX, u64::MAX);
        Volume { count, bytes }
    }

    fn replica(&self, at: usize) -> &Replica<MemDisk, Ledger> {
        self.members[at].replica.as_ref().expect("the member is running")
    }

    /// Advances the clock by `count` steps, without new requests.
    pub(crate) fn tick_times(&mut self, count: u64) {
        for _ in 0..count {
            self.tick();
        }
    }

    /// Runs `count` steps with random faults and requests.
    pub(crate) fn step_times(&mut self, count: u64) {
        for _ in 0..count {
            self.step();
        }
    }

    /// Restarts all members with new proposal limits.
    pub(crate) fn bound_proposals(&mut self, count: u64, bytes: u64) {
        self.proposals_max = Volume { count, bytes };
        for at in 0..self.members.len() {
            self.crash(at);
            self.start(at);
        }
    }

    /// Stalls a member's disk until [`Self::heal`].
    pub(crate) fn stall(&mut self, at: usize) {
        self.stalled.insert(at);
    }

    /// Makes each disk job last between `steps` and twice as many steps.
    pub(crate) fn slow_down(&mut self, steps: u64) {
        self.sync_steps = steps;
    }

    /// Isolates a member until [`Self::heal`].
    pub(crate) fn isolate(&mut self, at: usize) {
        self.cut = Some((Self::id(at), Instant::NEVER));
    }

    /// Runs until all members agree on a leader, and returns its slot.
    pub(crate) fn leader(&mut self) -> usize {
        for _ in 0..1000 {
            let leader = |member: &Member| {
                member.replica.as_ref().and_then(|replica| replica.raft().leader())
            };
            let first = leader(&self.members[0]);
            let has_same_leader = |member: &Member| leader(member) == first;
            if let Some(first) = first
                && self.members.iter().all(has_same_leader)
            {
                return usize::try_from(first.value() - 1).expect("small");
            }
            self.tick();
        }
        panic!("nobody leads");
    }

    /// Runs until these members agree on a leader among them. Returns its slot, or `None` after 100
    /// election timeouts.
    pub(crate) fn elect_among(&mut self, slots: &[usize]) -> Option<usize> {
        for _ in 0..10_000 {
            let raft = |at: usize| self.members[at].replica.as_ref().map(|replica| replica.raft());
            let leads = |at: &&usize| raft(**at).is_some_and(|raft| raft.is_leader());
            if let Some(leader) = slots.iter().find(leads).copied()
                && slots
                    .iter()
                    .all(|at| raft(*at).and_then(|raft| raft.leader()) == Some(Self::id(leader)))
            {
                return Some(leader);
            }
            self.tick();
        }
        None
    }

    /// Sets the free space on a member's disk. `None` removes the limit.
    pub(crate) fn limit_space(&self, at: usize, bytes: Option<u64>) {
        self.members[at].disk.limit_space(bytes);
    }

    fn read(&mut self) {
        let at = self.pick_member();
        let now = self.now;
        let answered = self.answered_prefix();
        let member = &mut self.members[at];
        let Some(replica) = &mut member.replica else { return };
        let ticket = replica.read(now);
        member.reads.push((ticket, answered));
        self.settle(at);
    }

    /// Issues a read with a random staleness bound and checks the result.
    fn read_within(&mut self) {
        let at = self.pick_member();
        let staleness = self.draw(400);
        let now = self.now;
        let staleness = Duration::from_millis(staleness);
        let answered = self.answered_prefix();
        let Some(replica) = &mut self.members[at].replica else { return };
        match replica.read_within(now, staleness) {
            BoundedRead::Fresh => {
                let is_old = |(when, _): &&(Instant, usize)| staleness < now.since(*when);
                let needed = self.prefixes.iter().rev().find(is_old).map_or(0, |found| found.1);
                let held = values(replica).len();
                assert!(needed <= held, "a read of {staleness:?} sees what was answered before");
                self.fresh += 1;
            }
            BoundedRead::Ticket(ticket) => self.members[at].reads.push((ticket, answered)),
        }
        self.settle(at);
    }

    /// Returns the ledger length that covers all acknowledged writes.
    fn answered_prefix(&self) -> usize {
        let last = self.order.iter().rposition(|value| self.answered.contains(value));
        last.map_or(0, |last| last + 1)
    }

    /// Advances the clock by one step: completes jobs, fires timers and delivers messages.
    pub(crate) fn tick(&mut self) {
        self.now = self.now.after(STEP);
        let now = self.now;

        for at in 0..self.members.len() {
            let member = &self.members[at];
            let is_busy = now < member.job_due;
            let is_delayed = self.draw(3) == 0 || is_busy;
            let member = &mut self.members[at];
            let Some(replica) = &mut member.replica else { continue };

            if let Some(job) = member.job.take_if(|_| !is_delayed && !self.stalled.contains(&at)) {
                match job.run() {
                    Ok(synced) => replica.synced(now, synced),
                    Err(SyncFailure::Full { job, .. }) => member.job = Some(*job),
                    Err(failure @ SyncFailure::Failed { .. }) => panic!("{failure}"),
                }
            }
            let done = if is_delayed { 0 } else { member.checkpoint_jobs.len() };
            for job in member.checkpoint_jobs.drain(..done) {
                replica.checkpoint_done(now, job.run());
            }
            if replica.deadline() <= now {
                replica.timeout(now);
            }
            self.settle(at);
        }

        for _ in 0..self.messages.len() {
            if self.draw(2) == 0 {
                self.deliver();
            }
        }
    }

    fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let count = self.messages.len() as u64;
        let which = usize::try_from(self.draw(count.min(self.reorder_max))).expect("small");
        let message = self.messages.remove(which);

        if let Body::SnapshotChunk(_) = message.body {
            if self.now < self.part_at {
                self.messages.push(message);
                return;
            }
            self.part_at = self.now.after(self.part_time);
        }

        let cut = self.cut.filter(|(_, until)| self.now < *until).map(|(member, _)| member);
        if cut.is_some_and(|cut| cut == message.from || cut == message.to) {
            return;
        }
        if self.draw(100) < self.faults.loss {
            return;
        }
        if self.draw(100) < self.faults.duplication {
            self.messages.push(message.clone());
        }

        let at = usize::try_from(message.to.value() - 1).expect("small");
        let now = self.now;
        if let Some(replica) = &mut self.members[at].replica {
            replica.receive(now, message);
            self.settle(at);
        }
    }

    /// Polls a member until it is idle, and checks its effects.
    fn settle(&mut self, at: usize) {
        loop {
            let now = self.now;
            let member = &mut self.members[at];
            let Some(replica) = &mut member.replica else { return };
            let effects = match replica.poll_blocking(now) {
                Ok(effects) => effects,
                Err(fatal @ Fatal::Diverged { .. }) => return self.stop(at, fatal.to_string()),
                Err(fatal) => panic!("{fatal}"),
            };

            let mut messages = effects.messages;
            for peer in Vec::from_iter(replica.peers()) {
                let is_forward = |sent: &&PeerMessage| {
                    matches!(sent.body, Body::Proposals(_)) && sent.to == peer
                };
                let count = messages.iter().filter(is_forward).count();
                assert!(count <= FORWARDS_MAX, "a stream would drop some of {count} batches");

                while let Some(append) =
                    replica.pull_blocking(now, peer).expect("the log can be read")
                {
                    messages.push(append);
                }
            }

            // Keep the jobs, which a later tick runs.
            member.checkpoint_jobs.extend(effects.checkpoint_jobs);
            let long = member.checkpoint_jobs.iter().filter(|job| job.is_long()).count();
            let short = member.checkpoint_jobs.len() - long;
            assert!(long <= 1, "one long job at a time");
            assert!(short <= 1, "one short job at a time");
            if let Some(job) = effects.job {
                assert!(member.job.is_none(), "one job at a time");
                member.job = Some(job);
                self.begin_job(at);
            }

            for notice in &effects.notices {
                self.on_notice(at, notice);
            }
            self.check_order(at);
            self.check_replies(at, &effects.replies);

            let applied = self.applied(at);
            let member = &mut self.members[at];
            if let Some(through) = effects.unanswered {
                // These commands may or may not be applied, but never twice.
                member.waiting = member.waiting.split_off(&(through + 1));
            }
            if let Some(ticket) = effects.reads {
                let released = member.reads.extract_if(.., |(waiting, _)| *waiting <= ticket);
                for (_, answered) in released {
                    assert!(answered <= applied, "a read sees what was answered before it");
                }
            }

            let is_idle = messages.is_empty() && !effects.more;
            self.messages.extend(messages);
            if is_idle {
                return;
            }
        }
    }

    /// Updates the counters for a notice, and checks that it is no unexpected warning.
    fn on_notice(&mut self, at: usize, notice: &Notice) {
        if let Notice::StatesDiffer { outcome, .. } = notice {
            self.differences += 1;
            self.without_majority += u64::from(*outcome == CheckOutcome::NoMajority);
            return;
        }
        if let Notice::StartedOver { .. } = notice {
            self.started_over += 1;
            return;
        }

        let is_slow = matches!(notice, Notice::SlowDisk { .. }) && self.stalled.contains(&at);
        assert!(!notice.is_warning() || is_slow, "unexpected warning: {notice}");
        self.taken += u64::from(matches!(notice, Notice::Taken { .. }));
        self.installed += u64::from(matches!(notice, Notice::Installed { .. }));
    }

    /// Checks that a member's ledger has only grown, and agrees with the ledgers of the others.
    fn check_order(&mut self, at: usize) {
        let member = &mut self.members[at];
        let ledger = values(member.replica.as_ref().expect("the member is running"));
        assert!(member.length <= ledger.len(), "a state never goes back");
        member.length = ledger.len();

        let known = self.order.len().min(ledger.len());
        assert_eq!(ledger[..known], self.order[..known], "all members apply the same sequence");
        self.order.extend_from_slice(&ledger[known..]);
    }

    /// Checks that each reply belongs to a pending proposal, and records that write as
    /// acknowledged. A reply is a sequence number and a position in the ledger.
    fn check_replies(&mut self, at: usize, replies: &[(u64, usize)]) {
        let member = &mut self.members[at];
        let ledger = values(member.replica.as_ref().expect("the member is running"));
        for (sequence, position) in replies {
            let value = member.waiting.remove(sequence).expect("an answer comes once");
            assert_eq!(ledger[*position], value, "the answer is to the command that was proposed");
            self.answered.insert(value);
        }

        if !replies.is_empty() {
            self.prefixes.push((self.now, self.answered_prefix()));
        }
    }

    /// Chooses the duration of a new disk job.
    fn begin_job(&mut self, at: usize) {
        if 0 < self.sync_steps {
            let steps = self.sync_steps + self.draw(self.sync_steps);
            let steps = u32::try_from(steps).expect("small");
            self.members[at].job_due = self.now.after(STEP * steps);
        }
    }

    /// Removes all faults and checks that the cluster recovers.
    pub(crate) fn heal(&mut self) {
        self.faults = Faults::NONE;
        self.cut = None;
        self.stalled.clear();
        self.sync_steps = 0;

        for at in 0..self.members.len() {
            if self.members[at].replica.is_none() {
                self.start(at);
            }
        }
        self.tick_times(1500);

        let distinct: BTreeSet<_> = self.order.iter().collect();
        assert_eq!(distinct.len(), self.order.len(), "a command was applied twice");

        let is_running = |member: &&Member| member.stopped.is_none();
        for member in self.members.iter().filter(is_running) {
            let replica = member.replica.as_ref().expect("all are up");
            assert_eq!(values(replica), self.order, "all members have caught up");
            assert_eq!(member.waiting, BTreeMap::new(), "every proposal is answered in the end");
            assert_eq!(member.reads, [], "every read is served in the end");
        }

        let missing = self.answered.iter().find(|value| !distinct.contains(value));
        assert_eq!(missing, None, "every acknowledged write is applied");

        let is_right = self.members.iter().all(|member| member.corrupt_at.get() == NEVER);
        assert!(!is_right || self.differences == 0, "a false alarm");
    }

    /// Corrupts a member's digest when its ledger reaches `length`, by default with the next
    /// command.
    pub(crate) fn corrupt(&mut self, at: usize, length: Option<usize>) {
        let next =
            || self.members[at].replica.as_ref().map_or(1, |replica| values(replica).len() + 1);
        let length = length.unwrap_or_else(next);
        self.members[at].corrupt_at.set(length);
    }

    /// Returns the error with which a member stopped.
    pub(crate) fn stopped(&self, at: usize) -> Option<&str> {
        self.members[at].stopped.as_deref()
    }

    /// Stops a member that found its state diverged.
    fn stop(&mut self, at: usize, reason: String) {
        assert_ne!(self.members[at].corrupt_at.get(), NEVER, "a false alarm: {reason}");
        self.members[at].stopped = Some(reason);
        self.crash(at);
    }

    pub(crate) fn restart_all(&mut self) {
        for at in 0..self.members.len() {
            self.crash(at);
        }
        for at in 0..self.members.len() {
            self.start(at);
        }
        self.heal();
    }

    /// Sets the minimum time between two deliveries of snapshot parts.
    pub(crate) fn slow_parts(&mut self, time: Duration) {
        self.part_time = time;
    }

    /// Delivers all further messages in their order, as a connection does.
    pub(crate) fn keep_order(&mut self) {
        self.reorder_max = 1;
    }

    /// Returns the number of commands that a member has applied.
    pub(crate) fn applied(&self, at: usize) -> usize {
        self.members[at].replica.as_ref().map_or(0, |replica| values(replica).len())
    }

    /// Returns the number of check entries and of all entries in a member's log.
    pub(crate) fn check_entries(&self, at: usize) -> (usize, u64) {
        let replica = self.replica(at);
        let first = Index::new(1);
        let end = replica.log().last().index.next();
        let blocks = replica.log().read(first, end, u64::MAX).expect("the log can be read");
        let entries = blocks.iter().flat_map(|block| block.entries());
        let checks = entries.filter(|entry| entry.kind == EntryKind::Check).count();
        (checks, end.value() - 1)
    }

    pub(crate) fn answered(&self) -> usize {
        self.answered.len()
    }

    pub(crate) fn fresh_reads(&self) -> u64 {
        self.fresh
    }

    pub(crate) fn term(&self) -> u64 {
        self.replica(0).status().term.value()
    }
}
