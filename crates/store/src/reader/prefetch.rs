//! The values that a write needs from files.
//!
//! A member loads these values before it proposes the write. It can then reject a write whose value
//! is lost, and it finds the other values in the cache when it applies the write. The member also
//! uses [`Reader::may_read_files`] to keep such a write off any thread that must not block.
//!
//! **Invariant:** a prefetch follows the transaction's [`Plan`], and visits only the keys that the
//! plan has counted or deletes. Its work thus has the same bound as applying the write.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use quorate_proto::v1::IncrementRequest;

use crate::mvcc::history::Position;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::tree::Scan;
use crate::mvcc::version::Version;
use crate::ops::compare::{compares_values, holds_for};
use crate::ops::counter::{COUNTER_BYTES_MAX, may_be_counter};
use crate::ops::loads;
use crate::ops::plan::{Plan, Step};
use crate::ops::range::{direction, limit, passes_filters, sorts_values, uses_values};
use crate::ops::txn::is_short_txn;
use crate::ops::work::deleted_keys_max;
use crate::shared::ReadContext;
use crate::shared::load::Loader;
use crate::values::files::ValueFiles;
use crate::{Error, Reader, ReplyMode, WorkLimit};

/// The bytes of a reply's values that are loaded in advance. A session saves no larger reply.
const REPLY_BYTES_MAX: usize = 2 << 20;

/// A command that changes keys.
#[derive(Clone, Copy, Debug)]
pub enum Write<'r> {
    /// A put.
    Put(&'r PutRequest),
    /// A deletion.
    DeleteRange(&'r DeleteRangeRequest),
    /// A transaction.
    Txn(&'r TxnRequest),
    /// An increment.
    Increment(&'r IncrementRequest),
}

/// The values that one comparison or operation uses.
#[derive(Clone, Copy)]
struct Use<'r> {
    key: &'r [u8],
    range_end: &'r [u8],
    /// The revision that is read, or 0 for the current one.
    revision: i64,
}

impl<'r> Use<'r> {
    fn new(key: &'r [u8], range_end: &'r [u8]) -> Self {
        Self { key, range_end, revision: 0 }
    }

    fn of_put(put: &'r PutRequest) -> Option<Self> {
        (put.prev_kv || put.ignore_value).then(|| Self::new(&put.key, b""))
    }

    fn of_deletion(deletion: &'r DeleteRangeRequest) -> Option<Self> {
        deletion.prev_kv.then(|| Self::new(&deletion.key, &deletion.range_end))
    }

    fn of_range(range: &'r RangeRequest) -> Option<Self> {
        let revision = range.revision.max(0);
        uses_values(range).then(|| Self { revision, ..Self::new(&range.key, &range.range_end) })
    }

    fn of_comparison(compare: &'r Compare) -> Option<Self> {
        compares_values(compare).then(|| Self::new(&compare.key, &compare.range_end))
    }

    /// Returns the values that an operation uses. Returns `None` if it uses none, or if it is a
    /// nested transaction, which the caller must examine itself.
    fn of_operation(operation: &'r RequestOp) -> Option<Self> {
        match operation.request.as_ref()? {
            Request::RequestRange(range) => Self::of_range(range),
            Request::RequestPut(put) => Self::of_put(put),
            Request::RequestExpiringPut(put) => put.prev_kv.then(|| Self::new(&put.key, b"")),
            Request::RequestIncrement(increment) => Some(Self::new(&increment.key, b"")),
            Request::RequestDeleteRange(deletion) => Self::of_deletion(deletion),
            Request::RequestTxn(_) => None,
        }
    }
}

impl Reader {
    /// Returns whether a write may read a file. It takes microseconds for each operation.
    ///
    /// Later writes do not invalidate a result of false, because a write never moves a value out of
    /// memory. The result holds until the store [frees](crate::Store::free_step) values whose files
    /// it has [adopted](crate::Store::adopt).
    pub fn may_read_files(&self, write: Write<'_>) -> bool {
        match write {
            Write::Put(put) => Use::of_put(put).is_some_and(|used| self.may_be_stored(used)),
            Write::DeleteRange(deletion) => {
                Use::of_deletion(deletion).is_some_and(|used| self.may_be_stored(used))
            }
            Write::Txn(txn) => self.has_files() && self.txn_may_read_files(txn),
            Write::Increment(increment) => {
                // With the standard limits, every value that could be a counter stays in memory.
                self.shared.inline_bytes_max < COUNTER_BYTES_MAX
                    && self.may_be_stored(Use::new(&increment.key, b""))
            }
        }
    }

    /// Loads the values that a write would need now into the cache. This may block on the disk.
    /// With [`ReplyMode::NoReply`], it omits those that only the reply needs.
    ///
    /// # Errors
    /// Fails with [`Error::Unreadable`] if one of them is lost. Other errors are left to the write.
    pub fn prefetch(
        &self,
        write: Write<'_>,
        reply_mode: ReplyMode,
        work_limit: WorkLimit,
    ) -> Result<(), Error> {
        let view = self.view();
        let prefetch = Prefetch {
            context: view.context(),
            loader: Loader::for_request(),
            loaded: BTreeSet::new(),
            reply_mode,
            reply_bytes_left: REPLY_BYTES_MAX,
            deleted_keys: 0,
            deleted_ranges: Vec::new(),
        };

        let result = prefetch.run(write, work_limit);
        if result == Err(Error::Unreadable) { result } else { Ok(()) }
    }

    /// Returns whether a read-only transaction may compare or sort values that are in files.
    pub(crate) fn orders_stored_values(&self, txn: &TxnRequest) -> bool {
        let sorts_stored_values = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestRange(range)) => sorts_values(range) && self.has_files(),
            Some(Request::RequestTxn(nested)) => self.orders_stored_values(nested),
            Some(
                Request::RequestPut(_)
                | Request::RequestExpiringPut(_)
                | Request::RequestIncrement(_)
                | Request::RequestDeleteRange(_),
            )
            | None => false,
        };

        self.compares_stored_values(txn)
            || txn.success.iter().chain(&txn.failure).any(sorts_stored_values)
    }

    fn compares_stored_values(&self, txn: &TxnRequest) -> bool {
        txn.compare.iter().filter_map(Use::of_comparison).any(|used| self.may_be_stored(used))
    }

    fn txn_may_read_files(&self, txn: &TxnRequest) -> bool {
        if self.compares_stored_values(txn) {
            return true;
        }

        let may_read_files = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestTxn(nested)) => self.txn_may_read_files(nested),
            Some(_) | None => {
                Use::of_operation(operation).is_some_and(|used| self.may_be_stored(used))
            }
        };
        let success_may_read = txn.success.iter().any(may_read_files);
        let failure_may_read = txn.failure.iter().any(may_read_files);

        success_may_read || (failure_may_read && !self.is_successful_update(txn))
    }

    /// Returns whether a transaction's comparison holds now, and its failure branch uses only the
    /// compared key. Kubernetes updates an object like this.
    ///
    /// The failure branch of such a transaction reads no file. It runs only if another write
    /// changes the key first, and the new value is then still in memory.
    fn is_successful_update(&self, txn: &TxnRequest) -> bool {
        let ([compare], [failure]) = (&txn.compare[..], &txn.failure[..]) else { return false };
        let uses_compared_key = Use::of_operation(failure)
            .is_some_and(|used| used.key == compare.key && used.revision == 0);

        if !is_short_txn(txn) || !uses_compared_key || compares_values(compare) {
            return false;
        }

        let versions = self.shared.read();
        let current = versions.tree.at(&compare.key, versions.status.revision);
        current.is_some_and(|version| holds_for(compare, version))
    }

    /// Returns whether any of the used values may be in a file.
    fn may_be_stored(&self, used: Use<'_>) -> bool {
        let versions = self.shared.read();
        if versions.files.is_empty() {
            return false;
        }
        if !used.range_end.is_empty() || used.revision != 0 {
            return true;
        }

        // Treat every large value that a file covers as stored. Even if it is still in memory, it
        // may be evicted before the write is applied.
        let current = versions.tree.at(used.key, i64::MAX);
        current.is_some_and(|version| {
            version.revision() <= versions.files.through()
                && version.is_large(self.shared.inline_bytes_max)
        })
    }
}

/// The state of the prefetch for one write.
struct Prefetch<'a> {
    context: ReadContext<'a>,
    loader: Loader,
    /// The values that have proved to be readable.
    loaded: BTreeSet<Position>,
    reply_mode: ReplyMode,
    /// The part of [`REPLY_BYTES_MAX`] that is still unused.
    reply_bytes_left: usize,
    /// An upper bound on the keys that the visited operations delete.
    deleted_keys: usize,
    /// The visited deletions of ranges whose pairs are in the reply.
    deleted_ranges: Vec<Span<'a>>,
}

impl<'a> Prefetch<'a> {
    fn run(mut self, write: Write<'a>, work_limit: WorkLimit) -> Result<(), Error> {
        match write {
            Write::Put(put) => self.on_put(put)?,
            Write::DeleteRange(deletion) => self.on_deletion(deletion)?,
            Write::Increment(increment) => {
                let old = self.context.at(&increment.key, self.context.status.revision);
                self.load(old.filter(may_be_counter).as_slice())?;
            }
            Write::Txn(txn) => {
                // Building the plan loads the compared values and the counters.
                let plan = Plan::checked(&self.context, txn, work_limit)?;
                plan.for_each(&mut |step| match step {
                    Step::Put(put) => self.on_put(&put.request),
                    Step::DeleteRange(deletion) => self.on_deletion(deletion),
                    Step::Range(range) => self.on_range(range),
                    Step::Txn(_) | Step::Nothing => Ok(()),
                })?;
            }
        }
        self.load_deleted_suspects()
    }

    fn on_put(&mut self, put: &PutRequest) -> Result<(), Error> {
        if put.ignore_value
            && let Some(kept) = self.context.at(&put.key, self.context.status.revision)
        {
            self.load(&[kept])?;
        }

        if put.prev_kv {
            self.on_range(&RangeRequest { key: put.key.clone(), ..RangeRequest::default() })?;
        }
        Ok(())
    }

    fn on_deletion(&mut self, deletion: &'a DeleteRangeRequest) -> Result<(), Error> {
        self.deleted_keys += deleted_keys_max(&self.context, deletion);
        if !deletion.prev_kv || self.reply_mode == ReplyMode::NoReply {
            return Ok(());
        }

        let DeleteRangeRequest { key, range_end, .. } = deletion.clone();
        let previous = RangeRequest { key, range_end, ..RangeRequest::default() };
        if deletion.range_end.is_empty() {
            return self.on_range(&previous);
        }

        self.deleted_ranges.push(Span::new(&deletion.key, &deletion.range_end));
        self.load_first_values(&previous)
    }

    fn on_range(&mut self, request: &RangeRequest) -> Result<(), Error> {
        if !uses_values(request) || self.reply_mode == ReplyMode::NoReply {
            return Ok(());
        }
        self.load_first_values(request)?;

        // The reply may also need later keys, because of a sort or an earlier deletion. For a sort
        // by value, load all of them. Otherwise load only those in files with known damage, so that
        // a lost value is found before the proposal.
        let files = self.context.files();
        let is_sorted = sorts_values(request);
        if !is_sorted && !files.has_damage() {
            return Ok(());
        }

        let mut candidates_left = loads::candidates_max(request, self.deleted_keys);
        let mut stubs = Vec::new();
        scan_matches(&self.context, request, |version| {
            if (is_sorted && version.is_stub()) || is_suspect(&files, version) {
                stubs.push(version.clone());
            }

            candidates_left -= 1;
            if candidates_left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        self.load(&stubs)
    }

    /// Loads the values of the first keys of a read, up to its limit and the size of the reply.
    fn load_first_values(&mut self, request: &RangeRequest) -> Result<(), Error> {
        let mut keys_left = limit(request);
        let mut stubs = Vec::new();

        scan_matches(&self.context, request, |version| {
            if keys_left == 0 || self.reply_bytes_left == 0 {
                return ControlFlow::Break(());
            }

            keys_left -= 1;
            self.reply_bytes_left = self.reply_bytes_left.saturating_sub(version.record_bytes());
            if version.is_stub() {
                stubs.push(version.clone());
            }
            ControlFlow::Continue(())
        })?;
        self.load(&stubs)
    }

    /// Loads those values of the deleted ranges whose files are known to be damaged.
    fn load_deleted_suspects(&mut self) -> Result<(), Error> {
        let files = self.context.files();
        if !files.has_damage() {
            return Ok(());
        }

        // Sort the ranges, and begin each scan after the last key of the previous one. The work
        // limit does not count deleted keys, so overlapping deletions could otherwise multiply the
        // work.
        self.deleted_ranges.sort_unstable_by_key(|span| span.start);
        let mut next_key = Vec::new();
        let mut stubs = Vec::new();

        for span in &self.deleted_ranges {
            let mut last = None;
            let mut visitor = EachVersion(|version: &Version| {
                if is_suspect(&files, version) {
                    stubs.push(version.clone());
                }
                last = Some(version.clone());
                ControlFlow::Continue(())
            });

            let rest = Span { start: span.start.max(&next_key), ..*span };
            self.context.scan(&rest, self.context.status.revision, &mut visitor);
            if let Some(last) = last {
                // Appending a zero byte yields the smallest later key.
                next_key = [last.key_bytes(), &[0]].concat();
            }
        }
        self.load(&stubs)
    }

    /// Loads values into the cache. The prefetch does not hold on to them, because no memory is
    /// reserved for it.
    fn load(&mut self, versions: &[Version]) -> Result<(), Error> {
        for version in versions.iter().take_while(|_| !self.context.is_interrupted()) {
            let is_new = self.loaded.insert(version.position());
            if is_new {
                loads::load(&self.context, &mut self.loader, version)?;
            }
        }
        Ok(())
    }
}

/// Returns whether a value is in a file that is known to be damaged.
fn is_suspect(files: &ValueFiles, version: &Version) -> bool {
    version.is_stub() && !files.is_intact_at(version.revision())
}

/// Visits the keys that pass the filters of a read, in the order of its scan.
fn scan_matches(
    context: &ReadContext<'_>,
    request: &RangeRequest,
    mut visit: impl FnMut(&Version) -> ControlFlow<()>,
) -> Result<(), Error> {
    let mut visitor = EachVersion(|version: &Version| {
        let is_match = passes_filters(request, version, &version.metadata());
        if is_match { visit(version) } else { ControlFlow::Continue(()) }
    });

    let span = Span::new(&request.key, &request.range_end);
    let revision = context.status.revision_to_read(request.revision)?;
    context.run(Scan { span, direction: direction(request), revision }, &mut visitor);
    Ok(())
}

/// A visitor that calls a function.
struct EachVersion<F>(F);

impl<F: FnMut(&Version) -> ControlFlow<()>> Visitor for EachVersion<F> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        (self.0)(version)
    }
}
