//! Writes a checkpoint in bounded steps: at most one new delta, and then the snapshot file.
//!
//! The new delta usually has only the changes since the last checkpoint. If there are too many
//! deltas, it also replaces the newest ones. If the deltas are damaged or mostly obsolete, it
//! replaces all of them.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use quorate_log::{Disk, FileId, Identity, SnapshotError, SnapshotWriter};
use quorate_raft::EntryId;

use crate::snapshot::SnapshotPolicy;
use crate::snapshot::job::write;
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::{Delta, Deltas, StoredCheckpoint};
use crate::state_machine::{DeltaReader, History, WriteSnapshot};

/// A checkpoint that is being written.
pub struct CheckpointWrite<D: Disk> {
    /// The function that writes the body of the snapshot file, in one step.
    pub head: WriteSnapshot,
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) last_included: EntryId,
    pub(crate) meta: Meta,
    /// The deltas of the previous checkpoint, which become those of the new one.
    pub(crate) deltas: Deltas<D>,
    /// True if the checksums of the reused deltas are verified.
    pub(crate) verifies: bool,
    /// The damage that was found in a delta of the previous checkpoint.
    pub(crate) damage: Option<SnapshotError>,
    pub(crate) stage: Stage<D>,
}

/// The next step of a [`CheckpointWrite`].
pub(crate) enum Stage<D: Disk> {
    /// Checks the existing delta at this position.
    Check(usize, History),
    /// Writes the next part of the new delta.
    Delta { id: FileId, from: DeltaReader, to: Box<SnapshotWriter<D>>, is_merge: bool },
    /// Writes the snapshot file.
    Head,
}

/// A checkpoint that was written.
#[derive(Debug)]
pub struct Written<D: Disk> {
    pub(crate) checkpoint: StoredCheckpoint<D>,
    /// The damage in an old delta, which the checkpoint has replaced.
    pub(crate) damage: Option<SnapshotError>,
}

impl<D: Disk> CheckpointWrite<D> {
    /// Returns whether the job is currently merging deltas.
    #[must_use]
    pub fn is_merging(&self) -> bool {
        matches!(self.stage, Stage::Delta { is_merge: true, .. })
    }

    /// Does one step of the work on deltas. Returns false if only [`Self::finish`] remains.
    pub(crate) fn step(&mut self) -> io::Result<bool> {
        match std::mem::replace(&mut self.stage, Stage::Head) {
            Stage::Check(at, history) if at < self.deltas.0.len() => {
                if let Err(error) = self.check(self.deltas.0[at].info.id()) {
                    self.damage = Some(error);
                    self.deltas.0.clear();
                }
                self.stage = Stage::Check(at + 1, history);
            }
            Stage::Check(_, history) => self.begin_delta(history)?,
            Stage::Delta { id, mut from, mut to, is_merge } => {
                let part_bytes = self.policy.part_bytes as u64;
                if io::copy(&mut from.by_ref().take(part_bytes), &mut to)? == part_bytes {
                    self.stage = Stage::Delta { id, from, to, is_merge };
                } else {
                    to.finish()?;
                    self.deltas.push(Delta::open(&self.disk, self.identity, id)?);
                }
            }
            Stage::Head => return Ok(false),
        }
        Ok(true)
    }

    /// Opens a delta again, because an open file would hide that it was deleted.
    fn check(&self, id: FileId) -> Result<(), SnapshotError> {
        let delta = Delta::open(&self.disk, self.identity, id)?;
        if self.verifies { delta.file.verify() } else { Ok(()) }
    }

    fn begin_delta(&mut self, history: History) -> io::Result<()> {
        let bytes_max = history.bytes.saturating_mul(2).saturating_add(self.policy.log_bytes / 4);
        if !history.can_continue || bytes_max < self.deltas.bytes() {
            self.deltas.0.clear();
        }
        let stored = self.deltas.revision();
        if stored == history.revision {
            return Ok(());
        }
        let sizes: Vec<_> = self.deltas.0.iter().map(|one| one.file.body_bytes()).collect();
        let kept = kept(&sizes, self.policy.deltas_max);
        let merged = Deltas(self.deltas.0.split_off(kept));
        let after = merged.0.first().map_or(stored, |first| first.info.after);
        // The state in memory is the cheapest source for the whole history.
        let (earlier, stored) =
            if after == 0 { (Vec::new(), 0) } else { (merged.readers(), stored) };
        let is_merge = !earlier.is_empty();
        let from = (history.encode)(earlier, stored)?;
        let id = FileId { last_included: self.last_included, after: Some(after) };
        let meta = history.revision.to_le_bytes();
        let to = Box::new(SnapshotWriter::create(&self.disk, self.identity, id, &meta)?);
        self.stage = Stage::Delta { id, from, to, is_merge };
        Ok(())
    }

    /// Writes the snapshot file, which completes the checkpoint.
    pub(crate) fn finish(self) -> io::Result<Written<D>> {
        let meta = Meta { deltas: self.deltas.infos(), ..self.meta }.encode();
        let file =
            Arc::new(write(&self.disk, self.identity, self.last_included, &meta, self.head)?);
        let checkpoint = StoredCheckpoint { file, deltas: self.deltas };
        Ok(Written { checkpoint, damage: self.damage })
    }
}

impl<D: Disk> fmt::Debug for CheckpointWrite<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Write({})", self.last_included)
    }
}

/// Returns the number of oldest deltas that are not merged into the new one.
///
/// A merge keeps the deltas that are larger than all later ones together. A delta thus usually
/// doubles when it is merged, so each byte is rewritten a logarithmic number of times.
fn kept(sizes: &[u64], deltas_max: usize) -> usize {
    if sizes.len() < deltas_max {
        return sizes.len();
    }
    let is_large = |&at: &usize| sizes[at + 1..].iter().sum::<u64>() < sizes[at];
    (0..deltas_max.saturating_sub(1)).take_while(is_large).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_limit_the_deltas_and_the_bytes_rewritten() {
        let (mut sizes, mut written) = (Vec::new(), 0);
        for _ in 0..1_000 {
            let merged = 1 + sizes.split_off(kept(&sizes, 32)).iter().sum::<u64>();
            written += merged;
            sizes.push(merged);
            assert!(sizes.len() <= 32);
        }
        assert!(written < 5_000, "{written}");
    }

    #[test]
    fn a_merge_keeps_only_deltas_that_exceed_all_later_ones_together() {
        assert_eq!(kept(&[1, 1], 3), 2, "the limit is not reached");
        assert_eq!([[4, 2, 1], [4, 1, 1], [3, 2, 1]].map(|sizes| kept(&sizes, 3)), [2, 1, 0]);
    }
}
