//! The path of a write, in the order of this file:
//!
//! 1. `propose` turns the request into an entry, and the entry's reply into the response.
//! 2. `propose_for_caller` checks the caller. [`Retries`] decides whether it makes another attempt.
//! 3. `propose_with_space` waits while the entry is delayed for lack of space.
//! 4. `try_propose` waits for the entry's [admission], and holds its charges.
//! 5. `submit` passes the entry to the node, and waits until it is applied.

use quorate_replica::sessions::RequestHeader;
use quorate_replica::{Release, Version};
use quorate_state::retry::{Attempt, NextStep, Retries};
use quorate_state::space::WAIT_MAX;
use quorate_state::{Entry, Principal, Reply, Request};
use tokio::sync::SetOnce;
use tokio::time::{Instant, timeout_at};

use super::measurements::Measurements;
use super::space::writes::while_delayed;
use super::{Call, LocalMember, admission};
use crate::common::Error;
use crate::common::duration::millis;

/// The size of the saved reply that each request in a session may receive. Its memory is prepaid.
const SAVED_BYTES_PREPAID: u64 = 128;

/// The error for a retry whose saved reply needs more memory than the member can provide.
const SAVED_REPLY_TOO_LARGE: &str = "quorate: the request was applied, but its reply does not fit \
                                     into the member's free memory; retry at another member";

/// The signal that a write is no longer wanted, although its outcome is still needed.
pub(crate) type Cancellation = SetOnce<()>;

/// The fields of an [`Entry`] that describe its new leases.
#[derive(Clone, Copy, Default)]
struct NewLeases {
    start_ms: Option<u64>,
    exact_ttl: Option<i64>,
    seed: Option<u64>,
}

impl Call {
    /// Proposes a request and waits until it is applied. In a session, the request is applied at
    /// most once across retries. The caller is checked now, and again in apply. A take needs
    /// [`Self::propose_take`] instead.
    ///
    /// Dropping the future abandons the request, as in [`quorate_node::Node::propose`].
    pub(crate) fn propose<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
    ) -> impl Future<Output = Result<R::Response, Error>> {
        self.propose_cancellable(session, request, None)
    }

    /// Like [`Self::propose`]. A cancelled request is abandoned, but still returns its response if
    /// it is applied.
    pub(crate) fn propose_cancellable<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
        cancellation: Option<&Cancellation>,
    ) -> impl Future<Output = Result<R::Response, Error>> {
        self.propose_request(session, request, NewLeases::default(), cancellation)
    }

    /// Like [`Self::propose`], for a request that creates a lease with a generated id. The request
    /// has the raised time to live, and `exact_ttl` is the one that the client has asked for.
    ///
    /// The lease gets a deadline, unless the cluster has an older version or no agreed time.
    pub(crate) async fn propose_with_deadline<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
        exact_ttl: i64,
    ) -> Result<R::Response, Error> {
        let start_ms = self.lease_start_ms().await?;

        let is_exact = self.has_release(Release::V0_6).await? && 0 < exact_ttl;
        let leases = NewLeases { start_ms, exact_ttl: is_exact.then_some(exact_ttl), seed: None };
        self.propose_request(session, request, leases, None).await
    }

    /// Like [`Self::propose`], for a transaction whose operations have times to live. The ids of
    /// their leases follow from the `seed`.
    pub(crate) async fn propose_with_leases<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
        seed: u64,
    ) -> Result<R::Response, Error> {
        let start_ms = self.lease_start_ms().await?;

        let leases = NewLeases { start_ms, exact_ttl: None, seed: Some(seed) };
        self.propose_request(session, request, leases, None).await
    }

    /// Returns the time from which the deadline of a new lease counts, if it can have one.
    async fn lease_start_ms(&self) -> Result<Option<u64>, Error> {
        let has_deadlines = self.has_release(Release::V0_5).await?;
        Ok(self.member.clock.now().filter(|_| has_deadlines).map(millis))
    }

    /// Returns whether the cluster version has `release`, for a request that also works without it.
    pub(crate) async fn has_release(&self, release: Release) -> Result<bool, Error> {
        // A starting member knows neither the time nor the version.
        let member = &self.member;
        member.in_time(member.lifecycle.has_time_and_revision.wait()).await?;

        Ok(release <= member.node.status().cluster_version.release)
    }

    async fn propose_request<R: Request>(
        &self,
        session: Option<RequestHeader>,
        request: R,
        leases: NewLeases,
        cancellation: Option<&Cancellation>,
    ) -> Result<R::Response, Error> {
        let bytes = request.size();
        if bytes > self.member.settings.request_bytes_max {
            return Err(Error::TooLarge);
        }

        let entry = Entry {
            session,
            saved_bytes_max: session.map(|_| SAVED_BYTES_PREPAID),
            lease_start_ms: leases.start_ms,
            exact_ttl: leases.exact_ttl,
            lease_seed: leases.seed,
            ..Entry::new(request)
        };
        let reply = self.propose_for_caller(entry, cancellation).await?;
        self.record_load(true, bytes);

        reply.and_then(R::response).map_err(|rejection| Error::of_apply(rejection, session))
    }

    /// Authorizes the caller, and proposes the entry on its behalf, until its reply is final.
    async fn propose_for_caller(
        &self,
        mut entry: Entry,
        cancellation: Option<&Cancellation>,
    ) -> Result<Reply, Error> {
        self.measurements.record_subject(entry.subject());

        let mut retries = Retries::default();
        loop {
            let identity = self.authorize(entry.access()).await?;
            entry.principal = identity.map_or(Principal::Anonymous, Principal::User);

            // A starting member first compares the clocks, and raises a restored revision. Until
            // then, it cannot tell which keys are overdue either.
            let has_started = &self.member.lifecycle.has_time_and_revision;
            if !has_started.initialized() {
                // The box keeps the future of every other write small.
                Box::pin(self.member.in_time(has_started.wait())).await?;
            }
            self.await_expiry_before_write(entry.access()).await?;

            let has_compared_clocks = self.member.clock.compared.initialized();
            let reply = match self.propose_with_space(&mut entry, cancellation).await {
                // The usual error claims that nothing was changed.
                Err(Error::Exhausted(_)) if retries.is_applied() => {
                    return Err(Error::Unavailable(SAVED_REPLY_TOO_LARGE.into()));
                }
                proposed => proposed?,
            };
            self.await_vote().await?;

            let attempt = Attempt { principal: &entry.principal, has_compared_clocks };
            match retries.on_reply(attempt, &reply) {
                NextStep::Answer => return Ok(reply),
                NextStep::Deny(denial) => return Err(self.caller.denial(denial)),
                NextStep::RetryWithTime => {
                    // The box keeps the future of every other write small.
                    let comparison = Box::pin(self.member.clock.compared.wait());
                    let Ok(_) = self.member.in_time(comparison).await else { return Ok(reply) };
                }
                NextStep::RetryWithSavedBytes(bytes) => entry.saved_bytes_max = Some(bytes),
                // Each attempt identifies the caller again, and its admission reserves more steps.
                NextStep::RetryWithCredentials | NextStep::RetryWithMoreSteps => {}
            }
        }
    }

    /// Proposes an entry once it has space, and waits for its reply.
    async fn propose_with_space(
        &self,
        entry: &mut Entry,
        cancellation: Option<&Cancellation>,
    ) -> Result<Reply, Error> {
        let mut delayed_since = None;
        loop {
            if let Some(reply) =
                self.member.in_time(self.try_propose(entry, cancellation)).await??
            {
                return Ok(reply);
            }

            // A backup may need longer than the timeout of a write, and must not make it fail.
            let since = *delayed_since.get_or_insert_with(Instant::now);
            let deadline = since + WAIT_MAX + self.member.settings.request_timeout;

            // The box keeps the future of every other write small.
            let space = timeout_at(deadline, Box::pin(while_delayed(&self.member, entry)));
            space.await.map_err(|_| Error::TimedOut)?;
        }
    }

    /// Waits for the entry's admission and then for its reply. Returns `None` if the entry was not
    /// proposed, because it must wait for space.
    async fn try_propose(
        &self,
        entry: &mut Entry,
        cancellation: Option<&Cancellation>,
    ) -> Result<Option<Reply>, Error> {
        self.member.require_release(entry.release()).await?;

        // If the caller leaves, the proposal continues, so the guard keeps its charges.
        let Some(charges) = admission::admit(self, entry).await? else { return Ok(None) };
        let pending = self.member.resources.admission.guard(charges);
        let reply = self.member.submit(entry, cancellation, &self.measurements).await;

        // The reply stays in memory until the response is written, so its charge must too.
        if let Some(charge) = pending.finish(reply.as_ref().ok()) {
            self.delivery().hold(charge);
        }
        reply.map(Some)
    }
}

impl LocalMember {
    /// Proposes a request of this member itself. It needs no permission, and has no size limit.
    /// It does not wait for the clients' proposals, because those may be waiting for it.
    pub(crate) async fn propose_as_system<R: Request>(
        &self,
        request: R,
    ) -> Result<R::Response, Error> {
        let mut entry = Entry { principal: Principal::System, ..Entry::new(request) };
        self.require_release(entry.release()).await?;

        let reply = self.in_time(self.submit(&mut entry, None, &Measurements::NONE)).await??;
        reply.and_then(R::response).map_err(|rejection| Error::of_apply(rejection, None))
    }

    /// Fails unless the cluster version has `release`, so that all members know its operations.
    pub(crate) async fn require_release(&self, release: Release) -> Result<(), Error> {
        if release == Release::FIRST {
            return Ok(());
        }

        // The box keeps the future of every other write small.
        let needed = Version { release, ..Version::FIRST };
        Ok(Box::pin(self.in_time(self.node.require_version(needed))).await??)
    }

    /// Passes the entry to the node, and waits until it is applied. The caller sets the timeout.
    async fn submit(
        &self,
        entry: &mut Entry,
        cancellation: Option<&Cancellation>,
        measurements: &Measurements,
    ) -> Result<Reply, Error> {
        // The caller has left during the admission, so the entry need not be proposed.
        if is_cancelled(cancellation) {
            return Err(Error::TimedOut);
        }

        entry.time = self.clock.now().map(|time| time.as_secs());
        entry.set_topics_time(|| self.clock.estimate().unwrap_or_else(|| self.clock.best_time()));

        // The node consumes the body, so each attempt encodes the entry again.
        let entry = &*entry;
        let propose = || {
            let body = entry.encode();
            let report = |stages| measurements.record_stages(stages);
            self.node.propose_timed(body, cancelled(cancellation), report)
        };
        Ok(Self::until_accepted(propose).await?)
    }
}

/// Returns whether a write is cancelled. Setting the signal's cell cancels the write.
fn is_cancelled(cancellation: Option<&Cancellation>) -> bool {
    cancellation.is_some_and(Cancellation::initialized)
}

/// Completes once a write is cancelled.
async fn cancelled(cancellation: Option<&Cancellation>) {
    match cancellation {
        // The box keeps the future of every other write small.
        Some(cancellation) => *Box::pin(cancellation.wait()).await,
        None => std::future::pending().await,
    }
}
