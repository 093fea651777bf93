//! The usage of a state, and the shares of a quota that the sessions, topics and leases may have.

use quorate_proto::entry::TrimSessions;
use quorate_store::FlushBacklog;

use crate::{REQUEST_BYTES_MAX, ServerState};

/// The usage of an empty state. It is not 0, because tools divide by it.
pub(crate) const EMPTY_BYTES: u64 = 4096;

/// The divisor of the quota that yields the share of the sessions.
const SESSIONS_DIVISOR: u64 = 4;

/// The memory that sessions may use under any quota, so that retries stay safe.
pub(crate) const SESSION_BYTES_MIN: u64 = 16 << 20;

/// The bytes by which the writes in progress may exceed even a small quota.
const OVERSHOOT_BYTES_MIN: u64 = 16 << 20;

/// The divisor of the quota that yields the overshoot of the writes in progress.
const OVERSHOOT_DIVISOR: u64 = 8;

/// The divisor of the space that other data leaves, which yields the share of the topics.
const TOPICS_DIVISOR: u64 = 2;

/// A resource for which a member has a quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Resource {
    /// The estimated memory of the state.
    #[default]
    Memory,
    /// The stored data: that memory, and the length of the values in files. It ignores the log,
    /// the compression and the garbage in the files, so it is equal on all members.
    Disk,
}

impl Resource {
    /// Both resources.
    pub const ALL: [Self; 2] = [Self::Memory, Self::Disk];
}

/// A measurement of a member's state. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sizes {
    /// The memory of the store, the topics and the users, without tombstones and large values.
    pub data: u64,
    /// The part of `data` that old versions of keys and the list of changes need.
    pub history: u64,
    /// The part of `data` that the topics need.
    pub topics: u64,
    /// The memory of the sessions.
    pub sessions: u64,

    /// The length of all large values.
    pub large_values: u64,
    /// The part of `large_values` that belongs to old versions.
    pub large_history: u64,
    /// The memory of the large values that are not yet evicted.
    pub unflushed: u64,
    /// The part of them that no checkpoint is writing.
    pub backlog: FlushBacklog,

    /// The number of live keys.
    pub keys: u64,
    /// The memory of all tombstones.
    pub tombstones: u64,
    /// The part of `tombstones` that is compacted, and that only checkpoints can free.
    pub compacted_tombstones: u64,

    /// The compacted revision.
    pub compacted: i64,
    /// The revision up to which the compacted versions are freed.
    pub freed: i64,
}

impl Sizes {
    /// Measures a state.
    #[must_use]
    pub fn of(state: &ServerState) -> Self {
        let store = state.store();
        let status = store.status();

        Self {
            data: state.usage(),
            history: state.history_usage(),
            topics: state.topics().usage(),
            sessions: state.sessions().usage(),
            large_values: status.large.bytes,
            large_history: status.large.bytes - status.large_live.bytes,
            unflushed: status.large.memory,
            backlog: store.flush_backlog(),
            keys: status.keys.unsigned_abs(),
            tombstones: status.usage.tombstones,
            compacted_tombstones: store.compacted_tombstone_bytes(),
            compacted: status.compacted,
            freed: store.freed(),
        }
    }

    /// Returns the usage of a resource under this quota.
    ///
    /// It omits the tombstones, because a delete must be able to end an alarm.
    #[must_use]
    pub fn usage(&self, resource: Resource, quota: u64) -> Usage {
        let Self { mut data, mut history, sessions, freed, .. } = *self;
        if resource == Resource::Disk {
            data += self.large_values;
            history += self.large_history;
        }

        Usage { resource, quota, data, sessions, history, freed, ..Usage::default() }
    }
}

/// A member's quota of one resource, and the usage by its state. All sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// The resource.
    pub resource: Resource,
    /// The quota.
    pub quota: u64,
    /// True if the member's own setting makes that quota lower than that of its peers.
    pub is_quota_explicit: bool,
    /// The size of the store, the topics and the users.
    pub data: u64,
    /// The memory of the sessions.
    pub sessions: u64,
    /// The part of `data` that old versions of keys and the list of changes need.
    pub history: u64,
    /// The revision up to which `data` excludes the compacted versions.
    pub freed: i64,
    /// A number that grows while a write waits for memory at this member.
    pub write_waits: u64,
}

impl Usage {
    /// Returns the usage that has the larger share of its quota.
    #[must_use]
    pub fn fuller(self, other: Self) -> Self {
        let scaled = |one: Self, other: Self| u128::from(one.used()) * u128::from(other.quota);
        if scaled(self, other) < scaled(other, self) { other } else { self }
    }

    /// Returns the bytes to which the quota applies. Clients cannot delete sessions, so sessions
    /// alone never sustain an alarm.
    #[must_use]
    pub fn used(self) -> u64 {
        EMPTY_BYTES + self.data + self.sessions.min(self.quota / SESSIONS_DIVISOR)
    }

    /// Returns the part of [`Self::used`] that no compaction frees.
    pub(crate) fn live(self) -> u64 {
        self.used().saturating_sub(self.history)
    }

    /// Returns the usage that all topics together may reach by appends, if they use `topics_usage`
    /// now. They get half of the space that other data leaves in the quota.
    ///
    /// The history does not count, because it gives way.
    #[must_use]
    pub fn topics_usage_max(self, topics_usage: u64) -> u64 {
        let other_usage = self.live().saturating_sub(topics_usage);
        self.quota.saturating_sub(other_usage) / TOPICS_DIVISOR
    }

    /// Returns whether the state exceeds the quota.
    #[must_use]
    pub fn is_exceeded(self) -> bool {
        self.quota < self.used()
    }

    /// Returns the bytes that the state may still grow by. That includes an overshoot above the
    /// quota, for small writes and for those in progress.
    pub(super) fn margin(self) -> u64 {
        let overshoot_max = OVERSHOOT_BYTES_MIN.max(self.quota / OVERSHOOT_DIVISOR);
        self.quota.saturating_add(overshoot_max).saturating_sub(self.used())
    }

    /// Returns whether the live data fits, and versions up to `compacted` have yet to be freed.
    pub(crate) fn may_fit_once_freed(self, compacted: i64) -> bool {
        self.freed < compacted && self.live() <= self.quota
    }

    /// Returns whether a transaction may copy `bytes` of values. Each of the `members` may admit
    /// one at the same time, and together they may exceed the quota by a quarter.
    pub(super) fn can_copy(self, bytes: u64, members: u64) -> bool {
        // An ordinary request may add as much.
        if bytes <= REQUEST_BYTES_MAX as u64 {
            return true;
        }

        let used_max = self.quota.saturating_add(self.quota / 4);
        let available = used_max.saturating_sub(self.used());
        bytes.saturating_mul(members) <= available
    }

    /// Returns whether a grantee may have another lease, if its leases without keys use
    /// `empty_bytes`. They may use as much as a compaction would leave free. A lease with keys is
    /// ordinary data.
    pub(super) fn can_grant(self, empty_bytes: u64) -> bool {
        let free_after_compaction =
            self.quota.saturating_add(self.history).saturating_sub(self.used());
        empty_bytes <= free_after_compaction
    }

    /// Returns the request that trims the sessions, if they exceed their share.
    #[must_use]
    pub fn trim(self) -> Option<TrimSessions> {
        let share = SESSION_BYTES_MIN.max(self.quota / SESSIONS_DIVISOR);
        if self.sessions <= share {
            return None;
        }

        // Without a margin, the next request would need another trim.
        let margin = share / 16;
        Some(TrimSessions { bytes_max: share - margin })
    }

    /// Returns the usage at which an alarm ends. The margin prevents a flapping alarm.
    pub(crate) fn clear_at(self) -> u64 {
        self.quota - self.quota / 10
    }

    pub(crate) fn can_clear(self) -> bool {
        self.used() <= self.clear_at()
    }
}
