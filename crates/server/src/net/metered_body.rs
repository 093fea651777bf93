//! The body of a request while it arrives: counted in the budget, and not waited for without end.
//!
//! A client may be slow, but not silent, and it may not take for ever. The limits are those of
//! other servers for the same purpose: some seconds of silence, and an average rate after half a
//! minute. A large request over a slow link arrives, as long as there is room for it
//! ([`crate::net::budget`]).
//!
//! This is for calls with one request. The body of a call with a stream of requests may be silent
//! for as long as its client likes, and must not be one of these.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};
use tokio::time::{Instant, Sleep, sleep_until};
use tonic::Status;

use super::budget::{Charge, Waiting};
use crate::grpc::error;

/// The limits for clients that send slowly.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReceiveLimits {
    /// The longest time without a byte.
    pub(crate) silence_max: Duration,
    /// The time in which a body of any size may arrive at any rate.
    pub(crate) time_min: Duration,
    /// The bytes that each second beyond that costs.
    pub(crate) rate_min: u32,
}

impl ReceiveLimits {
    /// The limits of a server.
    pub(crate) const DEFAULT: Self = Self {
        silence_max: Duration::from_secs(5),
        time_min: Duration::from_secs(30),
        rate_min: 1024,
    };
}

/// See the module.
#[derive(Debug)]
pub(crate) struct RequestBody<B> {
    body: B,
    charge: Arc<Charge>,
    limits: ReceiveLimits,
    received: usize,
    /// Set since the body was first waited for.
    wait: Option<Wait>,
}

/// A body that has not arrived as a whole yet.
#[derive(Debug)]
struct Wait {
    begun: Instant,
    /// True if something has arrived since the timer was set.
    was_heard: bool,
    timer: Pin<Box<Sleep>>,
    waiting: Waiting,
}

impl<B> RequestBody<B> {
    pub(crate) fn new(body: B, charge: Arc<Charge>, limits: ReceiveLimits) -> Self {
        Self { body, charge, limits, received: 0, wait: None }
    }

    /// Waits for more of the body, but not for too long.
    fn poll_patience(&mut self, context: &mut Context<'_>) -> Poll<Status> {
        let ReceiveLimits { silence_max, time_min, rate_min } = self.limits;
        let wait = self.wait.get_or_insert_with(|| Wait {
            begun: Instant::now(),
            was_heard: true,
            timer: Box::pin(sleep_until(Instant::now())),
            waiting: Waiting::new(self.charge.clone()),
        });
        if wait.was_heard {
            wait.was_heard = false;
            let earned = Duration::from_secs(self.received as u64) / rate_min;
            let end = wait.begun + time_min + earned;
            wait.timer.as_mut().reset(end.min(Instant::now() + silence_max));
        }
        wait.waiting.wait(context.waker());
        ready!(wait.timer.as_mut().poll(context));
        Poll::Ready(error::too_slow(self.received))
    }
}

impl<B> Body for RequestBody<B>
where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Unpin,
{
    type Data = Bytes;
    type Error = Box<dyn std::error::Error + Send + Sync>;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        let this = self.get_mut();
        // Tonic answers with the status that it finds in an error.
        if this.charge.is_evicted() {
            return Poll::Ready(Some(Err(error::too_many_requests().into())));
        }
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            let too_slow = ready!(this.poll_patience(context));
            return Poll::Ready(Some(Err(too_slow.into())));
        };
        let Some(Ok(data)) = frame.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)) else {
            // It has arrived, or never will.
            this.wait = None;
            return Poll::Ready(frame.map(|frame| frame.map_err(Into::into)));
        };
        let length = data.map_or(0, Bytes::len);
        this.received += length;
        if let Some(wait) = &mut this.wait {
            wait.was_heard = true;
        }
        if length > 0 && !this.charge.try_add(length) {
            return Poll::Ready(Some(Err(error::too_many_requests().into())));
        }
        Poll::Ready(frame.map(|frame| frame.map_err(Into::into)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::future::poll_fn;

    use tonic::Code;

    use super::*;
    use crate::net::budget::Budget;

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
    ) -> RequestBody<Parts> {
        let timer = Box::pin(sleep_until(Instant::now() + pause));
        let parts = Parts { parts: parts.iter().copied().collect(), pause, timer };
        RequestBody::new(parts, Charge::new(budget), limits)
    }

    /// Returns the next data frame, or the code of the error.
    async fn next(body: &mut RequestBody<Parts>) -> Result<Bytes, Code> {
        let frame = poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await;
        match frame.expect("it has no end") {
            Ok(frame) => Ok(frame.into_data().expect("there are no trailers")),
            Err(error) => Err(Status::from_error(error).code()),
        }
    }

    /// Polls the body once, and asserts that it is waiting for data.
    async fn wait(body: &mut RequestBody<Parts>) {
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
        // The third request never waited for data, so it cannot be evicted.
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
        assert!(dripping.received < 200);
    }
}
