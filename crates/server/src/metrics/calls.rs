//! gRPC metrics: the number, status codes and durations of calls for each method.
//!
//! All methods are known at startup, so a call costs only a few atomic additions.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use http::{HeaderMap, HeaderName};
use quorate_node::{DurationHistogram, Durations};
use tonic::{Code, Status};

use super::page::Labels;
use crate::common::methods::Method;

/// The gRPC status codes, indexed by number.
const CODES: [(Code, &str); 17] = [
    (Code::Ok, "OK"),
    (Code::Cancelled, "Canceled"),
    (Code::Unknown, "Unknown"),
    (Code::InvalidArgument, "InvalidArgument"),
    (Code::DeadlineExceeded, "DeadlineExceeded"),
    (Code::NotFound, "NotFound"),
    (Code::AlreadyExists, "AlreadyExists"),
    (Code::PermissionDenied, "PermissionDenied"),
    (Code::ResourceExhausted, "ResourceExhausted"),
    (Code::FailedPrecondition, "FailedPrecondition"),
    (Code::Aborted, "Aborted"),
    (Code::OutOfRange, "OutOfRange"),
    (Code::Unimplemented, "Unimplemented"),
    (Code::Internal, "Internal"),
    (Code::Unavailable, "Unavailable"),
    (Code::DataLoss, "DataLoss"),
    (Code::Unauthenticated, "Unauthenticated"),
];

/// Returns the label for a code, spelled as in other implementations of these metrics.
pub(super) fn code_name(code: Code) -> &'static str {
    CODES[code_index(code)].1
}

fn code_index(code: Code) -> usize {
    CODES.iter().position(|(known, _)| *known == code).expect("every code is listed")
}

/// The conventional histogram buckets for these metrics, from 5 ms to 10 s.
static BOUNDS: [Duration; 11] = [
    Duration::from_millis(5),
    Duration::from_millis(10),
    Duration::from_millis(25),
    Duration::from_millis(50),
    Duration::from_millis(100),
    Duration::from_millis(250),
    Duration::from_millis(500),
    Duration::from_millis(1_000),
    Duration::from_millis(2_500),
    Duration::from_millis(5_000),
    Duration::from_millis(10_000),
];

/// The buckets of etcd's own histograms of requests, extended to nine minutes for snapshots.
static OUTCOME_BOUNDS: [Duration; 20] = DurationHistogram::doubling(1_000);

/// The labels for the metadata `client-api-version`. The list is fixed, to limit the series.
pub(super) const CLIENT_VERSIONS: [&str; 8] =
    ["unknown", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9"];

/// The metrics of all client methods.
#[derive(Debug)]
pub(crate) struct Calls {
    /// The counters, by [`Method::index`].
    methods: Vec<Arc<MethodMetrics>>,
    traffic: Arc<Traffic>,
}

/// The message bytes of all methods.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) received: AtomicU64,
    pub(crate) sent: AtomicU64,
}

/// The counters of one method.
#[derive(Debug)]
pub(crate) struct MethodMetrics {
    method: &'static Method,
    started: AtomicU64,
    handled: [AtomicU64; CODES.len()],
    handling: DurationHistogram,
    /// The durations of the failed and of the successful calls.
    outcomes: [DurationHistogram; 2],
    clients: [AtomicU64; CLIENT_VERSIONS.len()],
    /// The messages received on request streams.
    streamed: AtomicU64,
    sent: AtomicU64,
}

impl Calls {
    pub(crate) fn new() -> Self {
        let methods = Method::all().iter().map(|method| {
            Arc::new(MethodMetrics {
                method,
                started: AtomicU64::new(0),
                handled: [const { AtomicU64::new(0) }; CODES.len()],
                handling: DurationHistogram::new(&BOUNDS),
                outcomes: [(); 2].map(|()| DurationHistogram::new(&OUTCOME_BOUNDS)),
                clients: Default::default(),
                streamed: AtomicU64::new(0),
                sent: AtomicU64::new(0),
            })
        });
        Self { methods: methods.collect(), traffic: Arc::default() }
    }

    /// Records the start of a call, and its client's version.
    pub(crate) fn begin(&self, method: &Method, headers: &HeaderMap) -> CallMetrics {
        let counts = self.methods[method.index].clone();
        counts.started.fetch_add(1, Ordering::Relaxed);
        let version = headers.get(const { HeaderName::from_static("client-api-version") });
        let index =
            version.and_then(|version| CLIENT_VERSIONS.iter().position(|known| version == known));
        counts.clients[index.unwrap_or(0)].fetch_add(1, Ordering::Relaxed);
        CallMetrics { counts, begun: Instant::now(), has_ended: false, unsent: 0 }
    }

    /// Records one message on a request stream.
    pub(crate) fn on_streamed(&self, path: &str) {
        if let Some(method) = Method::find(path) {
            self.methods[method.index].streamed.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the durations of the successful or the failed calls of one of etcd's methods.
    pub(super) fn durations(&self, method: &str, is_success: bool) -> Option<Durations> {
        let counts = &self.methods[Method::find(&format!("/etcdserverpb.{method}"))?.index];
        Some(counts.outcomes[usize::from(is_success)].read())
    }

    /// Returns the number of calls from clients with this index in [`CLIENT_VERSIONS`].
    pub(super) fn by_client(&self, version: usize, is_unary: bool) -> u64 {
        let methods = self.methods.iter().filter(|counts| counts.method.is_unary() == is_unary);
        methods.map(|counts| counts.clients[version].load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn traffic(&self) -> &Arc<Traffic> {
        &self.traffic
    }

    /// Returns the counters, sorted by service and method.
    pub(super) fn methods(&self) -> impl Iterator<Item = &MethodMetrics> {
        let mut all: Vec<_> = self.methods.iter().map(Arc::as_ref).collect();
        all.sort_unstable_by_key(|counts| &counts.method.path);
        all.into_iter()
    }

    pub(super) fn received_bytes(&self) -> u64 {
        self.traffic.received.load(Ordering::Relaxed)
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.traffic.sent.load(Ordering::Relaxed)
    }
}

impl MethodMetrics {
    pub(super) fn labels(&self) -> Labels {
        let quorate_proto::Method { service, name, kind } = self.method.schema;
        [("grpc_type", kind), ("grpc_service", service), ("grpc_method", name)]
            .map(|(label, value)| (label, value.to_owned()))
            .to_vec()
    }

    pub(super) fn received(&self) -> u64 {
        let has_stream = self.method.has_request_stream();
        if has_stream { self.streamed.load(Ordering::Relaxed) } else { self.started() }
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    pub(super) fn started(&self) -> u64 {
        self.started.load(Ordering::Relaxed)
    }

    /// Returns the number of completed calls by code. Without zeros, a rate misses the first error.
    pub(super) fn handled(&self) -> impl Iterator<Item = (Code, u64)> {
        let all = CODES.iter().zip(&self.handled);
        all.map(|((code, _), count)| (*code, count.load(Ordering::Relaxed)))
    }

    pub(super) fn handling(&self) -> Durations {
        self.handling.read()
    }
}

/// An active call. If it is dropped before it ends, it is recorded as cancelled.
#[derive(Debug)]
pub(crate) struct CallMetrics {
    counts: Arc<MethodMetrics>,
    begun: Instant,
    has_ended: bool,
    /// The remaining bytes of the current response message.
    unsent: usize,
}

impl CallMetrics {
    /// Counts the messages that begin in a response frame. No encoder splits a message's prefix.
    pub(crate) fn on_data(&mut self, mut data: &[u8]) {
        while let Some((&[_, length @ ..], rest)) =
            data.get(self.unsent..).and_then(<[u8]>::split_first_chunk::<5>)
        {
            self.counts.sent.fetch_add(1, Ordering::Relaxed);
            (data, self.unsent) = (rest, u32::from_be_bytes(length) as usize);
        }
        self.unsent = self.unsent.saturating_sub(data.len());
    }

    pub(crate) fn end(&mut self, code: Code) {
        if !self.has_ended {
            self.has_ended = true;
            self.counts.handled[code_index(code)].fetch_add(1, Ordering::Relaxed);
            let duration = self.begun.elapsed();
            self.counts.handling.add(duration);
            self.counts.outcomes[usize::from(code == Code::Ok)].add(duration);
        }
    }

    /// Ends the call if the headers contain a gRPC status.
    pub(crate) fn maybe_end(&mut self, headers: &HeaderMap) {
        if let Some(code) = headers.get(Status::GRPC_STATUS) {
            self.end(Code::from_bytes(code.as_bytes()));
        }
    }
}

impl Drop for CallMetrics {
    fn drop(&mut self) {
        self.end(Code::Cancelled);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;
    use http::Response;
    use hyper::body::{Body, Frame};

    use super::*;
    use crate::limits::budget::Budget;
    use crate::limits::metered_body::Metered;

    const FIRST: usize = 0;

    fn begin(calls: &Calls) -> CallMetrics {
        calls.begin(&Method::all()[FIRST], &HeaderMap::new())
    }

    /// A body that yields the given frames.
    struct Frames(VecDeque<Result<Frame<Bytes>, Status>>);

    impl Body for Frames {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            Poll::Ready(self.0.pop_front())
        }
    }

    fn metered<B>(calls: &Calls, response: Response<B>) -> Metered<B> {
        let (budget, traffic) = (Budget::new(usize::MAX), calls.traffic().clone());
        Metered::grpc_response(response, budget, begin(calls), traffic).into_body()
    }

    fn answer(calls: &Calls, frames: Vec<Result<Frame<Bytes>, Status>>) -> Metered<Frames> {
        let response = Response::new(Frames(frames.into()));
        metered(calls, response)
    }

    fn next(answer: &mut Metered<Frames>) {
        let mut context = Context::from_waker(Waker::noop());
        assert!(Pin::new(answer).poll_frame(&mut context).is_ready(), "the body is always ready");
    }

    fn trailers(code: Code) -> Result<Frame<Bytes>, Status> {
        let mut trailers = HeaderMap::new();
        Status::new(code, "").add_header(&mut trailers).unwrap();
        Ok(Frame::trailers(trailers))
    }

    fn handled(calls: &Calls) -> Vec<(Code, u64)> {
        calls.methods[FIRST]
            .handled()
            .filter(|(code, count)| *code == Code::Ok || 0 < *count)
            .collect()
    }

    #[test]
    fn codes_are_indexed_by_number() {
        for (code_index, (code, _)) in CODES.iter().enumerate() {
            assert_eq!(usize::try_from(i32::from(*code)).unwrap(), code_index);
        }
    }

    #[test]
    fn a_call_ends_with_the_trailers_of_its_answer() {
        let calls = Calls::new();
        let data = Ok(Frame::data(Bytes::from_static(b"12345")));
        let mut whole = answer(&calls, vec![data, trailers(Code::Ok)]);
        next(&mut whole);
        assert_eq!(handled(&calls), [(Code::Ok, 0)], "the call is still active");
        next(&mut whole);
        assert_eq!(handled(&calls), [(Code::Ok, 1)]);
        drop(whole);
        assert_eq!(handled(&calls), [(Code::Ok, 1)], "it ends once");
        assert_eq!(calls.sent_bytes(), 5);
        next(&mut answer(&calls, vec![trailers(Code::Unavailable)]));
        assert_eq!(handled(&calls), [(Code::Ok, 1), (Code::Unavailable, 1)]);
        assert_eq!(calls.methods[FIRST].started(), 2);
        assert_eq!(calls.methods[FIRST].handling().count, 2);
    }

    #[test]
    fn messages_are_counted_across_frames() {
        let calls = Calls::new();
        let mut call = begin(&calls);
        for frame in [&[0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0][..], &[0; 6], &[0, 0, 0, 0, 0, 1, 7]] {
            call.on_data(frame);
        }
        assert_eq!(calls.methods[FIRST].sent(), 3);
    }

    #[test]
    fn a_dropped_call_is_recorded_as_cancelled() {
        let calls = Calls::new();
        drop(begin(&calls));
        drop(answer(&calls, vec![trailers(Code::Ok)]));
        assert_eq!(handled(&calls), [(Code::Ok, 0), (Code::Cancelled, 2)]);
    }

    #[test]
    fn a_status_in_the_headers_ends_the_call() {
        let calls = Calls::new();
        let rejected = Status::resource_exhausted("").into_http::<()>();
        drop(metered(&calls, rejected));
        assert_eq!(handled(&calls), [(Code::Ok, 0), (Code::ResourceExhausted, 1)]);
    }
}
