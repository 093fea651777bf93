//! Transactions.
//!
//! A transaction runs in four steps:
//!
//! 1. Charge the work limit for every key that the transaction examines.
//! 2. Evaluate the comparisons, including nested ones, to select the branches.
//! 3. Validate the selected operations against the state.
//! 4. Execute the operations.
//!
//! Only the last step changes the store. It fails only if it exceeds the work limit, and the caller
//! then rolls it back. Transactions are therefore atomic, with the same result on every member.

use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};

use crate::mvcc::{ReadContext, Shared};
use crate::ops::compare;
use crate::ops::range::{self, header, range, sorting};
use crate::ops::work_limit::VALUE_BLOCK;
use crate::ops::write::{Change, check_ignore_flags, check_lease, delete_range, put};
use crate::{Error, ReplyMode};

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
/// a single key. It then cannot exceed the standard limits, which would require a slow rollback.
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

/// Charges the work limit for the keys that a transaction examines in its comparisons and in both
/// branches.
pub(crate) fn charge(context: &ReadContext<'_>, request: &TxnRequest) -> Result<(), Error> {
    for compare in &request.compare {
        context.charge(&compare.key, &compare.range_end, weight(compare))?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => {
                context.charge(&request.key, &request.range_end, 1)?;
            }
            Some(Request::RequestDeleteRange(request)) => {
                context.charge(&request.key, &request.range_end, 1)?;
            }
            Some(Request::RequestPut(request)) => context.charge(&request.key, &[], 1)?,
            Some(Request::RequestTxn(request)) => charge(context, request)?,
            None => {}
        }
    }
    Ok(())
}

/// Returns whether a transaction contains a read that sorts by value.
pub(crate) fn sorts_values(request: &TxnRequest) -> bool {
    request.success.iter().chain(&request.failure).any(|op| match &op.request {
        Some(Request::RequestRange(request)) => range::sorts_values(request),
        Some(Request::RequestTxn(request)) => sorts_values(request),
        Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => false,
    })
}

/// Returns the number of keys to charge for each key that `compare` examines. A long value costs
/// extra.
fn weight(compare: &Compare) -> usize {
    match &compare.target_union {
        Some(TargetUnion::Value(value)) => 1 + value.len() / VALUE_BLOCK,
        Some(
            TargetUnion::Version(_)
            | TargetUnion::CreateRevision(_)
            | TargetUnion::ModRevision(_)
            | TargetUnion::Lease(_),
        )
        | None => 1,
    }
}

/// Executes a read-only transaction.
pub(crate) fn read(context: &ReadContext<'_>, request: &TxnRequest) -> Result<TxnResponse, Error> {
    if !is_read_only(request) {
        return Err(Error::WritesInRead);
    }
    context.shared.activity.txns.add(1);
    charge(context, request)?;
    let plan = Plan::new(context, request);
    plan.check(context)?;
    Ok(TxnResponse { header: header(context.status.revision), ..plan.read(context)? })
}

/// Applies a transaction. After an error it may have made some of its changes: the caller must roll
/// them back.
pub(crate) fn apply(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &TxnRequest,
) -> Result<TxnResponse, Error> {
    shared.activity.txns.add(1);
    let context = change.context(shared);
    charge(&context, request)?;
    let plan = Plan::new(&context, request);
    plan.check(&context)?;
    let response = plan.apply(shared, change)?;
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
    fn new(context: &ReadContext<'_>, request: &'r TxnRequest) -> Self {
        let succeeded = compare::all_hold(context, &request.compare);
        let ops = if succeeded { &request.success } else { &request.failure };
        let step = |op: &'r RequestOp| match &op.request {
            Some(Request::RequestRange(request)) => Step::Range(request),
            Some(Request::RequestPut(request)) => Step::Put(request),
            Some(Request::RequestDeleteRange(request)) => Step::DeleteRange(request),
            Some(Request::RequestTxn(request)) => Step::Txn(Self::new(context, request)),
            None => Step::Nothing,
        };
        Self { succeeded, steps: ops.iter().map(step).collect() }
    }

    /// Returns the first error in the plan. As in etcd, all puts, including nested ones, are
    /// checked before the reads.
    fn check(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        self.check_puts(context)?;
        self.check_ranges(context)
    }

    fn check_puts(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        for step in &self.steps {
            match step {
                Step::Put(request) => {
                    check_ignore_flags(&context.shared.read(), context.status.revision, request)?;
                    check_lease(&context.shared.read(), request)?;
                }
                Step::Txn(plan) => plan.check_puts(context)?,
                Step::Range(_) | Step::DeleteRange(_) | Step::Nothing => {}
            }
        }
        Ok(())
    }

    fn check_ranges(&self, context: &ReadContext<'_>) -> Result<(), Error> {
        for step in &self.steps {
            match step {
                Step::Range(request) => check_range(context, request)?,
                Step::Txn(plan) => plan.check_ranges(context)?,
                Step::Put(_) | Step::DeleteRange(_) | Step::Nothing => {}
            }
        }
        Ok(())
    }

    /// Executes a read-only plan.
    fn read(&self, context: &ReadContext<'_>) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(request) => Ok(Some(Response::ResponseRange(range(context, request)?))),
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.read(context)?))),
            Step::Put(_) | Step::DeleteRange(_) => Err(Error::WritesInRead),
            Step::Nothing => Ok(None),
        })
    }

    /// Executes the plan.
    fn apply(&self, shared: &Shared, change: &mut Change<'_>) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(request) => {
                let response = range(&change.context(shared), request)?;
                Ok(Some(Response::ResponseRange(response)))
            }
            Step::Put(request) => {
                shared.activity.on_put(request);
                let response = put(&mut shared.write(), change, request, ReplyMode::Reply);
                change.charge(response.prev_kv.as_slice())?;
                Ok(Some(Response::ResponsePut(response)))
            }
            Step::DeleteRange(request) => {
                let response = delete_range(shared, change, request)?;
                Ok(Some(Response::ResponseDeleteRange(response)))
            }
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.apply(shared, change)?))),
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

/// Validates a read inside a transaction. A plain read treats every negative revision as the
/// current one. Here, a negative revision fails if it is below the compacted revision.
fn check_range(context: &ReadContext<'_>, request: &RangeRequest) -> Result<(), Error> {
    sorting(request)?;
    if request.revision != 0 && request.revision < context.status.compacted {
        return Err(Error::Compacted);
    }
    context.status.revision_to_read(request.revision).map(|_| ())
}
