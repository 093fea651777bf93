//! The conversion of a gRPC response to an HTTP response, in pieces and as fast as the client
//! reads. The JSON replaces the gRPC frames, so the call's charge covers it.

use axum::body::Body as HttpBody;
use axum::response::Response;
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use prost_reflect::MethodDescriptor;
use tokio::task::coop::consume_budget;
use tonic::body::Body;
use tonic::{Code, Status};

use super::to_json::Converter;
use super::{Deadline, METADATA_PREFIX, PREFIX_BYTES, before, error};
use crate::common::Error;
use crate::limits::delivery::{Delivery, FLIGHT_BYTES, Guarded, PIECE_BYTES, PREPAID_BYTES};

/// The size up to which a line of a stream is one chunk in HTTP/1.1. etcd3gw parses each chunk.
const CHUNK_BYTES_MAX: usize = 16 << 20;

/// The size of a streamed message's JSON as a multiple of its protobuf, at most.
const EXPANSION_MAX: usize = 8;

/// The remaining responses of a call.
pub(super) struct Responses {
    method: &'static MethodDescriptor,
    delivery: Delivery,
    /// True if each line should be one piece.
    has_whole_lines: bool,
    headers: HeaderMap,
    body: Body,
    /// The remainder of the last frame.
    unread: Bytes,
    /// The conversion of a message whose first piece was returned, but not its last.
    unfinished: Option<Converter>,
    /// The charge of an unfinished line, if it has replaced that of the call.
    line: Option<Delivery>,
}

impl Responses {
    /// Returns a box, because several nested futures own this state in turn.
    pub(super) fn new(
        method: &'static MethodDescriptor,
        delivery: Delivery,
        is_http1: bool,
        response: Response<Body>,
    ) -> Box<Self> {
        let (head, body) = response.into_parts();
        let has_whole_lines = is_http1 && method.is_server_streaming();
        let (headers, (unread, unfinished, line)) = (head.headers, Default::default());
        Box::new(Self {
            method,
            delivery,
            has_whole_lines,
            headers,
            body,
            unread,
            unfinished,
            line,
        })
    }

    pub(super) async fn into_single(mut self: Box<Self>) -> Result<Response, Status> {
        let first = self.begin().await?.ok_or(Error::Mismatch)?;
        let headers = std::mem::take(&mut self.headers);
        if self.unfinished.is_none() {
            return Ok(response(StatusCode::OK, &headers, first.into()));
        }
        let others = stream::try_unfold(self, |mut rest| async move {
            Ok::<_, Status>(rest.resume().await?.map(|piece| (piece, rest)))
        });
        let pieces = stream::iter([Ok(first)]).chain(others);
        Ok(response(StatusCode::OK, &headers, HttpBody::from_stream(pieces)))
    }

    /// Returns a body with one line for each message. The first line determines the HTTP status.
    /// Otherwise a client would mistake a failed keep-alive for an expired lease.
    pub(super) async fn into_stream(mut self: Box<Self>, mut deadline: Deadline) -> Response {
        let first = match before(&mut deadline, self.begin()).await {
            Ok(first) => first,
            Err(status) => return error::stream(&status),
        };
        let headers = std::mem::take(&mut self.headers);
        let rest = first.is_some().then_some((self, deadline));
        let others = stream::try_unfold(rest, |rest| async move {
            let Some((mut rest, mut deadline)) = rest else { return Ok::<_, Status>(None) };
            // No error line can follow half of a line, so a failure there aborts the body.
            let next = match rest.resume().await? {
                Some(piece) => Ok(Some(piece)),
                None => before(&mut deadline, rest.begin()).await,
            };
            Ok(match next {
                Ok(next) => next.map(|piece| (piece, Some((rest, deadline)))),
                Err(status) => Some((error::line(&status), None)),
            })
        });
        let pieces = stream::iter(first.map(Ok)).chain(others);
        response(StatusCode::OK, &headers, HttpBody::from_stream(pieces))
    }

    /// Returns the first piece of the next message, or `None` if the call has ended successfully.
    async fn begin(&mut self) -> Result<Option<Bytes>, Status> {
        check(&self.headers)?;
        let mut prefix = [0; PREFIX_BYTES];
        for (index, byte) in prefix.iter_mut().enumerate() {
            if !self.fill().await? {
                return if index == 0 { Ok(None) } else { Err(Error::Mismatch.into()) };
            }
            *byte = self.unread.get_u8();
        }
        let length = (&prefix[1..]).get_u32() as usize;
        let mut json = Vec::with_capacity(length.saturating_mul(2).min(PREPAID_BYTES));
        if self.method.is_server_streaming() {
            json.extend_from_slice(br#"{"result":"#);
        }
        self.unfinished = Some(Converter::new(self.method.output(), length, &mut json));
        self.convert(&mut json, self.piece_bytes()).await?;
        if self.has_whole_lines && self.unfinished.is_some() && length < CHUNK_BYTES_MAX {
            let bytes_max = (length * EXPANSION_MAX).min(CHUNK_BYTES_MAX);
            return Box::pin(self.whole_line(json, bytes_max)).await.map(Some);
        }
        Ok(Some(piece(json)))
    }

    /// Returns the next piece of an unfinished message.
    async fn resume(&mut self) -> Result<Option<Bytes>, Status> {
        if self.unfinished.is_none() {
            return Ok(None);
        }
        let mut json = Vec::new();
        self.convert(&mut json, self.piece_bytes()).await?;
        Ok(Some(piece(json)))
    }

    fn piece_bytes(&self) -> usize {
        if self.delivery.held() == 0 { PREPAID_BYTES } else { PIECE_BYTES }
    }

    /// Continues a line up to `bytes_max` bytes, in a buffer with a charge of its own.
    async fn whole_line(&mut self, mut json: Vec<u8>, bytes_max: usize) -> Result<Bytes, Status> {
        let (line, held) = (self.delivery.for_buffer(), self.delivery.held());
        // If the frame contains the rest of the message, the call may already wait for the next.
        let is_received = self.unfinished.as_ref().is_some_and(|it| it.left() <= self.unread.len());
        if !line.try_reserve(bytes_max) && !is_received {
            // A call must not hold a charge while it waits, and must not give up that of a list.
            if 2 * FLIGHT_BYTES < held {
                return Ok(piece(json));
            }
            self.delivery.release();
            line.reserve(held + bytes_max).await;
            self.line = Some(line.clone());
        }
        self.convert(&mut json, bytes_max).await?;
        line.shrink_to(held + json.len());
        Ok(Bytes::from_owner(Guarded(piece(json), line)))
    }

    /// Converts the unfinished message until it ends, or `json` has `bytes_max` bytes.
    async fn convert(&mut self, json: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let mut converter = self.unfinished.take().ok_or(Error::Mismatch)?;
        while !converter.is_finished() {
            if bytes_max <= json.len() {
                self.unfinished = Some(converter);
                return Ok(());
            }
            // The frames of a long message are always ready, so yield to other clients.
            consume_budget().await;
            if !self.fill().await? {
                return Err(Error::Mismatch.into());
            }
            let mut input = &self.unread[..];
            converter.convert(&mut input, json, bytes_max).ok_or(Error::Mismatch)?;
            self.unread.advance(self.unread.len() - input.len());
        }
        self.line = None;
        if self.method.is_server_streaming() {
            json.extend_from_slice(b"}\n");
        } else if self.fill().await? {
            // The call has succeeded only once its trailers confirm it.
            return Err(Error::Mismatch.into());
        }
        Ok(())
    }

    /// Waits for unread bytes. Returns false if the call has ended successfully.
    async fn fill(&mut self) -> Result<bool, Status> {
        while self.unread.is_empty() {
            // An empty slice would keep its frame alive while the stream is idle.
            self.unread = Bytes::new();
            let Some(frame) = self.body.frame().await.transpose()? else { return Ok(false) };
            if let Some(trailers) = frame.trailers_ref() {
                return check(trailers).map(|()| false);
            }
            self.unread = frame.into_data().unwrap_or_default();
        }
        Ok(true)
    }
}

/// Frees the unused capacity of a buffer, which its client may never read.
fn piece(json: Vec<u8>) -> Bytes {
    json.into_boxed_slice().into()
}

/// Returns a JSON response that carries the metadata of the gRPC response.
pub(super) fn response(status: StatusCode, metadata: &HeaderMap, body: HttpBody) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.extend(metadata.iter().filter_map(|(name, value)| {
        Some((HeaderName::try_from(format!("{METADATA_PREFIX}{name}")).ok()?, value.clone()))
    }));
    response
}

/// Returns the error in gRPC headers or trailers.
fn check(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers).filter(|status| status.code() != Code::Ok).map_or(Ok(()), Err)
}
