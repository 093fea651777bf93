//! The memory budget for request and response bodies, shared by all clients of a server.
//!
//! Partly received requests and unread responses occupy memory. Their size and their number are
//! both limited, but the product could still exhaust the server's memory. Their bytes are therefore
//! charged to one budget.
//!
//! If the budget is exhausted, the oldest incomplete request is evicted with
//! [`too_many_requests`](crate::grpc::error::too_many_requests). If no request is incomplete, the
//! new request or response is rejected instead. Clients that have stopped reading are then
//! disconnected.
//!
//! If the budget is unused, a body of any size is accepted. A response stream is charged for its
//! current frame, and can be rejected only at its first frame.
//!
//! Protocol state is not charged: the limits on connections and streams bound it. The working
//! memory of reads and writes is not charged either: the request and response size limits bound it.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use http::HeaderMap;
use hyper::body::{Body, Frame, SizeHint};
use tonic::Status;

use crate::connections::CONNECTIONS;
use crate::status;

/// The memory budget of a server.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes_max: usize,
    /// The bytes in use. This counter synchronizes no other data.
    bytes: AtomicUsize,
    incomplete: Mutex<Incomplete>,
}

/// The partly received requests, in the order in which they first had to wait for data.
#[derive(Debug, Default)]
struct Incomplete {
    next: u64,
    requests: BTreeMap<u64, (Arc<Charge>, Waker)>,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Arc<Self> {
        let incomplete = Mutex::default();
        Arc::new(Self { bytes_max, bytes: AtomicUsize::new(0), incomplete })
    }

    /// Returns true if another request may begin. Evicts incomplete requests if necessary.
    pub(crate) fn has_room(&self) -> bool {
        let is_spent = || self.bytes_max <= self.bytes.load(Ordering::Relaxed);
        while is_spent() {
            if !self.end_oldest() {
                return false;
            }
        }
        true
    }

    /// Reserves `bytes`, evicting incomplete requests if necessary. Returns false if they do not
    /// fit.
    fn try_take(&self, bytes: usize) -> bool {
        let take = |before: usize| {
            let after = before.checked_add(bytes)?;
            (before == 0 || after <= self.bytes_max).then_some(after)
        };
        while self.bytes.fetch_update(Ordering::Relaxed, Ordering::Relaxed, take).is_err() {
            if !self.end_oldest() {
                return false;
            }
        }
        true
    }

    fn take(&self, bytes: usize) {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    fn give_back(&self, bytes: usize) {
        let before = self.bytes.fetch_sub(bytes, Ordering::Relaxed);
        assert!(bytes <= before, "bytes are released only once");
    }

    /// Evicts the oldest incomplete request, and returns true if one existed. Its bytes are
    /// released immediately, because the request fails at its next poll.
    fn end_oldest(&self) -> bool {
        let Some((_, (charge, waker))) = self.incomplete().requests.pop_first() else {
            // Responses occupy the budget. Closing stalled connections releases it soon.
            CONNECTIONS.end_stalled();
            return false;
        };
        charge.has_ended.store(true, Ordering::Relaxed);
        self.give_back(charge.bytes.swap(0, Ordering::Acquire));
        waker.wake();
        true
    }

    fn incomplete(&self) -> MutexGuard<'_, Incomplete> {
        self.incomplete.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The bytes that one request has reserved. They are released on drop.
#[derive(Debug)]
pub(crate) struct Charge {
    budget: Arc<Budget>,
    bytes: AtomicUsize,
    /// True if the request was evicted to free memory for others.
    has_ended: AtomicBool,
}

impl Charge {
    /// Creates an empty charge.
    pub(crate) fn new(budget: &Arc<Budget>) -> Arc<Self> {
        let (bytes, has_ended) = (AtomicUsize::new(0), AtomicBool::new(false));
        Arc::new(Self { budget: budget.clone(), bytes, has_ended })
    }

    /// Reserves `bytes` more. Returns false if they do not fit, or if the request was evicted.
    pub(crate) fn try_add(&self, bytes: usize) -> bool {
        let is_taken = self.budget.try_take(bytes);
        if is_taken {
            self.bytes.fetch_add(bytes, Ordering::Release);
        }
        is_taken && !self.has_ended()
    }

    /// Reserves `bytes` more even if they exceed the budget, for a response that must be delivered.
    pub(crate) fn add(&self, bytes: usize) {
        self.budget.take(bytes);
        self.bytes.fetch_add(bytes, Ordering::Release);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::Relaxed)
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.give_back(*self.bytes.get_mut());
    }
}

/// A guard that lists a request as incomplete while it waits for data.
#[derive(Debug)]
pub(crate) struct Waiting {
    charge: Arc<Charge>,
    place: Option<u64>,
}

impl Waiting {
    pub(crate) fn new(charge: Arc<Charge>) -> Self {
        Self { charge, place: None }
    }

    /// Makes the request eligible for eviction, unless it has reserved no bytes.
    pub(crate) fn wait(&mut self, waker: &Waker) {
        if self.charge.bytes.load(Ordering::Relaxed) == 0 {
            return;
        }
        let mut incomplete = self.charge.budget.incomplete();
        let place = *self.place.get_or_insert_with(|| {
            incomplete.next += 1;
            incomplete.next
        });
        incomplete.requests.insert(place, (self.charge.clone(), waker.clone()));
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        if let Some(place) = self.place {
            self.charge.budget.incomplete().requests.remove(&place);
        }
    }
}

/// The body of an answer. It is asked for its next part when the client's window has room for it,
/// so until then the last one counts.
#[derive(Debug)]
pub(crate) struct AnswerBody<B> {
    body: B,
    budget: Arc<Budget>,
    state: State,
}

/// How far an answer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Begins,
    /// So many bytes are under way.
    Goes(usize),
    Refused,
}

impl<B> AnswerBody<B> {
    pub(crate) fn new(body: B, budget: Arc<Budget>) -> Self {
        Self { body, budget, state: State::Begins }
    }

    /// The part before is with the client, or will not be.
    fn settle(&mut self) {
        match self.state {
            State::Goes(bytes) => {
                self.budget.give_back(bytes);
                self.state = State::Goes(0);
            }
            State::Begins | State::Refused => {}
        }
    }
}

impl<B> Drop for AnswerBody<B> {
    fn drop(&mut self) {
        self.settle();
    }
}

impl<B: Body<Data = Bytes, Error = Status> + Unpin> Body for AnswerBody<B> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        if this.state == State::Refused {
            return Poll::Ready(None);
        }
        let frame = ready!(Pin::new(&mut this.body).poll_frame(context));
        this.settle();
        let length = match &frame {
            Some(Ok(frame)) => frame.data_ref().map_or(0, Bytes::len),
            Some(Err(_)) | None => 0,
        };
        if length == 0 {
            return Poll::Ready(frame);
        }
        match this.state {
            State::Begins if !this.budget.try_take(length) => {
                this.state = State::Refused;
                let mut trailers = HeaderMap::new();
                let told = status::too_many_requests().add_header(&mut trailers);
                Poll::Ready(Some(told.map(|()| Frame::trailers(trailers))))
            }
            State::Begins => {
                this.state = State::Goes(length);
                Poll::Ready(frame)
            }
            State::Goes(_) => {
                this.budget.take(length);
                this.state = State::Goes(length);
                Poll::Ready(frame)
            }
            State::Refused => unreachable!("looked at above"),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.state == State::Refused || self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        // What will be refused has another length.
        SizeHint::default()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::task::Waker;

    use super::*;

    /// A body that yields the given frames.
    struct Parts(VecDeque<&'static [u8]>);

    impl Parts {
        fn new(parts: &[&'static [u8]]) -> Self {
            Self(parts.iter().copied().collect())
        }
    }

    impl Body for Parts {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            let next = self.0.pop_front();
            Poll::Ready(next.map(|part| Ok(Frame::data(Bytes::from_static(part)))))
        }
    }

    /// Returns the next data frame, or the gRPC code of the error or trailers.
    fn next<B: Body<Data = Bytes> + Unpin>(body: &mut B) -> Option<Result<Bytes, i32>>
    where
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let mut context = Context::from_waker(Waker::noop());
        let Poll::Ready(frame) = Pin::new(body).poll_frame(&mut context) else {
            panic!("the body is always ready")
        };
        let frame = match frame? {
            Ok(frame) => frame,
            Err(error) => return Some(Err(Status::from_error(error.into()).code().into())),
        };
        Some(frame.into_data().map_err(|frame| {
            let trailers = frame.into_trailers().expect("a frame holds data or trailers");
            Status::from_header_map(&trailers).expect("there is a status").code().into()
        }))
    }

    const EXHAUSTED: i32 = 8;

    #[test]
    fn answers_that_nobody_reads_leave_no_room_for_others() {
        let budget = Budget::new(10);
        let answer = || AnswerBody::new(Parts::new(&[b"12345678"]), budget.clone());
        let (mut unread, mut refused) = (answer(), answer());
        assert!(next(&mut unread).is_some_and(|part| part.is_ok()));
        assert_eq!(next(&mut refused), Some(Err(EXHAUSTED)));
        assert!(refused.is_end_stream() && next(&mut refused).is_none());
        assert_eq!(next(&mut unread), None, "it was read to the end");
        assert!(next(&mut answer()).is_some_and(|part| part.is_ok()));
        assert_eq!(
            budget.bytes.load(Ordering::Relaxed),
            0,
            "a dropped response releases its bytes"
        );
    }

    #[test]
    fn one_body_passes_whatever_its_size_and_a_stream_goes_on() {
        let budget = Budget::new(2);
        let mut stream = AnswerBody::new(Parts::new(&[b"1234", b"5678"]), budget.clone());
        assert!(next(&mut stream).is_some_and(|part| part.is_ok()));
        assert!(!budget.has_room());
        assert!(next(&mut stream).is_some_and(|part| part.is_ok()));
        assert_eq!(budget.bytes.load(Ordering::Relaxed), 4, "only the current frame is charged");
    }
}
