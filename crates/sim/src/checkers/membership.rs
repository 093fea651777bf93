//! Checks that every membership entry is a valid transition from the previous one (§6).
//!
//! Voters change by joint consensus. The first entry keeps the old voters as the outgoing half, so
//! every new quorum contains an old quorum. The second entry removes that half after the first is
//! committed. The checker relies only on the entries and the commit index.
//!
//! Each member's membership is compared with the leader's entry of the same index and term.

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Index, Membership, NodeId, Raft, Term};
use quorate_replica::Members;

use crate::checkers::{Checker, ensure, violated};
use crate::world::member::id;

/// The index and term of an entry.
pub(crate) type Key = (Index, Term);

/// A membership in a log.
#[derive(Clone, Debug)]
pub(crate) struct Entry {
    pub(crate) members: Members,
    /// The previous membership entry in the same log.
    pub(crate) before: Key,
}

/// A record of every membership that a leader has appended.
#[derive(Debug)]
pub(crate) struct MembershipChecker {
    /// The memberships of all logs. Uncommitted ones are kept, because a stopped member may still
    /// have them.
    entries: BTreeMap<Key, Entry>,
    /// The committed entries in order, starting with the initial membership.
    committed: Vec<Key>,
    commit_index: Index,
    /// The number of founders. Other members start with the membership that they received on
    /// joining.
    founders: usize,
}

/// The kind of a transition, for coverage marks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The cluster entered a joint configuration.
    Begun,
    /// The cluster left a joint configuration.
    Ended,
    /// The voters are unchanged.
    Other,
}

impl MembershipChecker {
    pub(crate) fn new(first: Members, founders: usize) -> Self {
        let at = (Index::ZERO, Term::ZERO);
        let first = Entry { members: first, before: at };
        let entries = [(at, first)].into();
        Self { entries, committed: vec![at], commit_index: Index::ZERO, founders }
    }

    /// Returns the checker for a cluster that `founders` have not founded yet.
    pub(crate) fn before_founding(founders: Members) -> Self {
        let count = founders.membership.incoming.len();
        Self::new(Members { membership: Membership::default(), ..founders }, count)
    }

    /// Checks and records a founding entry that all founders have stored.
    pub(crate) fn on_founded(&mut self, key: Key, members: &Members) {
        let Membership { incoming, outgoing, learners, .. } = &members.membership;
        let numbers = incoming.iter().map(|id| id.value());
        let founders = (0..self.founders).map(|slot| id(slot).value());
        ensure!(
            key.0 == Index::new(1)
                && numbers.eq(founders)
                && outgoing.is_empty()
                && learners.is_empty(),
            Membership,
            "the leader of term {} founds a cluster of {:?} at {}, but there are {} founders",
            key.1,
            members.membership,
            key.0,
            self.founders
        );
        check_metadata(self.last_committed(), members, key.0);
        let before = (Index::ZERO, Term::ZERO);
        self.entries.insert(key, Entry { members: members.clone(), before });
    }

    pub(crate) fn get(&self, key: Key) -> Option<&Entry> {
        self.entries.get(&key)
    }

    /// Returns the last committed membership.
    pub(crate) fn last_committed(&self) -> &Members {
        &self.entries[&self.last()].members
    }

    fn last(&self) -> Key {
        *self.committed.last().expect("there is a first one")
    }

    pub(crate) fn is_committed(&self, key: Key) -> bool {
        self.committed.binary_search(&key).is_ok()
    }

    /// Returns the memberships that may be in effect at an electable member: the last committed one
    /// and all later ones.
    pub(crate) fn open(&self) -> impl Iterator<Item = &Membership> {
        let uncommitted = self.entries.range((self.commit_index.next(), Term::ZERO)..);
        let uncommitted = uncommitted.map(|(_, entry)| &entry.members.membership);
        std::iter::once(&self.last_committed().membership).chain(uncommitted)
    }

    /// Checks and records a membership that a leader appended after the one at `before`. `commit`
    /// is the leader's commit index, and `term_start` is the first index of its term.
    pub(crate) fn on_appended(
        &mut self,
        (index, term): Key,
        before: Key,
        members: &Members,
        (commit, term_start): (Index, Option<Index>),
    ) -> Step {
        let Some(earlier) = self.entries.get(&before) else {
            violated_unknown(before, "a leader builds on");
        };
        ensure!(
            before.0 <= commit && self.is_committed(before),
            Membership,
            "the leader of term {term} appends a membership at {index}, though the change at {} is \
             not committed: the commit index is {commit}",
            before.0
        );
        ensure!(
            term_start.is_some_and(|start| start <= commit),
            Membership,
            "the leader of term {term} appends a membership at {index} before an entry of its term \
             is committed; the commit index is {commit} (thesis 4.1)"
        );
        let step = step(&earlier.members.membership, &members.membership);
        let Some(step) = step else {
            violated(
                Checker::Membership,
                format!(
                    "the leader of term {term} appends {:?} at {index}; that is not a valid \
                     transition from {:?}",
                    members.membership, earlier.members.membership
                ),
            );
        };
        check_metadata(&earlier.members, members, index);
        let before = Entry { members: members.clone(), before };
        let known = self.entries.entry((index, term)).or_insert(before);
        ensure!(
            known.members == *members,
            Membership,
            "the leader of term {term} appends two memberships at {index}"
        );
        step
    }

    /// Returns the last membership entry in a member's log.
    pub(crate) fn key_in(&self, raft: &Raft) -> Key {
        if self.entries.len() == 1 {
            // The membership has never changed.
            return self.last();
        }
        let base = raft.base().index;
        let has = |(index, term): Key| {
            // Compacted entries are committed and were compared earlier.
            (index < base && self.is_committed((index, term)))
                || raft.term_at(index) == Some(term)
                || index == Index::ZERO
        };
        let mut keys = self.entries.keys().rev().copied();
        keys.find(|key| has(*key)).unwrap_or_default()
    }

    /// Checks that a member uses the membership at `key`, which is the last one in its log.
    pub(crate) fn check_held(&self, member: usize, key: Key, raft: &Raft, members: &Members) {
        let name = member + 1;
        ensure!(
            key.0 == raft.membership_index(),
            Membership,
            "the last membership in the log of member {name} is at {}, but it uses the one at {}",
            key.0,
            raft.membership_index()
        );
        if key.0 == Index::ZERO && self.founders <= member {
            return;
        }
        let known = &self.entries[&key].members;
        ensure!(
            *raft.membership() == known.membership && members == known,
            Membership,
            "member {name} uses {members:?} ({:?} in the core) as the membership at {}, expected \
             {known:?}",
            raft.membership(),
            key.0
        );
    }

    /// Checks that a member's applied membership equals the one at `key`.
    pub(crate) fn check_applied(&self, member: usize, key: Key, members: &Members) {
        if key.0 == Index::ZERO && self.founders <= member {
            return;
        }
        let known = &self.entries[&key].members;
        ensure!(
            members == known,
            Membership,
            "member {} has applied the members {members:?} at {}; elsewhere they are {known:?}",
            member + 1,
            key.0
        );
    }

    /// Returns the last committed membership entry up to `applied`.
    pub(crate) fn key_at(&self, applied: Index) -> Key {
        let count = self.committed.partition_point(|(index, _)| *index <= applied);
        self.committed[count - 1]
    }

    /// Advances the commit index and returns the newly committed memberships.
    pub(crate) fn on_committed(
        &mut self,
        commit: Index,
        term_at: impl Fn(Index) -> Term,
    ) -> Vec<Key> {
        let (first, end) = ((self.commit_index.next(), Term::ZERO), (commit.next(), Term::ZERO));
        let keys = self.entries.range(first..end).map(|(key, _)| *key);
        let new: Vec<Key> = keys.filter(|(index, term)| term_at(*index) == *term).collect();
        self.committed.extend_from_slice(&new);
        self.commit_index = commit;
        new
    }
}

fn violated_unknown(key: Key, what: &str) -> ! {
    violated(
        Checker::Membership,
        format!("{what} a membership at {} of term {}, which no leader appended", key.0, key.1),
    )
}

/// Classifies a transition between two memberships. Returns `None` if it is invalid.
fn step(before: &Membership, after: &Membership) -> Option<Step> {
    let Membership { incoming, outgoing, learners, learners_next } = after;
    if !before.outgoing.is_empty() {
        // Demoted voters must be learners now.
        let all: BTreeSet<NodeId> = before.learners.union(&before.learners_next).copied().collect();
        let is_end = outgoing.is_empty() && learners_next.is_empty();
        return (is_end && *incoming == before.incoming && *learners == all).then_some(Step::Ended);
    }
    if *incoming == before.incoming {
        return (outgoing.is_empty() && learners_next.is_empty()).then_some(Step::Other);
    }
    let mut new = incoming.difference(&before.incoming);
    let is_begin = *outgoing == before.incoming
        && new.all(|voter| before.learners.contains(voter))
        && learners_next.is_subset(outgoing)
        && learners.is_disjoint(outgoing)
        && incoming.is_disjoint(learners_next)
        && incoming.is_disjoint(learners);
    (is_begin && !incoming.is_empty()).then_some(Step::Begun)
}

/// Checks that every member has a context and that removed members stay removed.
fn check_metadata(before: &Members, after: &Members, index: Index) {
    let is_back = before.removed.iter().find(|gone| after.membership.is_member(**gone));
    ensure!(
        is_back.is_none(),
        Membership,
        "member {is_back:?} is added again at {index}, although it was removed"
    );
    let forgotten = before
        .membership
        .members()
        .find(|id| !after.membership.is_member(*id) && !after.removed.contains(id));
    ensure!(
        forgotten.is_none() && before.removed.iter().all(|gone| after.removed.contains(gone)),
        Membership,
        "the members at {index} do not list all removed members: {after:?}, previously {before:?}"
    );
    let unknown = after.membership.members().find(|id| !after.contexts.contains_key(id));
    ensure!(
        unknown.is_none(),
        Membership,
        "there is no context for member {unknown:?} at {index}: {after:?}, previously {before:?}"
    );
}

/// Returns whether the voters that satisfy `is_in` form a majority of each half.
pub(crate) fn is_quorum(membership: &Membership, is_in: impl Fn(NodeId) -> bool) -> bool {
    let suffices = |half: &BTreeSet<NodeId>| {
        half.is_empty() || half.len() < 2 * half.iter().filter(|voter| is_in(**voter)).count()
    };
    suffices(&membership.incoming) && suffices(&membership.outgoing)
}

/// Returns whether `membership` contains `member` with any data directory.
pub(crate) fn has_number(membership: &Membership, member: NodeId) -> bool {
    membership.members().any(|id| id.value() == member.value())
}

/// Returns the slots of the members.
pub(crate) fn slots(membership: &Membership, all: usize) -> Vec<usize> {
    let is_member = |slot: &usize| has_number(membership, id(*slot));
    (0..all).filter(is_member).collect()
}

#[cfg(test)]
mod tests;
