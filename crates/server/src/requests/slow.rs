//! The log of slow requests (docs/recovering/troubleshooting.md#slow-requests).
//!
//! The code that serves a request adds durations to its [`Trace`]. Ending the trace writes the
//! line, if the request was slow.
//!
//! **Invariant:** a fast request does not lock the log.
//!
//! Streams, probes, and calls that wait for a lock or a message are not logged, because they last
//! long by design. In a line, `result` is the gRPC code or the HTTP status, and `Canceled` means
//! that the client stopped waiting. `suppressed` counts the lines that the rate limit has omitted.

use std::sync::Arc;
use std::time::Duration;

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use quorate_node::internal::Stages;
use quorate_node::internal::metrics::Histogram;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::keys::{Keys, Prefix};
use crate::metrics::calls::code_name;

/// The rate limit: at most `LINES_MAX` lines in each `WINDOW`.
const LINES_MAX: u32 = 10;
const WINDOW: Duration = Duration::from_secs(1);

/// The threshold and the rate limit of a member.
#[derive(Debug)]
pub(crate) struct SlowLog {
    threshold: Duration,
    limiter: Mutex<Limiter>,
    /// The durations of all traced requests, for the member's figures.
    pub(crate) durations: Histogram,
}

impl SlowLog {
    pub(crate) fn new(threshold: Duration) -> Arc<Self> {
        // Steps of a quarter keep the error of a percentile small, from 0.1 ms to over a minute.
        let first = Duration::from_micros(100);
        let bounds = std::iter::successors(Some(first), |bound| Some(*bound * 5 / 4));
        let durations = Histogram::new(bounds.take(62));

        Arc::new(Self { threshold, limiter: Mutex::default(), durations })
    }

    /// Starts the trace of a request whose headers have just arrived.
    pub(crate) fn begin<B>(self: &Arc<Self>, request: &Request<B>, client: RemoteAddress) -> Trace {
        Trace {
            log: self.clone(),
            begun: Instant::now(),
            method: request.method().clone(),
            path: Prefix::of(request.uri().path().as_bytes()),
            client,
            parts: Parts::default(),
            outcome: Outcome::Grpc(Code::Cancelled),
        }
    }

    /// Returns the number of slow requests, including those without a line.
    pub(crate) fn total(&self) -> u64 {
        self.limiter.lock().total
    }
}

/// A part of a request's duration, as in [`Stages`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Leader,
    Log,
    Apply,
}

/// The time that a request has spent in each [`Part`].
#[derive(Debug, Default)]
struct Parts {
    leader: Duration,
    log: Duration,
    apply: Duration,
    /// The end of the latest part. The time after it belongs to the reply.
    ended: Option<Instant>,
}

/// The result with which a response begins.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    Grpc(Code),
    Http(StatusCode),
}

impl Outcome {
    pub(crate) fn of<B>(response: &Response<B>) -> Self {
        let header = |name| response.headers().get(name).map(HeaderValue::as_bytes);
        if header(CONTENT_TYPE) != Some(b"application/grpc") {
            return Self::Http(response.status());
        }

        // A unary call that fails has its status in the headers.
        Self::Grpc(header(Status::GRPC_STATUS).map_or(Code::Ok, Code::from_bytes))
    }

    /// Returns the name of the gRPC code, or the number of the HTTP status.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Grpc(code) => code_name(*code),
            Self::Http(status) => status.as_str(),
        }
    }
}

/// The durations of one request. Until it has an outcome, the request is treated as cancelled.
#[derive(Debug)]
pub(crate) struct Trace {
    log: Arc<SlowLog>,
    begun: Instant,
    method: Method,
    path: Prefix,
    client: RemoteAddress,
    parts: Parts,
    outcome: Outcome,
}

impl Trace {
    /// Adds the stages of a proposal or a read index.
    pub(crate) fn add_stages(&mut self, stages: Stages) {
        self.parts.leader += stages.leader;
        self.parts.log += stages.log;
        self.parts.apply += stages.apply;
        self.parts.ended = Some(stages.ended);
    }

    /// Adds the time since `begun` to one part.
    pub(crate) fn add_part(&mut self, part: Part, begun: Instant) {
        let sum = match part {
            Part::Leader => &mut self.parts.leader,
            Part::Log => &mut self.parts.log,
            Part::Apply => &mut self.parts.apply,
        };

        let now = Instant::now();
        *sum += now - begun;
        self.parts.ended = Some(now);
    }

    pub(crate) fn set_outcome(&mut self, outcome: Outcome) {
        self.outcome = outcome;
    }

    /// Logs the request with its `keys`, if it was slow and the rate limit allows another line.
    pub(crate) fn end(self, keys: &Keys) {
        let now = Instant::now();
        let total = now - self.begun;
        self.log.durations.record(total);
        if total <= self.log.threshold {
            return;
        }
        let Some(suppressed) = self.log.limiter.lock().admit(now) else { return };

        // The time after the last measured part belongs to the reply.
        let Parts { leader, log, apply, ended } = self.parts;
        let reply = ended.map_or(Duration::ZERO, |ended| now - ended);
        let other = total.saturating_sub(leader + log + apply + reply);

        let key = keys.first.as_ref().map(|first| &first.key);
        let range_end = keys.first.as_ref().and_then(|first| first.range_end.as_ref());

        tracing::warn!(
            method = %Prefix::of(self.method.as_str().as_bytes()),
            call = %self.path,
            key = key.map(display),
            range_end = range_end.map(display),
            keys = keys.count(),
            client = %self.client,
            result = %self.outcome.name(),
            total_ms = millis(total),
            leader_ms = millis(leader),
            log_ms = millis(log),
            apply_ms = millis(apply),
            reply_ms = millis(reply),
            other_ms = millis(other),
            suppressed,
            "slow request"
        );
    }
}

/// Returns a duration in milliseconds, with three decimals.
fn millis(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1e3
}

/// The state of the rate limit.
#[derive(Debug, Default)]
struct Limiter {
    window_began: Option<Instant>,
    /// The number of lines in the current window.
    lines: u32,
    /// The number of slow requests since the last line.
    suppressed: u64,
    total: u64,
}

impl Limiter {
    /// Counts a slow request. If it may be logged, returns the number of lines suppressed before.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        self.total += 1;

        if self.window_began.is_none_or(|began| now - began >= WINDOW) {
            self.window_began = Some(now);
            self.lines = 0;
        }

        if self.lines == LINES_MAX {
            self.suppressed += 1;
            return None;
        }

        self.lines += 1;
        Some(std::mem::take(&mut self.suppressed))
    }
}
