//! The decoder of a watch stream's requests. An incomplete request is charged to the budget.

use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use hyper::body::Body as _;
use prost::Message;
use quorate_proto::etcdserverpb::WatchRequest;
use tonic::Status;
use tonic::body::Body;

use crate::common::Error;
use crate::limits::old_budget::{Budget, Charge, Waiting};
use crate::metrics::ServerMetrics;

/// The size of a gRPC message's prefix: a compression flag and a big-endian length.
const PREFIX_BYTES: usize = 5;

pub(super) struct Requests {
    body: Body,
    buffer: BytesMut,
    bytes_max: usize,
    budget: Arc<Budget>,
    /// The charge for the bytes received since the last complete request.
    charge: Option<(Arc<Charge>, Waiting)>,
    traffic: Arc<ServerMetrics>,
}

impl Requests {
    pub(super) fn new(
        body: Body,
        budget: Arc<Budget>,
        traffic: Arc<ServerMetrics>,
        bytes_max: usize,
    ) -> Self {
        Self { body, buffer: BytesMut::new(), bytes_max, budget, charge: None, traffic }
    }

    pub(super) fn poll_next(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<WatchRequest>, Status>> {
        loop {
            if let Some(request) = self.decode()? {
                return Poll::Ready(Ok(Some(request)));
            }
            if let Some((charge, waiting)) = &mut self.charge {
                waiting.wait(context.waker());
                if charge.is_evicted() {
                    return Poll::Ready(Err(Error::StreamOverloaded.into()));
                }
            }
            match ready!(Pin::new(&mut self.body).poll_frame(context)) {
                Some(Ok(frame)) => self.receive(frame.data_ref().map_or(&[], |data| data))?,
                // An error with a source comes from the connection, and any other from the gateway.
                Some(Err(error)) if error.source().is_none() => return Poll::Ready(Err(error)),
                Some(Err(error)) => return Poll::Ready(Err(Status::cancelled(error.message()))),
                None if self.buffer.is_empty() => return Poll::Ready(Ok(None)),
                None => return Poll::Ready(Err(Status::internal("unexpected EOF"))),
            }
        }
    }

    fn receive(&mut self, data: &[u8]) -> Result<(), Status> {
        self.traffic.received_bytes.add(data.len() as u64);
        self.buffer.extend_from_slice(data);
        let (charge, _) = self.charge.get_or_insert_with(|| {
            let charge = Charge::new(&self.budget);
            (charge.clone(), Waiting::new(charge))
        });
        if charge.try_add(data.len()) { Ok(()) } else { Err(Error::StreamOverloaded.into()) }
    }

    /// Removes the first request from the buffer, if it is complete.
    fn decode(&mut self) -> Result<Option<WatchRequest>, Status> {
        let Some((&[flag, ref length @ ..], rest)) =
            self.buffer.split_first_chunk::<PREFIX_BYTES>()
        else {
            return Ok(None);
        };
        let length = u32::from_be_bytes(*length) as usize;
        if self.bytes_max < length {
            return Err(Error::MessageTooLarge { bytes: length, limit: self.bytes_max }.into());
        }
        if flag != 0 {
            let text = "grpc: compressed flag set with identity or empty encoding";
            return Err(Status::internal(text));
        }
        let Some(message) = rest.get(..length) else { return Ok(None) };
        let request = WatchRequest::decode(message).map_err(|error| {
            Status::internal(format!("grpc: failed to unmarshal the received message: {error}"))
        })?;
        self.buffer.advance(PREFIX_BYTES + length);
        // The remainder is smaller than a frame, and must not keep a large buffer alive.
        if self.charge.take().is_some() || self.buffer.is_empty() {
            self.buffer = self.buffer[..].into();
        }
        Ok(Some(request))
    }
}
