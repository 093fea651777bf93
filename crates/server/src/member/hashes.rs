//! The latest results of `HashKV`.
//!
//! A compaction changes the hash of its own revision, but etcd still returns the earlier value.
//! etcd hashes the whole store at each compaction for this. A member only remembers the hashes
//! that were requested. Each one names its compacted revision, so it remains comparable.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_proto::etcdserverpb::HashKvResponse;

/// The number of remembered hashes, as in etcd.
const HASHES_MAX: usize = 10;

/// The hashes that this member has computed, newest first. They are not replicated state.
#[derive(Debug, Default)]
pub(crate) struct RecentHashes {
    hashes: Mutex<VecDeque<HashKvResponse>>,
}

impl RecentHashes {
    /// Stores a hash, unless its revision is already compacted. Drops the oldest one if necessary.
    pub(crate) fn remember(&self, hash: HashKvResponse) {
        if hash.hash_revision <= hash.compact_revision {
            return;
        }

        let mut hashes = self.hashes.lock();
        hashes.retain(|known| known.hash_revision != hash.hash_revision);
        hashes.truncate(HASHES_MAX - 1);
        hashes.push_front(hash);
    }

    /// Returns the hash that `revision` had before its compaction.
    pub(crate) fn find(&self, revision: i64) -> Option<HashKvResponse> {
        let hashes = self.hashes.lock();
        hashes.iter().find(|known| known.hash_revision == revision).copied()
    }
}
