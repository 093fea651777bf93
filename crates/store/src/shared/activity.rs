//! Counters of a store's work since the start of its process. They are not replicated state.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_proto::etcdserverpb::PutRequest;

/// The operations that a store has executed, including those inside transactions.
#[derive(Debug, Default)]
pub struct Activity {
    /// The reads of a key or a range.
    pub ranges: Counter,
    /// The puts.
    pub puts: Counter,
    /// The size of the keys and values of all puts.
    pub put_bytes: Counter,
    /// The deletions of a key or a range.
    pub deletes: Counter,
    /// The transactions.
    pub txns: Counter,
    /// The versions that compactions have freed.
    pub freed: Counter,
    /// The steps of commands. A step visits one node, key or version, or 256 bytes of a value.
    pub apply_steps: Counter,
    /// The largest number of steps that one log entry has needed.
    pub entry_steps_max: Counter,
    /// The steps of reads.
    pub read_steps: Counter,
    /// The values that were not in memory, and were found in the cache.
    pub cache_hits: Counter,
    /// The values that were read from files.
    pub file_reads: Counter,
}

impl Activity {
    pub(crate) fn on_put(&self, request: &PutRequest) {
        self.puts.add(1);
        self.put_bytes.add((request.key.len() + request.value.len()) as u64);
    }
}

/// A number that only increases.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    /// Returns the current value.
    pub fn value(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn add(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Increases the number to `value`, unless it is larger.
    pub(crate) fn raise_to(&self, value: u64) {
        // A new maximum is rare, and a load is cheaper than an atomic change.
        if self.value() < value {
            self.0.fetch_max(value, Ordering::Relaxed);
        }
    }
}
