//! The operations of a [`crate::MemDisk`], and the faults injected into them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;

use crate::disk::memory::content::SECTOR_BYTES;
use crate::format::{narrow, wide};

/// A recorded disk operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The kind of operation.
    pub kind: OperationKind,
    /// The file name, or an empty string for the directory.
    pub name: String,
    /// The start of the affected range.
    pub offset: u64,
    /// The length of the affected range.
    pub length: u64,
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// [`crate::DiskFile::read_at`]; not recorded.
    Read,
    /// [`crate::Disk::open`]; not recorded.
    Open,
    /// [`crate::Disk::create`] of a new file.
    Create,
    /// [`crate::DiskFile::write_at`].
    Write,
    /// [`crate::DiskFile::allocate`].
    Allocate,
    /// [`crate::DiskFile::sync_data`].
    SyncData,
    /// [`crate::Disk::rename`].
    Rename,
    /// [`crate::Disk::remove`].
    Remove,
    /// [`crate::Disk::sync_dir`].
    SyncDir,
}

/// The failure of an operation. A failing write writes half of its bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The device failed (EIO).
    Io,
    /// No space is left (ENOSPC).
    Full,
    /// The quota is used up (EDQUOT).
    Quota,
    /// The process has too many open files (EMFILE).
    Descriptors,
    /// The power fails before the operation, and all later operations fail too.
    Power,
}

impl Fault {
    pub(crate) fn error(self) -> io::Error {
        match self {
            Self::Io => io::Error::other("input/output error"),
            Self::Full => io::Error::from(io::ErrorKind::StorageFull),
            Self::Quota => io::Error::from(io::ErrorKind::QuotaExceeded),
            Self::Descriptors => io::Error::from_raw_os_error(crate::error::EMFILE),
            Self::Power => io::Error::other("the power is cut"),
        }
    }
}

/// A fault in a write that reports success.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SilentFault {
    /// The write never reaches the disk.
    Lost,
    /// The write lands `by` bytes further into the file.
    Misdirected { by: u64 },
}

/// The active and scheduled faults of a disk.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// Operations until the power fails.
    pub(crate) power_left: Option<u64>,
    /// Bytes by which files may still grow.
    pub(crate) space_left: Option<u64>,
    /// One-time faults, each with the number of operations of its kind to skip first.
    once: Vec<(OperationKind, u64, Fault)>,
    /// A one-time fault that can hit any operation except a read, with the number of such
    /// operations to skip first.
    pub(crate) any_change: Option<(u64, Fault)>,
    /// Permanent faults, by kind of operation.
    always: BTreeMap<OperationKind, Fault>,
    /// Silent faults, each with the number of successful writes to skip first.
    silent: Vec<(u64, SilentFault)>,
    /// The unreadable sectors, as `(file, sector)` pairs.
    broken: BTreeSet<(usize, usize)>,
}

impl Faults {
    pub(crate) fn fail(&mut self, kind: OperationKind, skip: u64, fault: Fault) {
        self.once.push((kind, skip, fault));
    }

    pub(crate) fn fail_always(&mut self, kind: OperationKind, fault: Fault) {
        self.always.insert(kind, fault);
    }

    pub(crate) fn fail_silently(&mut self, skip: u64, fault: SilentFault) {
        self.silent.push((skip, fault));
    }

    pub(crate) fn cancel_silent(&mut self) {
        self.silent.clear();
    }

    pub(crate) fn break_sector(&mut self, file: usize, sector: usize) {
        self.broken.insert((file, sector));
    }

    /// Makes rewritten sectors readable again.
    pub(crate) fn repair(&mut self, file: usize, sectors: Range<usize>) {
        if !self.broken.is_empty() {
            self.broken.retain(|&(at, sector)| at != file || !sectors.contains(&sector));
        }
    }

    pub(crate) fn is_broken(&self, file: usize, sectors: Range<usize>) -> bool {
        self.broken.range((file, sectors.start)..(file, sectors.end)).next().is_some()
    }

    pub(crate) fn has_no_power(&self) -> bool {
        self.power_left == Some(0)
    }

    /// Returns the faults that survive a crash: only the broken sectors.
    pub(crate) fn crash(&self) -> Option<Box<Self>> {
        let broken = self.broken.clone();
        (!broken.is_empty()).then(|| Box::new(Self { broken, ..Self::default() }))
    }

    /// Returns the faults that survive a repair: only a power failure that has already happened.
    pub(crate) fn recover(&self) -> Option<Box<Self>> {
        let power_left = Some(0);
        self.has_no_power().then(|| Box::new(Self { power_left, ..Self::default() }))
    }

    /// Advances the countdowns by one operation, and fails if a fault is due. The power must be on.
    pub(crate) fn on_operation(&mut self, kind: OperationKind) -> Result<(), Fault> {
        let mut injected = self.always.get(&kind).copied();
        if !matches!(kind, OperationKind::Read | OperationKind::Open) {
            self.power_left = self.power_left.map(|left| left - 1);
            injected = injected.or_else(|| self.due_change());
        }

        let Some(fault) = injected.or_else(|| self.due(kind)) else { return Ok(()) };
        if fault == Fault::Power {
            self.power_left = Some(0);
        }
        Err(fault)
    }

    fn due_change(&mut self) -> Option<Fault> {
        let (skip, fault) = self.any_change.take()?;
        self.any_change = skip.checked_sub(1).map(|left| (left, fault));
        (skip == 0).then_some(fault)
    }

    fn due(&mut self, kind: OperationKind) -> Option<Fault> {
        let mut due = None;
        for (at, (_, skip, _)) in self.once.iter_mut().enumerate().filter(|(_, one)| one.0 == kind)
        {
            match skip.checked_sub(1) {
                Some(left) => *skip = left,
                None => due = Some(at),
            }
        }

        due.map(|at| self.once.remove(at).2)
    }

    /// Returns the offset at which a successful write lands, or `None` if it is lost. `bytes` is
    /// the size of the write, and `length` is the size of the file. If several faults are due, the
    /// oldest applies and the others wait.
    pub(crate) fn write_offset(
        &mut self,
        offset: usize,
        bytes: usize,
        length: usize,
    ) -> Option<usize> {
        let Some(at) = self.count_down_silent() else { return Some(offset) };

        let (_, fault) = self.silent[at];
        let target = match fault {
            SilentFault::Lost => None,
            SilentFault::Misdirected { by } => match misdirect(by, offset, bytes, length) {
                Some(target) => Some(target),
                // The file has no other offset at which this write fits. Write it correctly, and
                // keep the fault for the next write.
                None => return Some(offset),
            },
        };

        self.silent.remove(at);
        target
    }

    /// Advances the silent faults by one write. Returns the position of the oldest one that is due.
    fn count_down_silent(&mut self) -> Option<usize> {
        let due = self.silent.iter().position(|&(skip, _)| skip == 0);
        for (skip, _) in &mut self.silent {
            *skip = skip.saturating_sub(1);
        }
        due
    }

    /// Returns the length, at most `length`, to which a file of `held` bytes may grow.
    pub(crate) fn grant(&self, held: usize, length: usize) -> usize {
        let left = self.space_left.unwrap_or(u64::MAX);
        narrow(wide(length).min(wide(held).saturating_add(left)))
    }

    /// Subtracts the growth of a file from the free space.
    pub(crate) fn on_growth(&mut self, bytes: usize) {
        self.space_left = self.space_left.map(|left| left - wide(bytes));
    }

    /// Adds the length of a deleted file to the free space.
    pub(crate) fn on_freed(&mut self, bytes: usize) {
        self.space_left = self.space_left.map(|left| left.saturating_add(wide(bytes)));
    }
}

/// Returns a wrong offset for a write: `by` bytes further, rounded up to whole sectors and wrapped
/// at the end of the file. Returns `None` if the write fits nowhere else.
fn misdirect(by: u64, offset: usize, bytes: usize, length: usize) -> Option<usize> {
    let within = offset % SECTOR_BYTES;
    let last = length.checked_sub(within + bytes)? / SECTOR_BYTES;
    let right = offset / SECTOR_BYTES;
    let slots = last + 1;

    let further = by.div_ceil(wide(SECTOR_BYTES)).max(1);
    let wrong = (right + narrow(further % wide(slots))) % slots;
    let wrong = if wrong == right { (right + 1) % slots } else { wrong };
    (wrong != right).then_some(wrong * SECTOR_BYTES + within)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_distance_is_rounded_up_to_at_least_one_sector() {
        assert_eq!(target(0..100, 512), Some(512));
        assert_eq!(target(700..800, 1), Some(700 + 512));
        assert_eq!(target(700..800, 0), Some(700 + 512));
    }

    #[test]
    fn a_misdirected_write_wraps_around_at_the_end_of_the_file() {
        // A 512-byte write has 8 possible offsets, and a 513-byte write has 7.
        assert_eq!(target(3584..4096, 1024), Some(512));
        assert_eq!(target(3072..3585, 1024), Some(512));
        assert_eq!(target(0..512, u64::MAX), Some(512));
    }

    #[test]
    fn a_write_that_would_wrap_to_its_own_offset_moves_one_sector_further() {
        assert_eq!(target(512..1024, wide(FILE_BYTES)), Some(1024));
        assert_eq!(target(3584..4096, wide(FILE_BYTES)), Some(0));
    }

    #[test]
    fn a_write_that_extends_the_file_lands_within_the_old_length() {
        assert_eq!(target(4096..4608, 512), Some(512));
        assert_eq!(target_in_file(512, 512..1024, 512), Some(0));

        // Such a write also moves by at least one sector.
        assert_eq!(target_in_file(2535, 1024..2560, 0), Some(512));
    }

    #[test]
    fn a_write_is_not_misdirected_if_it_fits_nowhere_else() {
        for file_bytes in [1023, 100] {
            assert_eq!(target_in_file(file_bytes, 0..512, 512), None);
        }
    }

    const FILE_BYTES: usize = 8 * SECTOR_BYTES;

    /// Returns the offset at which a write to `range` lands if it is moved by `distance` bytes.
    fn target(range: Range<usize>, distance: u64) -> Option<usize> {
        target_in_file(FILE_BYTES, range, distance)
    }

    fn target_in_file(file_bytes: usize, range: Range<usize>, distance: u64) -> Option<usize> {
        misdirect(distance, range.start, range.len(), file_bytes)
    }
}
