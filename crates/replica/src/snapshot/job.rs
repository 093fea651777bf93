//! Blocking I/O on snapshot files, which the driver runs in the background.

use std::fmt;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::{
    Disk, Identity, SnapshotDownload, SnapshotError, SnapshotFile, SnapshotWriter, prune,
};
use quorate_raft::{EntryId, NodeId};

use crate::state_machine::WriteSnapshot;

/// The maximum size of a snapshot file accepted from a peer.
const FILE_BYTES_MAX: u64 = 1 << 42;

/// An I/O operation on snapshot files. Pass its result to [`crate::Replica::snapshot_done`].
///
/// A job may run on any thread, concurrently with log writes. At most one [long](Self::is_long) job
/// and one short job are outstanding. Dropping a job is safe, but stalls the work that waits for
/// it.
pub enum SnapshotJob<D: Disk> {
    /// Writes a snapshot of this member.
    Write {
        /// The data directory.
        disk: D,
        /// The cluster and member that own the snapshot.
        identity: Identity,
        /// The last entry included in the snapshot.
        point: EntryId,
        /// The replica's encoded metadata.
        meta: Vec<u8>,
        /// The function that writes the state.
        body: WriteSnapshot,
    },
    /// Creates the file for an incoming snapshot, or reopens a partial one.
    Begin {
        /// The data directory.
        disk: D,
        /// The last entry included in the snapshot.
        point: EntryId,
        /// The size of the complete file.
        file_bytes: u64,
    },
    /// Writes a received part.
    WritePart {
        /// The partial file.
        part: SnapshotDownload<D>,
        /// The offset in the file.
        offset: u64,
        /// The received bytes.
        bytes: Bytes,
    },
    /// Verifies a received snapshot and renames it to its final name.
    Finish {
        /// The completely received file.
        part: SnapshotDownload<D>,
        /// The identity to verify the file against.
        identity: Identity,
    },
    /// Reads a part for a peer.
    Read {
        /// The snapshot to read.
        file: Arc<SnapshotFile<D>>,
        /// The requesting peer.
        to: NodeId,
        /// The offset in the file.
        offset: u64,
        /// The maximum size of the part.
        bytes_max: usize,
    },
    /// Removes snapshots that are no longer needed.
    Prune {
        /// The data directory.
        disk: D,
        /// The oldest snapshot to keep.
        keep: EntryId,
    },
}

/// The result of a [`SnapshotJob`].
#[derive(Debug)]
pub enum SnapshotDone<D: Disk> {
    /// The result of [`SnapshotJob::Write`].
    Written(io::Result<SnapshotFile<D>>),
    /// The result of [`SnapshotJob::Begin`].
    Begun(Result<SnapshotDownload<D>, SnapshotError>),
    /// The result of [`SnapshotJob::WritePart`].
    PartWritten(Result<SnapshotDownload<D>, SnapshotError>),
    /// The result of [`SnapshotJob::Finish`].
    Finished(Result<SnapshotFile<D>, SnapshotError>),
    /// The result of [`SnapshotJob::Read`].
    Read {
        /// The requesting peer.
        to: NodeId,
        /// The snapshot that was read.
        file: Arc<SnapshotFile<D>>,
        /// The offset in the file.
        offset: u64,
        /// The part.
        bytes: io::Result<Bytes>,
    },
    /// The result of [`SnapshotJob::Prune`].
    Pruned(io::Result<()>),
}

impl<D: Disk> SnapshotJob<D> {
    /// Returns whether the job writes the whole state.
    #[must_use]
    pub const fn is_long(&self) -> bool {
        match self {
            Self::Write { .. } => true,
            Self::Begin { .. }
            | Self::WritePart { .. }
            | Self::Finish { .. }
            | Self::Read { .. }
            | Self::Prune { .. } => false,
        }
    }

    /// Runs the job, blocking on the disk.
    #[must_use = "the replica waits for it"]
    pub fn run(self) -> SnapshotDone<D> {
        match self {
            Self::Write { disk, identity, point, meta, body } => {
                SnapshotDone::Written(write(&disk, identity, point, &meta, body))
            }
            Self::Begin { disk, point, file_bytes } => SnapshotDone::Begun(
                SnapshotDownload::begin(&disk, point, file_bytes, FILE_BYTES_MAX),
            ),
            Self::WritePart { mut part, offset, bytes } => {
                let written = part.write_at(offset, &bytes);
                SnapshotDone::PartWritten(written.map(|_| part))
            }
            Self::Finish { part, identity } => SnapshotDone::Finished(part.finish(identity)),
            Self::Read { file, to, offset, bytes_max } => {
                let mut buffer = vec![0; bytes_max];
                let bytes = file.read_raw(offset, &mut buffer).map(|count| {
                    buffer.truncate(count);
                    Bytes::from(buffer)
                });
                SnapshotDone::Read { to, file, offset, bytes }
            }
            Self::Prune { disk, keep } => SnapshotDone::Pruned(prune(&disk, keep)),
        }
    }
}

pub(crate) fn write<D: Disk>(
    disk: &D,
    identity: Identity,
    point: EntryId,
    meta: &[u8],
    body: WriteSnapshot,
) -> io::Result<SnapshotFile<D>> {
    let mut writer = SnapshotWriter::create(disk, identity, point, meta)?;
    body(&mut writer)?;
    writer.finish()
}

// `WriteSnapshot` is a closure, so `Debug` cannot be derived.
impl<D: Disk> fmt::Debug for SnapshotJob<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Write { point, .. } => write!(f, "Write({point})"),
            Self::Begin { point, file_bytes, .. } => write!(f, "Begin({point}, {file_bytes})"),
            Self::WritePart { part, offset, bytes } => {
                write!(f, "WritePart({}, {offset}, {})", part.point(), bytes.len())
            }
            Self::Finish { part, .. } => write!(f, "Finish({})", part.point()),
            Self::Read { file, to, offset, .. } => {
                write!(f, "Read({}, {to}, {offset})", file.point())
            }
            Self::Prune { keep, .. } => write!(f, "Prune({keep})"),
        }
    }
}
