//! Who the members are, as an event at one of them changed it: the rules of `memberships.rs` are looked
//! after, those who were removed go, and clients hear of the others.

use std::collections::BTreeSet;

use quorate_raft::{Event as CoreEvent, Index, Membership, NodeId};
use quorate_replica::Members;

use crate::checkers::membership::{Key, Step, has_number, slots};
use crate::runner::marks::Mark;
use crate::workload::Workload;
use crate::world::member::Health;
use crate::world::network::slot_of;
use crate::world::process::RESTART;
use crate::world::{Event, World};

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
        let Some(replica) = &self.members[member].replica else { return };
        let (raft, applied) = (replica.raft(), replica.applied().index);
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
        let committed = (raft.commit(), start);
        let members = replica.members().clone();
        let step = self.safety.memberships.on_appended((index, term), before, &members, committed);
        self.safety.seen[member].membership = Some((index, term));
        let begun_by = self.safety.memberships.get((index, term)).map(|entry| entry.before.1);
        if step == Step::Ended && begun_by != Some(term) {
            self.marks.hit(Mark::EndedByAnother);
        }
    }

    /// Handles a committed membership: may stop removed members and redirect the clients.
    pub(crate) fn on_membership_committed(&mut self, key: Key) {
        let memberships = &self.safety.memberships;
        let entry = memberships.get(key).expect("it was committed just now");
        let before = memberships.get(entry.before).expect("committed memberships are kept");
        let (after, before) = (entry.members.clone(), before.members.clone());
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
        // Compare by number, so that a new data directory is not treated as a new member.
        let numbers =
            |ids: &BTreeSet<NodeId>| -> BTreeSet<u64> { ids.iter().map(|id| id.value()).collect() };
        let (old, new) = (numbers(voters), numbers(incoming));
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
