//! etcd's KV service.

use std::sync::Arc;

use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op,
};
use quorate_replica::sessions::RequestHeader;
use quorate_store::{Command, Reply, check};
use tonic::{Request, Response, Status};

use super::{error, session, staleness};
use crate::member::Member;

#[derive(Clone, Debug)]
pub(crate) struct KvService {
    member: Arc<Member>,
}

impl KvService {
    pub(crate) fn new(member: Arc<Member>) -> Self {
        Self { member }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let staleness = staleness::of(request.metadata())?;
        let request = request.into_inner();
        check::range(&request).map_err(error::of_store)?;
        self.member.await_read(staleness, request.serializable).await?;
        let response = self.member.range(&self.member.reader, request).await?;
        let mut response = response.map_err(error::of_store)?;
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let head = session::head(request.metadata())?;
        let request = request.into_inner();
        check::put(&request).map_err(error::of_store)?;
        let Reply::Put(reply) =
            self.member.propose_to_store(head.as_ref(), Command::Put(request)).await?
        else {
            return Err(error::mismatch());
        };
        let mut response = reply.map_err(|error| final_error(head.as_ref(), error))?;
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> Result<Response<DeleteRangeResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let head = session::head(request.metadata())?;
        let request = request.into_inner();
        check::delete_range(&request).map_err(error::of_store)?;
        let Reply::DeleteRange(reply) =
            self.member.propose_to_store(head.as_ref(), Command::DeleteRange(request)).await?
        else {
            return Err(error::mismatch());
        };
        let mut response = reply.map_err(|error| final_error(head.as_ref(), error))?;
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }

    async fn txn(&self, request: Request<TxnRequest>) -> Result<Response<TxnResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let staleness = staleness::of(request.metadata())?;
        // A read-only transaction needs no session header, but an invalid one is still rejected.
        let head = session::head(request.metadata())?;
        let request = request.into_inner();
        check::txn(&request, self.member.limits).map_err(error::of_store)?;
        let reply = if quorate_store::is_read_only(&request) {
            self.member.await_read(staleness, is_serializable(&request)).await?;
            self.member.read_txn(request).await?
        } else {
            let Reply::Txn(reply) =
                self.member.propose_to_store(head.as_ref(), Command::Txn(request)).await?
            else {
                return Err(error::mismatch());
            };
            reply
        };
        let mut response = reply.map_err(|error| final_error(head.as_ref(), error))?;
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }

    async fn compact(
        &self,
        request: Request<CompactionRequest>,
    ) -> Result<Response<CompactionResponse>, Status> {
        self.member.check_leader(request.metadata())?;
        let head = session::head(request.metadata())?;
        let request = request.into_inner();
        check::compact(&request).map_err(error::of_store)?;
        let Reply::Compact(reply) =
            self.member.propose_to_store(head.as_ref(), Command::Compact(request)).await?
        else {
            return Err(error::mismatch());
        };
        let mut response = reply.map_err(|error| final_error(head.as_ref(), error))?;
        if request.physical {
            // Waiting fails only if the member has stopped, which also frees the memory.
            self.member.is_freeing.clone().wait_for(|is_freeing| !is_freeing).await.ok();
        }
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }
}

/// Converts an error from applying a command, and marks it as final, so that the client does not
/// retry.
pub(crate) fn final_error(head: Option<&RequestHeader>, error: quorate_store::Error) -> Status {
    session::mark_final(head, error::of_store(error))
}

/// Returns true if every read in a read-only transaction is serializable.
fn is_serializable(txn: &TxnRequest) -> bool {
    let serializable = |operation: &RequestOp| match &operation.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        Some(request_op::Request::RequestTxn(txn)) => is_serializable(txn),
        Some(request_op::Request::RequestPut(_) | request_op::Request::RequestDeleteRange(_))
        | None => false,
    };
    txn.success.iter().chain(&txn.failure).all(serializable)
}
