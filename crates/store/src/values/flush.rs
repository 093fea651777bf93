//! The store's part in a checkpoint: it hands out the new value files, and later adopts them.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_codec::{NewValueFiles, ValueFile};

use super::evict::Evictor;
use super::files::{LostValue, ValueFiles};
use super::load::Loader;
use super::spool::{MemorySpool, Spool};
use super::{ValueSize, write};
use crate::mvcc::Walk;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::records::LargeVersions;
use crate::mvcc::version::Version;
use crate::{RestoreError, Snapshot, Store, View};

/// The large values that are in memory because checkpoints or evictions have not kept up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushBacklog {
    /// Their size in bytes, without the one flush that may always be in progress.
    pub bytes: u64,
    /// The size of an ordinary flush: [`crate::ValueLimits::unflushed_bytes_max`].
    pub flush_bytes: u64,
}

/// The progress of a store's large values from the memory into files.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    pub(crate) evictor: Evictor,
    /// True if the store has any file. The writer asks that for each command, without a lock.
    has_files: bool,
    /// True if the store's files are those of the member's newest checkpoint.
    has_durable_files: bool,
    /// The copies from peers, which the next checkpoint may use for a repair.
    spares: Vec<ValueFile>,
    /// The spool, unless the store belongs to a member or must fit into the memory.
    spool: Option<Arc<dyn Spool>>,
}

impl Flushes {
    /// Starts over for a restored state, whose files end at the revision `through`.
    pub(crate) fn reset(&mut self, through: i64, has_durable_files: bool) {
        *self = Self { has_durable_files, spool: self.spool.take(), ..Self::default() };
        self.has_files = 0 < through;
        self.evictor.schedule(through);
    }
}

impl Store {
    /// Sets the spool for [`Self::spill`], and for the values of a restored backup.
    #[must_use]
    pub fn with_spool(mut self, spool: Arc<dyn Spool>) -> Self {
        self.flushes.spool = Some(spool);
        self
    }

    /// Returns the store's spool. Without one, files are kept in memory.
    pub fn spool(&self) -> Arc<dyn Spool> {
        self.flushes.spool.clone().unwrap_or_else(|| Arc::new(MemorySpool))
    }

    /// Returns whether any value may be in a file.
    pub fn has_files(&self) -> bool {
        self.flushes.has_files
    }

    /// Returns the store's value files. They can also serve a snapshot of the current state.
    pub fn value_files(&self) -> Vec<ValueFile> {
        self.shared.read().files.handles()
    }

    /// Returns whether the large values in memory have reached their limit, and need a checkpoint.
    pub fn wants_flush(&self) -> bool {
        self.shared.value_limits().unflushed_bytes_max <= self.unflushed_bytes()
    }

    /// Returns the backlog of large values. It needs no further command to shrink: the start of the
    /// next checkpoint and the end of the eviction remove it.
    pub fn flush_backlog(&self) -> FlushBacklog {
        let flush_bytes = self.shared.value_limits().unflushed_bytes_max;
        let mut bytes = self.unflushed_bytes();

        // An eviction visits all changes, so it falls behind after a huge delete, for example.
        // The values of any number of flushes could then pile up in memory.
        if self.flushes.evictor.is_busy() {
            bytes = bytes.max(self.status().large.memory.saturating_sub(flush_bytes));
        }

        FlushBacklog { bytes, flush_bytes }
    }

    /// Returns the files that a checkpoint must write, for the result of [`Self::checkpoint`].
    pub fn flush(&mut self, snapshot: &Snapshot) -> NewValueFiles {
        self.on_flush();

        if self.flushes.has_durable_files {
            write::for_checkpoint(snapshot.shared_view(), std::mem::take(&mut self.flushes.spares))
        } else {
            snapshot.value_files(0)
        }
    }

    /// Switches to the `files` of the member's newest checkpoint, and begins to evict their values.
    /// `spares` are copies from peers, with which the next checkpoint may repair damaged files.
    ///
    /// This reads the tables of the new files.
    ///
    /// # Errors
    /// Fails if the files leave a gap. The store is then unchanged.
    pub fn adopt(
        &mut self,
        files: Vec<ValueFile>,
        spares: Vec<ValueFile>,
    ) -> Result<(), RestoreError> {
        self.switch_to(files)?;
        self.flushes.has_durable_files = true;
        self.flushes.spares = spares;
        Ok(())
    }

    /// Moves the large values to the spool, if there is one and they need too much memory. It
    /// replaces the checkpoints for a store that applies a log outside a member.
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn spill(&mut self) -> io::Result<()> {
        let Some(spool) = self.flushes.spool.clone().filter(|_| self.wants_flush()) else {
            return Ok(());
        };
        self.on_flush();

        let old = Arc::clone(&self.shared.read().files);
        let mut files = old.handles();
        for file in self.snapshot().value_files(old.through()) {
            files.push(spool.write(file)?);
        }

        self.switch_to(files)?;
        self.flushes.has_durable_files = false;
        while self.free_step() {}
        Ok(())
    }

    fn unflushed_bytes(&self) -> u64 {
        self.shared.unflushed_bytes.load(Ordering::Relaxed)
    }

    fn on_flush(&mut self) {
        self.shared.unflushed_bytes.store(0, Ordering::Relaxed);
    }

    /// Replaces the store's value files, and schedules the eviction of their values.
    fn switch_to(&mut self, files: Vec<ValueFile>) -> Result<(), RestoreError> {
        let old = Arc::clone(&self.shared.read().files);
        let new = old.reopen(files)?;

        // A file without live bytes is replaced by an empty one, so a low count could lose values.
        let has_inherited = new.inherit_live_bytes(&old);
        if !has_inherited {
            count_stubs(&self.reader().view(), &new);
        }

        // If the new files end earlier, the revisions after them need another eviction later.
        let mut versions = self.shared.write();
        versions.evicted = versions.evicted.min(new.through());
        let is_shorter = new.through() < old.through();
        let repaired = old.first_repaired(&new);

        // The values of a damaged file have stayed in memory, and may leave it after the repair.
        if let Some(after) = repaired {
            versions.evicted = versions.evicted.min(after);
        }

        self.flushes.has_files = !new.is_empty();
        self.flushes.evictor.schedule(new.through());
        versions.files = Arc::new(new);
        drop(versions);

        // A running pass would end by marking those revisions as evicted. It owns a view, so it
        // must be dropped outside the lock.
        if is_shorter || repaired.is_some() {
            self.flushes.evictor.restart();
        }
        Ok(())
    }
}

impl View {
    /// Returns the length of the readable large values in consecutive ranges of revisions. The
    /// ranges begin at the first revision, and `ends` has the last revision of each. This visits
    /// all versions, but reads no file.
    pub fn large_bytes_by_range(&self, ends: &[i64]) -> Vec<u64> {
        let context = self.context();
        let inline_bytes_max = context.shared.inline_bytes_max;
        let mut visitor = RangeSums { ends, inline_bytes_max, sums: vec![0; ends.len()] };

        let compacted = self.status().compacted;
        let mut walk = Walk::new(Revisions { after: 0, through: self.revision(), compacted });
        while context.walk(&mut walk, &mut visitor) {}
        visitor.sums
    }

    /// Reads all large values, and returns the versions for which that fails, in revision order.
    pub fn find_lost_values(&self) -> Vec<LostValue> {
        let context = self.context();
        let mut versions = LargeVersions::new(&context, 0, self.revision());
        let mut loader = Loader::for_scan();

        let all = std::iter::from_fn(|| versions.next(&context));
        let lost = all.filter(|version| loader.load_in(&context, version).is_err());
        lost.map(|version| LostValue::of(&version)).collect()
    }
}

/// A visitor that sums the lengths of the large values in each range of revisions.
struct RangeSums<'a> {
    ends: &'a [i64],
    inline_bytes_max: usize,
    sums: Vec<u64>,
}

impl HistoryVisitor for RangeSums<'_> {
    fn key(&mut self, _key: &[u8], _versions: usize) {}

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        let range = self.ends.partition_point(|end| *end < version.revision());
        if let Some(sum) = self.sums.get_mut(range) {
            *sum += ValueSize::of(version, self.inline_bytes_max).bytes;
        }
        ControlFlow::Continue(())
    }
}

/// Adds all stubs in the tree to the live bytes of `files`, including those that are not freed yet.
fn count_stubs(view: &View, files: &ValueFiles) {
    let mut walk = Walk::new(Revisions { after: 0, through: view.revision(), compacted: -1 });
    while view.context().walk(&mut walk, &mut StubCounter { files }) {}
}

struct StubCounter<'a> {
    files: &'a ValueFiles,
}

impl HistoryVisitor for StubCounter<'_> {
    fn key(&mut self, _key: &[u8], _versions: usize) {}

    fn version(&mut self, version: &Version) -> ControlFlow<()> {
        if version.is_stub() {
            self.files.add_stub(version);
        }
        ControlFlow::Continue(())
    }
}
