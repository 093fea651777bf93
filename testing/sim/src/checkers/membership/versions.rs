//! Checks the cluster version: when it may rise, when it must rise, and who may stop because of it.
//!
//! The wrapper of the state machine also checks the version: it rejects unsupported entries and
//! snapshots. The applied log and the reference compare the version of each command.

use std::time::Duration;

use quorate_raft::{EntryId, Index, NodeId};
use quorate_replica::{Greeting, Members, UnsupportedVersion, Version};

use super::{Key, MembershipChecker};
use crate::checkers::ensure;
use crate::faults::Greeted;
use crate::runner::Mark;
use crate::workload::Workload;
use crate::world::{Machine, World, slot_of};

impl MembershipChecker {
    /// Returns the committed version at an index.
    pub(crate) fn version_at(&self, index: Index) -> Version {
        self.entries[&self.key_at(index)].members.version
    }

    /// Returns each committed version with the index from which it is in effect.
    pub(crate) fn versions(&self) -> Vec<(u64, Version)> {
        let version = |key: &Key| (key.0.value(), self.entries[key].members.version);
        let mut versions: Vec<_> = self.committed.iter().map(version).collect();
        versions.dedup_by_key(|(_, version)| *version);
        versions
    }
}

impl<W: Workload> World<W> {
    /// Returns the last greeting that `member` has of the data directory `id`, or its own one.
    fn greeting_of(&self, member: usize, id: NodeId) -> Option<Greeted> {
        let greetings = &self.members[member].greetings;
        let peer = greetings.peers.get(&slot_of(id.value())).copied();
        [greetings.own, peer].into_iter().flatten().find(|greeted| greeted.from == id)
    }

    /// Checks that a founding entry has the highest version that all founders have announced.
    pub(crate) fn check_founding_version(&mut self, leader: usize) {
        let Some(replica) = &self.members[leader].replica else { return };
        let Members { membership, version, .. } = replica.members();
        let greetings = membership.members().filter_map(|id| self.greeting_of(leader, id));
        let supported: Vec<_> = greetings.map(|greeted| greeted.greeting.supported).collect();
        ensure!(
            lowest(supported.iter().copied()) == Some(*version),
            Version,
            "member {} founds a cluster of version {version}; the founders support {supported:?}",
            leader + 1
        );

        if supported.iter().any(|supported| supported != version) {
            self.marks.hit(Mark::FoundedMixed);
        }
    }

    /// Checks the version in a membership entry that `leader` has appended.
    pub(super) fn check_raise(
        &mut self,
        leader: usize,
        key: Key,
        before: &Members,
        after: &Members,
    ) {
        let version = after.version;
        if version == before.version {
            return;
        }

        let name = format!("member {} sets the version {version} at {}", leader + 1, key.0);
        ensure!(
            version.covers(before.version) && *after == Members { version, ..before.clone() },
            Version,
            "{name}. The entry must only raise the version of {before:?}, but has {after:?}"
        );

        let here = &self.members[leader];
        let now = self.local(leader);
        let is_requested = self.upgrades.requested == Some(EntryId::new(key.1, key.0));
        let timeout = Duration::from_micros(self.schedule.settings.election_timeout);
        for id in after.membership.members() {
            let greeted = self.greeting_of(leader, id);
            ensure!(
                greeted.is_some_and(|greeted| greeted.greeting.supported.covers(version)),
                Version,
                "{name}, although the last greeting of member {id} is {greeted:?}"
            );

            if here.clock.was_rewound() {
                continue;
            }
            let heard_at = here.greetings.heard_at.get(&slot_of(id.value()));
            ensure!(
                id == here.id || heard_at.is_some_and(|at| now.since(*at) < timeout),
                Version,
                "{name}, although member {id} does not respond"
            );

            let end = greeted.and_then(|greeted| Some(greeted.at.after(greeted.greeting.delay?)));
            ensure!(
                is_requested || end.is_some_and(|end| end <= now),
                Version,
                "{name} by itself, although the delay of member {id} has not ended"
            );
        }

        self.marks.hit(if is_requested {
            Mark::FinalizedByOperator
        } else {
            Mark::FinalizedByDelay
        });
    }

    /// Checks that a member starts with its whole delay, or else with the remainder at which the
    /// same program has stopped cleanly.
    pub(crate) fn check_initial_delay(&mut self, member: usize, greeting: Greeting) {
        let here = &self.members[member];
        if greeting.delay == self.upgrade_policy(here.program).delay {
            return;
        }

        let stopped = here.greetings.at_clean_stop;
        let is_continued = stopped.is_some_and(|stopped| {
            stopped.supported == greeting.supported
                && (stopped.delay == greeting.delay || here.clock.was_rewound())
        });
        ensure!(
            is_continued,
            Version,
            "member {} starts with {greeting:?}, but its last clean stop had {stopped:?}",
            member + 1
        );
        self.marks.hit(Mark::UpgradeDelayKept);
    }

    /// Checks that a state machine has the version that is committed at its applied index.
    pub(crate) fn check_version_of(
        &self,
        member: usize,
        machine: &Machine<W::Machine>,
        applied: Index,
    ) {
        let actual = machine.cluster_version();
        let expected = self.safety.memberships.version_at(applied);
        ensure!(
            actual == expected,
            Version,
            "the state machine of member {} has version {actual} at {applied}, but the log has \
             {expected}",
            member + 1
        );
    }

    /// Checks that a member stops or refuses to start only for a committed version that it lacks.
    pub(crate) fn check_unsupported(&self, member: usize, error: UnsupportedVersion) {
        let here = &self.members[member];
        let memberships = &self.safety.memberships;

        // A leader may commit the entry and stop in one step, which the checkers do not see.
        let is_committed = |&(index, term): &Key| {
            let raft = here.replica.as_ref().map(|replica| replica.raft());
            memberships.is_committed((index, term))
                || raft
                    .is_some_and(|it| index <= it.commit_index() && it.term_at(index) == Some(term))
        };

        let mut committed = memberships.entries.iter().filter(|(key, _)| is_committed(key));
        let supported = self.upgrades.supported(here.program);
        ensure!(
            committed.any(|(_, entry)| entry.members.version == error.needed)
                && error.supported == supported
                && !supported.covers(error.needed),
            Version,
            "member {} supports version {supported}, and {} is committed, but it stops: {error}",
            member + 1,
            memberships.last_committed().version
        );
    }

    /// Returns whether a leader must still raise the version, because all of its members are among
    /// the `healthy` ones and support a higher version.
    pub(crate) fn is_upgrade_due(&self, leader: usize, healthy: &[usize]) -> bool {
        let Some(replica) = &self.members[leader].replica else { return false };
        let Members { membership, version, .. } = replica.members();

        let supported = |id: NodeId| {
            let slot = slot_of(id.value());
            let here = &self.members[slot_of(id.value())];
            let is_healthy = here.id == id && healthy.contains(&slot);
            if is_healthy { self.upgrades.supported(here.program) } else { *version }
        };
        lowest(membership.members().map(supported)) != Some(*version)
    }

    /// Finalizes a due upgrade of the healed members, unless their leader must do that by itself.
    pub(crate) fn maybe_finalize(&mut self, leader: usize) {
        // If a clock went back, a delay may last for a year.
        let is_rewound = self.members.iter().any(|member| member.clock.was_rewound());
        if (self.schedule.settings.upgrade_delay == 0 || is_rewound)
            && self.finalize(leader).is_some()
        {
            self.process_effects(leader);
        }
    }
}

/// Returns the highest version that all of `versions` cover.
fn lowest(versions: impl Iterator<Item = Version>) -> Option<Version> {
    versions.reduce(|one, other| Version {
        release: one.release.min(other.release),
        machine: one.machine.min(other.machine),
    })
}
