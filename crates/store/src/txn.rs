//! Transactions.
//!
//! A transaction runs in four steps:
//!
//! 1. Charge the keys that it examines to the budget.
//! 2. Evaluate the comparisons, including nested ones, to select the branches.
//! 3. Validate the selected operations against the state.
//! 4. Execute the operations.
//!
//! Only the last step changes the store. It fails only if it exceeds the budget, and the caller
//! then rolls it back. Transactions are therefore atomic, with the same result on every member.

use quorate_proto::etcdserverpb::compare::TargetUnion;
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};

use crate::budget::VALUE_BLOCK;
use crate::range::{self, header, range, sorting};
use crate::shared::{Moment, Shared};
use crate::write::{Change, check_kept, check_lease, delete_range, put};
use crate::{Error, Wants, compare};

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

/// Charges the keys that a transaction examines to the budget, including both branches.
pub(crate) fn charge(moment: &Moment<'_>, request: &TxnRequest) -> Result<(), Error> {
    for compare in &request.compare {
        moment.charge(&compare.key, &compare.range_end, weight(compare))?;
    }
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(Request::RequestRange(request)) => {
                moment.charge(&request.key, &request.range_end, 1)?;
            }
            Some(Request::RequestDeleteRange(request)) => {
                moment.charge(&request.key, &request.range_end, 1)?;
            }
            Some(Request::RequestPut(request)) => moment.charge(&request.key, &[], 1)?,
            Some(Request::RequestTxn(request)) => charge(moment, request)?,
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

/// Returns the cost of comparing one key, in keys.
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
pub(crate) fn read(moment: &Moment<'_>, request: &TxnRequest) -> Result<TxnResponse, Error> {
    if !is_read_only(request) {
        return Err(Error::WritesInRead);
    }
    charge(moment, request)?;
    let plan = Plan::new(moment, request);
    plan.check(moment)?;
    Ok(TxnResponse { header: header(moment.status.revision), ..plan.read(moment)? })
}

/// Applies a transaction. After an error it may have made some of its changes: the caller must roll
/// them back.
pub(crate) fn apply(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &TxnRequest,
    wants: Wants,
) -> Result<TxnResponse, Error> {
    let moment = change.moment(shared);
    charge(&moment, request)?;
    let plan = Plan::new(&moment, request);
    plan.check(&moment)?;
    let response = plan.apply(shared, change, wants)?;
    Ok(TxnResponse { header: header(change.seen().revision), ..response })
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
    fn new(moment: &Moment<'_>, request: &'r TxnRequest) -> Self {
        let succeeded = compare::all_hold(moment, &request.compare);
        let ops = if succeeded { &request.success } else { &request.failure };
        let step = |op: &'r RequestOp| match &op.request {
            Some(Request::RequestRange(request)) => Step::Range(request),
            Some(Request::RequestPut(request)) => Step::Put(request),
            Some(Request::RequestDeleteRange(request)) => Step::DeleteRange(request),
            Some(Request::RequestTxn(request)) => Step::Txn(Self::new(moment, request)),
            None => Step::Nothing,
        };
        Self { succeeded, steps: ops.iter().map(step).collect() }
    }

    /// Returns the first error in the plan. As in etcd, all puts, including nested ones, are
    /// checked before the reads.
    fn check(&self, moment: &Moment<'_>) -> Result<(), Error> {
        self.check_puts(moment)?;
        self.check_ranges(moment)
    }

    fn check_puts(&self, moment: &Moment<'_>) -> Result<(), Error> {
        for step in &self.steps {
            match step {
                Step::Put(request) => {
                    check_kept(&moment.shared.read(), moment.status.revision, request)?;
                    check_lease(request)?;
                }
                Step::Txn(plan) => plan.check_puts(moment)?,
                Step::Range(_) | Step::DeleteRange(_) | Step::Nothing => {}
            }
        }
        Ok(())
    }

    fn check_ranges(&self, moment: &Moment<'_>) -> Result<(), Error> {
        for step in &self.steps {
            match step {
                Step::Range(request) => check_range(moment, request)?,
                Step::Txn(plan) => plan.check_ranges(moment)?,
                Step::Put(_) | Step::DeleteRange(_) | Step::Nothing => {}
            }
        }
        Ok(())
    }

    /// Executes a read-only plan.
    fn read(&self, moment: &Moment<'_>) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(request) => Ok(Some(Response::ResponseRange(range(moment, request)?))),
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.read(moment)?))),
            Step::Put(_) | Step::DeleteRange(_) => Err(Error::WritesInRead),
            Step::Nothing => Ok(None),
        })
    }

    /// Executes the plan.
    fn apply(
        &self,
        shared: &Shared,
        change: &mut Change<'_>,
        wants: Wants,
    ) -> Result<TxnResponse, Error> {
        self.respond(|step| match step {
            Step::Range(_) if wants == Wants::Nothing => Ok(None),
            Step::Range(request) => {
                let response = range(&change.moment(shared), request)?;
                Ok(Some(Response::ResponseRange(response)))
            }
            Step::Put(request) => {
                let response = put(&mut shared.write(), change, request, wants);
                change.charge(response.prev_kv.as_slice())?;
                Ok(Some(Response::ResponsePut(response)))
            }
            Step::DeleteRange(request) => {
                let response = delete_range(shared, change, request, wants)?;
                Ok(Some(Response::ResponseDeleteRange(response)))
            }
            Step::Txn(plan) => Ok(Some(Response::ResponseTxn(plan.apply(shared, change, wants)?))),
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

/// Validates a read inside a transaction. Unlike in a plain read, a negative revision is compared
/// with the compacted revision before it is resolved.
fn check_range(moment: &Moment<'_>, request: &RangeRequest) -> Result<(), Error> {
    sorting(request)?;
    if request.revision != 0 && request.revision < moment.status.compacted {
        return Err(Error::Compacted);
    }
    moment.status.revision_to_read(request.revision).map(|_| ())
}
