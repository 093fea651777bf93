//! Replacing a damaged log with an empty one.
//!
//! **Invariant.** A quarantined log is never mistaken for a new data directory. At every step,
//! either [`QUARANTINE_FILE`] prevents opening, or a new log with another directory id exists.
//! After a crash, [`Log::quarantine_and_recreate`] resumes the interrupted work.
//!
//! The damaged files are renamed and kept until an operator removes them, because they may hold the
//! only copy of some data.

use crate::disk::Disk;
use crate::error::{FormatError, OpenError};
use crate::format::{IDENTITY_FILE, QUARANTINE_FILE, SEAL_FILE, segment_number};
use crate::log::Log;
use crate::options::{Identity, Options};
use crate::recovery::open::{Recovered, check_identity, io_error, lock};
use crate::segments::writer::Writer;

/// The suffix of a quarantined file. A number follows it.
const DAMAGED: &str = ".damaged-";

/// Returns whether a file belongs to a quarantined log.
#[must_use]
pub fn is_quarantined(name: &str) -> bool {
    name.contains(DAMAGED)
}

impl<D: Disk> Log<D> {
    /// Quarantines a log that [`Self::open`] found damaged, and creates an empty log with a new
    /// `directory` id. Snapshots are kept.
    ///
    /// # Errors
    /// If the data directory cannot be shown to belong to `identity`, or if the disk fails.
    ///
    /// # Panics
    /// If `options` contradict each other.
    pub fn quarantine_and_recreate(
        disk: D,
        identity: Identity,
        directory: u64,
        options: Options,
    ) -> Result<(Self, Recovered), OpenError> {
        options.check();
        let lock = lock(&disk)?;
        quarantine(&disk, identity)?;

        let writer = Writer::new(disk.clone(), lock, options);
        let next = Identity { directory, ..identity };
        let created = Self::create(&disk, next, options, writer)?;

        disk.remove(QUARANTINE_FILE).map_err(io_error(&disk, QUARANTINE_FILE))?;
        Ok(created)
    }
}

fn quarantine<D: Disk>(disk: &D, identity: Identity) -> Result<(), OpenError> {
    let names = disk.list().map_err(io_error(disk, ""))?;
    let has = |name: &str| names.iter().any(|other| other == name);

    if has(IDENTITY_FILE) {
        check_identity(disk, IDENTITY_FILE, identity)?;
        disk.rename(IDENTITY_FILE, QUARANTINE_FILE).map_err(io_error(disk, IDENTITY_FILE))?;
    } else if has(QUARANTINE_FILE) {
        check_identity(disk, QUARANTINE_FILE, identity)?;
    } else {
        let file = disk.path_of(IDENTITY_FILE);
        return Err(OpenError::Damaged { file, offset: 0, what: FormatError::Missing });
    }

    // Make the rename of the identity file durable before renaming the segments. Sync even if an
    // earlier process renamed that file, because that process may have exited before its own sync.
    disk.sync_dir().map_err(io_error(disk, ""))?;

    for name in names.iter().filter(|name| segment_number(name).is_some() || *name == SEAL_FILE) {
        let mut candidates = (1..).map(|number: u32| format!("{name}{DAMAGED}{number}"));
        let target = candidates.find(|target| !has(target)).expect("some number is free");
        disk.rename(name, &target).map_err(io_error(disk, name))?;
    }
    disk.sync_dir().map_err(io_error(disk, ""))
}
