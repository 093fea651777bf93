//! The decoder of a stream of requests. Its buffer is charged, and is freed whenever it is empty.
//!
//! A stream may be idle indefinitely, even within a message. It therefore never holds the memory
//! for which other requests wait.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use futures_util::Stream;
use hyper::body::Body as _;
use prost::Message;
use quorate_http::account::{Account, Cover};
use quorate_http::upload::find_message;
use tonic::Status;
use tonic::body::Body;

use crate::common::{Error, status_of};
use crate::metrics::ServerMetrics;

/// The requests of one call.
pub(super) struct Requests<M> {
    body: Body,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that were already decoded.
    decoded: usize,
    /// The charge for `buffer`.
    cover: Cover,
    /// The maximum size of one request.
    bytes_max: usize,
    traffic: Arc<ServerMetrics>,
    message: PhantomData<fn() -> M>,
}

impl<M> Requests<M> {
    pub(super) fn new(
        body: Body,
        account: &Arc<Account>,
        traffic: Arc<ServerMetrics>,
        bytes_max: usize,
    ) -> Self {
        Self {
            body,
            buffer: Vec::new(),
            decoded: 0,
            cover: account.cover(),
            bytes_max,
            traffic,
            message: PhantomData,
        }
    }

    /// Frees the part of the buffer that was already decoded.
    fn discard_decoded(&mut self) {
        if self.decoded == 0 {
            return;
        }

        // The rest is copied, because `drain` would keep the capacity. Shrinking a charge succeeds.
        self.buffer = self.buffer[self.decoded..].to_vec();
        self.decoded = 0;
        self.cover.try_resize(self.buffer.capacity());
    }

    /// Appends received bytes to the buffer. If the charge cannot grow, frees the buffer and fails.
    fn append(&mut self, data: &[u8]) -> Result<(), Status> {
        self.traffic.received_bytes.add(data.len() as u64);
        self.buffer.extend_from_slice(data);

        if !self.cover.try_resize(self.buffer.capacity()) {
            self.buffer = Vec::new();
            return Err(Error::StreamOverloaded.into());
        }
        Ok(())
    }
}

impl<M: Message + Default> Requests<M> {
    /// Decodes the next request, if the buffer has all of it.
    fn decode_next(&mut self) -> Result<Option<M>, Status> {
        let rest = &self.buffer[self.decoded..];
        let Some(message) = find_message(rest, self.bytes_max).map_err(status_of)? else {
            return Ok(None);
        };
        if message.end > rest.len() {
            return Ok(None);
        }

        self.decoded += message.end;
        decode(&rest[message]).map(Some)
    }
}

impl<M: Message + Default> Stream for Requests<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(request) = this.decode_next()? {
                return Poll::Ready(Some(Ok(request)));
            }

            // The wait for the next frame may be long, so the buffer shrinks before it.
            this.discard_decoded();
            match ready!(Pin::new(&mut this.body).poll_frame(context)?) {
                Some(frame) => this.append(&frame.into_data().unwrap_or_default())?,
                None if this.buffer.is_empty() => return Poll::Ready(None),
                None => return Poll::Ready(Some(Err(Status::internal("unexpected EOF")))),
            }
        }
    }
}

/// Decodes a request.
pub(super) fn decode<M: Message + Default>(message: impl Buf) -> Result<M, Status> {
    M::decode(message).map_err(|error| {
        Status::internal(format!("grpc: failed to unmarshal the received message: {error}"))
    })
}
