//! Reading what is left of a stopped member's log, without changing it.

use quorate_raft::{EntryId, Index};

use super::anchor::{AnchorRead, Survey};
use super::open::{identity, io_error, lock};
use super::{Recovery, open_segment};
use crate::block::Block;
use crate::disk::{Disk, DiskFile};
use crate::error::{FormatError, OpenError, ReadError};
use crate::format::{SEGMENT_HEADER_BYTES, SegmentHeader, VERSION, segment_number};
use crate::options::Identity;
use crate::segments::index::Records;
use crate::segments::read::ReadJob;
use crate::snapshot::reader::SnapshotFile;

/// The entries of a log that can still be read.
#[derive(Debug)]
pub struct Salvage<D: Disk> {
    disk: D,
    records: Records,
    covered: EntryId,
    /// The last index that any record mentions. It exceeds the readable entries after damage.
    pub last_index: Index,
    /// The damage at which the readable entries end, if any.
    pub damage: Option<OpenError>,
}

impl<D: Disk> Salvage<D> {
    /// Locks a directory, so that no member starts while the result exists.
    ///
    /// # Errors
    /// Fails if a member is running, or if the disk fails.
    pub fn lock(disk: &D) -> Result<D::Lock, OpenError> {
        lock(disk)
    }

    /// Returns the identity of a directory. If its file is unusable, a segment has a copy.
    /// Without one, a snapshot provides the cluster's id, and the other ids are 0.
    ///
    /// # Errors
    /// Fails if the disk fails, if another version wrote the files, or if all copies are damaged.
    pub fn identity(disk: &D) -> Result<Option<Identity>, OpenError> {
        let from_file = identity(disk);
        if !matches!(from_file, Ok(None) | Err(OpenError::Damaged { .. })) {
            return from_file;
        }

        let names = disk.list().map_err(io_error(disk, ""))?;
        if let Some(identity) = identity_in_segments(disk, &names)? {
            return Ok(Some(identity));
        }

        let snapshot = names.iter().rev().find_map(|name| SnapshotFile::open_any(disk, name).ok());
        match snapshot {
            Some(file) => Ok(Some(Identity { cluster: file.cluster(), member: 0, directory: 0 })),
            None => from_file,
        }
    }

    /// Finds the entries that follow a snapshot that ends at `covered`.
    ///
    /// # Errors
    /// Fails if the disk fails, or if a file belongs to another member or version. Damage is no
    /// error.
    pub fn open(disk: D, identity: Identity, covered: EntryId) -> Result<Self, OpenError> {
        let names = disk.list().map_err(io_error(&disk, ""))?;
        let segments: Vec<u32> = names.iter().filter_map(|name| segment_number(name)).collect();

        let mut recovery = Recovery::begin(&disk, &segments)?;
        let mut damage = only_damage(recovery.read_all(&disk, identity, &segments))?;
        let mut last_index = recovery.records.last().index;
        if damage.is_some() {
            let survey = Survey::run(&disk, identity, &segments, covered)?;
            last_index = last_index.max(survey.last_index);

            let mut anchored = Recovery::begin(&disk, &segments)?;
            match anchored.read_from_anchor(&disk, identity, &segments, &survey) {
                Ok(AnchorRead::NoAnchor) => {}
                read => {
                    damage = only_damage(read.map(drop))?;
                    recovery = anchored;
                }
            }
        }

        Ok(Self { disk, records: recovery.records, covered, last_index, damage })
    }

    /// Returns the entry before the first readable one.
    #[must_use]
    pub const fn base(&self) -> EntryId {
        self.records.base()
    }

    /// Reads the entries after the snapshot, one record at a time. It yields nothing unless the log
    /// contains the snapshot's last entry.
    pub fn read(&self) -> impl Iterator<Item = Result<Vec<Block>, ReadError>> {
        let continues = self.records.term_at(self.covered.index) == Some(self.covered.term);
        let first = self.covered.index.next();
        let records = if continues { self.records.from(first) } else { &[] };

        records
            .iter()
            .map(move |record| ReadJob::of_record(self.disk.clone(), *record, first).run())
    }
}

/// Returns the identity in the first intact segment header among the files `names`.
fn identity_in_segments<D: Disk>(
    disk: &D,
    names: &[String],
) -> Result<Option<Identity>, OpenError> {
    for name in names {
        let Some(number) = segment_number(name) else { continue };
        let file = open_segment(disk, number)?;
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        let read = file.read_at(&mut bytes, 0).map_err(io_error(disk, name))?;

        match SegmentHeader::decode(&bytes[..read], number) {
            Ok(header) => return Ok(Some(header.identity)),
            // The checkpoints of another version would otherwise be skipped as damaged.
            Err(FormatError::Version(found)) => {
                return Err(OpenError::of_version(disk.path_of(name), found, VERSION));
            }
            Err(_) => {}
        }
    }

    Ok(None)
}

/// Separates damage from the other errors.
fn only_damage(read: Result<(), OpenError>) -> Result<Option<OpenError>, OpenError> {
    match read {
        Ok(()) => Ok(None),
        Err(damage @ OpenError::Damaged { .. }) => Ok(Some(damage)),
        Err(error) => Err(error),
    }
}
