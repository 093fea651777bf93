//! A cluster of cores in one thread: disks, a network and time, all under the test's control.
//!
//! Every entry has a unique number as its payload, so that the checker can compare contents. After
//! every input, the rig checks the member's invariants and the safety properties in `checker.rs`.
#![expect(unreachable_pub, reason = "a test binary exports nothing")]

pub mod checker;
pub mod member;
pub mod render;
pub mod rng;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_raft::{
    ChangeError, Config, EntryId, Envelope, Event, HardState, Index, Input, Installed, Instant,
    Membership, MembershipChange, Message, NodeId, ReadTicket, RoleName, Term, WantedSnapshot,
};

use checker::Checker;
use member::{Entry, Member, Output};

/// The seed of the tests whose outcome does not depend on chance.
pub const SEED: u64 = 1;

/// A message with its payloads.
#[derive(Clone, Debug)]
pub struct Packet {
    pub envelope: Envelope,
    pub payloads: Vec<u64>,
}

pub struct Cluster {
    pub members: BTreeMap<NodeId, Member>,
    pub network: Vec<Packet>,
    pub now: Instant,
    pub checker: Checker,
    /// The links that drop all messages, by member number.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    /// The members that need a snapshot.
    pub wanted: BTreeMap<NodeId, WantedSnapshot>,
    /// The number of snapshots that replaced a log.
    pub resets: u64,
    /// The transcript, or `None` if recording is off.
    pub transcript: Option<Vec<String>>,
    next_payload: u64,
}

/// Returns the default test settings.
pub fn config(id: NodeId, seed: u64) -> Config {
    Config {
        id,
        election_timeout_min: Duration::from_millis(1000),
        election_timeout_max: Duration::from_millis(2000),
        heartbeat_interval: Duration::from_millis(100),
        append_bytes_max: 1000,
        append_entries_max: 100,
        linger: Duration::ZERO,
        inflight_appends_max: 4,
        inflight_bytes_max: 2000,
        lease: None,
        seed,
    }
}

pub const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

pub fn node(id: u64) -> NodeId {
    NodeId::new(id)
}

pub fn index(index: u64) -> Index {
    Index::new(index)
}

pub fn term(term: u64) -> Term {
    Term::new(term)
}

/// Returns the id of the entry with this index and this term.
pub fn entry(index: u64, term: u64) -> EntryId {
    EntryId::new(Term::new(term), Index::new(index))
}

/// Returns a change to these voters and learners.
pub fn target(voters: &[u64], learners: &[u64]) -> MembershipChange {
    let ids = |ids: &[u64]| ids.iter().copied().map(node).collect();
    MembershipChange { voters: ids(voters), learners: ids(learners), expected: None }
}

impl Cluster {
    /// Starts members 1 to `voters` with empty logs.
    pub fn new(voters: u64, seed: u64) -> Self {
        let membership = Membership::of_voters((1..=voters).map(node));
        let mut cluster = Self::with_membership(&membership, seed);
        cluster.start_all();
        cluster
    }

    /// Starts a cluster like `new`, with adjusted settings.
    pub fn tuned(voters: u64, seed: u64, tune: impl Fn(&mut Config)) -> Self {
        let membership = Membership::of_voters((1..=voters).map(node));
        let mut cluster = Self::with_membership(&membership, seed);
        cluster.members.values_mut().for_each(|member| tune(&mut member.config));
        cluster.start_all();
        cluster
    }

    /// Creates the members of `membership` without starting them.
    pub fn with_membership(membership: &Membership, seed: u64) -> Self {
        let members = membership.members().map(|id| {
            let config = config(id, seed.wrapping_mul(1000).wrapping_add(id.value()));
            (id, Member::new(config, membership.clone()))
        });

        Self {
            members: members.collect(),
            network: Vec::new(),
            now: Instant::default(),
            checker: Checker::new(),
            cut: BTreeSet::new(),
            wanted: BTreeMap::new(),
            resets: 0,
            transcript: None,
            next_payload: 1,
        }
    }

    /// Creates members 1 to `founders` with blank logs, without starting them.
    pub fn blank(founders: u64, seed: u64) -> Self {
        let membership = Membership::of_voters((1..=founders).map(node));
        let mut cluster = Self::with_membership(&membership, seed);
        for (id, mut member) in std::mem::take(&mut cluster.members) {
            let id = id.in_directory(1);
            member.config.id = id;
            member.founders = std::mem::take(&mut member.membership);
            cluster.members.insert(id, member);
        }
        cluster
    }

    /// Replaces a member's data directory and returns its new id. The member is not started.
    pub fn lose(&mut self, id: NodeId) -> NodeId {
        if self.is_up(id) {
            self.crash(id);
        }

        let next = id.in_directory(id.directory() + 1);
        let lost = &self.members[&id];
        let config = Config { id: next, ..lost.config.clone() };
        let mut member = Member::new(config, Membership::default());
        member.founders = lost.founders.clone();
        self.members.insert(next, member);
        next
    }

    /// Returns a member's id with its current data directory.
    pub fn current_id(&self, number: u64) -> NodeId {
        let all = self.members.keys().filter(|id| id.value() == number);
        all.max().copied().unwrap_or(node(number))
    }

    /// Adds stopped non-members with the next free ids. They know only the initial membership.
    pub fn add_spares(&mut self, count: u64, seed: u64) -> Vec<NodeId> {
        let (last, like) = self.members.last_key_value().expect("a cluster has members");
        let last = last.value();
        let like_config = like.config.clone();
        let like_membership = like.membership.clone();

        let ids: Vec<NodeId> = (last + 1..=last + count).map(node).collect();
        for &id in &ids {
            let seed = seed.wrapping_mul(1000).wrapping_add(id.value());
            let config = Config { id, seed, ..like_config.clone() };
            self.members.insert(id, Member::new(config, like_membership.clone()));
        }
        ids
    }

    /// Sets the durable state of a member before it starts. Equal entries on two members have equal
    /// payloads.
    pub fn prepare(&mut self, id: u64, hard_state: HardState, terms: &[u64]) {
        let member = self.members.get_mut(&node(id)).expect("a member");
        member.disk.hard_state = hard_state;
        let entries = terms.iter().zip(1..).map(|(&term, index): (&u64, u64)| Entry {
            term: Term::new(term),
            payload: 1_000_000 * term + index,
        });
        member.disk.entries = entries.collect();
    }

    pub fn start_all(&mut self) {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        for id in ids {
            self.start(id);
        }
    }

    pub fn start(&mut self, id: NodeId) {
        let now = self.now_of(id);
        self.member(id).start(now);
        self.checker.on_start(id);
        self.process_ready(id, &[]);
    }

    /// Crashes a member, which loses all writes that are not durable.
    pub fn crash(&mut self, id: NodeId) {
        let writes_kept = 0;
        self.crash_keeping_writes(id, writes_kept);
    }

    /// Crashes a member just after all its pending writes have reached the disk.
    pub fn crash_after_sync(&mut self, id: NodeId) {
        self.crash_keeping_writes(id, usize::MAX);
    }

    /// Crashes a member. Only the oldest `writes_kept` pending writes reach the disk.
    pub fn crash_keeping_writes(&mut self, id: NodeId, writes_kept: usize) {
        self.member(id).crash(writes_kept);
        self.wanted.remove(&id);
        self.checker.on_crash(id);
    }

    /// Returns the reading of a member's clock.
    fn now_of(&self, id: NodeId) -> Instant {
        self.members[&id].clock.at(self.now)
    }

    pub fn member(&mut self, id: NodeId) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    pub fn is_up(&self, id: NodeId) -> bool {
        self.members[&id].raft.is_some()
    }

    /// Returns whether a member runs and waits for a deadline.
    pub fn is_waiting(&self, id: NodeId) -> bool {
        self.members[&id].raft.as_ref().is_some_and(|raft| raft.deadline() < Instant::NEVER)
    }

    /// Returns the members that are running.
    pub fn up(&self) -> Vec<NodeId> {
        self.members.keys().copied().filter(|&id| self.is_up(id)).collect()
    }

    /// Passes one input to a member and processes its output.
    pub fn input(&mut self, id: NodeId, input: Input) {
        self.input_with(id, input, &[]);
    }

    fn input_with(&mut self, id: NodeId, input: Input, payloads: &[u64]) {
        let now = self.now_of(id);
        let Some(before) = self.member(id).state_before() else { return };
        self.member(id).step(now, input);
        self.member(id).check(&before);
        self.process_ready(id, payloads);
    }

    /// Proposes `count` entries and returns whether the member accepted them.
    pub fn propose(&mut self, id: NodeId, count: u64) -> bool {
        let now = self.now_of(id);
        let first = self.next_payload;
        let payloads: Vec<u64> = (first..first + count).collect();
        let Some(raft) = &mut self.member(id).raft else { return false };
        let proposed = raft.propose(now, count);
        if let Err(error) = proposed {
            self.record(format!("{id} | rejects the proposal: {error}"));
            return false;
        }
        self.next_payload += count;
        self.process_ready(id, &payloads);
        true
    }

    /// Proposes `count` entries to a member that must accept them.
    #[track_caller]
    pub fn must_propose(&mut self, id: NodeId, count: u64) {
        let is_accepted = self.propose(id, count);
        assert!(is_accepted, "member {id} rejected the proposal");
    }

    /// Starts a leadership transfer.
    pub fn transfer(&mut self, id: NodeId, to: Option<NodeId>) -> Option<NodeId> {
        let now = self.now_of(id);
        let to = self.member(id).raft.as_mut()?.transfer(now, to);
        match to {
            Ok(to) => self.record(format!("{id} | picks successor {to}")),
            Err(error) => self.record(format!("{id} | rejects the transfer: {error}")),
        }
        self.process_ready(id, &[]);
        to.ok()
    }

    /// Creates a snapshot on a member and compacts its log up to `base`.
    pub fn compact(&mut self, id: NodeId, base: usize) {
        if self.is_up(id) {
            self.member(id).compact(base);
            let base = self.raft(id).base();
            self.record(format!("{id} | its log begins after {base}"));
            self.process_ready(id, &[]);
        }
    }

    /// Installs the snapshot that a member needs, preferably from the leader. Returns whether one
    /// was available.
    pub fn fetch(&mut self, id: NodeId) -> bool {
        let now = self.now;
        let Some(wanted) = self.wanted.remove(&id) else { return false };

        let from = self.members.iter().filter(|&(other, member)| {
            let reaches = u64::try_from(member.disk.snapshot.len()).expect("small");
            *other != id && wanted.last.index.value() <= reaches
        });
        let from = from.max_by_key(|&(other, _)| (*other == wanted.from, *other));
        let Some((&from, member)) = from else { return false };

        let snapshot = member.disk.snapshot.clone();
        let membership = member.snapshot_membership();
        let Some(before) = self.member(id).state_before() else { return false };

        let installed = self.member(id).install(now, &snapshot, membership);
        self.resets += u64::from(installed == Installed::Reset);
        self.record(format!(
            "{id} < the snapshot of {from} up to {}: {installed:?}",
            snapshot.len()
        ));

        self.member(id).check(&before);
        self.process_ready(id, &[]);
        true
    }

    /// Requests a membership change.
    pub fn change(
        &mut self,
        id: NodeId,
        target: &MembershipChange,
    ) -> Result<EntryId, ChangeError> {
        let now = self.now;
        let raft = self.member(id).raft.as_mut().expect("the member runs");
        let changed = raft.change_membership(now, target).map(|proposed| proposed.first);
        match &changed {
            Ok(entry) => self.record(format!("{id} | begins a change with entry {entry}")),
            Err(error) => self.record(format!("{id} | does not change the membership: {error}")),
        }
        self.process_ready(id, &[]);
        changed
    }

    /// Starts a read on a member.
    pub fn read(&mut self, id: NodeId) -> Option<ReadTicket> {
        let now = self.now_of(id);
        let ticket = self.member(id).raft.as_mut()?.read(now);
        self.checker.on_read(id, ticket);
        self.process_ready(id, &[]);
        Some(ticket)
    }

    /// Processes a member's output and checks the safety properties.
    fn process_ready(&mut self, id: NodeId, payloads: &[u64]) {
        let now = self.now_of(id);
        let commit_before = self.checker.commit_of(id);
        let output = self.member(id).process_ready(now, payloads);

        if self.transcript.is_some() {
            self.describe(id, &output);
        }
        let Output { packets, reads, events, wanted, .. } = output;
        if let Some(wanted) = wanted {
            self.wanted.insert(id, wanted);
        }

        for packet in packets {
            if !self.is_cut(packet.envelope.from, packet.envelope.to) {
                self.network.push(packet);
            }
        }

        for event in &events {
            assert!(
                !matches!(event, Event::PeerMisbehaved { .. }) || self.checker.is_forging,
                "unexpected misbehaviour: {event:?}"
            );
        }

        self.checker.check(&self.members, id, &reads);
        let commit_index = self.checker.commit_of(id);
        if commit_before < commit_index {
            self.record(format!("{id} | commits up to {commit_index}"));
        }
    }

    fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cut.contains(&(node(from.value()), node(to.value())))
    }

    fn describe(&mut self, id: NodeId, output: &Output) {
        for event in &output.events {
            self.record(format!("{id} | {}", render::event(event)));
        }
        for write in &output.writes {
            self.record(format!("{id} # {}", render::write(write)));
        }
        for packet in &output.packets {
            let from = packet.envelope.from;
            let to = packet.envelope.to;
            let lost = if self.is_cut(from, to) { " (lost)" } else { "" };
            self.record(format!("{}{lost}", render::envelope(&packet.envelope)));
        }
        for read in &output.reads {
            let number = self.checker.read_number(id, read.ticket);
            self.record(format!(
                "{id} | reads up to number {number} may be served at {}",
                read.index
            ));
        }
    }

    pub fn record(&mut self, line: String) {
        if let Some(lines) = &mut self.transcript {
            lines.push(line);
        }
    }

    /// Delivers the packet at `position` in the network.
    pub fn deliver_at(&mut self, position: usize) {
        let packet = self.network.remove(position);
        self.deliver(packet);
    }

    pub fn deliver(&mut self, packet: Packet) {
        let mut to = packet.envelope.to;
        if to.directory() == 0 {
            // A founder addresses the other founders without their data directory ids.
            to = self.current_id(to.value());
        }
        if !self.is_up(to) {
            return;
        }
        self.record(format!("{to} < {}", render::received(&packet.envelope)));
        self.input_with(to, Input::Receive(packet.envelope), &packet.payloads);
    }

    /// Makes the oldest `count` writes of a member durable, confirming the last one only.
    pub fn persist(&mut self, id: NodeId, count: usize) -> bool {
        let Some(receipt) = self.member(id).persist(count) else { return false };
        self.record(format!("{id} # durable"));
        self.input(id, Input::Persisted(receipt));
        true
    }

    /// Makes all pending writes of a member durable.
    pub fn persist_all(&mut self, id: NodeId) {
        self.persist(id, usize::MAX);
    }

    /// Moves time to the deadline of a member and lets it time out.
    pub fn time_out(&mut self, id: NodeId) {
        let Some(raft) = &self.members[&id].raft else { return };
        let deadline = raft.deadline();
        assert!(deadline < Instant::NEVER, "{id} has no deadline");
        self.now = self.now.max(self.members[&id].clock.when(deadline));
        self.input(id, Input::Timeout);
    }

    /// Advances the time and runs the timers that expire.
    pub fn advance(&mut self, duration: Duration) {
        let end = self.now.after(duration);
        while let Some((deadline, id)) = self.next_deadline().filter(|&(due, _)| due <= end) {
            self.now = self.now.max(deadline);
            self.input(id, Input::Timeout);
            self.settle();
        }
        self.now = end;
    }

    pub fn next_deadline(&self) -> Option<(Instant, NodeId)> {
        let deadlines = self.members.iter().filter_map(|(&id, member)| {
            let deadline = member.raft.as_ref()?.deadline();
            (deadline < Instant::NEVER).then(|| (member.clock.when(deadline), id))
        });
        deadlines.min()
    }

    /// Completes writes and delivers messages until the cluster is idle. No time passes.
    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            let ids = self.up();
            let mut has_moved = false;
            for id in ids {
                let count = self.members[&id].queue.len();
                has_moved |= self.persist(id, count);
                has_moved |= self.fetch(id);
            }
            if !self.network.is_empty() {
                self.deliver_at(0);
                has_moved = true;
            }
            if !has_moved {
                return;
            }
        }
        panic!("the cluster never becomes idle");
    }

    /// Makes `id` the leader. It times out first, and the others see a broken connection to their
    /// leader, as after a crash.
    pub fn elect(&mut self, id: u64) {
        let id = self.current_id(id);
        let others: Vec<NodeId> = self.up().into_iter().filter(|&other| other != id).collect();
        for _ in 0..20 {
            for &voter in &others {
                if let Some(leader) = self.raft(voter).leader() {
                    self.input(voter, Input::Disconnected(leader));
                }
            }
            self.time_out(id);
            self.settle();
            if self.raft(id).is_leader() {
                return;
            }
        }
        panic!("{id} is not elected");
    }

    pub fn raft(&self, id: NodeId) -> &quorate_raft::Raft {
        self.members[&id].raft.as_ref().expect("the member runs")
    }

    /// Returns the newest leader.
    pub fn leader(&self) -> Option<NodeId> {
        let running = self.members.values().filter_map(|member| member.raft.as_ref());
        let leaders = running.filter(|raft| raft.role() == RoleName::Leader);
        leaders.max_by_key(|raft| raft.term()).map(quorate_raft::Raft::id)
    }

    /// Returns the terms of a member's entries.
    pub fn terms(&self, id: u64) -> Vec<u64> {
        self.members[&self.current_id(id)].log.iter().map(|entry| entry.term.value()).collect()
    }

    /// Cuts all links between members of different groups.
    pub fn partition(&mut self, groups: &[Vec<NodeId>]) {
        self.cut.clear();
        let group_of = |id: NodeId| groups.iter().position(|group| group.contains(&id));
        for &from in self.members.keys() {
            for &to in self.members.keys() {
                if from != to && group_of(from) != group_of(to) {
                    self.cut.insert((node(from.value()), node(to.value())));
                }
            }
        }

        let mut network = std::mem::take(&mut self.network);
        network.retain(|packet| !self.is_cut(packet.envelope.from, packet.envelope.to));
        self.network = network;
    }

    /// Restores all links that were cut.
    pub fn heal(&mut self) {
        self.cut.clear();
    }

    /// Drops the matching messages in flight.
    pub fn drop_packets(&mut self, fits: impl Fn(&Envelope) -> bool) {
        self.network.retain(|packet| !fits(&packet.envelope));
    }

    /// Delivers a forged message with arbitrary payloads.
    pub fn forge(&mut self, from: NodeId, to: NodeId, term: Term, message: Message) {
        self.checker.is_forging = true;
        let mut count = 0;
        if let Message::Append(append) = &message {
            let counts = append.runs.iter().map(|run| run.count.min(1000));
            count = counts.sum();
        }

        let envelope = Envelope { from, to, term, message };
        self.deliver(Packet { envelope, payloads: (0..count).map(|n| 9_000_000 + n).collect() });
    }
}
