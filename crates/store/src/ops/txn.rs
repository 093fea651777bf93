//! Transactions.
//!
//! A transaction runs in three steps:
//!
//! 1. Evaluate the comparisons, including nested ones, to select the branches.
//! 2. Validate the selected operations against the state, and [count](super::work) their steps.
//!    Load the values that `ignore_value` copies.
//! 3. Execute the operations.
//!
//! Only the last step changes the store, and it cannot fail. Transactions are therefore atomic,
//! with the same result on every member.

use std::ops::ControlFlow;
use std::sync::RwLockWriteGuard;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};

use crate::mvcc::leaf::Visitor;
use crate::mvcc::span::Span;
use crate::mvcc::version::Version;
use crate::mvcc::{ReadContext, Shared, Versions};
use crate::ops::compare;
use crate::ops::range::{SizeLimit, header, is_get, limit, range, sorting};
use crate::ops::work::{Puts, Work, WorkLimit};
use crate::ops::write::{Change, check_ignore_flags, check_lease, delete_range, put, put_response};
use crate::values::unloaded::Stubs;
use crate::{Error, ReplyMode};

/// The number of pairs by which the reads of a transaction may exceed the number of keys in the
/// store. Without this limit, a small request could repeat a large range until memory runs out.
/// It must be equal on all members.
pub(crate) const REPEATED_PAIRS_MAX: usize = 1 << 22;

/// The number of puts after which a transaction briefly releases the lock.
const PUT_STEP: usize = 64;

/// Returns whether all branches of a transaction, including nested ones, contain only reads. Such a
/// transaction can bypass the log.
pub fn is_read_only(request: &TxnRequest) -> bool {
    let reads = |op: &RequestOp| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(inner)) => is_read_only(inner),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    };
    request.success.iter().chain(&request.failure).all(reads)
}

/// Returns whether a transaction has at most one comparison and one operation per branch, each for
/// a single key.
#[must_use]
pub fn is_short_txn(request: &TxnRequest) -> bool {
    let is_single = |op: &RequestOp| match &op.request {
        Some(Request::RequestPut(_)) => true,
        Some(Request::RequestRange(range)) => range.range_end.is_empty(),
        Some(Request::RequestDeleteRange(delete)) => delete.range_end.is_empty(),
        Some(Request::RequestTxn(_)) | None => false,
    };

    let TxnRequest { compare, success, failure } = request;
    compare.len().max(success.len()).max(failure.len()) <= 1
        && compare.iter().all(|compare| compare.range_end.is_empty())
        && success.iter().chain(failure).all(is_single)
}

/// Executes a read-only transaction.
pub(crate) fn read(
    context: &ReadContext<'_>,
    request: &TxnRequest,
    size_limit: &mut SizeLimit,
    stubs: &mut Stubs,
) -> Result<TxnResponse, Error> {
    if !is_read_only(request) {
        return Err(Error::WritesInRead);
    }

    context.shared.activity.txns.add(1);
    let plan = Plan::checked(context, request, WorkLimit::Unlimited)?;

    let response = plan.read(context, size_limit, stubs)?;
    Ok(TxnResponse { header: header(context.status.revision), ..response })
}

/// Applies a transaction. After an error, it has made no change.
pub(crate) fn apply(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &TxnRequest,
    work_limit: WorkLimit,
) -> Result<TxnResponse, Error> {
    shared.activity.txns.add(1);
    let plan = Plan::checked(&change.context(shared), request, work_limit)?;
    plan.for_each(&mut |step| match step {
        Step::Put(request) => change.load_kept(request),
        Step::Range(_) | Step::DeleteRange(_) | Step::Txn(_) | Step::Nothing => Ok(()),
    })?;

    let response = plan.apply(&mut Writer::new(shared), change).expect("the plan was checked");
    Ok(TxnResponse { header: header(change.visible_status().revision), ..response })
}

/// The branch that the comparisons of a transaction selected.
struct Plan<'r> {
    succeeded: bool,
    steps: Vec<Step<'r>>,
}

/// One operation of a [`Plan`].
enum Step<'r> {
    Range(&'r RangeRequest),
    Put(&'r PutRequest),
    DeleteRange(&'r DeleteRangeRequest),
    Txn(Plan<'r>),
    /// An empty operation, which has an empty response.
    Nothing,
}

impl<'r> Plan<'r> {
    /// Returns a plan whose execution cannot fail.
    fn checked(
        context: &ReadContext<'_>,
        request: &'r TxnRequest,
        work_limit: WorkLimit,
    ) -> Result<Self, Error> {
        let mut work = Work::new(work_limit);
        let plan = Self::new(context, request, &mut work)?;
        plan.check(context)?;

        // A bound on the steps also bounds the pairs.
        match &mut work {
            Some(work) => plan.count(context, work)?,
            None => plan.check_pairs(context)?,
        }
        Ok(plan)
    }

    fn new(
        context: &ReadContext<'_>,
        request: &'r TxnRequest,
        work: &mut Option<Work>,
    ) -> Result<Self, Error> {
        let succeeded = compare::all_hold(context, &request.compare, work)?;
        let ops = if succeeded { &request.success } else { &request.failure };

        let mut steps = Vec::with_capacity(ops.len());
        for op in ops {
            steps.push(match &op.request {
                Some(Request::RequestRange(request)) => Step::Range(request),
                Some(Request::RequestPut(request)) => Step::Put(request),
                Some(Request::RequestDeleteRange(request)) => Step::DeleteRange(request),
                Some(Request::RequestTxn(request)) => Step::Txn(Self::new(context, request, work)?),
                None => Step::Nothing,
            });
        }
        Ok(Self { succeeded, steps })
    }

    /// Returns the first error in the plan. As in etcd, all puts, including nested ones, are
    /// checked before the reads.
    fn check(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        self.for_each(&mut |step| {
            let Step::Put(request) = step else { return Ok(()) };
            check_ignore_flags(&context.shared.read(), context.status.revision, request)?;
            check_lease(&context.shared.read(), request)
        })?;

        self.for_each(&mut |step| {
            let Step::Range(request) = step else { return Ok(()) };
            check_range(context, request)
        })
    }

    /// Adds the steps of the operations to `work`, until they exceed its limit.
    fn count(&self, context: &ReadContext<'_>, work: &mut Work) -> Result<(), Error> {
        // Most transactions read no range, and need no list of their puts.
        let mut puts = None;
        self.for_each(&mut |step| match step {
            Step::Range(request) if !is_get(request) => {
                work.add_range(context, request, puts.get_or_insert_with(|| self.puts()))
            }
            Step::Put(request) => work.add_put(context, request),
            Step::DeleteRange(request) => work.add_deletion(request),
            Step::Range(_) | Step::Txn(_) | Step::Nothing => Ok(()),
        })
    }

    /// Rejects reads that exceed [`REPEATED_PAIRS_MAX`]. A read is charged for all keys that it
    /// would return without filters, including those of the transaction's puts.
    fn check_pairs(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        let mut ranges = Vec::new();
        self.for_each(&mut |step| {
            let Step::Range(request) = step else { return Ok(()) };
            ranges.extend((!is_get(request) && !request.count_only).then_some(*request));
            Ok(())
        })?;

        let limits = ranges.iter().map(|request| limit(request)).fold(0, usize::saturating_add);
        if ranges.len() < 2 || limits <= REPEATED_PAIRS_MAX {
            return Ok(());
        }

        // An earlier revision may have more keys than the current one.
        let mut keys = usize::try_from(context.status.keys).expect("the keys are in memory");
        let mut pairs = 0_usize;
        let puts = self.puts();

        for request in ranges {
            let span = Span::new(&request.key, &request.range_end);
            let mut count = Count(0);
            context.scan(&span, context.status.revision_to_read(request.revision)?, &mut count);

            let added = usize::try_from(puts.within(span).live).expect("the puts are in memory");
            keys = keys.max(count.0);
            pairs = pairs.saturating_add(limit(request).min(count.0 + added));
        }

        if keys + REPEATED_PAIRS_MAX < pairs { Err(Error::ReplyTooLarge) } else { Ok(()) }
    }

    /// Returns the puts, including nested ones.
    fn puts(&self) -> Puts<'r> {
        let mut requests = Vec::new();
        let listed = self.for_each(&mut |step| {
            if let Step::Put(request) = step {
                requests.push(*request);
            }
            Ok(())
        });

        listed.expect("no visit has failed");
        Puts::new(requests)
    }

    /// Calls `visit` for each operation, including nested ones, until it fails.
    fn for_each(
        &self,
        visit: &mut impl FnMut(&Step<'r>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        self.steps.iter().try_for_each(|step| {
            if let Step::Txn(plan) = step { plan.for_each(visit) } else { visit(step) }
        })
    }

    /// Executes a read-only plan.
    fn read(
        &self,
        context: &ReadContext<'_>,
        size: &mut SizeLimit,
        stubs: &mut Stubs,
    ) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(request) => {
                Ok(Some(Response::ResponseRange(range(context, request, Some(size), stubs)?)))
            }
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.read(context, size, stubs)?))),
            Step::Put(_) | Step::DeleteRange(_) => Err(Error::WritesInRead),
            Step::Nothing => Ok(None),
        })
    }

    /// Executes the plan.
    fn apply(
        &self,
        writer: &mut Writer<'_>,
        change: &mut Change<'_>,
    ) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(request) => {
                let shared = writer.unlock();
                Ok(Some(Response::ResponseRange(range_in_change(shared, change, request)?)))
            }
            Step::Put(request) => Ok(Some(Response::ResponsePut(writer.put(change, request)))),
            Step::DeleteRange(request) => {
                let shared = writer.unlock();
                Ok(Some(Response::ResponseDeleteRange(delete_range(shared, change, request))))
            }
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.apply(writer, change)?))),
            Step::Nothing => Ok(None),
        })
    }

    /// Builds the response from the result of each step. The header is left empty, because only the
    /// outermost transaction reports the revision.
    fn respond(
        &self,
        mut answer: impl FnMut(&Step<'r>) -> Result<Option<Response>, Error>,
    ) -> Result<TxnResponse, Error> {
        let mut responses = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            responses.push(ResponseOp { response: answer(step)? });
        }

        let header = Some(ResponseHeader::default());
        Ok(TxnResponse { header, succeeded: self.succeeded, responses })
    }
}

/// The write lock of a transaction. It is kept over consecutive puts, because each acquisition
/// waits for the running readers.
struct Writer<'s> {
    shared: &'s Shared,
    versions: Option<RwLockWriteGuard<'s, Versions>>,
    /// The number of puts since the lock was acquired.
    puts: usize,
}

impl<'s> Writer<'s> {
    fn new(shared: &'s Shared) -> Self {
        Self { shared, versions: None, puts: 0 }
    }

    fn put(&mut self, change: &mut Change<'_>, request: &PutRequest) -> PutResponse {
        self.shared.activity.on_put(request);
        let reply_mode = if change.pairs_left == 0 { ReplyMode::NoReply } else { ReplyMode::Reply };

        let versions = self.versions.get_or_insert_with(|| self.shared.write());
        let previous = put(versions, change, request, reply_mode);

        // With `ignore_value`, a small request may have copied a large value.
        self.puts += 1;
        let reads_file = previous.as_ref().is_some_and(Version::is_stub);
        if self.puts == PUT_STEP || request.ignore_value || reads_file {
            self.unlock();
        }
        put_response(change, previous.as_ref())
    }

    /// Releases the lock, and returns the store for an operation that locks it by itself.
    fn unlock(&mut self) -> &'s Shared {
        self.versions = None;
        self.puts = 0;
        self.shared
    }
}

/// Validates a read inside a transaction. A plain read treats every negative revision as the
/// current one. Here, a negative revision fails if it is below the compacted revision.
fn check_range(context: &ReadContext<'_>, request: &RangeRequest) -> Result<(), Error> {
    sorting(request)?;
    if request.revision != 0 && request.revision < context.status.compacted {
        return Err(Error::Compacted);
    }
    context.status.revision_to_read(request.revision).map(|_| ())
}

/// Executes a read of a command, but collects only the pairs that the command's reply needs.
fn range_in_change(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &RangeRequest,
) -> Result<RangeResponse, Error> {
    let context = change.context(shared);
    let mut stubs = Stubs::default();
    let found = match i64::try_from(change.pairs_left) {
        Ok(0) => Ok(RangeResponse::default()),
        Ok(left) if change.pairs_left < limit(request) => {
            range(&context, &RangeRequest { limit: left, ..request.clone() }, None, &mut stubs)
        }
        Ok(_) | Err(_) => range(&context, request, None, &mut stubs),
    };

    // A sort by value has read a damaged file. That affects only the reply.
    if matches!(found, Err(Error::Unreadable)) {
        change.on_unreadable_reply();
        return Ok(RangeResponse::default());
    }

    let mut response = found?;
    for (number, stub) in stubs.iter() {
        response.kvs[number] = change.reply_pair(stub);
    }

    change.pairs_left = change.pairs_left.saturating_sub(response.kvs.len());
    Ok(response)
}

/// A visitor that finds the number of keys.
struct Count(usize);

impl Visitor for Count {
    fn visit(&mut self, _version: &Version) -> ControlFlow<()> {
        self.count(1);
        ControlFlow::Continue(())
    }

    fn counts_only(&self) -> bool {
        true
    }

    fn count(&mut self, keys: usize) {
        self.0 += keys;
    }
}
