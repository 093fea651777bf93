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
    /// The usage with the whole history, in bytes.
    pub usage: u64,
    /// The usage after a compaction at the current revision, in bytes.
    pub usage_live: u64,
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
    /// The usage of each live key's version and of its attachment to a lease, by the key's hash.
    live: BTreeMap<u64, [u64; 2]>,
    pair_bytes_max: usize,
}

impl Estimator {
    /// Adds the next version in revision order.
    pub(super) fn add(&mut self, version: &Version, pair: &KeyValue, compacted: i64) {
        let key = &pair.key;
        let hash = fnv1a(pair.key.iter().copied());
        self.pair_bytes_max = self.pair_bytes_max.max(key.len() + pair.value.len());
        self.usage.add(key, version);
        if compacted <= version.revision() {
            self.usage.add_update(version);
        }

        let attachment = if pair.lease == 0 { 0 } else { key.len() as u64 + ATTACHMENT_BYTES };
        let replaced = match version.is_tombstone() {
            true => self.live.remove(&hash),
            false => self.live.insert(hash, [Usage::of(key, version), attachment]),
        };

        // An import completes the compaction that etcd has begun.
        if let Some([obsolete, _]) = replaced.filter(|_| version.revision() <= compacted) {
            self.usage.values -= obsolete;
        }
    }

    pub(super) fn finish(&self, leases: usize, compacted: i64) -> Estimate {
        let [live, attachments] = [0, 1].map(|at| self.live.values().map(|it| it[at]).sum::<u64>());
        let leases = leases as u64 * LEASE_BYTES + attachments;
        Estimate {
            usage: self.usage.values + leases,
            usage_live: live + leases,
            keys: self.live.len(),
            pair_bytes_max: self.pair_bytes_max,
            is_compacted: 0 <= compacted,
        }
    }
}
