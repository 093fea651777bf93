//! The operations on keys.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_auth::Access;
use quorate_http::budget::Owner;
use quorate_http::delivery::{Delivery, FLIGHT_BYTES};
use quorate_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use quorate_proto::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RangeStreamResponse, RequestOp, TxnRequest,
    TxnResponse, request_op,
};
use quorate_replica::sessions::RequestHeader;
use quorate_state::Request;
use quorate_store::{RangeCursor, Reader, check};

use super::{Responses, leases};
use crate::common::Error;
use crate::limits::responses::{PAIR_BYTES, bytes_of_pairs};
use crate::member::{Call, LocalMember};

/// The size at which a chunk of a streamed range ends.
const CHUNK_BYTES: usize = 512 * 1024;

/// The factor by which [`page`] lowers its limit after a response that was too large.
const PAGE_LIMIT_DIVISOR: i64 = 4;

/// Sets a key.
pub(crate) async fn put(
    call: &Call,
    session: Option<RequestHeader>,
    request: PutRequest,
) -> Result<PutResponse, Error> {
    check::put(&request)?;

    let mut response = call.propose(session, request).await?;
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Deletes a range of keys.
pub(crate) async fn delete_range(
    call: &Call,
    session: Option<RequestHeader>,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Error> {
    check::delete_range(&request)?;

    let mut response = call.propose(session, request).await?;
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Executes a transaction of etcd's API.
pub(crate) async fn txn(
    call: &Call,
    session: Option<RequestHeader>,
    staleness: Option<Duration>,
    request: TxnRequest,
) -> Result<TxnResponse, Error> {
    refuse_extensions(&request)?;

    let consistency = Consistency { staleness, is_serializable: is_serializable(&request) };
    read_or_write(call, session, consistency, request).await
}

/// Rejects quorate's own parts of a transaction in a method that etcd or an older member also has.
/// Those would ignore some of the parts, so no client may come to rely on that method.
pub(super) fn refuse_extensions(request: &TxnRequest) -> Result<(), Error> {
    if request.has_extensions() {
        let problem = "quorate: this method accepts only etcd's conditions and operations; send \
                       counters and TTLs to quorate.v1.Transaction/Run";
        return Err(Error::Invalid(problem.into()));
    }
    Ok(())
}

/// The age of the state that a transaction accepts if it only reads.
#[derive(Clone, Copy)]
pub(super) struct Consistency {
    staleness: Option<Duration>,
    is_serializable: bool,
}

impl Consistency {
    pub(super) const LINEARIZABLE: Self = Self { staleness: None, is_serializable: false };
}

/// Executes a transaction on keys. For all interfaces, this function decides whether it is a read.
///
/// A read must not reach the log. Otherwise a user who may only read could occupy apply, and fill
/// the sessions and the backup.
pub(super) async fn read_or_write(
    call: &Call,
    session: Option<RequestHeader>,
    consistency: Consistency,
    request: TxnRequest,
) -> Result<TxnResponse, Error> {
    if !quorate_store::is_read_only(&request) {
        return write_txn(call, session, request).await;
    }

    check::txn(&request, call.member.settings.limits)?;
    call.measurements.record_txn(&request);

    call.await_read(consistency.staleness, consistency.is_serializable).await?;
    let mut response = match call.read_txn(request).await {
        Err(rejection @ Error::Store(_)) => return Err(rejection.saved_in(session)),
        read => read?,
    };

    call.member.complete(&mut response.header);
    Ok(response)
}

/// Executes a transaction through the log.
pub(crate) async fn write_txn(
    call: &Call,
    session: Option<RequestHeader>,
    request: TxnRequest,
) -> Result<TxnResponse, Error> {
    check::txn(&request, call.member.settings.limits)?;

    let has_ttls = request.has_ttls();
    let mut response = propose_txn(call, session, request, has_ttls).await?;
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Proposes a request with a transaction. If that `has_ttls`, its entry can create leases.
pub(super) async fn propose_txn<R: Request>(
    call: &Call,
    session: Option<RequestHeader>,
    request: R,
    has_ttls: bool,
) -> Result<R::Response, Error> {
    if !has_ttls {
        return call.propose(session, request).await;
    }

    // The box keeps the future of every other transaction small.
    Box::pin(call.propose_with_leases(session, request, leases::random(call.owner()))).await
}

/// Discards the history before a revision.
pub(crate) async fn compact(
    call: &Call,
    session: Option<RequestHeader>,
    request: CompactionRequest,
) -> Result<CompactionResponse, Error> {
    check::compact(&request)?;

    let mut response = call.propose(session, request).await?;
    if request.physical {
        // Waiting fails only if the member has stopped, which also frees the memory.
        call.member.data.is_freeing.clone().wait_for(|is_freeing| !is_freeing).await.ok();
    }

    call.member.complete(&mut response.header);
    Ok(response)
}

/// Reads a range of keys.
pub(crate) async fn range(
    call: &Call,
    staleness: Option<Duration>,
    request: RangeRequest,
) -> Result<RangeResponse, Error> {
    check::range(&request)?;
    call.measurements.record_key(&request.key, &request.range_end);

    call.await_read(staleness, request.serializable).await?;
    let mut response = call.range(&call.member.data.reader, request).await?;

    call.member.complete(&mut response.header);
    Ok(response)
}

/// Reads a range of keys, and lowers its limit until the response has at most `bytes_max` bytes.
/// A single pair may be larger.
///
/// If the caller states the `count` of the range, the keys after the limit are not counted again.
pub(crate) async fn page(
    call: &Call,
    request: RangeRequest,
    bytes_max: usize,
    count: Option<i64>,
) -> Result<RangeResponse, Error> {
    check::range(&request)?;
    call.linearize().await?;
    call.measurements.record_key(&request.key, &request.range_end);

    let reader = &call.member.data.reader;
    let Some(count) = count.filter(|_| !request.count_only) else {
        return page_in(call, reader, request, bytes_max).await;
    };

    let reader = reader.clone().with_partial_counts();
    let mut page = page_in(call, &reader, request, bytes_max).await?;

    // The count comes from a client, so it cannot contradict the keys that the read has found.
    if page.more {
        page.count = page.count.max(count);
    }
    Ok(page)
}

async fn page_in(
    call: &Call,
    reader: &Reader,
    mut request: RangeRequest,
    bytes_max: usize,
) -> Result<RangeResponse, Error> {
    let limited = reader.clone().with_read_bytes_max(bytes_max);
    while request.limit > 1 {
        match call.range(&limited, request.clone()).await {
            Err(Error::Store(quorate_store::Error::ReadTooLarge { .. })) => {
                request.limit = (request.limit / PAGE_LIMIT_DIVISOR).max(1);
            }
            read => return read,
        }
    }

    call.range(reader, request).await
}

/// Streams a range of any size. Each chunk is read only after the previous one was sent. Sorting
/// needs all pairs, so a sorted range is one chunk, with the limits of [`range`].
pub(crate) async fn range_stream(
    call: &Call,
    staleness: Option<Duration>,
    request: RangeRequest,
) -> Result<Responses<RangeStreamResponse>, Error> {
    check_streamed(&request)?;

    if request.sort_target() != SortTarget::Key {
        let sorted = range(call, staleness, request).await?;
        let chunk = RangeStreamResponse { range_response: Some(sorted) };
        return Ok(Box::pin(stream::iter([Ok(chunk)])));
    }

    call.await_read(staleness, request.serializable).await?;

    // The cursor consumes the request, but the checks of the chunks still need its range.
    let key = request.key.clone();
    let range_end = request.range_end.clone();
    call.authorize_read(Access::Read(&key, &range_end)).await?;
    if request.revision <= 0 {
        call.await_expiry(Access::Read(&key, &range_end)).await?;
    }

    let reader = ChunkReader {
        cursor: Some(RangeCursor::new(&call.member.data.reader, request)),
        owner: call.owner(),
        member: call.member.clone(),
        delivery: call.delivery(),
    };
    let chunks = stream::try_unfold(reader, ChunkReader::read_next);

    // The caller may lose its permission during the stream, so each chunk is checked again.
    let call = call.detach();
    Ok(Box::pin(chunks.map(move |chunk| {
        call.caller.check(&call.member, Access::Read(&key, &range_end))?;
        chunk
    })))
}

/// The state of a streamed range between two chunks.
struct ChunkReader {
    /// The rest of the range, or `None` after the last chunk.
    cursor: Option<RangeCursor>,
    /// The client in whose turn the reads run.
    owner: Owner,
    member: Arc<LocalMember>,
    delivery: Delivery,
}

impl ChunkReader {
    /// Reads the next chunk. Also returns the reader, as [`stream::try_unfold`] requires.
    async fn read_next(mut self) -> Result<Option<(RangeStreamResponse, Self)>, Error> {
        let Some(cursor) = self.cursor.take() else { return Ok(None) };

        // The number of pairs is unknown before the read, so the charge begins with the maximum.
        let pairs_max = CHUNK_BYTES / Reader::PAIR_BYTES + 1;
        let reader = self.member.data.reader.clone();
        let value_bytes_max = if reader.has_files() { CHUNK_BYTES } else { 0 };
        self.delivery.reserve(bytes_of_pairs(pairs_max) + value_bytes_max).await;

        let read = move |reader: &Reader| cursor.clone().read(reader, CHUNK_BYTES);
        let (unloaded, rest) = self.member.read_long(self.owner, reader, read).await??;

        // Only the last value of a chunk can exceed the charge.
        let list_bytes = unloaded.peek().kvs.capacity() * PAIR_BYTES;
        self.delivery.shrink_to(list_bytes + unloaded.bytes() + FLIGHT_BYTES);
        let mut chunk = self.member.load(self.owner, self.delivery.clone(), unloaded).await?;

        // Only the last chunk has a header.
        if rest.is_none() {
            self.member.complete(&mut chunk.header);
        }

        self.cursor = rest;
        Ok(Some((RangeStreamResponse { range_response: Some(chunk) }, self)))
    }
}

/// Validates a range, and rejects the options that etcd cannot stream.
fn check_streamed(request: &RangeRequest) -> Result<(), Error> {
    check::range(request)?;

    let has_default_order = match request.sort_order() {
        SortOrder::None => true,
        SortOrder::Ascend => request.sort_target() == SortTarget::Key,
        SortOrder::Descend => false,
    };
    if !has_default_order {
        return Err(Error::Unsupported("RangeStream does not support custom sort orders".into()));
    }

    if quorate_store::has_filter(request) {
        return Err(Error::Unsupported("RangeStream does not support revision filters".into()));
    }
    Ok(())
}

/// Returns true if every read in a read-only transaction is serializable.
fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(is_serializable_operation)
}

fn is_serializable_operation(operation: &RequestOp) -> bool {
    match &operation.request {
        Some(request_op::Request::RequestRange(range)) => range.serializable,
        Some(request_op::Request::RequestTxn(txn)) => is_serializable(txn),
        Some(
            request_op::Request::RequestPut(_)
            | request_op::Request::RequestExpiringPut(_)
            | request_op::Request::RequestIncrement(_)
            | request_op::Request::RequestDeleteRange(_),
        )
        | None => false,
    }
}
