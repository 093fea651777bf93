//! Completes a peer's snapshot file with deltas.
//!
//! All members have the same history, so a local delta can replace a peer's deltas for the
//! revisions that it covers. This includes the deltas of an interrupted transfer. The chains are
//! completed one after the other.
//!
//! **Invariant.** The peer's snapshot file never gets a final name. Once all deltas are durable,
//! this member writes a copy that lists its own choice of deltas.

use std::io;
use std::sync::Arc;

use quorate_log::{Disk, Identity, SnapshotDownload, SnapshotError, SnapshotFile, deltas};
use quorate_raft::EntryId;

use crate::snapshot::job::write;
use crate::snapshot::meta::{DeltaInfo, Meta};
use crate::snapshot::stored::{Chains, Delta, StoredCheckpoint, invalid_meta};

/// The state of a transfer after one file was received.
#[derive(Debug)]
pub enum Fetched<D: Disk> {
    /// The checkpoint is complete and durable.
    Complete(StoredCheckpoint<D>),
    /// Another delta must be fetched.
    Incomplete(Box<Assembly<D>>),
}

/// A peer's checkpoint for which deltas are still missing.
#[derive(Debug)]
pub struct Assembly<D: Disk> {
    disk: D,
    identity: Identity,
    /// The peer's snapshot file, which is open but no longer in the directory.
    file: SnapshotFile<D>,
    meta: Meta,
    /// The verified deltas, which cover all revisions of each chain up to their end.
    chosen: Chains<D>,
    /// The unverified local deltas, oldest first.
    local: Vec<Delta<D>>,
}

impl<D: Disk> Assembly<D> {
    /// Verifies a received snapshot file. Uses local deltas for it if `reuses` is set.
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

        let Some(meta) = Meta::decode(file.meta()).filter(|meta| !meta.deltas.is_empty()) else {
            return Ok(Fetched::Complete(download.finish(identity)?.into()));
        };

        // A later transfer must not resume this file. Another sender's file for the same entry may
        // have the same size, but list other deltas.
        download.discard()?;

        let mut ids = deltas(&disk)?;
        // A later delta may lack versions that were not yet compacted at the snapshot's entry.
        ids.retain(|id| reuses && id.last_included.index <= file.last_included().index);
        let local = ids.into_iter().filter_map(|id| Delta::open(&disk, identity, id).ok());
        let local = local.collect();
        let chosen = Chains(Vec::new());

        Box::new(Self { disk, identity, file, meta, chosen, local }).advance()
    }

    pub(crate) fn last_included(&self) -> EntryId {
        self.file.last_included()
    }

    /// Returns the number of the peer's delta that is needed next, or `None` if none is needed.
    #[must_use]
    pub fn missing_number(&self) -> Option<u32> {
        self.missing().map(|(number, _)| number)
    }

    pub(crate) fn missing(&self) -> Option<(u32, DeltaInfo)> {
        let mut numbered = (1..).zip(self.meta.deltas.iter().copied());
        numbered.find(|(_, info)| self.chosen.revision(info.chain) < info.through)
    }

    /// Verifies and adds the delta that was missing.
    pub(crate) fn add(
        mut self: Box<Self>,
        download: SnapshotDownload<D>,
    ) -> Result<Fetched<D>, SnapshotError> {
        let id = download.id();
        download.finish(self.identity)?;
        let delta = Delta::open(&self.disk, self.identity, id)?;
        if !delta.info.continues(id.chain, self.chosen.revision(id.chain)) {
            return Err(invalid_meta(&self.disk, &delta.file));
        }

        self.chosen.push(delta);
        self.advance()
    }

    fn advance(mut self: Box<Self>) -> Result<Fetched<D>, SnapshotError> {
        while let Some((_, DeltaInfo { chain, .. })) = self.missing() {
            let covered = self.chosen.revision(chain);
            let is_next = |delta: &Delta<D>| delta.info.continues(chain, covered);
            let Some(at) = self.local.iter().rposition(is_next) else {
                return Ok(Fetched::Incomplete(self));
            };

            let delta = self.local.remove(at);
            if delta.file.verify().is_ok() {
                self.chosen.push(delta);
            }
        }

        let file = self.disk.path_of(self.file.name());
        let finished = self.finish().map_err(|error| SnapshotError::Io { file, offset: 0, error });
        finished.map(Fetched::Complete)
    }

    fn finish(self) -> io::Result<StoredCheckpoint<D>> {
        // The writer of a local delta may have stopped before it synced the directory.
        self.disk.sync_dir()?;

        let meta = Meta { deltas: self.chosen.infos(), ..self.meta }.encode();
        let mut body = self.file.reader();
        let copy = Box::new(move |out: &mut dyn io::Write| io::copy(&mut body, out).map(drop));
        let file = write(&self.disk, self.identity, self.file.last_included(), &meta, copy)?;
        Ok(StoredCheckpoint { file: Arc::new(file), chains: self.chosen })
    }
}
