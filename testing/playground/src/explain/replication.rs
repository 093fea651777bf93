//! The sentences about entries, replies and commits.

use quorate_raft::{
    EntryId, Event as Core, IgnoreReason, Index, Membership, Message, NodeId, RoleName, VoteResult,
};
use quorate_replica::Append;

use super::{Level, Narrator, Rule, Sentence, list, range};

impl Narrator<'_> {
    #[expect(clippy::wildcard_enum_match_arm, reason = "`on_election` explains other events")]
    pub(super) fn on_log_event(&mut self, event: &Core) {
        match *event {
            Core::Truncated { first, last } => {
                step!(
                    self,
                    Key,
                    Append,
                    "deletes {}, because the leader's log differs there",
                    range(first.previous(), last.index)
                );
            }
            Core::AppendRejected { previous: EntryId { term, index }, hint } => {
                step!(
                    self,
                    Normal,
                    Hint,
                    "rejects AppendEntries, because it has no entry {index} of term {term}. As a \
                     hint†, it names its last entry with index ≤ {index} and term ≤ {term}: \
                     hintIndex {} and hintTerm {}",
                    hint.index,
                    hint.term
                );
            }
            Core::SnapshotWanted { from, .. } => {
                step!(
                    self,
                    Normal,
                    Snapshot,
                    "needs a snapshot, because n{} has deleted entries that it lacks",
                    from.value()
                );
            }
            Core::SnapshotInstalled { last_included, .. } => {
                step!(
                    self,
                    Key,
                    Snapshot,
                    "replaces its log and its state with a snapshot up to entry {}",
                    last_included.index
                );
            }
            Core::MembershipChanged { index } if self.raft.is_leader() && Index::new(1) < index => {
                let Membership { incoming, outgoing, .. } = self.raft.membership();
                let new = list(incoming.iter().copied());
                let old = old_voters(self.raft.membership());

                if outgoing.is_empty() {
                    step!(
                        self,
                        Key,
                        Joint,
                        "appends a membership as entry {index}, in which the voters are {new}"
                    );
                } else {
                    step!(
                        self,
                        Key,
                        Joint,
                        "appends a joint membership as entry {index}, which needs majorities of \
                         both the old voters ({old}) and the new ones ({new})"
                    );
                }
            }
            Core::MessageIgnored { from, reason: IgnoreReason::LowerTerm { term } } => {
                step!(
                    self,
                    Normal,
                    LowerTerm,
                    "rejects a message from n{}, because term {term} is over",
                    from.value()
                );
            }
            Core::MessageIgnored { from, .. } => {
                step!(
                    self,
                    Routine,
                    LowerTerm,
                    "ignores a message from n{}, because it no longer applies",
                    from.value()
                );
            }
            _ => {}
        }
    }

    pub(super) fn on_append(&mut self, leader: u64, Append { previous, blocks, .. }: &Append) {
        let Some(last) = blocks.last().map(|block| block.last()) else { return };
        if self.raft.last() != last || self.before.last == last {
            return;
        }

        let entries = range(previous.index, last.index);
        let durable = self.raft.durable_index();
        let acknowledgement = Message::AppendAccepted { match_index: last.index };
        let is_early = |sent: &Message| durable < last.index && *sent == acknowledgement;

        if self.raft.term_at(previous.index).is_some_and(|term| term != previous.term) {
            step!(
                self,
                Warning,
                Append,
                "appends {entries}, although the entry before it differs from the leader's"
            );
        } else if self.sent().any(is_early) {
            step!(self, Warning, SyncedEntry, "acknowledges {entries}, although it is not synced");
        } else {
            step!(
                self,
                Normal,
                Append,
                "appends {entries} from n{leader}, because both logs match up to there"
            );
        }
    }

    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "other messages cause events or are routine"
    )]
    pub(super) fn on_message(&mut self, sender: u64, message: &Message) {
        let raft = self.raft;
        let is_unchanged = self.before.role == raft.role();

        match *message {
            Message::VoteReply { granted: VoteResult::Granted }
                if is_unchanged && !raft.is_leader() =>
            {
                step!(self, Normal, Majority, "receives the vote of n{sender}, but needs more");
            }
            Message::VoteReply { granted: VoteResult::Refused }
            | Message::PreVoteReply { granted: VoteResult::Refused, .. }
                if is_unchanged && raft.tally().is_some() =>
            {
                step!(
                    self,
                    Normal,
                    Majority,
                    "receives the refusal of n{sender}, and waits for others"
                );
            }
            Message::PreVoteReply { granted: VoteResult::Granted, .. }
                if is_unchanged && self.before.role == RoleName::PreCandidate =>
            {
                step!(self, Normal, PreVote, "receives the pre-vote† of n{sender}, but needs more");
            }
            Message::AppendAccepted { match_index: index }
                if raft.is_leader() && self.before.commit_index < index =>
            {
                self.on_accepted(index);
            }
            _ => {}
        }
    }

    /// Explains why an acknowledged entry stays uncommitted, if a majority has it.
    fn on_accepted(&mut self, index: Index) {
        let raft = self.raft;
        let term = raft.term_at(index).unwrap_or_default();
        let has_entry = |id| raft.match_index(id).unwrap_or(raft.durable_index()) >= index;
        let is_old_and_uncommitted = raft.commit_index() < index && term < raft.term();

        if is_old_and_uncommitted && raft.membership().is_quorum(has_entry) {
            step!(
                self,
                Key,
                OwnTerm,
                "does not commit entry {index}, although a majority has it, because it is from the \
                 earlier term {term}"
            );
        }
    }

    /// Explains a rise of the commit index or the applied index.
    pub(super) fn on_progress(&mut self, applied_before: Index, applied: Index) {
        // An installed snapshot raises both, and has its own sentence.
        if self.before.base < self.raft.base() && applied_before < self.raft.base().index {
            return;
        }

        if self.before.commit_index < self.raft.commit_index() {
            self.on_committed();
        }
        if applied_before < applied {
            self.on_applied(applied_before, applied);
        }
    }

    fn on_committed(&mut self) {
        let commit = self.raft.commit_index();
        let term = self.raft.term_at(commit).unwrap_or_default();
        let entries = range(self.before.commit_index, commit);

        if !self.raft.is_leader() {
            step!(
                self,
                Normal,
                Commit,
                "learns from the leader that the cluster has committed {entries}"
            );
        } else if term < self.raft.term() {
            step!(
                self,
                Warning,
                OwnTerm,
                "commits {entries} by counting copies, although it is from the earlier term {term}"
            );
        } else {
            step!(
                self,
                Key,
                Commit,
                "commits {entries}, because a majority has synced entry {commit} of its own term"
            );
        }
    }

    fn on_applied(&mut self, applied_before: Index, applied: Index) {
        let commit = self.raft.commit_index();
        let entries = range(applied_before, applied);

        if commit < applied {
            step!(self, Warning, CommittedOnly, "applies {entries}, although it is not committed");
        } else if self.before.commit_index == commit {
            step!(
                self,
                Normal,
                Apply,
                "applies {entries} to its state machine, because the cluster has committed up to \
                 there"
            );
        } else if let Some(Sentence { text, .. }) = self.sentences.last_mut() {
            // The sentence about the commit continues before its full stop.
            text.insert_str(text.len() - 1, ", and applies up to there");
        }
    }
}

/// Lists the old voters of a joint membership. A lost disk has the same number as its replacement.
fn old_voters(membership: &Membership) -> String {
    let name = |old: &NodeId| {
        let is_replacement = |new: &NodeId| new != old && new.value() == old.value();
        let prefix = if membership.incoming.iter().any(is_replacement) { "the lost " } else { "" };
        format!("{prefix}n{}", old.value())
    };
    Vec::from_iter(membership.outgoing.iter().map(name)).join(" ")
}
