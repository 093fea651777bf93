//! All decisions about a member's memory and disk space (`docs/reference/limits.md#quota`).
//!
//! - The *usage* is the estimated size of the replicated state (`usage.rs`).
//! - A member's *capacity* is the usage that it can hold. It follows from the member's memory limit
//!   (`host.rs`), its resident memory (`resident.rs`) and its volume (`volume.rs`).
//! - The *quota* is the capacity that a majority of the voters has (`capacity.rs`).
//! - The *backlog* consists of the large values that wait for a checkpoint.
//! - A *pause* is a member's request that all members delay their writes (`throttle.rs`).
//!
//! [`Space`] holds these facts. It has no lock and no clock, so the server and the simulator run
//! the same decisions. Each `on_` method passes it a measurement. The server only measures the
//! host, holds one lock around this value, and wakes the writes that wait.
//!
//! **Invariant:** these facts are local, so they never influence the result of an entry. They only
//! decide which entries a member proposes, and when it applies them.

mod capacity;
mod host;
mod resident;
mod throttle;
mod usage;
mod volume;

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_proto::entry::Publish;

pub use self::capacity::stored_bytes_max;
use self::capacity::{Capacities, VoterCapacity, majority_capacity};
pub use self::host::{HostResources, MemoryLimit};
pub use self::resident::PURGE_TIME;
use self::resident::{Resident, Sample};
use self::throttle::Pauses;
pub use self::throttle::{
    Gate, Obstacles, PAUSE, Refusal, Tombstones, VIEW_CHECK_INTERVAL, Verdict, WAIT_MAX, WriteSize,
};
pub(crate) use self::throttle::{growth_max, is_backlog_full};
#[cfg(test)]
pub(crate) use self::usage::{EMPTY_BYTES, SESSION_BYTES_MIN};
pub use self::usage::{Resource, Sizes, Usage};
pub use self::volume::{Contents, Volume};
use crate::Alarms;

/// The divisor of the capacity that yields the maximum growth of the pending proposals.
const PENDING_DIVISOR: u64 = 32;

/// One member's knowledge of its space. All sizes are in bytes.
///
/// The methods that delay or refuse writes are in `throttle.rs`.
#[derive(Clone, Debug)]
pub struct Space {
    /// The id of this member.
    member: u64,
    /// The value of `--quota-backend-bytes`.
    configured: Option<u64>,
    host: HostResources,
    /// The stored data that the volume could hold when the host was measured.
    volume_capacity: u64,
    resident: Resident,

    sizes: Sizes,
    alarms: Alarms,

    /// The ids of the voters.
    voters: Vec<u64>,
    /// True if this member is a voter.
    has_vote: bool,
    /// The memory capacity that a majority of the voters has.
    majority_memory: u64,
    /// The disk capacity that a majority of the voters has.
    majority_disk: u64,

    pauses: Pauses,
    /// The time since which compacted tombstones crowd the memory.
    crowded_since: Option<Duration>,
    /// [`Usage::write_waits`].
    write_waits: u64,
}

impl Space {
    /// Returns the space of a member with an empty state, which knows no voter yet. `configured` is
    /// the value of `--quota-backend-bytes`.
    #[must_use]
    pub fn new(member: u64, configured: Option<u64>, host: HostResources) -> Self {
        let mut space = Self {
            member,
            configured,
            host,
            volume_capacity: u64::MAX,
            resident: Resident::new(host.memory.bytes()),
            sizes: Sizes::default(),
            alarms: Alarms::default(),
            voters: Vec::new(),
            has_vote: false,
            majority_memory: u64::MAX,
            majority_disk: u64::MAX,
            pauses: Pauses::default(),
            crowded_since: None,
            write_waits: 0,
        };

        space.on_host(host);
        space
    }

    /// Handles a measurement of the host. Follow it with [`Self::exchange_capacities`].
    pub fn on_host(&mut self, host: HostResources) {
        self.host = host;
        self.resident.set_limit(host.memory.bytes());
        self.volume_capacity = host.volume.capacity(self.contents());
    }

    /// Handles the current membership. Follow it with [`Self::exchange_capacities`].
    pub fn on_voters(&mut self, voters: Vec<u64>, has_vote: bool) {
        self.voters = voters;
        self.has_vote = has_vote;
    }

    /// Handles a measurement of the `resident` memory, which includes the `cached` values. Follow
    /// it with [`Self::exchange_capacities`].
    pub fn on_resident(&mut self, now: Duration, resident: u64, cached: u64) {
        let sample =
            Sample { resident, cached, expiring: self.expiring_tombstones(now), ..self.sample() };
        self.resident.on_sample(now, sample);
        self.track_tombstones(now);
    }

    /// Returns a sample that has only the current sizes of the state.
    fn sample(&self) -> Sample {
        let Sizes { tombstones, unflushed, keys, .. } = self.sizes;
        let used = self.usage(Resource::Memory).used();
        Sample { used, tombstones, unflushed, keys, ..Sample::default() }
    }

    /// Handles the end of a defragmentation. Call this [`PURGE_TIME`] after its last step.
    pub fn on_defragmented(&mut self, now: Duration) {
        self.resident.on_defragmented(now);
    }

    /// Handles the sizes of the state after a batch of entries. Returns the resources whose
    /// [`QuotaCheck`](crate::tasks::QuotaCheck) must be woken.
    pub fn on_sizes(
        &mut self,
        now: Duration,
        sizes: Sizes,
    ) -> impl Iterator<Item = Resource> + use<> {
        let before = self.usages();
        self.sizes = sizes;
        self.track_tombstones(now);

        before
            .map(|before| self.is_check_due(before).then_some(before.resource))
            .into_iter()
            .flatten()
    }

    /// Returns whether an alarm or a trim of the sessions is due, given the usage `before` a batch.
    fn is_check_due(&self, before: Usage) -> bool {
        let usage = self.usage(before.resource);

        // Each check that awaits a compaction applies an entry, which must not start the next.
        let is_awaited = before.is_exceeded() && usage.freed < self.sizes.compacted;
        let is_alarm_due = usage.is_exceeded() && !is_awaited && self.alarms.is_empty();
        is_alarm_due || usage.trim().is_some()
    }

    /// Handles a change of the replicated alarms.
    pub fn on_alarms(&mut self, alarms: Alarms) {
        self.alarms = alarms;
    }

    /// Derives the quotas from the attributes that the voters have `published`. Then updates this
    /// member's `own` attributes, and returns whether they must be published again.
    pub fn exchange_capacities(
        &mut self,
        published: &BTreeMap<u64, Publish>,
        full_disks: &[u64],
        own: &mut Publish,
    ) -> bool {
        self.majority_memory = self.majority_of(Resource::Memory, published, full_disks);
        self.majority_disk = self.majority_of(Resource::Disk, published, full_disks);

        let has_new_memory = self.renew_capacity(Resource::Memory, &mut own.quota);
        let has_new_disk = self.renew_capacity(Resource::Disk, &mut own.disk_quota);
        has_new_memory || has_new_disk
    }

    fn majority_of(
        &self,
        resource: Resource,
        published: &BTreeMap<u64, Publish>,
        full_disks: &[u64],
    ) -> u64 {
        let capacity_of = |voter: &u64| {
            if *voter == self.member {
                return VoterCapacity::Known(self.capacity(resource));
            }
            if full_disks.contains(voter) {
                return VoterCapacity::DiskFull;
            }

            let capacity = published.get(voter).and_then(|attributes| match resource {
                Resource::Memory => attributes.quota,
                Resource::Disk => attributes.disk_quota,
            });
            capacity.map_or(VoterCapacity::Unknown, VoterCapacity::Known)
        };

        majority_capacity(&Vec::from_iter(self.voters.iter().map(capacity_of)))
    }

    /// Replaces the `published` capacity if the peers need a newer one. Returns whether it did.
    fn renew_capacity(&self, resource: Resource, published: &mut Option<u64>) -> bool {
        let capacities = self.capacities(resource);
        let used = self.usage(resource).used();

        let is_due = published.is_none_or(|published| capacities.must_publish(published, used));
        if is_due {
            *published = Some(capacities.own);
        }
        is_due
    }

    /// Returns the last measurement of the host.
    #[must_use]
    pub fn host(&self) -> HostResources {
        self.host
    }

    /// Returns the value of `--quota-backend-bytes`.
    #[must_use]
    pub fn configured(&self) -> Option<u64> {
        self.configured
    }

    /// Returns the replicated alarms.
    #[must_use]
    pub fn alarms(&self) -> &Alarms {
        &self.alarms
    }

    /// Returns the capacity that the settings and the size of the host allow.
    #[must_use]
    pub fn capacity_max(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Memory => self.host.memory.capacity(self.configured),
            Resource::Disk => self.configured.unwrap_or(self.host.volume.default_capacity()),
        }
    }

    /// Returns the usage that this member can hold now. Waste in its memory, or other files on its
    /// volume, may keep that below [`Self::capacity_max`].
    #[must_use]
    pub fn capacity(&self, resource: Resource) -> u64 {
        let measured = match resource {
            Resource::Memory => self.resident.capacity(),
            Resource::Disk => self.volume_capacity,
        };
        self.capacity_max(resource).min(measured)
    }

    fn capacities(&self, resource: Resource) -> Capacities {
        let own = self.capacity(resource);
        match resource {
            Resource::Memory => {
                Capacities { own, majority: self.majority_memory, configured: None }
            }
            Resource::Disk => {
                Capacities { own, majority: self.majority_disk, configured: self.configured }
            }
        }
    }

    /// Returns the usage of a resource, with its quota.
    #[must_use]
    pub fn usage(&self, resource: Resource) -> Usage {
        let capacities = self.capacities(resource);
        Usage {
            is_quota_explicit: capacities.is_quota_explicit(),
            write_waits: self.write_waits,
            ..self.sizes.usage(resource, capacities.quota())
        }
    }

    /// Returns the usage of both resources.
    #[must_use]
    pub fn usages(&self) -> [Usage; 2] {
        Resource::ALL.map(|resource| self.usage(resource))
    }

    /// Returns the usage of the resource that is closer to its quota.
    #[must_use]
    pub fn fullest(&self) -> Usage {
        self.usage(Resource::Memory).fuller(self.usage(Resource::Disk))
    }

    /// Returns the sizes of the data that this member keeps on its volume.
    #[must_use]
    pub fn contents(&self) -> Contents {
        let [memory_bytes, stored_bytes] = self.usages().map(Usage::used);
        Contents { stored_bytes, memory_bytes, file_bytes: self.host.own_bytes }
    }

    /// Returns the resource of which this member has too little for its cluster's data.
    #[must_use]
    pub fn lacking_resource(&self) -> Option<Resource> {
        // The clients of such a member can use its peers, and free its memory by leaving.
        if self.is_memory_full() && 1 < self.voters.len() {
            return Some(Resource::Memory);
        }

        Resource::ALL.into_iter().find(|&resource| {
            let capacities =
                Capacities { own: self.holdable(resource), ..self.capacities(resource) };
            let used = self.usage(resource).used();
            if self.has_vote {
                capacities.impairs_voter(used)
            } else {
                capacities.impairs_newcomer(used)
            }
        })
    }

    /// Returns the capacity without the reserve for deletes. Equal members differ in their waste,
    /// and one that lacks only this reserve still holds the data, and must keep serving.
    fn holdable(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Memory => {
                let measured = self.resident.capacity().saturating_add(self.deletion_bytes());
                self.capacity_max(resource).min(measured)
            }
            Resource::Disk => self.capacity(resource),
        }
    }

    /// Returns the one quota that etcd's API reports: the stored data at which writes would fail.
    /// etcd's alert divides the stored data by it, so it must also follow the quota of memory.
    #[must_use]
    pub fn database_quota(&self) -> u64 {
        // The capacity of the majority is unknown until the voters have published theirs.
        let [memory_quota, disk_quota] = Resource::ALL.map(|resource| {
            let capacities = self.capacities(resource);
            if capacities.majority == u64::MAX { capacities.own } else { capacities.quota() }
        });

        let Contents { stored_bytes, memory_bytes, .. } = self.contents();
        disk_quota.min(stored_bytes_max(stored_bytes, memory_bytes, memory_quota))
    }

    /// Returns the usage that all topics together may reach.
    #[must_use]
    pub fn topics_usage_max(&self) -> u64 {
        let [of_memory, of_disk] =
            self.usages().map(|usage| usage.topics_usage_max(self.sizes.topics));
        of_memory.min(of_disk)
    }

    /// Returns the growth that this member's pending proposals may have together.
    #[must_use]
    pub fn pending_growth_max(&self) -> u64 {
        let [of_memory, of_disk] = Resource::ALL.map(|resource| self.capacity_max(resource));
        of_memory.min(of_disk) / PENDING_DIVISOR
    }

    /// Returns whether a transaction may copy `bytes` of values, in a cluster of `members`.
    #[must_use]
    pub fn can_copy(&self, bytes: u64, members: u64) -> bool {
        self.usages().into_iter().all(|usage| usage.can_copy(bytes, members))
    }

    /// Returns whether a grantee may have another lease, if its leases without keys use
    /// `empty_bytes`.
    #[must_use]
    pub fn can_grant(&self, empty_bytes: u64) -> bool {
        self.usages().into_iter().all(|usage| usage.can_grant(empty_bytes))
    }

    /// Returns the memory that one large response may use.
    #[must_use]
    pub fn response_bytes_max(&self) -> u64 {
        self.resident.response_bytes_max()
    }

    /// Returns the memory limit that this member needs, if it is short of memory.
    #[must_use]
    pub fn memory_needed(&self) -> MemoryLimit {
        let of_usage = MemoryLimit::for_usage(self.usage(Resource::Memory).used());

        // If the resident memory is the cause, the usual limit is not enough.
        let of_resident = (self.resident.bytes() + self.resident.deletion_bytes()) / 3 * 4;

        // A lowered capacity outlasts its cause, but the advice must still exceed the limit.
        let limit_min = self.host.memory.bytes() / 8 * 9;
        MemoryLimit::new(of_usage.bytes().max(of_resident).max(limit_min))
    }

    /// Returns the memory that the deletion of all keys would add to [`Self::resident_bytes`].
    #[must_use]
    pub fn deletion_bytes(&self) -> u64 {
        self.resident.deletion_bytes()
    }

    /// Returns the resident memory at its last measurement, or 0 before the first.
    #[must_use]
    pub fn resident_bytes(&self) -> u64 {
        self.resident.bytes()
    }

    /// Returns whether the member must defragment its state.
    #[must_use]
    pub fn is_defragmenting(&self) -> bool {
        self.resident.is_defragmenting()
    }

    /// Returns whether the resident memory is steady, so that it needs fewer measurements.
    #[must_use]
    pub fn is_resident_steady(&self) -> bool {
        self.resident.is_steady()
    }
}

#[cfg(test)]
mod tests;
