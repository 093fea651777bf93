//! The encoding of gRPC responses, piece by piece as they are written.
//!
//! tonic would encode each message into one buffer, and keep that buffer for each idle stream.

pub(super) mod parts;
#[cfg(test)]
mod tests;

use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use hyper::body::Frame;
use prost::Message;
use tokio::task::coop::poll_proceed;
use tonic::Status;
use tonic::body::Body;

use self::parts::Parts;
use crate::common::Error;
use crate::limits::delivery::{Delivery, FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use crate::limits::upload::PREFIX_BYTES;

/// The size of a response's lists above which another thread measures it.
const LONG_BYTES: usize = 1 << 20;

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Returns the response of a call that has one message.
pub(super) async fn unary<M: Message + 'static>(
    delivery: Delivery,
    response: tonic::Response<M>,
) -> Result<Response<Body>, Status> {
    let (metadata, message, extensions) = response.into_parts();
    let is_long = LONG_BYTES < delivery.held();
    let mut encoder = Encoder::new(delivery);
    let encode = move || encoder.push_message(message).map(|()| encoder);
    let encoder = match is_long {
        true => tokio::task::spawn_blocking(encode).await.or(Err(Error::Stopped))?,
        false => encode(),
    }?;
    let messages = stream::empty::<Result<(), Status>>();
    let body = Messages { encoder, messages, state: State::Ending(None) };
    let mut response = respond(body, metadata.into_headers());
    *response.extensions_mut() = extensions;
    Ok(response)
}

/// Returns the response of a call that has a stream of messages.
pub(super) fn streaming<M: Message + 'static>(
    delivery: Delivery,
    messages: impl Stream<Item = Result<M, Status>> + Send + Unpin + 'static,
) -> Response<Body> {
    let body = Messages { encoder: Encoder::new(delivery), messages, state: State::Open };
    respond(body, HeaderMap::new())
}

pub(super) fn respond(
    body: impl hyper::body::Body<Data = Bytes, Error = Status> + Send + 'static,
    mut headers: HeaderMap,
) -> Response<Body> {
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    let mut response = Response::new(Body::new(body));
    *response.headers_mut() = headers;
    response
}

/// The progress of a response body.
pub(super) enum State {
    Open,
    /// The body ends after its pending messages, with this error or with success.
    Ending(Option<Status>),
    Closed,
}

impl State {
    /// Returns the frame that follows the last pending message.
    fn poll_end(&mut self) -> Poll<NextFrame> {
        let mut trailers = HeaderMap::with_capacity(1);
        match self {
            Self::Open => return Poll::Pending,
            Self::Ending(Some(status)) => status.add_header(&mut trailers)?,
            Self::Ending(None) => {
                trailers.insert(Status::GRPC_STATUS, HeaderValue::from_static("0"));
            }
            Self::Closed => return Poll::Ready(None),
        }
        *self = Self::Closed;
        Poll::Ready(Some(Ok(Frame::trailers(trailers))))
    }
}

/// The body of a stream of messages. Small messages share a frame.
struct Messages<S> {
    encoder: Encoder,
    messages: S,
    state: State,
}

impl<M: Message + 'static, S: Stream<Item = Result<M, Status>> + Unpin> hyper::body::Body
    for Messages<S>
{
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Self { encoder, messages, state } = self.get_mut();
        let turn = ready!(poll_proceed(context));
        while encoder.fill(context) && matches!(state, State::Open) {
            let Poll::Ready(next) = messages.poll_next_unpin(context) else { break };
            match next.map(|message| encoder.push_message(message?)) {
                Some(Ok(())) => {}
                ended => *state = State::Ending(ended.and_then(Result::err)),
            }
        }
        let frame = ready!(encoder.next_frame(state));
        turn.made_progress();
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        matches!(self.state, State::Closed)
    }
}

/// A message whose length is known.
pub(super) trait Content {
    /// Appends the whole message.
    fn encode(self, out: &mut Vec<u8>);

    /// Returns the message in parts, and the memory that they need apart from the store's.
    fn split(self, length: usize) -> (Parts, usize);
}

struct Protobuf<M>(M);

impl<M: Message + 'static> Content for Protobuf<M> {
    fn encode(self, out: &mut Vec<u8>) {
        self.0.encode(out).expect("the buffer grows as needed");
    }

    fn split(mut self, length: usize) -> (Parts, usize) {
        match parts::of_shared(&mut self.0) {
            Some(parts) => (parts, 0),
            None => (parts::whole(&self.0), length),
        }
    }
}

/// The encoder of one response. It accepts a message only after [`Self::fill`] has returned true.
pub(super) struct Encoder {
    delivery: Delivery,
    piece: Vec<u8>,
    pending: Option<Box<Pending>>,
    /// The wait for the memory of the pending or the next message.
    turn: Option<BoxFuture<'static, ()>>,
    /// True if the call has reserved memory for a message that it has not taken yet.
    is_ahead: bool,
    /// True if the charge ends with the current message.
    releases: bool,
}

/// A message that is not completely encoded.
struct Pending {
    /// The length, until the prefix is encoded.
    length: Option<u32>,
    /// The remainder of the current part.
    part: Bytes,
    parts: Parts,
}

impl Encoder {
    pub(super) fn new(delivery: Delivery) -> Self {
        let (piece, pending, turn, is_ahead, releases) = Default::default();
        Self { delivery, piece, pending, turn, is_ahead, releases }
    }

    fn push_message(&mut self, message: impl Message + 'static) -> Result<(), Status> {
        let length = message.encoded_len();
        if i32::try_from(length).is_err() {
            return Err(Status::resource_exhausted(format!(
                "grpc: trying to send message larger than max ({length} vs. {})",
                i32::MAX
            )));
        }
        self.push(length, Protobuf(message), true);
        Ok(())
    }

    /// Begins a message. Unless it `is_last` of its data, the charge also covers the next one.
    pub(super) fn push(&mut self, length: usize, content: impl Content, is_last: bool) {
        assert!(self.pending.is_none(), "messages do not overlap");
        let prefix = u32::try_from(length).expect("the length was checked");
        let total = self.piece.len() + PREFIX_BYTES + length;
        let flight = (2 * total).next_power_of_two().min(FLIGHT_BYTES);
        let is_small = PREFIX_BYTES + length <= PREPAID_BYTES;
        (self.releases, self.is_ahead) = (is_last, false);
        if total <= PREPAID_BYTES || is_small && self.delivery.try_reserve(flight) {
            self.piece.reserve(PREFIX_BYTES + length);
            put_prefix(prefix, &mut self.piece);
            return content.encode(&mut self.piece);
        }
        let (parts, own_bytes) = content.split(length);
        // A call that has reserved its lists must not give them up to wait.
        let fits = self.delivery.try_reserve(own_bytes + flight) || 0 < self.delivery.held();
        let bytes = if is_small { 0 } else { own_bytes + flight };
        self.turn = (!fits).then(|| self.delivery.reserve(bytes).boxed());
        self.pending = Some(Box::new(Pending { length: Some(prefix), part: Bytes::new(), parts }));
    }

    /// Continues the pending message. Returns true if it is complete, and the piece has room.
    pub(super) fn fill(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(turn) = &mut self.turn {
            if !self.piece.is_empty() || turn.poll_unpin(context).is_pending() {
                return false;
            }
            self.turn = None;
        }
        if let Some(pending) = &mut self.pending {
            if !pending.fill(&mut self.piece) {
                return false;
            }
            self.pending = None;
        }
        if std::mem::take(&mut self.releases) {
            self.delivery.release();
        }
        self.piece.len() < PIECE_BYTES
    }

    /// Returns true if the stream may take a list of unknown size now. Otherwise [`Self::fill`]
    /// waits for its memory. Many streams could not all keep such a list while they wait.
    pub(super) fn reserve_ahead(&mut self) -> bool {
        if self.is_ahead || !self.delivery.is_congested() {
            return true;
        }
        self.is_ahead = true;
        let fits = self.delivery.try_reserve(2 * FLIGHT_BYTES);
        self.turn = (!fits).then(|| self.delivery.reserve(2 * FLIGHT_BYTES).boxed());
        fits
    }

    /// Releases the memory of [`Self::reserve_ahead`], because there was no message.
    pub(super) fn on_idle(&mut self) {
        if std::mem::take(&mut self.is_ahead) {
            self.delivery.release();
        }
    }

    /// Returns the encoded bytes, a slice of a large value, or the end of the body.
    pub(super) fn next_frame(&mut self, state: &mut State) -> Poll<NextFrame> {
        let piece = match &mut self.pending {
            _ if !self.piece.is_empty() => std::mem::take(&mut self.piece).into(),
            Some(pending) if pending.part.is_empty() => return Poll::Pending,
            Some(pending) => pending.part.split_to(PIECE_BYTES),
            None => return state.poll_end(),
        };
        Poll::Ready(Some(Ok(Frame::data(piece))))
    }
}

impl Pending {
    /// Copies parts until the piece is full. Returns true at the end of the message.
    fn fill(&mut self, piece: &mut Vec<u8>) -> bool {
        if let Some(length) = self.length.take() {
            let wanted = PREFIX_BYTES + length as usize;
            piece.reserve_exact(wanted.min(PIECE_BYTES.saturating_sub(piece.len())));
            put_prefix(length, piece);
        }
        loop {
            while self.part.is_empty() {
                let Some(part) = self.parts.next() else { return true };
                self.part = part;
            }
            let free = PIECE_BYTES.saturating_sub(piece.len());
            if free == 0 || piece.is_empty() && PIECE_BYTES <= self.part.len() {
                return false;
            }
            if piece.is_empty() {
                piece.reserve_exact(PIECE_BYTES);
            }
            piece.put((&mut self.part).take(free));
        }
    }
}

fn put_prefix(length: u32, out: &mut Vec<u8>) {
    out.put_u8(0);
    out.put_u32(length);
}
