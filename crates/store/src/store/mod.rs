//! The state machine that applies commands.

mod evict;
pub(crate) mod flush;
pub(crate) mod recover;

use std::io::Read;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_proto::entry::{Increment, LeasedTxn, LeasedTxnResponse, NewLease};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse,
    LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeResponse, PutRequest, PutResponse,
    TxnRequest, TxnResponse,
};
use quorate_proto::lessor::{Expiry, LeaseCheckpoint};
use quorate_proto::v1::{IncrementRequest, IncrementResponse};

use crate::hash::StateHash;
use crate::lease::{LeaseSource, Terms, set_lease};
use crate::lessor::Lessor;
use crate::limits::NUMBER_MAX;
use crate::mvcc::history::History;
use crate::mvcc::tree::Tree;
use crate::mvcc::version::Version;
use crate::ops::counter::{self, Sum, TtlTarget};
use crate::ops::range::header;
use crate::ops::txn;
use crate::ops::write::{
    Change, check_ignore_flags, check_lease, delete_range, grant, maybe_end_unused, put,
    put_response, revoke,
};
use crate::shared::compact::Compactor;
use crate::shared::{Holder, Keys, ReadContext, Shared, Status};
use crate::snapshot::budget::MemoryBudget;
use crate::snapshot::{self, Delta, Loaded, Values};
use crate::store::flush::Flushes;
use crate::watch::SharedWatches;
use crate::{
    Error, Reader, ReplyMode, RestoreError, Snapshot, ValueFiles, ValueLimits, WatchLimits,
    WorkLimit,
};

/// The state machine. One thread applies the log to it, and other threads use a
/// [`reader`](Self::reader). The header of a response contains only the revision.
///
/// A command that needs a value from a file blocks on the disk. The methods that move values into
/// files are in `store/flush.rs`, and those that recover unreadable ones in `store/recover.rs`.
#[derive(Debug)]
pub struct Store {
    shared: Arc<Shared>,
    watches: SharedWatches,
    hash: StateHash,
    compactor: Compactor,
    flushes: Flushes,
    pub(crate) load_budget: MemoryBudget,
}

impl Store {
    /// Creates an empty store at revision 1.
    pub fn new() -> Self {
        Self::with_value_limits(ValueLimits::STANDARD)
    }

    /// Creates an empty store with other limits for its large values.
    pub fn with_value_limits(limits: ValueLimits) -> Self {
        Self {
            shared: Arc::new(Shared::new(limits)),
            watches: SharedWatches::default(),
            hash: StateHash::new(),
            compactor: Compactor::new(-1),
            flushes: Flushes::default(),
            load_budget: MemoryBudget::UNLIMITED,
        }
    }

    /// Lets each restore fail once its versions need more than `bytes_max` bytes of memory.
    #[must_use]
    pub fn with_load_limit(self, bytes_max: u64) -> Self {
        Self { load_budget: MemoryBudget::new(bytes_max), ..self }
    }

    /// Sets the limits of the watches, before any stream is opened.
    #[must_use]
    pub fn with_watch_limits(self, limits: WatchLimits) -> Self {
        self.watches.lock().set_limits(limits);
        self
    }

    /// Sets a key. With [`ReplyMode::NoReply`], the response omits the previous value.
    ///
    /// # Errors
    /// Fails if the lease does not exist, or if `ignore_value` or `ignore_lease` refers to a
    /// missing key. Also fails if `ignore_value` needs a value that is unreadable.
    pub fn put(
        &mut self,
        request: &PutRequest,
        reply_mode: ReplyMode,
    ) -> Result<PutResponse, Error> {
        let mut versions = self.shared.write();
        check_lease(&versions, request)?;
        check_ignore_flags(&versions, versions.status.revision, request)?;

        let mut change = Change::new(&self.shared, versions.status, &mut self.hash);
        change.pairs_left = usize::MAX;

        // Release the lock while the old value is loaded, because it may be in a file. Otherwise
        // all readers would wait for the disk.
        if request.ignore_value {
            drop(versions);
            change.load_kept(request)?;
            versions = self.shared.write();
        }

        // If the previous value is in a file, release the lock again to build the reply. Readers
        // cannot see the change before it is published, so this is safe.
        let previous = put(&mut versions, &mut change, request, reply_mode);
        let response = if previous.as_ref().is_some_and(Version::is_stub) {
            drop(versions);
            let response = put_response(&mut change, previous.as_ref());
            versions = self.shared.write();
            response
        } else {
            put_response(&mut change, previous.as_ref())
        };
        change.publish(&mut versions);

        self.shared.activity.on_put(request);
        Ok(response)
    }

    /// Adds a number to a key, as a put of the sum. A missing key counts as 0. If the request has a
    /// time to live, a key of the kind `target` gets a new lease. `start_ms` is as in
    /// [`Self::new_lease`].
    ///
    /// # Errors
    /// Fails if the value is no integer or is unreadable, if the sum overflows, or like
    /// [`Self::new_lease`].
    pub fn increment(
        &mut self,
        increment: Increment,
        start_ms: Option<u64>,
        target: TtlTarget,
    ) -> Result<IncrementResponse, Error> {
        let Increment { request: IncrementRequest { key, by, ttl }, random } = increment;

        let status = self.status();
        let context = ReadContext { shared: &self.shared, status, pin: None, interrupt: None };
        let Sum { value, mut put, is_new_key } = counter::add(&context, key, by)?;

        // The lease is granted after the checks, so that a failed increment leaves none behind.
        let is_target = match target {
            TtlTarget::NewKey => is_new_key,
            TtlTarget::KeyWithoutLease => put.lease == 0,
        };
        if is_target && ttl != 0 {
            let terms = Terms { ttl, needs_keys: true, start_ms };
            put.lease = self.grant(self.free_lease_id(random), terms)?.id;
        }

        let header = self.put(&put, ReplyMode::NoReply)?.header;
        Ok(IncrementResponse { header, value, lease: put.lease })
    }

    /// Deletes a range of keys.
    ///
    /// # Errors
    /// Never fails.
    pub fn delete_range(
        &mut self,
        request: &DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        Ok(self.delete_range_within(request, usize::MAX))
    }

    /// Deletes a range of keys. The response omits the pairs after the first `pairs_max`.
    pub fn delete_range_within(
        &mut self,
        request: &DeleteRangeRequest,
        pairs_max: usize,
    ) -> DeleteRangeResponse {
        let mut change = Change::new(&self.shared, self.status(), &mut self.hash);
        change.pairs_left = pairs_max;
        let response = delete_range(&self.shared, &mut change, request);
        change.publish(&mut self.shared.write());
        response
    }

    /// Evaluates comparisons, then runs one of two lists of operations. Its work has no limit.
    ///
    /// # Errors
    /// Fails if an operation fails, or with [`Error::ReplyTooLarge`].
    pub fn txn(&mut self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        self.txn_within(request, usize::MAX, WorkLimit::Unlimited)
    }

    /// Applies a transaction like [`txn`](Self::txn), but stops reading once the response has
    /// `pairs_max` pairs. Every eight bytes that are loaded from a file also count as one pair. A
    /// response whose encoding is smaller than `8 * pairs_max` bytes is therefore complete.
    ///
    /// # Errors
    /// Fails like [`txn`](Self::txn), or if the work exceeds `work_limit`. No error depends on
    /// `pairs_max`.
    pub fn txn_within(
        &mut self,
        request: &TxnRequest,
        pairs_max: usize,
        work_limit: WorkLimit,
    ) -> Result<TxnResponse, Error> {
        self.txn_with_leases(request, pairs_max, work_limit, LeaseSource::default())
    }

    /// Applies a transaction like [`txn_within`](Self::txn_within), and creates the leases of its
    /// expiring keys from `source`. Each of them exists only while it has keys.
    ///
    /// # Errors
    /// Fails like [`txn_within`](Self::txn_within).
    pub fn txn_with_leases(
        &mut self,
        request: &TxnRequest,
        pairs_max: usize,
        work_limit: WorkLimit,
        source: LeaseSource,
    ) -> Result<TxnResponse, Error> {
        let mut change = Change::new(&self.shared, self.status(), &mut self.hash);
        change.pairs_left = pairs_max;
        let response = txn::apply(&self.shared, &mut change, request, work_limit, source)?;
        change.publish(&mut self.shared.write());
        Ok(response)
    }

    /// Discards the versions that no read at or after the revision needs.
    ///
    /// # Errors
    /// Fails if the revision is already compacted, or does not exist yet.
    pub fn compact(&mut self, request: CompactionRequest) -> Result<CompactionResponse, Error> {
        let status = self.status();
        if request.revision <= status.compacted {
            return Err(Error::Compacted);
        }
        if status.revision < request.revision {
            return Err(Error::FutureRevision);
        }

        self.compact_to(request.revision);
        Ok(CompactionResponse { header: header(status.revision) })
    }

    /// Creates a lease with the client's id.
    ///
    /// # Errors
    /// Fails if the id is 0 or in use, or if the time to live is out of range.
    pub fn grant_lease(&mut self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        self.grant(request.id, Terms { ttl: request.ttl, needs_keys: false, start_ms: None })
    }

    /// Creates a lease with a generated id. With `start_ms`, which is the cluster's time, it has a
    /// deadline, and so no election extends it.
    ///
    /// # Errors
    /// Fails if the time to live is out of range.
    pub fn new_lease(
        &mut self,
        request: NewLease,
        start_ms: Option<u64>,
    ) -> Result<LeaseGrantResponse, Error> {
        let terms = Terms { ttl: request.ttl, needs_keys: false, start_ms };
        self.grant(self.free_lease_id(request.random), terms)
    }

    /// Records the user who requested a lease, as its [`Grantee`](crate::Grantee).
    pub fn set_lease_user(&mut self, id: i64, user: NonZeroU32) {
        self.shared.write().leases.table.set_user(id, user);
    }

    /// Runs a transaction whose puts use a new lease. The lease exists only while it has keys.
    ///
    /// # Errors
    /// Fails like [`Self::new_lease`] and [`Self::txn_within`].
    pub fn leased_txn(
        &mut self,
        request: LeasedTxn,
        start_ms: Option<u64>,
        work_limit: WorkLimit,
    ) -> Result<LeasedTxnResponse, Error> {
        let LeasedTxn { ttl, mut txn, random } = request;
        let terms = Terms { ttl, needs_keys: true, start_ms };
        let id = self.grant(self.free_lease_id(random), terms)?.id;
        set_lease(&mut txn, id);

        let response = self.txn_within(&txn, usize::MAX, work_limit);
        let has_ended = maybe_end_unused(&mut self.shared.write(), &mut self.hash, id);
        Ok(LeasedTxnResponse { lease: if has_ended { 0 } else { id }, txn: response? })
    }

    /// Ends a lease, and deletes its keys.
    ///
    /// # Errors
    /// Fails if the lease does not exist.
    pub fn revoke_lease(&mut self, id: i64) -> Result<LeaseRevokeResponse, Error> {
        revoke(&self.shared, Change::new(&self.shared, self.status(), &mut self.hash), id)?;
        Ok(LeaseRevokeResponse { header: header(self.status().revision) })
    }

    /// Ends the leases that the leader has found to be expired, and records the remaining time of
    /// those in `expiry.checkpoints`. `term` is the term of the log entry.
    ///
    /// # Errors
    /// Fails like [`Self::revoke_lease`].
    pub fn expire(&mut self, term: u64, expiry: &Expiry) -> Result<(), Error> {
        // Ignore an expiry that was created in another term. A deposed leader forwards its
        // proposals to the new leader, which may have renewed these leases in the meantime.
        let leases = if expiry.term == term { &expiry.leases[..] } else { &[] };
        for expired in leases {
            let lease = self.shared.read().leases.table.get(expired.id);
            if lease.is_some_and(|lease| lease.generation == expired.generation) {
                self.revoke_lease(expired.id)?;
                self.shared.write().leases.counters.expired += 1;
            }
        }

        let checkpoints = expiry.checkpoints.iter().filter(|_| expiry.term == term);
        for &LeaseCheckpoint { id, generation, remaining } in checkpoints {
            let mut versions = self.shared.write();
            let lease =
                versions.leases.table.get(id).filter(|lease| lease.generation == generation);
            if lease.is_some_and(|lease| (1..=lease.ttl).contains(&remaining)) {
                self.hash.checkpoint(id, remaining);
                versions.hash = self.hash;
                versions.leases.checkpoint(id, remaining, self.hash.value());
            }
        }

        Ok(())
    }

    /// Reports whether a reply since the last call was incomplete, because it needed an unreadable
    /// value. The caller must not send such a reply to a client. The command itself has been
    /// applied, as on all other members.
    pub fn take_incomplete_reply(&mut self) -> Option<IncompleteReply> {
        // Read the flag before changing it. It is almost never set, and a load is cheaper than an
        // atomic swap.
        if !self.shared.has_incomplete_reply.load(Ordering::Relaxed) {
            return None;
        }

        self.shared.has_incomplete_reply.store(false, Ordering::Relaxed);
        let is_unsorted = self.shared.has_unsorted_reply.swap(false, Ordering::Relaxed);
        Some(if is_unsorted { IncompleteReply::LacksPairs } else { IncompleteReply::LacksValues })
    }

    /// Records whether this member is the only one, so that no peer can supply a lost value. A
    /// comparison for equality with a lost value is then decided by its length and its checksum.
    pub fn set_sole_member(&mut self, is_sole_member: bool) {
        // Write the flag only if it changes. This method runs before each batch, and every write
        // would evict the flag's cache line from the readers' processors.
        if self.is_sole_member() != is_sole_member {
            self.shared.is_sole_member.store(is_sole_member, Ordering::Relaxed);
        }
    }

    /// Returns the value that [`Self::set_sole_member`] has set, or false before its first call.
    pub fn is_sole_member(&self) -> bool {
        self.shared.is_sole_member.load(Ordering::Relaxed)
    }

    /// Returns a read handle for use on other threads.
    pub fn reader(&self) -> Reader {
        Reader::new(Arc::clone(&self.shared), self.watches.clone())
    }

    /// Returns the handle to the lease timers. After an election, each lease lasts `grace` longer,
    /// so that its client can find the new leader.
    pub fn lessor(&self, grace: Duration) -> Lessor {
        Lessor::new(Arc::clone(&self.shared), grace)
    }

    /// Returns whether a watch stream is open, and so needs [`Reader::dispatch`].
    pub fn is_watched(&self) -> bool {
        self.shared.read().history.is_watched()
    }

    /// Returns the hash of all applied changes. Members that applied the same commands have the
    /// same hash.
    pub fn state_hash(&self) -> u64 {
        self.hash.value()
    }

    /// Returns the work of all commands since the start of the process, in the unit of
    /// [`Cost::steps`](crate::Cost::steps). It differs between members.
    pub fn steps(&self) -> u64 {
        self.shared.activity.apply_steps.value()
    }

    /// Records the work of a log entry, which began when [`Self::steps`] was `steps_before`.
    pub fn record_entry(&self, steps_before: u64) {
        self.shared.activity.entry_steps_max.raise_to(self.steps() - steps_before);
    }

    /// Returns the current revisions and size.
    pub fn status(&self) -> Status {
        self.shared.read().status
    }

    /// Returns the estimated memory of the keys, their history and the leases.
    ///
    /// The estimate omits tombstones, so a delete never raises it. Their memory is still bounded:
    /// until a compaction, each tombstone follows a put that the estimate counts.
    pub fn usage(&self) -> u64 {
        let versions = self.shared.read();
        versions.status.usage.values + versions.leases.table.usage()
    }

    /// Creates a snapshot without copying keys, for another thread to write. Like any
    /// [`View`](crate::View), it delays physical compaction until it is dropped.
    pub fn snapshot(&self) -> Snapshot {
        self.reader().snapshot()
    }

    /// Replaces the whole state with the output of [`Snapshot::write_to`]. The store then has the
    /// same history, replies and hash as the store that wrote the snapshot.
    ///
    /// [`Reader`]s switch to the new state atomically. An existing [`View`](crate::View) keeps the
    /// old state, so both states are in memory for a while. `input` must contain only the snapshot.
    /// This method does not check that the snapshot is newer than the store.
    ///
    /// # Errors
    /// Fails if `input` fails, or if the snapshot is truncated, damaged or in an unknown format.
    /// The store is then unchanged. Large values need [`Self::restore_spooled`].
    pub fn restore(&mut self, input: &mut dyn Read) -> Result<(), RestoreError> {
        self.restore_deltas(Vec::new(), input)
    }

    /// Replaces the whole state like [`restore`](Self::restore), from `deltas` and the `last`
    /// delta. To decode the deltas in parallel, use [`load`](crate::load).
    ///
    /// # Errors
    /// Fails like [`load`](crate::load). The store is then unchanged.
    pub fn restore_deltas(
        &mut self,
        deltas: Vec<Box<dyn Read + Send>>,
        last: &mut dyn Read,
    ) -> Result<(), RestoreError> {
        let deltas = deltas.into_iter().map(Delta::open).collect::<Result<_, _>>()?;
        self.replace(snapshot::load(deltas, last, self.values_in(ValueFiles::default(), false))?);
        Ok(())
    }

    /// Replaces the whole state like [`restore`](Self::restore), from a snapshot that omits the
    /// values in the `files` of a spool.
    ///
    /// # Errors
    /// Fails like [`load`](crate::load). The store is then unchanged.
    pub fn restore_spooled(
        &mut self,
        files: ValueFiles,
        input: &mut dyn Read,
    ) -> Result<(), RestoreError> {
        let no_deltas = Vec::<Delta<std::iter::Empty<_>>>::new();
        self.replace(snapshot::load(no_deltas, input, self.values_in(files, false))?);
        Ok(())
    }

    /// Returns the [`Values`] with which a state must be [loaded](crate::load) for this store.
    pub fn values_in(&self, files: ValueFiles, is_durable: bool) -> Values {
        let inline_bytes_max = self.shared.inline_bytes_max;
        Values { files, is_durable, inline_bytes_max, budget: self.load_budget }
    }

    /// Replaces the whole state with a loaded one.
    ///
    /// # Panics
    /// Panics if it was loaded with the [`Values`] of a store that has another limit.
    pub fn replace(&mut self, loaded: Loaded) {
        let Loaded { keys, has_durable_files, inline_bytes_max, stored, leases } = loaded;
        assert_eq!(inline_bytes_max, self.shared.inline_bytes_max, "the sizes need one limit");

        self.hash = keys.hash;
        self.compactor = Compactor::new(keys.status.compacted);
        self.flushes.reset(keys.files.through(), has_durable_files);
        self.shared.unflushed_bytes.store(keys.status.large.memory, Ordering::Relaxed);
        self.shared.replace(keys, Some(leases));
        self.retain_tombstones(stored);
    }

    /// Frees all versions, so that a restore needs no memory for two states. Only a restore may
    /// follow. Until it succeeds, reads fail with [`Error::Discarded`], and watchers wait.
    ///
    /// The leases are kept, because checking the access to a lease requires its list of keys.
    pub fn discard(&mut self) {
        let status = Status { is_discarded: true, ..self.status() };
        let history = History::discarded();
        let files = ValueFiles::default();

        self.flushes.reset(0, false);
        self.shared.unflushed_bytes.store(0, Ordering::Relaxed);
        self.shared
            .replace(Keys { tree: Tree::new(), history, files, status, hash: self.hash }, None);
    }

    /// Returns whether a view still retains the versions from before a discard or a restore.
    pub fn has_replaced_versions(&self) -> bool {
        self.shared.has_replaced_tree()
    }

    /// Creates the snapshot for a checkpoint. `stored` is the revision at which the deltas on disk
    /// end, or 0 if there are none. From now on, the store retains the tombstones that later deltas
    /// need.
    pub fn checkpoint(&mut self, stored: i64) -> Snapshot {
        let snapshot = self.reader().snapshot_for(Holder::Store);
        // Keep the tombstones after `stored`, although this checkpoint contains them. If it fails,
        // the next checkpoint must continue from `stored` again.
        let revision = snapshot.view().revision();
        self.retain_tombstones(if snapshot.can_continue(stored) { stored } else { revision });
        snapshot
    }

    /// Makes compactions keep the tombstones after the revision `stored`, which the next delta
    /// needs. If `stored` is 0, no deltas exist, and no compacted tombstone is kept.
    fn retain_tombstones(&mut self, stored: i64) {
        let mut versions = self.shared.write();
        versions.stored = stored;
        self.compactor.schedule(versions.floor());
    }

    /// Returns the revision up to which the compacted versions are freed. It is below the compacted
    /// revision while they are being freed, and while a view retains them.
    pub fn freed(&self) -> i64 {
        self.compactor.freed()
    }

    /// Returns the estimated memory of the compacted tombstones. They stay until a checkpoint has
    /// recorded their deletions, and a further one has begun.
    pub fn compacted_tombstone_bytes(&self) -> u64 {
        self.compactor.tombstone_bytes()
    }

    /// Frees a few compacted versions, and evicts a few values that are already in files. One call
    /// after each write is enough to keep up. Returns whether more can be freed.
    pub fn free_step(&mut self) -> bool {
        let has_more_evictions = self.flushes.evictor.step(&self.shared);
        let has_more_garbage = self.compactor.step(&self.shared);
        has_more_evictions || has_more_garbage
    }

    /// Repeats [`Self::free_step`] for about a millisecond. Returns whether more can be freed.
    pub fn free_compacted(&mut self) -> bool {
        (0..FREE_STEPS).all(|_| self.free_step())
    }

    /// Increases the revision by `by` without changing any key, and compacts all earlier history.
    ///
    /// Use this after restoring a backup, because clients may have seen revisions that the backup
    /// lacks. Skipping those revisions prevents their reuse. A watch from an old revision then
    /// fails as compacted.
    ///
    /// Equal stores remain equal if they advance by the same amount.
    ///
    /// # Errors
    /// Fails if `by` is not positive, or if the new revision is too large for a snapshot. The store
    /// is then unchanged.
    pub fn advance(&mut self, by: i64) -> Result<(), AdvanceError> {
        let current = self.status().revision;
        let revision = current.checked_add(by).filter(|revision| *revision <= REVISION_MAX);
        let Some(revision) = revision.filter(|revision| current < *revision) else {
            return Err(AdvanceError { current, by, max: REVISION_MAX - current });
        };

        self.hash.advance(revision);
        let mut versions = self.shared.write();
        versions.status.revision = revision;
        versions.history.skip_to(revision);
        versions.hash = self.hash;
        drop(versions);

        self.compact_to(revision);
        Ok(())
    }

    fn free_lease_id(&self, random: u64) -> i64 {
        self.shared.read().leases.table.free_id(random)
    }

    fn grant(&mut self, id: i64, terms: Terms) -> Result<LeaseGrantResponse, Error> {
        let mut versions = self.shared.write();
        grant(&mut versions, &mut self.hash, id, terms)?;
        versions.hash = self.hash;

        let header = header(versions.status.revision);
        Ok(LeaseGrantResponse { header, id, ttl: terms.ttl, error: String::new() })
    }

    fn compact_to(&mut self, revision: i64) {
        self.hash.compact(revision);
        let mut versions = self.shared.write();
        versions.status.compacted = revision;
        versions.hash = self.hash;
        self.compactor.schedule(versions.floor());
    }
}

/// The part that a reply lacks, because a value was unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IncompleteReply {
    /// Zeros replace some values, so the reply has the size of the complete one.
    LacksValues,
    /// A sort by value has failed, so even the size is unknown.
    LacksPairs,
}

/// The error for an invalid argument to [`Store::advance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("cannot advance revision {current} by {by}; use a number from 1 to {max}")]
pub struct AdvanceError {
    current: i64,
    by: i64,
    max: i64,
}

/// The number of compaction steps in [`Store::free_compacted`].
const FREE_STEPS: usize = 8;

/// The highest revision to advance to. It leaves half of the valid revisions for later commands.
const REVISION_MAX: i64 = NUMBER_MAX / 2;

impl Default for Store {
    fn default() -> Self {
        Self::new()
    }
}
