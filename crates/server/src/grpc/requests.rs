//! The decoder of a stream of requests. Its buffer is charged, and is freed whenever it is empty.
//!
//! A stream may be idle indefinitely, even within a message. It therefore never holds the memory
//! for which other requests wait.

use std::mem;
use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, Stream};
use hyper::body::Body as _;
use prost::Message;
use quorate_http::account::Cover;
use quorate_http::gzip::{Decompression, Encoding};
use quorate_http::upload::{Prefix, find_message};
use tokio::task::coop::poll_proceed;
use tonic::Status;
use tonic::body::Body;

use crate::common::{Error, status_of};
use crate::limits::inline::{INLINE_BYTES_MAX, ThreadWork, spend_bytes};
use crate::member::{Call, LocalMember};

/// The rules for the messages of a stream.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Framing {
    /// The maximum size of one request, both before and after its decompression.
    pub(crate) bytes_max: usize,
    pub(crate) encoding: Encoding,
}

/// The requests of one call.
pub(super) struct Requests<M> {
    body: Body,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that were already decoded.
    decoded: usize,
    /// The charge for `buffer`, and for the plain form of a compressed request.
    cover: Cover,
    framing: Framing,
    member: Arc<LocalMember>,
    /// The large request that another thread decodes. That thread has the buffer meanwhile.
    decoding: Option<BoxFuture<'static, Result<Decoded<M>, Error>>>,
}

/// A complete request in the buffer.
struct Encoded {
    position: Range<usize>,
    decompression: Option<Decompression>,
}

impl Encoded {
    /// Returns the size of a plain request whose decoding takes as long.
    fn work_bytes(&self) -> usize {
        match self.decompression {
            Some(decompression) => decompression.work_bytes() + decompression.plain_bytes(),
            None => self.position.len(),
        }
    }

    fn decode<M: Message + Default>(self, buffer: &[u8]) -> Result<M, Status> {
        let message = &buffer[self.position];
        match self.decompression {
            Some(decompression) => decode(decompression.run(message)?.as_slice()),
            None => decode(message),
        }
    }
}

/// The result of decoding a large request.
struct Decoded<M> {
    request: Result<M, Status>,
    buffer: Vec<u8>,
}

impl<M> Requests<M> {
    pub(super) fn new(call: &Call, body: Body, framing: Framing) -> Self {
        Self {
            body,
            buffer: Vec::new(),
            decoded: 0,
            cover: call.account().cover(),
            framing,
            member: call.member.clone(),
            decoding: None,
        }
    }

    /// Consumes the next request, if the buffer has all of it.
    fn take_next(&mut self) -> Result<Option<Encoded>, Status> {
        let Framing { bytes_max, encoding } = self.framing;
        let start = self.decoded;
        let rest = &self.buffer[start..];

        let prefix = find_message(rest, bytes_max, encoding).map_err(status_of)?;
        let Some(Prefix { message, is_compressed }) = prefix else { return Ok(None) };
        if message.end > rest.len() {
            return Ok(None);
        }

        self.decoded += message.end;
        let position = start + message.start..self.decoded;
        if !is_compressed {
            return Ok(Some(Encoded { position, decompression: None }));
        }

        let decompression = Decompression::prepare(&rest[message], bytes_max).map_err(status_of)?;
        if !self.cover.try_resize(self.buffer.capacity() + decompression.plain_bytes()) {
            return Err(Error::StreamOverloaded.into());
        }
        Ok(Some(Encoded { position, decompression: Some(decompression) }))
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
        self.member.telemetry.metrics.received_bytes.add(data.len() as u64);
        self.buffer.extend_from_slice(data);

        if !self.cover.try_resize(self.buffer.capacity()) {
            self.buffer = Vec::new();
            return Err(Error::StreamOverloaded.into());
        }
        Ok(())
    }
}

impl<M: Message + Default + 'static> Requests<M> {
    /// Passes the buffer to the decoders, for a large request in it.
    fn begin_decoding(&mut self, message: Encoded) {
        let decoders = self.member.resources.decoders.clone();
        let owner = self.cover.account().owner();
        let bytes = message.work_bytes();

        let buffer = mem::take(&mut self.buffer);
        let work = move || Decoded { request: message.decode(&buffer), buffer };
        self.decoding = Some(Box::pin(async move { decoders.decode(owner, bytes, work).await }));
    }
}

impl<M: Message + Default + 'static> Stream for Requests<M> {
    type Item = Result<M, Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(decoding) = &mut this.decoding {
                let decoded = ready!(decoding.poll_unpin(context));
                this.decoding = None;

                let Decoded { request, buffer } = decoded.map_err(Status::from)?;
                this.buffer = buffer;
                return Poll::Ready(Some(request));
            }

            // The buffer can hold thousands of requests, so yield once they have used the budget.
            drop(ready!(poll_proceed(context)));

            if let Some(message) = this.take_next()? {
                let bytes = message.work_bytes();
                if bytes > INLINE_BYTES_MAX {
                    this.begin_decoding(message);
                    continue;
                }

                ThreadWork::on_bytes(bytes);
                spend_bytes(bytes);
                return Poll::Ready(Some(message.decode(&this.buffer)));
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
