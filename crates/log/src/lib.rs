//! The durable log of a member: its identity, its term and vote, its entries.
//!
//! A log is a directory with an identity file and numbered, append-only segments. Conflicting
//! entries are never truncated on disk. Instead, a record that starts at or below the last index
//! supersedes the old suffix, so truncating and appending are one atomic step.
//! `docs/internals/log-format.md` specifies the format.
//!
//! - A [`Block`] holds entries of one term. It is encoded once, then written, sent and applied.
//! - [`Log`] is owned by one thread. While it is open, it blocks on the disk only if [`Log::read`]
//!   misses the cache.
//! - [`Log::append`] only changes memory. [`Log::begin_sync`] returns all pending writes as one
//!   [`SyncJob`], which any thread may run. [`Log::finish_sync`] records the job's success.
//! - [`Disk`] is the file system interface. [`RealDisk`] implements it with real files.
//!   With the feature `memory-disk`, `MemDisk` simulates crashes, torn writes, bit rot and I/O
//!   errors in memory.
//!
//! **Invariants.**
//! - Data that `finish_sync` has reported as durable survives every crash.
//! - After a crash, the log holds a prefix of the appended records.
//! - Bytes with a wrong checksum or position are never returned as data.
//! - If data is damaged and the log proves that it was once durable, opening fails. Recovery never
//!   drops such data.
//! - After a failed sync, nothing is reported as durable again.
//!
//! [`Log::compact`] discards entries that a snapshot covers, and [`Log::reset`] continues the log
//! after an installed snapshot. The caller must ensure that the snapshot exists.
//!
//! **Not supported:** several Raft groups in one log. The format reserves a field for a group
//! number.

mod block;
mod disk;
mod error;
mod format;
mod log;
mod options;
mod recovery;
mod segments;
mod snapshot;

pub use block::{Block, BlockBuilder, Entry, EntryKind, Malformed};
#[cfg(feature = "memory-disk")]
pub use disk::memory::{
    MemDisk, MemFile, MemLock,
    crash::Choices,
    fault::{Fault, Operation, OperationKind},
};
#[cfg(unix)]
pub use disk::real::{RealDisk, RealFile, RealLock};
pub use disk::{Disk, DiskFile};
pub use error::{CloseError, EARLIER_RELEASE, FormatError, OpenError, ReadError, is_full, remedy};
pub use format::{IDENTITY_FILE, QUARANTINE_FILE, segment_number};
pub use log::{DiskSpace, Log, Sequence};
pub use options::{Identity, Options};
pub use recovery::contents::{Contents, contents, is_log_file};
pub use recovery::open::{Note, Recovered, identity, lock};
pub use recovery::quarantine::is_quarantined;
pub use recovery::salvage::Salvage;
pub use segments::read::ReadJob;
pub use segments::sync::{SyncFailure, SyncJob, Synced};
pub use snapshot::directory::{
    FoundSnapshot, deltas, partial_snapshot, prune, prune_deltas, snapshots, sweep_snapshots,
};
pub use snapshot::download::{Received, SnapshotDownload};
pub use snapshot::error::{SnapshotDamage, SnapshotError};
pub use snapshot::format::{FileId, SNAPSHOT_META_BYTES_MAX};
pub use snapshot::raw_body::{RawBody, ReadAt};
pub use snapshot::reader::{SnapshotFile, SnapshotReader};
pub use snapshot::sink::SnapshotSink;
pub use snapshot::source::SnapshotSource;
pub use snapshot::staged::StagedFile;
pub use snapshot::writer::SnapshotWriter;
