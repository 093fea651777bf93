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
use tonic::Status;
use tonic::body::Body;

use crate::common::Error;
use crate::limits::account::{Account, Cover};
use crate::limits::upload::find_message;
use crate::metrics::ServerMetrics;

/// The requests of one call.
pub(super) struct Requests<M> {
    body: Body,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that were already decoded.
    decoded: usize,
    cover: Cover,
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
        let (buffer, cover) = (Vec::new(), account.cover());
        Self { body, buffer, decoded: 0, cover, bytes_max, traffic, message: PhantomData }
    }
}

impl<M: Message + Default> Stream for Requests<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            let rest = &this.buffer[this.decoded..];
            if let Some(message) = find_message(rest, this.bytes_max)?
                && message.end <= rest.len()
            {
                this.decoded += message.end;
                return Poll::Ready(Some(decode(&rest[message])));
            }
            if 0 < this.decoded {
                (this.buffer, this.decoded) = (rest.to_vec(), 0);
                this.cover.try_resize(this.buffer.capacity());
            }
            let Some(frame) = ready!(Pin::new(&mut this.body).poll_frame(context)?) else {
                let is_truncated = !this.buffer.is_empty();
                return Poll::Ready(is_truncated.then(|| Err(Status::internal("unexpected EOF"))));
            };
            let data = frame.into_data().unwrap_or_default();
            this.traffic.received_bytes.add(data.len() as u64);
            this.buffer.extend_from_slice(&data);
            if !this.cover.try_resize(this.buffer.capacity()) {
                this.buffer = Vec::new();
                return Poll::Ready(Some(Err(Error::StreamOverloaded.into())));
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
