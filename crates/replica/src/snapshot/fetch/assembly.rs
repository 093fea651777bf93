//! Completes a peer's snapshot file with segments.
//!
//! All members have the same history, so a local segment can replace a peer's segments for the
//! revisions that it covers. This includes the segments of an interrupted transfer.
//!
//! **Invariant.** The peer's snapshot file never gets a final name. Once all segments are durable,
//! this member writes a copy that lists its own choice of segments.

use std::io;
use std::sync::Arc;

use quorate_log::{Disk, Identity, SnapshotDownload, SnapshotError, SnapshotFile, segments};
use quorate_raft::EntryId;

use crate::snapshot::job::write;
use crate::snapshot::meta::{Meta, SegmentInfo};
use crate::snapshot::stored::{Segment, Segments, StoredCheckpoint, invalid_meta};

/// The state of a transfer after one file was received.
#[derive(Debug)]
pub enum Fetched<D: Disk> {
    /// The checkpoint is complete and durable.
    Complete(StoredCheckpoint<D>),
    /// Another segment must be fetched.
    Incomplete(Box<Assembly<D>>),
}

/// A peer's checkpoint for which segments are still missing.
#[derive(Debug)]
pub struct Assembly<D: Disk> {
    disk: D,
    identity: Identity,
    /// The peer's snapshot file, which is open but no longer in the directory.
    file: SnapshotFile<D>,
    meta: Meta,
    /// The verified segments, which cover all revisions up to their end.
    chosen: Segments<D>,
    /// The unverified local segments, oldest first.
    local: Vec<Segment<D>>,
}

impl<D: Disk> Assembly<D> {
    /// Verifies a received snapshot file. Uses local segments for it if `reuses` is set.
    pub(crate) fn begin(
        disk: D,
        identity: Identity,
        download: SnapshotDownload<D>,
        reuses: bool,
    ) -> Result<Fetched<D>, SnapshotError> {
        let file = match download.check(identity) {
            Ok(file) => file,
            Err(error) => return Err(download.reject(error)),
        };
        let Some(meta) = Meta::decode(file.meta()).filter(|meta| !meta.segments.is_empty()) else {
            return Ok(Fetched::Complete(download.finish(identity)?.into()));
        };
        // A later transfer must not resume this file. Another sender's file for the same entry may
        // have the same size, but list other segments.
        download.discard()?;
        let mut ids = segments(&disk)?;
        // A later segment may lack versions that were not yet compacted at the snapshot's entry.
        ids.retain(|id| reuses && id.point.index <= file.point().index);
        let local = ids.into_iter().filter_map(|id| Segment::open(&disk, identity, id).ok());
        let (local, chosen) = (local.collect(), Segments(Vec::new()));
        Box::new(Self { disk, identity, file, meta, chosen, local }).advance()
    }

    pub(crate) fn point(&self) -> EntryId {
        self.file.point()
    }

    /// Returns the number of the peer's segment that is needed next, or `None` if none is needed.
    #[must_use]
    pub fn missing_number(&self) -> Option<u32> {
        self.missing().map(|(number, _)| number)
    }

    pub(crate) fn missing(&self) -> Option<(u32, SegmentInfo)> {
        let covered = self.chosen.revision();
        (1..).zip(self.meta.segments.iter().copied()).find(|(_, info)| covered < info.through)
    }

    /// Verifies and adds the segment that was missing.
    pub(crate) fn add(
        mut self: Box<Self>,
        download: SnapshotDownload<D>,
    ) -> Result<Fetched<D>, SnapshotError> {
        let id = download.id();
        download.finish(self.identity)?;
        let segment = Segment::open(&self.disk, self.identity, id)?;
        if !segment.info.continues(self.chosen.revision()) {
            return Err(invalid_meta(&self.disk, &segment.file));
        }
        self.chosen.push(segment);
        self.advance()
    }

    fn advance(mut self: Box<Self>) -> Result<Fetched<D>, SnapshotError> {
        while self.missing().is_some() {
            let covered = self.chosen.revision();
            let Some(at) = self.local.iter().rposition(|one| one.info.continues(covered)) else {
                return Ok(Fetched::Incomplete(self));
            };
            let segment = self.local.remove(at);
            if segment.file.verify().is_ok() {
                self.chosen.push(segment);
            }
        }
        let file = self.disk.path_of(self.file.name());
        let finished = self.finish().map_err(|error| SnapshotError::Io { file, offset: 0, error });
        finished.map(Fetched::Complete)
    }

    fn finish(self) -> io::Result<StoredCheckpoint<D>> {
        // The writer of a local segment may have stopped before it synced the directory.
        self.disk.sync_dir()?;
        let meta = Meta { segments: self.chosen.infos(), ..self.meta }.encode();
        let mut body = self.file.reader();
        let copy = Box::new(move |out: &mut dyn io::Write| io::copy(&mut body, out).map(drop));
        let file = write(&self.disk, self.identity, self.file.point(), &meta, copy)?;
        Ok(StoredCheckpoint { file: Arc::new(file), segments: self.chosen })
    }
}
