//! Disk losses, and the bound on the losses that the cluster must survive.
//!
//! Any member may lose its disk at any time. It restarts with a new data directory, which the
//! leader substitutes for the lost one.
//!
//! **Bound.** In every membership that may still be in effect, a majority of the voters keep their
//! disks. A damaged disk is treated as lost. All disks may be lost until a follower has stored a
//! founding entry.
//!
//! A sole founder cannot distinguish a lost disk from its first start. Once its cluster has grown,
//! it starts without data only if a member with data reaches it first. `histories` has the other
//! case.

use std::collections::BTreeSet;

use quorate_raft::{Index, Membership, NodeId, Term};
use quorate_replica::{HistoryId, Notice, Replica};

use crate::checkers::{ensure, has_number, is_quorum};
use crate::runner::Mark;
use crate::schedule::Settings;
use crate::workload::Workload;
use crate::world::{Crash, Event, Health, Time, World, slot_of};

/// The state that bounds disk losses before the cluster is founded.
#[derive(Debug, Default)]
pub(crate) struct Losses {
    /// The attempts to found the cluster in which a follower has stored the founding entry. Each is
    /// identified by its leader and term.
    stored: BTreeSet<(NodeId, Term)>,
    /// The disk wipes that are postponed so that they interrupt the first attempt to found the
    /// cluster.
    waiting: Vec<usize>,
    /// The number of times that a member was elected to found the cluster.
    foundings: u32,
}

impl Losses {
    /// Records that a follower acknowledged the founding entry of `leader`.
    pub(crate) fn on_founding_stored(&mut self, leader: NodeId, term: Term) {
        self.stored.insert((leader, term));
    }
}

impl<W: Workload> World<W> {
    /// Returns the memberships that may still be in effect, including those of foundings in
    /// progress.
    pub(crate) fn open_memberships(&self) -> Vec<Membership> {
        let rafts = self.members.iter().filter_map(|member| member.replica.as_ref());
        let foundings = rafts.map(Replica::raft).filter(|raft| {
            let founding = (raft.id(), raft.term());
            raft.is_leader() && raft.is_blank() && self.losses.stored.contains(&founding)
        });
        let foundings = foundings.map(|raft| raft.membership().clone());

        self.safety.memberships.open().cloned().chain(foundings).collect()
    }

    /// Returns whether a data directory still exists on an undamaged disk.
    pub(crate) fn keeps_disk(&self, id: NodeId) -> bool {
        let here = &self.members[slot_of(id.value())];
        here.id == id && here.health == Health::Healthy
    }

    /// Returns whether the cluster survives the loss of a member's disk.
    pub(crate) fn may_lose(&self, member: usize) -> bool {
        // A sole founder's disk is the whole cluster, even before it holds a membership.
        if self.schedule.settings.members == 1 && self.safety.commit() == Index::ZERO {
            return false;
        }

        let own = self.members[member].id;
        self.open_memberships().iter().all(|membership| {
            !membership.is_voter(own)
                || is_quorum(membership, |id| id != own && self.keeps_disk(id))
        })
    }

    /// Returns whether the cluster survives damage to a member's disk. Unlike a lost disk, a
    /// damaged one can still complete a founding, so a majority of the founders must stay intact.
    pub(crate) fn may_damage(&self, member: usize) -> bool {
        let founders = self.schedule.settings.members;
        let is_intact = |at: &usize| *at != member && self.members[*at].health == Health::Healthy;
        let is_founded = Index::ZERO < self.safety.commit();
        self.may_lose(member)
            && (is_founded || founders < 2 * (0..founders).filter(is_intact).count())
    }

    /// Returns the peer that calls a starting member at once, if it needs one. Returns `None` if
    /// the member is a sole founder that may lack its data, and no member with data reaches it.
    pub(crate) fn witness_for(&mut self, member: usize) -> Option<Option<(NodeId, HistoryId)>> {
        let is_sole_founder = member == 0 && self.schedule.settings.members == 1;
        let has_data = self.members[member].health == Health::Healthy
            && self.safety.seen[member].durable.last.index > Index::ZERO;
        let own = self.members[member].id;
        let has_grown = self.safety.memberships.open().any(|all| all.members().any(|id| id != own));
        if !is_sole_founder || has_data || !has_grown {
            return Some(None);
        }

        let mut peers = self.members.iter().enumerate().filter_map(|(peer, here)| {
            let history = here.replica.as_ref()?.history();
            let is_founded = matches!(history, HistoryId::Founded(_));
            (is_founded && self.network.is_open(peer, member)).then_some((here.id, history))
        });
        let witness = peers.next()?;

        self.marks.hit(Mark::SoleFounderWiped);
        Some(Some(witness))
    }

    /// Fails unless the other history is a founding that a lost disk has interrupted.
    pub(crate) fn on_other_history(&self, member: usize, notice: &Notice) {
        ensure!(self.losses.foundings > 1, History, "member {}: {notice}", member + 1);
    }

    /// Handles the election of a founding leader, whose founding entry replaces any earlier one.
    pub(crate) fn on_founding(&mut self, member: usize) {
        self.on_truncated(member, Index::new(1));
        self.check_founding_version(member);

        self.losses.foundings += 1;
        if self.losses.foundings > 1 {
            self.marks.hit(Mark::FoundedAgain);
        }

        // Schedule the postponed wipes within the founding, which lasts about one round trip and
        // one write.
        let Settings { latency, jitter, disk, .. } = self.schedule.settings;
        for number in std::mem::take(&mut self.losses.waiting) {
            let at = self.now + self.random.below(3 * (latency + jitter) + disk);
            self.queue.push(at, Event::Fault { number });
        }
    }

    /// Wipes a disk. If no member has tried to found the cluster yet, the wipe may be postponed
    /// until one does.
    pub(crate) fn on_wipe(&mut self, number: usize, member: usize, down: Time) {
        let is_early = self.losses.foundings == 0 && self.safety.commit() == Index::ZERO;
        if is_early && self.random.below(2) == 0 {
            self.losses.waiting.push(number);
        } else {
            self.wipe(member, down);
        }
    }

    /// Crashes a member and empties its disk, if the cluster can survive that.
    fn wipe(&mut self, member: usize, down: Time) {
        let here = &self.members[member];
        // An operator does not restart a removed member on a new disk.
        let is_wanted = self.safety.commit() == Index::ZERO
            || self.safety.memberships.open().any(|all| has_number(all, here.id));
        if here.incarnation == 0 || here.health == Health::Removed || !is_wanted {
            return;
        }
        if !self.may_lose(member) {
            self.trace.append(format_args!(" skipped: too few disks would remain"));
            return;
        }

        self.crash(member, Crash { steps: 0, down, salt: 0 });
        self.lose_disk(member);
    }

    /// Replaces the data directory of a stopped member with an empty one.
    pub(crate) fn lose_disk(&mut self, member: usize) {
        let former = self.members[member].id;
        let is_next = |id: NodeId| id.value() == former.value() && id != former;
        let last_committed = &self.safety.memberships.last_committed().membership;
        let is_again = !last_committed.is_voter(former)
            && last_committed.incoming.iter().any(|id| is_next(*id));

        self.marks.hit(Mark::Wiped);
        if self.safety.commit() == Index::ZERO {
            self.marks.hit(Mark::WipedEarly);
        } else if is_again {
            self.marks.hit(Mark::WipedAgain);
        }

        self.safety.on_lost(member);
        self.promises.on_lost(member);
        self.members[member].replace_disk();
    }
}
