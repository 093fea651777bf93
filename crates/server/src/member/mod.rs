//! The local member: the state that all requests share, and the paths of writes and reads.

pub(crate) mod admission;
pub(crate) mod auth;
pub(crate) mod availability;
pub(crate) mod backup_status;
mod call;
pub(crate) mod clock;
mod defragment;
pub(crate) mod hashes;
pub(crate) mod machine;
pub(crate) mod measurements;
pub(crate) mod parts;
pub(crate) mod propose;
pub(crate) mod read;
pub(crate) mod settings;
pub(crate) mod space;
mod takes;
pub(crate) mod timers;
pub(crate) mod waiters;
pub(crate) mod watches;

use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt;
use parking_lot::Mutex;
use quorate_node::Error as NodeError;
use quorate_node::internal::RawNode;
use quorate_proto::etcdserverpb::{AlarmMember, AlarmType, Member as MemberRecord, ResponseHeader};
use quorate_replica::EnqueueError;
use quorate_state::locks::WaitingClaims;
use tokio::time::{sleep, timeout};

use self::auth::AccessControl;
use self::backup_status::BackupState;
pub(crate) use self::call::{Arrival, Call};
use self::clock::SharedClock;
use self::machine::MeasuredState;
use self::parts::{Lifecycle, LocalData, MemberIdentity, Resources, Telemetry};
use self::settings::MemberSettings;
use self::timers::{LeaseTimers, RETRY_PAUSE};
use crate::common::Error;
use crate::common::duration::millis;
use crate::common::security::Security;
use crate::events::Observation;

/// The time for which a diagnostic request waits for another member.
const PEER_TIMEOUT: Duration = Duration::from_secs(1);

/// The local member, shared by all calls and tasks. Work for a caller is a method of [`Call`].
///
/// It has further methods in `propose.rs`, `read/`, `space/mod.rs`, `space/texts.rs`,
/// `availability.rs`, `clock.rs`, `defragment.rs`, `auth/mod.rs` and `auth/barrier.rs`.
#[derive(Debug)]
pub(crate) struct LocalMember {
    pub(crate) node: RawNode<MeasuredState>,
    pub(crate) identity: MemberIdentity,
    pub(crate) settings: MemberSettings,
    pub(crate) data: LocalData,
    pub(crate) access: AccessControl,
    pub(crate) security: Arc<Security>,
    pub(crate) resources: Resources,
    pub(crate) telemetry: Telemetry,
    pub(crate) lifecycle: Lifecycle,
    pub(crate) lease_timers: LeaseTimers,
    pub(crate) waiting_claims: Mutex<WaitingClaims>,
    /// The continuous backup, if it is enabled.
    pub(crate) backup: BackupState,
    pub(crate) clock: SharedClock,
}

impl LocalMember {
    /// Returns the header for a response at `revision`.
    pub(crate) fn header(&self, revision: i64) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.identity.cluster,
            member_id: self.identity.id,
            revision,
            raft_term: self.node.status().term,
        }
    }

    /// Returns one alarm for each member that has a replicated alarm, or whose full disk or full
    /// memory stops this member's writes. `etcdctl endpoint health` fails for every member that
    /// lists an alarm.
    pub(crate) fn alarms(&self) -> Vec<AlarmMember> {
        let mut full: BTreeSet<_> = self.data.space.alarms().iter().map(|(id, _)| id).collect();
        if self.node.status().rejects_writes {
            full.extend(self.node.members_without_space().iter().map(|id| id.value()));
        }
        if self.data.space.is_memory_full() {
            full.insert(self.identity.id);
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
        Some(self.header(self.data.reader.revision()))
    }

    /// Waits for `work`, and fails if it exceeds the timeout of a request.
    pub(crate) fn in_time<F: Future>(
        &self,
        work: F,
    ) -> impl Future<Output = Result<F::Output, Error>> + use<F> {
        timeout(self.settings.request_timeout, work).map_err(|_| Error::TimedOut)
    }

    /// Repeats an attempt while the node rejects it as overloaded. The caller sets the timeout.
    pub(crate) async fn until_accepted<T, F: Future<Output = Result<T, NodeError>>>(
        attempt: impl Fn() -> F,
    ) -> Result<T, NodeError> {
        loop {
            match attempt().await {
                Err(NodeError::Rejected(EnqueueError::Overloaded)) => {}
                result => return result,
            }

            // The box keeps the future of every other request small.
            Box::pin(sleep(RETRY_PAUSE)).await;
        }
    }

    /// Adds an event that happens now to the member's record.
    pub(crate) fn record(&self, event: Observation) {
        self.record_earlier(event, Duration::ZERO);
    }

    /// Adds an event that is `age` old to the member's record.
    pub(crate) fn record_earlier(&self, event: Observation, age: Duration) {
        let has_local_time = self.clock.now().is_none();
        let at_ms = millis(self.clock.best_time().saturating_sub(age));
        self.telemetry.events.push(Observation { at_ms, has_local_time, ..event });
    }

    /// Requests a diagnostic document from another member. Fails with the cause, at the latest
    /// after [`PEER_TIMEOUT`].
    pub(crate) async fn ask_peer(&self, id: u64, request: Bytes) -> Result<Bytes, String> {
        match timeout(PEER_TIMEOUT, self.node.call_large(id, request)).await {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no response within {PEER_TIMEOUT:?}")),
        }
    }

    /// Returns whether the member `id` was added as a voter, but has no vote yet.
    pub(crate) async fn awaits_promotion(&self, id: u64) -> bool {
        let members = self.node.members().await.unwrap_or_default();
        members.iter().any(|listed| listed.id == id && listed.awaits_promotion)
    }

    /// Returns all members with their published attributes, sorted by id. A member that was added
    /// as a voter is listed as one, even while it catches up.
    pub(crate) async fn members(&self) -> Result<Vec<MemberRecord>, Error> {
        let members = self.node.members().await?;
        let known = self.data.attributes.read().unwrap_or_else(PoisonError::into_inner);

        let mut records = Vec::with_capacity(members.len());
        for listed in members {
            let published = known.get(&listed.id).cloned().unwrap_or_default();
            records.push(MemberRecord {
                id: listed.id,
                name: published.name,
                peer_ur_ls: listed.urls,
                client_ur_ls: published.client_urls,
                is_learner: !listed.is_voter && !listed.awaits_promotion,
            });
        }

        records.sort_unstable_by_key(|record| record.id);
        Ok(records)
    }
}
