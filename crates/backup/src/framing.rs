//! The version and the trailer of a native backup, which both a load and a salvage read.

use std::io::{Read, Seek, SeekFrom};

use quorate_proto::backup::Backup as Meta;
use quorate_replica::Version;

use super::error::Problem;
use super::{LENGTH_BYTES, SECTOR_BYTES, SHA_BYTES, SUPPORTED, padding};

/// Returns the cluster version of a backup. Fails if this program does not support it.
pub(super) fn supported_version(meta: &Meta) -> Result<Version, Problem> {
    let version = Version::from_number(meta.cluster_version);
    if !version.covers(Version::FIRST) {
        return Err(Problem::EarlierRelease);
    }
    if !SUPPORTED.covers(version) {
        return Err(Problem::LaterRelease(version));
    }
    Ok(version)
}

/// The lengths of a native backup.
pub(super) struct Lengths {
    /// The length of the whole file.
    pub(super) backup_bytes: u64,
    /// The length of the snapshot file, with which the backup begins.
    pub(super) snapshot_bytes: u64,
}

impl Lengths {
    /// Reads the trailer, and rewinds the file. Fails if the trailer does not fit the file.
    pub(super) fn read(file: &mut (impl Read + Seek)) -> Result<Self, Problem> {
        /// The size of the fields after the padding.
        const FIELDS_BYTES: u64 = LENGTH_BYTES + SHA_BYTES;

        let backup_bytes = file.seek(SeekFrom::End(0))?;
        if backup_bytes < FIELDS_BYTES || backup_bytes % SECTOR_BYTES != SHA_BYTES {
            return Err(Problem::Truncated { bytes: backup_bytes });
        }

        let mut length_field = [0; size_of::<u64>()];
        file.seek(SeekFrom::Start(backup_bytes - FIELDS_BYTES))?;
        file.read_exact(&mut length_field)?;
        file.rewind()?;
        let snapshot_bytes = u64::from_le_bytes(length_field);

        // A damaged field may hold any number. The first comparison prevents an overflow.
        let fits = snapshot_bytes < backup_bytes
            && snapshot_bytes + padding(snapshot_bytes) + FIELDS_BYTES == backup_bytes;
        if !fits {
            return Err(Problem::Truncated { bytes: backup_bytes });
        }

        Ok(Self { backup_bytes, snapshot_bytes })
    }
}
