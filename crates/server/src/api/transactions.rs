//! The transactions over keys and topics (`docs/using/keys.md#transactions`).

use quorate_proto::etcdserverpb::TxnRequest;
use quorate_proto::v1::{TransactRequest, TransactResponse};
use quorate_replica::Release;
use quorate_replica::sessions::RequestHeader;

use super::kv::{self, Consistency};
use crate::common::Error;
use crate::member::Call;

/// Executes a transaction of `Queue.Transact`, which has only etcd's conditions and operations.
pub(crate) async fn run_plain(
    call: &Call,
    session: Option<RequestHeader>,
    request: TransactRequest,
) -> Result<TransactResponse, Error> {
    if let Some(txn) = &request.txn {
        kv::refuse_extensions(txn)?;
    }
    run(call, session, request).await
}

/// Executes a transaction of `Transaction.Run`. Even an empty one needs the cluster version 0.6, so
/// that a client can learn whether the cluster has it.
pub(crate) async fn run_extended(
    call: &Call,
    session: Option<RequestHeader>,
    request: TransactRequest,
) -> Result<TransactResponse, Error> {
    call.member.require_release(Release::V0_6).await?;
    run(call, session, request).await
}

/// Changes keys, acknowledges deliveries and appends messages atomically.
pub(crate) async fn run(
    call: &Call,
    session: Option<RequestHeader>,
    request: TransactRequest,
) -> Result<TransactResponse, Error> {
    // Without operations on topics, this is an ordinary transaction, which may be a read.
    if request.acks.is_empty() && request.appends.is_empty() {
        let txn = request.txn.unwrap_or_default();
        let response = kv::read_or_write(call, session, Consistency::LINEARIZABLE, txn).await?;
        return Ok(TransactResponse { txn: Some(response), appends: Vec::new() });
    }

    quorate_queue::check::transact(&request)?;
    if let Some(txn) = &request.txn {
        quorate_store::check::txn(txn, call.member.settings.limits)?;
    }

    let has_ttls = request.txn.as_ref().is_some_and(TxnRequest::has_ttls);
    let mut response = kv::propose_txn(call, session, request, has_ttls).await?;
    if let Some(txn) = &mut response.txn {
        call.member.complete(&mut txn.header);
    }
    Ok(response)
}
