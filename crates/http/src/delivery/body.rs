//! The body of every response. It encodes pieces only as fast as they are written.

use std::future::pending;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{FLIGHT_BYTES, Outgoing, PIECE_BYTES, State};
use crate::budget::Charge;
use crate::connections::Connection;
use crate::slow_clients::{Delay, Holder, Meter, overdue};

/// An active call. Its connection is not idle until this guard is dropped.
#[derive(Debug)]
pub struct ActiveCall {
    /// The call's connection.
    pub connection: Arc<Connection>,
    /// The state of the call's response.
    pub outgoing: Arc<Outgoing>,
}

impl Connection {
    /// Records the start of a call.
    pub fn begin_call(self: &Arc<Self>, outgoing: Arc<Outgoing>) -> ActiveCall {
        self.on_call_begun();
        ActiveCall { connection: self.clone(), outgoing }
    }
}

impl Drop for ActiveCall {
    fn drop(&mut self) {
        self.connection.on_call_ended();
    }
}

/// A response body that keeps its call active, and ties the call's charge to its pieces.
#[derive(Debug)]
pub struct CallBody<B> {
    body: B,
    call: ActiveCall,
    /// The unsent remainder of the current frame.
    rest: Bytes,
    chunk_bytes_max: usize,
    stage: Stage,
    /// The handle whose drop cancels the deadline. Each chunk has a copy.
    deadline: Option<Arc<oneshot::Sender<()>>>,
}

#[derive(Debug)]
enum Stage {
    First,
    Later,
    /// The end and its trailers. It waits for the pieces, because only an open stream can be reset.
    End(Option<Frame<Bytes>>),
}

impl<B> CallBody<B> {
    /// Wraps the body that a handler has returned. From now on, the client determines the progress.
    pub fn new(body: B, call: ActiveCall) -> Self {
        call.outgoing.update(|state| {
            state.has_begun = true;
            if let Some(meter) = &mut state.meter {
                *meter = Meter::new(Instant::now());
            }
        });

        Self {
            body,
            call,
            rest: Bytes::new(),
            chunk_bytes_max: PIECE_BYTES,
            stage: Stage::First,
            deadline: None,
        }
    }

    /// Marks a response that is outside the budget. Its connection closes unless all of it is
    /// written in time, including the chunks that are still buffered after the end of the body.
    pub fn uncharged(mut self) -> Self {
        let connection = self.call.connection.clone();
        let (handle, dropped) = oneshot::channel();

        tokio::spawn(async move {
            tokio::select! {
                biased;
                _ = dropped => {}
                () = overdue(Holder::UnchargedResponse, Delay::default(), pending()) => {
                    connection.end_as_stalled();
                }
            }
        });

        self.deadline = Some(Arc::new(handle));
        self
    }

    /// Sends each frame as one chunk, for clients that parse each chunk separately.
    pub fn with_whole_frames(mut self) -> Self {
        self.chunk_bytes_max = usize::MAX;
        self
    }
}

impl<B: Body<Data = Bytes> + Unpin> CallBody<B> {
    /// Waits until the charge covers another piece, and returns the next frame of the inner body.
    /// The end of a charged response waits until all pieces are written.
    fn poll_inner(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        loop {
            let is_end = matches!(self.stage, Stage::End(_));
            ready!(self.call.outgoing.update(|state| state.poll_capacity(context, is_end)));
            if let Stage::End(trailers) = &mut self.stage {
                return Poll::Ready(trailers.take().map(Ok));
            }

            // The encoding has ended even if the inner body has no frame, or fails.
            let polled = Pin::new(&mut self.body).poll_frame(context);
            let data =
                if let Poll::Ready(Some(Ok(frame))) = &polled { frame.data_ref() } else { None };
            let Encoded { piece, is_charged } = self.on_encoded(data.map_or(0, Bytes::len));

            // `into_data` returns any other frame as its error. Such a frame holds the trailers.
            let trailers = match ready!(polled).transpose()?.map(Frame::into_data) {
                Some(Ok(mut data)) => {
                    self.stage = Stage::Later;

                    // The guard counts the data as unwritten until its last slice is dropped.
                    if let Some(piece) = piece {
                        data = Bytes::from_owner(Guarded(data, piece));
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Err(trailers)) => Some(trailers),
                None => None,
            };

            // Without a charge, nobody will reset the stream, so its end need not wait.
            if !is_charged {
                return Poll::Ready(trailers.map(Ok));
            }

            // Only an open stream can be reset, so the next iteration waits for the pieces.
            self.stage = Stage::End(trailers);
        }
    }

    /// Records that the inner body has returned `bytes` of data, which may be 0.
    fn on_encoded(&self, bytes: usize) -> Encoded {
        let outgoing = &self.call.outgoing;
        let is_first = matches!(self.stage, Stage::First);

        outgoing.update(|state| {
            state.is_encoding = false;
            let is_charged = state.charge.is_some();

            // A small response is not tracked, so that its end is written together with it.
            if bytes == 0 || (is_first && !is_charged) {
                return Encoded { piece: None, is_charged };
            }

            state.unwritten += bytes;
            Encoded { piece: Some(Piece { outgoing: outgoing.clone(), bytes }), is_charged }
        })
    }
}

/// The state of a response after one poll of its inner body.
struct Encoded {
    /// The guard for the returned data, if it is tracked.
    piece: Option<Piece>,
    is_charged: bool,
}

impl<B> Drop for CallBody<B> {
    fn drop(&mut self) {
        // The lists end with the body, but a blocked socket may keep some pieces.
        self.call.outgoing.update(|state| {
            state.is_released = true;
            if let Some(charge) = &mut state.charge {
                charge.shrink_to(state.unwritten.max(FLIGHT_BYTES));
            }
        });
    }
}

impl State {
    /// Waits until another piece may be encoded or, at the end, until all pieces are written.
    fn poll_capacity(&mut self, context: &Context<'_>, is_end: bool) -> Poll<()> {
        let capacity = self.charge.as_ref().filter(|_| !is_end).map_or(0, Charge::amount);

        // An encoder has a buffer beside the new piece.
        if self.unwritten <= capacity.min(FLIGHT_BYTES).saturating_sub(2 * PIECE_BYTES) {
            self.is_encoding = !is_end;
            return Poll::Ready(());
        }

        self.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for CallBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    /// Returns the next chunk of the inner body's data, or its trailers.
    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        if self.rest.is_empty() {
            match ready!(self.poll_inner(context)?).map(Frame::into_data) {
                Some(Ok(data)) => self.rest = data,
                Some(Err(trailers)) => return Poll::Ready(Some(Ok(trailers))),
                None => return Poll::Ready(None),
            }
        }

        // An empty remainder must not keep the piece alive, so the last chunk takes the buffer.
        let chunk_bytes_max = self.chunk_bytes_max;
        let mut chunk = if self.rest.len() <= chunk_bytes_max {
            std::mem::take(&mut self.rest)
        } else {
            self.rest.split_to(chunk_bytes_max)
        };

        // The deadline applies until the last chunk is written, even after the end of the body.
        if let Some(deadline) = &self.deadline {
            chunk = Bytes::from_owner(Guarded(chunk, deadline.clone()));
        }
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.stage {
            Stage::End(trailers) => {
                trailers.is_none() && self.call.outgoing.state.lock().unwritten == 0
            }
            // A gRPC error has no body, and Go's client requires its headers to end the stream.
            Stage::First => self.body.is_end_stream(),
            Stage::Later => {
                self.rest.is_empty()
                    && self.body.is_end_stream()
                    && self.call.outgoing.state.lock().charge.is_none()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        let rest = self.rest.len() as u64;
        let body = self.body.size_hint();

        let mut hint = SizeHint::new();
        hint.set_lower(body.lower() + rest);
        if let Some(upper) = body.upper() {
            hint.set_upper(upper + rest);
        }
        hint
    }
}

/// The guard of an unwritten piece. It keeps the call's charge alive.
struct Piece {
    outgoing: Arc<Outgoing>,
    bytes: usize,
}

impl Drop for Piece {
    fn drop(&mut self) {
        let waker = self.outgoing.update(|state| {
            state.on_written(self.bytes, Instant::now());
            state.waker.take()
        });
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Bytes that keep a value alive until their last slice is dropped.
#[derive(Debug)]
pub struct Guarded<G>(pub Bytes, pub G);

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
