//! One member: the core, its disk, and the log with payloads that a replica would keep.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_raft::invariants::{StateBefore, check_state, check_step};
use quorate_raft::{
    Config, EntryId, Event, HardState, Index, Input, Installed, Instant, Membership, Message,
    NodeId, Raft, ReadReady, Receipt, Restored, Run, Sizes, Source, Term, WantedSnapshot, Write,
};

use super::Packet;

/// A log entry. The empty entry of a term has payload 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    pub term: Term,
    pub payload: u64,
}

/// Memberships with the indexes of their entries.
pub type Memberships = Vec<(Index, Membership)>;

/// The state that survives a crash.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    pub hard_state: HardState,
    /// The log. Compacted entries are kept for the checkers.
    pub entries: Vec<Entry>,
    /// The number of compacted entries.
    pub base: usize,
    /// The membership entries in the log.
    pub memberships: Memberships,
    /// The entries included in the newest snapshot.
    pub snapshot: Vec<Entry>,
    /// The snapshot's membership, or `None` for the initial membership.
    pub snapshot_membership: Option<(Index, Membership)>,
}

impl Disk {
    /// Returns the durable entry at `position`, from the snapshot or the log.
    pub fn durable(&self, position: usize) -> Option<&Entry> {
        self.snapshot.get(position).or_else(|| self.entries.get(position))
    }

    /// Replaces the log with the snapshot if the log is shorter or conflicts with it.
    fn recover(&mut self) {
        let Some(last) = self.snapshot.last() else { return };
        if self.entries.get(self.snapshot.len() - 1) != Some(last) {
            self.entries = self.snapshot.clone();
            self.base = self.snapshot.len();
            self.memberships.clear();
        }
        if self.hard_state.term < last.term {
            self.hard_state = HardState { term: last.term, ..HardState::default() };
        }
    }
}

/// Returns the id of the last entry of a log prefix.
fn last_of(entries: &[Entry]) -> EntryId {
    let index = Index::new(u64::try_from(entries.len()).expect("logs of tests are small"));
    entries.last().map_or(EntryId::ZERO, |last| EntryId::new(last.term, index))
}

pub struct Member {
    pub config: Config,
    /// The size of each entry.
    pub entry_bytes: u64,
    pub membership: Membership,
    /// The founders, or an empty set if the cluster starts without a founding entry.
    pub founders: Membership,
    pub clock: Clock,
    pub raft: Option<Raft>,
    pub disk: Disk,
    /// The log as the running member sees it, durable or not.
    pub log: Vec<Entry>,
    /// The pending writes, with their entries and memberships.
    pub queue: VecDeque<(Write, Vec<Entry>, Memberships)>,
}

/// The output of a member after an input.
#[derive(Default)]
pub struct Output {
    pub writes: Vec<Write>,
    pub packets: Vec<Packet>,
    pub reads: Vec<ReadReady>,
    pub events: Vec<Event>,
    pub wanted: Option<WantedSnapshot>,
}

/// The size of every entry.
struct EntryBytes(u64);

impl Sizes for EntryBytes {
    fn fit(&self, _first: Index, count_max: u64, bytes_max: u64) -> (u64, u64) {
        let count = (bytes_max / self.0).clamp(1, count_max);
        (count, count * self.0)
    }
}

fn position(index: Index) -> usize {
    usize::try_from(index.value()).expect("logs of tests are small")
}

impl Member {
    pub fn new(config: Config, membership: Membership) -> Self {
        Self {
            config,
            entry_bytes: 10,
            membership,
            founders: Membership::default(),
            clock: Clock::exact(),
            raft: None,
            disk: Disk::default(),
            log: Vec::new(),
            queue: VecDeque::new(),
        }
    }

    pub fn start(&mut self, now: Instant) {
        assert!(self.raft.is_none(), "a member is started once");
        // `Config` requires a new seed for each incarnation.
        self.config.seed = self.config.seed.wrapping_add(1_000_000_007);
        self.disk.recover();

        let mut runs: Vec<Run> = Vec::new();
        for entry in &self.disk.entries[self.disk.base..] {
            match runs.last_mut() {
                Some(run) if run.term == entry.term => run.count += 1,
                _ => runs.push(Run { term: entry.term, count: 1 }),
            }
        }

        let base = last_of(&self.disk.entries[..self.disk.base]);
        // The core needs a membership at or before the base. The snapshot's membership is committed
        // and never rolled back, so its index can safely be lowered to the base.
        let (index, membership) = self.snapshot_membership();
        let mut memberships = vec![(index.min(base.index), membership)];
        let of_log = self.disk.memberships.iter().filter(|(index, _)| base.index < *index);
        memberships.extend(of_log.cloned());

        let restored = Restored {
            hard_state: self.disk.hard_state,
            base,
            runs,
            memberships,
            founders: self.founders.clone(),
            commit_index: last_of(&self.disk.snapshot).index,
        };

        self.log = self.disk.entries.clone();
        let raft = Raft::new(self.config.clone(), restored, now);
        self.raft = Some(raft.expect("a disk of this rig is valid"));
    }

    /// Creates a snapshot of all committed entries. Compacts the log up to `base`, as far as it is
    /// committed and durable.
    pub fn compact(&mut self, base: usize) {
        let raft = self.raft.as_mut().expect("the member runs");
        let commit_index = position(raft.commit_index());
        self.disk.snapshot = self.log[..commit_index].to_vec();
        let newest = (1..=commit_index).rev().find_map(|index| {
            let index = Index::new(u64::try_from(index).expect("small"));
            Some((index, raft.membership_at(index)?.clone()))
        });
        self.disk.snapshot_membership = newest.or(self.disk.snapshot_membership.take());

        let base = base.min(commit_index).min(position(raft.status().durable_index));
        // After a snapshot installation, the log reset may not be durable yet.
        let is_logged = self.disk.entries.get(..base) == Some(&self.log[..base]);
        if self.disk.base < base && is_logged {
            self.disk.base = base;
            raft.compact(last_of(&self.log[..base]));
        }
    }

    /// Returns the snapshot's membership, or the initial one without a snapshot.
    pub fn snapshot_membership(&self) -> (Index, Membership) {
        let initial = || (Index::ZERO, self.membership.clone());
        self.disk.snapshot_membership.clone().unwrap_or_else(initial)
    }

    /// Installs another member's snapshot.
    pub fn install(
        &mut self,
        now: Instant,
        snapshot: &[Entry],
        membership: (Index, Membership),
    ) -> Installed {
        let raft = self.raft.as_mut().expect("the member runs");
        let last_included = last_of(snapshot);
        if raft.would_install(last_included) {
            self.disk.snapshot = snapshot.to_vec();
            self.disk.snapshot_membership = Some(membership.clone());
        }

        let installed = raft.install(now, last_included, membership);
        if installed == Installed::Reset {
            self.log = snapshot.to_vec();
        }
        installed
    }

    /// Crashes the member. Only the first `writes_kept` pending writes reach the disk.
    pub fn crash(&mut self, writes_kept: usize) {
        self.persist(writes_kept);
        self.queue.clear();
        self.raft = None;
    }

    pub fn step(&mut self, now: Instant, input: Input) {
        self.raft.as_mut().expect("the member runs").step(now, input);
    }

    pub fn state_before(&self) -> Option<StateBefore> {
        self.raft.as_ref().map(StateBefore::of)
    }

    pub fn check(&self, before: &StateBefore) {
        let raft = self.raft.as_ref().expect("the member runs");
        check_state(raft);
        check_step(before, raft);
    }

    /// Processes every `Ready`, and then pulls the appends for all peers.
    pub fn process_ready(&mut self, now: Instant, payloads: &[u64]) -> Output {
        let mut raft = self.raft.take().expect("the member runs");
        let mut output = Output::default();
        let mut payloads = payloads;

        while raft.has_ready() {
            let ready = raft.ready();
            if let Some(write) = ready.write {
                payloads = self.take_write(&raft, &write, payloads);
                output.writes.push(write);
            }
            output.reads.extend(ready.reads);
            output.events.extend(ready.events);
            output.wanted = ready.wanted.or(output.wanted);
            let packets = ready.messages.into_iter();
            output.packets.extend(packets.map(|envelope| Packet { envelope, payloads: vec![] }));
        }

        let peers: Vec<NodeId> = raft.peers().collect();
        for peer in peers {
            while let Some(envelope) = raft.pull(now, peer, &EntryBytes(self.entry_bytes)) {
                let entries = if let Message::Append(append) = &envelope.message {
                    position(append.previous.index)..position(append.last())
                } else {
                    let is_snapshot = matches!(envelope.message, Message::InstallSnapshot { .. });
                    assert!(is_snapshot, "pull returns only Append and InstallSnapshot");
                    self.log.len()..self.log.len()
                };
                assert!(self.disk.base <= entries.start, "sent entries are in the log");
                let payloads = self.log[entries].iter().map(|entry| entry.payload).collect();
                output.packets.push(Packet { envelope, payloads });
            }
        }

        check_state(&raft);
        self.raft = Some(raft);
        output
    }

    /// Applies a write to the in-memory log and queues it for the disk. If there are more
    /// `payloads` than entries, the entries use the last ones.
    fn take_write<'a>(&mut self, raft: &Raft, write: &Write, payloads: &'a [u64]) -> &'a [u64] {
        let Some(entries) = &write.entries else {
            self.queue.push_back((write.clone(), Vec::new(), Vec::new()));
            return payloads;
        };

        let count: u64 = entries.runs.iter().map(|run| run.count).sum();
        let count = usize::try_from(count).expect("small");
        let of_change =
            [7_000_000_000 + 1000 * entries.runs[0].term.value() + entries.first.value()];
        let own = match &entries.source {
            Source::TermStart => &[0][..],
            Source::Membership(membership) => {
                assert_eq!(raft.membership_at(entries.first), Some(membership));
                &of_change[..]
            }
            Source::Proposal | Source::Received => &payloads[payloads.len() - count..],
        };
        assert_eq!(own.len(), count, "every entry has its payload");

        let terms = entries.runs.iter().flat_map(|run| (0..run.count).map(|_| run.term));
        let new: Vec<Entry> =
            terms.zip(own).map(|(term, &payload)| Entry { term, payload }).collect();
        self.log.truncate(position(entries.first) - 1);
        assert_eq!(self.log.len() + 1, position(entries.first), "no hole in the log");
        self.log.extend(&new);

        let indexes = position(entries.first)..=self.log.len();
        let memberships = indexes.filter_map(|index| {
            let index = Index::new(u64::try_from(index).expect("small"));
            Some((index, raft.membership_at(index)?.clone()))
        });
        self.queue.push_back((write.clone(), new, memberships.collect()));

        match &entries.source {
            Source::TermStart | Source::Membership(_) => payloads,
            Source::Proposal | Source::Received => &[],
        }
    }

    /// Persists the oldest `count` writes and returns the last receipt.
    pub fn persist(&mut self, count: usize) -> Option<Receipt> {
        let mut receipt = None;
        for _ in 0..count {
            let Some((write, new, memberships)) = self.queue.pop_front() else { break };
            if let Some(hard_state) = write.hard_state {
                self.disk.hard_state = hard_state;
            }
            if let Some(last_included) = write.reset {
                self.disk.base = position(last_included.index);
                self.disk.entries = self.disk.snapshot[..self.disk.base].to_vec();
                self.disk.memberships.clear();
            }
            if let Some(entries) = &write.entries {
                self.disk.entries.truncate(position(entries.first) - 1);
                self.disk.entries.extend(new);
                self.disk.memberships.retain(|&(index, _)| index < entries.first);
                self.disk.memberships.extend(memberships);
            }
            receipt = Some(write.receipt);
        }
        receipt
    }
}

/// A member's clock, which has its own rate and may jump.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The cluster time of the last rate change or jump.
    since: Instant,
    /// The reading of this clock at `since`.
    shown: Instant,
    /// The rate, in thousandths of the cluster's rate.
    rate: u128,
}

fn scaled(duration: Duration, by: u128, of: u128) -> Duration {
    let scaled = (duration.as_nanos() * by).div_ceil(of);
    Duration::from_nanos(u64::try_from(scaled).expect("runs of tests are short"))
}

impl Clock {
    /// Returns a clock that shows the cluster time.
    pub fn exact() -> Self {
        Self { since: Instant::default(), shown: Instant::default(), rate: 1000 }
    }

    /// Returns the reading at cluster time `now`.
    pub fn at(&self, now: Instant) -> Instant {
        self.shown.after(scaled(now.since(self.since), self.rate, 1000))
    }

    /// Returns the earliest cluster time at which this clock reads `shown`.
    pub fn when(&self, shown: Instant) -> Instant {
        self.since.after(scaled(shown.since(self.shown), 1000, self.rate))
    }

    /// Changes the rate.
    pub fn run_at(&mut self, now: Instant, rate: u64) {
        *self = Self { since: now, shown: self.at(now), rate: u128::from(rate) };
    }

    pub fn jump_forward(&mut self, now: Instant, ahead: Duration) {
        *self = Self { since: now, shown: self.at(now).after(ahead), rate: self.rate };
    }

    pub fn jump_back(&mut self, now: Instant, back: Duration) {
        let shown = self.at(now).since_epoch().saturating_sub(back);
        *self = Self { since: now, shown: Instant::new(shown), rate: self.rate };
    }
}
