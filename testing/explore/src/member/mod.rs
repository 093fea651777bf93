//! One member: the production core, its clock and its disk.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_raft::invariants::{StateBefore, check_state, check_step};
use quorate_raft::{
    EntryId, Envelope, HardState, Index, Input, Instant, Membership, MembershipChange, Message,
    NodeId, Raft, Receipt, Restored, Run, Sizes, Source, Term, Write,
};

use crate::bounds::{self, Bound, Feature, Roles, Situation};
use crate::clock;
use crate::history::{Cause, Fact, Link, Observation, Output, position};

mod observe;

/// The limit on the messages of one step, which ends an endless loop in a broken core.
const MESSAGES_MAX: usize = 64;

/// One step of a member.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Action {
    Receive(Envelope),
    /// A timeout for all timers that are due.
    Timeout,
    /// A jump of the clock, followed by a timeout.
    Expire,
    /// A jump of the clock.
    Pause,
    /// One receipt for this number of writes.
    Persist(usize),
    /// A crash and a restart. This number of pending writes still reaches the disk.
    Crash(usize),
    /// A restart with a new, empty data directory.
    LoseDisk,
    /// A broken and then restored connection.
    Reconnect(NodeId),
    Propose,
    Read {
        committed: Index,
    },
    Transfer(NodeId),
    Change(Roles),
    /// The next membership change towards replacing a lost data directory with this one.
    Replace(NodeId),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Entry {
    term: Term,
    membership: Option<Membership>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Disk {
    hard_state: HardState,
    log: Vec<Entry>,
}

#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) raft: Raft,
    now: Instant,
    /// The content of the disk after the last receipt.
    disk: Disk,
    /// The pending writes, each with the content of the disk after it.
    pending: Vec<(Receipt, Disk)>,
    /// The number of started reads. It seeds the next incarnation, so that tickets are not reused.
    reads: u64,
    /// The newest read round of a leader, or 0.
    round: u64,
    /// True if this member leads and has started a transfer.
    has_transferred: bool,
    /// The term and the number of jumps of each earlier [`Fact::Promised`], in ascending order.
    promises: Vec<(Term, u64)>,
}

/// A log whose entries have no size, so that only the limits on their number apply.
struct EmptyPayloads;

impl Sizes for EmptyPayloads {
    fn fit(&self, _first: Index, count_max: u64, _bytes_max: u64) -> (u64, u64) {
        (count_max, 0)
    }
}

/// Runs `work`, and returns a panic of the core as an error.
pub(crate) fn catch<T>(work: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or_else(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or("a panic");
        Err(format!("assertion: {}", text.replace('\n', ";")))
    })
}

impl Member {
    pub(crate) fn new(bound: &Bound, slot: usize) -> Self {
        let disk = Disk::default();
        let now = clock::START;
        let raft = disk.start(bound, bound.id(slot), 0, now);
        Self {
            raft,
            now,
            disk,
            pending: Vec::new(),
            reads: 0,
            round: 0,
            has_transferred: false,
            promises: Vec::new(),
        }
    }

    /// Returns bytes that are equal exactly for equivalent states.
    pub(crate) fn encode(&self, bound: &Bound) -> Vec<u8> {
        let Self { raft, now, disk, pending, reads, round, has_transferred, promises } = self;
        let pending: Vec<&Disk> = pending.iter().map(|(_, disk)| disk).collect();
        let jumps = bound.has(Feature::Lease).then(|| clock::jumps(*now));
        clock::encode(&(raft, disk, pending, reads, round, has_transferred, promises, jumps), *now)
    }

    /// Returns the next state and the outputs, or `None` if the action is impossible or exceeds the
    /// bound. After a violation, the state is unchanged and the only output is the failure.
    pub(crate) fn after(&self, bound: &Bound, action: &Action) -> Option<(Self, Vec<Output>)> {
        if !self.can(action) {
            return None;
        }
        let mut next = self.clone();
        let mut outputs = Vec::new();
        if let Err(reason) = catch(|| next.step(self, bound, action, &mut outputs)) {
            return Some((self.clone(), vec![Output::Observation(Observation::Failed(reason))]));
        }
        let fits = next.raft.term() <= bound.last_term()
            && next.pending.len() <= bound.writes_max
            && next.raft.held_count() <= bound.held_max
            && next.round <= bound.rounds_max;
        fits.then_some((next, outputs))
    }

    fn can(&self, action: &Action) -> bool {
        match action {
            Action::Persist(count) | Action::Crash(count) => *count <= self.pending.len(),
            Action::Propose | Action::Transfer(_) | Action::Change(_) => self.raft.is_leader(),
            Action::Replace(id) => self.raft.is_leader() && !self.raft.membership().is_voter(*id),
            Action::Receive(_)
            | Action::Timeout
            | Action::Expire
            | Action::Pause
            | Action::LoseDisk
            | Action::Reconnect(_)
            | Action::Read { .. } => true,
        }
    }

    fn step(
        &mut self,
        before: &Self,
        bound: &Bound,
        action: &Action,
        outputs: &mut Vec<Output>,
    ) -> Result<(), String> {
        self.now = self.now.after(clock::STEP);
        self.apply(bound, action, outputs);
        if *action == Action::Pause {
            return Ok(());
        }
        self.process_ready(bound, action, outputs)?;
        if !self.raft.is_leader() {
            self.round = 0;
            self.has_transferred = false;
        } else if self.raft.transferring().is_some()
            && bound.has(Feature::Lease)
            && !self.has_transferred
        {
            self.has_transferred = true;
            outputs.push(Output::Fact(Fact::LeaseReleased { term: self.raft.term() }));
        }
        check_state(&self.raft);
        if !matches!(action, Action::Crash(_) | Action::LoseDisk) {
            check_step(&StateBefore::of(&before.raft), &self.raft);
            self.check_effect(before, action)?;
            self.observe_progress(before, action, outputs);
        }
        self.check_disk()
    }

    /// Passes an action to the core. A request that the core rejects has no effect.
    fn apply(&mut self, bound: &Bound, action: &Action, outputs: &mut Vec<Output>) {
        let now = self.now;
        let member = self.raft.id();
        let term = self.raft.term();
        match action {
            Action::Receive(envelope) => self.raft.step(now, Input::Receive(envelope.clone())),
            Action::Timeout => self.raft.step(now, Input::Timeout),
            Action::Pause => self.now = now.after(clock::JUMP),
            Action::Expire => {
                self.now = now.after(clock::JUMP);
                self.raft.step(self.now, Input::Timeout);
            }
            Action::Persist(count) => {
                let receipt = self.pending[count - 1].0;
                self.persist(*count, outputs);
                self.raft.step(now, Input::Persisted(receipt));
            }
            Action::Crash(count) => {
                self.persist(*count, outputs);
                if !std::mem::take(&mut self.pending).is_empty() {
                    outputs.push(observe::reached(Situation::WriteLostInCrash));
                }
                self.raft = self.disk.start(bound, member, self.reads, now);
            }
            Action::LoseDisk => {
                let successor = member.in_directory(member.directory() + 1);
                self.disk = Disk::default();
                self.pending = Vec::new();
                self.raft = self.disk.start(bound, successor, self.reads, now);
                outputs.push(Output::Fact(Fact::DiskLost { term: bound.last_term(), successor }));
            }
            Action::Reconnect(peer) => {
                self.raft.step(now, Input::Disconnected(*peer));
                self.raft.step(now, Input::Connected(*peer));
            }
            Action::Propose => _ = self.raft.propose(now, 1),
            &Action::Read { committed } => {
                self.reads += 1;
                let ticket = self.raft.read(now);
                outputs.push(Output::Fact(Fact::ReadStarted { member, term, ticket, committed }));
            }
            Action::Transfer(to) => _ = self.raft.transfer(now, Some(*to)),
            Action::Change(roles) => self.change(bounds::membership(*roles)),
            Action::Replace(id) => {
                // These are the two steps of `replica/src/replacement.rs`.
                let mut target = self.raft.membership().clone();
                if target.learners.remove(id) {
                    target.incoming.retain(|voter| voter.value() != id.value());
                    target.incoming.insert(*id);
                } else {
                    target.learners.insert(*id);
                }
                self.change(target);
            }
        }
    }

    fn change(&mut self, Membership { incoming: voters, learners, .. }: Membership) {
        let target = MembershipChange { voters, learners, expected: None };
        _ = self.raft.change_membership(self.now, &target);
    }

    /// Processes every `Ready`, and then pulls the appends for all peers.
    fn process_ready(
        &mut self,
        bound: &Bound,
        action: &Action,
        outputs: &mut Vec<Output>,
    ) -> Result<(), String> {
        let mut messages = Vec::new();
        while self.raft.has_ready() {
            let ready = self.raft.ready();
            if let Some(write) = ready.write {
                self.queue(&write, action, outputs)?;
            }
            messages.extend(ready.messages);
            for read in ready.reads {
                self.observe_read(read, action, outputs);
            }
            for event in &ready.events {
                observe::event(event, bound, outputs)?;
            }
        }
        for peer in self.raft.peers().collect::<Vec<_>>() {
            while let Some(envelope) = self.raft.pull(self.now, peer, &EmptyPayloads) {
                messages.push(envelope);
                if MESSAGES_MAX < messages.len() {
                    return Err("termination: one step sends appends without end".into());
                }
            }
        }
        messages.into_iter().try_for_each(|envelope| self.send(bound, envelope, outputs))
    }

    fn send(
        &mut self,
        bound: &Bound,
        mut envelope: Envelope,
        outputs: &mut Vec<Output>,
    ) -> Result<(), String> {
        self.check_message(&envelope)?;
        let member = envelope.from;
        let term = envelope.term;
        let has_lease = bound.has(Feature::Lease);
        if let Message::Heartbeat { sent_at, round, .. } = &mut envelope.message {
            if self.round < *round {
                self.round = *round;
                outputs.push(Output::Fact(Fact::RoundStarted { term, round: *round }));
            }
            // Exact times would make every heartbeat a new message. Only leases depend on them.
            *sent_at = if has_lease { clock::without_steps(*sent_at) } else { Instant::default() };
        } else if let Message::HeartbeatReply { sent_at, .. } = envelope.message
            && has_lease
            && let jumps = clock::jumps(sent_at)
            && let Err(at) = self.promises.binary_search(&(term, jumps))
        {
            self.promises.insert(at, (term, jumps));
            outputs.push(Output::Fact(Fact::Promised { member, term, jumps }));
        }
        outputs.push(Output::Message(envelope));
        Ok(())
    }

    /// Returns the content of the disk after all pending writes.
    fn newest(&self) -> &Disk {
        self.pending.last().map_or(&self.disk, |(_, disk)| disk)
    }

    /// Adds a write to the pending ones, and reports its entries.
    fn queue(
        &mut self,
        write: &Write,
        action: &Action,
        outputs: &mut Vec<Output>,
    ) -> Result<(), String> {
        let mut disk = self.newest().clone();
        disk.hard_state = write.hard_state.unwrap_or(disk.hard_state);
        if let Some(entries) = &write.entries {
            if disk.log.len() + 1 < position(entries.first) {
                return Err(format!(
                    "disk equals memory: a write leaves a gap at {}",
                    entries.first
                ));
            }
            disk.log.truncate(position(entries.first) - 1);
            for term in entries.runs.iter().flat_map(|run| (0..run.count).map(|_| run.term)) {
                let entry = EntryId::new(term, Index::new(disk.log.len() as u64 + 1));
                let previous = disk.log.last().map_or(Term::ZERO, |last| last.term);
                let membership = self.raft.membership_at(entry.index).cloned();
                disk.log.push(Entry { term, membership: membership.clone() });
                let link = Link { entry, previous, membership };
                let cause = match (&entries.source, action) {
                    (Source::Received, _) => {
                        outputs.push(Output::Observation(Observation::Received(link)));
                        continue;
                    }
                    (Source::Proposal, _) => Cause::Proposal,
                    (Source::Membership(_), Action::Change(_) | Action::Replace(_)) => {
                        Cause::Change
                    }
                    (Source::Membership(_) | Source::TermStart, _) => Cause::Core,
                };
                outputs.push(Output::Fact(Fact::Created { link, cause }));
            }
        }
        self.pending.push((write.receipt, disk));
        Ok(())
    }

    /// Makes the oldest `count` writes durable, and reports the changes of the disk.
    fn persist(&mut self, count: usize, outputs: &mut Vec<Output>) {
        let member = self.raft.id();
        for (_, new) in self.pending.drain(..count) {
            let old = std::mem::replace(&mut self.disk, new);
            let new = &self.disk;
            let HardState { term, voted_for } = self.disk.hard_state;
            let terms = (old.hard_state.term.value() + 1..=term.value()).map(Term::new);
            let vote = voted_for.filter(|_| old.hard_state != new.hard_state);
            let kept = old.log.iter().zip(&new.log).take_while(|(old, new)| old == new).count();
            let facts = terms
                .map(|term| Fact::TermStored { member, term })
                .chain(vote.map(|candidate| Fact::VoteStored { member, term, candidate }))
                .chain(old.ids().skip(kept).map(|entry| Fact::EntryDeleted { member, term, entry }))
                .chain(new.ids().skip(kept).map(|entry| Fact::EntryStored { member, term, entry }));
            outputs.extend(facts.map(Output::Fact));
        }
    }
}

impl Disk {
    fn ids(&self) -> impl Iterator<Item = EntryId> {
        (1..).zip(&self.log).map(|(index, entry)| EntryId::new(entry.term, Index::new(index)))
    }

    /// Starts a core from this disk.
    fn start(&self, bound: &Bound, id: NodeId, seed: u64, now: Instant) -> Raft {
        let (initial, founders) = match bound.initial {
            Some(roles) => (bounds::membership(roles), Membership::default()),
            None => (Membership::default(), bounds::membership((&[1, 2, 3], &[]))),
        };
        let entries = self.ids().zip(&self.log);
        let later = entries.filter_map(|(id, entry)| Some((id.index, entry.membership.clone()?)));
        let restored = Restored {
            hard_state: self.hard_state,
            base: EntryId::ZERO,
            runs: self.log.iter().map(|entry| Run { term: entry.term, count: 1 }).collect(),
            memberships: [(Index::ZERO, initial)].into_iter().chain(later).collect(),
            founders,
            commit_index: Index::ZERO,
        };
        let config = clock::config(id, bound.has(Feature::Lease), seed);
        Raft::new(config, restored, now).expect("the core accepts the disk that it wrote")
    }
}
