//! The keys and the durations of one call, for the log of slow requests and for `quorate top`.
//!
//! Only a *prompt* call is measured: one that is not a probe or a stream, and waits for no other
//! client. For any other call, these methods do nothing.
//!
//! **Invariant:** a call has at most one line in the log, however it ends. Its [`TraceGuard`]
//! writes that line, so a clone of the measurements cannot delay it.

use std::sync::Arc;
use std::time::Duration;

use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Body;
use parking_lot::Mutex;
use quorate_net::RemoteAddress;
use quorate_node::internal::Stages;
use quorate_proto::etcdserverpb::TxnRequest;
use quorate_state::Subject;
use quorate_store::Write;
use tokio::time::Instant;

use crate::requests::keys::Keys;
use crate::requests::slow::{Outcome, Part, SlowLog, Trace};

/// The handle through which the steps of a call record its keys and durations.
#[derive(Clone, Debug)]
pub(crate) struct Measurements {
    /// The state of a prompt call. Only the call's own task locks it, so it is never contended.
    state: Option<Arc<Mutex<State>>>,
}

#[derive(Debug, Default)]
struct State {
    keys: Keys,
    /// The trace, from its beginning until it is written or discarded.
    trace: Option<Trace>,
    /// True if the call has turned out to wait for other clients.
    is_waiting: bool,
}

impl Measurements {
    /// The measurements of work that is not measured.
    pub(crate) const NONE: Self = Self { state: None };

    /// Creates the measurements of a call. They allocate only if the call is prompt.
    pub(crate) fn new(is_prompt: bool) -> Self {
        if is_prompt { Self { state: Some(Arc::default()) } } else { Self::NONE }
    }

    /// Starts the trace of a request whose headers have just arrived.
    ///
    /// The guard must outlive the handler's future. If the call is cancelled, the spans in that
    /// future then report before the line is written.
    pub(crate) fn begin_trace<B>(
        &self,
        log: &Arc<SlowLog>,
        request: &Request<B>,
        client: RemoteAddress,
    ) -> TraceGuard {
        self.update(|state| state.trace = Some(log.begin(request, client)));
        TraceGuard { measurements: self.clone() }
    }

    /// Excludes the call from the log of slow requests. The load still includes it.
    pub(crate) fn discard_trace(&self) {
        self.update(|state| state.trace = None);
    }

    /// Excludes a call that waits for other clients from both the log and the load.
    pub(crate) fn on_waiting(&self) {
        self.update(|state| *state = State { is_waiting: true, ..State::default() });
    }

    /// Records a key or a range, unless an earlier step of the call has recorded one.
    pub(crate) fn record_key(&self, key: &[u8], range_end: &[u8]) {
        self.record_keys(|keys| keys.add(key, range_end));
    }

    /// Records a topic, like [`Self::record_key`].
    fn record_topic(&self, topic: &str) {
        self.record_keys(|keys| keys.add_topic(topic));
    }

    /// Records the keys of a transaction, like [`Self::record_key`].
    pub(crate) fn record_txn(&self, txn: &TxnRequest) {
        self.record_keys(|keys| keys.add_txn(txn));
    }

    /// Records the keys and the topics of a write, like [`Self::record_key`].
    pub(super) fn record_subject(&self, subject: Subject<'_>) {
        match subject {
            Subject::Keys(write) | Subject::LeasedKeys(write) => match write {
                Write::Put(put) => self.record_key(&put.key, &[]),
                Write::DeleteRange(range) => self.record_key(&range.key, &range.range_end),
                Write::Increment(increment) => self.record_key(&increment.key, &[]),
                Write::Txn(txn) => self.record_txn(txn),
            },
            Subject::KeysAndTopics(request) => self.record_keys(|keys| keys.add_transact(request)),
            Subject::Topic(name, _) => self.record_topic(name),
            Subject::History
            | Subject::EmptyLease(_)
            | Subject::Leases
            | Subject::DueMessages
            | Subject::Users
            | Subject::Member => {}
        }
    }

    /// Passes the start of the first key to `read`, if the call has recorded one.
    pub(super) fn with_first_key(&self, read: impl FnOnce(&[u8])) {
        self.update(|state| {
            if let Some(key) = state.keys.first_key() {
                read(&key);
            }
        });
    }

    /// Adds the stages of a proposal or a read index.
    pub(super) fn record_stages(&self, stages: Stages) {
        self.update_trace(|trace| trace.add_stages(stages));
    }

    /// Returns a guard that adds its lifetime to one part of the call's duration.
    pub(crate) fn span(&self, part: Part) -> Span<'_> {
        Span { measurements: self, part, begun: Instant::now() }
    }

    fn record_keys(&self, add: impl FnOnce(&mut Keys)) {
        self.update(|state| {
            if !state.is_waiting && state.keys.count() == 0 {
                add(&mut state.keys);
            }
        });
    }

    fn update_trace(&self, change: impl FnOnce(&mut Trace)) {
        self.update(|state| {
            if let Some(trace) = &mut state.trace {
                change(trace);
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        if let Some(state) = &self.state {
            change(&mut state.lock());
        }
    }
}

/// A guard that adds its lifetime to one part of a call's duration.
#[derive(Debug)]
pub(crate) struct Span<'a> {
    measurements: &'a Measurements,
    part: Part,
    begun: Instant,
}

impl Span<'_> {
    pub(crate) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }
}

impl Drop for Span<'_> {
    fn drop(&mut self) {
        self.measurements.update_trace(|trace| trace.add_part(self.part, self.begun));
    }
}

/// A guard that ends a trace, and logs the call if it was slow. If it is dropped without a
/// response, the call was cancelled.
#[derive(Debug)]
pub(crate) struct TraceGuard {
    measurements: Measurements,
}

impl TraceGuard {
    /// Records the outcome of the call, and ends the trace together with the response's body.
    pub(crate) fn attach<B: Body>(
        self,
        response: Response<B>,
    ) -> Response<impl Body<Data = B::Data, Error = B::Error>> {
        self.measurements.update_trace(|trace| trace.set_outcome(Outcome::of(&response)));

        // This adapter only owns the guard. Unlike others, it preserves the body's length.
        response.map(|body| {
            body.map_err(move |error| {
                let _owned = &self;
                error
            })
        })
    }
}

impl Drop for TraceGuard {
    fn drop(&mut self) {
        self.measurements.update(|state| {
            if let Some(trace) = state.trace.take() {
                trace.end(&state.keys);
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const THRESHOLD: Duration = Duration::from_secs(1);

    /// Begins a call, and lets it become slow.
    async fn slow_call(log: &Arc<SlowLog>) -> (Measurements, TraceGuard) {
        let measurements = Measurements::new(true);
        let guard = measurements.begin_trace(log, &Request::new(()), RemoteAddress::Unix(1));
        advance(2 * THRESHOLD).await;
        (measurements, guard)
    }

    fn first_key(measurements: &Measurements) -> Option<Vec<u8>> {
        let mut first = None;
        measurements.with_first_key(|key| first = Some(key.to_vec()));
        first
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_is_logged_once_at_the_end_of_its_body_although_a_clone_lives() {
        let log = SlowLog::new(THRESHOLD);
        let (measurements, guard) = slow_call(&log).await;

        let response = guard.attach(Response::new(String::new()));
        assert_eq!(log.total(), 0);

        drop(response);
        assert_eq!(log.total(), 1);

        drop(measurements);
        assert_eq!(log.total(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_call_without_a_trace_keeps_its_first_key() {
        let log = SlowLog::new(THRESHOLD);
        let (measurements, guard) = slow_call(&log).await;

        measurements.discard_trace();
        measurements.record_key(b"first", b"");
        measurements.record_key(b"second", b"");
        drop(guard);

        assert_eq!(log.total(), 0);
        assert_eq!(first_key(&measurements), Some(b"first".to_vec()));
    }

    #[tokio::test(start_paused = true)]
    async fn a_waiting_call_has_neither_a_line_nor_a_key() {
        let log = SlowLog::new(THRESHOLD);
        let (measurements, guard) = slow_call(&log).await;

        measurements.on_waiting();
        measurements.record_topic("jobs");
        drop(guard);

        assert_eq!(log.total(), 0);
        assert_eq!(first_key(&measurements), None);
    }
}
