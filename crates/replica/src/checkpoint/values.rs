//! The value files of a checkpoint (docs/internals/values.md).
//!
//! They are stored, listed and transferred like the deltas of a chain. However, the state machine
//! keeps reading them, and has no copy in memory. Damage therefore concerns only the one file: its
//! checkpoint remains usable, and later checkpoints list the file until it is repaired.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_codec::{ValueFile, ValueFileBody};
use quorate_log::{Disk, DiskFile, Identity, RawBody, SnapshotError, SnapshotFile};

use crate::checkpoint::meta::DeltaInfo;
use crate::checkpoint::stored::Delta;

/// The value files of a checkpoint, in the order of their revisions.
pub(crate) type ValueFiles<D> = Vec<Arc<StoredValueFile<D>>>;

/// A value file that a checkpoint lists. Checkpoints and the state machine share it.
#[derive(Debug)]
pub(crate) struct StoredValueFile<D: Disk> {
    pub(crate) info: DeltaInfo,
    /// The open file, or `None` if it could not be opened.
    pub(crate) file: Option<Arc<SnapshotFile<D>>>,
    /// The remains of a file whose header or footer is unusable. No peer receives them.
    remains: Option<RawBody<D::File>>,
    /// The first damage that was found.
    damage: OnceLock<String>,
    is_damage_reported: AtomicBool,
}

impl<D: Disk> From<Delta<D>> for StoredValueFile<D> {
    fn from(Delta { info, file }: Delta<D>) -> Self {
        Self::new(info, Some(file))
    }
}

impl<D: Disk> StoredValueFile<D> {
    /// Opens a listed file. If that fails, the result is damaged, and has the bytes that remain.
    pub(crate) fn open(
        disk: &D,
        identity: Identity,
        listed: DeltaInfo,
    ) -> Result<Self, SnapshotError> {
        let error = match Delta::open(disk, identity, listed.id()) {
            Ok(delta) => return Ok(delta.into()),
            Err(error) if error.is_out_of_descriptors() => return Err(error),
            Err(error) => error,
        };

        // Keep the readable remains of a damaged file. If an intact header shows that it is another
        // file, keep nothing, because its values are not the listed ones.
        let is_other_file =
            matches!(error, SnapshotError::Foreign { .. } | SnapshotError::Mismatch { .. });
        let remains = if is_other_file { None } else { open_remains(disk, listed).ok() };

        let damaged = Self { remains, ..Self::new(listed, None) };
        damaged.mark_damaged(&error.to_string());
        Ok(damaged)
    }

    /// Returns the handle for the state machine.
    pub(crate) fn handle(self: &Arc<Self>) -> ValueFile {
        ValueFile { after: self.info.after, through: self.info.through, body: self.clone() }
    }

    /// Returns the cause of the file's damage, but only once.
    pub(crate) fn take_new_damage(&self) -> Option<&str> {
        let cause = self.damage.get()?;
        let was_reported = self.is_damage_reported.swap(true, Ordering::Relaxed);
        (!was_reported).then_some(cause)
    }

    fn new(info: DeltaInfo, file: Option<Arc<SnapshotFile<D>>>) -> Self {
        Self {
            info,
            file,
            remains: None,
            damage: OnceLock::new(),
            is_damage_reported: AtomicBool::new(false),
        }
    }
}

impl<D: Disk> ValueFileBody for StoredValueFile<D> {
    fn bytes(&self) -> u64 {
        if let Some(remains) = &self.remains {
            return remains.body_bytes();
        }
        self.file.as_ref().map_or(0, |file| file.body_bytes())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        if let Some(remains) = &self.remains {
            return remains.read_body_at(buffer, offset);
        }

        let file = self.file.as_ref().ok_or(io::ErrorKind::NotFound)?;
        Ok(file.read_body_at(buffer, offset)?)
    }

    fn try_read_at(&self, buffer: &mut [u8], offset: u64) -> bool {
        self.file.as_ref().is_some_and(|file| file.try_read_body_at(buffer, offset))
    }

    fn mark_damaged(&self, cause: &str) {
        self.damage.get_or_init(|| cause.to_owned());
    }

    fn is_damaged(&self) -> bool {
        self.damage.get().is_some()
    }
}

/// Returns the handles of some files for the state machine.
pub(crate) fn handles<D: Disk>(files: &[Arc<StoredValueFile<D>>]) -> Vec<ValueFile> {
    files.iter().map(StoredValueFile::handle).collect()
}

fn open_remains<D: Disk>(disk: &D, listed: DeltaInfo) -> io::Result<RawBody<D::File>> {
    let file = disk.open(&listed.id().name())?;
    let file_bytes = file.length()?;
    Ok(RawBody::new(file, file_bytes))
}
