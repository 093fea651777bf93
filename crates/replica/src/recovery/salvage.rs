//! Access to whatever is left in the directory of a stopped member.
//!
//! No data is changed, so the directory remains available for a better attempt.

use std::error::Error;
use std::fmt;
use std::sync::Arc;

use quorate_log::{
    Block, Disk, DiskFile, Entry, FileId, Identity, RawBody, Salvage, SnapshotFile, deltas,
    snapshots,
};
use quorate_raft::{EntryId, Index};

use crate::checkpoint::compression::{decompress, decompress_remains, is_unescaped};
use crate::checkpoint::meta::{DeltaInfo, Meta};
use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::values::StoredValueFile;
use crate::error::OpenError;
use crate::marker::SUPERSEDED;
use crate::membership::Members;
use crate::recovery::check_versions;
use crate::state_machine::{DeltaReader, RawStateMachine, ValueFile};
use crate::version::Version;

/// The directory of a stopped member. No member can start there while this exists.
pub struct StoppedMember<D: Disk> {
    /// The identity of the directory.
    pub identity: Identity,
    /// One line for each damaged file that was noticed. Another file may have the same data.
    pub damage: Vec<String>,
    disk: D,
    log: Salvage<D>,
    /// The last entries of the snapshot files, newest first.
    snapshots: Vec<EntryId>,
    /// The deltas and value files, newest first.
    files: Vec<FileId>,
    _lock: D::Lock,
}

impl<D: Disk> StoppedMember<D> {
    /// Opens a directory. `supported` is the newest version that this program supports.
    ///
    /// # Errors
    /// Fails if the member is running, or if the directory has no data or needs a later program.
    pub fn open(disk: D, supported: Version) -> Result<Self, OpenError> {
        let identity = Salvage::identity(&disk)?;
        let identity = identity.ok_or_else(|| OpenError::NoData { path: disk.path_of("") })?;

        // Lock the directory, because a running member would replace the files while they are read.
        let lock = Salvage::lock(&disk)?;
        let found = snapshots(&disk, identity)?;
        check_versions(&found, supported)?;
        let snapshots = found.iter().map(|found| found.last_included).collect();

        let mut files = deltas(&disk).map_err(std::io::Error::from)?;
        files.reverse();

        let log = Salvage::open(disk.clone(), identity)?;
        let mut damage = log.damage.clone();
        if disk.open(SUPERSEDED).is_ok() {
            damage.push("the directory is an old copy, or is otherwise superseded".to_owned());
        }
        Ok(Self { identity, damage, disk, log, snapshots, files, _lock: lock })
    }

    /// Restores an intact checkpoint from which the log leads to the newest one, and returns its
    /// last entry. `machine` must be in its initial state, which is the checkpoint before entry 1.
    pub fn restore(&mut self, machine: &mut impl RawStateMachine) -> Option<EntryId> {
        for checkpoint in self.starting_points() {
            match self.restore_at(checkpoint, machine) {
                Ok(()) => return Some(checkpoint),
                Err(cause) => self.damage.push(cause.to_string()),
            }
        }
        self.leads_to_newest(EntryId::ZERO).then_some(EntryId::ZERO)
    }

    /// Returns the checkpoint that has lost the least, if [`Self::restore`] has found none.
    pub fn best_damaged_checkpoint(&self) -> EntryId {
        // Prefer a checkpoint whose snapshot file is intact. The deltas of other checkpoints can
        // replace damaged deltas, but the rest of the state is only in the snapshot file.
        let has_head = |checkpoint: &EntryId| {
            let file = SnapshotFile::open_id(&self.disk, self.identity, (*checkpoint).into());
            file.is_ok_and(|file| file.verify().is_ok())
        };
        self.starting_points().into_iter().find(has_head).unwrap_or_else(|| self.newest())
    }

    /// Returns the head of a checkpoint. Nothing is verified, and unreadable parts are zeros.
    pub fn head(&self, checkpoint: EntryId) -> Option<DeltaReader> {
        Some(Box::new(self.raw_body(checkpoint.into())?))
    }

    /// Returns the deltas of a checkpoint and of all earlier ones, with zeros for unreadable parts.
    pub fn deltas(&self, checkpoint: EntryId) -> impl Iterator<Item = DeltaReader> {
        let ids = self.files_through(checkpoint.index).filter(|id| id.chain != FileId::VALUES);
        ids.filter_map(|id| self.delta_remains(id))
    }

    /// Returns the value files that were written up to the entry `last`, newest first.
    ///
    /// # Errors
    /// Fails if the process may open no more files.
    pub fn value_files(&self, last: Index) -> Result<Vec<ValueFile>, OpenError> {
        let mut files = Vec::new();
        for id in self.files_through(last).filter(|id| id.chain == FileId::VALUES) {
            let FileId { last_included, after, chain, through } = id;
            let after = after.unwrap_or(0);
            let info = DeltaInfo { chain, last_included, after, through, file_bytes: 0 };

            let file = StoredValueFile::open(&self.disk, self.identity, info);
            files.push(Arc::new(file.map_err(|_| OpenError::Descriptors)?).handle());
        }
        Ok(files)
    }

    /// Returns the members of the newest checkpoint up to `last` whose metadata is intact.
    pub fn members(&self, last: Index) -> Option<Members> {
        self.snapshots.iter().filter(|id| id.index <= last).find_map(|id| {
            let file = SnapshotFile::open_id(&self.disk, self.identity, (*id).into()).ok()?;
            Some(Meta::decode(file.meta())?.members().clone())
        })
    }

    /// Returns the readable entries after a checkpoint, in order. They may have gaps.
    pub fn entries_after(&self, checkpoint: EntryId) -> impl Iterator<Item = Entry> {
        // Return no entries if the log conflicts with the checkpoint. The member then stopped after
        // it had received a peer's checkpoint, but before it reset its outdated log.
        let is_obsolete = self.conflicts_with_log(checkpoint);
        let records = self.log.read(checkpoint.index.next()).take_while(move |_| !is_obsolete);

        let entries = |blocks: Vec<Block>| Vec::from_iter(blocks.iter().flat_map(Block::entries));
        records.filter_map(Result::ok).flat_map(entries)
    }

    /// Returns the last readable entry before each gap in the log after which the term differs. The
    /// lost records may have replaced that entry, and some before it, with those of a later leader.
    pub fn unconfirmed(&self) -> &[Index] {
        &self.log.unconfirmed
    }

    /// Returns the last index that the directory is known to have held.
    pub fn last_index(&self) -> Index {
        let newest = self.newest();
        if self.conflicts_with_log(newest) {
            return newest.index;
        }
        newest.index.max(self.log.last_index)
    }

    /// Returns whether entries after [`Self::last_index`] may be lost.
    pub fn may_lack_end(&self) -> bool {
        let is_old_copy = self.disk.open(SUPERSEDED).is_ok();
        self.log.may_lack_end || self.log.last_index < self.newest().index || is_old_copy
    }

    /// Returns the last entry of the newest checkpoint, even if its snapshot file is gone.
    fn newest(&self) -> EntryId {
        let newest = self.snapshots.first().copied().unwrap_or(EntryId::ZERO);
        if self.has_entries(newest.index, self.log.last_index) {
            return newest;
        }

        // Look for a later checkpoint of which only deltas remain. Ignore the deltas beyond the end
        // of the log, because they belong to an unfinished download.
        let written = self.files_through(self.log.last_index).map(|id| id.last_included);
        let mut complete = written.filter(|id| id.term != EntryId::ZERO.term);
        let without_head = complete.next().filter(|id| !self.has_entries(newest.index, id.index));
        without_head.unwrap_or(newest)
    }

    /// Returns the snapshots from which the log leads to the newest checkpoint, newest first.
    fn starting_points(&self) -> Vec<EntryId> {
        self.snapshots.iter().copied().filter(|id| self.leads_to_newest(*id)).collect()
    }

    fn leads_to_newest(&self, start: EntryId) -> bool {
        let newest = self.newest();
        start == newest
            || (self.has_entries(start.index, newest.index) && !self.conflicts_with_log(newest))
    }

    /// Returns whether all entries after `after`, up to `last`, are readable.
    fn has_entries(&self, after: Index, last: Index) -> bool {
        let ranges = self.log.ranges();
        last <= after || ranges.iter().any(|run| run.contains(&after.next()) && run.contains(&last))
    }

    fn conflicts_with_log(&self, entry: EntryId) -> bool {
        self.log.term_at(entry.index).is_some_and(|term| term != entry.term)
    }

    fn restore_at(
        &self,
        checkpoint: EntryId,
        machine: &mut impl RawStateMachine,
    ) -> Result<(), Box<dyn Error>> {
        let file = SnapshotFile::open_id(&self.disk, self.identity, checkpoint.into())?;
        Ok(StoredCheckpoint::open(&self.disk, self.identity, file)?.restore(machine)?)
    }

    fn files_through(&self, last: Index) -> impl Iterator<Item = FileId> {
        self.files.iter().copied().filter(move |id| id.last_included.index <= last)
    }

    fn delta_remains(&self, id: FileId) -> Option<DeltaReader> {
        // The tolerant reader finds nothing in an unescaped delta, so use the strict one instead.
        if is_unescaped(self.raw_body(id)?)
            && let Ok(file) = SnapshotFile::open_id(&self.disk, self.identity, id)
            && file.verify().is_ok()
        {
            return Some(decompress(file.reader()));
        }
        Some(Box::new(decompress_remains(self.raw_body(id)?)))
    }

    fn raw_body(&self, id: FileId) -> Option<RawBody<D::File>> {
        let file = self.disk.open(&id.name()).ok()?;
        let file_bytes = file.length().ok()?;
        Some(RawBody::new(file, file_bytes))
    }
}

impl<D: Disk> fmt::Debug for StoppedMember<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StoppedMember").field("identity", &self.identity).finish_non_exhaustive()
    }
}
