//! Checkpoints on disk: a snapshot file, and the chains of deltas that it lists
//! (docs/internals/snapshots.md).
//!
//! **Invariants.** A delta is immutable, and is durable before any snapshot file lists it. It is
//! removed only after the last snapshot file that lists it. A repair may replace it atomically with
//! a delta of the same revisions.

use std::collections::BTreeSet;
use std::io::{self, Read};
use std::sync::{Arc, Weak};

use quorate_codec::{Survey, escape_frames, is_decode_error};
use quorate_log::{
    Disk, FileId, Identity, SnapshotDamage, SnapshotError, SnapshotFile, prune, prune_deltas,
    snapshots,
};
use quorate_raft::{EntryId, Index};

use crate::checkpoint::compression::decompress;
use crate::checkpoint::meta::{DeltaInfo, Meta};
use crate::checkpoint::values::{StoredValueFile, ValueFiles, handles};
use crate::state_machine::{DeltaReader, RawStateMachine};

/// A durable snapshot file with its deltas and its value files.
#[derive(Clone, Debug)]
pub struct StoredCheckpoint<D: Disk> {
    pub(crate) file: Arc<SnapshotFile<D>>,
    pub(crate) chains: Chains<D>,
    pub(crate) values: ValueFiles<D>,
    /// True if the checkpoint only refers to this member's state on disk.
    pub(crate) is_local: bool,
}

impl<D: Disk> From<SnapshotFile<D>> for StoredCheckpoint<D> {
    /// Returns a checkpoint without deltas.
    fn from(file: SnapshotFile<D>) -> Self {
        Self {
            file: Arc::new(file),
            chains: Chains(Vec::new()),
            values: Vec::new(),
            is_local: false,
        }
    }
}

impl<D: Disk> StoredCheckpoint<D> {
    /// Opens the deltas and the value files that `file` lists.
    ///
    /// # Errors
    /// Fails if a delta is missing, or if its header or footer is damaged.
    pub fn open(
        disk: &D,
        identity: Identity,
        file: SnapshotFile<D>,
    ) -> Result<Self, SnapshotError> {
        Self::open_sharing(disk, identity, file, &[])
    }

    /// Works like [`Self::open`], but shares the value files that are `already_open`.
    pub(crate) fn open_sharing(
        disk: &D,
        identity: Identity,
        file: SnapshotFile<D>,
        already_open: &[Arc<StoredValueFile<D>>],
    ) -> Result<Self, SnapshotError> {
        let mut chains = Chains(Vec::new());
        let mut values = Vec::new();

        for info in listed(&file) {
            if info.chain != FileId::VALUES {
                chains.0.push(Delta::open(disk, identity, info.id())?);
                continue;
            }

            match already_open.iter().find(|open| open.info == info) {
                Some(shared) => values.push(shared.clone()),
                None => values.push(StoredValueFile::open(disk, identity, info)?.into()),
            }
        }

        let is_local = Meta::decode(file.meta()).is_some_and(|meta| meta.is_local);
        Ok(Self { file: Arc::new(file), chains, values, is_local })
    }

    /// Returns the last entry that the checkpoint includes.
    #[must_use]
    pub fn last_included(&self) -> EntryId {
        self.file.last_included()
    }

    /// Returns the snapshot file, followed by the deltas and by the value files that are open.
    pub fn files(&self) -> impl Iterator<Item = &Arc<SnapshotFile<D>>> {
        self.listed_files().flatten()
    }

    /// Returns whether the checkpoint only refers to a state on disk, and has none of its data.
    #[must_use]
    pub const fn is_local(&self) -> bool {
        self.is_local
    }

    /// Returns whether a listed value file could not be opened.
    #[must_use]
    pub fn lacks_value_files(&self) -> bool {
        self.values.iter().any(|values| values.file.is_none())
    }

    /// Returns the deltas and the value files as the snapshot file lists them.
    pub(crate) fn infos(&self) -> impl Iterator<Item = DeltaInfo> {
        let deltas = self.chains.0.iter().map(|delta| delta.info);
        deltas.chain(self.values.iter().map(|values| values.info))
    }

    /// Returns the size of the deltas and value files that `other` does not list.
    pub(crate) fn bytes_not_in(&self, other: &Self) -> u64 {
        let shared: BTreeSet<_> = other.infos().map(|info| info.id().name()).collect();
        let own = self.infos().filter(|info| !shared.contains(&info.id().name()));
        own.map(|info| info.file_bytes).fold(0, u64::saturating_add)
    }

    /// Returns the value file whose content is `file`.
    pub(crate) fn value_file(&self, file: &Arc<SnapshotFile<D>>) -> Option<&StoredValueFile<D>> {
        let is_own = |own: &Arc<SnapshotFile<D>>| Arc::ptr_eq(own, file);
        let found = self.values.iter().find(|values| values.file.as_ref().is_some_and(is_own));
        found.map(Arc::as_ref)
    }

    /// Works like [`Self::files`], but has a `None` for each value file that is not open.
    fn listed_files(&self) -> impl Iterator<Item = Option<&Arc<SnapshotFile<D>>>> {
        let deltas = self.chains.0.iter().map(|delta| Some(&delta.file));
        let values = self.values.iter().map(|values| values.file.as_ref());
        [Some(&self.file)].into_iter().chain(deltas).chain(values)
    }

    /// Returns whether `file` is one of this checkpoint's open files.
    pub(crate) fn has_file(&self, file: &Weak<SnapshotFile<D>>) -> bool {
        self.files().any(|own| Arc::as_ptr(own) == file.as_ptr())
    }

    /// Returns the size of all files.
    pub(crate) fn bytes(&self) -> u64 {
        self.file.file_bytes() + self.files().skip(1).map(|file| file.body_bytes()).sum::<u64>()
    }

    /// Returns a listed file by its number, which starts at 1, or the snapshot file for 0.
    pub(crate) fn numbered_file(&self, number: u32) -> Option<&Arc<SnapshotFile<D>>> {
        self.listed_files().nth(usize::try_from(number).ok()?)?
    }

    /// Returns the listed file with this number, if it is a value file.
    pub(crate) fn numbered_values(&self, number: u32) -> Option<&StoredValueFile<D>> {
        let first_number = 1 + self.chains.0.len();
        let position = usize::try_from(number).ok()?.checked_sub(first_number)?;
        self.values.get(position).map(Arc::as_ref)
    }

    /// Replaces the state of `machine` with this checkpoint.
    ///
    /// # Errors
    /// Fails if a file is unreadable or damaged.
    pub fn restore(&self, machine: &mut impl RawStateMachine) -> io::Result<()> {
        let mut restore = |head: &mut dyn Read| {
            let chains = self.chains.split().iter().map(Deltas::readers).collect();
            machine.restore_checkpoint(chains, handles(&self.values), head)
        };

        // A failed restore leaves the state unchanged, so an unescaped head gets a second attempt.
        match restore(&mut self.file.reader()) {
            Err(error) if is_decode_error(&error) => Survey::of(self.file.reader())
                .retry(error, || restore(&mut escape_frames(self.file.reader()))),
            result => result,
        }
    }
}

/// All open deltas of a checkpoint by chain, and oldest first within each chain.
#[derive(Clone, Debug)]
pub(crate) struct Chains<D: Disk>(pub(crate) Vec<Delta<D>>);

impl<D: Disk> Chains<D> {
    /// Returns the deltas of one chain. An absent chain has none.
    pub(crate) fn get(&self, chain: u8) -> Deltas<D> {
        Deltas(self.0.iter().filter(|delta| delta.info.chain == chain).cloned().collect())
    }

    /// Returns the chains by number, up to the last one that has deltas.
    pub(crate) fn split(&self) -> Vec<Deltas<D>> {
        let Some(last) = self.0.last() else { return Vec::new() };
        (0..=last.info.chain).map(|chain| self.get(chain)).collect()
    }

    /// Returns the revision at which a chain ends, or 0 if it is absent.
    pub(crate) fn revision(&self, chain: u8) -> u64 {
        let last = self.0.iter().rfind(|delta| delta.info.chain == chain);
        last.map_or(0, |delta| delta.info.through)
    }

    /// Returns the size of all deltas before their compression.
    pub(crate) fn bytes(&self) -> u64 {
        self.0.iter().map(Delta::bytes).fold(0, u64::saturating_add)
    }

    pub(crate) fn infos(&self) -> Vec<DeltaInfo> {
        self.0.iter().map(|delta| delta.info).collect()
    }

    /// Appends a delta to the last chain or begins a later one. Drops the deltas that it makes
    /// redundant.
    pub(crate) fn push(&mut self, delta: Delta<D>) {
        let DeltaInfo { chain, after, .. } = delta.info;
        self.0.retain(|earlier| earlier.info.chain != chain || earlier.info.after < after);
        self.0.push(delta);
    }
}

/// The open deltas of one chain, oldest first. They stay readable after they are pruned.
#[derive(Clone, Debug)]
pub struct Deltas<D: Disk>(pub(crate) Vec<Delta<D>>);

impl<D: Disk> Deltas<D> {
    /// Returns the revision at which the deltas end, or 0 without deltas.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.0.last().map_or(0, |delta| delta.info.through)
    }

    /// Returns a verifying reader for each delta.
    #[must_use]
    pub fn readers(&self) -> Vec<DeltaReader> {
        self.0.iter().map(Delta::reader).collect()
    }

    /// Reads all deltas and verifies their checksums.
    ///
    /// # Errors
    /// Fails if a delta is unreadable or damaged.
    pub fn verify(&self) -> Result<(), SnapshotError> {
        self.0.iter().try_for_each(|delta| delta.file.verify())
    }

    /// Returns the size of the encoded history before its compression.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(Delta::bytes).fold(0, u64::saturating_add)
    }

    /// Appends a delta, and drops the deltas that it makes redundant.
    pub(crate) fn push(&mut self, delta: Delta<D>) {
        self.0.retain(|earlier| earlier.info.after < delta.info.after);
        self.0.push(delta);
    }
}

/// An open delta. The metadata in its file is its last revision.
#[derive(Clone, Debug)]
pub(crate) struct Delta<D: Disk> {
    pub(crate) info: DeltaInfo,
    pub(crate) file: Arc<SnapshotFile<D>>,
}

impl<D: Disk> Delta<D> {
    /// Returns the size of the content, without compression.
    pub(crate) fn bytes(&self) -> u64 {
        if self.file.plain_bytes() == 0 { self.file.body_bytes() } else { self.file.plain_bytes() }
    }

    fn reader(&self) -> DeltaReader {
        match self.file.plain_bytes() {
            0 => Box::new(self.file.reader()),
            _ => decompress(self.file.reader()),
        }
    }

    pub(crate) fn open(disk: &D, identity: Identity, id: FileId) -> Result<Self, SnapshotError> {
        Self::new(disk, id, SnapshotFile::open_id(disk, identity, id)?)
    }

    /// Interprets the metadata of the open file that has this id.
    pub(crate) fn new(disk: &D, id: FileId, file: SnapshotFile<D>) -> Result<Self, SnapshotError> {
        let (Some(after), Ok(through)) = (id.after, file.meta().try_into()) else {
            return Err(invalid_meta(disk, &file));
        };

        let through = u64::from_le_bytes(through);
        let info = DeltaInfo {
            chain: id.chain,
            last_included: id.last_included,
            after,
            through,
            file_bytes: file.file_bytes(),
        };
        if info.id() != id {
            return Err(invalid_meta(disk, &file));
        }
        Ok(Self { info, file: Arc::new(file) })
    }
}

/// Returns the error for a file whose metadata is invalid.
pub(crate) fn invalid_meta<D: Disk>(disk: &D, file: &SnapshotFile<D>) -> SnapshotError {
    let file = disk.path_of(file.name());
    SnapshotError::Damaged { file, offset: 0, what: SnapshotDamage::Meta, is_removed: false }
}

fn listed<D: Disk>(file: &SnapshotFile<D>) -> Vec<DeltaInfo> {
    Meta::decode(file.meta()).map(|meta| meta.deltas).unwrap_or_default()
}

/// Removes the snapshot files before `keep`. Then removes each delta that was written before
/// entry `before`, if given, unless it is `in_use` or a remaining snapshot file lists it.
pub(crate) fn prune_checkpoints<D: Disk>(
    disk: &D,
    identity: Identity,
    keep: EntryId,
    before: Option<Index>,
    in_use: Vec<FileId>,
) -> io::Result<()> {
    prune(disk, keep)?;

    // Collect the names in a set. A large store has thousands of value files, so a search through a
    // list would be slow.
    let mut in_use: BTreeSet<_> = in_use.into_iter().map(FileId::name).collect();
    for found in snapshots(disk, identity)? {
        match found.file {
            Ok(file) => in_use.extend(listed(&file).iter().map(|info| info.id().name())),
            // Remove no delta if a snapshot file cannot be opened for a lack of descriptors. That
            // file may be intact, and may list any of them.
            Err(error) if error.is_out_of_descriptors() => return Err(error.into()),
            Err(_) => {}
        }
    }

    prune_deltas(disk, |id| {
        before.is_none_or(|before| id.last_included.index < before) && !in_use.contains(&id.name())
    })
}
