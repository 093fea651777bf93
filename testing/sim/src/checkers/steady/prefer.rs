//! The calm stages of a run with leader priorities.
//!
//! The leadership must reach a voter with the highest priority, through one election per step. It
//! must then stay there, and the members must stop reporting their priorities.

use std::time::Duration;

use quorate_raft::NodeId;

use super::Stage;
use crate::checkers::ensure;
use crate::checkers::progress::STALL_MAX;
use crate::runner::Mark;
use crate::schedule::{SUSPENSION_TIMEOUTS_MAX, wide};
use crate::workload::Workload;
use crate::world::{Time, World, slot_of};

/// The time in which the preferred member must lead, in election timeouts. A member that has failed
/// often must be healthy for 640 of them.
const PREFER_TIMEOUTS: Time = 700 + SUSPENSION_TIMEOUTS_MAX;

/// The length of the stage `Stay`, in election timeouts. A needless transfer would begin after ten.
const STAY_TIMEOUTS: Time = 40;

impl<W: Workload> World<W> {
    pub(super) fn begin_prefer(&mut self) {
        let leader = self.steady().leader;
        self.steady().term = self.safety.seen[leader].term;

        let wait = PREFER_TIMEOUTS * self.schedule.settings.election_timeout;
        self.enter(Stage::Prefer { deadline: self.now + wait + STALL_MAX }, 0);
    }

    /// Waits until no healthy voter has a higher priority than the leader.
    pub(super) fn check_prefer(&mut self, deadline: Time) {
        let timeout = self.schedule.settings.election_timeout;
        if !self.is_quiet() {
            return self.check_again(timeout);
        }

        let leader = self.steady().leader;
        let members = self.steady().members.clone();
        let term = self.safety.seen[leader].term;
        let elections = term.value() - self.steady().term.value();
        ensure!(
            elections < wide(members.len()),
            Priority,
            "{} healthy members have held {elections} elections, although each must raise the \
             leader's priority",
            members.len()
        );

        if let Some(preferred) = self.preferred_to(leader, &members) {
            ensure!(
                self.now < deadline,
                Priority,
                "member {} still leads a healthy cluster, although voter {} has a higher priority",
                leader + 1,
                preferred + 1
            );
            return self.enter(Stage::Prefer { deadline }, timeout);
        }

        // The members report their priorities until a suspension ends, even to the right leader.
        if let Some(member) = members.iter().copied().find(|member| self.is_suspended(*member)) {
            ensure!(
                self.now < deadline,
                Priority,
                "the priorities are still suspended at member {}",
                member + 1
            );
            return self.enter(Stage::Prefer { deadline }, timeout);
        }

        if 0 < elections {
            self.marks.hit(Mark::PreferredInCalm);
        }
        self.steady().term = term;
        self.reset_traffic();
        self.enter(Stage::Stay, STAY_TIMEOUTS * timeout);
    }

    /// Checks a transfer that `leader` has begun because of the priority of `target`.
    pub(crate) fn check_preferred(&self, leader: usize, target: NodeId) {
        let target = slot_of(target.value());
        let settings = &self.schedule.settings;
        ensure!(
            settings.priority_of(leader) < settings.priority_of(target),
            Priority,
            "member {} prefers member {}, whose priority is not higher",
            leader + 1,
            target + 1
        );
        self.check_reach(leader, target);
    }

    /// Checks that `target` has heard from each voter that answers `leader`. The network may delay
    /// a report for a whole term, so any message of that term suffices.
    fn check_reach(&self, leader: usize, target: usize) {
        let Some(replica) = &self.members[leader].replica else { return };
        let raft = replica.raft();
        let timeout = Duration::from_micros(self.schedule.settings.election_timeout);

        for peer in raft.peer_views() {
            let voter = slot_of(peer.id.value());
            let answers_leader = self.local(leader).since(peer.heard_at) < timeout;
            if voter == target || !answers_leader || !raft.membership().is_voter(peer.id) {
                continue;
            }

            ensure!(
                self.network.has_delivered(voter, target, raft.term()),
                Priority,
                "member {} prefers member {}, which would cut off voter {}",
                leader + 1,
                target + 1,
                voter + 1
            );
        }
    }

    /// Returns whether an operator's transfer still suspends the priorities at a member.
    fn is_suspended(&self, member: usize) -> bool {
        let Some(replica) = &self.members[member].replica else { return false };
        self.local(member) < replica.priority_status().suspended_until
    }

    /// Returns a voter among `members` whose priority exceeds that of `leader`.
    fn preferred_to(&self, leader: usize, members: &[usize]) -> Option<usize> {
        let settings = &self.schedule.settings;
        let membership = self.members[leader].replica.as_ref()?.raft().membership();

        members.iter().copied().find(|member| {
            membership.is_voter(self.members[*member].id)
                && settings.priority_of(leader) < settings.priority_of(*member)
        })
    }
}
