//! A multi-version key-value store with etcd v3 semantics.
//!
//! A [`Store`] applies commands in log order, on one thread. Any number of [`Reader`]s can read
//! concurrently. A [`View`] pins one revision, and is unaffected by later commands and compactions.
//! The same commands produce the same state, replies and [`Store::state_hash`] on every member.
//!
//! # Design
//!
//! - Each command that changes keys increments the [revision](Reader::revision). Every change adds
//!   a version to its key, and a deletion adds a tombstone. A read at revision 7 returns the newest
//!   version of each key at or before revision 7.
//! - All versions are stored in one ordered tree behind a lock. A long read works on immutable
//!   leaves without the lock. Later writes do not affect it, because they have later revisions.
//! - Each subtree knows its number of live keys. At the current revision, a read in key order
//!   thus costs only its result. A [`Cost`] estimates a request's work before it runs.
//! - A transaction's steps are counted before it changes anything. A [`WorkLimit`] bounds them.
//! - A list of the uncompacted changes in revision order serves watchers and compactions.
//! - A compaction advances the oldest readable revision immediately. Later commands and
//!   [`Store::free_compacted`] free the old versions incrementally, once no view needs them.
//! - Large values leave the memory once a checkpoint has written them to [`ValueFiles`].
//! - A [`WatchStream`] has cursors that read the changes to key ranges from the history.
//! - A lease deletes its keys when it ends. Its time exists only in the leader's [`Lessor`].
//! - A [`Snapshot`] is a view that is serialized incrementally. It contains only readable versions,
//!   so members with equal state write identical bytes.
//!
//! # Invariants
//!
//! - The result of a command depends only on earlier commands. It never depends on clocks,
//!   randomness, hash map order, member settings or readers.
//! - A failed read of a file is never a result. After [`Error::Unreadable`], the caller must not
//!   apply further commands, because other members have applied this one.
//! - Commands are atomic. A command that fails does so before its first change.
//! - No command causes a panic, even if it was not validated.
//!
//! # Out of scope
//!
//! The store has no threads and no clock. The caller runs [`Reader::dispatch`] after applying
//! commands, and proposes the expiry of leases. The store knows nothing about members or clients.

pub mod check;
mod error;
mod hash;
mod interrupt;
mod lease;
mod lessor;
mod limits;
mod mvcc;
mod ops;
mod reader;
mod rebuild;
mod shared;
mod snapshot;
mod store;
mod values;
mod view;
mod watch;

pub use error::{Error, RestoreError};
pub use interrupt::Interrupt;
pub use lease::{
    Grantee, LEASE_BYTES, LEASE_TTL_MAX, LeaseDefragmentation, LeaseSource, LeaseStatus, set_lease,
};
pub use lessor::Lessor;
pub use limits::TXN_STEPS_MAX;
pub use mvcc::usage::Usage;
pub use ops::counter::{COUNTER_BYTES_MAX, TtlTarget};
pub use ops::range::has_filter;
pub use ops::txn::{is_read_only, is_short_txn};
pub use ops::work::WorkLimit;
pub use quorate_codec::ReplyMode;
pub use reader::Reader;
pub use reader::cost::Cost;
pub use reader::cursor::RangeCursor;
pub use reader::overdue::Deadline;
pub use reader::prefetch::Write;
pub use rebuild::{Estimate, Gap, Import, ImportError, Remains, Salvaged};
pub use shared::Status;
pub use shared::activity::{Activity, Counter};
pub use shared::unloaded::{HasPairs, Unloaded};
pub use snapshot::{Batch, Decoder, Delta, Loaded, Snapshot, Values, load};
pub use store::flush::FlushBacklog;
pub use store::recover::Recovery;
pub use store::{AdvanceError, IncompleteReply, Store};
pub use values::files::{FilesStatus, LostValue, ValueFiles};
pub use values::salvage::identify_value_file;
pub use values::spool::{MemorySpool, Spool};
pub use values::{ValueLimits, ValueSize};
pub use view::View;
pub use view::records::Record;
pub use view::summary::{FirstKey, KeySummary};
pub use view::values::SearchScope;
pub use watch::{
    Dispatched, Event, Events, Lag, Notification, WatchError, WatchLimits, WatchStatus, WatchStep,
    WatchStream,
};
