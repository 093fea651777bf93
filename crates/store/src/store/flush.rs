//! The store's part in a checkpoint: it hands out the new value files, and later adopts them.

use std::io;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_codec::{NewValueFiles, ValueFile};

use super::evict::Evictor;
use crate::mvcc::leaf::{HistoryVisitor, Revisions};
use crate::mvcc::version::Version;
use crate::shared::Walk;
use crate::shared::load::Loader;
use crate::snapshot::value_files;
use crate::values::files::{LostValue, ValueFiles};
use crate::values::format::new_file;
use crate::values::spool::{MemorySpool, Spool};
use crate::values::{ValueLimits, plan};
use crate::{RestoreError, Snapshot, Store, View};

/// The large values that are in memory because checkpoints or evictions have not kept up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushBacklog {
    /// The size of these values in bytes, excluding one flush that is in progress.
    pub bytes: u64,
    /// The size of an ordinary flush: [`crate::ValueLimits::unflushed_bytes_max`].
    pub flush_bytes: u64,
}

/// The progress of a store's large values from the memory into files.
#[derive(Debug, Default)]
pub(crate) struct Flushes {
    pub(crate) evictor: Evictor,
    /// True if the store has any value file. The shared list of files shows that too, but each
    /// command can read this flag without taking the lock.
    has_files: bool,
    /// True if the store's files are those of the member's newest checkpoint.
    has_durable_files: bool,
    /// The copies from peers, which the next checkpoint may use for a repair.
    spares: Vec<ValueFile>,
    /// The spool for temporary files. It is `None` for a member's store, and for a store that keeps
    /// all values in memory.
    spool: Option<Arc<dyn Spool>>,
}

impl Flushes {
    /// Resets the progress for a restored state, whose files end at the revision `through`.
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

    /// Returns the store's value files. A snapshot of the current state can use them for the values
    /// that they cover.
    pub fn value_files(&self) -> Vec<ValueFile> {
        self.shared.read().files.handles()
    }

    /// Returns whether the large values in memory have reached their limit, and need a checkpoint.
    pub fn wants_flush(&self) -> bool {
        self.shared.value_limits().unflushed_bytes_max <= self.unflushed_bytes()
    }

    /// Returns the backlog of large values. A caller may wait for the backlog to shrink, which
    /// needs no further commands: only the next checkpoint and the end of the eviction.
    pub fn flush_backlog(&self) -> FlushBacklog {
        let flush_bytes = self.shared.value_limits().unflushed_bytes_max;
        let mut bytes = self.unflushed_bytes();

        // Also count the flushed values that are not evicted yet. An eviction visits all changes,
        // so it can fall behind, for example after a huge delete. The values of many flushes could
        // then pile up in memory unnoticed.
        if self.flushes.evictor.is_busy() {
            bytes = bytes.max(self.status().large.memory.saturating_sub(flush_bytes));
        }

        FlushBacklog { bytes, flush_bytes }
    }

    /// Returns the files that a checkpoint must write, for the result of [`Self::checkpoint`].
    pub fn flush(&mut self, snapshot: &Snapshot) -> NewValueFiles {
        self.on_flush();

        if self.flushes.has_durable_files {
            value_files::for_checkpoint(
                snapshot.shared_view(),
                std::mem::take(&mut self.flushes.spares),
            )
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

    /// Moves the large values to the spool, if there is one and they need too much memory. Also
    /// removes compacted values from the files. A store that applies a log outside a member calls
    /// this instead of taking checkpoints.
    ///
    /// # Errors
    /// Fails if the spool fails.
    pub fn spill(&mut self) -> io::Result<()> {
        let Some(spool) = self.flushes.spool.clone().filter(|_| self.wants_flush()) else {
            return Ok(());
        };

        self.remove_garbage(&*spool)?;
        self.flush_to(&*spool)
    }

    /// Moves all large values into intact files of `spool`. `is_own` recognizes the files that this
    /// spool already has. The other files are copied and released one at a time, which needs little
    /// extra space.
    ///
    /// # Errors
    /// Fails if the spool fails, or if any value is unreadable.
    pub fn settle(
        &mut self,
        spool: &dyn Spool,
        is_own: impl Fn(&ValueFile) -> bool,
    ) -> io::Result<()> {
        // Read every large value first. A file that is kept unchanged could otherwise lack a value
        // without anyone noticing.
        if let Some(LostValue { key, revision }) = self.reader().view().find_lost_values().first() {
            let key = key.escape_ascii();
            let text = format!("the value of {key} at revision {revision} is unreadable");
            return Err(io::Error::other(text));
        }
        self.remove_garbage(spool)?;

        // Copy each file that belongs to another spool, is damaged, or ends after the current
        // revision. A flush begins after the last file, so it would skip any future revisions that
        // a file covers.
        let revision = self.status().revision;
        for number in (0..self.value_files().len()).rev() {
            let file = self.value_files().swap_remove(number);
            let through = file.through.cast_signed();
            if is_own(&file) && !file.body.is_damaged() && through <= revision {
                continue;
            }

            let after = self.shared.read().files.start_of(number);
            let copy = self.copy_range(spool, after, through.min(revision))?;
            self.replace_files(number..number + 1, copy)?;
        }

        self.flush_to(spool)
    }

    /// Writes the values that no file has yet, and evicts them.
    fn flush_to(&mut self, spool: &dyn Spool) -> io::Result<()> {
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

    /// Rewrites the files with much garbage, as a member's checkpoints do. Each old file is
    /// released before the next one is written.
    fn remove_garbage(&mut self, spool: &dyn Spool) -> io::Result<()> {
        while self.free_step() {}

        let versions = self.shared.read();
        let mut usages = versions.files.usages(versions.evicted);
        for (number, usage) in usages.iter_mut().enumerate() {
            // Skip a file that has another open handle. It cannot be deleted yet, so a rewrite
            // would only use more space.
            usage.is_settled &= Arc::strong_count(&versions.files.get(number).body) == 1;
        }
        drop(versions);

        // Lift the limit on the copied bytes, because no command waits for these rewrites.
        let limits = ValueLimits { unflushed_bytes_max: u64::MAX, ..self.shared.value_limits() };

        // Replace the runs from the last to the first, so that the numbers of the remaining files
        // stay valid.
        for run in plan::rewrites(&usages, &limits).into_iter().rev() {
            let view = Arc::new(self.reader().view());
            let old = view.context().files();
            let live = run.clone().filter(|number| 0 < usages[*number].live_bytes).collect();

            match spool.write(value_files::rewrite(
                &view,
                &old,
                run.clone(),
                live,
                limits.block_bytes,
            )) {
                Ok(file) => self.replace_files(run, Some(file))?,
                // Keep a damaged file that cannot be rewritten, because its intact blocks are still
                // readable.
                Err(_) if run.clone().any(|number| old.get(number).body.is_damaged()) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes one file with the readable values of a range of revisions, unless the range is empty.
    fn copy_range(
        &self,
        spool: &dyn Spool,
        after: i64,
        through: i64,
    ) -> io::Result<Option<ValueFile>> {
        if through <= after {
            return Ok(None);
        }

        let view = Arc::new(self.reader().view());
        let versions = value_files::large_versions(&view, after, through);
        let mut loader = Loader::for_scan();
        let load = move |version: Version| Ok(loader.load_in(&view.context(), &version)?);

        let block_bytes = self.shared.value_limits().block_bytes;
        spool.write(new_file(after, through, versions.map(load), block_bytes)).map(Some)
    }

    fn replace_files(&mut self, numbers: Range<usize>, new: Option<ValueFile>) -> io::Result<()> {
        let mut files = self.value_files();
        files.splice(numbers, new);
        self.flushes.has_durable_files = false;
        Ok(self.switch_to(files)?)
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

        // Carry the live bytes over from the old files, or else count them again. A checkpoint
        // drops the content of a file without live bytes, so a count that is too low could lose
        // values.
        let has_inherited = new.inherit_live_bytes(&old);
        if !has_inherited {
            count_stubs(&self.reader().view(), &new);
        }

        // If the new files end earlier than the old ones, mark the later revisions as not evicted.
        // Otherwise their values would stay in memory after the next flush.
        let mut versions = self.shared.write();
        versions.evicted = versions.evicted.min(new.through());
        let is_shorter = new.through() < old.through();
        let repaired = old.first_repaired(&new);

        // Repeat the eviction from the first repaired file on. Its values were kept in memory while
        // it was damaged.
        if let Some(after) = repaired {
            versions.evicted = versions.evicted.min(after);
        }

        self.flushes.has_files = !new.is_empty();
        self.flushes.evictor.schedule(new.through());
        versions.files = Arc::new(new);
        drop(versions);

        // If `evicted` may have been lowered above, abandon a running eviction pass. It would end
        // by raising `evicted` again, without having visited the earlier revisions. This must
        // follow the unlock, because dropping the pass drops its view, which may take the lock.
        if is_shorter || repaired.is_some() {
            self.flushes.evictor.restart();
        }
        Ok(())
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
