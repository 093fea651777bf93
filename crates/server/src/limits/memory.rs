//! The detection of a member's memory limit, and the shares of its buffers.

use std::env;

use bytesize::ByteSize;
use quorate_http::budget::{Budget, Budgets};
use quorate_os::MEMORY_LIMIT_VARIABLE as VARIABLE;
use quorate_state::space::MemoryLimit;
use quorate_store::WatchLimits;

use crate::limits::responses::PAIR_BYTES;

/// The limit that is assumed if the system reports none.
const ASSUMED_BYTES: u64 = 2 << 30;

/// The lowest valid value of the variable.
const LIMIT_MIN: u64 = 128 << 20;

/// The highest valid value of the variable. No host has more, so a larger one is a typo.
const LIMIT_MAX: u64 = 1 << 50;

/// The memory of a connection: the buffers of TLS and HTTP, and its spare calls.
const CONNECTION_BYTES: usize = 48 * 1024;

/// The memory up to which connections receive twice their usual share.
const DOUBLED_CONNECTIONS_BYTES_MAX: usize = 64 << 20;

/// The memory that one member may use. Its methods return the shares of the buffers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Memory {
    bytes: u64,
}

impl Memory {
    /// The remedy for an invalid limit.
    pub(crate) const FORM: &str =
        "use a number of bytes or a size such as 512MiB or 8GiB, from 128MiB to 1PiB";

    /// Returns a limit of this number of bytes, unless it is below 128 MiB.
    pub fn new(bytes: u64) -> Option<Self> {
        (bytes >= LIMIT_MIN).then_some(Self { bytes })
    }

    /// Parses a limit in bytes or with a unit, such as `600MB` or `8GiB`.
    ///
    /// # Errors
    /// Returns the valid form, unless the text is a size from 128 MiB to 1 PiB.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        match text.parse::<ByteSize>().map(|size| size.as_u64()) {
            Ok(bytes @ LIMIT_MIN..=LIMIT_MAX) => Ok(Self { bytes }),
            Ok(_) | Err(_) => Err(Self::FORM),
        }
    }

    /// Returns the limit that the system sets for a process, if it is known.
    pub fn of_process(pid: i32) -> Option<Self> {
        let bytes = quorate_os::memory_limit(Some(pid))?;
        Some(Self { bytes })
    }

    /// Determines the limit of this process. The error is the variable's invalid value.
    pub(crate) fn detect() -> Result<Self, String> {
        if let Ok(text) = env::var(VARIABLE)
            && !text.is_empty()
        {
            return Self::parse(&text).map_err(|_| text);
        }

        let Some(bytes) = quorate_os::memory_limit(None) else {
            tracing::warn!("the memory limit is unknown and 2 GiB is assumed; set {VARIABLE}");
            return Ok(Self { bytes: ASSUMED_BYTES });
        };

        if quorate_os::may_miss_memory_limit() {
            tracing::warn!(
                "no memory limit is visible, so the host's {} is assumed; if a limit applies from \
                 outside this container or sandbox, set {VARIABLE}",
                ByteSize(bytes)
            );
        }
        Ok(Self { bytes })
    }

    /// Reads the limit of this process again, unless the variable has replaced it.
    pub(crate) fn detect_change() -> Option<Self> {
        let is_fixed = env::var(VARIABLE).is_ok_and(|text| !text.is_empty());
        if is_fixed {
            return None;
        }
        Some(Self { bytes: quorate_os::memory_limit(None)? })
    }

    /// Returns the limit of each of the `members` that share this one.
    pub(crate) fn divided_by(self, members: u64) -> Self {
        Self { bytes: self.bytes / members }
    }

    /// Returns the limit in bytes.
    pub fn limit(self) -> u64 {
        self.bytes
    }

    /// Returns the limit on the pending proposals, and on the log's cache.
    pub(crate) fn node_buffers(self) -> u64 {
        self.bytes / 32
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
        let doubled = self.share(8).min(DOUBLED_CONNECTIONS_BYTES_MAX);
        self.share(16).max(doubled)
    }

    /// Returns the number of client connections that fit into their share.
    pub fn connections_max(self) -> usize {
        self.connections() / CONNECTION_BYTES
    }

    /// Returns the number of pairs in the largest response. Its list may use 3/8 of the memory,
    /// which fits beside a full store.
    pub fn pairs_max(self) -> usize {
        self.share(8) / PAIR_BYTES * 3
    }

    /// Returns the standard limits of watches, with fewer recent events if the memory is small.
    pub(crate) fn watch_limits(self) -> WatchLimits {
        let standard = WatchLimits::STANDARD;
        let recent_bytes_max = standard.recent_bytes_max.min(self.share(128));
        WatchLimits { recent_bytes_max, ..standard }
    }

    /// Returns the limit divided by `divisor`, in bytes.
    fn share(self, divisor: u64) -> usize {
        usize::try_from(self.bytes / divisor).unwrap_or(usize::MAX)
    }
}

impl From<Memory> for MemoryLimit {
    fn from(memory: Memory) -> Self {
        Self::new(memory.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_has_a_unit_and_a_range() {
        assert_eq!(Memory::parse("8GiB").map(Memory::limit), Ok(8 << 30));

        for bad in ["512", "127MiB", "2PiB", "99999999TiB", "much"] {
            assert!(Memory::parse(bad).unwrap_err().contains("8GiB"), "{bad}");
        }
    }

    #[test]
    fn all_shares_fit_and_one_client_cannot_lower_the_quota() {
        /// The program and its threads, the buffers of the peers, and the dirty pages of the files.
        const FIXED: u64 = 64 << 20;

        for limit in [512 << 20, 1 << 30, 2 << 30, 8 << 30, 64 << 30] {
            let memory = Memory { bytes: limit };
            let quota = MemoryLimit::from(memory).capacity(None);
            assert!(limit < 2 << 30 || limit / 100 * 45 <= quota, "{limit}");

            // The allocator refills a page only once an eighth of it is free.
            let allocator = quota / 8;
            let pending_growth = quota / 32;
            let node = memory.node_buffers().min(64 << 20) + memory.node_buffers().min(32 << 20);
            let events = 2 * memory.watch_limits().recent_bytes_max as u64;
            let others = MemoryLimit::from(memory).retained_share() + events;
            let member = FIXED + quota + allocator + pending_growth + node + others;

            let Budgets { streams, requests, responses } = memory.budgets();
            let budgets = streams.capacity() + requests.capacity() + responses.capacity();
            let clients = (budgets + memory.connections()) as u64;

            assert!(member + clients <= limit, "{limit}");
            assert!(member + clients / 2 <= limit / 8 * 7, "{limit}");
        }
    }
}
