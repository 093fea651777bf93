//! The lease operations (`docs/leases.md`).

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_auth::Access;
use quorate_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveResponse, LeaseLeasesResponse,
    LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use quorate_proto::lessor::{TimerQuery, TimerState};
use quorate_replica::sessions::RequestHeader;
use quorate_store::{Command, Error, Reply};
use sha2::{Digest, Sha256};
use tokio::task::coop::consume_budget;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::timers::RETRY_PAUSE;
use crate::grpc::error;
use crate::grpc::kv::final_error;
use crate::member::Member;
use crate::metrics::slow::{Part, Span};

/// The maximum number of leases in one access check, which blocks its thread.
const CHECKED_LEASES_MAX: usize = 64;

/// Creates a lease.
pub(crate) async fn grant(
    member: &Member,
    head: Option<&RequestHeader>,
    LeaseGrantRequest { id, ttl }: LeaseGrantRequest,
) -> Result<LeaseGrantResponse, Status> {
    let id = if id == 0 { choose_id(member, head, ttl).await? } else { id };
    let reply = propose_grant(member, head, id, ttl).await?;
    let mut response = reply.map_err(|error| final_error(head, error))?;
    member.complete(&mut response.header);
    Ok(response)
}

/// The lease of a put.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PutLease {
    pub(crate) id: i64,
    /// True if this attempt of the put created the lease.
    pub(crate) is_new: bool,
}

/// Returns a lease for a put with a time to live. The put, not the grant, is the session's request
/// `head`. A retry receives the same lease, so it repeats the same put.
pub(crate) async fn grant_for_put(
    member: &Member,
    head: Option<&RequestHeader>,
    ttl: i64,
) -> Result<PutLease, Status> {
    let id = choose_id(member, head, ttl).await?;
    loop {
        let granted = propose_grant(member, None, id, ttl).await;
        // An earlier attempt may have been applied, so the put must reach its session.
        if head.is_some() && granted.as_ref().is_err_and(error::is_quota_exceeded) {
            return Ok(PutLease { id, is_new: false });
        }
        match granted? {
            Ok(_) => return Ok(PutLease { id, is_new: true }),
            Err(Error::LeaseExists) => {}
            Err(error) => return Err(error::of_store(error)),
        }
        // A lease without keys may still await its put, which needs the full time.
        if has_keys(member, id).await? || keep_alive(member, &[id]).await?[0].ttl > 0 {
            return Ok(PutLease { id, is_new: false });
        }
    }
}

/// Revokes the lease of a rejected put, if this attempt created it and it has no keys.
pub(crate) async fn revoke_unused(member: &Member, lease: PutLease) -> Result<(), Status> {
    if lease.is_new && !has_keys(member, lease.id).await? {
        revoke(member, None, lease.id).await?;
    }
    Ok(())
}

async fn has_keys(member: &Member, id: i64) -> Result<bool, Status> {
    member.linearize().await?;
    Ok(member.reader.lease_key_from(id, &[]).is_some())
}

async fn propose_grant(
    member: &Member,
    head: Option<&RequestHeader>,
    id: i64,
    ttl: i64,
) -> Result<Result<LeaseGrantResponse, Error>, Status> {
    // As in etcd, a lease lasts at least one and a half election timeouts.
    let ttl_min = (member.election_timeout * 3 / 2).as_nanos().div_ceil(1_000_000_000);
    let ttl = ttl.max(ttl_min.try_into().expect("the election timeout is limited"));
    let command = Command::LeaseGrant(LeaseGrantRequest { id, ttl });
    let Reply::LeaseGrant(reply) = member.propose_to_store(head, command).await? else {
        return Err(error::mismatch());
    };
    if reply.is_ok() {
        member.operations.lease_ttls.add(Duration::from_secs(ttl.unsigned_abs()));
    }
    Ok(reply)
}

/// Returns a new positive id. In a session, every member chooses the same id for a request,
/// because a retry must repeat the same command.
async fn choose_id(member: &Member, head: Option<&RequestHeader>, ttl: i64) -> Result<i64, Status> {
    // Consecutive ids from a random start keep the inserts into the table in the processor's cache.
    static NEXT: LazyLock<AtomicU64> = LazyLock::new(|| RandomState::new().hash_one(0).into());
    let bits = match head {
        None => NEXT.fetch_add(1, Ordering::Relaxed),
        Some(head) => {
            let mut request = format!("{:x}-{}-{ttl}", head.client.value(), head.sequence);
            // Two users may choose the same idempotency key, and must not share a lease.
            let identity = member.authorize(Access::AnyUser).await?;
            request.extend(identity.map(|identity| format!("-{}", identity.user)));
            let hash = Sha256::digest(request);
            u64::from_le_bytes(*hash.first_chunk().expect("the hash has 32 bytes"))
        }
    };
    Ok((bits.cast_signed() & i64::MAX).max(1))
}

/// Ends a lease, and deletes its keys.
pub(crate) async fn revoke(
    member: &Member,
    head: Option<&RequestHeader>,
    id: i64,
) -> Result<LeaseRevokeResponse, Status> {
    let command = Command::LeaseRevoke(LeaseRevokeRequest { id });
    let Reply::LeaseRevoke(reply) = member.propose_to_store(head, command).await? else {
        return Err(error::mismatch());
    };
    let mut response = reply.map_err(|error| final_error(head, error))?;
    member.complete(&mut response.header);
    Ok(response)
}

/// Renews leases. The time to live in a response is 0 if its lease does not exist.
pub(crate) async fn keep_alive(
    member: &Member,
    ids: &[i64],
) -> Result<Vec<LeaseKeepAliveResponse>, Status> {
    let outcome = async {
        loop {
            match try_keep_alive(member, ids).await? {
                (responses, expiring) if expiring.is_empty() => return Ok(responses),
                _ => sleep(RETRY_PAUSE).await,
            }
        }
    };
    timeout(member.request_timeout, outcome).await.map_err(|_| error::timed_out())?
}

/// Renews leases like [`keep_alive`], but returns the expiring ones separately. The caller must
/// retry those, because they survive if the leader is deposed.
pub(crate) async fn try_keep_alive(
    member: &Member,
    ids: &[i64],
) -> Result<(Vec<LeaseKeepAliveResponse>, Vec<i64>), Status> {
    // The leader does not know the caller, so this member needs the current keys of the leases.
    if member.auth.is_enabled() || !member.caught_up.initialized() {
        Box::pin(member.await_permissions()).await?;
    }
    for &id in ids {
        member.authorize_read(Access::WriteLease(id)).await?;
    }
    // The revision is read first, so a renewed lease had not ended at that revision.
    let header = Some(member.header(member.reader.revision()));
    let (mut responses, mut expiring) = (Vec::with_capacity(ids.len()), Vec::new());
    for (&id, state) in ids.iter().zip(query(member, ids, true).await?) {
        match state.is_expiring {
            true => expiring.push(id),
            false => responses.push(LeaseKeepAliveResponse { header, id, ttl: state.granted_ttl }),
        }
    }
    Ok((responses, expiring))
}

/// Returns the remaining time of a lease, which is -1 if the lease does not exist.
pub(crate) async fn time_to_live(
    member: &Member,
    LeaseTimeToLiveRequest { id, keys: wants_keys }: LeaseTimeToLiveRequest,
) -> Result<LeaseTimeToLiveResponse, Status> {
    if !member.caught_up.initialized() {
        member.await_permissions().await?;
    }
    member.authorize_read(Access::AnyUser).await?;
    let TimerState { mut granted_ttl, mut ttl, .. } = query(member, &[id], false).await?[0];
    let mut keys = Vec::new();
    if wants_keys && granted_ttl > 0 {
        member.linearize().await?;
        member.authorize_read(Access::ReadLeases(&[id])).await?;
        let reader = member.reader.clone();
        match member.run_long(move || reader.lease_keys(id)).await? {
            Some(attached) => keys = attached,
            None => (granted_ttl, ttl) = (0, -1),
        }
        // The lease may have had other keys during the first check.
        if !member.is_allowed(Access::Admin) {
            for key in &keys {
                member.authorize_read(Access::Read(key, &[])).await?;
                consume_budget().await;
            }
        }
    }
    let header = Some(member.header(member.reader.revision()));
    Ok(LeaseTimeToLiveResponse { header, id, ttl, granted_ttl, keys })
}

/// Returns all leases, sorted by id.
pub(crate) async fn list(member: &Member) -> Result<LeaseLeasesResponse, Status> {
    member.linearize().await?;
    let reader = member.reader.clone();
    let ids = member.run_long(move || reader.leases()).await?;
    member.authorize_read(Access::AnyUser).await?;
    for ids in ids.chunks(CHECKED_LEASES_MAX) {
        member.authorize_read(Access::ReadLeases(ids)).await?;
        consume_budget().await;
    }
    let leases = ids.into_iter().map(|id| LeaseStatus { id }).collect();
    Ok(LeaseLeasesResponse { header: Some(member.header(member.reader.revision())), leases })
}

/// Returns the leader's timer of each lease.
async fn query(member: &Member, ids: &[i64], renews: bool) -> Result<Vec<TimerState>, Status> {
    let states =
        member.lease_timers.query(ids.iter().map(|&id| TimerQuery { id, renews }).collect());
    let _span = Span::of(Part::Leader);
    timeout(member.request_timeout, states).await.map_err(|_| error::timed_out())?
}
