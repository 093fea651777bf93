//! Completes a peer's snapshot file with deltas.
//!
//! All members have the same history, so a local delta can replace a peer's deltas for the
//! revisions that it covers. This includes the deltas of an interrupted transfer. The chains are
//! completed one after the other.
//!
//! A repair fetches only the value files for some revisions, and keeps none in the directory.
//!
//! **Invariant.** The peer's snapshot file never gets a final name. Once all deltas are durable,
//! this member writes a copy that lists its own choice of deltas.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use quorate_log::{Disk, FileId, Identity, SnapshotDownload, SnapshotError, SnapshotFile, deltas};
use quorate_raft::EntryId;

use crate::checkpoint::job::write;
use crate::checkpoint::meta::{DeltaInfo, Meta};
use crate::checkpoint::stored::{Chains, Delta, StoredCheckpoint, invalid_meta};
use crate::checkpoint::values::{StoredValueFile, ValueFiles};

/// The state of a transfer after one file was received.
#[derive(Debug)]
pub enum Fetched<D: Disk> {
    /// The checkpoint is complete and durable.
    Complete(StoredCheckpoint<D>),
    /// Another delta must be fetched.
    Incomplete(Box<Assembly<D>>),
    /// The files for a repair are complete.
    Spares(Spares<D>),
}

/// A peer's value files, which are open but not in the directory.
#[derive(Debug)]
pub struct Spares<D: Disk>(pub(crate) ValueFiles<D>);

/// The reason for a transfer.
#[derive(Clone, Debug)]
pub enum Purpose {
    /// The member needs the whole checkpoint.
    Install {
        /// True if local deltas may replace those of the peer. Local value files always may.
        reuses: bool,
        /// The local value files that are known to be damaged.
        damaged: Vec<FileId>,
    },
    /// The member needs the value files that have the revisions after `start`, through `end`.
    Repair(Range<u64>),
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
    /// The revisions that a [`Purpose::Repair`] needs, or `None` for an install.
    repair: Option<Range<u64>>,
}

impl<D: Disk> Assembly<D> {
    /// Verifies a received snapshot file. Uses local files for it if the `purpose` allows that.
    pub(crate) fn begin(
        disk: D,
        identity: Identity,
        download: SnapshotDownload<D>,
        purpose: Purpose,
    ) -> Result<Fetched<D>, SnapshotError> {
        let file = match download.check(identity) {
            Ok(file) => file,
            Err(error) => return Err(download.reject(error)),
        };

        // A snapshot file that lists no deltas is a complete checkpoint, and has no value files for
        // a repair. Invalid metadata takes this path too, and is reported before the install.
        let Some(meta) = Meta::decode(file.meta()).filter(|meta| !meta.deltas.is_empty()) else {
            if let Purpose::Repair(_) = purpose {
                download.discard()?;
                return Ok(Fetched::Spares(Spares(Vec::new())));
            }
            return Ok(Fetched::Complete(download.finish(identity)?.into()));
        };

        // Remove the received file from the directory, and keep only its handle. A later transfer
        // must not resume it, because another sender's file for the same entry may have the same
        // size, but list other deltas.
        download.discard()?;

        let local = reusable(&disk, identity, file.last_included(), &purpose)?;
        let repair = match purpose {
            Purpose::Install { .. } => None,
            Purpose::Repair(revisions) => Some(revisions),
        };
        let chosen = Chains(Vec::new());

        Box::new(Self { disk, identity, file, meta, chosen, local, repair }).advance()
    }

    pub(crate) fn last_included(&self) -> EntryId {
        self.file.last_included()
    }

    /// Returns the size of the deltas and value files that the peer's checkpoint lists.
    pub(crate) fn listed_bytes(&self) -> u64 {
        self.meta.deltas.iter().map(|info| info.file_bytes).fold(0, u64::saturating_add)
    }

    /// Returns the files that this member has already reused or received.
    pub(crate) fn chosen(&self) -> Vec<DeltaInfo> {
        self.chosen.infos()
    }

    /// Returns the number of the peer's delta that is needed next, or `None` if none is needed.
    #[must_use]
    pub fn missing_number(&self) -> Option<u32> {
        self.missing().map(|(number, _)| number)
    }

    pub(crate) fn missing(&self) -> Option<(u32, DeltaInfo)> {
        let mut numbered = (1..).zip(self.meta.deltas.iter().copied());
        numbered.find(|(_, info)| self.is_wanted(info) && self.covered(info.chain) < info.through)
    }

    /// Returns whether a file of the peer serves the purpose of the transfer.
    fn is_wanted(&self, info: &DeltaInfo) -> bool {
        let Some(revisions) = &self.repair else { return true };
        info.chain == FileId::VALUES && self.covered(info.chain) < revisions.end
    }

    /// Returns the revision through which a chain needs no further file.
    fn covered(&self, chain: u8) -> u64 {
        let start = self.repair.as_ref().map_or(0, |revisions| revisions.start);
        self.chosen.revision(chain).max(start)
    }

    /// Verifies and adds the delta that was missing.
    pub(crate) fn add(
        mut self: Box<Self>,
        download: SnapshotDownload<D>,
    ) -> Result<Fetched<D>, SnapshotError> {
        let id = download.id();
        let file = if self.repair.is_some() {
            // Open a file for a repair without verifying its content. Even if the peer's copy is
            // damaged too, it may still have the values that this member has lost.
            let opened = download.open(self.identity);

            // Remove the file from the directory. Under its final name, it might replace an intact
            // file of this member.
            download.discard()?;
            opened?
        } else {
            download.finish(self.identity)?
        };

        let delta = Delta::new(&self.disk, id, file)?;
        if !delta.info.continues(id.chain, self.covered(id.chain)) {
            return Err(invalid_meta(&self.disk, &delta.file));
        }

        self.chosen.push(delta);
        self.advance()
    }

    /// Reuses local deltas until one must be fetched. If none is missing, ends the transfer.
    fn advance(mut self: Box<Self>) -> Result<Fetched<D>, SnapshotError> {
        while let Some((_, DeltaInfo { chain, .. })) = self.missing() {
            let covered = self.covered(chain);
            let is_next = |delta: &Delta<D>| delta.info.continues(chain, covered);
            let Some(at) = self.local.iter().rposition(is_next) else {
                return Ok(Fetched::Incomplete(self));
            };

            // Verify a local delta before reusing it, but not a value file. Reading all value files
            // would take minutes, and their damage can be repaired later.
            let delta = self.local.remove(at);
            if chain == FileId::VALUES || delta.file.verify().is_ok() {
                self.chosen.push(delta);
            }
        }

        if self.repair.is_some() {
            return Ok(Fetched::Spares(Spares(take_values(&mut self.chosen))));
        }

        let file = self.disk.path_of(self.file.name());
        let finished = self.finish().map_err(|error| SnapshotError::Io { file, offset: 0, error });
        finished.map(Fetched::Complete)
    }

    fn finish(mut self) -> io::Result<StoredCheckpoint<D>> {
        // Sync the directory before the snapshot file lists the reused deltas. Their writer may
        // have stopped before it made their names durable.
        self.disk.sync_dir()?;

        let meta = Meta { deltas: self.chosen.infos(), ..self.meta }.encode();
        let mut body = self.file.reader();
        let copy = Box::new(move |out: &mut dyn io::Write| io::copy(&mut body, out).map(drop));
        let file = write(&self.disk, self.identity, self.file.last_included(), &meta, copy)?;

        let values = take_values(&mut self.chosen);
        Ok(StoredCheckpoint { file: Arc::new(file), chains: self.chosen, values, is_local: false })
    }
}

/// Opens the local files that may replace those of a peer's checkpoint at `last_included`.
fn reusable<D: Disk>(
    disk: &D,
    identity: Identity,
    last_included: EntryId,
    purpose: &Purpose,
) -> Result<Vec<Delta<D>>, SnapshotError> {
    let Purpose::Install { reuses, damaged } = purpose else { return Ok(Vec::new()) };

    let mut ids = deltas(disk)?;
    ids.retain(|id| (*reuses || id.chain == FileId::VALUES) && !damaged.contains(id));

    // Do not reuse a delta that was written after the snapshot's entry. It may omit versions that
    // were compacted later, and that the snapshot still needs.
    ids.retain(|id| id.last_included.index <= last_included.index);

    // A file that cannot be opened is fetched instead.
    Ok(ids.into_iter().filter_map(|id| Delta::open(disk, identity, id).ok()).collect())
}

/// Removes the value files, which a transfer treats as the last chain.
fn take_values<D: Disk>(chosen: &mut Chains<D>) -> ValueFiles<D> {
    let values = chosen.0.extract_if(.., |delta| delta.info.chain == FileId::VALUES);
    values.map(StoredValueFile::from).map(Arc::new).collect()
}
