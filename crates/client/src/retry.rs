//! The retry policy.
//!
//! **Invariant:** a write is applied at most once. A write with an unknown outcome is retried only
//! with the same sequence number, and only at members that support sessions. Without a session, the
//! result of the first send is final, unless the member rejected its token or is draining.

use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use quorate_proto::ErrorKind;
use tokio::time::{Instant, sleep_until, timeout_at};
use tonic::{Code, ConnectError, Response, Status, Streaming};

use crate::channel::Channel;
use crate::denial::{has_kind, is_denial, is_token_error};
use crate::endpoint::Endpoint;
use crate::error::{Attempt, Error};
use crate::pool::{Pool, SessionSupport, Slot, causes, text, unconnected};
use crate::session::{self, SessionOutcome, Ticket};

/// The initial backoff after all endpoints have failed. It doubles up to [`BACKOFF_MAX`].
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(25);
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(400);

/// The maximum number of attempts at one endpoint while the server rejects the session header's
/// `since` index as too old. Each rejection includes a current index for the next attempt. That
/// attempt is rejected too only if many new clients have caused session evictions in between.
/// The same limit applies to rejected tokens.
const RENEWALS_MAX: u32 = 3;

/// The effect of a request on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The request is safe to retry, because it changes nothing or is idempotent.
    Read,
    /// The request must not be applied twice.
    Write,
}

/// The classification of a failed attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailureKind {
    /// Nothing was sent: the next endpoint may be tried.
    NeverSent,
    /// This member has not executed the request, but another member might.
    TryNext,
    /// The server rejected the request, and that is final.
    Rejected,
    /// The write may have been applied.
    Unknown,
    /// The write may have been applied. A retry with the same sequence number reveals the result.
    RetryInSession,
    /// The write was rejected because its `since` index is too old, and no earlier attempt can have
    /// been applied. It may be retried with a newer index.
    Renew,
}

/// The errors which prove that a write had no effect, even if their status code is ambiguous.
const REJECTIONS: [ErrorKind; 6] = [
    ErrorKind::NoLeader,
    ErrorKind::NoAgreedTime,
    ErrorKind::NotCapable,
    ErrorKind::NotSupportedForLearner,
    ErrorKind::TooManyRequests,
    ErrorKind::NotEnoughStarted,
];

/// The codes with which a failed write may have been applied, or may be applied later.
const AMBIGUOUS: [Code; 7] = [
    Code::Ok,
    Code::Cancelled,
    Code::Unknown,
    Code::DeadlineExceeded,
    Code::Aborted,
    Code::Internal,
    Code::Unavailable,
];

/// The codes of errors that last until a person intervenes, unless they are [`REJECTIONS`]. The
/// last one includes an expired session and a lost reply.
const LASTING: [Code; 4] =
    [Code::InvalidArgument, Code::NotFound, Code::Unimplemented, Code::FailedPrecondition];

/// The metadata with which a member that cannot serve rejects a request before it has any effect.
const DRAINING: &str = "quorate-draining";

/// Classifies a failed attempt.
fn classify(kind: Kind, status: &Status) -> FailureKind {
    if is_connect_error(status) {
        return FailureKind::NeverSent;
    }

    // If the status wraps a source error, the server did not send it: the connection broke.
    let is_local = std::error::Error::source(status).is_some();
    match (kind, is_local) {
        (Kind::Read, true) => FailureKind::TryNext,
        (Kind::Write, true) => FailureKind::Unknown,
        (Kind::Read, false) if status.code() == Code::Unavailable => FailureKind::TryNext,
        (Kind::Read, false) => FailureKind::Rejected,
        (Kind::Write, false) if status.metadata().contains_key(DRAINING) => FailureKind::TryNext,
        (Kind::Write, false) if proves_rejection(status) => FailureKind::Rejected,
        (Kind::Write, false) if AMBIGUOUS.contains(&status.code()) => FailureKind::Unknown,
        (Kind::Write, false) => FailureKind::Rejected,
    }
}

/// Classifies a failed attempt of a write in a session. `may_be_applied` is true if an earlier
/// attempt may have been applied. In that case, a rejection is final only if it comes from a
/// committed log entry.
fn classify_in_session(may_be_applied: bool, status: &Status) -> FailureKind {
    if is_connect_error(status) {
        return FailureKind::NeverSent;
    }

    match session::outcome(status) {
        Some(SessionOutcome::Expired) if may_be_applied => FailureKind::Unknown,
        Some(SessionOutcome::Expired) => FailureKind::Renew,
        Some(SessionOutcome::ReplyLost) => FailureKind::Unknown,
        Some(SessionOutcome::Full) if may_be_applied => FailureKind::RetryInSession,
        Some(SessionOutcome::Full | SessionOutcome::Final) => FailureKind::Rejected,
        // Every member would return the same undecodable reply, so a retry cannot help.
        None if is_undecodable(status) => FailureKind::Unknown,
        None if may_be_applied => FailureKind::RetryInSession,
        None => {
            let failure = classify(Kind::Write, status);
            if failure == FailureKind::Unknown { FailureKind::RetryInSession } else { failure }
        }
    }
}

/// Returns whether the error is one of the [`REJECTIONS`].
fn proves_rejection(status: &Status) -> bool {
    ErrorKind::of(status.message()).is_some_and(|kind| REJECTIONS.contains(&kind))
}

/// Returns whether the client failed to decode the reply, or the server failed to decode the
/// request. These cases cannot be distinguished, because they have the same code and text.
fn is_undecodable(status: &Status) -> bool {
    // tonic keeps only the text of prost's error. `an_undecodable_reply_is_not_retried` checks it.
    status.code() == Code::Internal
        && status.message().starts_with("failed to decode Protobuf message")
}

/// Returns whether no repetition of a write can get past this error.
fn is_lasting(status: &Status) -> bool {
    let is_refused = LASTING.contains(&status.code()) && !proves_rejection(status);
    is_refused || is_denial(status.code(), status.message()) || is_undecodable(status)
}

fn is_connect_error(status: &Status) -> bool {
    causes(status).any(|error| error.is::<ConnectError>())
}

/// The state of one request across its attempts.
struct RetryState<'a> {
    pool: &'a Pool,
    kind: Kind,
    deadline: Instant,
    /// The time for which a member may delay its response to a long poll.
    hold: Duration,
    /// The limit of each step of an attempt, if the request must leave a silent member early.
    attempt_timeout: Option<Duration>,
    /// The sequence number of a write in a session.
    ticket: Option<Ticket>,
    /// True if an earlier attempt of this write may have been applied.
    may_be_applied: bool,
    /// True if this request has discarded a token.
    has_discarded_token: bool,
    /// The failed connection attempts of the current pass over the endpoints.
    unconnected: Vec<Attempt>,
    /// The last retryable error.
    unanswered: Option<Error>,
}

/// A write that keeps its sequence number while its caller repeats it.
pub(crate) struct Write<'a> {
    retry: RetryState<'a>,
}

impl Write<'_> {
    /// Makes one call with the request timeout. A member may answer a long poll after up to `hold`.
    pub(crate) async fn send<T, C: Call<T>>(
        &mut self,
        hold: Duration,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        self.retry.restart(hold);
        self.retry.run(request).await
    }

    /// Returns whether the write may have been applied despite the `error` of its last call, and
    /// another call can still reveal its result.
    pub(crate) fn is_unresolved(&self, error: &Error) -> bool {
        let Error::OutcomeUnknown { code, message, .. } = error else { return false };
        let is_hopeless = is_lasting(&Status::new(*code, message)) || self.retry.is_tls_refused();
        self.retry.may_be_applied && !is_hopeless
    }
}

/// The future of one attempt of a request.
pub(crate) trait Call<T>: Future<Output = Result<Response<T>, Status>> {}

impl<T, F: Future<Output = Result<Response<T>, Status>>> Call<T> for F {}

/// The ways to send a request, which follow the rules in the crate documentation.
impl Pool {
    /// Sends a read to one endpoint after another.
    pub(crate) async fn read<T, C: Call<T>>(
        &self,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        RetryState::new(self, Kind::Read).run(request).await
    }

    /// Sends a write that may be applied any number of times. It needs no session, and is retried
    /// like a read. An endpoint that is silent for `attempt_timeout` is left at once.
    pub(crate) async fn write_idempotent<T, C: Call<T>>(
        &self,
        attempt_timeout: Option<Duration>,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        RetryState { attempt_timeout, ..RetryState::new(self, Kind::Read) }.run(request).await
    }

    /// Sends a write, which is retried only in a session.
    pub(crate) async fn write<T, C: Call<T>>(
        &self,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        self.begin_write().retry.run(request).await
    }

    /// Allocates the sequence number of a write that may need several calls.
    pub(crate) fn begin_write(&self) -> Write<'_> {
        let ticket = self.options.sessions.then(|| self.sessions.ticket());
        Write { retry: RetryState { ticket, ..RetryState::new(self, Kind::Write) } }
    }

    /// Sends a write that the server cannot deduplicate. It is sent at most once.
    pub(crate) async fn write_once<T, C: Call<T>>(
        &self,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        RetryState::new(self, Kind::Write).run(request).await
    }

    /// Sends a request once to one endpoint, which need not be in the pool.
    pub(crate) async fn read_at<T, C: Call<T>>(
        &self,
        endpoint: &Endpoint,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        match self.find(endpoint) {
            Some(slot) => self.read_at_slot(slot, request).await,
            None => self.read_at_slot(&self.discovered(endpoint)?, request).await,
        }
    }

    async fn read_at_slot<T, C: Call<T>>(
        &self,
        slot: &Slot,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        let mut retry = RetryState::new(self, Kind::Read);
        retry.attempt(slot, true, &request).await.unwrap_or_else(|| Err(retry.error()))
    }

    /// Sends an idempotent request to the next endpoint after each `interval`, until one succeeds.
    /// Earlier attempts continue until the request timeout, so a slow member can still answer.
    /// Fails only if access is denied.
    pub(crate) async fn race<T, C: Call<T>>(
        &self,
        interval: Duration,
        request: impl Fn(Channel) -> C,
    ) -> Result<T, Error> {
        let slots = self.order();
        let mut attempts = FuturesUnordered::new();
        // The endpoints whose latest attempt failed because of TLS.
        let mut refused: Vec<Attempt> = Vec::new();
        let mut is_second_round = false;

        loop {
            for slot in &slots {
                attempts.push(self.read_at_slot(slot, &request));
                let next_at = Instant::now() + interval;
                while let Ok(Some(result)) = timeout_at(next_at, attempts.next()).await {
                    let Err(error) = result else { return result };
                    refused.retain(|attempt| Some(&attempt.endpoint) != error.endpoint());
                    if error.is_access_denied() {
                        let Error::NotConnected { attempts } = error else { return Err(error) };
                        refused.extend(attempts);
                    }

                    if refused.len() == slots.len() {
                        if is_second_round {
                            return Err(Error::NotConnected { attempts: refused });
                        }
                        // The failures may concern old connections with replaced certificates.
                        is_second_round = true;
                        refused.clear();
                    }
                }

                sleep_until(next_at).await;
            }
        }
    }
}

/// Returns the first message of a stream. An empty stream is an error that can be retried.
pub(crate) async fn first_message<T>(stream: &mut Streaming<T>) -> Result<T, Status> {
    stream.message().await?.ok_or_else(|| Status::unavailable("the member closed the stream"))
}

impl<'a> RetryState<'a> {
    fn new(pool: &'a Pool, kind: Kind) -> Self {
        Self {
            pool,
            kind,
            deadline: Instant::now() + pool.options.request_timeout,
            hold: Duration::ZERO,
            attempt_timeout: None,
            ticket: None,
            may_be_applied: false,
            has_discarded_token: false,
            unconnected: Vec::new(),
            unanswered: None,
        }
    }

    /// Begins a call with a new deadline. An unknown outcome of an earlier call stays unknown.
    fn restart(&mut self, hold: Duration) {
        self.deadline = Instant::now() + hold + self.pool.options.request_timeout;
        self.hold = hold;
        self.has_discarded_token = false;
        self.unconnected.clear();
    }

    /// Tries one endpoint after another, until the request has a final result or its time is over.
    async fn run<T, C: Call<T>>(&mut self, request: impl Fn(Channel) -> C) -> Result<T, Error> {
        let slots = self.pool.order();
        let deadline = self.deadline;
        let mut backoff = BACKOFF_MIN;

        loop {
            for (position, slot) in slots.iter().enumerate() {
                let is_last = position + 1 == slots.len();
                if let Some(result) = self.attempt(slot, is_last, &request).await {
                    return result;
                }
                if Instant::now() >= deadline {
                    return Err(self.error());
                }
            }

            if self.is_tls_refused() {
                self.unanswered.take_if(|error| !error.is_outcome_unknown());
                return Err(self.error());
            }

            let wake = Instant::now() + backoff;
            // If no endpoint is reachable, fail without waiting for the deadline.
            if self.unanswered.is_none() || wake >= deadline {
                return Err(self.error());
            }

            sleep_until(wake).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
            self.unconnected.clear();
        }
    }

    /// Returns whether TLS has failed at every endpoint in the current pass.
    fn is_tls_refused(&self) -> bool {
        let refusals = self.unconnected.iter().filter(|attempt| attempt.is_tls_failure);
        refusals.count() == self.pool.endpoints().count()
    }

    /// Makes one attempt. Returns `None` if the next endpoint may be tried.
    async fn attempt<T, C: Call<T>>(
        &mut self,
        slot: &Slot,
        is_last: bool,
        request: &impl Fn(Channel) -> C,
    ) -> Option<Result<T, Error>> {
        let started_at = Instant::now();
        let connect = slot.channel(self.pool.options.connect_timeout);
        let connected = timeout_at(self.preparation_deadline(is_last), connect);
        let (mut channel, support) = match connected.await {
            Ok(Ok(connected)) => connected,
            Ok(Err(status)) => return self.not_connected(slot, started_at, text(&status)),
            Err(_) => return self.not_connected(slot, started_at, self.out_of_share(is_last)),
        };

        for _ in 0..RENEWALS_MAX {
            let supports_sessions = match self.prepare(slot, &mut channel, support, is_last).await {
                Ok(supports_sessions) => supports_sessions,
                Err(status) if self.discard_token(slot, &channel, &status) => continue,
                Err(status) => {
                    return self.failed(slot, started_at, &status, classify(Kind::Read, &status));
                }
            };
            if self.may_be_applied && !supports_sessions {
                // This member has no sessions, so it could apply the write a second time.
                return None;
            }

            let numbered = self.ticket.as_mut().filter(|_| supports_sessions);
            let may_retry = self.kind == Kind::Read || numbered.is_some();
            let header = numbered.map(|ticket| ticket.header(&self.pool.sessions));
            let until = self.attempt_deadline(is_last || !may_retry);
            let status = match timeout_at(until, request(channel.for_attempt(header))).await {
                Ok(Ok(response)) => {
                    self.pool.answered(slot);
                    return Some(Ok(response.into_inner()));
                }
                Ok(Err(status)) if self.discard_token(slot, &channel, &status) => continue,
                Ok(Err(status)) => status,
                Err(_) => {
                    slot.forget();
                    return self.unanswered(slot, may_retry);
                }
            };

            let failure = match (self.kind, may_retry) {
                (Kind::Write, true) => classify_in_session(self.may_be_applied, &status),
                (Kind::Read | Kind::Write, _) => classify(self.kind, &status),
            };
            if failure != FailureKind::Renew {
                return self.failed(slot, started_at, &status, failure);
            }

            if let (Some(ticket), Some(index)) =
                (&mut self.ticket, session::index(status.metadata()))
            {
                self.pool.sessions.learn(index);
                ticket.renew();
            }
            self.record_no_answer(slot, &status);
        }

        None
    }

    /// Attaches the token to the channel, and returns whether the request can use a session on it.
    async fn prepare(
        &self,
        slot: &Slot,
        channel: &mut Channel,
        mut support: SessionSupport,
        is_last: bool,
    ) -> Result<bool, Status> {
        if let Some(login) = &self.pool.login {
            let attach = login.attach(channel, &slot.login_lock);
            timeout_at(self.preparation_deadline(is_last), attach).await.map_err(|_| {
                slot.forget();
                Status::unavailable(format!("the login failed: {}", self.out_of_share(is_last)))
            })??;
        }

        // The probe also reveals a silent member or a refused certificate. Once a write without a
        // session is sent, no other endpoint may be tried.
        let needs_probe = self.ticket.is_some() || self.kind == Kind::Write;
        if needs_probe && support == SessionSupport::Unknown {
            let probe = slot.probe(channel.clone(), self.pool.options.connect_timeout);
            let Ok(probed) = timeout_at(self.preparation_deadline(is_last), probe).await else {
                slot.forget();
                return Err(unconnected(&self.out_of_share(is_last)));
            };
            support = probed?;
        }

        let SessionSupport::Present(index) = support else { return Ok(false) };
        self.pool.sessions.learn(index);
        Ok(true)
    }

    /// Discards the token if the member rejected it. Returns whether a new login may help.
    fn discard_token(&mut self, slot: &Slot, channel: &Channel, status: &Status) -> bool {
        // A request to add a user without a name always fails with this error.
        let is_final = self.has_discarded_token && has_kind(status, ErrorKind::UserEmpty);
        let login = self.pool.login.as_ref().filter(|_| is_token_error(status.message()));
        if is_final || !login.is_some_and(|login| login.discard(channel)) {
            return false;
        }

        self.has_discarded_token = true;
        self.record_no_answer(slot, status);
        true
    }

    /// Records a retryable error, unless it would hide the unknown outcome of an earlier attempt.
    fn record_no_answer(&mut self, slot: &Slot, status: &Status) {
        if !self.may_be_applied {
            self.unanswered = Some(Error::NoAnswer {
                endpoint: slot.endpoint.clone(),
                code: status.code(),
                message: text(status),
            });
        }
    }

    /// Returns the deadline of a step before the request, which no member holds. Unless this is the
    /// last endpoint, half of the time is reserved for the other endpoints.
    fn preparation_deadline(&self, is_last: bool) -> Instant {
        let now = Instant::now();
        let left = self.deadline.saturating_duration_since(now);
        let share = if is_last { left } else { left.min(self.pool.options.request_timeout) / 2 };
        now + self.limit(share)
    }

    /// Returns the deadline of one attempt. Unless this is the last endpoint, half of the time left
    /// after `hold` is reserved for the other endpoints.
    fn attempt_deadline(&self, is_last: bool) -> Instant {
        let now = Instant::now();
        let left = self.deadline.saturating_duration_since(now);
        let hold = self.hold.min(left);
        let share = if is_last { left } else { hold + (left - hold) / 2 };
        now + self.limit(share)
    }

    /// Shortens the time of a step to the timeout of an attempt.
    fn limit(&self, time: Duration) -> Duration {
        self.attempt_timeout.map_or(time, |timeout| time.min(timeout))
    }

    /// Handles an attempt that timed out.
    fn unanswered<T>(&mut self, slot: &Slot, may_retry: bool) -> Option<Result<T, Error>> {
        let status = Status::deadline_exceeded(self.out_of_time());
        let failure = match (self.kind, may_retry) {
            (Kind::Read, _) => FailureKind::TryNext,
            (Kind::Write, true) => FailureKind::RetryInSession,
            (Kind::Write, false) => FailureKind::Unknown,
        };
        self.failed(slot, Instant::now(), &status, failure)
    }

    fn failed<T>(
        &mut self,
        slot: &Slot,
        started_at: Instant,
        status: &Status,
        failure: FailureKind,
    ) -> Option<Result<T, Error>> {
        let tls_failure =
            std::error::Error::source(status).and_then(|_| slot.tls_failure(started_at));
        let tls_failure = tls_failure.map(Status::unavailable);
        let status = tls_failure.as_ref().unwrap_or(status);

        // Only a reply from the log settles an earlier attempt, and a denial hides that reply.
        let is_unsettled = is_denial(status.code(), status.message())
            || (failure == FailureKind::Rejected && session::outcome(status).is_none());
        if self.may_be_applied && is_unsettled {
            return Some(Err(outcome_unknown(slot, status)));
        }

        match failure {
            FailureKind::NeverSent => self.not_connected(slot, started_at, text(status)),
            FailureKind::TryNext if tls_failure.is_some() => {
                self.not_connected(slot, started_at, text(status))
            }
            FailureKind::TryNext | FailureKind::Renew => {
                self.record_no_answer(slot, status);
                None
            }
            FailureKind::RetryInSession => {
                self.may_be_applied = true;
                self.unanswered = Some(outcome_unknown(slot, status));
                None
            }
            FailureKind::Rejected => {
                self.pool.answered(slot);
                Some(Err(Error::Rejected {
                    endpoint: slot.endpoint.clone(),
                    code: status.code(),
                    message: text(status),
                    cause: cause(status),
                }))
            }
            FailureKind::Unknown => Some(Err(outcome_unknown(slot, status))),
        }
    }

    fn not_connected<T>(&mut self, slot: &Slot, started_at: Instant, cause: String) -> Option<T> {
        let tls_failure = slot.tls_failure(started_at);
        let is_tls_failure = tls_failure.is_some();
        let cause = tls_failure.unwrap_or(cause);
        self.unconnected.push(Attempt { endpoint: slot.endpoint.clone(), cause, is_tls_failure });
        None
    }

    fn out_of_time(&self) -> String {
        format!("no answer within {:?}", self.limit(self.hold + self.pool.options.request_timeout))
    }

    /// Describes a step that has reached its [`Self::preparation_deadline`].
    fn out_of_share(&self, is_last: bool) -> String {
        if is_last || self.attempt_timeout.is_some() {
            return self.out_of_time();
        }
        format!("no answer within its share of {:?}", self.pool.options.request_timeout)
    }

    /// Returns the error of a call that has no final result.
    fn error(&self) -> Error {
        let not_connected = || Error::NotConnected { attempts: self.unconnected.clone() };
        self.unanswered.clone().unwrap_or_else(not_connected)
    }
}

fn outcome_unknown(slot: &Slot, status: &Status) -> Error {
    Error::OutcomeUnknown {
        endpoint: slot.endpoint.clone(),
        code: status.code(),
        message: text(status),
    }
}

/// Returns the details that quorate sends beside one of etcd's texts.
fn cause(status: &Status) -> Option<String> {
    let cause = status.metadata().get("quorate-cause")?;
    cause.to_str().ok().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the status that the transport creates when a connection breaks.
    fn broken() -> Status {
        let error = std::io::Error::from(std::io::ErrorKind::ConnectionReset);
        let mut status = Status::unknown("transport error");
        status.set_source(std::sync::Arc::new(error));
        status
    }

    /// Returns the status that the transport creates when it cannot connect.
    fn unconnected() -> Status {
        super::unconnected("connection refused")
    }

    #[test]
    fn reads_are_retried_if_another_member_may_help() {
        let classify = |status| classify(Kind::Read, &status);
        assert_eq!(
            classify(Status::unavailable("etcdserver: leader changed")),
            FailureKind::TryNext
        );
        assert_eq!(classify(broken()), FailureKind::TryNext);
        assert_eq!(classify(unconnected()), FailureKind::NeverSent);

        let compacted = "etcdserver: mvcc: required revision has been compacted";
        assert_eq!(classify(Status::out_of_range(compacted)), FailureKind::Rejected);
    }

    #[test]
    fn writes_are_retried_only_if_nothing_was_sent() {
        let classify = |status| classify(Kind::Write, &status);
        assert_eq!(classify(unconnected()), FailureKind::NeverSent);
        assert_eq!(classify(broken()), FailureKind::Unknown);
        assert_eq!(
            classify(Status::unavailable("etcdserver: leader changed")),
            FailureKind::Unknown
        );
        assert_eq!(
            classify(Status::unavailable("etcdserver: request timed out")),
            FailureKind::Unknown
        );
        assert_eq!(classify(Status::deadline_exceeded("context deadline")), FailureKind::Unknown);
        assert_eq!(classify(Status::unknown("raft: stopped")), FailureKind::Unknown);
    }

    /// Returns an error that comes from a committed log entry and has this session outcome.
    fn session_status(outcome: &'static str) -> Status {
        let mut status = Status::failed_precondition("quorate: session");
        let outcome = tonic::metadata::MetadataValue::from_static(outcome);
        status.metadata_mut().insert("quorate-session", outcome);
        status
    }

    #[test]
    fn session_writes_are_retried_until_the_result_is_final() {
        for may_be_applied in [false, true] {
            let classify = |status| classify_in_session(may_be_applied, &status);
            assert_eq!(classify(unconnected()), FailureKind::NeverSent);
            assert_eq!(classify(broken()), FailureKind::RetryInSession);
            assert_eq!(
                classify(Status::unavailable("etcdserver: leader changed")),
                FailureKind::RetryInSession
            );
            assert_eq!(classify(session_status("decided")), FailureKind::Rejected);
            assert_eq!(classify(session_status("went-back")), FailureKind::Rejected);
            assert_eq!(classify(session_status("reply-too-large")), FailureKind::Unknown);
        }

        // A busy member rejects a write without proposing it, so an earlier attempt may still have
        // been applied.
        let busy = || Status::unknown("etcdserver: too many requests");
        assert_eq!(classify_in_session(false, &busy()), FailureKind::Rejected);
        assert_eq!(classify_in_session(true, &busy()), FailureKind::RetryInSession);

        assert_eq!(classify_in_session(false, &session_status("full")), FailureKind::Rejected);
        assert_eq!(classify_in_session(true, &session_status("full")), FailureKind::RetryInSession);
        assert_eq!(classify_in_session(false, &session_status("expired")), FailureKind::Renew);
        assert_eq!(classify_in_session(true, &session_status("expired")), FailureKind::Unknown);
    }

    #[test]
    fn a_write_is_not_repeated_after_a_lasting_error() {
        for status in [
            session_status("expired"),
            session_status("reply-too-large"),
            Status::failed_precondition("quorate: finalize the upgrade"),
            Status::invalid_argument("quorate: the time for the acknowledgement is too long"),
            Status::permission_denied("etcdserver: permission denied"),
        ] {
            assert!(is_lasting(&status), "{status}");
        }

        for status in [
            broken(),
            Status::deadline_exceeded("no answer within 5s"),
            Status::resource_exhausted("etcdserver: too many requests"),
            Status::failed_precondition("etcdserver: rpc not supported for learner"),
        ] {
            assert!(!is_lasting(&status), "{status}");
        }
    }

    #[test]
    fn a_rejected_write_has_a_known_outcome() {
        let classify = |status| classify(Kind::Write, &status);
        assert_eq!(classify(Status::invalid_argument("etcdserver: key")), FailureKind::Rejected);
        assert_eq!(
            classify(Status::resource_exhausted("etcdserver: space")),
            FailureKind::Rejected
        );
        assert_eq!(classify(Status::unavailable("etcdserver: no leader")), FailureKind::Rejected);
        assert_eq!(
            classify(Status::unknown("etcdserver: too many requests")),
            FailureKind::Rejected
        );
    }
}
