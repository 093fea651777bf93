//! The body wrapper that charges bytes to the [budget](super::old_budget) and records gRPC metrics.
//!
//! A request body fails if it pauses for too long, or if its average rate is too low after a grace
//! period. There is no fixed deadline, so a large request can still arrive over a slow link.
//! Client-streaming calls may be idle indefinitely, so they must not use [`Metered::request`].

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::Response;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::codegen::StdError;
use tonic::{Code, Status};

use super::old_budget::{Charge, Waiting};
use crate::common::Error;
use crate::metrics::ServerMetrics;
use crate::metrics::calls::CallMetrics;

/// A request or response body whose bytes are charged to the budget.
#[derive(Debug)]
pub(crate) struct Metered<B> {
    body: B,
    meter: Meter,
}

#[derive(Debug)]
enum Meter {
    /// A request accumulates its charge as frames arrive.
    Request(RequestMeter),
    /// A gRPC response is only counted.
    GrpcResponse(ResponseMeter),
    /// An HTTP response is charged in full before it is sent. Dropping the body releases the
    /// charge.
    HttpResponse { _charge: Arc<Charge> },
}

type NextFrame = Option<Result<Frame<Bytes>, StdError>>;

impl<B> Metered<B> {
    /// Wraps a request body. Only gRPC requests have `traffic` metrics.
    pub(crate) fn request(
        body: B,
        charge: Arc<Charge>,
        traffic: Option<Arc<ServerMetrics>>,
    ) -> Self {
        let limits = ReceiveLimits::DEFAULT;
        let meter = RequestMeter { charge, limits, traffic, received: 0, wait: None };
        Self { body, meter: Meter::Request(meter) }
    }

    /// Returns the charge of a request, which lasts until its response begins.
    pub(crate) fn request_charge(&self) -> Option<Arc<Charge>> {
        let Meter::Request(meter) = &self.meter else { return None };
        Some(meter.charge.clone())
    }

    /// Wraps the body of a gRPC response. Ends `call` now if the headers already contain a status.
    pub(crate) fn grpc_response(
        response: Response<B>,
        mut call: CallMetrics,
        traffic: Arc<ServerMetrics>,
    ) -> Response<Self> {
        call.maybe_end(response.headers());
        let meter = ResponseMeter { call, traffic };
        response.map(|body| Self { body, meter: Meter::GrpcResponse(meter) })
    }

    /// Wraps the body of an HTTP response whose size is already included in `charge`.
    pub(crate) fn http_response(body: B, charge: Arc<Charge>) -> Self {
        Self { body, meter: Meter::HttpResponse { _charge: charge } }
    }
}

impl<B: Body<Data = Bytes, Error: Into<StdError>> + Unpin> Body for Metered<B> {
    type Data = Bytes;
    type Error = StdError;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        let Self { body, meter } = self.get_mut();
        let mut poll = || Pin::new(&mut *body).poll_frame(context).map_err(Into::into);
        Poll::Ready(match meter {
            Meter::Request(meter) if meter.charge.is_evicted() => fail(Error::TooManyRequests),
            Meter::Request(meter) => match poll() {
                Poll::Ready(frame) => meter.record(frame),
                Poll::Pending => fail(ready!(meter.poll_deadline(context))),
            },
            Meter::GrpcResponse(meter) => meter.record(ready!(poll())),
            Meter::HttpResponse { .. } => ready!(poll()),
        })
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Fails a request body. tonic and REST extract the status from the error for their response.
fn fail(error: Error) -> NextFrame {
    Some(Err(Status::from(error).into()))
}

fn data_len(frame: &NextFrame) -> usize {
    match frame {
        Some(Ok(frame)) => frame.data_ref().map_or(0, Bytes::len),
        Some(Err(_)) | None => 0,
    }
}

/// The time limits for receiving a request body.
#[derive(Clone, Copy, Debug)]
struct ReceiveLimits {
    /// The longest allowed pause between frames.
    silence_max: Duration,
    /// The grace period, during which any rate is accepted.
    time_min: Duration,
    /// The minimum average rate, in bytes per second. Every `rate_min` bytes received extend the
    /// deadline by one second.
    rate_min: u32,
}

impl ReceiveLimits {
    const DEFAULT: Self = Self {
        silence_max: Duration::from_secs(5),
        time_min: Duration::from_secs(30),
        rate_min: 1024,
    };
}

#[derive(Debug)]
struct RequestMeter {
    charge: Arc<Charge>,
    limits: ReceiveLimits,
    traffic: Option<Arc<ServerMetrics>>,
    received: usize,
    /// The timer state, created the first time that no data is available.
    wait: Option<Wait>,
}

#[derive(Debug)]
struct Wait {
    begun: Instant,
    /// True if a frame has arrived since the timer was set.
    has_progressed: bool,
    timer: Pin<Box<Sleep>>,
    waiting: Waiting,
}

impl RequestMeter {
    /// Records a received frame. Replaces it with an error if it exceeds the budget.
    fn record(&mut self, frame: NextFrame) -> NextFrame {
        if !matches!(frame, Some(Ok(_))) {
            // The body has ended or failed, so it can no longer be evicted.
            self.wait = None;
            return frame;
        }
        let length = data_len(&frame);
        self.received += length;
        if let Some(traffic) = &self.traffic {
            traffic.received_bytes.add(length as u64);
        }
        if let Some(wait) = &mut self.wait {
            wait.has_progressed = true;
        }
        if length > 0 && !self.charge.try_add(length) {
            return fail(Error::TooManyRequests);
        }
        frame
    }

    /// Makes the waiting request eligible for eviction from the budget, and returns an error once a
    /// time limit expires.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<Error> {
        let ReceiveLimits { silence_max, time_min, rate_min } = self.limits;
        let wait = self.wait.get_or_insert_with(|| Wait {
            begun: Instant::now(),
            has_progressed: true,
            timer: Box::pin(sleep_until(Instant::now())),
            waiting: Waiting::new(self.charge.clone()),
        });
        if wait.has_progressed {
            wait.has_progressed = false;
            let earned = Duration::from_secs(self.received as u64) / rate_min;
            let end = wait.begun + time_min + earned;
            wait.timer.as_mut().reset(end.min(Instant::now() + silence_max));
        }
        wait.waiting.wait(context.waker());
        ready!(wait.timer.as_mut().poll(context));
        Poll::Ready(Error::TooSlow { received: self.received })
    }
}

#[derive(Debug)]
struct ResponseMeter {
    call: CallMetrics,
    traffic: Arc<ServerMetrics>,
}

impl ResponseMeter {
    /// Records an outgoing frame.
    fn record(&mut self, frame: NextFrame) -> NextFrame {
        self.traffic.sent_bytes.add(data_len(&frame) as u64);
        let call = &mut self.call;
        match &frame {
            Some(Ok(frame)) => {
                if let Some(trailers) = frame.trailers_ref() {
                    call.maybe_end(trailers);
                } else if let Some(data) = frame.data_ref() {
                    call.on_data(data);
                }
            }
            Some(Err(error)) => call.end(error.downcast_ref().map_or(Code::Unknown, Status::code)),
            None => call.end(Code::Ok),
        }
        frame
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::poll_fn;

    use super::*;
    use crate::limits::old_budget::Budget;

    const LONG: Duration = Duration::from_secs(60);
    const LENIENT: ReceiveLimits =
        ReceiveLimits { silence_max: LONG, time_min: LONG, rate_min: 1024 };

    /// A body that pauses before each frame, and stalls after the last one.
    struct Parts {
        parts: VecDeque<&'static [u8]>,
        pause: Duration,
        timer: Pin<Box<Sleep>>,
    }

    impl Body for Parts {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            if !self.pause.is_zero() {
                ready!(self.timer.as_mut().poll(context));
                let next = Instant::now() + self.pause;
                self.timer.as_mut().reset(next);
            }
            match self.parts.pop_front() {
                Some(part) => Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(part))))),
                None => Poll::Pending,
            }
        }
    }

    fn request(
        budget: &Arc<Budget>,
        parts: &[&'static [u8]],
        pause: Duration,
        limits: ReceiveLimits,
    ) -> Metered<Parts> {
        let timer = Box::pin(sleep_until(Instant::now() + pause));
        let parts = Parts { parts: parts.iter().copied().collect(), pause, timer };
        let meter = RequestMeter {
            charge: Charge::new(budget),
            limits,
            traffic: None,
            received: 0,
            wait: None,
        };
        Metered { body: parts, meter: Meter::Request(meter) }
    }

    /// Returns the next data frame, or the code of the error.
    async fn next(body: &mut Metered<Parts>) -> Result<Bytes, Code> {
        let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        match frame.expect("it has no end") {
            Ok(frame) => Ok(frame.into_data().expect("there are no trailers")),
            Err(error) => Err(Status::from_error(error).code()),
        }
    }

    /// Polls the body once, and asserts that it is waiting for data.
    async fn wait(body: &mut Metered<Parts>) {
        let poll = poll_fn(|context| Poll::Ready(Pin::new(&mut *body).poll_frame(context))).await;
        assert!(poll.is_pending());
    }

    #[tokio::test]
    async fn a_new_request_evicts_the_oldest_incomplete_one() {
        let budget = Budget::new(10);
        let begin = |parts| request(&budget, parts, Duration::ZERO, LENIENT);
        let (mut first, mut second) = (begin(&[b"123"]), begin(&[b"1234"]));
        for body in [&mut first, &mut second] {
            assert!(next(body).await.is_ok());
            wait(body).await;
        }
        let mut third = begin(&[b"12345", b"1234"]);
        assert_eq!(next(&mut third).await.unwrap(), "12345");
        assert_eq!(next(&mut first).await, Err(Code::ResourceExhausted));
        wait(&mut second).await;
        assert_eq!(next(&mut third).await.unwrap(), "1234");
        assert_eq!(next(&mut second).await, Err(Code::ResourceExhausted));
        // The third request never waited for data, so it cannot be evicted. The fourth request is
        // rejected instead.
        let mut fourth = begin(&[b"12"]);
        assert_eq!(next(&mut fourth).await, Err(Code::ResourceExhausted));
        drop(third);
        assert!(next(&mut begin(&[b"1234567890"])).await.is_ok(), "all bytes are released");
    }

    #[tokio::test]
    async fn a_silent_client_is_not_waited_for() {
        let budget = Budget::new(10);
        let strict = ReceiveLimits { silence_max: Duration::from_millis(1), ..LENIENT };
        let mut silent = request(&budget, &[b"1"], Duration::ZERO, strict);
        assert!(next(&mut silent).await.is_ok());
        assert_eq!(next(&mut silent).await, Err(Code::DeadlineExceeded));
    }

    #[tokio::test]
    async fn a_slow_client_is_waited_for_while_it_sends_enough() {
        let budget = Budget::new(1000);
        let pause = Duration::from_millis(5);
        let parts: [&[u8]; 20] = [b"1234567890"; 20];
        let slow = |rate_min| {
            let limits = ReceiveLimits { time_min: 4 * pause, rate_min, ..LENIENT };
            request(&budget, &parts, pause, limits)
        };
        // Each frame extends the deadline by 10 s.
        let mut honest = slow(1);
        for _ in parts {
            assert!(next(&mut honest).await.is_ok());
        }
        // Each frame extends the deadline by 10 µs.
        let mut dripping = slow(1_000_000);
        let mut outcome = Ok(Bytes::new());
        while outcome.is_ok() {
            outcome = next(&mut dripping).await;
        }
        assert_eq!(outcome, Err(Code::DeadlineExceeded));
        assert!(matches!(&dripping.meter, Meter::Request(meter) if meter.received < 200));
    }
}
