//! The hash of the readable content of a store. It is not cryptographic.

use std::ops::ControlFlow;

use crate::Error;
use crate::hash::StateHash;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::Version;
use crate::shared::load::Loader;
use crate::shared::{ReadContext, Walk};

/// Returns a hash of the history from the compacted revision to `revision`. A `revision` of 0 or
/// less means the current revision.
///
/// The simulator compares this hash between stores with the same compacted revision. It covers
/// only readable versions, in key order, so the progress of physical compaction has no effect.
pub(super) fn content_hash(context: &ReadContext<'_>, revision: i64) -> Result<u32, Error> {
    let revision = context.status.revision_to_read(revision)?;
    let mut content = ContentHasher { hash: StateHash::new(), key: Vec::new(), stub: None };
    content.hash.compact(context.status.compacted);

    let revisions = Revisions { after: 0, through: revision, compacted: context.status.compacted };
    let mut walk = Walk::new(revisions);
    let mut loader = Loader::for_scan();
    while context.walk(&mut walk, &mut content) {
        if let Some(stub) = content.stub.take() {
            content.add(&loader.load_in(context, &stub)?);
        }
    }

    Ok(content.hash.short())
}

/// A visitor that hashes every version.
struct ContentHasher {
    hash: StateHash,
    /// The current key.
    key: Vec<u8>,
    /// The version at which the walk has paused, because its value must be loaded without the lock.
    stub: Option<Version>,
}

impl HistoryVisitor for ContentHasher {
    fn key(&mut self, key: &[u8], _versions: usize) {
        self.key.clear();
        self.key.extend_from_slice(key);
    }

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        if version.is_stub() {
            self.stub = Some(version.clone());
            return ControlFlow::Break(());
        }

        self.add(version);
        ControlFlow::Continue(())
    }
}

impl ContentHasher {
    fn add(&mut self, version: &Version) {
        let metadata = version.metadata();
        let position = (version.revision(), metadata.sub);
        if version.is_tombstone() {
            self.hash.remove(position, &self.key);
        } else {
            self.hash.set(position, &self.key, version.value(&metadata), metadata.lease);
            self.hash.generation(metadata.create_revision, metadata.version);
        }
    }
}
