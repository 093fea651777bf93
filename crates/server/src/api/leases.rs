//! The lease operations (`docs/using/keys.md#leases`).

use std::time::Duration;

use bytes::Bytes;
use quorate_auth::Access;
use quorate_http::budget::Owner;
use quorate_http::delivery::with_flight;
use quorate_proto::entry::{LeasedTxn, LeasedTxnResponse, NewLease};
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, TxnRequest,
};
use quorate_proto::lessor::{TimerQuery, TimerState};
use quorate_replica::sessions::RequestHeader;
use quorate_state::overdue;
use quorate_store::{Grantee, Reader, check};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};

use crate::common::Error;
use crate::member::timers::RETRY_PAUSE;
use crate::member::{Call, LocalMember};
use crate::requests::slow::Part;

/// The remaining time that etcd reports for a lease that does not exist.
const TTL_NOT_FOUND: i64 = -1;

/// The maximum number of leases in one access check, which blocks its thread.
const CHECKED_LEASES_MAX: usize = 64;

/// The memory of a lease in a list: its id, and the encoding of that id.
const LISTED_BYTES: usize = 32;

const NANOS_PER_SECOND: u128 = 1_000_000_000;

/// The outcome of an attempt to renew several leases.
pub(crate) struct Renewals {
    /// The responses for the leases that were renewed or do not exist.
    pub(crate) responses: Vec<LeaseKeepAliveResponse>,
    /// The ids of the expiring leases. The caller must retry them, because they survive if the
    /// leader is deposed.
    pub(crate) expiring: Vec<i64>,
}

/// Creates a lease. If the request has no id, the cluster chooses one.
pub(crate) async fn grant(
    call: &Call,
    session: Option<RequestHeader>,
    LeaseGrantRequest { id, ttl }: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Error> {
    let ttl = raised_ttl(&call.member, ttl);
    let mut response = match id {
        0 => call.propose(session, NewLease { ttl, random: random(call.owner()) }).await?,
        id => call.propose(session, LeaseGrantRequest { id, ttl }).await?,
    };

    record_grant(&call.member, ttl);
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Creates a lease that no election extends, until it is renewed.
pub(crate) async fn grant_with_deadline(
    call: &Call,
    session: Option<RequestHeader>,
    LeaseGrantRequest { id, ttl }: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Error> {
    if id != 0 {
        let problem =
            "quorate: the cluster chooses the id of a lease with a deadline; send the id 0";
        return Err(Error::Invalid(problem.into()));
    }

    let request = NewLease { ttl: raised_ttl(&call.member, ttl), random: random(call.owner()) };
    let mut response = call.propose_with_deadline(session, request, ttl).await?;

    record_grant(&call.member, response.ttl);
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Creates a lease with a deadline, and executes a transaction whose puts use that lease.
pub(crate) async fn grant_for_txn(
    call: &Call,
    session: Option<RequestHeader>,
    ttl: i64,
    txn: TxnRequest,
) -> Result<LeasedTxnResponse, Error> {
    check::txn(&txn, call.member.settings.limits)?;

    let random = random(call.owner());
    let request = LeasedTxn { ttl: raised_ttl(&call.member, ttl), txn, random };
    let response = call.propose_with_deadline(session, request, ttl).await?;

    record_grant(&call.member, ttl);
    Ok(response)
}

/// Returns the seed of a lease's id. Every user may use a lease, so its id must be unguessable. A
/// retry in a session draws another id, but receives the saved reply with the first one.
///
/// Without users, the ids of a connection share a prefix, which identifies their [`Grantee`].
pub(super) fn random(owner: Owner) -> u64 {
    let random = u64::from_le_bytes(quorate_node::internal::random_bytes());
    let suffix_mask = (1 << Grantee::SUFFIX_BITS) - 1;

    match owner {
        Owner::Connection(hash) => (hash & !suffix_mask) | (random & suffix_mask),
        Owner::User(_) | Owner::Anonymous | Owner::Unidentified(_) | Owner::Member => random,
    }
}

fn record_grant(member: &LocalMember, ttl: i64) {
    member.telemetry.metrics.lease_ttls.record(Duration::from_secs(ttl.unsigned_abs()));
}

/// Raises a time to live, in seconds, to the minimum that protects renewals.
pub(super) fn raised_ttl(member: &LocalMember, ttl: i64) -> i64 {
    ttl.max(renewed_ttl_min(member.settings.election_timeout))
}

/// Returns the least seconds for a lease that is renewed: one and a half election timeouts, as in
/// etcd.
pub(crate) fn renewed_ttl_min(election_timeout: Duration) -> i64 {
    let seconds = (election_timeout * 3 / 2).as_nanos().div_ceil(NANOS_PER_SECOND);
    seconds.try_into().expect("the election timeout is limited")
}

/// Ends a lease, and deletes its keys.
pub(crate) async fn revoke(
    call: &Call,
    session: Option<RequestHeader>,
    request: LeaseRevokeRequest,
) -> Result<LeaseRevokeResponse, Error> {
    let mut response = call.propose(session, request).await?;
    call.member.complete(&mut response.header);
    Ok(response)
}

/// Renews a lease. Returns its time to live, which is 0 if the lease does not exist.
pub(crate) async fn keep_alive(call: &Call, id: i64) -> Result<i64, Error> {
    let renewal = async {
        loop {
            let renewals = try_keep_alive(call, &[id]).await?;
            if let Some(response) = renewals.responses.first() {
                return Ok(response.ttl);
            }
            sleep(RETRY_PAUSE).await;
        }
    };

    call.member.in_time(renewal).await?
}

/// Renews leases like [`keep_alive`], but returns the expiring ones instead of retrying them.
pub(crate) async fn try_keep_alive(call: &Call, ids: &[i64]) -> Result<Renewals, Error> {
    // The leader does not know the caller, so this member needs the current keys of the leases.
    if call.member.access.auth.is_enabled() || !call.member.lifecycle.has_caught_up() {
        Box::pin(call.await_permissions()).await?;
    }
    for &id in ids {
        call.authorize_read(Access::WriteLease(id)).await?;
        consume_budget().await;
    }

    // The revision is read first, so a renewed lease had not ended at that revision.
    let header = call.member.current_header();
    let renews = true;
    let timers = query(call, ids, renews).await?;

    let mut responses = Vec::with_capacity(ids.len());
    let mut expiring = Vec::new();
    for (&id, timer) in ids.iter().zip(timers) {
        if timer.is_expiring {
            expiring.push(id);
        } else {
            responses.push(LeaseKeepAliveResponse { header, id, ttl: timer.granted_ttl });
        }
    }

    Ok(Renewals { responses, expiring })
}

/// Returns the granted and the remaining time of a lease, and its keys if they are requested. For
/// a lease that does not exist, the remaining time is [`TTL_NOT_FOUND`].
pub(crate) async fn time_to_live(
    call: &Call,
    LeaseTimeToLiveRequest { id, keys: wants_keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Error> {
    // A member that still replays its log may not know that users are enabled.
    if !call.member.lifecycle.has_caught_up() {
        call.await_permissions().await?;
    }
    call.authorize_read(Access::AnyUser).await?;

    let renews = false;
    let timers = query(call, &[id], renews).await?;
    let TimerState { mut granted_ttl, mut ttl, .. } = timers[0];
    let exists = granted_ttl > 0;
    ttl = within_deadline(call, id, ttl).await?;

    let mut keys = Vec::new();
    if wants_keys && exists {
        if let Some(attached) = attached_keys(call, id).await? {
            keys = attached;
        } else {
            // The lease has ended since the leader answered.
            granted_ttl = 0;
            ttl = TTL_NOT_FOUND;
        }
    }

    let header = call.member.current_header();
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

/// Limits the leader's remaining time of a lease to its deadline. A leader that does not know the
/// cluster's time yet would start the whole time to live again.
async fn within_deadline(call: &Call, id: i64, ttl: i64) -> Result<i64, Error> {
    let member = &call.member;
    if member.data.reader.deadline(id).is_none() {
        return Ok(ttl);
    }

    // A member with a full disk never finishes its start, and must still answer.
    timeout(overdue::WAIT_MAX, member.lifecycle.has_time_and_revision.wait()).await.ok();

    let remaining = || {
        let deadline = member.data.reader.deadline(id)?;
        Some(deadline.time.saturating_sub(member.clock.now()?).as_secs().cast_signed())
    };

    // The two clocks round differently, so a difference of one second proves nothing.
    if remaining().is_none_or(|seconds| ttl <= seconds + 1) {
        return Ok(ttl);
    }

    // This member may not have applied the renewal that has removed the deadline.
    call.linearize().await?;
    Ok(remaining().map_or(ttl, |seconds| seconds.min(ttl)))
}

/// Returns the keys of a lease, or `None` if it does not exist. Fails unless the caller may read
/// all of them.
async fn attached_keys(call: &Call, id: i64) -> Result<Option<Vec<Bytes>>, Error> {
    call.linearize().await?;
    call.authorize_read(Access::ReadLeases(&[id])).await?;

    let read = || call.read_long(&call.member.data.reader, move |reader| reader.lease_keys(id));
    let bytes = |keys: &Option<Vec<Bytes>>| bytes_of_keys(keys.as_deref().unwrap_or_default());
    let Some(keys) = call.delivery().build(read, bytes).await? else { return Ok(None) };

    // The lease may have had other keys during the first check.
    if !call.is_allowed(Access::Admin) {
        for key in &keys {
            call.authorize_read(Access::Read(key, &[])).await?;
            consume_budget().await;
        }
    }

    Ok(Some(keys))
}

/// Returns the charge for a response with a list of keys.
fn bytes_of_keys(keys: &[Bytes]) -> usize {
    with_flight(keys.iter().map(|key| key.len() + 2 * size_of::<Bytes>()).sum())
}

/// Returns all leases, sorted by id.
pub(crate) async fn list(call: &Call, _: LeaseLeasesRequest) -> Result<LeaseLeasesResponse, Error> {
    call.linearize().await?;

    let read = || call.read_long(&call.member.data.reader, Reader::leases);
    let bytes = |ids: &Vec<i64>| with_flight(ids.len() * LISTED_BYTES);
    let delivery = call.delivery();
    let ids = call.read(Access::AnyUser, || delivery.build(read, bytes)).await??;

    // The permission depends on the keys of the listed leases, so it cannot be checked earlier.
    for chunk in ids.chunks(CHECKED_LEASES_MAX) {
        call.authorize_read(Access::ReadLeases(chunk)).await?;
        consume_budget().await;
    }

    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: call.member.current_header(), leases })
}

/// Returns the leader's timer of each lease. With `renews`, the leader first restarts the timers.
async fn query(call: &Call, ids: &[i64], renews: bool) -> Result<Vec<TimerState>, Error> {
    let queries = ids.iter().map(|&id| TimerQuery { id, renews }).collect();

    let _span = call.measurements.span(Part::Leader);
    call.member.in_time(call.member.lease_timers.query(call.owner(), queries)).await?
}
