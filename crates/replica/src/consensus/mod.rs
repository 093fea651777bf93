//! The Raft core together with its log: the *consensus module* of the paper's Figure 1.
//!
//! The core sees only the indexes and terms of entries. Their payloads take a detour, in three
//! steps between which no other input may reach the core:
//! 1. [`Consensus::receive_append`] or [`Consensus::append_as_leader`] passes entries to the core,
//!    and *stages* their blocks.
//! 2. The core requests at most one write, which covers all of these entries or a suffix.
//!    [`Consensus::write`] takes the blocks, and asserts that they match.
//! 3. [`Consensus::discard_staged`] drops any remaining blocks, such as those of a rejected append.

pub(crate) mod identity;

use std::collections::VecDeque;
use std::time::Duration;

use quorate_log::{Block, BlockBuilder, Disk, EntryKind, Log, Sequence};
use quorate_raft::{
    Append as CoreAppend, Entries, EntryId, Index, Input, Installed, Instant, Membership, Raft,
    Receipt, Run, Source, Term, Write,
};

use crate::consensus::identity::HistoryState;
use crate::history::derive_id;
use crate::membership::Members;
use crate::membership::changes::MembershipHistory;
use crate::message::Append;
use crate::proposals::{NO_INCARNATION, NO_SEQUENCE};
use crate::upgrade::Versions;

/// An index that no real log reaches. Appends above it are invalid.
const INDEX_MAX: u64 = 1 << 60;

/// The core, the log and the memberships in it, which must change together.
///
/// The methods that compare the log with those of the peers are in `identity.rs`.
#[derive(Debug)]
pub(crate) struct Consensus<D: Disk> {
    pub(crate) raft: Raft,
    pub(crate) log: Log<D>,
    pub(crate) memberships: MembershipHistory,
    pub(crate) setup: ConsensusSetup<D>,
    history: HistoryState,
    staged: Staged,
    /// The log writes that are not yet durable.
    writes: VecDeque<(Sequence, Receipt)>,
    /// A log reset that is not yet durable, with the snapshot's last index. Once the reset is
    /// durable, the log is compacted up to that index.
    reset: Option<(Sequence, Index)>,
}

/// The values that are constant within an incarnation.
#[derive(Debug)]
pub(crate) struct ConsensusSetup<D> {
    /// The data directory.
    pub(crate) disk: D,
    pub(crate) cluster: u64,
    /// The id of the latest forced new cluster, if any.
    pub(crate) fork: Option<u64>,
    pub(crate) incarnation: u64,
    pub(crate) election_timeout: Duration,
    /// See [`crate::Setup::authenticates_peers`].
    pub(crate) authenticates_peers: bool,
    /// See [`crate::Setup::force_new_cluster`].
    pub(crate) has_force_flag: bool,
}

/// The payloads of the entries that are being passed to the core.
#[derive(Debug, Default)]
struct Staged {
    /// Consecutive blocks, with their final indexes and terms.
    blocks: Vec<Block>,
    /// The decoded membership entries in those blocks.
    members: Vec<(Index, Members)>,
}

impl<D: Disk> Consensus<D> {
    pub(crate) fn new(
        setup: ConsensusSetup<D>,
        raft: Raft,
        log: Log<D>,
        memberships: MembershipHistory,
    ) -> Self {
        Self {
            raft,
            log,
            memberships,
            history: HistoryState::new(setup.fork, setup.election_timeout),
            setup,
            staged: Staged::default(),
            writes: VecDeque::new(),
            reset: None,
        }
    }

    /// Returns the members currently in effect, which may be uncommitted.
    pub(crate) fn members(&self) -> &Members {
        self.memberships.current()
    }

    /// Returns the log writes that are not yet durable, oldest first.
    pub(crate) fn pending_writes(&self) -> impl DoubleEndedIterator<Item = Sequence> {
        self.writes.iter().map(|(sequence, _)| *sequence)
    }

    pub(crate) fn has_pending_reset(&self) -> bool {
        self.reset.is_some()
    }

    /// Stages the payloads of an append, and returns the rest for the core. Returns `None` if the
    /// append is malformed.
    pub(crate) fn receive_append(&mut self, append: Append) -> Option<CoreAppend> {
        let Append { previous, blocks, commit_index } = append;
        let runs = runs_after(previous.index, &blocks)?;

        // A membership is decoded before it enters the log, so that apply cannot fail on it.
        let mut members = Vec::new();
        for entry in blocks.iter().flat_map(Block::borrowed_entries) {
            if entry.kind == EntryKind::Membership {
                members.push((entry.id.index, Members::decode(entry.body)?));
            }
        }

        let memberships = without_contexts(&members);
        self.staged = Staged { blocks, members };
        Some(CoreAppend { previous, runs, memberships, commit_index })
    }

    /// Proposes a block, and returns it with its index and term. The core must accept proposals.
    pub(crate) fn append_as_leader(&mut self, now: Instant, block: Block) -> &Block {
        let proposed = self.raft.propose(now, u64::from(block.count()));
        let first = proposed.expect("the caller checked that this member can propose").first;
        self.staged.blocks.push_mut(block.at(first.index, first.term))
    }

    /// Passes a write of the core to the log, and returns its blocks.
    pub(crate) fn write(&mut self, write: Write, versions: &Versions) -> Vec<Block> {
        let mut blocks = Vec::new();
        if let Some(entries) = write.entries {
            // Undo the memberships of any entries that this write overwrites.
            self.memberships.truncate(entries.first);
            blocks = self.payloads(&entries, versions);
        }

        let sequence = match write.reset {
            None => self.log.append(write.hard_state, &blocks),
            Some(last_included) => {
                // Write the new term before the reset. After a crash between the two, the log would
                // otherwise end in a term above the stored one.
                if write.hard_state.is_some() {
                    self.log.append(write.hard_state, []);
                }
                let reset = self.log.reset(last_included);
                self.reset = Some((reset, last_included.index));
                if blocks.is_empty() { reset } else { self.log.append(None, &blocks) }
            }
        };

        self.writes.push_back((sequence, write.receipt));
        blocks
    }

    /// Drops the payloads that the core has not accepted.
    pub(crate) fn discard_staged(&mut self) {
        self.staged.blocks.clear();
        self.staged.members.clear();
    }

    /// Reports the writes up to `durable` to the core.
    pub(crate) fn on_durable(&mut self, now: Instant, durable: Sequence) {
        // Report only the receipt of the last durable write, because it also covers all earlier
        // writes.
        let mut receipt = None;
        while let Some((_, done)) = self.writes.pop_front_if(|(sequence, _)| *sequence <= durable) {
            receipt = Some(done);
        }

        if let Some((_, last_included)) = self.reset.take_if(|(reset, _)| *reset <= durable) {
            // Free the entries that the snapshot replaced.
            self.compact(last_included);
        }

        if let Some(receipt) = receipt {
            self.raft.step(now, Input::Persisted(receipt));
        }
    }

    /// Compacts the log up to at most `through`.
    pub(crate) fn compact(&mut self, through: Index) {
        // Do not compact while a reset of the log is not durable yet. After a crash, the log would
        // still need its old entries.
        if self.has_pending_reset() {
            return;
        }

        if self.log.base().index <= through && Index::ZERO < through {
            self.log.compact(through);
            self.raft.compact(self.log.base());
        }
    }

    /// Passes a restored snapshot to the core. `membership` is the last one that it includes.
    pub(crate) fn install(
        &mut self,
        now: Instant,
        last_included: EntryId,
        membership: &(Index, Members),
    ) {
        let (index, members) = membership;
        match self.raft.install(now, last_included, (*index, members.membership.clone())) {
            Installed::Reset => self.memberships = MembershipHistory::new([membership.clone()]),
            // The log was not reset, so the memberships after the snapshot stay in effect.
            Installed::Kept | Installed::Nothing => self.memberships.compact(last_included.index),
        }
    }

    /// Returns the blocks for `entries`. Proposed and received entries come from the staged blocks.
    /// The entries that the core creates itself are encoded here.
    fn payloads(&mut self, entries: &Entries, versions: &Versions) -> Vec<Block> {
        let mut builder = BlockBuilder::new();
        match &entries.source {
            Source::Proposal | Source::Received => return self.take_staged(entries),
            Source::TermStart => builder.push(EntryKind::NoOp, NO_INCARNATION, NO_SEQUENCE, &[]),
            Source::Membership(membership) => {
                let members = self.next_members(membership, only_term(entries), versions);
                builder.push(EntryKind::Membership, NO_INCARNATION, NO_SEQUENCE, &members.encode());
                self.memberships.append(entries.first, members);
            }
        }
        vec![builder.finish(entries.first, only_term(entries))]
    }

    /// Returns the content of a membership entry that the core appends in `term`.
    fn next_members(
        &mut self,
        membership: &Membership,
        term: Term,
        versions: &Versions,
    ) -> Members {
        let members = self.memberships.next(membership);
        if !self.raft.is_blank() {
            return members;
        }

        // This is the cluster's first entry, which sets the version and the history id. A restored
        // cluster keeps the version of its backup, so that the restore does not finalize an
        // upgrade.
        let supported_version = versions.of_founders(membership);
        let version = if members.is_restored() {
            supported_version.lowest(members.version)
        } else {
            supported_version
        };
        let history = Some(derive_id([self.setup.incarnation, term.value()]));
        Members { version, history, ..members }
    }

    /// Returns the staged blocks of `entries`, and puts their memberships into effect.
    ///
    /// # Panics
    /// Panics if the staged blocks do not match the entries that the core accepted.
    fn take_staged(&mut self, entries: &Entries) -> Vec<Block> {
        let Staged { mut blocks, members } = std::mem::take(&mut self.staged);
        for (index, members) in members {
            if entries.first <= index {
                self.memberships.append(index, members);
            }
        }

        // Drop the staged entries before `entries.first`, which a follower already has in its log.
        blocks.retain(|block| entries.first <= block.last().index);
        if let Some(first) = blocks.first_mut()
            && first.first() < entries.first
        {
            *first = first.slice(entries.first, first.next());
        }

        let staged_count: u64 = blocks.iter().map(|block| u64::from(block.count())).sum();
        let wanted_count: u64 = entries.runs.iter().map(|run| run.count).sum();
        let first = blocks.first().map(Block::first);
        assert_eq!(staged_count, wanted_count, "the staged payloads match the core's entries");
        assert_eq!(first, Some(entries.first), "the staged payloads match the core's entries");
        blocks
    }
}

/// Returns the memberships without the metadata of their members, which the core does not use.
pub(crate) fn without_contexts(members: &[(Index, Members)]) -> Vec<(Index, Membership)> {
    members.iter().map(|(index, members)| (*index, members.membership.clone())).collect()
}

/// Returns the term of the single entry that the core has created.
fn only_term(entries: &Entries) -> Term {
    let [Run { term, count: 1 }] = entries.runs[..] else {
        unreachable!("the core creates one entry at a time")
    };
    term
}

/// Returns the terms of `blocks`, or `None` unless they follow `previous` without a gap.
fn runs_after(previous: Index, blocks: &[Block]) -> Option<Vec<Run>> {
    // Reject an impossibly high index, because the arithmetic below could overflow.
    if previous.value() > INDEX_MAX {
        return None;
    }

    let mut runs: Vec<Run> = Vec::new();
    let mut next = previous.next();
    for block in blocks {
        if block.first() != next {
            return None;
        }
        next = block.next();

        let count = u64::from(block.count());
        match runs.last_mut() {
            Some(run) if run.term == block.term() => run.count += count,
            Some(_) | None => runs.push(Run { term: block.term(), count }),
        }
    }
    Some(runs)
}
