//! The memory limit and the volume of a member, and the capacities that follow from their sizes.

use quorate_store::ValueLimits;

use super::Volume;

/// The memory that does not raise the default capacity. It covers the program and the peer
/// connections, and the shares that are larger under a low limit.
const RESERVED_BYTES: u64 = 192 << 20;

/// A measurement of the resources of a member's host, which may change while the member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HostResources {
    /// The memory that the member may use.
    pub memory: MemoryLimit,
    /// The volume of its data directory.
    pub volume: Volume,
    /// The size of the member's files, or 0 if the volume has ample free space.
    pub own_bytes: u64,
}

impl HostResources {
    /// Returns a host with this memory, and a volume of unknown size.
    #[must_use]
    pub fn with_memory(memory: MemoryLimit) -> Self {
        Self { memory, volume: Volume::UNLIMITED, own_bytes: 0 }
    }

    /// Returns the standard limits of large values, or lower ones for a small member.
    #[must_use]
    pub fn value_limits(self) -> ValueLimits {
        let standard = ValueLimits::STANDARD;
        let file_bytes = standard.file_bytes.min(self.volume.file_bytes_max());

        ValueLimits {
            file_bytes,
            unflushed_bytes_max: file_bytes.min(self.memory.bytes() / 32),
            cache_bytes: standard.cache_bytes.min(self.memory.bytes() / 16),
            ..standard
        }
    }
}

/// The memory that one member may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryLimit(u64);

impl MemoryLimit {
    /// Returns a limit of this number of bytes.
    #[must_use]
    pub const fn new(bytes: u64) -> Self {
        Self(bytes)
    }

    /// Returns the lowest limit whose default capacity holds `usage`.
    #[must_use]
    pub fn for_usage(usage: u64) -> Self {
        Self(usage.saturating_mul(2).saturating_add(RESERVED_BYTES))
    }

    /// Returns the limit in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }

    /// Returns the memory capacity. `--quota-backend-bytes` can only raise it, as far as it fits.
    #[must_use]
    pub fn capacity(self, configured: Option<u64>) -> u64 {
        let default = self.default_capacity();
        configured.unwrap_or(default).clamp(default, self.usage_max())
    }

    /// Returns whether a member with this usage stays within the limit.
    #[must_use]
    pub fn can_hold(self, usage: u64) -> bool {
        usage <= self.usage_max()
    }

    /// Returns the memory beside the capacity for compacted values that responses still hold.
    #[must_use]
    pub fn retained_share(self) -> u64 {
        self.0 / 32
    }

    /// Returns half of the memory. The rest is for the buffers, the tombstones and the allocator.
    fn default_capacity(self) -> u64 {
        let unreserved = self.0.saturating_sub(RESERVED_BYTES);

        // Under a very low limit, the reserve would leave nothing.
        let capacity_min = self.0 / 16;
        (unreserved / 2).max(capacity_min)
    }

    fn usage_max(self) -> u64 {
        let capacity = self.default_capacity();
        capacity + capacity / 4
    }
}
