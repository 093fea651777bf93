//! The state that a member's services share, and the paths of writes and reads.
//!
//! One runtime thread serves many clients and health probes, so a read must not block that thread
//! for long. Reading a few keys is faster than switching threads, so such reads run inline. Longer
//! reads run on a blocking thread. They use an immutable view of the store, so they do not delay
//! writes.

pub(crate) mod auth;
pub(crate) mod availability;
pub(crate) mod timers;
pub(crate) mod waiters;
pub(crate) mod watches;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use quorate_auth::Access;
use quorate_node::{Availability, Error as NodeError, MemberInfo, Names, Node};
use quorate_proto::etcdserverpb::{
    AlarmMember, AlarmType, Member as MemberRecord, RangeRequest, RangeResponse, ResponseHeader,
    TxnRequest, TxnResponse,
};
use quorate_replica::EnqueueError;
use quorate_replica::sessions::{RequestHeader, SessionError};
use quorate_store::{Error, Reader};
use tokio::sync::{Semaphore, SetOnce, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tonic::Status;

use crate::common::security::Security;
use crate::common::session;
use crate::grpc::error;
use crate::limits::budget::Budget;
use crate::limits::reservations::Reservation;
use crate::member::auth::Caller;
use crate::member::auth::audit::AuditLog;
use crate::member::auth::passwords::Passwords;
use crate::member::auth::tokens::Tokens;
use crate::member::timers::LeaseTimers;
use crate::member::waiters::Waiters;
use crate::member::watches::Watches;
use crate::metrics::calls::Calls;
use crate::metrics::operations::Operations;
use crate::metrics::probes::Probes;
use crate::metrics::slow::{self, Part, SlowLog, Span};
use crate::state_machine::caller::Principal;
use crate::state_machine::quota::{MeasuredState, Quota};
use crate::state_machine::{Attributes, Encode, Reply};
use crate::tasks;

/// The local member, shared by all request handlers. Its access checks are in `auth/mod.rs` and
/// `auth/barrier.rs`. The ways to end its calls are in `server/availability.rs`.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) node: Node<MeasuredState>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) reader: Reader,
    /// The users and roles.
    pub(crate) auth: quorate_auth::Reader,
    /// The signal that a caller may have lost a permission.
    pub(crate) auth_changes: watch::Receiver<()>,
    pub(crate) tokens: Tokens,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) watches: Watches,
    pub(crate) lease_timers: LeaseTimers,
    /// The channel of [`crate::state_machine::ServerState::is_freeing`].
    pub(crate) is_freeing: watch::Receiver<bool>,
    pub(crate) topics: quorate_queue::Reader,
    /// The requests that are blocked on empty topics.
    pub(crate) waiters: Arc<Waiters>,
    /// The cluster's id.
    pub(crate) cluster: u64,
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) attributes: Attributes,
    /// The names of all members.
    pub(crate) names: Names,
    pub(crate) request_timeout: Duration,
    pub(crate) election_timeout: Duration,
    /// The maximum size of a request.
    pub(crate) request_bytes_max: usize,
    pub(crate) limits: quorate_store::check::Limits,
    pub(crate) long_reads: LongReads,
    pub(crate) budget: Arc<Budget>,
    /// The memory budget of callers that have not logged in.
    pub(crate) anonymous_budget: Arc<Budget>,
    /// A flag that is set once the member has applied all entries committed before its latest
    /// start.
    pub(crate) caught_up: SetOnce<()>,
    /// The ability to serve clients, which all probes, tools and listeners use.
    pub(crate) availability: watch::Sender<Availability>,
    /// True once a shutdown has begun. Each listener and connection holds a receiver.
    pub(crate) is_stopping: watch::Sender<bool>,
    /// The gRPC metrics.
    pub(crate) calls: Calls,
    pub(crate) operations: Arc<Operations>,
    pub(crate) probes: Probes,
    pub(crate) security: Arc<Security>,
    pub(crate) audit_log: Option<AuditLog>,
    /// True if users were enabled before this start, or if this start enables them.
    pub(crate) expects_users: bool,
    pub(crate) slow_log: Arc<SlowLog>,
}

/// An error from a proposal or a read, shared by the gRPC and HTTP APIs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RequestError {
    /// The request is too large, and was not proposed.
    TooLarge,
    /// The request timed out, but may still be applied.
    TimedOut,
    /// The node returned an error.
    Node(NodeError),
    /// The client's session rejected the request.
    Session(SessionError),
    /// An alarm rejected the request. If a session saved this reply, every retry receives it.
    NoSpace { is_saved: bool },
    /// The caller may not make the request.
    Denied(quorate_auth::Error),
}

impl From<RequestError> for Status {
    fn from(error: RequestError) -> Self {
        match error {
            RequestError::TooLarge => error::too_large(),
            RequestError::Denied(error) => error::of_auth(error),
            RequestError::TimedOut => error::timed_out(),
            RequestError::Node(error) => error::of_node(error),
            RequestError::Session(error) => session::status(error),
            RequestError::NoSpace { is_saved: false } => error::quota_exceeded(),
            RequestError::NoSpace { is_saved: true } => {
                session::mark_saved(error::quota_exceeded())
            }
        }
    }
}

impl LocalMember {
    /// Returns the header for a response at `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.cluster,
            member_id: self.id,
            revision,
            raft_term: self.node.status().term,
        }
    }

    /// Returns one alarm for each member that has a replicated alarm, or whose full disk stops
    /// this member's writes. `etcdctl endpoint health` fails for every member that lists an alarm.
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        let mut full: BTreeSet<_> = self.quota.alarms().iter().map(|(id, _)| id).collect();
        if self.node.status().rejects_writes {
            full.extend(self.node.members_without_space().iter().map(|id| id.value()));
        }
        let alarm = AlarmType::Nospace.into();
        full.into_iter().map(|member_id| AlarmMember { member_id, alarm }).collect()
    }

    /// Fills in the cluster id, member id and term of a header, keeping its revision.
    pub(crate) fn complete(&self, header: &mut Option<ResponseHeader>) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        *header = Some(self.header(revision));
    }

    /// Proposes a command for the store, like [`Self::propose`].
    pub(crate) async fn propose_to_store(
        &self,
        head: Option<&RequestHeader>,
        command: quorate_store::Command,
    ) -> Result<quorate_store::Reply, Status> {
        match self.propose(head, &command).await? {
            Reply::Store(reply) => Ok(reply),
            Reply::Queue(_)
            | Reply::Published
            | Reply::NoSpace
            | Reply::Auth(_)
            | Reply::Denied(_) => Err(error::mismatch()),
        }
    }

    /// Proposes a command for the users and roles, like [`Self::propose`].
    pub(crate) async fn propose_to_auth(
        &self,
        head: Option<&RequestHeader>,
        command: quorate_auth::Command,
    ) -> Result<quorate_auth::Reply, Status> {
        let Reply::Auth(reply) = self.propose(head, &command).await? else {
            return Err(error::mismatch());
        };
        Ok(reply)
    }

    /// Proposes a command like [`Self::propose`], but returns session errors in the inner `Result`.
    pub(crate) async fn try_propose(
        &self,
        head: Option<&RequestHeader>,
        command: &impl Encode,
    ) -> Result<Result<Reply, SessionError>, Status> {
        match self.propose(head, command).await {
            Ok(reply) => Ok(Ok(reply)),
            Err(RequestError::Session(error)) => Ok(Err(error)),
            Err(error) => Err(error.into()),
        }
    }

    /// Proposes a command and waits until it is applied. With a session header, the command is
    /// applied at most once across retries. The current caller is checked now, and again in apply.
    pub(crate) async fn propose(
        &self,
        head: Option<&RequestHeader>,
        command: &impl Encode,
    ) -> Result<Reply, RequestError> {
        // The server prefixes each command with a one-byte type tag, which the size limit excludes.
        if command.encoded_len() - 1 > self.request_bytes_max {
            return Err(RequestError::TooLarge);
        }
        command.record_keys();
        let mut has_retried = false;
        loop {
            let principal = self
                .authorize(command.access())
                .await?
                .map_or(Principal::Anonymous, Principal::User);
            let was_anonymous = matches!(principal, Principal::Anonymous);
            match self.propose_as(&principal, head, command).await {
                // Users were enabled after the check, so the caller's credentials now matter.
                Err(RequestError::Denied(_)) if was_anonymous && !has_retried => has_retried = true,
                Err(RequestError::Denied(error)) => return Err(Caller::current().denial(error)),
                result => return result,
            }
        }
    }

    /// Proposes a command of this member itself, which needs no permission. If access control is
    /// enabled meanwhile, a command for the store may still be denied.
    pub(crate) async fn propose_as_system(
        &self,
        command: &impl Encode,
    ) -> Result<Reply, RequestError> {
        self.propose_as(&Principal::System, None, command).await
    }

    async fn propose_as<C: Encode>(
        &self,
        principal: &Principal,
        head: Option<&RequestHeader>,
        command: &C,
    ) -> Result<Reply, RequestError> {
        let proposed = async {
            let reserved = tasks::quota::admit(self, command, head.is_some()).await?;
            let command = if C::NEEDS_ENVELOPE || self.auth.is_enabled() {
                session::command_of(principal, head, command)
            } else {
                session::command(head, command)
            };
            let reply = self.node.propose_timed(command, slow::record_stages).await;
            reserved.into_iter().for_each(Reservation::release);
            reply.map_err(RequestError::Node)
        };
        match timeout(self.request_timeout, proposed).await {
            Ok(Ok(Ok(Reply::NoSpace))) => Err(RequestError::NoSpace { is_saved: head.is_some() }),
            Ok(Ok(Ok(Reply::Denied(error)))) => Err(RequestError::Denied(error)),
            Ok(Ok(reply)) => reply.map_err(RequestError::Session),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(RequestError::TimedOut),
        }
    }

    /// Waits until the local state satisfies the requested consistency: bounded staleness,
    /// serializable or linearizable.
    pub(crate) async fn await_read(
        &self,
        staleness: Option<Duration>,
        is_serializable: bool,
    ) -> Result<(), Status> {
        match (staleness, is_serializable) {
            (None, true) => self.catch_up().await,
            (Some(_), _) | (None, false) => Ok(self.confirm(staleness).await?),
        }
    }

    async fn confirm(&self, staleness: Option<Duration>) -> Result<(), RequestError> {
        let confirmed = self.node.linearize_timed(staleness, slow::record_stages);
        match timeout(self.request_timeout, confirmed).await {
            Ok(confirmed) => confirmed.map_err(RequestError::Node),
            Err(_) => Err(RequestError::TimedOut),
        }
    }

    /// Waits until a read of the local state is linearizable.
    pub(crate) async fn linearize(&self) -> Result<(), RequestError> {
        self.confirm(None).await
    }

    /// Waits until the local state is at least as new as before the last restart. Otherwise, reads
    /// during log replay could return older data than earlier reads did.
    pub(crate) async fn catch_up(&self) -> Result<(), Status> {
        if self.node.halted().is_some() {
            return Err(error::of_node(NodeError::Stopped));
        }
        if self.caught_up.get().is_some() {
            return Ok(());
        }
        let _span = Span::of(Part::Leader);
        match timeout(self.request_timeout, self.caught_up.wait()).await {
            Ok(()) => Ok(()),
            Err(_) => Err(error::timed_out()),
        }
    }

    /// Returns all members with their published attributes, sorted by id.
    pub(crate) async fn members(&self) -> Result<Vec<MemberRecord>, Status> {
        let members = self.node.members().await.map_err(error::of_node)?;
        let known = self.attributes.read().unwrap_or_else(PoisonError::into_inner);
        let record = |member: MemberInfo| MemberRecord {
            id: member.id.value(),
            peer_ur_ls: member.urls,
            is_learner: !member.is_voter,
            ..known.get(&member.id.value()).cloned().unwrap_or_default()
        };
        let mut members: Vec<_> = members.into_iter().map(record).collect();
        members.sort_unstable_by_key(|member| member.id);
        Ok(members)
    }

    /// Reads a range of keys.
    pub(crate) async fn range(
        &self,
        reader: &Reader,
        request: RangeRequest,
    ) -> Result<Result<RangeResponse, Error>, RequestError> {
        slow::record_key(&request.key, &request.range_end);
        self.authorize_read(Access::Read(&request.key, &request.range_end)).await?;
        let span = Span::of(Part::Apply);
        let (response, request) = if reader.is_short(&request) {
            (reader.range(&request), request)
        } else {
            let reader = reader.clone();
            self.run_long(move || (reader.range(&request), request)).await?
        };
        self.operations.ranges[usize::from(response.is_ok())].add(span.elapsed());
        // The data may be newer than the permissions of the first check.
        self.authorize_read(Access::Read(&request.key, &request.range_end)).await?;
        Ok(response)
    }

    /// Executes a read-only transaction.
    pub(crate) async fn read_txn(
        &self,
        request: TxnRequest,
    ) -> Result<Result<TxnResponse, Error>, RequestError> {
        self.authorize_read(Access::Txn(&request)).await?;
        let _span = Span::of(Part::Apply);
        let (response, request) = if self.reader.is_short_txn(&request) {
            (self.reader.txn(&request), request)
        } else {
            let reader = self.reader.clone();
            self.run_long(move || (reader.txn(&request), request)).await?
        };
        self.authorize_read(Access::Txn(&request)).await?;
        Ok(response)
    }

    /// Runs a long read on a blocking thread.
    pub(crate) async fn run_long<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        self.long_reads.run(self.request_timeout, read).await
    }
}

/// The maximum number of concurrent long reads. Each one needs a CPU, and memory for its response.
const LONG_READS_MAX: usize = 4;

/// The limiter for a member's long reads.
#[derive(Debug)]
pub(crate) struct LongReads {
    permits: Arc<Semaphore>,
}

impl LongReads {
    pub(crate) fn new(count: usize) -> Self {
        Self { permits: Arc::new(Semaphore::new(count.clamp(1, LONG_READS_MAX))) }
    }

    /// Runs a read on a blocking thread, after waiting at most `request_timeout` for a permit.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        request_timeout: Duration,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, RequestError> {
        let permit = timeout(request_timeout, self.permits.clone().acquire_owned()).await;
        let permit =
            permit.map_err(|_| RequestError::Node(NodeError::Rejected(EnqueueError::Overloaded)));
        let permit = permit?.expect("the semaphore is never closed");
        let reading = spawn_blocking(move || {
            let answer = read();
            drop(permit);
            answer
        });
        // A panic aborts the process, so joining fails only if the runtime shuts down.
        reading.await.map_err(|_| RequestError::Node(NodeError::Stopped))
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn a_long_read_leaves_its_thread_to_other_clients() {
        let reads = LongReads::new(0);
        let thread = reads.run(Duration::MAX, || thread::current().id()).await;
        assert_ne!(thread, Ok(thread::current().id()));
    }

    #[tokio::test]
    async fn a_long_read_waits_for_the_others() {
        let reads = LongReads::new(usize::MAX);
        let others =
            reads.permits.clone().acquire_many_owned(u32::try_from(LONG_READS_MAX).unwrap());
        let others = others.await.unwrap();
        let rejected = RequestError::Node(NodeError::Rejected(EnqueueError::Overloaded));
        assert_eq!(reads.run(Duration::ZERO, || 1).await, Err(rejected));
        let (answer, ()) = tokio::join!(reads.run(Duration::MAX, || 1), async { drop(others) });
        assert_eq!(answer, Ok(1));
    }
}
