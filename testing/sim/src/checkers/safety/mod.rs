//! Checks the cluster's safety properties after every event.
//!
//! The checker observes each member directly and never trusts one member's view of another. Its
//! state is indexed by term and by log index, so each event costs only a few comparisons.

mod checkpoints;
pub(super) mod recovery;

use std::collections::BTreeMap;

use quorate_raft::{EntryId, HardState, Index, Membership, NodeId, Raft, RoleName, Term};
use quorate_replica::Members;

use crate::checkers::{Key, MembershipChecker, ensure, is_quorum};
use crate::runner::{Mark, Marks};
use crate::world::slot_of;

/// The state that must survive a member's crash.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Durable {
    pub(crate) last: EntryId,
    pub(crate) hard_state: HardState,
}

/// The last observed state of a member.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// The member's id with its current data directory. Unset before the first start.
    pub(crate) id: NodeId,
    pub(crate) term: Term,
    pub(crate) commit: Index,
    pub(crate) applied: Index,
    pub(crate) last: EntryId,
    /// True if the member leads a founded cluster.
    pub(crate) is_leader: bool,
    /// True if the member is a candidate, or a pre-candidate after a failed election.
    pub(crate) is_candidate: bool,
    /// The state that was synced and has not been truncated since.
    pub(crate) durable: Durable,
    /// The value of `durable` before the last write.
    pub(crate) durable_before: Durable,
    /// The highest term in which the member has sent a message that requires a durable term. It is
    /// kept across restarts.
    pub(crate) sent_term: Term,
    /// The last membership entry in the log, or `None` before the first check.
    pub(crate) membership: Option<Key>,
    /// The last applied membership entry.
    pub(crate) membership_applied: Option<Key>,
}

/// The observed history of the whole cluster.
#[derive(Debug)]
pub(crate) struct SafetyChecker {
    pub(crate) seen: Vec<Observed>,
    /// The durable state of lost data directories. Their earlier acknowledgements remain valid.
    lost: BTreeMap<NodeId, Durable>,
    leaders: BTreeMap<Term, NodeId>,
    /// The first index of each term, and the term of the preceding entry.
    starts: BTreeMap<Term, (Index, Term)>,
    /// The terms of the committed entries, starting at index 1.
    committed: Vec<Term>,
    /// The term in which each entry of `committed` was first seen to be committed.
    committed_in: Vec<Term>,
    /// The vote of each data directory in each term.
    votes: BTreeMap<(NodeId, Term), NodeId>,
    pub(crate) memberships: MembershipChecker,
}

impl SafetyChecker {
    /// Creates the checker. `all` is the number of founders and spare members.
    pub(crate) fn new(founders: Members, all: usize) -> Self {
        Self {
            seen: vec![Observed::default(); all],
            lost: BTreeMap::new(),
            leaders: BTreeMap::new(),
            starts: BTreeMap::new(),
            committed: Vec::new(),
            committed_in: Vec::new(),
            votes: BTreeMap::new(),
            memberships: MembershipChecker::before_founding(founders),
        }
    }

    /// Returns the highest commit index that any member has reached.
    pub(crate) fn commit(&self) -> Index {
        Index::new(u64::try_from(self.committed.len()).expect("lengths fit"))
    }

    /// Returns whether a starting member still has the state `durable`.
    pub(crate) fn has(durable: Durable, raft: &Raft) -> bool {
        let Durable { last, hard_state } = durable;
        has_entry(raft, last)
            && hard_state.term <= raft.term()
            && (hard_state.term < raft.term() || hard_state.voted_for == raft.status().voted_for)
    }

    /// Checks and records the state of a starting member.
    pub(crate) fn on_start(&mut self, member: usize, raft: &Raft) {
        self.check_durable_kept(member, raft);
        self.check_recovered_log(member, raft);

        let Observed { durable, sent_term, .. } = self.seen[member];
        self.seen[member] = Observed {
            id: raft.id(),
            term: raft.term(),
            last: raft.last(),
            commit: raft.commit_index(),
            durable,
            sent_term,
            ..Observed::default()
        };
    }

    /// Checks that a starting member has recovered its durable state.
    pub(crate) fn check_durable_kept(&self, member: usize, raft: &Raft) {
        let Durable { last, hard_state } = self.seen[member].durable;
        let name = member + 1;

        ensure!(
            hard_state.term <= raft.term(),
            Durability,
            "member {name} starts in term {}, but term {} was synced",
            raft.term(),
            hard_state.term
        );

        let vote = raft.status().voted_for;
        ensure!(
            hard_state.term < raft.term()
                || hard_state.voted_for.is_none()
                || hard_state.voted_for == vote,
            Durability,
            "member {name} starts with vote {vote:?} in term {}, but {:?} was synced",
            raft.term(),
            hard_state.voted_for
        );

        let sent_term = self.seen[member].sent_term;
        ensure!(
            sent_term <= raft.term(),
            Durability,
            "member {name} starts in term {}, but has sent messages in term {sent_term}",
            raft.term()
        );

        ensure!(
            has_entry(raft, last),
            Durability,
            "member {name} starts with a log up to {}, but {last} was synced",
            raft.last()
        );
    }

    /// Checks that the log of a starting member matches all other logs.
    pub(crate) fn check_recovered_log(&mut self, member: usize, raft: &Raft) {
        let name = member + 1;
        if !raft.is_blank() {
            self.check_starts(member, raft, 0);
        }

        // A new incarnation's commit index comes only from its snapshot.
        ensure!(
            raft.commit_index() <= self.commit(),
            StateMachineSafety,
            "member {name} starts with a snapshot up to entry {}, but the log is committed only up \
             to entry {}",
            raft.commit_index(),
            self.commit()
        );
    }

    /// Records the loss of a member's disk.
    pub(crate) fn on_lost(&mut self, member: usize) {
        let Observed { id, durable, .. } = std::mem::take(&mut self.seen[member]);
        self.lost.insert(id, durable);
    }

    /// Records that a durable snapshot up to `last_included` replaced a member's log.
    pub(crate) fn on_reset(&mut self, member: usize, last_included: EntryId) {
        let seen = &mut self.seen[member];
        seen.durable.last = last_included;
        seen.durable_before.last = last_included;
    }

    /// Records a successful log write.
    pub(crate) fn on_synced(&mut self, member: usize, durable: Durable) {
        let before = std::mem::replace(&mut self.seen[member].durable, durable);
        self.seen[member].durable_before = before;
    }

    /// Records that a member truncated its log after `kept`.
    pub(crate) fn on_truncated(&mut self, member: usize, kept: EntryId) {
        let seen = &mut self.seen[member];
        for durable in [&mut seen.durable, &mut seen.durable_before] {
            if kept.index < durable.last.index {
                durable.last = kept;
            }
        }
    }

    /// Records that a member sent a message that requires `term` to be durable.
    pub(crate) fn on_sent(&mut self, member: usize, term: Term) {
        let sent_term = &mut self.seen[member].sent_term;
        *sent_term = term.max(*sent_term);
    }

    /// Checks and records a vote when it is sent.
    pub(crate) fn on_vote(&mut self, voter: NodeId, term: Term, candidate: NodeId) {
        let before = *self.votes.entry((voter, term)).or_insert(candidate);
        ensure!(
            before == candidate,
            OneVote,
            "member {voter} votes for member {candidate} in term {term}; it voted for member \
             {before}"
        );
    }

    /// Returns whether `voter` voted for `candidate` in its term. The candidate's own vote is
    /// assumed, because a sole voter sends no messages.
    fn has_vote(&self, candidate: &Raft, voter: NodeId) -> bool {
        let own = candidate.id();
        voter == own || self.votes.get(&(voter, candidate.term())) == Some(&own)
    }

    /// Checks a member after an event. `installed` is the snapshot that the event installed, if
    /// any.
    pub(crate) fn on_event(
        &mut self,
        member: usize,
        raft: &Raft,
        applied: Index,
        installed: Option<EntryId>,
    ) -> Changes {
        let term = raft.term();
        let commit = raft.commit_index();
        let last = raft.last();

        self.check_founder(member, raft);

        // Record a leader only after its cluster is founded. Until then, all disks may be lost
        // together with their votes, so a term may have two leaders.
        let is_leader = raft.is_leader() && !raft.is_blank();
        let seen = &mut self.seen[member];
        let mut changes = Changes::default();
        let name = member + 1;

        ensure!(
            seen.term <= term,
            Monotonicity,
            "the term of member {name} fell from {} to {term}",
            seen.term
        );
        ensure!(
            seen.commit <= commit,
            Monotonicity,
            "the commit index of member {name} fell from {} to {commit}",
            seen.commit
        );
        ensure!(
            seen.applied <= applied && applied <= commit,
            Monotonicity,
            "member {name} has applied {applied} of {commit}, and had applied {}",
            seen.applied
        );

        let became_leader = is_leader && (!seen.is_leader || seen.term != term);
        let before = std::mem::replace(&mut seen.last, last);
        let commit_before = std::mem::replace(&mut seen.commit, commit);
        ensure!(
            !(seen.is_leader && is_leader && seen.term == term)
                || raft.term_at(before.index) == Some(before.term),
            LeaderAppendOnly,
            "the leader of term {term}, member {name}, removed or replaced its own entry {} of \
             term {}",
            before.index,
            before.term
        );

        seen.term = term;
        seen.applied = applied;
        seen.is_leader = is_leader;
        seen.is_candidate = match raft.role() {
            RoleName::Candidate => true,
            RoleName::PreCandidate => seen.is_candidate,
            RoleName::Follower | RoleName::Leader => false,
        };

        if became_leader {
            self.on_leader(member, raft);
        }
        if last != before && !raft.is_blank() {
            let is_longer = raft.term_at(before.index) == Some(before.term);
            self.check_starts(member, raft, if is_longer { before.index.value() } else { 0 });
        }

        if commit_before < commit {
            // A leader may commit only up to an entry of its own term. The exception is a leader
            // that lost its state and learns the commit index from a peer's snapshot.
            let is_known = commit <= self.commit() && installed.is_some_and(|p| p.index == commit);
            ensure!(
                !is_leader || is_known || raft.term_at(commit) == Some(term),
                Durability,
                "the leader of term {term}, member {name}, commits up to {commit} by counting \
                 replicas of an entry of term {:?} (§5.4.2)",
                raft.term_at(commit)
            );

            let known = self.commit();
            self.on_commit(member, raft, commit_before);
            changes.committed = known < commit;
            let first = raft.term_at(known.next()).unwrap_or_default();
            changes.of_earlier_term = changes.committed && is_leader && first < term;
        }

        changes
    }

    /// Checks that a member founds a cluster only with the votes of all founders.
    fn check_founder(&self, member: usize, raft: &Raft) {
        let term = raft.term();
        let is_founder = raft.is_leader() && raft.is_blank();
        let has_all = || raft.membership().members().all(|voter| self.has_vote(raft, voter));
        ensure!(
            !is_founder || has_all(),
            ElectionSafety,
            "member {} founds a cluster in term {term} without the votes of all of {:?}",
            member + 1,
            raft.membership()
        );
    }

    /// Checks election safety and leader completeness.
    fn on_leader(&mut self, member: usize, raft: &Raft) {
        let name = member + 1;
        let term = raft.term();
        let leader = *self.leaders.entry(term).or_insert(raft.id());
        ensure!(
            leader == raft.id(),
            ElectionSafety,
            "member {leader} and member {name} both lead term {term}"
        );

        ensure!(
            is_quorum(raft.membership(), |voter| self.has_vote(raft, voter)),
            ElectionSafety,
            "member {name} leads term {term} without the synced votes of a majority [{:?}]",
            raft.membership()
        );

        // Require only the entries that were committed in earlier terms. Delayed votes may elect
        // this leader after a later term has committed more.
        let count = self.committed_in.partition_point(|committed_in| *committed_in < term);
        let commit = Index::new(u64::try_from(count).expect("lengths fit"));
        ensure!(
            commit <= raft.last().index,
            LeaderCompleteness,
            "member {name} leads term {term}, but lacks the committed entry {commit}, because its \
             log ends at entry {} [of term {}]",
            raft.last().index,
            raft.last().term
        );

        let base = raft.base().index.value();
        for (at, committed) in (1..).zip(&self.committed[..count]).filter(|(at, _)| base <= *at) {
            let held = raft.term_at(Index::new(at));
            ensure!(
                held == Some(*committed),
                LeaderCompleteness,
                "member {name} leads term {term}, but its entry {at} is from term {}, and the \
                 committed entry {at} is from term {committed}",
                held.unwrap_or_default()
            );
        }
    }

    /// Checks log matching. One leader writes all entries of a term consecutively. A term's first
    /// entry must therefore have the same index, and the same preceding term, in every log.
    fn check_starts(&mut self, member: usize, raft: &Raft, checked: u64) {
        let starts = raft.term_starts();
        // After a compaction, the start of the log's first term is unknown.
        let first = usize::from(raft.base().index > Index::ZERO);
        for at in (first..starts.len()).rev() {
            let start = starts[at];
            let before = at.checked_sub(1).map_or(Term::ZERO, |at| starts[at].term);
            let known = *self.starts.entry(start.term).or_insert((start.index, before));
            ensure!(
                known == (start.index, before),
                LogMatching,
                "in the log of member {}, term {} begins at entry {}, after an entry of term \
                 {before}; in another log it begins at entry {}, after an entry of term {}",
                member + 1,
                start.term,
                start.index,
                known.0,
                known.1
            );

            if start.index.value() <= checked {
                break;
            }
        }
    }

    /// Checks state machine safety by comparing the terms of committed entries.
    fn on_commit(&mut self, member: usize, raft: &Raft, from: Index) {
        let name = member + 1;
        let commit = raft.commit_index();

        let mut index = from;
        while index < commit {
            index = index.next();
            let position = usize::try_from(index.value() - 1).expect("indexes are small here");
            if index < raft.base().index {
                ensure!(
                    position < self.committed.len(),
                    StateMachineSafety,
                    "member {name} installed a snapshot up to entry {}, but the log is committed \
                     only up to entry {} [its last entry is {}]",
                    raft.base().index,
                    self.commit(),
                    raft.base()
                );
                continue;
            }

            let term = raft.term_at(index).unwrap_or_default();
            match self.committed.get(position) {
                Some(committed) => ensure!(
                    *committed == term,
                    StateMachineSafety,
                    "member {name} commits an entry {index} from term {term}, but an entry \
                     {index} from term {committed} is already committed"
                ),
                None => {
                    self.committed.push(term);
                    self.committed_in.push(raft.term());
                }
            }
        }
    }

    /// Returns the last durable entry of a data directory, even if the directory was lost since.
    pub(crate) fn durable_last(&self, id: NodeId) -> EntryId {
        let present = &self.seen[slot_of(id.value())];
        let lost = || self.lost.get(&id).copied().unwrap_or_default();
        if present.id == id { present.durable.last } else { lost().last }
    }

    /// Returns whether the entry at `index` is known to be durable in a data directory.
    pub(crate) fn holds(&self, id: NodeId, index: Index) -> bool {
        let last = self.durable_last(id);
        let position = usize::try_from(index.value()).expect("indexes are small here");
        let term = position.checked_sub(1).and_then(|position| self.committed.get(position));
        index <= last.index && term.is_none_or(|term| *term <= last.term)
    }

    /// Returns the memberships committed since the last call.
    pub(crate) fn commit_memberships(&mut self) -> Vec<Key> {
        let commit = self.commit();
        let committed = &self.committed;
        self.memberships.on_committed(commit, |index| {
            let position = usize::try_from(index.value() - 1).expect("indexes are small here");
            committed[position]
        })
    }

    pub(crate) fn leader_of(&self, term: Term) -> Option<NodeId> {
        self.leaders.get(&term).copied()
    }

    /// Returns whether exactly this entry is committed.
    pub(crate) fn is_committed(&self, entry: EntryId) -> bool {
        let position = usize::try_from(entry.index.value()).expect("indexes are small here");
        position.checked_sub(1).and_then(|at| self.committed.get(at)) == Some(&entry.term)
    }

    /// Returns the term at `index` in the log of the leader of `term`, if it is known.
    pub(crate) fn term_in_log(&self, mut term: Term, index: Index) -> Option<Term> {
        loop {
            let (start, before) = *self.starts.get(&term)?;
            if start <= index {
                return Some(term);
            }
            term = before;
        }
    }

    /// Returns the first index of a term, if the term has entries.
    pub(crate) fn start_of(&self, term: Term) -> Option<Index> {
        self.starts.get(&term).map(|(index, _)| *index)
    }

    /// Checks that the last committed entry is durable on a quorum of `membership`. Each newly
    /// committed membership entry must also be durable on a quorum of its own voters.
    pub(crate) fn check_durable(
        &self,
        membership: &Membership,
        new_memberships: &[Key],
        marks: &mut Marks,
    ) {
        let commit = self.commit();
        self.check_durable_by(membership, commit);
        for key in new_memberships {
            if let Some(entry) = self.memberships.get(*key) {
                self.check_durable_by(&entry.members.membership, key.0);
            }
        }

        let leader = self.seen.iter().find(|seen| seen.is_leader);
        if leader.is_some_and(|leader| !self.holds(leader.id, commit)) {
            marks.hit(Mark::CommittedByOthers);
        }
    }

    fn check_durable_by(&self, membership: &Membership, index: Index) {
        ensure!(
            is_quorum(membership, |id| self.holds(id, index)),
            Durability,
            "entry {index} is committed, but durable on members {:?} only, of {membership:?}",
            membership.members().filter(|id| self.holds(*id, index)).collect::<Vec<_>>()
        );
    }
}

/// Returns whether a log has `entry`, or a snapshot that covers or replaces it.
fn has_entry(raft: &Raft, entry: EntryId) -> bool {
    let base = raft.base();
    entry.index < base.index
        || entry.term < base.term
        || raft.term_at(entry.index) == Some(entry.term)
}

/// The effect of an event on the cluster.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Changes {
    /// True if the cluster's commit index advanced.
    pub(crate) committed: bool,
    /// True if the first newly committed entry is from a term before the leader's.
    pub(crate) of_earlier_term: bool,
}
