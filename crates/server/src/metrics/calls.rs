//! gRPC metrics: the number, status codes and durations of calls for each method.
//!
//! All methods are known at startup, so a call costs only a few atomic additions.

use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, HeaderName};
use quorate_node::internal::metric_table;
use quorate_node::internal::metrics::{Counter, Histogram, doubling};
use tokio::time::Instant;
use tonic::{Code, Status};

use super::page::{Page, counter};
use crate::common::endpoints::Method;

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
pub(crate) fn code_name(code: Code) -> &'static str {
    let (_, name) = CODES[code_index(code)];
    name
}

fn code_index(code: Code) -> usize {
    CODES.iter().position(|(known, _)| *known == code).expect("every code is listed")
}

/// The size of a message's prefix: a flag for compression, and the length in four bytes.
const PREFIX_BYTES: usize = 5;

/// The conventional histogram buckets for these metrics, in milliseconds.
const BOUNDS: [u64; 11] = [5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

/// The methods in `etcd_server_request_duration_seconds`, with their labels.
const REQUEST_TYPES: [(&str, &str); 7] = [
    ("Range", "Range"),
    ("Put", "Put"),
    ("DeleteRange", "DeleteRange"),
    ("Txn", "Txn"),
    ("Compact", "Compaction"),
    ("LeaseGrant", "LeaseGrant"),
    ("LeaseRevoke", "LeaseRevoke"),
];

/// The methods whose successful calls have a histogram of their own, with its name.
const TIMED: [(&str, &str); 3] = [
    ("Hash", "etcd_mvcc_hash_duration_seconds"),
    ("HashKV", "etcd_mvcc_hash_rev_duration_seconds"),
    ("Snapshot", "etcd_disk_backend_snapshot_duration_seconds"),
];

/// The labels for the metadata `client-api-version`. The list is fixed, to limit the series. The
/// first label stands for a missing version, and for all that are not listed.
const CLIENT_VERSIONS: [&str; 8] = ["unknown", "3.3", "3.4", "3.5", "3.6", "3.7", "3.8", "3.9"];

metric_table! {
    /// The metrics that each method has under its own labels.
    struct MethodTable {
        /// The number of gRPC calls started.
        started: Counter = "grpc_server_started_total",
        /// The number of messages received.
        received: Counter = "grpc_server_msg_received_total",
        /// The number of messages sent.
        sent: Counter = "grpc_server_msg_sent_total",
        /// The duration of gRPC calls, except for unary calls that wait for other clients.
        handling: Histogram(BOUNDS.map(Duration::from_millis)) = "grpc_server_handling_seconds",
    }
}

/// The counters of one method.
#[derive(Debug)]
struct MethodMetrics {
    method: &'static Method,
    table: MethodTable,
    /// The number of completed calls for each of [`CODES`].
    handled: [Counter; CODES.len()],
    /// The durations of the successful calls.
    successes: Histogram,
    /// The durations of the failed calls.
    failures: Histogram,
    /// The number of calls for each of [`CLIENT_VERSIONS`].
    clients: [Counter; CLIENT_VERSIONS.len()],
}

/// The metrics of all client methods.
#[derive(Debug)]
pub(crate) struct Calls {
    /// The metrics by [`Method::index`].
    methods: Vec<Arc<MethodMetrics>>,
}

impl Calls {
    pub(crate) fn new(methods: &'static [Method]) -> Self {
        let methods = methods.iter().map(MethodMetrics::new).map(Arc::new).collect();
        Self { methods }
    }

    /// Records the start of a call, and its client's version.
    pub(crate) fn begin(&self, method: &Method, headers: &HeaderMap) -> CallMetrics {
        let counts = self.methods[method.index].clone();
        counts.table.started.increment();
        counts.clients[client_version_index(headers)].increment();

        // The requests of a stream are counted as they arrive, in `on_streamed`.
        if !method.has_request_stream() {
            counts.table.received.increment();
        }

        CallMetrics { counts, begun: Instant::now(), has_ended: false, unsent: 0 }
    }

    /// Records one message on a request stream.
    pub(crate) fn on_streamed(&self, method: &Method) {
        self.methods[method.index].table.received.increment();
    }

    /// Adds the metrics of each method, and the sums by the client's version.
    pub(crate) fn add_to(&self, page: &mut Page) {
        for counts in &self.methods {
            counts.add_to(page);
        }

        for (index, version) in CLIENT_VERSIONS.into_iter().enumerate() {
            for (kind, is_unary) in [("unary", true), ("stream", false)] {
                let calls = self
                    .methods
                    .iter()
                    .filter(|counts| counts.method.is_unary() == is_unary)
                    .map(|counts| counts.clients[index].value())
                    .sum();

                page.add(
                    "etcd_server_client_requests_total",
                    "The number of calls by the client's version.",
                    &[("type", kind), ("client_api_version", version)],
                    counter(calls),
                );
            }
        }
    }
}

/// Returns the position of a call's client version in [`CLIENT_VERSIONS`].
fn client_version_index(headers: &HeaderMap) -> usize {
    let Some(version) = headers.get(const { HeaderName::from_static("client-api-version") }) else {
        return 0;
    };
    CLIENT_VERSIONS.iter().position(|known| version == known).unwrap_or(0)
}

impl MethodMetrics {
    fn new(method: &'static Method) -> Self {
        // These are etcd's buckets, extended to nine minutes for snapshots.
        let durations = || Histogram::new(doubling(1_000, 20));

        Self {
            method,
            table: MethodTable::default(),
            handled: Default::default(),
            successes: durations(),
            failures: durations(),
            clients: Default::default(),
        }
    }

    fn add_to(&self, page: &mut Page) {
        let quorate_proto::Method { service, name, kind } = self.method.schema;
        let labels = [("grpc_type", kind), ("grpc_service", service), ("grpc_method", name)];
        page.table(&self.table, &labels);

        // Without the zeros, a rate would miss the first error.
        for (&(_, code), count) in CODES.iter().zip(&self.handled) {
            let help = "The number of gRPC calls completed, by status code.";
            let labels = [&labels[..], &[("grpc_code", code)]].concat();
            page.add("grpc_server_handled_total", help, &labels, count.sample());
        }

        if service.starts_with("etcdserverpb.") {
            self.add_etcd_durations(page, name);
        }
    }

    /// Adds the further histograms that etcd has for some of its methods.
    fn add_etcd_durations(&self, page: &mut Page, name: &str) {
        if let Some(&(_, label)) = REQUEST_TYPES.iter().find(|(method, _)| *method == name) {
            for (success, durations) in [("false", &self.failures), ("true", &self.successes)] {
                let help = "The duration of calls on keys, and of grants and revocations.";
                let labels = [("type", label), ("success", success)];
                page.add("etcd_server_request_duration_seconds", help, &labels, durations.sample());
            }
        }

        if let Some(&(_, metric)) = TIMED.iter().find(|(method, _)| *method == name) {
            let help = format!("The duration of successful {name} calls.");
            page.add(metric, &help, &[], self.successes.sample());
        }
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
        // Each pass skips the rest of the current message, and reads the prefix of the next one.
        while let Some(next) = data.get(self.unsent..)
            && let Some((prefix, rest)) = next.split_first_chunk::<PREFIX_BYTES>()
        {
            let [_is_compressed, length @ ..] = *prefix;
            self.counts.table.sent.increment();
            self.unsent = u32::from_be_bytes(length) as usize;
            data = rest;
        }

        self.unsent = self.unsent.saturating_sub(data.len());
    }

    /// Records the code and the duration of the call. Only the first end is recorded.
    pub(crate) fn end(&mut self, code: Code) {
        if self.has_ended {
            return;
        }
        self.has_ended = true;

        let counts = &self.counts;
        counts.handled[code_index(code)].increment();

        let duration = self.begun.elapsed();

        // etcd's alert for slow requests covers all unary methods, and a held lock is no fault.
        if counts.method.is_prompt() || !counts.method.is_unary() {
            counts.table.handling.record(duration);
        }

        if code == Code::Ok {
            counts.successes.record(duration);
        } else {
            counts.failures.record(duration);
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
    use crate::grpc::methods;
    use crate::limits::metered_body::Metered;
    use crate::metrics::ServerMetrics;

    const FIRST: usize = 0;

    thread_local! {
        static TRAFFIC: Arc<ServerMetrics> = Arc::default();
    }

    fn begin(calls: &Calls) -> CallMetrics {
        calls.begin(&methods::all()[FIRST], &HeaderMap::new())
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
        Metered::grpc_response(response, begin(calls), TRAFFIC.with(Arc::clone)).into_body()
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
        CODES
            .iter()
            .zip(&calls.methods[FIRST].handled)
            .map(|((code, _), count)| (*code, count.value()))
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
        let calls = Calls::new(methods::all());
        let data = Ok(Frame::data(Bytes::from_static(b"12345")));
        let mut whole = answer(&calls, vec![data, trailers(Code::Ok)]);

        next(&mut whole);
        assert_eq!(handled(&calls), [(Code::Ok, 0)], "the call is still active");

        next(&mut whole);
        assert_eq!(handled(&calls), [(Code::Ok, 1)]);

        drop(whole);
        assert_eq!(handled(&calls), [(Code::Ok, 1)], "it ends once");
        assert_eq!(TRAFFIC.with(|traffic| traffic.sent_bytes.value()), 5);

        next(&mut answer(&calls, vec![trailers(Code::Unavailable)]));
        assert_eq!(handled(&calls), [(Code::Ok, 1), (Code::Unavailable, 1)]);

        let table = &calls.methods[FIRST].table;
        let (_, durations) = table.handling.buckets();
        assert_eq!(table.started.value(), 2);
        assert_eq!(durations, 2);
    }

    #[test]
    fn messages_are_counted_across_frames() {
        let calls = Calls::new(methods::all());
        let mut call = begin(&calls);
        for frame in [&[0, 0, 0, 0, 0, 0, 0, 0, 0, 8, 0][..], &[0; 6], &[0, 0, 0, 0, 0, 1, 7]] {
            call.on_data(frame);
        }
        assert_eq!(calls.methods[FIRST].table.sent.value(), 3);
    }

    #[test]
    fn a_dropped_call_is_recorded_as_cancelled() {
        let calls = Calls::new(methods::all());
        drop(begin(&calls));
        drop(answer(&calls, vec![trailers(Code::Ok)]));
        assert_eq!(handled(&calls), [(Code::Ok, 0), (Code::Cancelled, 2)]);
    }

    #[test]
    fn a_status_in_the_headers_ends_the_call() {
        let calls = Calls::new(methods::all());
        let rejected = Status::resource_exhausted("").into_http::<()>();
        drop(metered(&calls, rejected));
        assert_eq!(handled(&calls), [(Code::Ok, 0), (Code::ResourceExhausted, 1)]);
    }
}
