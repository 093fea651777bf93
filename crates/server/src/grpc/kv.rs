//! etcd's KV service.

use std::sync::Arc;

use futures_util::StreamExt;
use quorate_auth::Access;
use quorate_proto::etcdserverpb::kv_server::Kv;
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest,
    TxnResponse, request_op,
};
use quorate_replica::sessions::RequestHeader;
use quorate_store::{Command, RangeCursor, Reply, check};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::{error, staleness};
use crate::common::session;
use crate::member::LocalMember;
use crate::member::auth::Caller;
use crate::metrics::slow;

/// The size at which a chunk of a streamed range ends.
const CHUNK_BYTES: usize = 512 * 1024;

#[derive(Clone, Debug)]
pub(crate) struct KvService {
    member: Arc<LocalMember>,
}

impl KvService {
    pub(crate) fn new(member: Arc<LocalMember>) -> Self {
        Self { member }
    }
}

#[tonic::async_trait]
impl Kv for KvService {
    async fn range(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<RangeResponse>, Status> {
        let staleness = staleness::of(request.metadata())?;
        let request = request.into_inner();
        check::range(&request).map_err(error::of_store)?;
        slow::record_key(&request.key, &request.range_end);
        self.member.await_read(staleness, request.serializable).await?;
        let response = self.member.range(&self.member.reader, request).await?;
        let mut response = response.map_err(error::of_store)?;
        self.member.complete(&mut response.header);
        Ok(Response::new(response))
    }

    type RangeStreamStream = BoxStream<RangeStreamResponse>;

    /// Streams a range of any size. Each chunk is read only after the previous one was sent.
    async fn range_stream(
        &self,
        request: Request<RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        let staleness = staleness::of(request.metadata())?;
        let request = request.into_inner();
        check_streamed(&request)?;
        self.member.await_read(staleness, request.serializable).await?;
        let member = self.member.clone();
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        member.authorize_read(Access::Read(&key, &range_end)).await?;
        let cursor = Some(RangeCursor::new(&member.reader, request));
        let chunks = futures_util::stream::try_unfold(cursor, move |cursor| {
            let (reader, member) = (member.reader.clone(), member.clone());
            async move {
                let Some(cursor) = cursor else { return Ok(None) };
                let read = member.run_long(move || cursor.read(&reader, CHUNK_BYTES)).await?;
                let (mut chunk, rest) = read.map_err(error::of_store)?;
                if rest.is_none() {
                    member.complete(&mut chunk.header);
                }
                Ok(Some((RangeStreamResponse { range_response: Some(chunk) }, rest)))
            }
        });
        let (member, caller) = (self.member.clone(), Caller::current());
        Ok(Response::new(Box::pin(chunks.map(move |chunk| {
            caller.check(&member, Access::Read(&key, &range_end))?;
            chunk
        }))))
    }

    async fn put(&self, request: Request<PutRequest>) -> Result<Response<PutResponse>, Status> {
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
        let staleness = staleness::of(request.metadata())?;
        // A read-only transaction needs no session header, but an invalid one is still rejected.
        let head = session::head(request.metadata())?;
        let request = request.into_inner();
        check::txn(&request, self.member.limits).map_err(error::of_store)?;
        let reply = if quorate_store::is_read_only(&request) {
            slow::record_txn(&request);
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

/// Validates a range, and rejects the options that etcd cannot stream.
fn check_streamed(request: &RangeRequest) -> Result<(), Status> {
    check::range(request).map_err(error::of_store)?;
    if request.sort_order() == SortOrder::Descend || request.sort_target() != SortTarget::Key {
        return Err(Status::unimplemented("RangeStream does not support custom sort orders"));
    }
    if quorate_store::has_filter(request) {
        return Err(Status::unimplemented("RangeStream does not support revision filters"));
    }
    Ok(())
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
