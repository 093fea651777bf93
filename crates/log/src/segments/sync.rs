//! Sync jobs, which persist a batch of appends together (group commit).

use std::io;

use crate::disk::Disk;
use crate::error::{CloseError, OpenError, remedy};
use crate::format::{Position, RecordHeader};
use crate::log::Sequence;
use crate::segments::writer::{Pending, Writer};

/// A batch of pending writes, which any thread may run. If a job is dropped, its log can never sync
/// again. The outcome of the job's writes would be unknown, and such writes must not be repeated.
#[derive(Debug)]
#[must_use = "nothing becomes durable unless the job is run"]
pub struct SyncJob<D: Disk> {
    pub(crate) writer: Box<Writer<D>>,
    pub(crate) pending: Vec<Pending>,
    /// The latest append in the batch.
    pub(crate) sequence: Sequence,
    /// The durable end of the log before this job.
    pub(crate) synced: Position,
    /// The marker record, which is written after the sync as proof that the batch is durable. Its
    /// position is the end of the batch.
    pub(crate) marker: RecordHeader,
    /// The first segment to keep. The job removes all earlier ones.
    pub(crate) keep_from: u32,
}

/// The proof that a job succeeded, for [`crate::Log::finish_sync`].
#[derive(Debug)]
#[must_use = "pass the result to `Log::finish_sync`"]
pub struct Synced<D: Disk> {
    pub(crate) writer: Box<Writer<D>>,
    pub(crate) sequence: Sequence,
    /// The new durable end of the log.
    pub(crate) end: Position,
}

impl<D: Disk> SyncJob<D> {
    /// Returns the sequence of the last append that this job persists.
    #[must_use]
    pub const fn sequence(&self) -> Sequence {
        self.sequence
    }

    /// Returns the size of the records in the batch.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.pending.iter().map(Pending::bytes).sum()
    }

    /// Writes and syncs the batch, then removes compacted segments. Blocks on disk I/O.
    ///
    /// # Errors
    /// See the variants of [`SyncFailure`].
    pub fn run(mut self) -> Result<Synced<D>, SyncFailure<D>> {
        match self.writer.write(&self.pending, self.synced, self.marker, self.keep_from) {
            Ok(()) => {
                let Self { writer, sequence, marker, .. } = self;
                Ok(Synced { writer, sequence, end: marker.position })
            }
            Err(failure) if failure.is_fatal => {
                Err(SyncFailure::Failed { file: failure.file, error: failure.error })
            }
            Err(failure) => Err(SyncFailure::Full {
                job: Box::new(self),
                file: failure.file,
                error: failure.error,
            }),
        }
    }
}

/// The failure of a sync job.
#[derive(Debug, thiserror::Error)]
pub enum SyncFailure<D: Disk> {
    /// The disk or the quota is full. Nothing was lost, and the job can be retried.
    #[error("{file} cannot grow because the disk or the quota is full ({error}); free some space")]
    Full {
        /// The job to retry.
        job: Box<SyncJob<D>>,
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
    /// The disk failed, so durability is unknown. The log stops permanently.
    #[error("{file} could not be made durable ({error}); stop this member and {}", remedy(error))]
    Failed {
        /// The path of the file.
        file: String,
        /// The underlying I/O error.
        error: io::Error,
    },
}

impl<D: Disk> SyncFailure<D> {
    pub(crate) fn into_close(self) -> CloseError {
        match self {
            Self::Full { file, error, job: _ } | Self::Failed { file, error } => {
                CloseError::Io { file, error }
            }
        }
    }

    pub(crate) fn into_open(self) -> OpenError {
        match self {
            Self::Full { file, error, job: _ } => OpenError::Full { file, error },
            Self::Failed { file, error } => OpenError::Io { file, error },
        }
    }
}
