//! The exchange of capacities between the members. [`quorate_state::space`] has the rule.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use quorate_node::internal::NodeId;
use quorate_node::{MemberInfo, MemberKind};
use quorate_state::space::{VoterCapacity, majority_capacity};
use quorate_state::tasks::Resource;

use super::LocalMember;
use super::quota::{HostResources, RESOURCES};

impl LocalMember {
    /// Derives the quotas from a measurement of the host, and from the current `members`.
    pub(crate) fn update_quotas(&self, host: HostResources, members: &[MemberInfo]) {
        let quota = &self.data.quota;
        quota.set_host(host);

        let voters = members.iter().filter(|info| info.is_voter);
        *quota.voters.lock() = voters.map(|voter| voter.id).collect();
        let has_vote = self.node.status().member_kind == MemberKind::Voter;
        quota.has_vote.store(has_vote, Ordering::Relaxed);

        for resource in RESOURCES {
            self.exchange_capacities(resource);
        }
    }

    /// Updates the capacity of the majority, and publishes this member's own if it has changed.
    pub(crate) fn exchange_capacities(&self, resource: Resource) {
        let quota = &self.data.quota;

        // Several tasks call this method. The lock keeps an old result from replacing a newer one.
        let voters = quota.voters.lock();
        let capacities = Vec::from_iter(voters.iter().map(|&id| self.capacity_of(id, resource)));
        quota.meter(resource).majority.store(majority_capacity(&capacities), Ordering::Relaxed);

        let limits = quota.limits(resource);
        let used = quota.usage_of(resource).used();
        self.data.own_attributes.send_if_modified(|own| {
            let published = match resource {
                Resource::Memory => &mut own.quota,
                Resource::Disk => &mut own.disk_quota,
            };

            let is_due = published.is_none_or(|published| limits.must_publish(published, used));
            if is_due {
                *published = Some(limits.capacity);
            }
            is_due
        });
    }

    fn capacity_of(&self, voter: u64, resource: Resource) -> VoterCapacity {
        if voter == self.identity.id {
            return VoterCapacity::Known(self.data.quota.limits(resource).capacity);
        }
        if self.node.members_without_space().contains(&NodeId::new(voter)) {
            return VoterCapacity::DiskFull;
        }

        let attributes = self.data.attributes.read().unwrap_or_else(PoisonError::into_inner);
        let capacity = attributes.get(&voter).and_then(|published| match resource {
            Resource::Memory => published.quota,
            Resource::Disk => published.disk_quota,
        });
        capacity.map_or(VoterCapacity::Unknown, VoterCapacity::Known)
    }
}
