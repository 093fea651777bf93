//! Checkpoints on disk: a snapshot file, and the segments that it lists
//! (docs/internals/snapshots.md).
//!
//! **Invariants.** A segment is immutable, and is durable before any snapshot file lists it. It is
//! removed only after the last snapshot file that lists it. A repair may replace it atomically with
//! a segment of the same revisions.

use std::io;
use std::sync::{Arc, Weak};

use quorate_log::{
    Disk, FileId, Identity, SnapshotDamage, SnapshotError, SnapshotFile, prune, prune_segments,
    snapshots,
};
use quorate_raft::{EntryId, Index};

use crate::snapshot::meta::{Meta, SegmentInfo};
use crate::state_machine::{SegmentReader, StateMachine};

/// A durable snapshot file with its segments.
#[derive(Clone, Debug)]
pub struct StoredCheckpoint<D: Disk> {
    pub(crate) file: Arc<SnapshotFile<D>>,
    pub(crate) segments: Segments<D>,
}

impl<D: Disk> From<SnapshotFile<D>> for StoredCheckpoint<D> {
    /// Returns a checkpoint without segments.
    fn from(file: SnapshotFile<D>) -> Self {
        Self { file: Arc::new(file), segments: Segments(Vec::new()) }
    }
}

impl<D: Disk> StoredCheckpoint<D> {
    /// Opens the segments that `file` lists.
    ///
    /// # Errors
    /// Fails if a segment is missing, or if its header or footer is damaged.
    pub fn open(
        disk: &D,
        identity: Identity,
        file: SnapshotFile<D>,
    ) -> Result<Self, SnapshotError> {
        let segments = listed(&file).into_iter().map(|one| Segment::open(disk, identity, one.id()));
        Ok(Self { file: Arc::new(file), segments: Segments(segments.collect::<Result<_, _>>()?) })
    }

    /// Returns the last entry that the checkpoint includes.
    #[must_use]
    pub fn point(&self) -> EntryId {
        self.file.point()
    }

    /// Returns the snapshot file, followed by the segments.
    pub fn files(&self) -> impl Iterator<Item = &Arc<SnapshotFile<D>>> {
        [&self.file].into_iter().chain(self.segments.0.iter().map(|segment| &segment.file))
    }

    /// Returns whether `file` is one of this checkpoint's open files.
    pub(crate) fn has_file(&self, file: &Weak<SnapshotFile<D>>) -> bool {
        self.files().any(|own| Arc::as_ptr(own) == file.as_ptr())
    }

    /// Returns the size of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.file.file_bytes() + self.segments.bytes()
    }

    /// Returns a segment by its number, which starts at 1, or the snapshot file for 0.
    pub(crate) fn numbered_file(&self, segment: u32) -> Option<&Arc<SnapshotFile<D>>> {
        self.files().nth(usize::try_from(segment).ok()?)
    }

    pub(crate) fn restore(&self, machine: &mut impl StateMachine) -> io::Result<()> {
        machine.restore_checkpoint(self.segments.readers(), &mut self.file.reader())
    }
}

/// The open segments of a checkpoint, oldest first. They stay readable after they are pruned.
#[derive(Clone, Debug)]
pub struct Segments<D: Disk>(pub(crate) Vec<Segment<D>>);

impl<D: Disk> Segments<D> {
    /// Returns the revision at which the segments end, or 0 without segments.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.last().map_or(0, |segment| segment.info.through)
    }

    /// Returns a verifying reader for each segment.
    #[must_use]
    pub fn readers(&self) -> Vec<SegmentReader> {
        self.0.iter().map(|segment| -> SegmentReader { Box::new(segment.file.reader()) }).collect()
    }

    /// Reads all segments and verifies their checksums.
    ///
    /// # Errors
    /// Fails if a segment is unreadable or damaged.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        self.0.iter().try_for_each(|segment| segment.file.verify())
    }

    /// Returns the size of the encoded history.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(|segment| segment.file.body_bytes()).sum()
    }

    pub(crate) fn infos(&self) -> Vec<SegmentInfo> {
        self.0.iter().map(|segment| segment.info).collect()
    }

    /// Appends a segment, and drops the segments that it makes redundant.
    pub(crate) fn push(&mut self, segment: Segment<D>) {
        self.0.retain(|earlier| earlier.info.after < segment.info.after);
        self.0.push(segment);
    }
}

/// An open segment. The metadata in its file is its last revision.
#[derive(Clone, Debug)]
pub(crate) struct Segment<D: Disk> {
    pub(crate) info: SegmentInfo,
    pub(crate) file: Arc<SnapshotFile<D>>,
}

impl<D: Disk> Segment<D> {
    pub(crate) fn open(disk: &D, identity: Identity, id: FileId) -> Result<Self, SnapshotError> {
        let file = SnapshotFile::open_id(disk, identity, id)?;
        let (Some(after), Ok(through)) = (id.after, file.meta().try_into()) else {
            return Err(invalid_meta(disk, &file));
        };
        let through = u64::from_le_bytes(through);
        let info = SegmentInfo { point: id.point, after, through, file_bytes: file.file_bytes() };
        Ok(Self { info, file: Arc::new(file) })
    }
}

/// Returns the error for a file whose metadata is invalid.
pub(crate) fn invalid_meta<D: Disk>(disk: &D, file: &SnapshotFile<D>) -> SnapshotError {
    let file = disk.path_of(file.name());
    SnapshotError::Damaged { file, offset: 0, what: SnapshotDamage::Meta, is_removed: false }
}

fn listed<D: Disk>(file: &SnapshotFile<D>) -> Vec<SegmentInfo> {
    Meta::decode(file.meta()).map(|meta| meta.segments).unwrap_or_default()
}

/// Removes the snapshot files before `keep`. Then removes each segment that was written before
/// entry `before`, if given, unless it is `in_use` or a remaining snapshot file lists it.
pub(crate) fn prune_checkpoints<D: Disk>(
    disk: &D,
    identity: Identity,
    keep: EntryId,
    before: Option<Index>,
    mut in_use: Vec<FileId>,
) -> io::Result<()> {
    prune(disk, keep)?;
    for file in snapshots(disk, identity)?.into_iter().filter_map(|found| found.file.ok()) {
        in_use.extend(listed(&file).iter().map(SegmentInfo::id));
    }
    prune_segments(disk, |id| {
        before.is_none_or(|before| id.point.index < before) && !in_use.contains(&id)
    })
}
