//! The main loop: processes the core's [`Ready`] and collects the resulting [`Effects`].

use quorate_log::{Block, BlockBuilder, Disk, EntryKind};
use quorate_raft::{
    Append as CoreAppend, Entries, Envelope, Index, Instant, Ready, Run, Source, Write,
};

use crate::effects::{Effects, Fatal};
use crate::history::derive_id;
use crate::membership::Members;
use crate::message::{Append, Body, PeerMessage};
use crate::replica::Replica;
use crate::state_machine::RawStateMachine;

/// An index that no real log reaches. Appends above it are invalid.
const INDEX_MAX: u64 = 1 << 60;

impl<D: Disk, M: RawStateMachine> Replica<D, M> {
    /// Processes the inputs since the last call and returns the work for the driver.
    ///
    /// # Errors
    /// Fails if the log cannot be read or has lost entries, if the state has diverged, or if the
    /// cluster version is too new. The member must then stop.
    pub fn poll(&mut self, now: Instant) -> Result<Effects<D, M>, Fatal> {
        self.poll_with(now, false)
    }

    /// Works like [`Self::poll`], but runs [`Effects::apply`] on this thread.
    ///
    /// # Errors
    /// Fails like [`Self::poll`].
    pub fn poll_blocking(&mut self, now: Instant) -> Result<Effects<D, M>, Fatal> {
        self.poll_with(now, true)
    }

    fn poll_with(&mut self, now: Instant, is_blocking: bool) -> Result<Effects<D, M>, Fatal> {
        self.process_ready();
        self.check_version()?;
        self.check_superseded()?;
        self.check_lost_entries()?;

        self.maybe_install(now)?;
        if let Some(wanted) = self.wanted.take() {
            self.on_snapshot_needed(now, wanted);
        }
        self.poll_fetch(now);

        self.maybe_report_disk_full(now);
        self.maybe_transfer_from_slow_disk(now);
        self.maybe_replace(now);
        self.maybe_finalize_upgrade(now);

        self.send_proposals(now);
        self.poll_machine(now, is_blocking)?;
        self.poll_checks(now);
        // Applying an entry of a new term requeues the unapplied proposals of older terms, so send
        // again.
        self.send_proposals(now);

        self.maybe_take_snapshot(now);
        self.poll_verification(now);
        self.poll_repair(now);
        if self.snapshots.is_requested {
            self.poll_machine(now, is_blocking)?;
        }

        self.release_reads();
        self.poll_availability(now);
        self.poll_priorities(now);
        self.dispatch_snapshot_jobs();

        let mut effects = std::mem::take(&mut self.effects);
        effects.job = self.log.begin_sync();
        if effects.job.is_none() && std::mem::take(&mut self.wants_space) {
            effects.job = self.log.begin_allocate();
        }
        effects.more = self.has_machine_work();
        Ok(effects)
    }

    /// Processes all pending output of the core, then discards any unused staged payloads.
    pub(crate) fn process_ready(&mut self) {
        while self.raft.has_ready() {
            let Ready { write, messages, reads, wanted, events } = self.raft.ready();
            if let Some(write) = write {
                self.write(write);
            }

            let history = self.history();
            self.effects.messages.extend(messages.into_iter().map(|envelope| {
                let Envelope { from, to, term, message } = envelope;
                PeerMessage { from, to, term, history, body: Body::Raft(message) }
            }));
            self.reads.extend(reads);
            self.wanted = wanted.or(self.wanted);
            self.effects.events.extend(events);
        }

        self.staged.clear();
        self.staged_members.clear();
        if !self.raft.is_leader() && self.raft.leader().is_none() {
            self.admission.on_no_leader();
        }
    }

    fn write(&mut self, write: Write) {
        let blocks = match write.entries {
            Some(entries) => {
                self.membership_history.truncate(entries.first);
                self.payloads(&entries)
            }
            None => Vec::new(),
        };

        let sequence = match write.reset {
            None => self.log.append(write.hard_state, &blocks),
            Some(last_included) => {
                if write.hard_state.is_some() {
                    self.log.append(write.hard_state, []);
                }
                let reset = self.log.reset(last_included);
                self.reset = Some((reset, last_included.index));
                if blocks.is_empty() { reset } else { self.log.append(None, &blocks) }
            }
        };

        self.writes.push_back((sequence, write.receipt));
        self.positions.on_write(&blocks, self.own.incarnation(), self.applied.index);
    }

    /// Returns the blocks for `entries`. Entries that the core created (a term's empty entry or a
    /// membership) are encoded here. All others come from `staged`.
    ///
    /// # Panics
    /// Panics if the staged blocks do not match the entries that the core accepted.
    fn payloads(&mut self, entries: &Entries) -> Vec<Block> {
        match &entries.source {
            Source::TermStart => {
                let run = entries.runs.first().expect("a term starts with one entry");
                assert_eq!((entries.runs.len(), run.count), (1, 1), "a term starts with one entry");

                let mut builder = BlockBuilder::new();
                builder.push(EntryKind::NoOp, 0, 0, &[]);
                vec![builder.finish(entries.first, run.term)]
            }
            Source::Membership(membership) => {
                let run = entries.runs.first().expect("a membership is one entry");
                let mut members = self.membership_history.next(membership);
                if self.raft.is_blank() {
                    let highest = self.versions.of_founders(membership);
                    members.version = match members.is_restored() {
                        true => highest.lowest(members.version),
                        false => highest,
                    };
                    members.history = Some(derive_id([self.own.incarnation(), run.term.value()]));
                }

                let mut builder = BlockBuilder::new();
                builder.push(EntryKind::Membership, 0, 0, &members.encode());
                self.membership_history.append(entries.first, members);
                vec![builder.finish(entries.first, run.term)]
            }
            Source::Proposal | Source::Received => {
                for (index, members) in self.staged_members.drain(..) {
                    if entries.first <= index {
                        self.membership_history.append(index, members);
                    }
                }

                let mut blocks = std::mem::take(&mut self.staged);
                // A follower may already have the first entries.
                blocks.retain(|block| entries.first <= block.last().index);
                if let Some(first) = blocks.first_mut()
                    && first.first() < entries.first
                {
                    *first = first.slice(entries.first, first.last().index.next());
                }

                let staged: u64 = blocks.iter().map(|block| u64::from(block.count())).sum();
                let wanted: u64 = entries.runs.iter().map(|run| run.count).sum();
                assert_eq!(staged, wanted, "the staged payloads match the core's entries");
                assert_eq!(
                    blocks.first().map(Block::first),
                    Some(entries.first),
                    "the staged payloads match the core's entries"
                );
                blocks
            }
        }
    }

    /// Splits an append into metadata for the core and payloads. Returns `None` if it is malformed.
    pub(crate) fn split_append(&self, append: Append) -> Option<SplitAppend> {
        if append.previous.index.value() > INDEX_MAX {
            return None;
        }

        let mut runs: Vec<Run> = Vec::new();
        let mut staged = Vec::new();
        let mut next = append.previous.index.next();
        for block in &append.blocks {
            if block.first() != next {
                return None;
            }
            next = block.last().index.next();

            let count = u64::from(block.count());
            match runs.last_mut() {
                Some(run) if run.term == block.term() => run.count += count,
                Some(_) | None => runs.push(Run { term: block.term(), count }),
            }

            for entry in block.borrowed_entries().filter(|it| it.kind == EntryKind::Membership) {
                staged.push((entry.id.index, Members::decode(entry.body)?));
            }
        }

        let Append { previous, blocks, commit_index } = append;
        let memberships = staged.iter().map(|(at, members)| (*at, members.membership.clone()));
        let memberships = memberships.collect();
        let core = CoreAppend { previous, runs, memberships, commit_index };
        Some(SplitAppend { core, blocks, members: staged })
    }
}

/// An append, split into metadata and payloads.
pub(crate) struct SplitAppend {
    /// The metadata for the core.
    pub(crate) core: CoreAppend,
    pub(crate) blocks: Vec<Block>,
    /// The decoded membership entries.
    pub(crate) members: Vec<(Index, Members)>,
}
