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
use quorate_http::delivery::{Delivery, FLIGHT_BYTES, PIECE_BYTES, PREPAID_BYTES};
use quorate_http::upload::PREFIX_BYTES;
use quorate_proto::ErrorKind;
use tokio::task::coop::poll_proceed;
use tonic::Status;
use tonic::body::Body;

use self::parts::{Division, Parts};
use crate::limits::pool::ThreadPool;

/// The size of a response's lists above which another thread measures it.
const LONG_BYTES: usize = 1 << 20;

/// The memory that a stream reserves for a list whose size it does not know yet.
const AHEAD_BYTES: usize = 2 * FLIGHT_BYTES;

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// Returns the response of a call that has one message.
pub(super) async fn unary<M: Message + 'static>(
    delivery: Delivery,
    response: tonic::Response<M>,
) -> Result<Response<Body>, Status> {
    let (metadata, message, extensions) = response.into_parts();

    // Measuring a message visits each element of its lists, which must not block the runtime.
    let is_long = delivery.held() > LONG_BYTES;
    let begin = move || Encoder::with_message(delivery, message);
    let encoder = if is_long { ThreadPool::shared().run(begin).await?? } else { begin()? };

    // The encoder already has the only message, so the body never polls its stream.
    let messages = stream::empty::<Result<M, Status>>();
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

/// Returns a gRPC response with this body and these headers.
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

impl<M, S> hyper::body::Body for Messages<S>
where
    M: Message + 'static,
    S: Stream<Item = Result<M, Status>> + Unpin,
{
    type Data = Bytes;
    type Error = Status;

    /// Encodes the messages that are ready, and returns the next frame, or finally the trailers.
    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Self { encoder, messages, state } = self.get_mut();

        // A stream that is always ready must still leave its thread to other tasks.
        let task_budget = ready!(poll_proceed(context));

        loop {
            // The pending message is continued even if the stream has ended.
            let accepts_message = encoder.fill(context);
            if !accepts_message || !matches!(state, State::Open) {
                break;
            }

            match messages.poll_next_unpin(context) {
                Poll::Ready(Some(message)) => {
                    let pushed = message.and_then(|message| encoder.push_message(message));
                    if let Err(status) = pushed {
                        *state = State::Ending(Some(status));
                    }
                }
                Poll::Ready(None) => *state = State::Ending(None),
                Poll::Pending => break,
            }
        }

        // If no frame is ready, either `fill` or the stream of messages has registered the waker.
        let frame = ready!(encoder.next_frame(state));
        task_budget.made_progress();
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

    /// Divides the message, whose encoding has `length` bytes, into parts.
    fn split(self, length: usize) -> Division;
}

/// The content of a message that prost can encode.
struct Protobuf<M> {
    message: M,
}

impl<M: Message + 'static> Content for Protobuf<M> {
    fn encode(self, out: &mut Vec<u8>) {
        self.message.encode(out).expect("the buffer grows as needed");
    }

    fn split(self, length: usize) -> Division {
        parts::divide(self.message, length)
    }
}

/// The encoder of one response. It accepts a message only after [`Self::fill`] has returned true.
pub(super) struct Encoder {
    delivery: Delivery,
    /// The encoded bytes of the next frame.
    piece: Vec<u8>,
    pending: Option<Box<Pending>>,
    /// The wait for the memory of the pending or the next message.
    reservation: Option<BoxFuture<'static, ()>>,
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
        Self {
            delivery,
            piece: Vec::new(),
            pending: None,
            reservation: None,
            is_ahead: false,
            releases: false,
        }
    }

    /// Creates an encoder that has begun `message`.
    fn with_message(delivery: Delivery, message: impl Message + 'static) -> Result<Self, Status> {
        let mut encoder = Self::new(delivery);
        encoder.push_message(message)?;
        Ok(encoder)
    }

    /// Measures and begins a message. Fails if it has 2 GiB or more.
    fn push_message(&mut self, message: impl Message + 'static) -> Result<(), Status> {
        let length = message.encoded_len();
        if i32::try_from(length).is_err() {
            let text = ErrorKind::TooLargeToSend.text_with(&[length, i32::MAX as usize]);
            return Err(Status::resource_exhausted(text));
        }

        self.push(length, Protobuf { message }, true);
        Ok(())
    }

    /// Begins a message. Unless it `is_last` of its data, the charge also covers the next one.
    pub(super) fn push(&mut self, length: usize, content: impl Content, is_last: bool) {
        assert!(self.pending.is_none(), "messages do not overlap");
        let prefix = u32::try_from(length).expect("the length was checked");
        self.releases = is_last;
        self.is_ahead = false;

        let message_bytes = PREFIX_BYTES + length;
        let unsent_bytes = self.piece.len() + message_bytes;
        let flight_bytes = (2 * unsent_bytes).next_power_of_two().min(FLIGHT_BYTES);

        // A small message joins the current piece at once, if the call's memory covers both.
        let is_small = message_bytes <= PREPAID_BYTES;
        let is_prepaid = unsent_bytes <= PREPAID_BYTES;
        let joins_piece = is_prepaid || (is_small && self.delivery.try_reserve(flight_bytes));
        if joins_piece {
            self.piece.reserve(message_bytes);
            put_prefix(prefix, &mut self.piece);
            content.encode(&mut self.piece);
            return;
        }

        // Any other message is encoded in pieces by `fill`, once its memory is reserved.
        let Division { parts, own_bytes } = content.split(length);
        self.reservation = self.reserve_or_wait(own_bytes + flight_bytes, is_small);
        self.pending = Some(Box::new(Pending { length: Some(prefix), part: Bytes::new(), parts }));
    }

    /// Reserves `bytes` for a pending message. If they do not fit now, returns the wait for them.
    fn reserve_or_wait(&self, bytes: usize, is_small: bool) -> Option<BoxFuture<'static, ()>> {
        if self.delivery.try_reserve(bytes) {
            return None;
        }

        // A call that has reserved its lists must not give them up to wait.
        if self.delivery.held() > 0 {
            return None;
        }

        // A small message is prepaid in a piece of its own, so it waits only for the current one.
        let bytes = if is_small { 0 } else { bytes };
        Some(self.delivery.reserve(bytes).boxed())
    }

    /// Continues the pending message. Returns true if it is complete, and the piece has room.
    pub(super) fn fill(&mut self, context: &mut Context<'_>) -> bool {
        if let Some(reservation) = &mut self.reservation {
            // The current piece leaves first, because its charge must end before the next begins.
            if !self.piece.is_empty() || reservation.poll_unpin(context).is_pending() {
                return false;
            }
            self.reservation = None;
        }

        if let Some(pending) = &mut self.pending {
            if !pending.fill(&mut self.piece) {
                return false;
            }
            self.pending = None;
        }

        if self.releases {
            self.releases = false;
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
        let fits = self.delivery.try_reserve(AHEAD_BYTES);
        self.reservation =
            if fits { None } else { Some(self.delivery.reserve(AHEAD_BYTES).boxed()) };
        fits
    }

    /// Releases the memory of [`Self::reserve_ahead`], because there was no message.
    pub(super) fn on_idle(&mut self) {
        if self.is_ahead {
            self.is_ahead = false;
            self.delivery.release();
        }
    }

    /// Returns the encoded bytes, a slice of a large value, or the end of the body.
    pub(super) fn next_frame(&mut self, state: &mut State) -> Poll<NextFrame> {
        if !self.piece.is_empty() {
            let piece = std::mem::take(&mut self.piece);
            return Poll::Ready(Some(Ok(Frame::data(piece.into()))));
        }

        let Some(pending) = &mut self.pending else { return state.poll_end() };
        if pending.part.is_empty() {
            // The message waits for its memory, and `fill` has registered the waker.
            return Poll::Pending;
        }

        // `fill` leaves the piece empty only if the part has a whole frame.
        let slice = pending.part.split_to(PIECE_BYTES);
        Poll::Ready(Some(Ok(Frame::data(slice))))
    }
}

impl Pending {
    /// Copies parts until the piece is full. Returns true at the end of the message.
    fn fill(&mut self, piece: &mut Vec<u8>) -> bool {
        // The message begins with the prefix, which holds its length.
        if let Some(length) = self.length.take() {
            let message_bytes = PREFIX_BYTES + length as usize;
            let free_bytes = PIECE_BYTES.saturating_sub(piece.len());
            piece.reserve_exact(message_bytes.min(free_bytes));
            put_prefix(length, piece);
        }

        loop {
            while self.part.is_empty() {
                let Some(part) = self.parts.next() else { return true };
                self.part = part;
            }

            let free_bytes = PIECE_BYTES.saturating_sub(piece.len());
            if free_bytes == 0 {
                return false;
            }

            if piece.is_empty() {
                // A part that fills a whole frame is not copied. `next_frame` sends a slice of it.
                if self.part.len() >= PIECE_BYTES {
                    return false;
                }
                piece.reserve_exact(PIECE_BYTES);
            }
            piece.put((&mut self.part).take(free_bytes));
        }
    }
}

/// Appends gRPC's prefix of a message: the flag for "not compressed", and the length.
fn put_prefix(length: u32, out: &mut Vec<u8>) {
    out.put_u8(0);
    out.put_u32(length);
}
