//! The replacement of flushed versions with stubs, in small steps between commands.
//!
//! The tree and the history share each version, so a pass visits both. The progress of the eviction
//! is not replicated state: it affects neither results nor hashes.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use crate::View;
use crate::mvcc::history::Position;
use crate::mvcc::leaf::{HistoryVisitor, Revisions, WalkCursor};
use crate::mvcc::tree::Tree;
use crate::mvcc::usage::Usage;
use crate::mvcc::version::Version;
use crate::ops::range::SizeLimit;
use crate::shared::{Holder, Shared, Versions};
use crate::values::ValueSize;

/// The number of changes that one step visits, and of versions that it frees.
const STEP_VERSIONS: usize = 128;

/// The progress of the eviction. [`Versions::evicted`] is the revision through which it is done.
#[derive(Debug, Default)]
pub(crate) struct Evictor {
    /// The revision through which the files have the values.
    target: i64,
    pass: Option<Pass>,
    /// The versions, with their values, that stubs have replaced in the tree. The history may still
    /// refer to them.
    replaced: Vec<Version>,
    /// False if no work remains, so that most commands need no lock for the eviction.
    is_busy: bool,
}

/// One pass over a range of revisions.
#[derive(Debug)]
struct Pass {
    revisions: Revisions,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    /// Visits the tree. The view delays a compaction, which would invalidate the cursor.
    Tree { cursor: WalkCursor, _view: Box<View> },
    /// Visits the changes with these numbers.
    History(Range<u64>),
}

impl Evictor {
    /// Schedules the eviction through the revision `target`, at which the store's files now end.
    pub(crate) fn schedule(&mut self, target: i64) {
        self.target = target;
        self.is_busy = true;
    }

    /// Returns whether flushed values may still be in memory.
    pub(crate) fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Abandons the current pass. The next one begins at [`Versions::evicted`] again.
    pub(crate) fn restart(&mut self) {
        self.pass = None;
    }

    /// Evicts or frees a bounded number of versions. Returns whether more work may remain.
    pub(crate) fn step(&mut self, shared: &Arc<Shared>) -> bool {
        if !self.is_busy {
            return false;
        }

        if let Some(pass) = self.pass.take() {
            self.pass = self.advance(shared, pass);
        } else if self.replaced.is_empty() {
            self.pass = self.begin(shared);
            self.is_busy = self.pass.is_some();
        } else {
            self.free_replaced(shared);
        }
        self.is_busy
    }

    /// Starts a pass over the revisions that are flushed but not evicted, if there are any.
    fn begin(&mut self, shared: &Arc<Shared>) -> Option<Pass> {
        // Free the list's buffer, which would otherwise keep the size of the largest flush.
        self.replaced = Vec::new();

        let after = shared.read().evicted;
        if self.target <= after {
            return None;
        }

        // Skip the compacted versions. The flush may not have written their values, so a stub could
        // not be loaded.
        let no_limit = SizeLimit::new(usize::MAX);
        let view = View::new(Arc::clone(shared), &shared.read(), no_limit, Holder::Store);
        let revisions =
            Revisions { after, through: self.target, compacted: view.status().compacted };
        Some(Pass {
            revisions,
            phase: Phase::Tree { cursor: WalkCursor::default(), _view: Box::new(view) },
        })
    }

    /// Runs one step of a pass. Returns the pass, unless it has ended.
    fn advance(&mut self, shared: &Shared, mut pass: Pass) -> Option<Pass> {
        let mut versions = shared.write();

        match &mut pass.phase {
            Phase::Tree { cursor, .. } => {
                // Collect the next flushed versions, and then replace them with stubs. The tree
                // cannot change during the walk, which borrows it.
                let mut flushed = Flushed { shared, versions: Vec::new() };
                let next = versions.tree.walk(cursor, &pass.revisions, &mut flushed);
                for version in flushed.versions {
                    self.evict(&mut versions, version, shared.inline_bytes_max);
                }

                // Select all changes from the first evicted revision to the end of the history. A
                // later change may refer to an evicted version as its previous one.
                let first = Position::start_of(pass.revisions.after + 1);
                let numbers = versions.history.numbers_from(first);

                // Release the lock before changing the phase. That drops the view, which may take
                // the lock itself and would deadlock.
                drop(versions);
                match next {
                    Some(next) => *cursor = next,
                    None => pass.phase = Phase::History(numbers),
                }
            }
            Phase::History(numbers) => {
                // Put the stubs into the history too. A value is freed only once neither the tree
                // nor the history refers to it.
                let Versions { tree, history, .. } = &mut *versions;
                let stub_of = |version: &Version| find_stub(tree, version, shared.inline_bytes_max);
                history.replace_versions(numbers, STEP_VERSIONS, stub_of);

                if numbers.is_empty() {
                    versions.evicted = pass.revisions.through;
                    return None;
                }
            }
        }

        Some(pass)
    }

    /// Replaces one version in the tree with its stub.
    fn evict(&mut self, versions: &mut Versions, version: Version, inline_bytes_max: usize) {
        // Keep the value in memory if its file is damaged. This may be the only intact copy, from
        // which a checkpoint repairs the file.
        if !versions.files.is_intact_at(version.revision()) {
            return;
        }

        let key = version.key_bytes();
        let stub = version.to_stub();
        let stub_usage = Usage::of(key, &stub);
        let freed = ValueSize { bytes: 0, ..ValueSize::of(&version, inline_bytes_max) };

        versions.files.add_stub(&stub);
        let is_live = versions.tree.edit(key, |leaf| leaf.replace(key, stub));

        let status = &mut versions.status;
        let whole_usage = Usage::of(key, &version);
        status.usage.values = status.usage.values + stub_usage - whole_usage;
        status.large -= freed;
        if is_live {
            status.usage_live = status.usage_live + stub_usage - whole_usage;
            status.large_live -= freed;
        }

        self.replaced.push(version);
    }

    /// Frees some replaced versions, and accounts for those that responses or watchers still hold.
    fn free_replaced(&mut self, shared: &Shared) {
        let rest = self.replaced.len().saturating_sub(STEP_VERSIONS);
        shared.retained.keep_shared(self.replaced.split_off(rest));

        if self.replaced.is_empty() {
            shared.retained.sweep();
        }
    }
}

fn is_evictable(version: &Version, inline_bytes_max: usize) -> bool {
    !version.is_stub() && version.is_large(inline_bytes_max)
}

/// Returns the stub that has replaced a whole version in the tree, if any.
fn find_stub(tree: &Tree, version: &Version, inline_bytes_max: usize) -> Option<Version> {
    if !is_evictable(version, inline_bytes_max) {
        return None;
    }
    tree.find(version).filter(|stored| stored.is_stub()).cloned()
}

/// A visitor that collects the versions whose large values are still in memory.
struct Flushed<'a> {
    shared: &'a Shared,
    versions: Vec<Version>,
}

impl HistoryVisitor for Flushed<'_> {
    fn key(&mut self, _key: &[u8], _versions: usize) {}

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        if is_evictable(version, self.shared.inline_bytes_max) {
            self.versions.push(version.clone());
        }
        ControlFlow::Continue(())
    }
}
