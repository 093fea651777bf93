//! The usage that an import would have, computed with a few bytes for each live key.

use std::collections::BTreeMap;

use quorate_codec::fnv1a;
use quorate_proto::mvccpb::KeyValue;

use crate::lease::{ATTACHMENT_BYTES, LEASE_BYTES};
use crate::mvcc::usage::Usage;
use crate::mvcc::version::Version;

/// The size of data that was not loaded.
#[derive(Clone, Copy, Debug, Default)]
pub struct Estimate {
    /// The memory with the whole history, in bytes.
    pub usage: u64,
    /// The memory after a compaction at the current revision, in bytes.
    pub usage_live: u64,
    /// The length of the large values, which need no memory, with the whole history.
    pub large_bytes: u64,
    /// The length of the large values after a compaction at the current revision.
    pub large_live_bytes: u64,
    /// The number of live keys.
    pub keys: usize,
    /// The size of the largest key with its value, including the history.
    pub pair_bytes_max: usize,
    /// True if the history was ever compacted.
    pub is_compacted: bool,
}

#[derive(Debug, Default)]
pub(super) struct Estimator {
    usage: Usage,
    large_bytes: u64,
    /// The live keys by their hashes.
    live: BTreeMap<u64, LiveKey>,
    pair_bytes_max: usize,
}

/// The sizes of a key's current version.
#[derive(Clone, Copy, Debug)]
struct LiveKey {
    memory: u64,
    /// The memory of its attachment to a lease.
    attachment: u64,
    large_bytes: u64,
}

impl Estimator {
    /// Adds the next version in revision order. A large one must be a stub.
    pub(super) fn add(&mut self, version: &Version, pair: &KeyValue, compacted: i64) {
        let key = &pair.key;
        let hash = fnv1a(pair.key.iter().copied());
        self.pair_bytes_max = self.pair_bytes_max.max(key.len() + pair.value.len());
        self.usage.add(key, version);
        if compacted <= version.revision() {
            self.usage.add_update(version);
        }

        let attachment = if pair.lease == 0 { 0 } else { key.len() as u64 + ATTACHMENT_BYTES };
        let large_bytes = if version.is_stub() { version.value_len() as u64 } else { 0 };
        self.large_bytes += large_bytes;

        let live = LiveKey { memory: Usage::of(key, version), attachment, large_bytes };
        let replaced = match version.is_tombstone() {
            true => self.live.remove(&hash),
            false => self.live.insert(hash, live),
        };

        // Subtract a version that was replaced at or before the compacted revision, because a real
        // import drops it.
        if let Some(obsolete) = replaced.filter(|_| version.revision() <= compacted) {
            self.usage.values -= obsolete.memory;
            self.large_bytes -= obsolete.large_bytes;
        }
    }

    pub(super) fn finish(&self, leases: usize, compacted: i64) -> Estimate {
        let sum = |size: fn(&LiveKey) -> u64| self.live.values().map(size).sum::<u64>();
        let leases = leases as u64 * LEASE_BYTES + sum(|key| key.attachment);

        Estimate {
            usage: self.usage.values + leases,
            usage_live: sum(|key| key.memory) + leases,
            large_bytes: self.large_bytes,
            large_live_bytes: sum(|key| key.large_bytes),
            keys: self.live.len(),
            pair_bytes_max: self.pair_bytes_max,
            is_compacted: 0 <= compacted,
        }
    }
}
