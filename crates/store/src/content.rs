//! A hash of what can be read of a store.
//!
//! Unlike the running hash of all that was applied it can be asked for at any revision that can be
//! read, and says nothing of what was compacted. Operators compare it between members at the same
//! revision: equal numbers with equal compacted revisions mean equal content.
//!
//! Of each key, in the order of keys, it takes in the versions that are needed to read at the
//! revisions from the compacted one to the one asked for. Which of the others a member has removed
//! already does not matter.

use std::ops::ControlFlow;

use crate::Error;
use crate::hash::StateHash;
use crate::mvcc::ReadContext;
use crate::mvcc::leaf::{HistoryVisitor, WalkCursor};
use crate::mvcc::version::Version;

/// Returns a hash of the history from the compacted revision to `revision`. A `revision` of 0 or
/// less means the current revision.
///
/// Operators compare this hash between members that have the same compacted revision. It covers
/// only readable versions, in key order, so the progress of physical compaction has no effect.
pub(crate) fn hash(context: &ReadContext<'_>, revision: i64) -> Result<u32, Error> {
    let revision = context.status.revision_to_read(revision)?;
    let mut content = ContentHasher { hash: StateHash::new(), key: Vec::new() };
    content.hash.compact(context.status.compacted);
    let mut next = Some(WalkCursor::default());
    while let Some(cursor) = next {
        next = context.walk_until(&cursor, revision, &mut content);
    }
    let hash = content.hash.value();
    let (high, low) = ((hash >> 32) & LOW, hash & LOW);
    Ok(u32::try_from(high ^ low).expect("32 bits are left"))
}

/// A visitor that hashes every version.
struct ContentHasher {
    hash: StateHash,
    /// The current key.
    key: Vec<u8>,
}

impl HistoryVisitor for ContentHasher {
    fn key(&mut self, key: &[u8], _versions: usize) {
        self.key.clear();
        self.key.extend_from_slice(key);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        let metadata = version.metadata();
        let position = (version.revision(), metadata.sub);
        if version.is_tombstone() {
            self.hash.remove(position, &self.key);
        } else {
            self.hash.set(position, &self.key, version.value(&metadata), metadata.lease);
            self.hash.generation(metadata.create_revision, metadata.version);
        }
        ControlFlow::Continue(())
    }
}

const LOW: u64 = 0xffff_ffff;
