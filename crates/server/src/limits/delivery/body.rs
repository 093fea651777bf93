//! The body of every response. It encodes pieces only as fast as they are written.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::{FLIGHT_BYTES, Outgoing, PIECE_BYTES, State};
use crate::limits::budget::Charge;
use crate::limits::connections::Call;

/// A response body that keeps its call active, and ties the call's charge to its pieces.
#[derive(Debug)]
pub(crate) struct CallBody<B> {
    body: B,
    call: Call,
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
    pub(crate) fn new(body: B, call: Call) -> Self {
        call.outgoing.update(|state| {
            state.has_begun = true;
            state.progressed_at = state.progressed_at.map(|_| Instant::now());
        });
        let (rest, chunk_bytes_max) = (Bytes::new(), PIECE_BYTES);
        Self { body, call, rest, chunk_bytes_max, stage: Stage::First, deadline: None }
    }

    /// Closes the connection unless the whole response is written within `time_max`. This
    /// includes the chunks that are still buffered after the end of the body.
    pub(crate) fn with_deadline(mut self, time_max: Duration) -> Self {
        let (connection, (handle, dropped)) = (self.call.connection.clone(), oneshot::channel());
        tokio::spawn(async move {
            if timeout(time_max, dropped).await.is_err() {
                connection.end_as_stalled();
            }
        });
        self.deadline = Some(Arc::new(handle));
        self
    }

    /// Sends each frame as one chunk, for clients that parse each chunk separately.
    pub(crate) fn with_whole_frames(mut self) -> Self {
        self.chunk_bytes_max = usize::MAX;
        self
    }
}

impl<B: Body<Data = Bytes> + Unpin> CallBody<B> {
    /// Waits until the charge covers another piece, and returns the next frame of the inner body.
    fn poll_inner(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let outgoing = &self.call.outgoing;
        loop {
            let is_end = matches!(self.stage, Stage::End(_));
            ready!(outgoing.update(|state| state.poll_capacity(context, is_end)));
            if let Stage::End(trailers) = &mut self.stage {
                return Poll::Ready(trailers.take().map(Ok));
            }
            let frame = Pin::new(&mut self.body).poll_frame(context).map_ok(Frame::into_data);
            let length = if let Poll::Ready(Some(Ok(Ok(data)))) = &frame { data.len() } else { 0 };
            let is_first = matches!(self.stage, Stage::First);
            let (bytes, is_charged) = outgoing.update(|state| {
                // A small response is not tracked, so that its end is written together with it.
                let bytes = if is_first && state.charge.is_none() { 0 } else { length };
                (state.unwritten, state.is_encoding) = (state.unwritten + bytes, false);
                (bytes, state.charge.is_some())
            });
            let end = match ready!(frame).transpose()? {
                Some(Ok(mut data)) => {
                    self.stage = Stage::Later;
                    if 0 < bytes {
                        let piece = Piece { outgoing: outgoing.clone(), bytes };
                        data = Bytes::from_owner(Guarded(data, piece));
                    }
                    return Poll::Ready(Some(Ok(Frame::data(data))));
                }
                Some(Err(trailers)) => Some(trailers),
                None => None,
            };
            if !is_charged {
                return Poll::Ready(end.map(Ok));
            }
            self.stage = Stage::End(end);
        }
    }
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
        let chunk_bytes_max = self.chunk_bytes_max;
        // An empty remainder must not keep the piece alive.
        let mut chunk = match self.rest.len() <= chunk_bytes_max {
            true => std::mem::take(&mut self.rest),
            false => self.rest.split_to(chunk_bytes_max),
        };
        if let Some(deadline) = &self.deadline {
            chunk = Bytes::from_owner(Guarded(chunk, deadline.clone()));
        }
        Poll::Ready(Some(Ok(Frame::data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        match &self.stage {
            Stage::End(trailers) => trailers.is_none() && self.call.outgoing.state().unwritten == 0,
            Stage::First | Stage::Later => {
                self.rest.is_empty()
                    && self.body.is_end_stream()
                    && self.call.outgoing.state().charge.is_none()
            }
        }
    }

    fn size_hint(&self) -> SizeHint {
        let (rest, body) = (self.rest.len() as u64, self.body.size_hint());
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
pub(crate) struct Guarded<G>(pub(crate) Bytes, pub(crate) G);

impl<G> AsRef<[u8]> for Guarded<G> {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
