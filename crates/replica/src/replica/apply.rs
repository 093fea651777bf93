//! Applies committed entries to the state machine and releases the requests that wait for them.

use quorate_log::{Block, Disk, EntryKind};

use crate::effects::Fatal;
use crate::membership::Members;
use crate::replica::Replica;
use crate::state_machine::{Command, ReplyMode, StateMachine};

/// The maximum payload bytes applied in one call. This limits the delay of messages and timers.
const APPLY_BYTES_MAX: u64 = 1024 * 1024;

impl<D: Disk, M: StateMachine> Replica<D, M> {
    /// Applies a bounded amount of committed entries. Returns whether more remain.
    pub(crate) fn apply_committed(&mut self) -> Result<bool, Fatal> {
        let commit_index = self.raft.commit_index();
        assert!(self.applied.index <= commit_index, "only committed entries are applied");
        if self.applied.index == commit_index || self.lacks_state() {
            return Ok(false);
        }
        let blocks =
            self.log.read(self.applied.index.next(), commit_index.next(), APPLY_BYTES_MAX)?;
        assert!(!blocks.is_empty(), "committed entries are in the log");
        for block in &blocks {
            self.apply_block(block)?;
        }
        Ok(self.applied.index < commit_index)
    }

    fn apply_block(&mut self, block: &Block) -> Result<(), Fatal> {
        assert_eq!(block.first(), self.applied.index.next(), "entries are applied in order");
        if self.applied.term < block.term() {
            self.own.on_term_applied(block.term());
        }
        self.commands.clear();
        self.sequences.clear();
        // `applied_proposals` needs only the last sequence number of each incarnation. Update it
        // once per run of consecutive entries from the same incarnation.
        let mut run: Option<(u64, u64)> = None;
        for entry in block.entries() {
            match entry.kind {
                EntryKind::Command => {
                    if let Some((incarnation, sequence)) = run
                        && incarnation != entry.incarnation
                    {
                        self.applied_proposals.record(incarnation, sequence, block.last().index);
                    }
                    run = Some((entry.incarnation, entry.sequence));
                    let own = self.own.on_applied(entry.incarnation, entry.sequence);
                    if own {
                        self.sequences.push(entry.sequence);
                    }
                    let reply_mode = if own { ReplyMode::Reply } else { ReplyMode::NoReply };
                    self.checks.on_command(entry.body.len());
                    self.commands.push(Command {
                        index: entry.id.index,
                        body: entry.body,
                        reply_mode,
                    });
                }
                EntryKind::Membership => {
                    let members = Members::decode(&entry.body);
                    let members = members.expect("memberships were decoded when appended");
                    self.membership = (entry.id.index, members);
                    self.membership_history.compact(entry.id.index);
                }
                EntryKind::Check => {
                    // The digest must cover exactly the entries before this one.
                    self.apply_commands();
                    self.on_check(entry.id.index, &entry.body)?;
                }
                EntryKind::NoOp => {}
            }
        }
        if let Some((incarnation, sequence)) = run {
            self.applied_proposals.record(incarnation, sequence, block.last().index);
        }
        self.apply_commands();
        self.applied = block.last();
        self.snapshots.on_applied(self.applied.index, block.bytes_len());
        Ok(())
    }

    /// Applies the collected commands to the state machine.
    fn apply_commands(&mut self) {
        self.machine.apply(&self.commands, &mut self.replies);
        assert_eq!(self.replies.len(), self.sequences.len(), "one reply per waiting command");
        self.effects.replies.extend(self.sequences.drain(..).zip(self.replies.drain(..)));
        self.commands.clear();
    }

    /// Releases the reads whose read index has been applied.
    pub(crate) fn release_reads(&mut self) {
        let applied = self.applied.index;
        while let Some(read) = self.reads.pop_front_if(|read| read.index <= applied) {
            self.effects.reads = self.effects.reads.max(Some(read.ticket));
            self.fresh.on_released(read.ticket);
        }
    }
}
