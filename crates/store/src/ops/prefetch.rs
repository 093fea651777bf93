//! The values that a write needs from files.
//!
//! A member loads them before it proposes the write. It can then refuse a write whose value is
//! lost, and its own apply finds the others in the cache. It also keeps such a write off any thread
//! that must not block.

use std::ops::ControlFlow;
use std::slice;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};

use crate::mvcc::ReadContext;
use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::{Direction, Span};
use crate::mvcc::tree::Scan;
use crate::mvcc::version::Version;
use crate::ops::compare::{self, compares_values};
use crate::ops::range::{direction, limit, sorts_values};
use crate::ops::txn::is_short_txn;
use crate::values::files::ValueFiles;
use crate::values::load::Loader;
use crate::{Error, Reader, ReplyMode};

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
}

/// The values that one comparison or operation uses.
#[derive(Clone, Copy)]
struct Use<'r> {
    key: &'r [u8],
    range_end: &'r [u8],
    /// The revision that is read, or 0 for the current one.
    revision: i64,
    direction: Direction,
    /// The number of keys whose values are used.
    keys_max: usize,
    /// True if only the reply has the values, so that they cannot influence the keys.
    is_for_reply: bool,
}

impl<'r> Use<'r> {
    fn new(key: &'r [u8], range_end: &'r [u8]) -> Self {
        let direction = Direction::Ascending;
        Self { key, range_end, revision: 0, direction, keys_max: usize::MAX, is_for_reply: true }
    }

    fn of_put(put: &'r PutRequest) -> Option<Self> {
        let old = Self { is_for_reply: !put.ignore_value, ..Self::new(&put.key, b"") };
        (put.prev_kv || put.ignore_value).then_some(old)
    }

    fn of_deletion(deletion: &'r DeleteRangeRequest) -> Option<Self> {
        deletion.prev_kv.then(|| Self::new(&deletion.key, &deletion.range_end))
    }

    fn of_range(range: &'r RangeRequest) -> Option<Self> {
        let has_values = !range.count_only && (!range.keys_only || sorts_values(range));
        has_values.then(|| Self {
            revision: range.revision.max(0),
            direction: direction(range),
            keys_max: limit(range),
            ..Self::new(&range.key, &range.range_end)
        })
    }

    fn of_comparison(compare: &'r Compare) -> Option<Self> {
        let keys = Self { is_for_reply: false, ..Self::new(&compare.key, &compare.range_end) };
        compares_values(compare).then_some(keys)
    }

    /// Returns the use of an operation, unless that is a nested transaction.
    fn of_operation(operation: &'r RequestOp) -> Option<Self> {
        match operation.request.as_ref()? {
            Request::RequestRange(range) => Self::of_range(range),
            Request::RequestPut(put) => Self::of_put(put),
            Request::RequestDeleteRange(deletion) => Self::of_deletion(deletion),
            Request::RequestTxn(_) => None,
        }
    }
}

impl Reader {
    /// Returns whether a write may read a file. It takes microseconds for each operation.
    ///
    /// The result also holds after other writes, because a write creates no stub. It holds until
    /// the store [frees](crate::Store::free_step) values that it has
    /// [adopted](crate::Store::adopt).
    pub fn may_read_files(&self, write: Write<'_>) -> bool {
        match write {
            Write::Put(put) => Use::of_put(put).is_some_and(|used| self.may_be_stored(used)),
            Write::DeleteRange(deletion) => {
                Use::of_deletion(deletion).is_some_and(|used| self.may_be_stored(used))
            }
            Write::Txn(txn) => self.has_files() && self.txn_may_read_files(txn),
        }
    }

    /// Loads the values that a write would need now into the cache. This may block on the disk.
    /// With [`ReplyMode::NoReply`], it omits those that only the reply needs.
    ///
    /// # Errors
    /// Fails with [`Error::Unreadable`] if one of them is lost. Other errors are left to the write.
    pub fn prefetch(&self, write: Write<'_>, reply_mode: ReplyMode) -> Result<(), Error> {
        let view = self.view();
        let context = view.context();
        let loader = Loader::for_request();
        let mut prefetch = Prefetch { context, loader, reply_mode, reply_bytes: 0 };

        let result = match write {
            Write::Put(put) => prefetch.load(Use::of_put(put)),
            Write::DeleteRange(deletion) => prefetch.load(Use::of_deletion(deletion)),
            Write::Txn(txn) => prefetch.load_txn(txn),
        };
        if result == Err(Error::Unreadable) { result } else { Ok(()) }
    }

    /// Returns whether a read-only transaction may compare or sort values that are in files.
    pub(crate) fn orders_stored_values(&self, txn: &TxnRequest) -> bool {
        let orders = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestRange(range)) => sorts_values(range) && self.has_files(),
            Some(Request::RequestTxn(nested)) => self.orders_stored_values(nested),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
        };

        self.compares_stored_values(txn) || txn.success.iter().chain(&txn.failure).any(orders)
    }

    fn compares_stored_values(&self, txn: &TxnRequest) -> bool {
        txn.compare.iter().filter_map(Use::of_comparison).any(|used| self.may_be_stored(used))
    }

    fn txn_may_read_files(&self, txn: &TxnRequest) -> bool {
        if self.compares_stored_values(txn) {
            return true;
        }

        let reads = |operation: &RequestOp| match &operation.request {
            Some(Request::RequestTxn(nested)) => self.txn_may_read_files(nested),
            Some(_) | None => Use::of_operation(operation).is_some_and(|it| self.may_be_stored(it)),
        };
        let success_reads = txn.success.iter().any(reads);
        let failure_reads = txn.failure.iter().any(reads);

        success_reads || (failure_reads && !self.is_successful_update(txn))
    }

    /// Returns whether a transaction succeeds now, and would otherwise use only the compared key.
    /// Kubernetes updates an object like this.
    ///
    /// It can fail only after another write to that key, whose value is then in memory.
    fn is_successful_update(&self, txn: &TxnRequest) -> bool {
        let ([compare], [failure]) = (&txn.compare[..], &txn.failure[..]) else { return false };
        let uses_compared_key = Use::of_operation(failure)
            .is_some_and(|used| used.key == compare.key && used.revision == 0);

        is_short_txn(txn)
            && uses_compared_key
            && !compares_values(compare)
            && compare::all_hold(&self.view().context(), slice::from_ref(compare), &mut None)
                == Ok(true)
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

        // An eviction may still reach a version that is already in a file.
        let current = versions.tree.at(used.key, i64::MAX);
        current.is_some_and(|version| {
            version.revision() <= versions.files.through()
                && version.is_large(self.shared.inline_bytes_max)
        })
    }
}

/// The loading of the values for one write.
struct Prefetch<'a> {
    context: ReadContext<'a>,
    loader: Loader,
    reply_mode: ReplyMode,
    /// The size of the values that the reply already has.
    reply_bytes: usize,
}

impl Prefetch<'_> {
    /// Evaluates the comparisons, which loads their values, and then visits the selected branch.
    fn load_txn(&mut self, txn: &TxnRequest) -> Result<(), Error> {
        let has_succeeded = compare::all_hold(&self.context, &txn.compare, &mut None)?;
        let branch = if has_succeeded { &txn.success } else { &txn.failure };

        for operation in branch {
            if let Some(Request::RequestTxn(nested)) = &operation.request {
                self.load_txn(nested)?;
            }
            self.load(Use::of_operation(operation))?;
        }
        Ok(())
    }

    fn load(&mut self, used: Option<Use<'_>>) -> Result<(), Error> {
        let is_needed = |used: &Use<'_>| !used.is_for_reply || self.reply_mode == ReplyMode::Reply;
        let Some(used) = used.filter(is_needed) else { return Ok(()) };
        let revision = self.context.status.revision_to_read(used.revision)?;

        let bytes_left = REPLY_BYTES_MAX.saturating_sub(self.reply_bytes);
        let bytes_max = if used.is_for_reply { bytes_left } else { usize::MAX };
        let mut first =
            FirstValues { keys_left: used.keys_max, bytes_max, bytes: 0, stubs: Vec::new() };
        let span = Span::new(used.key, used.range_end);
        self.context.run(Scan { span, direction: used.direction, revision }, &mut first);
        self.reply_bytes += if used.is_for_reply { first.bytes } else { 0 };

        // A sort, a filter or an earlier deletion may select any other keys of the range.
        let files = self.context.files();
        let mut suspects = Suspects { files: &files, stubs: first.stubs };
        if files.has_damage() {
            self.context.scan(&span, revision, &mut suspects);
        }

        for stub in suspects.stubs {
            self.loader.load_in(&self.context, &stub)?;
        }
        Ok(())
    }
}

/// A visitor that collects the stubs whose files are known to be damaged.
struct Suspects<'a> {
    files: &'a ValueFiles,
    stubs: Vec<Version>,
}

impl Visitor for Suspects<'_> {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        if version.is_stub() && !self.files.is_intact_at(version.revision()) {
            self.stubs.push(version.clone());
        }
        ControlFlow::Continue(())
    }
}

/// A visitor that collects the stubs among the first keys of a range.
struct FirstValues {
    keys_left: usize,
    bytes_max: usize,
    /// The size of the visited versions.
    bytes: usize,
    stubs: Vec<Version>,
}

impl Visitor for FirstValues {
    fn visit(&mut self, version: &Version) -> ControlFlow<()> {
        if self.keys_left == 0 || self.bytes_max <= self.bytes {
            return ControlFlow::Break(());
        }

        self.keys_left -= 1;
        self.bytes += version.record_bytes();
        if version.is_stub() {
            self.stubs.push(version.clone());
        }
        ControlFlow::Continue(())
    }
}
