//! The complete checkpoints that a member keeps open.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_codec::ValueFileBody;
use quorate_log::{Disk, FileId};
use quorate_raft::{EntryId, Index, Instant};

use crate::checkpoint::stored::StoredCheckpoint;
use crate::checkpoint::values::ValueFiles;

/// The checkpoints that a member retains.
#[derive(Debug)]
pub(super) struct Retained<D: Disk> {
    newest: Option<Kept<D>>,
    /// The previous snapshot. The log still has all entries after it.
    older: Option<Kept<D>>,
    /// Even older snapshots that a peer still needs, oldest first. The log still has all entries
    /// after these too.
    held: Vec<Kept<D>>,
    /// The index up to which the log may be compacted once no peer needs it. This can be set while
    /// `held` is empty: a member's second checkpoint has no snapshot to remove yet.
    held_cut: Option<Index>,
    /// The size of the deltas and value files that `older` lists, but `newest` does not.
    replaced_bytes: u64,
}

/// One retained checkpoint.
#[derive(Debug)]
pub(super) struct Kept<D: Disk> {
    pub(super) checkpoint: StoredCheckpoint<D>,
    /// The bytes of entries that this incarnation had applied when the snapshot was taken.
    taken_bytes: u64,
    /// The time at which a peer last requested a part.
    pub(super) requested_at: Option<Instant>,
}

/// The effect of a new checkpoint on the earlier ones.
#[derive(Clone, Copy, Debug)]
pub(super) enum Succession {
    /// Only the previous checkpoint stays.
    Rotate,
    /// All checkpoints stay for a peer. Afterwards, the log may be compacted up to `cut`.
    Hold { cut: Index },
    /// The new checkpoint has the same entry as the previous one, and has overwritten its file.
    Replace,
}

impl<D: Disk> Retained<D> {
    pub(super) fn new(
        newest: Option<StoredCheckpoint<D>>,
        older: Option<StoredCheckpoint<D>>,
    ) -> Self {
        let mut retained =
            Self { newest: None, older: None, held: Vec::new(), held_cut: None, replaced_bytes: 0 };

        // These checkpoints were taken before this incarnation has applied anything.
        let taken_bytes = 0;
        for checkpoint in older.into_iter().chain(newest) {
            retained.push(checkpoint, taken_bytes, Succession::Rotate);
        }
        retained
    }

    /// Makes `checkpoint` the newest one.
    pub(super) fn push(
        &mut self,
        checkpoint: StoredCheckpoint<D>,
        taken_bytes: u64,
        succession: Succession,
    ) {
        match succession {
            Succession::Rotate => {
                self.held.clear();
                self.held_cut = None;
                self.older = self.newest.take();
            }
            Succession::Hold { cut } => {
                self.held_cut = Some(cut);
                self.held.extend(self.older.take());
                self.older = self.newest.take();
            }
            Succession::Replace => {}
        }

        let older = self.older.as_ref();
        self.replaced_bytes = older.map_or(0, |kept| kept.checkpoint.bytes_not_in(&checkpoint));
        self.newest = Some(Kept { checkpoint, taken_bytes, requested_at: None });
    }

    pub(super) fn newest(&self) -> Option<&StoredCheckpoint<D>> {
        self.newest.as_ref().map(|kept| &kept.checkpoint)
    }

    /// Returns all checkpoints, oldest first.
    pub(super) fn iter(&self) -> impl Iterator<Item = &StoredCheckpoint<D>> {
        self.earlier().chain(&self.newest).map(|kept| &kept.checkpoint)
    }

    /// Returns the checkpoint that ends at `last_included`, or else the newest one.
    pub(super) fn find_or_newest(&mut self, last_included: EntryId) -> Option<&mut Kept<D>> {
        let mut earlier = self.held.iter_mut().chain(&mut self.older);
        let found = earlier.find(|kept| kept.checkpoint.last_included() == last_included);
        found.or(self.newest.as_mut())
    }

    /// Returns the entry before which snapshot files may be removed. Without a second checkpoint,
    /// all files stay.
    pub(super) fn first_needed(&self) -> EntryId {
        self.earlier().next().map_or(EntryId::ZERO, |kept| kept.checkpoint.last_included())
    }

    /// Returns the [`Kept::taken_bytes`] of the oldest checkpoint, or 0 without a second
    /// checkpoint.
    pub(super) fn oldest_taken_bytes(&self) -> u64 {
        self.earlier().next().map_or(0, |kept| kept.taken_bytes)
    }

    pub(super) fn replaced_bytes(&self) -> u64 {
        self.replaced_bytes
    }

    /// Returns whether any checkpoints or entries stay only for a peer.
    pub(super) fn has_held(&self) -> bool {
        self.held_cut.is_some()
    }

    /// Closes the held checkpoints. Returns the index up to which the log may now be compacted.
    pub(super) fn release_held(&mut self) -> Option<Index> {
        self.held.clear();
        self.held_cut.take()
    }

    /// Returns whether a peer has recently requested a part of an older snapshot, which the next
    /// snapshot would remove.
    pub(super) fn is_older_fetched(&self, now: Instant, silence_max: Duration) -> bool {
        let requested_at = self.earlier().filter_map(|kept| kept.requested_at).max();
        requested_at.is_some_and(|requested_at| now < requested_at.after(silence_max))
    }

    /// Returns whether the newest checkpoint has any value file.
    pub(super) fn has_value_files(&self) -> bool {
        self.newest().is_some_and(|newest| !newest.values.is_empty())
    }

    /// Returns the value files of the newest checkpoint that are known to be damaged.
    pub(super) fn newest_damage(&self) -> ValueFiles<D> {
        let files = self.newest.iter().flat_map(|kept| &kept.checkpoint.values);
        files.filter(|file| file.is_damaged()).cloned().collect()
    }

    /// Returns the value files that only the earlier checkpoints list.
    pub(super) fn replaced_values(&self) -> ValueFiles<D> {
        let current = self.newest().into_iter().flat_map(StoredCheckpoint::infos);
        let current: BTreeSet<_> = current.map(|info| info.id().name()).collect();

        let files = self.earlier().flat_map(|kept| &kept.checkpoint.values);
        files.filter(|file| !current.contains(&file.info.id().name())).cloned().collect()
    }

    /// Returns the value files of all checkpoints that are known to be damaged.
    pub(super) fn all_damage(&self) -> Vec<FileId> {
        let files = self.iter().flat_map(|checkpoint| &checkpoint.values);
        files.filter(|file| file.is_damaged()).map(|file| file.info.id()).collect()
    }

    /// Returns the checkpoints before the newest one, oldest first.
    fn earlier(&self) -> impl Iterator<Item = &Kept<D>> {
        self.held.iter().chain(&self.older)
    }
}

#[cfg(test)]
mod tests {
    use quorate_log::{Identity, MemDisk, SnapshotWriter};
    use quorate_raft::Term;

    use super::*;

    fn checkpoint(index: u64) -> StoredCheckpoint<MemDisk> {
        let identity = Identity { cluster: 1, member: 1, directory: 1 };
        let last_included = EntryId::new(Term::new(1), Index::new(index));
        let writer = SnapshotWriter::create(&MemDisk::new(), identity, last_included, &[]);
        writer.unwrap().finish().unwrap().into()
    }

    #[test]
    fn a_held_compaction_is_released_after_any_number_of_checkpoints() {
        for count in 1..=3 {
            let mut retained = Retained::new(None, None);
            for index in 1..=count {
                retained.push(checkpoint(index), 0, Succession::Rotate);
            }
            let cut = Index::new(count);
            retained.push(checkpoint(count + 1), 0, Succession::Hold { cut });
            assert!(retained.has_held(), "after {count} checkpoints");

            let released = retained.release_held();

            assert_eq!(released, Some(cut));
            assert!(!retained.has_held());
        }
    }
}
