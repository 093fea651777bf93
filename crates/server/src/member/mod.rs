//! The local member: the state that all requests share, and the paths of writes and reads.

pub(crate) mod admission;
pub(crate) mod auth;
pub(crate) mod availability;
pub(crate) mod backup;
pub(crate) mod clock;
pub(crate) mod hashes;
pub(crate) mod machine;
pub(crate) mod propose;
pub(crate) mod quota;
mod read;
pub(crate) mod timers;
pub(crate) mod waiters;
pub(crate) mod watches;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use futures_util::TryFutureExt;
use quorate_node::{Availability, Error as NodeError, MemberInfo, Names, RawNode};
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, Member as MemberRecord, ResponseHeader};
use quorate_proto::v1::Load;
use quorate_replica::EnqueueError;
use quorate_state::Attributes;
use quorate_store::Reader;
use tokio::sync::{SetOnce, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::common::Error;
use crate::common::security::Security;
use crate::limits::budget::{Budgets, Charge, Owner};
use crate::limits::delivery::Deliveries;
use crate::limits::reads::{LongReads, Scans};
use crate::member::admission::Admission;
use crate::member::auth::Caller;
use crate::member::auth::audit::AuditLog;
use crate::member::auth::passwords::Passwords;
use crate::member::auth::tokens::Tokens;
use crate::member::hashes::RecentHashes;
use crate::member::machine::MeasuredState;
use crate::member::quota::Quota;
use crate::member::timers::{LeaseTimers, RETRY_PAUSE};
use crate::member::waiters::Waiters;
use crate::metrics::ServerMetrics;
use crate::metrics::calls::Calls;
use crate::metrics::load::{LoadMeter, prefix_of};
use crate::metrics::probes::Probes;
use crate::metrics::slow::{self, SlowLog};

/// The local member, shared by all request handlers. It has further methods in `propose.rs`,
/// `read.rs`, `availability.rs`, `auth/mod.rs` and `auth/barrier.rs`.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) node: RawNode<MeasuredState>,
    pub(crate) quota: Arc<Quota>,
    pub(crate) admission: Admission,
    pub(crate) reader: Reader,
    /// The users and roles.
    pub(crate) auth: quorate_auth::Reader,
    /// The signal that a caller may have lost a permission.
    pub(crate) auth_changes: watch::Receiver<()>,
    pub(crate) tokens: Tokens,
    pub(crate) passwords: Arc<Passwords>,
    pub(crate) watch_progress_interval: Duration,
    pub(crate) lease_timers: LeaseTimers,
    /// The channel of [`MeasuredState::is_freeing`].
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
    /// The field of [`crate::ServerConfig`].
    pub(crate) strict_reconfig_check: bool,
    /// The maximum size of a request.
    pub(crate) request_bytes_max: usize,
    pub(crate) limits: quorate_store::check::Limits,
    /// The maximum number of pairs in a response.
    pub(crate) pairs_max: usize,
    /// The memory beside the quota for compacted values that responses hold, in bytes.
    pub(crate) retained_share: usize,
    pub(crate) long_reads: LongReads,
    pub(crate) scans: Scans,
    pub(crate) hashes: RecentHashes,
    pub(crate) budgets: Budgets,
    /// The calls that use `budgets.responses`.
    pub(crate) deliveries: Arc<Deliveries>,
    /// A flag that is set once the member has applied all entries committed before its latest
    /// start.
    pub(crate) caught_up: SetOnce<()>,
    /// The signal that a write would get the right time and revision. It precedes `caught_up`.
    pub(crate) accepts_writes: SetOnce<()>,
    /// The ability to serve clients, which all probes, tools and listeners use.
    pub(crate) availability: watch::Sender<Availability>,
    /// True once a shutdown has begun. Each listener and connection holds a receiver.
    pub(crate) is_stopping: watch::Sender<bool>,
    /// The gRPC metrics.
    pub(crate) calls: Calls,
    pub(crate) metrics: Arc<ServerMetrics>,
    pub(crate) probes: Probes,
    pub(crate) security: Arc<Security>,
    pub(crate) audit_log: Option<AuditLog>,
    /// True if users were enabled before this start, or if this start enables them.
    pub(crate) expects_users: bool,
    pub(crate) slow_log: Arc<SlowLog>,
    pub(crate) load: LoadMeter,
    /// The continuous backup, if it is enabled.
    pub(crate) backup: backup::BackupState,
    pub(crate) clock: clock::SharedClock,
    /// See [`crate::ServerConfig::controls_url`].
    pub(crate) controls_url: Option<String>,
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

    /// Returns the header for a response at the current revision.
    pub(crate) fn current_header(&self) -> Option<ResponseHeader> {
        Some(self.header(self.reader.revision()))
    }

    /// Waits for `work`, and fails if it exceeds the timeout of a request.
    pub(crate) fn in_time<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Error>> + use<F> {
        timeout(self.request_timeout, work).map_err(|_| Error::TimedOut)
    }

    /// Moves the store's values together, so that the allocator can return the pages between them.
    pub(crate) async fn defragment(&self) {
        let _active = self.metrics.defragmenting.raise();
        let (started, mut next) = (Instant::now(), Some(Box::default()));
        while let Some(from) = next {
            next = self.reader.defragment(&from);
            // The pause leaves the store's lock to the writer.
            sleep(Duration::from_millis(1)).await;
        }
        self.metrics.defragmentations.record(started.elapsed());
    }

    /// Adds the current request to the load, unless it is no client's or has no key.
    fn record_load(&self, is_write: bool, bytes: usize) {
        let Some(weight) = self.load.sample(bytes) else { return };
        slow::with_key(|key| {
            let (caller, writes) = (Caller::current(), if is_write { weight } else { 0 });
            let (client, user) = (caller.host(), caller.user().unwrap_or_default());
            let bytes = weight * bytes as u64;
            let load = Load { reads: weight - writes, writes, bytes, ..Load::default() };
            let names = [prefix_of(key), client.as_bytes(), user.as_bytes()];
            self.load.record(Instant::now(), names, &load);
        });
    }

    /// Repeats a call while the node rejects it as overloaded. The caller sets the timeout.
    async fn until_accepted<T, F: Future<Output = Result<T, NodeError>>>(
        call: impl Fn() -> F,
    ) -> Result<T, NodeError> {
        loop {
            match call().await {
                Err(NodeError::Rejected(EnqueueError::Overloaded)) => {}
                result => return result,
            }
            Box::pin(sleep(RETRY_PAUSE)).await;
        }
    }

    /// Charges the current caller for the memory that a call holds while it waits.
    pub(crate) fn charge_waiter(&self, bytes: usize) -> Result<Charge, Error> {
        let charge = self.budgets.streams.try_reserve_lasting(Owner::current(), bytes);
        charge.ok_or(Error::TooManyRequests)
    }

    /// Returns whether the member `id` was added as a voter, but has no vote yet.
    pub(crate) async fn awaits_promotion(&self, id: u64) -> bool {
        let members = self.node.members().await.unwrap_or_default();
        members.iter().any(|member| member.id == id && member.awaits_promotion)
    }

    /// Returns all members with their published attributes, sorted by id. A member that was added
    /// as a voter is listed as one, even while it catches up.
    pub(crate) async fn members(&self) -> Result<Vec<MemberRecord>, Error> {
        let members = self.node.members().await?;
        let known = self.attributes.read().unwrap_or_else(PoisonError::into_inner);
        let record = |member: MemberInfo| {
            let published = known.get(&member.id).cloned().unwrap_or_default();
            MemberRecord {
                id: member.id,
                name: published.name,
                peer_ur_ls: member.urls,
                client_ur_ls: published.client_urls,
                is_learner: !member.is_voter && !member.awaits_promotion,
            }
        };
        let mut members: Vec<_> = members.into_iter().map(record).collect();
        members.sort_unstable_by_key(|member| member.id);
        Ok(members)
    }
}
