//! Writes a checkpoint in bounded steps: the new deltas of each chain, the new value files, and
//! then the snapshot file.
//!
//! The same rules apply to each chain, and no chain influences another one.
//!
//! The new delta usually has only the changes since the last checkpoint. If there are too many
//! deltas, it also replaces the newest ones. If the deltas are mostly obsolete, a *base*
//! replaces those before the compacted revision. Later history is not rewritten, because the next
//! compaction will delete it. If that is not enough, or a delta is damaged, all are replaced.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::io::{self, Read};
use std::sync::Arc;

use quorate_codec::ValueFileBody;
use quorate_log::{Disk, FileId, Identity, SnapshotError, SnapshotWriter};
use quorate_raft::{EntryId, Term};

use crate::checkpoint::compression::Compressor;
use crate::checkpoint::meta::Meta;
use crate::checkpoint::schedule::SnapshotPolicy;
use crate::checkpoint::stored::{Chains, Delta, Deltas, StoredCheckpoint};
use crate::checkpoint::values::{StoredValueFile, ValueFiles};
use crate::context::Outbox;
use crate::notice::Notice;
use crate::state_machine::{
    Base, Checkpoint, DeltaReader, History, NewValueFile, NewValueFiles, WriteSnapshot,
};

/// A checkpoint that is being written.
pub struct CheckpointWrite<D: Disk> {
    /// The function that writes the body of the snapshot file, in one step.
    pub head: WriteSnapshot,
    /// True if checkpoints hardly keep up with the log. This one must not give way to requests, or
    /// the log would keep growing on a busy host.
    pub is_urgent: bool,
    disk: D,
    identity: Identity,
    policy: SnapshotPolicy,
    last_included: EntryId,
    meta: Meta,
    /// The chains that are not begun yet, in ascending order.
    pending: VecDeque<PendingChain<D>>,
    /// The number of the chain that is being written.
    chain: u8,
    /// The deltas of that chain. They start as the previous checkpoint's, and are updated as new
    /// deltas are written.
    deltas: Deltas<D>,
    /// The complete chains.
    finished: Chains<D>,
    /// True if each delta must pass its checksums before it is reused.
    verifies: bool,
    /// The damage that was found in a delta of the previous checkpoint.
    damage: Option<SnapshotError>,
    /// The value files. They start as the previous checkpoint's, and are updated as new files are
    /// written.
    values: ValueFiles<D>,
    /// The value files that are not begun yet.
    new_values: Option<NewValueFiles>,
    /// The error of the last value file that failed without failing the checkpoint.
    rewrite_error: Option<io::Error>,
    stage: Stage<D>,
}

/// The member and the entry for which a checkpoint is written.
pub(crate) struct Destination<D: Disk> {
    pub(crate) disk: D,
    pub(crate) identity: Identity,
    pub(crate) policy: SnapshotPolicy,
    pub(crate) last_included: EntryId,
    /// The metadata, still without the deltas.
    pub(crate) meta: Meta,
    /// The deltas that may be reused.
    pub(crate) chains: Chains<D>,
    /// True if each delta must pass its checksums before it is reused.
    pub(crate) verifies: bool,
    /// The value files that the state machine has adopted.
    pub(crate) values: ValueFiles<D>,
}

/// A chain that a checkpoint has yet to write.
pub(crate) struct PendingChain<D: Disk> {
    pub(crate) chain: u8,
    /// The deltas that may be reused.
    pub(crate) deltas: Deltas<D>,
    pub(crate) history: History,
}

/// The next step of a [`CheckpointWrite`].
pub(crate) enum Stage<D: Disk> {
    /// Checks the existing delta at this position.
    Check(usize, History),
    /// Writes the next part of the new delta.
    Delta(Box<DeltaWrite<D>>),
    /// Begins the next chain, or else the value files.
    NextChain,
    /// Begins the next value file.
    NextValueFile,
    /// Writes the next part of a value file.
    ValueFile(Box<ValueFileWrite<D>>),
    /// Only the snapshot file remains.
    SnapshotFile,
    /// A step is running or has failed, so no further step may follow.
    Failed,
}

/// A value file that is being written. The state machine compresses it.
pub(crate) struct ValueFileWrite<D: Disk> {
    id: FileId,
    from: NewValueFile,
    to: SnapshotWriter<D>,
}

/// A delta that is being written.
pub(crate) struct DeltaWrite<D: Disk> {
    id: FileId,
    from: DeltaReader,
    to: Compressor<SnapshotWriter<D>>,
    /// The number of bytes read from `from`.
    plain_bytes: u64,
    is_merge: bool,
    /// If this delta is a base, the history whose changes are written next.
    then: Option<History>,
}

/// A checkpoint that was written.
#[derive(Debug)]
pub struct Written<D: Disk> {
    pub(crate) checkpoint: StoredCheckpoint<D>,
    /// The damage in an old delta, which the checkpoint has replaced.
    pub(crate) damage: Option<SnapshotError>,
    /// The reason why a value file was not rewritten.
    pub(crate) rewrite_error: Option<io::Error>,
}

impl<D: Disk> Written<D> {
    /// Reports the write to the operator, and returns its checkpoint.
    pub(super) fn report(self, outbox: &mut Outbox) -> StoredCheckpoint<D> {
        let Self { checkpoint, damage, rewrite_error } = self;
        if let Some(error) = damage {
            outbox.notify(Notice::DeltaReplaced { error });
        }
        if let Some(error) = rewrite_error {
            outbox.notify(Notice::NotRewritten { error });
        }

        // Count the files that this checkpoint has written. Compare only the index in their ids,
        // because a base has term 0 instead of the checkpoint's term.
        let last_included = checkpoint.last_included();
        let listed = checkpoint.files().skip(1);
        let new_files = listed.filter(|file| file.last_included().index == last_included.index);
        let written =
            checkpoint.file.file_bytes() + new_files.map(|file| file.body_bytes()).sum::<u64>();

        outbox.notify(Notice::Taken { last_included, bytes: checkpoint.bytes(), written });
        checkpoint
    }
}

/// The state of a [`CheckpointWrite`] after a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    Unfinished,
    /// Only the snapshot file remains to be written.
    ReadyToFinish,
}

impl<D: Disk> CheckpointWrite<D> {
    pub(crate) fn new(Checkpoint { head, chains, values }: Checkpoint, to: Destination<D>) -> Self {
        // A chain without a history is not listed again, so its deltas are pruned.
        let mut pending = VecDeque::new();
        for (number, history) in chains.into_iter().enumerate() {
            let Some(history) = history else { continue };
            let chain = u8::try_from(number).ok().filter(|chain| *chain != FileId::VALUES);
            let chain = chain.expect("a checkpoint has at most 255 chains");
            pending.push_back(PendingChain { chain, deltas: to.chains.get(chain), history });
        }

        Self {
            head,
            is_urgent: false,
            disk: to.disk,
            identity: to.identity,
            policy: to.policy,
            last_included: to.last_included,
            meta: to.meta,
            pending,
            chain: 0,
            deltas: Deltas(Vec::new()),
            finished: Chains(Vec::new()),
            verifies: to.verifies,
            damage: None,
            values: if values.is_some() { to.values } else { Vec::new() },
            new_values: values,
            rewrite_error: None,
            stage: Stage::NextChain,
        }
    }

    /// Returns whether the job is currently writing a value file.
    #[must_use]
    pub fn is_writing_values(&self) -> bool {
        matches!(self.stage, Stage::ValueFile(_))
    }

    /// Returns whether the job is currently merging deltas.
    #[must_use]
    pub fn is_merging(&self) -> bool {
        matches!(&self.stage, Stage::Delta(delta) if delta.is_merge)
    }

    /// Does one step of the work.
    pub(crate) fn step(&mut self) -> io::Result<Progress> {
        self.stage = match std::mem::replace(&mut self.stage, Stage::Failed) {
            Stage::NextChain => self.next_chain()?,
            Stage::Check(position, history) => self.check_delta(position, history)?,
            Stage::Delta(write) => self.write_delta_part(write)?,
            Stage::NextValueFile => self.next_value_file()?,
            Stage::ValueFile(write) => {
                let through = write.from.through;
                let written = self.write_value_part(write);
                written.or_else(|error| self.skip_rewrite(through, error))?
            }
            Stage::SnapshotFile | Stage::Failed => unreachable!("the last step has been done"),
        };

        let is_last_stage = matches!(self.stage, Stage::SnapshotFile);
        Ok(if is_last_stage { Progress::ReadyToFinish } else { Progress::Unfinished })
    }

    /// Completes the current chain, and does the first step of the next one if there is any.
    fn next_chain(&mut self) -> io::Result<Stage<D>> {
        self.finished.0.append(&mut self.deltas.0);
        let Some(PendingChain { chain, deltas, history }) = self.pending.pop_front() else {
            self.find_removed_values()?;
            return self.next_value_file();
        };

        self.chain = chain;
        self.deltas = deltas;
        self.check_delta(0, history)
    }

    /// Checks the existing delta at `position`. After the last one, begins the first new delta.
    fn check_delta(&mut self, position: usize, history: History) -> io::Result<Stage<D>> {
        let Some(delta) = self.deltas.0.get(position) else { return self.begin_base(history) };

        // If a delta is lost, drop the whole chain, so that the history is written again from
        // memory. A chain with a gap could not be restored.
        if let Err(error) = self.check(delta) {
            self.damage = Some(error);
            self.deltas.0.clear();
        }
        Ok(Stage::Check(position + 1, history))
    }

    fn write_delta_part(&mut self, mut write: Box<DeltaWrite<D>>) -> io::Result<Stage<D>> {
        let part_bytes = self.policy.part_bytes as u64;
        let count = io::copy(&mut write.from.by_ref().take(part_bytes), &mut write.to)?;
        write.plain_bytes += count;

        if count == part_bytes { Ok(Stage::Delta(write)) } else { self.finish_delta(*write) }
    }

    /// Marks each value file as damaged that is still open, but no longer in the directory. The
    /// repair then copies it from the open handle.
    fn find_removed_values(&self) -> io::Result<()> {
        if self.values.is_empty() {
            return Ok(());
        }

        let names: BTreeSet<_> = self.disk.list()?.into_iter().collect();
        for file in self.values.iter().filter(|file| !names.contains(&file.info.id().name())) {
            file.mark_damaged("it was removed from the directory");
        }
        Ok(())
    }

    /// Begins the next value file, if there is any.
    fn next_value_file(&mut self) -> io::Result<Stage<D>> {
        let Some(from) = self.new_values.as_mut().and_then(Iterator::next) else {
            // Drop the iterator now, because it keeps an old view of the state in memory.
            self.new_values = None;
            return Ok(Stage::SnapshotFile);
        };

        let NewValueFile { after, through, .. } = from;
        let last_included = self.last_included;
        let id = FileId { last_included, after: Some(after), chain: FileId::VALUES, through };

        match SnapshotWriter::create(&self.disk, self.identity, id, &through.to_le_bytes()) {
            Ok(to) => Ok(Stage::ValueFile(Box::new(ValueFileWrite { id, from, to }))),
            Err(error) => self.skip_rewrite(through, error),
        }
    }

    /// Writes one part of a value file. After the last part, the new file replaces the existing
    /// files for the same revisions.
    fn write_value_part(&mut self, mut write: Box<ValueFileWrite<D>>) -> io::Result<Stage<D>> {
        let part_bytes = self.policy.part_bytes as u64;
        let count = io::copy(&mut write.from.body.by_ref().take(part_bytes), &mut write.to)?;
        if count == part_bytes {
            return Ok(Stage::ValueFile(write));
        }

        let ValueFileWrite { id, from: NewValueFile { after, through, .. }, to } = *write;
        let written = StoredValueFile::from(Delta::new(&self.disk, id, to.finish()?)?);

        let first = self.values.partition_point(|file| file.info.through <= after);
        let end = self.values.partition_point(|file| file.info.through <= through);
        self.values.splice(first..end, [Arc::new(written)]);
        Ok(Stage::NextValueFile)
    }

    /// Skips a failed value file that ends at `through`, if existing files cover it. Otherwise the
    /// checkpoint fails, because its deltas would name values that no file has.
    fn skip_rewrite(&mut self, through: u64, error: io::Error) -> io::Result<Stage<D>> {
        let is_rewrite = self.values.last().is_some_and(|last| through <= last.info.through);
        if !is_rewrite {
            return Err(error);
        }

        self.rewrite_error = Some(error);
        Ok(Stage::NextValueFile)
    }

    /// Checks that a delta still exists, and verifies it if that is due. The delta is opened again
    /// by its name, because the existing handle would stay readable after a deletion.
    fn check(&self, delta: &Delta<D>) -> Result<(), SnapshotError> {
        let opened = match Delta::open(&self.disk, self.identity, delta.info.id()) {
            Err(error) if error.is_out_of_descriptors() => delta.clone(),
            opened => opened?,
        };
        if self.verifies { opened.file.verify() } else { Ok(()) }
    }

    /// Returns whether the deltas are mostly obsolete.
    fn is_too_large(&self, history: &History) -> bool {
        let bytes_max = history.bytes.saturating_mul(2).saturating_add(self.policy.log_bytes / 4);
        bytes_max < self.deltas.bytes()
    }

    /// Begins a base if it frees enough space, and otherwise the delta with the changes.
    fn begin_base(&mut self, mut history: History) -> io::Result<Stage<D>> {
        let is_due = self.is_too_large(&history) || self.policy.deltas_max <= self.deltas.0.len();
        let is_useful = |base: &Base| {
            let replaced = self.deltas.0.iter().filter(|delta| delta.info.through <= base.revision);
            let replaced = Deltas(replaced.cloned().collect());
            base.bytes.saturating_mul(2) < replaced.bytes()
                && base.revision < self.deltas.revision()
        };

        match history.base.take().filter(|base| is_due && history.can_continue && is_useful(base)) {
            Some(base) => {
                let delta = self.create(self.base_id(), base.revision, base.content)?;
                Ok(Stage::Delta(Box::new(DeltaWrite { then: Some(history), ..delta })))
            }
            None => self.begin_delta(history),
        }
    }

    fn delta_id(&self, after: u64) -> FileId {
        let Self { last_included, chain, .. } = *self;
        FileId { last_included, after: Some(after), chain, through: 0 }
    }

    /// Returns the id of a base. It has term 0, which no entry has.
    ///
    /// The special term keeps the base's name apart from that of a peer's delta with the whole
    /// history at the same entry. The two end at different revisions, so neither file may overwrite
    /// the other.
    fn base_id(&self) -> FileId {
        let mut id = self.delta_id(0);
        id.last_included.term = Term::ZERO;
        id
    }

    fn create(&self, id: FileId, through: u64, from: DeltaReader) -> io::Result<DeltaWrite<D>> {
        let file = SnapshotWriter::create(&self.disk, self.identity, id, &through.to_le_bytes())?;
        let to = Compressor::new(file);
        Ok(DeltaWrite { id, from, to, plain_bytes: 0, is_merge: false, then: None })
    }

    fn finish_delta(&mut self, write: DeltaWrite<D>) -> io::Result<Stage<D>> {
        let file = write.to.finish()?;
        file.finish_compressed(write.plain_bytes)?;

        let delta = Delta::open(&self.disk, self.identity, write.id)?;
        let Some(history) = write.then else {
            self.deltas.push(delta);
            return Ok(Stage::NextChain);
        };

        // The delta is a base, so it replaces the oldest deltas. The new changes are written next.
        self.deltas.0.retain(|later| delta.info.through < later.info.through);
        self.deltas.0.insert(0, delta);
        self.begin_delta(history)
    }

    fn begin_delta(&mut self, history: History) -> io::Result<Stage<D>> {
        if !history.can_continue || self.is_too_large(&history) {
            self.deltas.0.clear();
        }

        let stored = self.deltas.revision();
        if stored == history.revision {
            return Ok(Stage::NextChain);
        }

        let sizes: Vec<_> = self.deltas.0.iter().map(Delta::bytes).collect();
        let kept_count = unmerged_count(&sizes, self.policy.deltas_max);
        let merged = Deltas(self.deltas.0.split_off(kept_count));
        let after = merged.0.first().map_or(stored, |first| first.info.after);

        // Encode the delta from memory if it has the whole history, or if the state machine can
        // merge from memory. That is cheaper than reading the old deltas.
        let is_from_memory = after == 0 || history.merges_from_memory;
        let (earlier, stored) =
            if is_from_memory { (Vec::new(), after) } else { (merged.readers(), stored) };
        let is_merge = after != 0 && !merged.0.is_empty();
        let content = (history.encode)(earlier, stored)?;
        let delta = self.create(self.delta_id(after), history.revision, content)?;
        Ok(Stage::Delta(Box::new(DeltaWrite { is_merge, ..delta })))
    }

    /// Writes the snapshot file, which completes the checkpoint.
    pub(crate) fn finish(self) -> io::Result<Written<D>> {
        let mut deltas = self.finished.infos();
        deltas.extend(self.values.iter().map(|file| file.info));

        let is_local = self.meta.is_local;
        let meta = Meta { deltas, ..self.meta }.encode();
        let mut writer =
            SnapshotWriter::create(&self.disk, self.identity, self.last_included, &meta)?;
        if self.is_urgent {
            writer.hurry();
        }
        (self.head)(&mut writer)?;

        let file = Arc::new(writer.finish()?);
        let checkpoint =
            StoredCheckpoint { file, chains: self.finished, values: self.values, is_local };
        Ok(Written { checkpoint, damage: self.damage, rewrite_error: self.rewrite_error })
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
fn unmerged_count(sizes: &[u64], deltas_max: usize) -> usize {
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
        let deltas_max = 32;
        let checkpoints = 1_000;
        let mut sizes = Vec::new();
        let mut written = 0;

        // Each checkpoint writes one new byte, together with the deltas that it merges.
        for _ in 0..checkpoints {
            let merged = sizes.split_off(unmerged_count(&sizes, deltas_max));
            let new_size = 1 + merged.iter().sum::<u64>();
            written += new_size;
            sizes.push(new_size);
            assert!(sizes.len() <= deltas_max);
        }

        assert!(written < 5 * checkpoints, "{written} bytes were written");
    }

    #[test]
    fn a_merge_keeps_only_deltas_that_exceed_all_later_ones_together() {
        let deltas_max = 3;

        assert_eq!(unmerged_count(&[1, 1], deltas_max), 2, "the limit is not reached");
        assert_eq!(unmerged_count(&[4, 2, 1], deltas_max), 2);
        assert_eq!(unmerged_count(&[4, 1, 1], deltas_max), 1, "1 does not exceed 1");
        assert_eq!(unmerged_count(&[3, 2, 1], deltas_max), 0, "3 does not exceed 2 + 1");
    }
}
