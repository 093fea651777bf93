//! The log of slow requests (docs/operating/operations.md).
//!
//! A request's task has a [`Trace`], to which the code that serves it adds keys and durations.
//! Outside a traced request, those functions do nothing. Dropping the trace writes the line, so a
//! request has at most one line, however it ends.
//!
//! **Invariants:** the trace of a fast request neither allocates nor locks. It never holds a value.

use std::cell::RefCell;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::FutureExt;
use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Body;
use quorate_auth::TOPIC_PREFIX;
use quorate_node::Stages;
use quorate_proto::etcdserverpb::{TxnRequest, request_op};
use quorate_tls::RemoteAddress;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::calls::code_name;

/// The maximum number of logged bytes of a path or a key.
const PREFIX_BYTES: usize = 96;

/// The rate limit: at most `LINES_MAX` lines in each `WINDOW`.
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

tokio::task_local! {
    static TRACE: RefCell<Option<Trace>>;
}

/// The threshold and the rate limit of a member.
#[derive(Debug)]
pub(crate) struct SlowLog {
    threshold: Duration,
    limiter: Mutex<Limiter>,
}

impl SlowLog {
    pub(crate) fn new(threshold: Duration) -> Arc<Self> {
        Arc::new(Self { threshold, limiter: Mutex::default() })
    }

    /// Starts the trace of a request whose headers have just arrived.
    pub(crate) fn begin<B>(
        self: &Arc<Self>,
        request: &Request<B>,
        client: Option<RemoteAddress>,
    ) -> Trace {
        Trace {
            log: self.clone(),
            begun: Instant::now(),
            method: request.method().clone(),
            path: Prefix::of(request.uri().path().as_bytes()),
            client,
            first_key: None,
            is_topic: false,
            keys: 0,
            parts: [Duration::ZERO; 3],
            parts_ended: None,
            outcome: Outcome::Grpc(Code::Cancelled),
        }
    }

    /// Returns the number of slow requests, including those without a line.
    pub(crate) fn total(&self) -> u64 {
        self.limiter().total
    }

    fn limiter(&self) -> MutexGuard<'_, Limiter> {
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A part of a request's duration, as in [`Stages`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Leader,
    Log,
    Apply,
}

/// The measurements of one request. Without a response, the request was cancelled.
#[derive(Debug)]
pub(crate) struct Trace {
    log: Arc<SlowLog>,
    begun: Instant,
    method: Method,
    path: Prefix,
    client: Option<RemoteAddress>,
    /// The first key and the end of its range.
    first_key: Option<(Prefix, Prefix)>,
    /// True if that key is the name of a topic.
    is_topic: bool,
    keys: usize,
    parts: [Duration; 3],
    parts_ended: Option<Instant>,
    outcome: Outcome,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    Grpc(Code),
    Http(StatusCode),
    /// The request is never logged.
    Exempt,
}

impl Outcome {
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Self::Grpc(code) => Some(code_name(*code)),
            Self::Http(status) => Some(status.as_str()),
            Self::Exempt => None,
        }
    }

    pub(crate) fn of<B>(response: &Response<B>) -> Self {
        let header = |name| response.headers().get(name).map(HeaderValue::as_bytes);
        if header(CONTENT_TYPE) != Some(b"application/grpc") {
            return Self::Http(response.status());
        }
        // A unary call that fails has its status in the headers.
        Self::Grpc(header(Status::GRPC_STATUS).map_or(Code::Ok, Code::from_bytes))
    }
}

impl Trace {
    fn maybe_log(&self) {
        let now = Instant::now();
        let total = now - self.begun;
        if total <= self.log.threshold {
            return;
        }
        let Some(result) = self.outcome.name() else { return };
        let Some(suppressed) = self.log.limiter().admit(now) else { return };
        let [leader, log, apply] = self.parts;
        let reply = self.parts_ended.map_or(Duration::ZERO, |ended| now - ended);
        let millis = |time: Duration| time.as_micros() as f64 / 1e3;
        let range_end = self.first_key.as_ref().map(|(_, end)| end).filter(|end| end.length > 0);
        tracing::warn!(
            method = %Prefix::of(self.method.as_str().as_bytes()),
            call = %self.path,
            key = self.first_key.as_ref().map(|(key, _)| display(key)),
            range_end = range_end.map(display),
            keys = self.keys,
            client = self.client.map(display),
            %result,
            total_ms = millis(total),
            leader_ms = millis(leader),
            log_ms = millis(log),
            apply_ms = millis(apply),
            reply_ms = millis(reply),
            other_ms = millis(total.saturating_sub(leader + log + apply + reply)),
            suppressed,
            "slow request"
        );
    }

    fn add_key(&mut self, key: &[u8], range_end: &[u8]) {
        self.first_key.get_or_insert_with(|| (Prefix::of(key), Prefix::of(range_end)));
        self.keys += 1;
    }

    fn add_txn(&mut self, txn: &TxnRequest) {
        use request_op::Request::{RequestDeleteRange, RequestPut, RequestRange, RequestTxn};
        for operation in txn.success.iter().chain(&txn.failure) {
            match &operation.request {
                Some(RequestRange(range)) => self.add_key(&range.key, &range.range_end),
                Some(RequestDeleteRange(range)) => self.add_key(&range.key, &range.range_end),
                Some(RequestPut(put)) => self.add_key(&put.key, &[]),
                Some(RequestTxn(inner)) => self.add_txn(inner),
                None => {}
            }
        }
        for compare in &txn.compare {
            self.add_key(&compare.key, &compare.range_end);
        }
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        self.maybe_log();
    }
}

/// Awaits a response with `trace` as the current trace. The trace ends with the response's body.
pub(crate) fn traced<B: Body, E>(
    trace: Option<Trace>,
    response: impl Future<Output = Result<Response<B>, E>>,
) -> impl Future<Output = Result<Response<impl Body<Data = B::Data, Error = B::Error>>, E>> {
    let respond = |response: Response<B>| {
        update(|trace| trace.outcome = Outcome::of(&response));
        let trace = TRACE.with(RefCell::take);
        // This adapter only owns the trace. Unlike others, it preserves the body's length.
        response.map(|body| {
            body.map_err(move |error| {
                let _owned = &trace;
                error
            })
        })
    };
    // If this future is dropped, tokio drops `response` within the scope, so its guards report.
    TRACE.scope(RefCell::new(trace), response.map(move |response| response.map(respond)))
}

fn update(change: impl FnOnce(&mut Trace)) {
    TRACE.try_with(|trace| trace.borrow_mut().as_mut().map(change)).ok();
}

/// Excludes the current request from the log.
pub(crate) fn exempt() {
    update(|trace| trace.outcome = Outcome::Exempt);
    TRACE.try_with(RefCell::take).ok();
}

/// Records a key or a range, unless an earlier step of the request has recorded one.
pub(crate) fn record_key(key: &[u8], range_end: &[u8]) {
    update(|trace| {
        if trace.keys == 0 {
            trace.add_key(key, range_end);
        }
    });
}

/// Records a topic, like [`record_key`].
pub(crate) fn record_topic(topic: &str) {
    record_key(topic.as_bytes(), &[]);
    update(|trace| trace.is_topic = true);
}

/// Records the keys of a transaction, like [`record_key`].
pub(crate) fn record_txn(txn: &TxnRequest) {
    update(|trace| {
        if trace.keys == 0 {
            trace.add_txn(txn);
        }
    });
}

/// Passes the start of the current request's first key to `read`, if the request has one. A topic
/// has the key of its permissions.
pub(crate) fn with_key(read: impl FnOnce(&[u8])) {
    update(|trace| {
        if let Some((key, _)) = &trace.first_key {
            let key = &key.bytes[..key.length.min(PREFIX_BYTES)];
            if trace.is_topic {
                read(&[TOPIC_PREFIX.as_bytes(), key, b"/"].concat())
            } else {
                read(key)
            }
        }
    });
}

/// Adds the stages of a proposal or a read index.
pub(crate) fn record_stages(stages: Stages) {
    update(|trace| {
        trace.parts[Part::Leader as usize] += stages.leader;
        trace.parts[Part::Log as usize] += stages.log;
        trace.parts[Part::Apply as usize] += stages.apply;
        trace.parts_ended = Some(stages.ended);
    });
}

/// A guard that adds its lifetime to one part of the current request.
#[derive(Debug)]
pub(crate) struct Span(Part, Instant);

impl Span {
    pub(crate) fn of(part: Part) -> Self {
        Self(part, Instant::now())
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.1.elapsed()
    }
}

impl Drop for Span {
    fn drop(&mut self) {
        update(|trace| {
            let now = Instant::now();
            trace.parts[self.0 as usize] += now - self.1;
            trace.parts_ended = Some(now);
        });
    }
}

/// A copy of the first bytes of a client's input.
#[derive(Debug)]
struct Prefix {
    bytes: [u8; PREFIX_BYTES],
    /// The length of the whole input.
    length: usize,
}

impl Prefix {
    fn of(input: &[u8]) -> Self {
        let (mut bytes, kept) = ([0; PREFIX_BYTES], input.len().min(PREFIX_BYTES));
        bytes[..kept].copy_from_slice(&input[..kept]);
        Self { bytes, length: input.len() }
    }
}

impl fmt::Display for Prefix {
    /// Escapes even spaces, so that a client can forge neither a line nor a field.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.bytes[..self.length.min(PREFIX_BYTES)].escape_ascii().to_string();
        let ellipsis = if PREFIX_BYTES < self.length { "..." } else { "" };
        write!(f, "{}{ellipsis}", text.replace(' ', r"\x20"))
    }
}

#[derive(Debug, Default)]
struct Limiter {
    window_began: Option<Instant>,
    lines: u32,
    suppressed: u64,
    total: u64,
}

impl Limiter {
    /// Counts a slow request. If it may be logged, returns the number of lines suppressed before.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        self.total += 1;
        if self.window_began.is_none_or(|began| WINDOW <= now - began) {
            (self.window_began, self.lines) = (Some(now), 0);
        }
        if self.lines == LINES_MAX {
            self.suppressed += 1;
            return None;
        }
        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}
