//! The conversion of a gRPC response to an HTTP response, in pieces and as fast as the client
//! reads. The JSON replaces the gRPC frames, so the call's charge covers it.

use axum::body::Body as HttpBody;
use axum::response::Response;
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use http_body_util::BodyExt;
use prost_reflect::MethodDescriptor;
use quorate_http::delivery::{Delivery, FLIGHT_BYTES, Guarded, PIECE_BYTES, PREPAID_BYTES};
use tokio::task::coop::consume_budget;
use tonic::body::Body;
use tonic::{Code, Status};

use super::to_json::Converter;
use super::{Deadline, METADATA_PREFIX, PREFIX_BYTES, before, error};
use crate::common::{Error, UNBUFFERED};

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

        Box::new(Self {
            method,
            delivery,
            has_whole_lines,
            headers: head.headers,
            body,
            unread: Bytes::new(),
            unfinished: None,
            line: None,
        })
    }

    /// Returns the response of a unary call. A short one has a known length, and a long one is
    /// converted while it is sent.
    pub(super) async fn into_single(mut self: Box<Self>) -> Result<Response, Status> {
        let first = self.begin().await?.ok_or(Error::Mismatch)?;

        let headers = std::mem::take(&mut self.headers);
        if self.unfinished.is_none() {
            return Ok(response(StatusCode::OK, &headers, first.into()));
        }

        let others = stream::try_unfold(self, |mut responses| async move {
            let piece = responses.resume().await?;
            Ok::<_, Status>(piece.map(|piece| (piece, responses)))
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

        // Without a first message, the call has already ended.
        let open =
            if first.is_some() { Some(OpenStream { responses: self, deadline }) } else { None };
        let others = stream::try_unfold(open, advance_stream);

        let pieces = stream::iter(first.map(Ok)).chain(others);
        let mut stream = response(StatusCode::OK, &headers, HttpBody::from_stream(pieces));
        stream.headers_mut().extend([UNBUFFERED]);
        stream
    }

    /// Returns the first piece of the next message, or `None` if the call has ended successfully.
    async fn begin(&mut self) -> Result<Option<Bytes>, Status> {
        // A call that fails at once has its status in the headers.
        check_status(&self.headers)?;

        let Some(length) = self.read_prefix().await? else { return Ok(None) };

        // Twice the length is only an estimate of the JSON. The buffer grows if it needs more.
        let mut json = Vec::with_capacity(length.saturating_mul(2).min(PREPAID_BYTES));
        if self.method.is_server_streaming() {
            json.extend_from_slice(br#"{"result":"#);
        }
        self.unfinished = Some(Converter::new(self.method.output(), length, &mut json));
        self.convert(&mut json, self.piece_bytes()).await?;

        // Some clients parse each chunk as one message, so their lines are not split if they fit.
        let needs_whole_line =
            self.has_whole_lines && self.unfinished.is_some() && length < CHUNK_BYTES_MAX;
        if needs_whole_line {
            let bytes_max = (length * EXPANSION_MAX).min(CHUNK_BYTES_MAX);

            // The box keeps an idle stream small.
            let line = Box::pin(self.whole_line(json, bytes_max)).await?;
            return Ok(Some(line));
        }

        Ok(Some(into_piece(json)))
    }

    /// Reads the prefix of the next message, and returns the message's length in bytes. Returns
    /// `None` if the call has ended successfully.
    async fn read_prefix(&mut self) -> Result<Option<usize>, Status> {
        // A frame may end anywhere, but the call may end only between messages.
        let mut prefix = [0; PREFIX_BYTES];
        for (index, byte) in prefix.iter_mut().enumerate() {
            let has_more = self.fill().await?;
            if !has_more {
                return if index == 0 { Ok(None) } else { Err(Error::Mismatch.into()) };
            }
            *byte = self.unread.get_u8();
        }

        let [_compression_flag, length @ ..] = prefix;
        Ok(Some(u32::from_be_bytes(length) as usize))
    }

    /// Returns the next piece of an unfinished message, or `None` between messages.
    async fn resume(&mut self) -> Result<Option<Bytes>, Status> {
        if self.unfinished.is_none() {
            return Ok(None);
        }

        let mut json = Vec::new();
        self.convert(&mut json, self.piece_bytes()).await?;
        Ok(Some(into_piece(json)))
    }

    /// Returns the size of the next piece. Without a charge, it must stay within the prepaid size.
    fn piece_bytes(&self) -> usize {
        if self.delivery.held() == 0 { PREPAID_BYTES } else { PIECE_BYTES }
    }

    /// Continues a line up to `bytes_max` bytes, in a buffer with a charge of its own.
    async fn whole_line(&mut self, mut json: Vec<u8>, bytes_max: usize) -> Result<Bytes, Status> {
        let line = self.delivery.for_buffer();
        let held = self.delivery.held();
        let is_reserved = line.try_reserve(bytes_max);

        // If the frame contains the rest of the message, the call may already wait for the next
        // one. The line is then completed even without a reservation.
        if !is_reserved && !self.has_rest_of_message() {
            // A call must not hold a charge while it waits, and must not give up that of a list.
            // With a list, the line is therefore sent in pieces.
            let holds_list = held > 2 * FLIGHT_BYTES;
            if holds_list {
                return Ok(into_piece(json));
            }

            // The line's charge replaces that of the call, so it must last until the message ends.
            self.delivery.release();
            line.reserve(held + bytes_max).await;
            self.line = Some(line.clone());
        }

        self.convert(&mut json, bytes_max).await?;

        // The buffer keeps its charge until the client has read it.
        line.shrink_to(held + json.len());
        Ok(Bytes::from_owner(Guarded(into_piece(json), line)))
    }

    /// Returns true if the last frame contains the remainder of the unfinished message.
    fn has_rest_of_message(&self) -> bool {
        self.unfinished.as_ref().is_some_and(|converter| converter.left() <= self.unread.len())
    }

    /// Converts the unfinished message until it ends, or `json` has `bytes_max` bytes.
    async fn convert(&mut self, json: &mut Vec<u8>, bytes_max: usize) -> Result<(), Status> {
        let mut converter = self.unfinished.take().ok_or(Error::Mismatch)?;

        while !converter.is_finished() {
            // The next piece resumes the conversion here.
            if json.len() >= bytes_max {
                self.unfinished = Some(converter);
                return Ok(());
            }

            // The frames of a long message are always ready, so yield to other clients.
            consume_budget().await;
            let has_more = self.fill().await?;

            // The body has ended within a message, whose prefix announced more bytes.
            if !has_more {
                return Err(Error::Mismatch.into());
            }

            let mut input = &self.unread[..];
            converter.convert(&mut input, json, bytes_max).ok_or(Error::Mismatch)?;
            let consumed = self.unread.len() - input.len();
            self.unread.advance(consumed);
        }

        self.finish_message(json).await
    }

    /// Ends the line of a stream, or awaits the end of a unary call.
    async fn finish_message(&mut self, json: &mut Vec<u8>) -> Result<(), Status> {
        self.line = None;

        if self.method.is_server_streaming() {
            json.extend_from_slice(b"}\n");
            return Ok(());
        }

        // The call has succeeded only once its trailers confirm it.
        let has_more = self.fill().await?;
        if has_more {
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
                check_status(trailers)?;
                return Ok(false);
            }

            self.unread = frame.into_data().unwrap_or_default();
        }

        Ok(true)
    }
}

/// A streaming call that has not ended yet.
struct OpenStream {
    responses: Box<Responses>,
    deadline: Deadline,
}

/// Returns the next piece of a stream and the state after it, as [`stream::try_unfold`] requires.
/// The state is `None` once the call has ended.
async fn advance_stream(
    open: Option<OpenStream>,
) -> Result<Option<(Bytes, Option<OpenStream>)>, Status> {
    let Some(mut open) = open else { return Ok(None) };

    // No error line can follow half of a line, so a failure there aborts the body.
    let resumed = open.responses.resume().await?;
    if let Some(piece) = resumed {
        return Ok(Some((piece, Some(open))));
    }

    // Between messages, a failure or the deadline becomes the last line.
    let next = before(&mut open.deadline, open.responses.begin()).await;
    match next {
        Ok(Some(piece)) => Ok(Some((piece, Some(open)))),
        Ok(None) => Ok(None),
        Err(status) => Ok(Some((error::line(&status), None))),
    }
}

/// Frees the unused capacity of a buffer, which its client may never read.
fn into_piece(json: Vec<u8>) -> Bytes {
    json.into_boxed_slice().into()
}

/// Returns a JSON response that carries the metadata of the gRPC response.
pub(super) fn response(status: StatusCode, metadata: &HeaderMap, body: HttpBody) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    for (name, value) in metadata {
        if let Ok(name) = HeaderName::try_from(format!("{METADATA_PREFIX}{name}")) {
            headers.append(name, value.clone());
        }
    }

    response
}

/// Fails if gRPC headers or trailers contain an error.
fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    match Status::from_header_map(headers) {
        Some(status) if status.code() != Code::Ok => Err(status),
        Some(_) | None => Ok(()),
    }
}
