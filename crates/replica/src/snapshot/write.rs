//! Writes a checkpoint in bounded steps: at most one new segment, and then the snapshot file.
//!
//! The new segment usually has only the changes since the last checkpoint. If there are too many
//! segments, it also replaces the newest ones. If the segments are damaged or mostly obsolete, it
//! replaces all of them.

use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use quorate_log::{Disk, FileId, Identity, SnapshotError, SnapshotWriter};
use quorate_raft::EntryId;

use crate::snapshot::SnapshotPolicy;
use crate::snapshot::job::write;
use crate::snapshot::meta::Meta;
use crate::snapshot::stored::{Segment, Segments, StoredCheckpoint};
use crate::state_machine::{History, SegmentReader, WriteSnapshot};

/// A checkpoint that is being written.
pub struct CheckpointWrite<D: Disk> {
    /// The function that writes the body of the snapshot file, in one step.
    pub head: WriteSnapshot,
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) point: EntryId,
    pub(crate) meta: Meta,
    /// The segments of the previous checkpoint, which become those of the new one.
    pub(crate) segments: Segments<D>,
    /// True if the checksums of the reused segments are verified.
    pub(crate) verifies: bool,
    /// The damage that was found in a segment of the previous checkpoint.
    pub(crate) damage: Option<SnapshotError>,
    pub(crate) stage: Stage<D>,
}

/// The next step of a [`CheckpointWrite`].
pub(crate) enum Stage<D: Disk> {
    /// Checks the existing segment at this position.
    Check(usize, History),
    /// Writes the next part of the new segment.
    Segment { id: FileId, from: SegmentReader, to: Box<SnapshotWriter<D>>, is_merge: bool },
    /// Writes the snapshot file.
    Head,
}

/// A checkpoint that was written.
#[derive(Debug)]
pub struct Written<D: Disk> {
    pub(crate) checkpoint: StoredCheckpoint<D>,
    /// The damage in an old segment, which the checkpoint has replaced.
    pub(crate) damage: Option<SnapshotError>,
}

impl<D: Disk> CheckpointWrite<D> {
    /// Returns whether the job is currently merging segments.
    #[must_use]
    pub fn is_merging(&self) -> bool {
        matches!(self.stage, Stage::Segment { is_merge: true, .. })
    }

    /// Does one step of the work on segments. Returns false if only [`Self::finish`] remains.
    pub(crate) fn step(&mut self) -> io::Result<bool> {
        match std::mem::replace(&mut self.stage, Stage::Head) {
            Stage::Check(at, history) if at < self.segments.0.len() => {
                if let Err(error) = self.check(self.segments.0[at].info.id()) {
                    self.damage = Some(error);
                    self.segments.0.clear();
                }
                self.stage = Stage::Check(at + 1, history);
            }
            Stage::Check(_, history) => self.begin_segment(history)?,
            Stage::Segment { id, mut from, mut to, is_merge } => {
                let part_bytes = self.policy.part_bytes as u64;
                if io::copy(&mut from.by_ref().take(part_bytes), &mut to)? == part_bytes {
                    self.stage = Stage::Segment { id, from, to, is_merge };
                } else {
                    to.finish()?;
                    self.segments.push(Segment::open(&self.disk, self.identity, id)?);
                }
            }
            Stage::Head => return Ok(false),
        }
        Ok(true)
    }

    /// Opens a segment again, because an open file would hide that it was deleted.
    fn check(&self, id: FileId) -> Result<(), SnapshotError> {
        let segment = Segment::open(&self.disk, self.identity, id)?;
        if self.verifies { segment.file.verify() } else { Ok(()) }
    }

    fn begin_segment(&mut self, history: History) -> io::Result<()> {
        let bytes_max = history.bytes.saturating_mul(2).saturating_add(self.policy.log_bytes / 4);
        if !history.can_continue || bytes_max < self.segments.bytes() {
            self.segments.0.clear();
        }
        let stored = self.segments.revision();
        if stored == history.revision {
            return Ok(());
        }
        let sizes: Vec<_> = self.segments.0.iter().map(|one| one.file.body_bytes()).collect();
        let kept = kept(&sizes, self.policy.segments_max);
        let merged = Segments(self.segments.0.split_off(kept));
        let after = merged.0.first().map_or(stored, |first| first.info.after);
        // The state in memory is the cheapest source for the whole history.
        let (earlier, stored) =
            if after == 0 { (Vec::new(), 0) } else { (merged.readers(), stored) };
        let is_merge = !earlier.is_empty();
        let from = (history.encode)(earlier, stored)?;
        let id = FileId { point: self.point, after: Some(after) };
        let meta = history.revision.to_le_bytes();
        let to = Box::new(SnapshotWriter::create(&self.disk, self.identity, id, &meta)?);
        self.stage = Stage::Segment { id, from, to, is_merge };
        Ok(())
    }

    /// Writes the snapshot file, which completes the checkpoint.
    pub(crate) fn finish(self) -> io::Result<Written<D>> {
        let meta = Meta { segments: self.segments.infos(), ..self.meta }.encode();
        let file = Arc::new(write(&self.disk, self.identity, self.point, &meta, self.head)?);
        let checkpoint = StoredCheckpoint { file, segments: self.segments };
        Ok(Written { checkpoint, damage: self.damage })
    }
}

impl<D: Disk> fmt::Debug for CheckpointWrite<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Write({})", self.point)
    }
}

/// Returns the number of oldest segments that are not merged into the new one.
///
/// A merge keeps the segments that are larger than all later ones together. A segment thus usually
/// doubles when it is merged, so each byte is rewritten a logarithmic number of times.
fn kept(sizes: &[u64], segments_max: usize) -> usize {
    if sizes.len() < segments_max {
        return sizes.len();
    }
    let is_large = |&at: &usize| sizes[at + 1..].iter().sum::<u64>() < sizes[at];
    (0..segments_max.saturating_sub(1)).take_while(is_large).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merges_limit_the_segments_and_the_bytes_rewritten() {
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
    fn a_merge_keeps_only_segments_that_exceed_all_later_ones_together() {
        assert_eq!(kept(&[1, 1], 3), 2, "the limit is not reached");
        assert_eq!([[4, 2, 1], [4, 1, 1], [3, 2, 1]].map(|sizes| kept(&sizes, 3)), [2, 1, 0]);
    }
}
