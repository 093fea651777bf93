//! Checks that every membership entry is a valid transition from the previous one (§6).
//!
//! Voters change by joint consensus, in two entries. The first entry keeps the old voters as the
//! outgoing half, so every new quorum contains an old quorum. After that entry is committed, the
//! second entry removes the outgoing half. The checker relies only on the entries and the commit
//! index.
//!
//! Each member's membership is compared with the leader's entry of the same index and term.

pub(crate) mod replies;
mod versions;

use std::collections::{BTreeMap, BTreeSet};

use quorate_raft::{Event as CoreEvent, Index, Membership, NodeId, Raft, Term};
use quorate_replica::Members;

use crate::checkers::{Checker, ensure, violated};
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Event, Health, RESTART, World, id, slot_of};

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

    /// Returns the index of the final entry of the change that begins at `key`. Returns the highest
    /// index unless the whole change is committed.
    fn end_of(&self, key: Key) -> Index {
        let is_joint = |key: &&Key| self.entries[*key].members.membership.is_joint();
        let first = self.committed.binary_search(&key).unwrap_or(self.committed.len());
        let end = self.committed[first..].iter().find(|key| !is_joint(key));
        end.map_or(Index::new(u64::MAX), |(index, _)| *index)
    }

    /// Returns the memberships that a current or future leader may use: the last committed one and
    /// all later ones.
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
            // A compacted entry is committed, so the member had it if it is in the committed list.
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
        let first = (self.commit_index.next(), Term::ZERO);
        let end = (commit.next(), Term::ZERO);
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

/// Returns whether `membership` contains a member with the same number as `member`, ignoring the
/// data directory.
pub fn has_number(membership: &Membership, member: NodeId) -> bool {
    membership.members().any(|id| id.value() == member.value())
}

/// Returns the slots of the members.
pub(crate) fn slots(membership: &Membership, all: usize) -> Vec<usize> {
    let is_member = |slot: &usize| has_number(membership, id(*slot));
    (0..all).filter(is_member).collect()
}

/// The index of the founding entry.
const FOUNDING: Index = Index::new(1);

impl<W: Workload> World<W> {
    /// Checks the membership in a member's log, core and state machine after a step.
    pub(crate) fn check_membership(&mut self, member: usize, events: &[CoreEvent]) {
        for event in events {
            if let CoreEvent::MembershipChanged { index } = event {
                self.on_membership(member, *index);
            }
            if let CoreEvent::Removed { .. } = event {
                self.on_removed(member);
            }
        }
        self.check_outcomes(member);

        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        let applied = replica.applied().index;
        if raft.is_blank() {
            // The member belongs to no cluster yet.
            return;
        }

        let founding = (FOUNDING, raft.term());
        if raft.is_leader()
            && raft.membership_index() == FOUNDING
            && raft.term_at(FOUNDING) == Some(raft.term())
            && self.safety.memberships.get(founding).is_none()
        {
            self.safety.memberships.on_founded(founding, replica.members());
        }

        let key = self.safety.memberships.key_in(raft);
        let seen = &mut self.safety.seen[member];
        let before = seen.membership.replace(key);
        if before != Some(key) || key.0 != raft.membership_index() {
            self.safety.memberships.check_held(member, key, raft, replica.members());
            let is_reset = |event| matches!(event, &CoreEvent::SnapshotInstalled { .. });
            if before.is_some_and(|before| before.0 < key.0) && events.iter().any(is_reset) {
                self.marks.hit(Mark::MembershipFetched);
            }
        }

        if applied < raft.base().index {
            // The member's state is damaged, and it is waiting for a peer's snapshot.
            return;
        }
        if let Some(machine) = replica.machine()
            && self.members[member].health == Health::Healthy
        {
            self.check_version_of(member, machine, applied);
        }

        let key = self.safety.memberships.key_at(applied);
        let seen = &mut self.safety.seen[member];
        if seen.membership_applied.replace(key) != Some(key) {
            self.safety.memberships.check_applied(member, key, replica.members_applied());
        }
    }

    /// Handles a change of a member's effective membership, for example by an append or a
    /// truncation.
    fn on_membership(&mut self, member: usize, index: Index) {
        let Some(replica) = &self.members[member].replica else { return };
        let raft = replica.raft();
        if raft.is_blank() {
            return;
        }

        let before = self.safety.seen[member].membership.unwrap_or_default();
        let is_undone = raft.base().index < before.0 && raft.term_at(before.0) != Some(before.1);
        if is_undone {
            self.marks.hit(Mark::MembershipUndone);
        }

        if !raft.is_leader() || raft.term_at(index) != Some(raft.term()) {
            return;
        }

        let term = raft.term();
        let start = self.safety.start_of(term);
        let committed = (raft.commit_index(), start);
        let members = replica.members().clone();
        let step = self.safety.memberships.on_appended((index, term), before, &members, committed);
        self.safety.seen[member].membership = Some((index, term));

        if let Some(earlier) = self.safety.memberships.get(before).cloned() {
            self.check_raise(member, (index, term), &earlier.members, &members);
            self.check_cause((index, term), step, &earlier.members, &members);
        }

        let begun_by = self.safety.memberships.get((index, term)).map(|entry| entry.before.1);
        if step == Step::Ended && begun_by != Some(term) {
            self.marks.hit(Mark::EndedByAnother);
        }
    }

    /// Handles a newly committed membership. Removed members may be scheduled to stop, and clients
    /// are usually redirected to the current members.
    pub(crate) fn on_membership_committed(&mut self, key: Key) {
        let memberships = &self.safety.memberships;
        let entry = memberships.get(key).expect("it was committed just now");
        let before = memberships.get(entry.before).expect("committed memberships are kept");
        let after = entry.members.clone();
        let before = before.members.clone();
        self.clients.version = after.version.machine.min(self.upgrades.machine);
        self.clients.release = after.version.release;

        if key.0 == FOUNDING {
            return;
        }

        self.mark_members(key, &before, &after);
        let is_gone = |id: &NodeId| !has_number(&after.membership, *id);
        for gone in before.membership.members().filter(is_gone) {
            let gone = slot_of(gone.value());
            if !self.members[gone].is_up() {
                self.marks.hit(Mark::RemovedDown);
            }

            // Half of the removed members keep running, possibly with an outdated membership.
            if self.random.below(2) == 0 {
                let delay_max = 20 * self.schedule.settings.election_timeout;
                let at = self.now + self.random.between(1, delay_max);
                self.queue.push(at, Event::Decommission { member: gone });
            }
        }

        let has_gone = before.membership.members().any(|id| is_gone(&id));
        let notify_clients = !has_gone || self.random.below(4) > 0;
        if notify_clients && self.healing.is_none() {
            self.clients.restrict_to(&slots(&after.membership, self.members.len()));
        }
    }

    fn mark_members(&mut self, key: Key, before: &Members, after: &Members) {
        let Membership { incoming, outgoing, .. } = &after.membership;
        if !outgoing.is_empty() {
            return;
        }

        let was = &before.membership;
        let voters = if was.outgoing.is_empty() { &was.incoming } else { &was.outgoing };
        let is_any = |mark, is: bool| is.then_some(mark);

        // Compare member numbers only, so that a member with a new data directory is not treated as
        // a new member.
        let numbers =
            |ids: &BTreeSet<NodeId>| -> BTreeSet<u64> { ids.iter().map(|id| id.value()).collect() };
        let old = numbers(voters);
        let new = numbers(incoming);
        let promoted = new.difference(&old).count();
        let demoted = old.intersection(&numbers(&after.membership.learners)).count();
        let is_added = |id| !has_number(was, id);
        let is_removed = |id: NodeId| has_number(was, id) && !has_number(&after.membership, id);
        let is_next = |id: &NodeId| !voters.contains(id) && old.contains(&id.value());

        let leader = self.safety.leader_of(key.1);
        let marks = [
            is_any(Mark::DirectoryReplaced, incoming.iter().any(is_next)),
            is_any(Mark::MemberAdded, after.membership.members().any(is_added)),
            is_any(Mark::Promoted, promoted > 0),
            is_any(Mark::Demoted, demoted > 0),
            is_any(Mark::Removed, was.members().any(is_removed)),
            is_any(Mark::Replaced, promoted > 0 && old.difference(&new).count() > 0),
            is_any(Mark::LeaderRemoved, leader.is_some_and(is_removed)),
            is_any(Mark::LoneVoter, incoming.len() == 1),
            is_any(
                Mark::ContextChanged,
                was == &after.membership && before.contexts != after.contexts,
            ),
        ];
        marks.into_iter().flatten().for_each(|mark| self.marks.hit(mark));
    }

    /// Handles a member that has learned of its removal. In production it would always stop, but
    /// here it may keep running.
    fn on_removed(&mut self, member: usize) {
        let Some(replica) = &self.members[member].replica else { return };
        if !replica.members().removed.contains(&replica.raft().id()) {
            return;
        }

        self.marks.hit(Mark::RemovedLearned);
        if self.random.below(2) == 0 {
            let delay_max = 2 * self.schedule.settings.election_timeout;
            let at = self.now + self.random.between(1, delay_max);
            self.queue.push(at, Event::Decommission { member });
        }
    }

    /// Records the mark for a removed member that requests pre-votes.
    pub(crate) fn on_pre_candidate(&mut self, member: usize) {
        if self.safety.memberships.last_committed().removed.contains(&self.members[member].id) {
            self.marks.hit(Mark::RemovedPreVote);
        }
    }

    /// Stops a removed member permanently.
    pub(crate) fn decommission(&mut self, member: usize) {
        if self.members[member].is_up() {
            self.die(member, RESTART);
        }
        self.members[member].health = Health::Removed;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::Violation;
    use crate::faults::membership::{context, founders};

    fn ids(slots: &[usize]) -> BTreeSet<NodeId> {
        slots.iter().map(|slot| id(*slot)).collect()
    }

    /// Returns the successor of `before` with a new membership.
    fn then(before: &Members, membership: Membership) -> Members {
        let all: BTreeSet<NodeId> = membership.members().collect();
        let contexts = all.iter().map(|id| (*id, context(*id, 0))).collect();
        let gone = before.membership.members().filter(|id| !all.contains(id));
        let removed = before.removed.iter().copied().chain(gone).collect();
        Members { membership, contexts, removed, ..Members::default() }
    }

    fn joint(incoming: &[usize], outgoing: &[usize]) -> Membership {
        Membership { incoming: ids(incoming), outgoing: ids(outgoing), ..Membership::default() }
    }

    fn with_learners(voters: &[usize], learners: &[usize]) -> Membership {
        let incoming = ids(voters);
        let learners = ids(learners);
        Membership { incoming, learners, ..Membership::default() }
    }

    const AT: Key = (Index::new(5), Term::new(2));
    const FIRST: Key = (Index::ZERO, Term::ZERO);

    /// A leader with commit index 4 whose term starts at index 3.
    const LEADS: (Index, Option<Index>) = (Index::new(4), Some(Index::new(3)));

    /// Returns the checker's result for appending `membership` after `before`.
    fn seen(before: Membership, membership: Membership) -> Result<Step, String> {
        let before = Members { removed: Vec::new(), ..then(&founders(5), before) };
        let mut memberships = MembershipChecker::new(before.clone(), 5);
        rejection(move || memberships.on_appended(AT, FIRST, &then(&before, membership), LEADS))
    }

    fn rejection<T>(act: impl FnOnce() -> T) -> Result<T, String> {
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(act));
        result.map_err(|payload| match payload.downcast::<Violation>() {
            Ok(violation) => violation.message,
            Err(_) => "another panic".to_owned(),
        })
    }

    #[test]
    fn the_steps_of_a_joint_change_are_known() {
        let before = with_learners(&[0, 1, 2], &[3]);
        let mut begun = joint(&[0, 1, 3], &[0, 1, 2]);
        begun.learners_next = ids(&[2]);

        assert_eq!(seen(before.clone(), begun.clone()), Ok(Step::Begun));
        assert_eq!(seen(begun, with_learners(&[0, 1, 3], &[2])), Ok(Step::Ended));
        assert_eq!(seen(before.clone(), with_learners(&[0, 1, 2], &[3, 4])), Ok(Step::Other));
        assert_eq!(seen(before.clone(), before), Ok(Step::Other));
    }

    #[test]
    fn a_step_without_overlapping_quorums_is_rejected() {
        let before = with_learners(&[0, 1, 2], &[3, 4]);
        let mut begun = joint(&[0, 1, 3], &[0, 1, 2]);
        begun.learners_next = ids(&[2]);
        let bad = [
            // Invalid starts of a change: the outgoing half is missing, the outgoing half is wrong,
            // or a new voter was not a learner.
            (before.clone(), with_learners(&[0, 3, 4], &[])),
            (before.clone(), joint(&[0, 1, 3], &[0, 1])),
            (before.clone(), joint(&[0, 1, 2, 5], &[0, 1, 2])),
            // Invalid ends of a change: the voters are wrong, the demoted voter is missing, or
            // another change begins.
            (begun.clone(), with_learners(&[0, 1, 2], &[])),
            (begun.clone(), with_learners(&[0, 1, 3], &[])),
            (begun, joint(&[0, 1], &[0, 1, 3])),
            // No voter remains.
            (before, Membership { outgoing: ids(&[0, 1, 2]), ..Membership::default() }),
        ];

        for (before, after) in bad {
            let message = seen(before, after.clone()).expect_err("it must be rejected");
            assert!(message.contains("that is not a valid transition"), "{after:?}: {message}");
        }
    }

    #[test]
    fn a_change_waits_for_the_one_before_and_for_its_term() {
        let append = |memberships: &mut MembershipChecker, at, before, leads| {
            let members = memberships.get(FIRST).expect("it is the first").members.clone();
            rejection(|| memberships.on_appended(at, before, &members, leads))
        };

        let mut memberships = MembershipChecker::new(founders(3), 3);
        assert_eq!(append(&mut memberships, AT, FIRST, LEADS), Ok(Step::Other));

        let next = (Index::new(6), Term::new(2));
        let message = append(&mut memberships, next, AT, LEADS).expect_err("4 is committed, not 5");
        assert!(message.contains("is not committed: the commit index is 4"), "{message}");

        let early = (Index::new(4), Some(Index::new(5)));
        let message =
            append(&mut memberships, next, FIRST, early).expect_err("its term begins at 5");
        assert!(message.contains("before an entry of its term"), "{message}");

        let unknown = (Index::new(3), Term::new(1));
        let message =
            append(&mut memberships, next, unknown, LEADS).expect_err("no leader appended it");
        assert!(message.contains("which no leader appended"), "{message}");
    }

    #[test]
    fn removed_members_and_contexts_must_be_kept() {
        let before = founders(3);
        let append = |members: &Members| {
            let mut memberships = MembershipChecker::new(before.clone(), 3);
            rejection(|| memberships.on_appended(AT, FIRST, members, LEADS))
        };

        let good = then(&before, joint(&[0, 1], &[0, 1, 2]));
        assert_eq!(append(&good), Ok(Step::Begun));

        let mut bad = good.clone();
        bad.contexts.clear();
        assert!(append(&bad).expect_err("no contexts").contains("there is no context for member"));

        let mut first = then(&before, with_learners(&[0, 1, 2], &[3]));
        first.membership.learners.clear();
        first.removed.push(id(3));
        let mut memberships = MembershipChecker::new(first.clone(), 3);
        let mut bad = then(&first, with_learners(&[0, 1, 2], &[3]));
        let message =
            rejection(|| memberships.on_appended(AT, FIRST, &bad, LEADS)).expect_err("it is back");
        assert!(message.contains("it was removed"), "{message}");

        bad = first.clone();
        bad.removed.clear();
        let message = rejection(|| memberships.on_appended(AT, FIRST, &bad, LEADS))
            .expect_err("it is forgotten");
        assert!(message.contains("do not list all removed members"), "{message}");
    }

    #[test]
    fn uncommitted_memberships_may_be_in_effect() {
        let mut memberships = MembershipChecker::new(founders(3), 3);
        let learner = then(&founders(3), with_learners(&[0, 1, 2], &[3]));
        memberships.on_appended(AT, FIRST, &learner, LEADS);
        let other = then(&founders(3), with_learners(&[0, 1, 2], &[4]));
        memberships.on_appended((AT.0, Term::new(3)), FIRST, &other, LEADS);

        assert_eq!((memberships.open().count(), memberships.last_committed()), (3, &founders(3)));

        assert_eq!(memberships.on_committed(AT.0, |_| AT.1), [AT]);
        assert_eq!((memberships.open().count(), memberships.last_committed()), (1, &learner));
        assert_eq!((memberships.key_at(AT.0.previous()), memberships.key_at(AT.0)), (FIRST, AT));

        assert_eq!(memberships.on_committed(Index::new(9), |_| AT.1), []);
    }

    #[test]
    fn a_quorum_is_a_majority_of_each_half() {
        let both = joint(&[0, 1, 2], &[2, 3, 4]);
        let is_of = |slots: &[usize]| {
            let of = ids(slots);
            is_quorum(&both, |id| of.contains(&id))
        };

        assert!(is_of(&[1, 2, 3]));
        assert!(!is_of(&[0, 1, 2]) && !is_of(&[2, 3, 4]) && !is_of(&[0, 1, 3]));

        let even = with_learners(&[0, 1, 2, 3], &[4]);
        assert!(!is_quorum(&even, |member| id(1) < member), "half, and a learner");
    }
}
