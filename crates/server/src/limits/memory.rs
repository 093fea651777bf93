//! The memory limit of a member, and its division between the state and the buffers.

use std::env;

use quorate_store::WatchLimits;

use super::budget::{Budget, Budgets};
use super::delivery::PAIR_BYTES;

/// The variable that replaces the detected limit of the process.
const VARIABLE: &str = "QUORATE_MEMORY_LIMIT";

/// The limit that is assumed if the system reports none.
const ASSUMED_BYTES: u64 = 2 << 30;

/// The lowest valid value of the variable.
const LIMIT_MIN: u64 = 128 << 20;

/// The memory that does not raise the default quota. It covers the program and the peer
/// connections, and the shares that are larger under a low limit.
const RESERVED_BYTES: u64 = 192 << 20;

/// The memory of a connection: the buffers of TLS and HTTP, and its spare calls.
const CONNECTION_BYTES: usize = 48 * 1024;

/// The memory that one member may use, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Memory(u64);

impl Memory {
    /// Returns a limit of this number of bytes, unless it is below 128 MiB.
    pub fn new(bytes: u64) -> Option<Self> {
        (LIMIT_MIN <= bytes).then_some(Self(bytes))
    }

    /// Returns the limit that the system sets for a process, if it is known.
    pub fn of_process(pid: i32) -> Option<Self> {
        quorate_os::memory_limit(Some(pid)).map(Self)
    }

    /// Returns the lowest limit whose default quota holds `usage`.
    pub fn for_usage(usage: u64) -> Self {
        Self(usage.saturating_mul(2).saturating_add(RESERVED_BYTES))
    }

    /// Determines the limit of this process. The error is the invalid variable.
    pub(crate) fn detect() -> Result<Self, String> {
        let limit = match env::var(VARIABLE).ok().filter(|text| !text.is_empty()) {
            Some(text) => {
                let limit = text.parse().ok().filter(|limit| LIMIT_MIN <= *limit);
                limit.ok_or(text)?
            }
            None => quorate_os::memory_limit(None).unwrap_or_else(|| {
                tracing::warn!("the memory limit is unknown and 2 GiB is assumed; set {VARIABLE}");
                ASSUMED_BYTES
            }),
        };
        Ok(Self(limit))
    }

    /// Returns the limit of each of the `members` that share this one.
    pub(crate) fn divided_by(self, members: u64) -> Self {
        Self(self.0 / members)
    }

    /// Returns the limit in bytes.
    pub fn limit(self) -> u64 {
        self.0
    }

    /// Returns the default quota. The other half of the memory is for the buffers, the tombstones
    /// and the allocator.
    pub fn default_quota(self) -> u64 {
        (self.0.saturating_sub(RESERVED_BYTES) / 2).max(self.0 / 16)
    }

    /// Returns whether a member with this usage stays within the limit.
    pub fn can_hold(self, usage: u64) -> bool {
        usage <= self.default_quota() + self.default_quota() / 4
    }

    /// Returns the configured or the default quota, and warns if it does not fit.
    pub(crate) fn quota(self, configured: Option<u64>) -> u64 {
        let default = self.default_quota();
        let (quota, memory_limit) = (configured.unwrap_or(default), self.0);
        if !self.can_hold(quota) {
            tracing::warn!(
                quota,
                memory_limit,
                "the quota does not fit the memory limit, so the system may kill this member; \
                 add memory, or lower --quota-backend-bytes to {default}"
            );
        }
        quota
    }

    /// Returns the limit on the pending proposals, and on the log's cache.
    pub(crate) fn node_buffers(self) -> u64 {
        self.0 / 32
    }

    /// Returns the budgets for the calls of clients.
    pub(crate) fn budgets(self) -> Budgets {
        Budgets {
            streams: Budget::new(self.share(8)),
            requests: Budget::new(self.share(16)),
            responses: Budget::new(self.share(16)),
        }
    }

    /// Returns the memory for the buffers of client connections.
    pub(crate) fn connections(self) -> usize {
        self.share(16).max(self.share(8).min(64 << 20))
    }

    /// Returns the number of client connections that fit into their share.
    pub fn connections_max(self) -> usize {
        self.connections() / CONNECTION_BYTES
    }

    /// Returns the number of pairs in the largest response. Its list fits beside a full store.
    pub fn pairs_max(self) -> usize {
        self.share(8) / PAIR_BYTES * 3
    }

    /// Returns the memory beside the quota for compacted values that responses still hold.
    pub(crate) fn retained_values(self) -> usize {
        self.share(32)
    }

    pub(crate) fn watch_limits(self) -> WatchLimits {
        let standard = WatchLimits::STANDARD;
        WatchLimits { recent_bytes_max: standard.recent_bytes_max.min(self.share(128)), ..standard }
    }

    fn share(self, divisor: u64) -> usize {
        usize::try_from(self.0 / divisor).unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_shares_fit_and_one_client_cannot_lower_the_quota() {
        /// The program and its threads, the buffers of the peers, and the dirty pages of the files.
        const FIXED: u64 = 64 << 20;
        for limit in [512 << 20, 1 << 30, 2 << 30, 8 << 30, 64 << 30] {
            let memory = Memory(limit);
            let quota = memory.quota(None);
            assert!(limit < 2 << 30 || limit / 100 * 45 <= quota, "{limit}");
            // The allocator refills a page only once an eighth of it is free.
            let (allocator, pending_growth) = (quota / 8, quota / 32);
            let node = memory.node_buffers().min(64 << 20) + memory.node_buffers().min(32 << 20);
            let others = memory.retained_values() + 2 * memory.watch_limits().recent_bytes_max;
            let member = FIXED + quota + allocator + pending_growth + node + others as u64;
            let Budgets { streams, requests, responses } = memory.budgets();
            let budgets = streams.capacity() + requests.capacity() + responses.capacity();
            let clients = (budgets + memory.connections()) as u64;
            assert!(member + clients <= limit, "{limit}");
            assert!(member + clients / 2 <= limit / 10 * 9, "{limit}");
        }
    }
}
