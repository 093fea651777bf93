//! The execution of transactions.
//!
//! A transaction runs in three steps:
//!
//! 1. Make a [`Plan`], which selects, validates and counts the operations, and computes the sums.
//! 2. Load the values that `ignore_value` copies.
//! 3. Execute the operations.
//!
//! Only the last step changes the store, and it cannot fail. Transactions are therefore atomic,
//! with the same result on every member.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::RwLockWriteGuard;

use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::response_op::Response;
use quorate_proto::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnIncrementResponse, TxnRequest, TxnResponse,
};

use crate::lease::{LeaseSource, Terms};
use crate::mvcc::version::Version;
use crate::ops::plan::{Plan, Put, Step};
use crate::ops::range::{SizeLimit, header, limit, range};
use crate::ops::work::WorkLimit;
use crate::ops::write::{Change, delete_range, put, put_response};
use crate::shared::unloaded::Stubs;
use crate::shared::{ReadContext, Shared, Versions};
use crate::{Error, ReplyMode};

/// The number of puts after which a transaction briefly releases the lock.
const PUT_STEP: usize = 64;

/// Returns whether all branches of a transaction, including nested ones, contain only reads. Such a
/// transaction can bypass the log.
pub fn is_read_only(request: &TxnRequest) -> bool {
    let is_read = |op: &RequestOp| match &op.request {
        Some(Request::RequestRange(_)) => true,
        Some(Request::RequestTxn(inner)) => is_read_only(inner),
        Some(
            Request::RequestPut(_)
            | Request::RequestExpiringPut(_)
            | Request::RequestIncrement(_)
            | Request::RequestDeleteRange(_),
        )
        | None => false,
    };
    request.success.iter().chain(&request.failure).all(is_read)
}

/// Returns whether a transaction has at most one comparison and one operation per branch, each for
/// a single key.
#[must_use]
pub fn is_short_txn(request: &TxnRequest) -> bool {
    let is_single = |op: &RequestOp| match &op.request {
        Some(
            Request::RequestPut(_) | Request::RequestExpiringPut(_) | Request::RequestIncrement(_),
        ) => true,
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
    source: LeaseSource,
) -> Result<TxnResponse, Error> {
    shared.activity.txns.add(1);
    let plan = Plan::checked(&change.context(shared), request, work_limit)?;

    // Load the values that `ignore_value` copies before changing anything. A load can fail, and a
    // change cannot be undone.
    plan.for_each(&mut |step| match step {
        Step::Put(put) => change.load_kept(&put.request),
        Step::Range(_) | Step::DeleteRange(_) | Step::Txn(_) | Step::Nothing => Ok(()),
    })?;

    let mut writer = Writer::new(shared, source);
    let response = plan.apply(&mut writer, change).expect("the plan was checked");
    Ok(TxnResponse { header: header(change.visible_status().revision), ..response })
}

impl<'r> Plan<'r> {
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
            Step::Put(put) => Ok(Some(writer.run(change, put)?)),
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
    /// The source of the next new lease.
    source: LeaseSource,
    /// The ids of the new leases, by their time to live.
    leases: BTreeMap<i64, i64>,
}

impl<'s> Writer<'s> {
    fn new(shared: &'s Shared, source: LeaseSource) -> Self {
        Self { shared, versions: None, puts: 0, source, leases: BTreeMap::new() }
    }

    fn run(&mut self, change: &mut Change<'_>, step: &Put<'_>) -> Result<Response, Error> {
        let mut request = Cow::Borrowed(&*step.request);
        if let Some(ttl) = step.ttl {
            request.to_mut().lease = self.lease_for(change, ttl)?;
        }

        let response = self.put(change, &request);
        Ok(match step.sum {
            Some(value) => Response::ResponseIncrement(TxnIncrementResponse { value }),
            None => Response::ResponsePut(response),
        })
    }

    /// Returns the transaction's lease with this time to live. Only a put that runs creates one,
    /// so a branch that is not taken leaves no lease behind.
    fn lease_for(&mut self, change: &mut Change<'_>, ttl: i64) -> Result<i64, Error> {
        if let Some(&id) = self.leases.get(&ttl) {
            return Ok(id);
        }

        let versions = self.versions.get_or_insert_with(|| self.shared.write());
        let id = versions.leases.table.free_id(self.source.seed);
        let terms = Terms { ttl, needs_keys: true, start_ms: self.source.start_ms };
        change.grant(versions, id, terms)?;

        // The next search begins here, so that it need not pass the ids of this transaction.
        self.source.seed = id.cast_unsigned();
        self.leases.insert(ttl, id);
        Ok(id)
    }

    fn put(&mut self, change: &mut Change<'_>, request: &PutRequest) -> PutResponse {
        self.shared.activity.on_put(request);
        let reply_mode = if change.pairs_left == 0 { ReplyMode::NoReply } else { ReplyMode::Reply };

        let versions = self.versions.get_or_insert_with(|| self.shared.write());
        let previous = put(versions, change, request, reply_mode);

        // Release the lock after a batch of puts, and before the reply reads a file. Also release
        // it after `ignore_value`, which may have copied a large value. Otherwise readers could
        // wait for a long time.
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

/// Executes a read of a command, but collects only the pairs that the command's reply needs.
fn range_in_change(
    shared: &Shared,
    change: &mut Change<'_>,
    request: &RangeRequest,
) -> Result<RangeResponse, Error> {
    if change.pairs_left == 0 {
        return Ok(RangeResponse::default());
    }

    // Lower the limit to the pairs that the reply may still have. A larger reply is too large for a
    // session to save, so no client would receive it.
    let mut request = Cow::Borrowed(request);
    if change.pairs_left < limit(&request)
        && let Ok(pairs_left) = i64::try_from(change.pairs_left)
    {
        request.to_mut().limit = pairs_left;
    }

    let mut stubs = Stubs::default();
    let mut response = match range(&change.context(shared), &request, None, &mut stubs) {
        // If a sort by value has met an unreadable value, mark the reply as incomplete and
        // continue. The transaction must still make its changes, as it does on all other members.
        Err(Error::Unreadable) => {
            change.on_failed_sort();
            return Ok(RangeResponse::default());
        }
        found => found?,
    };

    for (number, stub) in stubs.iter() {
        response.kvs[number] = change.reply_pair(stub);
    }

    change.pairs_left = change.pairs_left.saturating_sub(response.kvs.len());
    Ok(response)
}
