//! The body wrapper that records the metrics of a gRPC response.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::Response;
use hyper::body::{Body, Frame, SizeHint};
use tonic::codegen::StdError;
use tonic::{Code, Status};

use crate::metrics::ServerMetrics;
use crate::metrics::calls::CallMetrics;

/// A response body whose bytes are counted.
#[derive(Debug)]
pub(crate) struct Metered<B> {
    body: B,
    meter: ResponseMeter,
}

/// The next frame of a body, its failure, or `None` at its end.
type NextFrame = Option<Result<Frame<Bytes>, StdError>>;

impl<B> Metered<B> {
    /// Wraps the body of a gRPC response. Ends `call` now if the headers already contain a status.
    pub(crate) fn grpc_response(
        response: Response<B>,
        mut call: CallMetrics,
        traffic: Arc<ServerMetrics>,
    ) -> Response<Self> {
        call.maybe_end(response.headers());

        let meter = ResponseMeter { call, traffic };
        response.map(|body| Self { body, meter })
    }
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Body for Metered<B> {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Self { body, meter } = self.get_mut();
        let frame = ready!(Pin::new(body).poll_frame(context).map_err(Into::into));
        meter.record(&frame);
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Returns the number of data bytes in `frame`.
fn data_len(frame: &NextFrame) -> usize {
    match frame {
        Some(Ok(frame)) => frame.data_ref().map_or(0, Bytes::len),
        Some(Err(_)) | None => 0,
    }
}

/// The metrics that one response updates.
#[derive(Debug)]
struct ResponseMeter {
    call: CallMetrics,
    traffic: Arc<ServerMetrics>,
}

impl ResponseMeter {
    /// Records an outgoing frame. Trailers, a failure or the end of the body also end the call.
    fn record(&mut self, frame: &NextFrame) {
        self.traffic.sent_bytes.add(data_len(frame) as u64);

        match frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.call.maybe_end(trailers);
                } else if let Some(data) = frame.data_ref() {
                    self.call.on_data(data);
                }
            }
            Some(Err(error)) => {
                let code = error.downcast_ref().map_or(Code::Unknown, Status::code);
                self.call.end(code);
            }
            None => self.call.end(Code::Ok),
        }
    }
}
