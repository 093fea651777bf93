//! Blocking I/O on snapshot files, which the driver runs in the background.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use quorate_log::{
    Disk, FileId, Identity, SnapshotDownload, SnapshotError, SnapshotFile, SnapshotWriter,
    prune_deltas,
};
use quorate_raft::{EntryId, Index, NodeId};

use crate::checkpoint::fetch::assembly::{Assembly, Fetched, Purpose};
use crate::checkpoint::stored::prune_checkpoints;
use crate::checkpoint::verify::STEP_BYTES;
use crate::checkpoint::write::{CheckpointWrite, Progress, Written};
use crate::message::SnapshotChunk;
use crate::state_machine::WriteSnapshot;

/// The maximum size of a snapshot file accepted from a peer.
const FILE_BYTES_MAX: u64 = 1 << 42;

/// An I/O operation on snapshot files. Pass its result to [`crate::Replica::checkpoint_done`].
///
/// A job may run on any thread, concurrently with log writes. At most one [long](Self::is_long) job
/// and one short job are outstanding. Dropping a job is safe, but stalls the work that waits for
/// it.
#[derive(Debug)]
pub enum CheckpointJob<D: Disk> {
    /// Writes a checkpoint of this member.
    Write(Box<CheckpointWrite<D>>),
    /// Creates the file for an incoming snapshot, or reopens a partial one.
    Begin {
        /// The data directory.
        disk: D,
        /// The snapshot or delta.
        id: FileId,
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
    /// Verifies a received snapshot file, and finds its local deltas.
    Finish {
        /// The data directory.
        disk: D,
        /// The files that are needed, and the local ones that may replace them.
        purpose: Purpose,
        /// The completely received file.
        part: SnapshotDownload<D>,
        /// The identity to verify the file against.
        identity: Identity,
    },
    /// Verifies a received delta, and adds it to its checkpoint.
    FinishDelta {
        /// The completely received file.
        part: SnapshotDownload<D>,
        /// The checkpoint.
        assembly: Box<Assembly<D>>,
    },
    /// Verifies and reads a part for a peer.
    Read {
        /// The file to read.
        file: Arc<SnapshotFile<D>>,
        /// The requesting peer.
        to: NodeId,
        /// The response, still without its bytes.
        chunk: SnapshotChunk,
        /// The maximum size of the part.
        bytes_max: usize,
        /// False if the part is sent even if it is damaged.
        verifies: bool,
    },
    /// Verifies a part of one of this member's files.
    Verify {
        /// The data directory.
        disk: D,
        /// The cluster and member that own the file.
        identity: Identity,
        /// The file.
        file: Arc<SnapshotFile<D>>,
        /// The offset of the part.
        offset: u64,
    },
    /// Removes all deltas and value files, but no snapshot file.
    RemoveDeltas {
        /// The data directory.
        disk: D,
    },
    /// Removes snapshots that are no longer needed.
    Prune {
        /// The data directory.
        disk: D,
        /// The oldest snapshot to keep.
        keep: EntryId,
        /// The cluster and member that own the snapshots.
        identity: Identity,
        /// If a checkpoint is being written, the deltas from this index onwards are kept, because
        /// they may belong to it.
        before: Option<Index>,
        /// The deltas that this member uses.
        in_use: Vec<FileId>,
    },
}

/// The result of a [`CheckpointJob`].
#[derive(Debug)]
pub enum CheckpointDone<D: Disk> {
    /// The result of [`CheckpointJob::Write`].
    Written(io::Result<Written<D>>),
    /// The result of [`CheckpointJob::Begin`].
    Begun(Result<SnapshotDownload<D>, SnapshotError>),
    /// The result of [`CheckpointJob::WritePart`].
    PartWritten(Result<SnapshotDownload<D>, SnapshotError>),
    /// The result of [`CheckpointJob::Finish`] or [`CheckpointJob::FinishDelta`].
    Finished(Result<Fetched<D>, SnapshotError>),
    /// The result of [`CheckpointJob::Read`].
    Read {
        /// The requesting peer.
        to: NodeId,
        /// The file that was read.
        file: Arc<SnapshotFile<D>>,
        /// The part.
        chunk: Result<SnapshotChunk, SnapshotError>,
    },
    /// The result of [`CheckpointJob::Verify`].
    Verified {
        /// The file that was read.
        file: Arc<SnapshotFile<D>>,
        /// The damage, if any.
        result: Result<(), SnapshotError>,
    },
    /// The result of [`CheckpointJob::Prune`] or [`CheckpointJob::RemoveDeltas`].
    Pruned(io::Result<()>),
}

impl<D: Disk> CheckpointJob<D> {
    /// Returns whether the job writes a checkpoint.
    #[must_use]
    pub const fn is_long(&self) -> bool {
        match self {
            Self::Write(_) => true,
            Self::Begin { .. }
            | Self::WritePart { .. }
            | Self::Finish { .. }
            | Self::FinishDelta { .. }
            | Self::Read { .. }
            | Self::Verify { .. }
            | Self::RemoveDeltas { .. }
            | Self::Prune { .. } => false,
        }
    }

    /// Runs the job, blocking on the disk.
    #[must_use = "the replica waits for it"]
    pub fn run(mut self) -> CheckpointDone<D> {
        loop {
            match self.step() {
                ControlFlow::Continue(rest) => self = rest,
                ControlFlow::Break(done) => return done,
            }
        }
    }

    /// Runs one step of the job. Returns the rest of the job, or its result.
    pub fn step(self) -> ControlFlow<CheckpointDone<D>, Self> {
        let done = match self {
            Self::Write(mut write) => match write.step() {
                Ok(Progress::Unfinished) => return ControlFlow::Continue(Self::Write(write)),
                Ok(Progress::ReadyToFinish) => CheckpointDone::Written(write.finish()),
                Err(error) => CheckpointDone::Written(Err(error)),
            },
            Self::Begin { disk, id, file_bytes } => CheckpointDone::Begun(SnapshotDownload::begin(
                &disk,
                id,
                file_bytes,
                FILE_BYTES_MAX,
            )),
            Self::WritePart { part: mut file, offset, bytes } => {
                // The receive window yields each part once and in order, so the result needs no
                // check for a gap or a duplicate.
                let written = file.write_at(offset, &bytes);
                CheckpointDone::PartWritten(written.map(|_accepted| file))
            }
            Self::Finish { disk, purpose, part, identity } => {
                CheckpointDone::Finished(Assembly::begin(disk, identity, part, purpose))
            }
            Self::FinishDelta { part, assembly } => CheckpointDone::Finished(assembly.add(part)),
            Self::Read { file, to, chunk, bytes_max, verifies } => {
                let bytes = read_part(&file, chunk.offset, bytes_max, verifies);
                let chunk = bytes.map(|bytes| SnapshotChunk { bytes, ..chunk });
                CheckpointDone::Read { to, file, chunk }
            }
            Self::Verify { disk, identity, file, offset } => {
                let result = verify_part(&disk, identity, &file, offset);
                CheckpointDone::Verified { file, result }
            }
            Self::RemoveDeltas { disk } => CheckpointDone::Pruned(remove_all_deltas(&disk)),
            Self::Prune { disk, keep, identity, before, in_use } => {
                CheckpointDone::Pruned(prune_checkpoints(&disk, identity, keep, before, in_use))
            }
        };
        ControlFlow::Break(done)
    }
}

fn remove_all_deltas<D: Disk>(disk: &D) -> io::Result<()> {
    let is_unneeded = |_| true;
    prune_deltas(disk, is_unneeded)
}

fn read_part<D: Disk>(
    file: &SnapshotFile<D>,
    offset: u64,
    bytes_max: usize,
    verifies: bool,
) -> Result<Bytes, SnapshotError> {
    let mut buffer = vec![0; bytes_max];
    let count = file.read_raw(offset, &mut buffer)?;
    buffer.truncate(count);

    // Verify the part before it is sent. The receiver would find the damage too, but this member
    // would not learn of it, and only this member can repair the file.
    if verifies {
        file.verify_part(offset, bytes_max as u64)?;
    }
    Ok(Bytes::from(buffer))
}

fn verify_part<D: Disk>(
    disk: &D,
    identity: Identity,
    file: &SnapshotFile<D>,
    offset: u64,
) -> Result<(), SnapshotError> {
    // Open the file again by its name. The existing handle would stay readable even if the file had
    // been deleted.
    match SnapshotFile::open(disk, identity, file.name()) {
        Ok(opened) => opened.verify_part(offset, STEP_BYTES),
        Err(error) if error.is_out_of_descriptors() => file.verify_part(offset, STEP_BYTES),
        Err(error) => Err(error),
    }
}

/// Writes a snapshot file durably.
pub(crate) fn write<D: Disk>(
    disk: &D,
    identity: Identity,
    last_included: EntryId,
    meta: &[u8],
    body: WriteSnapshot,
) -> io::Result<SnapshotFile<D>> {
    let mut writer = SnapshotWriter::create(disk, identity, last_included, meta)?;
    body(&mut writer)?;
    writer.finish()
}
